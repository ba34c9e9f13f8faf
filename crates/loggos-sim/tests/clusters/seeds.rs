//! Seeds that every build runs, and the seeds of bugs that were found.

use std::time::Duration;

use loggos_base::limits::KIB;
use loggos_sim::parts::coverage::{Branch, Check, Coverage};
use loggos_sim::parts::fault_class::{Fault, FaultSet};
use loggos_sim::run::{run, run_plan};
use loggos_sim::{Environment, Focus, Limits, Plan, Report, run_seeds};

/// Limits for pinned seeds, whose runs would be replaced if they drew transactions.
fn pinned() -> Limits {
    Limits { faults: FaultSet::all().without(Fault::Transactions), ..Limits::default() }
}

fn expect_clean(seed: u64) -> Report {
    clean(run(seed, &pinned()))
}

/// Limits that disable unequal hosts and the rare scenarios.
fn equal_nodes() -> Limits {
    let classes = [Fault::UnequalHosts, Fault::UnequalDisks, Fault::RecordsIndexed];
    Limits {
        faults: classes.into_iter().fold(pinned().faults, FaultSet::without),
        ..Limits::default()
    }
}

/// Replays a seed that found its bug with equal nodes, and without a tier or late copies.
fn expect_fixed(seed: u64) -> Report {
    let limits = equal_nodes();
    let faults = limits.faults.without(Fault::Tiered).without(Fault::LateCopies);
    clean(run(seed, &Limits { faults, ..limits }))
}

pub(crate) fn clean(report: Report) -> Report {
    let seed = report.seed;
    if let Some(finding) = &report.violation {
        let violation = &finding.violation;
        panic!("seed {seed} ({} nodes): {violation}", report.plan.nodes);
    }
    report
}

#[test]
fn first_seeds_hold() {
    for seed in 0..24 {
        clean(run(seed, &Limits::default()));
    }
}

/// Runs the first three ordinary seeds that draw this class. They must be among the first 200.
fn fresh_seeds_with(class: Fault) -> Coverage {
    let seeds = (0..200).filter(|seed| Plan::draw(*seed, &pinned()).faults.has(class));
    let (seeds, mut coverage) = (Vec::from_iter(seeds.take(3)), Coverage::default());
    assert_eq!(seeds.len(), 3, "{}", class.name());
    seeds.into_iter().for_each(|seed| coverage.merge(&expect_clean(seed).coverage));
    coverage
}

#[test]
fn fresh_seeds_read_through_record_indexes() {
    let coverage = fresh_seeds_with(Fault::RecordsIndexed);
    assert!(coverage.get(Branch::ReadByRecordIndex) > 10, "{coverage:?}");
}

#[test]
fn fresh_seeds_ignore_late_copies() {
    let coverage = fresh_seeds_with(Fault::LateCopies);
    assert!(coverage.get(Fault::LateCopies) > 0, "{coverage:?}");
}

#[test]
fn fresh_seeds_fill_unequal_disks() {
    let coverage = fresh_seeds_with(Fault::UnequalDisks);
    assert_eq!(coverage.get(Check::UnequalDisksChecked), 3, "{coverage:?}");
    assert!(coverage.get(Branch::AnswerDiskFull) > 0, "{coverage:?}");
}

/// In-flight appends used up the room above a replica's gap. The scenario still demanded progress,
/// although the gap could not be filled.
#[test]
fn no_progress_required_without_room() {
    let coverage = expect_fixed(788).coverage;
    assert!(coverage.get(Fault::SecondFailure) > 0, "{coverage:?}");
}

/// The first leader had no room to write the founding down. It stayed blank, refused every client,
/// and led for ever.
#[test]
fn blank_leader_without_room_transfers_its_leadership() {
    let coverage = expect_fixed(1853).coverage;
    assert!(coverage.get(Branch::FullWhileFounding) > 0, "{coverage:?}");
    assert!(coverage.get(Branch::TransferredDiskFull) > 0, "{coverage:?}");
}

/// A relocation was in flight when the disks filled up, and only an election could discard it.
#[test]
fn full_disks_take_one_election_to_discard_a_proposal() {
    let coverage = expect_clean(86_404_685).coverage;
    assert!(coverage.get(Check::FullDisksChecked) > 0, "{coverage:?}");
    assert!(coverage.get(Branch::SteppedDown) > 0, "{coverage:?}");
}

/// A client gave up on a hanging append and closed its connection, so a read was never answered.
#[test]
fn reads_are_answered_beside_an_append_that_hangs_on_full_disks() {
    let coverage = expect_clean(10_201_065).coverage;
    assert!(coverage.get(Check::FullDisksChecked) > 0, "{coverage:?}");
}

/// Regression test: an idle node could not remove eight unneeded segments, because another member
/// never wrote the checkpoints that would cover their slots.
#[test]
fn idle_members_cover_their_dead_slots() {
    expect_fixed(1014);
}

/// Only one node knew a slot as chosen, and its entry was damaged. The others had accepted the
/// value, and never applied anything again.
#[test]
fn damaged_slot_holds_no_snapshot_up() {
    let coverage = expect_fixed(585).coverage;
    assert!(coverage.get(Branch::SnapshotSent) > 0, "{coverage:?}");
}

/// The survivor lacked a record's newest copy, but had a slot with an older one.
#[test]
fn survivor_restores_a_missing_record_from_an_older_copy() {
    let limits = Limits { focus: Some(Focus::Compaction), ..Limits::default() };
    let report = clean(run(86_431_128, &limits));
    assert!(report.coverage.get(Check::RecoveryRestored) > 0, "{:?}", report.coverage);
}

/// The survivor applied relocations that followed a lost slot, which hid records that it held.
#[test]
fn survivor_ignores_everything_after_a_lost_slot() {
    let faults = pinned().faults.without(Fault::LateCopies);
    let coverage = clean(run(86_403_781, &Limits { faults, ..Limits::default() })).coverage;
    assert!(coverage.get(Check::RecoveryHadGaps) > 0, "{coverage:?}");
}

/// The survivor completed an upload that the cluster had not chosen, and whose objects it had
/// deleted since. That freed the survivor's own copy of a record.
#[test]
fn survivor_keeps_the_records_of_an_unconfirmed_upload() {
    let coverage = expect_clean(86_406_183).coverage;
    assert!(coverage.get(Check::TakeoverDrilled) > 0, "{coverage:?}");
}

/// A new leader copied records that its predecessor's last relocation had just copied.
#[test]
fn revived_relocation_leaves_one_copy_in_each_run() {
    clean(run(91_000_570, &Limits { focus: Some(Focus::Transactions), ..Limits::default() }));
}

/// The other nodes lost power while one was paused. Their handshakes kept it from redialling them,
/// and they waited to be dialled.
#[test]
fn paused_node_redials_the_peers_that_have_restarted() {
    expect_clean(86_407_119);
}

/// A survivor with gaps may depend on the tier for the records of an unconfirmed upload.
#[test]
fn survivor_with_gaps_completes_an_unconfirmed_upload() {
    let coverage = expect_clean(86_411_715).coverage;
    assert!(coverage.get(Check::RecoveryCompletedUpload) > 0, "{coverage:?}");
}

/// A survivor had removed segments for an upload that its disk did not show as committed, and then
/// dropped that upload. Another had removed them before it had even stored the commit.
#[test]
fn survivor_keeps_the_records_of_segments_that_it_has_just_removed() {
    let limits = Limits { focus: Some(Focus::Tiering), ..Limits::default() };
    let [completing, storing] = [7, 43].map(|seed| clean(run(seed, &limits)).coverage);
    assert!(completing.get(Check::RecoveryCompletedUpload) > 0, "{completing:?}");
    assert!(storing.get(Check::RecoveryNeededRemoved) > 0, "{storing:?}");
}

/// The replica was still catching up when the scenario stopped it, and had no room above its gap.
#[test]
fn second_failure_of_a_replica_that_was_catching_up() {
    let coverage = expect_clean(86_404_230).coverage;
    assert!(coverage.get(Check::LagShrunk) > 0, "{coverage:?}");
}

#[test]
fn consumer_groups_hold_and_replay() {
    let limits = Limits { focus: Some(Focus::ConsumerGroups), ..Limits::default() };
    let [first, second] = [1, 1].map(|seed| clean(run(seed, &limits)));
    assert_eq!(first.trace_hash, second.trace_hash);
    assert!(first.coverage.get(Check::GroupOffsetsChecked) > 20, "{:?}", first.coverage);
}

/// Records move to a faulty store while nodes crash between the steps.
#[test]
fn tiering_holds_and_replays() {
    let limits = Limits { focus: Some(Focus::Tiering), ..Limits::default() };
    let reports = [1, 1, 2, 3].map(|seed| clean(run(seed, &limits)));
    assert_eq!(reports[0].trace_hash, reports[1].trace_hash);
    let mut coverage = Coverage::default();
    reports.iter().for_each(|report| coverage.merge(&report.coverage));
    for check in
        [Check::TieredRecordChecked, Check::DeletionChecked, Check::TierAtRest, Check::HeadChecked]
    {
        assert!(coverage.get(check) > 0, "{}: {coverage:?}", check.name());
    }
    for branch in
        [Branch::MergeReferred, Branch::BlockRewritten, Branch::TierCacheHit, Branch::TierJobFailed]
    {
        assert!(coverage.get(branch) > 0, "{}: {coverage:?}", branch.name());
    }
}

/// Runs seeds with these limits until each check has been made.
fn expect_checks(checks: &[Check], limits: &Limits, is_suitable: fn(&Plan) -> bool) {
    let mut coverage = Coverage::default();
    let mut plans = (4..100).map(|seed| Plan::draw(seed, limits)).filter(is_suitable);
    while let Some(missing) = checks.iter().find(|check| coverage.get(**check) == 0) {
        let plan = plans.next().unwrap_or_else(|| panic!("no seed has: {}", missing.name()));
        coverage.merge(&clean(run_plan(plan)).coverage);
    }
}

#[test]
fn survivors_and_copies_of_a_cluster_are_drilled() {
    let checks = [
        Check::TakeoverDrilled,
        Check::ForkDrilled,
        Check::MovedCopyDrilled,
        Check::MoveDrilled,
        Check::BadCopyDrilled,
        Check::RollbackDrilled,
    ];
    expect_checks(&checks, &Limits { focus: Some(Focus::Tiering), ..Limits::default() }, |_| true);
}

#[test]
fn ordinary_seeds_restore_logs() {
    expect_checks(&[Check::RestoreChecked], &Limits::default(), |plan| plan.library_clients > 0);
}

#[test]
fn same_seed_gives_same_run() {
    for seed in [3, 11] {
        let (first, second) = (expect_clean(seed), expect_clean(seed));
        assert_eq!(first.trace_hash, second.trace_hash, "seed {seed}");
        assert_eq!(first.coverage, second.coverage, "seed {seed}");
        assert!(first.events > 1000, "something happens in seed {seed}");
    }
}

/// Segments of trimmed records are removed while nodes crash at any moment, and nothing kept is
/// lost.
#[test]
fn segments_of_trimmed_records_are_removed() {
    let coverage = scenario(0..4, |plan| {
        (plan.nodes, plan.clients, plan.library_clients, plan.groups) = (3, 3, 0, 1);
        plan.faults = FaultSet::NONE
            .with(Fault::LogTrimmed)
            .with(Fault::Kill)
            .with(Fault::PowerCut)
            .with(Fault::PowerCutAll)
            .with(Fault::PowerCutAtPromise)
            .with(Fault::PowerCutAtFolderSync)
            .with(Fault::CrashInStart);
        plan.log.checkpoint_bytes_min = Some(32 * KIB as u64);
        plan.log.checkpoint_factor = 1;
    });
    assert!(coverage.get(Branch::SegmentRemoved) > 5, "{coverage:?}");
}

/// Leaders compact their logs while nodes crash and leaders change at any moment.
#[test]
fn sparse_logs_are_compacted() {
    let faults = FaultSet::NONE.with(Fault::Kill).with(Fault::PowerCut);
    let limits = Limits { faults, focus: Some(Focus::Compaction), ..Limits::default() };
    let mut coverage = Coverage::default();
    (0..3).for_each(|seed| coverage.merge(&clean(run(seed, &limits)).coverage));
    // Nothing is trimmed, so only the compaction frees segments.
    assert!(coverage.get(Branch::CompactionEnded) > 3, "{coverage:?}");
    assert!(coverage.get(Branch::SegmentRemoved) > 5, "{coverage:?}");
}

/// The new members fetch the kept records after their snapshots, and are the only ones left.
#[test]
fn replaced_founders_leave_every_record_behind() {
    let limits = Limits { focus: Some(Focus::Replacement), ..Limits::default() };
    let mut coverage = Coverage::default();
    (0..6).for_each(|seed| coverage.merge(&clean(run(seed, &limits)).coverage));
    assert!(coverage.get(Branch::FoundersReplaced) > 3, "{coverage:?}");
    assert!(coverage.get(Check::FetchedSlotsChecked) > 3, "{coverage:?}");
}

/// Nodes come back after the others have dropped what they missed, and get snapshots, while all of
/// them crash at any moment.
#[test]
fn nodes_that_were_away_get_snapshots() {
    let coverage = scenario(0..32, |plan| {
        (plan.nodes, plan.clients, plan.library_clients, plan.groups) = (3, 3, 0, 1);
        plan.faults = FaultSet::NONE
            .with(Fault::LogTrimmed)
            .with(Fault::Kill)
            .with(Fault::PowerCut)
            .with(Fault::AwayForLong)
            .with(Fault::PowerCutAtRename)
            .with(Fault::PowerCutAtFolderSync)
            .with(Fault::LeftPoweredOff)
            .with(Fault::LeftIsolated);
        plan.log.checkpoint_bytes_min = Some(8 * KIB as u64);
        (plan.log.checkpoint_factor, plan.log.held_segments_max) = (1, 0);
    });
    assert!(coverage.get(Branch::SnapshotInstalled) > 3, "{coverage:?}");
    assert!(coverage.get(Check::SnapshotChecked) > 3, "{coverage:?}");
}

/// Runs these seeds, with `change` adjusting each plan to provoke a particular situation.
fn scenario(seeds: std::ops::Range<u64>, change: impl Fn(&mut Plan)) -> Coverage {
    let mut coverage = Coverage::default();
    for seed in seeds {
        let mut plan = Plan::draw(seed, &equal_nodes());
        change(&mut plan);
        coverage.merge(&clean(run_plan(plan)).coverage);
    }
    coverage
}

/// Producers retry their batches through two sessions while nodes crash.
#[test]
fn producers_append_each_batch_once() {
    let coverage = scenario(39..40, |plan| {
        (plan.nodes, plan.library_clients) = (3, 2);
        plan.faults = FaultSet::NONE.with(Fault::Kill).with(Fault::PowerCut);
    });
    assert!(coverage.get(Check::ProducedRecordChecked) > 20, "{coverage:?}");
    for branch in [
        Branch::ProducerRepeated,
        Branch::ProducerRepeatedLate,
        Branch::ProducerGap,
        Branch::ProducerStale,
    ] {
        assert!(coverage.get(branch) > 0, "{}: {coverage:?}", branch.name());
    }
}

/// A read reached its byte limit exactly between two slots on disk, and the node treated that as a
/// broken invariant.
#[test]
fn read_may_end_between_slots_on_disk() {
    let coverage = scenario(0..3, |plan| {
        (plan.nodes, plan.clients) = (1, 2);
        plan.faults = FaultSet::NONE;
        plan.cache_bytes_max = 4 * KIB;
        plan.workload.append_percent = 50;
        plan.workload.record_bytes_max = 300;
        plan.workload.inflight = 2;
    });
    assert!(coverage.get(Branch::ReadFromDisk) > 20, "{coverage:?}");
}

/// A peer that connected while the leader applied back pressure was paused with the clients, and
/// never read again.
#[test]
fn peer_connects_under_back_pressure() {
    let coverage = scenario(0..4, |plan| {
        (plan.nodes, plan.clients) = (3, 5);
        plan.faults = FaultSet::NONE.with(Fault::Kill).with(Fault::PowerCut);
        plan.strike_every = Duration::from_millis(100);
        plan.core.window_slots_max = 1;
        plan.workload.inflight = 24;
        plan.workload.think_max = Duration::ZERO;
        plan.operations_max = 1500;
    });
    assert!(coverage.get(Branch::BackPressure) > 20, "{coverage:?}");
}

/// Clean stops write checkpoints that the next start uses, are sometimes cut short, and transfer
/// leadership.
#[test]
fn clean_stop_leaves_a_checkpoint() {
    let coverage = scenario(0..12, |plan| {
        plan.faults = FaultSet::NONE.with(Fault::StoppedCleanly);
        plan.environment = Environment::default();
        plan.strike_every = Duration::from_millis(50);
        plan.log.checkpoint_bytes_min = Some(32 * KIB as u64);
    });
    assert!(coverage.get(Check::StopChecked) > 0, "{coverage:?}");
    for branch in [Branch::StopCheckpointed, Branch::StopCutShort, Branch::StopTransferred] {
        assert!(coverage.get(branch) > 0, "{}: {coverage:?}", branch.name());
    }
}

/// A record larger than a subscriber's remaining credit was only partly charged, but the client
/// credited it back in full. The data in flight grew with each such record.
#[test]
fn pushes_stay_within_credit() {
    expect_fixed(710_005);
}

/// On slow links, a simulated client left each node before its first log was created.
#[test]
fn client_waits_for_its_first_log() {
    expect_fixed(2_001_358);
}

/// Only a member without a vote knew the last slots as chosen, and had lost them. The two voters
/// waited for its snapshot for ever, although one of them had accepted those slots.
#[test]
fn voters_do_not_wait_for_the_snapshot_of_a_damaged_member() {
    expect_fixed(1_000_145);
}

/// A survivor had accepted copies of records that it lacked. After it had applied them, its status
/// still named those records as missing.
#[test]
fn relocated_records_are_not_reported_as_missing() {
    expect_fixed(5_002_738);
}

/// A survivor had accepted its own removal. After the recovery it chose that slot and stopped.
#[test]
fn member_that_has_accepted_its_removal_is_no_survivor() {
    expect_fixed(7_000_873);
}

/// A snapshot needed a slot that all peers had since tiered and reclaimed. Its receiver ignored
/// their refusals, and waited for sixteen timeouts before it asked for a newer snapshot.
#[test]
fn snapshot_whose_slots_are_gone_is_replaced() {
    clean(run(9_610_167, &equal_nodes()));
}

/// The check of local retention counted the records of compressed Kafka batches at their full size.
#[test]
fn local_retention_counts_batches_as_sent() {
    expect_clean(32_000_110);
}

/// A client gave up a read just before a replica with a full disk rejected it, and the read counted
/// as unanswered.
#[test]
fn client_waits_for_the_rejection_of_a_stuck_replica() {
    let report = clean(run(86_418_364, &Limits::default()));
    assert_eq!(report.coverage.get(Check::FullDisksChecked), 1);
}

/// A follower on a slow link repeated its fetch after every value, and duplicates filled the link.
#[test]
fn follower_on_a_slow_link_catches_up() {
    clean(run(86_419_036, &Limits::default()));
}

/// A lost index was never rebuilt, because a failed upload had another timestamp for a gap. This
/// seed only loses an index; the tier's `rebuild::conflicts` tests the comparison of gaps.
#[test]
fn index_is_rebuilt_although_uploads_differ_in_their_gaps() {
    let limits = Limits { focus: Some(Focus::Transactions), ..Limits::default() };
    let report = clean(run(91_003_162, &limits));
    assert!(report.coverage.get(Fault::StoreLosesIndex) > 0);
}

/// Logs refused transactions for as long as a pass of segment compaction held back their sweep.
#[test]
fn a_pass_yields_to_a_sweep_that_appends_wait_for() {
    clean(run(91_003_365, &Limits { focus: Some(Focus::Transactions), ..Limits::default() }));
}

/// The log keeps only its last few records, so a read at a random position almost never succeeds.
#[test]
fn checklist_reads_follow_a_log_that_is_trimmed_all_the_time() {
    let limits = Limits { focus: Some(Focus::Changelogs), ..Limits::default() };
    let report = clean(run(92_001_175, &limits));
    assert!(report.coverage.get(Fault::LogTrimmed) > 0);
}

#[test]
fn threads_change_nothing() {
    let run = |threads| {
        let summary = run_seeds(40, 6, threads, 1, &Limits::default(), &|_| {});
        assert!(summary.failure.is_none());
        (summary.trace_hash, summary.events, summary.progress)
    };
    let one = run(1);
    assert_eq!(one, run(1));
    assert_eq!(one, run(2));
}
