//! Mutants: known bugs, each of which the simulator must detect within a budget of seeds.
//!
//! Called by `loggos sim --mutants`, in builds with the feature `mutants`. A mutant of the core
//! that no seed detects is left to the explorer: connections keep their order, so no cluster loses
//! one message and delivers the next. If a mutant survives both, a fault or a check is missing.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use loggos_mutants::{Mutant, hits, plant};

use crate::explore::explore;
use crate::explore::mutants::bounds;
use crate::parts::fault_class::{Fault, FaultSet};
use crate::placement;
use crate::plan::{Focus, Limits};
use crate::run::run;

/// The seed budget for a mutant that the explorer is certain to detect.
const SEEDS_BEFORE_EXPLORER: u64 = 64;

#[derive(Clone, Debug)]
pub enum Detection {
    /// The run of this seed, with its violation.
    Seed(u64, String),
    /// The explorer, with the number of worlds visited and the violation.
    Explorer(usize, String),
}

#[derive(Clone, Debug)]
pub struct Hunt {
    pub mutant: Mutant,
    pub seeds: u64,
    /// How often the bug has changed a decision.
    pub decisions: u64,
    pub caught: Option<Detection>,
}

/// The arguments of `cargo test` for the test that detects a mutant which no simulated cluster can
/// show.
pub fn left_to_test(mutant: Mutant) -> Option<&'static str> {
    match mutant {
        // A dedicated test constructs a block that holds an entry from a segment's earlier use.
        Mutant::StaleGenerationAccepted => Some("-p loggos-log tests::mutants"),
        // Needs a slot stored in two segments, only the first of which has lost its footer. That
        // happens in one run in thousands.
        Mutant::OlderValueAfterFooterLoss => Some("-p loggos-log tests::mutants"),
        // Needs in-flight writes to span two segments, and a power loss to drop those in the first.
        Mutant::SparesTakenForBlank => Some("-p loggos-log tests::mutants"),
        // Bit rot in an acknowledged last entry of a recycled segment: 260 seeds did not show it.
        Mutant::DamageTakenForOldSector => Some("-p loggos-log tests::mutants"),
        // No simulated client ends its records in their checksums.
        Mutant::OldSectorTakenForNew => Some("-p loggos-log tests::mutants"),
        // Simulated disks never get intact footers from another incarnation of the log. A node
        // whose corruptible disk loses the end of its log is evicted whether or not it detects the
        // loss.
        Mutant::FooterWithoutChain | Mutant::CheckpointAheadIgnored => {
            Some("-p loggos-log tests::mutants")
        }
        // A node with a trimmed log and a damaged checkpoint is evicted in any case. The core
        // persists each promise separately, so no promise exists only in log entries.
        Mutant::OneCheckpointSuffices | Mutant::PromiseTrimmedAway => {
            Some("-p loggos-log tests::mutants")
        }
        // Needs later slots to trickle in for a long time while a quorum still lacks an earlier
        // one. Under light load only one append is in flight, so no slot follows the missing one.
        Mutant::ResendOnSilenceOnly => Some("-p loggos-paxos tests::replication"),
        // The first needs a returning peer to supply the missing slots while a snapshot is being
        // written. The second needs an accepted copy that another leader's value has replaced.
        Mutant::OldSnapshotInstalled | Mutant::AnyCopyConfirmed => {
            Some("-p loggos-node snapshots::tests")
        }
        // A leader proposes a relocation only after applying the previous one. A gap therefore
        // needs a value that outlives its leader and is chosen after a full lap by the next leader.
        Mutant::RelocatedBehindGap => Some("-p loggos-state runs::tests"),
        // The leadership ends with the epoch. So the later slot must have its quorum first, and a
        // leader of the next epoch must have chosen another value for it meanwhile.
        Mutant::ProposesBehindConfiguration => Some("-p loggos-paxos tests::replication"),
        // Only the clusters of the access tests use TLS and access tokens.
        Mutant::MemberIdUnchecked
        | Mutant::TokenCheckedAtProposalOnly
        | Mutant::AppendScopeUnchecked
        | Mutant::ReadScopeUnchecked
        | Mutant::RevokedTokenServed
        | Mutant::QuotaPerConnection => Some("-p loggos-sim tests::access"),
        // Needs a search for garbage that overlaps an upload of the same process.
        Mutant::UndecidedUploadDeleted => Some("-p loggos-tier tests::searches"),
        // Needs an upload to fail while the next round is being collected, which is rare.
        Mutant::RoundFollowsFailedUpload => Some("-p loggos-node next_round::tests"),
        // All simulated nodes are of one version.
        Mutant::FeatureLevelRaisedEarly => Some("-p loggos-node changes::tests"),
        // Clients retry unanswered reads, which hides this bug across hundreds of seeds.
        Mutant::ConfirmedReadDropped => Some("-p loggos-paxos read_index::tests"),
        // The member gets a snapshot, which costs it time and nothing else.
        Mutant::MemberLeftBehind => Some("-p loggos-node member_coverage::tests"),
        // A node with both copies of its promise damaged is evicted, however it reacts.
        Mutant::DamagedPromiseTakenForNone => Some("-p loggos-log tests::mutants"),
        // Startup finds the damage even without the flag, unless it lies in data that startup
        // skips.
        Mutant::CorruptionFlagIgnored => Some("-p loggos-log tests::mutants"),
        _ => None,
    }
}

/// The focus for a mutant that needs hundreds of seeds without one.
fn focus_for(mutant: Mutant) -> Option<Focus> {
    match mutant {
        Mutant::ClientQueueUnbounded => Some(Focus::FullQueues),
        Mutant::ConfiguredWhenProposed
        | Mutant::NewQuorumNotAsked
        | Mutant::ReadsWhileEpochEnds
        | Mutant::LearnerCounted
        | Mutant::ConfigurationForgotten
        | Mutant::SnapshotWithoutEpoch
        | Mutant::ChangeDoneAtOnce
        | Mutant::HeldBeforeDurable
        | Mutant::WitnessDropsEarly => Some(Focus::Members),
        Mutant::GroupReplyBeforeDurable
        | Mutant::DeposedCoordinatorAnswers
        | Mutant::CoordinatorUnfenced
        | Mutant::GroupsTrimmedBeforeSnapshot
        | Mutant::GroupGenerationUnchecked
        | Mutant::AssignmentNotStored
        | Mutant::SilentConsumerKept
        | Mutant::AssignedBeforeRelease
        | Mutant::ReleasedPartitionCommitted
        | Mutant::PendingOffsetsTrimmed
        | Mutant::StaticMemberUnfenced => Some(Focus::ConsumerGroups),
        Mutant::LeaderEpochIgnored
        | Mutant::OldRequestInNewEpoch
        | Mutant::FirstSequenceUnchecked => Some(Focus::PausedGateways),
        Mutant::CutForgottenEarly => Some(Focus::LostVotes),
        Mutant::StopWithoutTransfer => Some(Focus::Stops),
        Mutant::ReleaseOfLaterLeases => Some(Focus::Transfers),
        _ if mutant.family() == 17 => Some(Focus::Transactions),
        _ if mutant.family() == 15 => Some(Focus::Changelogs),
        _ if mutant.family() == 14 => Some(Focus::Tiering),
        _ => None,
    }
}

/// Runs seeds with one mutant from `first` on, until one has a violation.
pub fn hunt(mutant: Mutant, first: u64, budget: u64, limits: &Limits) -> Hunt {
    let mut hunt = Hunt { mutant, seeds: 0, decisions: 0, caught: None };
    let focus = limits.focus.or(focus_for(mutant));
    let mut limits = Limits { mutant: Some(mutant), focus, ..limits.clone() };
    if mutant == Mutant::ForkMarkedByDeposed && limits.repeated == FaultSet::NONE {
        // A leader must still believe in its role after its successor has written a head.
        limits.repeated = FaultSet::NONE.with(Fault::LeftBehind).with(Fault::TieringStruck);
    }
    let budget = if bounds(mutant).is_some() { budget.min(SEEDS_BEFORE_EXPLORER) } else { budget };
    // Only runs with placement have couriers.
    let needs_placement = mutant.family() == 16
        || matches!(mutant, Mutant::ParticipantOmitted | Mutant::BackupIgnoresLease);
    let violation_of = |seed: u64, limits: &Limits| {
        if needs_placement {
            placement::run(seed, limits.mutant).failures.remove(&seed).map(|(found, _)| found)
        } else {
            run(seed, limits).violation.map(|finding| finding.violation)
        }
    };
    for seed in first..first.saturating_add(budget) {
        let violation = violation_of(seed, &limits);
        hunt.seeds += 1;
        hunt.decisions += hits();
        if let Some(violation) = violation {
            let control = violation_of(seed, &Limits { mutant: None, ..limits.clone() });
            assert!(control.is_none(), "seed {seed} ({focus:?}) fails without a mutant");
            hunt.caught = Some(Detection::Seed(seed, violation.to_string()));
            break;
        }
    }
    if let Some(bounds) = bounds(mutant).filter(|_| hunt.caught.is_none()) {
        plant(Some(mutant));
        let report = explore(&bounds, &mut |_| {});
        hunt.decisions += hits();
        let caught =
            |found: crate::explore::Violation| Detection::Explorer(report.worlds, found.what);
        hunt.caught = report.violation.map(caught);
    }
    plant(None);
    hunt
}

/// Hunts several mutants on `threads` threads, and calls `done` for each result.
pub fn hunt_all(
    mutants: &[Mutant],
    first: u64,
    budget: u64,
    threads: usize,
    limits: &Limits,
    done: &(dyn Fn(&Hunt) + Sync),
) -> Vec<Hunt> {
    let next = AtomicUsize::new(0);
    let hunts = Mutex::new(Vec::new());
    let worker = || {
        while let Some(mutant) = mutants.get(next.fetch_add(1, Ordering::Relaxed)) {
            let hunt = hunt(*mutant, first, budget, limits);
            done(&hunt);
            hunts.lock().expect("no hunter panics while it adds").push(hunt);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(worker);
        }
    });
    let mut hunts = hunts.into_inner().expect("no hunter panics while it adds");
    hunts.sort_by_key(|hunt| hunt.mutant);
    hunts
}

/// Reduces `mutants` to a random sample of `count`, determined by `seed`.
pub fn draw(mutants: &mut Vec<Mutant>, count: usize, seed: u64) {
    let mut rng = loggos_base::rng::Rng::new(seed);
    while mutants.len() > count {
        mutants.swap_remove(rng.below(mutants.len() as u64) as usize);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: usize = 3;
    /// Ten times the seeds that the hardest mutant needed, because code changes alter every run.
    const BUDGET: u64 = 1000;

    /// Written as a test so that it can share a build with the tests named by `left_to_test`.
    #[test]
    fn sample_drawn_by_the_commit_is_caught() {
        // `tools/hunt-mutants` sets it.
        let commit = std::env::var("LOGGOS_COMMIT").unwrap_or_else(|_| "0".to_owned());
        let mut sample = Mutant::ALL.to_vec();
        sample.retain(|mutant| left_to_test(*mutant).is_none());
        draw(&mut sample, SAMPLE, u64::from_str_radix(&commit, 16).unwrap());
        assert_caught(&sample);
    }

    /// The first seeds that use keys find most of them.
    #[test]
    fn mutants_of_key_spaces_are_caught() {
        assert_caught(&Vec::from_iter(Mutant::ALL.iter().copied().filter(|of| of.family() == 11)));
    }

    /// Ordinary seeds must find it, without a focus on changes of the members.
    #[test]
    fn unrecorded_fetched_slots_are_caught() {
        let hunt = hunt(Mutant::FetchedSlotsUnrecorded, 1, 200, &Limits::default());
        println!("{hunt:?}");
        let is_lost = |why: &String| why.contains("a restart would lack");
        assert!(matches!(&hunt.caught, Some(Detection::Seed(_, why)) if is_lost(why)), "{hunt:?}");
    }

    #[test]
    fn repairs_that_a_second_fault_stops_are_caught() {
        use Mutant::{ChosenDamageTruncates, MoveAwaitsFullVoter, RepairAwaitsFullVoter};
        assert_caught_within(
            300,
            &[RepairAwaitsFullVoter, ChosenDamageTruncates, MoveAwaitsFullVoter],
        );
    }

    fn assert_caught(mutants: &[Mutant]) {
        assert_caught_within(BUDGET, mutants);
    }

    fn assert_caught_within(seeds: u64, mutants: &[Mutant]) {
        for hunt in hunt_all(mutants, 1, seeds, SAMPLE, &Limits::default(), &|_| {}) {
            println!("{}: {} seeds", hunt.mutant.name(), hunt.seeds);
            assert!(hunt.caught.is_some() && hunt.decisions > 0, "{hunt:?}");
        }
    }
}
