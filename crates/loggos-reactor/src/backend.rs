//! The operations that a serving thread needs from its backend, beyond [`Io`].

use std::path::Path;
use std::time::Duration;

use loggos_io::Io;
use loggos_sys::posix::{Posix, PosixOptions};
use loggos_sys::shared::{DirLock, DirectStorage, DrainStatus, MigrationEndpoint, Resolver, Waker};
use loggos_sys::uring::{Uring, UringOptions};

use crate::RunError;

/// The settings of every thread's backend.
#[derive(Clone, Debug)]
pub struct BackendOptions {
    /// The longest that a thread polls before it sleeps.
    pub busy_poll_max: Duration,
    pub zero_copy_send: bool,
    pub napi_poll_us: u32,
    pub resolver: Resolver,
}

impl Default for BackendOptions {
    fn default() -> BackendOptions {
        let UringOptions { busy_poll_max, resolver, .. } = UringOptions::default();
        BackendOptions { busy_poll_max, zero_copy_send: false, napi_poll_us: 0, resolver }
    }
}

/// Everything that one thread's backend starts with.
pub(crate) struct BackendSetup<'a> {
    pub data: &'a Path,
    pub lock: &'a DirLock,
    pub options: BackendOptions,
    pub groups: usize,
    pub connections_max: usize,
    pub queue_bytes: Option<usize>,
    pub endpoint: MigrationEndpoint,
}

pub(crate) trait Backend: Io + Sized + 'static {
    /// Creates the backend for the calling thread.
    fn start(setup: BackendSetup<'_>) -> Result<(Self, Waker, DrainStatus), RunError>;

    /// Takes over the files of a log that another thread has opened.
    fn adopt_files(&mut self, files: DirectStorage);

    /// Closes the files of a log that has ended.
    fn close_folder(&mut self, folder: &str);

    /// Makes room for this many logs and connections.
    fn grow(&mut self, logs: usize, connections: usize) -> Result<(), RunError>;
}

impl Backend for Uring {
    fn start(setup: BackendSetup<'_>) -> Result<(Uring, Waker, DrainStatus), RunError> {
        let BackendSetup { data, lock, options, groups, connections_max, queue_bytes, endpoint } =
            setup;
        let BackendOptions { busy_poll_max, zero_copy_send, napi_poll_us, resolver } = options;
        let options = UringOptions {
            busy_poll_max,
            connections_max,
            queue_bytes,
            resolver,
            ..Default::default()
        };
        let mut uring = Uring::new(Some(data), options).map_err(RunError::setup)?;
        if zero_copy_send {
            uring.enable_zero_copy_send();
        }
        if napi_poll_us > 0 {
            uring.enable_napi_polling(napi_poll_us).map_err(|error| {
                RunError::Setup(format!("--napi-poll needs Linux 6.9 with busy polling: {error}"))
            })?;
        }
        uring
            .set_log_count(groups)
            .and_then(|()| uring.hold_lock(lock))
            .map_err(RunError::setup)?;
        uring.set_migration_endpoint(endpoint);
        let (waker, drain_status) = (uring.waker(), uring.drain_status());
        Ok((uring, waker, drain_status))
    }

    fn adopt_files(&mut self, files: DirectStorage) {
        Uring::adopt_files(self, files);
    }

    fn close_folder(&mut self, folder: &str) {
        Uring::close_folder(self, folder);
    }

    fn grow(&mut self, logs: usize, connections: usize) -> Result<(), RunError> {
        self.allow_connections(connections);
        self.set_log_count(logs).map_err(RunError::setup)
    }
}

impl Backend for Posix {
    fn start(setup: BackendSetup<'_>) -> Result<(Posix, Waker, DrainStatus), RunError> {
        let BackendSetup { data, lock, options, groups, connections_max, queue_bytes, endpoint } =
            setup;
        let BackendOptions { busy_poll_max, zero_copy_send, napi_poll_us, resolver } = options;
        if zero_copy_send || napi_poll_us > 0 {
            tracing::warn!("--zero-copy-send and --napi-poll have no effect without io_uring");
        }
        let mut options = PosixOptions {
            busy_poll_max,
            connections_max,
            resolver,
            log_count: groups,
            ..Default::default()
        };
        options.sockets.queue_bytes = queue_bytes;
        let mut posix = Posix::new(Some(data), options).map_err(RunError::setup)?;
        posix.hold_lock(lock).map_err(RunError::setup)?;
        posix.set_migration_endpoint(endpoint);
        let (waker, drain_status) = (posix.waker(), posix.drain_status());
        Ok((posix, waker, drain_status))
    }

    fn adopt_files(&mut self, files: DirectStorage) {
        Posix::adopt_files(self, files);
    }

    fn close_folder(&mut self, folder: &str) {
        Posix::close_folder(self, folder);
    }

    fn grow(&mut self, logs: usize, connections: usize) -> Result<(), RunError> {
        self.allow_connections(connections);
        self.set_log_count(logs).map_err(RunError::setup)
    }
}
