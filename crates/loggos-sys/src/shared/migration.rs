//! Migrates connections from the accepting thread to the thread that serves their group.
//!
//! `loggos serve` creates one [`MigrationEndpoint`] for each serving thread, and gives it to that
//! thread's backend, such as [`crate::uring::Uring`]. A call to [`loggos_io::Net::migrate`] on the
//! accepting thread becomes a [`loggos_io::Event::Migrated`] on the other. Each pair of threads has
//! its own bounded, lock-free channel ([`super::channel`]). A thread is woken only if it has
//! announced that it may sleep. Guarantee: a thread checks its channel before it sleeps.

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

/// The maximum number of connections queued for one thread. Further ones are closed.
pub(crate) const MIGRATIONS_MAX: usize = 512;
/// The limit on the total received bytes of the connections queued for one thread. A connection
/// that would exceed it is closed. Anyone may connect while that thread is not draining its queue,
/// for example during startup. Ordinary handshakes use about a hundredth of this.
pub(crate) const MIGRATING_BYTES_MAX: usize = 4 * MIB;

const _: () = assert!(MIGRATION_BYTES_MAX <= MIGRATING_BYTES_MAX);

/// The first kernel on which `MSG_RING` wakes a thread whose ring uses deferred task work. Older
/// kernels need an eventfd, which costs an extra read.
const MESSAGES_WAKE_FROM: KernelVersion = KernelVersion { major: 6, minor: 6 };

/// A migrating connection, with all bytes received on it so far.
pub struct HandoffMessage {
    pub fd: OwnedFd,
    pub from: SocketAddr,
    pub(crate) received: Vec<u8>,
}

/// The state that a receiving thread publishes to the accepting thread.
#[derive(Default)]
struct ThreadState {
    /// Whether the thread is ready to receive connections.
    is_serving: AtomicBool,
    /// The descriptor of the thread's ring, or 0 if it has none.
    ring: AtomicI32,
    waker: OnceLock<Waker>,
}

/// The channel to the thread that serves a group.
struct Outgoing {
    group: GroupId,
    channel: Sender<HandoffMessage>,
    thread: Arc<ThreadState>,
}

/// The channel from the accepting thread.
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
/// `connections_max` also limits the connections queued for a thread, because each one uses a file
/// descriptor. Queued connections stay open even if their clients have given up, so a longer queue
/// could use up the descriptors that other groups need.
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

/// The capacity of a thread's queue: `connections_max`, capped and rounded down to a power of two,
/// as the channel requires.
fn waiting_max(connections_max: usize) -> usize {
    1 << connections_max.clamp(1, MIGRATIONS_MAX).ilog2()
}

/// Whether the receiving thread must be woken after a connection was queued for it.
pub enum Dispatched {
    /// No wake-up is needed, because the thread checks its channel before it sleeps.
    Awake,
    /// The thread may be asleep, and must be woken in this way.
    Asleep(WakeTarget),
}

pub enum WakeTarget {
    /// Send a `MSG_RING` to the ring with this descriptor.
    Ring(RawFd),
    /// Write to the thread's eventfd, which costs it an extra read.
    Waker,
}

impl MigrationEndpoint {
    /// Registers the ring and the waker through which this thread can be woken. `ring` is 0 for a
    /// backend without a ring.
    pub(crate) fn attach(&self, ring: RawFd, waker: Waker) {
        if let Some(incoming) = &self.incoming {
            // Connections queued earlier need no wake-up: the thread checks its channel before it
            // sleeps.
            drop(incoming.thread.waker.set(waker));
            incoming.thread.ring.store(ring, Ordering::SeqCst);
        }
    }

    /// Marks this endpoint's thread as ready to receive connections.
    pub fn start_serving(&self) {
        if let Some(incoming) = &self.incoming {
            incoming.thread.is_serving.store(true, Ordering::Release);
        }
    }

    fn thread_of(&self, group: GroupId) -> Option<&ThreadState> {
        let outgoing = self.outgoing.iter().find(|outgoing| outgoing.group == group);
        outgoing.map(|outgoing| &*outgoing.thread)
    }

    /// Whether the thread of `group` has called `start_serving`.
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

    /// Announces that this thread is about to sleep. Returns false if it must stay awake because a
    /// connection is waiting.
    pub(crate) fn announce_sleep(&mut self) -> bool {
        self.incoming.as_mut().is_none_or(|incoming| incoming.channel.announce_sleep())
    }

    /// Withdraws this thread's sleep announcement.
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
    /// The thread's queue has reached its limit on connections or bytes.
    NoRoom,
}
