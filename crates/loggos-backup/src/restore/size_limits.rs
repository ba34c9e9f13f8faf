//! Keeps `retention.bytes` from deleting restored records that the source still had.

use std::collections::BTreeMap;

use loggos_client::{Client, LogStatus, Retention};
use loggos_kafka::operator::Operator;

/// Prepares a partition for a restore to a time between two points. Its size was then at most that
/// of both together. Either limit may have applied, so it gets the higher one.
pub(super) fn merge_sizes(log: &mut LogStatus, later: &LogStatus) {
    if log.name.starts_with("kafka/") {
        log.bytes += later.bytes;
        log.retention.bytes = log.retention.bytes.zip(later.retention.bytes).map(|(a, b)| a.max(b));
    }
}

/// The retention under which the `restored` log keeps the same records as the `saved` one.
///
/// Clients that predate stored batches save them uncompressed, so a partition can be many times
/// larger after a restore. Its size limit then grows by the difference.
pub(super) fn equivalent_retention(saved: &LogStatus, restored: &LogStatus) -> Retention {
    // A tier does not record the size of a log, and holds batches as they were sent.
    let may_have_grown = saved.name.starts_with("kafka/") && saved.bytes > 0;
    let growth = restored.bytes.saturating_sub(saved.bytes);
    if !may_have_grown || growth == 0 {
        return saved.retention;
    }
    let bytes = saved.retention.bytes.map(|limit| limit.saturating_add(growth).max(restored.bytes));
    Retention { bytes, ..saved.retention }
}

/// Gives each topic the highest of its partitions' `raised` limits, which are listed by log name.
/// Otherwise any later change to the topic would apply the old limit again.
pub(super) async fn raise_topic_limits(client: &Client, raised: &[(&str, u64)]) {
    let mut topics = BTreeMap::<&str, u64>::new();
    for (log, limit) in raised {
        let highest = topics.entry(log.split('/').nth(1).unwrap_or_default()).or_default();
        *highest = (*highest).max(*limit);
    }
    for (topic, limit) in topics {
        let setting = [("retention.bytes".to_owned(), Some(limit.to_string()))];
        let alter = async { Operator::new(client, None).await?.alter(topic, None, &setting).await };
        match alter.await {
            Ok(()) => tracing::warn!(
                topic,
                limit,
                "raised retention.bytes, because the records are larger than in the source"
            ),
            Err(error) => tracing::warn!(
                topic, limit, %error,
                "set retention.bytes to this limit, or the topic's next change will delete records"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appends_between_two_points_are_not_taken_for_growth() {
        let log = |bytes, limit| LogStatus {
            name: "kafka/t/0".into(),
            bytes,
            retention: Retention { bytes: limit, ..Retention::default() },
            ..LogStatus::default()
        };
        let limit = |earlier_bytes, later_limit, restored_bytes| {
            let mut saved = log(earlier_bytes, Some(1000));
            merge_sizes(&mut saved, &log(900, later_limit));
            equivalent_retention(&saved, &log(restored_bytes, None)).bytes
        };
        for later_limit in [Some(1000), Some(9000), None] {
            assert_eq!(limit(100, later_limit, 800), later_limit);
        }
        assert_eq!(limit(0, Some(1000), 5000), Some(5100));
        assert_eq!(limit(800, Some(1000), 5000), Some(5000));
    }

    #[test]
    fn a_size_limit_grows_only_with_a_partition_that_was_saved_uncompressed() {
        let limit = |name: &str, saved_bytes, restored_bytes| {
            let retention = Retention { bytes: Some(1000), ..Retention::default() };
            let log =
                |bytes| LogStatus { name: name.into(), bytes, retention, ..Default::default() };
            equivalent_retention(&log(saved_bytes), &log(restored_bytes)).bytes.unwrap()
        };
        assert_eq!(limit("kafka/t/0", 400, 8000), 8600);
        assert_eq!(limit("kafka/t/0", 1100, 1110), 1110);
        assert_eq!(limit("kafka/t/0", 0, 8000), 1000);
        assert_eq!(limit("orders", 400, 8000), 1000);
    }
}
