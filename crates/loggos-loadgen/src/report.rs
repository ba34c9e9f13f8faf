//! The benchmark report, as stable JSON and as a human-readable table.
//!
//! Scripts rely on the field names and nesting. Names include their units. Fields that do not apply
//! are null: `reads` without reads, `floor` without `--floor`, and `batching` and the servers'
//! resources if the cluster does not report them.

#[cfg(test)]
mod tests;
mod text;
mod timeline;

use serde::Serialize;

use super::histogram::{Latencies, LatencyReport, round_us};
use super::workload::{Pacing, ReadFrom, Workload};
use loggos_protocol::{IoBackend, StageStatus};

pub use loggos_bench::report::{DURABILITY_NULL, bytes, count};
pub use timeline::{Second, timeline};

/// What `loggos bench --json` prints.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// The version of loggos that measured.
    pub version: String,
    /// The commit it was built from.
    pub commit: String,
    /// Where the load generator ran.
    pub host: HostReport,
    /// The cluster that was measured.
    pub cluster: ClusterReport,
    /// The load that it was given.
    pub workload: WorkloadReport,
    /// What became of the appends.
    pub appends: OperationsReport,
    /// What became of the reads; null when the load has none.
    pub reads: Option<OperationsReport>,
    /// How the leader batched in the measured phase.
    pub batching: Option<BatchingReport>,
    /// What the host can do at best.
    pub floor: Option<BaselineReport>,
    /// What the run cost in CPU and memory.
    pub resources: ResourcesReport,
    /// How the appended records reached followers; null without `--follow`.
    pub follow: Option<FollowReport>,
    /// Where the time of a slot went at the leader, since it started; null when it does not tell.
    pub stages: Option<Vec<StageStatus>>,
    /// How an open loop kept to its times; null of a closed loop.
    pub pace: Option<PaceReport>,
    /// What each agent did; null without `--agents`. All else in the report is of all together.
    pub agents: Option<Vec<AgentReport>>,
    /// Whether the run was stopped early: then `workload.duration_s` says how long it was measured.
    pub interrupted: bool,
    /// The operations that were acknowledged in each whole second of the measured phase.
    pub timeline: Vec<Second>,
    /// When the measured phase began, in milliseconds since 1970.
    pub began_ms: u64,
    /// The command line of the benchmark.
    pub command: String,
    /// Reasons to doubt the figures.
    pub warnings: Vec<String>,
}

/// The host of the load generator.
#[derive(Clone, Debug, Serialize)]
pub struct HostReport {
    /// The release of the kernel.
    pub kernel: String,
    /// Processors this process may use.
    pub cpus: usize,
    /// The model of the processors.
    pub cpu_model: String,
    /// The memory of the host in bytes.
    pub memory_bytes: u64,
    /// The filesystem under the embedded cluster's data; null for a cluster elsewhere.
    pub filesystem: Option<String>,
    /// The disk under it; null when unknown.
    pub disk: Option<String>,
    /// How the load generator works with the network, and the baseline was measured.
    pub io: IoBackend,
}

/// The cluster that was measured.
#[derive(Clone, Debug, Serialize)]
pub struct ClusterReport {
    /// Members; 0: it was a null server.
    pub nodes: usize,
    /// Paxos groups of each node.
    pub groups: usize,
    /// Whether it was the embedded one.
    pub local: bool,
    /// What an acknowledgement means: [`DURABILITY_FSYNC`], unless the run has no cluster.
    pub durability: &'static str,
    /// Bytes of log that each node was to have filled with zeros before the load, in whole
    /// segments; null where the bench did not make the nodes, and so does not know.
    pub preallocate_bytes: Option<u64>,
    /// How the leader of the first group works with disk and network; null when it does not tell.
    pub io: Option<IoBackend>,
    /// Whether the load used TLS.
    pub tls: bool,
    /// Whether the load presented an access token.
    pub tokens: bool,
    /// How many members store an append before it is acknowledged; null when it is unknown.
    pub accept_quorum: Option<usize>,
    /// The addresses of a cluster that is not embedded.
    pub target: Vec<String>,
}

/// An acknowledged append is flushed to the disks of a majority.
pub const DURABILITY_FSYNC: &str = "fsync";
/// Only gateways were named: the load generator does not see what is behind them.
pub const DURABILITY_UNKNOWN: &str = "unknown";

/// The load, as it was asked for.
#[derive(Clone, Debug, Serialize)]
pub struct WorkloadReport {
    pub connections: usize,
    pub inflight: usize,
    pub records_per_append: usize,
    pub record_bytes: usize,
    pub duration_s: f64,
    pub(crate) warmup_s: f64,
    #[serde(rename = "loop")]
    pub pacing: &'static str,
    pub rate_per_s: Option<f64>,
    pub append_percent: u8,
    pub level: Option<&'static str>,
    pub read_from: Option<&'static str>,
    pub sessions: bool,
    pub logs: usize,
    pub follow: usize,
    pub protocol: &'static str,
    pub runs: bool,
    pub payload: &'static str,
    pub compression: &'static str,
}

impl From<&Workload> for WorkloadReport {
    fn from(workload: &Workload) -> WorkloadReport {
        let (pacing, rate_per_s) = match workload.pacing {
            Pacing::Closed => ("closed", None),
            Pacing::Open { rate_per_s } => ("open", Some(rate_per_s)),
        };
        WorkloadReport {
            connections: workload.connections,
            inflight: workload.inflight,
            records_per_append: workload.records_per_append,
            record_bytes: workload.record_bytes,
            duration_s: workload.duration.as_secs_f64(),
            warmup_s: workload.warmup.as_secs_f64(),
            pacing,
            rate_per_s,
            append_percent: workload.append_percent,
            level: (workload.append_percent < 100).then(|| workload.level.as_str()),
            read_from: (workload.append_percent < 100).then_some(match workload.read_from {
                ReadFrom::Leader => "leader",
                ReadFrom::Any => "any",
            }),
            sessions: workload.sessions,
            runs: workload.has_runs(),
            payload: workload.payload.name(),
            compression: workload.compression.name(),
            logs: workload.logs,
            follow: workload.follow,
            protocol: "native",
        }
    }
}

/// What became of one kind of operation.
///
/// An operation belongs to the measured phase when it was (or, in an open loop, was due to be)
/// started in it; `ok`, `failed`, `unknown` and the latencies count these, whenever their answer
/// came. The rates count the answers that came within the measured phase, over its length: what
/// trickles in after a stall does not raise them. Nor does a backlog from the warm-up: they count
/// no more operations than belong to the phase.
#[derive(Clone, Debug, Default, Serialize)]
pub struct OperationsReport {
    /// Operations that were acknowledged.
    pub ok: u64,
    /// Certainly without effect; in an open loop also what was due and never sent.
    pub failed: u64,
    /// The connection ended, or time ran out, before the answer came.
    pub unknown: u64,
    /// Answers within the measured phase that the rates leave out. They have still cost CPU time.
    #[serde(skip)]
    pub backlog: u64,
    /// Operations acknowledged a second.
    pub per_s: f64,
    /// Records of these a second.
    pub records_per_s: f64,
    /// Bytes of these records a second.
    pub bytes_per_s: f64,
    /// Latencies of the acknowledged.
    pub latency_us: LatencyReport,
}

/// Delivery to followers: from the start of an append (in an open loop the intended one) until
/// its records have come to a follower, each record and follower for itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct FollowReport {
    /// Followers that took the records.
    pub followers: usize,
    /// Deliveries of records whose append was started in the measured phase.
    pub records: u64,
    /// Half of these took no longer, in microseconds.
    pub latency_us_p50: f64,
    /// 99 in 100 took no longer.
    pub latency_us_p99: f64,
    /// 999 in 1000 took no longer.
    pub latency_us_p999: f64,
    /// The longest of all latencies.
    pub latency_us_max: f64,
    /// Bytes of records that came to followers a second, in the measured phase.
    pub bytes_per_s: f64,
    /// Followers that had not got everything some seconds after the load: above 0 the latencies
    /// lack the longest ones.
    pub late: usize,
}

/// What one agent did.
#[derive(Clone, Debug, Default, Serialize)]
pub struct AgentReport {
    /// The address of the agent.
    pub agent: String,
    /// The version of loggos that it runs.
    pub version: String,
    /// Processors that it may use.
    pub cpus: usize,
    /// A message to it and back, in microseconds: all agents start within about half of this.
    pub round_trip_us: f64,
    /// Connections that the agent had.
    pub connections: usize,
    /// CPU time of its process in the measured phase.
    pub cpu_s: f64,
    /// CPU time for each operation that was acknowledged to it.
    pub cpu_us_per_op: Option<f64>,
    /// What became of its appends.
    pub appends: OperationsReport,
    /// What became of its reads; null when there were none.
    pub reads: Option<OperationsReport>,
}

/// CPU time for each of `operations`, in microseconds; none of nothing.
pub(crate) fn cpu_us_per_operation(cpu_s: f64, operations: f64) -> Option<f64> {
    (operations > 0.0).then(|| round_us(cpu_s * 1e6 / operations))
}

/// How an open loop kept to its times in the measured phase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct PaceReport {
    /// Whether the cluster did not keep up: operations that were due were never sent, or under
    /// [`PACE_KEPT_MIN`] of the rate was acknowledged.
    pub behind: bool,
    /// Operations due a second.
    pub offered_per_s: f64,
    /// Operations due and never sent; they count as failed.
    pub unsent: u64,
    /// From when an operation was due until it was sent: half took no longer, in microseconds.
    /// It is the load generator's own lateness as long as not all of `inflight` are out, and part
    /// of the latencies always.
    pub lag_us_p50: f64,
    /// 99 in 100 took no longer.
    pub lag_us_p99: f64,
    /// The longest that an operation was late.
    pub lag_us_max: f64,
}

/// The part of an open loop's rate that must be acknowledged for the cluster to have kept up.
pub const PACE_KEPT_MIN: f64 = 0.97;

impl PaceReport {
    /// Of a run of `workload` that acknowledged `answered_per_s` operations a second and left
    /// `unsent` ones; none of a closed loop.
    pub fn new(
        workload: &Workload,
        answered_per_s: f64,
        unsent: u64,
        lag: &Latencies,
    ) -> Option<PaceReport> {
        let Pacing::Open { rate_per_s } = workload.pacing else { return None };
        let offered_per_s = rate_per_s / workload.records_per_append as f64;
        let lag = lag.report();
        Some(PaceReport {
            behind: unsent > 0 || answered_per_s < PACE_KEPT_MIN * offered_per_s,
            offered_per_s,
            unsent,
            lag_us_p50: lag.p50,
            lag_us_p99: lag.p99,
            lag_us_max: lag.max,
        })
    }

    /// What there is to be said when the cluster was behind.
    pub fn warning(&self, answered_per_s: f64, inflight: usize) -> Option<String> {
        self.behind.then(|| {
            let mut text = format!(
                "the cluster was behind: it took {} of the {} operations/s that were due",
                count(answered_per_s),
                count(self.offered_per_s)
            );
            if self.unsent > 0 {
                let unsent = count(self.unsent as f64);
                text.push_str(&format!("; {unsent} were never sent, count as failed, and are in"));
                text.push_str(" no latency");
            }
            text.push_str(&format!(" (a lower --rate, or more --inflight than {inflight})"));
            text
        })
    }
}

/// How the leader batched: differences of its counters over the measured phase.
#[derive(Clone, Debug, Default, Serialize)]
pub struct BatchingReport {
    /// Slots that were chosen meanwhile.
    pub slots: u64,
    /// Records in a slot, on average.
    pub records_per_slot_mean: f64,
    /// Durable writes to the leader's log.
    pub durable_writes: u64,
    /// Bytes written to the leader's log, padding included.
    pub log_bytes: u64,
}

/// What the host can do at best, measured before the load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct BaselineReport {
    /// Median of a 4 KiB durable O_DIRECT overwrite at depth 1.
    pub durable_write_us_p50: f64,
    /// Median TCP round trip of 64 bytes between two threads that sleep until woken.
    pub round_trip_us_p50: f64,
    /// The price of a lone commit: one durable write and two round trips (one with one node).
    pub commit_us: f64,
    /// The best bandwidth of durable 1 MiB overwrites.
    pub durable_bytes_per_s: f64,
    /// The same to blocks that were reserved and never written, as a growing log's are.
    pub fresh_bytes_per_s: f64,
    /// Median of the 4 KiB overwrite beside those of two other writers on the same disk.
    pub shared_write_us_p50: f64,
    /// The price of a commit with that write.
    pub shared_commit_us: f64,
    /// The bandwidth of durable 1 MiB overwrites of three writers together.
    pub shared_bytes_per_s: f64,
    /// The mean bandwidth of one writer on fresh blocks, over up to two seconds.
    pub sustained_bytes_per_s: f64,
}

impl BaselineReport {
    /// The baseline of a cluster of `nodes`: the price of a lone commit from the parts that it has.
    pub fn of_cluster(self, nodes: usize) -> BaselineReport {
        // Client to leader and, with peers, leader to peer.
        let round_trips = if nodes > 1 { 2.0 } else { 1.0 };
        let network_us = round_trips * self.round_trip_us_p50;
        BaselineReport {
            commit_us: self.durable_write_us_p50 + network_us,
            shared_commit_us: self.shared_write_us_p50 + network_us,
            ..self
        }
    }
}

/// What the measured phase cost.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ResourcesReport {
    /// CPU time of all servers in the measured phase; null for a cluster elsewhere.
    pub server_cpu_s: Option<f64>,
    /// The largest resident size of a server; null for a cluster elsewhere.
    pub server_rss_bytes_max: Option<u64>,
    /// CPU time of the load generator in the measured phase.
    pub loadgen_cpu_s: f64,
    /// CPU time of all servers for each acknowledged append, in microseconds; null when they do not
    /// tell, and where there were reads too.
    pub server_cpu_us_per_append: Option<f64>,
    /// CPU time of the load generator for each acknowledged operation, in microseconds; null when
    /// there was none.
    pub loadgen_cpu_us_per_op: Option<f64>,
}

impl ResourcesReport {
    /// What a run over `duration_s` seconds cost that acknowledged as much as `appends` and `reads`
    /// say.
    pub fn new(
        server_cpu_s: Option<f64>,
        server_rss_bytes_max: Option<u64>,
        loadgen_cpu_s: f64,
        (appends, reads): (&OperationsReport, Option<&OperationsReport>),
        duration_s: f64,
    ) -> ResourcesReport {
        // What was answered in the measured phase, as the CPU time was spent in it.
        let operations_per_s = appends.per_s + reads.map_or(0.0, |reads| reads.per_s);
        let operations = operations_per_s * duration_s
            + (appends.backlog + reads.map_or(0, |reads| reads.backlog)) as f64;
        let each_us = |cpu_s: f64| cpu_us_per_operation(cpu_s, operations);
        ResourcesReport {
            server_cpu_s,
            server_rss_bytes_max,
            loadgen_cpu_s,
            server_cpu_us_per_append: server_cpu_s.filter(|_| reads.is_none()).and_then(each_us),
            loadgen_cpu_us_per_op: each_us(loadgen_cpu_s),
        }
    }
}
