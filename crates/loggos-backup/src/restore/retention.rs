//! Keeps a retention from deleting restored records that the source still had.

use std::collections::{BTreeMap, BTreeSet};

use loggos_client::{LogStatus, Retention};

/// The retention that keeps every record which either of these two keeps.
pub(super) fn most_generous(one: Retention, other: Retention) -> Retention {
    let higher = |one: Option<u64>, other: Option<u64>| Some(one?.max(other?));
    Retention {
        age_s: higher(one.age_s, other.age_s),
        bytes: higher(one.bytes, other.bytes),
        records: higher(one.records, other.records),
    }
}

/// Chooses the retention of each restored log.
pub(super) struct Retentions {
    /// Each partition's topic and its retention in the restored catalog, by log name.
    pub of_topics: BTreeMap<String, (String, Retention)>,
    pub is_between_points: bool,
    pub expanded: BTreeSet<u32>,
}

impl Retentions {
    /// The log's retention in the source. Between two points, a topic may have had settings that
    /// neither point has recorded.
    fn in_source(&self, saved: &LogStatus) -> Retention {
        let of_topic = self.of_topics.get(&saved.name).filter(|_| self.is_between_points);
        of_topic.map_or(saved.retention, |(_, of_topic)| most_generous(saved.retention, *of_topic))
    }

    /// The retention under which the `restored` log keeps the same records as the `saved` one.
    ///
    /// Clients that predate stored batches save them uncompressed, so a partition can be many times
    /// larger after a restore. Its size limit then grows by the difference. Between two points,
    /// `saved.bytes` is only a lower bound, so the limit errs on the high side.
    pub(super) fn equivalent(&self, saved: &LogStatus, restored: &LogStatus) -> Retention {
        let (source, growth) = (self.in_source(saved), restored.bytes.saturating_sub(saved.bytes));
        if !self.expanded.contains(&saved.log) || growth == 0 {
            return source;
        }
        let bytes = source.bytes.map(|limit| limit.saturating_add(growth).max(restored.bytes));
        Retention { bytes, ..source }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_limit_grows_only_with_a_partition_that_was_saved_uncompressed() {
        let limit = |id, saved_bytes, restored_bytes| {
            let retentions = Retentions {
                of_topics: BTreeMap::new(),
                is_between_points: false,
                expanded: [id].into(),
            };
            retentions.equivalent(&log(saved_bytes), &log(restored_bytes)).bytes.unwrap()
        };
        assert_eq!(limit(0, 400, 8000), 8600);
        assert_eq!(limit(0, 1100, 1110), 1110);
        assert_eq!(limit(0, 0, 8000), 9000);
        assert_eq!(limit(1, 400, 8000), 1000);
    }

    #[test]
    fn a_topic_without_a_limit_overrides_its_points_only_between_them() {
        let saved = log(400);
        for (is_between_points, limit) in [(true, None), (false, Some(1000))] {
            let of_topics = BTreeMap::from([(saved.name.clone(), Default::default())]);
            let retentions = Retentions { of_topics, is_between_points, expanded: BTreeSet::new() };
            assert_eq!(retentions.equivalent(&saved, &saved).bytes, limit);
        }
    }

    fn log(bytes: u64) -> LogStatus {
        let retention = Retention { bytes: Some(1000), ..Retention::default() };
        LogStatus { name: "kafka/t/0".into(), bytes, retention, ..Default::default() }
    }
}
