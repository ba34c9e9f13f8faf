//! Takes a checkpoint when the log asks for one, staggered with the other replicas.
//!
//! Owned by the node, which calls it at the beginning of a turn. The previous turn's writes and
//! messages have been submitted by then, so the disk and the peers continue while a slice of the
//! state is encoded.
//!
//! A checkpoint takes processor time and flushes. The replicas' logs grow at the same rate, so all
//! would take theirs at about the same slot, and no quorum would be undisturbed. Therefore each
//! replica has windows of its own in log time. The slots carry the log time, so it is the same on
//! every replica: no messages or clocks are needed. Staggering is only an optimisation: a
//! checkpoint may be taken after any slot.

use loggos_base::{NodeId, Slot};
use loggos_log::{CHECKPOINT_STATE_BYTES_MAX, Log};
use loggos_state::KEYS_BYTES_MAX;

use crate::node::apply::applier::Applier;
use crate::node::options::NodeOptions;

const _: () = assert!(KEYS_BYTES_MAX + (1 << 30) <= CHECKPOINT_STATE_BYTES_MAX as u64);

/// The length of a window in log time. A checkpoint is begun in the first half of a window, so that
/// it is encoded before the window of the next replica begins.
const WINDOW_MS: u64 = 256;

/// When a replica takes its checkpoints.
#[derive(Debug)]
pub(crate) struct CheckpointSchedule {
    /// This replica's index among the members, sorted by id.
    member: usize,
    members: usize,
    slice_bytes: usize,
    at_every_stop: bool,
    /// The slot of the last checkpoint that was taken, restored or received.
    last: Slot,
}

impl CheckpointSchedule {
    /// `restored` is the slot of the checkpoint that the node has started from.
    pub(crate) fn new(options: &NodeOptions, restored: Slot) -> CheckpointSchedule {
        let (own, members) = (options.paxos.id, &options.paxos.members);
        CheckpointSchedule {
            member: members.iter().filter(|id| **id < own).count(),
            members: members.len(),
            slice_bytes: options.limits.snapshot_chunk_bytes,
            at_every_stop: options.checkpoint_at_every_stop
                && options.log.checkpoint_bytes_min.is_some(),
            last: restored,
        }
    }

    /// Divides the checkpoint windows among `members`.
    pub(crate) fn set_members(&mut self, own: NodeId, members: &[NodeId]) {
        (self.member, self.members) = (members.partition_point(|id| *id < own), members.len());
    }

    /// Records that a snapshot at `slot` was written to both checkpoints.
    pub(crate) fn note_snapshot(&mut self, slot: Slot) {
        self.last = slot;
    }

    /// Whether to encode part of a checkpoint now. Slots fetched from peers do not trigger a
    /// checkpoint while the node `is_fetching` more of them.
    pub(crate) fn is_due(&self, log: &Log, applier: &Applier, is_fetching: bool) -> bool {
        let records_slots = !is_fetching && log.checkpoint_records_slots();
        let is_own_time = || is_own_window(applier.machine().time_ms(), self.member, self.members);
        // An idle replica does not wait for its window, because log time only advances with
        // appends.
        let holds_up_nobody = || {
            (records_slots || log.checkpoint_frees_space() || log.checkpoint_covers_damage())
                && log.is_free()
        };
        applier.is_encoding()
            || ((records_slots || log.checkpoint_due())
                && (log.checkpoint_overdue() || is_own_time() || holds_up_nobody()))
    }

    /// Encodes the next slice of the checkpoint, and starts a checkpoint first if necessary.
    pub(crate) fn advance(&mut self, log: &mut Log, applier: &mut Applier) {
        if !applier.is_encoding() {
            self.begin(applier.machine().applied(), log, applier);
        }
        if let Some(state) = applier.encode_slice(self.slice_bytes) {
            log.write_checkpoint(state);
        }
    }

    /// Begins a final checkpoint at shutdown, if that is fast and shortens the next startup.
    /// Returns whether one was begun.
    pub(crate) fn prepare_stop(&mut self, log: &mut Log, applier: &mut Applier) -> bool {
        let applied = applier.machine().applied();
        let is_worthwhile = log.checkpoint_worthwhile_at_stop()
            || (self.at_every_stop && !log.is_writing_checkpoint() && applied > self.last);
        if is_worthwhile {
            self.begin(applied, log, applier);
        }
        is_worthwhile
    }

    /// Starts a checkpoint of the state after `slot`, the last applied slot.
    fn begin(&mut self, slot: Slot, log: &mut Log, applier: &mut Applier) {
        self.last = slot;
        log.begin_checkpoint(slot);
        applier.begin_encoding(log);
    }
}

/// Whether this log time is in a window of the replica at index `member` of `members`.
fn is_own_window(time_ms: u64, member: usize, members: usize) -> bool {
    // With two members, the quorum needs both, so it is cheapest if they encode at the same time.
    members <= 2
        || (time_ms / WINDOW_MS % members as u64 == member as u64
            && time_ms % WINDOW_MS < WINDOW_MS / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_and_more_members_take_turns() {
        for members in 3..=15 {
            let mut last_begun = vec![None; members];
            for time_ms in 0..members as u64 * WINDOW_MS * 2 {
                let own: Vec<usize> =
                    (0..members).filter(|place| is_own_window(time_ms, *place, members)).collect();
                assert!(own.len() <= 1, "{own:?} of {members} at {time_ms} ms");
                for place in own {
                    last_begun[place] = Some(time_ms);
                    let others = last_begun.iter().enumerate().filter(|(other, _)| *other != place);
                    let latest = others.filter_map(|(_, begun)| *begun).max();
                    let apart = latest.map_or(u64::MAX, |begun| time_ms - begun);
                    assert!(apart > WINDOW_MS / 2, "{place} of {members} at {time_ms} ms");
                }
            }
            assert!(last_begun.iter().all(Option::is_some), "{last_begun:?}");
        }
    }

    #[test]
    fn one_or_two_members_never_wait() {
        for members in [1, 2] {
            assert!((0..3000).all(|time_ms| is_own_window(time_ms, members - 1, members)));
        }
    }
}
