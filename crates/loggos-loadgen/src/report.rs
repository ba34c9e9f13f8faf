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
    pub host: HostReport,
    pub cluster: ClusterReport,
    pub workload: WorkloadReport,
    /// The outcomes, throughput and latency of appends.
    pub appends: OperationsReport,
    /// The outcomes, throughput and latency of reads; null without reads.
    pub reads: Option<OperationsReport>,
    /// How the leader batched in the measured phase.
    pub batching: Option<BatchingReport>,
    /// The host's hardware baseline; null without `--floor`.
    pub floor: Option<BaselineReport>,
    /// What the run cost in CPU and memory.
    pub resources: ResourcesReport,
    /// Delivery statistics for subscribers; null without `--follow`.
    pub follow: Option<FollowReport>,
    /// The leader's commit latency by stage, since it started; null if not reported.
    pub stages: Option<Vec<StageStatus>>,
    /// How well an open loop kept to its schedule; null for a closed loop.
    pub pace: Option<PaceReport>,
    /// Per-agent results; null without `--agents`. The other fields cover all agents together.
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

#[derive(Clone, Debug, Serialize)]
pub struct HostReport {
    pub kernel: String,
    /// Processors this process may use.
    pub cpus: usize,
    pub cpu_model: String,
    pub memory_bytes: u64,
    /// The filesystem under the embedded cluster's data; null for a cluster elsewhere.
    pub filesystem: Option<String>,
    /// The disk that holds that filesystem; null if unknown.
    pub disk: Option<String>,
    /// The I/O backend of the load generator and of the baseline measurement.
    pub io: IoBackend,
}

#[derive(Clone, Debug, Serialize)]
pub struct ClusterReport {
    /// The number of members, or 0 for a null server.
    pub nodes: usize,
    /// The number of Paxos groups that hold logs.
    pub groups: usize,
    /// The number of replicas of each group. Omitted unless placement is on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u8>,
    /// Whether the benchmark used an embedded cluster.
    pub local: bool,
    /// What an acknowledgement means: [`DURABILITY_FSYNC`], unless the run has no cluster.
    pub durability: &'static str,
    /// Bytes of log space that each node was set to preallocate, in whole segments; null if the
    /// benchmark did not start the nodes.
    pub preallocate_bytes: Option<u64>,
    /// The I/O backend of the first group's leader; null if not reported.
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
/// Durability is unknown, because the load generator sees only gateways and not their cluster.
pub const DURABILITY_UNKNOWN: &str = "unknown";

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

/// The outcomes, throughput and latency of one kind of operation.
///
/// An operation belongs to the measured phase if it started in it or, in an open loop, was
/// scheduled to. `ok`, `failed`, `unknown` and the latencies count these operations, however late
/// the reply. The rates count only replies that arrived during the phase, so late replies after a
/// stall do not raise them. That count is capped at the phase's own operations, so a backlog from
/// the warm-up does not raise them either.
#[derive(Clone, Debug, Default, Serialize)]
pub struct OperationsReport {
    /// Operations that were acknowledged.
    pub ok: u64,
    /// Operations known to have had no effect, including those that an open loop never sent.
    pub failed: u64,
    /// The connection ended, or time ran out, before the answer came.
    pub unknown: u64,
    /// Replies in the measured phase that the rates omit as warm-up backlog. They still cost CPU.
    #[serde(skip)]
    pub backlog: u64,
    /// Acknowledged operations per second.
    pub per_s: f64,
    /// Records per second in the acknowledged operations.
    pub records_per_s: f64,
    /// Record bytes per second in the acknowledged operations.
    pub bytes_per_s: f64,
    /// The latencies of acknowledged operations.
    pub latency_us: LatencyReport,
}

/// Delivery statistics for subscribers. Latency runs from an append's start (its scheduled start in
/// an open loop) to delivery, with one sample per record and subscriber.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct FollowReport {
    pub followers: usize,
    /// Deliveries of records whose append was started in the measured phase.
    pub records: u64,
    /// The median delivery latency in microseconds.
    pub latency_us_p50: f64,
    /// The 99th percentile in microseconds.
    pub latency_us_p99: f64,
    /// The 99.9th percentile in microseconds.
    pub latency_us_p999: f64,
    pub latency_us_max: f64,
    /// Record bytes delivered per second in the measured phase.
    pub bytes_per_s: f64,
    /// Subscribers that had not caught up a few seconds after the load ended. If this is nonzero,
    /// the slowest deliveries are missing from the latencies.
    pub late: usize,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct AgentReport {
    /// The address of the agent.
    pub agent: String,
    /// The version of loggos that it runs.
    pub version: String,
    /// Processors that it may use.
    pub cpus: usize,
    /// The round-trip time to the agent in microseconds. Start times are accurate to about half of
    /// it.
    pub round_trip_us: f64,
    pub connections: usize,
    /// CPU time of its process in the measured phase.
    pub cpu_s: f64,
    /// The agent's CPU time per acknowledged operation.
    pub cpu_us_per_op: Option<f64>,
    pub appends: OperationsReport,
    /// The agent's read statistics; null without reads.
    pub reads: Option<OperationsReport>,
}

/// CPU time per operation in microseconds, or `None` if there were no operations.
pub(crate) fn cpu_us_per_operation(cpu_s: f64, operations: f64) -> Option<f64> {
    (operations > 0.0).then(|| round_us(cpu_s * 1e6 / operations))
}

/// How well an open loop kept to its schedule in the measured phase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct PaceReport {
    /// Whether the cluster did not keep up: operations that were due were never sent, or under
    /// [`PACE_KEPT_MIN`] of the rate was acknowledged.
    pub behind: bool,
    /// Scheduled operations per second.
    pub offered_per_s: f64,
    /// Operations due and never sent; they count as failed.
    pub unsent: u64,
    /// The median delay from scheduled to actual send time, in microseconds. It is always included
    /// in the latencies. Below the `inflight` limit, the load generator itself causes it.
    pub lag_us_p50: f64,
    /// The 99th percentile of the send delay.
    pub lag_us_p99: f64,
    /// The longest that an operation was late.
    pub lag_us_max: f64,
}

/// The part of an open loop's rate that must be acknowledged for the cluster to have kept up.
pub const PACE_KEPT_MIN: f64 = 0.97;

impl PaceReport {
    /// Builds the report from the acknowledged rate and the number of unsent operations. Returns
    /// `None` for a closed loop.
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

    /// Returns a warning if the cluster did not keep up.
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
    /// Slots chosen during the measured phase.
    pub slots: u64,
    pub records_per_slot_mean: f64,
    /// Durable writes to the leader's log.
    pub durable_writes: u64,
    /// Bytes written to the leader's log, padding included.
    pub log_bytes: u64,
}

/// The host's hardware baseline, measured before the load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct BaselineReport {
    /// Median of a 4 KiB durable O_DIRECT overwrite at depth 1.
    pub durable_write_us_p50: f64,
    /// Median TCP round trip of 64 bytes between two threads that sleep until woken.
    pub round_trip_us_p50: f64,
    /// The minimum commit latency: one durable write and two round trips (one for a single node).
    pub commit_us: f64,
    /// The best bandwidth of durable 1 MiB overwrites.
    pub durable_bytes_per_s: f64,
    /// The best bandwidth to reserved but unwritten blocks, like those of a growing log.
    pub fresh_bytes_per_s: f64,
    /// The median latency of the 4 KiB overwrite while two other writers use the same disk.
    pub shared_write_us_p50: f64,
    /// The minimum commit latency when the disk is shared with two other writers.
    pub shared_commit_us: f64,
    /// The bandwidth of durable 1 MiB overwrites of three writers together.
    pub shared_bytes_per_s: f64,
    /// The mean bandwidth of one writer on fresh blocks, over up to two seconds.
    pub sustained_bytes_per_s: f64,
}

impl BaselineReport {
    /// Computes the minimum commit latencies for a cluster of `nodes` nodes.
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
    /// The servers' total CPU time per acknowledged append, in microseconds; null if they do not
    /// report it or the workload includes reads.
    pub server_cpu_us_per_append: Option<f64>,
    /// CPU time of the load generator for each acknowledged operation, in microseconds; null when
    /// there was none.
    pub loadgen_cpu_us_per_op: Option<f64>,
}

impl ResourcesReport {
    /// Builds the report, dividing CPU time by the operations acknowledged in `duration_s` seconds.
    pub fn new(
        server_cpu_s: Option<f64>,
        server_rss_bytes_max: Option<u64>,
        loadgen_cpu_s: f64,
        (appends, reads): (&OperationsReport, Option<&OperationsReport>),
        duration_s: f64,
    ) -> ResourcesReport {
        // Count every reply in the measured phase, because that is when CPU time was measured.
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
