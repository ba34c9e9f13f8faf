//! Inspects the log of one group: promise, segments, chain, footers, slots.
//!
//! It scans and checks as recovery does (`scan.rs`). Where the chain ends in damage it resumes at
//! the next correctly placed header. A segment's file is open only while it is read: a group may
//! have more segments than a process may have open files.

use std::io;

use loggos_base::limits::BLOCK_SIZE;
use loggos_base::{Ballot, BlockPool, GroupId, IncarnationTag, NodeId, Slot};
use loggos_io::{FileId, FileOptions, Storage};

use super::InspectVisitor;
use super::footers::{self, FooterProblem, check_footer};
use super::report::{
    CheckpointReport, FooterReport, GroupReport, NotRead, PromiseCopyReport, SegmentReport,
    TruncationReport,
};
use super::slots::InspectedSlots;
use crate::error::{Damage, LogError};
use crate::format::block_header::{Owner, PROMISE_BLOCK};
use crate::format::checkpoint::{self, CheckpointFile, CheckpointHeader, Unusable};
use crate::format::headers::{
    BlockLocation, EntryHeader, EntryKind, SegmentHeader, check_location, check_numbers, join,
    segment_name, segment_numbers,
};
use crate::format::old_sectors::OldSectors;
use crate::identity::Identity;
use crate::recovery::scan::{
    Chain, ChainEnd, EndKind, FoundFooter, SegmentReader, SegmentStart, check_start,
    classify_invalid_start, generation_of, header_at, is_blank, read_footer, scan_entries,
    scan_past_end,
};
use crate::recovery::truncation::{self, TruncationKind, TruncationRecord};
use crate::repair::corruption_flag::{self, CORRUPTION_FLAG_FILE};
use crate::write::promise::{self, LogStart, PROMISE_FILE, PromiseRecord};

/// The expected owner of the log. Unknown fields are filled in from the first file that states
/// them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Expected {
    pub group: GroupId,
    pub incarnation: Option<IncarnationTag>,
    pub node: Option<NodeId>,
    pub segment_bytes: Option<u64>,
}

impl Expected {
    pub(super) fn of(identity: Option<&Identity>, group: GroupId) -> Expected {
        Expected {
            group,
            incarnation: identity.map(|identity| IncarnationTag::of(identity.incarnation)),
            node: identity.map(|identity| identity.node),
            segment_bytes: identity.map(|identity| identity.segment_bytes),
        }
    }
}

struct SegmentFile {
    number: u64,
    name: String,
    length: u64,
    /// Where the verified entries end.
    tail: u64,
    /// Whether the chain of entries reaches this segment.
    scanned: bool,
    /// The segment has a valid footer, so no entry follows its tail.
    closed: bool,
    /// The segment's header, if the chain of entries reaches it.
    header: Option<SegmentHeader>,
}

/// A place in the log: the index of the segment, and the offset in its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct At {
    index: usize,
    offset: u64,
}

/// Where and why the chain ends.
struct End {
    at: At,
    chain: ChainEnd,
}

/// Inspects the log of one group, file by file.
pub(super) struct GroupInspection<'a> {
    storage: &'a mut dyn Storage,
    pool: &'a BlockPool,
    expected: Expected,
    files: Vec<SegmentFile>,
    /// The file of the current segment.
    open: Option<FileId>,
    start: LogStart,
    chain: Chain,
    /// The highest slot that a footer lists as applied.
    applied: Slot,
    ballot_max: Ballot,
    slot_max: Slot,
    /// The checkpoints with valid headers, with their names.
    checkpoints: Vec<(String, CheckpointHeader)>,
    /// The highest slot that a checkpoint of this log covers.
    checkpoint_index: Slot,
    /// Every entry up to this sequence was durable when the corruption flag was written.
    flag_durable: u64,
    slots: InspectedSlots<'a>,
    report: GroupReport,
    damage: Vec<Damage>,
    not_read: Option<NotRead>,
    mended: Vec<Damage>,
}

/// What the inspection of a group has found.
pub(super) struct Inspected {
    pub group: GroupReport,
    pub damage: Vec<Damage>,
    pub not_read: Option<NotRead>,
    pub mended: Vec<Damage>,
}

impl<'a> GroupInspection<'a> {
    pub(super) fn new<'v: 'a>(
        storage: &'a mut dyn Storage,
        pool: &'a BlockPool,
        folder: &str,
        expected: Expected,
        visitor: &'a mut InspectVisitor<'v>,
    ) -> GroupInspection<'a> {
        let group = expected.group;
        // The visitor outlives the inspection; only its own lifetime is shortened here.
        let visitor: &'a mut InspectVisitor<'a> = shorten(visitor);
        let slots = InspectedSlots::new(visitor, group, folder);
        GroupInspection {
            storage,
            pool,
            expected,
            files: Vec::new(),
            open: None,
            start: LogStart::FIRST,
            chain: Chain::start_of(&LogStart::FIRST),
            applied: Slot::NONE,
            ballot_max: Ballot::NONE,
            slot_max: Slot::NONE,
            checkpoints: Vec::new(),
            checkpoint_index: Slot::NONE,
            flag_durable: 0,
            slots,
            report: GroupReport::new(group, folder),
            damage: Vec::new(),
            not_read: None,
            mended: Vec::new(),
        }
    }

    /// Inspects everything, or as much as the system can read.
    pub(super) fn run(&mut self) {
        match self.inspect_all() {
            Ok(()) => {}
            Err(LogError::Corrupt(damage)) => self.damage.push(damage),
            Err(LogError::Foreign { file, why }) => {
                self.damage.push(Damage::new(&file, 0, None, why));
            }
            // A missing file is damage. Any other error says nothing about the log.
            Err(LogError::Io { what, source }) if source.kind() != io::ErrorKind::NotFound => {
                self.not_read = Some(NotRead { what, why: source.to_string() });
            }
            Err(other) => {
                let why = other.to_string();
                self.damage.push(Damage::new(&self.report.folder, 0, None, why));
            }
        }
        self.close();
    }

    pub(super) fn finish(mut self) -> Inspected {
        let chosen = self.chain.chosen.max(self.applied).max(self.checkpoint_index);
        self.slots.settle(chosen);
        self.slots.finish();
        // Report missing slots only if no damage or unreadable file already explains them.
        if self.damage.is_empty() && self.not_read.is_none() {
            self.damage.extend(self.slots.missing.take());
        }
        let report = &mut self.report;
        report.chosen = chosen.0;
        report.accepted = self.slot_max.0;
        report.superseded = self.slots.superseded;
        report.promised = self.ballot_max.into();
        for segment in &report.segments {
            report.entries += segment.entries;
            report.sync_entries += segment.sync_entries;
            report.entry_bytes += segment.entry_bytes;
            report.value_bytes += segment.value_bytes;
        }
        let (damage, not_read, mended) = (self.damage, self.not_read, self.mended);
        Inspected { group: self.report, damage, not_read, mended }
    }

    fn inspect_all(&mut self) -> Result<(), LogError> {
        let folder = self.report.folder.clone();
        let names = self
            .storage
            .list(&folder)
            .map_err(|source| LogError::Io { what: format!("listing {folder}"), source })?;
        let promise = if names.iter().any(|name| name == PROMISE_FILE) {
            self.read_promise()?
        } else {
            let name = join(&folder, PROMISE_FILE);
            let why = "it is missing".to_owned();
            self.damage.push(Damage::new(&name, 0, None, why));
            None
        };
        if let Some(promise) = &promise {
            self.start = promise.start;
            self.chain = Chain::start_of(&self.start);
            self.slots.settled = self.start.trimmed;
            self.report.trimmed = self.start.trimmed.0;
        }
        self.read_records(&names);
        self.read_checkpoints(&names);
        self.measure_segments(&folder, &names)?;
        if self.files.is_empty() && promise.is_some_and(|promise| promise.sequence > 1) {
            let name = join(&folder, &segment_name(self.start.segment));
            let why = "the segment is missing, but this node has made promises".to_owned();
            self.damage.push(Damage::new(&name, 0, None, why));
        }
        let mut from = At { index: 0, offset: 0 };
        // Each iteration starts further on than the last, so the loop terminates.
        while from.index < self.files.len() {
            let end = self.scan_from(from)?;
            let Some(resumed) = self.classify_end(end)? else { break };
            assert!(resumed > from, "the scan only goes forwards");
            from = resumed;
        }
        self.check_checkpoints();
        Ok(())
    }

    // ---- checkpoints ------------------------------------------------------------------------

    /// The owner that the files must have; unknown without an identity and a promise file.
    fn owner(&self) -> Option<Owner> {
        let Expected { group, incarnation, node, .. } = self.expected;
        Some(Owner { incarnation: incarnation?, group, node: node? })
    }

    /// Reads the record of a truncation and the corruption flag.
    fn read_records(&mut self, names: &[String]) {
        let Some(owner) = self.owner() else { return };
        let truncation =
            truncation::find(self.storage, &self.report.folder, names, &owner, self.pool);
        self.report.truncation = truncation.map(|TruncationRecord { kind, what }| {
            TruncationReport { votes: kind == TruncationKind::Torn, what }
        });
        let corruption_flag =
            corruption_flag::find(self.storage, &self.report.folder, names, &owner, self.pool);
        self.flag_durable = corruption_flag.map_or(0, |corruption_flag| corruption_flag.durable);
    }

    /// Reads and verifies the header and body of each checkpoint.
    fn read_checkpoints(&mut self, names: &[String]) {
        let Some(owner) = self.owner() else { return };
        let folder = &self.report.folder;
        for file in checkpoint::read_headers(self.storage, folder, names, &owner, self.pool) {
            let CheckpointFile { name, header } = file;
            let mut report = CheckpointReport { file: name.clone(), ..CheckpointReport::default() };
            match header {
                Err(why) => {
                    // Startup skips a damaged checkpoint, but stops at one from a newer version.
                    if matches!(why, Unusable::Newer(_)) {
                        self.not_read =
                            Some(NotRead { what: format!("reading {name}"), why: why.to_string() });
                    }
                    report.why = Some(why.to_string());
                }
                Ok(header) => {
                    report.slot = Some(header.slot.0);
                    report.sequence = Some(header.sequence);
                    report.number = Some(header.number);
                    report.state_bytes = Some(header.state_bytes);
                    let body = checkpoint::read_body(self.storage, &name, &header, self.pool);
                    report.why = body.err().map(|why| why.to_string());
                    self.slots.snapshot = self.slots.snapshot.max(header.snapshot);
                    self.checkpoints.push((name, header));
                }
            }
            self.report.checkpoints.push(report);
        }
    }

    /// Whether the checkpoint was taken in this log, according to the segment that it names; `None`
    /// if the chain does not go through that segment.
    fn link(&self, header: &CheckpointHeader) -> Option<Result<(), String>> {
        let segment = self.files.iter().find(|segment| segment.number == header.segment)?;
        let found = segment.header?;
        Some(header.check_log(found.first_sequence, found.previous))
    }

    /// The file that proves that the entry `missing` was durable, as in recovery.
    fn proof_beside(&self, missing: u64) -> Option<String> {
        let is_ahead = |header: &CheckpointHeader| {
            header.sequence >= missing && self.link(header).is_none_or(|linked| linked.is_ok())
        };
        if self.flag_durable >= missing {
            return Some(join(&self.report.folder, CORRUPTION_FLAG_FILE));
        }
        let ahead = self.checkpoints.iter().find(|(_, header)| is_ahead(header));
        ahead.map(|(name, _)| name.clone())
    }

    /// Finds the checkpoints that belong to this log.
    fn check_checkpoints(&mut self) {
        for (name, header) in &self.checkpoints {
            match self.link(header) {
                None => {}
                Some(Ok(())) => self.checkpoint_index = self.checkpoint_index.max(header.slot),
                Some(Err(why)) => {
                    let mut reports = self.report.checkpoints.iter_mut();
                    let report = reports.find(|report| report.file == *name);
                    report.expect("reported when it was read").why.get_or_insert(why);
                }
            }
        }
        let is_usable = |report: &CheckpointReport| report.why.is_none();
        if self.start != LogStart::FIRST && !self.report.checkpoints.iter().any(is_usable) {
            let trimmed = self.start.trimmed;
            let why =
                format!("the slots up to {trimmed} exist only in checkpoints, and none is usable");
            self.damage.push(Damage::new(&self.report.folder, 0, None, why));
        }
    }

    // ---- the promise ------------------------------------------------------------------------

    fn read_promise(&mut self) -> Result<Option<PromiseRecord>, LogError> {
        let name = join(&self.report.folder, PROMISE_FILE);
        let opening = LogError::io(format!("opening {name}"));
        let file = self.storage.open(&name, FileOptions::Read).map_err(opening)?;
        let copies = promise::read_copies(self.storage, &name, file, self.pool);
        self.storage.close(file);
        let copies = copies?;
        self.report.promise = copies.iter().map(promise_copy).collect();
        let record = match &copies {
            [Err(a), Err(b)] => {
                let why = promise::both_damaged(a, b);
                self.damage.push(Damage::new(&name, 0, None, why));
                return Ok(None);
            }
            [Ok(a), Ok(b)] if a != b => {
                let why = "the two copies of the promise differ".to_owned();
                self.mended.push(Damage::new(&name, 0, None, why));
                if a.sequence >= b.sequence { *a } else { *b }
            }
            [Ok(record), Ok(_)] => *record,
            [Ok(record), Err(why)] => {
                self.mended.push(Damage::new(&name, BLOCK_SIZE as u64, None, why.clone()));
                *record
            }
            [Err(why), Ok(record)] => {
                self.mended.push(Damage::new(&name, 0, None, why.clone()));
                *record
            }
        };
        self.ballot_max = record.ballot;
        let incarnation = *self.expected.incarnation.get_or_insert(record.owner.incarnation);
        let node = *self.expected.node.get_or_insert(record.owner.node);
        let wanted = Owner { incarnation, group: self.expected.group, node };
        if let Err(why) = PROMISE_BLOCK.check_owner(&record.owner, &wanted) {
            self.damage.push(Damage::new(&name, 0, None, why));
        }
        Ok(Some(record))
    }

    // ---- the segments -----------------------------------------------------------------------

    /// Opens a segment's file, and closes the previous one.
    fn open(&mut self, name: &str) -> Result<FileId, LogError> {
        self.close();
        let opening = LogError::io(format!("opening {name}"));
        let file = self.storage.open(name, FileOptions::Read).map_err(opening)?;
        self.open = Some(file);
        Ok(file)
    }

    fn close(&mut self) {
        if let Some(file) = self.open.take() {
            self.storage.close(file);
        }
    }

    fn measure_segments(&mut self, folder: &str, names: &[String]) -> Result<(), LogError> {
        let numbers = segment_numbers(names);
        let first = numbers.partition_point(|number| *number < self.start.segment);
        let (removed, numbers) = numbers.split_at(first);
        for number in removed {
            let name = join(folder, &segment_name(*number));
            let why = "the log begins after this segment, which will be removed".to_owned();
            self.mended.push(Damage::new(&name, 0, None, why));
        }
        if let Err(gap) = check_numbers(folder, self.start.segment, numbers) {
            self.damage.push(gap);
        }
        for number in numbers.iter().copied() {
            let name = join(folder, &segment_name(number));
            let file = self.open(&name)?;
            let length = self.storage.len(file);
            let length = length.map_err(LogError::io(format!("measuring {name}")))?;
            let wanted = match self.expected.segment_bytes {
                Some(wanted) => wanted,
                None => {
                    let whole = length - length % BLOCK_SIZE as u64;
                    let mut reader = SegmentReader::new(file, name.clone(), whole, self.pool);
                    let last = whole.saturating_sub(BLOCK_SIZE as u64);
                    OldSectors::segment_bytes(length, reader.at(self.storage, last, BLOCK_SIZE)?)
                }
            };
            self.expected.segment_bytes = Some(wanted);
            let fits = OldSectors::fits(length, wanted);
            if !fits {
                let why = format!("the segment has {length} bytes, not {wanted}");
                self.damage.push(Damage::new(&name, length, None, why));
            }
            self.report.file_bytes += length;
            // If the length is wrong, still inspect all complete blocks.
            let length = if fits { wanted } else { length - length % BLOCK_SIZE as u64 };
            self.report.segments.push(SegmentReport {
                segment: number,
                file: name.clone(),
                ..SegmentReport::default()
            });
            let (tail, scanned, closed, header) = (BLOCK_SIZE as u64, false, false, None);
            let segment = SegmentFile { number, name, length, tail, scanned, closed, header };
            self.files.push(segment);
        }
        Ok(())
    }

    /// Opens a reader for the segment. Any previous reader becomes invalid.
    fn reader(&mut self, index: usize) -> Result<SegmentReader, LogError> {
        let (name, length) = (self.files[index].name.clone(), self.files[index].length);
        let file = self.open(&name)?;
        Ok(SegmentReader::new(file, name, length, self.pool))
    }

    fn location(&mut self, index: usize, block: &[u8]) -> BlockLocation {
        // Without identity and promise the first valid header determines the owner.
        let stated = || SegmentHeader::decode(block).map(|header| header.location.incarnation);
        let incarnation = match self.expected.incarnation {
            Some(incarnation) => incarnation,
            None => stated().unwrap_or_default(),
        };
        let (group, segment) = (self.expected.group, self.files[index].number);
        BlockLocation { incarnation, group, segment, generation: generation_of(block) }
    }

    fn first_block(&mut self, reader: &mut SegmentReader) -> Result<Vec<u8>, LogError> {
        Ok(reader.at(self.storage, 0, BLOCK_SIZE)?.to_vec())
    }

    /// Follows the chain from `from` through the segments, as far as it goes.
    fn scan_from(&mut self, from: At) -> Result<End, LogError> {
        let nothing = ChainEnd {
            offset: 0,
            slot: None,
            why: "there is no entry".into(),
            kind: EndKind::Empty,
        };
        let mut end = End { at: from, chain: nothing };
        for index in from.index..self.files.len() {
            let mut reader = self.reader(index)?;
            let block = self.first_block(&mut reader)?;
            let location = self.location(index, &block);
            let mut offset = BLOCK_SIZE as u64;
            let resumed = index == from.index && from.offset > 0;
            if resumed {
                offset = from.offset;
            } else {
                let start = match check_start(&block, &location, reader.length, &self.chain) {
                    SegmentStart::Continues => None,
                    SegmentStart::Empty => break,
                    SegmentStart::Foreign(why) => {
                        return Err(LogError::Foreign { file: reader.name, why });
                    }
                    SegmentStart::Gap(_) if index > from.index && !self.files[index - 1].closed => {
                        break;
                    }
                    SegmentStart::Gap(why) => Some((why, EndKind::Damaged)),
                    SegmentStart::Invalid(why, blank) => {
                        Some((why, classify_invalid_start(&mut reader, self.storage, blank)?))
                    }
                };
                if let Some((why, kind)) = start {
                    if kind > end.chain.kind {
                        let chain = ChainEnd { offset: 0, slot: None, why, kind };
                        end = End { at: At { index, offset: 0 }, chain };
                    }
                    break;
                }
                self.files[index].header = SegmentHeader::decode(&block).ok();
            }
            let chain = self.scan_segment(index, &mut reader, &location, offset, resumed)?;
            end = End { at: At { index, offset: chain.offset }, chain };
        }
        Ok(end)
    }

    fn scan_segment(
        &mut self,
        index: usize,
        reader: &mut SegmentReader,
        location: &BlockLocation,
        from: u64,
        resumed: bool,
    ) -> Result<ChainEnd, LogError> {
        let first_sequence = self.chain.sequence;
        let footer = read_footer(reader, self.storage, location);
        let mut next = None;
        if matches!(footer, FoundFooter::Unread(_)) {
            // Use the next segment's header to stop the scan before the unreadable footer. Then
            // reopen this segment, since only one file is open at a time.
            next = self.header_of(index + 1)?;
            *reader = self.reader(index)?;
        }
        let until = next.map_or(u64::MAX, |header| header.first_sequence);
        self.slots.add_footer(&footer);
        let report = &mut self.report.segments[index];
        report.generation = Some(location.generation);
        let (slots, ballot_max, slot_max) =
            (&mut self.slots, &mut self.ballot_max, &mut self.slot_max);
        let mut rows = Vec::new();
        let mut visit = |header: &EntryHeader, value: &[u8]| {
            let slot = (header.kind == EntryKind::Value).then_some(header.slot);
            report.add(slot, header.ballot, header.entry_size() as u64, value.len() as u64);
            *ballot_max = header.ballot.max(*ballot_max);
            *slot_max = slot.unwrap_or(Slot::NONE).max(*slot_max);
            rows.push(*header);
            slots.add(header, value);
        };
        let chain = &mut self.chain;
        let mut end = scan_entries(reader, self.storage, location, from, until, chain, &mut visit)?;
        let segment = &mut self.files[index];
        segment.scanned = true;
        segment.tail = end.offset;
        if let FoundFooter::Unread(error) = footer {
            if !next.is_some_and(|header| self.chain.continues_in(&header)) {
                return Err(error);
            }
            let offset = reader.length.saturating_sub(BLOCK_SIZE as u64);
            self.mended.push(Damage::new(&reader.name, offset, None, error.to_string()));
            self.report.segments[index].footer = FooterReport::Damaged;
            return Ok(end);
        }
        // Where entries are lost, there is nothing to compare a footer with.
        if !resumed {
            let state = self.compare_footer(index, footer, &rows, first_sequence);
            if state == FooterReport::Valid {
                end.kind = EndKind::Empty;
            }
            self.report.segments[index].footer = state;
        }
        Ok(end)
    }

    /// The header of a segment, if the segment exists and its header is valid.
    fn header_of(&mut self, index: usize) -> Result<Option<SegmentHeader>, LogError> {
        if index >= self.files.len() {
            return Ok(None);
        }
        let mut reader = self.reader(index)?;
        let block = self.first_block(&mut reader)?;
        let location = self.location(index, &block);
        Ok(header_at(&block, &location, reader.length))
    }

    /// Compares the footer of a segment that was scanned from its start with its entries.
    fn compare_footer(
        &mut self,
        index: usize,
        footer: FoundFooter,
        rows: &[EntryHeader],
        first_sequence: u64,
    ) -> FooterReport {
        let segment = &self.files[index];
        let (name, last) = (segment.name.clone(), segment.length.saturating_sub(BLOCK_SIZE as u64));
        let (trailer, entries) = match footer {
            FoundFooter::None => return FooterReport::None,
            FoundFooter::Damaged(why) => {
                self.mended.push(Damage::new(&name, last, None, why));
                return FooterReport::Damaged;
            }
            FoundFooter::Unread(_) => unreachable!("handled when the segment was scanned"),
            FoundFooter::Valid(trailer, entries) => (trailer, entries),
        };
        if trailer.count as usize > rows.len() {
            // The footer proves that entries are missing: `classify_end` reports that.
            return FooterReport::None;
        }
        match check_footer(&trailer, &entries, rows, first_sequence, &self.chain) {
            Ok(()) => {
                self.applied = self.applied.max(trailer.applied);
                self.files[index].closed = true;
                let report = &mut self.report.segments[index];
                (report.logs, report.refused) = footers::summary(&entries);
                FooterReport::Valid
            }
            Err(FooterProblem::Outdated(why)) => {
                self.mended.push(Damage::new(&name, last, None, why));
                FooterReport::Damaged
            }
            Err(FooterProblem::Wrong(why)) => {
                let offset = last + BLOCK_SIZE as u64 - trailer.size() as u64;
                self.damage.push(Damage::new(&name, offset, None, why));
                FooterReport::Damaged
            }
        }
    }

    // ---- the end of the chain ---------------------------------------------------------------

    /// Decides between torn tail and damage. Returns where the chain continues after damage.
    fn classify_end(&mut self, end: End) -> Result<Option<At>, LogError> {
        let missing = self.chain.sequence;
        let mut ranges = Vec::new();
        let last = self.files.iter().rposition(|segment| segment.scanned);
        // If no segment was scanned, the chain ends before the first one.
        let before = last.map_or(0, |last| last + 1);
        for index in last.unwrap_or(0)..self.files.len() {
            if self.files[index].closed {
                continue;
            }
            let mut reader = self.reader(index)?;
            if is_blank(&mut reader, self.storage, (index + 1 - before) as u64)? {
                continue;
            }
            let block = self.first_block(&mut reader)?;
            let location = self.location(index, &block);
            let from = if self.files[index].scanned { self.files[index].tail } else { 0 };
            let found = scan_past_end(&mut reader, self.storage, &location, from, missing)?;
            if let Some(proof) = found.proof {
                let ChainEnd { offset, slot, why, .. } = &end.chain;
                let why = format!("{why}; {proof} proves that entry {missing} was durable");
                let name = &self.files[end.at.index].name;
                self.damage.push(Damage::new(name, *offset, *slot, why));
                return self.resume(end.at);
            }
            ranges.extend(found.ranges.into_iter().map(|range| (index, range)));
        }
        if let Some(file) = self.proof_beside(missing) {
            let ChainEnd { offset, slot, why, .. } = &end.chain;
            let why = format!("{why}; {file} proves that entry {missing} was durable");
            let name = match self.files.get(end.at.index) {
                Some(segment) => segment.name.clone(),
                None => join(&self.report.folder, &segment_name(self.start.segment)),
            };
            self.damage.push(Damage::new(&name, *offset, *slot, why));
            return Ok(None);
        }
        if end.chain.kind == EndKind::Damaged {
            let ChainEnd { offset, slot, why, .. } = &end.chain;
            let name = &self.files[end.at.index].name;
            self.damage.push(Damage::new(name, *offset, *slot, why.clone()));
            return self.resume(end.at);
        }
        for (index, (offset, length)) in ranges {
            self.report.torn_bytes += length;
            let why = format!("{length} bytes of a torn tail, never acknowledged");
            self.mended.push(Damage::new(&self.files[index].name, offset, None, why));
        }
        Ok(None)
    }

    /// Finds the next valid header after `damaged`, and lets the chain continue there.
    fn resume(&mut self, damaged: At) -> Result<Option<At>, LogError> {
        let missing = self.chain.sequence;
        for index in damaged.index..self.files.len() {
            let mut reader = self.reader(index)?;
            let block = self.first_block(&mut reader)?;
            let location = self.location(index, &block);
            let mut offset = BLOCK_SIZE as u64;
            if index == damaged.index {
                offset = offset.max(damaged.offset + BLOCK_SIZE as u64);
            } else if let Ok(header) = SegmentHeader::decode(&block)
                && check_location(&header.location, &location).is_ok()
                && header.first_sequence >= missing
            {
                self.continue_at(header.first_sequence, header.previous);
                return Ok(Some(At { index, offset: 0 }));
            }
            while offset < reader.length {
                let block = reader.at(self.storage, offset, BLOCK_SIZE)?;
                if let Ok((header, _)) = EntryHeader::decode(block)
                    && header.check_at(&location, offset).is_ok()
                    && header.sequence >= missing
                {
                    self.continue_at(header.sequence, header.previous);
                    return Ok(Some(At { index, offset }));
                }
                offset += BLOCK_SIZE as u64;
            }
        }
        Ok(None)
    }

    fn continue_at(&mut self, sequence: u64, previous: loggos_base::Checksum) {
        self.report.entries_lost += sequence - self.chain.sequence;
        self.chain.sequence = sequence;
        self.chain.previous = previous;
    }
}

/// Shortens the trait object's lifetime. This needs an explicit coercion, because `&mut` is
/// invariant.
fn shorten<'a, 'v: 'a>(visitor: &'a mut InspectVisitor<'v>) -> &'a mut InspectVisitor<'a> {
    visitor
}

fn promise_copy(copy: &Result<PromiseRecord, String>) -> PromiseCopyReport {
    match copy {
        Ok(record) => PromiseCopyReport {
            sequence: Some(record.sequence),
            ballot: Some(record.ballot.into()),
            why: None,
        },
        Err(why) => PromiseCopyReport { sequence: None, ballot: None, why: Some(why.clone()) },
    }
}
