//! The I/O interface: the only access to disk, network and clock for the log, the node and the
//! server.
//!
//! Completion-based, not async: submit an operation with a token and the memory that it works on,
//! then collect [`Event`]s once per turn and step. `loggos-sys` implements it on io_uring and on
//! plain system calls, and `loggos-sim` in one deterministic thread. All are static generics, so
//! that the same code runs on each.
//!
//! `conformance` in `loggos-testkit` has tests of what the traits promise, for any implementation.
//!
//! A turn: [`Io::turn`] submits everything that was requested since the last turn in one system
//! call, optionally waits, and returns the completions.
//!
//! This crate is internal to Loggos and may change in any release. Use `loggos` instead.

#![allow(missing_docs, reason = "most items are public only for the other internal crates")]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

mod delegate;
mod disk;
mod net;
pub mod tier;

use std::time::Duration;

pub use disk::{Disk, DiskEvent, FileId, FileOptions, Storage, Sync, Token, WritePart};
pub use disk::{DiskError, LogSync, check_name, check_rename, is_full, is_out_of_files};
/// Re-exported for the code that [`delegate_storage!`] generates.
#[doc(hidden)]
pub use loggos_base::{BlockBuf, Instant};
pub use net::{Channel, Net};
pub use net::{CloseReason, ConnId, LookupId, MIGRATION_BYTES_MAX, SendPart, Source};

/// The node's clock: monotonic, and running while the host is suspended.
pub trait Clock {
    /// The time at the start of the current turn. It is sampled after all of the turn's events have
    /// occurred, which leader leases rely on. The value is cached for the turn, so this call is
    /// cheap.
    fn now(&self) -> Instant;

    /// Reads the clock now. Use this only for measurements, never for decisions.
    fn measure(&self) -> Instant;

    /// The host's time of day, in milliseconds since 1970. It may jump, in either direction. Used
    /// for record timestamps and retention.
    fn time_of_day_ms(&self) -> u64;
}

/// How long [`Io::turn`] may sleep if nothing has completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Do not sleep, because the caller has other work.
    No,
    /// Until something completes or this much time has passed.
    AtMost(Duration),
}

/// An I/O event, returned by [`Io::turn`].
#[derive(Debug)]
pub enum Event<C> {
    /// A disk operation has completed.
    Disk(DiskEvent),
    /// A peer or client has connected to the listening socket.
    Accepted {
        /// The new connection, which is already receiving.
        conn: ConnId,
        /// The address of the other side.
        from: std::net::SocketAddr,
    },
    /// Another thread of the process has accepted a connection and migrated it to this one
    /// ([`Net::migrate`]).
    Migrated {
        /// The new connection, which is already receiving.
        conn: ConnId,
        /// The address of the other side.
        from: std::net::SocketAddr,
        /// All bytes received on the connection before the migration.
        received: Vec<u8>,
    },
    /// A connection requested with [`Net::connect`] is open and receiving.
    Connected {
        /// The id that `connect` has returned.
        conn: ConnId,
    },
    /// Bytes have arrived, in order. Dropping the chunk returns its memory to the kernel.
    Received {
        /// The connection on which they arrived.
        conn: ConnId,
        /// The bytes; never empty.
        chunk: C,
    },
    /// The send in flight on `conn` has sent all of its bytes.
    Sent {
        /// The connection, free for the next send.
        conn: ConnId,
        /// The parts that were sent, for reuse.
        parts: Vec<SendPart>,
    },
    /// The connection has ended or could not be opened. This is the last event for `conn`. It is
    /// not emitted after a local [`Net::close`].
    Closed {
        /// The connection; its id is never reused.
        conn: ConnId,
        /// Why it has ended.
        reason: CloseReason,
    },
    /// A look-up requested with [`Net::look_up`] has completed.
    LookedUp {
        /// The id that `look_up` has returned.
        lookup: LookupId,
        /// The addresses in the order in which to try them, or the resolver's error. The list is
        /// never empty.
        addresses: std::io::Result<Vec<std::net::SocketAddr>>,
    },
    /// Another thread has woken the loop, for a shutdown.
    Woken,
}

impl<C> Event<C> {
    /// Converts the event's received chunk, for a wrapper that has its own chunk type.
    #[inline]
    pub fn map_chunk<D>(self, wrap: impl FnOnce(C) -> D) -> Event<D> {
        match self {
            Event::Disk(event) => Event::Disk(event),
            Event::Accepted { conn, from } => Event::Accepted { conn, from },
            Event::Migrated { conn, from, received } => Event::Migrated { conn, from, received },
            Event::Connected { conn } => Event::Connected { conn },
            Event::Received { conn, chunk } => Event::Received { conn, chunk: wrap(chunk) },
            Event::Sent { conn, parts } => Event::Sent { conn, parts },
            Event::Closed { conn, reason } => Event::Closed { conn, reason },
            Event::LookedUp { lookup, addresses } => Event::LookedUp { lookup, addresses },
            Event::Woken => Event::Woken,
        }
    }
}

/// Disk, network and clock of one thread, with one wait for all of them.
pub trait Io: Disk + Net + Clock {
    /// Submits the pending operations, sleeps as `wait` allows, advances the clock, and appends the
    /// completions to `events` in order.
    ///
    /// # Errors
    /// Only when the ring itself fails, which is fatal for the process.
    fn turn(&mut self, wait: Wait, events: &mut Vec<Event<Self::Chunk>>) -> std::io::Result<()>;
}
