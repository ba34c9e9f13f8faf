//! Converts Kafka's consumer groups to a bounded number of series.

use std::cmp::Reverse;
use std::sync::atomic::AtomicU64;

use loggos_gateway_common::kafka::group_report::GroupReport;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;

/// The most series of each metric. Those with the highest lag are kept.
const SERIES_MAX: usize = 1000;

type Gauges<const N: usize> = Family<[(&'static str, String); N], Gauge<u64, AtomicU64>>;

pub(super) fn register(registry: &mut Registry, mut groups: Vec<GroupReport>) {
    groups.sort_by_key(|group| Reverse(group.lag));
    let (members, generations) = (Gauges::default(), Gauges::default());
    for group in groups.iter().take(SERIES_MAX) {
        let labels = [("consumer_group", group.name.clone())];
        members.get_or_create(&labels).set(group.members.len() as u64);
        generations.get_or_create(&labels).set(group.generation as u64);
    }

    let topics = groups.iter().flat_map(|group| group.lag_by_topic().map(move |it| (group, it)));
    let mut topics = Vec::from_iter(topics);
    topics.sort_by_key(|(_, (_, lag))| Reverse(*lag));
    let lags = Gauges::default();
    for &(group, (topic, lag)) in topics.iter().take(SERIES_MAX) {
        let labels = [("consumer_group", group.name.clone()), ("topic", topic.to_owned())];
        lags.get_or_create(&labels).set(lag);
    }

    let omitted = ConstGauge::new(topics.len().saturating_sub(SERIES_MAX) as u64);
    registry.register("kafka_groups", "Consumer groups", ConstGauge::new(groups.len() as u64));
    registry.register("kafka_group_members", "Members of a consumer group", members);
    registry.register("kafka_group_generation", "Rebalances of a consumer group", generations);
    registry.register("kafka_group_lag", "Records of a topic beyond the committed offsets", lags);
    registry.register("kafka_group_lags_omitted", "Lags beyond the limit on series", omitted);
}

#[cfg(test)]
mod tests {
    use loggos_gateway_common::kafka::group_report::PartitionReport;
    use prometheus_client::encoding::prometheus_text::encode;

    use super::*;

    #[test]
    fn keeps_the_highest_lags_and_escapes_names() {
        let group = |lag| {
            let partition =
                PartitionReport { topic: "t".into(), lag: Some(lag), ..Default::default() };
            let name = format!("\"\\\n{lag}");
            GroupReport { name, lag, partitions: vec![partition], ..Default::default() }
        };
        let (mut registry, mut text) = (Registry::default(), String::new());
        register(&mut registry, (0..1002).map(group).collect());
        encode(&mut text, &registry).unwrap();
        let series = |lag| format!(r#"lag{{consumer_group="\"\\\n{lag}",topic="t"}} {lag}"#);
        assert!(text.contains(&series(1001)) && text.contains(&series(2)), "{text:.400}");
        assert!(!text.contains(&series(1)));
        assert!(text.contains("kafka_group_lags_omitted 2\n"));
        assert_eq!(text.matches("kafka_group_members{").count(), SERIES_MAX);
    }
}
