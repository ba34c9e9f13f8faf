//! How a node is: what `loggos status --json` prints, as the server's answer carries it.
//!
//! Stable: fields are added, never renamed or given another meaning. Readers ignore fields they
//! do not know, and fields that are missing have their default.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::conditions::Retention;

/// One log of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogStatus {
    /// Its number, which is never used again.
    pub log: u32,
    /// The name that users gave it.
    pub name: String,
    /// The position of the oldest record that is kept; the tail if none is.
    pub first: u64,
    /// The next position to be given out, as far as the node that answers has applied.
    pub tail: u64,
    /// The highest fencing token that it has taken; 0 = none.
    pub fence: u64,
    /// The largest record that it takes, in bytes.
    pub record_bytes_max: u32,
    /// About how many bytes its records have that are kept.
    pub bytes: u64,
    /// How much of it is kept.
    pub retention: Retention,
    /// The slot of its group after which it was so, where a listing at one slot was asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slot: Option<u64>,
}

/// One group of one node. Watermarks (`chosen`, `applied`, `durable`, `trimmed`) are slots.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    /// The node's software version.
    pub version: String,
    /// The name that its members were formatted with.
    pub cluster: String,
    /// The cluster's id; null while the node is blank: not yet founded, run `loggos init`.
    pub cluster_id: Option<String>,
    /// What the node's data directory alone is called.
    pub incarnation: String,
    /// The node that answers.
    pub node: u16,
    /// The group this is about.
    pub group: u16,
    /// Leader, follower, candidate, or blank.
    pub role: RoleStatus,
    /// The leader, as far as it knows.
    pub leader: Option<u16>,
    /// The ballot it has promised.
    pub ballot: BallotStatus,
    /// How much it is wanted as the leader.
    pub priority: u8,
    /// It has no vote: the end of its log was damaged, and it has not fetched from its peers yet
    /// what may have been lost. Who leads counts its acceptances meanwhile; nobody is elected by
    /// it.
    pub vote_lost: bool,
    /// The number of the configuration.
    pub epoch: u32,
    /// Every slot up to here is chosen and known here.
    pub chosen: u64,
    /// Every slot up to here is applied.
    pub applied: u64,
    /// Every slot up to here is on this node's disk.
    pub durable: u64,
    /// Whether the node's disk has no room for more log: it takes no appends until there is some.
    pub disk_full: bool,
    /// Slots up to here are no longer kept.
    pub trimmed: u64,
    /// Slots below this one have no record that is kept: all of them were trimmed, or their logs
    /// deleted.
    pub first_needed: u64,
    /// Bytes of the log's segments on the disk, those prepared ahead included.
    pub log_bytes: u64,
    /// Of these, the bytes of segments that are prepared ahead.
    pub spare_bytes: u64,
    /// What keeps disk space in use that no record needs; null when nothing does.
    pub space_held: Option<SpaceHeldStatus>,
    /// What the node has compacted as the leader.
    pub compaction: CompactionStatus,
    /// The snapshot that the node receives, because it was away until the others had dropped what
    /// it has missed; null when it needs none.
    pub snapshot: Option<SnapshotStatus>,
    /// What the node has found damaged in its log since it started.
    pub damage: DamageStatus,
    /// The next position to be given out in log 0, as far as applied.
    pub tail: u64,
    /// All members, this one included.
    pub members: Vec<MemberStatus>,
    /// How many voters must accept a value.
    pub accept_quorum: usize,
    /// How many voters elect a leader.
    pub prepare_quorum: usize,
    /// The feature level of the group.
    pub feature_level: u16,
    /// How long a lease lasts, where `cluster set` has said so.
    pub lease_ms: Option<u8>,
    /// The highest one that this node knows.
    pub feature_level_max: u16,
    /// The id for a new member: the one after all that were ever used.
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
    /// The hash of the state.
    pub state: StateStatus,
    /// The sessions of clients.
    pub sessions: SessionsStatus,
    /// The leader's lease, when it holds one.
    pub lease: Option<LeaseStatus>,
    /// What has been batched since the node started.
    pub batching: BatchingStatus,
    /// Elections, reads and limits.
    pub activity: ActivityStatus,
    /// What it asks of clients, and whom it has refused or slowed down.
    pub security: SecurityStatus,
    /// What the process uses.
    pub resources: ResourceStatus,
    /// Requests of clients answered with an error since the node started, by the error's name
    /// ([`ErrorCode::name`](crate::ErrorCode::name)).
    pub failures: BTreeMap<String, u64>,
    /// Where the time of a slot goes, since the node started.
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
    /// The node did not see the clocks jump. They were this far ahead of the records when it
    /// started, as they also are after a long time without appends.
    pub jump_at_start: bool,
    /// How far the group's time is ahead of the clocks, after records were dated by wrong clocks.
    /// 0 if it is not.
    pub log_ahead_ms: u64,
}

impl ClockStatus {
    /// The feature level from which on a group's time can be set back.
    pub const FEATURE_LEVEL: u16 = 2;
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
    /// Requests are refused from this value on.
    pub max: u64,
}

impl LimitStatus {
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
    /// The first slot that it may ask for.
    pub from_slot: u64,
    /// How many bytes could be removed otherwise.
    pub bytes: u64,
}

/// A snapshot that a node receives: first the state, then the old records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotStatus {
    /// The size of the state; 0 once it is installed.
    pub state_bytes: u64,
    /// How much of it has come.
    pub received_bytes: u64,
    /// How many slots with old records the node still fetches. It cannot serve those until then.
    pub missing_slots: u64,
}

/// Compaction: the leader writes old records again, so that the space around them is freed on all
/// members.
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

/// Damaged entries of a node's log. Those that its peers have are repaired while it runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DamageStatus {
    /// Damaged entries, indexes, checkpoints and copies of the promise, found since the start.
    pub found: u64,
    /// Slots that wait for a copy from a peer. The node cannot serve their records until then.
    pub unrepaired_slots: u64,
    /// Slots that got such a copy.
    pub repaired_slots: u64,
    /// The kept records of the slots that no peer has sent, although each was asked: those of the
    /// first such slots, if there are many.
    pub lost: Vec<LostRecords>,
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

/// The hash of what was applied, at the last slot at which replicas are compared.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StateStatus {
    /// That slot; 0: none yet.
    pub slot: u64,
    /// The hash after it, in hexadecimal digits.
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

/// The table of sessions, as far as applied; counts since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SessionsStatus {
    /// Sessions that are open now.
    pub open: u64,
    /// The results that they hold.
    pub results: u64,
    /// Sessions opened since the start.
    pub opened: u64,
    /// Openings that found their session open.
    pub found: u64,
    /// Openings that were refused: the table was full.
    pub refused: u64,
    /// Ended by their time-out.
    pub expired: u64,
    /// Ended for others: they held no result.
    pub evicted: u64,
    /// Repetitions that got the result of their first application.
    pub repeated: u64,
    /// Repetitions whose result had been let go.
    pub forgotten: u64,
    /// Appends refused because too many results were held.
    pub window_full: u64,
}

/// What a node is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RoleStatus {
    /// Accepts what a leader proposes.
    #[default]
    Follower,
    /// Asks the others for promises, to lead.
    Candidate,
    /// Proposes what clients append.
    Leader,
    /// Serves nothing yet: the cluster is not founded, or the node has not learnt as what.
    Blank,
}

/// A proposal number: the higher round wins, then the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BallotStatus {
    /// The round, which rises with each election.
    pub round: u64,
    /// The candidate that drew it.
    pub node: u16,
}

/// A member as the answering node sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberStatus {
    /// The member's number, from 1.
    pub id: u16,
    /// Where its peers reach it, `host:port`.
    pub address: String,
    /// What it does in the group.
    pub role: MemberRole,
    /// Whether a connection to it stands (true for the node itself).
    pub connected: bool,
    /// Why this node and the member refuse each other; null when they do not.
    pub refused: Option<String>,
    /// Milliseconds since something was last heard from it.
    pub last_contact_ms: Option<u64>,
    /// Its chosen watermark as last heard.
    pub chosen: Option<u64>,
}

/// What a member does in its group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberRole {
    /// It votes, keeps every record, and may lead.
    #[default]
    Voter,
    /// It receives everything, and has no vote.
    Learner,
    /// It votes, and keeps only what some voter lacks. It neither leads nor serves records.
    Witness,
}

impl MemberRole {
    /// As JSON has it.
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
    /// Milliseconds it still holds.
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

/// Counters since the node started, and what waits now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ActivityStatus {
    /// Times that the node has asked for promises.
    pub elections: u64,
    /// Transfers of the leadership that it has begun.
    pub transfers: u64,
    /// Leaderships that it gave up, because no quorum answered or its disk hung.
    pub step_downs: u64,
    /// Trims that it has proposed for the retention of logs.
    pub retention_trims: u64,
    /// Segments that were removed, or used again.
    pub reclaimed_segments: u64,
    /// Checkpoints written since the start.
    pub checkpoints: u64,
    /// Snapshots that have replaced its state.
    pub snapshots_installed: u64,
    /// Reads of clients that were answered.
    pub reads: u64,
    /// Reads that the cache of recent slots has completed.
    pub cache_hits: u64,
    /// Slots that reads and followers needed from the disk.
    pub cache_misses: u64,
    /// Times that a client was not read from, because it did not take its replies.
    pub client_pauses: u64,
    /// Times that a peer was sent no more, because too much was unanswered.
    pub peer_pauses: u64,
    /// Clients whose input is held back now.
    pub backpressured_clients: u64,
    /// Followers, and reads that wait for new records, now.
    pub waiting_readers: u64,
}

/// One stage of a slot's way, in microseconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StageStatus {
    /// `batch`: first command to sealing. `write`: submitted to the log to durable. `peer`: sealing
    /// to the first peer's acceptance. `quorum`: sealing to chosen. `answer`: chosen to answers
    /// sent, with applying. `turn`: a turn of the node's thread.
    pub stage: String,
    /// How often it was passed.
    pub count: u64,
    /// Half took no longer.
    pub us_p50: f64,
    /// 90 in 100 took no longer.
    pub us_p90: f64,
    /// 99 in 100 took no longer.
    pub us_p99: f64,
    /// 999 in 1000 took no longer.
    pub us_p999: f64,
    /// The longest time that it took.
    pub us_max: f64,
    /// The mean of all times.
    pub us_mean: f64,
    /// Times in microseconds, rising, each with how many passes took no longer.
    pub buckets: Vec<(u32, u64)>,
}

/// How a process works with its disks and sockets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum IoBackend {
    /// By one io_uring for each thread.
    Uring,
    /// By plain system calls: epoll, and threads for the disk.
    Posix,
    /// In a way that this version does not know.
    #[serde(other)]
    Unknown,
}

impl IoBackend {
    /// As reports and flags name it.
    pub fn name(self) -> &'static str {
        match self {
            IoBackend::Uring => "uring",
            IoBackend::Posix => "posix",
            IoBackend::Unknown => "unknown",
        }
    }
}

/// What the process uses.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ResourceStatus {
    /// How it works with disk and network; null of a node that does not tell.
    pub io: Option<IoBackend>,
    /// The process id, so that a local load generator can measure it.
    pub process_id: u32,
    /// CPU time used, user and system, in microseconds.
    pub cpu_us: u64,
    /// The largest resident set so far, in bytes.
    pub rss_bytes_max: u64,
    /// Bytes of block memory in use.
    pub block_bytes_live: u64,
    /// Connections of clients that stand.
    pub client_connections: u32,
    /// Milliseconds since the node started.
    pub uptime_ms: u64,
    /// Lines of its log that were dropped because standard error was closed, full or not read.
    pub log_lines_dropped: u64,
    /// The size of the data directory's file system.
    pub disk_bytes: Option<u64>,
    /// What was free of it a few seconds ago.
    pub disk_free_bytes: Option<u64>,
    /// The certificate that expires first; null without TLS.
    pub certificate: Option<CertificateStatus>,
}

/// When a node stops being accepted, unless a file is replaced.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CertificateStatus {
    /// The file, on the node's host.
    pub file: String,
    /// In milliseconds since 1970.
    pub expires_ms: u64,
    /// In words, once that is less than 30 days away.
    pub warning: Option<String>,
}

/// What one group of a node asks of its clients. Counts are since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SecurityStatus {
    /// Connections without TLS are refused.
    pub requires_tls: bool,
    /// Clients without a token are refused.
    pub requires_token: bool,
    /// How many tokens there are, beside the root token.
    pub tokens: u32,
    /// Connections refused for their token or their certificate, or for having none.
    pub authentication_failures: u64,
    /// Handshakes of TLS that have failed.
    pub tls_failures: u64,
    /// Times that a client was slowed down by its quota.
    pub throttles: u64,
}
