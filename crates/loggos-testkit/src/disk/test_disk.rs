//! A disk with a clock of its own, for tests of the log alone.

use std::io;
use std::ops::{Deref, DerefMut};

use loggos_base::rng::Rng;
use loggos_base::{BlockBuf, Instant};
use loggos_io::{Disk, DiskEvent, FileId, FileOptions, Sync, Token, WritePart};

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
        self.disk.submit(self.now);
        let at = self.disk.next_completion_at()?;
        self.advance(at);
        self.disk.pop_completed(self.now)
    }

    /// The next completion up to `limit`; when there is none by then the clock goes to `limit`.
    pub fn pop_until(&mut self, limit: Instant) -> Option<DiskEvent> {
        self.disk.submit(self.now);
        match self.disk.next_completion_at() {
            Some(at) if at <= limit => self.pop_next(),
            _ => {
                self.advance(limit);
                None
            }
        }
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

impl Disk for TestDisk {
    fn read(&mut self, token: Token, file: FileId, offset: u64, buffer: BlockBuf, length: usize) {
        self.disk.read(token, file, offset, buffer, length);
        self.disk.submit(self.now);
    }
    fn write(
        &mut self,
        token: Token,
        file: FileId,
        offset: u64,
        parts: Vec<WritePart>,
        sync: Sync,
    ) {
        self.disk.write(token, file, offset, parts, sync);
        self.disk.submit(self.now);
    }
    fn allocate(&mut self, token: Token, file: FileId, length: u64) {
        self.disk.allocate(token, file, length);
        self.disk.submit(self.now);
    }
    fn allocate_ahead(&mut self, token: Token, file: FileId, length: u64) {
        self.disk.allocate_ahead(token, file, length);
        self.disk.submit(self.now);
    }
    fn flush(&mut self, token: Token, file: FileId) {
        self.disk.flush(token, file);
        self.disk.submit(self.now);
    }
    fn open_async(&mut self, token: Token, name: &str, options: FileOptions) {
        self.disk.open_async(token, name, options);
        self.disk.submit(self.now);
    }
    fn rename_async(&mut self, token: Token, from: &str, to: &str) {
        self.disk.rename_async(token, from, to);
        self.disk.submit(self.now);
    }
    fn remove_async(&mut self, token: Token, name: &str) {
        self.disk.remove_async(token, name);
        self.disk.submit(self.now);
    }
    fn free_bytes(&self) -> io::Result<u64> {
        self.disk.free_bytes()
    }
    fn sync_folder_async(&mut self, token: Token, folder: &str) {
        self.disk.sync_folder_async(token, folder);
        self.disk.submit(self.now);
    }
}
