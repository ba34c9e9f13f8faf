//! Selects and loads the checkpoint from which recovery resumes.

use std::cmp::Reverse;
use std::rc::Rc;

use loggos_base::{Slot, SlotLayout};
use loggos_io::{Storage, is_out_of_files};
use tracing::warn;

use super::segments::{FoundEntry, FoundSegment};
use crate::error::{Damage, LogError, RestoreError};
use crate::format::block_header::Owner;
use crate::format::checkpoint::{
    self, CHECKPOINT_FILES, CheckpointBody, CheckpointFile, CheckpointHeader, Unusable,
};
use crate::format::checkpoint_index::CheckpointIndexSegment;
use crate::format::headers::join;
use crate::format::slot_layouts::fits;
use crate::index::missing::MissingSlots;
use crate::index::table::{Index, UnlocatedEntry};
use crate::options::LogOptions;
use crate::write::promise::LogStart;

/// Restores the state machine from a checkpoint's state as of a slot. On an error, it may be called
/// again with an older checkpoint. The last successful call determines the state.
pub(crate) type RestoreState<'a> = dyn FnMut(Slot, &[u8]) -> Result<(), RestoreError> + 'a;

/// The checkpoint from which startup resumes.
pub(crate) struct RestoredCheckpoint {
    pub header: CheckpointHeader,
    body: CheckpointBody,
    /// The slots that the log lacks, since it has received a snapshot.
    pub missing: MissingSlots,
}

pub(crate) struct Checkpoints<'a> {
    folder: &'a str,
    options: &'a LogOptions,
    /// The file name and header of each checkpoint that may be usable.
    files: Vec<(String, CheckpointHeader)>,
    /// The file names of the checkpoints found to be invalid.
    wrong: Vec<String>,
    /// The rejected checkpoint and the reason to report if none is usable.
    dismissed: Option<(String, Unusable)>,
    /// The number of checkpoints that this startup has rejected.
    passed_over: u64,
}

impl<'a> Checkpoints<'a> {
    /// Reads the headers of the checkpoints among the `names` in the folder.
    pub(super) fn read(
        storage: &mut dyn Storage,
        folder: &'a str,
        options: &'a LogOptions,
        names: &[String],
    ) -> Result<Checkpoints<'a>, LogError> {
        let (files, wrong, passed_over) = (Vec::new(), Vec::new(), 0);
        let dismissed = None;
        let mut checkpoints = Checkpoints { folder, options, files, wrong, dismissed, passed_over };
        let owner = Owner::of(options);
        let found = checkpoint::read_headers(storage, folder, names, &owner, &options.pool);
        for CheckpointFile { name, header } in found {
            match header {
                Ok(header) => checkpoints.files.push((name, header)),
                Err(why) => checkpoints.dismiss(&name, why)?,
            }
        }
        Ok(checkpoints)
    }

    /// The header of the newest usable checkpoint.
    pub(super) fn newest(&self) -> Option<&CheckpointHeader> {
        self.files.first().map(|(_, header)| header)
    }

    /// The highest slot that a checkpoint proves chosen and that replay can reach from the
    /// `restored` slot. Checkpoints based on a later snapshot are ignored, because the log lacks
    /// the slots that such a snapshot covers. That happens if a snapshot's file is damaged before
    /// its second copy exists.
    pub(super) fn covered(&self, restored: Slot) -> Slot {
        let headers = self.files.iter().map(|(_, header)| header);
        let has_log = headers.filter(|header| header.snapshot <= restored);
        has_log.map(|header| header.slot).max().unwrap_or_default().max(restored)
    }

    /// The last sequence and the last slot that any checkpoint depends on.
    pub(super) fn reach(&self) -> (u64, Slot) {
        self.files
            .iter()
            .map(|(_, header)| (header.sequence, header.slot))
            .max()
            .unwrap_or_default()
    }

    /// The number of checkpoints that this startup has rejected.
    pub(super) fn passed_over(&self) -> u64 {
        self.passed_over
    }

    /// Rejects a checkpoint for this startup, and logs why. An unreadable checkpoint is kept, since
    /// the next startup may be able to read it.
    ///
    /// # Errors
    /// A newer version wrote the checkpoint. It may cover commands that this version cannot apply,
    /// so replaying from an older checkpoint could produce a different state. The file is kept.
    ///
    /// Too many files are open. The checkpoint is probably fine, and skipping it would slow startup
    /// and lose its evidence of durability (see [`Checkpoints::proof_of`]).
    fn dismiss(&mut self, file: &str, why: Unusable) -> Result<(), LogError> {
        self.passed_over += 1;
        let why = match why {
            Unusable::Unread(error) if is_out_of_files(&error) => {
                return Err(LogError::io(format!("opening {file}"))(error));
            }
            Unusable::Newer(why) => {
                return Err(LogError::NewerVersion { file: file.to_owned(), why });
            }
            Unusable::Unread(error) => {
                warn!(file, %error, "cannot read a checkpoint; starting without it");
                Unusable::Unread(error)
            }
            // Keep the file until a new checkpoint replaces it. The older version can start from it
            // until then, and two new checkpoints exist by the time the last old one is gone.
            Unusable::Older(why) => {
                warn!(file, %why, "a checkpoint of an older version is not used");
                Unusable::Older(why)
            }
            why @ (Unusable::Wrong(_) | Unusable::Incomplete(_)) => {
                warn!(file, %why, "a checkpoint is unusable");
                self.wrong.push(file.to_owned());
                why
            }
        };
        // Prefer to report a read error, since that may be temporary.
        if !matches!(self.dismissed, Some((_, Unusable::Unread(_)))) {
            self.dismissed = Some((file.to_owned(), why));
        }
        Ok(())
    }

    /// Keeps only the checkpoints that belong to this log, sorted newest first.
    pub(super) fn keep_own(&mut self, found: &[FoundSegment]) -> Result<(), LogError> {
        for (name, header) in std::mem::take(&mut self.files) {
            // A snapshot may come before the first entry, and so before any segment has a header.
            let own = check_log(&header, found).or((header.sequence == 0).then_some(Ok(())));
            match own.unwrap_or_else(|| Err("its segment does not exist".to_owned())) {
                Ok(()) => self.files.push((name, header)),
                Err(why) => self.dismiss(&name, why.into())?,
            }
        }
        // Sort by slot first, because numbering restarts if a startup could read no checkpoint
        // header.
        self.files.sort_by_key(|(_, header)| Reverse((header.slot, header.number)));
        Ok(())
    }

    /// The checkpoint that depends on the entry `missing`, and so proves that it was durable.
    ///
    /// A checkpoint of another log proves nothing about this one. But one whose segment does not
    /// exist may be of this log, which has lost that segment.
    pub(super) fn proof_of(&self, missing: u64, found: &[FoundSegment]) -> Option<String> {
        let depends = |header: &CheckpointHeader| {
            header.sequence >= missing && check_log(header, found).is_none_or(|own| own.is_ok())
        };
        let proof = self.files.iter().find(|(_, header)| depends(header));
        proof.map(|(name, _)| name.clone())
    }

    /// Restores the newest checkpoint that is usable.
    ///
    /// A log that does not begin with slot 1 requires a checkpoint. If the only obstacle is that
    /// the log lacks some covered slots, the newest such checkpoint is restored anyway, and the
    /// node fetches those slots from its peers, as after a snapshot. For example, a segment's
    /// footer is damaged: its entries still exist, but their record positions are lost, because the
    /// state machine will not apply them again.
    ///
    /// # Errors
    /// None is usable, and the log does not begin with slot 1.
    pub(super) fn restore(
        &mut self,
        storage: &mut dyn Storage,
        found: &[FoundSegment],
        start: &LogStart,
        restore: &mut RestoreState<'_>,
    ) -> Result<Option<RestoredCheckpoint>, LogError> {
        let mut incomplete = Vec::new();
        let mut restored = None;
        for (name, header) in self.files.clone() {
            match self.restore_one(storage, &name, &header, (found, start), false, restore) {
                Ok(complete) => {
                    restored = Some(complete);
                    break;
                }
                Err(Unusable::Incomplete(why)) => incomplete.push((name, header, why)),
                Err(why) => self.dismiss(&name, why)?,
            }
        }
        // Replay alone cannot rebuild the state if the first entries were removed, or were skipped
        // by a snapshot.
        let lacks_first = *start != LogStart::FIRST
            || incomplete.iter().any(|(_, header, _)| header.snapshot > Slot::NONE);
        let needs_peers = restored.is_none() && lacks_first;
        if needs_peers && self.options.has_peers {
            for (name, header, why) in &incomplete {
                let place = (found, start);
                if let Ok(restored) = self.restore_one(storage, name, header, place, true, restore)
                {
                    warn!(
                        file = name, %why,
                        "damaged slots that this checkpoint covers will be fetched from peers"
                    );
                    return Ok(Some(restored));
                }
            }
        }
        for (name, _, why) in incomplete {
            self.dismiss(&name, Unusable::Incomplete(why))?;
        }
        if needs_peers { Err(self.none_usable(start)) } else { Ok(restored) }
    }

    /// The error for a log that needs a checkpoint and has no usable one.
    fn none_usable(&mut self, start: &LogStart) -> LogError {
        let needed = format!("the slots up to {} exist only in checkpoints", start.trimmed);
        match self.dismissed.take() {
            Some((file, Unusable::Unread(error))) => {
                LogError::io(format!("reading {file}, which the start needs"))(error)
            }
            Some((file, why)) => {
                let why = format!("{why}; {needed}, and none is usable");
                LogError::Corrupt(Damage::new(&file, 0, None, why))
            }
            None => {
                let why = format!("it is missing; {needed}");
                let file = join(self.folder, CHECKPOINT_FILES[0]);
                LogError::Corrupt(Damage::new(&file, 0, None, why))
            }
        }
    }

    /// Loads and restores one checkpoint. Fails if the log lacks slots that it covers, unless
    /// `may_lack` is set.
    fn restore_one(
        &self,
        storage: &mut dyn Storage,
        name: &str,
        header: &CheckpointHeader,
        (found, start): (&[FoundSegment], &LogStart),
        may_lack: bool,
        restore: &mut RestoreState<'_>,
    ) -> Result<RestoredCheckpoint, Unusable> {
        let body = checkpoint::read_body(storage, name, header, &self.options.pool)?;
        check_index(header, &body, found)?;
        let held = held_slots(&body, found);
        let mut header = *header;
        let lost = lost_slots(&header, &held, start.trimmed);
        if let Some((first, _)) = lost.first_from(Slot::NONE) {
            if !may_lack {
                return Err(Unusable::Incomplete(format!("no entry holds slot {first} any more")));
            }
            header.snapshot = lost.last();
        }
        restore(header.slot, body.state())?;
        let missing = MissingSlots::between(start.trimmed, header.snapshot, &held);
        Ok(RestoredCheckpoint { header, body, missing })
    }

    /// Durably removes the checkpoints found to be invalid. This startup may repair the defect that
    /// exposed one, such as a damaged footer, and the next startup would then wrongly accept it.
    /// Checkpoints older than the restored one were not checked.
    pub(super) fn remove_wrong(&self, storage: &mut dyn Storage) -> Result<(), LogError> {
        if self.wrong.is_empty() {
            return Ok(());
        }
        for name in &self.wrong {
            storage.remove(name).map_err(LogError::io(format!("removing {name}")))?;
        }
        let folder = self.folder;
        storage.sync_folder(folder).map_err(LogError::io(format!("flushing {folder}")))
    }
}

/// Whether the checkpoint was taken in this log, according to the segment that it names; `None` if
/// that segment does not exist.
fn check_log(header: &CheckpointHeader, found: &[FoundSegment]) -> Option<Result<(), String>> {
    let segment = found.iter().find(|found| found.number == header.segment)?;
    Some(header.check_log(segment.first_sequence, segment.previous))
}

/// The covered slots that some entry holds, according to a footer or to the checkpoint, as sorted
/// ranges.
fn held_slots(body: &CheckpointBody, found: &[FoundSegment]) -> Vec<(Slot, Slot)> {
    let footers = found.iter().filter_map(|found| found.footer.as_ref());
    let mut held: Vec<(Slot, Slot)> =
        footers.flat_map(|footer| footer.outline.applied.iter().copied()).collect();
    let in_memory =
        |number: u64| found.iter().any(|found| found.number == number && found.footer.is_none());
    for covered in body.index.iter().filter(|covered| in_memory(covered.number)) {
        held.extend(covered.rows.iter().map(|row| (row.slot, row.slot)));
    }
    held.sort_unstable();
    held
}

/// The slots above `trimmed` that the checkpoint covers and no entry holds. Those that a received
/// snapshot covers do not count: they are fetched in any case.
///
/// Example: slot 7 has entries in segments 1 and 2, and the checkpoint lists the first. One startup
/// cannot read the checkpoint, so its replay uses the second entry, and segment 1 gets a footer
/// that marks the first as replaced. The next startup can read the checkpoint, but the footer
/// overrides its index of segment 1, and it has no index of segment 2. If that checkpoint were
/// used, no entry would hold slot 7, and reads of it would fail.
fn lost_slots(header: &CheckpointHeader, held: &[(Slot, Slot)], trimmed: Slot) -> MissingSlots {
    MissingSlots::between(trimmed.max(header.snapshot), header.slot, held)
}

/// Checks that the checkpoint's index fits the entries of each segment without a footer. (It has no
/// index of a segment that has lost its footer since: then no entry there holds a slot.)
fn check_index(
    header: &CheckpointHeader,
    body: &CheckpointBody,
    found: &[FoundSegment],
) -> Result<(), String> {
    for found in found.iter().filter(|found| found.footer.is_none()) {
        let number = found.number;
        let Some(covered) = body.index.iter().find(|covered| covered.number == number) else {
            continue;
        };
        if covered.entries as usize > found.entries.len() {
            return Err(format!("it lists more entries than segment {number:x} has"));
        }
        for row in &covered.rows {
            let entry = &found.entries[row.at as usize];
            if entry.slot != row.slot || row.slot > header.slot {
                let (listed, at, slot) = (row.slot, row.at, entry.slot);
                return Err(format!("it lists slot {listed} as entry {at}, which has slot {slot}"));
            }
            fits(&row.layout, entry.layout_bytes_max)?;
        }
    }
    Ok(())
}

/// Adds the entries of segments without a footer to the index, using the layouts in the checkpoint.
pub(crate) struct IndexBuilder {
    through: Slot,
    snapshot: Slot,
    covered: Vec<CheckpointIndexSegment>,
    layouts: Vec<(Slot, Rc<SlotLayout>)>,
    unlocated: Vec<UnlocatedEntry>,
}

impl IndexBuilder {
    pub(super) fn new(checkpoint: Option<RestoredCheckpoint>) -> IndexBuilder {
        let header = checkpoint.as_ref().map(|restored| restored.header);
        let (through, snapshot) =
            header.map_or((Slot::NONE, Slot::NONE), |header| (header.slot, header.snapshot));
        let covered = checkpoint.map_or(Vec::new(), |restored| restored.body.index);
        IndexBuilder { through, snapshot, covered, layouts: Vec::new(), unlocated: Vec::new() }
    }

    /// Adds the entries of a segment.
    pub(super) fn add(&mut self, index: &mut Index, number: u64, entries: &[FoundEntry]) {
        let covered = self.covered.iter_mut().find(|covered| covered.number == number);
        let rows = covered.map_or(Vec::new(), |covered| std::mem::take(&mut covered.rows));
        let mut rows = rows.into_iter().peekable();
        for (at, entry) in (0_u32..).zip(entries) {
            let (slot, reserved) = (entry.slot, entry.layout_bytes_max);
            if slot == Slot::NONE || slot > self.through {
                index.push(slot, entry.ballot, entry.value_size, reserved);
                continue;
            }
            let layout = rows.next_if(|row| row.at == at).map(|row| row.layout);
            index.push_covered(slot, entry.ballot, entry.value_size, reserved, layout.clone());
            match layout {
                Some(layout) => self.layouts.push((slot, layout)),
                None => self.unlocated.push(index.last_unlocated(entry.chosen)),
            }
        }
        assert!(rows.next().is_none(), "the rows were checked against the entries");
    }

    /// Called after all segments have been added. Returns the covered entries that have no layout.
    pub(super) fn finish(mut self, index: &mut Index) -> Vec<UnlocatedEntry> {
        self.layouts.sort_by_key(|(slot, _)| *slot);
        self.layouts.dedup_by_key(|(slot, _)| *slot);
        index.cover(self.through, self.snapshot, self.layouts);
        self.unlocated
    }
}
