//! The validated options that [`super::args`] builds from the flags. Checks that need the disk or
//! the network are left to the commands.

use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use clap::builder::PossibleValue;
use loggos_base::NodeId;
use loggos_base::limits::{BLOCK_SIZE, GROUPS_MAX, MIB};
use loggos_base::memory::BUFFER_BYTES_MAX;
use loggos_gateway::{AllowedOrigin, Api};
use loggos_io::LogSync;
use loggos_log::{PREALLOCATE_BYTES_DEFAULT, segment_bytes_min};
use loggos_node::wire::status::MemberRole;
use loggos_protocol::Compression;

use super::admin::members::{HostPort, Member, MemberList};
use super::node::backend::{IoFlag, NetworkCardOptions};
use crate::cli::kafka_port::KafkaPortArgs;

/// The values of `--log-sync`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogSyncFlag(pub LogSync);

impl ValueEnum for LogSyncFlag {
    fn value_variants<'a>() -> &'a [LogSyncFlag] {
        &[LogSyncFlag(LogSync::Dsync), LogSyncFlag(LogSync::WriteThenFsync)]
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        Some(match self.0 {
            LogSync::Dsync => PossibleValue::new("dsync").help("One O_DIRECT write with RWF_DSYNC"),
            LogSync::WriteThenFsync => {
                PossibleValue::new("write-then-fsync").help("An O_DIRECT write, then an fsync")
            }
        })
    }
}

pub(crate) const SEGMENT_BYTES_DEFAULT: u64 = 64 * MIB as u64;
/// The default of `--held-bytes`.
pub(crate) const HELD_BYTES_DEFAULT: u64 = 1 << 30;
/// The smallest segment in bytes: the largest batch fits it.
pub(crate) const SEGMENT_BYTES_MIN: u64 = 4 * MIB as u64;
pub(crate) const SEGMENT_BYTES_MAX: u64 = 2048 * MIB as u64;

const _: () = assert!(SEGMENT_BYTES_MIN >= segment_bytes_min(BUFFER_BYTES_MAX));

/// The default preallocation for each of `nodes` nodes that share a file system. Together they take
/// at most an eighth of the free space.
pub(crate) fn preallocate_bytes_default(free_bytes: u64, nodes: u64) -> u64 {
    PREALLOCATE_BYTES_DEFAULT.min(free_bytes / 8 / nodes)
}

/// Many groups get smaller segments, so that their first ones fit the default preallocation.
pub(crate) fn segment_bytes_default(groups: u16) -> u64 {
    SEGMENT_BYTES_DEFAULT.min(PREALLOCATE_BYTES_DEFAULT / u64::from(groups).next_power_of_two())
}

pub(crate) const CLUSTER_NAME_BYTES_MAX: usize = 64;

/// Whether this is a valid cluster name, which must be safe in file names and URIs.
pub(crate) fn is_plain_name(name: &str) -> bool {
    let good = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    (1..=CLUSTER_NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(good)
}

/// Options of `loggos serve`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServeOptions {
    /// The formatted data directory.
    pub data: PathBuf,
    /// Where to listen; none: the node's own member address.
    pub listen: Option<HostPort>,
    /// Overrides for the member addresses stored in the data directory.
    pub addresses: Vec<Member>,
    /// The operator has confirmed that nodes at new addresses may contact the others.
    pub not_a_copy: bool,
    /// Where to serve HTTP, and etcd's clients.
    pub gateways: GatewayAddresses,
    /// Where to serve Kafka's clients.
    pub kafka: KafkaPortArgs,
    /// Where clients reach the etcd API, if the node serves it.
    pub etcd_advertised: Option<HostPort>,
    /// How the gateways compress their appends.
    pub gateway_compression: Compression,
    /// The other web sites whose pages may use the HTTP gateway.
    pub allowed_origins: Vec<AllowedOrigin>,
    /// If set, the node asks its cluster to add it.
    pub join: Option<JoinOptions>,
    pub placement: PlacementOptions,
    /// How to format the directory if it is empty.
    pub format: Option<FormatOptions>,
    /// The file that permits this node to found the cluster once.
    pub init_file: Option<PathBuf>,
    /// The backend for disk and network; none: io_uring where it works.
    pub io: Option<IoFlag>,
    /// How a batch becomes durable.
    pub log_sync: LogSync,
    /// The value for `Config::election_timeout`.
    pub election_timeout: Duration,
    /// The value for `Config::heartbeat_interval`.
    pub heartbeat_interval: Duration,
    /// The value for `Config::clock_drift_ppm_max`.
    pub clock_drift_ppm: u32,
    /// The value for `NodeOptions::clock_jump_hold`.
    pub clock_jump_hold: Duration,
    /// `Config::priority` of every group; none: each group prefers one of the members.
    pub priority: Option<u8>,
    /// The value for `LogOptions::verify_at_start`.
    pub verify_at_start: bool,
    /// The value for `NodeOptions::discards_damaged`.
    pub discards_damaged: bool,
    /// The value for `LogOptions::scrub_interval`.
    pub scrub_interval: Option<Duration>,
    /// The total bytes that all groups preallocate while idle. `None` means
    /// [`preallocate_bytes_default`].
    pub preallocate_bytes: Option<u64>,
    /// The maximum total log bytes that all groups retain for unreachable members.
    pub held_bytes: u64,
    /// The memory budget. `None` means the memory available to the process.
    pub memory_bytes: Option<u64>,
    /// The rate limit for reading old records while their group's log is being written.
    pub scan_bytes_per_s: u64,
    /// The total bytes by which all groups' logs may exceed 1.5 times their retained records.
    pub compaction_slack_bytes: u64,
    /// The cores to pin the groups' threads to, round-robin. Empty means no pinning.
    pub pin: Vec<usize>,
    /// The maximum time that a group's thread polls for events before it sleeps.
    pub busy_poll: Duration,
    pub network_card: NetworkCardOptions,
    /// The mutant to enable in every group's thread.
    #[cfg(feature = "mutants")]
    pub mutant: Option<loggos_mutants::Mutant>,
}

/// How a node joins a cluster with placement on, and its labels there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PlacementOptions {
    /// The nodes to register with if the directory is empty.
    pub join: Vec<HostPort>,
    /// Whether this is a further disk that joins through the first, without `--join`.
    pub is_join_implicit: bool,
    /// The address to register, if it differs from the one to listen on.
    pub advertise: Option<HostPort>,
    pub node: Option<NodeId>,
    pub host: Option<String>,
    pub zone: Option<String>,
}

/// The membership that a joining node requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct JoinOptions {
    pub role: MemberRole,
    /// The member whose place it takes.
    pub replaces: Option<NodeId>,
}

/// Options of `loggos format`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FormatOptions {
    /// The data directory to make.
    pub data: PathBuf,
    /// The name of the cluster.
    pub cluster: String,
    /// The node's own number, one of `members`.
    pub node: NodeId,
    /// Every member of the cluster.
    pub members: MemberList,
    /// How many groups each node has.
    pub groups: u16,
    /// Size of a segment in bytes, a multiple of the block.
    pub segment_bytes: u64,
    /// Bytes of log space to preallocate with zeros.
    pub preallocate_bytes: u64,
}

/// Options that do not fit together.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum OptionsError {
    #[error("node {0} is not among the members {1}; list it in --members")]
    NotMember(NodeId, MemberList),
    #[error(
        "--segment-bytes {0} is not a multiple of {BLOCK_SIZE} from {SEGMENT_BYTES_MIN} to \
         {SEGMENT_BYTES_MAX}"
    )]
    SegmentBytes(u64),
    #[error("--groups {0} is out of range; use 1 to {GROUPS_MAX}")]
    Groups(u16),
    #[error(
        "--election-timeout {election_ms} ms is less than three times --heartbeat-interval \
         {heartbeat_ms} ms"
    )]
    Timeouts { election_ms: u128, heartbeat_ms: u128 },
    #[error(
        "the cluster name `{0}` must be 1 to {CLUSTER_NAME_BYTES_MAX} letters, digits, `.`, `-` or \
         `_`"
    )]
    ClusterName(String),
}

fn check_segment_bytes(bytes: u64) -> Result<(), OptionsError> {
    let in_range = (SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&bytes);
    if in_range && bytes.is_multiple_of(BLOCK_SIZE as u64) {
        Ok(())
    } else {
        Err(OptionsError::SegmentBytes(bytes))
    }
}

impl ServeOptions {
    /// The address that `--addresses` gives for this member.
    pub(crate) fn address_of(&self, node: NodeId) -> Option<&HostPort> {
        self.addresses.iter().find(|member| member.node == node).map(|member| &member.address)
    }

    /// Checks that the options fit together.
    pub(crate) fn validate(self) -> Result<ServeOptions, OptionsError> {
        if self.election_timeout < self.heartbeat_interval * 3 {
            return Err(OptionsError::Timeouts {
                election_ms: self.election_timeout.as_millis(),
                heartbeat_ms: self.heartbeat_interval.as_millis(),
            });
        }
        Ok(self)
    }
}

impl FormatOptions {
    /// Checks that the options fit together.
    pub(crate) fn validate(self) -> Result<FormatOptions, OptionsError> {
        check_segment_bytes(self.segment_bytes)?;
        if !(1..=GROUPS_MAX).contains(&usize::from(self.groups)) {
            return Err(OptionsError::Groups(self.groups));
        }
        if !is_plain_name(&self.cluster) {
            return Err(OptionsError::ClusterName(self.cluster));
        }
        if !self.members.0.iter().any(|member| member.node == self.node) {
            return Err(OptionsError::NotMember(self.node, self.members));
        }
        Ok(self)
    }
}

/// Which gateways a process runs, and where.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GatewayAddresses(pub Vec<(Api, HostPort)>);

impl GatewayAddresses {
    pub(crate) fn new(http: Option<HostPort>, etcd: Option<HostPort>) -> GatewayAddresses {
        let given = [(Api::Http, http), (Api::Etcd, etcd)].into_iter();
        GatewayAddresses(given.filter_map(|(api, address)| Some((api, address?))).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn format_options() -> FormatOptions {
        FormatOptions {
            data: "/data".into(),
            cluster: "demo".into(),
            node: NodeId(2),
            members: "1=a:1,2=b:1".parse().unwrap(),
            groups: 1,
            segment_bytes: SEGMENT_BYTES_DEFAULT,
            preallocate_bytes: 0,
        }
    }

    #[test]
    fn default_preallocation_leaves_most_of_the_disk() {
        let plenty = PREALLOCATE_BYTES_DEFAULT * 8 * 3;
        assert_eq!(preallocate_bytes_default(u64::MAX, 1), PREALLOCATE_BYTES_DEFAULT);
        assert_eq!(preallocate_bytes_default(plenty, 3), PREALLOCATE_BYTES_DEFAULT);
        assert_eq!(preallocate_bytes_default(plenty, 6), PREALLOCATE_BYTES_DEFAULT / 2);
        assert_eq!(preallocate_bytes_default(7, 1), 0);
    }

    #[test]
    fn format_refuses_what_cannot_work() {
        assert_eq!(format_options().validate(), Ok(format_options()));
        let other = FormatOptions { node: NodeId(3), ..format_options() };
        assert!(matches!(other.validate(), Err(OptionsError::NotMember(NodeId(3), _))));
        for bytes in [0, SEGMENT_BYTES_MIN + 1, SEGMENT_BYTES_MAX + BLOCK_SIZE as u64] {
            let options = FormatOptions { segment_bytes: bytes, ..format_options() };
            assert_eq!(options.validate(), Err(OptionsError::SegmentBytes(bytes)));
        }
        for groups in [0, GROUPS_MAX as u16 + 1] {
            let options = FormatOptions { groups, ..format_options() };
            assert_eq!(options.validate(), Err(OptionsError::Groups(groups)));
        }
        for name in ["", "a b", "ü", &"x".repeat(CLUSTER_NAME_BYTES_MAX + 1)] {
            let options = FormatOptions { cluster: name.to_owned(), ..format_options() };
            assert_eq!(options.validate(), Err(OptionsError::ClusterName(name.to_owned())));
        }
    }

    #[test]
    fn serve_refuses_a_timeout_below_three_heartbeats() {
        let options = |election_ms, heartbeat_ms| ServeOptions {
            data: "/data".into(),
            listen: None,
            addresses: Vec::new(),
            not_a_copy: false,
            clock_jump_hold: Duration::ZERO,
            gateways: GatewayAddresses::default(),
            kafka: KafkaPortArgs::default(),
            etcd_advertised: None,
            gateway_compression: Compression::None,
            allowed_origins: Vec::new(),
            join: None,
            placement: PlacementOptions::default(),
            format: None,
            init_file: None,
            io: None,
            log_sync: LogSync::Dsync,
            election_timeout: Duration::from_millis(election_ms),
            heartbeat_interval: Duration::from_millis(heartbeat_ms),
            clock_drift_ppm: 1000,
            priority: None,
            verify_at_start: false,
            discards_damaged: false,
            scrub_interval: None,
            preallocate_bytes: None,
            held_bytes: 0,
            memory_bytes: None,
            scan_bytes_per_s: 1,
            compaction_slack_bytes: 0,
            pin: Vec::new(),
            busy_poll: Duration::ZERO,
            network_card: NetworkCardOptions::default(),
            #[cfg(feature = "mutants")]
            mutant: None,
        };
        assert!(options(150, 50).validate().is_ok());
        let error = options(149, 50).validate().unwrap_err();
        assert_eq!(error, OptionsError::Timeouts { election_ms: 149, heartbeat_ms: 50 });
    }
}
