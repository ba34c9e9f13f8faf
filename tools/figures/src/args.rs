//! The flags of the commands, and the parsers of their values.

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::EnumValueParser;
use clap::{Args, ValueEnum};
use loggos_flags::{MILLISECOND, SECOND, Trimmed, bytes_in, duration, item, size_as, time_as};

/// Where results go; the same for everything that measures.
#[derive(Clone, Debug, Args)]
pub struct OutputArgs {
    /// The directory for DATE-HOST-TOPIC/ and history.jsonl [default: results/ in the repository;
    /// target/figures for smoke tests, which measure for less than 5 s]
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// A short, neutral name for this machine, used in the name of the results directory
    #[arg(long, value_name = "NAME", default_value = "host", value_parser = plain_name)]
    pub host_name: String,
    #[command(flatten)]
    pub paths: PathArgs,
}

/// The binary that is measured, and the place for its data.
#[derive(Clone, Debug, Args)]
pub struct PathArgs {
    /// The binary to measure [default: target/release/loggos, built first if it is missing]
    #[arg(long, global = true, value_name = "PATH")]
    pub loggos: Option<PathBuf>,
    /// A directory on a real disk for all data [default: target/ in the repository]
    #[arg(long, global = true, value_name = "DIR")]
    pub data: Option<PathBuf>,
}

/// Which runs are made, of which length.
#[derive(Clone, Debug, Args)]
pub struct SweepArgs {
    /// Run a smoke test: part of the matrix, for one second per run. The figures are meaningless
    #[arg(long)]
    pub quick: bool,
    /// Run only these: `depth`, `size`, `rates`, or a prefix of a run's name, such as n3 or
    /// n3-b256-d64
    #[arg(long, value_name = "NAME,…", value_delimiter = ',',
          value_parser = item::<String>)]
    pub only: Vec<String>,
    /// Cluster sizes [default: 1,3,5,7; 1,3 with --quick]
    #[arg(long, value_name = "N,…", value_delimiter = ',', alias = "sizes",
          value_parser = item::<usize>)]
    pub nodes: Vec<usize>,
    /// The number of complete passes; the spread between them shows the noise
    #[arg(long, value_name = "N", default_value_t = 1,
          value_parser = clap::value_parser!(u32).range(1..=100))]
    pub repeat: u32,
    /// The measured phase of a run in seconds [default: 10; 1 with --quick]
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    pub duration: Option<f64>,
    /// Load before the measured phase in seconds [default: 2; 0.5 with --quick]
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    pub warmup: Option<f64>,
}

/// What `figures matrix` measures on this host.
#[derive(Clone, Debug, Args)]
pub struct MatrixArgs {
    /// Which runs are made.
    #[command(flatten)]
    pub sweep: SweepArgs,
    /// The last part of the results directory's name
    #[arg(long, value_name = "TOPIC", default_value = "matrix", value_parser = plain_name)]
    pub topic: String,
    /// Where the results are written.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// What `figures hosts` measures, on which hosts.
#[derive(Clone, Debug, Args)]
pub struct HostsArgs {
    /// The cluster hosts, as `ssh` destinations; a cluster of N nodes uses the first N. Append
    /// `=ADDRESS` if the nodes should use a different address from `ssh`
    #[arg(long, value_name = "[USER@]HOST,…", value_delimiter = ',', required = true,
          value_parser = item::<String>)]
    pub hosts: Vec<String>,
    /// The hosts that generate the load [default: the last of --hosts, which takes part in the
    /// largest cluster only]
    #[arg(long, value_name = "[USER@]HOST,…", value_delimiter = ',',
          value_parser = item::<String>)]
    pub load_hosts: Vec<String>,
    /// Which runs are made.
    #[command(flatten)]
    pub sweep: SweepArgs,
    /// How many times to kill the leader under load, in each cluster of 3 or more nodes
    #[arg(long, value_name = "N", default_value_t = 3)]
    pub kills: u32,
    /// Measure again with each of these round trips added between the members, such as
    /// 1ms,10ms,50ms. Needs netem on the hosts, and root or `sudo` without a password
    #[arg(long, value_name = "TIME,…", value_delimiter = ',', value_parser = round_trip)]
    pub rtt: Vec<Duration>,
    /// Also measure these systems, if they are installed on all members
    #[arg(long, value_name = "NAME,…", value_delimiter = ',',
          value_parser = Trimmed(EnumValueParser::<PeerName>::new()))]
    pub peers: Vec<PeerName>,
    /// Bytes of log to preallocate on each node before a run [default: 1 GiB, like an idle node; 0
    /// with --quick]
    #[arg(long, value_name = "BYTES",
          value_parser = size)]
    pub preallocate_bytes: Option<u64>,
    /// The first of three consecutive ports that are free on all hosts
    #[arg(long, value_name = "PORT", default_value_t = 7400,
          value_parser = clap::value_parser!(u16).range(1..=65533))]
    pub port: u16,
    /// A directory on a real disk on each host, in which to create the working directory
    #[arg(long, value_name = "DIR", default_value = "/var/tmp")]
    pub remote_data: String,
    /// An `ssh` configuration file to use instead of your own
    #[arg(long, value_name = "FILE")]
    pub ssh_config: Option<PathBuf>,
    /// Resume the measurement in this results directory, skipping completed runs
    #[arg(long, value_name = "DIR")]
    pub resume: Option<PathBuf>,
    /// Print every command that would run on a host, without running it
    #[arg(long)]
    pub dry_run: bool,
    /// Where the results are written.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// The systems that are measured beside Loggos.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum PeerName {
    /// etcd, measured with puts
    Etcd,
    /// The same, with queued puts merged into transactions
    EtcdBatched,
    /// Apache ZooKeeper, measured with writes to znodes
    Zookeeper,
    /// The same, with queued writes merged into transactions
    ZookeeperBatched,
    /// NATS JetStream, measured with a replicated stream; it acknowledges before flushing
    Nats,
    /// The same with `sync_interval: always`
    NatsSyncAlways,
    /// S2's own server, measured with appends to a stream; one node only
    S2Lite,
}

impl PeerName {
    /// Its name in flags and results.
    pub fn name(self) -> String {
        self.to_possible_value().expect("none is hidden").get_name().to_owned()
    }
}

/// One load of another system.
#[derive(Clone, Debug, Args)]
pub struct DriveArgs {
    pub peer: PeerName,
    /// The addresses of all servers, in order
    #[arg(long, value_delimiter = ',', required = true,
          value_parser = item::<String>)]
    pub target: Vec<String>,
    #[arg(long)]
    pub depth: usize,
    #[arg(long)]
    pub record_bytes: usize,
    #[arg(long)]
    pub warmup: f64,
    #[arg(long, value_parser = seconds)]
    pub duration: f64,
    /// The file to write the latencies to
    #[arg(long)]
    pub histogram: PathBuf,
}

/// The hosts of which `figures predict` tells.
#[derive(Clone, Debug, Args)]
pub struct PredictArgs {
    /// A file with the output of `loggos doctor --json`
    pub doctor: PathBuf,
    /// The number of replicas per group
    #[arg(long, value_name = "N,…", value_delimiter = ',', default_value = "1,3,5,7",
          alias = "sizes", value_parser = Trimmed(clap::value_parser!(u16).range(1..=15)))]
    pub nodes: Vec<u16>,
    /// The number of groups; each runs the load shown in a row
    #[arg(long, value_name = "N", default_value = "1")]
    pub groups: NonZeroU32,
    /// The number of hosts for the replicas. With 1, the replicas and the load share a host, as in
    /// `loggos bench` [default: the number of replicas per group]
    #[arg(long, value_name = "N")]
    pub hosts: Option<NonZeroU32>,
    /// Processors per host [default: as reported]
    #[arg(long, value_name = "N")]
    pub cores: Option<NonZeroU32>,
    /// Durable bandwidth of each host's disks in MB/s [default: as reported]
    #[arg(long, value_name = "MB/S",
          value_parser = megabytes)]
    pub disk_mb: Option<NonZeroU32>,
    /// Bandwidth of each host's network in Gbit/s, in each direction
    #[arg(long, value_name = "GBIT/S", default_value = "10")]
    pub gbit: NonZeroU32,
    /// The round trip between two members, such as 0.2ms [default: as reported for loopback]
    #[arg(long, value_name = "TIME", value_parser = round_trip)]
    pub rtt: Option<Duration>,
}

/// Which systems `figures peers` measures.
#[derive(Clone, Debug, Args)]
pub struct PeersArgs {
    /// Measure only these systems [default: all that are installed]
    #[arg(long, value_name = "NAME,…", value_delimiter = ',',
          value_parser = Trimmed(EnumValueParser::<PeerName>::new()))]
    pub only: Vec<PeerName>,
    /// Run only 256 in flight at 256 B, this many times on each peer, alternating with Loggos
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub pairs: Option<u32>,
    /// Skip the hardware baseline before each run of Loggos
    #[arg(long)]
    pub no_floor: bool,
    /// The measured phase of a run in seconds
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = seconds)]
    pub duration: f64,
    /// Load before the measured phase in seconds [default: a fifth of the duration, at least 1]
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    pub warmup: Option<f64>,
    /// Bytes of log to preallocate on each Loggos node, like `loggos format --preallocate-bytes`,
    /// so that writes overwrite existing blocks [default: as in `loggos bench`]
    #[arg(long, value_name = "BYTES",
          value_parser = size)]
    pub preallocate_bytes: Option<u64>,
    /// Where the results are written.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// How often `figures failover` kills the leader.
#[derive(Clone, Debug, Args)]
pub struct FailoverArgs {
    /// The cluster sizes to measure; failover needs at least 3 nodes
    #[arg(long, value_name = "N,…", value_delimiter = ',', default_value = "3",
          value_parser = Trimmed(clap::value_parser!(u16).range(3..=15)))]
    pub nodes: Vec<u16>,
    /// The number of kills per cluster size; fewer than 20 counts as a smoke test
    #[arg(long, value_name = "N", default_value_t = 20,
          value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub kills: u32,
    /// Where the results are written.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// What `figures compare` holds against each other.
#[derive(Clone, Debug, Args)]
pub struct CompareArgs {
    /// A results directory, or a JSON file (raw, or the output of `loggos bench --json`)
    pub a: PathBuf,
    /// The results to compare with A; ratios are B/A
    pub b: PathBuf,
}

/// What `figures plot` draws anew.
#[derive(Clone, Debug, Args)]
pub struct PlotArgs {
    /// A results directory that `matrix` or `peers` wrote
    pub dir: PathBuf,
}

/// Whose history `figures page` shows.
#[derive(Clone, Debug, Args)]
pub struct PageArgs {
    /// The directory that contains history.jsonl; index.html is written there [default: results/ in
    /// the repository]
    pub dir: Option<PathBuf>,
}

/// Part of a folder's name: nothing that a shell or a link would trip over.
fn plain_name(text: &str) -> Result<String, String> {
    let plain = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    if !text.is_empty() && text.len() <= 40 && text.chars().all(plain) {
        Ok(text.to_owned())
    } else {
        Err("expected up to 40 letters, digits, '-' and '_'".to_owned())
    }
}

/// The default election timeout leaves room for no longer ones.
fn round_trip(text: &str) -> Result<Duration, String> {
    let ms = text.strip_suffix("ms").and_then(|number| item::<f64>(number).ok());
    match ms.or_else(|| Some(duration(text)?.div_duration_f64(MILLISECOND))) {
        Some(ms) if (0.01..=200.0).contains(&ms) => {
            Ok(Duration::from_micros((ms * 1e3).round() as u64))
        }
        _ => Err("expected a time from 0.01ms to 200ms".to_owned()),
    }
}

pub fn seconds(text: &str) -> Result<f64, String> {
    match time_as(text, SECOND) {
        Some(value) if (0.1..=3600.0).contains(&value) => Ok(value),
        _ => Err("expected 0.1 to 3600 seconds".to_owned()),
    }
}

/// A factor for the durations of loads. The shortest lasts 1 s, and `loggos bench` needs 0.1 s.
pub fn scale(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(value) if (0.1..=100.0).contains(&value) => Ok(value),
        _ => Err("expected a factor from 0.1 to 100".to_owned()),
    }
}

pub fn size(text: &str) -> Result<u64, String> {
    bytes_in(0..=u64::MAX)(text)
}

fn megabytes(text: &str) -> Result<NonZeroU32, &'static str> {
    let rounded = size_as(text, 1_000_000).filter(|mb| mb.is_finite()).map(|mb| mb.round() as u32);
    rounded.and_then(NonZeroU32::new).ok_or("expected a size of at least 1 MB")
}

pub fn mebibytes(text: &str) -> Result<u64, &'static str> {
    let whole = size_as(text, 1 << 20).filter(|mib| mib.fract() == 0.0).map(|mib| mib as u64);
    whole.filter(|mib| (1..=65536).contains(mib)).ok_or("expected 1 to 65536 whole MiB")
}

pub fn gigabytes(text: &str) -> Result<f64, String> {
    positive(size_as(text, 1_000_000_000))
}

/// As [`seconds`], for loads that may last for days.
pub fn long_seconds(text: &str) -> Result<f64, String> {
    positive(time_as(text, SECOND))
}

fn positive(number: Option<f64>) -> Result<f64, String> {
    match number {
        Some(value) if value > 0.0 && value <= 1e6 => Ok(value),
        _ => Err("expected a number above 0, and at most 1000000".to_owned()),
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// Parses the flags of one command.
    pub fn parse<T: Args>(flags: &str) -> T {
        let words = ["figures"].into_iter().chain(flags.split_whitespace());
        let matches = T::augment_args(clap::Command::new("figures")).try_get_matches_from(words);
        T::from_arg_matches(&matches.unwrap()).unwrap()
    }

    #[test]
    fn values_take_units_and_lists_take_spaces() {
        assert_eq!([seconds("2m"), long_seconds("1.5H")], [Ok(120.0), Ok(5400.0)]);
        assert_eq!((gigabytes("500MB"), mebibytes("1G")), (Ok(0.5), Ok(1024)));
        assert_eq!(round_trip(" 500us"), Ok(Duration::from_micros(500)));
        let command = SweepArgs::augment_args(clap::Command::new("figures"));
        let matches = command.try_get_matches_from(["figures", "--nodes=1, 3", "--only=a, b"]);
        let args: SweepArgs = clap::FromArgMatches::from_arg_matches(&matches.unwrap()).unwrap();
        assert_eq!((args.nodes, args.only.concat()), (vec![1, 3], "ab".to_owned()));
    }

    #[test]
    fn values_out_of_range_are_rejected() {
        for bad in ["0", "nan", "-1", "x", "99999"] {
            assert!(seconds(bad).is_err(), "{bad}");
        }
        assert_eq!(round_trip("0.5ms"), Ok(Duration::from_micros(500)));
        assert!(["10", "0ms", "1s", "nanms"].iter().all(|bad| round_trip(bad).is_err()));
        assert_eq!(gigabytes("0.05"), Ok(0.05));
        assert!(scale("0.1").is_ok() && scale("0.05").is_err());
        assert!(["0", "-1", "nan", "inf"].iter().all(|bad| gigabytes(bad).is_err()));
        assert!(plain_name("box-1").is_ok());
        assert!(plain_name("../x").is_err() && plain_name("").is_err());
    }
}
