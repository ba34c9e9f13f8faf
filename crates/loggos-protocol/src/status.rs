//! A node's status, as returned by the server and printed by `loggos status --json`.
//!
//! Stable: fields are added, never renamed or given another meaning. Readers ignore fields they
//! do not know, and fields that are missing have their default.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::conditions::Retention;
use crate::kv::{Revision, SpaceStatus};

/// One log of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogStatus {
    /// The log's id, which is never reused.
    pub log: u32,
    /// The log's name, as chosen by its creator.
    pub name: String,
    /// The position of the oldest retained record, or the log's tail if there is none.
    pub first: u64,
    /// The log's tail (the next position to be assigned), as applied on the replying node.
    pub tail: u64,
    /// The highest fencing token that the log has accepted, or 0 if there is none.
    pub fence: u64,
    /// The largest record that the log accepts, in bytes.
    pub record_bytes_max: u32,
    /// The approximate size of the retained records, in bytes.
    pub bytes: u64,
    /// The log's retention policy.
    pub retention: Retention,
    /// The slot of the log's group that this status reflects, if a listing at one slot was
    /// requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slot: Option<u64>,
}

/// One group of one node. Watermarks (`chosen`, `applied`, `durable`, `trimmed`) are slots.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    /// The node's software version.
    pub version: String,
    /// The cluster name that was given to `loggos format`.
    pub cluster: String,
    /// The cluster's id. Null while the node is blank; run `loggos init` to found the cluster.
    pub cluster_id: Option<String>,
    /// The unique id of the node's data directory.
    pub incarnation: String,
    /// The node that answers.
    pub node: u16,
    /// The group that this status describes.
    pub group: u16,
    /// Leader, follower, candidate, or blank.
    pub role: RoleStatus,
    /// The leader, if this node knows one.
    pub leader: Option<u16>,
    /// The highest ballot that this node has promised.
    pub ballot: BallotStatus,
    /// The node's priority for becoming the leader.
    pub priority: u8,
    /// The node cannot vote, because the tail of its log was damaged and it has not yet fetched the
    /// possibly lost entries from its peers. A leader still counts its acceptances, but it does not
    /// count in elections.
    pub vote_lost: bool,
    /// The number of the configuration.
    pub epoch: u32,
    /// The node knows every slot up to this one to be chosen.
    pub chosen: u64,
    /// Every slot up to here is applied.
    pub applied: u64,
    /// Every slot up to here is on this node's disk.
    pub durable: u64,
    /// Whether the node's disk is full. The node accepts no appends until space is available.
    pub disk_full: bool,
    /// Slots up to here are no longer kept.
    pub trimmed: u64,
    /// Slots below this one hold no retained records: their records were trimmed, or their logs
    /// deleted.
    pub first_needed: u64,
    /// The size of the log's segments on disk in bytes, including preallocated segments.
    pub log_bytes: u64,
    /// The part of `log_bytes` that is in preallocated segments.
    pub spare_bytes: u64,
    /// Why disk space that no record needs cannot be freed yet. Null if there is no such space.
    pub space_held: Option<SpaceHeldStatus>,
    /// The segment compaction that the node has done as the leader.
    pub compaction: CompactionStatus,
    /// The snapshot that the node is receiving because its peers have dropped the slots it missed.
    /// Null if it needs no snapshot.
    pub snapshot: Option<SnapshotStatus>,
    /// The damage that the node has found in its log since it started.
    pub damage: DamageStatus,
    /// The tail of log 0 (the next position to be assigned), as applied on this node.
    pub tail: u64,
    /// All members, this one included.
    pub members: Vec<MemberStatus>,
    /// How many voters must accept a value.
    pub accept_quorum: usize,
    /// The number of voters needed to elect a leader.
    pub prepare_quorum: usize,
    /// The feature level of the group.
    pub feature_level: u16,
    /// The duration of a leader lease, if configured with `cluster set`.
    pub lease_ms: Option<u8>,
    /// The highest feature level that this node supports.
    pub feature_level_max: u16,
    /// The id for a new member: one above the highest id ever used.
    pub next_node: Option<u16>,
    /// The incarnations of the members that founded the cluster, by their ids.
    pub founders: BTreeMap<u16, String>,
    /// The size of a segment file in bytes.
    pub segment_bytes: u64,
    /// When the last command of a client arrived, in milliseconds since 1970; 0 if none has.
    pub timestamp_ms: u64,
    /// Whether the node trusts the members' clocks.
    pub clock: ClockStatus,
    /// How much of each limit of the group is in use.
    pub limits: Vec<LimitStatus>,
    /// The group's largest key spaces, at most 64 of them.
    pub key_spaces: Vec<KeySpaceStatus>,
    /// The URL of the node's etcd API, if it serves one. An unspecified host, such as `0.0.0.0`,
    /// stands for the host of the node's member address.
    pub etcd_url: Option<String>,
    /// The hash of the state.
    pub state: StateStatus,
    /// Statistics about client sessions.
    pub sessions: SessionsStatus,
    /// The leader's lease, when it holds one.
    pub lease: Option<LeaseStatus>,
    /// Batching statistics since the node started.
    pub batching: BatchingStatus,
    /// Elections, reads and limits.
    pub activity: ActivityStatus,
    /// The node's security requirements, and counts of rejected and throttled clients.
    pub security: SecurityStatus,
    /// The resource usage of the process.
    pub resources: ResourceStatus,
    /// The number of failed client requests since the node started, by error name
    /// ([`ErrorCode::name`](crate::ErrorCode::name)).
    pub failures: BTreeMap<String, u64>,
    /// The latency of each stage of processing a slot, since the node started.
    pub stages: Vec<StageStatus>,
}

/// How far a node trusts the time of day that a majority of the members report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClockStatus {
    /// How far the clocks are ahead of the time that the node can account for. Retention by age
    /// ignores this much until the jump has persisted or is confirmed. 0 if there is no such jump.
    pub jump_ms: u64,
    /// How long the jump must still persist before the node accepts it.
    pub accepted_in_ms: u64,
    /// Whether the jump was already present when the node started. The clocks were then ahead of
    /// the newest records, which also happens after a long time without appends.
    pub jump_at_start: bool,
    /// How far the group's time is ahead of the clocks, after records were dated by wrong clocks.
    /// 0 if it is not.
    pub log_ahead_ms: u64,
}

impl ClockStatus {
    /// The feature level required to set a group's time back.
    pub const FEATURE_LEVEL: u16 = 2;
}

/// The size and activity of one key space.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeySpaceStatus {
    /// The name of the key space.
    pub name: String,
    /// The newest revision that the node has applied.
    pub revision: u64,
    /// The oldest revision that can be read.
    pub compacted: u64,
    /// The number of keys that exist.
    pub keys: u64,
    /// The number of key leases.
    pub leases: u64,
    /// The number of bytes that count against the quota.
    pub bytes: u64,
    /// Puts are rejected above this many bytes.
    pub quota_bytes: u64,
    /// Whether the key space has an alarm.
    pub alarm: bool,
}

impl KeySpaceStatus {
    /// Summarises a key space's reply to a status query.
    pub fn new(name: &str, revision: Revision, status: &SpaceStatus) -> KeySpaceStatus {
        KeySpaceStatus {
            name: name.to_owned(),
            revision: revision.0,
            compacted: status.compacted.0,
            keys: status.keys,
            leases: status.leases,
            bytes: status.bytes,
            quota_bytes: status.settings.quota_bytes,
            alarm: status.has_alarm,
        }
    }
}

/// A limit that ordinary use can reach.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LimitStatus {
    /// Its name, such as `log_numbers`. `docs/operations.md` lists the names.
    pub name: String,
    /// The key space, if each key space has this limit.
    pub key_space: Option<String>,
    /// How much is in use.
    pub used: u64,
    /// Requests are rejected once usage reaches this value.
    pub max: u64,
}

impl LimitStatus {
    /// The name of the limit on how long the disk may go without completing an operation. It is
    /// listed only while it is exceeded.
    pub const DISK_WAIT_MS: &str = "disk_wait_ms";
    /// The name of the limit on the disk space for the copies of compaction by key. It is listed
    /// only while a cleaning waits for more.
    pub const CLEANING_ROOM_BYTES: &str = "cleaning_room_bytes";
    /// The name under which a node counts the missing records that it can restore from older
    /// copies. `max` is the number of all its missing records. It is listed only while it has some.
    pub const OLDER_COPIES: &str = "older_copies";
    /// The name that replaces [`LimitStatus::OLDER_COPIES`] while a node cannot read a segment's
    /// index, and so cannot tell which of its missing records it has copies of.
    pub const UNCERTAIN_RECORDS: &str = "uncertain_records";

    /// Whether at least 80% is in use.
    pub fn is_near(&self) -> bool {
        u128::from(self.used) * 5 >= u128::from(self.max) * 4
    }
}

/// Disk space that is in use only because a member might ask for old slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SpaceHeldStatus {
    /// The member that is furthest behind. It is down, or has not written its checkpoints yet.
    pub by: u16,
    /// The oldest slot that this member may still request.
    pub from_slot: u64,
    /// The number of bytes that could be freed if no member needed old slots.
    pub bytes: u64,
}

/// A snapshot that a node is receiving: first the state, then the old records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotStatus {
    /// The size of the state; 0 once it is installed.
    pub state_bytes: u64,
    /// The number of bytes of the state received so far.
    pub received_bytes: u64,
    /// The number of slots with old records that the node must still fetch before it can serve
    /// them.
    pub missing_slots: u64,
}

/// Segment compaction, in which the leader rewrites old records so that all members can free the
/// space around them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CompactionStatus {
    /// A compaction is under way.
    pub running: bool,
    /// Compactions that have finished since the start.
    pub passes: u64,
    /// Bytes that compactions have added to the log since the start.
    pub written_bytes: u64,
}

/// Damaged entries in a node's log. They are repaired online if a peer has a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DamageStatus {
    /// Damaged entries, indexes, checkpoints and copies of the promise, found since the start.
    pub found: u64,
    /// Slots that wait for a copy from a peer. The node cannot serve their records until then.
    pub unrepaired_slots: u64,
    /// Slots that were repaired with a copy from a peer.
    pub repaired_slots: u64,
    /// The retained records in slots that every peer was asked for and none supplied. If there are
    /// many such slots, only the first ones are listed.
    pub lost: Vec<LostRecords>,
}

impl DamageStatus {
    /// A list of lost records that has this many entries, or more, may be incomplete.
    pub const LOST_LISTED_MAX: usize = 256;
}

/// Records of one log in a damaged slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LostRecords {
    /// The slot, within the node's group.
    pub slot: u64,
    /// The name of the log.
    pub log: String,
    /// The position of the first record.
    pub first: u64,
    /// The position of the last record.
    pub last: u64,
}

/// The hash of the applied state, at the latest slot at which replicas are compared.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StateStatus {
    /// The slot of the hash, or 0 if there is no hash yet.
    pub slot: u64,
    /// The hash of the state after that slot, in hexadecimal.
    pub hash: String,
    /// The nodes whose states differed when they were last compared, each with the slot.
    pub differs: Vec<StateDiffers>,
}

/// A node whose state differs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateDiffers {
    /// The node whose state differs.
    pub node: u16,
    /// The slot after which both were compared.
    pub slot: u64,
}

/// The applied state of the session table, with counters since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SessionsStatus {
    /// Sessions that are open now.
    pub open: u64,
    /// The number of append results that open sessions hold.
    pub results: u64,
    /// Sessions opened since the start.
    pub opened: u64,
    /// Requests to open a session that was already open.
    pub found: u64,
    /// Requests to open a session that were rejected because the table was full.
    pub refused: u64,
    /// Sessions that timed out.
    pub expired: u64,
    /// Sessions that held no results and were evicted to make room for others.
    pub evicted: u64,
    /// Retries that were answered with the original result.
    pub repeated: u64,
    /// Retries whose result had already been discarded.
    pub forgotten: u64,
    /// Appends refused because too many results were held.
    pub window_full: u64,
}

/// A node's current role in its group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RoleStatus {
    /// Accepts the leader's proposals.
    #[default]
    Follower,
    /// Is requesting promises in order to become the leader.
    Candidate,
    /// Proposes the appends of clients.
    Leader,
    /// Serves nothing yet: the cluster is not founded, or the node has not learnt of the founding.
    Blank,
}

/// A proposal number. Ballots are ordered by round, then by node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BallotStatus {
    /// The round, which rises with each election.
    pub round: u64,
    /// The candidate that created the ballot.
    pub node: u16,
}

/// A member as the answering node sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberStatus {
    /// The member's number, from 1.
    pub id: u16,
    /// The address at which peers reach the member, as `host:port`.
    pub address: String,
    /// The member's role in the group.
    pub role: MemberRole,
    /// Whether the member is connected. Always true for the node itself.
    pub connected: bool,
    /// Why this node and the member refuse each other; null when they do not.
    pub refused: Option<String>,
    /// Milliseconds since the last message from the member.
    pub last_contact_ms: Option<u64>,
    /// The member's last reported chosen watermark.
    pub chosen: Option<u64>,
}

/// The member's role in the group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberRole {
    /// Votes, keeps every record, and may lead.
    #[default]
    Voter,
    /// Receives every record, but has no vote.
    Learner,
    /// Votes, but keeps only the records that some voter lacks. It neither leads nor serves
    /// records.
    Witness,
}

impl MemberRole {
    /// The name used in JSON output.
    pub fn name(self) -> &'static str {
        match self {
            MemberRole::Voter => "voter",
            MemberRole::Learner => "learner",
            MemberRole::Witness => "witness",
        }
    }
}

/// A lease to serve reads without a round trip.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaseStatus {
    /// Milliseconds until the lease expires.
    pub remaining_ms: u64,
}

/// Counters since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BatchingStatus {
    /// Slots chosen since the start.
    pub slots: u64,
    /// Records in all of these slots.
    pub records: u64,
    /// Durable writes of the log completed.
    pub durable_writes: u64,
    /// Bytes written to the log, padding included.
    pub log_bytes: u64,
}

/// Counters since the node started, and the number of clients currently waiting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ActivityStatus {
    /// Elections that the node has started by requesting promises.
    pub elections: u64,
    /// Leadership transfers that the node has started.
    pub transfers: u64,
    /// Times that the node stepped down as leader because no quorum replied or its disk hung.
    pub step_downs: u64,
    /// Trims that the node has proposed to enforce retention policies.
    pub retention_trims: u64,
    /// Segments that were deleted or reused.
    pub reclaimed_segments: u64,
    /// Checkpoints written since the start.
    pub checkpoints: u64,
    /// Snapshots that have replaced its state.
    pub snapshots_installed: u64,
    /// Client reads that were answered.
    pub reads: u64,
    /// Reads served from the cache of recent slots.
    pub cache_hits: u64,
    /// Slots loaded from disk for reads and subscribers.
    pub cache_misses: u64,
    /// Times that the node stopped reading from a client that was not reading its replies.
    pub client_pauses: u64,
    /// Times that sending to a peer was paused because too much data was unacknowledged.
    pub peer_pauses: u64,
    /// Clients whose input is currently paused.
    pub backpressured_clients: u64,
    /// The current number of subscribers and of reads waiting for new records.
    pub waiting_readers: u64,
}

/// The latency of one stage of processing a slot, in microseconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StageStatus {
    /// The stage's name. `batch`: from the first command to sealing. `write`: from submission to
    /// the log until durable. `peer`: from sealing to the first peer's acceptance. `quorum`: from
    /// sealing until chosen. `answer`: from chosen until replies are sent, including applying.
    /// `turn`: one iteration of the node's event loop.
    pub stage: String,
    /// The number of samples.
    pub count: u64,
    /// The median latency, in microseconds.
    pub us_p50: f64,
    /// The 90th percentile, in microseconds.
    pub us_p90: f64,
    /// The 99th percentile, in microseconds.
    pub us_p99: f64,
    /// The 99.9th percentile, in microseconds.
    pub us_p999: f64,
    /// The maximum latency, in microseconds.
    pub us_max: f64,
    /// The mean latency, in microseconds.
    pub us_mean: f64,
    /// A cumulative histogram: ascending bounds in microseconds, each with the number of samples at
    /// or below it.
    pub buckets: Vec<(u32, u64)>,
}

/// How a process performs disk and network I/O.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum IoBackend {
    /// One io_uring per thread.
    Uring,
    /// Plain system calls: epoll for sockets, and threads for the disk.
    Posix,
    /// A backend that this version does not know.
    #[serde(other)]
    Unknown,
}

impl IoBackend {
    /// The name used in reports and flags.
    pub fn name(self) -> &'static str {
        match self {
            IoBackend::Uring => "uring",
            IoBackend::Posix => "posix",
            IoBackend::Unknown => "unknown",
        }
    }
}

/// The resource usage of the process.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ResourceStatus {
    /// The I/O backend. Null if the node does not report it.
    pub io: Option<IoBackend>,
    /// The process id, so that a local load generator can measure it.
    pub process_id: u32,
    /// CPU time used, user and system, in microseconds.
    pub cpu_us: u64,
    /// The largest resident set so far, in bytes.
    pub rss_bytes_max: u64,
    /// Bytes of block memory in use.
    pub block_bytes_live: u64,
    /// The number of open client connections.
    pub client_connections: u32,
    /// Milliseconds since the node started.
    pub uptime_ms: u64,
    /// Lines of its log that were dropped because standard error was closed, full or not read.
    pub log_lines_dropped: u64,
    /// The size of the data directory's file system.
    pub disk_bytes: Option<u64>,
    /// The free space on that file system, as of a few seconds ago.
    pub disk_free_bytes: Option<u64>,
    /// The certificate that expires first; null without TLS.
    pub certificate: Option<CertificateStatus>,
}

/// A certificate's expiry, after which the node is rejected unless the file is replaced.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CertificateStatus {
    /// The file, on the node's host.
    pub file: String,
    /// The expiry time, in milliseconds since 1970.
    pub expires_ms: u64,
    /// A warning, present when the certificate expires in less than 30 days.
    pub warning: Option<String>,
}

/// The security requirements of one group on a node, with counters since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SecurityStatus {
    /// Connections without TLS are refused.
    pub requires_tls: bool,
    /// Clients without a token are refused.
    pub requires_token: bool,
    /// The number of access tokens, excluding the root token.
    pub tokens: u32,
    /// Connections refused because of a missing or invalid access token or certificate.
    pub authentication_failures: u64,
    /// The number of failed TLS handshakes.
    pub tls_failures: u64,
    /// Times that a client was slowed down by its quota.
    pub throttles: u64,
}
