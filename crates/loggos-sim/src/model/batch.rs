//! The model's own parser of chosen values, in their format on disk.
//!
//! All numbers are little-endian. A batch has a 40-byte header (magic, u16 format, u16 flags, u32
//! commands, u32 records, u32 size, u64 log time, u32 logs, u64 timestamp), followed by its
//! commands. A command has a 32-byte header (u8 kind, u8 flags, u16 unanswered, u32 log, u64
//! session, u64 sequence, u32 records, u32 block size), the conditions that its flags announce (u64
//! tail, u64 fence), and its records, padded to 8 bytes. A record has a u32 length, an envelope if
//! bit 31 of the length is set, and a body.

use loggos_base::records::{HeaderList, RecordParts};
use loggos_base::{FenceToken, GroupId, LogId, Position, Sequence, SessionId, Slot};
use loggos_protocol::kv::SpaceRequest;
use loggos_protocol::mail::{MailChange, MailCommand};
use loggos_protocol::tier::{LocalRetention, TierSettings};
use loggos_protocol::transaction::{TransactionChange, Transactor};
use loggos_protocol::{FenceGuard, ProducerBatch};

/// The first byte of a part of a spanning run.
pub(super) const PART: u8 = 0x81;
const MAGIC: &[u8] = b"LGB1";
/// Takes the place of a retention in a command that changes the tier.
const TIER_MARKER: &[u8] = &[0xff; 24];
const CLEANING_MARKER: &[u8] = &[0xfe; 24];
const MAIL_MARKER: &[u8] = &[0xfd; 24];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Command<'a> {
    Append(Append<'a>),
    OpenSession {
        /// The session's idle timeout, in milliseconds.
        timeout_ms: u32,
        /// The maximum number of results that the session stores.
        window: u32,
        /// A client-chosen number that identifies retries of this command.
        nonce: u128,
    },
    CloseSession(SessionId),
    CreateLog {
        /// The log's record size limit.
        record_bytes_max: u32,
        /// The retention limits: age, bytes and records.
        retention: [u64; 3],
        name: &'a str,
    },
    DeleteLog(LogId),
    /// The founding of the cluster, or a later configuration: see `checks/epochs.rs`.
    Members,
    /// Opens a restore batch, whose records get the batch's old timestamp.
    Backdate,
    /// Changes nothing, and carries the reply to a restore.
    EndRestore,
    SetRetention {
        log: LogId,
        /// The retention limits: age, bytes and records.
        retention: [u64; 3],
    },
    Trim {
        log: LogId,
        /// The fencing token that the trim presents.
        fence: FenceToken,
        /// The first position that is to be kept.
        before: Position,
    },
    Relocate(Relocate<'a>),
    ChangeKeys(Box<SpaceRequest>),
    /// A tick of the key lease clock: the number of earlier ticks, and the elapsed milliseconds.
    Tick(u64, u64),
    Tier(TierCommand<'a>),
    Cleaning(LogId, CleaningCommand),
    /// A change to a transaction of which this group is the home.
    Transaction(GroupId, TransactionChange),
}

/// A command of compaction by key. The plain numbers are generations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CleaningCommand {
    Set(Option<Vec<u64>>),
    Begin(u64, Position),
    Cancel(u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TierCommand<'a> {
    Configure(TierSettings),
    SetLocalRetention(LogId, Option<LocalRetention>),
    PresetLocalRetention(LogId, Option<LocalRetention>),
    Commit { base_version: u64, root: &'a [u8], evictions: Vec<Eviction> },
    SetLineage { base_version: u64, version: u64, lineage: &'a [u8] },
}

/// The records of a log below `end` have moved to the tier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Eviction {
    pub log: LogId,
    pub end: Position,
    /// The claimed lower bound on the slot of the record at `end`.
    pub rest_from: Slot,
    /// The claimed lower bound on that record's arrival time.
    pub rest_ms: u64,
}

/// Copies of kept records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Relocate<'a> {
    pub log: LogId,
    pub first: Position,
    /// The claimed lower bound on the slot of the first record after the copies.
    pub rest_from: Slot,
    /// The copied records, each with its timestamp.
    pub records: Vec<(u64, RecordParts<'a>)>,
    pub generation: u64,
    pub is_swept: bool,
    pub takes_any_run: bool,
    pub begins_run: bool,
}

impl Command<'_> {
    /// How many records it carries.
    pub(crate) fn records(&self) -> usize {
        match self {
            Command::Append(append) => append.records.len(),
            Command::Relocate(copies) => copies.records.len(),
            _ => 0,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Append<'a> {
    pub log: LogId,
    /// The append's session, or `SessionId::NONE`.
    pub session: SessionId,
    pub sequence: Sequence,
    /// The number of preceding appends that are still unanswered.
    pub unanswered: u64,
    /// The tail that the append requires.
    pub if_tail: Option<Position>,
    /// The fencing token that the append presents.
    pub fence: FenceToken,
    pub guard: Option<FenceGuard>,
    pub producer: Option<ProducerBatch>,
    /// The user of the transaction to which the append belongs.
    pub transactor: Option<Transactor>,
    /// For the head of a spanning run, the number of following commands that are its parts.
    pub parts: usize,
    pub records: Vec<RecordParts<'a>>,
}

/// Bytes that are read from the front.
pub(super) struct Bytes<'a>(pub(super) &'a [u8]);

impl<'a> Bytes<'a> {
    pub(super) fn take(&mut self, size: usize) -> Result<&'a [u8], String> {
        let (taken, rest) = self.0.split_at_checked(size).ok_or("it ends too early")?;
        self.0 = rest;
        Ok(taken)
    }

    /// A number of `size` bytes.
    pub(super) fn number(&mut self, size: usize) -> Result<u64, String> {
        Ok(self.take(size)?.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    /// A number with seven bits in each byte, the lowest first.
    pub(super) fn varint(&mut self) -> Result<u64, String> {
        let size = self.0.iter().take_while(|byte| **byte >= 0x80).count() + 1;
        let bytes = self.take(size)?.iter().rev();
        Ok(bytes.fold(0, |number, byte| number << 7 | u64::from(byte & 0x7f)))
    }

    pub(super) fn varints(&mut self, count: u64) -> Result<Vec<u64>, String> {
        (0..count).map(|_| self.varint()).collect()
    }

    /// Bytes that follow their size, which is a varint.
    pub(super) fn sized(&mut self) -> Result<&'a [u8], String> {
        let size = self.varint()?;
        self.take(size as usize)
    }
}

/// Parses a value into its log time, time of day and commands. An empty value is a no-op.
pub(crate) fn read(value: &[u8]) -> Result<([u64; 2], Vec<Command<'_>>), String> {
    if value.is_empty() {
        return Ok(([0, 0], Vec::new()));
    }
    let mut bytes = Bytes(value);
    if bytes.take(4)? != MAGIC || bytes.number(2)? != 3 || bytes.number(2)? != 0 {
        return Err("it does not begin like a batch".to_owned());
    }
    let (command_count, record_count) = (bytes.number(4)?, bytes.number(4)?);
    let (size, time_ms, _logs) = (bytes.number(4)?, bytes.number(8)?, bytes.number(4)?);
    let timestamp_ms = bytes.number(8)?;
    let mut commands = Vec::with_capacity(command_count as usize);
    while !bytes.0.is_empty() {
        let command = read_command(&mut bytes)?;
        let (parts, session) = match &command {
            Command::Append(head) => (head.parts, head.session),
            _ => (0, SessionId::NONE),
        };
        commands.push(command);
        for _ in 0..parts {
            commands.push(Command::Append(Append { session, ..read_part(&mut bytes)? }));
        }
    }
    let found = commands.iter().map(|command| command.records() as u64).sum();
    if (commands.len() as u64, found, value.len() as u64) == (command_count, record_count, size) {
        Ok(([time_ms, timestamp_ms], commands))
    } else {
        Err("its header counts other commands or records".to_owned())
    }
}

/// The three limits of a retention.
pub(super) fn read_retention(bytes: &mut Bytes<'_>) -> Result<[u64; 3], String> {
    Ok([bytes.number(8)?, bytes.number(8)?, bytes.number(8)?])
}

/// The header of a spanning run, if any: u16 parts, u16 0x6002, u32 0.
pub(super) fn read_part_count(block: &mut Bytes<'_>) -> Result<usize, String> {
    let [_, _, 2, 0x60, ..] = block.0 else { return Ok(0) };
    Ok((block.number(8)? & 0xffff) as usize)
}

/// Reads a part of a spanning run: u8 kind, u8 records, u16 size, u32 log, and the records, padded
/// to a multiple of 8 bytes and to at least 24.
pub(super) fn read_part<'a>(bytes: &mut Bytes<'a>) -> Result<Append<'a>, String> {
    let [PART, count] = *bytes.take(2)? else { return Err("a run lacks a part".to_owned()) };
    let (size, log) = (bytes.number(2)? as usize, LogId(bytes.number(4)? as u32));
    let block = &mut Bytes(&bytes.take(size.next_multiple_of(8).max(24))?[..size]);
    let records = (0..count).map(|_| read_record(block)).collect::<Result<_, _>>()?;
    Ok(Append { log, records, ..Append::default() })
}

/// An append's first header, if any: u16 flag, u16 0x6001, u32 log, u64 token.
pub(super) fn read_guard(block: &mut Bytes<'_>) -> Result<Option<FenceGuard>, String> {
    let [flag, 0, 1, 0x60, ..] = *block.0 else { return Ok(None) };
    let log = LogId((block.number(8)? >> 32) as u32);
    let mut guard = FenceGuard::new(log, FenceToken(block.number(8)?));
    guard.checks_first_sequence = flag == 1;
    Ok(Some(guard))
}

/// The header before an append's records, if any: u16 epoch, u16 0x6000, u32 sequence, u64 id. In a
/// transaction the marker is 0x6003, and the highest sequence stands for none.
pub(super) fn read_producer(
    block: &mut Bytes<'_>,
) -> Result<(Option<ProducerBatch>, Option<Transactor>), String> {
    let [_, _, marker @ (0 | 3), 0x60, ..] = *block.0 else { return Ok((None, None)) };
    let (epoch, first_sequence) = (block.number(4)? as u16, block.number(4)? as u32);
    let (producer, is_transactional) = (block.number(8)?, marker == 3);
    let batch = Some(ProducerBatch { producer, epoch, first_sequence });
    let batch = batch.filter(|_| !is_transactional || first_sequence < u32::MAX);
    Ok((batch, is_transactional.then_some(Transactor { producer, epoch })))
}

pub(super) fn read_record<'a>(block: &mut Bytes<'a>) -> Result<RecordParts<'a>, String> {
    let length = block.number(4)?;
    let mut bytes = Bytes(block.take((length & 0x7fff_ffff) as usize)?);
    if length >> 31 == 0 {
        return Ok(RecordParts::plain(bytes.0));
    }
    let size = bytes.number(4)? as usize;
    let mut envelope = Bytes(bytes.take(size.checked_sub(4).ok_or("an envelope is too short")?)?);
    if envelope.number(1)? != 1 {
        return Err("an envelope has another version".to_owned());
    }
    let has_timestamp = envelope.number(1)? == 1;
    let client_timestamp_ms = if has_timestamp { Some(envelope.number(8)?) } else { None };
    let headers = HeaderList::new(envelope.0);
    Ok(RecordParts { headers, client_timestamp_ms, body: bytes.0 })
}

/// Reads a relocation: u64 first position, u64 slot, u32 size of the timestamp runs, the runs (u32
/// records and u64 ms each), and the records.
fn read_relocate<'a>(log: LogId, block: &mut Bytes<'a>) -> Result<Relocate<'a>, String> {
    let (first, rest_from) = (Position(block.number(8)?), Slot(block.number(8)?));
    let flags = Bytes(block.0).number(4)?;
    let [takes_any_run, begins_run] = [30, 29].map(|bit| flags >> bit & 1 == 1);
    let (size, generation, is_swept) = read_relocate_head(block)?;
    let (mut timestamps, mut records) = (Bytes(block.take(size)?), Vec::new());
    while !timestamps.0.is_empty() {
        let (count, timestamp_ms) = (timestamps.number(4)?, timestamps.number(8)?);
        for _ in 0..count {
            records.push((timestamp_ms, read_record(block)?));
        }
    }
    Ok(Relocate { log, first, rest_from, records, generation, is_swept, takes_any_run, begins_run })
}

/// Reads the size of the timestamps, in 29 bits. If bit 31 is set, varints follow: the generation,
/// a flag for a sweep, and with that flag an offset and a list of pairs.
pub(super) fn read_relocate_head(block: &mut Bytes<'_>) -> Result<(usize, u64, bool), String> {
    let size = block.number(4)? as usize;
    let (generation, is_swept) =
        if size >> 31 == 1 { (block.varint()?, block.varint()? == 1) } else { (0, false) };
    if is_swept {
        let pairs = block.varints(2)?[1];
        block.varints(2 * pairs)?;
    }
    Ok((size % (1 << 29), generation, is_swept))
}

/// A flag, and if it is set, two times, an optional time and a percentage.
pub(super) fn read_compaction(bytes: &mut Bytes<'_>) -> Result<Option<Vec<u64>>, String> {
    if bytes.varint()? == 0 {
        return Ok(None);
    }
    let mut settings = bytes.varints(3)?;
    settings.extend(bytes.varints(1 + settings[2])?);
    Ok(Some(settings))
}

fn read_cleaning_command(block: &mut Bytes<'_>) -> Result<CleaningCommand, String> {
    block.take(CLEANING_MARKER.len())?;
    Ok(match block.varint()? {
        0 => CleaningCommand::Set(read_compaction(block)?),
        1 => CleaningCommand::Begin(block.varint()?, Position(block.varints(4)?[0])),
        2 => CleaningCommand::Cancel(block.varint()?),
        other => return Err(format!("change {other} of a compaction")),
    })
}

/// The age and the size, each as a flag and then, if that is set, a varint.
pub(super) fn read_local_retention(bytes: &mut Bytes<'_>) -> Result<LocalRetention, String> {
    let mut limit = || (bytes.varint()? == 1).then(|| bytes.varint()).transpose();
    Ok(LocalRetention { age_s: limit()?, bytes: limit()? })
}

pub(super) fn read_settings(bytes: &mut Bytes<'_>) -> Result<TierSettings, String> {
    let mut settings = TierSettings::new(String::from_utf8_lossy(bytes.sized()?));
    settings.local = read_local_retention(bytes)?;
    (settings.flush_ms, settings.grace_ms) = (bytes.varint()?, bytes.varint()?);
    if settings.flush_ms == 0 {
        settings.erasure_ms = Some(settings.grace_ms);
        (settings.flush_ms, settings.grace_ms) = (bytes.varint()?, bytes.varint()?);
    }
    Ok(settings)
}

fn read_eviction(block: &mut Bytes<'_>) -> Result<Eviction, String> {
    let (log, end) = (LogId(block.varint()? as u32), Position(block.varint()?));
    let _bytes = block.varint()?;
    Ok(Eviction { log, end, rest_from: Slot(block.varint()?), rest_ms: block.varint()? })
}

fn read_tier_command<'a>(log: LogId, block: &mut Bytes<'a>) -> Result<TierCommand<'a>, String> {
    block.take(TIER_MARKER.len())?;
    Ok(match block.varint()? {
        0 => TierCommand::Configure(read_settings(block)?),
        1 => TierCommand::SetLocalRetention(log, None),
        2 => TierCommand::SetLocalRetention(log, Some(read_local_retention(block)?)),
        3 => {
            let (base_version, root, count) = (block.varint()?, block.sized()?, block.varint()?);
            let evictions = (0..count).map(|_| read_eviction(block)).collect::<Result<_, _>>()?;
            TierCommand::Commit { base_version, root, evictions }
        }
        4 => TierCommand::SetLineage {
            base_version: block.varint()?,
            version: block.varint()?,
            lineage: block.sized()?,
        },
        5 => TierCommand::PresetLocalRetention(log, None),
        6 => TierCommand::PresetLocalRetention(log, Some(read_local_retention(block)?)),
        other => return Err(format!("change {other} of the tier")),
    })
}

fn read_command<'a>(bytes: &mut Bytes<'a>) -> Result<Command<'a>, String> {
    let (kind, flags, unanswered) = (bytes.number(1)?, bytes.number(1)?, bytes.number(2)?);
    let log = LogId(bytes.number(4)? as u32);
    let (session, sequence) = (SessionId(bytes.number(8)?), Sequence(bytes.number(8)?));
    let (records, size) = (bytes.number(4)?, bytes.number(4)? as usize);
    let if_tail = if flags & 1 != 0 { Some(Position(bytes.number(8)?)) } else { None };
    let fence = FenceToken(if flags & 2 != 0 { bytes.number(8)? } else { 0 });
    let mut block = Bytes(bytes.take(size)?);
    bytes.take(size.next_multiple_of(8) - size)?;
    let command = match kind {
        1 => {
            let parts = read_part_count(&mut block)?;
            let guard = read_guard(&mut block)?;
            let (producer, transactor) = read_producer(&mut block)?;
            let records = (0..records).map(|_| read_record(&mut block));
            let records = records.collect::<Result<Vec<_>, String>>()?;
            let append = Append {
                log,
                session,
                sequence,
                unanswered,
                if_tail,
                fence,
                guard,
                producer,
                transactor,
                parts,
                records,
            };
            Command::Append(append)
        }
        2 => {
            let (timeout_ms, window) = (block.number(4)? as u32, block.number(4)? as u32);
            let low = u128::from(block.number(8)?);
            let nonce = u128::from(block.number(8)?) << 64 | low;
            Command::OpenSession { timeout_ms, window, nonce }
        }
        3 => Command::CloseSession(session),
        4 => {
            let record_bytes_max = block.number(4)? as u32;
            let retention = read_retention(&mut block)?;
            let name = std::str::from_utf8(block.take(block.0.len())?);
            let name = name.map_err(|error| error.to_string())?;
            Command::CreateLog { record_bytes_max, retention, name }
        }
        5 => Command::DeleteLog(log),
        6 | 10 => {
            block.0 = &[];
            Command::Members
        }
        8 if size > TIER_MARKER.len() && block.0.starts_with(TIER_MARKER) => {
            Command::Tier(read_tier_command(log, &mut block)?)
        }
        8 if size > MAIL_MARKER.len() && block.0.starts_with(MAIL_MARKER) => {
            match MailCommand::from_block(std::mem::take(&mut block.0)) {
                Some(MailCommand { postmark, change: MailChange::Transact(change) }) => {
                    Command::Transaction(postmark.group, change)
                }
                other => return Err(format!("{other:?} needs a courier")),
            }
        }
        8 if size > CLEANING_MARKER.len() => {
            Command::Cleaning(log, read_cleaning_command(&mut block)?)
        }
        8 => Command::SetRetention { log, retention: read_retention(&mut block)? },
        7 => Command::Trim { log, fence, before: Position(block.number(8)?) },
        9 => Command::Relocate(read_relocate(log, &mut block)?),
        11 if size == 0 => Command::Backdate,
        11 if block.number(8)? == 0 => Command::EndRestore,
        14 => {
            let request = SpaceRequest::from_block(std::mem::take(&mut block.0));
            Command::ChangeKeys(Box::new(request.ok_or("a change of keys is malformed")?))
        }
        15 => Command::Tick(block.number(8)?, block.number(8)?),
        other => return Err(format!("command kind {other}")),
    };
    if block.0.is_empty() {
        Ok(command)
    } else {
        Err(format!("{} bytes follow the last record of {command:?}", block.0.len()))
    }
}
