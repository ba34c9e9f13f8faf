//! The history: the clients' requests and results, for the built-in checkers and external ones.
//!
//! `loggos sim --history FILE` writes it, one JSON object for each operation ([`History::write`]).

use std::collections::BTreeSet;
use std::io::{self, Write};

use loggos_base::{FenceToken, LogId, Position, Sequence, SessionId};
use loggos_client::LogStatus;
use loggos_client::kv::{
    self, Change, KeyRange, KvError, Range, RangeResult, Rejection, Replied, Revision,
};
use loggos_node::wire::ReadLevel;
use serde_json::{Value, json};

use super::record::{Record, ValueId};
use super::time::Time;
use crate::model::Decision;

/// The timestamps that a read returned: the log, the first position, and runs of (record count,
/// time of day in milliseconds).
pub(crate) type ReadTimestamps = (LogId, Position, Vec<(u32, u64)>);

/// A key space request and its reply.
#[derive(Clone, Debug)]
pub enum KeyExchange {
    Change(Change, Result<Replied<kv::Outcome>, KvError>),
    /// A range, and whether it was read linearizably.
    Read(Range, bool, Replied<RangeResult>),
    /// A watch's keys, the revision that it had reached, and its next page.
    Events(KeyRange, Revision, Result<Replied<Vec<kv::Event>>, Rejection>),
}

/// One key space call, with its start and end times.
#[derive(Clone, Debug)]
pub struct KeyCall {
    pub invoked: Time,
    pub returned: Time,
    pub exchange: KeyExchange,
}

impl KeyCall {
    /// The slot at which the call is linearized, for successful changes and linearizable reads.
    pub fn slot(&self) -> Option<u64> {
        match &self.exchange {
            KeyExchange::Change(_, Ok(Replied { header, .. }))
            | KeyExchange::Read(_, true, Replied { header, .. }) => Some(header.slot),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// There is no reply, or the client has given up: it may have an effect, now or later.
    Unknown,
    Ok(Time),
    Failed(Time),
}

/// An operation and its result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// An append of `records` records of `size` bytes, `first` and its successors.
    Append {
        first: ValueId,
        records: u32,
        /// The requested size of each record, which is raised to at least
        /// [`super::record::NAME_SIZE`].
        size: usize,
        /// The condition that the tail is at this position.
        if_tail: Option<Position>,
        fence: Option<FenceToken>,
        /// The position of the first record, if it was acknowledged.
        position: Option<Position>,
        /// The tail, if the condition did not hold.
        moved_to: Option<Position>,
    },
    Read {
        from: Position,
        records_max: u32,
        level: ReadLevel,
        values: Vec<Record>,
        tail: Position,
    },
    Tail {
        level: ReadLevel,
        tail: Position,
    },
}

/// One operation of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// A logical client: its operations follow one another.
    pub process: u32,
    pub log: LogId,
    /// The invocation time, taken before the client sends the first byte.
    pub invoked: Time,
    pub outcome: Outcome,
    pub kind: Kind,
}

impl Operation {
    pub fn acknowledged(&self) -> Option<Time> {
        match self.outcome {
            Outcome::Ok(at) => Some(at),
            _ => None,
        }
    }
}

/// The identity of a client's request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Request {
    /// An append of a session.
    Append(SessionId, Sequence),
    /// An append without a session, by its first record.
    Plain(ValueId),
    /// A new session, by its nonce.
    OpenSession(u128),
    CloseSession(SessionId),
    CreateLog(String),
    DeleteLog(LogId),
    Trim(LogId, Position),
    SetRetention(LogId),
    /// A read of a log or of its tail.
    Read(LogId, ReadLevel),
    Follow(LogId),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedReply {
    pub request: Request,
    pub node: usize,
    /// When the connection was opened, which is a lower bound on the request's time.
    pub since: Time,
    pub at: Time,
    pub decided: Decision,
}

/// A log as a node describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedLog {
    /// Its number within the group.
    pub log: LogId,
    pub name: String,
    pub record_bytes_max: u32,
}

/// A request for the logs of a group, and the reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listing {
    pub level: ReadLevel,
    pub invoked: Time,
    pub returned: Time,
    /// The name that was looked up, or `None` for a listing in name order.
    pub name: Option<String>,
    /// The maximum number of logs requested.
    pub logs_max: usize,
    /// The logs of the reply, by name.
    pub logs: Vec<ListedLog>,
}

/// A record in a backup.
#[derive(Clone, Copy, Debug)]
pub struct CopiedRecord {
    /// Its log's number within the group.
    pub log: LogId,
    pub position: Position,
    pub timestamp_ms: u64,
    /// `None` if no client makes such a record.
    pub content: Option<Record>,
}

/// What a reader or a writer of transactions has seen.
#[derive(Clone, Debug)]
pub(crate) enum TransactionEvent {
    /// A read has returned these records, and skipped the other positions.
    Read {
        log: LogId,
        positions: std::ops::Range<Position>,
        records: std::collections::BTreeMap<Position, Record>,
    },
    /// A batch was acknowledged at `first`, and at `again` when its writer repeated it.
    Retried { log: LogId, first: Position, again: Position },
    /// The writer of these acknowledged records knows that they have committed, or never will.
    Ended { commits: bool, records: Vec<(LogId, Position, Record)> },
}

/// One group's part of a backup that has succeeded.
#[derive(Clone, Debug)]
pub struct BackupPoint {
    pub invoked: Time,
    pub logs: Vec<LogStatus>,
    /// The records copied since the previous backup points.
    pub records: Vec<CopiedRecord>,
}

/// The history of one group's clients.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// In the order of invocation.
    pub operations: Vec<Operation>,
    /// Acknowledged trims: when, and the first position that was kept.
    pub trims: Vec<(Time, LogId, Position)>,
    /// The calls of clients that use keys.
    pub key_calls: Vec<KeyCall>,
    /// The first positions from `Trimmed` errors that library clients received, not yet checked.
    pub told_trims: Vec<(LogId, Position)>,
    /// The replies to log listings and lookups.
    pub listings: Vec<Listing>,
    /// Successful backups, in order of completion.
    pub backups: Vec<BackupPoint>,
    /// What the clients of transactions have seen since the last check.
    pub(crate) transactions: Vec<TransactionEvent>,
    /// Timestamps that the checker has not looked at yet.
    pub timestamps: Vec<ReadTimestamps>,
    /// Replies that the checker has not checked yet.
    pub replies: Vec<ObservedReply>,
    /// Whether clients append in sessions. Then the appends of each client take effect in the order
    /// of their invocation.
    pub in_sessions: bool,
}

impl History {
    /// Adds an operation that begins now, and returns its index.
    pub(crate) fn invoke(&mut self, process: u32, now: Time, log: LogId, kind: Kind) -> usize {
        let outcome = Outcome::Unknown;
        self.operations.push(Operation { process, log, invoked: now, outcome, kind });
        self.operations.len() - 1
    }

    pub fn of_log(&self, log: LogId) -> impl Iterator<Item = &Operation> {
        self.operations.iter().filter(move |operation| operation.log == log)
    }

    pub fn logs(&self) -> BTreeSet<LogId> {
        self.operations.iter().map(|operation| operation.log).collect()
    }

    /// Writes one JSON object a line.
    ///
    /// # Errors
    /// Any error from the writer.
    pub fn write(&self, out: &mut impl Write) -> io::Result<()> {
        for operation in &self.operations {
            for line in operation.lines() {
                writeln!(out, "{line}")?;
            }
        }
        Ok(())
    }
}

impl Operation {
    fn lines(&self) -> Vec<Value> {
        let (returned, ok) = match self.outcome {
            Outcome::Ok(at) => (Some(at.0), Some(true)),
            Outcome::Failed(at) => (Some(at.0), Some(false)),
            Outcome::Unknown => (None, None),
        };
        let line = |op: &str, more: Value| {
            let mut line = json!({ "process": self.process, "op": op, "log": self.log.0,
                "invoke_ns": self.invoked.0, "return_ns": returned, "ok": ok });
            for (key, value) in more.as_object().into_iter().flatten() {
                line[key] = value.clone();
            }
            line
        };
        match &self.kind {
            Kind::Append { first, records, position, .. } => (0..*records)
                .map(|index| {
                    let value = ValueId { number: first.number + index, ..*first };
                    let offset = position.map(|position| position.0 + u64::from(index));
                    line("append", json!({ "value": value.to_string(), "offset": offset }))
                })
                .collect(),
            Kind::Read { from, values, tail, level, .. } => {
                let end = from.0 + values.len() as u64;
                let values: Vec<String> =
                    values.iter().map(|record| record.value.to_string()).collect();
                let more = json!({ "offset": from.0, "to": null, "values": values,
                    "eof": end >= tail.0, "level": level_name(*level) });
                vec![line("read", more)]
            }
            Kind::Tail { tail, level } => {
                let more = json!({ "offset": tail.0, "level": level_name(*level) });
                vec![line("tail", more)]
            }
        }
    }
}

fn level_name(level: ReadLevel) -> &'static str {
    match level {
        ReadLevel::Local => "local",
        ReadLevel::ReadIndex => "read-index",
        ReadLevel::Lease => "lease",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_lines_have_the_documented_format() {
        let mut history = History::default();
        let first = ValueId { client: 1, number: 7 };
        let (if_tail, fence, position, moved_to) = (None, None, None, None);
        let kind = Kind::Append { first, records: 1, size: 4, if_tail, fence, position, moved_to };
        history.invoke(1, Time(10), LogId(3), kind);
        let mut out = Vec::new();
        history.write(&mut out).unwrap();
        let line: Value = serde_json::from_slice(&out).unwrap();
        let expected = json!({ "process": 1, "op": "append", "log": 3, "value": "c1-7",
            "offset": null, "invoke_ns": 10, "return_ns": null, "ok": null });
        assert_eq!(line, expected);
    }
}
