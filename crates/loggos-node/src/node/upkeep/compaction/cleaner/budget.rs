//! Limits what compaction by key writes while appends are refused for lack of space. Segment
//! compaction needs the same room, or else trims could no longer free the disk.

use loggos_log::Log;
use loggos_protocol::LimitStatus;
use loggos_state::Logs;

use super::LOGS_MAX;
use super::mapping::Mapping;

#[derive(Debug)]
pub(crate) struct Budget {
    segment_bytes: u64,
    /// `None` while appends are accepted.
    full: Option<FullDisk>,
    /// Whether this leader has seen appends accepted, and no job has written since they stopped.
    /// The room that appends leave for sweeps is then still free.
    is_room_unused: bool,
    /// The current room for copies, if this node's disk is full and a quorum has some room left.
    own_room_bytes: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default)]
struct FullDisk {
    /// The bytes that all jobs have written without releasing as many.
    spent_bytes: u64,
    /// How many bytes of copies fitted this node's disk before the first job wrote any.
    room_bytes: u64,
    has_written: bool,
    keeps_headroom: bool,
    /// The size of the survivors of the largest job that had to stop.
    needed_bytes: Option<u64>,
}

impl Budget {
    pub(super) fn new(segment_bytes: u64) -> Budget {
        Budget { segment_bytes, full: None, is_room_unused: false, own_room_bytes: None }
    }

    pub(crate) fn observe(&mut self, log: &Log) {
        self.full = log.refuses_appends().then(|| self.full.unwrap_or_default());
        self.is_room_unused |= self.full.is_none();
        self.own_room_bytes = log.room_for_copies().filter(|_| log.has_cleaning_room());
        let Some(full) = &mut self.full else { return };
        // The budget starts only once the room that appends have left for sweeps is used up.
        if log.has_cleaning_room() {
            *full = FullDisk::default();
        }
        if !full.has_written {
            full.room_bytes = log.room_for_copies().unwrap_or(0);
            full.keeps_headroom = log.keeps_headroom();
        }
    }

    pub(super) fn is_disk_full(&self) -> bool {
        self.full.is_some()
    }

    /// Whether the disk is full, and earlier sweeps may have used the room for the job's copies.
    pub(super) fn may_lack_room(&self, mapping: &Mapping) -> bool {
        let needed_bytes = mapping.cleaned_bytes + mapping.cleaned_bytes / 16;
        let lacks_room = self.own_room_bytes.is_none_or(|bytes| bytes < needed_bytes);
        self.is_disk_full() && !self.is_room_unused && lacks_room
    }

    /// Accounts for a job's batch. It costs nothing if it releases the group's oldest slots.
    pub(super) fn spend(&mut self, bytes: usize, releases_oldest: bool) {
        if let Some(full) = &mut self.full {
            (full.has_written, self.is_room_unused) = (true, false);
            full.spent_bytes += if releases_oldest { 0 } else { bytes as u64 };
        }
    }

    /// Whether the sweeps may copy any amount, as long as they take it from the oldest slots. That
    /// needs the log's headroom, and enough gain to pay for the copies' overhead.
    pub(super) fn allows_rolling(&self, mapping: &Mapping) -> bool {
        self.full.is_some_and(|full| full.keeps_headroom)
            && mapping.replaced_bytes() >= self.segment_bytes.max(mapping.surviving_bytes() / 8)
    }

    /// Whether the job must stop. If so, [`Budget::shortage`] reports it from now on.
    pub(super) fn stops(&mut self, logs: &Logs, mapping: &Mapping, is_mapped: bool) -> bool {
        let Some(full) = self.full else { return false };
        let stops = full.spent_bytes >= self.limit(logs, mapping, is_mapped, full.room_bytes);
        if stops {
            let needed_bytes = full.needed_bytes.max(Some(mapping.surviving_bytes()));
            self.full = Some(FullDisk { needed_bytes, ..full });
        }
        stops
    }

    fn limit(&self, logs: &Logs, mapping: &Mapping, is_mapped: bool, room_bytes: u64) -> u64 {
        let (survivors, reserve_bytes) = (mapping.surviving_bytes(), self.segment_bytes / 4);
        // A job that will finish and free space may use the room that is kept for segment
        // compaction. That then has to copy only the other logs to free the old segments.
        let may_free_space = !is_mapped || mapping.replaced_bytes() >= 2 * survivors;
        if may_free_space && logs.count() <= LOGS_MAX {
            let others = logs.ids().into_iter().filter(|log| !mapping.logs.contains_key(log));
            let spare =
                (room_bytes / 4 * 3).saturating_sub(others.map(|log| logs.live_bytes(log)).sum());
            if spare >= survivors.max(reserve_bytes) {
                return spare;
            }
        }
        // A sweep whose survivors will not fit still gets half of the reserve. It starts with the
        // oldest records, which are the most likely to be obsolete, so its first copies often free
        // whole segments.
        if survivors <= reserve_bytes { reserve_bytes } else { reserve_bytes / 2 }
    }

    /// The room that a stopped job needs, which includes that of segment compaction.
    pub(crate) fn shortage(&self) -> Option<LimitStatus> {
        let FullDisk { needed_bytes, room_bytes, .. } = self.full?;
        let max = room_bytes.max(self.segment_bytes / 2);
        let name = LimitStatus::CLEANING_ROOM_BYTES.to_owned();
        Some(LimitStatus { name, key_space: None, used: max + needed_bytes?, max })
    }

    /// Called when this replica stops leading.
    pub(super) fn stop(&mut self) {
        self.is_room_unused = false;
        self.full.iter_mut().for_each(|full| full.needed_bytes = None);
    }
}
