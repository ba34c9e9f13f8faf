//! Shows progress during a run, and reads the cluster's counters at the start and end of the
//! measured phase.
//!
//! Used by every kind of `loggos bench` run. If the counters are unavailable, the report omits only
//! the fields derived from them.

use std::io::IsTerminal;

use indicatif::{ProgressBar, ProgressStyle};
use loggos_base::GroupId;
use loggos_client::blocking::Client;
use loggos_client::health::PlacementSummary;
use loggos_client::{ClientError, NodeId, NodeStatus};
use loggos_loadgen::local::{LocalCluster, Usage};
use loggos_loadgen::report::{BatchingReport, count};
use loggos_loadgen::run::{Live, Observer};
use loggos_loadgen::workload::Workload;
use loggos_node::wire::status::BatchingStatus;
use tokio::task::JoinSet;

use super::steal::StealTime;
use crate::cli::stderr::progress_target;

/// The cluster's counters at one end of the measured phase.
pub(super) struct Counters {
    /// The status of each group's leader, or `None` unless all of them responded.
    pub leaders: Option<Vec<NodeStatus>>,
    /// CPU and memory of all nodes together.
    pub usage: Option<Usage>,
    /// The steal time of the machine that runs the benchmark.
    steal: Option<StealTime>,
}

impl Counters {
    pub(super) fn batching_until(&self, after: &Counters) -> Option<BatchingReport> {
        let (befores, afters) = (self.leaders.as_ref()?, after.leaders.as_ref()?);
        let mut sum = BatchingStatus::default();
        for (a, b) in befores.iter().zip(afters) {
            // Counters are not comparable across a leader change or a restart.
            if a.node != b.node || a.resources.process_id != b.resources.process_id {
                return None;
            }
            let (a, b) = (&a.batching, &b.batching);
            sum.slots += b.slots.checked_sub(a.slots)?;
            sum.records += b.records.checked_sub(a.records)?;
            sum.durable_writes += b.durable_writes.checked_sub(a.durable_writes)?;
            sum.log_bytes += b.log_bytes.checked_sub(a.log_bytes)?;
        }
        let BatchingStatus { slots, records, durable_writes, log_bytes } = sum;
        let records_per_slot_mean = if slots > 0 { records as f64 / slots as f64 } else { 0.0 };
        Some(BatchingReport { slots, records_per_slot_mean, durable_writes, log_bytes })
    }

    pub(super) fn cpu_s_until(&self, after: &Counters) -> Option<f64> {
        let cpu_s = after.usage?.cpu_s - self.usage?.cpu_s;
        // The difference can be negative if a node restarted.
        (cpu_s >= 0.0).then_some(cpu_s)
    }
}

/// Shows the run and reads the cluster's counters at both ends of the measured phase.
pub(super) struct Watch<'a> {
    client: Option<&'a Client>,
    groups: Vec<GroupId>,
    cluster: Option<&'a LocalCluster>,
    display: Display,
    /// The counters at the start of the measured phase.
    pub before: Option<Counters>,
    /// The counters at the end of the measured phase.
    pub after: Option<Counters>,
}

impl<'a> Watch<'a> {
    /// Creates an observer for a run of `workload`, which reads the counters through `client`.
    pub(super) fn new(
        client: Option<&'a Client>,
        groups: Vec<GroupId>,
        cluster: Option<&'a LocalCluster>,
        workload: &Workload,
    ) -> Watch<'a> {
        let display = Display::new(workload);
        Watch { client, groups, cluster, display, before: None, after: None }
    }

    /// Finishes the progress line, and returns any warning about steal time.
    pub(super) fn end(&mut self) -> Option<String> {
        self.display.end();
        let steal = |counters: &Option<Counters>| counters.as_ref()?.steal;
        let ends = steal(&self.before).zip(steal(&self.after));
        ends.and_then(|(before, after)| before.warning_until(after))
    }

    fn counters(&self) -> Option<Counters> {
        let client = self.client?;
        let leaders = client.block_on(async |client| {
            let groups = self.groups.iter().map(|group| client.of_group(*group));
            ask_all(groups.map(|client| async move { client.status().await })).await
        });
        let leaders = leaders.map_err(|error| {
            tracing::warn!(%error, "failed to read a leader's counters");
        });
        let usage = match self.cluster {
            Some(cluster) => Some(cluster.usage()),
            None => self.usage_elsewhere(),
        };
        Some(Counters { leaders: leaders.ok(), usage, steal: StealTime::read() })
    }

    /// The resource usage that the members report, or `None` unless all of them respond.
    fn usage_elsewhere(&self) -> Option<Usage> {
        let (client, mut usage) = (self.client?, Usage::default());
        let nodes: Vec<NodeId> = match client.block_on(async |client| client.known_map()) {
            Some(map) => {
                let nodes = PlacementSummary::of(&map).nodes.into_iter();
                nodes.filter(|of| of.replicas > 0).map(|of| of.node).collect()
            }
            None => client.members().ok()?.into_iter().map(|(node, _)| node).collect(),
        };
        let statuses = client.block_on(async |client| {
            let nodes = nodes.iter().map(|node| (client.clone(), *node));
            ask_all(nodes.map(|(client, node)| async move { client.status_of_node(node).await }))
                .await
        });
        for NodeStatus { resources, .. } in statuses.ok()? {
            usage.cpu_s += resources.cpu_us as f64 / 1e6;
            usage.rss_bytes_max = usage.rss_bytes_max.max(resources.rss_bytes_max);
        }
        Some(usage)
    }
}

/// Asks concurrently, because each request may queue behind the load. Sorts by group.
async fn ask_all<F>(requests: impl Iterator<Item = F>) -> Result<Vec<NodeStatus>, ClientError>
where
    F: Future<Output = Result<NodeStatus, ClientError>> + Send + 'static,
{
    let answers = JoinSet::from_iter(requests).join_all().await;
    let mut statuses = answers.into_iter().collect::<Result<Vec<_>, _>>()?;
    statuses.sort_by_key(|status| status.group);
    Ok(statuses)
}

impl Observer for Watch<'_> {
    fn live(&mut self, live: &Live) {
        self.display.show(live);
    }

    fn measure_begins(&mut self) {
        self.before = self.counters();
    }

    fn measure_ends(&mut self) {
        self.after = self.counters();
    }
}

/// The progress line on standard error: updated in place on a terminal, else printed each second.
struct Display {
    bar: Option<ProgressBar>,
    has_reads: bool,
}

impl Display {
    fn new(workload: &Workload) -> Display {
        let bar = std::io::stderr().is_terminal().then(|| {
            let style = ProgressStyle::with_template("{spinner} {msg}");
            let bar = ProgressBar::with_draw_target(None, progress_target());
            bar.with_style(style.expect("the template is a constant"))
        });
        Display { bar, has_reads: workload.append_percent < 100 }
    }

    fn show(&mut self, live: &Live) {
        let line = live_line(live, self.has_reads);
        match &self.bar {
            Some(bar) => {
                bar.set_message(line);
                bar.tick();
            }
            None => note!("{line}"),
        }
    }

    fn end(&mut self) {
        if let Some(bar) = self.bar.take() {
            bar.finish();
        }
    }
}

fn live_line(live: &Live, has_reads: bool) -> String {
    let phase = if live.elapsed_s <= 0.0 { "warm-up" } else { "" };
    let mut line = format!(
        "{:>6.1} s {phase:<7} {:>10} appends/s {:>8.1} MB/s",
        live.elapsed_s,
        count(live.appends_per_s),
        live.bytes_per_s / 1e6
    );
    if has_reads {
        line.push_str(&format!(" {:>10} reads/s", count(live.reads_per_s)));
    }
    line.push_str(&format!("   p50 {:.0} us   p99 {:.0} us", live.p50_us, live.p99_us));
    if live.lost > 0 {
        line.push_str(&format!("   {} lost", count(live.lost as f64)));
    }
    line
}

#[cfg(test)]
mod tests {
    use loggos_client::NodeStatus;

    use super::*;

    fn counters(node: u16, process_id: u32, slots: u64, cpu_s: f64) -> Counters {
        let mut status = NodeStatus { node, ..NodeStatus::default() };
        status.resources.process_id = process_id;
        status.batching.slots = slots;
        status.batching.records = slots * 40;
        status.batching.durable_writes = slots;
        let usage = Some(Usage { cpu_s, rss_bytes_max: 1 });
        Counters { leaders: Some(vec![status]), usage, steal: None }
    }

    #[test]
    fn counters_compare_only_within_one_life_of_one_leader() {
        let before = counters(1, 10, 100, 1.0);
        let batching = before.batching_until(&counters(1, 10, 150, 2.5)).unwrap();
        assert_eq!((batching.slots, batching.durable_writes), (50, 50));
        assert_eq!(batching.records_per_slot_mean, 40.0);
        assert_eq!(before.cpu_s_until(&counters(1, 10, 150, 2.5)), Some(1.5));
        assert!(before.batching_until(&counters(2, 11, 150, 2.5)).is_none());
        assert!(before.batching_until(&counters(1, 12, 150, 2.5)).is_none());
        assert!(before.batching_until(&counters(1, 10, 50, 2.5)).is_none());
        assert_eq!(before.cpu_s_until(&counters(1, 10, 150, 0.5)), None);
    }

    #[test]
    fn the_live_line_says_what_happens() {
        let live = Live {
            elapsed_s: 3.0,
            appends_per_s: 123_456.0,
            bytes_per_s: 31.6e6,
            p50_us: 210.4,
            p99_us: 800.0,
            lost: 5,
            ..Live::default()
        };
        let line = live_line(&live, false);
        assert_eq!(
            line,
            "   3.0 s            123 456 appends/s     31.6 MB/s   p50 210 us   p99 800 us   5 lost"
        );
        let warming = Live { elapsed_s: 0.0, ..live };
        assert!(live_line(&warming, true).contains("warm-up"));
        assert!(live_line(&warming, true).contains("reads/s"));
    }
}
