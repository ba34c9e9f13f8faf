//! The environment of a plan: tiny limits, slow hosts and links, unusual clients, and the classes
//! of faults that are aimed at a certain moment.
//!
//! Drawn last, from a stream of its own, so that the rest of a seed's plan does not depend on it.
//! Scenarios have the default environment. A normal plan avoids two things: a network that is too
//! slow for what the clients have in flight, and sessions with more bytes in flight than the
//! slowest disk writes in time. With [`Fault::NoMercy`] both are allowed; then progress cannot be
//! required, and the run ends with its safety phase.

use std::time::Duration;

use loggos_base::limits::{BLOCK_SIZE, KIB};
use loggos_base::rng::Rng;
use loggos_log::{ReadLimits, segment_bytes_min};
use loggos_node::node::NodeLimits;
use loggos_node::server::ServerLimits;
use loggos_paxos::Config;
use loggos_state::{LOGS_MAX, SessionLimits};
use loggos_testkit::disk::DiskTiming;

use super::{Focus, Limits, Plan, Stream, Workload};
use crate::machines::network::NetOptions;
use crate::parts::fault_class::{Fault, FaultSet};

/// The fault classes drawn here, each with its odds. Up to half of all plans draw from this list,
/// and include each class with a chance of one in the given number.
const CLASSES: &[(Fault, u64)] = &[
    (Fault::TinyLimits, 2),
    (Fault::HostSlow, 2),
    (Fault::LinkNarrow, 3),
    (Fault::FarApart, 3),
    (Fault::WireFlip, 3),
    (Fault::SlowReads, 3),
    (Fault::NoMercy, 3),
    (Fault::ManyLogs, 3),
    (Fault::LargeRecords, 3),
    (Fault::ClientReadsSlowly, 2),
    (Fault::AppendAbandoned, 2),
    (Fault::LogsManaged, 2),
    (Fault::ClientPaused, 2),
    (Fault::ClientPowerCut, 2),
    (Fault::AllDisksSlow, 2),
    (Fault::HostSuspended, 2),
    (Fault::PowerCutAtRename, 2),
    (Fault::PowerCutAtFolderSync, 2),
    (Fault::PowerCutAtPromise, 2),
    (Fault::CrashInStart, 2),
    (Fault::TransferStruck, 2),
    (Fault::CandidateStruck, 1),
    (Fault::LeaderStalled, 2),
    (Fault::LeaderDiskFull, 2),
    (Fault::LogTrimmed, 1),
    (Fault::AwayForLong, 2),
    (Fault::LightTraffic, 2),
    (Fault::SnapshotStruck, 1),
    (Fault::TargetStalled, 4),
];

/// The faults that last for the whole run, and are counted once.
pub(crate) const CONSTANT_FAULTS: &[Fault] = &[
    Fault::UnequalHosts,
    Fault::TinyLimits,
    Fault::LinkNarrow,
    Fault::FarApart,
    Fault::SlowReads,
    Fault::ManyLogs,
    Fault::LargeRecords,
    Fault::LogsManaged,
    Fault::Transactions,
];

/// A link must carry the clients' in-flight data within the election timeout divided by this.
const CARRIED_WITHIN: u32 = 8;
/// Distance adds a latency of at most the election timeout divided by this.
const DISTANCE_PART: u32 = 10;
/// The minimum and maximum duration of a slow read, as multiples of a durable write.
const READ_FACTORS: (u32, u32) = (4, 12);
/// The longest safety phase under an endless load.
const ENDLESS_MAX: Duration = Duration::from_secs(3);
/// Added to two election timeouts to get the disk stall timeout.
const STALL_BESIDES: Duration = Duration::from_millis(500);
/// More operations than a client can invoke in that time.
const ENDLESS_OPERATIONS: u64 = 100_000;
/// A rough bound on the number of queued slots when a leader sends one at a time.
const QUEUED_SLOTS: u32 = 32;
/// A plan has membership changes with a chance of one in this number.
const MEMBERS_ONE_IN: u64 = 8;
/// Any other plan replaces all founders with a chance of one in this number.
const REPLACEMENT_ONE_IN: u64 = 16;
/// A remaining plan has a consumer group with a chance of one in this number.
const CONSUMER_GROUPS_ONE_IN: u64 = 20;
/// A remaining plan has paused gateways with a chance of one in this number.
const PAUSED_GATEWAYS_ONE_IN: u64 = 25;
/// A remaining plan has compacted logs with a chance of one in this number.
const CHANGELOGS_ONE_IN: u64 = 10;
/// A remaining plan has transactions with a chance of one in this number.
const TRANSACTIONS_ONE_IN: u64 = 10;

const MANY_LOGS: usize = 40;
/// With light traffic, the longest pause between appends, in resend timeouts.
const PAUSE_RESENDS: u32 = 2;
/// With light traffic, the least time between two strikes, in election timeouts.
const LIGHT_STRIKE_TIMEOUTS: u32 = 2;
const SNAPSHOT_CHUNK_BYTES: usize = 512;
/// An upper bound on the size of a log listing.
const LIST_BYTES: usize = 8 * KIB;
/// An upper bound on the size of a reply without records.
const SMALL_REPLY_BYTES: usize = 512;
/// The space allowed for each record's length prefix.
const RECORD_OVERHEAD: usize = 8;

#[derive(Clone, Debug)]
pub struct Environment {
    pub limits: LimitsPlan,
    /// The longest time that a turn of a node takes.
    pub turn_max: Duration,
    /// The longest time that a start takes.
    pub start_max: Duration,
    /// The minimum number of random picks of a corruptible disk, capped at a minority of the nodes.
    pub corruptible_min: u64,
    /// Half of the nodes found the cluster, and the operator replaces them with the others.
    pub replaces_founders: bool,
    /// The library clients also run a consumer group and its coordinators.
    pub has_consumer_group: bool,
    /// Whether each library client writes a compacted log.
    pub has_changelogs: bool,
}

/// The limits of each node: the defaults, or some of them tiny. Those of the core are in
/// [`Plan::core`].
#[derive(Clone, Debug)]
pub struct LimitsPlan {
    pub server: ServerLimits,
    pub node: NodeLimits,
    pub reads: ReadLimits,
    pub logs_max: usize,
}

impl Default for Environment {
    fn default() -> Environment {
        let limits = LimitsPlan {
            server: ServerLimits {
                keys_feature_level: 0,
                extended_keys_feature_level: 0,
                compression_feature_level: 0,
                producers_feature_level: 0,
                guards_feature_level: 0,
                spanning_feature_level: 0,
                backdating_feature_level: 0,
                batches_feature_level: 0,
                compaction_feature_level: 0,
                transactions_feature_level: 0,
                ..ServerLimits::default()
            },
            // A state of some KiB is sent in many chunks, any of which may be lost.
            node: NodeLimits {
                snapshot_chunk_bytes: SNAPSHOT_CHUNK_BYTES,
                ..NodeLimits::default()
            },
            reads: ReadLimits::default(),
            logs_max: LOGS_MAX,
        };
        Environment {
            limits,
            turn_max: Duration::ZERO,
            start_max: Duration::ZERO,
            corruptible_min: 0,
            replaces_founders: false,
            has_consumer_group: false,
            has_changelogs: false,
        }
    }
}

/// Sets the limit to one of these values, or leaves the default, with equal chances.
fn set<T: Copy>(limit: &mut T, rng: &mut Rng, values: &[T]) {
    let drawn = values.get(rng.below(values.len() as u64 + 1) as usize);
    *limit = drawn.copied().unwrap_or(*limit);
}

impl LimitsPlan {
    fn draw(&mut self, core: &mut Config, rng: &mut Rng) {
        let LimitsPlan { server, node, reads, logs_max } = self;
        set(&mut server.waiting_reads_max, rng, &[1, 1, 3]);
        set(&mut server.followers_max, rng, &[1, 1, 2]);
        set(&mut server.disk_reads_max, rng, &[1, 1, 4]);
        set(&mut server.read_bytes_max, rng, &[100, KIB, 64 * KIB]);
        set(&mut server.client_queue_bytes_max, rng, &[200, 4 * KIB, 64 * KIB]);
        set(&mut node.confirming_reads_max, rng, &[2, 4, 16]);
        set(&mut node.transfers_max, rng, &[1, 1, 2]);
        set(&mut node.peer_queue_bytes_max, rng, &[1, 8 * KIB, 64 * KIB]);
        set(&mut node.peer_reads_max, rng, &[1, 2, 8]);
        set(&mut node.peer_read_bytes_max, rng, &[1, 8 * KIB, 256 * KIB]);
        set(&mut reads.reads_max, rng, &[2, 4, 16]);
        set(&mut reads.footers_cached_max, rng, &[1, 2]);
        set(&mut reads.files_cached_max, rng, &[1, 2, 4]);
        set(logs_max, rng, &[2, 3, 5]);
        set(&mut core.peer_bytes_max, rng, &[1, 8 * KIB, 64 * KIB]);
        let window = core.window_slots_max;
        set(&mut core.accept_ahead_slots_max, rng, &[window, 4 * window]);
        set(&mut core.fetch_answer_slots_max, rng, &[1, 4, 64]);
        set(&mut core.recovery_fetches_max, rng, &[1, 1, 4]);
        set(&mut core.waiting_reads_max, rng, &[1, 2, 16]);
        set(&mut core.failed_transfers_max, rng, &[0, 1, 3]);
        // A replica that asks for more than it gets waits at least a heartbeat interval before it
        // asks again. At a thousand missing slots that would take minutes.
        core.fetch_slots_max = core.fetch_slots_max.min(core.fetch_answer_slots_max);
    }
}

impl Environment {
    /// An upper bound on the bytes queued for one client. A node stops accepting requests when the
    /// queue is full, but still answers those in progress: reads with up to a full reply each, and
    /// other requests with a few bytes.
    pub(crate) fn client_bytes_max(&self, workload: &Workload) -> usize {
        let LimitsPlan { server, node, .. } = &self.limits;
        // Each record may have a timestamp of its own, which is no longer than the record.
        let largest = 2 * server.read_bytes_max.max(workload.record_bytes_max) + SMALL_REPLY_BYTES;
        let reads =
            2 * server.disk_reads_max + server.waiting_reads_max + node.confirming_reads_max;
        let small = workload.requests_max() * SMALL_REPLY_BYTES;
        // Allow two extra replies: the one that overfills the queue, and one push to a subscriber.
        server.client_queue_bytes_max + (reads + 2) * largest + small + LIST_BYTES
    }
}

/// Every class that is drawn here.
pub(super) fn classes() -> impl Iterator<Item = Fault> {
    CLASSES.iter().map(|(class, _)| *class)
}

/// Draws the environment, and changes the plan for it. Most of the plans that get none of the
/// [`CLASSES`] get a focus.
pub(super) fn shape(plan: &mut Plan, limits: &Limits) {
    let rng = &mut Stream::Environment.rng(plan.seed);
    let members = &mut Stream::Members.rng(plan.seed);
    let changes = (members.below(MEMBERS_ONE_IN) == 0).then_some(Focus::Members);
    let replaces = (members.below(REPLACEMENT_ONE_IN) == 0).then_some(Focus::Replacement);
    let consumes = (members.below(CONSUMER_GROUPS_ONE_IN) == 0).then_some(Focus::ConsumerGroups);
    let pauses = (members.below(PAUSED_GATEWAYS_ONE_IN) == 0).then_some(Focus::PausedGateways);
    let cleans = (Stream::Members.seed(plan.seed, 1).is_multiple_of(CHANGELOGS_ONE_IN))
        .then_some(Focus::Changelogs);
    let mut transactions = Stream::Transactions.rng(plan.seed);
    let mut transacts =
        |odds| transactions.below(odds) == 0 && limits.faults.has(Fault::Transactions);
    let given = limits.focus.or(changes).or(replaces).or(consumes).or(pauses).or(cleans);
    let given = given.or(transacts(TRANSACTIONS_ONE_IN).then_some(Focus::Transactions));
    if rng.below(2) > 0 && given.is_none() {
        return add_classes(plan, draw_classes(rng), limits);
    }
    let drawn = Focus::draw(rng);
    let drawn = (rng.below(8) < 7).then_some(drawn);
    let Some(focus) = given.or(drawn).or_else(|| Focus::draw_rare(rng)) else { return };
    // Keep these classes: they do not strike repeatedly, so they cannot crowd out the focus.
    let kept = Fault::PERMANENT.into_iter().chain([Fault::NewerCommand, Fault::ShortLivedClients]);
    let kept = kept.fold(FaultSet::NONE.with(Fault::CrashedWhileFounding), FaultSet::with);
    (plan.drawn, plan.faults) = (plan.drawn.intersection(kept), plan.faults.intersection(kept));
    focus.shape(plan, limits, rng);
    add_classes(plan, focus.classes().union(focus.draw_further(rng)), limits);
    if focus == Focus::ConsumerGroups && transacts(2) {
        plan.faults = plan.faults.with(Fault::Transactions);
    }
}

fn draw_classes(rng: &mut Rng) -> FaultSet {
    let mut drawn = FaultSet::NONE;
    for (class, worlds) in CLASSES {
        if rng.below(*worlds) == 0 {
            drawn = drawn.with(*class);
        }
    }
    if drawn.has(Fault::SlowReads) || drawn.has(Fault::AwayForLong) {
        // These need a load that keeps the disks busy, or fills segments.
        drawn = drawn.without(Fault::LightTraffic);
    }
    drawn
}

/// Adds these fault classes to the plan, and adjusts its settings to suit them.
fn add_classes(plan: &mut Plan, drawn: FaultSet, limits: &Limits) {
    let permitted = limits.faults;
    plan.drawn = plan.drawn.union(drawn);
    plan.faults = plan.faults.union(drawn.intersection(permitted));
    // Each class has a stream of its own, so that leaving one out does not change the others.
    let seed = plan.seed;
    let rng_of = |class: Fault| Rng::new(Stream::Environment.seed(seed, 1 + class as usize));
    let has = |class: Fault| drawn.has(class) && permitted.has(class);
    if has(Fault::NoMercy) {
        shape_without_mercy(plan, &mut rng_of(Fault::NoMercy));
    }
    if has(Fault::LargeRecords) {
        let room = plan.log.entry_bytes_max / 2;
        plan.workload.records_max = 1;
        plan.workload.record_bytes_max = room - RECORD_OVERHEAD;
        plan.workload.inflight = plan.workload.inflight.min(4);
    }
    if has(Fault::AwayForLong) && permitted.has(Fault::LogTrimmed) && limits.nodes_max >= 3 {
        plan.drawn = plan.drawn.with(Fault::LogTrimmed);
        plan.faults = plan.faults.with(Fault::LogTrimmed);
        shape_long_absence(plan, &mut rng_of(Fault::AwayForLong));
    }
    if has(Fault::ManyLogs) {
        plan.workload.logs = MANY_LOGS;
    }
    if has(Fault::SlowReads) {
        shape_slow_reads(plan);
        plan.operations_max = limits.operations_max.min(ENDLESS_OPERATIONS);
    }
    if has(Fault::LightTraffic) {
        shape_light_traffic(plan, limits);
    }
    if has(Fault::LeaderStalled) || has(Fault::LeaderDiskFull) {
        // Use fast disks, which allow a short stall timeout.
        let stragglers = plan.disk_timing.stragglers;
        plan.disk_timing =
            DiskTiming { read: plan.disk_timing.read, stragglers, ..DiskTiming::MEASURED };
        plan.core.disk_stall_timeout = if has(Fault::LeaderStalled) {
            // Detect the stall before the leader would transfer leadership because of a slow disk.
            plan.core.election_timeout * 3 / 2
        } else {
            plan.core.election_timeout * 2 + STALL_BESIDES
        };
    }
    if has(Fault::CandidateStruck) && permitted.has(Fault::Succession) {
        // A succession leaves values that a candidate must fetch.
        plan.drawn = plan.drawn.with(Fault::Succession);
        plan.faults = plan.faults.with(Fault::Succession);
    }
    if has(Fault::TinyLimits) {
        let rng = &mut rng_of(Fault::TinyLimits);
        plan.environment.limits.draw(&mut plan.core, rng);
        if plan.library_clients > 0 || plan.groups > 1 {
            // Every client needs at least one log. Library clients create their own, and only group
            // 0 has a default log.
            plan.environment.limits.logs_max = LOGS_MAX;
        }
        shape_sessions(plan, rng);
    }
    if has(Fault::HostSlow) {
        let rng = &mut rng_of(Fault::HostSlow);
        let turns = [20, 200, 1000].map(Duration::from_micros);
        plan.environment.turn_max = turns[rng.below(3) as usize];
        let starts = [1, 50, 500].map(Duration::from_millis);
        plan.environment.start_max = starts[rng.below(3) as usize];
    }
    shape_links(plan, has);
}

fn shape_without_mercy(plan: &mut Plan, rng: &mut Rng) {
    plan.net.capacity = [2 * KIB, 8 * KIB, 64 * KIB][rng.below(3) as usize];
    plan.workload.inflight = [8, 60, 200][rng.below(3) as usize];
}

/// Disks that read more slowly than they write, and a load that lasts as long as the run.
fn shape_slow_reads(plan: &mut Plan) {
    let write = DiskTiming::MEASURED.write.1 + DiskTiming::MEASURED.flush.1;
    let read = (write * READ_FACTORS.0, write * READ_FACTORS.1);
    plan.disk_timing =
        DiskTiming { read, stragglers: plan.disk_timing.stragglers, ..DiskTiming::MEASURED };
    plan.safety = plan.safety.min(ENDLESS_MAX);
    plan.cache_bytes_max = plan.cache_bytes_max.min(64 * KIB);
    let inflight = plan.workload.inflight.min(8);
    let think_max = Duration::from_millis(10);
    plan.workload = Workload { inflight, think_max, append_percent: 80, ..plan.workload.clone() };
}

/// Each group has one append in flight, with long pauses between two of them. So no later slot
/// makes up for a message that was lost or came late.
fn shape_light_traffic(plan: &mut Plan, limits: &Limits) {
    if limits.nodes_max >= 3 {
        plan.nodes = plan.nodes.max(3);
    }
    (plan.clients, plan.library_clients) = (plan.groups, 0);
    plan.strike_every = plan.strike_every.max(plan.core.election_timeout * LIGHT_STRIKE_TIMEOUTS);
    plan.workload = Workload {
        inflight: 1,
        think_max: plan.core.resend_timeout * PAUSE_RESENDS,
        append_percent: plan.workload.append_percent.max(50),
        ..plan.workload.clone()
    };
}

/// Makes logs drop trimmed segments quickly, even while a member is down.
fn shape_long_absence(plan: &mut Plan, rng: &mut Rng) {
    (plan.nodes, plan.library_clients) = (plan.nodes.max(3), 0);
    plan.safety = plan.safety.max(Duration::from_secs(8));
    plan.log.entry_bytes_max = 4 * BLOCK_SIZE;
    plan.log.segment_bytes =
        segment_bytes_min(plan.log.entry_bytes_max) + rng.below(8) * BLOCK_SIZE as u64;
    // Use large records in one log, so that segments fill quickly and each trim frees whole
    // segments.
    plan.workload = Workload {
        inflight: plan.workload.inflight.min(2),
        logs: 0,
        records_max: 1,
        record_bytes_max: plan.log.entry_bytes_max / 2 - RECORD_OVERHEAD,
        append_percent: 70,
        think_max: Duration::from_millis(40),
        ..plan.workload.clone()
    };
    plan.log.checkpoint_bytes_min = Some(8 * KIB as u64);
    plan.log.checkpoint_factor = 1;
    plan.log.held_segments_max = rng.below(3);
}

/// May shrink the session table so far that the clients' in-flight appends can fill it.
fn shape_sessions(plan: &mut Plan, rng: &mut Rng) {
    plan.workload.tight_window = rng.below(2) == 0;
    if plan.workload.session_timeout.is_none() || rng.below(2) == 0 {
        return;
    }
    let clients = (plan.clients + plan.library_clients) as u64;
    let window = u64::from(plan.workload.session_window());
    let results_max = (window * clients / 4).max(4 * clients + 4);
    plan.session_limits = SessionLimits { results_max, ..plan.session_limits };
    plan.workload.session_timeout = Some(Duration::from_secs(1));
}

fn shape_links(plan: &mut Plan, has: impl Fn(Fault) -> bool) {
    let carried = plan.bytes_in_flight() as u128;
    let within = (plan.core.election_timeout / CARRIED_WITHIN).as_nanos();
    let distance_max = if has(Fault::FarApart) {
        plan.core.election_timeout / DISTANCE_PART
    } else {
        Duration::ZERO
    };
    let is_spared = !plan.faults.has(Fault::NoMercy);
    if is_spared && !distance_max.is_zero() {
        let latency = (plan.net.latency_max + distance_max).as_nanos();
        plan.net.capacity = plan.net.capacity.max((carried * latency / within) as usize);
        if plan.core.peer_bytes_max == 1 {
            // At one slot per round trip, the session timeout must cover the slots queued ahead of
            // an append.
            let queued = distance_max * 2 * QUEUED_SLOTS;
            plan.workload.session_timeout =
                plan.workload.session_timeout.map(|own| own.max(queued));
        }
    }
    let bytes_per_s = if !has(Fault::LinkNarrow) {
        0
    } else if is_spared {
        // Twice the bandwidth that is needed, with a minimum for small loads.
        (2 * carried * 1_000_000_000 / within).max(500_000) as u64
    } else {
        200_000
    };
    let flips_ppm = if has(Fault::WireFlip) { 100 } else { 0 };
    plan.net = NetOptions { bytes_per_s, distance_max, flips_ppm, ..plan.net.clone() };
}
