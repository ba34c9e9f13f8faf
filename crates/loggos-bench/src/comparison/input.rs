//! Reads the output of `bench --json`. Fields that older releases lack are optional.

use serde::Deserialize;
use serde_json::{Value, json};

use crate::report::{DURABILITY_NULL, LatencyReport};

/// One benchmark run: the fields of its JSON report that comparisons use.
#[derive(Debug, Deserialize)]
pub struct Run {
    /// The file that the run came from. Runs from different files are never averaged.
    #[serde(skip)]
    pub(super) source: String,
    version: String,
    commit: String,
    host: Host,
    pub(super) cluster: Cluster,
    pub(super) workload: Load,
    appends: Operations,
    reads: Option<Operations>,
    pub(super) resources: Resources,
    #[serde(default)]
    pub(super) interrupted: bool,
    #[serde(default)]
    timeline: Vec<Second>,
    pub(super) began_ms: Option<u64>,
    pub(super) command: Option<String>,
    #[serde(default)]
    pub(super) warnings: Vec<String>,
    agents: Option<Vec<Value>>,
    /// A description of each host. Like `limited_by` and `data`, it is set only in runs with
    /// `--hosts`.
    #[serde(default)]
    pub(super) hosts: Vec<String>,
    pub(super) limited_by: Option<String>,
    data: Option<String>,
    /// The result of a rate search (`--ramp`). Set only on the search's first run.
    pub(super) knee: Option<Knee>,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
pub(super) struct Knee {
    pub records_per_s: Option<f64>,
    pub bounded: Option<bool>,
    pub p99_us_max: Option<f64>,
}

#[derive(Debug, Deserialize)]
struct Host {
    cpus: u32,
    cpu_model: String,
    kernel: String,
    disk: Option<String>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Cluster {
    pub nodes: u8,
    groups: Option<u16>,
    pub replicas: Option<u8>,
    local: bool,
    durability: String,
    io: Option<String>,
    tls: Option<bool>,
    tokens: Option<bool>,
    accept_quorum: Option<u8>,
    preallocate_bytes: Option<u64>,
    #[serde(default)]
    target: Vec<String>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Load {
    pub rate_per_s: Option<f64>,
    duration_s: Option<f64>,
    warmup_s: Option<f64>,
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

    /// Returns the append statistics, or the read statistics if the workload only reads.
    pub(super) fn operations(&self) -> &Operations {
        self.reads.as_ref().filter(|_| self.only_reads()).unwrap_or(&self.appends)
    }

    /// How many of [`Run::operations`] completed in each second.
    pub(super) fn timeline(&self) -> impl Iterator<Item = f64> {
        self.timeline.iter().map(|at| if self.only_reads() { at.reads } else { at.appends })
    }

    /// Returns a sentence that describes the load generator's machine and build.
    pub(super) fn origin(&self) -> String {
        let Run { version, commit, host: Host { cpus, cpu_model, kernel, .. }, .. } = self;
        let place = if self.cluster.local { "All nodes and the load" } else { "The load" };
        format!(
            "{place} ran on {cpus} CPUs ({cpu_model}, Linux {kernel}) with loggos \
             {version} ({commit})."
        )
    }

    /// Returns phrases that describe the run's environment. Runs with different phrases are not
    /// averaged. A phrase appears in a row's label only if two rows would otherwise have the same
    /// name.
    pub(super) fn circumstances(&self) -> Vec<String> {
        let Run { host, cluster, workload, .. } = self;
        let phrases = [
            Some(format!("loggos {} ({})", self.version, self.commit)),
            Some(format!("{} x {}, Linux {}", host.cpus, host.cpu_model, host.kernel)),
            host.disk.as_ref().map(|disk| format!("on {disk}")),
            (!cluster.target.is_empty()).then(|| cluster.target.join(",")),
            (cluster.preallocate_bytes == Some(0)).then(|| "no preallocation".to_owned()),
            self.hosts
                .first()
                .and_then(|host| host.split(' ').next())
                .map(|name| format!("load from {name}")),
            self.data.as_ref().map(|path| format!("in {path}")),
            self.agents.as_ref().map(|agents| format!("{} agents", agents.len())),
            workload.duration_s.map(|seconds| format!("{seconds:.1} s")),
            workload.warmup_s.map(|seconds| format!("{seconds} s of warm-up")),
        ];
        phrases.into_iter().flatten().collect()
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
            above(0, cluster.replicas.map(u32::from), "replicas"),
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
            (cluster.tls == Some(true)).then(|| "TLS".to_owned()),
            (cluster.tokens == Some(true)).then(|| "tokens".to_owned()),
            cluster
                .accept_quorum
                .filter(|size| *size != cluster.replicas.unwrap_or(cluster.nodes) / 2 + 1)
                .map(|size| format!("quorum {size}")),
            cluster.io.as_ref().map(|io| format!("io {io}")),
            (cluster.durability == DURABILITY_NULL).then(|| "null server".to_owned()),
        ];
        phrases.into_iter().flatten().collect()
    }
}

/// Parses a sequence of JSON values, each a single run, a sweep or a rate search (`--ramp`). Labels
/// every run with `source`.
pub fn parse_runs(text: &str, source: &str) -> serde_json::Result<Vec<Run>> {
    let mut runs = Vec::new();
    for value in serde_json::Deserializer::from_str(text).into_iter() {
        for report in reports_in(value?) {
            runs.push(Run { source: source.to_owned(), ..serde_json::from_value(report)? });
        }
    }
    Ok(runs)
}

/// Flattens the output of a sweep or a rate search into one report per run. A search's result is
/// added to its first report as `knee`.
pub fn reports_in(mut value: Value) -> Vec<Value> {
    if let Some(criteria) = value.as_object_mut().and_then(|ramp| ramp.remove("ramp")) {
        let found = &value["knee"];
        let knee = json!({
                    "records_per_s": found["records_per_s"],
                    "bounded": found["bounded"],
                    "p99_us_max": criteria["p99_us_max"],
        });
        let mut steps = reports_in(value);
        if let Some(Value::Object(first)) = steps.first_mut() {
            first.insert("knee".to_owned(), knee);
        }
        return steps;
    }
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
