//! Collects the next round while a full one is uploaded, so that a leader with a backlog keeps its
//! disk and the store busy at the same time. The round joins that upload, or begins the next one.
//!
//! Guarantee: the next round is only ever committed with the upload before it, or added to the
//! manifest that this has produced. Elsewhere it could leave a gap in a log or repeat records.

use bytes::Bytes;
use loggos_io::Io;
use loggos_io::tier::RecordBlock;
use loggos_state::{Eviction, StateMachine};

use super::round::Round;
use super::scan::{Scan, ScanStep};
use super::survey::DueLog;
use super::{TieringContext, TieringOptions};

pub(super) struct NextRound {
    scan: Box<Scan>,
    due: Vec<DueLog>,
    /// The manifest root that this round extends. Set once the previous upload has succeeded.
    pub base_root: Option<Bytes>,
}

impl NextRound {
    /// Starts a round for the `due` records that the sorted `evictions` do not already cover.
    pub(super) fn begin(
        due: Vec<DueLog>,
        evictions: &[Eviction],
        options: TieringOptions,
        machine: &StateMachine,
    ) -> Option<NextRound> {
        let rest = Vec::from_iter(due.into_iter().filter_map(|due| {
            let found = evictions.binary_search_by_key(&due.log, |eviction| eviction.log);
            match found {
                Ok(index) => due.after(&evictions[index]),
                Err(_) => Some(due),
            }
        }));
        (!rest.is_empty()).then(|| NextRound {
            scan: Box::new(Scan::new(Round::new(rest.clone(), options, machine))),
            due: rest,
            base_root: None,
        })
    }

    pub(super) fn advance<I: Io>(&mut self, io: &mut I, at: &mut TieringContext<'_>) -> ScanStep {
        self.scan.advance(io, at)
    }

    /// Adds the complete round to the `evictions` of an upload. Returns its blocks, and the round
    /// after it if this one was full.
    pub(super) fn join(
        self,
        evictions: &mut Vec<Eviction>,
        options: TieringOptions,
        machine: &StateMachine,
    ) -> (Vec<RecordBlock>, Option<NextRound>) {
        let rest = if self.scan.round.is_full() { self.due } else { Vec::new() };
        let (blocks, own) = self.scan.round.finish();
        let next = NextRound::begin(rest, &own, options, machine);
        evictions.extend(own);
        evictions.sort_by_key(|eviction| eviction.log);
        evictions.dedup_by(|later, earlier| {
            let is_same = later.log == earlier.log;
            if is_same {
                *earlier = Eviction { bytes: earlier.bytes + later.bytes, ..*later };
            }
            is_same
        });
        (blocks, next)
    }

    /// Returns the scan if a new survey has found the expected `root`, and all of its logs are
    /// still `due`. An operator may have changed a local retention in the meantime.
    pub(super) fn confirm(self, root: &Bytes, due: &[DueLog]) -> Option<Box<Scan>> {
        let round = &self.scan.round;
        let still_due = due.iter().filter(|due| round.has_log(due.log)).count();
        let follows_upload = self.base_root.as_ref() == Some(root);
        (follows_upload && still_due == round.log_count()).then_some(self.scan)
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::{LogId, Position, Slot};
    use loggos_state::KeptRun;

    use super::*;

    #[test]
    fn round_is_used_only_after_its_upload_has_been_committed() {
        let run =
            KeptRun { first: Position(5), end: Position(9), slot: Slot(3), is_original: true };
        let due = [DueLog {
            log: LogId(1),
            run,
            first_ms: 0,
            lowest_slot: run.slot,
            through_slot: Slot(7),
            before_ms: 0,
            excess_bytes: 0,
            aborted: None,
        }];
        let is_used = |uploaded_root: Option<&'static str>| {
            let (options, machine) = (TieringOptions::default(), StateMachine::new());
            let mut next = NextRound::begin(due.to_vec(), &[], options, &machine).unwrap();
            next.base_root = uploaded_root.map(Bytes::from);
            next.confirm(&Bytes::from("current"), &due).is_some()
        };
        assert!(is_used(Some("current")));
        assert!(!is_used(None), "the upload has failed");
        assert!(!is_used(Some("other")), "its commit has had no effect");
    }

    #[cfg(feature = "mutants")]
    #[test]
    fn round_follows_failed_upload_is_caught() {
        use loggos_mutants::{Mutant, is_caught};
        let test = round_is_used_only_after_its_upload_has_been_committed;
        assert!(is_caught(Mutant::RoundFollowsFailedUpload, test));
    }
}
