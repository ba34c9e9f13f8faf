//! The points of a set, and how they are stored.
//!
//! ```text
//! point-000001   a line with the checksum of the rest, then the point as JSON
//! latest         the same form: the number of the last point, so that its loss is noticed
//! records-…      runs of records (`runs.rs`), of one group, in the order of their timestamps
//! ```
//!
//! A point is written after its objects and never replaced. A backup that is cut short, or loses
//! against another one, leaves only objects that no point names.

use bytes::Bytes;
use loggos_base::Checksum;
use loggos_client::LogStatus;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::error::BackupError;
use super::store::{Existing, Store};

pub(super) const FORMAT: u32 = 1;
const LATEST: &str = "latest";

/// What one backup has found and written.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Point {
    pub(super) format: u32,
    /// Counted from 1 within the set.
    pub number: usize,
    pub cluster_id: String,
    /// It has every record that had arrived by then, by the clock of the host that took it.
    pub began_ms: u64,
    /// It has nothing that happened later: no record, trim or deletion. It never goes back.
    pub ended_ms: u64,
    /// Every log of that time.
    pub logs: Vec<LogStatus>,
    pub objects: Vec<Object>,
}

/// Records that a point has added to the set.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Object {
    pub(super) name: String,
    pub(super) group: u16,
    pub records: u64,
    pub bytes: u64,
    pub(super) checksum: u32,
}

impl Object {
    /// Reads it, and verifies it.
    pub(super) fn read(&self, store: &Store) -> Result<Bytes, BackupError> {
        let missing = || BackupError::damaged(&self.name, "is missing");
        let bytes = store.get(&self.name)?.ok_or_else(missing)?;
        if (bytes.len() as u64, Checksum::of(&bytes).0) != (self.bytes, self.checksum) {
            return Err(BackupError::damaged(&self.name, "does not match its checksum"));
        }
        Ok(bytes)
    }
}

fn name_of(number: usize) -> String {
    format!("point-{number:06}")
}

impl Point {
    /// Adds it to the set.
    pub(super) fn write(&self, store: &Store) -> Result<(), BackupError> {
        store.put(&name_of(self.number), encode(self), Existing::Keep)?;
        store.put(LATEST, encode(&self.number), Existing::Replace)
    }
}

/// The points of a set in their order, up to `last` or to the end. None, where there is no set.
pub(crate) fn load_points(store: &Store, last: Option<usize>) -> Result<Vec<Point>, BackupError> {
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
        if point.format > FORMAT {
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
