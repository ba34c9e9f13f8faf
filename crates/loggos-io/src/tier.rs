//! The interface between a group's thread and the worker that talks to the object store.
//!
//! Like disk operations, jobs are submitted with an id and complete in a later turn. A job carries
//! everything that it needs from the replicated state, so the worker never looks at a replica.
//! `loggos-tier` has the worker.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use loggos_base::{ClusterId, GroupId, LogId, Position};
use loggos_protocol::tier::{TierCounters, Verified};

/// Runs jobs outside the group's thread. Every job completes exactly once, in any order, and its
/// completion ends the thread's sleep.
pub trait TierPort {
    fn submit(&mut self, job: TierJob);

    /// The next job that has completed.
    fn poll(&mut self) -> Option<(JobId, TierResult)>;

    fn counters(&self) -> TierCounters;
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
    /// Marks the store as the cluster's.
    Claim {
        takes_over: bool,
    },
    /// Checks that the store has the cluster's mark.
    Check,
    /// Stores `blocks`, which are sorted by log and position. Ends in [`TierOutput::Uploaded`].
    Upload {
        view: Arc<TierView>,
        nonce: u64,
        blocks: Vec<RecordBlock>,
        /// The objects with records are sent at even intervals within this time.
        spread: Duration,
    },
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
    /// Deletes nothing itself. Ends in [`TierOutput::Garbage`].
    FindGarbage(Arc<TierView>),
    Delete(Vec<ObjectId>),
}

impl TierTask {
    /// Whether it is the leader's background work, for which no client waits.
    pub fn is_upkeep(&self) -> bool {
        matches!(self, TierTask::Upload { .. } | TierTask::FindGarbage(_) | TierTask::Delete(_))
    }
}

pub type TierResult = Result<TierOutput, TierError>;

#[derive(Clone, Debug)]
pub enum TierOutput {
    Done,
    /// The next root of the manifest. Everything that it adds has been read back.
    Uploaded(Bytes),
    /// Consecutive blocks, of which the first holds the start of the range.
    Records(Vec<Arc<RecordBlock>>),
    Verified(Verified),
    Garbage {
        /// No present or future state refers to these.
        objects: Vec<ObjectId>,
        /// Committing this root on top of the view's version would turn more objects into garbage.
        root: Option<Bytes>,
    },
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
}

impl TierView {
    /// Whether any tiered record of `log` below `end` is retained.
    pub fn retains(&self, log: LogId, end: Position) -> bool {
        let found = self.firsts.binary_search_by_key(&log, |(log, _)| *log);
        found.is_ok_and(|at| self.firsts[at].1 < end)
    }
}

/// Identifies an object within a group. No id is used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectId {
    /// The only version of the manifest that can introduce this object.
    pub version: u64,
    /// Random, and different for each attempt to upload that version.
    pub nonce: u64,
    /// 0 for the upload's part of the manifest, and from 1 for its records.
    pub part: u32,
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
    /// Their sizes add up to that of `data`.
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

/// Why a job has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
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
    /// The store is not marked as this cluster's.
    NotOwned,
}

impl fmt::Display for TierError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.text)
    }
}

impl std::error::Error for TierError {}
