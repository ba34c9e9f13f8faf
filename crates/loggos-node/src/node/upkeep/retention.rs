//! Retention: the leader trims logs that have a retention policy.
//!
//! Owned by the proposer. The leader checks these logs periodically and proposes an ordinary trim
//! command for each that has expired records. All replicas therefore retain the same records,
//! regardless of their clocks. [`super::time_of_day`] determines a record's age, and
//! [`loggos_state::Logs::expired`] selects the records to trim.
//!
//! Retention also works on a full disk, because the log reserves space for trims. In that case only
//! one batch of trims is in flight at a time. Otherwise, while no quorum is available, proposing
//! the same trims every second would exhaust the reserve.

use std::time::Duration;

use loggos_base::sectors::entry_size;
use loggos_base::{AppendConditions, Instant, LogId, Position};
use loggos_log::RESERVED_ENTRY_BYTES;
use loggos_protocol::internal_logs::is_internal;
use loggos_state::{BATCH_HEADER_SIZE, Command, CommandKind, Logs, command_size_max};

use crate::node::RequestHandle;
use crate::node::commit::append_batcher::AppendBatcher;

/// How often the retention of all logs is checked.
const INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of logs that are looked at in one turn; the others follow in the next turns.
const LOGS_PER_TURN_MAX: usize = 512;
/// The maximum number of logs that are trimmed in one turn while the disk is full.
const TRIMS_ON_FULL_DISK_MAX: usize = 128;

// The trims of one turn must fit the entry that a full disk keeps in reserve.
const _: () = {
    let trims = TRIMS_ON_FULL_DISK_MAX * command_size_max(size_of::<Position>());
    assert!(entry_size(BATCH_HEADER_SIZE + trims) <= RESERVED_ENTRY_BYTES);
};

/// Tracks when retention is next checked, and where the check resumes.
#[derive(Debug, Default)]
pub(crate) struct RetentionSchedule {
    due_at: Instant,
    /// The log at which the next check resumes.
    next: LogId,
}

impl RetentionSchedule {
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.due_at <= now
    }

    /// Whether this node has looked at all logs since it started.
    pub(crate) fn has_finished_a_round(&self) -> bool {
        self.due_at != Instant::default()
    }

    /// Adds the trims that are due to the open batch, as far as that has room. `now_ms` returns the
    /// time of day by which a log's age is measured; without it, no record is too old.
    ///
    /// Returns how many it has added.
    pub(crate) fn trim_expired(
        &mut self,
        now: Instant,
        mut now_ms: impl FnMut(LogId) -> Option<u64>,
        is_disk_full: bool,
        logs: &Logs,
        appends: &mut AppendBatcher,
    ) -> usize {
        if is_disk_full && !appends.is_idle() {
            return 0;
        }
        let trims_max = if is_disk_full { TRIMS_ON_FULL_DISK_MAX } else { LOGS_PER_TURN_MAX };
        let mut trims = 0;
        for (looked_at, log) in logs.limited(self.next).enumerate() {
            // Use `fits` rather than `has_room`: a batch too full for appends can still take trims.
            let is_full = !appends.fits(size_of::<u64>());
            if looked_at == LOGS_PER_TURN_MAX || trims == trims_max || is_full {
                self.next = log;
                return trims;
            }
            // Never trim a gateway's internal log, even if an older version gave it a retention.
            if logs.name(log).is_some_and(is_internal) {
                continue;
            }
            let Some(before) = logs.expired(log, now_ms(log)) else { continue };
            // Present the log's current fencing token, because retention also applies to fenced
            // logs.
            let fence = logs.get(log).map(|state| state.fence);
            let conditions = AppendConditions { fence, ..AppendConditions::default() };
            let before = before.0.to_le_bytes();
            let kind = CommandKind::Trim;
            let trim = Command { conditions, ..Command::new(kind, log, &before) };
            appends.push(now, RequestHandle::NOBODY, &trim);
            trims += 1;
        }
        (self.next, self.due_at) = (LogId(0), now + INTERVAL);
        trims
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::records::push_record;
    use loggos_base::{BlockPool, LogConfig, Retention, Slot};
    use loggos_state::{BatchBuilder, StateMachine, stated_counts};

    use super::*;

    const LOGS: u32 = 300;

    /// A state in which each log has nine records and a retention of one.
    fn machine_with_expired_records() -> StateMachine {
        let mut builder = BatchBuilder::new(BlockPool::new(0));
        let mut block = Vec::new();
        (0..9).for_each(|_| push_record(&mut block, b"x"));
        let retention = Retention { records: Some(1), ..Retention::default() };
        for log in (1..=LOGS).map(LogId) {
            let config = LogConfig { retention, ..LogConfig::named(&format!("log-{log}")) };
            let (kind, conditions) = (CommandKind::CreateLog, AppendConditions::default());
            let config = config.encode();
            let create = Command { conditions, ..Command::new(kind, LogId(0), &config) };
            builder.push(&create);
            builder.push(&Command::append(log, 9, &block));
        }
        let mut machine = StateMachine::new();
        machine.apply(Slot(1), builder.seal(0).value(), &mut Vec::new()).expect("it is a batch");
        machine
    }

    /// Runs a retention check, seals the resulting batch, and returns the number of trims.
    fn propose(
        schedule: &mut RetentionSchedule,
        is_disk_full: bool,
        machine: &StateMachine,
        appends: &mut AppendBatcher,
        slot: u64,
    ) -> usize {
        let now = Instant(1);
        schedule.trim_expired(now, |_| None, is_disk_full, machine.logs(), appends);
        if appends.is_empty() {
            return 0;
        }
        let batch = appends.seal(Slot(slot), 0, 0);
        assert!(!is_disk_full || batch.entry_size() <= RESERVED_ENTRY_BYTES);
        stated_counts(batch.value()).0
    }

    #[test]
    fn full_disk_gets_few_trims_at_a_time() {
        let machine = machine_with_expired_records();
        let mut appends = AppendBatcher::new(BlockPool::new(0), 4096, 1 << 20);
        let mut schedule = RetentionSchedule::default();
        assert_eq!(propose(&mut schedule, false, &machine, &mut appends, 2), LOGS as usize);
        assert!(!schedule.is_due(Instant(1)), "all were looked at");

        let mut schedule = RetentionSchedule::default();
        assert_eq!(propose(&mut schedule, true, &machine, &mut appends, 3), 0, "some are proposed");
        for (slot, trims) in [(4, 128), (5, 128), (6, 44)] {
            assert!(schedule.is_due(Instant(1)));
            appends.fail_proposed(&mut Vec::new());
            assert_eq!(propose(&mut schedule, true, &machine, &mut appends, slot), trims);
        }
        assert!(!schedule.is_due(Instant(1)));
    }
}
