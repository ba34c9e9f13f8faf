//! The arguments and results of the leader's background jobs.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use loggos_base::{ClusterId, FenceToken, LogConfig, LogId, Position};

use super::{HeadInfo, ObjectId, RecordBlock, TierError, TierView};

/// Who uses the store, according to the store.
#[derive(Clone, Debug, Default)]
pub struct StoreState {
    /// Set if the object `owner` does not name this cluster.
    pub not_owned: Option<TierError>,
    /// The object `owner` certainly names another cluster.
    pub has_other_owner: bool,
    pub head: Option<HeadInfo>,
    /// The store lacks a head that the group has seen in it, so it is an older copy of the tier.
    pub is_behind: bool,
    /// The cluster that wrote the head.
    pub head_cluster: Option<ClusterId>,
    /// The highest version of any object, or 0 if the objects were not listed.
    pub newest_version: u64,
    /// A cluster has found a fork, so nobody may delete.
    pub is_fork_marked: bool,
    /// The head only repeats its predecessor, because a new description did not fit.
    pub is_full: bool,
}

/// Writes the objects of the next version of the manifest, and then a head that names it.
#[derive(Clone, Debug)]
pub struct Upload {
    pub view: Arc<TierView>,
    pub nonce: u64,
    pub change: ManifestChange,
    /// `None` below feature level 7.
    pub head: Option<NewHead>,
}

#[derive(Clone, Debug)]
pub enum ManifestChange {
    /// Only the head advances.
    None,
    Add(UploadRound),
    /// Replaces all indexes with ones that are built from the footers of the record objects.
    Rebuild {
        /// Otherwise it fails if an object is missing. The object may be away only for a while.
        accepts_gaps: bool,
    },
}

#[derive(Clone, Debug)]
pub struct NewHead {
    /// The worker sets the number.
    pub info: HeadInfo,
    pub group_count: u16,
    /// All logs of the group, sorted by number.
    pub logs: Vec<StoredLog>,
    /// With `None`, the head keeps the copies of its predecessor.
    pub copies: Option<Vec<CopiedLog>>,
}

/// A log, as the store describes it for a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredLog {
    /// Its number within the group.
    pub log: LogId,
    pub config: LogConfig,
    pub fence: FenceToken,
    pub first: Position,
    /// The store has the records from `first` up to this position.
    pub tiered_end: Position,
    /// The log's tail when it was described.
    pub tail: Position,
}

/// The local records of one of the gateways' catalogs, as of one slot.
#[derive(Clone, Debug)]
pub struct CopiedLog {
    pub log: LogId,
    /// From the log's first position to its tail.
    pub positions: Range<Position>,
    /// Consecutive blocks that end at the tail. Any earlier records are tiered.
    pub blocks: Vec<RecordBlock>,
}

/// The result of comparing the store with the manifest.
#[derive(Clone, Debug, Default)]
pub struct Inventory {
    /// The group has created these objects, and no present or future state refers to them.
    pub garbage: Vec<ObjectId>,
    /// No state refers to these either, but nothing proves that the group has created them.
    pub unknown: Vec<ObjectId>,
    /// Committing this root in place of the view's would turn more objects into garbage.
    pub root: Option<Bytes>,
    /// Names retained records that the store has lost.
    pub loss: Option<String>,
    /// Somebody else has uploaded versions that are later than the view's.
    pub is_overtaken: bool,
    /// A reboot would lose the store.
    pub is_in_memory: bool,
}

/// The records that a leader has collected at one time. An upload has one or more rounds.
#[derive(Clone, Debug, Default)]
pub struct UploadRound {
    /// Sorted by log and position.
    pub blocks: Vec<RecordBlock>,
    /// The objects with records are sent at even intervals within this time.
    pub spread: Duration,
    /// The upload waits for another round, which `TierTask::AddRound` must deliver.
    pub is_continued: bool,
}
