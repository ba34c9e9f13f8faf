//! The points of a backup set, and their storage layout.
//!
//! ```text
//! point-000001   a line with the checksum of the rest, then the point as JSON
//! latest         the same form: the number of the last point, so that its loss is noticed
//! records-…      runs of records (`runs.rs`), of one group, in the order of their timestamps
//! tiered-…       a copy of an object in the cluster's tier (`tiered.rs`)
//! keys-…         keys of one key space (`keys.rs`), in their order
//! commits-…      the records of the transactions since the previous point (`transactions.rs`)
//! ```
//!
//! A point is written after its objects and never replaced. A backup that is interrupted, or loses
//! a race with another backup, leaves only objects that no point refers to.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use loggos_base::{Checksum, LogId};
use loggos_client::LogStatus;
use loggos_protocol::cut::Deletions;
use loggos_protocol::internal_logs::RESTORE_MARKER;
use loggos_protocol::tier::LocalRetention;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::compacted::Compacted;
use super::error::BackupError;
use super::evidence::Evidence;
use super::keys::SavedSpace;
use super::object::Object;
use super::runs::is_misdated;
use super::store::{Existing, LATEST, Store};
use super::tiered::TieredObject;
use super::tokens::SavedToken;
use super::transactions::Transactions;

/// A point without key spaces. Every version reads it.
pub(crate) const FORMAT_OF_LOGS: u32 = 1;
/// A point with key spaces. Versions that would restore only its logs refuse it.
pub(crate) const FORMAT_WITH_KEYS: u32 = 2;
/// A point with values that need feature level 4.
pub(crate) const FORMAT_WITH_LARGE_VALUES: u32 = 3;
/// A point with objects that were copied from a tier.
pub(crate) const FORMAT_WITH_TIERED: u32 = 4;
/// A point that may have Kafka batches or huge records.
pub(crate) const FORMAT_WITH_BATCHES: u32 = 5;
/// A point with compacted logs.
pub(crate) const FORMAT_WITH_GAPS: u32 = 6;
/// A point with aborted or undecided records, or with access tokens that have rules or verifiers.
pub(crate) const FORMAT_WITH_TRANSACTIONS_OR_RULES: u32 = 7;

/// The manifest of one backup: the cluster's state and the objects written.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Point {
    pub(crate) format: u32,
    /// The point's number in the set, starting at 1.
    pub number: usize,
    pub cluster_id: String,
    /// The start time by the backup host's clock. The point has every record that arrived earlier.
    pub began_ms: u64,
    /// The time of the cut, or else of the end of the copy. It never decreases from one point to
    /// the next. The point reflects no later append, trim or deletion.
    pub ended_ms: u64,
    /// The status of every log at the time of the backup.
    pub logs: Vec<LogStatus>,
    /// The position and timestamp of each log's last saved record below its stable position, by log
    /// id. Earlier versions did not write this.
    #[serde(default)]
    pub(crate) last_records: BTreeMap<u32, (u64, u64)>,
    /// Earlier versions did not write this, and did not act on it.
    pub(crate) evidence: Option<Evidence>,
    /// The local retention that each log's Kafka topic requests, by log id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) local_retentions: BTreeMap<u32, LocalRetention>,
    /// False in points of earlier versions, which saved Kafka's batches uncompressed.
    #[serde(default)]
    pub(crate) keeps_batches: bool,
    #[serde(default, skip_serializing_if = "Compacted::is_empty")]
    pub(crate) compacted: Compacted,
    #[serde(default, skip_serializing_if = "Transactions::is_empty")]
    pub(crate) transactions: Transactions,
    pub(crate) objects: Vec<Object>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) tiered: Vec<TieredObject>,
    #[serde(default)]
    pub key_spaces: Vec<SavedSpace>,
    #[serde(default)]
    pub(crate) access_tokens: Vec<SavedToken>,
    /// The state that was not saved. Absent in points from versions that backed up only logs.
    #[serde(default)]
    pub(crate) left_out: Option<LeftOut>,
    /// Whether the logs and keys are a consistent cut. Earlier versions took none.
    #[serde(default)]
    pub(crate) is_cut: bool,
    /// `None` unless the nodes have taken the cut. A single group needs no help with that.
    pub(crate) deletions: Option<Deletions>,
}

/// Cluster state that the point does not include.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct LeftOut {
    pub access_tokens: u32,
    pub audit_log: bool,
    /// The nodes could not list their key spaces, so only `default` was looked for.
    pub other_key_spaces: bool,
    /// The backup's access token could not see the logs of S2, or the internal ones of Kafka.
    #[serde(default)]
    pub gateway_logs: bool,
}

impl LeftOut {
    /// The state that a backup normally has, each with the remedy.
    pub(crate) fn shortcomings(&self) -> Vec<String> {
        let mut lacking = Vec::new();
        if self.gateway_logs {
            lacking.push(
                "any S2 streams or Kafka topic definitions and offsets, because the access token \
                 cannot see them: add 's2/*' and 'loggos/kafka/*'"
                    .to_owned(),
            );
        }
        if self.other_key_spaces {
            lacking.push(
                "any key space other than `default`, because the nodes are too old to list them: \
                 upgrade the nodes"
                    .to_owned(),
            );
        }
        if let count @ 1.. = self.access_tokens {
            lacking.push(format!(
                "the cluster's access tokens ({count}), because saving them needs the permission \
                 `admin` and nodes of this version"
            ));
        }
        lacking
    }
}

fn name_of(number: usize) -> String {
    format!("point-{number:06}")
}

impl Point {
    /// The time up to which the point has every write. Without a cut by the nodes, that is when the
    /// copy began.
    pub(crate) fn whole_ms(&self) -> u64 {
        if self.deletions.is_some() { self.ended_ms } else { self.began_ms }
    }

    pub fn record_objects(&self) -> impl Iterator<Item = &Object> {
        self.tiered.iter().map(|tiered| &tiered.object).chain(&self.objects)
    }

    /// The point's slot in each group that has logs.
    pub fn slots(&self) -> BTreeMap<u16, u64> {
        self.logs.iter().filter_map(|log| Some((LogId(log.log).group().0, log.slot?))).collect()
    }

    pub(crate) fn log_ids(&self) -> BTreeSet<u32> {
        self.logs.iter().map(|log| log.log).collect()
    }

    /// The position from which the next point continues one of this point's logs.
    pub(crate) fn stable_position(&self, log: &LogStatus) -> u64 {
        self.transactions.stable.get(&log.log).copied().unwrap_or(log.tail)
    }

    /// The logs, each with its [`Point::stable_position`] as its tail.
    pub(crate) fn stable_logs(&self) -> Vec<LogStatus> {
        let stable = |log: &LogStatus| LogStatus { tail: self.stable_position(log), ..log.clone() };
        self.logs.iter().map(stable).collect()
    }

    /// Extends `ended_ms` to cover a saved record's timestamp, unless that lies in the future.
    pub(crate) fn extend_to(&mut self, timestamp_ms: u64, now_ms: u64) {
        if !is_misdated(timestamp_ms, now_ms) {
            self.ended_ms = self.ended_ms.max(timestamp_ms);
        }
    }

    /// Says why the point may mix two histories, if it may.
    pub fn history_warning(&self) -> Option<String> {
        self.evidence.as_ref().filter(|evidence| !evidence.unconfirmed.is_empty())?;
        Some(format!(
            "point {} continues saved records that the cluster could not read for comparison: if \
             the disks were rolled back, it may mix two histories",
            self.number
        ))
    }

    /// Returns a message for each kind of cluster state that this point omits.
    pub fn omissions(&self) -> Vec<String> {
        let number = self.number;
        let Some(left_out) = self.left_out else {
            return vec![format!(
                "point {number} was written by an earlier version, and has no keys, leases, \
                 access tokens, audit log, sessions or members; locks outside the key space \
                 `default` will hand out fencing tokens from the beginning again (see \
                 --bump-revision)"
            )];
        };
        let mut lines = Vec::new();
        if self.logs.iter().any(|log| log.name == RESTORE_MARKER) {
            lines.push(format!(
                "point {number} was taken from a cluster that was only partly restored"
            ));
        }
        lines.extend(
            left_out.shortcomings().iter().map(|what| format!("point {number} lacks {what}")),
        );
        if self.transactions.are_used {
            lines.push(format!(
                "point {number} lacks the transactional ids, and the records of open transactions: \
                 restart their producers after a restore"
            ));
        }
        if left_out.audit_log {
            lines.push(format!("point {number} lacks the audit log: save it with `loggos audit`"));
        }
        lines.push(
            "backups do not include members, client sessions, the replies kept for repeated key \
             changes, or earlier versions of keys"
                .to_owned(),
        );
        lines
    }

    /// Whether the point has saved several groups or key spaces one after another.
    pub(crate) fn is_skewed(&self) -> bool {
        !self.is_cut && (self.slots().len() > 1 || !self.key_spaces.is_empty())
    }

    /// Writes the point to the set, and then updates `latest`.
    pub(crate) fn write(&self, store: &Store) -> Result<(), BackupError> {
        store.put(&name_of(self.number), encode(self), Existing::Keep)?;
        store.put(LATEST, encode(&self.number), Existing::Replace)
    }
}

/// Loads a set's points in order, up to `last` if given. The result is empty if there is no set.
pub fn load_points(store: &Store, last: Option<usize>) -> Result<Vec<Point>, BackupError> {
    let latest = if last.is_none() { read(store, LATEST)? } else { last };
    let mut points: Vec<Point> = Vec::new();
    for number in 1..=last.unwrap_or(usize::MAX) {
        let name = name_of(number);
        let Some(point) = read::<Point>(store, &name)? else {
            if Some(number) <= latest {
                return Err(BackupError::damaged(&name, "is missing"));
            }
            break;
        };
        if point.format > FORMAT_WITH_TRANSACTIONS_OR_RULES {
            return Err(BackupError::NewerVersion(name));
        }
        if point.number != number
            || points.last().is_some_and(|of| of.cluster_id != point.cluster_id)
        {
            return Err(BackupError::damaged(&name, "belongs elsewhere"));
        }
        points.push(point);
    }
    Ok(points)
}

/// Calls `visit` with the number of each point after `after`, and with the point if it is intact.
pub(crate) fn visit_later_points(
    store: &Store,
    after: usize,
    mut visit: impl FnMut(usize, Option<Point>),
) -> Result<(), BackupError> {
    let latest = match read::<usize>(store, LATEST) {
        Err(BackupError::Damaged { .. }) => None,
        latest => latest?,
    };
    for number in after + 1.. {
        match read(store, &name_of(number)) {
            Ok(None) if Some(number) > latest => break,
            Err(BackupError::Damaged { .. } | BackupError::NewerVersion(_)) => visit(number, None),
            point => visit(number, point?),
        }
    }
    Ok(())
}

fn checksum_line(json: &[u8]) -> String {
    format!("{:08x}\n", Checksum::of(json).0)
}

fn encode(value: &impl Serialize) -> Bytes {
    let json = serde_json::to_vec(value).expect("it is numbers and texts");
    [checksum_line(&json).into_bytes(), json].concat().into()
}

fn read<T: DeserializeOwned>(store: &Store, name: &str) -> Result<Option<T>, BackupError> {
    let Some(bytes) = store.get(name)? else { return Ok(None) };
    let parts = bytes.split_at_checked(checksum_line(&[]).len());
    let Some((_, json)) = parts.filter(|(line, json)| checksum_line(json).as_bytes() == *line)
    else {
        return Err(BackupError::damaged(name, "does not match its checksum"));
    };
    serde_json::from_slice(json).map(Some).map_err(|_| BackupError::NewerVersion(name.to_owned()))
}
