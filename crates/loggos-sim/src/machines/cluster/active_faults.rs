//! The active faults: network partitions, and faults of limited duration, several of which may
//! affect the same target.
//!
//! When faults overlap on one target, the one that ends first applies, and then the next. So none
//! is cut short, and none hides another until the end.

use std::collections::BTreeMap;
use std::time::Duration;

use super::event::FaultTarget;
use crate::parts::host::HostId;
use crate::parts::time::Time;

/// The end of a fault that lasts until the target is healed.
pub(super) const UNTIL_HEALED: Time = Time(u64::MAX);

#[derive(Debug, Default)]
pub(super) struct ActiveFaults {
    /// For each target, the amounts of its faults, keyed by end time.
    amounts: BTreeMap<FaultTarget, BTreeMap<Time, u64>>,
    cuts: Vec<(HostId, HostId)>,
    strikes: u64,
    transfer_delay: Option<Duration>,
}

impl ActiveFaults {
    pub(super) fn begin(&mut self, target: FaultTarget, until: Time, amount: u64) {
        self.amounts.entry(target).or_default().insert(until, amount);
    }

    /// The amount of the active fault that ends first, if there is one.
    pub(super) fn amount(&mut self, target: FaultTarget, now: Time) -> Option<u64> {
        let amounts = self.amounts.get_mut(&target)?;
        amounts.retain(|until, _| *until > now);
        amounts.first_key_value().map(|(_, amount)| *amount)
    }

    pub(super) fn heal(&mut self, target: FaultTarget) {
        self.amounts.remove(&target);
    }

    pub(super) fn add_cut(&mut self, from: HostId, to: HostId) {
        self.cuts.push((from, to));
    }

    /// Returns whether there was such a cut.
    pub(super) fn remove_cut(&mut self, from: HostId, to: HostId) -> bool {
        let found = self.cuts.iter().position(|cut| *cut == (from, to));
        found.map(|index| self.cuts.swap_remove(index)).is_some()
    }

    pub(super) fn take_cuts(&mut self) -> Vec<(HostId, HostId)> {
        std::mem::take(&mut self.cuts)
    }

    /// Counts a strike, and returns how many there were.
    pub(super) fn count_strike(&mut self) -> u64 {
        self.strikes += 1;
        self.strikes
    }

    /// Delays the next TimeoutNow message.
    pub(super) fn delay_next_transfer(&mut self, delay: Duration) {
        self.transfer_delay = Some(delay);
    }

    pub(super) fn take_transfer_delay(&mut self) -> Option<Duration> {
        self.transfer_delay.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_faults_end_one_by_one() {
        let mut faults = ActiveFaults::default();
        let clock = FaultTarget::Clock(1);
        assert_eq!(faults.amount(clock, Time(0)), None);
        faults.begin(clock, UNTIL_HEALED, 7);
        assert_eq!(faults.amount(clock, Time(1)), Some(7));
        faults.begin(clock, Time(10), 3);
        faults.begin(clock, Time(20), 4);
        assert_eq!(faults.amount(clock, Time(2)), Some(3), "the other one shows later");
        assert_eq!(faults.amount(clock, Time(10)), Some(4));
        assert_eq!(faults.amount(clock, Time(20)), Some(7));
        faults.heal(clock);
        assert_eq!(faults.amount(clock, Time(21)), None);
    }
}
