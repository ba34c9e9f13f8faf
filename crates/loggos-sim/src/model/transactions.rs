//! The model of transactions whose only participant is their home. It keeps the outcome of every
//! record for ever, and sets of single positions in place of ranges.
//!
//! - A record is accepted only while its producer's transaction is open, and shares its outcome.
//! - A transaction that is overdue, or whose id is claimed or evicted, aborts. Its user is fenced.
//! - An ending names its transaction or raises the epoch, so a repeated one decides nothing.
//! - An aborted record is *listed* until a trim, an upload or a sweep has passed it.

mod encoding;
mod ids;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use loggos_base::{GroupId, LogId, Position, Slot};
use loggos_protocol::transaction::{TransactionChange, Transactor};
use loggos_protocol::{ErrorCode, ProducerRejection};
use loggos_state::TransactionLimits;

use self::ids::Id;
use super::{Decision, Model, refused};
use crate::parts::coverage::Branch;

type Positions = BTreeSet<u64>;

/// What has become of a record. The slot is the one that has decided its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resolution {
    /// It belongs to no transaction.
    Plain,
    Undecided,
    Committed(Slot),
    Aborted(Slot),
}

#[derive(Debug, Default)]
struct Listed {
    positions: Positions,
    /// The end of the last upload or sweep that has passed one of them.
    erased: u64,
}

#[derive(Debug, Default)]
pub(super) struct Transactions {
    limits: TransactionLimits,
    /// Set by the first command.
    group: Option<GroupId>,
    ids: BTreeMap<String, Id>,
    last_number: u64,
    listed: BTreeMap<LogId, Listed>,
    resolutions: BTreeMap<(LogId, u64), Resolution>,
    /// The branches that were reached since the checker last took them.
    pub reached: Vec<Branch>,
}

fn ranges(positions: &Positions) -> Vec<Range<u64>> {
    let all = Vec::from_iter(positions.iter().copied());
    all.chunk_by(|one, next| one + 1 == *next).map(|run| run[0]..run[run.len() - 1] + 1).collect()
}

impl Transactions {
    pub(super) fn new(limits: TransactionLimits) -> Transactions {
        Transactions { limits, ..Transactions::default() }
    }

    /// The number of ranges of each log that has any.
    fn range_counts(&self) -> BTreeMap<LogId, usize> {
        let listed = self.listed.iter().map(|(log, listed)| (log, &listed.positions));
        let mut counts = BTreeMap::new();
        for (log, positions) in self.ids.values().flat_map(|id| &id.written).chain(listed) {
            *counts.entry(*log).or_default() += ranges(positions).len();
        }
        counts.retain(|_, count| *count > 0);
        counts
    }

    /// How many ranges one log may have.
    fn share(&self) -> usize {
        let (counts, all) = (self.range_counts(), self.limits.ranges_max);
        let total = counts.values().sum::<usize>();
        if total < all / 2 {
            return all / 4;
        }
        if total >= all {
            return (all / 262_144).max(1);
        }
        (all / 2 / counts.len()).min(all / 4).max(all >> 14).max(1)
    }

    /// The result of a transactional append at `tail`, if it is rejected.
    pub(super) fn reject(
        &mut self,
        user: Transactor,
        (log, is_internal): (LogId, bool),
        tail: u64,
    ) -> Option<Decision> {
        let share = self.share().max(usize::from(is_internal) * self.limits.ranges_max / 512);
        let is_full = self.range_counts().get(&log).is_some_and(|count| *count >= share);
        let continues = |id: &Id| {
            id.written.get(&log).and_then(Positions::last).is_some_and(|last| last + 1 == tail)
        };
        let (why, branch) = match self.ids.values().find(|id| id.is_open_for(user)) {
            None => (ProducerRejection::NotInTransaction, Branch::LateAppendRejected),
            Some(id) if is_full && !continues(id) => {
                (ProducerRejection::TooManyRanges, Branch::RangesExhausted)
            }
            Some(_) => return None,
        };
        self.reached.push(branch);
        Some(refused(ErrorCode::BadRequest, why as u64))
    }

    /// Whether the producer's open transaction has records in this log.
    pub(super) fn has_appended(&self, producer: u64, log: LogId) -> bool {
        let mut open = self.ids.values().filter(|id| id.is_open() && id.user.producer == producer);
        open.any(|id| id.written.contains_key(&log))
    }

    pub(super) fn appended(&mut self, user: Transactor, log: LogId, positions: Range<u64>) {
        let id = self.ids.values_mut().find(|id| id.is_open_for(user)).expect("it was admitted");
        for position in positions {
            id.written.entry(log).or_default().insert(position);
            self.resolutions.insert((log, position), Resolution::Undecided);
        }
    }

    pub(super) fn delete_log(&mut self, log: LogId) {
        self.listed.remove(&log);
        self.ids.values_mut().for_each(|id| drop(id.written.remove(&log)));
    }

    pub(super) fn trim(&mut self, log: LogId, first: Position) {
        self.listed.entry(log).and_modify(|of| of.positions.retain(|at| *at >= first.0));
    }

    /// An upload or a sweep has put gaps in place of the aborted records below `end`.
    pub(super) fn erase(&mut self, log: LogId, end: Position, branch: Branch) {
        if let Some(listed) = self.listed.get_mut(&log)
            && listed.positions.first().is_some_and(|first| *first < end.0)
        {
            listed.erased = end.0;
            self.reached.push(branch);
            self.trim(log, end);
        }
    }

    pub(super) fn resolution(&self, log: LogId, position: u64) -> Resolution {
        self.resolutions.get(&(log, position)).copied().unwrap_or(Resolution::Plain)
    }

    pub(super) fn is_aborted(&self, log: LogId, position: u64) -> bool {
        matches!(self.resolution(log, position), Resolution::Aborted(_))
    }
}

impl Model {
    pub(super) fn change_transaction(
        &mut self,
        slot: Slot,
        group: GroupId,
        change: &TransactionChange,
    ) -> Result<Decision, String> {
        match change {
            TransactionChange::Join(_, _, groups) if !groups.iter().eq([group]) => {
                return Err(format!("{change:?} needs a courier"));
            }
            TransactionChange::Pause(_) | TransactionChange::Resume(_) => {
                return Err("no backup runs beside transactions".to_owned());
            }
            _ => self.transactions.group = Some(group),
        }
        let now = ids::Now { slot, time_ms: self.time_ms, timestamp_ms: self.timestamp_ms };
        let result = self.transactions.change(change, now);
        // A trim may have passed records that are aborted only now.
        self.logs.iter().for_each(|(id, log)| self.transactions.trim(*id, log.first));
        Ok(result
            .map_or_else(|why| refused(ErrorCode::Unavailable, why as u64), |()| Decision::Done))
    }

    pub(crate) fn resolution(&self, log: LogId, position: Position) -> Resolution {
        self.transactions.resolution(log, position.0)
    }

    /// The log's first undecided record, or else its tail, but not below its first position.
    pub(crate) fn stable(&self, id: LogId) -> Option<Position> {
        let (log, ids) = (self.logs.get(&id)?, self.transactions.ids.values());
        let undecided = ids.filter_map(|of| of.written.get(&id)?.first().copied()).min();
        Some(undecided.map_or(log.tail, Position).max(log.first))
    }

    pub(crate) fn take_reached(&mut self) -> Vec<Branch> {
        std::mem::take(&mut self.transactions.reached)
    }

    /// Checks that no transaction is open, and that no log still needs a sweep for its aborted
    /// records.
    pub(crate) fn check_transactions_at_rest(&self) -> Result<(), String> {
        let all = &self.transactions;
        if let Some(open) = all.ids.iter().find(|(_, id)| id.is_open()) {
            return Err(format!("{open:?} is still open at {} ms", self.time_ms));
        }
        let enough = (all.share() / 16).max(1);
        match all.range_counts().into_iter().find(|(_, count)| *count >= enough) {
            Some((log, count)) => Err(format!("log {log} keeps {count} aborted ranges")),
            None => Ok(()),
        }
    }
}
