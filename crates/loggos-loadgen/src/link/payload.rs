//! The content of the records that the load generator appends.

use loggos_base::records::{RECORD_PREFIX_SIZE, push_record};
use loggos_base::rng::Rng;

use crate::clock::Nanos;
use crate::history::ValueId;
use crate::workload::{STAMP_BYTES, Workload};

/// A record block with bytes that do not compress.
pub(super) fn template_block(workload: &Workload, index: usize) -> Vec<u8> {
    let mut rng = Rng::new(index as u64);
    let mut block = Vec::with_capacity(workload.block_bytes());
    for _ in 0..workload.records_per_append {
        let mut record = vec![0; workload.record_bytes];
        for chunk in record.chunks_mut(8) {
            chunk.copy_from_slice(&rng.next_u64().to_le_bytes()[..chunk.len()]);
        }
        push_record(&mut block, &record);
    }
    block
}

/// Writes the time `started` at byte `at` of each record of `block`.
pub(super) fn fill_stamps(block: &mut [u8], workload: &Workload, at: usize, started: Nanos) {
    let at = RECORD_PREFIX_SIZE + at;
    for entry in block.chunks_mut(RECORD_PREFIX_SIZE + workload.record_bytes) {
        entry[at..at + STAMP_BYTES].copy_from_slice(&started.0.to_le_bytes());
    }
}

/// Writes the values from `value` on over the records of `block`.
pub(super) fn fill_values(block: &mut [u8], workload: &Workload, worker: u32, value: u64) {
    let stride = RECORD_PREFIX_SIZE + workload.record_bytes;
    for (index, entry) in block.chunks_mut(stride).enumerate() {
        let record = &mut entry[RECORD_PREFIX_SIZE..][..workload.value_bytes()];
        ValueId { worker, number: value + index as u64 }.fill(record);
    }
}
