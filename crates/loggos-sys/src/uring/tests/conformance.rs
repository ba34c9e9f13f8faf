//! Runs the conformance tests of the I/O interface ([`loggos_testkit::conformance`]) on io_uring.
//! Three rings run on one thread, and two of them are linked by a migration channel.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::time::Duration;

use loggos_io::{Event, Io, Net, Wait};
use loggos_testkit::conformance::{Fixture, NODE, ProcessEnd, THREADS};
use tempfile::TempDir;

use super::support::{disk_dir, ring_or_skip};
use crate::shared::lock::lock_within;
use crate::shared::migration::MIGRATIONS_MAX;
use crate::shared::{DirLock, Resolver, migration_endpoints};
use crate::uring::{LogSync, RecvChunk, Uring, UringOptions};

loggos_testkit::conformance_tests!(Rings);

const KNOWN_NAME: &str = "node.test:7400";
/// The subfolder for the test's files, which keeps them apart from the lock file.
const FILES: &str = "files";

struct Rings {
    /// Indexed by thread. The entry for [`NODE`] is `None` only during [`Fixture::restart`].
    rings: [Option<Uring>; THREADS],
    options: UringOptions,
    lock: Option<DirLock>,
    // Declared last, so that the folder is removed after its files are closed.
    dir: TempDir,
}

/// Worlds 0 and 2 use the production options, and world 2 later enables zero-copy sends and NAPI
/// polling. World 1 uses queues and buffers so small that they are always full.
fn options_of(world: u64) -> UringOptions {
    let resolver = Resolver::with(|name| match name {
        KNOWN_NAME => Ok(vec![SocketAddr::from((Ipv4Addr::LOCALHOST, 7400))]),
        _ => Err(io::Error::other("no such name")),
    });
    let usual = UringOptions { resolver, ..UringOptions::default() };
    match world {
        0 | 2 => usual,
        _ => UringOptions {
            submission_entries: 4,
            completion_entries: 8,
            recv_buffers: 8,
            recv_buffer_bytes: 1024,
            // The kernel rounds the send buffer up to its minimum of a few KiB. The receive buffer
            // must be as large, or TCP stalls between its zero-window probes.
            send_buffer_bytes: Some(1),
            recv_socket_bytes: Some(4096),
            log_sync: LogSync::WriteThenFsync,
            busy_poll_max: Duration::ZERO,
            ..usual
        },
    }
}

impl Rings {
    /// Starts the ring of [`NODE`], which holds the directory's lock until its last operation is
    /// over.
    fn open_dir(&mut self) {
        let lock = lock_within(self.dir.path(), Duration::ZERO).expect("nobody uses it any more");
        let files = self.dir.path().join(FILES);
        let mut ring = Uring::new(Some(&files), self.options.clone()).expect("io_uring works here");
        ring.hold_lock(&lock).expect("the ring takes the lock");
        self.rings[NODE] = Some(ring);
        self.lock = Some(lock);
    }
}

impl Fixture for Rings {
    type Io = Uring;
    const WORLDS: u64 = 3;
    const PATH_BYTES_MAX: usize = 16 << 20;

    fn is_available() -> bool {
        ring_or_skip().is_some()
    }

    fn new(world: u64) -> Rings {
        let options = options_of(world);
        let ring = || Uring::new(None, options.clone()).expect("io_uring works here");
        let rings = [None, Some(ring()), Some(ring())];
        let mut rings = Rings { rings, options, lock: None, dir: disk_dir() };
        std::fs::create_dir(rings.dir.path().join(FILES)).expect("the folder is fresh");
        rings.open_dir();
        let endpoints = migration_endpoints(2, MIGRATIONS_MAX).into_iter();
        endpoints.zip(0..).for_each(|(endpoint, thread)| {
            rings.io(thread).set_migration_endpoint(endpoint);
        });
        for ring in rings.rings.iter_mut().flatten().filter(|_| world == 2) {
            ring.zero_copy_bytes_min = Some(0);
            if let Err(error) = ring.enable_napi_polling(50) {
                println!("this kernel has no NAPI polling: {error}");
            }
        }
        rings
    }

    fn io(&mut self, thread: usize) -> &mut Uring {
        self.rings[thread].as_mut().expect("it runs")
    }

    fn turn(&mut self, thread: usize, wait: Wait, events: &mut Vec<Event<RecvChunk>>) {
        self.io(thread).turn(wait, events).expect("the ring works");
    }

    fn listen(&mut self, thread: usize) -> SocketAddr {
        self.io(thread).listen((Ipv4Addr::LOCALHOST, 0).into()).expect("there are free ports")
    }

    fn address_of_nobody(&mut self) -> SocketAddr {
        TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().local_addr().unwrap()
    }

    fn known_name(&self) -> String {
        KNOWN_NAME.to_owned()
    }

    fn wake(&mut self, thread: usize) {
        self.io(thread).waker().wake();
    }

    /// This cannot simulate a power loss, but O_DIRECT reads at least bypass the page cache.
    fn restart(&mut self, _: ProcessEnd) {
        self.lock = None;
        self.rings[NODE] = None;
        self.open_dir();
    }
}
