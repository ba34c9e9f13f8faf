//! The record blocks that the load generator appends.

use loggos_base::records::{RECORD_PREFIX_SIZE, push_record};

use crate::clock::Nanos;
use crate::history::ValueId;
use crate::workload::{STAMP_BYTES, Workload};

/// The payload as record blocks of one append each, which are used in turn.
#[derive(Debug)]
pub(super) struct Blocks {
    all: Vec<u8>,
    block_bytes: usize,
    /// Where the current block begins.
    at: usize,
}

impl Blocks {
    pub(super) fn new(workload: &Workload, worker: u32) -> Blocks {
        let Workload { records_per_append, record_bytes, .. } = *workload;
        let append_bytes = records_per_append * record_bytes;
        let data = workload.payload.data(append_bytes, worker.into());
        let blocks = data.len().checked_div(append_bytes).unwrap_or(1);
        let mut all = Vec::with_capacity(blocks * workload.block_bytes());
        for record in 0..blocks * records_per_append {
            push_record(&mut all, &data[record * record_bytes..][..record_bytes]);
        }
        Blocks { all, block_bytes: workload.block_bytes(), at: 0 }
    }

    /// Moves on to the next block, and returns it.
    pub(super) fn advance(&mut self) -> &mut [u8] {
        self.at += self.block_bytes;
        if self.at == self.all.len() {
            self.at = 0;
        }
        &mut self.all[self.at..][..self.block_bytes]
    }

    pub(super) fn current(&self) -> &[u8] {
        &self.all[self.at..][..self.block_bytes]
    }
}

/// Writes the time `started` at byte `at` of each record of `block`.
pub(super) fn fill_stamps(block: &mut [u8], workload: &Workload, at: usize, started: Nanos) {
    let at = RECORD_PREFIX_SIZE + at;
    for entry in block.chunks_mut(RECORD_PREFIX_SIZE + workload.record_bytes) {
        entry[at..at + STAMP_BYTES].copy_from_slice(&started.0.to_le_bytes());
    }
}

/// Fills the records of `block` with consecutive values, starting at `value`.
pub(super) fn fill_values(block: &mut [u8], workload: &Workload, worker: u32, value: u64) {
    let stride = RECORD_PREFIX_SIZE + workload.record_bytes;
    for (index, entry) in block.chunks_mut(stride).enumerate() {
        let record = &mut entry[RECORD_PREFIX_SIZE..][..workload.value_bytes()];
        ValueId { worker, number: value + index as u64 }.fill(record);
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::records::{Compression, check_record_block, push_compressed};

    use super::*;
    use crate::payload::Payload;

    #[test]
    fn a_run_of_json_compresses_and_a_run_of_random_records_does_not() {
        let percent_left = |payload| {
            let mut blocks = Blocks::new(&Workload { payload, ..Workload::default() }, 0);
            let run: Vec<u8> = (0..250).flat_map(|_| blocks.advance().to_vec()).collect();
            let mut sent = Vec::new();
            push_compressed(&mut sent, Compression::Zstd, &run);
            100 * sent.len() / run.len()
        };
        assert!(percent_left(Payload::Random) >= 98);
        assert!((10..35).contains(&percent_left(Payload::Json)));
    }

    #[test]
    fn a_short_file_fills_records_of_any_size() {
        for record_bytes in [0, 1, 3, 1000] {
            let payload = Payload::File(b"abcde"[..].into());
            let workload =
                Workload { payload, record_bytes, records_per_append: 2, ..Workload::default() };
            let mut blocks = Blocks::new(&workload, 0);
            (0..5).for_each(|_| assert_eq!(check_record_block(blocks.advance(), 2), Ok(())));
        }
    }
}
