//! Runs the tests that both backends share ([`crate::tests`]) on [`Posix`].

use std::path::Path;
use std::time::Duration;

use loggos_io::LogSync;

use crate::posix::{Posix, PosixOptions};
use crate::shared::{DirLock, MigrationEndpoint, Resolver, SocketOptions, Waker};
use crate::tests::{Backend, backend_tests};

backend_tests!(Posix);

impl Backend for Posix {
    /// World 1 uses buffers so small that they are always full.
    const WORLDS: u64 = 2;

    fn start(world: u64, data_dir: Option<&Path>, resolver: Resolver) -> Posix {
        let usual = PosixOptions { resolver, ..PosixOptions::default() };
        let options = match world {
            0 => usual,
            _ => PosixOptions {
                recv_buffers: 8,
                recv_buffer_bytes: 1024,
                // The kernel rounds the send buffer up to its minimum of a few KiB. The receive
                // buffer must be as large, or TCP stalls between its zero-window probes.
                sockets: SocketOptions {
                    send_buffer_bytes: Some(1),
                    recv_socket_bytes: Some(4096),
                    ..usual.sockets
                },
                log_sync: LogSync::WriteThenFsync,
                busy_poll_max: Duration::ZERO,
                ..usual
            },
        };
        Posix::new(data_dir, options).expect("it starts")
    }

    fn hold_lock(&mut self, lock: &DirLock) {
        Posix::hold_lock(self, lock).expect("it takes the lock");
    }

    fn set_migration_endpoint(&mut self, endpoint: MigrationEndpoint) {
        Posix::set_migration_endpoint(self, endpoint);
    }

    fn waker(&self) -> Waker {
        Posix::waker(self)
    }
}
