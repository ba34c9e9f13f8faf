//! Runs the tests that both backends share ([`crate::tests`]) on io_uring.

use std::path::Path;
use std::time::Duration;

use loggos_io::LogSync;

use super::support::ring_or_skip;
use crate::shared::{DirLock, MigrationEndpoint, Resolver, Waker};
use crate::tests::{Backend, backend_tests};
use crate::uring::{Uring, UringOptions};

backend_tests!(Uring);

impl Backend for Uring {
    /// World 1 uses queues and buffers so small that they are always full. World 2 adds zero-copy
    /// sends and NAPI polling to the production options.
    const WORLDS: u64 = 3;

    fn is_available() -> bool {
        ring_or_skip().is_some()
    }

    fn start(world: u64, data_dir: Option<&Path>, resolver: Resolver) -> Uring {
        let usual = UringOptions { resolver, ..UringOptions::default() };
        let options = match world {
            0 | 2 => usual,
            _ => UringOptions {
                submission_entries: 4,
                completion_entries: 8,
                recv_buffers: 8,
                recv_buffer_bytes: 1024,
                // The kernel rounds the send buffer up to its minimum of a few KiB. The receive
                // buffer must be as large, or TCP stalls between its zero-window probes.
                send_buffer_bytes: Some(1),
                recv_socket_bytes: Some(4096),
                log_sync: LogSync::WriteThenFsync,
                busy_poll_max: Duration::ZERO,
                ..usual
            },
        };
        let mut ring = Uring::new(data_dir, options).expect("io_uring works here");
        if world == 2 {
            ring.zero_copy_bytes_min = Some(0);
            if let Err(error) = ring.enable_napi_polling(50) {
                println!("this kernel has no NAPI polling: {error}");
            }
        }
        ring
    }

    fn hold_lock(&mut self, lock: &DirLock) {
        Uring::hold_lock(self, lock).expect("it takes the lock");
    }

    fn set_migration_endpoint(&mut self, endpoint: MigrationEndpoint) {
        Uring::set_migration_endpoint(self, endpoint);
    }

    fn waker(&self) -> Waker {
        Uring::waker(self)
    }
}
