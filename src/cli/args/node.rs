//! The flags of the commands that run on a node's own host: `loggos format`, `serve`, `inspect` and
//! `doctor`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use loggos_base::NodeId;
use loggos_base::limits::GROUPS_MAX;
use loggos_flags::{DAY, MICROSECOND, SECOND, item, time_as, time_in};
use loggos_gateway::AllowedOrigin;
use loggos_io::LogSync;
#[cfg(feature = "mutants")]
use loggos_mutants::Mutant;
use loggos_node::node::{CLOCK_JUMP_HOLD, COMPACTION_SLACK_BYTES};
use loggos_node::wire::status::MemberRole;
use loggos_protocol::Compression;
use loggos_reactor::MEMORY_BYTES_MIN;
use loggos_sys::uring::UringOptions;

use super::super::error::CliError;
use super::super::options::{
    FormatOptions, GatewayAddresses, HELD_BYTES_DEFAULT, JoinOptions, PlacementOptions,
    SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN, ServeOptions, segment_bytes_default,
};
use super::PREALLOCATE_BYTES_MAX;
use super::placement::label;
use super::target::TargetParser;
use super::units::{bytes_in, milliseconds};
use crate::cli::addresses::listener;
use crate::cli::admin::members::{HostPort, MemberList};
use crate::cli::node::backend::{IoFlag, NetworkCardOptions};
use crate::cli::options::LogSyncFlag;

const FORMAT_EXAMPLES: &str = "Example, for the first of three nodes:
  loggos format --data /var/lib/loggos --cluster orders --node 1 \\
      --members 1=10.0.0.1:7400,2=10.0.0.2:7400,3=10.0.0.3:7400
For a node that will join them later (see `loggos member --help`):
  loggos format --data /var/lib/loggos --join 10.0.0.1:7400 --address 10.0.0.4:7400";

/// The flags of `loggos format`.
#[derive(Debug, Args)]
#[command(after_help = FORMAT_EXAMPLES)]
pub(crate) struct FormatArgs {
    /// The data directory to create; if it exists, it must be empty
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,
    /// The cluster's name, the same on every node: letters, digits, `.`, `-`, `_`
    #[arg(long, value_name = "NAME", required_unless_present = "join")]
    pub cluster: Option<String>,
    /// This node's number among the members [default with --join: the next unused one]
    #[arg(long, value_name = "N", required_unless_present = "join",
          value_parser = clap::value_parser!(u16).range(1..))]
    pub node: Option<u16>,
    /// All members and their addresses, the same on every node
    #[arg(long, value_name = "1=HOST:PORT,…", required_unless_present = "join")]
    pub members: Option<MemberList>,
    /// Create a node that will join the cluster at these addresses, and print N=HOST:PORT for
    /// `member add`
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', requires = "address",
          conflicts_with_all = ["cluster", "members", "groups"],
          value_parser = TargetParser)]
    pub join: Vec<HostPort>,
    /// With --join: the address that other members use to reach this node
    #[arg(long, value_name = "HOST:PORT", requires = "join", conflicts_with = "members")]
    pub address: Option<HostPort>,
    /// The number of groups, up to 64. It must be the same on every node and cannot be changed
    /// later. Each group has its own replicated log and leader, and holds some of the logs
    #[arg(long, value_name = "G", default_value_t = 1,
          value_parser = clap::value_parser!(u16).range(1..=GROUPS_MAX as i64))]
    pub groups: u16,
    /// Size of a log segment in bytes, a multiple of 4096 [default: 64 MiB; 32 MiB with more than
    /// 16 groups, and 16 MiB with more than 32]
    #[arg(long, value_name = "BYTES",
          value_parser = bytes_in(SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX))]
    pub segment_bytes: Option<u64>,
    /// Preallocate this many bytes of log, as whole zero-filled segments. Large writes get the
    /// disk's full bandwidth until that space is used up
    #[arg(long, value_name = "BYTES", default_value_t = 0,
          value_parser = bytes_in(0..=PREALLOCATE_BYTES_MAX))]
    pub preallocate_bytes: u64,
    /// The credentials for the cluster at --join.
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
            segment_bytes: segment_bytes.unwrap_or(segment_bytes_default(groups)),
            preallocate_bytes,
        };
        options.validate().map_err(CliError::usage)
    }
}

const BUSY_POLL_US_DEFAULT: u32 = UringOptions::BUSY_POLL_DEFAULT.as_micros() as u32;
/// The upper limit for busy polling, beyond which a thread would effectively spin.
const BUSY_POLL_US_MAX: u64 = 10_000;
const SCRUB_DAYS_DEFAULT: f64 = 30.0;
/// Ten years. To disable scrubbing, users give 0 instead of a longer interval.
const SCRUB_DAYS_MAX: f64 = 3650.0;
/// About a second: with shorter rounds an idle node would never rest.
const SCRUB_DAYS_MIN: f64 = 0.00001;

fn scrub_days(text: &str) -> Result<f64, String> {
    match time_as(text, DAY) {
        Some(days) if days == 0.0 || (SCRUB_DAYS_MIN..=SCRUB_DAYS_MAX).contains(&days) => Ok(days),
        _ => Err(format!("expected {SCRUB_DAYS_MIN} to {SCRUB_DAYS_MAX} days, or 0")),
    }
}

const SERVE_EXAMPLES: &str = "Examples:
  loggos serve --config node-1/loggos.toml             a folder from `loggos setup`
  loggos serve --data /var/lib/loggos --insecure       on a network that you trust
  LOGGOS_HTTP=127.0.0.1:8080 loggos serve --config /etc/loggos/loggos.toml --check";

/// The flags of `loggos serve`.
#[derive(Debug, Args)]
#[command(after_help = SERVE_EXAMPLES)]
pub(crate) struct ServeArgs {
    /// Read settings from this TOML file, such as `scrub-days = 7`. An environment variable such as
    /// LOGGOS_SCRUB_DAYS overrides the file, and a flag overrides both
    #[arg(long, value_name = "FILE")]
    pub config: Option<String>,
    /// Check the settings and the data directory, print the settings, and exit
    #[arg(long)]
    pub check: bool,
    /// The node's data directory, created by `loggos format`. With placement, repeat the flag to
    /// run a node for each disk, on consecutive ports
    #[arg(long, value_name = "DIR", required = true)]
    pub data: Vec<PathBuf>,
    /// Run only the node of the --data with this index, for the supervisor of all disks
    #[arg(long, value_name = "INDEX", hide = true, requires = "supervisor")]
    pub disk_index: Option<u16>,
    /// The process id of that supervisor
    #[arg(long, value_name = "PID", hide = true, requires = "disk_index")]
    pub supervisor: Option<u32>,
    /// Whether `join` was derived from the first disk's address
    #[arg(skip)]
    pub is_join_implicit: bool,
    /// The address to listen on for peers and clients [default: the node's member address; if that
    /// is a name that does not resolve to this host, the same port on all interfaces]
    #[arg(long, value_name = "HOST:PORT", value_parser = listener)]
    pub listen: Option<HostPort>,
    /// Override the addresses of these members, if too many have moved for `member set-address` to
    /// work. Pass the same list to every node; each logs a message once it has recorded them. With
    /// placement on, a node that moves alone needs only its own address
    #[arg(long, value_name = "1=HOST:PORT,…", value_parser = MemberList::of_any_size)]
    pub addresses: Option<MemberList>,
    /// With placement on, confirm that --addresses moves the original nodes. A copy of the disks
    /// could write to the original cluster, and needs `loggos recover` instead
    #[arg(long)]
    pub not_a_copy: bool,
    /// Also serve HTTP on this address: a JSON API, the S2 API, metrics and a console. Uses the
    /// node's TLS and access token settings [default: no HTTP]
    #[arg(long, value_name = "HOST:PORT", value_parser = listener)]
    pub http: Option<HostPort>,
    /// Serve the etcd v3 API (gRPC and JSON) on this address. Uses the node's TLS and access token
    /// settings [default: none]
    #[arg(long, value_name = "HOST:PORT", value_parser = listener)]
    pub etcd: Option<HostPort>,
    /// The address that etcd's member list gives for this node [default: that of --etcd, with the
    /// member's host in place of 0.0.0.0]
    #[arg(long, value_name = "HOST:PORT", requires = "etcd")]
    pub etcd_advertise: Option<HostPort>,
    /// The port for Kafka's clients.
    #[command(flatten)]
    pub kafka: super::KafkaPortArgs,
    /// Compress the records that are appended through --http and --kafka: none, lz4 or zstd.
    /// The first use raises the cluster's feature level to at least 3
    #[arg(long, value_name = "CODEC", default_value_t)]
    pub gateway_compression: Compression,
    /// Let web pages from these origins use --http (CORS): for example `https://app.example.com`,
    /// or '*' for any origin [default: none]
    #[arg(long, value_name = "ORIGIN,…", value_delimiter = ',', requires = "http")]
    pub http_allow_origin: Vec<AllowedOrigin>,
    /// The backend for disk and network I/O [default: uring, or posix if the host forbids io_uring]
    #[arg(long, value_enum)]
    pub io: Option<IoFlag>,
    /// How a batch becomes durable: one write with RWF_DSYNC, or a write and then an fsync
    #[arg(long, value_enum, default_value_t = LogSyncFlag(LogSync::Dsync))]
    pub log_sync: LogSyncFlag,
    /// Start an election when the leader has been silent for one to two times this many ms
    #[arg(long, value_name = "MS", default_value = "400", value_parser = milliseconds)]
    pub election_timeout: Duration,
    /// The interval between the leader's heartbeats, in ms
    #[arg(long, value_name = "MS", default_value = "50", value_parser = milliseconds)]
    pub heartbeat_interval: Duration,
    /// The maximum drift of this host's clock, in parts per million. Leader leases are shortened to
    /// allow for it. Only reads at level `lease` depend on it
    #[arg(long, value_name = "PPM", default_value_t = 1000,
          value_parser = clap::value_parser!(u32).range(0..=100_000))]
    pub clock_drift_ppm: u32,
    /// When the clocks of a majority jump forward, retention by age ignores the jump for this many
    /// seconds, or until `cluster confirm-clock`
    #[arg(long, value_name = "SECONDS", default_value_t = CLOCK_JUMP_HOLD.as_secs(),
          value_parser = time_in::<u64>(SECOND, 0..=u64::MAX))]
    pub clock_jump_hold: u64,
    /// This node's priority for leadership. After leading for ten election timeouts, a leader
    /// transfers leadership to a connected, up-to-date node with a higher priority. The wait grows
    /// each time that node quickly loses leadership again [default: 0; with several groups, 1 in
    /// the groups whose number modulo the member count is this node's index, to spread the leaders]
    #[arg(long, value_name = "N")]
    pub priority: Option<u8>,
    /// Ask the cluster to add this node as a voter, learner or witness, like `member add`. The node
    /// needs --join, or a directory from `format --join`. Safe to pass at every start
    /// [default: wait to be added]
    #[arg(long, value_name = "ROLE", value_parser = role)]
    pub join_as: Option<MemberRole>,
    /// With --join-as: replace this member, like `member replace`
    #[arg(long, value_name = "N", requires = "join_as")]
    pub replaces: Option<u16>,
    /// If --data is missing or empty, join the cluster at these addresses. Without placement, add
    /// --join-as. Safe to pass at every start. With access tokens, it needs --root-token-file
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', value_parser = TargetParser)]
    pub join: Vec<HostPort>,
    /// With --join: the address at which other nodes reach this one [default: that of --listen]
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise: Option<HostPort>,
    /// With --join: this node's number [default: the one in --tls-cert, or the next unused one]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub node: Option<u16>,
    /// The name of this node's host. Placement keeps a group's replicas on different hosts
    /// [default: the last one given, or the host in the node's address]
    #[arg(long, value_name = "NAME", value_parser = label)]
    pub host: Option<String>,
    /// The zone or rack of this node's host. Placement spreads a group's replicas over the zones
    /// [default: the last one given, or a zone for this host alone]
    #[arg(long, value_name = "NAME", value_parser = label)]
    pub zone: Option<String>,
    /// Verify every log entry before serving, instead of in the background afterwards
    #[arg(long)]
    pub verify_at_start: bool,
    /// After `recover`: discard this node's records from a damaged entry on, without asking the
    /// other survivors for it. Use it only once a start without it has not repaired the entry
    #[arg(long)]
    pub discard_damaged: bool,
    /// Verify full segments, checkpoints and the promise file in the background, once in this many
    /// days (0.5 is twice a day). 0 makes a single pass over the data that was not read at startup
    #[arg(long, value_name = "DAYS", default_value_t = SCRUB_DAYS_DEFAULT,
          value_parser = scrub_days)]
    pub scrub_days: f64,
    /// While a group receives appends, limit reads of its old records to this rate. Applies to
    /// clients, members that are catching up, and segment compaction. With 0, the limit adapts to
    /// commit latency. Each reader may always read at three times the append rate
    #[arg(long, value_name = "BYTES", default_value_t = 0, value_parser = bytes_in(0..=u64::MAX))]
    pub scan_bytes_per_s: u64,
    /// While idle, preallocate this many bytes of zero-filled log across all groups, so that a
    /// burst of appends gets the disk's full bandwidth. Each group preallocates 2 to 128 segments
    /// [default: 1073741824, or an eighth of the free space at startup, whichever is less]
    #[arg(long, alias = "fill-ahead-bytes", value_name = "BYTES",
          value_parser = bytes_in(0..=PREALLOCATE_BYTES_MAX))]
    pub preallocate_bytes: Option<u64>,
    /// Keep at most this many bytes of otherwise unneeded log, across all groups, so that offline
    /// members can catch up. A member that falls further behind receives a snapshot
    #[arg(long, value_name = "BYTES", default_value_t = HELD_BYTES_DEFAULT,
          value_parser = bytes_in(0..=u64::MAX))]
    pub held_bytes: u64,
    /// The memory that caches, clients, uploads to the tier and key spaces share, at least 8M
    /// [default: the limit of the process's cgroup, or else the host's memory]
    #[arg(long, value_name = "BYTES", value_parser = bytes_in(MEMORY_BYTES_MIN..=u64::MAX))]
    pub memory_bytes: Option<u64>,
    /// Compact segments when the log exceeds 1.5 times the size of its retained records by this
    /// many bytes, across all groups (at least four segments per group). The leader's value applies
    #[arg(long, value_name = "BYTES", default_value_t = COMPACTION_SLACK_BYTES,
          value_parser = bytes_in(0..=u64::MAX))]
    pub compaction_slack_bytes: u64,
    /// Let each group's thread poll for up to this many microseconds before it sleeps; 0 disables
    /// polling. An idle node does not poll
    #[arg(long, value_name = "US", default_value_t = BUSY_POLL_US_DEFAULT,
          value_parser = time_in::<u32>(MICROSECOND, 0..=BUSY_POLL_US_MAX))]
    pub busy_poll: u32,
    #[command(flatten)]
    pub network_card: NetworkCardOptions,
    /// Serve the groups on these cores, with one pinned thread on each; the first core is 0
    /// [default: a thread for each core, not pinned]
    #[arg(long, value_name = "CORE,…", value_delimiter = ',',
          value_parser = item::<usize>)]
    pub pin: Vec<usize>,
    /// Exit when the parent process with this id exits
    #[arg(long, value_name = "PID", hide = true)]
    pub exit_with_parent: Option<u32>,
    /// Enable this mutant, to check the tests that use real processes
    #[cfg(feature = "mutants")]
    #[arg(long, value_name = "NAME", hide = true, value_parser = mutant)]
    pub mutant: Option<Mutant>,
    #[command(flatten)]
    pub bootstrap: super::bootstrap::BootstrapArgs,
    /// TLS, authentication and quotas for incoming connections.
    #[command(flatten)]
    pub security: super::NodeSecurityArgs,
}

#[cfg(feature = "mutants")]
fn mutant(name: &str) -> Result<Mutant, String> {
    Mutant::of_name(name).ok_or_else(|| format!("{name:?} is not a mutant"))
}

impl ServeArgs {
    /// Validated options.
    ///
    /// # Errors
    /// Exit 2 when the flags do not fit together.
    pub(crate) fn options(self) -> Result<ServeOptions, CliError> {
        let options = ServeOptions {
            format: self.bootstrap.format_options(&self.data[0])?,
            init_file: self.bootstrap.init_file,
            data: self.data[0].clone(),
            listen: self.listen,
            not_a_copy: self.not_a_copy,
            addresses: self.addresses.map(|list| list.0).unwrap_or_default(),
            etcd_advertised: self.etcd_advertise.or(self.etcd.clone()),
            gateways: GatewayAddresses::new(self.http, self.etcd),
            kafka: self.kafka,
            gateway_compression: self.gateway_compression,
            allowed_origins: self.http_allow_origin,
            join: self
                .join_as
                .map(|role| JoinOptions { role, replaces: self.replaces.map(NodeId) }),
            placement: PlacementOptions {
                join: self.join,
                is_join_implicit: self.is_join_implicit,
                advertise: self.advertise,
                node: self.node.map(NodeId),
                host: self.host,
                zone: self.zone,
            },
            io: self.io,
            log_sync: self.log_sync.0,
            election_timeout: self.election_timeout,
            heartbeat_interval: self.heartbeat_interval,
            clock_drift_ppm: self.clock_drift_ppm,
            clock_jump_hold: Duration::from_secs(self.clock_jump_hold),
            priority: self.priority,
            verify_at_start: self.verify_at_start,
            discards_damaged: self.discard_damaged,
            scrub_interval: (self.scrub_days > 0.0)
                .then(|| Duration::from_hours(24).mul_f64(self.scrub_days)),
            preallocate_bytes: self.preallocate_bytes,
            scan_bytes_per_s: self.scan_bytes_per_s,
            held_bytes: self.held_bytes,
            memory_bytes: self.memory_bytes,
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
    roles.into_iter().find(|role| role.name() == text).ok_or("expected voter, learner or witness")
}

/// The flags of `loggos inspect`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  loggos inspect /var/lib/loggos --json\n\nExits with 1 if it \
    finds damage.")]
pub(crate) struct InspectArgs {
    /// The data directory of a node that is not running
    #[arg(value_name = "DIR")]
    pub data: PathBuf,
    /// Print every record too
    #[arg(long)]
    pub records: bool,
    /// Print JSON; with --records, one line per record followed by the summary [default: text]
    #[arg(long)]
    pub json: bool,
}

/// The flags of `loggos doctor`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  loggos doctor --data /var/lib/loggos")]
pub(crate) struct DoctorArgs {
    /// An existing directory on the disk to check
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
        assert_eq!(options.segment_bytes, 64 << 20);
    }
}
