//! Reads the output of `bench --json`. Fields that older releases lack are optional.

use std::path::Path;

use loggos_loadgen::histogram::LatencyReport;
use loggos_loadgen::report::DURABILITY_NULL;
use serde::Deserialize;
use serde_json::Value;

use crate::cli::error::CliError;

/// The parts of a report that comparisons use.
#[derive(Debug, Deserialize)]
pub(super) struct Run {
    /// The file that the run came from. Runs from different files are never averaged.
    #[serde(skip)]
    pub source: String,
    version: String,
    commit: String,
    host: Host,
    pub cluster: Cluster,
    pub workload: Load,
    appends: Operations,
    reads: Option<Operations>,
    pub resources: Resources,
    #[serde(default)]
    pub interrupted: bool,
    #[serde(default)]
    timeline: Vec<Second>,
}

#[derive(Debug, Deserialize)]
struct Host {
    cpus: u32,
    cpu_model: String,
    kernel: String,
}

#[derive(Debug, Deserialize)]
pub(super) struct Cluster {
    pub nodes: u8,
    groups: Option<u16>,
    local: bool,
    durability: String,
    io: Option<String>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Load {
    pub rate_per_s: Option<f64>,
    connections: u32,
    inflight: u32,
    records_per_append: u32,
    record_bytes: u32,
    append_percent: u8,
    level: Option<String>,
    read_from: Option<String>,
    sessions: Option<bool>,
    runs: Option<bool>,
    logs: Option<u32>,
    follow: Option<u32>,
    protocol: Option<String>,
    payload: Option<String>,
    compression: Option<String>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Operations {
    pub ok: u64,
    pub failed: u64,
    pub unknown: u64,
    pub per_s: f64,
    pub latency_us: LatencyReport,
}

#[derive(Debug, Deserialize)]
pub(super) struct Resources {
    pub server_cpu_us_per_append: Option<f64>,
}

#[derive(Debug, Deserialize)]
struct Second {
    appends: f64,
    reads: f64,
}

impl Run {
    pub(super) fn only_reads(&self) -> bool {
        self.workload.append_percent == 0
    }

    /// The appends, or the reads of a load without appends.
    pub(super) fn operations(&self) -> &Operations {
        self.reads.as_ref().filter(|_| self.only_reads()).unwrap_or(&self.appends)
    }

    /// How many of [`Run::operations`] completed in each second.
    pub(super) fn timeline(&self) -> impl Iterator<Item = f64> {
        self.timeline.iter().map(|at| if self.only_reads() { at.reads } else { at.appends })
    }

    /// The build and the machine of the load generator.
    pub(super) fn origin(&self) -> String {
        let Run { version, commit, host: Host { cpus, cpu_model, kernel }, .. } = self;
        let place = if self.cluster.local { "All nodes and the load" } else { "The load" };
        format!(
            "{place} ran on {cpus} CPUs ({cpu_model}, Linux {kernel}) with loggos \
             {version} ({commit})."
        )
    }

    /// Phrases that describe the run, apart from the cluster's size and the offered rate.
    pub(super) fn settings(&self) -> Vec<String> {
        let (load, cluster) = (&self.workload, &self.cluster);
        let above = |least: u32, number: Option<u32>, noun: &str| {
            number.filter(|number| *number > least).map(|number| format!("{number} {noun}"))
        };
        let phrases = [
            Some(format!("{} x {} in flight", load.connections, load.inflight)),
            Some(format!("{} B records", load.record_bytes)),
            above(1, Some(load.records_per_append), "records per append"),
            above(1, cluster.groups.map(u32::from), "groups"),
            above(1, load.logs, "logs"),
            above(0, load.follow, "subscribers"),
            load.payload.as_ref().map(|payload| format!("{payload} payload")),
            load.compression.clone().filter(|codec| codec != "none"),
            load.protocol.clone().filter(|protocol| protocol != "native"),
            (load.append_percent < 100).then(|| format!("{}% reads", 100 - load.append_percent)),
            load.level.as_ref().map(|level| format!("level {level}")),
            load.read_from.as_ref().map(|node| format!("read from {node}")),
            (load.sessions != Some(true)).then(|| "no sessions".to_owned()),
            (load.runs != Some(true)).then(|| "no runs".to_owned()),
            cluster.io.as_ref().map(|io| format!("io {io}")),
            (cluster.durability == DURABILITY_NULL).then(|| "null server".to_owned()),
        ];
        phrases.into_iter().flatten().collect()
    }
}

/// Reads single runs, sweeps and ramps, in any layout of JSON.
pub(super) fn read(path: &Path) -> Result<Vec<Run>, CliError> {
    let invalid = |error| {
        CliError::file(path, format!("this is not the output of `loggos bench --json`: {error}"))
    };
    let text = std::fs::read_to_string(path).map_err(|error| CliError::file(path, error))?;
    let mut runs = Vec::new();
    for value in serde_json::Deserializer::from_str(text.trim_start_matches('\u{feff}')).into_iter()
    {
        for report in reports_in(value.map_err(invalid)?) {
            let run: Run = serde_json::from_value(report).map_err(invalid)?;
            runs.push(Run { source: path.display().to_string(), ..run });
        }
    }
    if runs.is_empty() {
        return Err(CliError::file(path, "the file contains no runs"));
    }
    Ok(runs)
}

fn reports_in(mut value: Value) -> Vec<Value> {
    for wrapper in ["steps", "report"] {
        if let Some(inner) = value.get_mut(wrapper) {
            return reports_in(inner.take());
        }
    }
    match value {
        Value::Array(values) => values.into_iter().flat_map(reports_in).collect(),
        report => vec![report],
    }
}
