//! Objects of a cluster's tier that the store itself has copied into a set.
//!
//! In each log, their records come before those that the same point has read through the nodes.
//! They may also hold records that the point does not need, which a restore skips.

mod copy;
mod merge;

use bytes::Bytes;
use loggos_base::GroupId;
use loggos_tier::{decode_record_object, parse_object_name};
use serde::{Deserialize, Serialize};

pub(crate) use self::copy::TierCopy;
pub(crate) use self::merge::TieredRuns;
use super::error::BackupError;
use super::object::Object;
use super::runs::{Run, runs_of};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TieredObject {
    /// The copied object. Its record count includes only records that are new in this point.
    #[serde(flatten)]
    pub object: Object,
    /// The earliest timestamp in the object.
    oldest_ms: u64,
}

/// The name includes the point, so that a damaged copy cannot replace an earlier, intact one.
fn name_in_set(point: usize, name_in_tier: &str) -> String {
    format!("tiered-{point:06}-{}", name_in_tier.replace('/', "_"))
}

/// Verifies the object, and returns its runs by log and position. Their blocks may be compressed.
fn decode(name: &str, group: GroupId, bytes: &Bytes) -> Result<Vec<Run>, BackupError> {
    let id = name.rsplit('_').next().and_then(parse_object_name);
    let blocks = id.and_then(|id| decode_record_object(id, bytes).ok());
    let blocks = blocks.ok_or_else(|| BackupError::damaged(name, "has invalid records"))?;
    Ok(blocks.iter().flat_map(|block| runs_of(group, block)).collect())
}
