//! The flags of `loggos bench`, and the loads that they describe.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::TypedValueParser;
use clap::{Args, Subcommand};
use loggos_base::limits::{GROUPS_MAX, MEMBERS_MAX};
use loggos_flags::{MILLISECOND, Trimmed, number, time_as};
use loggos_loadgen::gateway::{Protocol, STAMP_BYTES};
use loggos_loadgen::payload::Payload;
use loggos_loadgen::workload::{Pacing, ReadFrom, ReadLevel, Workload};
use loggos_protocol::Compression;

use super::super::error::CliError;
use super::PREALLOCATE_BYTES_MAX;
use super::target::TargetParser;
use super::units::{bytes_in, seconds};
use crate::cli::addresses::{EVERY_INTERFACE, with_default_host};
use crate::cli::admin::members::HostPort;
use crate::cli::node::backend::IoFlag;

const SWEEP_RUNS_MAX: usize = 256;
/// The default number of operations in flight per connection.
const INFLIGHT: usize = 64;
/// The defaults for each step of a ramp.
const RAMP_INFLIGHT: usize = 1024;
const RAMP_DURATION: Duration = Duration::from_secs(3);
const RAMP_WARMUP: Duration = Duration::from_secs(1);

const BENCH_EXAMPLES: &str = "Examples:
  loggos bench                                3 local nodes, 4 connections x 64 in flight, 10 s
  loggos bench --local 1,3,5 --report out.html    compare cluster sizes, with plots
  loggos bench --hosts a,b,c,d,e --load-hosts f,g --report out.html    the same over ssh
  loggos bench --local 1 --inflight 1 --connections 1 --floor    the latency of a single commit
  loggos bench --rate 50000 --duration 60     open loop: latency counts from the intended time
  loggos bench --target 10.0.0.1:7400 --json  a running cluster, one JSON object on stdout
  loggos bench --record-bytes 64,1024 --inflight 1,16,256    six runs and a summary table
  loggos bench --ramp                         the highest rate that the cluster can sustain
  loggos bench --null                         the limit of the load generator itself";

/// The flags of `loggos bench`.
#[derive(Debug, Args)]
#[command(after_help = BENCH_EXAMPLES, args_conflicts_with_subcommands = true)]
#[command(group(clap::ArgGroup::new("searches").args(["ramp", "hosts"]).multiple(true)))]
pub(crate) struct BenchArgs {
    /// A subcommand to run instead of a benchmark.
    #[command(subcommand)]
    pub role: Option<BenchRole>,
    /// The number of nodes in the embedded cluster, 1 to 15. Several sizes are measured in turn
    /// and compared in one table
    #[arg(long, value_name = "N,…", default_value = "3", value_delimiter = ',',
          conflicts_with = "target",
          value_parser = Trimmed(clap::value_parser!(u16).range(1..=MEMBERS_MAX as i64)))]
    pub local: Vec<u16>,
    /// Measure everything this many times, alternating between the sizes, and report medians
    #[arg(long, value_name = "N", default_value_t = 1,
          value_parser = clap::value_parser!(u16).range(1..=100))]
    pub repeat: u16,
    /// Write a self-contained page with plots. A single closed loop on an embedded cluster is then
    /// followed by four short runs at fixed rates
    #[arg(long, value_name = "FILE.html")]
    pub report: Option<PathBuf>,
    /// The number of groups in the embedded cluster, up to 64. --logs is raised to at least this
    /// number
    #[arg(long, value_name = "G", default_value_t = 1, conflicts_with = "target",
          value_parser = clap::value_parser!(u16).range(1..=GROUPS_MAX as i64))]
    pub groups: u16,
    /// Turn placement on, with 3 or 5 replicas of each group, and wait until they are spread over
    /// the nodes. Use a multiple of the cluster's size for --groups [default: every node holds
    /// every group]
    #[arg(long, value_name = "N", conflicts_with_all = ["target", "null", "accept_quorum"])]
    pub replicas: Option<u8>,
    /// How many nodes of the embedded cluster must store an append, at least 2 [default: a
    /// majority]
    #[arg(long, value_name = "Q", conflicts_with_all = ["target", "null"],
          value_parser = super::member::quorum)]
    pub accept_quorum: Option<u8>,
    /// The I/O backend for the embedded cluster, the load generator and --floor [default: uring, or
    /// posix if the host forbids io_uring]
    #[arg(long, value_enum)]
    pub io: Option<IoFlag>,
    /// Bytes of log to preallocate on each node of the embedded cluster; see `loggos format`
    /// [default: as much as an idle node preallocates, or less if the disk is nearly full]
    #[arg(long, value_name = "BYTES", conflicts_with = "target",
          value_parser = bytes_in(0..=PREALLOCATE_BYTES_MAX))]
    pub preallocate_bytes: Option<u64>,
    /// Benchmark the running cluster at these comma-separated addresses instead
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',',
          value_parser = TargetParser)]
    pub target: Vec<HostPort>,
    /// The protocol that the load uses. All except native only append and subscribe; --target must
    /// then list gateways, or other S2 servers or Kafka brokers
    #[arg(long, value_enum, default_value_t = Protocol::Native)]
    pub protocol: Protocol,
    /// Enable HTTP on the embedded cluster, even if the load does not use it
    #[arg(long, conflicts_with_all = ["target", "null"])]
    pub http: bool,
    /// Measure the load generator itself, against a null server: a separate local process that
    /// replies immediately and stores nothing
    #[arg(long, conflicts_with_all = ["target", "local", "groups", "preallocate_bytes", "keep_data",
          "follow", "history"])]
    pub null: bool,
    /// Generate the load on these comma-separated agents (run `loggos bench agent` on each load
    /// host). They share the connections and the rate, and the report combines their results.
    /// Requires a --target that every agent can reach
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', requires = "target",
          conflicts_with_all = ["follow", "history"])]
    pub agents: Vec<HostPort>,
    /// The number of connections; a comma-separated list runs a sweep (see --record-bytes)
    /// [default: 4, or as many as the groups, agents or gateway logs need]
    #[arg(long, value_name = "N,…", value_delimiter = ',',
          value_parser = number::<usize>)]
    pub connections: Vec<usize>,
    /// Operations in flight on each connection; an upper limit in an open loop [default: 64; 1024
    /// with --ramp]
    #[arg(long, value_name = "N,…", value_delimiter = ',',
          value_parser = number::<usize>)]
    pub inflight: Vec<usize>,
    /// Records in each append
    #[arg(long, value_name = "N,…", default_value = "1", value_delimiter = ',',
          value_parser = number::<usize>)]
    pub records_per_append: Vec<usize>,
    /// Size of each record in bytes, up to 1048576. Lists of sizes, depths and rates run a sweep:
    /// up to 256 combinations, in turn on the same cluster. With --json, each prints one line
    #[arg(long, value_name = "BYTES,…", default_value = "256", value_delimiter = ',',
          value_parser = bytes_in(0..=u64::MAX).map(|bytes| bytes as usize))]
    pub record_bytes: Vec<usize>,
    /// The data that is cut into records: random bytes, a generated request log in JSON, or the
    /// first 16 MiB of a file
    #[arg(long, value_name = "random|json|FILE", default_value = "random", value_parser = payload)]
    pub payload: Payload,
    /// Compress each append or run: none, lz4 or zstd.
    /// The first use raises the cluster's feature level to at least 3
    #[arg(long, value_name = "CODEC", default_value_t)]
    pub compression: Compression,
    /// The length of the measured phase in seconds [default: 10; 3 per step with --ramp]
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    pub duration: Option<Duration>,
    /// Seconds of load before the measured phase [default: 2; 1 per step with --ramp]
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    pub warmup: Option<Duration>,
    /// Run an open loop: send this many records per second on a fixed schedule, and measure latency
    /// from the scheduled times [default: a closed loop, as fast as replies arrive]
    #[arg(long, value_name = "RECORDS/S,…", value_delimiter = ',',
          value_parser = rate)]
    pub rate: Vec<f64>,
    /// Find the highest sustainable rate (the knee). Starts at --rate, or at an eighth of the
    /// closed-loop throughput, doubles the rate until the cluster falls behind, then narrows it
    /// down to within 5%. Runs up to 40 steps of --duration and prints a line for each, or a single
    /// object with --json
    #[arg(long, conflicts_with_all = ["history", "histogram", "follow"])]
    pub ramp: bool,
    /// With --ramp or --hosts: the p99 in ms above which a rate is too high
    /// [default: 10 times the lowest p99 of any step; 10 ms with --hosts]
    #[arg(long, value_name = "MS", requires = "searches", value_parser = latency_ms)]
    pub ramp_p99_ms: Option<f64>,
    /// The percentage of operations that are appends; the rest are reads
    #[arg(long, value_name = "PERCENT", default_value_t = 100)]
    pub append_percent: u8,
    /// The consistency level of reads
    #[arg(long, value_enum, default_value_t = ReadLevel::Local)]
    pub level: ReadLevel,
    /// Where to send reads. `leader` uses the same connections as the appends. `any` spreads
    /// separate connections over the listed nodes: --append-percent of the connections (rounded up)
    /// then only append, and the rest only read
    #[arg(long, value_enum, default_value_t = ReadFrom::Leader)]
    pub read_from: ReadFrom,
    /// Use a session on each connection, as the client library does, so that each append takes
    /// effect exactly once [default: on with --protocol native]
    #[arg(long)]
    pub sessions: bool,
    /// Append without sessions, and therefore without runs
    #[arg(long, conflicts_with = "sessions")]
    pub no_sessions: bool,
    /// Send each append as a separate request [default: appends that are due together on a
    /// connection are merged into a run, as in the client library]
    #[arg(long)]
    pub no_runs: bool,
    /// Spread the operations evenly over this many logs, up to 10000. They are named bench-0000,
    /// bench-0001 and so on, and are created if necessary
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = number::<usize>)]
    pub logs: usize,
    /// Use this log instead of bench-0000, and create it if necessary
    #[arg(long, value_name = "NAME", conflicts_with_all = ["logs", "groups"])]
    pub log: Option<String>,
    /// Append the load to --log even if it holds other records. They cannot be separated again
    #[arg(long, requires = "log")]
    pub yes: bool,
    /// Run this many subscribers, up to 4096, and report how long records take to reach them. They
    /// use separate connections, spread over the nodes and logs. Records must then be at least 8
    /// bytes long (24 with --history)
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = number::<usize>)]
    pub follow: usize,
    /// Measure the host's hardware baseline first, on the same disk (about 8 s; longer while other
    /// programs keep the host busy)
    #[arg(long)]
    pub floor: bool,
    /// Print the report as one JSON object [default: text]
    #[arg(long)]
    pub json: bool,
    /// Record every operation in FILE, one JSON object per line
    #[arg(long, value_name = "FILE")]
    pub history: Option<PathBuf>,
    /// Write latencies to FILE in HdrHistogram's interval log format, in nanoseconds
    #[arg(long, value_name = "FILE")]
    pub histogram: Option<PathBuf>,
    /// Keep the embedded cluster's data and logs, and print their location
    #[arg(long, conflicts_with = "target")]
    pub keep_data: bool,
    /// A directory on a real disk, for the embedded cluster's data and for --floor [default: the
    /// system's temporary directory, or the current directory if that is in memory; with --hosts,
    /// /var/tmp on each host]
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Require TLS in the embedded cluster, for both members and clients
    #[arg(long, conflicts_with_all = ["target", "null"])]
    pub local_tls: bool,
    /// Require access tokens in the embedded cluster; the load uses a scoped token
    #[arg(long, conflicts_with_all = ["target", "null"])]
    pub local_tokens: bool,
    /// Where to run the nodes and the load instead of this host.
    #[command(flatten)]
    pub hosts: super::HostsArgs,
    /// The credentials for the cluster at --target.
    #[command(flatten)]
    pub credentials: super::CredentialArgs,
}

/// What else `loggos bench` can be.
#[derive(Debug, Subcommand)]
pub(crate) enum BenchRole {
    /// Compares runs that were saved with `loggos bench --json`
    Report(ReportArgs),
    /// Runs a null server for load generators on other hosts. It replies immediately and stores
    /// nothing
    Null(ListenArgs),
    /// Generates load for `loggos bench --agents …` on another host, one benchmark at a time. With
    /// an access token, it accepts only coordinators that have the same token
    Agent(AgentArgs),
    /// Removes the data of a benchmark that was killed; started by `loggos bench` itself
    #[command(hide = true)]
    Janitor(JanitorArgs),
    /// Runs the processes of a benchmark on this host; started by `loggos bench --hosts`
    #[command(hide = true)]
    Host,
}

/// The flags of `loggos bench report`.
#[derive(Debug, Args)]
pub(crate) struct ReportArgs {
    /// Saved runs, sweeps or ramps. Repeated runs within one file are combined
    #[arg(value_name = "FILE.json", required = true)]
    pub files: Vec<PathBuf>,
    /// Also write a self-contained page with plots
    #[arg(long, value_name = "FILE.html")]
    pub report: Option<PathBuf>,
}

/// The flags of `loggos bench agent`.
#[derive(Debug, Args)]
pub(crate) struct AgentArgs {
    /// Where coordinators reach it.
    #[command(flatten)]
    pub listen: ListenArgs,
    /// The credentials for the cluster.
    #[command(flatten)]
    pub credentials: super::CredentialArgs,
}

/// What a janitor watches.
#[derive(Debug, Args)]
pub(crate) struct JanitorArgs {
    /// The embedded cluster's directory, which is in use for as long as standard input is open
    #[arg(value_name = "DIR")]
    pub folder: PathBuf,
}

/// A part of a bench that waits for others.
#[derive(Debug, Args)]
pub(crate) struct ListenArgs {
    /// The address to listen on, printed at startup; port 0 picks a free port
    #[arg(long, value_name = "HOST:PORT", value_parser = listen_address)]
    pub listen: String,
    #[command(flatten)]
    pub insecure: super::InsecureArgs,
    /// Exit when the parent process with this id exits
    #[arg(long, value_name = "PID", hide = true)]
    pub exit_with_parent: Option<u32>,
}

fn rate(text: &str) -> Result<f64, &'static str> {
    number(text.trim().trim_end_matches("/s"))
}

fn latency_ms(text: &str) -> Result<f64, &'static str> {
    time_as(text, MILLISECOND).filter(|ms| *ms > 0.0 && ms.is_finite()).ok_or("not a time above 0")
}

fn payload(text: &str) -> Result<Payload, String> {
    match text.to_ascii_lowercase().as_str() {
        "random" => Ok(Payload::Random),
        "json" => Ok(Payload::Json),
        _ => Payload::read(text.as_ref())
            .map_err(|error| format!("{error}; expected random, json or a file")),
    }
}

/// `HOST:PORT` where the port may be 0.
fn listen_address(text: &str) -> Result<String, String> {
    let text = &with_default_host(text, EVERY_INTERFACE);
    let fine = match text.rsplit_once(':') {
        Some((_, "0")) => true,
        _ => text.parse::<HostPort>().is_ok(),
    };
    fine.then(|| text.to_owned())
        .ok_or_else(|| "not HOST:PORT (port 0 picks a free port)".to_owned())
}

impl BenchArgs {
    /// Whether the command measures several clusters, or one cluster several times.
    pub(crate) fn compares(&self) -> bool {
        self.local.len() > 1 || self.repeat > 1
    }

    /// Whether to add runs for the report's latency curve. An existing cluster never gets extra
    /// load.
    pub(crate) fn measures_curve(&self) -> bool {
        let records_one_run = self.history.is_some() || self.histogram.is_some();
        self.report.is_some() && self.target.is_empty() && self.rate.is_empty() && !records_one_run
    }

    /// The loads that the flags describe: one, or in a sweep each combination in turn.
    ///
    /// # Errors
    /// Exit 2 if any workload is invalid.
    pub(crate) fn workloads(&self) -> Result<Vec<Workload>, CliError> {
        self.check_protocol()?;
        self.check_replicas()?;
        if matches!(self.payload, Payload::File(_)) && !self.hosts.hosts.is_empty() {
            return Err(CliError::usage("files are not sent to --hosts; use --payload json"));
        }
        if matches!(self.payload, Payload::File(_)) && !self.agents.is_empty() {
            return Err(CliError::usage("files are not sent to --agents; use --payload json"));
        }
        let pacings: Vec<Pacing> = match &self.rate[..] {
            [] => vec![Pacing::Closed],
            rates => rates.iter().map(|&rate_per_s| Pacing::Open { rate_per_s }).collect(),
        };
        let inflight = match &self.inflight[..] {
            // The cluster should limit a ramp's throughput, not the number in flight.
            [] if self.ramp => &[RAMP_INFLIGHT],
            [] => &[INFLIGHT],
            given => given,
        };
        let connections = match &self.connections[..] {
            [] => &[self.connections_default()],
            given => given,
        };
        let lists = [&self.record_bytes[..], &self.records_per_append, connections, inflight];
        let runs = lists.iter().fold(pacings.len(), |runs, list| runs.saturating_mul(list.len()));
        if runs > SWEEP_RUNS_MAX {
            let message = format!(
                "{runs} combinations exceed the limit of {SWEEP_RUNS_MAX}; shorten the lists"
            );
            return Err(CliError::usage(message));
        }
        if runs > 1 && self.ramp {
            return Err(CliError::usage("--ramp measures one load; give one value to each flag"));
        }
        if (runs > 1 || self.compares()) && (self.history.is_some() || self.histogram.is_some()) {
            let message = "--history and --histogram hold one run; give one value to each flag";
            return Err(CliError::usage(message));
        }
        let mut workloads = Vec::with_capacity(runs);
        for &record_bytes in &self.record_bytes {
            for &records_per_append in &self.records_per_append {
                for &connections in connections {
                    if connections < usize::from(self.groups) {
                        let groups = self.groups;
                        return Err(CliError::usage(format!(
                            "--connections {connections} is too few for {groups} groups: each \
                             group needs one"
                        )));
                    }
                    for &inflight in inflight {
                        for &pacing in &pacings {
                            let workload = Workload {
                                connections,
                                inflight,
                                records_per_append,
                                record_bytes,
                                pacing,
                                ..self.workload_base()
                            };
                            workloads.push(workload.validate().map_err(CliError::usage)?);
                        }
                    }
                }
            }
        }
        Ok(workloads)
    }

    /// Enough connections for at least one per agent, per group and, with a gateway, per log.
    fn connections_default(&self) -> usize {
        let logs = if self.protocol == Protocol::Native { 1 } else { self.logs };
        Workload::default().connections.max(self.groups.into()).max(self.agents.len()).max(logs)
    }

    fn check_replicas(&self) -> Result<(), CliError> {
        let Some(replicas) = self.replicas.map(u16::from) else { return Ok(()) };
        let smallest = match self.hosts.hosts.len() {
            0 => self.local.iter().copied().min(),
            count => self.hosts.sizes.iter().copied().min().or(Some(count as u16)),
        };
        if ![3, 5].contains(&replicas) {
            Err(CliError::usage("--replicas must be 3 or 5"))
        } else if smallest < Some(replicas) {
            Err(CliError::usage(format!("--replicas {replicas} needs at least {replicas} nodes")))
        } else if usize::from(self.groups) == GROUPS_MAX {
            Err(CliError::usage(format!("--replicas allows at most {} groups", GROUPS_MAX - 1)))
        } else {
            let largest = self.local.iter().copied().fold(self.hosts.hosts.len() as u16, u16::max);
            if self.groups < largest {
                warning!("with fewer groups than nodes, the load cannot spread: raise --groups");
            }
            Ok(())
        }
    }

    /// Rejects flags that need the native protocol when another protocol is selected.
    fn check_protocol(&self) -> Result<(), CliError> {
        let is_short = self.record_bytes.iter().any(|bytes| *bytes < STAMP_BYTES);
        let native_only = [
            (self.null, "--null"),
            (self.log.is_some(), "--log"),
            (!self.hosts.hosts.is_empty(), "--hosts"),
            (!self.agents.is_empty(), "--agents"),
            (self.history.is_some(), "--history"),
            (self.sessions, "--sessions"),
            (self.no_sessions, "--no-sessions"),
            (self.no_runs, "--no-runs"),
            (self.payload != Payload::Random, "--payload"),
            (!self.compression.is_none(), "--compression"),
            (self.append_percent < 100, "--append-percent"),
            (self.connections.iter().any(|count| *count < self.logs), "--logs above --connections"),
            (self.follow > 0 && is_short, "--follow with records as short as these"),
        ];
        match native_only.iter().find(|(is_given, _)| *is_given) {
            Some((_, what)) if self.protocol != Protocol::Native => {
                Err(CliError::usage(format!("{what} needs --protocol native")))
            }
            _ => Ok(()),
        }
    }

    /// What all loads of a sweep have in common.
    fn workload_base(&self) -> Workload {
        let default = if self.ramp {
            (RAMP_DURATION, RAMP_WARMUP)
        } else {
            (Workload::default().duration, Workload::default().warmup)
        };
        Workload {
            duration: self.duration.unwrap_or(default.0),
            warmup: self.warmup.unwrap_or(default.1),
            append_percent: self.append_percent,
            level: self.level,
            read_from: self.read_from,
            history: self.history.is_some(),
            sessions: !self.no_sessions && self.protocol == Protocol::Native,
            no_runs: self.no_runs,
            payload: self.payload.clone(),
            compression: self.compression,
            logs: self.logs.max(usize::from(self.groups)),
            follow: self.follow,
            log: self.log.clone(),
            ..Workload::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::error::Exit;
    use super::super::Command;
    use super::super::tests::parse;
    use super::*;

    #[test]
    fn bench_flags_make_the_workload() {
        let Ok(Command::Bench(args)) = parse("loggos bench") else { panic!() };
        assert_eq!(args.workloads().unwrap(), [Workload::default()]);
        assert_eq!(args.local, [3]);
        let line = "loggos bench --rate 5e4 --duration 0.5s --history h --target a:1,b:2 \
                    --sessions --logs 1000 --follow 12";
        let Ok(Command::Bench(args)) = parse(line) else { panic!() };
        let workload = args.workloads().unwrap().remove(0);
        assert_eq!(workload.pacing, Pacing::Open { rate_per_s: 5e4 });
        assert_eq!(workload.duration, Duration::from_millis(500));
        assert!(workload.history && workload.sessions);
        assert_eq!((workload.logs, workload.follow), (1000, 12));
        assert_eq!(args.target.len(), 2);
        let Ok(Command::Bench(args)) = parse("loggos bench --inflight 0") else { panic!() };
        assert_eq!(args.workloads().unwrap_err().exit, Exit::Usage);
    }

    #[test]
    fn defaults_follow_the_other_flags() {
        for (flags, connections, target) in [
            ("--groups 8", 8, None),
            ("--logs 6 --target a", 4, Some("a:7400")),
            ("--logs 6 --target a --protocol s2", 6, Some("a:7480")),
            ("--logs 6 --target a --protocol kafka", 6, Some("a:9092")),
        ] {
            let Ok(Command::Bench(args)) = parse(&format!("loggos bench {flags}")) else {
                panic!()
            };
            assert_eq!(args.workloads().unwrap()[0].connections, connections);
            assert_eq!(args.target.first().map(ToString::to_string).as_deref(), target);
        }
    }

    #[test]
    fn lists_are_a_sweep_of_every_combination() {
        let line = "loggos bench --record-bytes 64,1024 --inflight 1,16,256 --rate 1e3,2e3";
        let Ok(Command::Bench(args)) = parse(line) else { panic!() };
        let workloads = args.workloads().unwrap();
        assert_eq!(workloads.len(), 12);
        let first: Vec<_> = workloads[..3].iter().map(|w| (w.record_bytes, w.inflight)).collect();
        assert_eq!(first, [(64, 1), (64, 1), (64, 16)]);
        assert_eq!(workloads[11].pacing, Pacing::Open { rate_per_s: 2e3 });
        for (line, word) in [
            ("loggos bench --inflight 1,0", "--inflight 0"),
            ("loggos bench --inflight 1,2 --history h", "--history"),
            ("loggos bench --inflight 1,2 --histogram h", "--histogram"),
        ] {
            let Ok(Command::Bench(args)) = parse(line) else { panic!("{line}") };
            let error = args.workloads().unwrap_err();
            assert!(error.message.contains(word) && error.exit == Exit::Usage, "{error}");
        }
        let many = vec!["1"; 17].join(",");
        let line = format!("loggos bench --inflight {many} --connections {many}");
        let Ok(Command::Bench(args)) = parse(&line) else { panic!() };
        assert!(args.workloads().unwrap_err().message.contains("289 combinations"));
    }

    #[test]
    fn a_ramp_is_of_one_load_with_steps_of_its_own() {
        let of = |line: &str| match parse(line) {
            Ok(Command::Bench(args)) => args.workloads(),
            other => panic!("{other:?}"),
        };
        let workload = of("loggos bench --ramp --ramp-p99-ms 2.5").unwrap().remove(0);
        assert_eq!((workload.inflight, workload.duration), (RAMP_INFLIGHT, RAMP_DURATION));
        let workload = of("loggos bench --ramp --inflight 8 --warmup 0").unwrap().remove(0);
        assert_eq!((workload.inflight, workload.warmup), (8, Duration::ZERO));
        assert!(of("loggos bench --ramp --rate 1,2").is_err());
        for line in ["--ramp-p99-ms 5", "--ramp --ramp-p99-ms 0", "--ramp --histogram h"] {
            assert!(parse(&format!("loggos bench {line}")).is_err(), "{line}");
        }
    }

    #[test]
    fn the_parts_of_a_bench_listen_on_any_port() {
        let line = "loggos bench null --listen 127.0.0.1:0";
        let Ok(Command::Bench(args)) = parse(line) else { panic!() };
        let Some(BenchRole::Null(role)) = &args.role else { panic!() };
        assert_eq!(role.listen, "127.0.0.1:0");
        let line = "loggos bench agent --listen a:7500";
        let Ok(Command::Bench(args)) = parse(line) else { panic!() };
        assert!(matches!(args.role, Some(BenchRole::Agent(_))));
        for line in ["null --listen nowhere", "null", "--inflight 3 null --listen a:1"] {
            assert!(parse(&format!("loggos bench {line}")).is_err(), "{line}");
        }
    }
}
