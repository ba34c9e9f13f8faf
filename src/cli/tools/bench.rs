//! `loggos bench`: sets up the cluster, measures the baseline, runs the load and prints the report.

mod compare;
mod hosts;
mod ramp;
mod roles;
mod steal;
mod sweep;
mod target;
mod watch;

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use loggos_bench::comparison::to_text;
use loggos_bench::hosts::supervise;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::cli::args::{BenchArgs, BenchRole};
use crate::cli::client::confirm;
use crate::cli::client::targets::unreachable_targets;
use crate::cli::error::CliError;
use crate::cli::exposure::InsecureArgs;
use crate::cli::node::backend;
use crate::cli::node::doctor::BASELINE_TIME;
use crate::cli::output::Output;
use crate::cli::process::watch_signals;
use loggos_base::{Action, Secret, Token};
use loggos_client::blocking::Client;
use loggos_client::{ChangeOptions, ClientOptions, MemberChange, ReadLevel};
use loggos_loadgen::agents::{self, AgentError};
use loggos_loadgen::bench::{self, RunError};
use loggos_loadgen::gateway::{self, Protocol};
use loggos_loadgen::histogram::write_interval_log;
use loggos_loadgen::local::LocalCluster;
use loggos_loadgen::logs::{LogsError, OWN_LOG_PREFIX};
use loggos_loadgen::null;
use loggos_loadgen::report::{
    BaselineReport, BatchingReport, ClusterReport, DURABILITY_FSYNC, DURABILITY_NULL,
    DURABILITY_UNKNOWN, HostReport, Report, ResourcesReport, WorkloadReport, count, timeline,
};
use loggos_loadgen::run::{RunOptions, RunResult};
use loggos_loadgen::worker_pool::WorkerPoolError;
use loggos_loadgen::workload::Workload;
use loggos_node::wire::status::{IoBackend, StageStatus};
use loggos_protocol::placement::NodeState;
use loggos_security::Credentials;
use loggos_sys::uring::baseline::HardwareBaseline;
use loggos_sys::uring::host::{filesystem_of, probe, require_real_disk};
use target::{Target, describe_local, start_target};
use watch::Watch;

/// The timeout for fetching a node's counters.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// The file descriptors reserved in addition to the subscribers' sockets.
const OVERHEAD_FILES: usize = 2048;
/// The commit that this was built from, where the build knew.
const COMMIT: &str = match option_env!("LOGGOS_COMMIT") {
    Some(commit) => commit,
    None => "unknown",
};

/// Measures a cluster and prints the report.
pub(crate) fn run(args: &BenchArgs) -> Result<(), CliError> {
    match &args.role {
        Some(BenchRole::Null(role)) => return roles::null(role),
        Some(BenchRole::Agent(role)) => return roles::agent(role),
        Some(BenchRole::Janitor(role)) => return roles::janitor(role),
        Some(BenchRole::Host) => return supervise().map_err(CliError::failed),
        Some(BenchRole::Report(args)) => return compare::run(args),
        None => {}
    }
    let workloads = args.workloads()?;
    let stop = watch_signals()?;
    permit_files(args.follow);
    // Check the output files before any slow work, so that a bad path fails fast.
    args.report.as_deref().map(compare::check_page).transpose()?;
    if !args.hosts.hosts.is_empty() {
        return hosts::run(args, &workloads, &stop);
    }
    let histogram = args.histogram.as_deref().map(create).transpose()?;
    let folder = folder(args)?;
    let io = backend::choose(args.io, |why| note!("{why}"));
    let floor = measure_baseline(args, folder.as_deref(), io)?;
    interrupted(&stop)?;

    let host = host_report(folder.as_deref(), io);
    let setup = Setup { args, folder, floor, host, histogram, stop };
    let mut reports = Vec::new();
    // Interleave the cluster sizes, so that drift in the machine's speed favours none of them.
    let mut sizes = (0..args.repeat).flat_map(|_| &args.local);
    let result =
        sizes.try_for_each(|&size| measure_cluster(&setup, size, &workloads, &mut reports));
    // The runs before a failure are still worth reporting.
    result.and(summarize(&setup, &reports))
}

/// Writes the page and prints the table that compare the runs, where the flags ask for them.
fn summarize(setup: &Setup<'_>, reports: &[Report]) -> Result<(), CliError> {
    if reports.is_empty() {
        return Ok(());
    }
    if let Some(path) = &setup.args.report {
        compare::write_page(path, &compare::of_reports(reports)?)?;
    }
    let mut output = setup.output();
    if setup.args.compares() && !setup.args.json {
        output.write(to_text(&compare::of_reports(reports)?).as_bytes())?;
    }
    output.flush()
}

/// Starts a cluster of `size` nodes unless there is a target, and runs every load against it.
fn measure_cluster(
    setup: &Setup<'_>,
    size: u16,
    workloads: &[Workload],
    reports: &mut Vec<Report>,
) -> Result<(), CliError> {
    let args = setup.args;
    let target = start_target(args, size, setup.folder.as_deref(), setup.host.io, &setup.stop)?;
    let knows_nodes = args.protocol == Protocol::Native || args.target.is_empty();
    let mut credentials = match &target {
        Target::Local(cluster) => cluster.credentials().clone(),
        Target::Null(_) => Credentials::default(),
        Target::Elsewhere(_) => args.credentials.load()?,
    };
    InsecureArgs::default().check_token_route(&credentials, &args.target)?;
    let client = knows_nodes.then(|| connect(&target.addresses(), &credentials)).transpose()?;
    if let Some(client) = client.as_ref().filter(|_| !args.yes && reports.is_empty()) {
        spare_used_log(client, &workloads[0])?;
    }
    if let Some(client) = client.as_ref().filter(|_| args.local_tokens) {
        credentials.token = Some(create_token(client)?);
    }
    if let Some(client) = client.as_ref().filter(|_| !args.null) {
        // This raises the feature level for the connections of the load.
        client.set_compression(args.compression).map_err(CliError::failed)?;
    }
    if let Some((size, client)) = args.accept_quorum.zip(client.as_ref()) {
        let steps = [MemberChange::SetAcceptQuorum(size)];
        client
            .change_members(&steps, ChangeOptions::default(), |_, _| {})
            .map_err(CliError::usage)?;
    }
    let mut workloads = workloads.to_vec();
    if let Some(client) = client.as_ref().filter(|_| args.connections.is_empty()) {
        // The groups of a running cluster are known only now.
        let groups = client.groups().map_err(CliError::failed)?.len();
        for load in &mut workloads {
            load.connections = load.connections.max(groups.min(load.logs));
        }
    }
    let mut bench = Bench { setup, target, credentials, client };
    let result = match (args.ramp, &workloads[..]) {
        (true, [workload]) => ramp::run(&bench, workload, reports),
        _ => sweep::run(&bench, &workloads, reports),
    };
    if let (Err(_), Target::Local(cluster)) = (&result, &mut bench.target) {
        // A dead node's own error is more useful than its clients' errors, so check it first.
        cluster.check().map_err(|error| describe_local(&error))?;
    }
    let stopped = bench.target.stop();
    result?;
    if let Some(path) = stopped? {
        note!("data and logs are kept in {}", path.display());
    }
    Ok(())
}

/// Creates an ordinary token for the load, because the root token skips per-command checks.
fn create_token(client: &Client) -> Result<Secret, CliError> {
    let (actions, all) = (vec![Action::Append, Action::Read, Action::Manage], vec!["*".to_owned()]);
    let token = Token {
        name: "bench".to_owned(),
        actions,
        logs: all.clone(),
        basins: all,
        ..Token::default()
    };
    client.create_token(&token).map_err(CliError::failed)
}

fn connect(addresses: &[String], credentials: &Credentials) -> Result<Client, CliError> {
    let options =
        ClientOptions { operation_timeout: STATUS_TIMEOUT, ..credentials.client_options() };
    Client::connect(addresses.to_vec(), options)
        .map_err(|error| unreachable_targets(addresses, &error))
}

/// What all runs of one command share.
struct Setup<'a> {
    args: &'a BenchArgs,
    folder: Option<PathBuf>,
    floor: Option<HardwareBaseline>,
    host: HostReport,
    /// The output file for the latency histogram of a single run.
    histogram: Option<(PathBuf, File)>,
    stop: Arc<AtomicBool>,
}

impl Setup<'_> {
    /// Where and how reports are printed.
    fn output(&self) -> Output {
        let mut output = Output::stdout();
        if !self.args.target.is_empty() {
            output.set_effect("the load was appended".to_owned());
        }
        output
    }
}

/// A cluster that is ready to be measured.
struct Bench<'a> {
    setup: &'a Setup<'a>,
    target: Target,
    /// The load authenticates with these.
    credentials: Credentials,
    /// `None` if the targets are gateways rather than nodes.
    client: Option<Client>,
}

impl Bench<'_> {
    /// Like [`Bench::measure`], but fails if the run was interrupted.
    fn measure_whole(&self, workload: &Workload) -> Result<Report, CliError> {
        let report = self.measure(workload)?;
        interrupted(&self.setup.stop)?;
        Ok(report)
    }

    /// Runs `workload` and returns its report, which is partial if the run was interrupted.
    fn measure(&self, workload: &Workload) -> Result<Report, CliError> {
        let measured = self.run_load(workload)?;

        if let Some((path, file)) = &self.setup.histogram {
            write_histogram(path, file, &measured.run)?;
        }
        Ok(self.report(workload, measured))
    }

    fn generate(&self, workload: &Workload, watch: &mut Watch<'_>) -> Result<RunResult, CliError> {
        let mut options = RunOptions {
            workload: workload.clone(),
            addresses: self.target.addresses(),
            credentials: self.credentials.clone(),
            cpus: std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
            io: self.setup.host.io,
            history: self.setup.args.history.clone(),
        };
        let agents: Vec<String> = self.setup.args.agents.iter().map(ToString::to_string).collect();
        if self.setup.args.protocol != Protocol::Native {
            options.addresses =
                self.target.cluster().map_or(options.addresses, LocalCluster::gateways);
            gateway::run(&options, self.setup.args.protocol, watch, &self.setup.stop).map_err(
                |error| {
                    CliError::usage(format!(
                        "the gateways {}: {error}",
                        options.addresses.join(", ")
                    ))
                },
            )
        } else if agents.is_empty() {
            bench::run(&options, watch, &self.setup.stop).map_err(describe_run)
        } else {
            agents::run(&options, &agents, watch, &self.setup.stop).map_err(describe_agents)
        }
    }

    fn run_load(&self, workload: &Workload) -> Result<Measured, CliError> {
        let client = self.client.as_ref();
        let map = client.and_then(|client| client.block_on(async |of| of.recent_map().await));
        let nodes = match &map {
            Some(map) => map.nodes.iter().filter(|node| node.state != NodeState::Drained).count(),
            None => client.and_then(|client| client.members().ok()).map_or(0, |all| all.len()),
        };
        let ids = client.map_or(Ok(Vec::new()), Client::groups).map_err(CliError::failed)?;
        let groups = ids.len() as u16;
        let mut watch = Watch::new(client, ids, self.target.cluster(), workload);
        let run = self.generate(workload, &mut watch);
        let steal_warning = watch.end().inspect(|text| note!("warning: {text}"));
        if !matches!(&run, Ok(run) if run.measured > Duration::ZERO) {
            interrupted(&self.setup.stop)?;
        }
        let run = run?;
        let mut warnings = doubts(&run, workload);
        warnings.iter().for_each(|text| note!("{text}"));
        warnings.extend(
            steal_warning
                .into_iter()
                .chain(self.setup.floor.as_ref().and_then(HardwareBaseline::warning)),
        );
        // With several groups, the first group's leader represents them all.
        let leader = watch.after.as_ref().and_then(|after| after.leaders.as_ref()?.first());
        let is_null = leader.is_some_and(|status| status.cluster == null::CLUSTER_NAME);
        let stages = leader.filter(|_| !is_null).map(|status| status.stages.clone());
        let accept_quorum = leader.filter(|_| !is_null).map(|status| status.accept_quorum);
        let io = leader.and_then(|status| status.resources.io);
        let (batching, server_cpu_s, server_rss_bytes_max) = match (watch.before, watch.after) {
            (Some(before), Some(after)) => (
                before.batching_until(&after).filter(|_| !is_null),
                before.cpu_s_until(&after),
                after.usage.map(|usage| usage.rss_bytes_max),
            ),
            _ => (None, None, None),
        };
        let is_null = is_null || self.setup.args.null;
        Ok(Measured {
            run,
            warnings,
            accept_quorum,
            is_null,
            nodes,
            groups,
            replicas: map.map(|map| map.settings.replicas),
            batching,
            stages,
            io,
            server_cpu_s,
            server_rss_bytes_max,
        })
    }

    fn report(&self, workload: &Workload, measured: Measured) -> Report {
        let nodes = match &self.target {
            _ if measured.is_null => 0,
            Target::Local(cluster) => cluster.addresses().len(),
            _ => measured.nodes,
        };
        let durability = match self.client {
            None => DURABILITY_UNKNOWN,
            _ if measured.is_null => DURABILITY_NULL,
            _ => DURABILITY_FSYNC,
        };
        let local = self.setup.args.target.is_empty();
        let preallocate_bytes = self.target.cluster().map(LocalCluster::preallocate_bytes);
        let run = measured.run;
        let mut load = WorkloadReport::from(workload);
        load.protocol = self.setup.args.protocol.name();
        if self.setup.args.protocol != Protocol::Native {
            load.payload = "constant";
        }
        load.duration_s = run.measured.as_secs_f64();
        Report {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            commit: COMMIT.to_owned(),
            host: self.setup.host.clone(),
            cluster: ClusterReport {
                nodes,
                groups: measured.groups.into(),
                replicas: measured.replicas,
                local,
                durability,
                preallocate_bytes,
                io: measured.io,
                tls: self.credentials.certificates.is_some(),
                tokens: self.credentials.token.is_some(),
                accept_quorum: measured.accept_quorum,
                target: self.setup.args.target.iter().map(ToString::to_string).collect(),
            },
            workload: load,
            interrupted: self.setup.stop.load(Ordering::Relaxed),
            batching: measured.batching,
            floor: self.setup.floor.as_ref().map(|floor| {
                let parts = BaselineReport {
                    durable_write_us_p50: floor.durable_write.us_p50,
                    round_trip_us_p50: floor.round_trip.us_p50,
                    durable_bytes_per_s: floor.durable_bytes_per_s,
                    fresh_bytes_per_s: floor.fresh_bytes_per_s,
                    sustained_bytes_per_s: floor.sustained_bytes_per_s,
                    shared_write_us_p50: floor.shared.durable_write.us_p50,
                    shared_bytes_per_s: floor.shared.durable_bytes_per_s,
                    ..BaselineReport::default()
                };
                parts.of_cluster(measured.replicas.map_or(nodes, usize::from))
            }),
            resources: ResourcesReport::new(
                measured.server_cpu_s,
                measured.server_rss_bytes_max,
                run.cpu.as_secs_f64(),
                (&run.appends, run.reads.as_ref()),
                run.measured.as_secs_f64(),
            ),
            appends: run.appends,
            reads: run.reads,
            follow: run.follow,
            stages: measured.stages,
            pace: run.pace,
            agents: run.agents,
            timeline: timeline(&run.intervals, run.measured),
            began_ms: run
                .began
                .duration_since(std::time::UNIX_EPOCH)
                .unwrap_or_default()
                .as_millis() as u64,
            command: command_line(),
            warnings: measured.warnings,
        }
    }
}

/// Fails if no operation of the measured phase was acknowledged.
fn verdict(report: &Report) -> Result<(), CliError> {
    let reads = report.reads.as_ref();
    if report.appends.ok + reads.map_or(0, |reads| reads.ok) > 0 {
        return Ok(());
    }
    // Any replies in the measured phase were to warm-up operations, so there are no latencies.
    let answered_per_s = report.appends.per_s + reads.map_or(0.0, |reads| reads.per_s);
    Err(CliError::failed(match report.pace {
        Some(pace) if answered_per_s > 0.0 => format!(
            "nothing that was due in the measured phase was sent in time: the cluster handled {} \
             of {} operations/s and was busy with earlier ones; lower --rate",
            count(answered_per_s),
            count(pace.offered_per_s)
        ),
        _ => "nothing was acknowledged; see the errors above".to_owned(),
    }))
}

/// Raises the open-file limit for the subscribers' sockets, up to the hard limit. Nodes started by
/// this process inherit it.
fn permit_files(followers: usize) {
    let limit = getrlimit(Resource::Nofile);
    let wanted = (followers + OVERHEAD_FILES) as u64;
    if limit.current.is_some_and(|current| current < wanted) {
        let current = limit.maximum.map_or(Some(wanted), |maximum| Some(wanted.min(maximum)));
        if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current, ..limit }) {
            tracing::warn!(%error, wanted, "failed to raise the limit of open files far enough");
        }
    }
}

fn interrupted(stop: &AtomicBool) -> Result<(), CliError> {
    if stop.load(Ordering::Relaxed) {
        Err(CliError::failed("interrupted; there is no report"))
    } else {
        Ok(())
    }
}

fn create(path: &Path) -> Result<(PathBuf, File), CliError> {
    match File::create(path) {
        Ok(file) => Ok((path.to_owned(), file)),
        Err(error) => Err(CliError::file(path, error)),
    }
}

/// The folder on a real disk for the embedded cluster's data and the baseline, if one is needed.
fn folder(args: &BenchArgs) -> Result<Option<PathBuf>, CliError> {
    if let Some(data) = &args.data {
        if !data.is_dir() {
            let data = data.display();
            return Err(CliError::usage(format!(
                "--data {data} is not a directory; create it first"
            )));
        }
        require_real_disk(data).map_err(CliError::usage)?;
        return Ok(Some(data.clone()));
    }
    if args.null && !args.floor {
        return Ok(None);
    }
    if !args.target.is_empty() {
        return if args.floor {
            Err(CliError::usage(
                "--floor with --target needs --data: a folder on the disk that the nodes use",
            ))
        } else {
            Ok(None)
        };
    }
    let is_real = |path: &PathBuf| filesystem_of(path).is_ok_and(|found| !found.in_memory);
    let candidates = [std::env::temp_dir(), PathBuf::from(".")];
    candidates.into_iter().find(is_real).map(Some).ok_or_else(|| {
        CliError::usage(
            "neither the temporary nor the current directory is on a real disk; use --data DIR",
        )
    })
}

fn measure_baseline(
    args: &BenchArgs,
    folder: Option<&Path>,
    io: IoBackend,
) -> Result<Option<HardwareBaseline>, CliError> {
    let Some(folder) = folder.filter(|_| args.floor) else { return Ok(None) };
    note!("measuring the baseline in {} …", folder.display());
    let floor = backend::measure_baseline(io, folder, BASELINE_TIME).map_err(|error| {
        CliError::usage(format!("the baseline cannot be measured: {error}; see `loggos doctor`"))
    })?;
    if let Some(warning) = floor.warning() {
        note!("warning: {warning}");
    }
    Ok(Some(floor))
}

fn describe_run(error: RunError) -> CliError {
    match error {
        RunError::Workers(WorkerPoolError::Start(_))
        | RunError::Follow(_)
        | RunError::Logs(LogsError::Connections { .. })
        | RunError::History { .. } => CliError::usage(error),
        _ => CliError::failed(error),
    }
}

fn describe_agents(error: AgentError) -> CliError {
    match error {
        AgentError::Count(_) | AgentError::Logs(LogsError::Connections { .. }) => {
            CliError::usage(error)
        }
        _ => CliError::failed(error),
    }
}

/// The raw measurements from which a report is built.
struct Measured {
    run: RunResult,
    warnings: Vec<String>,
    accept_quorum: Option<usize>,
    /// Whether the target was a null server.
    is_null: bool,
    /// The number of members, if a node reported it.
    nodes: usize,
    groups: u16,
    replicas: Option<u8>,
    batching: Option<BatchingReport>,
    stages: Option<Vec<StageStatus>>,
    /// The I/O backend of the first group's leader.
    io: Option<IoBackend>,
    server_cpu_s: Option<f64>,
    server_rss_bytes_max: Option<u64>,
}

/// Returns warnings about the validity of this run's figures.
fn doubts(run: &RunResult, workload: &Workload) -> Vec<String> {
    let reads = run.reads.clone().unwrap_or_default();
    let backlog = run.appends.backlog + reads.backlog;
    let behind =
        run.pace.and_then(|pace| pace.warning(run.appends.per_s + reads.per_s, workload.inflight));
    let stalled = (backlog * 100 > run.appends.ok + reads.ok).then(|| {
        format!("the warm-up left a backlog of {backlog} operations, which the rates omit")
    });
    let error = run.first_error.as_ref().map(|error| format!("the first error was: {error}"));
    [behind, stalled, error].into_iter().flatten().collect()
}

/// Keeps the load out of a log that holds an application's records.
fn spare_used_log(client: &Client, workload: &Workload) -> Result<(), CliError> {
    let is_own = |name: &str| {
        let number = name.strip_prefix(OWN_LOG_PREFIX);
        number.is_some_and(|number| number.len() == 4 && number.parse::<u16>().is_ok())
    };
    let is_at_risk = |name: &&str| workload.append_percent > 0 && !is_own(name);
    let Some(name) = workload.log.as_deref().filter(is_at_risk) else { return Ok(()) };
    match client.find_log(name, ReadLevel::ReadIndex).map_err(CliError::failed)? {
        Some(log) if log.tail > 0 => {
            let effect = format!("the load would be mixed with the records of the log {name:?}");
            confirm::require(&effect, "--yes", false)
        }
        _ => Ok(()),
    }
}

/// The command that this process was started with, as it could be typed again.
fn command_line() -> String {
    let quoted = |word: std::ffi::OsString| match word.to_string_lossy() {
        word if word.chars().all(|c| c.is_alphanumeric() || "-_.,:/=@".contains(c)) => {
            format!(" {word}")
        }
        word => format!(" '{}'", word.replace('\'', r"'\''")),
    };
    format!("loggos{}", String::from_iter(std::env::args_os().skip(1).map(quoted)))
}

fn write_histogram(path: &Path, file: &File, run: &RunResult) -> Result<(), CliError> {
    let mut writer = BufWriter::new(file);
    write_interval_log(&mut writer, run.began, &run.intervals)
        .and_then(|()| writer.flush())
        .map_err(|error| CliError::failed(format!("{}: {error}", path.display())))
}

fn host_report(folder: Option<&Path>, io: IoBackend) -> HostReport {
    let host = probe(folder);
    HostReport {
        kernel: host.kernel,
        cpus: host.cpus,
        cpu_model: host.cpu_model.unwrap_or_else(|| "unknown".to_owned()),
        memory_bytes: host.memory_bytes,
        filesystem: host.filesystem.map(|filesystem| filesystem.kind),
        disk: host.device.map(|device| match device.model {
            Some(model) => format!("{} ({model})", device.name),
            None => device.name,
        }),
        io,
    }
}
