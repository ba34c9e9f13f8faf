//! Runs the conformance tests of the I/O interface ([`loggos_testkit::conformance`]) on [`Posix`].
//! Three backends run on one thread, and two of them are linked by a migration channel.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::time::Duration;

use loggos_io::{Event, Io, LogSync, Net, Wait};
use loggos_testkit::conformance::{Fixture, NODE, ProcessEnd, THREADS};
use tempfile::TempDir;

use crate::posix::{Chunk, Posix, PosixOptions};
use crate::shared::lock::lock_within;
use crate::shared::migration::MIGRATIONS_MAX;
use crate::shared::{DirLock, Resolver, SocketOptions, migration_endpoints};
use crate::uring::tests::support::disk_dir;

loggos_testkit::conformance_tests!(Loops);

const KNOWN_NAME: &str = "node.test:7400";
/// The subfolder for the test's files, which keeps them apart from the lock file.
const FILES: &str = "files";

struct Loops {
    /// Indexed by thread. The entry for [`NODE`] is `None` only during [`Fixture::restart`].
    loops: [Option<Posix>; THREADS],
    options: PosixOptions,
    lock: Option<DirLock>,
    // Declared last, so that the folder is removed after its files are closed.
    dir: TempDir,
}

/// World 0 uses the production options. World 1 uses buffers so small that they are always full.
fn options_of(world: u64) -> PosixOptions {
    let resolver = Resolver::with(|name| match name {
        KNOWN_NAME => Ok(vec![SocketAddr::from((Ipv4Addr::LOCALHOST, 7400))]),
        _ => Err(io::Error::other("no such name")),
    });
    let usual = PosixOptions { resolver, ..PosixOptions::default() };
    match world {
        0 => usual,
        _ => PosixOptions {
            recv_buffers: 8,
            recv_buffer_bytes: 1024,
            // The kernel rounds the send buffer up to its minimum of a few KiB. The receive buffer
            // must be as large, or TCP stalls between its zero-window probes.
            sockets: SocketOptions {
                send_buffer_bytes: Some(1),
                recv_socket_bytes: Some(4096),
                ..usual.sockets
            },
            log_sync: LogSync::WriteThenFsync,
            busy_poll_max: Duration::ZERO,
            ..usual
        },
    }
}

impl Loops {
    /// Starts the loop of [`NODE`], which holds the directory's lock until its last operation is
    /// over.
    fn open_dir(&mut self) {
        let lock = lock_within(self.dir.path(), Duration::ZERO).expect("nobody uses it any more");
        let files = self.dir.path().join(FILES);
        let mut node = Posix::new(Some(&files), self.options.clone()).expect("it starts");
        node.hold_lock(&lock).expect("it takes the lock");
        self.loops[NODE] = Some(node);
        self.lock = Some(lock);
    }
}

impl Fixture for Loops {
    type Io = Posix;
    const WORLDS: u64 = 2;
    const PATH_BYTES_MAX: usize = 16 << 20;

    fn new(world: u64) -> Loops {
        let options = options_of(world);
        let start = || Posix::new(None, options.clone()).expect("it starts");
        let loops = [None, Some(start()), Some(start())];
        let mut loops = Loops { loops, options, lock: None, dir: disk_dir() };
        std::fs::create_dir(loops.dir.path().join(FILES)).expect("the folder is fresh");
        loops.open_dir();
        let endpoints = migration_endpoints(2, MIGRATIONS_MAX).into_iter();
        endpoints.zip(0..).for_each(|(endpoint, thread)| {
            loops.io(thread).set_migration_endpoint(endpoint);
        });
        loops
    }

    fn io(&mut self, thread: usize) -> &mut Posix {
        self.loops[thread].as_mut().expect("it runs")
    }

    fn turn(&mut self, thread: usize, wait: Wait, events: &mut Vec<Event<Chunk>>) {
        self.io(thread).turn(wait, events).expect("it turns");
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
        self.loops[NODE] = None;
        self.open_dir();
    }
}
