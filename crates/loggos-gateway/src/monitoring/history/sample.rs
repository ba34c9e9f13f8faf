//! Derives rates and percentiles from two consecutive reports of the nodes' counters.

use std::collections::BTreeMap;

use loggos_client::{ClusterStatus, GroupId, GroupStatus, MemberReport, NodeStatus};
use loggos_protocol::StageStatus;
use serde::Serialize;

/// The cluster during one interval. A value is null if it could not be measured.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Sample {
    /// The end of the interval by the gateway's clock, in milliseconds since 1970.
    pub(super) timestamp_ms: u64,
    /// The rate of appended records, summed over all groups.
    #[cfg_attr(test, schema(required))]
    records_per_s: Option<f64>,
    /// The median time from sealing a batch until it is chosen, estimated from a histogram.
    #[cfg_attr(test, schema(required))]
    commit_us_p50: Option<u32>,
    /// The 99th percentile of the same time.
    #[cfg_attr(test, schema(required))]
    commit_us_p99: Option<u32>,
    /// The 99.9th percentile of the same time.
    #[cfg_attr(test, schema(required))]
    commit_us_p999: Option<u32>,
    /// The members that responded.
    nodes: Vec<NodeSample>,
}

#[derive(Clone, Debug, Default, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct NodeSample {
    node: u16,
    /// The node's largest lag in any group.
    lag_slots: u64,
    /// The size of the node's segments, including preallocated ones.
    log_bytes: u64,
    /// The rate of writes to the node's segments, including padding.
    #[cfg_attr(test, schema(required))]
    written_bytes_per_s: Option<u64>,
    /// The free space of the node's file system.
    #[cfg_attr(test, schema(required))]
    disk_free_bytes: Option<u64>,
}

impl Sample {
    pub(crate) fn between(before: &ClusterStatus, now: &ClusterStatus, timestamp_ms: u64) -> Self {
        let mut nodes = BTreeMap::<u16, NodeSample>::new();
        let mut commits = Histogram::default();
        let mut group_rates = Vec::new();
        for group in now.all_groups() {
            let earlier = before.group(GroupId(group.group.unwrap_or(0)));
            let interval = |member| Interval::of(earlier?, member);
            for member in &group.nodes {
                let Some(status) = &member.status else { continue };
                let node = nodes.entry(member.node).or_default();
                node.node = member.node;
                node.lag_slots = node.lag_slots.max(member.lag.unwrap_or(0));
                node.log_bytes += status.log_bytes;
                node.disk_free_bytes = node.disk_free_bytes.or(status.resources.disk_free_bytes);
                if let Some(interval) = interval(member) {
                    *node.written_bytes_per_s.get_or_insert(0) +=
                        interval.rate(|of| of.batching.log_bytes) as u64;
                    commits.add(&interval);
                }
            }
            // Every member applies the same records, but a lagging one does so at another time.
            let current = group.nodes.iter().filter_map(interval).min_by_key(|of| of.lag_slots);
            group_rates.push(current.map(|interval| interval.rate(|of| of.batching.records)));
        }
        Sample {
            timestamp_ms,
            records_per_s: group_rates.into_iter().sum(),
            commit_us_p50: commits.quantile_us(0.5),
            commit_us_p99: commits.quantile_us(0.99),
            commit_us_p999: commits.quantile_us(0.999),
            nodes: nodes.into_values().collect(),
        }
    }
}

/// Two reports of one replica whose counters can be subtracted.
struct Interval<'s> {
    before: &'s NodeStatus,
    now: &'s NodeStatus,
    /// The larger of the lags in the two reports.
    lag_slots: Option<u64>,
}

impl<'s> Interval<'s> {
    /// Returns `None` if either report is missing, or if a restart has reset the counters.
    fn of(group_before: &'s GroupStatus, member: &'s MemberReport) -> Option<Interval<'s>> {
        let earlier = group_before.nodes.iter().find(|of| of.node == member.node)?;
        let (before, now) = (earlier.status.as_ref()?, member.status.as_ref()?);
        let kept_running = before.resources.process_id == now.resources.process_id
            && before.resources.uptime_ms < now.resources.uptime_ms;
        kept_running.then_some(Interval { before, now, lag_slots: earlier.lag.max(member.lag) })
    }

    /// The increase of a counter per second.
    fn rate(&self, counter: impl Fn(&NodeStatus) -> u64) -> f64 {
        let elapsed_ms = self.now.resources.uptime_ms - self.before.resources.uptime_ms;
        counter(self.now).saturating_sub(counter(self.before)) as f64 * 1e3 / elapsed_ms as f64
    }
}

/// The latencies of the commits in an interval.
#[derive(Default)]
struct Histogram {
    count: u64,
    /// For each bound in microseconds, the number of commits that took no longer.
    cumulative: BTreeMap<u32, u64>,
}

fn commit_stage(status: &NodeStatus) -> Option<&StageStatus> {
    status.stages.iter().find(|stage| stage.stage == "quorum" && !stage.buckets.is_empty())
}

impl Histogram {
    fn add(&mut self, interval: &Interval<'_>) {
        let stages = commit_stage(interval.before).zip(commit_stage(interval.now));
        let Some((before, now)) = stages else { return };
        self.count += now.count.saturating_sub(before.count);
        for ((bound_us, count), (_, earlier)) in now.buckets.iter().zip(&before.buckets) {
            *self.cumulative.entry(*bound_us).or_default() += count.saturating_sub(*earlier);
        }
    }

    /// Interpolates within a bucket, and returns at most the highest bound.
    fn quantile_us(&self, quantile: f64) -> Option<u32> {
        if self.count == 0 {
            return None;
        }
        let rank = quantile * self.count as f64;
        let (mut lower_us, mut below) = (0, 0.0);
        for (&upper_us, &count) in &self.cumulative {
            let count = count as f64;
            if count >= rank {
                let share = (rank - below) / (count - below);
                return Some(lower_us + (share * f64::from(upper_us - lower_us)).round() as u32);
            }
            (lower_us, below) = (upper_us, count);
        }
        Some(lower_us)
    }
}

#[cfg(test)]
mod tests {
    use loggos_client::NodeId;

    use super::*;

    /// A replica that has applied one record of 100 bytes in each slot.
    fn replica(node: u16, uptime_s: u64, records: u64) -> NodeStatus {
        let (chosen, applied, log_bytes) = (records, records, 100 * records);
        let mut status = NodeStatus { node, chosen, applied, log_bytes, ..NodeStatus::default() };
        status.resources.uptime_ms = 1000 * uptime_s;
        (status.batching.records, status.batching.log_bytes) = (records, log_bytes);
        status
    }

    fn cluster(groups: &[&[NodeStatus]]) -> ClusterStatus {
        let report = |of: &NodeStatus| (NodeId(of.node), String::new(), Ok(of.clone()));
        ClusterStatus::of_answers(groups.iter().map(|of| of.iter().map(report).collect()).collect())
    }

    #[test]
    fn a_replica_that_catches_up_does_not_count_as_throughput() {
        let before = cluster(&[&[replica(1, 10, 0), replica(2, 10, 5000)]]);
        let now = cluster(&[&[replica(1, 20, 5093), replica(2, 20, 5100)]]);
        let sample = Sample::between(&before, &now, 0);
        assert_eq!(sample.records_per_s, Some(10.0));
        assert_eq!(Vec::from_iter(sample.nodes.iter().map(|node| node.lag_slots)), [7, 0]);
    }

    #[test]
    fn groups_add_up() {
        let before = cluster(&[&[replica(1, 10, 0)], &[replica(1, 10, 0)]]);
        let now = cluster(&[&[replica(1, 20, 100)], &[replica(1, 20, 50)]]);
        let Sample { records_per_s, nodes, .. } = Sample::between(&before, &now, 0);
        assert_eq!((records_per_s, nodes.len()), (Some(15.0), 1));
        assert_eq!((nodes[0].log_bytes, nodes[0].written_bytes_per_s), (15_000, Some(1500)));
    }

    #[test]
    fn a_restart_leaves_a_gap() {
        let mut other_process = replica(1, 9, 900);
        other_process.resources.process_id = 2;
        for restarted in [replica(1, 3, 900), other_process] {
            let before = cluster(&[&[replica(1, 5, 100)]]);
            let sample = Sample::between(&before, &cluster(&[&[restarted]]), 0);
            assert_eq!((sample.records_per_s, sample.nodes[0].written_bytes_per_s), (None, None));
        }
    }

    #[test]
    fn percentiles_cover_only_the_commits_of_the_interval() {
        let report = |uptime_s, [fast, medium, count]: [u64; 3]| {
            let (stage, buckets) = ("quorum".to_owned(), vec![(100, fast), (500, medium)]);
            let stages = vec![StageStatus { stage, count, buckets, ..StageStatus::default() }];
            cluster(&[&[NodeStatus { stages, ..replica(1, uptime_s, 0) }]])
        };
        let percentiles = |counts| {
            let sample = Sample::between(&report(10, [9000; 3]), &report(20, counts), 0);
            [sample.commit_us_p50, sample.commit_us_p99, sample.commit_us_p999]
        };
        assert_eq!(percentiles([9000, 9100, 9100]), [300, 496, 500].map(Some));
        assert_eq!(percentiles([9080, 9080, 9120]), [75, 500, 500].map(Some));
        assert_eq!(percentiles([9000; 3]), [None; 3]);
    }
}
