//! How much of the disk appends must leave to segment compaction and to compaction by key.
//!
//! A sweep first copies the survivors of the previous one. Those lie among later appends, so it may
//! free nothing until it has copied them all. If appends took that room, the disk would stay full.

/// The segments that a compacted log needs besides its records: slack, and the reserve for trims.
const OVERHEAD_SEGMENTS: u64 = 7;

/// How many spare segments a log of `used` segments keeps for segment compaction on a full disk.
/// Its oldest segments may be entirely live, and their copies take a little more space than they
/// free. A short log is never compacted.
pub(super) fn headroom(used: usize) -> u64 {
    if used < 6 { 0 } else { 1 + used as u64 / 32 }
}

/// The totals over a group's logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CleaningNeed {
    /// The size of the records that the last sweeps have kept.
    pub cleaned_bytes: u64,
    /// The room for the running sweeps and the next ones.
    pub bytes: u64,
    /// The size of the other records that no sweep will remove soon.
    pub other_bytes: u64,
}

impl CleaningNeed {
    /// How many segments to keep free in a log that has `used` segments, and space for `free` more.
    /// A disk that cannot hold the cleaned records twice, besides the others, keeps none. Appends
    /// would otherwise be refused even after a cleaning.
    pub(super) fn segments(self, used: usize, free: u64, segment_bytes: u64) -> u64 {
        // The reserve for trims suffices for small sweeps.
        if self.bytes <= segment_bytes / 4 || headroom(used) == 0 {
            return 0;
        }
        let segments = |bytes: u64| (bytes + bytes / 8).div_ceil(segment_bytes) + 1;
        // Neither kind of compaction starts for less waste than this.
        let kept_bytes = self.cleaned_bytes + self.other_bytes;
        let occupied = segments(kept_bytes + kept_bytes / 5);
        let least = occupied + segments(self.cleaned_bytes) + headroom(used) + OVERHEAD_SEGMENTS;
        if free.saturating_add(used as u64) >= least { segments(self.bytes) } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_is_kept_only_where_a_cleaning_can_give_it_back() {
        for (bytes, other_bytes, used, free, kept) in [
            (25, 0, 20, 10, 0),
            (800, 0, 20, 10, 10),
            (800, 0, 30, 0, 10),
            (800, 0, 20, 9, 0),
            (800, 100, 20, 10, 0),
            (200, 0, 5, 99, 0),
        ] {
            let need = CleaningNeed { cleaned_bytes: bytes, bytes, other_bytes };
            assert_eq!(need.segments(used, free, 100), kept, "{bytes} {used} {free}");
        }
    }
}
