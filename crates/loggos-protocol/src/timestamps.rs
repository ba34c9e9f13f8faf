//! The arrival times of the records in a read.
//!
//! Records that were committed together share a timestamp, so a read carries one entry per run of
//! such records, after its record block: `[u32 records][u64 milliseconds since 1970]`.

const RUN_SIZE: usize = 12;

/// The timestamps of a read's records, in their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timestamps<'a> {
    runs: &'a [[u8; RUN_SIZE]],
}

impl<'a> Timestamps<'a> {
    /// The encoded size of a run, in bytes.
    pub const RUN_SIZE: usize = RUN_SIZE;

    /// Wraps bytes written by [`push_timestamp`]. Bytes after the last complete run are ignored.
    pub fn new(bytes: &'a [u8]) -> Timestamps<'a> {
        Timestamps { runs: bytes.as_chunks().0 }
    }

    /// The runs as encoded in a frame.
    pub fn bytes(&self) -> &'a [u8] {
        self.runs.as_flattened()
    }

    /// Each run: how many records it has, and when they arrived, in milliseconds since 1970.
    pub fn runs(&self) -> impl Iterator<Item = (u32, u64)> + use<'a> {
        self.runs.iter().map(|run| {
            let (records, timestamp_ms) = run.split_first_chunk().expect("it has 12 bytes");
            let timestamp_ms = timestamp_ms.try_into().expect("8 of them are left");
            (u32::from_le_bytes(*records), u64::from_le_bytes(timestamp_ms))
        })
    }

    /// How many records the runs have together.
    pub fn records(&self) -> u64 {
        self.runs().map(|(records, _)| u64::from(records)).sum()
    }
}

/// Adds `records` records that arrived at `timestamp_ms` to the runs in `out`.
pub fn push_timestamp(out: &mut Vec<u8>, records: u32, timestamp_ms: u64) {
    if let Some(last) = out.last_chunk_mut::<RUN_SIZE>()
        && last[4..] == timestamp_ms.to_le_bytes()
        && let Some(sum) =
            u32::from_le_bytes([last[0], last[1], last[2], last[3]]).checked_add(records)
    {
        last[..4].copy_from_slice(&sum.to_le_bytes());
        return;
    }
    // Most replies have one run, which would otherwise take two allocations.
    out.reserve(RUN_SIZE);
    out.extend_from_slice(&records.to_le_bytes());
    out.extend_from_slice(&timestamp_ms.to_le_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_timestamps_share_a_run() {
        let mut bytes = Vec::new();
        for (records, at) in [(2, 7), (3, 7), (1, 8), (u32::MAX, 9), (1, 9)] {
            push_timestamp(&mut bytes, records, at);
        }
        let timestamps = Timestamps::new(&bytes);
        let runs: Vec<_> = timestamps.runs().collect();
        assert_eq!(runs, [(5, 7), (1, 8), (u32::MAX, 9), (1, 9)]);
        assert_eq!(timestamps.records(), 7 + u64::from(u32::MAX));
        assert_eq!((timestamps.bytes(), Timestamps::new(&bytes[..13]).records()), (&bytes[..], 5));
    }
}
