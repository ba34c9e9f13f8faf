//! A bounded lock-free queue with one producer and one consumer.
//!
//! Used by [`super::channel`]. Guarantee: each pushed value is popped once, whole and in order; a
//! full queue returns the value. `tools/loom` checks this under every order that the memory model
//! permits.

use std::mem::MaybeUninit;

use super::sync::{Arc, AtomicUsize, Ordering, SharedCell};

/// A counter on a cache line of its own, so that the two ends do not slow each other down.
#[repr(align(128))]
#[derive(Default)]
struct Counter(AtomicUsize);

struct Shared<T> {
    /// A ring buffer whose length is a power of two. The `n`th value goes in cell `n % len`.
    cells: Box<[SharedCell<MaybeUninit<T>>]>,
    /// The number of values ever popped. Only the receiver writes it.
    popped: Counter,
    /// The number of values ever pushed. Only the sender writes it.
    pushed: Counter,
}

// SAFETY: only one thread accesses a cell at a time. The sender writes only at indices from
// `pushed` up to `popped + capacity`, which the receiver has vacated. The receiver reads only at
// indices from `popped` up to `pushed`, which the sender has filled. Each side publishes its
// counter with a release store, and the other reads it with an acquire load. Values therefore only
// move between threads, which `T: Send` permits.
unsafe impl<T: Send> Sync for Shared<T> {}
// SAFETY: the queue owns its values, and `T: Send` permits moving them to another thread.
unsafe impl<T: Send> Send for Shared<T> {}

/// The producer's end, which cannot be cloned.
pub(crate) struct Sender<T> {
    shared: Arc<Shared<T>>,
    /// A local copy of `Shared::pushed`, which only this end writes.
    pushed: usize,
}

/// The consumer's end, which cannot be cloned.
pub(crate) struct Receiver<T> {
    shared: Arc<Shared<T>>,
    /// A local copy of `Shared::popped`, which only this end writes.
    popped: usize,
}

/// A queue for `capacity` values.
///
/// # Panics
/// If `capacity` is not a power of two.
pub(crate) fn queue<T: Send>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    assert!(capacity.is_power_of_two(), "a queue of {capacity}");
    let cells = (0..capacity).map(|_| SharedCell::new(MaybeUninit::uninit())).collect();
    let (popped, pushed) = (Counter::default(), Counter::default());
    let shared = Arc::new(Shared { cells, popped, pushed });
    (Sender { shared: shared.clone(), pushed: 0 }, Receiver { shared, popped: 0 })
}

impl<T> Shared<T> {
    fn cell(&self, number: usize) -> &SharedCell<MaybeUninit<T>> {
        &self.cells[number & (self.cells.len() - 1)]
    }
}

impl<T: Send> Sender<T> {
    /// Adds `value` to the end, or returns it if there is no room.
    pub(crate) fn push(&mut self, value: T) -> Result<(), T> {
        let shared = &self.shared;
        let popped = shared.popped.0.load(Ordering::Acquire);
        if self.pushed.wrapping_sub(popped) >= shared.cells.len() {
            return Err(value);
        }
        // SAFETY: the receiver has left this cell (the acquire above) and does not look at it
        // before the store below; there is no other sender (`&mut self`, not cloned).
        shared.cell(self.pushed).with_mut(|cell| unsafe { (*cell).write(value) });
        self.pushed = self.pushed.wrapping_add(1);
        shared.pushed.0.store(self.pushed, Ordering::Release);
        Ok(())
    }
}

impl<T: Send> Receiver<T> {
    /// Whether there is no value to pop at the moment.
    pub(crate) fn is_empty(&self) -> bool {
        self.popped == self.shared.pushed.0.load(Ordering::Acquire)
    }

    /// Takes the first value.
    pub(crate) fn pop(&mut self) -> Option<T> {
        if self.is_empty() {
            return None;
        }
        let cell = self.shared.cell(self.popped);
        // SAFETY: the sender has filled this cell (the acquire above) and does not touch it again
        // before the store below; there is no other receiver (`&mut self`, not cloned), and the
        // store makes sure that the value is read out once.
        let value = cell.with_mut(|cell| unsafe { (*cell).assume_init_read() });
        self.popped = self.popped.wrapping_add(1);
        self.shared.popped.0.store(self.popped, Ordering::Release);
        Some(value)
    }
}

impl<T> Drop for Shared<T> {
    fn drop(&mut self) {
        let mut number = self.popped.0.load(Ordering::Relaxed);
        let end = self.pushed.0.load(Ordering::Relaxed);
        while number != end {
            // SAFETY: this cell was pushed and never popped, so it is initialised. Both ends have
            // been dropped, so nothing else accesses it.
            self.cell(number).with_mut(|cell| unsafe { (*cell).assume_init_drop() });
            number = number.wrapping_add(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn is_a_bounded_queue(pushes in proptest::collection::vec(any::<bool>(), 0..400)) {
            let (mut sender, mut receiver) = queue(8);
            let mut model = VecDeque::new();
            // Each value holds a clone of this `Arc`, so the reference counts below, or a
            // sanitizer, reveal a leak or a double drop.
            let token = Arc::new(());
            for (number, is_push) in pushes.into_iter().enumerate() {
                if is_push {
                    let pushed = sender.push((number, token.clone()));
                    prop_assert_eq!(pushed.is_ok(), model.len() < 8);
                    if pushed.is_ok() {
                        model.push_back(number);
                    }
                } else {
                    prop_assert_eq!(receiver.pop().map(|(number, _)| number), model.pop_front());
                }
                prop_assert_eq!(receiver.is_empty(), model.is_empty());
                prop_assert_eq!(Arc::strong_count(&token), 1 + model.len());
            }
            drop((sender, receiver));
            prop_assert_eq!(Arc::strong_count(&token), 1);
        }
    }

    #[test]
    fn keeps_order_between_two_threads() {
        const COUNT: u64 = 100_000;
        let (mut sender, mut receiver) = queue(16);
        let pusher = std::thread::spawn(move || {
            for number in 0..COUNT {
                let mut value = Box::new([number; 5]);
                while let Err(back) = sender.push(value) {
                    value = back;
                    std::thread::yield_now();
                }
            }
        });
        let mut expected = 0;
        while expected < COUNT {
            match receiver.pop() {
                Some(value) => {
                    assert_eq!(*value, [expected; 5]);
                    expected += 1;
                }
                None => std::thread::yield_now(),
            }
        }
        pusher.join().unwrap();
        assert!(receiver.is_empty());
    }
}
