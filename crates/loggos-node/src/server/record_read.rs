//! A read of records by position, and the records that it has collected so far.
//!
//! Driven by [`super::reads`]. A read collects records until it reaches one of its limits or the
//! tail. It may take the first slots from the log's files and the rest from the cache.

mod gaps;
mod visibility;

use loggos_base::records::{Codecs, Records};
use loggos_base::{Instant, LogId, Position, SlotLayout, Span};
use loggos_io::ConnId;
use loggos_io::tier::{Arrival, RecordBlock};
use loggos_protocol::kafka::{READ_FOR_COPY, StoredBatch};
use loggos_protocol::sparse::{BATCH_POSITIONS_MAX, SparseBlock};
use loggos_protocol::{
    CompressedBlock, FrameEncoder, GroupId, RECORD_BYTES_MAX, RecordsHead, is_huge_record,
};
use loggos_state::{StoredRecords, visit_records};

use self::visibility::View;
use super::reply_buffers::ReplyBuffers;
use crate::wire::{RequestId, Response, Timestamps, push_timestamp};

/// The maximum number of bytes of timestamps in one reply; records that arrived together share one.
const TIMESTAMPS_BYTES_MAX: usize = 4096 * Timestamps::RUN_SIZE;
/// If a reply's first records are at most this large, they are allocated together with its header.
/// The limit keeps compressed records from reserving much, since their uncompressed size is used.
const RESERVED_BYTES_MAX: usize = 32 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadPurpose {
    /// A request, which gets one reply.
    Request,
    /// A subscriber, which continues after this read.
    Follower,
}

/// Why a read could not collect its first record.
#[derive(Debug)]
pub(super) enum Obstacle {
    /// The client cannot receive a record of this size.
    HugeRecord(usize),
    /// The record is in a Kafka batch that is too large to expand in one turn.
    LargeBatch(Box<LargeBatch>),
}

#[derive(Debug)]
pub(super) struct LargeBatch {
    pub(super) first: Position,
    pub(super) timestamp_ms: u64,
    pub(super) block: Vec<u8>,
}

#[derive(Debug)]
pub(super) struct RecordRead {
    pub(super) conn: ConnId,
    pub(super) request: RequestId,
    pub(super) purpose: ReadPurpose,
    pub(super) log: LogId,
    /// The first position asked for.
    pub(super) from: Position,
    pub(super) view: View,
    /// Set for a linearizable read that does not wait for new records. Its client takes an empty
    /// reply for the end of the log, so it gets none below the tail.
    pub(super) must_not_be_empty: bool,
    /// The reply being built: space for its header, then the records. Empty until the first record.
    frame: Vec<u8>,
    /// The uncompressed size of the records, which counts against limits and subscribers' credit.
    bytes: usize,
    /// The codecs that the client supports. A block that is wanted in full is sent still
    /// compressed.
    codecs: Codecs,
    /// Whether the client wants Kafka batches whole, and does not expand them.
    wants_batches: bool,
    /// The log's first retained position. Only backups get a Kafka batch that starts below it.
    kept_from: Position,
    /// The node's own limit on a reply. A batch that expands to more is an [`Obstacle`].
    reply_bytes_max: usize,
    pub(super) obstacle: Option<Obstacle>,
    /// The timestamps of the collected records; see [`Timestamps`].
    timestamps: Vec<u8>,
    /// The positions that the reply covers. `skipped` of them are gaps, which the client skips.
    records: u32,
    skipped: u32,
    /// How far the log was cleaned when the read began.
    pub(super) cleaned: Option<Position>,
    records_max: u32,
    bytes_max: usize,
    /// When the read first went to the disk.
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
            view: View::ALL,
            must_not_be_empty: false,
            frame: Vec::new(),
            wants_batches: records_max >= READ_FOR_COPY,
            kept_from: from,
            reply_bytes_max: bytes_max,
            obstacle: None,
            bytes: 0,
            codecs: Codecs::default(),
            timestamps: Vec::new(),
            records: 0,
            skipped: 0,
            cleaned: None,
            records_max: if records_max == 0 { u32::MAX } else { records_max },
            bytes_max,
            on_disk_since: None,
        }
    }

    /// The same read, for a client that can decompress these codecs.
    pub(super) fn with_codecs(self, codecs: Codecs) -> RecordRead {
        RecordRead { codecs, ..self }
    }

    /// The same read, for a subscriber.
    pub(super) fn for_follower(self) -> RecordRead {
        RecordRead { purpose: ReadPurpose::Follower, ..self }
    }

    /// Takes note of the log's first position, and of the node's limit on a reply.
    pub(super) fn set_bounds(&mut self, kept_from: Position, reply_bytes_max: usize) {
        (self.kept_from, self.reply_bytes_max) = (kept_from, reply_bytes_max);
    }

    /// Takes a spare reply buffer, unless the read already has one.
    pub(super) fn reuse_memory(&mut self, buffers: &mut ReplyBuffers) {
        if self.frame.capacity() == 0 {
            self.frame = buffers.take();
        }
    }

    /// Gives the buffer back, with any records in it.
    pub(super) fn release_memory(&mut self, buffers: &mut ReplyBuffers) {
        buffers.reclaim(&mut self.frame);
    }

    /// The next position to collect.
    pub(super) fn next(&self) -> Position {
        self.from.plus(u64::from(self.records))
    }

    /// The range of records before `tail` that the read may still collect.
    pub(super) fn wanted(&self, tail: Position) -> Span {
        let end = tail.min(self.view.end);
        let stored = u32::try_from(end.0.saturating_sub(self.next().0)).unwrap_or(u32::MAX);
        let records = stored.min(self.records_left());
        Span { log: self.log, first: self.next(), records }
    }

    /// The read's record limit and approximate byte limit.
    pub(super) fn limits(&self) -> (u32, usize) {
        (self.records_max, self.bytes_max)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records == 0
    }

    /// Whether a limit has been reached.
    pub(super) fn is_full(&self) -> bool {
        self.records_left() == 0
            || self.records >= BATCH_POSITIONS_MAX
            || self.bytes >= self.bytes_max
            || self.block().len() >= self.reply_bytes_max
            || self.timestamps.len() >= TIMESTAMPS_BYTES_MAX
    }

    /// The uncompressed size of the collected records in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The reply with the collected records. `tail` is the tail of the log.
    pub(super) fn response(&self, tail: Position) -> Response<'_> {
        let RecordRead { request, from, records, .. } = *self;
        let timestamps = Timestamps::new(&self.timestamps);
        Response::Records { request, first: from, records, tail, block: self.block(), timestamps }
    }

    /// Encodes the reply as a complete frame in the read's own buffer. The read must not be empty.
    pub(super) fn into_frame(
        mut self,
        tail: Position,
        group: GroupId,
        encoder: &mut FrameEncoder,
    ) -> Vec<u8> {
        let head = RecordsHead { request: self.request, first: self.from, tail };
        head.finish_frame(
            self.records,
            Timestamps::new(&self.timestamps),
            group,
            self.codecs,
            encoder,
            &mut self.frame,
        );
        self.frame
    }

    /// The encoded records collected so far.
    pub(super) fn block(&self) -> &[u8] {
        self.frame.get(RecordsHead::FRAMED_SIZE..).unwrap_or_default()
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

    /// Collects the records in `stored` that the read needs. Returns whether there is room for
    /// more.
    pub(super) fn collect_stored(&mut self, stored: StoredRecords<'_>) -> bool {
        let end = stored.first.plus(stored.records.into());
        if end <= self.next() {
            return true;
        }
        if end > self.view.end || self.view.aborted.is_some() {
            return self.collect_visible(stored);
        }
        self.collect_all(stored)
    }

    /// Like [`RecordRead::collect_stored`], for a block whose remaining records are all visible.
    #[inline]
    fn collect_all(&mut self, stored: StoredRecords<'_>) -> bool {
        let (before, compressed) = (self.records, stored.compressed());
        let sparse = compressed.as_ref().and_then(SparseBlock::of);
        let had_room = match (compressed.as_ref().and_then(StoredBatch::of), sparse) {
            (Some(batch), _) => self.collect_batch(&stored, &batch),
            (_, Some(sparse)) if self.codecs.has_gaps() => {
                self.collect_sparse(&stored, sparse.survivors)
            }
            (_, Some(_)) => self.collect_with_placeholders(&stored),
            (None, None) => {
                self.collect_whole(&stored, compressed)
                    || self.collect_some(stored.first, &stored.plain())
            }
        };
        if self.records > before {
            push_timestamp(&mut self.timestamps, self.records - before, stored.timestamp_ms);
        }
        had_room && (self.is_empty() || !self.is_full())
    }

    /// Counts new records, and returns the buffer to which the caller must add them.
    fn add(&mut self, records: u32, bytes: usize) -> &mut Vec<u8> {
        if self.frame.is_empty() {
            if bytes <= RESERVED_BYTES_MAX {
                self.frame.reserve(RecordsHead::FRAMED_SIZE + bytes);
            }
            self.frame.resize(RecordsHead::FRAMED_SIZE, 0);
        }
        self.records += records;
        self.bytes += bytes;
        &mut self.frame
    }

    fn records_left(&self) -> u32 {
        self.records_max - (self.records - self.skipped)
    }

    /// Whether one more record fits. The first one always does, also after a gap.
    fn fits_record(&self, bytes: usize) -> bool {
        self.records == self.skipped || self.fits(1, bytes)
    }

    fn fits(&self, records: u32, bytes: usize) -> bool {
        records <= self.records_left()
            && self.bytes + bytes <= self.bytes_max
            && self.block().len() + bytes <= self.reply_bytes_max
    }

    /// Collects the records as they are stored, if the client wants them all and can decode them.
    fn collect_whole(
        &mut self,
        stored: &StoredRecords<'_>,
        compressed: Option<CompressedBlock<'_>>,
    ) -> bool {
        let bytes = compressed.map_or(stored.block.len(), |block| block.plain_bytes);
        let takes_all = stored.first == self.next()
            && self.fits(stored.records, bytes)
            && compressed.is_none_or(|block| self.codecs.contains(block.codec));
        if takes_all {
            self.add(stored.records, bytes).extend_from_slice(stored.block);
        }
        takes_all
    }

    /// Collects a Kafka batch whole if possible, and expands it otherwise.
    fn collect_batch(&mut self, stored: &StoredRecords<'_>, batch: &StoredBatch<'_>) -> bool {
        let StoredRecords { first, records, timestamp_ms, block, .. } = *stored;
        let Some(seen) = self.next().0.checked_sub(first.0) else { return true };
        let (seen, plain_bytes) = (seen as u32, batch.block.plain_bytes);
        let has_room = self.block().len() + block.len() <= self.reply_bytes_max;
        let is_kept = self.records_max == READ_FOR_COPY
            || (first >= self.kept_from.plus(batch.skipped.into()) && batch.has_end());
        let takes_batches = self.wants_batches
            && self.codecs.contains(batch.block.codec)
            && self.codecs.has_huge_records();
        if is_kept && takes_batches {
            let bytes = batch.bytes().len();
            let fits = self.is_empty()
                || (batch.skipped + seen == 0 && self.fits(records, bytes) && has_room);
            if fits {
                batch.push_slice(seen..records, self.add(records - seen, bytes));
            }
            return fits;
        }
        let is_whole = records == batch.header.count() && has_room;
        if is_whole && self.collect_whole(stored, Some(batch.block)) {
            return true;
        }
        // Stop before this batch, because the next read may be able to take it whole.
        if self.records > self.skipped && !self.fits(0, plain_bytes) {
            return false;
        }
        if plain_bytes <= self.reply_bytes_max {
            return self.collect_some(first, &stored.plain());
        }
        if self.records == self.skipped {
            let batch = LargeBatch { first, timestamp_ms, block: block.to_vec() };
            self.obstacle = Some(Obstacle::LargeBatch(Box::new(batch)));
        }
        false
    }

    /// Collects single records of a block, whose first one is at position `first`.
    fn collect_some(&mut self, first: Position, block: &[u8]) -> bool {
        let mut position = first;
        for record in Records::new(block).map_while(Result::ok) {
            if position == self.next() {
                let size = record.framed().len();
                let fits = self.fits_record(size);
                if self.records_left() == 0 || !fits {
                    return false;
                }
                if record.size() > RECORD_BYTES_MAX
                    && !self.codecs.has_huge_records()
                    && is_huge_record(record.framed())
                {
                    self.obstacle = Some(Obstacle::HugeRecord(record.size()));
                    return false;
                }
                self.add(1, size).extend_from_slice(record.framed());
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
        Records::new(read.block())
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
                assert_eq!(collect(read()).block(), expected);
                let new = collect(read().with_codecs(Codecs::BUILT_IN));
                assert_eq!(decompress_records(new.block(), &mut Vec::new()), Ok(&expected[..]));
                assert_eq!(new.bytes(), expected.len());
                let has_whole_block = (from == 0 && to >= 4) || (from <= 4 && to == 8);
                assert_eq!(new.block().len() < expected.len(), has_whole_block, "{from}..{to}");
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
        let found: Vec<_> = Records::new(read.block()).map(|r| r.unwrap().parts()).collect();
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
