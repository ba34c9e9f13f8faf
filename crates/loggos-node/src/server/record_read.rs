//! A read of records by position, and the records that it has collected so far.
//!
//! Driven by [`super::reads`]. A read collects records until it reaches one of its limits or the
//! tail. It may take the first slots from the log's files and the rest from the cache.

use loggos_base::records::{Codecs, Records};
use loggos_base::{Instant, LogId, Position, SlotLayout, Span};
use loggos_io::ConnId;
use loggos_io::tier::{Arrival, RecordBlock};
use loggos_state::{StoredRecords, visit_records};

use super::reply_buffers::ReplyBuffers;
use crate::wire::{RequestId, Response, Timestamps, push_timestamp};

/// The most bytes of timestamps in one reply; records that arrived together share one.
const TIMESTAMPS_BYTES_MAX: usize = 4096 * Timestamps::RUN_SIZE;

/// For what records are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadPurpose {
    /// A request, which gets one reply.
    Request,
    /// A follower, which continues after it.
    Follower,
}

/// A read in progress.
#[derive(Debug)]
pub(super) struct RecordRead {
    pub(super) conn: ConnId,
    pub(super) request: RequestId,
    pub(super) purpose: ReadPurpose,
    pub(super) log: LogId,
    /// The first position asked for.
    pub(super) from: Position,
    /// The records collected so far: those from `from` on.
    block: Vec<u8>,
    /// Their uncompressed size, which limits and credit count.
    bytes: usize,
    /// Blocks in these codecs are sent as they are stored, where all their records are wanted.
    codecs: Codecs,
    /// When they arrived: see [`Timestamps`].
    timestamps: Vec<u8>,
    records: u32,
    records_max: u32,
    bytes_max: usize,
    /// When it first went to the log's files.
    pub(super) on_disk_since: Option<Instant>,
}

impl RecordRead {
    /// A read of at most `records_max` records (0: any number) and about `bytes_max` bytes.
    pub(super) fn new(
        (conn, request): (ConnId, RequestId),
        log: LogId,
        from: Position,
        records_max: u32,
        bytes_max: usize,
    ) -> RecordRead {
        RecordRead {
            conn,
            request,
            purpose: ReadPurpose::Request,
            log,
            from,
            block: Vec::new(),
            bytes: 0,
            codecs: Codecs::default(),
            timestamps: Vec::new(),
            records: 0,
            records_max: if records_max == 0 { u32::MAX } else { records_max },
            bytes_max,
            on_disk_since: None,
        }
    }

    /// The same read, for a client that can decompress these codecs.
    pub(super) fn with_codecs(self, codecs: Codecs) -> RecordRead {
        RecordRead { codecs, ..self }
    }

    /// The same read, for a follower.
    pub(super) fn for_follower(self) -> RecordRead {
        RecordRead { purpose: ReadPurpose::Follower, ..self }
    }

    /// Collects into memory that an earlier reply has used, unless it has begun.
    pub(super) fn reuse_memory(&mut self, buffers: &mut ReplyBuffers) {
        if self.block.capacity() == 0 {
            self.block = buffers.take();
        }
    }

    /// The read has been answered.
    pub(super) fn release_memory(mut self, buffers: &mut ReplyBuffers) {
        buffers.reclaim(&mut self.block);
    }

    /// The next position to collect.
    pub(super) fn next(&self) -> Position {
        self.from.plus(u64::from(self.records))
    }

    /// The records before `tail` that it may still collect.
    pub(super) fn wanted(&self, tail: Position) -> Span {
        let stored = u32::try_from(tail.0.saturating_sub(self.next().0)).unwrap_or(u32::MAX);
        let records = stored.min(self.records_max - self.records);
        Span { log: self.log, first: self.next(), records }
    }

    /// The most records, and about the most bytes, that it collects.
    pub(super) fn limits(&self) -> (u32, usize) {
        (self.records_max, self.bytes_max)
    }

    /// Whether nothing has been collected.
    pub(super) fn is_empty(&self) -> bool {
        self.records == 0
    }

    /// Whether a limit has been reached.
    pub(super) fn is_full(&self) -> bool {
        self.records >= self.records_max
            || self.bytes >= self.bytes_max
            || self.timestamps.len() >= TIMESTAMPS_BYTES_MAX
    }

    /// The uncompressed size of the collected records in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The reply with the collected records. `tail`: the tail of the log.
    pub(super) fn response(&self, tail: Position) -> Response<'_> {
        let RecordRead { request, from, records, .. } = *self;
        let timestamps = Timestamps::new(&self.timestamps);
        Response::Records { request, first: from, records, tail, block: &self.block, timestamps }
    }

    /// Collects the wanted records of a slot; `layout` has their positions. Returns whether the
    /// read can continue after this slot.
    pub(super) fn collect(&mut self, layout: &SlotLayout, value: &[u8]) -> bool {
        let Some(span) = layout.span(self.log) else { return true };
        let wanted = &mut [(self.log, span.first)];
        visit_records(value, layout, wanted, |stored| self.collect_stored(stored))
    }

    /// Collects the wanted records of a block. Returns whether the read can continue after it.
    pub(super) fn collect_block(&mut self, block: &RecordBlock) -> bool {
        let log = self.log;
        block.iter().all(|(first, Arrival { records, timestamp_ms, .. }, block)| {
            self.collect_stored(StoredRecords { log, first, records, timestamp_ms, block })
        })
    }

    /// Collects the wanted ones of these records. Returns whether there is room for more.
    fn collect_stored(&mut self, stored: StoredRecords<'_>) -> bool {
        let StoredRecords { first, records, timestamp_ms, block, .. } = stored;
        let before = self.records;
        let compressed = stored.compressed();
        let bytes = compressed.map_or(block.len(), |block| block.plain_bytes);
        let takes_all = first == self.next()
            && records <= self.records_max - self.records
            && self.bytes + bytes <= self.bytes_max
            && compressed.is_none_or(|block| self.codecs.contains(block.codec));
        if takes_all {
            self.block.extend_from_slice(block);
            self.records += records;
            self.bytes += bytes;
        }
        let had_room =
            first.plus(records.into()) <= self.next() || self.collect_some(first, &stored.plain());
        if self.records > before {
            push_timestamp(&mut self.timestamps, self.records - before, timestamp_ms);
        }
        had_room && (self.is_empty() || !self.is_full())
    }

    /// Collects single records of a block, whose first one is at position `first`.
    fn collect_some(&mut self, first: Position, block: &[u8]) -> bool {
        let mut position = first;
        for record in Records::new(block).map_while(Result::ok) {
            if position == self.next() {
                let size = record.framed().len();
                let fits = self.is_empty() || self.bytes + size <= self.bytes_max;
                if self.records >= self.records_max || !fits {
                    return false;
                }
                self.block.extend_from_slice(record.framed());
                self.records += 1;
                self.bytes += size;
            }
            position = position.plus(1);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::records::{RecordParts, push_record, push_record_parts};
    use loggos_base::{Batch, BlockPool, Span};
    use loggos_state::{BatchBuilder, Command};

    use super::*;

    /// A batch of appends of `counts` records each; each record is its position.
    fn batch(first: u64, counts: &[u32]) -> Batch {
        let mut builder = BatchBuilder::new(BlockPool::new(0));
        let mut position = first;
        for records in counts {
            let mut block = Vec::new();
            for _ in 0..*records {
                push_record(&mut block, &position.to_le_bytes());
                position += 1;
            }
            builder.push(&Command::append(LogId(0), *records, &block));
        }
        builder.seal(0)
    }

    const ALL: usize = usize::MAX;

    fn read(from: u64, records_max: u32, bytes_max: usize) -> RecordRead {
        RecordRead::new((ConnId(1), RequestId(1)), LogId(0), Position(from), records_max, bytes_max)
    }

    fn positions(read: &RecordRead) -> Vec<u64> {
        Records::new(&read.block)
            .map(|record| record.unwrap().parts().unwrap().body)
            .map(|body| u64::from_le_bytes(body.try_into().unwrap()))
            .collect()
    }

    #[test]
    fn compressed_blocks_are_sent_whole_only_to_clients_that_know_the_codec() {
        use loggos_protocol::{Compression, decompress_records, push_compressed};

        let plain = |positions: std::ops::Range<u8>| {
            let mut block = Vec::new();
            positions.for_each(|position| push_record(&mut block, &[position; 96]));
            block
        };
        let collect = |mut read: RecordRead| {
            for (first, codec) in [(0, Compression::Lz4), (4, Compression::Zstd)] {
                let block = &mut Vec::new();
                push_compressed(block, codec, &plain(first..first + 4));
                let (log, first) = (LogId(0), Position(first.into()));
                if !read.collect_stored(StoredRecords {
                    log,
                    first,
                    records: 4,
                    timestamp_ms: 1,
                    block,
                }) {
                    break;
                }
            }
            read
        };
        for (from, to) in (0..8).flat_map(|from| (from + 1..=8).map(move |to| (from, to))) {
            let expected = plain(from..to);
            for (records_max, bytes_max) in [(u32::from(to - from), ALL), (0, expected.len())] {
                let read = || read(from.into(), records_max, bytes_max);
                assert_eq!(collect(read()).block, expected);
                let new = collect(read().with_codecs(Codecs::BUILT_IN));
                assert_eq!(decompress_records(&new.block, &mut Vec::new()), Ok(&expected[..]));
                assert_eq!(new.bytes(), expected.len());
                let has_whole_block = (from == 0 && to >= 4) || (from <= 4 && to == 8);
                assert_eq!(new.block.len() < expected.len(), has_whole_block, "{from}..{to}");
            }
        }
    }

    #[test]
    fn collects_across_slots_and_commands() {
        let slots = [(0, 8, batch(0, &[3, 1, 4])), (8, 5, batch(8, &[5]))];
        for from in 0..13 {
            for records_max in 0..=14 {
                let mut read = read(from, records_max, ALL);
                for (first, records, batch) in &slots {
                    let layout = SlotLayout::simple(Position(*first), *records);
                    if !read.collect(&layout, batch.value()) {
                        break;
                    }
                }
                let limit = if records_max == 0 { 13 } else { u64::from(records_max) };
                let expected: Vec<u64> = (from..13.min(from + limit)).collect();
                assert_eq!(positions(&read), expected, "from {from}, at most {records_max}");
                assert_eq!(read.records as usize, expected.len());
            }
        }
    }

    #[test]
    fn stops_before_a_record_that_does_not_fit() {
        let (first, second) = (batch(0, &[1]), batch(1, &[1]));
        let mut read = read(0, 0, 20);
        let at = |position| SlotLayout::simple(Position(position), 1);
        assert!(read.collect(&at(0), first.value()), "there is room left");
        assert!(!read.collect(&at(1), second.value()), "but not for a whole record");
        assert_eq!(positions(&read), [0]);
    }

    #[test]
    fn byte_limit_never_excludes_the_first_record() {
        let batch = batch(0, &[10]);
        let layout = SlotLayout::simple(Position(0), 10);
        let mut small = read(2, 0, 30);
        assert!(!small.collect(&layout, batch.value()));
        assert_eq!(positions(&small), [2, 3]);
        let mut tiny = read(2, 0, 1);
        assert!(!tiny.collect(&layout, batch.value()));
        assert_eq!(positions(&tiny), [2]);
        assert!(tiny.is_full());
    }

    #[test]
    fn part_of_an_append_keeps_its_envelopes() {
        let body = 5u64.to_le_bytes();
        let stamped = RecordParts { client_timestamp_ms: Some(7), ..RecordParts::plain(&body) };
        let mut block = Vec::new();
        (0..3).for_each(|_| push_record_parts(&mut block, &stamped));
        let mut builder = BatchBuilder::new(BlockPool::new(0));
        builder.push(&Command::append(LogId(0), 3, &block));
        let mut read = read(1, 1, ALL);
        read.collect(&SlotLayout::simple(Position(0), 3), builder.seal(0).value());
        let found: Vec<_> = Records::new(&read.block).map(|r| r.unwrap().parts()).collect();
        assert_eq!(found, [Ok(stamped)]);
    }

    #[test]
    fn skips_refused_commands_and_other_logs() {
        let mut builder = BatchBuilder::new(BlockPool::new(0));
        let mut push = |log, record: u64| {
            let mut block = Vec::new();
            push_record(&mut block, &record.to_le_bytes());
            builder.push(&Command::append(LogId(log), 1, &block));
        };
        for (log, record) in [(0, 100), (7, 10), (0, 999), (7, 999), (0, 101), (7, 11)] {
            push(log, record);
        }
        let value = builder.seal(0);
        let span = |log, first| Span { log: LogId(log), first: Position(first), records: 2 };
        let mut layout =
            SlotLayout { spans: vec![span(0, 100), span(7, 10)], refused: vec![], timestamp_ms: 0 };
        layout.refuse(2);
        layout.refuse(3);
        for (log, from, expected) in
            [(0, 100, vec![100, 101]), (0, 101, vec![101]), (7, 10, vec![10, 11]), (8, 0, vec![])]
        {
            let mut read =
                RecordRead::new((ConnId(1), RequestId(1)), LogId(log), Position(from), 0, ALL);
            assert!(read.collect(&layout, value.value()));
            assert_eq!(positions(&read), expected, "log {log} from {from}");
        }
    }
}
