//! The flags of what is done on a node's own host: `loggos format`, `serve`, `inspect` and
//! `doctor`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use loggos_base::NodeId;
use loggos_base::limits::GROUPS_MAX;
use loggos_io::LogSync;
#[cfg(feature = "mutants")]
use loggos_mutants::Mutant;
use loggos_node::node::{CLOCK_JUMP_HOLD, COMPACTION_SLACK_BYTES};
use loggos_node::wire::status::MemberRole;
use loggos_protocol::Compression;
use loggos_sys::uring::UringOptions;

use super::super::error::CliError;
use super::super::options::{
    FormatOptions, GatewayAddresses, JoinOptions, SEGMENT_BYTES_DEFAULT, SEGMENT_BYTES_MAX,
    SEGMENT_BYTES_MIN, ServeOptions,
};
use super::PREALLOCATE_BYTES_MAX;
use super::units::{bytes_in, milliseconds};
use crate::cli::admin::members::{HostPort, MemberList};
use crate::cli::node::backend::{IoFlag, NetworkCardOptions};
use crate::cli::options::LogSyncFlag;

const FORMAT_EXAMPLES: &str = "Example, for the first of three nodes:
  loggos format --data /var/lib/loggos --cluster orders --node 1 \\
      --members 1=10.0.0.1:7400,2=10.0.0.2:7400,3=10.0.0.3:7400
For a node that is to join them later (see `loggos member --help`):
  loggos format --data /var/lib/loggos --join 10.0.0.1:7400 --address 10.0.0.4:7400";

/// The flags of `loggos format`.
#[derive(Debug, Args)]
#[command(after_help = FORMAT_EXAMPLES)]
pub(crate) struct FormatArgs {
    /// The directory to make; it must not exist or be empty
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,
    /// The cluster's name, the same on every node: letters, digits, `.`, `-`, `_`
    #[arg(long, value_name = "NAME", required_unless_present = "join")]
    pub cluster: Option<String>,
    /// This node's number among the members [default with --join: the next unused one]
    #[arg(long, value_name = "N", required_unless_present = "join",
          value_parser = clap::value_parser!(u16).range(1..))]
    pub node: Option<u16>,
    /// All members and where they are reached, the same on every node
    #[arg(long, value_name = "1=HOST:PORT,…", required_unless_present = "join")]
    pub members: Option<MemberList>,
    /// Make a new node for the cluster that runs there, and print N=HOST:PORT for `member add`
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', requires = "address",
          conflicts_with_all = ["cluster", "members", "groups", "segment_bytes"])]
    pub join: Vec<HostPort>,
    /// With --join: where the others will reach this node
    #[arg(long, value_name = "HOST:PORT", requires = "join", conflicts_with = "members")]
    pub address: Option<HostPort>,
    /// Groups, up to 64, the same on every node: each has its own log, leader and thread, and some
    /// of the logs; never changed afterwards
    #[arg(long, value_name = "G", default_value_t = 1,
          value_parser = clap::value_parser!(u16).range(1..=GROUPS_MAX as i64))]
    pub groups: u16,
    /// Size of a log segment in bytes, a multiple of 4096
    #[arg(long, value_name = "BYTES", default_value_t = SEGMENT_BYTES_DEFAULT,
          value_parser = bytes_in(SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX))]
    pub segment_bytes: u64,
    /// Fill so many bytes of log with zeros ahead, in whole segments: until they are used up, large
    /// writes get the disk's whole bandwidth
    #[arg(long, value_name = "BYTES", default_value_t = 0,
          value_parser = bytes_in(0..=PREALLOCATE_BYTES_MAX))]
    pub preallocate_bytes: u64,
    /// What is shown to the cluster of --join.
    #[command(flatten)]
    pub credentials: super::CredentialArgs,
}

impl FormatArgs {
    /// Validated options.
    ///
    /// # Errors
    /// Exit 2 when the flags do not fit together.
    pub(crate) fn options(self) -> Result<FormatOptions, CliError> {
        let FormatArgs { data, groups, segment_bytes, preallocate_bytes, .. } = self;
        let (Some(cluster), Some(node), Some(members)) =
            (self.cluster, self.node.map(NodeId), self.members)
        else {
            return Err(CliError::usage("give --cluster, --node and --members"));
        };
        let options = FormatOptions {
            data,
            cluster,
            node,
            members,
            groups,
            segment_bytes,
            preallocate_bytes,
        };
        options.validate().map_err(CliError::usage)
    }
}

const BUSY_POLL_US_DEFAULT: u32 = UringOptions::BUSY_POLL_DEFAULT.as_micros() as u32;
/// Polling longer than this is spinning.
const BUSY_POLL_US_MAX: i64 = 10_000;
const SCRUB_DAYS_DEFAULT: f64 = 30.0;
/// Ten years: longer ones mean never, which 0 says.
const SCRUB_DAYS_MAX: f64 = 3650.0;
/// About a second: with shorter rounds an idle node would never rest.
const SCRUB_DAYS_MIN: f64 = 0.00001;

fn scrub_days(text: &str) -> Result<f64, String> {
    match text.parse() {
        Ok(days) if days == 0.0 || (SCRUB_DAYS_MIN..=SCRUB_DAYS_MAX).contains(&days) => Ok(days),
        _ => Err(format!("give {SCRUB_DAYS_MIN} to {SCRUB_DAYS_MAX} days, or 0")),
    }
}

const SERVE_EXAMPLES: &str = "Examples:
  loggos serve --data /var/lib/loggos
  LOGGOS_HTTP=127.0.0.1:8080 loggos serve --config /etc/loggos/loggos.toml --check";

/// The flags of `loggos serve`.
#[derive(Debug, Args)]
#[command(after_help = SERVE_EXAMPLES)]
pub(crate) struct ServeArgs {
    /// Read the other flags from this TOML file: `scrub-days = 7`. A variable such as
    /// LOGGOS_SCRUB_DAYS wins over the file, and a flag over both
    #[arg(long, value_name = "FILE")]
    pub config: Option<String>,
    /// Check the settings and the data directory, print the settings, and start nothing
    #[arg(long)]
    pub check: bool,
    /// The node's directory, made by `loggos format`
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,
    /// Where to listen for peers and clients [default: the node's own member address; where that is
    /// a name that cannot be resolved, or means no address of this host, its port on all addresses]
    #[arg(long, value_name = "HOST:PORT")]
    pub listen: Option<HostPort>,
    /// Reach these members at new addresses, when too many have moved for `member set-address`.
    /// Give the same list to every node; a node logs when it has recorded them
    #[arg(long, value_name = "1=HOST:PORT,…")]
    pub addresses: Option<MemberList>,
    /// Serve HTTP here, too: a JSON API, the S2 API, metrics and a status page. It asks for
    /// TLS and tokens as the node does [default: no HTTP]
    #[arg(long, value_name = "HOST:PORT")]
    pub http: Option<HostPort>,
    /// Serve the API of etcd v3 here, by gRPC and as JSON; with TLS and tokens as the node
    /// [default: none]
    #[arg(long, value_name = "HOST:PORT")]
    pub etcd: Option<HostPort>,
    /// Compress the records that are appended through --http: none, lz4 or zstd.
    /// The first use raises the cluster's feature level to 3
    #[arg(long, value_name = "CODEC", default_value_t)]
    pub gateway_compression: Compression,
    /// How to work with disk and network [default: uring, or posix where the host forbids io_uring]
    #[arg(long, value_enum)]
    pub io: Option<IoFlag>,
    /// How a batch becomes durable: one write with RWF_DSYNC, or a write and then an fsync
    #[arg(long, value_enum, default_value_t = LogSyncFlag(LogSync::Dsync))]
    pub log_sync: LogSyncFlag,
    /// An election starts this many ms, to twice as many, after a leader was last heard
    #[arg(long, value_name = "MS", default_value = "400", value_parser = milliseconds)]
    pub election_timeout: Duration,
    /// How often a leader shows that it lives, in ms
    #[arg(long, value_name = "MS", default_value = "50", value_parser = milliseconds)]
    pub heartbeat_interval: Duration,
    /// The most by which this host's clock may run fast or slow, in parts per million: leases are
    /// counted shorter by it. Reads at level lease depend on it, nothing else does
    #[arg(long, value_name = "PPM", default_value_t = 1000,
          value_parser = clap::value_parser!(u32).range(0..=100_000))]
    pub clock_drift_ppm: u32,
    /// When the clocks of a majority jump forward, retention by age ignores the jump for so many
    /// seconds, or until `cluster confirm-clock`
    #[arg(long, value_name = "SECONDS", default_value_t = CLOCK_JUMP_HOLD.as_secs())]
    pub clock_jump_hold: u64,
    /// How much this node is wanted as the leader: a leader of lower priority transfers the
    /// leadership to a connected node of higher priority that is up to date, when it has led for
    /// ten election timeouts (longer each time after that node has lost the leadership again soon)
    /// [default: 0; with several groups 1 for those whose number modulo the members is this node's
    /// place among them, so that the leaders spread over the nodes]
    #[arg(long, value_name = "N")]
    pub priority: Option<u8>,
    /// Ask the cluster to add this node, which `format --join` made, as `member add` would: voter,
    /// learner or witness. For orchestrators; it may be given at every start [default: wait]
    #[arg(long, value_name = "ROLE", value_parser = role)]
    pub join_as: Option<MemberRole>,
    /// With --join-as: take the place of this member, as `member replace` would
    #[arg(long, value_name = "N", requires = "join_as")]
    pub replaces: Option<u16>,
    /// Read and verify every entry of the log before serving, in place of a verification in the
    /// background afterwards
    #[arg(long)]
    pub verify_at_start: bool,
    /// Verify the full segments, the checkpoints and the promise within so many days (0.5: twice a
    /// day), over and over, in the background; 0: only what the start has not read, once
    #[arg(long, value_name = "DAYS", default_value_t = SCRUB_DAYS_DEFAULT,
          value_parser = scrub_days)]
    pub scrub_days: f64,
    /// While a group's log is written, read its old records at this rate: for clients, for members
    /// that catch up, and for the compaction. With 0, the rate adapts to the latency of commits.
    /// Each reader may always read three times what is appended
    #[arg(long, value_name = "BYTES", default_value_t = 0, value_parser = bytes_in(0..=u64::MAX))]
    pub scan_bytes_per_s: u64,
    /// While nothing is appended, fill so many bytes of log with zeros ahead, of all groups
    /// together, at most 128 segments of each: a burst then gets the disk's whole bandwidth. Two
    /// segments are preallocated in any case [default: 1073741824, or an eighth of what is free at
    /// the start, whichever is less]
    #[arg(long, alias = "fill-ahead-bytes", value_name = "BYTES",
          value_parser = bytes_in(0..=PREALLOCATE_BYTES_MAX))]
    pub preallocate_bytes: Option<u64>,
    /// Keep no more than so many bytes of log that no record needs, of all groups together, for
    /// members that are away. One that was away for longer gets a snapshot when it comes back
    #[arg(long, value_name = "BYTES", default_value_t = 1 << 30,
          value_parser = bytes_in(0..=u64::MAX))]
    pub held_bytes: u64,
    /// Compact the log when it takes so many bytes more than 1.5 times its kept records, in all
    /// groups together; at least four segments for each. The leader's value counts
    #[arg(long, value_name = "BYTES", default_value_t = COMPACTION_SLACK_BYTES,
          value_parser = bytes_in(0..=u64::MAX))]
    pub compaction_slack_bytes: u64,
    /// How many us a group's thread looks for news before it sleeps, at most; 0: never. An idle
    /// node does not
    #[arg(long, value_name = "US", default_value_t = BUSY_POLL_US_DEFAULT,
          value_parser = clap::value_parser!(u32).range(..=BUSY_POLL_US_MAX))]
    pub busy_poll: u32,
    #[command(flatten)]
    pub network_card: NetworkCardOptions,
    /// Pin the threads of the groups to these cores, from 0, in turn [default: not pinned]
    #[arg(long, value_name = "CORE,…", value_delimiter = ',')]
    pub pin: Vec<usize>,
    /// End when the process with this id, which started this one, ends
    #[arg(long, value_name = "PID", hide = true)]
    pub exit_with_parent: Option<u32>,
    /// Plant this bug, for trying the tests with real processes
    #[cfg(feature = "mutants")]
    #[arg(long, value_name = "NAME", hide = true, value_parser = mutant)]
    pub mutant: Option<Mutant>,
    #[command(flatten)]
    pub bootstrap: super::bootstrap::BootstrapArgs,
    /// What it asks of those who connect.
    #[command(flatten)]
    pub security: super::NodeSecurityArgs,
}

#[cfg(feature = "mutants")]
fn mutant(name: &str) -> Result<Mutant, String> {
    Mutant::of_name(name).ok_or_else(|| format!("{name:?} is no mutant"))
}

impl ServeArgs {
    /// Validated options.
    ///
    /// # Errors
    /// Exit 2 when the flags do not fit together.
    pub(crate) fn options(self) -> Result<ServeOptions, CliError> {
        let options = ServeOptions {
            format: self.bootstrap.format_options(&self.data)?,
            init_file: self.bootstrap.init_file,
            data: self.data,
            listen: self.listen,
            addresses: self.addresses.map(|list| list.0).unwrap_or_default(),
            gateways: GatewayAddresses::new(self.http, self.etcd),
            gateway_compression: self.gateway_compression,
            join: self
                .join_as
                .map(|role| JoinOptions { role, replaces: self.replaces.map(NodeId) }),
            io: self.io,
            log_sync: self.log_sync.0,
            election_timeout: self.election_timeout,
            heartbeat_interval: self.heartbeat_interval,
            clock_drift_ppm: self.clock_drift_ppm,
            clock_jump_hold: Duration::from_secs(self.clock_jump_hold),
            priority: self.priority,
            verify_at_start: self.verify_at_start,
            scrub_interval: (self.scrub_days > 0.0)
                .then(|| Duration::from_secs(24 * 3600).mul_f64(self.scrub_days)),
            preallocate_bytes: self.preallocate_bytes,
            scan_bytes_per_s: self.scan_bytes_per_s,
            held_bytes: self.held_bytes,
            compaction_slack_bytes: self.compaction_slack_bytes,
            network_card: self.network_card,
            pin: self.pin,
            busy_poll: Duration::from_micros(self.busy_poll.into()),
            #[cfg(feature = "mutants")]
            mutant: self.mutant,
        };
        options.validate().map_err(CliError::usage)
    }
}

fn role(text: &str) -> Result<MemberRole, &'static str> {
    let roles = [MemberRole::Voter, MemberRole::Learner, MemberRole::Witness];
    roles.into_iter().find(|role| role.name() == text).ok_or("give voter, learner or witness")
}

/// The flags of `loggos inspect`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  loggos inspect /var/lib/loggos --json\n\nExit 1 on damage.")]
pub(crate) struct InspectArgs {
    /// The data directory of a node that is not running
    #[arg(value_name = "DIR")]
    pub data: PathBuf,
    /// Print every record too
    #[arg(long)]
    pub records: bool,
    /// Print JSON: one object a line with --records, the summary last [default: text]
    #[arg(long)]
    pub json: bool,
}

/// The flags of `loggos doctor`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  loggos doctor --data /var/lib/loggos")]
pub(crate) struct DoctorArgs {
    /// The folder whose disk is looked at; it must exist
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub data: PathBuf,
    /// Print one JSON object [default: text]
    #[arg(long)]
    pub json: bool,
}

#[cfg(test)]
mod tests {
    use super::super::Command;
    use super::super::tests::parse;
    use super::*;

    #[test]
    fn serve_and_format_make_options() {
        let line = "loggos serve --data d --listen [::1]:9 --log-sync write-then-fsync";
        let Ok(Command::Serve(args)) = parse(line) else { panic!() };
        let options = args.options().unwrap();
        assert_eq!(options.log_sync, LogSync::WriteThenFsync);
        assert_eq!(options.listen.unwrap().to_string(), "[::1]:9");
        assert_eq!(options.election_timeout, Duration::from_millis(400));

        let line = "loggos format --data d --cluster c --node 2 --members 2=b:1,1=a:1";
        let Ok(Command::Format(args)) = parse(line) else { panic!() };
        let options = args.options().unwrap();
        assert_eq!(options.members.to_string(), "1=a:1,2=b:1");
        assert_eq!(options.segment_bytes, SEGMENT_BYTES_DEFAULT);
    }
}
