//! Verifies in the background the data that startup did not read: every entry of a segment that was
//! loaded from its footer is checked against its header, its location, the chain, and the footer.
//! The scrub then repeats indefinitely: each full segment is verified again within
//! [`crate::LogOptions::scrub_interval`], one at a time.
//!
//! Damage to durable entries is therefore found as reliably as by a full scan at startup, only
//! later. A damaged entry is never served meanwhile, because every read verifies what it reads.
//!
//! If the node has peers, the scrub skips a damaged entry, using the size in the footer, and the
//! slot is repaired (`damage.rs`). So are all slots of a segment whose footer is damaged. A damaged
//! segment header is rewritten from memory. Without peers the process exits, as it would after a
//! full scan at startup; [`crate::Log`] first writes a corruption flag (`corruption_flag.rs`), so
//! that the next startup remembers the damage.
//!
//! The verified entries also feed the record index of a segment that lacks one (`indexer.rs`).
//!
//! The newest segments come first: readers and peers most likely ask for them.
//!
//! The scrub is throttled so that it does not disturb commits. It issues one small read at a time,
//! and pauses after each to stay within this log's share of the process-wide read rate.

use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use loggos_base::limits::{BLOCK_SIZE, KIB};
use loggos_base::sectors::entry_size;
use loggos_base::{Instant, Slot};
use loggos_io::{Disk, DiskEvent, FileId, FileOptions, Sync, WritePart};
use tracing::{info, warn};

use crate::error::{Damage, LogFailure};
use crate::format::footer;
use crate::format::headers::{BlockLocation, EntryHeader, EntryKind, SegmentHeader, segment_name};
use crate::index::entry::{EntryState, IndexEntry};
use crate::read::footer_parts::FooterParts;
use crate::read::reads::Reader;
use crate::recovery::scan::{Chain, SegmentStart, UNREADABLE_RETRIES, check_start};
use crate::shared::{Op, Shared};
use crate::space::resource_retry::ResourceRetry;
use crate::summary::index_builder::IndexBuilder;
use crate::summary::indexer::Indexer;

/// How much is read at once; at least one whole entry.
pub(crate) const CHUNK_BYTES: usize = 128 * KIB;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ScrubStage {
    Open,
    Footer,
    Entries,
    /// The segment's header was damaged.
    RewriteHeader,
}

/// While the log is idle, a segment is indexed this many times as fast as it is otherwise read.
const IDLE_INDEXING_SPEEDUP: u32 = 8;
/// The longest pause between two segments of a round.
const ROUND_PAUSE_MAX: Duration = Duration::from_hours(1);

/// The segment that is being verified.
struct SegmentScrub {
    number: u64,
    /// Whether this is the first verification of a segment that startup skipped.
    is_unread: bool,
    stage: ScrubStage,
    file: Option<FileId>,
    footer: FooterParts,
    /// The footer's rows. `None` until the footer is read, or if it is damaged.
    rows: Option<Vec<IndexEntry>>,
    /// The slots of the entries verified so far. Collected only if the footer is damaged.
    slots: Vec<Slot>,
    /// How often the read of the footer was repeated.
    footer_retries: u32,
    chain: Chain,
    /// The offset of the next entry, or 0 for the segment's header.
    offset: u64,
    /// The minimum size of the next read, so that it covers the whole next entry.
    needed: usize,
    /// Set after a failed read. Only `needed` bytes are then read at a time, to isolate the bad
    /// block.
    reads_single_entry: bool,
    /// Whether the previous header's checksum is known. False right after a damaged entry.
    is_linked: bool,
    /// The size of the read in flight.
    requested: usize,
    builder: Option<Box<IndexBuilder>>,
    /// The log's next sequence when this scrub began. If that is unchanged, the log is idle.
    began_at: u64,
}

impl SegmentScrub {
    fn new((number, is_unread): (u64, bool), shared: &Shared) -> SegmentScrub {
        let segment = shared.index.segment(number).expect("the index names it");
        let chain = Chain {
            sequence: segment.first_sequence,
            previous: shared.index.header_before(number),
            chosen: Slot::NONE,
        };
        SegmentScrub {
            number,
            is_unread,
            stage: ScrubStage::Open,
            file: None,
            footer: FooterParts::default(),
            rows: None,
            slots: Vec::new(),
            footer_retries: 0,
            chain,
            offset: 0,
            needed: BLOCK_SIZE,
            reads_single_entry: false,
            is_linked: true,
            requested: 0,
            builder: None,
            began_at: shared.index.next_sequence(),
        }
    }
}

/// Damage that is not fatal, because the node has peers to repair it from.
pub(crate) enum Finding {
    /// A damaged entry and its slot, if it has one; or a damaged segment header, which is
    /// rewritten.
    Entry { slot: Option<Slot>, damage: Damage },
    /// A damaged footer, and the slots of its segment's intact entries.
    Footer { segment: u64, slots: Vec<Slot> },
}

/// A scrub error that is fatal for the log.
pub(crate) enum ScrubError {
    /// An entry or a segment's header is damaged.
    Damaged(Damage),
    /// A read has failed, which is as fatal as at startup.
    Unreadable(LogFailure),
}

/// Verifies sealed segments in the background, one at a time.
#[derive(Default)]
pub(crate) struct Scrubber {
    /// The segments that startup skipped, in ascending order. They are verified from the back.
    queue: VecDeque<u64>,
    /// The segments whose footer a read could not load. They come before all others.
    suspects: BTreeSet<u64>,
    /// The segment of the present round that was verified last.
    round_last: u64,
    /// When the next segment of the round is due.
    round_at: Option<Instant>,
    current: Option<SegmentScrub>,
    /// The findings that the caller has not collected yet.
    findings: Vec<Finding>,
    in_flight: bool,
    pause_until: Option<Instant>,
    retry: ResourceRetry,
    verified: u64,
    pub indexer: Indexer,
}

/// The outcome of verifying the last read.
enum Progress {
    More,
    /// Every entry of the segment is as it was written.
    Verified,
    Damaged(Damage),
}

impl Scrubber {
    /// Creates a scrubber that begins with the `unread` segments, which startup skipped.
    pub(crate) fn new(unread: VecDeque<u64>) -> Scrubber {
        Scrubber { queue: unread, ..Scrubber::default() }
    }

    /// How many of the segments that startup has not read are not verified yet.
    pub(crate) fn unverified(&self) -> u64 {
        let is_unread = self.current.as_ref().is_some_and(|current| current.is_unread);
        self.queue.len() as u64 + u64::from(is_unread)
    }

    /// Forgets a segment that is about to be removed. Returns `false` while it is being verified.
    pub(crate) fn forget(&mut self, number: u64) -> bool {
        self.queue.retain(|queued| *queued != number);
        self.suspects.remove(&number);
        self.indexer.forget(number);
        self.current.as_ref().is_none_or(|current| current.number != number)
    }

    /// Verifies this full segment next.
    pub(crate) fn verify_soon(&mut self, number: u64) {
        self.suspects.insert(number);
    }

    /// Returns the damage found since the last call.
    pub(crate) fn take_findings(&mut self) -> Vec<Finding> {
        std::mem::take(&mut self.findings)
    }

    pub(crate) fn verified(&self) -> u64 {
        self.verified
    }

    pub(crate) fn retry(&self) -> &ResourceRetry {
        &self.retry
    }

    /// When the pause ends.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let is_at_work =
            self.current.is_some() || !self.queue.is_empty() || !self.suspects.is_empty();
        // The pause after the last read also delays the next round. If the deadline ignored it, the
        // node would spin until the pause ended.
        let start_at = self.round_at.into_iter().chain(self.indexer.deadline()).min();
        let start_at = start_at.map(|at| self.pause_until.map_or(at, |pause| pause.max(at)));
        let next = if is_at_work { self.pause_until } else { start_at };
        next.filter(|_| !self.in_flight)
    }

    /// The next segment of the round, if it is time: the first full one after the last.
    fn next_of_round(&mut self, now: Instant, shared: &Shared) -> Option<u64> {
        let interval = shared.options.scrub_interval?;
        let is_due = self.round_at.is_some_and(|at| at <= now);
        if self.round_at.is_some() && !is_due {
            return None;
        }
        let count = u32::try_from(shared.index.indexed_count()).unwrap_or(u32::MAX);
        self.round_at = Some(now + (interval / count.max(1)).min(ROUND_PAUSE_MAX));
        let full = || {
            let segments = shared.index.segments().iter();
            segments.filter(|segment| segment.is_found_by_footer())
        };
        let next =
            full().find(|segment| segment.number > self.round_last).or_else(|| full().next());
        let number = next.filter(|_| is_due)?.number;
        self.round_last = number;
        Some(number)
    }

    /// Starts the next read, if it is time.
    pub(crate) fn advance<D: Disk>(&mut self, now: Instant, shared: &mut Shared, disk: &mut D) {
        if self.in_flight || self.pause_until.is_some_and(|until| until > now) {
            return;
        }
        self.pause_until = None;
        if self.current.is_none() {
            let suspect = self.suspects.pop_first().map(|number| (number, false));
            let unread = suspect.or_else(|| self.queue.pop_back().map(|number| (number, true)));
            let next = unread.or_else(|| Some((self.next_of_round(now, shared)?, false)));
            let next = next.or_else(|| Some((self.indexer.next_segment(now, shared)?, false)));
            let Some(next) = next else { return };
            self.current = Some(SegmentScrub::new(next, shared));
        }
        let current = self.current.as_mut().expect("set above");
        self.in_flight = true;
        let token = shared.start(Op::Scrub);
        let segment = shared.index.segment(current.number).expect("the index names it");
        let file = current.file.unwrap_or(FileId(u32::MAX));
        let (offset, size) = match current.stage {
            ScrubStage::Open => {
                let path = shared.segment_path(current.number);
                return disk.open_async(token, &path, FileOptions::ReadWrite);
            }
            ScrubStage::Footer => current.footer.next_read(segment, shared.options.segment_bytes),
            ScrubStage::RewriteHeader => {
                let parts = vec![current.header(shared)];
                return disk.write(token, file, 0, parts, Sync::Durable);
            }
            ScrubStage::Entries => {
                let left = usize::try_from(segment.tail - current.offset).unwrap_or(CHUNK_BYTES);
                let chunk = if current.reads_single_entry { 0 } else { CHUNK_BYTES.min(left) };
                (current.offset, chunk.max(current.needed))
            }
        };
        current.requested = size;
        disk.read(token, file, offset, shared.buffer(size), size);
    }

    /// Handles the completion of a scrub operation. With `may_repair`, damaged entries are reported
    /// through [`Scrubber::take_findings`] instead of being fatal.
    ///
    /// # Errors
    /// The log must stop. The segment's file is closed first, since writing the corruption flag may
    /// need its descriptor.
    pub(crate) fn on_completion<D: Disk>(
        &mut self,
        now: Instant,
        event: DiskEvent,
        may_repair: bool,
        shared: &mut Shared,
        reader: &mut Reader,
        disk: &mut D,
    ) -> Result<(), ScrubError> {
        self.in_flight = false;
        let mut current = self.current.take().expect("a read belongs to a segment");
        let doing = format!("verifying {}", segment_name(current.number));
        let (done, unread) = match event.result {
            Ok(done) => (done, None),
            Err(error) if error.is_out_of_files() => {
                let later = self.retry.failed(now, &doing, &error);
                self.pause_until = Some(reader.release_file(now, later, shared, disk));
                self.current = Some(current);
                return Ok(());
            }
            Err(error)
                if may_repair
                    && matches!(current.stage, ScrubStage::Footer | ScrubStage::Entries) =>
            {
                (0, Some(error.to_string()))
            }
            Err(error) => {
                if let Some(file) = current.file {
                    disk.close(file);
                }
                return Err(ScrubError::Unreadable(LogFailure::failed(&doing, &error)));
            }
        };
        if current.stage == ScrubStage::Open {
            self.retry.succeeded(&doing);
            (current.file, current.stage) = (Some(FileId(done)), ScrubStage::Footer);
            self.current = Some(current);
            return Ok(());
        }
        if current.stage == ScrubStage::RewriteHeader {
            warn!(segment = current.number, "rewriting a damaged segment header");
            (current.stage, current.offset) = (ScrubStage::Entries, BLOCK_SIZE as u64);
            self.current = Some(current);
            return Ok(());
        }
        self.pause_until = Some(now + current.pause(shared));
        let length = (done as usize).min(current.requested);
        let bytes = event.buffer.as_ref().map_or(&[][..], |buffer| &buffer[..length]);
        let progress = match (current.stage, unread) {
            (ScrubStage::Entries, None) => {
                let damaged = may_repair.then_some(&mut self.findings);
                current.check_entries(bytes, damaged, shared)
            }
            (ScrubStage::Entries, Some(why)) => {
                current.pass_over_unread(why, &mut self.findings, shared)
            }
            // Retry an unreadable footer. Without it, a damaged entry cannot be skipped and would
            // stop the node.
            (_, Some(_)) if current.footer_retries < UNREADABLE_RETRIES => {
                current.footer_retries += 1;
                Progress::More
            }
            _ => {
                let segment = shared.index.segment(current.number).expect("the index names it");
                if let Some(footer) = current.footer.add(bytes, segment) {
                    current.check_footer(&footer, shared);
                    shared.index.footer_scrubbed(current.number, current.rows.as_deref());
                    let rows = current.rows.as_deref().unwrap_or_default();
                    let builder = self.indexer.begin(current.number, rows, shared);
                    current.builder = builder.map(Box::new);
                }
                Progress::More
            }
        };
        match progress {
            Progress::More => self.current = Some(current),
            Progress::Verified => {
                disk.close(current.file.expect("the first step opens it"));
                self.verified += 1;
                self.suspects.remove(&current.number);
                if let Some(builder) = current.builder.take() {
                    self.indexer.built = Some(builder.finish());
                }
                if may_repair && current.rows.is_none() {
                    let SegmentScrub { number: segment, slots, .. } = current;
                    self.findings.push(Finding::Footer { segment, slots });
                }
                if self.queue.is_empty() && current.is_unread {
                    let segments = self.verified;
                    info!(segments, "verified all segments that the start had not read");
                }
            }
            Progress::Damaged(damage) => {
                disk.close(current.file.expect("the first step opens it"));
                return Err(ScrubError::Damaged(damage));
            }
        }
        Ok(())
    }
}

impl SegmentScrub {
    /// How long the scrub pauses after the last read.
    fn pause(&self, shared: &Shared) -> Duration {
        let may_hurry = self.builder.is_some() && self.began_at == shared.index.next_sequence();
        let pause = shared.options.scrub_pause(self.requested);
        if may_hurry { pause / IDLE_INDEXING_SPEEDUP } else { pause }
    }

    fn check_footer(&mut self, bytes: &[u8], shared: &Shared) {
        let segment = shared.index.segment(self.number).expect("the index names it");
        self.stage = ScrubStage::Entries;
        match footer::decode(bytes, &shared.location(self.number)) {
            Ok((_, rows)) if rows.len() == segment.count as usize => self.rows = Some(rows),
            Ok(_) => {}
            // This is not fatal: a footer is derived data, and checking the entries shows whether
            // any is lost.
            Err(why) => warn!(segment = self.number, %why, "an index footer is damaged"),
        }
    }

    /// The footer's row for the next entry, if the footer is intact.
    fn next_row(&self, shared: &Shared) -> Option<&IndexEntry> {
        let segment = shared.index.segment(self.number).expect("the index names it");
        let at = (self.chain.sequence - segment.first_sequence) as usize;
        self.rows.as_ref().map(|rows| &rows[at])
    }

    /// Skips the next entry, which is damaged, and returns the finding for it.
    ///
    /// # Errors
    /// Returns `why` if the footer is damaged too, so that the entry's size is unknown.
    fn pass_over(&mut self, why: String, shared: &Shared) -> Result<Finding, String> {
        let Some(row) = self.next_row(shared) else { return Err(why) };
        let slot = (row.state == EntryState::Applied).then_some(row.slot);
        let size = entry_size(row.value_size as usize) as u64;
        let damage = Damage::new(&shared.segment_path(self.number), self.offset, slot, why);
        self.offset += size;
        self.chain.sequence += 1;
        (self.is_linked, self.reads_single_entry, self.needed) = (false, false, BLOCK_SIZE);
        Ok(Finding::Entry { slot, damage })
    }

    /// Schedules a rewrite of the segment's damaged header.
    fn rewrite_header(&mut self, why: String, shared: &Shared) -> Finding {
        (self.stage, self.reads_single_entry, self.needed) =
            (ScrubStage::RewriteHeader, false, BLOCK_SIZE);
        let damage = Damage::new(&shared.segment_path(self.number), 0, None, why);
        Finding::Entry { slot: None, damage }
    }

    /// Rebuilds the segment's header. Only its durable watermark may differ from the original.
    fn header(&self, shared: &Shared) -> WritePart {
        let segment = shared.index.segment(self.number).expect("the index names it");
        let header = SegmentHeader {
            location: shared.location(self.number),
            segment_bytes: shared.options.segment_bytes,
            first_sequence: segment.first_sequence,
            // The segment has an index footer, so everything before it is durable.
            durable_sequence: segment.first_sequence - 1,
            previous: shared.index.header_before(self.number),
        };
        let mut block = shared.buffer(BLOCK_SIZE);
        header.encode(&mut block);
        WritePart::Buffer(Rc::new(block), BLOCK_SIZE)
    }

    /// Handles a failed read. Retries with just the next entry, or skips that entry if the read was
    /// already that small.
    fn pass_over_unread(
        &mut self,
        why: String,
        damaged: &mut Vec<Finding>,
        shared: &Shared,
    ) -> Progress {
        let row = self.next_row(shared).filter(|_| self.offset > 0);
        // Without a footer, use the size from the entry's header, if that has been read.
        let unknown = if self.reads_single_entry { self.needed } else { BLOCK_SIZE };
        let next = row.map_or(unknown, |row| entry_size(row.value_size as usize));
        if self.requested > next {
            (self.reads_single_entry, self.needed) = (true, next);
            return Progress::More;
        }
        if self.offset == 0 {
            damaged.push(self.rewrite_header(why, shared));
            return Progress::More;
        }
        match self.pass_over(why, shared) {
            Ok(entry) => damaged.push(entry),
            Err(why) => {
                let name = shared.segment_path(self.number);
                return Progress::Damaged(Damage::new(&name, self.offset, None, why));
            }
        }
        self.end(shared).unwrap_or(Progress::More)
    }

    /// The result for the whole segment, or `None` while entries remain to be checked.
    fn end(&self, shared: &Shared) -> Option<Progress> {
        let segment = shared.index.segment(self.number).expect("the index names it");
        if self.chain.sequence < segment.first_sequence + u64::from(segment.count) {
            return None;
        }
        let is_last = !self.is_linked || self.chain.previous == segment.last;
        if is_last && self.offset == segment.tail {
            return Some(Progress::Verified);
        }
        let why = "the entries are not those that the index footer lists".to_owned();
        let name = shared.segment_path(self.number);
        Some(Progress::Damaged(Damage::new(&name, self.offset, None, why)))
    }

    /// Verifies the complete entries in `bytes`, which were read at `self.offset`. Damage is added
    /// to `repairable` if that is given, and is fatal otherwise.
    fn check_entries(
        &mut self,
        bytes: &[u8],
        mut repairable: Option<&mut Vec<Finding>>,
        shared: &Shared,
    ) -> Progress {
        let segment = shared.index.segment(self.number).expect("the index names it");
        let location = shared.location(self.number);
        let name = shared.segment_path(self.number);
        let damaged = |offset, slot, why| Progress::Damaged(Damage::new(&name, offset, slot, why));
        let mut rest = bytes;
        if self.offset == 0 {
            let Some((block, behind)) = rest.split_at_checked(BLOCK_SIZE) else {
                return damaged(0, None, "the segment is cut off".into());
            };
            let start = check_start(block, &location, shared.options.segment_bytes, &self.chain);
            let why = match start {
                SegmentStart::Continues => None,
                SegmentStart::Empty => Some("the header is all zeros".to_owned()),
                SegmentStart::Invalid(why, _) => Some(why),
                // A valid header that belongs elsewhere indicates more than bit rot, so do not
                // repair it.
                SegmentStart::Gap(why) | SegmentStart::Foreign(why) => {
                    return damaged(0, None, why);
                }
            };
            match (why, &mut repairable) {
                (None, _) => {}
                (Some(why), None) => return damaged(0, None, why),
                (Some(why), Some(repairable)) => {
                    repairable.push(self.rewrite_header(why, shared));
                    return Progress::More;
                }
            }
            (rest, self.offset) = (behind, BLOCK_SIZE as u64);
        }
        loop {
            if let Some(end) = self.end(shared) {
                return end;
            }
            if bytes.is_empty() {
                return damaged(self.offset, None, "the segment is cut off".into());
            }
            if rest.is_empty() {
                self.needed = BLOCK_SIZE;
                return Progress::More;
            }
            let row = self.next_row(shared);
            match check_entry(rest, &location, self.offset, (&self.chain, self.is_linked), row) {
                Ok(CheckedEntry::Whole { size, slot, chain }) => {
                    if let Some((builder, rows)) = self.builder.as_mut().zip(self.rows.as_ref()) {
                        let at = (self.chain.sequence - segment.first_sequence) as usize;
                        builder.add(&rows[at], rest);
                    }
                    self.slots.extend(slot.filter(|_| self.rows.is_none()));
                    rest = &rest[size..];
                    self.offset += size as u64;
                    (self.chain, self.is_linked, self.reads_single_entry) = (chain, true, false);
                }
                Ok(CheckedEntry::Needs(size)) => {
                    // If a large enough read began at this entry and still lacks its end, the file
                    // is truncated.
                    let is_cut = rest.len() == bytes.len() && size <= self.requested;
                    if is_cut || self.offset + size as u64 > segment.tail {
                        let why = "the entry extends beyond the end of its segment".to_owned();
                        return damaged(self.offset, None, why);
                    }
                    self.needed = size;
                    return Progress::More;
                }
                Err((slot, why)) => {
                    let Some(repairable) = &mut repairable else {
                        return damaged(self.offset, slot, why);
                    };
                    let begin = self.offset;
                    match self.pass_over(why, shared) {
                        Ok(entry) => repairable.push(entry),
                        Err(why) => return damaged(self.offset, slot, why),
                    }
                    rest = rest.get((self.offset - begin) as usize..).unwrap_or_default();
                }
            }
        }
    }
}

enum CheckedEntry {
    Whole {
        size: usize,
        /// `None` for a sync entry.
        slot: Option<Slot>,
        /// The chain position after this entry.
        chain: Chain,
    },
    /// The entry is only partly read, and has this size in total.
    Needs(usize),
}

/// Verifies the entry at the start of `bytes`. Its link to the previous header is checked only if
/// `is_linked`. An error contains the slot, if known, and the reason.
fn check_entry(
    bytes: &[u8],
    location: &BlockLocation,
    offset: u64,
    (chain, is_linked): (&Chain, bool),
    row: Option<&IndexEntry>,
) -> Result<CheckedEntry, (Option<Slot>, String)> {
    let listed = row.map(|row| row.slot).filter(|slot| *slot > Slot::NONE);
    let (header, checksum) = EntryHeader::decode(bytes).map_err(|why| (listed, why))?;
    let slot = (header.kind == EntryKind::Value).then_some(header.slot);
    header.check_at(location, offset).map_err(|why| (slot, why))?;
    let previous = if is_linked { chain.previous } else { header.previous };
    Chain { previous, ..*chain }.check_next(&header).map_err(|why| (slot, why))?;
    let row_slot = slot.unwrap_or(Slot::NONE);
    let found = (row_slot, header.ballot, header.value_size, offset);
    if row.is_some_and(|r| (r.slot, r.ballot, r.value_size, u64::from(r.offset)) != found) {
        return Err((slot, "the index footer lists another entry here".into()));
    }
    let size = entry_size(header.value_size as usize);
    if size > bytes.len() {
        return Ok(CheckedEntry::Needs(size));
    }
    header.check_value(bytes).map_err(|why| (slot, why))?;
    let chain = Chain { sequence: chain.sequence + 1, previous: checksum, chosen: chain.chosen };
    Ok(CheckedEntry::Whole { size, slot, chain })
}
