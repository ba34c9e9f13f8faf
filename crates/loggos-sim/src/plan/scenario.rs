//! Scenarios: plans with a single long-lasting fault, so that more than safety can be required.
//!
//! [`Plan::draw`] shapes the plan here; `scenarios` plays it and checks it. Both use the times
//! below.

use std::time::Duration;

use loggos_base::limits::{BLOCK_SIZE, KIB};
use loggos_base::rng::Rng;
use loggos_log::segment_bytes_min;
use loggos_testkit::disk::DiskTiming;

use super::{Limits, Plan, Stream, Workload, pick};
use crate::parts::fault_class::{Fault, FaultSet};

/// A seed runs each of the common scenarios with a chance of one in this number.
const SEEDS_PER_SCENARIO: u64 = 8;
/// Any other seed runs each of the rare scenarios with a chance of one in this number.
const SEEDS_PER_RARE_SCENARIO: u64 = 14;
/// How long unequal disks may take to fill up, and to have room again once trims begin. A member
/// may have to wait ten seconds for a newer snapshot, more than once.
pub(crate) const FILLING_MAX: Duration = Duration::from_secs(10);
pub(crate) const HEALING_MAX: Duration = Duration::from_secs(30);
/// For how long small logs are written and read.
const INDEXED_READS_SPAN: Duration = Duration::from_secs(4);
/// How many times longer the disk of a slow leader takes.
const SLOW_FACTOR: u32 = 100;
/// Blocks added to the minimum segment size, so that segments are allocated faster than they fill.
const SEGMENT_BLOCKS_MORE: u64 = 1000;
const BUSY_SEGMENT_BLOCKS_MORE: u64 = 2000;
/// Enough slots per fetch for a replica that is behind to gain on the load.
const FETCH_SLOTS_MIN: u64 = 16;
/// Caps the election timeout to keep runs short, since a scenario lasts for many of them.
const ELECTION_TIMEOUT_MAX: Duration = Duration::from_millis(300);

/// A leader with a slow disk must give up leadership within this many election timeouts plus
/// `TRANSFERRED_BESIDES`.
const TRANSFERRED_TIMEOUTS: u32 = 5;
const TRANSFERRED_BESIDES: Duration = Duration::from_millis(500);
/// How long to watch the leadership on full disks, as a multiple of the time after which a full
/// leader would transfer it.
const FULL_TRANSFERS: u32 = 4;
/// The number of watch periods allowed for all disks to fill. They are polled `LOOKS_PER_WATCH`
/// times per period.
const FULL_AFTER_WATCHES: u32 = 4;
const LOOKS_PER_WATCH: u32 = 8;
pub(crate) const FULL_LOOKS_MAX: u32 = FULL_AFTER_WATCHES * LOOKS_PER_WATCH;
/// The extra time allowed for a read, since some reads wait for records that never arrive.
const READ_BESIDES: Duration = Duration::from_millis(400);
/// The number of election timeouts after which a replica rejects a linearizable read
/// (`paxos/reads/read_index.rs`).
pub(crate) const READ_TIMEOUTS: u32 = 5;
/// How many such rejections a client may get.
const REFUSALS_MAX: u32 = 2;

/// In the scenario of a second failure, the longest time for which the replica is away, and for
/// which it may catch up.
pub(crate) const AWAY_MAX: Duration = Duration::from_secs(6);
pub(crate) const CATCH_UP_MAX: Duration = Duration::from_secs(3);
/// The maximum number of slots that peers retain for the absent replica.
const RETAINED_SLOTS_MAX: u64 = 64;
/// A lower bound on the bytes that a replica retains for its peers and queues for its disk.
const RETAINED_BYTES_MIN: usize = 256 * KIB;
/// The limits for clients that never pause: the size of the window and of retained values, and the
/// number of clients.
const BUSY_BYTES_MAX: usize = 8 * KIB;
const BUSY_CLIENTS_MAX: usize = 4;
/// Appends must resume within this many election timeouts, plus a leader lease and
/// `PROGRESS_BESIDES`.
const PROGRESS_TIMEOUTS: u32 = 6;
const PROGRESS_BESIDES: Duration = Duration::from_secs(1);

/// The scenario of a seed, named by its fault class.
pub(crate) fn class_of(seed: u64, permitted: FaultSet) -> Option<Fault> {
    match Stream::Scenario.rng(seed).below(SEEDS_PER_SCENARIO) {
        0 => Some(Fault::LeaderDiskSlow),
        1 => Some(Fault::AllDisksFull),
        2 => Some(Fault::SecondFailure),
        _ => {
            let drawn = Stream::RareScenario.rng(seed).below(SEEDS_PER_RARE_SCENARIO);
            let class = [Fault::UnequalDisks, Fault::RecordsIndexed].get(drawn as usize).copied();
            class.filter(|class| permitted.has(*class))
        }
    }
}

/// When the scenario begins: a leader is elected, and has led for a while.
pub(crate) fn begins_after(plan: &Plan) -> Duration {
    // Only the slow-leader scenario needs a latency baseline. For the others, a long warm-up wastes
    // time.
    let timeouts = if plan.faults.has(Fault::LeaderDiskSlow) { 12 } else { 3 };
    plan.core.election_timeout * timeouts + plan.core.lease
}

/// How soon a leader with a slow disk has transferred its leadership.
pub(crate) fn transfer_bound(plan: &Plan) -> Duration {
    plan.core.election_timeout * TRANSFERRED_TIMEOUTS + TRANSFERRED_BESIDES
}

/// For how long the leadership is watched while all disks are full.
pub(crate) fn full_disks_watch(plan: &Plan) -> Duration {
    (plan.core.disk_stall_timeout + plan.core.election_timeout) * FULL_TRANSFERS
}

/// The interval between checks of whether all disks are full.
pub(crate) fn full_disks_look(plan: &Plan) -> Duration {
    full_disks_watch(plan) / LOOKS_PER_WATCH
}

/// How long a read may take while all disks are full.
pub(crate) fn full_disks_read_bound(plan: &Plan) -> Duration {
    plan.core.election_timeout * (1 + READ_TIMEOUTS * REFUSALS_MAX) + READ_BESIDES
}

/// How soon after the second failure an append is acknowledged.
pub(crate) fn progress_bound(plan: &Plan) -> Duration {
    plan.core.election_timeout * PROGRESS_TIMEOUTS + plan.core.lease + PROGRESS_BESIDES
}

fn duration(plan: &Plan, class: Fault) -> Duration {
    match class {
        Fault::LeaderDiskSlow => {
            plan.core.election_timeout * TRANSFERRED_TIMEOUTS * 2 + TRANSFERRED_BESIDES
        }
        Fault::SecondFailure => AWAY_MAX + progress_bound(plan) + CATCH_UP_MAX,
        Fault::UnequalDisks => FILLING_MAX * 2 + HEALING_MAX,
        Fault::RecordsIndexed => INDEXED_READS_SPAN,
        _ => full_disks_watch(plan) * (FULL_AFTER_WATCHES + 2),
    }
}

/// Shapes the plan of a scenario: enough members, fast disks, a calm network, steady clients.
pub(super) fn shape(plan: &mut Plan, class: Fault, limits: &Limits) {
    if limits.nodes_max < 3 || limits.clients_max < 2 || !limits.faults.has(class) {
        return;
    }
    plan.nodes = if plan.nodes >= 5 && limits.nodes_max >= 5 { 5 } else { 3 };
    plan.groups = 1;
    plan.clients = plan.clients.max(2);
    plan.drawn = FaultSet::NONE.with(class);
    (plan.net.loss_ppm, plan.net.refuse_ppm) = (0, 0);
    plan.net.latency_max = plan.net.latency_max.min(Duration::from_millis(5));
    let range = (Duration::from_micros(500), Duration::from_micros(1000));
    plan.disk_timing = DiskTiming {
        write: range,
        flush: range,
        bytes_per_s: 1_000_000_000,
        stragglers: 0,
        ..DiskTiming::MEASURED
    };
    plan.disk_slow_factor = SLOW_FACTOR;
    plan.core.clock_drift_ppm_max = 0;
    if plan.core.election_timeout > ELECTION_TIMEOUT_MAX {
        plan.core.election_timeout = ELECTION_TIMEOUT_MAX;
        plan.core.heartbeat_interval = ELECTION_TIMEOUT_MAX / 5;
        plan.core.resend_timeout = ELECTION_TIMEOUT_MAX;
    }
    // Replace the stall timeout, which was drawn for slower disks. The slow leader's disk must not
    // count as stalled.
    plan.core.disk_stall_timeout = match class {
        Fault::LeaderDiskSlow => Duration::from_secs(100),
        _ => plan.core.election_timeout * 2 + Duration::from_millis(500),
    };
    plan.workload = Workload {
        inflight: plan.workload.inflight.min(2),
        logs: 0,
        if_tail_percent: 0,
        fenced_log: false,
        // The latency of appends must not include the opening of sessions.
        session_life: None,
        transfers: false,
        append_percent: if class == Fault::LeaderDiskSlow { 100 } else { 60 },
        think_max: Duration::from_millis(10),
        record_bytes_max: plan.workload.record_bytes_max.min(1000),
        timeout: Duration::from_secs(3),
        ..plan.workload.clone()
    };
    plan.operations_max = u64::MAX;
    if class == Fault::LeaderDiskSlow {
        set_segments(plan, SEGMENT_BLOCKS_MORE);
        // A member may have been down while the cluster was founded. Unless it catches up, every
        // quorum needs the slow disk, whichever node leads.
        plan.core.fetch_slots_max = plan.core.fetch_slots_max.max(FETCH_SLOTS_MIN);
        (plan.workload.records_max, plan.workload.think_max) = (1, Duration::from_millis(20));
    }
    let rng = &mut Rng::new(Stream::RareScenario.seed(plan.seed, 1));
    match class {
        Fault::SecondFailure => shape_second_failure(plan),
        Fault::UnequalDisks => shape_unequal_disks(plan, rng),
        Fault::RecordsIndexed => shape_record_indexes(plan, rng),
        _ => {}
    }
    plan.faults = plan.drawn.intersection(limits.faults);
    plan.safety = begins_after(plan) + duration(plan, class) + plan.core.election_timeout;
}

/// Enlarges the segments, so that waiting for a new one does not dominate the measurements.
fn set_segments(plan: &mut Plan, blocks_more: u64) {
    let more = blocks_more * BLOCK_SIZE as u64;
    plan.log.segment_bytes = segment_bytes_min(plan.log.entry_bytes_max) + more;
    (plan.log.spare_segments, plan.log.formatted_segments) = (3, 2);
}

fn shape_second_failure(plan: &mut Plan) {
    plan.nodes = 3;
    let core = &mut plan.core;
    core.window_slots_max = core.window_slots_max.min(RETAINED_SLOTS_MAX);
    core.retained_slots_max = core.retained_slots_max.min(RETAINED_SLOTS_MAX);
    core.fetch_slots_max = core.fetch_slots_max.max(FETCH_SLOTS_MIN);
    core.retained_bytes_max = core.retained_bytes_max.max(RETAINED_BYTES_MIN);
    plan.cache_bytes_max = plan.cache_bytes_max.min(64 * KIB);
    set_segments(plan, BUSY_SEGMENT_BLOCKS_MORE);
    plan.workload = Workload {
        append_percent: 100,
        records_max: 1,
        think_max: Duration::from_millis(1),
        ..plan.workload.clone()
    };
    // Skip the stream's first number, which has already chosen the accept-ahead limit.
    let rng = &mut Stream::AcceptAhead.rng(plan.seed);
    if [rng.below(4), rng.below(4)][1] == 0 {
        let core = &mut plan.core;
        (core.window_bytes_max, core.retained_bytes_max) = (BUSY_BYTES_MAX, BUSY_BYTES_MAX);
        core.fetch_slots_max = core.fetch_slots_max.max(core.window_slots_max * 2);
        plan.clients = plan.clients.min(BUSY_CLIENTS_MAX);
        plan.workload.think_max = Duration::ZERO;
    }
}

/// A few dozen appends fill a segment, and only trims free one.
fn shape_unequal_disks(plan: &mut Plan, rng: &mut Rng) {
    plan.drawn = plan.drawn.with(Fault::UnequalHosts);
    plan.library_clients = 0;
    plan.log.entry_bytes_max = 4 * BLOCK_SIZE;
    set_segments(plan, pick(rng, &[60, 100]));
    let log = &mut plan.log;
    (log.spare_segments, log.preallocated_segments) = (2, 0);
    log.checkpoint_bytes_min = Some(pick(rng, &[1, 4, 1000]) * log.segment_bytes);
    plan.core.fetch_slots_max = plan.core.fetch_slots_max.max(FETCH_SLOTS_MIN);
    plan.workload = Workload {
        inflight: pick(rng, &[2, 8]),
        append_percent: 90,
        records_max: 1,
        record_bytes_max: 8000,
        think_max: Duration::from_millis(40),
        ..plan.workload.clone()
    };
}

/// Small logs share small segments, and are read from the disk while nodes crash.
fn shape_record_indexes(plan: &mut Plan, rng: &mut Rng) {
    let crashes = [Fault::Kill, Fault::PowerCut, Fault::PowerCutAtRename];
    plan.drawn = crashes.into_iter().fold(plan.drawn, FaultSet::with);
    plan.strike_every = INDEXED_READS_SPAN / 2;
    plan.log.entry_bytes_max = 4 * BLOCK_SIZE;
    set_segments(plan, pick(rng, &[6, 30]));
    // With few cached footers, even logs of this size are worth an index.
    plan.environment.limits.reads.footers_cached_max = pick(rng, &[1, 2]);
    plan.cache_bytes_max = 4 * KIB;
    plan.workload = Workload {
        logs: 5,
        records_max: plan.workload.records_max.min(3),
        record_bytes_max: plan.workload.record_bytes_max.min(200),
        think_max: Duration::from_millis(40),
        ..plan.workload.clone()
    };
}
