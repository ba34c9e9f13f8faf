//! The records of an applied slot with their positions and timestamps, whether they were appended
//! or relocated there.
//!
//! Reads and the compaction use it. Guarantee: commands that had no effect are left out, and the
//! records of each log come in the order of their positions.

use std::borrow::Cow;
use std::ops::Range;

use loggos_base::records::{CompressedBlock, Compression, Records, push_compressed};
use loggos_base::{LogId, Position, SlotLayout, Span};
use loggos_protocol::kafka::StoredBatch;
use loggos_protocol::sparse::{SparseBlock, Survivors};

use super::batch::BatchView;

/// Records of one log that arrived together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredRecords<'a> {
    pub log: LogId,
    pub first: Position,
    pub records: u32,
    /// The records' timestamp, in milliseconds since 1970.
    pub timestamp_ms: u64,
    /// Either uncompressed records, or one compressed block.
    pub block: &'a [u8],
}

/// The panic message for a stored block that fails to decompress. That cannot happen: the leader
/// validated the block, and checksums protect it since. Expanding a Kafka batch never fails.
const VALIDATED: &str = "the leader decompressed the block before proposing it";

impl<'a> StoredRecords<'a> {
    /// The block's header, if it is compressed.
    #[inline]
    pub fn compressed(&self) -> Option<CompressedBlock<'a>> {
        CompressedBlock::begins(self.block)
            .then(|| CompressedBlock::parse(self.block).expect(VALIDATED))
    }

    /// The records that are left, if the block has gaps.
    pub fn survivors(&self) -> Option<Survivors> {
        Some(SparseBlock::parse(self.block)?.decode().expect(VALIDATED))
    }

    /// The record block, decompressed if necessary. It must have no gaps.
    pub fn plain(&self) -> Cow<'a, [u8]> {
        let Some(compressed) = self.compressed() else { return Cow::Borrowed(self.block) };
        let mut plain = Vec::new();
        compressed.decompress(&mut plain).expect(VALIDATED);
        Cow::Owned(plain)
    }

    /// Appends the records at `positions`, which must be within this block, to `out`. Compressed
    /// records stay compressed. Returns the size that retention counts for them.
    pub fn copy_to(&self, positions: Range<Position>, out: &mut Vec<u8>) -> usize {
        if positions == (self.first..self.first.plus(self.records.into())) {
            out.extend_from_slice(self.block);
            return self.compressed().map_or(self.block.len(), |block| block.retained_bytes());
        }
        let index = |position: Position| (position.0 - self.first.0) as u32;
        if let Some(sparse) = SparseBlock::parse(self.block) {
            return sparse
                .push_slice(index(positions.start)..index(positions.end), out)
                .expect(VALIDATED);
        }
        if let Some(batch) = StoredBatch::parse(self.block) {
            batch.push_slice(index(positions.start)..index(positions.end), out);
            return batch.block.retained_bytes();
        }
        let plain = self.plain();
        let offset_of = |position: Position| -> usize {
            let records = Records::new(&plain).map_while(Result::ok);
            let before = records.take((position.0 - self.first.0) as usize);
            before.map(|record| record.framed().len()).sum()
        };
        let part = &plain[offset_of(positions.start)..offset_of(positions.end)];
        push_compressed(
            out,
            self.compressed().map_or(Compression::None, |block| block.codec),
            part,
        );
        part.len()
    }
}

/// Calls `visit` for the records of every log in the `value` of a slot.
pub fn visit_all_records<'a>(
    value: &'a [u8],
    layout: &SlotLayout,
    mut visit: impl FnMut(StoredRecords<'a>),
) {
    let mut logs = Vec::from_iter(layout.spans.iter().map(|span| (span.log, span.first)));
    visit_records(value, layout, &mut logs, |stored| {
        visit(stored);
        true
    });
}

/// Calls `visit` with the positions, the timestamp and the bytes of every record block in a slot.
pub fn visit_blocks(value: &[u8], layout: &SlotLayout, visit: &mut dyn FnMut(Span, u64, &[u8])) {
    visit_all_records(value, layout, |stored| {
        let StoredRecords { log, first, records, timestamp_ms, block } = stored;
        visit(Span { log, first, records }, timestamp_ms, block);
    });
}

/// Calls `visit` for the records in a slot's `value`. Stops and returns `false` as soon as `visit`
/// does. `next` lists the wanted logs, sorted, each with the position of its first record in this
/// slot.
pub fn visit_records<'a>(
    value: &'a [u8],
    layout: &SlotLayout,
    next: &mut [(LogId, Position)],
    mut visit: impl FnMut(StoredRecords<'a>) -> bool,
) -> bool {
    let Ok(view) = BatchView::parse(value) else { return true };
    let arrival_ms = layout.timestamp_ms.max(view.timestamp_ms());
    view.commands().enumerate().all(|(index, command)| {
        let log = command.log;
        let wanted = next.binary_search_by_key(&log, |(log, _)| *log).ok();
        let Some(at) = wanted.filter(|_| command.records > 0 && !layout.is_refused(index)) else {
            return true;
        };
        let mut visit = |(records, timestamp_ms, block): (u32, u64, &'a [u8])| {
            let first = next[at].1;
            next[at].1 = first.plus(records.into());
            visit(StoredRecords { log, first, records, timestamp_ms, block })
        };
        let block = command.record_block();
        match command.relocation() {
            Some(relocation) => relocation.arrivals().all(visit),
            None if CompressedBlock::begins(block) => CompressedBlock::all(block)
                .all(|part| visit((part.records, arrival_ms, part.framed()))),
            None => visit((command.records, arrival_ms, block)),
        }
    })
}
