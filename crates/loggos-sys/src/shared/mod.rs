//! Code shared by both backends: files, locks, clocks, sockets, name look-ups, and the migration of
//! connections between threads.

#![allow(unsafe_code)]

pub(crate) mod channel;
mod clock;
pub(crate) mod connections;
mod drain;
pub mod kernel;
pub mod lock;
pub(crate) mod migration;
mod offloaded;
mod overwrites;
pub mod poll;
pub(crate) mod random;
pub mod resolver;
pub(crate) mod socket_options;
pub mod storage;
pub(crate) mod sync;
pub(crate) mod wake;
pub(crate) mod waker;

pub(crate) use clock::{SleepDetector, read_clock, read_time_of_day_ms};
pub use drain::DrainStatus;
pub use lock::{DirLock, lock_data_dir, lock_data_dir_to_read};
pub use migration::{MigrationEndpoint, migration_endpoints};
pub use offloaded::Offloaded;
pub use overwrites::overwrite_in_place;
pub use random::random_u128;
pub use resolver::Resolver;
pub use socket_options::{SocketOptions, limit_queues};
pub use storage::DirectStorage;
pub use storage::FILES_MAX;
pub use waker::Waker;
