//! Reads of the log's files: slots for peers that catch up, and single slots for clients whose
//! records are no longer cached.
//!
//! Owned by the node. Each peer has at most one stream of each kind, whose slots are sent in order.
//! Slots that the cache has evicted are read ahead, several at a time. A peer therefore catches up
//! at the disk's full throughput. Read-ahead is bounded in both reads and bytes.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::rc::Rc;

use loggos_base::limits::KIB;
use loggos_base::{Ballot, Batch, LogId, NodeId, Position, Slot, SlotLayout};
use loggos_io::Io;
use loggos_log::{
    LayoutLookup, Log, LogEvent, NotStored, ReadEntry, ReadError, ReadHandle, encode_layout,
};
use loggos_paxos::{Message, SnapshotMessage};
use tracing::warn;

use super::layout_table::{ChosenSlot, LayoutTable, put_row};
use crate::node::apply::cache::SlotCache;
use crate::node::peers::links::Peers;
use crate::node::{NodeLimits, Reply, RequestHandle};

/// The consumer of a slot read.
#[derive(Clone, Copy, Debug)]
enum Reader {
    Client(RequestHandle),
    Peer(StreamKey),
    /// This node's segment compaction.
    Own,
    /// This node's scan for records to upload to the object store.
    Scan,
}

/// The purpose of a stream. A peer can catch up and backfill at the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StreamKind {
    /// Chosen slots, which the peer applies.
    Learn,
    /// Old slots that the peer skipped by installing a snapshot, each with its record positions.
    Covered,
    /// Only the record positions of slots, without their values.
    Layouts,
}

type ReadResult = Result<ReadEntry, ReadError>;
type StreamKey = (NodeId, StreamKind);

/// The data needed to send a slot to a peer.
#[derive(Debug)]
struct SlotContent {
    ballot: Ballot,
    layout: Option<Rc<SlotLayout>>,
    batch: Batch,
}

/// A read for a peer's stream.
#[derive(Debug)]
struct StreamRead {
    slot: Slot,
    handle: ReadHandle,
    /// The result, once the read has completed.
    content: Option<SlotContent>,
}

/// The slots that are being sent to a peer.
#[derive(Debug)]
struct Stream {
    next: Slot,
    last: Slot,
    /// The reads of `next` and of the slots after it, without a gap.
    reads: VecDeque<StreamRead>,
    /// Bytes that have been read and wait to be sent.
    read_bytes: usize,
    /// The size of the last completed read, used as an estimate for the reads in flight.
    typical_bytes: usize,
}

impl Stream {
    /// The first slot that is neither sent nor being read.
    fn unread(&self) -> Slot {
        self.reads.back().map_or(self.next, |read| read.slot.next())
    }

    /// Whether the limits allow another read. `in_flight` counts all reads for the peer, including
    /// those of replaced streams.
    fn has_room(&self, in_flight: usize, limits: &NodeLimits) -> bool {
        let done = self.reads.iter().filter(|read| read.content.is_some()).count();
        done + in_flight < limits.peer_reads_max
            && self.read_bytes + in_flight * self.typical_bytes < limits.peer_read_bytes_max
    }

    /// Takes the next slot, if it has been read.
    fn take_read(&mut self) -> Option<SlotContent> {
        let content = self.reads.front_mut()?.content.take()?;
        self.reads.pop_front();
        self.read_bytes -= content.batch.memory_size();
        Some(content)
    }
}

/// A message of layouts is filled to at least this size, if enough layouts are ready.
const LAYOUTS_BYTES: usize = 16 * KIB;

/// The in-memory sources of the slots that are sent to peers.
#[derive(Clone, Copy)]
pub(crate) struct AppliedSlots<'a> {
    pub cache: &'a SlotCache,
    /// The layouts of slots that the log lacks.
    pub layouts: &'a LayoutTable,
}

impl Stream {
    /// The layout of the next slot. Returns `None` if the slot must be read first, and `Some(None)`
    /// if this node does not know the layout.
    fn take_layout(&mut self, log: &Log, applied: AppliedSlots<'_>) -> Option<Option<ChosenSlot>> {
        let slot = self.next;
        let known = |ballot, layout| Some(Some(ChosenSlot { ballot, layout }));
        if let Some(SlotContent { ballot, layout, .. }) = self.take_read() {
            return Some(layout.map(|layout| ChosenSlot { ballot, layout }));
        }
        if !self.reads.is_empty() {
            return None;
        }
        if let Some(slot) = applied.cache.slot(slot) {
            return known(slot.ballot, slot.layout.clone());
        }
        match log.layout_of(slot) {
            LayoutLookup::Known(ballot, layout) => known(ballot, layout),
            LayoutLookup::OnDisk => None,
            LayoutLookup::Unknown => match log.layout_of_damaged(slot) {
                LayoutLookup::Known(ballot, layout) => known(ballot, layout),
                _ => Some(applied.layouts.get(slot).cloned()),
            },
        }
    }
}

fn push_slot(peers: &mut Peers, (to, kind): StreamKey, slot: Slot, content: SlotContent) {
    let SlotContent { ballot, layout, batch: value } = content;
    if kind == StreamKind::Learn {
        return peers.push(to, &Message::Learn { slot, ballot, value });
    }
    let layout = encode_layout(&layout.expect("checked when it was read"));
    let layout = Batch::copy_of(peers.pool(), &layout);
    peers.push(to, &Message::Snapshot(SnapshotMessage::Layout { slot, layout }));
    peers.push(to, &Message::Snapshot(SnapshotMessage::Slot { slot, ballot, value }));
}

/// The reads in flight and the peers' streams.
#[derive(Debug, Default)]
pub(crate) struct LogReader {
    limits: NodeLimits,
    queue_full: u64,
    reads_full: u64,
    /// The consumer of each read in flight.
    readers: HashMap<ReadHandle, Reader>,
    /// The number of reads in flight for each peer.
    in_flight: BTreeMap<StreamKey, usize>,
    last_handle: u64,
    /// The latest read for segment compaction, and its result once it has completed.
    own: Option<(ReadHandle, Option<Result<ReadEntry, ReadError>>)>,
    /// The reads for an upload to the object store, in order, each with its result once known.
    scan: VecDeque<(ReadHandle, Slot, Option<ReadResult>)>,
    /// An ordered map, so that peers are served in a deterministic order and simulations are
    /// reproducible.
    streams: BTreeMap<StreamKey, Stream>,
}

impl LogReader {
    /// Whether nothing is being read or sent.
    pub(crate) fn is_idle(&self) -> bool {
        self.readers.is_empty() && self.streams.is_empty() && self.scan.is_empty()
    }

    pub(crate) fn new(limits: NodeLimits) -> LogReader {
        LogReader { limits, ..LogReader::default() }
    }

    /// How often a peer's send queue was full, and how often its read-ahead limit was reached.
    pub(crate) fn full_counts(&self) -> (u64, u64) {
        (self.queue_full, self.reads_full)
    }

    /// Starts streaming chosen slots to a peer. A range that continues the current stream extends
    /// it and keeps its reads. Any other range replaces the stream.
    pub(crate) fn start_stream(&mut self, to: (NodeId, StreamKind), first: Slot, last: Slot) {
        if let Some(stream) = self.streams.get_mut(&to)
            && (stream.next..=stream.last.next()).contains(&first)
        {
            stream.last = stream.last.max(last);
            return;
        }
        let typical_bytes = self.streams.get(&to).map_or(0, |stream| stream.typical_bytes);
        let (next, reads, read_bytes) = (first, VecDeque::new(), 0);
        self.streams.insert(to, Stream { next, last, reads, read_bytes, typical_bytes });
    }

    /// Streams applied slots to a peer, or tells the peer that the log no longer has the first one.
    pub(crate) fn send_slots(
        &mut self,
        to: (NodeId, StreamKind),
        (first, last): (Slot, Slot),
        log: &Log,
        peers: &mut Peers,
    ) {
        match log.held_from(first) {
            Some(held) => self.start_stream(to, first, last.min(held)),
            None => peers.push(to.0, &Message::SlotsTrimmed { through: log.trimmed() }),
        }
    }

    /// Registers a client's read. Its result is delivered as a [`Reply::Read`].
    pub(crate) fn begin_client_read(&mut self, handle: RequestHandle) -> ReadHandle {
        self.begin(Reader::Client(handle))
    }

    /// Starts reading a slot for the node itself, and discards any earlier result. Collect the
    /// result with [`LogReader::take_own`].
    pub(crate) fn read_own<I: Io>(
        &mut self,
        io: &mut I,
        log: &mut Log,
        slot: Slot,
    ) -> Result<(), NotStored> {
        let handle = self.begin(Reader::Own);
        self.own = Some((handle, None));
        log.read_slot(io, handle, slot).inspect_err(|_| self.abort(handle))
    }

    /// Like [`LogReader::read_own`], for a slot from `floor` on that holds a given record.
    pub(crate) fn read_own_record<I: Io>(
        &mut self,
        io: &mut I,
        log: &mut Log,
        (id, position, floor): (LogId, Position, Slot),
    ) -> Result<(), NotStored> {
        let handle = self.begin(Reader::Own);
        self.own = Some((handle, None));
        log.read_position_since(io, handle, (id, position), floor)
            .inspect_err(|_| self.abort(handle))
    }

    /// Takes the result of [`LogReader::read_own`], if it is ready.
    pub(crate) fn take_own(&mut self) -> Option<Result<ReadEntry, ReadError>> {
        self.own.as_mut()?.1.take()
    }

    /// Starts reading a slot for an upload. [`LogReader::take_scanned`] returns results in order.
    pub(crate) fn read_for_scan<I: Io>(
        &mut self,
        io: &mut I,
        log: &mut Log,
        slot: Slot,
    ) -> Result<(), NotStored> {
        let handle = self.begin(Reader::Scan);
        log.read_slot(io, handle, slot).inspect_err(|_| self.abort(handle))?;
        self.scan.push_back((handle, slot, None));
        Ok(())
    }

    pub(crate) fn take_scanned(&mut self) -> Option<(Slot, ReadResult)> {
        let result = self.scan.front_mut()?.2.take()?;
        self.scan.pop_front().map(|(_, slot, _)| (slot, result))
    }

    /// How many results of the scan are still to be taken.
    pub(crate) fn scan_reads(&self) -> usize {
        self.scan.len()
    }

    /// Drops the scan's results, including those of reads in flight.
    pub(crate) fn end_scan(&mut self) {
        self.scan.clear();
    }

    /// Forgets a read that the log has rejected, and that will therefore never complete.
    pub(crate) fn abort(&mut self, handle: ReadHandle) {
        self.end(handle);
    }

    fn begin(&mut self, reader: Reader) -> ReadHandle {
        if let Reader::Peer(to) = reader {
            *self.in_flight.entry(to).or_default() += 1;
        }
        self.last_handle += 1;
        let handle = ReadHandle(self.last_handle);
        self.readers.insert(handle, reader);
        handle
    }

    fn end(&mut self, handle: ReadHandle) -> Reader {
        let reader = self.readers.remove(&handle).expect("every read has a reader");
        if let Reader::Peer(to) = reader {
            *self.in_flight.get_mut(&to).expect("counted when it began") -= 1;
        }
        reader
    }

    /// Handles a completed read. A slot read for a peer is sent by the next [`LogReader::pump`].
    pub(crate) fn on_read(
        &mut self,
        handle: ReadHandle,
        result: Result<ReadEntry, ReadError>,
        replies: &mut Vec<Reply>,
    ) {
        match self.end(handle) {
            Reader::Client(request) => replies.push(Reply::Read { handle: request, result }),
            Reader::Peer(to) => self.on_peer_read(to, handle, result),
            Reader::Scan => {
                if let Some((.., read)) = self.scan.iter_mut().find(|(of, ..)| *of == handle) {
                    *read = Some(result);
                }
            }
            Reader::Own => {
                if let Some((_, own)) = self.own.as_mut().filter(|(latest, _)| *latest == handle) {
                    *own = Some(result);
                }
            }
        }
    }

    /// Completes the reads that the log served from read-ahead, or by reading only the requested
    /// records.
    pub(crate) fn poll<I: Io>(&mut self, io: &mut I, log: &mut Log, replies: &mut Vec<Reply>) {
        while let Some((read, block)) = log.take_records() {
            let Reader::Client(handle) = self.end(read) else { unreachable!("others read slots") };
            replies.push(Reply::Records { handle, block: Box::new(block) });
        }
        let mut ended = Vec::new();
        log.poll_reads(io.now(), io, &mut ended);
        for event in ended {
            let LogEvent::Read { handle, result } = event else { unreachable!("only reads end") };
            self.on_read(handle, result, replies);
        }
    }

    fn on_peer_read(
        &mut self,
        to: StreamKey,
        handle: ReadHandle,
        result: Result<ReadEntry, ReadError>,
    ) {
        // If the stream was replaced meanwhile, the result is dropped.
        let Some(stream) = self.streams.get_mut(&to) else { return };
        let Some(read) = stream.reads.iter_mut().find(|read| read.handle == handle) else { return };
        match result {
            Ok(ReadEntry { layout: None, .. }) if to.1 == StreamKind::Covered => {
                self.streams.remove(&to);
            }
            Ok(ReadEntry { ballot, layout, batch, .. }) => {
                let bytes = batch.memory_size();
                read.content = Some(SlotContent { ballot, layout, batch });
                stream.read_bytes += bytes;
                stream.typical_bytes = bytes;
            }
            Err(error) => {
                warn!(peer = %to.0, slot = %read.slot, %error, "cannot serve a slot from the log");
                self.streams.remove(&to);
            }
        }
    }

    /// Fills the peers' send queues with slots, and reads ahead the slots that are no longer
    /// cached.
    pub(crate) fn pump<I: Io>(
        &mut self,
        io: &mut I,
        log: &mut Log,
        applied: AppliedSlots<'_>,
        peers: &mut Peers,
    ) {
        if self.streams.is_empty() {
            return;
        }
        let busy: Vec<StreamKey> = self.streams.keys().copied().collect();
        for to in busy {
            let is_sent = match to.1 {
                _ if !peers.is_connected(to.0) => true,
                StreamKind::Layouts => self.send_layouts(to, log, applied, peers),
                StreamKind::Learn | StreamKind::Covered => self.send(to, applied.cache, peers),
            };
            if is_sent {
                self.streams.remove(&to);
            } else if let Err((slot, error)) = self.read_ahead(to, io, log, applied.cache) {
                warn!(peer = %to.0, %slot, %error, "cannot serve a slot from the log");
                self.streams.remove(&to);
            }
        }
    }

    /// Sends the slots that are cached or already read. Returns whether the stream is finished.
    fn send(&mut self, to: StreamKey, cache: &SlotCache, peers: &mut Peers) -> bool {
        let stream = self.streams.get_mut(&to).expect("the caller has found it");
        while stream.next <= stream.last {
            if peers.queued_memory_bytes(to.0) >= self.limits.peer_queue_bytes_max {
                self.queue_full += 1;
                return false;
            }
            let slot = stream.next;
            let content = match stream.take_read() {
                Some(content) => content,
                None if !stream.reads.is_empty() => return false,
                None => match cache.slot(slot) {
                    Some(applied) => SlotContent {
                        ballot: applied.ballot,
                        layout: Some(applied.layout.clone()),
                        batch: applied.batch.clone(),
                    },
                    None => return false,
                },
            };
            push_slot(peers, to, slot, content);
            stream.next = slot.next();
        }
        true
    }

    /// Sends the layouts that are in memory or already read, skipping unknown ones. Returns whether
    /// the stream is finished.
    fn send_layouts(
        &mut self,
        to: StreamKey,
        log: &Log,
        applied: AppliedSlots<'_>,
        peers: &mut Peers,
    ) -> bool {
        let stream = self.streams.get_mut(&to).expect("the caller has found it");
        while stream.next <= stream.last {
            if peers.queued_memory_bytes(to.0) >= self.limits.peer_queue_bytes_max {
                self.queue_full += 1;
                return false;
            }
            let (first, mut rows) = (stream.next, Vec::new());
            while stream.next <= stream.last && rows.len() < LAYOUTS_BYTES {
                let Some(chosen) = stream.take_layout(log, applied) else { break };
                chosen.iter().for_each(|chosen| put_row(stream.next, chosen, &mut rows));
                stream.next = stream.next.next();
            }
            if stream.next == first {
                return false;
            }
            let (last, layouts) = (Slot(stream.next.0 - 1), Batch::copy_of(peers.pool(), &rows));
            let message = SnapshotMessage::Layouts { first, last, layouts };
            peers.push(to.0, &Message::Snapshot(message));
        }
        true
    }

    /// Starts reads from the first slot that is neither sent nor being read, up to the cached ones.
    fn read_ahead<I: Io>(
        &mut self,
        to: StreamKey,
        io: &mut I,
        log: &mut Log,
        cache: &SlotCache,
    ) -> Result<(), (Slot, NotStored)> {
        loop {
            let stream = self.streams.get(&to).expect("the caller has found it");
            let slot = stream.unread();
            if slot > stream.last || cache.slot(slot).is_some() {
                return Ok(());
            }
            let in_flight = self.in_flight.get(&to).copied().unwrap_or_default();
            if !stream.has_room(in_flight, &self.limits) {
                self.reads_full += 1;
                return Ok(());
            }
            let has_reads = !stream.reads.is_empty();
            if has_reads && to.1 == StreamKind::Layouts {
                // Wait for the read in flight, which also loads the following slots' layouts.
                return Ok(());
            }
            let handle = self.begin(Reader::Peer(to));
            match log.read_slot(io, handle, slot) {
                Ok(()) => {
                    let stream = self.streams.get_mut(&to).expect("checked above");
                    stream.reads.push_back(StreamRead { slot, handle, content: None });
                }
                Err(error) => {
                    self.abort(handle);
                    // The read is retried once the earlier reads have completed.
                    return if has_reads { Ok(()) } else { Err((slot, error)) };
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::BlockPool;
    use loggos_base::limits::MIB;

    use super::*;

    const PEER: StreamKey = (NodeId(2), StreamKind::Learn);

    /// A stream whose first three slots are being read.
    fn reading(first: u64, last: u64) -> (LogReader, Vec<ReadHandle>) {
        let mut reader = LogReader::default();
        reader.start_stream(PEER, Slot(first), Slot(last));
        let handles = (first..first + 3).map(|slot| read(&mut reader, slot)).collect();
        (reader, handles)
    }

    /// Begins a read of the slot for the current stream.
    fn read(reader: &mut LogReader, slot: u64) -> ReadHandle {
        let handle = reader.begin(Reader::Peer(PEER));
        let read = StreamRead { slot: Slot(slot), handle, content: None };
        reader.streams.get_mut(&PEER).unwrap().reads.push_back(read);
        handle
    }

    fn done(reader: &mut LogReader, handle: ReadHandle, slot: u64, bytes: usize) {
        let batch = Batch::copy_of(&BlockPool::new(0), &vec![7; bytes]);
        let read = ReadEntry { slot: Slot(slot), ballot: Ballot::NONE, layout: None, batch };
        reader.on_read(handle, Ok(read), &mut Vec::new());
    }

    fn has_room(reader: &LogReader) -> bool {
        reader.streams[&PEER].has_room(reader.in_flight[&PEER], &reader.limits)
    }

    fn next_read(reader: &mut LogReader) -> Option<Slot> {
        let stream = reader.streams.get_mut(&PEER).unwrap();
        let slot = stream.reads.front()?.slot;
        stream.take_read().map(|_| slot)
    }

    #[test]
    fn completed_reads_are_sent_in_order() {
        let (mut reader, handles) = reading(5, 20);
        done(&mut reader, handles[2], 7, 100);
        done(&mut reader, handles[1], 6, 100);
        assert_eq!(next_read(&mut reader), None);
        done(&mut reader, handles[0], 5, 100);
        let order: Vec<_> = (0..3).map(|_| next_read(&mut reader).unwrap().0).collect();
        assert_eq!(order, [5, 6, 7]);
        assert_eq!(reader.streams[&PEER].read_bytes, 0);
    }

    /// A peer repeats its request, or asks for more, while the slots are being read: they are not
    /// read twice. If each request began a new stream, a disk slower than the requests would never
    /// finish one.
    #[test]
    fn continued_request_keeps_its_reads() {
        let (mut reader, handles) = reading(5, 20);
        for (first, last) in [(5, 20), (7, 9), (21, 40)] {
            reader.start_stream(PEER, Slot(first), Slot(last));
            assert_eq!(reader.streams[&PEER].reads.len(), 3);
        }
        assert_eq!(reader.streams[&PEER].last, Slot(40));
        // Slots before the stream, or after a gap, begin a new stream; reads of the old one are
        // dropped.
        for (first, last) in [(4, 99), (120, 150)] {
            reader.start_stream(PEER, Slot(first), Slot(last));
            let stream = &reader.streams[&PEER];
            assert_eq!((stream.next.0, stream.last.0, stream.reads.len()), (first, last, 0));
        }
        done(&mut reader, handles[0], 5, 100);
        assert_eq!(reader.streams[&PEER].read_bytes, 0);
        assert_eq!(next_read(&mut reader), None);
    }

    #[test]
    fn read_ahead_is_bounded_in_bytes() {
        let (mut reader, handles) = reading(5, 2000);
        assert!(has_room(&reader));
        done(&mut reader, handles[1], 6, MIB + 1);
        assert!(!has_room(&reader), "two more of that size are in flight");
        done(&mut reader, handles[0], 5, 100);
        assert!(has_room(&reader), "the last one was small");
        assert_eq!(next_read(&mut reader), Some(Slot(5)));
        for slot in 8..5 + NodeLimits::default().peer_reads_max as u64 + 1 {
            assert!(has_room(&reader));
            read(&mut reader, slot);
        }
        assert!(!has_room(&reader), "the number of reads is bounded, too");
    }

    /// A peer cannot exceed its limit of reads in flight by requesting different slots each time.
    #[test]
    fn reads_of_replaced_streams_are_counted() {
        let mut reader = LogReader::default();
        let mut handles = Vec::new();
        for request in 0..NodeLimits::default().peer_reads_max as u64 {
            reader.start_stream(PEER, Slot(1000 * request + 1), Slot(1000 * request + 100));
            assert!(request == 0 || has_room(&reader), "{request}");
            handles.push(read(&mut reader, 1000 * request + 1));
        }
        reader.start_stream(PEER, Slot(1), Slot(2));
        assert!(!has_room(&reader));
        done(&mut reader, handles[3], 3001, 100);
        assert!(has_room(&reader), "one has completed, and was dropped");
    }
}
