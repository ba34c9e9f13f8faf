//! The points of a set, and how they are stored.
//!
//! ```text
//! point-000001   a line with the checksum of the rest, then the point as JSON
//! latest         the same form: the number of the last point, so that its loss is noticed
//! records-…      runs of records (`runs.rs`), of one group, in the order of their timestamps
//! tiered-…       a copy of an object in the cluster's tier (`tiered.rs`)
//! keys-…         keys of one key space (`keys.rs`), in their order
//! ```
//!
//! A point is written after its objects and never replaced. A backup that is interrupted, or loses
//! a race with another backup, leaves only objects that no point refers to.

use std::collections::BTreeMap;

use bytes::Bytes;
use loggos_base::Checksum;
use loggos_client::LogStatus;
use loggos_protocol::internal_logs::RESTORE_MARKER;
use loggos_protocol::tier::LocalRetention;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::error::BackupError;
use super::keys::SavedSpace;
use super::object::Object;
use super::runs::is_misdated;
use super::store::{Existing, LATEST, Store};
use super::tiered::TieredObject;
use super::tokens::SavedToken;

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

/// What one backup has found and written.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Point {
    pub(crate) format: u32,
    /// Counted from 1 within the set.
    pub number: usize,
    pub cluster_id: String,
    /// It has every record that had arrived by then, by the clock of the host that took it.
    pub began_ms: u64,
    /// It has nothing that happened later: no record, trim or deletion. It never goes back.
    pub ended_ms: u64,
    /// Every log of that time.
    pub logs: Vec<LogStatus>,
    /// By each log's number, the position and the timestamp of its last record in the set. Earlier
    /// versions did not write this.
    #[serde(default)]
    pub(crate) last_records: BTreeMap<u32, (u64, u64)>,
    /// By each log's number, the local retention that its Kafka topic asks for.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) local_retentions: BTreeMap<u32, LocalRetention>,
    pub(crate) objects: Vec<Object>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) tiered: Vec<TieredObject>,
    #[serde(default)]
    pub key_spaces: Vec<SavedSpace>,
    #[serde(default)]
    pub(crate) access_tokens: Vec<SavedToken>,
    /// Absent where the point was written by a version that backed up nothing but logs.
    #[serde(default)]
    pub(crate) left_out: Option<LeftOut>,
}

/// State that the cluster had, and the point lacks.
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

fn name_of(number: usize) -> String {
    format!("point-{number:06}")
}

impl Point {
    pub fn record_objects(&self) -> impl Iterator<Item = &Object> {
        self.tiered.iter().map(|tiered| &tiered.object).chain(&self.objects)
    }

    /// Moves the end of the point past a record that it holds, unless that is dated in the future.
    pub(crate) fn extend_to(&mut self, timestamp_ms: u64, now_ms: u64) {
        if !is_misdated(timestamp_ms, now_ms) {
            self.ended_ms = self.ended_ms.max(timestamp_ms);
        }
    }

    /// Sentences that name the state of the cluster that this point lacks.
    pub fn omissions(&self) -> Vec<String> {
        let number = self.number;
        let Some(LeftOut { access_tokens, audit_log, other_key_spaces, gateway_logs }) =
            self.left_out
        else {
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
        if gateway_logs {
            lines.push(format!(
                "point {number} lacks any S2 streams or Kafka topic definitions and offsets, \
                 because the access token could not see them: add 's2/*' and 'loggos/kafka/*'"
            ));
        }
        if other_key_spaces {
            lines.push(format!(
                "point {number} has no key space other than `default`, because the nodes were \
                 too old to list them: upgrade the nodes and back up again"
            ));
        }
        if access_tokens > 0 {
            lines.push(format!(
                "point {number} lacks the cluster's access tokens ({access_tokens}), because \
                 saving them needs the permission `admin` and nodes of this version: create them \
                 again after a restore"
            ));
        }
        if audit_log {
            lines.push(format!("point {number} lacks the audit log: save it with `loggos audit`"));
        }
        lines.push(
            "backups do not include members, client sessions, the replies kept for repeated key \
             changes, or earlier versions of keys"
                .to_owned(),
        );
        lines
    }

    /// Adds it to the set.
    pub(crate) fn write(&self, store: &Store) -> Result<(), BackupError> {
        store.put(&name_of(self.number), encode(self), Existing::Keep)?;
        store.put(LATEST, encode(&self.number), Existing::Replace)
    }
}

/// The points of a set in their order, up to `last` or to the end. None, where there is no set.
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
        if point.format > FORMAT_WITH_BATCHES {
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
