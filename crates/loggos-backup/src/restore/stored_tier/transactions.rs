//! Finds the transactions of which a tier has only a part.
//!
//! Each log is tiered by itself, so it may end before a transaction that another log has. The notes
//! that each group stores with its heads say which records belong together.
//!
//! Guarantee: unless the result is a [`Doubt`], each transaction is restored whole or not at all.

use std::collections::BTreeSet;

use loggos_base::{GroupId, LogId};
use loggos_io::tier::{CommitNotes, StoredLog};
use loggos_protocol::cut::Written;
use loggos_protocol::internal_logs::is_internal;
use loggos_tier::StoredGroup;

use super::StoredTier;
use crate::error::BackupError;
use crate::restore::outcomes::{CLOCK_SKEW_MS_MAX, identify};

/// The copy of a catalog may lack the commits of this long before its head.
const COPY_AGE_MS_MAX: u64 = 600_000;

/// The reason why the torn transactions cannot be left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Doubt {
    #[error("group {0} has not stored all of its commits since the oldest untiered record")]
    MissingNotes(u16),
    #[error("it has committed Kafka offsets, which are not tiered together with its records")]
    Offsets,
}

fn find_log(stored: &StoredGroup, log: u32) -> Option<&StoredLog> {
    stored.logs.binary_search_by_key(&LogId(log), |of| of.log).ok().map(|at| &stored.logs[at])
}

/// The notes that describe all of a group's tiered records.
fn current_notes(stored: &StoredGroup) -> Option<&CommitNotes> {
    stored.commits.current.as_ref().filter(|_| stored.overtaken.is_empty())
}

impl StoredTier {
    /// The tiered records of the transactions that the tier may not have whole.
    pub(super) fn find_torn(&self) -> Result<Result<Vec<Written>, Doubt>, BackupError> {
        let mut groups = Vec::new();
        for (group, stored) in (0..).map(GroupId).zip(&self.groups) {
            match current_notes(stored) {
                Some(current) => groups.push((group, stored, current)),
                None if stored.known_groups.is_empty() && stored.damage.is_empty() => {}
                None => return Ok(Err(Doubt::MissingNotes(group.0))),
            }
        }
        // A transaction ends after its records were appended, so all that ended earlier are whole.
        let starts = groups.iter().map(|(.., current)| {
            current.untiered_since_ms.min(current.through.1.saturating_sub(COPY_AGE_MS_MAX))
        });
        let since_ms = starts.min().unwrap_or(0).saturating_sub(CLOCK_SKEW_MS_MAX);
        let visit = |take: &mut dyn FnMut(GroupId, Written)| {
            for &(group, stored, current) in &groups {
                current.undecided.iter().for_each(|written| take(group, *written));
                let visit = stored.visit_commits(
                    (self.store.clone(), &self.url, group),
                    since_ms,
                    |notes| {
                        let ranges = notes.committed.iter().filter(|of| !of.is_decision());
                        ranges.for_each(|written| take(group, *written));
                    },
                );
                if !self.runtime.block_on(visit)? {
                    return Ok(Some(Doubt::MissingNotes(group.0)));
                }
            }
            Ok::<_, BackupError>(None)
        };
        let log_of =
            |group: GroupId, of: Written| find_log(&self.groups[usize::from(group.0)], of.log);

        // Most of the commits in the notes are not tiered at all, so they are read twice.
        let (mut tiered, mut has_offsets) = (Vec::new(), false);
        let doubt = visit(&mut |group, written| {
            let Some(log) = log_of(group, written) else { return };
            has_offsets |= is_internal(&log.config.name);
            if written.first.max(log.first.0) < written.end.min(log.tiered_end.0) {
                tiered.push((group, written));
            }
        })?;
        if let Some(doubt) = doubt.or(has_offsets.then_some(Doubt::Offsets)) {
            return Ok(Err(doubt));
        }
        // Whether some group's notes may have been taken before it knew of all of these records.
        let is_recent = |written: &Written, but: Option<GroupId>| {
            let mut others = groups.iter().filter(|(group, ..)| Some(*group) != but);
            others.any(|(.., current)| current.through.1 < written.ended_ms + CLOCK_SKEW_MS_MAX)
        };
        let mut whole = BTreeSet::from_iter(tiered.iter().map(|(_, written)| identify(written)));
        let doubt = visit(&mut |group, written| {
            let is_lacking = match log_of(group, written) {
                Some(log) => log.tiered_end.0 < written.end || is_recent(&written, Some(group)),
                // The log was deleted, or else is newer than the head.
                None => is_recent(&written, None),
            };
            if is_lacking {
                whole.remove(&identify(&written));
            }
        })?;
        for written in groups.iter().flat_map(|(.., current)| &current.undecided) {
            whole.remove(&identify(written));
        }
        let torn = tiered.into_iter().filter(|(_, written)| !whole.contains(&identify(written)));
        let torn =
            torn.map(|(group, of)| Written { log: LogId::of_group(group, LogId(of.log)).0, ..of });
        Ok(doubt.map_or_else(|| Ok(torn.collect()), Err))
    }
}
