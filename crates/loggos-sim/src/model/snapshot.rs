//! The model's own parser of a replica's state, in the format of checkpoints.
//!
//! Little-endian: u32 magic, u16 version, u16 size of the configuration, the configuration,
//! u64 slot, u64 records, u64 log time, u64 last
//! timestamp; the hash of what was applied (u64, u32 hashes of 16 bytes); u32 last log, u32 logs,
//! each u32 number, u32 largest record, u64 tail, u64 fence, u64 last timestamp, u32 bytes, u64 x 3
//! retention, u64 first, u8 slots with its records, each u64 slot, u64 position, 16 bytes more, u16
//! size of the name, name; u64 last session, u32 sessions, each u64 number, u32 time-out, u32
//! window, u128 nonce, u64 last use, u64 last sequence, u32 results, each u32 kind, u32, u64; u32
//! checksum. Version 9 adds the tier after the tokens, and a first local record to some logs.
//! Version 14 adds the mail before the tier, and the transactions before the checksum.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use loggos_base::{Configuration, FenceToken, LogId, Position, Sequence, SessionId, Slot};
use loggos_node::wire::ErrorCode;

use super::batch::{Bytes, read_compaction, read_retention};
use super::tier::Tier;
use super::{Decision, Log, Session, digest, digest_log, digest_session, refused};

/// The parts of a replica's state that the model tracks.
#[derive(Debug)]
pub(super) struct Found {
    /// The last slot applied to the state.
    pub applied: Slot,
    /// The state's digest, computed in the same way as the model's.
    pub digest: u64,
    // Fields with a leading underscore exist only for `Debug` output.
    _records: u64,
    _time_ms: u64,
    _tier: Option<Tier>,
    pub logs: Vec<FoundLog>,
    _sessions: Vec<(SessionId, Session)>,
}

/// One log in a parsed state.
#[derive(Debug)]
pub(super) struct FoundLog {
    /// Its number within the group.
    pub id: LogId,
    pub(super) log: Log,
    /// A sample of the slots that hold the log's records, each with one such record's position.
    pub slots: Vec<(Slot, Position)>,
    /// After relocations: each range of positions, with the lowest slot that it needs.
    pub runs: Vec<(Range<Position>, Slot)>,
}

/// Parses a state, which must have these bytes of `transactions` before its checksum.
pub(super) fn read(state: &[u8], transactions: &[u8]) -> Result<Found, String> {
    let content = &state[..state.len().saturating_sub(4)];
    let bytes = &mut Bytes(content.strip_suffix(transactions).ok_or_else(|| {
        let found = &content[content.len().saturating_sub(transactions.len())..];
        format!("it ends with {found:?}, not with the transactions {transactions:?}")
    })?);
    let version = match (bytes.take(4)?, bytes.number(2)?) {
        (b"LgM1", version @ (4 | 6..=12)) if transactions.is_empty() => version,
        (b"LgM1", 14) if !transactions.is_empty() => 14,
        _ => return Err("it does not start as a state does".to_owned()),
    };
    let size = bytes.number(2)?;
    bytes.take(size as usize)?;
    let applied = Slot(bytes.number(8)?);
    let (records, time_ms, timestamp_ms) = (bytes.number(8)?, bytes.number(8)?, bytes.number(8)?);
    bytes.take(8)?;
    let hashes = bytes.number(4)? as usize;
    bytes.take(hashes * 16)?;
    // The table of tokens, which is empty.
    bytes.take(if version >= 6 { 12 } else { 0 })?;
    // The postmark takes four numbers. The rest of the mail is empty.
    if version == 14 && bytes.varints(10)?[4..] != [0; 6] {
        return Err("it has mail".to_owned());
    }
    let of_tier = if version >= 11 { bytes.number(1)? } else { version };
    let tier = (of_tier >= 9).then(|| Tier::read(bytes, of_tier >= 10)).transpose()?;
    let (has_keys, mut parts) = match version {
        8.. => (bytes.number(1)? == 1, super::producers::read_digest(bytes)?),
        _ => (version >= 6, 0),
    };
    parts ^= tier.as_ref().map_or(0, Tier::digest);
    let last_log = bytes.number(4)?;
    let mut logs = Vec::new();
    for _ in 0..bytes.number(4)? {
        let found = read_log(bytes)?;
        parts ^= digest_log(found.id, &found.log);
        logs.push(found);
    }
    let last_session = bytes.number(8)?;
    let mut sessions = Vec::new();
    for _ in 0..bytes.number(4)? {
        let (id, session) = read_session(bytes)?;
        parts ^= digest_session(id, &session);
        sessions.push((id, session));
    }
    // Skip the key spaces, which `KeysModel::check_state` compares through queries.
    if !bytes.0.is_empty() && !has_keys {
        return Err(format!("{} bytes stand behind it", bytes.0.len()));
    }
    let digest = parts ^ digest(&[records, time_ms, timestamp_ms, last_log, last_session]);
    Ok(Found {
        applied,
        digest,
        _records: records,
        _time_ms: time_ms,
        _tier: tier,
        logs,
        _sessions: sessions,
    })
}

/// Checks that a state has this configuration.
pub(crate) fn check_configuration(
    state: &[u8],
    chosen: Option<&Configuration>,
) -> Result<(), String> {
    let bytes = &mut Bytes(state);
    bytes.take(6)?;
    let size = bytes.number(2)?;
    match Configuration::decode(bytes.take(size as usize)?) {
        found if found.as_ref() == chosen => Ok(()),
        found => Err(format!("it has {found:?}, not {chosen:?}")),
    }
}

fn read_log(bytes: &mut Bytes<'_>) -> Result<FoundLog, String> {
    let id = LogId(bytes.number(4)? as u32);
    let record_bytes_max = bytes.number(4)? as u32;
    let (tail, fence) = (Position(bytes.number(8)?), FenceToken(bytes.number(8)?));
    bytes.take(12)?;
    let retention = read_retention(bytes)?;
    let first = Position(bytes.number(8)?);
    let mut slots = Vec::new();
    let count = bytes.number(1)?;
    for _ in 0..count % 32 {
        slots.push((Slot(bytes.number(8)?), Position(bytes.number(8)?)));
        bytes.take(16)?;
    }
    let mut first_local = first;
    if count & 64 != 0 {
        first_local = Position(bytes.number(8)?);
        bytes.take(16)?;
    }
    // The end of each run, with its lowest slot. Some may be empty.
    let mut ends = Vec::new();
    if count >= 128 {
        // Relocated records: two positions divide the log, and a slot follows for each part.
        for end in [Position(bytes.number(8)?), Position(bytes.number(8)?), tail] {
            ends.push((end, Slot(bytes.number(8)?)));
        }
    }
    for _ in 0..if count & 32 != 0 { bytes.number(1)? } else { 0 } {
        ends.push((Position(bytes.number(8)?), Slot(bytes.number(8)?)));
    }
    ends.sort_by_key(|(end, _)| *end);
    let starts = [first_local].into_iter().chain(ends.iter().map(|(end, _)| *end));
    let runs = starts.zip(&ends).map(|(start, &(end, slot))| (start..end, slot)).collect();
    let (mut size, mut generation) = (bytes.number(2)? as usize, 0);
    if size >> 15 == 1 {
        read_compaction(bytes)?;
        // The last of these says whether the four numbers of a running sweep follow.
        let numbers = bytes.varints(8)?;
        bytes.varints(4 * numbers[7] + 4)?;
        (size, generation) = (size % (1 << 15), numbers[0]);
    }
    let name = String::from_utf8_lossy(bytes.take(size)?).into_owned();
    Ok(FoundLog {
        id,
        log: Log { name, record_bytes_max, retention, first, first_local, tail, fence, generation },
        slots,
        runs,
    })
}

fn read_session(bytes: &mut Bytes<'_>) -> Result<(SessionId, Session), String> {
    let id = SessionId(bytes.number(8)?);
    let (timeout_ms, window) = (bytes.number(4)? as u32, bytes.number(4)? as u32);
    let low = u128::from(bytes.number(8)?);
    let nonce = u128::from(bytes.number(8)?) << 64 | low;
    let (used_ms, last) = (bytes.number(8)?, Sequence(bytes.number(8)?));
    let count = bytes.number(4)?;
    let first = (last.0 + 1).checked_sub(count).ok_or("a session remembers too much")?;
    let (has_parts, window) = (window >> 30 == 1, window % (1 << 30));
    let (results, results_digest, parts) = (VecDeque::new(), 0, BTreeMap::new());
    let mut session =
        Session { timeout_ms, window, nonce, used_ms, last, results, results_digest, parts };
    for sequence in (first..).take(count as usize).map(Sequence) {
        session.remember(sequence, read_result(bytes)?);
    }
    for _ in 0..if has_parts { bytes.number(4)? } else { 0 } {
        let (sequence, parts) = (bytes.number(8)?, bytes.number(4)?);
        let results = (0..parts).map(|_| read_result(bytes)).collect::<Result<_, _>>()?;
        session.parts.insert(sequence, results);
    }
    Ok((id, session))
}

fn read_result(bytes: &mut Bytes<'_>) -> Result<Decision, String> {
    let (kind, small, large) = (bytes.number(4)?, bytes.number(4)?, bytes.number(8)?);
    Ok(match kind {
        0 => Decision::Appended { first: Position(large), records: small as u32 },
        1 => refused(ErrorCode::NoSuchLog, 0),
        2 => refused(ErrorCode::TailMoved, large),
        3 => refused(ErrorCode::Fenced, large),
        4 => refused(ErrorCode::TooLarge, small),
        12 => refused(ErrorCode::BadRequest, small),
        other => return Err(format!("a session remembers a result of kind {other}")),
    })
}
