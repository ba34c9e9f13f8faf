//! The promise file: the highest ballot that the node has promised, and where the log begins, in
//! two copies of one block each.
//!
//! A promise is acknowledged only when *both* copies are durable, one after the other. So at any
//! crash at most one copy is torn, and the other holds the last acknowledged promise or a later
//! one. If each promise replaced only the older copy, latent corruption of the newer copy would
//! look like a torn write, and the older copy would bring back a lower promise: the node could then
//! accept below what it had promised, and two values could be chosen for one slot.
//!
//! The start of the log ([`LogStart`]) is in the same record. It moves forwards when space is
//! reclaimed (`reclaim.rs`), and a segment before it is removed only when both copies are durable.
//! So recovery finds every segment from the recorded one on, whichever copy it reads. The record
//! that moves the log's start also raises the promise to the ballots of the removed entries, which
//! may be the only other evidence of those ballots on disk.

use std::rc::Rc;

use loggos_base::limits::BLOCK_SIZE;
use loggos_base::{Ballot, BlockPool, Checksum, Epoch, NodeId, Slot};
use loggos_io::{Disk, DiskEvent, FileId, FileOptions, Storage, WritePart};

use crate::error::{Damage, LogError, LogFailure, PROMISE_LOST};
use crate::format::block_header::{Owner, PROMISE_BLOCK};
use crate::format::headers::{
    get_slot, get_u16, get_u32, get_u64, join, put_u16, put_u32, put_u64,
};
use crate::options::LogOptions;
use crate::shared::{Op, Shared, write_mode};
use crate::types::PromiseId;

/// The file's name within the group's folder.
pub(crate) const PROMISE_FILE: &str = "vote";
const COPIES: usize = 2;

/// Where the log begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogStart {
    /// The first segment. It contains at least one durable entry, unless it is segment 1.
    pub segment: u64,
    /// The sequence of its first entry.
    pub sequence: u64,
    /// The checksum of the header before that entry.
    pub previous: Checksum,
    /// The highest slot in the segments that were removed. Every slot above it is in the log.
    pub trimmed: Slot,
}

impl LogStart {
    /// Nothing was ever removed.
    pub(crate) const FIRST: LogStart =
        LogStart { segment: 1, sequence: 1, previous: Checksum(0), trimmed: Slot::NONE };

    fn encode(&self, out: &mut [u8]) {
        if *self != LogStart::FIRST {
            put_u32(out, 44, self.previous.0);
            put_u64(out, 48, self.segment);
            put_u64(out, 56, self.sequence);
            put_u64(out, 64, self.trimmed.0);
        }
    }

    fn decode(bytes: &[u8]) -> Result<LogStart, String> {
        if get_u64(bytes, 48) == 0 {
            return Ok(LogStart::FIRST);
        }
        let start = LogStart {
            segment: get_u64(bytes, 48),
            sequence: get_u64(bytes, 56),
            previous: Checksum(get_u32(bytes, 44)),
            trimmed: get_slot(bytes, 64)?,
        };
        if start.segment < 2 || start.sequence < 2 || start.segment > start.sequence {
            let LogStart { segment, sequence, .. } = start;
            return Err(format!("the log cannot begin in segment {segment:x} at entry {sequence}"));
        }
        Ok(start)
    }
}

/// The content of one copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PromiseRecord {
    pub owner: Owner,
    /// Rises by one with each promise and each new start of the log; 1 when formatted.
    pub sequence: u64,
    pub ballot: Ballot,
    pub epoch: Epoch,
    /// How many startups have truncated damage at the log's end.
    pub losses: u32,
    pub start: LogStart,
}

impl PromiseRecord {
    pub(crate) fn encode(&self, block: &mut [u8]) {
        PROMISE_BLOCK.encode(&self.owner, block, |out| {
            put_u16(out, 18, self.ballot.node.0);
            put_u32(out, 20, self.epoch.0);
            put_u64(out, 24, self.sequence);
            put_u64(out, 32, self.ballot.round);
            put_u32(out, 40, self.losses);
            self.start.encode(out);
        });
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<PromiseRecord, String> {
        let (owner, bytes) = PROMISE_BLOCK.decode(bytes)?;
        Ok(PromiseRecord {
            owner,
            sequence: get_u64(bytes, 24),
            ballot: Ballot { round: get_u64(bytes, 32), node: NodeId(get_u16(bytes, 18)) },
            epoch: Epoch(get_u32(bytes, 20)),
            losses: get_u32(bytes, 40),
            start: LogStart::decode(bytes)?,
        })
    }

    /// The record of a new log, which promises nothing.
    fn first(options: &LogOptions) -> PromiseRecord {
        PromiseRecord {
            owner: Owner::of(options),
            sequence: 1,
            ballot: Ballot::NONE,
            epoch: Epoch(0),
            losses: 0,
            start: LogStart::FIRST,
        }
    }
}

/// Creates the promise file of a new log. Its name is durable once the folder has been flushed.
pub(crate) fn create(
    storage: &mut dyn Storage,
    folder: &str,
    options: &LogOptions,
) -> Result<(), LogError> {
    let name = join(folder, PROMISE_FILE);
    let creating = LogError::io(format!("creating {name}"));
    let file = storage.open(&name, FileOptions::CreateNew).map_err(creating)?;
    let writing = format!("writing {name}");
    let record = PromiseRecord::first(options);
    let result = write_copies(storage, file, options, &record, [0, 1], &writing);
    storage.close(file);
    result
}

/// Writes and flushes the copies one after the other, in this order.
fn write_copies(
    storage: &mut dyn Storage,
    file: FileId,
    options: &LogOptions,
    record: &PromiseRecord,
    order: [usize; COPIES],
    doing: &str,
) -> Result<(), LogError> {
    let mut block = options.pool.take(BLOCK_SIZE);
    record.encode(&mut block);
    for copy in order {
        storage
            .write_at(file, (copy * BLOCK_SIZE) as u64, &block, BLOCK_SIZE)
            .and_then(|()| storage.sync(file))
            .map_err(LogError::io(doing.to_owned()))?;
    }
    Ok(())
}

/// Reads both copies, each of which may be damaged.
pub(crate) fn read_copies(
    storage: &mut dyn Storage,
    name: &str,
    file: FileId,
    pool: &BlockPool,
) -> Result<[Result<PromiseRecord, String>; COPIES], LogError> {
    let mut block = pool.take(BLOCK_SIZE);
    let mut copies = [Err(String::new()), Err(String::new())];
    for (index, copy) in copies.iter_mut().enumerate() {
        let offset = (index * BLOCK_SIZE) as u64;
        let read = storage
            .read_at(file, offset, &mut block, BLOCK_SIZE)
            .map_err(LogError::io(format!("reading {name}")))?;
        *copy = PromiseRecord::decode(&block[..read]);
    }
    Ok(copies)
}

/// The promise file as read at startup, before any repair.
pub(crate) struct FoundPromise {
    name: String,
    pub file: FileId,
    copies: [Result<PromiseRecord, String>; COPIES],
    /// The newest intact copy.
    pub record: PromiseRecord,
}

/// Reads the promise file and checks its owner.
///
/// # Errors
/// [`LogError::Corrupt`] when both copies are damaged.
pub(crate) fn read(
    storage: &mut dyn Storage,
    folder: &str,
    options: &LogOptions,
) -> Result<FoundPromise, LogError> {
    let name = join(folder, PROMISE_FILE);
    let opening = LogError::io(format!("opening {name}"));
    let file = storage.open(&name, FileOptions::ReadWrite).map_err(opening)?;
    storage.sync(file).map_err(LogError::io(format!("flushing {name}")))?;
    let copies = read_copies(storage, &name, file, &options.pool)?;
    let record = newest(&copies, &name)?;
    if let Err(why) = PROMISE_BLOCK.check_owner(&record.owner, &Owner::of(options)) {
        return Err(LogError::Foreign { file: name, why });
    }
    Ok(FoundPromise { name, file, copies, record })
}

impl FoundPromise {
    /// Writes both copies again when one was damaged or older (the result is `true` then), so that
    /// later damage of one copy loses nothing.
    ///
    /// They are also written again when the highest ballot of an entry, `ballot_min`, is above the
    /// promise: so the promise covers the entries that may be lost. `loses`: damaged entries are
    /// about to be truncated; the record counts that.
    pub(crate) fn repair(
        self,
        storage: &mut dyn Storage,
        options: &LogOptions,
        ballot_min: Ballot,
        loses: bool,
    ) -> Result<(PromiseRecord, bool), LogError> {
        let FoundPromise { name, file, copies, mut record } = self;
        let agree = copies[0].is_ok() && copies[0] == copies[1];
        // The newest intact copy is overwritten last, so that it survives a crash in between.
        let order = if copies[0].as_ref() == Ok(&record) { [1, 0] } else { [0, 1] };
        if record.ballot < ballot_min {
            (record.ballot, record.sequence) = (ballot_min, record.sequence + 1);
        }
        if loses {
            (record.losses, record.sequence) = (record.losses + 1, record.sequence + 1);
        }
        if copies.iter().any(|copy| copy.as_ref() != Ok(&record)) {
            let repairing = format!("repairing {name}");
            write_copies(storage, file, options, &record, order, &repairing)?;
        }
        Ok((record, !agree))
    }
}

fn newest(
    copies: &[Result<PromiseRecord, String>; COPIES],
    name: &str,
) -> Result<PromiseRecord, LogError> {
    let corrupt = |why| Err(LogError::Corrupt(Damage::new(name, 0, None, why)));
    match copies {
        [Ok(a), Ok(b)] => Ok(if a.sequence >= b.sequence { *a } else { *b }),
        [Ok(record), Err(_)] | [Err(_), Ok(record)] => Ok(*record),
        [Err(a), Err(b)] => corrupt(both_damaged(a, b)),
    }
}

/// The error message for two unusable copies, given the reason for each.
pub(crate) fn both_damaged(first: &str, second: &str) -> String {
    format!("both copies of the promise are damaged ({first}; {second}); {PROMISE_LOST}")
}

// ---- while the log runs -------------------------------------------------------------------------

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PromiseStage {
    Writing(usize),
    Flushing(usize),
}

/// Writes promises and changes of the log's start, one record at a time. Updates queued during a
/// write are merged into the next record.
pub(crate) struct PromiseWriter {
    file: FileId,
    /// The last record whose write has started, or that startup has read.
    record: PromiseRecord,
    /// The highest ballot queued or written.
    promised: Ballot,
    next_id: u64,
    queued: Option<(Ballot, u64)>,
    /// The queued start of the log, and the highest ballot of the entries to be removed.
    queued_start: Option<(LogStart, Ballot)>,
    /// A copy that was found damaged, and is not being written yet.
    damaged: Option<usize>,
    writing: Option<PromiseStage>,
    /// The copy that gets the present record first.
    first_copy: usize,
    /// The id of the last promise included in `record`.
    written_id: u64,
    durable_count: u64,
    /// Where the log begins according to both copies.
    start: LogStart,
}

impl PromiseWriter {
    pub(crate) fn new(file: FileId, record: PromiseRecord) -> PromiseWriter {
        PromiseWriter {
            file,
            record,
            promised: record.ballot,
            next_id: 1,
            queued: None,
            queued_start: None,
            damaged: None,
            writing: None,
            first_copy: 0,
            written_id: 0,
            durable_count: 0,
            start: record.start,
        }
    }

    /// Where the log begins according to both copies: the segments before may be removed.
    pub(crate) fn log_start(&self) -> LogStart {
        self.start
    }

    /// Queues a new start of the log. `ballot_min`: the highest ballot of an entry before it.
    ///
    /// # Panics
    /// When the log would begin earlier than it did.
    pub(crate) fn queue_start(&mut self, start: LogStart, ballot_min: Ballot) {
        assert!(start.segment > self.record.start.segment, "the start of the log moves forwards");
        self.queued_start = Some((start, ballot_min));
    }

    /// Whether a new start of the log is on its way to the disk.
    pub(crate) fn is_moving_start(&self) -> bool {
        self.queued_start.is_some() || self.record.start != self.start
    }

    /// The record that both copies should hold. `None` during a write or a pending repair.
    pub(crate) fn at_rest(&self) -> Option<PromiseRecord> {
        (self.writing.is_none() && self.damaged.is_none()).then_some(self.record)
    }

    /// Schedules a rewrite of both copies, beginning with this damaged one. If the good copy went
    /// first, a torn write could leave no intact copy.
    pub(crate) fn note_damaged(&mut self, copy: usize) {
        self.damaged = Some(copy);
    }

    /// How many promises have become durable since the log was opened.
    pub(crate) fn durable_count(&self) -> u64 {
        self.durable_count
    }

    /// Returns two durable counts since formatting: updates of this file (promises, new log starts
    /// and repairs), and truncations of damage. Truncations also raise the file's sequence, and are
    /// excluded from the first count.
    pub(crate) fn totals(&self) -> (u64, u32) {
        let PromiseRecord { sequence, losses, .. } = self.record;
        (sequence - u64::from(losses) - u64::from(self.writing.is_some()), losses)
    }

    /// Queues a promise for writing.
    ///
    /// # Panics
    /// When the ballot is below an earlier one.
    pub(crate) fn queue(&mut self, ballot: Ballot) -> PromiseId {
        assert!(ballot >= self.promised, "a promise never goes down");
        self.promised = ballot;
        let id = self.next_id;
        self.next_id += 1;
        self.queued = Some((ballot, id));
        PromiseId(id)
    }

    /// Starts to write what is queued, if nothing is being written.
    pub(crate) fn start<D: Disk>(&mut self, shared: &mut Shared, disk: &mut D) {
        let is_due = self.queued.is_some() || self.queued_start.is_some() || self.damaged.is_some();
        if self.writing.is_some() || !is_due {
            return;
        }
        self.record.sequence += 1;
        if let Some((ballot, id)) = self.queued.take() {
            self.written_id = id;
            self.record.ballot = self.record.ballot.max(ballot);
        }
        if let Some((start, ballot_min)) = self.queued_start.take() {
            self.record.start = start;
            self.record.ballot = self.record.ballot.max(ballot_min);
        }
        self.first_copy = self.damaged.take().unwrap_or(0);
        self.write_copy(self.first_copy, shared, disk);
    }

    fn write_copy<D: Disk>(&mut self, copy: usize, shared: &mut Shared, disk: &mut D) {
        let mut block = shared.buffer(BLOCK_SIZE);
        self.record.encode(&mut block);
        let parts = vec![WritePart::Buffer(Rc::new(block), BLOCK_SIZE)];
        self.writing = Some(PromiseStage::Writing(copy));
        let (sync, _) = write_mode(shared.options.log_sync);
        let offset = (copy * BLOCK_SIZE) as u64;
        disk.write(shared.start(Op::Promise), self.file, offset, parts, sync);
    }

    /// Handles the completion of a write or flush. Returns the last promise that is durable now, if
    /// there is a new one.
    ///
    /// # Errors
    /// The write or flush has failed or was short.
    pub(crate) fn on_completion<D: Disk>(
        &mut self,
        event: DiskEvent,
        shared: &mut Shared,
        disk: &mut D,
    ) -> Result<Option<PromiseId>, LogFailure> {
        let stage = self.writing.expect("a promise is being written");
        let done =
            event.result.map_err(|error| LogFailure::failed("writing the promise", &error))?;
        let copy = match stage {
            PromiseStage::Writing(copy) => {
                if done as usize != BLOCK_SIZE {
                    return Err(LogFailure::short("writing the promise", done, BLOCK_SIZE as u32));
                }
                let (_, needs_flush) = write_mode(shared.options.log_sync);
                if needs_flush {
                    self.writing = Some(PromiseStage::Flushing(copy));
                    disk.flush(shared.start(Op::Promise), self.file);
                    return Ok(None);
                }
                copy
            }
            PromiseStage::Flushing(copy) => copy,
        };
        if copy == self.first_copy {
            self.write_copy((copy + 1) % COPIES, shared, disk);
            return Ok(None);
        }
        self.writing = None;
        self.start = self.record.start;
        let is_new = self.written_id > self.durable_count;
        self.durable_count = self.written_id;
        Ok(is_new.then_some(PromiseId(self.written_id)))
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::{GroupId, IncarnationTag};

    use super::*;
    use crate::format::block_header::CHECKSUM_AT;

    #[test]
    fn promise_record_keeps_its_bytes() {
        let owner = Owner { incarnation: IncarnationTag(9), group: GroupId(1), node: NodeId(2) };
        let ballot = Ballot { round: 6, node: NodeId(3) };
        let start = LogStart::FIRST;
        let record =
            PromiseRecord { owner, sequence: 5, ballot, epoch: Epoch(4), losses: 0, start };
        let mut block = vec![0xff; BLOCK_SIZE];
        record.encode(&mut block);
        assert_eq!(PromiseRecord::decode(&block), Ok(record));
        assert_eq!(get_u32(&block, CHECKSUM_AT), 0xdfb8_dc21);
        let start =
            LogStart { segment: 7, sequence: 900, previous: Checksum(77), trimmed: Slot(800) };
        let record = PromiseRecord { start, ..record };
        record.encode(&mut block);
        assert_eq!(PromiseRecord::decode(&block), Ok(record));
        let impossible = LogStart { sequence: 1, ..start };
        PromiseRecord { start: impossible, ..record }.encode(&mut block);
        assert!(PromiseRecord::decode(&block).is_err());
    }
}
