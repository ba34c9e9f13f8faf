//! A disk with a clock of its own, for tests of the log alone.

use std::ops::{Deref, DerefMut};

use loggos_base::Instant;
use loggos_base::rng::Rng;
use loggos_io::DiskEvent;

use super::{DiskOptions, SimDisk};

/// A [`SimDisk`] and the time. Operations start when they are asked for, at the current time.
pub struct TestDisk {
    disk: SimDisk,
    now: Instant,
}

impl TestDisk {
    /// An empty disk at time 1.
    pub fn new(seed: u64, options: DiskOptions) -> TestDisk {
        TestDisk { disk: SimDisk::new(seed, options), now: Instant(1) }
    }

    pub fn now(&self) -> Instant {
        self.now
    }

    /// Advances the clock. Completions that become due must still be popped.
    pub fn advance(&mut self, to: Instant) {
        self.now = self.now.max(to);
    }

    /// Like [`SimDisk::kill`], but also cancels pending injected faults.
    pub fn kill(&mut self, rng: &mut Rng) {
        self.disk.kill(rng);
        self.disk.forget_injected();
    }

    /// Like [`SimDisk::power_loss`], but also cancels pending injected faults.
    pub fn power_loss(&mut self, rng: &mut Rng) {
        self.disk.power_loss(rng);
        self.disk.forget_injected();
    }

    /// Advances the clock to the next completion and returns it, or `None` if nothing is in flight.
    pub fn pop_next(&mut self) -> Option<DiskEvent> {
        self.submit_now();
        let at = self.disk.next_completion_at()?;
        self.advance(at);
        self.disk.pop_completed(self.now)
    }

    /// The next completion up to `limit`; when there is none by then the clock goes to `limit`.
    pub fn pop_until(&mut self, limit: Instant) -> Option<DiskEvent> {
        self.submit_now();
        match self.disk.next_completion_at() {
            Some(at) if at <= limit => self.pop_next(),
            _ => {
                self.advance(limit);
                None
            }
        }
    }

    fn submit_now(&mut self) {
        self.disk.submit(self.now);
    }
}

impl Deref for TestDisk {
    type Target = SimDisk;
    fn deref(&self) -> &SimDisk {
        &self.disk
    }
}

impl DerefMut for TestDisk {
    fn deref_mut(&mut self) -> &mut SimDisk {
        &mut self.disk
    }
}

loggos_io::delegate_storage!(TestDisk, disk);
loggos_io::delegate_disk!(impl[] TestDisk, disk: SimDisk, then submit_now);
