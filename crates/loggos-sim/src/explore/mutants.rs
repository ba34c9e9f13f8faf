//! For each mutant of the core that breaks a rule of the protocol: the smallest worlds in which it
//! does. Used by the hunt for mutants that seeds alone do not detect, and by tests.

use loggos_mutants::Mutant;

use super::Bounds;

/// The smallest bounds within which the mutant causes a violation.
pub fn bounds(mutant: Mutant) -> Option<Bounds> {
    let base = Bounds { heartbeats: false, worlds_max: 2_000_000, ..Bounds::small() };
    Some(match mutant {
        Mutant::BallotReusedAfterRestart
        | Mutant::PromiseForgottenAtRestart
        | Mutant::PromiseBeforeDurable
        | Mutant::OwnVoteBeforeDurable
        | Mutant::AcceptedCountedTwice => Bounds { crashes: 1, delays: 1, ..base },
        Mutant::PromiseOmitsUndurable => Bounds { delays: 1, ..base },
        Mutant::LearnUnchosen => Bounds { delays: 2, ..base },
        // With three replicas, the candidate's promise and one other are already a majority.
        Mutant::PromiseCountedTwice => Bounds { replicas: 5, ..base },
        Mutant::LowestBallotTaken => Bounds { campaigns: 3, ..base },
        // Another value can intervene only if the leader loses its own acceptance.
        Mutant::AcceptedOfOtherBallot => {
            Bounds { campaigns: 3, crashes: 1, delays: 1, catch_up: false, ..base }
        }
        Mutant::HoleFillDropped | Mutant::ChosenPassesGap => Bounds { slots: 2, ..base },
        Mutant::RecoveryStopsAtHole => Bounds { slots: 2, proposals: 4, catch_up: false, ..base },
        Mutant::TransferToReplicaBehind => {
            Bounds { elected: true, campaigns: 0, transfers: 1, ..base }
        }
        Mutant::WatermarkOverOtherBallot => Bounds { heartbeats: true, ..base },
        Mutant::PromiseOmitsFirstSlot
        | Mutant::StepDownDropped
        | Mutant::RecoverySkipsPrefix
        | Mutant::RecoveryStopsAtOwnLast
        | Mutant::AcceptBelowPromise
        | Mutant::AcceptDoesNotPromise => base,
        // The others stop the cluster, answer reads wrongly or are not in the core.
        _ => return None,
    })
}
