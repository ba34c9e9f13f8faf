//! Decides which damaged entries a startup skips, instead of truncating the log there.
//!
//! An entry whose header can still be read names its slot. Nothing is lost if a later entry holds
//! that slot again, or shows that it is chosen: any peer can then supply the value, without an
//! election (`relearning.rs` in `loggos-paxos`).
//!
//! The proof must come from entries that stay in the log. So the first scan skips nothing. If it
//! ends at damage, the second skips all that it can, and each further scan stops at the first entry
//! that the previous one could not prove. Nothing on disk changes meanwhile.
//!
//! Source: Alagappan et al., *Protocol-Aware Recovery for Consensus-Based Storage* (FAST 2018).

use super::{Recovery, Verdict};
use crate::error::LogError;
use crate::recovery::scan::SkippedEntry;

/// The entries that one scan may skip, and those that it has skipped.
#[derive(Debug, Default)]
pub(super) struct Skipping {
    below: u64,
    unproven: Vec<SkippedEntry>,
}

impl Skipping {
    /// The scan may skip the entries below this sequence.
    pub(super) fn below(&self) -> u64 {
        self.below
    }

    pub(super) fn note(&mut self, entry: SkippedEntry) {
        self.unproven.extend(Some(entry).filter(|entry| !entry.is_covered));
    }
}

impl Recovery<'_> {
    /// How to scan the log again, unless the verdict of this scan is final.
    pub(super) fn next_skipping(&self, verdict: &Result<Verdict, LogError>) -> Option<Skipping> {
        let below = if self.skipping.below == 0 {
            let is_damaged = match verdict {
                Ok(verdict) => verdict.may_lose(),
                Err(error) => matches!(error, LogError::Corrupt(_)) && self.options.has_peers,
            };
            is_damaged.then_some(u64::MAX)?
        } else {
            self.skipping.unproven.iter().find(|entry| !self.is_harmless(entry))?.sequence
        };
        Some(Skipping { below, unproven: Vec::new() })
    }

    fn is_harmless(&self, skipped: &SkippedEntry) -> bool {
        let Some(slot) = skipped.slot else { return true };
        let is_chosen = slot <= self.chain.chosen.max(self.applied);
        let mut entries = self.found.iter().flat_map(|of| (of.first_sequence..).zip(&of.entries));
        (is_chosen && self.options.peers_have_chosen_slots)
            || entries.any(|(sequence, entry)| sequence > skipped.sequence && entry.slot == slot)
    }
}
