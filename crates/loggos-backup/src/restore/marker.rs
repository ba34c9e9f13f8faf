//! The log that marks an unfinished restore. It keeps gateways away from their internal logs, and
//! its last record says what is being restored.
//!
//! Guarantee: a resumed restore continues the same plan. Two points may disagree about a log's
//! earlier records, because of a trim, compaction by key, or a new log of the same name. Joining
//! them would lose records, or bring deleted ones back.

use loggos_client::{Client, LogId, Position, ReadLevel};
use loggos_protocol::internal_logs::RESTORE_MARKER;
use serde::{Deserialize, Serialize};

use crate::error::BackupError;
use crate::point::Point;

/// Identifies the plan of a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub(super) cluster_id: String,
    /// The number and start time of the newest point that the plan was made from. `None` for a
    /// restore from a tier.
    pub(super) point: Option<(usize, u64)>,
    pub(super) until_ms: Option<u64>,
    /// The age from which `until_ms` was computed, if `--until` was relative.
    pub(super) until_age_ms: Option<u64>,
    /// A checksum of a tier's logs and gaps, which can change between two attempts. `None` for a
    /// set, and before the plan is verified.
    pub(super) tier_digest: Option<u32>,
    pub(super) drops_retention: bool,
    pub(super) drops_tokens: bool,
}

/// The state of a cluster's marker before a restore begins or resumes.
pub struct Marker {
    pub(super) exists: bool,
    /// `None` if there is no unfinished restore, or an earlier version has begun it.
    pub origin: Option<Origin>,
}

impl Marker {
    pub async fn read(client: &Client) -> Result<Marker, BackupError> {
        let found = client.find_log(RESTORE_MARKER, ReadLevel::ReadIndex).await?;
        let exists = found.is_some();
        let Some(status) = found.filter(|status| status.first < status.tail) else {
            return Ok(Marker { exists, origin: None });
        };
        let log = client.of_log(LogId(status.log));
        let last = log.read(Position(status.tail - 1), Default::default()).await?;
        let origin =
            last.iter().next().and_then(|record| serde_json::from_slice(&record.bytes).ok());
        Ok(Marker { exists, origin })
    }
}

impl Origin {
    /// The target time of this restore, if it was given as this same age.
    pub fn time_of_age(&self, age_ms: u64) -> Option<u64> {
        self.until_ms.filter(|_| self.until_age_ms == Some(age_ms))
    }

    /// Removes the points that were added to the set after this restore had begun.
    pub fn drop_later_points(&self, points: &mut Vec<Point>) {
        if let Some(index) = points.iter().position(|of| self.point == Some(identify(of))) {
            points.truncate(index + 1);
        }
    }

    /// Checks that a plan from `next` may continue this restore.
    pub(super) fn check_continued_by(
        &self,
        next: &Origin,
        has_written: bool,
    ) -> Result<(), BackupError> {
        if self.drops_retention && !next.drops_retention {
            return Err(BackupError::BegunWithoutRetention);
        }
        if self.drops_tokens && !next.drops_tokens {
            return Err(BackupError::BegunWithoutTokens);
        }
        if !has_written {
            return Ok(());
        }
        if (&self.cluster_id, self.point, self.until_ms)
            == (&next.cluster_id, next.point, next.until_ms)
        {
            let has_changed = next.tier_digest.is_some() && next.tier_digest != self.tier_digest;
            return if has_changed { Err(BackupError::TierChanged) } else { Ok(()) };
        }
        let flags = match (self.point, self.until_ms) {
            (None, _) => "--from-tier".to_owned(),
            (Some((point, _)), None) => format!("--point {point}"),
            (Some(_), Some(until_ms)) => format!("--until {until_ms}"),
        };
        Err(BackupError::BegunElsewhere { cluster_id: self.cluster_id.clone(), flags })
    }
}

pub(super) fn identify(point: &Point) -> (usize, u64) {
    (point.number, point.began_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_is_not_resumed_from_a_tier_with_other_gaps() {
        let origin = |tier_digest| Origin {
            cluster_id: "id".to_owned(),
            point: None,
            until_ms: None,
            until_age_ms: None,
            tier_digest,
            drops_retention: false,
            drops_tokens: false,
        };
        let continues = |digest| origin(Some(1)).check_continued_by(&origin(digest), true).is_ok();
        assert_eq!([None, Some(1), Some(2)].map(continues), [true, true, false]);
    }
}
