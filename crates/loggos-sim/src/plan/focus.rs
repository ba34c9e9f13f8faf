//! Focused plans: a few fault classes strike repeatedly, in a cluster that recovers quickly.
//!
//! With fifty classes enabled, a cluster seldom works for long enough to be struck in the middle of
//! a transfer, a recovery or a snapshot. `environment` gives some plans a focus instead, and the
//! hunt for a rare mutant gives it to all. Guarantee: a focus changes only the plan, never the
//! checks.

use std::time::Duration;

use loggos_base::limits::{BLOCK_SIZE, KIB};
use loggos_base::rng::Rng;
use loggos_log::segment_bytes_min;
use loggos_state::{ProducerLimits, TransactionLimits};
use loggos_testkit::disk::DiskTiming;

use super::{CLIENTS_MAX, Limits, Plan, Stream, Workload, millis, pick};
use crate::parts::fault_class::{Fault, FaultSet, named};

/// Short election timeouts, so that many elections fit in the safety phase.
const ELECTION_TIMEOUT_MS: (u64, u64) = (100, 200);
const SAFETY: Duration = Duration::from_secs(14);
/// More operations than a client can invoke during `SAFETY`.
const OPERATIONS_MAX: u64 = 10_000;

named! {
    /// The area on which a plan concentrates its faults.
    Focus {
        // These are drawn apart from the others, and more often.
        Members = "members",
        Replacement = "replacement",
        ConsumerGroups = "consumer-groups",
        PausedGateways = "paused-gateways",
        Changelogs = "changelogs",
        Transactions = "transactions",
        // Never drawn, because a plan with any focus may have a tier.
        Tiering = "tiering",
        WrongDisks = "wrong-disks",
        OldCopies = "old-copies",
        LostVotes = "lost-votes",
        Transfers = "transfers",
        StalledTargets = "stalled-targets",
        Recoveries = "recoveries",
        Restarts = "restarts",
        Stops = "stops",
        FullQueues = "full-queues",
        Snapshots = "snapshots",
        Damage = "damage",
        DiskErrors = "disk-errors",
        Compaction = "compaction",
        ReadErrors = "read-errors",
        RuinedDisks = "ruined-disks",
        LyingDisks = "lying-disks",
        FlippedBits = "flipped-bits",
        Recycling = "recycling",
        Scans = "scans",
        Sessions = "sessions",
    }
}

impl Focus {
    /// Draws a focus, favouring those whose events occur only once or twice per run.
    pub(super) fn draw(rng: &mut Rng) -> Focus {
        use Focus::*;
        let twice = [Transfers, ReadErrors];
        let thrice = [RuinedDisks, LyingDisks, Recoveries, Stops, WrongDisks, Scans];
        pick(rng, &[&Focus::ALL[7..], &[Snapshots; 10], &twice, &thrice, &thrice].concat())
    }

    /// Draws one of the focuses with the rarest events, or none.
    pub(super) fn draw_rare(rng: &mut Rng) -> Option<Focus> {
        use Focus::*;
        let rare = [WrongDisks, WrongDisks, OldCopies, LyingDisks, DiskErrors, Scans, Stops];
        rare.get(rng.below(rare.len() as u64 + 1) as usize).copied()
    }

    /// The classes that strike.
    pub(super) fn classes(self) -> FaultSet {
        use Fault::*;
        let classes: &[Fault] = match self {
            Focus::WrongDisks => {
                &[FormattedAgain, MajorityFormattedAgain, DisksSwapped, ForeignDisk]
            }
            Focus::Members => &[MembersChanged],
            Focus::Replacement => &[MembersChanged, LogTrimmed],
            Focus::ConsumerGroups => &[Kill, PowerCutAll, Pause, PartitionIsolate, ConnectionReset],
            Focus::PausedGateways => &[GatewayPaused, Kill, Pause, PartitionIsolate],
            Focus::Changelogs => &[Kill, LogTrimmed],
            Focus::Transactions => &[Transactions, Kill, ConnectionReset, LogTrimmed],
            Focus::Tiering => &[TieringStruck, LogTrimmed, LogsManaged, Kill, PartitionIsolate],
            Focus::OldCopies => &[DiskOldCopy],
            Focus::LostVotes => &[PowerCutAllBitRot],
            Focus::Transfers => &[TransferStruck, TransferDelayed],
            Focus::StalledTargets => &[TargetStalled],
            Focus::Recoveries => &[Succession, CandidateStruck],
            Focus::Restarts => {
                &[CrashInStart, StoppedCleanly, CheckpointDamaged, CheckpointLost, CheckpointStale]
            }
            Focus::Stops => &[StoppedCleanly],
            Focus::FullQueues => &[ClientReadsSlowly, ClientPaused, LogsManaged],
            Focus::Snapshots => &[AwayForLong, LogTrimmed, SnapshotStruck],
            Focus::Damage => &[DamageSealed, DamageFooters],
            Focus::DiskErrors => &[
                DiskWriteFails,
                DiskWriteShort,
                DiskWriteFull,
                DiskReadFails,
                DiskNameFails,
                LeaderDiskFull,
            ],
            Focus::Compaction => &[Kill, PowerCut, PowerCutAll, PartitionIsolate, LogTrimmed],
            Focus::ReadErrors => &[DiskReadFails, DamageSealed],
            Focus::RuinedDisks => &[DamageSealed, DamageFooters],
            Focus::LyingDisks => &[DiskWriteLost, DiskWriteMisdirected, DiskOldCopy, DamageZeroed],
            Focus::FlippedBits => &[DamageFlip, Kill, LogTrimmed],
            Focus::Recycling => &[PowerCutAll, PowerCutAllBitRot, LogTrimmed, LargeRecords],
            Focus::Scans => &[SlowReads, Kill],
            Focus::Sessions => &[ClientPaused, ConnectionReset, Kill],
        };
        classes.iter().copied().fold(FaultSet::NONE, FaultSet::with)
    }

    /// Draws additional fault classes to accompany membership changes, sweeps or transactions.
    pub(super) fn draw_further(self, rng: &mut Rng) -> FaultSet {
        use Fault::*;
        let of_network =
            [PartitionOneWay, PartitionGroups, PartitionIsolate, FarAway, ConnectionReset];
        let of_hosts = [Kill, PowerCut, PowerCutAll, PowerCutAllBitRot, Pause, DiskStall, HostSlow];
        let aimed =
            [Succession, LeftBehind, AwayForLong, AwayForLong, SnapshotStruck, CrashInStart];
        let sweeps = matches!(self, Focus::Changelogs | Focus::Transactions);
        let of_disks = [DamageSealed].into_iter().chain(sweeps.then_some(DiskFull));
        let all = of_network.into_iter().chain(of_hosts).chain(aimed).chain(of_disks);
        let all = all.chain(sweeps.then_some(LateCopies));
        all.filter(|class| match self {
            Focus::Members => rng.below(3) == 0,
            Focus::Changelogs if *class == LateCopies => rng.below(2) == 0,
            Focus::Changelogs | Focus::Transactions => rng.below(6) == 0,
            _ => false,
        })
        .fold(FaultSet::NONE, FaultSet::with)
    }

    /// Adjusts the plan so that the focus's faults have an effect.
    pub(super) fn shape(self, plan: &mut Plan, limits: &Limits, rng: &mut Rng) {
        shape_quick_cluster(plan, rng);
        let (timeout, clients) = (plan.core.election_timeout, plan.clients);
        match self {
            Focus::WrongDisks => (plan.named, plan.strike_every) = (false, timeout * 2),
            Focus::Members => shape_changes(plan, pick(rng, &[4, 5, 6, 7])),
            Focus::Replacement => {
                shape_changes(plan, pick(rng, &[2, 4, 6, 6]));
                // Segments are removed early, so that the new members need snapshots.
                shape_small_segments(plan);
                (plan.strike_every, plan.environment.replaces_founders) = (timeout * 2, true);
            }
            Focus::ConsumerGroups => {
                shape_gateways(plan, limits);
                plan.environment.has_consumer_group = true;
            }
            Focus::PausedGateways => {
                shape_gateways(plan, limits);
                // The order of each client's records is checked only in plans with sessions.
                plan.workload.session_timeout.get_or_insert(SAFETY);
            }
            Focus::Changelogs => {
                shape_sweeps(plan, limits, rng);
                plan.environment.has_changelogs = true;
            }
            Focus::Transactions => {
                shape_sweeps(plan, limits, rng);
                shape_transactions(plan);
            }
            Focus::Tiering => shape_tiering(plan, rng),
            Focus::OldCopies => plan.nodes = 5,
            Focus::Recoveries => (plan.nodes, plan.groups) = (5, 1),
            Focus::StalledTargets => (plan.groups, plan.core.disk_stall_timeout) = (1, timeout),
            Focus::LostVotes => plan.log.sync_entry_after = None,
            Focus::Transfers => {
                (plan.clients, plan.groups) = (CLIENTS_MAX, 1);
                (plan.core.lease, plan.workload.append_percent) = (timeout, 50);
                plan.strike_every = timeout * 3;
                // With slow writes, the leader usually has proposals to drain during a transfer.
                (plan.disk_timing.write.1, plan.disk_timing.stragglers) = (timeout / 16, 0);
                plan.environment.limits.node.transfers_max = pick(rng, &[1, 2, 8]);
            }
            Focus::Restarts => {
                (plan.groups, plan.strike_every) = (pick(rng, &[2, 3]), timeout * 2);
                shape_small_segments(plan);
            }
            Focus::Stops => {
                // With two nodes, the successor is often down or also stopping.
                (plan.nodes, plan.strike_every) = (pick(rng, &[2, plan.nodes]), timeout);
                shape_small_segments(plan);
            }
            Focus::FullQueues => shape_full_queues(plan, rng),
            Focus::Snapshots => {
                plan.strike_every = timeout * 9;
                // The state is small, so tiny chunks are needed to split a snapshot.
                plan.environment.limits.node.snapshot_chunk_bytes = 32;
            }
            Focus::Damage => {
                plan.nodes = plan.nodes.max(5);
                plan.log.scrub_interval = Some(Duration::from_secs(1));
                shape_small_segments(plan);
            }
            Focus::DiskErrors => {
                plan.strike_every = timeout * 8;
                plan.log.scrub_interval = Some(Duration::from_secs(3));
                shape_small_segments(plan);
            }
            Focus::Compaction => shape_compaction(plan),
            Focus::ReadErrors => {
                (plan.strike_every, plan.environment.corruptible_min) = (timeout / 2, 1);
                // Clients and the compaction find the damage, not the scrub.
                (plan.log.scrub_interval, plan.cache_bytes_max) = (Some(SAFETY), 4 * KIB);
                shape_compaction(plan);
            }
            Focus::RuinedDisks => {
                // An entry and its footer are both damaged before either is repaired.
                (plan.nodes, plan.groups, plan.environment.corruptible_min) = (7, 1, 3);
                (plan.safety, plan.strike_every) = (SAFETY / 3, timeout / 3);
                plan.log.scrub_interval = Some(timeout);
                shape_small_segments(plan);
            }
            Focus::LyingDisks => {
                (plan.nodes, plan.groups, plan.environment.corruptible_min) = (7, 1, 6);
                (plan.safety, plan.strike_every) = (SAFETY / 3, timeout);
            }
            Focus::FlippedBits => {
                (plan.nodes, plan.groups, plan.environment.corruptible_min) = (5, 1, 4);
                (plan.strike_every, plan.cache_bytes_max) = (timeout, 4 * KIB);
                (plan.log.checkpoint_bytes_min, plan.log.checkpoint_factor) = (Some(1), 1);
            }
            Focus::Recycling => {
                (plan.nodes, plan.groups, plan.workload.logs) = (3, 1, 0);
                (plan.log.recycled_segments_max, plan.log.sync_entry_after) = (4, None);
                (plan.library_clients, plan.safety) = (0, SAFETY / 2);
                shape_small_segments(plan);
            }
            Focus::Scans => (plan.nodes, plan.groups) = (3, 1),
            Focus::Sessions => {
                plan.strike_every = timeout / 2;
                shape_full_queues(plan, rng);
            }
        }
        plan.nodes = plan.nodes.min(limits.nodes_max);
        plan.groups = plan.groups.min(limits.clients_max);
        plan.clients = plan.clients.max(plan.groups).min(limits.clients_max);
        if plan.workload.session_life.is_some() && plan.clients > clients {
            // The session limits were drawn for fewer clients, so raise them.
            let more = plan.clients - clients;
            plan.session_limits.sessions_max += more;
            plan.session_limits.results_max +=
                more as u64 * u64::from(plan.workload.session_window());
        }
        plan.operations_max = limits.operations_max.min(OPERATIONS_MAX);
        plan.widen_network();
    }
}

/// Fast disks, a calm network, short timeouts, and a light load that lasts.
fn shape_quick_cluster(plan: &mut Plan, rng: &mut Rng) {
    let timeout = millis(rng, ELECTION_TIMEOUT_MS.0, ELECTION_TIMEOUT_MS.1);
    let timeout = Duration::from_millis(timeout.as_millis() as u64);
    let core = &mut plan.core;
    (core.election_timeout, core.resend_timeout) = (timeout, timeout);
    (core.heartbeat_interval, core.disk_stall_timeout) = (timeout / 4, timeout * 3);
    core.lease = core.lease.min(timeout);
    plan.nodes = plan.nodes.max(3);
    plan.safety = SAFETY;
    plan.strike_every = timeout * 4;
    plan.disk_timing =
        DiskTiming { stragglers: plan.disk_timing.stragglers, ..DiskTiming::MEASURED };
    (plan.net.loss_ppm, plan.net.refuse_ppm) = (0, 0);
    plan.workload = Workload {
        inflight: plan.workload.inflight.min(2),
        think_max: Duration::from_millis(100),
        append_percent: plan.workload.append_percent.max(50),
        timeout: timeout * 4,
        ..plan.workload.clone()
    };
}

/// Three gateways compete, and have time for a rebalance between two strikes.
fn shape_gateways(plan: &mut Plan, limits: &Limits) {
    (plan.nodes, plan.clients, plan.library_clients) = (3, 1, limits.clients_max.min(3));
    plan.strike_every = plan.core.election_timeout * 10;
    plan.session_limits = Default::default();
    (plan.groups, plan.safety) = (1, SAFETY * 2 / 3);
}

/// Two library clients write logs that the cleaner sweeps in small steps.
fn shape_sweeps(plan: &mut Plan, limits: &Limits, rng: &mut Rng) {
    shape_compaction(plan);
    shape_gateways(plan, limits);
    plan.library_clients = plan.library_clients.min(2);
    plan.log.compaction_round_bytes = pick(rng, &[KIB, 16 * KIB]);
    plan.environment.limits.node.cleaner_keys_max = pick(rng, &[5, 20, 1000]);
    plan.environment.limits.node.oldest_first_percent = pick(rng, &[0, 50, 100]);
}

/// Draws tables so small that ids and producers are evicted, and aborted records need sweeps of
/// their own.
fn shape_transactions(plan: &mut Plan) {
    let rng = &mut Rng::new(Stream::Transactions.seed(plan.seed, 1));
    plan.session_limits.transactions = TransactionLimits {
        ids_max: pick(rng, &[5, 8, 100]),
        protected_ms: pick(rng, &[200, 1000]),
        retention_ms: pick(rng, &[2000, 60_000]),
        ranges_max: pick(rng, &[16, 256, 256, TransactionLimits::DEFAULT.ranges_max]),
    };
    if rng.below(2) == 0 {
        plan.session_limits.producers = ProducerLimits {
            count_max: pick(rng, &[1, 2, 6]),
            protected_ms: pick(rng, &[5, 30]),
            timeout_ms: pick(rng, &[100, 60_000]),
        };
    }
    plan.cache_bytes_max = plan.cache_bytes_max.min(64 * KIB);
}

/// Segments are reclaimed soon after a commit, and compaction competes for the same records.
fn shape_tiering(plan: &mut Plan, rng: &mut Rng) {
    shape_compaction(plan);
    (plan.nodes, plan.groups) = (pick(rng, &[1, 3, 3, 3, 5]), pick(rng, &[1, 1, 2]));
    (plan.safety, plan.strike_every) = (SAFETY * 2 / 3, plan.core.election_timeout * 12);
    plan.cache_bytes_max = plan.cache_bytes_max.min(64 * KIB);
    plan.tier.raises_level = true;
    // With few cached footers, even these small logs are paged and get record indexes.
    plan.environment.limits.reads.footers_cached_max = pick(rng, &[1, 2, 8]);
    // An unknown command would end the run before the tier has to catch up.
    plan.faults = plan.faults.without(Fault::NewerCommand);
    plan.drawn = plan.drawn.without(Fault::NewerCommand);
}

/// Adjusts the plan for membership changes among `nodes` nodes.
fn shape_changes(plan: &mut Plan, nodes: usize) {
    // Use no library clients: an idle one might know only members that have been removed.
    (plan.nodes, plan.library_clients) = (nodes, 0);
    (plan.safety, plan.groups) = (SAFETY / 2, plan.groups.min(2));
    // A single voter commits without round trips, so a peer that fetches one slot per round trip
    // would never catch up.
    plan.core.fetch_slots_max = plan.core.fetch_slots_max.max(16);
    // Non-members would not stop at the unknown command.
    plan.faults = plan.faults.without(Fault::NewerCommand);
    plan.drawn = plan.drawn.without(Fault::NewerCommand);
}

/// Uses small segments, so that even a light load fills them and triggers checkpoints.
fn shape_small_segments(plan: &mut Plan) {
    let log = &mut plan.log;
    log.segment_bytes = segment_bytes_min(log.entry_bytes_max) + 6 * BLOCK_SIZE as u64;
    (log.spare_segments, log.preallocated_segments, log.formatted_segments) = (1, 0, 0);
    (log.checkpoint_bytes_min, log.checkpoint_factor) = (Some(32 * KIB as u64), 1);
}

/// Uses small records, which leave their blocks nearly empty and keep segment compaction busy.
fn shape_compaction(plan: &mut Plan) {
    (plan.nodes, plan.groups, plan.log.entry_bytes_max) = (3, 1, 4 * BLOCK_SIZE);
    plan.workload.records_max = plan.workload.records_max.min(4);
    plan.workload.record_bytes_max = plan.workload.record_bytes_max.min(200);
    (plan.log.compaction_slack_segments, plan.log.compaction_round_bytes) = (4, 16 * KIB);
    shape_small_segments(plan);
}

/// Keeps many requests in flight, and shrinks the limits that another limit normally masks.
fn shape_full_queues(plan: &mut Plan, rng: &mut Rng) {
    (plan.clients, plan.library_clients, plan.groups) = (3, 0, 1);
    plan.workload = Workload {
        inflight: 16,
        think_max: Duration::from_millis(200),
        append_percent: 50,
        record_bytes_max: plan.workload.record_bytes_max.min(200),
        logs: 5,
        session_timeout: Some(Duration::from_secs(1)),
        ..plan.workload.clone()
    };
    (plan.cache_bytes_max, plan.safety) = (4 * KIB, SAFETY / 2);
    plan.core.waiting_reads_max = pick(rng, &[1, 2]);
    plan.session_limits.results_max = pick(rng, &[16, 24]);
    let limits = &mut plan.environment.limits;
    limits.reads.reads_max = 2;
    limits.logs_max = pick(rng, &[5, limits.logs_max]);
    limits.server.client_queue_bytes_max = pick(rng, &[200, 4 * KIB]);
}
