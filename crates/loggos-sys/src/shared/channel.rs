//! A bounded channel between two threads that tells the sender when it must wake the receiver.
//!
//! Used by [`super::migration`]. Guarantee: if the receiver has announced that it will sleep and
//! has found the queue empty, the next send wakes it. Sending to a receiver that is awake needs no
//! wake-up.
//!
//! Why no wake-up is lost: the receiver sets the sleep flag, then checks the queue. The sender
//! pushes to the queue, then checks the flag. Both access the flag only with swaps. Swaps are
//! totally ordered, and the later one sees all writes before the earlier one. So either the sender
//! sees the flag, or the receiver sees the value. A plain store would break this chain of swaps.
//! `tools/loom` checks the argument, together with [`super::wake`].

use super::sync::{
    Arc, AtomicBool, AtomicUsize, Consumer, Ordering, Producer, PushError, RingBuffer,
};

struct Shared {
    /// Whether the receiver may be asleep. If the sender clears this flag, it must wake the
    /// receiver.
    sleeps: AtomicBool,
    queued_bytes: AtomicUsize,
}

/// The sending end, which cannot be cloned.
pub(crate) struct Sender<T> {
    queue: Producer<(T, usize)>,
    shared: Arc<Shared>,
    bytes_max: usize,
}

/// The receiving end, which cannot be cloned.
pub(crate) struct Receiver<T> {
    queue: Consumer<(T, usize)>,
    shared: Arc<Shared>,
    /// The receiver has announced that it may sleep.
    announced: bool,
}

/// Whether the sender must wake the receiver after queueing a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sent {
    /// No wake-up is needed, because the receiver checks the queue before it sleeps.
    Awake,
    /// The receiver may be asleep, and must be woken.
    Asleep,
}

/// Creates a channel that holds up to `capacity` values, with a total size of at
/// most `bytes_max`.
pub(crate) fn channel<T: Send>(capacity: usize, bytes_max: usize) -> (Sender<T>, Receiver<T>) {
    let (sender, receiver) = RingBuffer::new(capacity);
    let (sleeps, queued_bytes) = (AtomicBool::new(false), AtomicUsize::new(0));
    let shared = Arc::new(Shared { sleeps, queued_bytes });
    let sender = Sender { queue: sender, shared: shared.clone(), bytes_max };
    (sender, Receiver { queue: receiver, shared, announced: false })
}

impl<T: Send> Sender<T> {
    /// Queues `value`, whose size is `bytes`, or returns it if there is no room.
    pub(crate) fn send(&mut self, value: T, bytes: usize) -> Result<Sent, T> {
        // Add the bytes before the push, so that the receiver cannot subtract them first. Only this
        // thread increases the count.
        let queued_bytes = self.shared.queued_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let pushed = if queued_bytes > self.bytes_max {
            Err(PushError::Full((value, bytes)))
        } else {
            self.queue.push((value, bytes))
        };
        if let Err(PushError::Full((value, _))) = pushed {
            self.shared.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            return Err(value);
        }
        if self.shared.sleeps.swap(false, Ordering::AcqRel) {
            Ok(Sent::Asleep)
        } else {
            Ok(Sent::Awake)
        }
    }
}

impl<T: Send> Receiver<T> {
    /// Announces that this thread is about to sleep. Returns false if it must stay awake because
    /// the queue is not empty.
    pub(crate) fn announce_sleep(&mut self) -> bool {
        self.announced = true;
        self.shared.sleeps.swap(true, Ordering::AcqRel);
        self.queue.is_empty()
    }

    /// Withdraws the sleep announcement, so that the sender stops waking this thread.
    pub(crate) fn end_sleep(&mut self) {
        if std::mem::take(&mut self.announced) {
            self.shared.sleeps.swap(false, Ordering::Relaxed);
        }
    }

    /// Removes the first value.
    pub(crate) fn receive(&mut self) -> Option<T> {
        let (value, bytes) = self.queue.pop().ok()?;
        self.shared.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        Some(value)
    }
}
