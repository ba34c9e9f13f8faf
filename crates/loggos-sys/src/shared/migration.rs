//! Connection migration: from the thread that accepts connections to the one whose group they are
//! for.
//!
//! `loggos serve` creates one [`MigrationEndpoint`] for each group's thread. Each
//! [`crate::uring::Uring`] takes its own and does the rest: [`loggos_io::Net::migrate`] on the one
//! side, [`loggos_io::Event::Migrated`] on the other. Each pair of threads has a bounded channel of
//! its own ([`super::channel`]), so there are no locks. A thread that may sleep announces it, and
//! is woken by a message to its ring; an awake one costs no wake. Guarantee: a thread checks its
//! channel before it sleeps.

use std::net::SocketAddr;
use std::os::fd::{OwnedFd, RawFd};
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::sync::{Arc, OnceLock};

use loggos_base::GroupId;
use loggos_base::limits::MIB;
use loggos_io::MIGRATION_BYTES_MAX;

use super::channel::{Receiver, Sender, Sent, channel};
use super::kernel::KernelVersion;
use super::waker::Waker;

/// The most connections on their way from one thread to another; one more is closed.
pub(crate) const MIGRATIONS_MAX: usize = 512;
/// The most bytes received on all of these together; a connection that would exceed it is closed. A
/// thread that opens its log looks only when it is done, and until then anybody may connect.
/// Handshakes alone take a hundredth of this.
pub(crate) const MIGRATING_BYTES_MAX: usize = 4 * MIB;

const _: () = assert!(MIGRATION_BYTES_MAX <= MIGRATING_BYTES_MAX);

/// From this kernel on a message to a ring with deferred task work wakes the thread that waits on
/// it. On older kernels an eventfd does, which costs a read.
const MESSAGES_WAKE_FROM: KernelVersion = KernelVersion { major: 6, minor: 6 };

/// A connection on its way, with everything that was received on it.
pub struct HandoffMessage {
    pub fd: OwnedFd,
    pub from: SocketAddr,
    pub(crate) received: Vec<u8>,
}

/// How to wake a thread that has announced that it may sleep.
#[derive(Default)]
struct ThreadState {
    /// The thread has opened its log.
    is_serving: AtomicBool,
    /// The descriptor of its ring; 0 until it has one.
    ring: AtomicI32,
    waker: OnceLock<Waker>,
}

/// The way to the thread of a group.
struct Outgoing {
    group: GroupId,
    channel: Sender<HandoffMessage>,
    thread: Arc<ThreadState>,
}

/// The way from the thread that accepts.
struct Incoming {
    channel: Receiver<HandoffMessage>,
    thread: Arc<ThreadState>,
}

/// One thread's end of the channels between the threads of a process. The first thread accepts
/// connections and migrates them to the others.
pub struct MigrationEndpoint {
    outgoing: Vec<Outgoing>,
    incoming: Option<Incoming>,
}

/// The endpoints of a process with `group_count` groups, by group. Each thread may hold
/// `connections_max` connections.
///
/// No more than these wait for a thread. Each takes one of the process's open files. While the
/// thread opens its log, nobody closes waiting connections that the clients have given up, so more
/// of them would take the files that the other groups count on.
pub fn migration_endpoints(group_count: u16, connections_max: usize) -> Vec<MigrationEndpoint> {
    let mut first = MigrationEndpoint { outgoing: Vec::new(), incoming: None };
    let others = (1..group_count).map(|group| {
        let (sender, receiver) = channel(waiting_max(connections_max), MIGRATING_BYTES_MAX);
        let thread = Arc::new(ThreadState::default());
        let incoming = Incoming { channel: receiver, thread: thread.clone() };
        first.outgoing.push(Outgoing { group: GroupId(group), channel: sender, thread });
        MigrationEndpoint { outgoing: Vec::new(), incoming: Some(incoming) }
    });
    let others: Vec<MigrationEndpoint> = others.collect();
    std::iter::once(first).chain(others).collect()
}

/// The most connections that wait for a thread that may hold `connections_max`: a power of two, as
/// the channel needs.
fn waiting_max(connections_max: usize) -> usize {
    1 << connections_max.clamp(1, MIGRATIONS_MAX).ilog2()
}

/// What is left to do for a connection that was sent.
pub enum Dispatched {
    /// Nothing: the other thread looks into its channel before it sleeps.
    Awake,
    /// To wake the other thread.
    Asleep(WakeTarget),
}

/// How to wake a thread.
pub enum WakeTarget {
    /// By a message to its ring, which has this descriptor.
    Ring(RawFd),
    /// Through its waker, which costs a read.
    Waker,
}

impl MigrationEndpoint {
    /// The thread of this endpoint runs, with this waker and this ring; 0: it has none.
    pub(crate) fn attach(&self, ring: RawFd, waker: Waker) {
        if let Some(incoming) = &self.incoming {
            // Nobody has woken this thread yet, and nobody needs to: it looks before it sleeps.
            drop(incoming.thread.waker.set(waker));
            incoming.thread.ring.store(ring, Ordering::SeqCst);
        }
    }

    /// The thread of this endpoint serves its group from now on.
    pub fn start_serving(&self) {
        if let Some(incoming) = &self.incoming {
            incoming.thread.is_serving.store(true, Ordering::Release);
        }
    }

    fn thread_of(&self, group: GroupId) -> Option<&ThreadState> {
        let outgoing = self.outgoing.iter().find(|outgoing| outgoing.group == group);
        outgoing.map(|outgoing| &*outgoing.thread)
    }

    /// Whether the thread of `group` serves it.
    pub(crate) fn is_served(&self, group: GroupId) -> bool {
        self.thread_of(group).is_some_and(|thread| thread.is_serving.load(Ordering::Acquire))
    }

    /// Sends a connection, on which no operation is in flight, to the thread of `group`.
    ///
    /// # Errors
    /// When there is no room for it, or no such thread. The connection is closed: the peer sees the
    /// end of the stream and tries again.
    pub fn send(&mut self, group: GroupId, message: HandoffMessage) -> Result<Dispatched, Refused> {
        let mut outgoing = self.outgoing.iter_mut();
        let outgoing = outgoing.find(|outgoing| outgoing.group == group).ok_or(Refused::NoGroup)?;
        let bytes = message.received.len();
        match outgoing.channel.send(message, bytes) {
            Ok(Sent::Awake) => Ok(Dispatched::Awake),
            Ok(Sent::Asleep) => {
                let ring = outgoing.thread.ring.load(Ordering::SeqCst);
                let by_message = ring != 0 && KernelVersion::running() >= MESSAGES_WAKE_FROM;
                let target = if by_message { WakeTarget::Ring(ring) } else { WakeTarget::Waker };
                Ok(Dispatched::Asleep(target))
            }
            Err(_) => Err(Refused::NoRoom),
        }
    }

    /// Wakes the thread of `group` through its waker.
    pub fn wake(&self, group: GroupId) {
        if let Some(waker) = self.thread_of(group).and_then(|thread| thread.waker.get()) {
            waker.nudge();
        }
    }

    /// Announces that the thread of this endpoint may sleep. Returns whether it may: no connection
    /// waits.
    pub(crate) fn announce_sleep(&mut self) -> bool {
        self.incoming.as_mut().is_none_or(|incoming| incoming.channel.announce_sleep())
    }

    /// The thread of this endpoint is awake.
    pub(crate) fn end_sleep(&mut self) {
        if let Some(incoming) = &mut self.incoming {
            incoming.channel.end_sleep();
        }
    }

    /// Takes the next connection that was sent to this thread.
    pub(crate) fn receive(&mut self) -> Option<HandoffMessage> {
        self.incoming.as_mut()?.channel.receive()
    }
}

/// Why a connection was not sent.
#[derive(Debug)]
pub enum Refused {
    /// No thread serves the group.
    NoGroup,
    /// Too many connections, or bytes, wait for the thread.
    NoRoom,
}
