//! Keeps `retention.bytes` from deleting restored records that the source still had.

use std::collections::BTreeMap;

use loggos_client::{Client, LogStatus, Retention};
use loggos_kafka::operator::Operator;

/// The retention under which the `restored` log keeps the same records as the `saved` one.
///
/// Clients that predate stored batches save them uncompressed, so a partition can be many times
/// larger after a restore. Its size limit then grows by the difference.
pub(super) fn equivalent_retention(saved: &LogStatus, restored: &LogStatus) -> Retention {
    // A tier does not record the size of a log, and holds batches as they were sent.
    let may_have_grown = saved.name.starts_with("kafka/") && saved.bytes > 0;
    let growth = if may_have_grown { restored.bytes.saturating_sub(saved.bytes) } else { 0 };
    let bytes = saved.retention.bytes.map(|limit| limit.saturating_add(growth));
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
    fn a_size_limit_grows_only_with_a_partition_that_was_saved_uncompressed() {
        let limit = |name: &str, saved_bytes, restored_bytes| {
            let retention = Retention { bytes: Some(1000), ..Retention::default() };
            let log =
                |bytes| LogStatus { name: name.into(), bytes, retention, ..Default::default() };
            equivalent_retention(&log(saved_bytes), &log(restored_bytes)).bytes.unwrap()
        };
        assert_eq!(limit("kafka/t/0", 400, 8000), 8600);
        assert_eq!(limit("kafka/t/0", 1100, 1110), 1010);
        assert_eq!(limit("kafka/t/0", 0, 8000), 1000);
        assert_eq!(limit("orders", 400, 8000), 1000);
    }
}
