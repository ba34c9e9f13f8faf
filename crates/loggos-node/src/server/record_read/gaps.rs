//! Collects the records of a block in which compaction by key has left gaps.

use loggos_protocol::push_lost_record;
use loggos_protocol::sparse::{Marks, Survivors};
use loggos_state::StoredRecords;

use super::RecordRead;

impl RecordRead {
    /// Appends the marks that tell a gap-aware client how far the log is cleaned and decided. Call
    /// this after the last record.
    pub(in crate::server) fn end_with(&mut self, marks: Marks) {
        if self.codecs.has_gaps() && (!self.is_empty() || marks.stable.is_some()) {
            Marks { cleaned: self.cleaned.unwrap_or_default(), ..marks }.encode(self.add(0, 0));
        }
    }

    /// Collects the wanted part of the block with its gaps. Returns whether that reaches its end.
    pub(super) fn collect_sparse(&mut self, stored: &StoredRecords<'_>, survivors: u32) -> bool {
        let start = (self.next().0 - stored.first.0) as u32;
        let plain_bytes = stored.compressed().map_or(0, |block| block.plain_bytes);
        if start == 0 && self.fits(survivors, plain_bytes) {
            self.add(stored.records, plain_bytes).extend_from_slice(stored.block);
            self.skipped += stored.records - survivors;
            return true;
        }
        let (all, mut part) = (stored.survivors().unwrap_or_default(), Survivors::default());
        let mut end = stored.records;
        for (count, (offset, record)) in (1..).zip(all.iter().filter(|(at, _)| *at >= start)) {
            let bytes = part.plain.len() + record.len();
            if !(self.fits(count, bytes) || (count == 1 && self.fits_record(bytes))) {
                end = offset;
                break;
            }
            part.push(offset - start, record);
        }
        if start < end {
            part.encode(end - start, 0, false, self.add(end - start, part.plain.len()));
            self.skipped += end - start - part.offsets.len() as u32;
        }
        end == stored.records
    }

    /// Like [`RecordRead::collect_sparse`], for a client that expects a record at every position.
    pub(super) fn collect_with_placeholders(&mut self, stored: &StoredRecords<'_>) -> bool {
        let (start, mut placeholder) = ((self.next().0 - stored.first.0) as u32, Vec::new());
        push_lost_record(&mut placeholder);
        let all = stored.survivors().unwrap_or_default();
        let mut survivors = all.iter().filter(|(offset, _)| *offset >= start).peekable();
        (start..stored.records).all(|offset| {
            let record = survivors.next_if(|(at, _)| *at == offset).map(|(_, record)| record);
            self.collect_some(self.next(), record.unwrap_or(&placeholder))
        })
    }
}
