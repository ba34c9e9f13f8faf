//! The report of an inspection: plain data, used for both text and JSON output.
//!
//! Scripts rely on the field names in `loggos inspect --json`. Where a field here has another name,
//! it is renamed for the output.

use std::fmt;

use loggos_base::{Ballot, GroupId, Slot};
use serde::Serialize;

use crate::error::Damage;
use crate::identity::inventory::{ReplicaStage, StoredReplica};
use crate::identity::{Identity, Member};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct BallotReport {
    /// The round; 0 without a ballot.
    pub round: u64,
    pub node: u16,
}

impl From<Ballot> for BallotReport {
    fn from(ballot: Ballot) -> BallotReport {
        BallotReport { round: ballot.round, node: ballot.node.0 }
    }
}

/// The owner of the directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct IdentityReport {
    /// The human-readable name of the cluster.
    pub cluster: String,
    /// The cluster's id; empty when the directory is blank.
    pub cluster_id: String,
    /// A random id unique to this directory. Every header contains a digest of it.
    pub incarnation: String,
    /// The id of the node that owns the directory.
    pub node: u16,
    /// All members as `id=address`.
    pub members: Vec<String>,
    pub group_count: u16,
    pub segment_bytes: u64,
    /// The directory's inventory, if placement is on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<Vec<ReplicaReport>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct ReplicaReport {
    pub group: u16,
    /// The replica's id within its group, which its ballots carry.
    pub replica: u16,
    pub stage: ReplicaStage,
}

impl From<&Identity> for IdentityReport {
    fn from(identity: &Identity) -> IdentityReport {
        let member = |m: &Member| format!("{}={}", m.node, m.address);
        let replica = |of: &StoredReplica| ReplicaReport {
            group: of.group.0,
            replica: of.id.0,
            stage: of.stage,
        };
        IdentityReport {
            cluster: identity.cluster.clone(),
            cluster_id: identity
                .founding
                .as_ref()
                .map_or_else(String::new, |f| f.cluster.to_string()),
            incarnation: identity.incarnation.to_string(),
            node: identity.node.0,
            members: identity.members.iter().map(member).collect(),
            group_count: identity.group_count,
            segment_bytes: identity.segment_bytes,
            replicas: identity.replicas.as_ref().map(|all| all.iter().map(replica).collect()),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PromiseCopyReport {
    /// The sequence number of this promise record; null when the copy is damaged.
    pub sequence: Option<u64>,
    /// The promised ballot; null when the copy is damaged.
    pub ballot: Option<BallotReport>,
    /// What is wrong with it; null when nothing is.
    pub why: Option<String>,
}

/// Whether a segment has an index footer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum FooterReport {
    /// There is none (yet).
    #[default]
    None,
    /// The footer agrees with the entries.
    Valid,
    /// The footer is damaged, incomplete or lists other entries. The next startup rebuilds it.
    Damaged,
}

/// The records that a segment holds of one log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct LogReport {
    /// The log's number within its group.
    pub log: u32,
    /// The lowest position in the segment.
    pub first: u64,
    /// One past the highest position in the segment.
    pub end: u64,
    /// The number of records. Less than `end - first` if some are in other segments.
    pub records: u64,
}

/// One segment file and its entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct SegmentReport {
    /// Its number, from 1.
    pub segment: u64,
    /// The file, relative to the data directory.
    pub file: String,
    /// The generation in the segment's header; null before the first entry.
    pub generation: Option<u32>,
    /// Verified entries, sync entries included.
    pub entries: u64,
    #[serde(rename = "marks")]
    pub sync_entries: u64,
    /// The lowest slot; null without entries.
    pub slot_first: Option<u64>,
    /// The highest slot; null without entries.
    pub slot_last: Option<u64>,
    /// The lowest ballot; null without entries.
    pub ballot_lowest: Option<BallotReport>,
    /// The highest ballot; null without entries.
    pub ballot_highest: Option<BallotReport>,
    /// Bytes of the verified entries in whole blocks.
    pub entry_bytes: u64,
    /// Bytes of their values.
    pub value_bytes: u64,
    pub footer: FooterReport,
    /// The records of each log, from a valid index footer; empty without one.
    pub logs: Vec<LogReport>,
    /// Rejected commands that had records, from a valid index footer.
    pub refused: u64,
}

impl SegmentReport {
    pub(super) fn add(&mut self, slot: Option<Slot>, ballot: Ballot, bytes: u64, value: u64) {
        self.entries += 1;
        self.entry_bytes += bytes;
        self.value_bytes += value;
        let Some(slot) = slot else {
            self.sync_entries += 1;
            return;
        };
        let first = self.slot_first.unwrap_or(slot.0);
        self.slot_first = Some(first.min(slot.0));
        self.slot_last = self.slot_last.max(Some(slot.0));
        let key = |b: &BallotReport| (b.round, b.node);
        let ballot = BallotReport::from(ballot);
        if self.ballot_lowest.is_none_or(|lowest| key(&ballot) < key(&lowest)) {
            self.ballot_lowest = Some(ballot);
        }
        if self.ballot_highest.is_none_or(|highest| key(&ballot) > key(&highest)) {
            self.ballot_highest = Some(ballot);
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct CheckpointReport {
    /// The file, relative to the data directory.
    pub file: String,
    /// The last slot that is applied in the state; null when the header is damaged.
    pub slot: Option<u64>,
    /// The last entry that was durable before the checkpoint began; null when the header is
    /// damaged.
    pub sequence: Option<u64>,
    /// Its number, which is higher in newer ones; null when the header is damaged.
    pub number: Option<u64>,
    /// The size of the state in it; null when the header is damaged.
    pub state_bytes: Option<u64>,
    /// Why startup cannot use this checkpoint; null if it is usable.
    pub why: Option<String>,
}

/// The record of what was truncated at the log's end.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct TruncationReport {
    /// Whether the node keeps its vote: only a torn tail was truncated.
    pub votes: bool,
    /// What was truncated, and where.
    pub what: String,
}

/// The log of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct GroupReport {
    /// A truncation by an earlier startup that has not been repaired yet.
    #[serde(rename = "cut")]
    pub truncation: Option<TruncationReport>,
    pub group: u16,
    /// Its folder, relative to the data directory.
    pub folder: String,
    /// The highest ballot in the promise file or on any entry: the node accepts nothing below.
    pub promised: BallotReport,
    /// Both copies of the promise.
    #[serde(rename = "vote")]
    pub promise: Vec<PromiseCopyReport>,
    /// Every slot up to here is known to be chosen.
    pub chosen: u64,
    /// The highest slot accepted; 0 = none.
    pub accepted: u64,
    /// The slots up to here are no longer needed and may have been removed; 0 if none was.
    pub trimmed: u64,
    /// Verified entries, sync entries and repeated slots included.
    pub entries: u64,
    /// How many of the entries are sync entries.
    #[serde(rename = "marks")]
    pub sync_entries: u64,
    /// Entries whose slot was accepted again later, or that repeat a chosen slot.
    pub superseded: u64,
    /// Entries that are missing from the chain because of damage.
    pub entries_lost: u64,
    /// Bytes of the verified entries in whole blocks.
    pub entry_bytes: u64,
    /// Bytes of their values.
    pub value_bytes: u64,
    /// Bytes of all segment files.
    pub file_bytes: u64,
    /// Bytes of a torn tail: never acknowledged, and truncated by the next startup.
    pub torn_bytes: u64,
    /// The checkpoints, by name. A damaged one only costs time.
    pub checkpoints: Vec<CheckpointReport>,
    /// The segments, by number.
    pub segments: Vec<SegmentReport>,
}

impl GroupReport {
    pub(super) fn new(group: GroupId, folder: &str) -> GroupReport {
        GroupReport { group: group.0, folder: folder.to_owned(), ..GroupReport::default() }
    }
}

/// A failed read. The data may be intact or damaged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NotRead {
    /// The operation that failed, with its file.
    pub what: String,
    pub why: String,
}

impl fmt::Display for NotRead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.what, self.why)
    }
}

/// The report on a whole data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct InspectReport {
    /// The owner; null when the identity cannot be read.
    pub identity: Option<IdentityReport>,
    /// The groups of the directory, by number.
    pub groups: Vec<GroupReport>,
    /// Durable data that is damaged or missing: the node refuses to start.
    pub damage: Vec<Damage>,
    /// Reads that failed (too many open files, no permission, an I/O error): the rest of that group
    /// was not inspected, and may be intact or damaged.
    pub not_read: Vec<NotRead>,
    /// Defects that a crash can leave and that the next startup repairs: a torn tail, one damaged
    /// copy of the promise, an incomplete footer.
    pub mended_at_start: Vec<Damage>,
}

impl InspectReport {
    /// Whether everything was read, and nothing is damaged.
    pub fn is_sound(&self) -> bool {
        self.damage.is_empty() && self.not_read.is_empty()
    }
}
