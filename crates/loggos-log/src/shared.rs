//! State shared by the parts of a log: the folder, the options, the index, the durable watermark,
//! and the tokens of the operations in flight.
//!
//! [`super::Log`] owns it and lends it to each part as needed. The parts do not know each other.

use loggos_base::{BlockBuf, GroupId, IdMap, Instant};
use loggos_io::{LogSync, Sync, Token};

use super::options::LogOptions;
use super::types::ReadHandle;
use crate::format::headers::{BlockLocation, join, segment_name};
use crate::index::cache_limit::CacheLimit;
use crate::index::table::Index;

/// The top byte of every token of a log; the two bytes below it are the group.
pub(crate) const TOKEN_TAG: u64 = 0x4c;
const TOKEN_COUNTER_BITS: u32 = 40;

/// The group whose log has issued this token.
pub fn group_of_token(token: Token) -> GroupId {
    GroupId((token.0 >> TOKEN_COUNTER_BITS) as u16)
}

/// The operation that a token stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Op {
    /// The write with this number, or its flush.
    Write(u64),
    /// A step of writing a promise.
    Promise,
    /// A step of preallocating a segment.
    Preallocate,
    /// A step of filling the hole of a sparse segment.
    FillHole,
    /// A read or write at this offset of the file that is being recycled.
    Recycle(u64),
    /// Opening the next preallocated segment.
    OpenSpare,
    /// Writing the footer of this segment.
    Footer(u64),
    /// Opening this segment for reads.
    OpenFile(u64),
    /// Reading the footer of this segment.
    LoadFooter(u64),
    /// A step of the page load with this index.
    LoadPage(usize),
    /// A step of writing or removing a summary file.
    Summary,
    /// Reading the entry that this read asks for.
    ReadEntry(ReadHandle),
    /// Reading the piece with this index for a read.
    ReadPiece(ReadHandle, u8),
    /// Reading this chunk ahead.
    ReadChunk(u64),
    /// A step of writing a checkpoint.
    Checkpoint,
    /// A step of the scrub.
    Scrub,
    /// A step of verifying a copy of the promise, or a checkpoint.
    ScrubCopy,
    /// A step of writing the corruption flag.
    CorruptionFlag,
    /// A step of reserving space for checkpoints.
    Reserve,
    /// A step of removing segments.
    Reclaim,
}

/// The possibly unallocated tail of the last segment (`space/sparse.rs`).
#[derive(Clone, Copy, Debug)]
pub(super) struct Hole {
    pub segment: u64,
    pub from: u64,
}

/// The state that [`super::Log`] owns and lends to each of its parts.
pub(super) struct Shared {
    pub folder: String,
    pub options: LogOptions,
    pub index: Index,
    pub cache_limit: CacheLimit,
    /// Every entry up to this sequence is durable and acknowledged.
    pub durable: u64,
    pub hole: Option<Hole>,
    token_base: u64,
    next_token: u64,
    in_flight: IdMap<u64, Op>,
    /// The start of the current period in which operations are in flight and none has completed.
    silent_since: Option<Instant>,
}

impl Shared {
    /// Creates the shared state. `durable` is the sequence of the last entry found at startup.
    pub(super) fn new(folder: &str, options: LogOptions, index: Index, durable: u64) -> Shared {
        let token_base = TOKEN_TAG << 56 | u64::from(options.group.0) << TOKEN_COUNTER_BITS;
        let (next_token, in_flight) = (0, IdMap::default());
        let (folder, silent_since) = (folder.to_owned(), None);
        let cache_limit = CacheLimit::default_for(&options.reads);
        Shared {
            folder,
            options,
            index,
            cache_limit,
            durable,
            hole: None,
            token_base,
            next_token,
            in_flight,
            silent_since,
        }
    }

    /// The path of a file in the log's folder, relative to the data directory.
    pub(super) fn path(&self, name: &str) -> String {
        join(&self.folder, name)
    }

    pub(super) fn segment_path(&self, number: u64) -> String {
        join(&self.folder, &segment_name(number))
    }

    /// The location that every header in this segment must contain.
    pub(super) fn location(&self, segment: u64) -> BlockLocation {
        let generation = self.index.segment(segment).map_or(0, |segment| segment.generation);
        self.options.location(segment, generation)
    }

    /// The offset up to which this segment may be written.
    #[inline]
    pub(super) fn writable_end(&self, segment: u64) -> u64 {
        self.hole.filter(|hole| hole.segment == segment).map_or(u64::MAX, |hole| hole.from)
    }

    /// A buffer from the pool.
    pub(super) fn buffer(&self, bytes: usize) -> BlockBuf {
        self.options.pool.take(bytes)
    }

    /// A token for an operation that is about to start.
    pub(super) fn start(&mut self, op: Op) -> Token {
        let token = self.token_base | self.next_token;
        self.next_token = (self.next_token + 1) & ((1 << TOKEN_COUNTER_BITS) - 1);
        assert!(self.in_flight.insert(token, op).is_none(), "a token is in flight at most once");
        Token(token)
    }

    /// Releases the token of a completed operation, and returns that operation.
    ///
    /// # Panics
    /// When the token is not in flight.
    pub(super) fn finish(&mut self, token: Token) -> Op {
        self.silent_since = None;
        self.in_flight.remove(&token.0).expect("only tokens in flight complete")
    }

    /// Called after a turn has submitted its I/O. Starts timing the disk's silence.
    pub(super) fn note_submitted(&mut self, now: Instant) {
        if !self.in_flight.is_empty() {
            self.silent_since.get_or_insert(now);
        }
    }

    pub(super) fn in_flight_count(&self) -> usize {
        self.in_flight.len()
    }

    pub(super) fn silent_since(&self) -> Option<Instant> {
        self.silent_since
    }

    /// Whether this log has issued the token.
    pub(super) fn owns(&self, token: Token) -> bool {
        token.0 >> TOKEN_COUNTER_BITS == self.token_base >> TOKEN_COUNTER_BITS
    }
}

/// How the log's writes are made durable: the mode of the write, and whether a flush must follow.
pub(super) fn write_mode(log_sync: LogSync) -> (Sync, bool) {
    match log_sync {
        LogSync::Dsync => (Sync::Durable, false),
        LogSync::WriteThenFsync => (Sync::Cached, true),
    }
}
