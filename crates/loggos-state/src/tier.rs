//! The replicated state of a group's object storage tier: its settings, a record of who has written
//! to the store (the *lineage*), and the root of its list of objects (the *manifest*).
//!
//! The manifest lives in the store, and its root is opaque here, so this state does not grow with
//! the tiered data. Each log's first local position is in [`super::kept_records`].
//!
//! Guarantee: a commit takes effect only on the version that it was built from. Example: a deposed
//! leader uploads on version 7, but its command is chosen after its successor commits version 8.
//! The deposed leader's root lacks the objects of version 8, whose records have left the disks, so
//! that commit is ignored.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;
use loggos_base::{LogId, Slot};
use loggos_protocol::kv::{Encoded, Reader};
use loggos_protocol::tier::{LocalRetention, TierSettings, URL_BYTES_MAX};

use super::logs::Logs;
use super::outcome::{AppendRejection, CommandOutcome, TierOutcome};
use super::snapshot::{COUNTER_MAX, Parts};
use super::tier_change::{
    TierChange, TierCommit, put_retention, put_settings, take_log, take_retention, take_settings,
};

/// The maximum encoded size of one log's override of the local retention.
const OWN_RETENTION_BYTES_MAX: usize = 27;

/// The replicated state of a group's object storage tier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tier {
    settings: TierSettings,
    version: u64,
    root: Bytes,
    lineage: Bytes,
    own_retentions: BTreeMap<LogId, LocalRetention>,
}

impl Tier {
    fn new(settings: TierSettings) -> Tier {
        let (root, lineage, own_retentions) = Default::default();
        Tier { settings, version: 0, root, lineage, own_retentions }
    }

    /// Whether a store has been set. Until then, this state only holds the logs' local retentions.
    pub(super) fn has_store(&self) -> bool {
        !self.settings.url.is_empty()
    }

    pub fn settings(&self) -> &TierSettings {
        &self.settings
    }

    /// A counter that detects stale changes. It rises when the root, lineage or URL is replaced.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The root of the manifest. It is empty while there are no objects.
    pub fn root(&self) -> &Bytes {
        &self.root
    }

    /// The leaders' record of their writes to the store, used to detect other writers. It is empty
    /// below feature level 7.
    pub fn lineage(&self) -> &Bytes {
        &self.lineage
    }

    /// The log's override of how much data stays on local disk, if it has one.
    pub fn own_retention(&self, log: LogId) -> Option<LocalRetention> {
        self.own_retentions.get(&log).copied()
    }

    /// Applies a tier change from `slot`. The first change that has settings creates the tier.
    pub(super) fn apply(
        tier: &mut Option<Tier>,
        logs: &mut Logs,
        (slot, log): (Slot, LogId),
        change: TierChange,
    ) -> CommandOutcome {
        CommandOutcome::Tier(match (tier, change) {
            (none @ None, TierChange::Configure(settings)) => {
                *none = Some(Tier::new(settings));
                TierOutcome::Done
            }
            (_, TierChange::PresetLocalRetention(_)) if logs.tail(log).is_none() => {
                return CommandOutcome::Rejected(AppendRejection::NoSuchLog(log));
            }
            (tier, TierChange::PresetLocalRetention(local)) => {
                let tier = tier.get_or_insert_with(|| Tier::new(TierSettings::new("")));
                tier.set_own_retention(log, local);
                TierOutcome::Done
            }
            (None, _) => TierOutcome::NoTier,
            (Some(tier), TierChange::Configure(settings)) => tier.configure(settings),
            (Some(tier), _) if !tier.has_store() => TierOutcome::NoTier,
            (Some(tier), TierChange::Commit(commit)) => tier.commit(slot, commit, logs),
            (Some(tier), TierChange::SetLineage { base_version, version, lineage }) => {
                tier.set_lineage(base_version, version, lineage)
            }
            (Some(tier), TierChange::Move { base_version, url, lineage }) => {
                tier.move_to(base_version, url, lineage)
            }
            (Some(_), TierChange::SetLocalRetention(_)) if logs.tail(log).is_none() => {
                return CommandOutcome::Rejected(AppendRejection::NoSuchLog(log));
            }
            (Some(tier), TierChange::SetLocalRetention(local)) => {
                tier.set_own_retention(log, local);
                TierOutcome::Done
            }
        })
    }

    fn configure(&mut self, mut settings: TierSettings) -> TierOutcome {
        if settings.url != self.settings.url {
            if !self.root.is_empty() {
                return TierOutcome::InUse;
            }
            // Advance the version to invalidate any upload to the old store that is still in
            // progress.
            self.version += 1;
            self.lineage.clear();
        }
        // An older client drops the erasure period when it changes another setting.
        settings.erasure_ms = settings.erasure_ms.or(self.settings.erasure_ms);
        self.settings = settings;
        TierOutcome::Done
    }

    fn commit(&mut self, slot: Slot, commit: TierCommit, logs: &mut Logs) -> TierOutcome {
        // Reject an upload that began before compaction by key cleaned one of its logs. It would
        // bring back the removed records.
        let is_cleaned = commit.evictions.iter().any(|eviction| logs.refuses_uploads(eviction.log));
        if is_cleaned {
            return TierOutcome::Stale;
        }
        if commit.base_version != self.version {
            return TierOutcome::Stale;
        }
        (self.version, self.root) = (self.version + 1, commit.root);
        commit.evictions.iter().for_each(|eviction| logs.evict(slot, eviction));
        TierOutcome::Done
    }

    fn set_lineage(&mut self, base_version: u64, version: u64, lineage: Bytes) -> TierOutcome {
        if base_version != self.version {
            return TierOutcome::Stale;
        }
        // Clamp the version, because `loggos tier take-over` derives it from untrusted object
        // names.
        (self.version, self.lineage) =
            (version.min(COUNTER_MAX / 2).max(base_version + 1), lineage);
        TierOutcome::Done
    }

    /// Switches to a copy of the store, but only at `base_version`, because the copy may lack the
    /// objects of later versions. Raising the version invalidates any upload to the old store that
    /// is still in progress.
    fn move_to(&mut self, base_version: u64, url: String, lineage: Bytes) -> TierOutcome {
        if base_version != self.version {
            return TierOutcome::Stale;
        }
        (self.version, self.settings.url, self.lineage) = (base_version + 1, url, lineage);
        TierOutcome::Done
    }

    /// The oldest version of the encoded state that can hold this tier.
    pub(super) fn parts(&self) -> Parts {
        if self.lineage.is_empty() { Parts::Tier } else { Parts::Lineage }
    }

    pub(super) fn set_own_retention(&mut self, log: LogId, local: Option<LocalRetention>) {
        match local {
            Some(local) => self.own_retentions.insert(log, local),
            None => self.own_retentions.remove(&log),
        };
    }

    pub(super) fn encoded_bytes_max(&self) -> usize {
        2 * URL_BYTES_MAX
            + self.root.len()
            + self.lineage.len()
            + self.own_retentions.len() * OWN_RETENTION_BYTES_MAX
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_settings(&self.settings, out);
        self.version.put(out);
        self.root.put(out);
        if self.parts() == Parts::Lineage {
            self.lineage.put(out);
        }
        (self.own_retentions.len() as u64).put(out);
        for (log, local) in &self.own_retentions {
            u64::from(log.0).put(out);
            put_retention(local, out);
        }
    }

    pub(super) fn decode(from: &mut Reader<'_>, parts: Parts) -> Option<Tier> {
        let settings = take_settings(from)?;
        let version = u64::take(from).filter(|version| *version <= COUNTER_MAX)?;
        let root = Bytes::take(from)?;
        let lineage = if parts == Parts::Lineage { Bytes::take(from)? } else { Bytes::new() };
        let rows = (0..u64::take(from)?).map(|_| Some((take_log(from)?, take_retention(from)?)));
        Some(Tier {
            settings,
            version,
            root,
            lineage,
            own_retentions: rows.collect::<Option<_>>()?,
        })
    }
}
