//! Checkpoints, snapshots, and the disk space that they free: the part of [`Log`] that
//! `node/upkeep/checkpoints.rs` and `node/catch_up/snapshots.rs` use.
//!
//! Guarantee: a slot leaves the log only when the node has reported that it has no retained
//! records, and both checkpoints cover it (`reclaim.rs`).

use loggos_base::Slot;

use crate::format::footer::SMALL_FOOTER_BYTES_MAX;
use crate::write::checkpointer::CheckpointKind;
use crate::{ConfirmedSlots, Log, LogOptions};

impl Log {
    // ---- checkpoints ------------------------------------------------------------------------

    /// The bytes of the entries replayed at startup or appended since.
    fn bytes(&self) -> u64 {
        self.writer.appended_bytes() + self.replay.bytes()
    }

    /// Whether it is time for [`Log::begin_checkpoint`]: the log has grown enough since the last
    /// one, or a new one would free space.
    pub fn checkpoint_due(&self) -> bool {
        let applied = self.shared.index.applied();
        self.failure.is_none()
            && (self.checkpointer.is_due(self.bytes(), applied, &self.shared.options)
                || self.checkpoint_frees_space()
                || self.checkpoint_covers_damage())
    }

    /// Whether a checkpoint of the current state would allow segments to be removed.
    pub fn checkpoint_frees_space(&self) -> bool {
        self.failure.is_none()
            && self.reclaimer.wants_checkpoint()
            && self.checkpointer.may_free_space(&self.shared.options)
    }

    /// Whether a new checkpoint is needed to replace a damaged one, or to keep the next startup
    /// from replaying a damaged entry.
    pub fn checkpoint_covers_damage(&self) -> bool {
        (self.checkpointer.has_damage() || self.repairer.repairs().last_lost() > self.covered())
            && self.checkpointer.may_free_space(&self.shared.options)
    }

    /// Whether a checkpoint would record slots that a restart might not find otherwise. It is
    /// written even if the options ask for no checkpoints.
    pub fn checkpoint_records_slots(&self) -> bool {
        self.failure.is_none() && !self.unrecorded().is_empty() && self.checkpointer.may_begin()
    }

    /// Whether a checkpoint must not be postponed any longer: startup would have too much to
    /// replay.
    pub fn checkpoint_overdue(&self) -> bool {
        let applied = self.shared.index.applied();
        self.failure.is_none()
            && self.checkpointer.is_overdue(self.bytes(), applied, &self.shared.options)
    }

    /// Whether a checkpoint at shutdown would be quick to write and would speed up the next
    /// startup.
    pub fn checkpoint_worthwhile_at_stop(&self) -> bool {
        let applied = self.shared.index.applied();
        self.failure.is_none()
            && self.checkpointer.is_worthwhile_at_stop(self.bytes(), applied, &self.shared.options)
    }

    /// Whether a checkpoint is being written.
    pub fn is_writing_checkpoint(&self) -> bool {
        self.checkpointer.is_writing()
    }

    /// Whether a checkpoint is being written, or was dropped on a full disk and must be replaced.
    pub fn has_unfinished_checkpoint(&self) -> bool {
        self.checkpointer.is_writing() || self.checkpointer.awaits_replacement()
    }

    /// Begins a checkpoint of the last applied slot: [`Log::write_checkpoint`] follows. To be
    /// called between turns, when [`Log::checkpoint_due`].
    ///
    /// # Panics
    /// When a checkpoint is being written.
    pub fn begin_checkpoint(&mut self, slot: Slot) {
        let frees_space = self.reclaimer.checkpoint_frees_segments();
        let kind = if frees_space { CheckpointKind::FreesSpace } else { CheckpointKind::Routine };
        self.checkpointer.begin(slot, kind, self.bytes(), &self.shared);
    }

    /// Writes the begun checkpoint in the background. `state` must be as of the checkpoint's slot,
    /// even if later slots have been applied since.
    ///
    /// # Panics
    /// When no checkpoint was begun.
    pub fn write_checkpoint(&mut self, state: Vec<u8>) {
        self.checkpointer.set_state(state);
    }

    // ---- snapshots --------------------------------------------------------------------------

    /// Called while a received snapshot waits for the checkpoint in progress. Abandons that
    /// checkpoint if it is a routine one that is stuck on a full disk.
    pub fn make_way_for_snapshot(&mut self) {
        self.checkpointer.make_room(&mut self.reserve, true);
    }

    /// Writes a received `state`, the one after `slot`, to both checkpoints. Ends in
    /// [`crate::LogEvent::SnapshotDurable`]; [`Log::skip_through`] follows, unless the slot has
    /// been applied meanwhile. Returns whether the state can be written.
    ///
    /// Each copy is renamed over an older checkpoint, so a crash leaves the log either as it was,
    /// or with the snapshot. Promises and entries are not touched. Startup from the snapshot finds
    /// what was accepted above its slot, as from any checkpoint.
    ///
    /// `confirmed` lists the unapplied slots up to `slot` whose chosen value is already in the log,
    /// with the layouts that other replicas have recorded. An accept quorum may depend on these
    /// entries, so they must never count as replaced.
    ///
    /// # Panics
    /// When a checkpoint is being written.
    pub fn write_snapshot(
        &mut self,
        slot: Slot,
        state: Vec<u8>,
        confirmed: &ConfirmedSlots,
    ) -> bool {
        self.checkpointer.begin(
            slot,
            CheckpointKind::Snapshot(confirmed),
            self.bytes(),
            &self.shared,
        );
        self.checkpointer.set_state(state)
    }

    // ---- space ------------------------------------------------------------------------------

    /// The last slot that the node will never apply again: all slots up to it are applied, and
    /// either covered by two intact checkpoints or already removed. They are needed only for their
    /// retained records.
    ///
    /// Removed slots count because startup verifies only one checkpoint. An idle cluster might
    /// never write another, and the other members would then keep these slots forever.
    pub fn covered(&self) -> Slot {
        let covered = self.checkpointer.coverage().map_or(Slot::NONE, |coverage| coverage.slot);
        covered.max(self.promises.log_start().trimmed).min(self.shared.index.applied())
    }

    /// The slots up to here may be gone from the log; every later one is in it.
    pub fn trimmed(&self) -> Slot {
        self.promises.log_start().trimmed.max(self.missing.last())
    }

    /// The highest slot that must be removed to shrink the log to `bytes`, or 0 if it is already
    /// that small. Iterates over all segments.
    pub fn last_slot_beyond(&self, bytes: u64) -> Slot {
        // With many logs, a large footer can seal a segment early. Its unused part still takes disk
        // space.
        let LogOptions { segment_bytes, entry_bytes_max, .. } = self.shared.options;
        let unused_max = (entry_bytes_max + SMALL_FOOTER_BYTES_MAX) as u64;
        let mut taken = 0;
        let beyond = self.shared.index.segments().iter().rev().skip_while(|segment| {
            let has_ended_early = segment.sealed && segment.tail + unused_max < segment_bytes;
            taken += if has_ended_early { segment_bytes } else { segment.tail };
            taken <= bytes
        });
        beyond.map(|segment| segment.slot_max).max().unwrap_or_default()
    }

    /// The last slot of the oldest segment that reaches `slot`.
    pub fn segment_end_from(&self, slot: Slot) -> Slot {
        let mut ends = self.shared.index.segments().iter().map(|segment| segment.slot_max);
        ends.find(|end| *end >= slot).unwrap_or(slot)
    }

    /// Whether dropping all records before the slot `keep_from` would free more segments.
    pub fn would_free_segments(&self, keep_from: Slot) -> bool {
        let mut segments = self.shared.index.segments().iter();
        let first_kept = segments.find(|segment| segment.slot_max >= self.reclaimer.keep_from());
        let active = self.shared.index.active().number;
        first_kept.is_some_and(|first| first.number < active && first.slot_max < keep_from)
    }

    /// Whether both checkpoints could be replaced without their reserve, given the disk's free
    /// space and the size of the state.
    pub fn has_space_for_snapshot(&self, free_bytes: u64, state_bytes: usize) -> bool {
        !self.reserve.is_short()
            && free_bytes / 3 >= self.checkpointer.bytes().max(state_bytes as u64)
    }

    /// How much a checkpoint may hold besides the state. Three copies exist at times, and they must
    /// fit either the free space or the slack of the reserve.
    pub fn checkpoint_growth_max(&self, free_bytes: u64) -> usize {
        let slack = self.shared.options.segment_bytes / super::reserve::SLACK_PARTS / 2;
        (free_bytes / 4).max(slack) as usize
    }

    /// Reports which slots are still needed, so that earlier segments can be removed. All retained
    /// records are in slot `keep_from` or later. On every other member, [`Log::covered`] is at
    /// least `covered_by_all`.
    pub fn set_needs(&mut self, keep_from: Slot, covered_by_all: Slot) {
        // Keep repairing slots above the checkpoints even if they have no retained records, because
        // startup replays them.
        let repair_from = keep_from.min(self.covered().next());
        self.repairer.repairs_mut().forget_before(repair_from);
        self.reclaimer.set_needs(keep_from, covered_by_all);
    }

    /// Reports about how many bytes the encoded state takes at most. From the first call on, the
    /// log keeps disk space for two checkpoints of that size.
    pub fn set_state_bytes(&mut self, bytes: usize) {
        if self.shared.options.checkpoint_bytes_min.is_some() {
            self.reserve.set_state_bytes(bytes as u64);
        }
    }

    /// Updates, after a membership change, whether another replica can repair this log.
    pub fn set_has_peers(&mut self, has_peers: bool) {
        self.shared.options.has_peers = has_peers;
    }
}
