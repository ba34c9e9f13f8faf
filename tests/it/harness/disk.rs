//! A test disk for a real node: a file system that the test serves over /dev/fuse, so that it can
//! cut the power, slow the disk down or make it hang.
//!
//! Unflushed data sits in a volatile cache (`cache.rs` has the rules) and is lost sector by sector
//! in a power cut. `kill -9` cannot simulate this, because the kernel keeps a dead process's
//! writes. Needs root and /dev/fuse, but no extra software.
//!
//!     let mains = Mains::new();
//!     let disks = [1, 2, 3].map(|seed| Disk::new(&mains, seed));  // mounted at `disk.path()`
//!     disks[0].cut_at_change(7);        // in the middle of it the power of all goes
//!     disks[0].is_off_within(TEST_TIMEOUT); // then the processes are killed
//!     disks[0].power_on();              // draws what survived
//!     disks[0].slow_down(100);
//!     disks[0].hang();
//!
//! Guarantee: a disk is unmounted when it is dropped, even if the test fails.

pub(crate) mod cache;
mod fuse;

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use loggos::base::rng::Rng;
use rustix::io::Errno;

use cache::{Cache, Ino, Loss};

/// What the operations of a healthy disk take: about as much as a fast one's with a volatile cache.
const READ_TIME: Duration = Duration::from_micros(50);
const WRITE_TIME: Duration = Duration::from_micros(100);
const FLUSH_TIME: Duration = Duration::from_millis(1);

/// Whether disks can be made here. Where not, says so past the capture of a test's output: the test
/// that asks has nothing to show then.
///
/// # Panics
/// Where not, with CI=true: there the tests that need them must run.
pub(crate) fn available() -> bool {
    let probe = || -> io::Result<()> {
        let dir = super::scratch_dir();
        let device = fuse::mount(dir.path())?;
        fuse::unmount(dir.path())?;
        drop(device);
        Ok(())
    };
    let Err(error) = probe() else { return true };
    super::skip(&format!("a FUSE file system needs root and /dev/fuse ({error})"));
    false
}

/// What feeds several disks, so that they fail at one instant.
#[derive(Debug, Default)]
pub(crate) struct Mains {
    disks: Mutex<Vec<Weak<Shared>>>,
}

impl Mains {
    pub(crate) fn new() -> Arc<Mains> {
        Arc::default()
    }

    /// From one instant on every operation of every disk fails, also those that have begun.
    pub(crate) fn cut(&self) {
        let disks = self.disks.lock().expect("no holder panics");
        let disks: Vec<Arc<Shared>> = disks.iter().filter_map(Weak::upgrade).collect();
        // All of them held together: one instant.
        let mut states: Vec<_> = disks.iter().map(|disk| disk.lock()).collect();
        for state in &mut states {
            state.is_off = true;
        }
        drop(states);
        disks.iter().for_each(|disk| disk.changed.notify_all());
    }
}

#[derive(Debug)]
pub(crate) struct Disk {
    shared: Arc<Shared>,
    mount_point: PathBuf,
    /// Holds the mount point and the backing files.
    _scratch: tempfile::TempDir,
}

#[derive(Debug)]
struct Shared {
    mains: Arc<Mains>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug)]
struct State {
    cache: Cache,
    /// Draws what survives; nothing else, so that it follows from the seed.
    survival: Rng,
    /// Draws what operations take.
    rng: Rng,
    is_off: bool,
    is_hung: bool,
    /// Flushes are answered and not done.
    lies: bool,
    slowness: u32,
    /// Flushes that have begun, durable writes included.
    flushes: u64,
    /// Writes that have been taken and flushes that have begun; a durable write is one of both.
    changes: u64,
    /// The count of changes at which the power goes.
    cut_at: Option<u64>,
    /// Whether that cut spares the other disks.
    is_cut_alone: bool,
    /// What open folders hold, as it was when they were opened.
    listings: HashMap<u64, Vec<(String, Ino)>>,
    next_handle: u64,
}

impl Disk {
    /// A new disk, empty, whose draws follow from `seed`.
    pub(crate) fn new(mains: &Arc<Mains>, seed: u64) -> Disk {
        let scratch = super::scratch_dir();
        let [mount_point, backing] = ["mounted", "backing"].map(|name| scratch.path().join(name));
        for folder in [&mount_point, &backing] {
            std::fs::create_dir(folder).expect("the scratch folder can be written");
        }
        let device = fuse::mount(&mount_point).expect("asked `available` before");
        let state = State {
            cache: Cache::new(backing),
            survival: Rng::new(seed),
            rng: Rng::new(seed),
            is_off: false,
            is_hung: false,
            lies: false,
            slowness: 1,
            flushes: 0,
            changes: 0,
            cut_at: None,
            is_cut_alone: false,
            listings: HashMap::new(),
            next_handle: 0,
        };
        let (state, changed) = (Mutex::new(state), Condvar::new());
        let shared = Arc::new(Shared { mains: mains.clone(), state, changed });
        mains.disks.lock().expect("no holder panics").push(Arc::downgrade(&shared));
        fuse::serve(shared.clone(), device).expect("the kernel starts the session");
        Disk { shared, mount_point, _scratch: scratch }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.mount_point
    }

    /// Cuts the power of all disks of these mains in the middle of the `count`th change of this one
    /// from now on, a write or a flush: what it brings or covers is in the cache, and not safe. A
    /// durable write is one change.
    pub(crate) fn cut_at_change(&self, count: u64) {
        let mut state = self.shared.lock();
        (state.cut_at, state.is_cut_alone) = (Some(state.changes + count), false);
    }

    /// Like [`Disk::cut_at_change`], but the other disks keep their power.
    pub(crate) fn cut_alone_at_change(&self, count: u64) {
        let mut state = self.shared.lock();
        (state.cut_at, state.is_cut_alone) = (Some(state.changes + count), true);
    }

    /// Cuts the power of only this disk, now.
    pub(crate) fn cut_alone(&self) {
        self.shared.lock().is_off = true;
        self.shared.changed.notify_all();
    }

    /// Whether the power has gone, waiting for it at most so long.
    pub(crate) fn is_off_within(&self, time: Duration) -> bool {
        let state = self.shared.lock();
        let changed = self.shared.changed.wait_timeout_while(state, time, |state| !state.is_off);
        changed.expect("no holder panics").0.is_off
    }

    /// The power is back: draws what survived of what was not flushed, and serves that.
    ///
    /// # Panics
    /// When the power was not cut.
    pub(crate) fn power_on(&self) -> Loss {
        let mut state = self.shared.lock();
        assert!(state.is_off, "the power was cut");
        let State { cache, survival, .. } = &mut *state;
        let loss = cache.cut(survival).expect("the backing files can be written");
        state.is_off = false;
        state.cut_at = None;
        loss
    }

    /// From now on each operation takes `factor` times what it takes a healthy disk.
    pub(crate) fn slow_down(&self, factor: u32) {
        self.shared.lock().slowness = factor;
    }

    /// From now on no operation ends, until [`Disk::go_on`] or a power cut.
    pub(crate) fn hang(&self) {
        self.shared.lock().is_hung = true;
    }

    pub(crate) fn go_on(&self) {
        self.shared.lock().is_hung = false;
        self.shared.changed.notify_all();
    }

    /// From now on flushes are answered and not done, as broken devices do it; and as it looks to
    /// the disk of a node that leaves them out.
    pub(crate) fn lie(&self) {
        self.shared.lock().lies = true;
    }

    /// Flushes that have begun so far, durable writes included.
    pub(crate) fn flushes(&self) -> u64 {
        self.shared.lock().flushes
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // What still waits must not hang: it would hold the mount.
        self.cut_alone();
        if let Err(error) = fuse::unmount(&self.mount_point) {
            eprintln!("{} stays mounted: {error}", self.mount_point.display());
        }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }

    /// Lets `time` pass as it does on this disk now; fails at once when the power goes.
    fn take<'a>(
        &'a self,
        mut state: MutexGuard<'a, State>,
        time: Duration,
    ) -> Result<MutexGuard<'a, State>, Errno> {
        let time = state.rng.between(time / 2, time * 3 / 2) * state.slowness;
        let until = Instant::now() + time;
        loop {
            if state.is_off {
                return Err(Errno::IO);
            }
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() && !state.is_hung {
                return Ok(state);
            }
            let wait = if state.is_hung { Duration::MAX } else { left };
            state = self.changed.wait_timeout(state, wait).expect("no holder panics").0;
        }
    }

    fn powered(&self) -> Result<MutexGuard<'_, State>, Errno> {
        Some(self.lock()).filter(|state| !state.is_off).ok_or(Errno::IO)
    }

    fn read(&self, ino: Ino, offset: u64, length: usize) -> Result<Vec<u8>, Errno> {
        self.take(self.powered()?, READ_TIME)?.cache.read(ino, offset, length)
    }

    fn sync(&self, ino: Ino) -> Result<(), Errno> {
        let state = self.powered()?;
        let up_to = state.cache.now();
        let mut state = self.flush(state)?;
        if state.lies { Ok(()) } else { state.cache.flush(ino, up_to) }
    }

    fn write(&self, ino: Ino, offset: u64, bytes: &[u8], durable: bool) -> Result<(), Errno> {
        let mut state = self.take(self.powered()?, WRITE_TIME)?;
        state.cache.write(ino, offset, bytes)?;
        if durable {
            let up_to = state.cache.now();
            let mut state = self.flush(state)?;
            if !state.lies {
                state.cache.flush_part(ino, up_to, offset, bytes.len() as u64)?;
            }
        } else {
            drop(self.change(state)?);
        }
        Ok(())
    }

    /// A flush begins and takes its time, or the power goes meanwhile.
    fn flush<'a>(
        &'a self,
        mut state: MutexGuard<'a, State>,
    ) -> Result<MutexGuard<'a, State>, Errno> {
        state.flushes += 1;
        let state = self.change(state)?;
        self.take(state, FLUSH_TIME)
    }

    /// Counts a change, at which the power may go.
    fn change<'a>(
        &'a self,
        mut state: MutexGuard<'a, State>,
    ) -> Result<MutexGuard<'a, State>, Errno> {
        state.changes += 1;
        if state.cut_at == Some(state.changes) {
            if state.is_cut_alone {
                state.is_off = true;
                self.changed.notify_all();
            } else {
                drop(state);
                self.mains.cut();
            }
            return Err(Errno::IO);
        }
        Ok(state)
    }
}
