//! The fields of `loggos bench --json` that the figures use.
//!
//! Results of other systems have the same format, so the same code reads them. Other fields are
//! ignored, but remain in the raw files.

use std::collections::BTreeMap;

use loggos_bench::report::LatencyReport;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct BenchReport {
    /// The version of what was measured.
    pub version: String,
    /// The commit that it was built from; empty for other systems.
    #[serde(default)]
    pub commit: String,
    pub host: HostReport,
    pub cluster: ClusterReport,
    pub workload: WorkloadReport,
    /// What became of it.
    pub appends: OperationsReport,
    /// The least that the machine needs; with `--floor` only.
    #[serde(default)]
    pub floor: Option<BaselineReport>,
    #[serde(default)]
    pub resources: ResourcesReport,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct HostReport {
    pub kernel: String,
    pub cpus: usize,
    pub cpu_model: String,
    pub memory_bytes: u64,
    #[serde(default)]
    pub filesystem: Option<String>,
    #[serde(default)]
    pub disk: Option<String>,
    /// How the load generator used the network, and how the baseline was measured: `uring`, or
    /// `posix` where the host forbids io_uring. Unknown in older reports.
    #[serde(default)]
    pub io: Option<String>,
}

impl HostReport {
    /// One line to read.
    pub fn to_text(&self) -> String {
        let text = format!(
            "{} cpus, {}, {:.1} GB memory, kernel {}, {} on {}",
            self.cpus,
            self.cpu_model,
            self.memory_bytes as f64 / 1e9,
            self.kernel,
            self.filesystem.as_deref().unwrap_or("?"),
            self.disk.as_deref().unwrap_or("?")
        );
        match &self.io {
            Some(io) => format!("{text}, io {io}"),
            None => text,
        }
    }
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct ClusterReport {
    pub nodes: usize,
    /// What an acknowledgement means.
    pub durability: String,
    /// Paxos groups; other systems have none.
    #[serde(default)]
    pub groups: Option<usize>,
    /// Bytes of log that each node had filled with zeros ahead; unknown in older reports, and of
    /// clusters that the bench did not make.
    #[serde(default)]
    pub preallocate_bytes: Option<u64>,
    /// How the leader used disk and network: `uring` or `posix`. Unknown in older reports, and of
    /// other systems.
    #[serde(default)]
    pub io: Option<String>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct WorkloadReport {
    pub connections: usize,
    /// In flight on each; in an open loop the most.
    pub inflight: usize,
    pub record_bytes: usize,
    /// Measured for so long.
    pub duration_s: f64,
    /// Loaded before for so long.
    pub warmup_s: f64,
    /// Of an open loop.
    #[serde(default)]
    pub rate_per_s: Option<f64>,
    /// Whether appends were merged into runs. Older builds and other systems do not say.
    #[serde(default)]
    pub runs: bool,
}

/// What became of the operations.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct OperationsReport {
    pub ok: u64,
    /// Certainly without effect, or refused.
    pub failed: u64,
    pub unknown: u64,
    pub per_s: f64,
    /// Their bytes a second.
    pub bytes_per_s: f64,
    pub latency_us: LatencyReport,
}

/// What the machine can do at best.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct BaselineReport {
    /// A 4 KiB durable overwrite.
    pub durable_write_us_p50: f64,
    /// A TCP round trip on loopback.
    pub round_trip_us_p50: f64,
    pub commit_us: f64,
    pub durable_bytes_per_s: f64,
    /// The leader's network. None where all replicas share one machine and its disk.
    #[serde(default)]
    pub network_bytes_per_s: Option<f64>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct ResourcesReport {
    /// CPU time of all servers in the measured phase.
    #[serde(default)]
    pub server_cpu_s: Option<f64>,
    /// CPU time of the load generator in the measured phase.
    #[serde(default)]
    pub loadgen_cpu_s: Option<f64>,
    /// The first for each append that was acknowledged in the measured phase, in microseconds; not
    /// in older reports, nor in those of other systems.
    #[serde(default)]
    pub server_cpu_us_per_append: Option<f64>,
    #[serde(default)]
    pub loadgen_cpu_us_per_op: Option<f64>,
    /// What all servers wrote to their disks for each append; of `figures hosts` only.
    #[serde(default)]
    pub server_written_bytes_per_append: Option<f64>,
}

impl BenchReport {
    /// Operations in flight on all connections.
    pub fn depth(&self) -> usize {
        self.workload.connections * self.workload.inflight
    }

    /// What the report tells of the host, by name: two runs compare only where these are equal.
    pub fn host_fields(&self) -> BTreeMap<&'static str, String> {
        let host = &self.host;
        let fields = [
            ("kernel", Some(host.kernel.clone())),
            ("processors", Some(format!("{} x {}", host.cpus, host.cpu_model))),
            // Rounded: it differs a little from one start of a machine to the next.
            ("memory", Some(format!("{:.1} GB", host.memory_bytes as f64 / 1e9))),
            ("filesystem", host.filesystem.clone()),
            ("disk", host.disk.clone()),
            ("io", host.io.clone()),
            ("io of the nodes", self.cluster.io.clone()),
        ];
        fields.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }
}
