//! Hands appends from their callers to a driver, in the order of the calls.
//!
//! An item's order is fixed during the first poll of its call, even if the inbox is full. A bounded
//! channel cannot guarantee that: its `send` yields once the task's cooperative budget is spent,
//! and blocked senders enter in whichever order they are polled again.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout_at};

#[derive(Debug)]
struct State<T> {
    capacity: usize,
    admitted: VecDeque<T>,
    /// Items beyond the capacity, keyed by arrival number. Each has a waiting caller, which is
    /// woken by dropping the item's `oneshot::Sender`.
    waiting: BTreeMap<u64, (T, oneshot::Sender<()>)>,
    next_number: u64,
    /// Either end has been dropped.
    is_closed: bool,
}

#[derive(Debug)]
struct Shared<T> {
    state: Mutex<State<T>>,
    changed: Notify,
}

impl<T> Shared<T> {
    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Why an item will never be received.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SendError {
    #[error("too many queued appends")]
    Full,
    #[error("the client's event loop has exited")]
    Closed,
}

pub(crate) fn channel<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    let (admitted, waiting) = Default::default();
    let state = State { capacity, admitted, waiting, next_number: 0, is_closed: false };
    let shared = Arc::new(Shared { state: Mutex::new(state), changed: Notify::new() });
    (Sender(shared.clone()), Receiver(shared))
}

#[derive(Debug)]
pub(crate) struct Sender<T>(Arc<Shared<T>>);

impl<T> Sender<T> {
    pub(crate) fn is_closed(&self) -> bool {
        self.0.state().is_closed
    }

    /// Queues the item and waits until it is admitted. Cancelling the wait removes the item.
    pub(crate) async fn send(&self, item: T, deadline: Instant) -> Result<(), SendError> {
        self.enter(item)?.admitted(deadline).await
    }

    /// The first half of [`Sender::send`]: queues the item without waiting for room.
    pub(crate) fn enter(&self, item: T) -> Result<Entered<'_, T>, SendError> {
        let mut state = self.0.state();
        if state.is_closed {
            return Err(SendError::Closed);
        }
        if state.admitted.len() < state.capacity {
            state.admitted.push_back(item);
            drop(state);
            self.0.changed.notify_one();
            return Ok(Entered(None));
        }
        let (number, (wake, admitted)) = (state.next_number, oneshot::channel());
        state.next_number += 1;
        state.waiting.insert(number, (item, wake));
        Ok(Entered(Some((Waiter { shared: &self.0, number }, admitted))))
    }
}

/// A queued item, which may still be waiting for room in the inbox.
pub(crate) struct Entered<'a, T>(Option<(Waiter<'a, T>, oneshot::Receiver<()>)>);

impl<T> Entered<'_, T> {
    pub(crate) async fn admitted(self, deadline: Instant) -> Result<(), SendError> {
        let Some((waiter, admitted)) = self.0 else { return Ok(()) };
        _ = timeout_at(deadline, admitted).await;
        if waiter.leave() { Err(SendError::Full) } else { Ok(()) }
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.0.state().is_closed = true;
        self.0.changed.notify_one();
    }
}

struct Waiter<'a, T> {
    shared: &'a Shared<T>,
    number: u64,
}

impl<T> Waiter<'_, T> {
    /// Removes the item if it is still waiting, and returns whether it was.
    fn leave(&self) -> bool {
        self.shared.state().waiting.remove(&self.number).is_some()
    }
}

impl<T> Drop for Waiter<'_, T> {
    fn drop(&mut self) {
        self.leave();
    }
}

#[derive(Debug)]
pub(crate) struct Receiver<T>(Arc<Shared<T>>);

impl<T> Receiver<T> {
    pub(crate) fn try_recv(&mut self) -> Option<T> {
        let mut state = self.0.state();
        let first = state.admitted.pop_front()?;
        // Admit the oldest waiting item immediately, so that a new call cannot overtake it.
        if let Some((_, (item, _))) = state.waiting.pop_first() {
            state.admitted.push_back(item);
        }
        Some(first)
    }

    /// Returns `None` once the sender is gone and the inbox is empty. Cancelling it loses nothing.
    pub(crate) async fn recv(&mut self) -> Option<T> {
        loop {
            let was_closed = self.is_closed();
            match self.try_recv() {
                None if !was_closed => self.0.changed.notified().await,
                item => return item,
            }
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.0.state().is_closed
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.0.state().is_closed = true;
        while self.try_recv().is_some() {}
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn waiting_calls_keep_their_places_without_being_polled() {
        let (sender, mut receiver) = channel(2);
        let call = |item| {
            let mut call = Box::pin(sender.send(item, Instant::now() + Duration::from_mins(1)));
            _ = call.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            call
        };
        let mut calls = Vec::from_iter((0..5).map(call));
        drop(calls.remove(3));
        assert_eq!(sender.send(5, Instant::now()).await, Err(SendError::Full));
        assert_eq!(receiver.try_recv(), Some(0));
        let last = call(6);
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| receiver.try_recv())), [1, 2, 4, 6]);
        assert_eq!(last.await, Ok(()));
        drop(receiver);
        assert_eq!(sender.send(7, Instant::now()).await, Err(SendError::Closed));
    }
}
