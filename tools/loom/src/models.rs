//! The models, compiled once beside each variant of the product's files.
//!
//! `park` and `unpark` stand for the eventfd by which a loop sleeps: a wake that comes before the
//! sleep ends it at once. Loom fails a model in which a thread sleeps and nobody will wake it. (Its
//! `join` and its locks take such a wake for their own, so they do not stand beside them.)

use loom::sync::Arc;
use loom::sync::atomic::{AtomicBool, Ordering};
use loom::thread;

use super::channel::{Sent, channel};
use super::wake::WakeFlags;

/// Two values for a loop that sleeps whenever it may: it gets both. The turn is that of
/// `Uring::turn`, the wake that of a kernel without messages between rings.
pub fn no_wake_is_lost() {
    loom::model(|| {
        let (mut sender, mut receiver) = channel(2, 10);
        let flags = Arc::new(WakeFlags::new());
        let (other, this) = (flags.clone(), thread::current());
        thread::spawn(move || {
            for value in 0..2 {
                if sender.send(value, 5) == Ok(Sent::Asleep) && other.nudge() {
                    this.unpark();
                }
            }
        });
        let mut received = Vec::new();
        while received.len() < 2 {
            let sleeps = receiver.announce_sleep();
            if sleeps {
                thread::park();
            }
            receiver.end_sleep();
            received.extend(std::iter::from_fn(|| receiver.receive()));
            if sleeps {
                assert!(!flags.arrived(), "nobody has asked it to look up");
            }
        }
        assert_eq!(received, [0, 1]);
    });
}

/// A loop that one thread nudges and another one asks to look up finds what the second has written.
pub fn askers_are_heard() {
    loom::model(|| {
        let shared = Arc::new((WakeFlags::new(), AtomicBool::new(false)));
        let (nudger, asker) = (shared.clone(), shared.clone());
        let (this, again) = (thread::current(), thread::current());
        thread::spawn(move || {
            if nudger.0.nudge() {
                this.unpark();
            }
        });
        thread::spawn(move || {
            asker.1.store(true, Ordering::Relaxed);
            if asker.0.ask() {
                again.unpark();
            }
        });
        let (flags, is_written) = &*shared;
        thread::park();
        while !flags.arrived() {
            thread::park();
        }
        assert!(is_written.load(Ordering::Relaxed), "it is visible by then");
    });
}
