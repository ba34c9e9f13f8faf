//! The arguments and results of the leader's background jobs.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use loggos_base::{ClusterId, FenceToken, LogConfig, LogId, Position, Slot};
use loggos_protocol::compaction::CompactionSettings;
use loggos_protocol::cut::Written;

use super::{HeadInfo, ObjectId, RecordBlock, TierError, TierView, WriterId};

/// The ownership and progress information read from the store.
#[derive(Clone, Debug, Default)]
pub struct StoreState {
    /// Set if the object `owner` does not name this cluster.
    pub not_owned: Option<TierError>,
    /// Whether the `owner` object was read and names another cluster.
    pub has_other_owner: bool,
    pub head: Option<HeadInfo>,
    /// The store lacks a head that the group has seen in it, so it is an older copy of the tier.
    pub is_behind: bool,
    pub head_cluster: Option<ClusterId>,
    /// The highest version of any object, or 0 if the objects were not listed.
    pub newest_version: u64,
    /// A cluster has found a fork, so nobody may delete.
    pub is_fork_marked: bool,
    /// The store was too full for a new description of the logs, so the head repeats the previous
    /// one.
    pub is_full: bool,
}

/// Writes the objects of the next version of the manifest, and then a head that names it.
#[derive(Clone, Debug)]
pub struct Upload {
    pub view: Arc<TierView>,
    pub nonce: u64,
    pub change: ManifestChange,
    /// The head to write. `None` below feature level 7.
    pub head: Option<NewHead>,
}

/// The details of a successful upload.
#[derive(Clone, Debug, Default)]
pub struct UploadReport {
    /// The size of the new indexes and record objects.
    pub added_bytes: u64,
    /// Why a rewrite has left out one of its objects, if it has.
    pub skipped: Option<TierError>,
}

#[derive(Clone, Debug)]
pub enum ManifestChange {
    /// The manifest is unchanged, and only a new head is written.
    None,
    Add(UploadRound),
    /// Replaces each of these objects with one that holds only its retained records. Ignores those
    /// that the manifest no longer needs.
    Rewrite(BTreeSet<ObjectId>),
    /// Replaces all indexes with ones that are built from the footers of the record objects.
    Rebuild {
        /// Whether to continue if a record object is missing. If not, the rebuild fails, since the
        /// object may be absent only temporarily.
        accepts_gaps: bool,
    },
}

#[derive(Clone, Debug)]
pub struct NewHead {
    /// The head's metadata. The worker fills in `info.number`.
    pub info: HeadInfo,
    /// One more than the highest number of a group with logs.
    pub group_count: u16,
    /// A bit for each lower group that holds no logs, such as the control group.
    pub skipped_groups: u64,
    /// All logs of the group, sorted by number.
    pub logs: Vec<StoredLog>,
    /// Copies of the gateways' catalog logs. With `None`, the head keeps those of its predecessor.
    pub copies: Option<Vec<CopiedLog>>,
    /// `None` if the group is the only one, has no keys and has never used transactions.
    pub commits: Option<CommitNotes>,
}

/// What a restore needs to tell which of a group's tiered records belong to which transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommitNotes {
    /// The tier's version in the head that these notes go with.
    pub version: u64,
    /// Whether the group has ever taken part in a transaction.
    pub has_transactions: bool,
    /// Whether the group has keys, which a tier does not store.
    pub has_keys: bool,
    /// `committed` has every commit after this slot and time.
    pub after: (Slot, u64),
    /// The slot and time at which the notes were taken.
    pub through: (Slot, u64),
    /// No record that is only on the disks is older than this. Internal logs do not count.
    pub untiered_since_ms: u64,
    /// The logs have their numbers within the group.
    pub committed: Vec<Written>,
    pub undecided: Vec<Written>,
}

/// A log, as the store describes it for a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredLog {
    /// The log's number within the group.
    pub log: LogId,
    pub config: LogConfig,
    pub compaction: Option<CompactionSettings>,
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
    /// The log's retained positions, from the first to the tail.
    pub positions: Range<Position>,
    /// Consecutive blocks that end at the tail. Any earlier records are tiered.
    pub blocks: Vec<RecordBlock>,
}

/// The result of comparing the store with the manifest.
#[derive(Clone, Debug, Default)]
pub struct Inventory {
    /// Objects that this group created, and that no current or future state refers to.
    pub garbage: Vec<ObjectId>,
    /// Unreferenced objects that cannot be proved to be this group's.
    pub unknown: Vec<ObjectId>,
    /// A new manifest root that would turn more objects into garbage once it is committed.
    pub root: Option<Bytes>,
    /// A description of retained records that are missing from the store, if any.
    pub loss: Option<String>,
    /// A description of a needed object that is truncated. Unlike a loss, it stops no rewrites.
    pub truncation: Option<String>,
    /// Another writer has uploaded versions that are later than the view's.
    pub is_overtaken: bool,
    /// The store is backed by memory, so a reboot would lose it.
    pub is_in_memory: bool,
    /// The number of the group's indexes and record objects, used or not.
    pub object_count: usize,
    /// The size of those objects and of the heads.
    pub stored_bytes: u64,
    /// The size of the deleted records in objects that are still in use.
    pub dead_bytes: u64,
    /// The size of the rest of those objects.
    pub live_bytes: u64,
    /// The objects that keep deleted records in the store, with the largest dead share first.
    pub sparse: Vec<SparseObject>,
}

/// An object that is in use, and that must be rewritten before some deleted records can go.
#[derive(Clone, Copy, Debug)]
pub struct SparseObject {
    pub object: ObjectId,
    pub live_bytes: u64,
    pub dead_bytes: u64,
}

/// The records that a leader has collected at one time. An upload has one or more rounds.
#[derive(Clone, Debug, Default)]
pub struct UploadRound {
    /// The blocks, in classes that never share an object. Each log is in one class, and each class
    /// is sorted by log and position.
    pub classes: Vec<Vec<RecordBlock>>,
    /// The period over which the uploads of the record objects are evenly spaced.
    pub spread: Duration,
    /// The upload waits for another round, which `TierTask::AddRound` must deliver.
    pub is_continued: bool,
}

/// One pass over a copy of the store, which must hold every object that `view` needs.
#[derive(Clone, Debug)]
pub struct CopyCheck {
    pub view: Arc<TierView>,
    pub writer: WriterId,
    /// The store from which to add the objects that are newer than the copy. `None` if the cluster
    /// may not write.
    pub source_url: Option<String>,
    /// Whether the group switches to the copy after this pass.
    pub is_last: bool,
    /// The objects that earlier passes have found intact.
    pub checked: BTreeSet<ObjectId>,
    /// The pass may take hours, so it stops once the owner of this reference is dropped.
    pub demand: Weak<()>,
}
