//! Opens a log from the files in a group's folder, or reports exactly why it cannot.
//!
//! A sealed segment is loaded from its footer, without reading its entries, when the footer is
//! intact, matches its location, continues the chain, and the next segment's header follows from
//! it. Then every entry of it was durable and applied when the footer was written, and the chain
//! continues after it. The scrub verifies these entries afterwards (`scrub.rs`). Every other
//! segment is scanned entry by entry; the log's last entries always are. So a damaged footer is
//! rebuilt. A footer that cannot be read is rebuilt too if the next segment follows from the
//! entries; otherwise it may list more of them, and unreadable data is never treated as a torn
//! tail.
//!
//! The oldest segments are not even opened, if summary files outline them (`by_outline.rs`).
//!
//! Where the chain ends (`scan.rs` classifies that) the log may have to be truncated:
//!
//! - A torn tail was never acknowledged: the node keeps its vote.
//! - Damage that provably loses nothing is skipped instead (`skipping.rs`).
//! - Other damage above the checkpoints, of a node that has peers: the truncated entries may have
//!   been acknowledged. The node starts without a vote until it has recovered them
//!   (`truncation.rs`). Sealed segments after the damage are truncated too. A member that catches
//!   up seals its segments out of order, so that is an ordinary place for damage.
//! - Any other damage prevents startup ([`LogError::Corrupt`]): below a checkpoint, in the promise
//!   file, or anywhere in a single-node cluster.
//!
//! If the node has peers, damage to the entries or header of a segment with an intact footer does
//! not end the chain. It is repaired at runtime (`damage.rs`, `scrub.rs`). So is a damaged value
//! that a checkpoint covers, in any segment, and one after a header with a flipped bit.
//!
//! Footer damage needs no such classification, because it is derived from entries and rebuilt. The
//! promise file and checkpoints have second copies.
//!
//! The log begins where the promise file says ([`LogStart`]). Segments before that are dead, and
//! are removed while the log runs. A log that does not begin with slot 1 needs a checkpoint:
//! without a usable one startup fails, and nothing is removed.
//!
//! Everything is read and checked before anything is changed. The changes, in order: the promise
//! file is raised to the entries' ballots; the truncation record is written; the truncated blocks
//! are overwritten with zeros and flushed (so that their remains can never be mistaken for entries,
//! even if partly overwritten later); the first segment is created; leftover files are removed; the
//! block for the next truncation record is reserved.

mod by_footer;
mod by_outline;
mod checkpoints;
mod segments;
mod skipping;
mod summaries;

use std::collections::VecDeque;

use tracing::warn;

use loggos_base::limits::BLOCK_SIZE;
use loggos_base::sectors::entry_size;
use loggos_base::{Ballot, Batch, Slot};
use loggos_io::{FileId, FileOptions, Storage};

use super::scan::{
    Chain, ChainEnd, EndKind, FoundFooter, READ_AHEAD_BYTES, SegmentReader, SegmentStart,
    check_start, classify_invalid_start, generation_of, is_blank, read_footer, scan_entries,
    scan_past_end,
};
use super::truncation::{self, TRUNCATION_TEMPORARY, TruncationKind, TruncationRecord};
use crate::error::{Damage, LogError};
use crate::format::block_header::Owner;
use crate::format::checkpoint::{CHECKPOINT_TEMPORARY, CheckpointHeader};
use crate::format::footer::{self, Trailer};
use crate::format::headers::{
    BlockLocation, EntryHeader, EntryKind, GENERATION_FIRST, check_numbers, is_segment_temporary,
    join, segment_name, segment_numbers, segment_temporary,
};
use crate::format::old_sectors::OldSectors;
use crate::format::summary_file::SUMMARY_TEMPORARY;
use crate::index::cache_limit::CacheLimit;
use crate::index::entry::IndexEntry;
use crate::index::missing::MissingSlots;
use crate::index::segment::Segment;
use crate::index::table::{Index, UnlocatedEntry};
use crate::options::LogOptions;
use crate::read::reads::open_entry;
use crate::repair::corruption_flag::{self, CORRUPTION_FLAG_FILE, CorruptionFlag};
use crate::repair::damage::Repairs;
use crate::repair::scrub::Scrubber;
use crate::shared::Shared;
use crate::space::preallocate::{SPARES_OPEN_MAX, SegmentAllocator};
use crate::space::reclaim::Reclaimer;
use crate::space::reserve::SpaceReserve;
use crate::space::sparse::find_hole;
use crate::types::{LogRecovered, LogStats};
use crate::write::checkpointer::Checkpointer;
use crate::write::create::{create_segment, write_zeros};
use crate::write::promise::{
    self, FoundPromise, LogStart, PROMISE_FILE, PromiseRecord, PromiseWriter,
};
use crate::write::writer::Writer;

pub(crate) use checkpoints::RestoreState;
use checkpoints::{Checkpoints, IndexBuilder, RestoredCheckpoint};
use segments::{FoundEntry, FoundSegment};
use skipping::Skipping;
use summaries::FoundSummaries;

/// How many of the last segments stay open after their flush. Others are opened again if they are
/// needed, since a large log has more segments than a process may have files open.
const FILES_KEPT_OPEN: usize = 16;

/// The parts of a log that was opened.
pub(crate) struct Opened {
    pub shared: Shared,
    pub writer: Writer,
    pub promises: PromiseWriter,
    pub allocator: SegmentAllocator,
    pub checkpointer: Checkpointer,
    pub scrubber: Scrubber,
    pub reclaimer: Reclaimer,
    pub reserve: SpaceReserve,
    pub missing: MissingSlots,
    pub unlocated: Vec<UnlocatedEntry>,
    pub repairs: Repairs,
    /// The chosen slots up to here are to be replayed.
    pub replay_through: Slot,
    /// Whether a corruption flag exists. It is removed if the replay finds no damage.
    pub is_flagged: bool,
    /// The statistics collected during startup.
    pub stats: LogStats,
}

/// The truncation that the end of the chain requires, if any.
struct Verdict {
    /// The ranges to overwrite with zeros, as (segment, offset, length).
    ranges: Vec<(u64, u64, u64)>,
    record: Option<TruncationRecord>,
}

impl Verdict {
    /// Whether acknowledged entries may be truncated.
    fn may_lose(&self) -> bool {
        self.record.as_ref().is_some_and(|record| record.kind == TruncationKind::Damaged)
    }
}

struct Recovery<'a> {
    storage: &'a mut dyn Storage,
    folder: &'a str,
    options: &'a LogOptions,
    start: LogStart,
    /// The file of each segment from the first on, or `None` if it is not open.
    files: Vec<Option<FileId>>,
    found: Vec<FoundSegment>,
    summaries: FoundSummaries,
    /// The remaining budget for caching position ranges that a summary file also lists.
    range_bytes_left: usize,
    chain: Chain,
    ballot_max: Ballot,
    /// The highest slot that a footer lists as applied.
    applied: Slot,
    footers_damaged: u32,
    torn_bytes: u64,
    /// Every entry up to this sequence was durable when the corruption flag was written.
    flag_durable: u64,
    /// The last sequence and slot at which a scan may skip a damaged value; see
    /// [`SegmentReader::repairable`].
    repairable: (u64, Slot),
    skipping: Skipping,
    repairs: Repairs,
}

/// Opens the log in a folder. With `restore`, startup resumes from a checkpoint.
pub(crate) fn open(
    storage: &mut dyn Storage,
    folder: &str,
    options: LogOptions,
    restore: Option<&mut RestoreState<'_>>,
) -> Result<(Opened, LogRecovered), LogError> {
    let may_skip = restore.is_some();
    open_skipping(storage, folder, options, restore, may_skip)
}

/// With `may_skip`, segments that the newest checkpoint covers are loaded from their outlines.
fn open_skipping(
    storage: &mut dyn Storage,
    folder: &str,
    mut options: LogOptions,
    mut restore: Option<&mut RestoreState<'_>>,
    may_skip: bool,
) -> Result<(Opened, LogRecovered), LogError> {
    options.validate()?;
    let names = storage.list(folder).map_err(LogError::io(format!("listing {folder}")))?;
    if !names.iter().any(|name| name == PROMISE_FILE) {
        return Err(LogError::Unformatted(folder.to_owned()));
    }
    let flag = corruption_flag::find(storage, folder, &names, &Owner::of(&options), &options.pool);
    if let Some(CorruptionFlag { what, .. }) = &flag {
        warn!(
            folder,
            damage = %what,
            "damage was found during the previous run; this start verifies everything"
        );
        options.verify_at_start = true;
    }

    // Read and verify. Nothing on disk changes until the verdict is known.
    let mut checkpoints = Checkpoints::read(storage, folder, &options, &names)?;
    let promise = promise::read(storage, folder, &options)?;
    let (start, flag_durable) =
        (promise.record.start, flag.as_ref().map_or(0, |flag| flag.durable));
    let mut skipping = Skipping::default();
    let (mut recovery, skipped, verdict) = loop {
        let mut recovery =
            Recovery::new(storage, folder, &options, &names, start, &checkpoints, flag_durable)?;
        recovery.skipping = skipping;
        recovery.list_segments(&names)?;
        let skipped =
            if may_skip { recovery.load_from_outlines(checkpoints.reach().1)? } else { Slot::NONE };
        recovery.open_segments()?;
        let end = recovery.scan()?;
        let verdict = recovery.classify_end(&end, &checkpoints);
        let Some(next) = recovery.next_skipping(&verdict) else {
            break (recovery, skipped, verdict?);
        };
        recovery.files.iter().flatten().for_each(|file| recovery.storage.close(*file));
        skipping = next;
    };

    let repaired = recovery.repair_files(promise, verdict, &names)?;
    let state = recovery.load_state(&mut checkpoints, restore.as_deref_mut(), skipped)?;
    if state.slot() >= skipped {
        return recovery.assemble(repaired, state, &checkpoints, &names, flag.is_some());
    }

    // The replay needs skipped segments after all, so their footers must be verified.
    recovery.files.iter().flatten().for_each(|file| recovery.storage.close(*file));
    recovery.storage.close(repaired.promise_file);
    let torn_bytes = recovery.torn_bytes;
    let (opened, mut recovered) = open_skipping(storage, folder, options, restore, false)?;
    recovered.torn_bytes += torn_bytes;
    recovered.promise_repaired |= repaired.promise_repaired;
    Ok((opened, recovered))
}

/// The files beside the segments, after any repairs.
struct RepairedFiles {
    promise_file: FileId,
    promise: PromiseRecord,
    promise_repaired: bool,
    truncation: Option<TruncationRecord>,
    reserve: SpaceReserve,
}

/// The checkpoint from which the replay starts.
struct LoadedState {
    restored: Option<RestoredCheckpoint>,
    /// The header of the restored checkpoint, or else of the newest one.
    last_checkpoint: Option<CheckpointHeader>,
}

impl LoadedState {
    fn slot(&self) -> Slot {
        self.restored.as_ref().map_or(Slot::NONE, |restored| restored.header.slot)
    }
}

// The phases of `open_skipping`.
impl<'a> Recovery<'a> {
    fn new(
        storage: &'a mut dyn Storage,
        folder: &'a str,
        options: &'a LogOptions,
        names: &[String],
        start: LogStart,
        checkpoints: &Checkpoints<'_>,
        flag_durable: u64,
    ) -> Result<Recovery<'a>, LogError> {
        let summaries = FoundSummaries::read(storage, folder, options, names, start.segment)?;
        Ok(Recovery {
            storage,
            folder,
            options,
            start,
            files: Vec::new(),
            found: Vec::new(),
            summaries,
            range_bytes_left: CacheLimit::default_for(&options.reads).range_bytes(),
            chain: Chain::start_of(&start),
            ballot_max: Ballot::NONE,
            applied: Slot::NONE,
            footers_damaged: 0,
            torn_bytes: 0,
            flag_durable,
            repairable: if options.has_peers { checkpoints.reach() } else { (0, Slot::NONE) },
            skipping: Skipping::default(),
            repairs: Repairs::default(),
        })
    }

    /// Applies the verdict to the files, and removes the leftovers of interrupted operations.
    fn repair_files(
        &mut self,
        found: FoundPromise,
        verdict: Verdict,
        names: &[String],
    ) -> Result<RepairedFiles, LogError> {
        // Count the loss in the promise file before truncating, so that peers that remember a
        // longer log can tell why this one is shorter.
        let loses = verdict.may_lose();
        let promise_file = found.file;
        let (promise, promise_repaired) =
            found.repair(self.storage, self.options, self.ballot_max, loses)?;
        let truncation = self.truncate(verdict, names)?;
        if self.files.is_empty() {
            self.create_first(promise.sequence)?;
        }
        self.remove_leftovers(names)?;
        self.summaries.remove_stale(self.storage, self.folder, &self.found)?;
        truncation::reserve(self.storage, self.folder, self.options)?;
        let reserve = SpaceReserve::find(self.storage, self.folder, names)?;
        Ok(RepairedFiles { promise_file, promise, promise_repaired, truncation, reserve })
    }

    /// Passes the newest usable checkpoint to `restore`.
    fn load_state(
        &mut self,
        checkpoints: &mut Checkpoints<'_>,
        restore: Option<&mut RestoreState<'_>>,
        skipped: Slot,
    ) -> Result<LoadedState, LogError> {
        checkpoints.keep_own(&self.found)?;
        let (newest, mut restored) = (checkpoints.newest().copied(), None);
        if let Some(restore) = restore {
            // Do not pass on a state older than the skipped segments. The log is reopened in that
            // case, and may then start without any checkpoint.
            let mut restore = |slot: Slot, state: &[u8]| {
                if slot < skipped { Ok(()) } else { restore(slot, state) }
            };
            restored = checkpoints.restore(self.storage, &self.found, &self.start, &mut restore)?;
            checkpoints.remove_wrong(self.storage)?;
        }
        let last_checkpoint = restored.as_ref().map(|restored| restored.header).or(newest);
        Ok(LoadedState { restored, last_checkpoint })
    }

    fn stats(&self, started_by_footer: u64, checkpoints_passed_over: u64) -> LogStats {
        let started_by_scan = self.found.len() as u64 - started_by_footer;
        LogStats {
            started_by_footer,
            started_by_scan,
            checkpoints_passed_over,
            ..LogStats::default()
        }
    }

    /// Builds the index and the parts of the running log.
    fn assemble(
        mut self,
        files: RepairedFiles,
        state: LoadedState,
        checkpoints: &Checkpoints<'_>,
        names: &[String],
        is_flagged: bool,
    ) -> Result<(Opened, LogRecovered), LogError> {
        let Recovery { folder, options, start, .. } = self;
        let RepairedFiles { promise_file, promise, promise_repaired, truncation, reserve } = files;
        let (checkpoint, LoadedState { restored, last_checkpoint }) = (state.slot(), state);
        let is_restored = restored.is_some();
        // The slots that a checkpoint covers are known to be chosen.
        let covered = checkpoints.covered(checkpoint);
        let chosen = self.chain.chosen.max(self.applied).max(covered);
        let missing =
            restored.as_ref().map(|restored| restored.missing.clone()).unwrap_or_default();
        let (unattested, unread) = (self.is_unattested(), self.unread());
        let passed_over = if is_restored { checkpoints.passed_over() } else { 0 };
        let stats = self.stats(unread.len() as u64, passed_over);
        let (mut index, mut unlocated) = self.build_index(restored)?;
        if is_restored && last_checkpoint.is_some_and(|header| header.permits_large_footers) {
            index.permit_large_footers();
        }
        unlocated.retain(|entry| missing.has(entry.slot));
        let accepted = self.read_accepted(&index, chosen)?;
        let active = index.active().number;
        let spares = self.open_spares(active)?;
        let last_segment = self.last_segment();
        let hole = find_hole(self.storage, folder, names, index.active(), last_segment)?;
        let allocator = SegmentAllocator::new(active, last_segment, spares, hole.is_some());
        let recovered = LogRecovered {
            promised: promise.ballot.max(self.ballot_max),
            chosen,
            accepted,
            entries: self.chain.sequence - 1,
            torn_bytes: self.torn_bytes,
            truncation,
            footers_damaged: self.footers_damaged,
            promise_repaired,
            checkpoint,
            corruption_flagged: is_flagged,
        };
        // Every segment was made durable before it was read.
        let slot_max = recovered.accepted.last().map_or(chosen, |(slot, ..)| chosen.max(*slot));
        let Chain { sequence, previous, .. } = self.chain;
        let mut opened = Opened {
            writer: Writer::new(sequence, previous, chosen, slot_max, options, unattested),
            promises: PromiseWriter::new(promise_file, promise),
            allocator,
            checkpointer: Checkpointer::new(last_checkpoint.as_ref(), is_restored),
            scrubber: Scrubber::new(unread),
            reclaimer: Reclaimer::new(segment_numbers(names), start),
            reserve,
            missing,
            unlocated,
            repairs: self.repairs,
            replay_through: chosen,
            is_flagged,
            stats,
            shared: Shared::new(folder, options.clone(), index, sequence - 1),
        };
        opened.shared.hole = hole;
        Ok((opened, recovered))
    }
}

impl Recovery<'_> {
    // ---- the segments' files ----------------------------------------------------------------

    fn name(&self, number: u64) -> String {
        join(self.folder, &segment_name(number))
    }

    /// The last segment that exists; the one before the first if there is none.
    fn last_segment(&self) -> u64 {
        self.start.segment + self.files.len() as u64 - 1
    }

    /// The segment's file, opened if necessary.
    fn file(&mut self, number: u64) -> Result<FileId, LogError> {
        let at = (number - self.start.segment) as usize;
        if let Some(file) = self.files[at] {
            return Ok(file);
        }
        let name = self.name(number);
        let opening = LogError::io(format!("opening {name}"));
        let file = self.storage.open(&name, FileOptions::ReadWrite).map_err(opening)?;
        self.files[at] = Some(file);
        Ok(file)
    }

    fn close(&mut self, number: u64) {
        if let Some(file) = self.files[(number - self.start.segment) as usize].take() {
            self.storage.close(file);
        }
    }

    fn reader(&mut self, number: u64) -> Result<SegmentReader, LogError> {
        let file = self.file(number)?;
        let length = self.options.segment_bytes;
        let mut reader = SegmentReader::new(file, self.name(number), length, &self.options.pool);
        reader.unread_is_damage = self.options.has_peers;
        (reader.repairable, reader.skips_below) = (self.repairable, self.skipping.below());
        Ok(reader)
    }

    /// The first segment that is not in the chain yet.
    fn next_segment(&self) -> u64 {
        self.start.segment + self.found.len() as u64
    }

    /// Checks that no segment is missing among the `names`.
    fn list_segments(&mut self, names: &[String]) -> Result<(), LogError> {
        let mut numbers = segment_numbers(names);
        numbers.retain(|number| *number >= self.start.segment);
        check_numbers(self.folder, self.start.segment, &numbers).map_err(LogError::Corrupt)?;
        if numbers.is_empty() && self.start != LogStart::FIRST {
            let why = "the segment is missing, but the log begins in it".to_owned();
            return Err(LogError::Corrupt(Damage::new(
                &self.name(self.start.segment),
                0,
                None,
                why,
            )));
        }
        self.files = vec![None; numbers.len()];
        Ok(())
    }

    /// Opens every remaining segment and flushes it before its content is trusted. After a mere
    /// crash of the process its last writes may be in the device's cache. To act on them (send an
    /// Accepted to a peer) and then lose them at a power loss would break a promise.
    fn open_segments(&mut self) -> Result<(), LogError> {
        let kept_from = self.last_segment().saturating_sub(FILES_KEPT_OPEN as u64);
        for number in self.next_segment()..=self.last_segment() {
            let name = self.name(number);
            let file = self.file(number)?;
            let syncing = LogError::io(format!("flushing {name}"));
            self.storage.sync(file).map_err(syncing)?;
            let measuring = LogError::io(format!("measuring {name}"));
            let length = self.storage.len(file).map_err(measuring)?;
            if !OldSectors::fits(length, self.options.segment_bytes) {
                let expected = self.options.segment_bytes;
                let why = format!("the segment has {length} bytes, not {expected}");
                return Err(LogError::Corrupt(Damage::new(&name, length, None, why)));
            }
            if number <= kept_from {
                self.close(number);
            }
        }
        let folder = self.folder;
        self.storage.sync_folder(folder).map_err(LogError::io(format!("flushing {folder}")))
    }

    // ---- the chain --------------------------------------------------------------------------

    /// Follows the chain through the segments. Returns the segment and the position at which it
    /// ends.
    fn scan(&mut self) -> Result<(u64, ChainEnd), LogError> {
        let mut end = None;
        let first = self.next_segment();
        for number in first..=self.last_segment() {
            let mut reader = self.reader(number)?;
            reader.read_ahead = BLOCK_SIZE;
            let length = reader.length;
            let start = match reader.at(self.storage, 0, BLOCK_SIZE) {
                Err(error) if self.options.has_peers => Err((error.to_string(), EndKind::Damaged)),
                block => {
                    let block = block?;
                    let location = self.options.location(number, generation_of(block));
                    Ok((location, check_start(block, &location, length, &self.chain)))
                }
            };
            // If the chain breaks here, either the previous segment lacks its last entries or this
            // header is damaged. Report whichever is worse: the remains of a footer look torn, and
            // must not hide a damaged header that precedes acknowledged entries.
            let known = end.as_ref().map_or(EndKind::Empty, |(_, end): &(_, ChainEnd)| end.kind);
            let start = match start {
                Ok((location, SegmentStart::Continues)) => Ok(location),
                Ok((_, SegmentStart::Empty)) => break,
                Ok((_, SegmentStart::Foreign(why))) => {
                    return Err(LogError::Foreign { file: reader.name, why });
                }
                // The previous segment lacks its last entries, so the chain ends there.
                Ok((_, SegmentStart::Gap(_)))
                    if self.found.last().is_some_and(|f| f.footer.is_none()) =>
                {
                    break;
                }
                Ok((_, SegmentStart::Gap(why))) => Err((why, EndKind::Damaged, false)),
                Ok((_, SegmentStart::Invalid(why, blank))) => {
                    let kind = classify_invalid_start(&mut reader, self.storage, blank)?;
                    Err((why, kind, true))
                }
                Err((why, kind)) => Err((why, kind, true)),
            };
            let location = match start {
                Ok(location) => location,
                Err((_, kind, _)) if kind <= known => break,
                Err((why, kind, is_unreadable)) => {
                    // Only an invalid header can be bypassed. A valid one that contradicts the
                    // chain belongs to a different history of this log.
                    let taken =
                        if is_unreadable { self.take_without_header(&mut reader)? } else { None };
                    if taken.is_none() && is_unreadable && self.chain.sequence <= self.repairable.0
                    {
                        // Scan without the header: entries record their own location, and a
                        // checkpoint proves that more of them follow.
                        warn!(file = reader.name, %why, "found a damaged segment header");
                        self.repairs.note_damaged(None);
                        reader.read_ahead = READ_AHEAD_BYTES;
                        let location = self.options.location(number, GENERATION_FIRST);
                        end = Some((number, self.scan_segment(&mut reader, &location)?));
                        continue;
                    }
                    let Some(segment_end) = taken else {
                        end = Some((number, ChainEnd { offset: 0, slot: None, why, kind }));
                        break;
                    };
                    warn!(
                        file = reader.name, %why,
                        "the scrub will rewrite a damaged segment header"
                    );
                    drop(reader);
                    self.close(number);
                    end = Some((number, segment_end));
                    continue;
                }
            };
            let segment_end = match self.load_from_footer(&mut reader, &location)? {
                Some(segment_end) => segment_end,
                None => {
                    reader.read_ahead = READ_AHEAD_BYTES;
                    self.scan_segment(&mut reader, &location)?
                }
            };
            if self.found.last().is_some_and(|found| found.footer.is_some()) {
                drop(reader);
                self.close(number);
            }
            end = Some((number, segment_end));
        }
        let (why, kind) = ("there is no entry".into(), EndKind::Empty);
        let nothing = ChainEnd { offset: 0, slot: None, why, kind };
        Ok(end.unwrap_or((first, nothing)))
    }

    /// The segments whose entries have not been read.
    fn unread(&self) -> VecDeque<u64> {
        let unread =
            |found: &&FoundSegment| found.footer.as_ref().is_some_and(|footer| footer.unread);
        self.found.iter().filter(unread).map(|found| found.number).collect()
    }

    fn scan_segment(
        &mut self,
        reader: &mut SegmentReader,
        location: &BlockLocation,
    ) -> Result<ChainEnd, LogError> {
        let footer = read_footer(reader, self.storage, location);
        let next = match &footer {
            // The next segment's header tells the scan to stop before the unreadable footer.
            FoundFooter::Unread(_) => self.header_of(location.segment + 1)?,
            _ => None,
        };
        let mut entries = Vec::new();
        let ballot_max = &mut self.ballot_max;
        let mut visit = |header: &EntryHeader, _: &[u8]| {
            *ballot_max = header.ballot.max(*ballot_max);
            entries.push(FoundEntry {
                slot: if header.kind == EntryKind::Sync { Slot::NONE } else { header.slot },
                ballot: header.ballot,
                value_size: header.value_size,
                layout_bytes_max: header.layout_bytes_max,
                chosen: header.chosen,
            });
        };
        let start = self.chain;
        let from = BLOCK_SIZE as u64;
        let until = next.map_or(u64::MAX, |header| header.first_sequence);
        let chain = &mut self.chain;
        let mut end = scan_entries(reader, self.storage, location, from, until, chain, &mut visit)?;
        for skipped in reader.damaged.drain(..) {
            let slot = skipped.slot;
            warn!(file = reader.name, slot = slot.map(|slot| slot.0), "found a damaged entry");
            self.repairs.note_damaged(slot);
            self.skipping.note(skipped);
        }
        let damage = match footer {
            FoundFooter::None => None,
            FoundFooter::Damaged(why) => Some(why),
            // An unreadable footer may list more entries than the scan found, unless the next
            // segment continues the chain.
            FoundFooter::Unread(error) => {
                if !next.is_some_and(|header| self.chain.continues_in(&header)) {
                    if !self.options.has_peers {
                        return Err(error);
                    }
                    (end.kind, end.why) = (EndKind::Damaged, error.to_string());
                }
                Some(error.to_string())
            }
            // The footer lists more entries than the scan found, so durable entries are missing.
            FoundFooter::Valid(trailer, _) if trailer.count as usize > entries.len() => {
                if !self.options.has_peers {
                    let why = format!("{}; the index footer proves that it was durable", end.why);
                    let damage = Damage::new(&reader.name, end.offset, end.slot, why);
                    return Err(LogError::Corrupt(damage));
                }
                if let Some(end) = self.take_despite_damage(reader, location, start)? {
                    return Ok(end);
                }
                end.kind = EndKind::Damaged;
                None
            }
            FoundFooter::Valid(trailer, rows) => {
                if self.is_footer_of(&trailer, &rows, &entries, &start, reader) {
                    // The chain ends where the footer begins: nothing is torn.
                    end.kind = EndKind::Empty;
                    self.add_by_footer(&trailer, &rows, false, start);
                    return Ok(end);
                }
                Some("the entries that it lists differ from those in the segment".to_owned())
            }
        };
        if let Some(why) = damage {
            let file = &reader.name;
            warn!(file, %why, "an index footer is unusable; it is rebuilt from the entries");
            self.footers_damaged += 1;
        }
        self.found.push(FoundSegment {
            number: location.segment,
            generation: location.generation,
            first_sequence: start.sequence,
            previous: start.previous,
            entries,
            footer: None,
            tail: end.offset,
            last: self.chain.previous,
        });
        Ok(end)
    }

    /// Whether a footer with these `rows` lists the `entries` of its segment, which were scanned
    /// from `start` on.
    fn is_footer_of(
        &self,
        trailer: &Trailer,
        rows: &[IndexEntry],
        entries: &[FoundEntry],
        start: &Chain,
        reader: &SegmentReader,
    ) -> bool {
        let chosen_max = entries.iter().map(|entry| entry.chosen).max().unwrap_or_default();
        let found = entries.iter().map(|entry| (entry.slot, entry.ballot, entry.value_size));
        trailer.count as usize == entries.len()
            && trailer.first_sequence == start.sequence
            && trailer.last == self.chain.previous
            && (trailer.chosen_max == Slot::NONE || trailer.chosen_max == chosen_max)
            && footer::tail_of(trailer, rows, reader.length).is_ok()
            && footer::lists(rows, found)
    }

    // ---- the end of the chain ---------------------------------------------------------------

    /// Classifies the end of the chain as a torn tail or damage, and decides what to truncate.
    /// Changes nothing on disk.
    fn classify_end(
        &mut self,
        end: &(u64, ChainEnd),
        checkpoints: &Checkpoints<'_>,
    ) -> Result<Verdict, LogError> {
        let (number, end) = end;
        let missing = self.chain.sequence;
        let covering = checkpoints.proof_of(missing, &self.found);
        let is_covered = covering.is_some();
        let mut proof = self.flag_proof_of(missing).or(covering);
        let mut ranges = Vec::new();
        let first = self.start.segment;
        let last = self.found.last().map_or(first - 1, |found| found.number);
        for behind in last.max(first)..=self.last_segment() {
            let mut reader = self.reader(behind)?;
            if is_blank(&mut reader, self.storage, behind - last)? {
                self.close(behind);
                continue;
            }
            let generation = match reader.at(self.storage, 0, BLOCK_SIZE) {
                Err(_) if self.options.has_peers => GENERATION_FIRST,
                block => generation_of(block?),
            };
            let location = self.options.location(behind, generation);
            let scanned = self.found.last().filter(|found| found.number == behind);
            if scanned.is_some_and(|found| found.footer.is_some()) {
                continue;
            }
            let from = scanned.map_or(0, |found| found.tail);
            let found = scan_past_end(&mut reader, self.storage, &location, from, missing)?;
            proof = proof.or(found.proof);
            ranges
                .extend(found.ranges.into_iter().map(|(offset, length)| (behind, offset, length)));
        }
        let why = match proof {
            Some(proof) => {
                format!("{}; {proof} proves that entry {missing} was durable", end.why)
            }
            None if end.kind == EndKind::Damaged => end.why.clone(),
            None => {
                let (name, offset) = (self.name(*number), end.offset);
                let what = format!("{name} at offset {offset}: {}", end.why);
                let record = TruncationRecord { kind: TruncationKind::Torn, what };
                let record = (!ranges.is_empty()).then_some(record);
                return Ok(Verdict { ranges, record });
            }
        };
        let damage = Damage::new(&self.name(*number), end.offset, end.slot, why);
        if is_covered || !self.options.has_peers || self.options.has_only_learners {
            return Err(LogError::Corrupt(damage));
        }
        let (kind, what) = (TruncationKind::Damaged, damage.to_string());
        Ok(Verdict { ranges, record: Some(TruncationRecord { kind, what }) })
    }

    /// The path of the corruption flag, if the durable watermark stored in it covers the entry
    /// `missing`.
    fn flag_proof_of(&self, missing: u64) -> Option<String> {
        (self.flag_durable >= missing).then(|| join(self.folder, CORRUPTION_FLAG_FILE))
    }

    /// Makes the truncation record durable, and then truncates the log. Returns the record now on
    /// disk, which may come from an earlier startup.
    fn truncate(
        &mut self,
        verdict: Verdict,
        names: &[String],
    ) -> Result<Option<TruncationRecord>, LogError> {
        let (owner, pool) = (Owner::of(self.options), &self.options.pool);
        let mut current = truncation::find(self.storage, self.folder, names, &owner, pool);
        if let Some(record) = verdict.record
            && current.as_ref().is_none_or(|current| current.kind < record.kind)
        {
            truncation::write(self.storage, self.folder, self.options, &record)?;
            current = Some(record);
        }
        for (segment, offset, length) in &verdict.ranges {
            let (file, name) = (self.file(*segment)?, self.name(*segment));
            write_zeros(self.storage, file, &name, (*offset, *length), self.options)?;
            self.torn_bytes += length;
        }
        let mut segments: Vec<u64> = verdict.ranges.iter().map(|(segment, ..)| *segment).collect();
        segments.dedup();
        for segment in segments {
            let (file, name) = (self.file(segment)?, self.name(segment));
            self.storage.sync(file).map_err(LogError::io(format!("flushing {name}")))?;
        }
        Ok(current)
    }

    // ---- the open log -----------------------------------------------------------------------

    /// Opens and returns the first few preallocated segments after the `active` one, and closes the
    /// rest.
    fn open_spares(&mut self, active: u64) -> Result<VecDeque<(u64, FileId)>, LogError> {
        let mut spares = VecDeque::new();
        for number in active + 1..=self.last_segment() {
            if number <= active + SPARES_OPEN_MAX {
                spares.push_back((number, self.file(number)?));
            } else {
                self.close(number);
            }
        }
        Ok(spares)
    }

    fn create_first(&mut self, promise_sequence: u64) -> Result<(), LogError> {
        if promise_sequence > 1 {
            let why = "the segment is missing, but this node has made promises".to_owned();
            return Err(LogError::Corrupt(Damage::new(&self.name(1), 0, None, why)));
        }
        let names = self.storage.list(self.folder).map_err(LogError::io("listing".into()))?;
        if names.iter().any(|found| *found == segment_temporary(1)) {
            let temporary = join(self.folder, &segment_temporary(1));
            let removing = LogError::io(format!("removing {temporary}"));
            self.storage.remove(&temporary).map_err(removing)?;
        }
        let file = create_segment(self.storage, self.folder, 1, self.options)?;
        let flushing = LogError::io(format!("flushing {}", self.folder));
        self.storage.sync_folder(self.folder).map_err(flushing)?;
        self.files.push(Some(file));
        Ok(())
    }

    /// Removes temporary files: a crash has interrupted their preparation.
    fn remove_leftovers(&mut self, names: &[String]) -> Result<(), LogError> {
        let existing = self.storage.list(self.folder).map_err(LogError::io("listing".into()))?;
        let is_leftover = |name: &&String| {
            is_segment_temporary(name)
                || *name == CHECKPOINT_TEMPORARY
                || *name == SUMMARY_TEMPORARY
                || *name == TRUNCATION_TEMPORARY
        };
        for name in names.iter().filter(is_leftover) {
            if existing.contains(name) {
                let name = join(self.folder, name);
                self.storage.remove(&name).map_err(LogError::io(format!("removing {name}")))?;
            }
        }
        Ok(())
    }

    /// Whether no later entry or footer attests that the last entry is durable, so that damage to
    /// it could look like a torn tail.
    fn is_unattested(&self) -> bool {
        let is_sync = |entry: &FoundEntry| entry.slot == Slot::NONE;
        self.found
            .last()
            .is_some_and(|last| last.footer.is_none() && !last.entries.last().is_some_and(is_sync))
    }

    /// Builds the index, and closes the files of segments that it does not need open.
    fn build_index(
        &mut self,
        restored: Option<RestoredCheckpoint>,
    ) -> Result<(Index, Vec<UnlocatedEntry>), LogError> {
        let generation = self.found.first().map_or(GENERATION_FIRST, |found| found.generation);
        let first = Segment::new(self.start.segment, generation, self.start.sequence);
        let mut index = Index::new(self.options.segment_bytes, first, self.start.previous);
        let mut builder = IndexBuilder::new(restored);
        for (at, found) in std::mem::take(&mut self.found).into_iter().enumerate() {
            if at > 0 {
                index.begin_next();
                index.active_mut().generation = found.generation;
            }
            match found.footer {
                Some(footer) => {
                    index.add_indexed(&footer.outline, footer.positions);
                    self.close(found.number);
                }
                None => {
                    builder.add(&mut index, found.number, &found.entries);
                    let active = index.active_mut();
                    active.file = Some(self.file(found.number)?);
                    assert_eq!(active.tail, found.tail, "the index agrees with the scan");
                    let chosen_max = found.entries.iter().map(|entry| entry.chosen).max();
                    active.chosen_max = chosen_max.unwrap_or_default();
                }
            }
            index.active_mut().last = found.last;
        }
        self.summaries.files.iter().for_each(|file| index.summaries.add(*file));
        let unlocated = builder.finish(&mut index);
        if index.active().count == 0 && index.active().file.is_none() && !self.files.is_empty() {
            index.active_mut().file = Some(self.file(self.start.segment)?);
        }
        assert_eq!(index.next_sequence(), self.chain.sequence, "the index agrees with the scan");
        Ok((index, unlocated))
    }

    /// Reads the accepted values above the chosen ones.
    fn read_accepted(
        &mut self,
        index: &Index,
        chosen: Slot,
    ) -> Result<Vec<(Slot, Ballot, Batch)>, LogError> {
        let mut accepted = Vec::new();
        for slot in index.dense_above(chosen) {
            let found = index.dense(slot).expect("listed by the index");
            let segment = index.segment(found.segment).expect("listed by the index");
            let name = self.name(found.segment);
            let file = segment.file.expect("a segment whose index is in memory is open");
            let size = entry_size(found.entry.value_size as usize);
            let mut buffer = self.options.pool.take(size);
            let offset = u64::from(found.entry.offset);
            let read = self
                .storage
                .read_at(file, offset, &mut buffer, size)
                .map_err(LogError::io(format!("reading {name}")))?;
            let location = self.options.location(found.segment, segment.generation);
            let batch = open_entry(buffer, read, &location, &found.entry)
                .map_err(|why| LogError::Corrupt(Damage::new(&name, offset, Some(slot), why)))?;
            accepted.push((slot, found.entry.ballot, batch));
        }
        Ok(accepted)
    }
}
