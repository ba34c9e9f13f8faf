//! The state machine of format 2, reduced to one question: which appends took effect?
//!
//! A stored command may have had no effect. It may repeat an earlier command of its session, fail
//! its conditions, or name a deleted log. Every rule here must match the old version exactly, or
//! records would move to other positions.
//!
//! ```text
//! batch header, 32 bytes     command header, 32 bytes
//!   0 magic "LGB1"             0 kind           16 sequence
//!   4 format (1)               1 flags          24 records
//!   8 commands                 2 unanswered     28 size of the body
//!  16 size                     4 log            32 if_tail (flag 1), fence (flag 2), and the body,
//!  20 log time, in ms          8 session           padded to 8 bytes
//! ```

use std::collections::{BTreeMap, HashMap, HashSet};

use super::fields::{u16_at, u32_at, u64_at};

const HEADER_SIZE: usize = 32;
const RECORD_BYTES_MAX: u32 = 1024 * 1024;
const LOGS_MAX: usize = 64 * 1024;
const LOG_NUMBER_MAX: u32 = (1 << 26) - 1;
const SESSIONS_MAX: usize = 64 * 1024;
/// The limit on the total window size of all open sessions.
const WINDOWS_MAX: u64 = 4 * 1024 * 1024;

/// A log of the old cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OldLog {
    pub name: String,
    pub record_bytes_max: u32,
    pub tail: u64,
    pub fence: u64,
}

/// An append that took effect.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Appended<'a> {
    /// The number of the log within its group, which is never reused.
    pub log: u32,
    pub first: u64,
    pub records: Vec<&'a [u8]>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Append,
    OpenSession,
    CloseSession,
    CreateLog,
    DeleteLog,
}

#[derive(Clone, Copy, Debug)]
struct Command<'a> {
    kind: Kind,
    log: u32,
    session: u64,
    sequence: u64,
    /// How many of the preceding commands the client still awaited replies to.
    unanswered: u16,
    if_tail: Option<u64>,
    fence: u64,
    records: u32,
    body: &'a [u8],
}

impl<'a> Command<'a> {
    /// Takes one command off the front of `bytes`.
    fn parse(bytes: &mut &'a [u8]) -> Option<Command<'a>> {
        let header = bytes.split_off(..HEADER_SIZE)?;
        let kind = match header[0] {
            1 => Kind::Append,
            2 => Kind::OpenSession,
            3 => Kind::CloseSession,
            4 => Kind::CreateLog,
            5 => Kind::DeleteLog,
            _ => return None,
        };
        let flags = Some(header[1]).filter(|flags| flags & !3 == 0)?;
        let if_tail = if flags & 1 == 0 { None } else { Some(u64_at(bytes.split_off(..8)?, 0)) };
        let fence = if flags & 2 == 0 { 0 } else { u64_at(bytes.split_off(..8)?, 0) };
        let size = u32_at(header, 28) as usize;
        Some(Command {
            kind,
            log: u32_at(header, 4),
            session: u64_at(header, 8),
            sequence: u64_at(header, 16),
            unanswered: u16_at(header, 2),
            if_tail,
            fence,
            records: u32_at(header, 24),
            body: &bytes.split_off(..size.next_multiple_of(8))?[..size],
        })
    }

    /// The records of an append, each of which is stored after its length.
    fn split_records(&self) -> Option<Vec<&'a [u8]>> {
        let (mut rest, mut records) = (self.body, Vec::new());
        while !rest.is_empty() {
            let size = u32_at(rest.split_off(..4)?, 0) as usize;
            records.push(rest.split_off(..size)?);
        }
        (records.len() == self.records as usize).then_some(records)
    }
}

/// The logs and sessions of one group.
#[derive(Debug)]
pub(crate) struct Replay {
    logs: BTreeMap<u32, OldLog>,
    names: HashSet<String>,
    last_log: u32,
    sessions: Sessions,
    time_ms: u64,
}

impl Replay {
    /// Every group starts with a log 0 named `default`, though clients could use only group 0's.
    pub(crate) fn new() -> Replay {
        let name = "default".to_owned();
        let log =
            OldLog { name: name.clone(), record_bytes_max: RECORD_BYTES_MAX, tail: 0, fence: 0 };
        Replay {
            logs: BTreeMap::from([(0, log)]),
            names: HashSet::from([name]),
            last_log: 0,
            sessions: Sessions::default(),
            time_ms: 0,
        }
    }

    pub(crate) fn into_logs(self) -> BTreeMap<u32, OldLog> {
        self.logs
    }

    /// Applies the value of the next slot. Returns `None` if it is not a batch of known commands.
    pub(crate) fn apply<'a>(&mut self, mut value: &'a [u8]) -> Option<Vec<Appended<'a>>> {
        let (size, mut appended) = (value.len(), Vec::new());
        if value.is_empty() {
            return Some(appended);
        }
        let header = value.split_off(..HEADER_SIZE)?;
        if !header.starts_with(b"LGB1\x01\x00") || u32_at(header, 16) as usize != size {
            return None;
        }
        self.time_ms = self.time_ms.max(u64_at(header, 20));
        for _ in 0..u32_at(header, 8) {
            let command = Command::parse(&mut value)?;
            match command.kind {
                Kind::Append => appended.extend(self.append(&command, command.split_records()?)),
                Kind::OpenSession => self.sessions.open(command.body, self.time_ms),
                Kind::CloseSession => self.sessions.close(command.session),
                Kind::CreateLog => self.create(command.body),
                Kind::DeleteLog => self.delete(command.log),
            }
        }
        value.is_empty().then_some(appended)
    }

    fn append<'a>(
        &mut self,
        command: &Command<'_>,
        records: Vec<&'a [u8]>,
    ) -> Option<Appended<'a>> {
        // A command uses up its sequence even if the log then rejects it.
        if command.session != 0 && !self.sessions.accept_sequence(command, self.time_ms) {
            return None;
        }
        let log = self.logs.get_mut(&command.log)?;
        if command.fence < log.fence
            || command.if_tail.is_some_and(|tail| tail != log.tail)
            || records.iter().any(|record| record.len() > log.record_bytes_max as usize)
        {
            return None;
        }
        let first = log.tail;
        log.fence = command.fence;
        log.tail += records.len() as u64;
        Some(Appended { log: command.log, first, records })
    }

    fn create(&mut self, body: &[u8]) {
        let Some((limit, name)) = body.split_first_chunk() else { return };
        let record_bytes_max = u32::from_le_bytes(*limit);
        let is_valid = (1..=255).contains(&name.len())
            && name.iter().all(|byte| byte.is_ascii_alphanumeric() || b".-_/".contains(byte))
            && (1..=RECORD_BYTES_MAX).contains(&record_bytes_max);
        let has_room = self.logs.len() < LOGS_MAX && self.last_log < LOG_NUMBER_MAX;
        let name = String::from_utf8_lossy(name).into_owned();
        if is_valid && has_room && self.names.insert(name.clone()) {
            self.last_log += 1;
            self.logs.insert(self.last_log, OldLog { name, record_bytes_max, tail: 0, fence: 0 });
        }
    }

    fn delete(&mut self, log: u32) {
        if log != 0
            && let Some(deleted) = self.logs.remove(&log)
        {
            self.names.remove(&deleted.name);
        }
    }
}

#[derive(Debug)]
struct Session {
    timeout_ms: u64,
    window: u64,
    used_ms: u64,
    /// The sequence number of the last command that was accepted in order.
    last: u64,
    /// How many recent results, ending with command `last`, the old cluster still kept.
    remembered: u64,
}

impl Session {
    fn has_expired(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.used_ms) > self.timeout_ms
    }
}

#[derive(Debug, Default)]
struct Sessions {
    open: HashMap<u64, Session>,
    last: u64,
    windows: u64,
}

impl Sessions {
    fn open(&mut self, body: &[u8], now_ms: u64) {
        if body.len() != 8 {
            return;
        }
        let (timeout_ms, window) = (u64::from(u32_at(body, 0)), u64::from(u32_at(body, 4)));
        if !(1000..=24 * 3600 * 1000).contains(&timeout_ms) || !(1..=16 * 1024).contains(&window) {
            return;
        }
        if !self.has_room(window) {
            self.open.retain(|_, session| !session.has_expired(now_ms));
            self.windows = self.open.values().map(|session| session.window).sum();
        }
        if self.has_room(window) {
            self.last += 1;
            self.windows += window;
            let session = Session { timeout_ms, window, used_ms: now_ms, last: 0, remembered: 0 };
            self.open.insert(self.last, session);
        }
    }

    fn has_room(&self, window: u64) -> bool {
        self.open.len() < SESSIONS_MAX && self.windows + window <= WINDOWS_MAX
    }

    fn close(&mut self, session: u64) {
        self.windows -= self.open.remove(&session).map_or(0, |closed| closed.window);
    }

    /// Whether the command is the next one of a live session, and so is carried out.
    fn accept_sequence(&mut self, command: &Command<'_>, now_ms: u64) -> bool {
        let Some(session) = self.open.get_mut(&command.session) else { return false };
        if session.has_expired(now_ms) {
            self.close(command.session);
            return false;
        }
        session.used_ms = now_ms;
        let next = session.last + 1;
        let wanted_from = command.sequence.saturating_sub(u64::from(command.unanswered));
        session.remembered = session.remembered.min(next.saturating_sub(wanted_from));
        if command.sequence != next || session.remembered >= session.window {
            return false;
        }
        session.last = next;
        session.remembered += 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A command of `kind` in a session, whose client waits for all of its earlier commands.
    fn command(kind: u8, session: u64, sequence: u64, body: &[u8]) -> Vec<u8> {
        let mut bytes = vec![kind, 0];
        bytes.extend((sequence as u16).to_le_bytes());
        bytes.extend(0u32.to_le_bytes());
        bytes.extend(session.to_le_bytes());
        bytes.extend(sequence.to_le_bytes());
        bytes.extend(u32::from(kind == 1).to_le_bytes());
        bytes.extend((body.len() as u32).to_le_bytes());
        bytes.extend(body);
        bytes.resize(bytes.len().next_multiple_of(8), 0);
        bytes
    }

    fn open(timeout_ms: u32, window: u32) -> Vec<u8> {
        command(2, 0, 0, &[timeout_ms.to_le_bytes(), window.to_le_bytes()].concat())
    }

    fn append(session: u64, sequence: u64, record: u8) -> Vec<u8> {
        command(1, session, sequence, &[1, 0, 0, 0, record])
    }

    fn batch(time_ms: u64, commands: &[Vec<u8>]) -> Vec<u8> {
        let body = commands.concat();
        let mut bytes = b"LGB1\x01\0\0\0".to_vec();
        bytes.extend((commands.len() as u32).to_le_bytes());
        bytes.extend([0; 4]);
        bytes.extend(((HEADER_SIZE + body.len()) as u32).to_le_bytes());
        bytes.extend(time_ms.to_le_bytes());
        bytes.extend([0; 4]);
        bytes.extend(body);
        bytes
    }

    /// The records that a batch adds, each of which is one byte.
    fn added(replay: &mut Replay, time_ms: u64, commands: &[Vec<u8>]) -> Vec<u8> {
        let value = batch(time_ms, commands);
        replay.apply(&value).unwrap().iter().flat_map(|append| append.records.concat()).collect()
    }

    #[test]
    fn a_session_takes_each_sequence_once_in_order_and_within_its_window() {
        let replay = &mut Replay::new();
        let commands = [open(1000, 2), append(1, 1, b'a'), append(1, 1, b'x'), append(1, 3, b'x')];
        assert_eq!(added(replay, 0, &commands), b"a");
        assert_eq!(added(replay, 0, &[append(1, 2, b'b'), append(1, 3, b'x')]), b"b");
        let mut all_answered = append(1, 3, b'c');
        all_answered[2] = 0;
        assert_eq!(added(replay, 0, &[all_answered, append(2, 1, b'x')]), b"c");
    }

    #[test]
    fn an_expired_or_closed_session_appends_nothing() {
        let replay = &mut Replay::new();
        added(replay, 0, &[open(999, 9), open(1000, 9), open(9000, 9)]);
        assert_eq!(added(replay, 1000, &[append(1, 1, b'a')]), b"a");
        assert_eq!(added(replay, 2001, &[append(1, 2, b'x'), append(2, 1, b'b')]), b"b");
        assert_eq!(added(replay, 2001, &[command(3, 2, 0, &[]), append(2, 2, b'x')]), b"");
    }

    #[test]
    fn a_full_session_table_uses_no_number_until_sessions_expire() {
        let replay = &mut Replay::new();
        added(replay, 0, &vec![open(1000, 16 * 1024); 257]);
        assert_eq!(added(replay, 0, &[append(256, 1, b'a'), append(257, 1, b'x')]), b"a");
        assert_eq!(added(replay, 1001, &[open(1000, 1), append(257, 1, b'b')]), b"b");
    }

    #[test]
    fn unknown_and_truncated_commands_are_errors() {
        assert_eq!(Replay::new().apply(&batch(0, &[command(6, 0, 0, &[])])), None);
        let whole = append(0, 0, b'a');
        for end in 0..whole.len() {
            assert_eq!(Replay::new().apply(&batch(0, &[whole[..end].to_vec()])), None, "{end}");
        }
    }
}
