//! The requests with which a backup takes a *cut*: a snapshot of each group, such that a write is
//! in the cut only together with every write that had taken effect before it began.
//!
//! 1. [`CutRequest::Prepare`] finds each group's leader.
//! 2. [`CutRequest::Hold`] makes each leader hold back its other clients' input.
//! 3. Once all leaders have answered, [`CutRequest::Take`] takes the snapshots and ends the holds.
//!
//! Let T be the moment between steps 2 and 3. Every write in a snapshot began before T, because its
//! group has admitted none since its hold began. Every write that took effect before T is in its
//! group's snapshot, which was taken after T. None of this is replicated, so it needs no feature
//! level.
//!
//! These types are not part of the crate's stable API.
#![allow(missing_docs, reason = "the module is hidden")]

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::kv::{Encoded, QueryRequest, Reader, encode_enums, encode_structs};
use crate::status::LogStatus;

/// A leader ends a hold after this long. The rest of 100 ms is left for its snapshot.
pub const HOLD_MAX: Duration = Duration::from_millis(80);

/// The ballot under which a replica leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenure {
    pub round: u64,
    pub node: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Take {
    /// A random number that identifies the cut.
    pub cut: u64,
    pub tenure: Tenure,
    /// False if the cluster has a single group, which needs no hold.
    pub is_held: bool,
    /// The snapshot lists the commits after this slot.
    pub commits_after: u64,
}

/// All requests of a cut must use one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CutRequest {
    Prepare,
    /// Begins the hold for the cut with this number.
    Hold(u64),
    Take(Take),
    /// A page of this cut's snapshot.
    Page(u64, u64),
    /// Keeps the connection's snapshot for longer.
    Keep,
    /// Whether the leader should postpone compaction by key for a while.
    PostponeCleaning(bool),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CutReply {
    Prepared(Tenure),
    Done,
    /// The hold has ended too early, the leader has changed, or the snapshot is gone.
    Lapsed,
    Page(CutPage),
}

/// Consecutive records of one transaction in one log. An empty range dates the home's decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// The transaction's home, number and start time, which together identify it.
    pub home: u16,
    pub number: u64,
    pub began_ms: u64,
    /// When the log's group learnt of the commit. For undecided records, the time of the snapshot.
    pub ended_ms: u64,
    pub log: u32,
    pub first: u64,
    pub end: u64,
}

impl Written {
    /// Whether this only dates the home's decision, and has no records.
    pub fn is_decision(&self) -> bool {
        self.first == self.end
    }
}

/// A commit that its home has decided, and that a participant may not know yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Undelivered {
    pub participant: u16,
    pub number: u64,
}

/// Reveals the logs and key spaces that came and went between two cuts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletions {
    /// How many logs have ever been deleted.
    pub logs: u64,
    /// Changes whenever a key space is removed.
    pub key_spaces: u64,
}

impl Deletions {
    /// Adds those of another group.
    pub fn add(&mut self, other: Deletions) {
        self.logs += other.logs;
        self.key_spaces = self.key_spaces.wrapping_add(other.key_spaces);
    }
}

/// A group's snapshot, or a part of each of its lists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutPage {
    pub slot: u64,
    pub has_transactions: bool,
    pub deletions: Deletions,
    /// If `committed` lacks some of the commits that were asked for, the time of the last of those.
    pub forgotten_ms: Option<u64>,
    pub logs: Vec<LogStatus>,
    pub undecided: Vec<Written>,
    pub committed: Vec<Written>,
    pub undelivered: Vec<Undelivered>,
    pub is_last: bool,
}

/// Encodes a query of the keys in a cut. It begins with an empty name, which no key space has.
pub fn encode_query(cut: u64, query: &QueryRequest) -> Vec<u8> {
    let mut out = vec![0];
    cut.put(&mut out);
    query.put(&mut out);
    out
}

/// Splits an encoded query into its cut, if it has one, and the ordinary encoding.
pub fn split_query(encoded: &[u8]) -> Option<(u64, &[u8])> {
    let mut from = Reader::new(encoded.strip_prefix(&[0])?);
    Some((u64::take(&mut from)?, from.rest()))
}

encode_structs! {
    Tenure { round, node }
    Take { cut, tenure, is_held, commits_after }
}

encode_enums! {
    CutRequest {
        0 Prepare, 1 Hold(cut), 2 Take(take), 3 Page(cut, page), 4 Keep, 5 PostponeCleaning(is_on)
    }
}

impl Encoded for Written {
    fn put(&self, out: &mut Vec<u8>) {
        let Written { home, number, began_ms, ended_ms, log, first, end } = *self;
        let fields = [home.into(), number, began_ms, ended_ms, log.into(), first, end - first];
        fields.iter().for_each(|field: &u64| field.put(out));
    }

    fn take(from: &mut Reader<'_>) -> Option<Written> {
        let home = u16::take(from)?;
        let mut take = || u64::take(from);
        let (number, began_ms, ended_ms) = (take()?, take()?, take()?);
        let (log, first) = (take()?.try_into().ok()?, take()?);
        let end = first.checked_add(take()?)?;
        Some(Written { home, number, began_ms, ended_ms, log, first, end })
    }
}
