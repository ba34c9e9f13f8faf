//! The fixture for the conformance tests of the I/O interface ([`loggos_testkit::conformance`]).
//! Three backends run on one thread, and two of them are linked by a migration channel.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;

use loggos_io::{Event, Wait};
use loggos_testkit::conformance::{Fixture, NODE, ProcessEnd, THREADS};
use tempfile::TempDir;

use super::Backend;
use super::death::lock_at_once;
use crate::shared::migration::MIGRATIONS_MAX;
use crate::shared::{DirLock, Resolver, migration_endpoints};
use crate::uring::tests::support::disk_dir;

const KNOWN_NAME: &str = "node.test:7400";
/// The subfolder for the test's files, which keeps them apart from the lock file.
const FILES: &str = "files";

pub(crate) struct Loops<B> {
    /// Indexed by thread. The entry for [`NODE`] is `None` only during [`Fixture::restart`].
    loops: [Option<B>; THREADS],
    world: u64,
    lock: Option<DirLock>,
    // Declared last, so that the folder is removed after its files are closed.
    dir: TempDir,
}

fn start<B: Backend>(world: u64, data_dir: Option<&Path>) -> B {
    let resolver = Resolver::with(|name| match name {
        KNOWN_NAME => Ok(vec![SocketAddr::from((Ipv4Addr::LOCALHOST, 7400))]),
        _ => Err(io::Error::other("no such name")),
    });
    B::start(world, data_dir, resolver)
}

impl<B: Backend> Loops<B> {
    /// Starts the loop of [`NODE`], which holds the directory's lock until its last operation is
    /// over.
    fn open_dir(&mut self) {
        let lock = lock_at_once(self.dir.path()).expect("nobody uses it any more");
        let files = self.dir.path().join(FILES);
        let mut node: B = start(self.world, Some(&files));
        node.hold_lock(&lock);
        self.loops[NODE] = Some(node);
        self.lock = Some(lock);
    }
}

impl<B: Backend> Fixture for Loops<B> {
    type Io = B;
    const WORLDS: u64 = B::WORLDS;
    const PATH_BYTES_MAX: usize = 16 << 20;

    fn is_available() -> bool {
        B::is_available()
    }

    fn new(world: u64) -> Loops<B> {
        let loops = [None, Some(start(world, None)), Some(start(world, None))];
        let mut loops = Self { loops, world, lock: None, dir: disk_dir() };
        std::fs::create_dir(loops.dir.path().join(FILES)).expect("the folder is fresh");
        loops.open_dir();
        let endpoints = migration_endpoints(2, MIGRATIONS_MAX).into_iter();
        endpoints.zip(0..).for_each(|(endpoint, thread)| {
            loops.io(thread).set_migration_endpoint(endpoint);
        });
        loops
    }

    fn io(&mut self, thread: usize) -> &mut B {
        self.loops[thread].as_mut().expect("it runs")
    }

    fn turn(&mut self, thread: usize, wait: Wait, events: &mut Vec<Event<B::Chunk>>) {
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
