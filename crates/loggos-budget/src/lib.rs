//! The memory that a process holds for its clients, on all ports together.
//!
//! Each connection has an [`Account`], and each of its buffers a [`Charge`]. As the [`Budget`]
//! fills, the ports respond in four steps:
//!
//! 1. From one half, replies shrink ([`Budget::ration`]), and connections that have long been
//!    silent are closed.
//! 2. From three quarters, stalled connections are closed, largest first ([`Budget::stalled`]).
//!    Work that was refused resumes only below this mark. The last quarter thus stays free for new
//!    requests, which would otherwise queue behind thousands of clients that will never read.
//! 3. From seven eighths, large messages are refused. From fifteen sixteenths, only small ones are
//!    admitted. The clients that hold the most are thus refused first.
//! 4. At the limit, a connection gets no more than [`ALLOWANCE_BYTES`].
//!
//! What a well-behaved client keeps while it is idle, such as a watch, is [`Lasting`]. That never
//! counts as a stall, and is limited to a quarter of the budget instead.
//!
//! This crate is internal, and may change in any release.

#![forbid(unsafe_code)]

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicUsize};
use std::time::Duration;

/// What a connection may always hold, so that small requests work while the budget is full.
pub const ALLOWANCE_BYTES: usize = 16 * 1024;
/// The time between two calls of [`Budget::stalled`].
pub const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The error message for a client that is refused.
pub const EXHAUSTED: &str = "the limit `client_memory` is reached: retry later, ask for less at a \
                             time, or give the node more memory (`serve --memory-bytes`)";

/// A message, or all that one request holds, is large above this size.
pub const ORDINARY_BYTES_MAX: usize = 4 << 20;
const SMALL_BYTES_MAX: usize = 256 * 1024;
/// After this many sweeps without any progress, a connection has long been silent.
const SILENT_SWEEPS: u32 = 10;
const TIGHT_SILENT_SWEEPS: u32 = 2;

/// The smallest budget. It fits the largest record twice.
const BYTES_MIN: usize = 32 << 20;
/// A port admits one connection for each of these in the budget. That bounds what no account
/// counts: allowances, TLS sessions and the buffers of idle connections.
const CONNECTION_BYTES: usize = 64 * 1024;

/// A shared limit. The default has no limit.
#[derive(Clone, Debug)]
pub struct Budget {
    bytes_max: usize,
    used: Arc<AtomicUsize>,
    /// The part of `used` that is [`Lasting`].
    lasting: Arc<AtomicUsize>,
}

impl Default for Budget {
    fn default() -> Budget {
        Budget::of_process(u64::MAX)
    }
}

impl Budget {
    /// The clients' quarter of a process's memory.
    pub fn of_process(memory_bytes: u64) -> Budget {
        let [used, lasting] = Default::default();
        Budget { bytes_max: (memory_bytes as usize / 4).max(BYTES_MIN), used, lasting }
    }

    /// False for the default.
    pub fn has_limit(&self) -> bool {
        self.bytes_max < usize::MAX / 4
    }

    /// How much all charges together may take.
    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// The sum of all charges. It may exceed the limit by what cannot be refused.
    pub fn used_bytes(&self) -> usize {
        self.used.load(Relaxed)
    }

    /// How many connections each port may have.
    pub fn connections_max(&self) -> usize {
        self.bytes_max / CONNECTION_BYTES
    }

    /// Opens the account of a connection.
    pub fn account(&self) -> Account {
        let ([held, lasting, progress, held_at_sweep], silent_sweeps) = Default::default();
        let budget = self.clone();
        Account(Arc::new(Holdings {
            budget,
            held,
            lasting,
            progress,
            held_at_sweep,
            silent_sweeps,
        }))
    }

    fn tight_bytes(&self) -> usize {
        self.bytes_max / 4 * 3
    }

    /// How much may be used in all, once a charge has grown to `bytes`.
    fn limit_for(&self, bytes: usize) -> usize {
        let sixteenths =
            usize::from(bytes > SMALL_BYTES_MAX) + usize::from(bytes > ORDINARY_BYTES_MAX);
        self.bytes_max - self.bytes_max / 16 * sixteenths
    }

    /// Whether replies shrink, and optional uses of memory stop.
    pub fn is_half_used(&self) -> bool {
        self.used_bytes() > self.bytes_max / 2
    }

    /// How much can be added before half is used.
    pub fn spare_bytes(&self) -> usize {
        (self.bytes_max / 2).saturating_sub(self.used_bytes())
    }

    /// Whether stalled connections must be closed.
    pub fn is_tight(&self) -> bool {
        self.used_bytes() > self.tight_bytes()
    }

    /// Whether one more message of this size fits. The protocols permit messages that exceed a
    /// small budget, so those are admitted while little but [`Lasting`] memory is used.
    pub fn has_room(&self, bytes: usize) -> bool {
        let lasting = self.lasting.load(Relaxed).min(self.bytes_max / 4);
        self.used_bytes() + bytes.min(self.tight_bytes() - lasting) <= self.limit_for(bytes)
    }

    /// Like [`Budget::has_room`], for a message that has been refused before.
    pub fn has_room_for_retry(&self, bytes: usize) -> bool {
        !self.is_tight() && self.has_room(bytes)
    }

    /// Like [`Budget::has_room`], for a client that is known to read its replies. It may overdraw
    /// the budget by an eighth, so that a stream of new clients that stall cannot hold it up.
    pub fn has_room_for_reader(&self, bytes: usize) -> bool {
        self.used_bytes() + bytes <= self.bytes_max + self.bytes_max / 8
    }

    /// How much of `bytes` to use, for a caller that can manage with less. Above one half, the
    /// result shrinks with the cube of the free part, so that even hundreds of callers leave room.
    pub fn ration(&self, bytes: usize) -> usize {
        if !self.is_half_used() {
            return bytes;
        }
        let free = self.bytes_max.saturating_sub(self.used_bytes()) as f64 / self.bytes_max as f64;
        bytes.min(((bytes as f64 * (2.0 * free).powi(3)) as usize).max(ALLOWANCE_BYTES / 4))
    }

    /// Selects the connections to close: those that have kept the most bytes since the previous
    /// call, until the budget would no longer be tight. Silent ones are selected down to one
    /// half: soon if the budget is tight, or new clients that stall would keep it so, and
    /// otherwise after a long time, or large messages might never fit. Each port calls this for its
    /// own connections.
    pub fn stalled<'a, T>(&self, connections: impl Iterator<Item = (T, &'a Account)>) -> Vec<T> {
        let mut stalled = Vec::from_iter(
            connections
                .map(|(connection, account)| (connection, account.take_stall()))
                .filter(|(_, (bytes, _))| *bytes > ALLOWANCE_BYTES),
        );
        stalled.sort_by_key(|(_, (bytes, _))| Reverse(*bytes));
        let mut used = self.used_bytes();
        let sweeps_min = if self.is_tight() { TIGHT_SILENT_SWEEPS } else { SILENT_SWEEPS };
        let select = |(connection, (bytes, silent_sweeps))| {
            let is_silent = silent_sweeps >= sweeps_min;
            let is_needed = used > if is_silent { self.bytes_max / 2 } else { self.tight_bytes() };
            used = used.saturating_sub(if is_needed { bytes } else { 0 });
            is_needed.then_some(connection)
        };
        stalled.into_iter().filter_map(select).collect()
    }
}

/// The memory of one connection.
#[derive(Clone, Debug)]
pub struct Account(Arc<Holdings>);

#[derive(Debug)]
struct Holdings {
    budget: Budget,
    held: AtomicUsize,
    lasting: AtomicUsize,
    /// The bytes that were released or received since the last sweep.
    progress: AtomicUsize,
    held_at_sweep: AtomicUsize,
    silent_sweeps: AtomicU32,
}

impl Account {
    /// The budget that the charges count against.
    pub fn budget(&self) -> &Budget {
        &self.0.budget
    }

    /// Counts memory that cannot be refused.
    pub fn charge(&self, bytes: usize) -> Charge {
        let mut charge = Charge { account: self.clone(), bytes: 0 };
        charge.resize(bytes);
        charge
    }

    /// Counts one message, unless there is [no room](Budget::has_room) for it.
    pub fn try_charge(&self, bytes: usize) -> Option<Charge> {
        (self.is_allowed(bytes) || self.budget().has_room(bytes)).then(|| self.charge(bytes))
    }

    /// Counts memory that an idle client may keep, unless there is too much of that. One account
    /// takes at most three times what it leaves for the others.
    pub fn try_keep(&self, bytes: usize) -> Option<Lasting> {
        let Holdings { budget, lasting, .. } = &*self.0;
        let left = (budget.bytes_max / 4).saturating_sub(budget.lasting.load(Relaxed) + bytes);
        let fits = lasting.load(Relaxed) + bytes <= ALLOWANCE_BYTES.max(3 * left);
        fits.then(|| {
            self.add_lasting(bytes);
            Lasting { account: self.clone(), bytes }
        })
    }

    fn add_lasting(&self, bytes: usize) {
        let Holdings { budget, lasting, .. } = &*self.0;
        for counter in [lasting, &budget.lasting, &budget.used] {
            counter.fetch_add(bytes, Relaxed);
        }
    }

    /// Records that the client has moved this many bytes, although it holds as much as before.
    pub fn note_progress(&self, bytes: usize) {
        self.0.progress.fetch_add(bytes, Relaxed);
    }

    /// Whether this many more bytes are within the connection's allowance.
    pub fn is_allowed(&self, more: usize) -> bool {
        self.0.held.load(Relaxed) + more <= ALLOWANCE_BYTES
    }

    /// The bytes that were kept since the last sweep, and the number of sweeps without progress.
    /// A busy client always holds some memory too, but it turns that memory over.
    fn take_stall(&self) -> (usize, u32) {
        let Holdings { held, progress, held_at_sweep, silent_sweeps, .. } = &*self.0;
        let progress = progress.swap(0, Relaxed);
        let bytes = held_at_sweep.swap(held.load(Relaxed), Relaxed).saturating_sub(progress);
        let sweeps = if bytes > 0 && progress == 0 { silent_sweeps.load(Relaxed) + 1 } else { 0 };
        silent_sweeps.store(sweeps, Relaxed);
        (bytes, sweeps)
    }
}

/// Bytes that an idle client may keep. They return to their budget when this is dropped.
#[derive(Debug)]
pub struct Lasting {
    account: Account,
    bytes: usize,
}

impl Drop for Lasting {
    fn drop(&mut self) {
        self.account.add_lasting(self.bytes.wrapping_neg());
    }
}

/// Bytes that return to their budget when this is dropped.
#[derive(Debug)]
pub struct Charge {
    account: Account,
    bytes: usize,
}

impl Charge {
    /// The account that is charged.
    pub fn account(&self) -> &Account {
        &self.account
    }

    /// The size of the charge.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Sets the size, whatever the limit is.
    pub fn resize(&mut self, bytes: usize) {
        let Holdings { budget, held, .. } = &*self.account.0;
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes != before {
            for counter in [held, &budget.used] {
                counter.fetch_add(bytes.wrapping_sub(before), Relaxed);
            }
            self.account.note_progress(before.saturating_sub(bytes));
        }
    }

    /// Whether this many more bytes are within the limit.
    pub fn may_grow(&self, bytes: usize) -> bool {
        let budget = self.account.budget();
        self.account.is_allowed(bytes)
            || budget.used_bytes() + bytes <= budget.limit_for(self.bytes + bytes)
    }

    /// Adds `bytes` if they are within the limit, and returns whether it did.
    #[must_use]
    pub fn try_grow(&mut self, bytes: usize) -> bool {
        self.may_grow(bytes).then(|| self.resize(self.bytes + bytes)).is_some()
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn a_full_budget_admits_only_small_messages() {
        let budget = Budget::of_process(400 << 20);
        let (greedy, modest) = (budget.account(), budget.account());
        let mut held = greedy.charge(50 * MIB);
        assert_eq!(budget.ration(MIB), MIB);
        assert!(held.try_grow(25 * MIB) && budget.has_room_for_retry(MIB));
        assert_eq!(budget.ration(MIB), MIB / 8);
        assert!(held.try_grow(12 * MIB) && !held.try_grow(MIB) && !budget.has_room(5 * MIB));
        assert!(budget.has_room(4 * MIB) && !budget.has_room_for_retry(1));
        held.resize(94 * MIB);
        assert!(!budget.has_room(MIB) && budget.has_room(SMALL_BYTES_MAX));
        held.resize(100 * MIB);
        assert!(modest.try_charge(MIB).is_none());
        assert!(budget.has_room_for_reader(12 * MIB) && !budget.has_room_for_reader(13 * MIB));
        let small = modest.try_charge(ALLOWANCE_BYTES);
        assert!(small.is_some() && modest.try_charge(1).is_none());
        drop((held, small));
        assert_eq!(budget.used_bytes(), 0);
    }

    #[test]
    fn one_message_may_exceed_the_budget_but_nothing_grows_beyond_it() {
        let account = Budget::of_process(0).account();
        assert!(!account.charge(0).try_grow(BYTES_MIN + 1));
        let oversized = account.try_charge(2 * BYTES_MIN);
        assert!(oversized.is_some() && account.try_charge(2 * BYTES_MIN).is_none());
    }

    #[test]
    fn the_largest_stalled_connections_are_selected_and_busy_ones_are_not() {
        let budget = Budget::of_process(400 << 20);
        let accounts = [(); 4].map(|()| budget.account());
        let stalled = || budget.stalled(accounts.iter().enumerate());
        let mut held = [0, 1, 2, 3].map(|at| accounts[at].charge([5, 50, 15, 25][at] * MIB));
        assert_eq!(stalled(), [], "nobody has held memory for a whole interval");
        held[1] = accounts[1].charge(60 * MIB);
        assert_eq!(stalled(), [3, 2]);
        held[1].resize(30 * MIB);
        assert_eq!(stalled(), [], "there is room");
    }

    #[test]
    fn a_tight_budget_sheds_silent_connections_down_to_one_half() {
        let budget = Budget::of_process(400 << 20);
        let accounts = [(); 8].map(|()| budget.account());
        let _held = accounts.each_ref().map(|account| account.charge(10 * MIB));
        let sweep = || budget.stalled(accounts.iter().enumerate()).len();
        assert_eq!([sweep(), sweep(), sweep()], [0, 1, 3]);
    }

    #[test]
    fn silent_connections_are_selected_down_to_one_half_and_slow_ones_are_not() {
        let budget = Budget::of_process(400 << 20);
        let accounts = [(); 3].map(|()| budget.account());
        let _held = [0, 1, 2].map(|at| accounts[at].charge([30, 25, 15][at] * MIB));
        let sweep = |_| {
            accounts[0].note_progress(1);
            budget.stalled(accounts.iter().enumerate())
        };
        assert!((0..SILENT_SWEEPS).flat_map(sweep).next().is_none());
        assert_eq!(sweep(0), [1]);
    }

    #[test]
    fn lasting_memory_is_no_stall_and_takes_a_quarter_at_most() {
        let budget = Budget::of_process(400 << 20);
        let (idle, other) = (budget.account(), budget.account());
        let kept = (idle.try_keep(18 * MIB).unwrap(), other.try_keep(5 * MIB).unwrap());
        assert!(idle.try_keep(1).is_none() && other.try_keep(MIB).is_none());
        assert!(budget.account().try_keep(MIB).is_some());
        assert!(budget.has_room(100 * MIB), "idle clients would keep it out for ever");
        let held = other.charge(70 * MIB);
        assert!((0..3).all(|_| budget.stalled([((), &idle)].into_iter()).is_empty()));
        drop((kept, held));
        assert!(budget.used_bytes() == 0 && idle.try_keep(18 * MIB).is_some());
    }
}
