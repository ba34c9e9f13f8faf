//! The interface between a group's thread and the worker that talks to the object store.
//!
//! Like disk operations, jobs are submitted with an id and complete in a later turn. A job carries
//! everything that it needs from the replicated state, so the worker never looks at a replica.
//! `loggos-tier` has the worker.

mod lineage;
mod upkeep;

use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use loggos_base::{ClusterId, GroupId, LogId, Position};
use loggos_protocol::tier::{TierCounters, Verified};

pub use lineage::{HeadInfo, Lineage, Origin, WriterId};
pub use upkeep::{
    CommitNotes, CopiedLog, CopyCheck, Inventory, ManifestChange, NewHead, SparseObject,
    StoreState, StoredLog, Upload, UploadReport, UploadRound,
};

/// Runs jobs outside the group's thread. Every job completes exactly once, in any order, and its
/// completion wakes the group's thread.
pub trait TierPort {
    fn submit(&mut self, job: TierJob);

    /// The next job that has completed.
    fn poll(&mut self) -> Option<(JobId, TierResult)>;

    fn counters(&self) -> TierCounters;

    /// Resizes the workers' caches from their next job on, if the port supports that.
    fn set_cache_bytes(&mut self, _bytes: usize) {}
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobId(pub u64);

#[derive(Clone, Debug)]
pub struct TierJob {
    pub id: JobId,
    pub url: String,
    /// Nothing is written or deleted unless the store is marked as this cluster's.
    pub cluster: ClusterId,
    pub group: GroupId,
    pub task: TierTask,
}

#[derive(Clone, Debug)]
pub enum TierTask {
    /// Marks the store as owned by this cluster, unless it already has an owner.
    Claim,
    /// Checks that the store is marked as owned by this cluster.
    Check,
    /// Reads from the start of `range`. Ends in [`TierOutput::Records`].
    Read {
        range: TieredRange,
        records_max: u32,
        bytes_max: usize,
    },
    /// Checks the start of `range`. Ends in [`TierOutput::Verified`].
    Verify {
        range: TieredRange,
        clears_cache: bool,
    },
    /// Reads the store's owner and latest head, ignoring heads below `head_number`. Ends in
    /// [`TierOutput::Inspected`].
    Inspect {
        head_number: u64,
        lists_objects: bool,
    },
    /// Writes objects and a head. Ends in [`TierOutput::Uploaded`].
    Upload(Box<Upload>),
    /// Adds a round to the upload in progress. Completes once the previous round is stored, or the
    /// upload has failed.
    AddRound(UploadRound),
    /// Marks the store as forked, which stops every cluster from deleting objects in it. Does
    /// nothing to a store that holds an unrelated tier.
    MarkFork(Arc<TierView>),
    /// Replaces the store's owner and clears the mark of a fork. Ends in [`TierOutput::TakenOver`].
    Takeover {
        view: Arc<TierView>,
        is_dry_run: bool,
    },
    /// Finds unreferenced objects without deleting them. Ends in [`TierOutput::Inventory`].
    FindGarbage {
        view: Arc<TierView>,
        writer: WriterId,
        /// Whether to read the whole manifest again, which finds any damage in it.
        clears_cache: bool,
    },
    Delete(Vec<ObjectId>, WriterId),
    /// Verifies that the job's store is a copy of the tier. Ends in [`TierOutput::CopyChecked`].
    CheckCopy(Box<CopyCheck>),
    /// Checks that the job's store is durable and holds this number, which it may write first.
    Probe {
        id: u64,
        writes: bool,
    },
}

impl TierTask {
    /// Whether this task is the leader's background work, for which no client waits.
    pub fn is_upkeep(&self) -> bool {
        use TierTask::{Check, Claim, Read, Verify};
        !matches!(self, Claim | Check | Read { .. } | Verify { .. })
    }
}

pub type TierResult = Result<TierOutput, TierError>;

#[derive(Clone, Debug)]
pub enum TierOutput {
    Done,
    /// The new root of the manifest. Every object that it adds has been verified by reading it
    /// back.
    Uploaded(Bytes, StoreState, UploadReport),
    Inspected(StoreState),
    /// The versions in the store that are newer than the view's manifest.
    TakenOver(RangeInclusive<u64>),
    /// Consecutive blocks, of which the first holds the start of the range.
    Records(Vec<Arc<RecordBlock>>),
    Verified(Verified),
    Inventory(Inventory),
    /// The objects that have been found intact in the copy, and its highest head.
    CopyChecked(BTreeSet<ObjectId>, Option<HeadInfo>),
}

/// The tiered records of a log, from some position to the first local one. Never empty.
#[derive(Clone, Debug)]
pub struct TieredRange {
    pub root: Bytes,
    pub log: LogId,
    pub positions: Range<Position>,
}

/// A version of the manifest, and which of its records are still retained.
#[derive(Clone, Debug, Default)]
pub struct TierView {
    pub version: u64,
    pub root: Bytes,
    /// The first retained position of each log that has tiered records, sorted by log. They may
    /// come from a later state than the root.
    pub firsts: Vec<(LogId, Position)>,
    /// The first local position of each log in `firsts`. Only a rebuild needs them.
    pub ends: Vec<Position>,
    pub lineage: Lineage,
}

impl TierView {
    /// Whether any tiered record of `log` below `end` is retained.
    pub fn retains(&self, log: LogId, end: Position) -> bool {
        self.first(log).is_some_and(|first| first < end)
    }

    /// The first retained position of `log`, if the log has tiered records.
    pub fn first(&self, log: LogId) -> Option<Position> {
        let found = self.firsts.binary_search_by_key(&log, |(log, _)| *log);
        found.ok().map(|at| self.firsts[at].1)
    }
}

/// Identifies an object within a group. No id is used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectId {
    /// The only version of the manifest that can introduce this object.
    pub version: u64,
    /// Differs for each attempt to upload that version, and begins with a [`WriterId`].
    pub nonce: u64,
    /// The object's number within its upload: 0 for the manifest index, and 1 onwards for record
    /// objects.
    pub part: u32,
    /// For a rewritten object: the version, nonce and part with which its records were first
    /// uploaded. It holds a subset of that object's records.
    pub rewrite_of: Option<(u64, u64, u32)>,
}

impl ObjectId {
    /// The id of an object that is not a rewrite.
    pub const fn new(version: u64, nonce: u64, part: u32) -> ObjectId {
        ObjectId { version, nonce, part, rewrite_of: None }
    }

    /// The object in which these records were first uploaded. In the order of their originals, the
    /// objects of a manifest hold increasing positions of each log.
    pub fn original(self) -> ObjectId {
        self.rewrite_of.map_or(self, |(version, nonce, part)| ObjectId::new(version, nonce, part))
    }

    /// This id, marked as a rewrite of `source`.
    pub fn replacing(self, source: ObjectId) -> ObjectId {
        let ObjectId { version, nonce, part, .. } = source.original();
        ObjectId { rewrite_of: Some((version, nonce, part)), ..self }
    }

    /// This id as the object's own bytes have it. Only its name and the manifest mark a rewrite.
    pub fn unmarked(self) -> ObjectId {
        ObjectId { rewrite_of: None, ..self }
    }

    /// Parses an id from the start of an object's file name.
    pub fn parse(name: &str) -> Option<ObjectId> {
        let parse = |text: &str| {
            let mut fields = text.split(['-', '.']);
            let (version, nonce) = (fields.next()?.parse().ok()?, fields.next()?);
            Some(ObjectId::new(
                version,
                u64::from_str_radix(nonce, 16).ok()?,
                fields.next()?.parse().ok()?,
            ))
        };
        match name.split_once("-of-") {
            Some((own, original)) => Some(parse(own)?.replacing(parse(original)?)),
            None => parse(name),
        }
    }

    /// The object's file name, with this extension.
    pub fn name_with(self, extension: &str) -> String {
        let stem = |id: ObjectId| format!("{:012}-{:016x}-{}", id.version, id.nonce, id.part);
        match self.rewrite_of {
            Some(_) => format!("{}-of-{}.{extension}", stem(self), stem(self.original())),
            None => format!("{}.{extension}", stem(self)),
        }
    }

    /// The file name of an index or record object.
    pub fn file_name(self) -> String {
        self.name_with(if self.part == 0 { "index" } else { "records" })
    }
}

/// Records that arrived together: either uncompressed ones, or one compressed block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Arrival {
    pub records: u32,
    pub bytes: u32,
    pub timestamp_ms: u64,
}

/// Consecutive records of one log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordBlock {
    pub log: LogId,
    pub first: Position,
    /// The groups of records in `data`, in order. Their sizes add up to its length.
    pub arrivals: Vec<Arrival>,
    pub data: Bytes,
}

impl RecordBlock {
    /// The position after the last record.
    pub fn end(&self) -> Position {
        self.first.plus(self.arrivals.iter().map(|arrival| u64::from(arrival.records)).sum())
    }

    /// Each arrival with its first position and its bytes.
    pub fn iter(&self) -> impl Iterator<Item = (Position, Arrival, &[u8])> {
        let (mut next, mut rest) = (self.first, &self.data[..]);
        self.arrivals.iter().map_while(move |arrival| {
            let first = next;
            next = next.plus(arrival.records.into());
            Some((first, *arrival, rest.split_off(..arrival.bytes as usize)?))
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct TierError {
    pub kind: TierErrorKind,
    /// Names the object and the cause.
    pub text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TierErrorKind {
    /// The store is slow or down, or denies access.
    Unavailable,
    Missing,
    Damaged,
    /// The store belongs to another cluster, or to another history of this one.
    NotOwned,
    /// The store is out of space, so retrying from another member would not help.
    Full,
}
