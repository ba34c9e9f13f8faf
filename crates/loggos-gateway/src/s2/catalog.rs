//! The names and settings of basins and streams: a map that is kept in the log `s2/catalog`.
//!
//! Each record sets or removes one key, and every gateway replays them. A change is appended on the
//! condition that the log ends where it was read, so changes are serializable across all gateways.
//!
//! The log does not grow for ever. Once it is twice as long as the map, changes also append copies
//! of the oldest entries, and the log is trimmed to the oldest remaining entry.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use loggos_client::{
    AppendError, ClientError, FenceToken, LogConfig, LogId, Position, ReadLevel, Record,
};
use loggos_gateway_common::restore_marker::require_no_restore;
use loggos_gateway_common::table_log::{Replay, TableLog, Until};
use s2_api::v1::config::{BasinConfig, StreamConfig};
use s2_api::v1::error::ErrorCode;
use s2_common::record::FencingToken;
use s2_common::resources::RequestToken;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::error::{S2Error, S2Result};
use crate::common::abandoned::set_begun;
use crate::common::app::App;
use crate::common::limits::OPERATION_TIME_MAX;

const LOG_NAME: &str = "s2/catalog";
/// The catalog log's fencing token, which protects it from an accidental `loggos append`.
const FENCE: FenceToken = FenceToken(1);
/// How far the log may exceed twice the number of entries before old entries are copied forward.
const SLACK_RECORDS: u64 = 256;
/// The most old entries that one change copies forward. At up to 5 KiB each, they fit one append.
const COPIES_MAX: usize = 64;
/// Every gateway holds all entries in memory.
const ENTRIES_MAX: usize = 4 << 20;

/// The prefix of basin keys. A stream's key starts with its basin's name, which contains no `/`.
pub(super) const BASINS: &str = "/";

pub(super) fn basin_key(basin: &str) -> String {
    format!("{BASINS}{basin}")
}

pub(super) fn stream_key(basin: &str, stream: &str) -> String {
    format!("{basin}/{stream}")
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Basin {
    pub created_ms: u64,
    /// When deletion of the basin and its streams began.
    pub deleted_ms: Option<u64>,
    /// The idempotency token of the request that created the basin.
    pub request: Option<RequestToken>,
    pub config: BasinConfig,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Stream {
    /// Distinguishes the stream from earlier ones with the same name. Part of its log's name.
    pub id: u64,
    pub created_ms: u64,
    /// The idempotency token of the request that created the stream.
    pub request: Option<RequestToken>,
    /// The stream's settings, with its basin's defaults filled in.
    pub config: StreamConfig,
    pub phase: Phase,
    /// The last saved end of the stream, which survives trimming. Its fencing token is current
    /// unless the last record sets a newer one.
    pub saved: StreamEnd,
    /// The position up to which the record before `saved.tail` may still have to trim the log.
    /// Older gateways drop this field, and the record must then be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub saved_trim: Option<u64>,
    /// For delete-on-empty: the tail and the time at which the stream was found empty.
    pub empty_since: Option<(u64, u64)>,
}

impl Stream {
    /// Whether a sequencer can start at `tail` from this entry, without reading the last record.
    pub(super) fn knows_end(&self, tail: u64) -> bool {
        self.saved.tail == tail && self.saved_trim.is_some()
    }
}

/// The pending work on a stream's log, which any gateway may complete. A nonce distinguishes
/// repeated entries into the same phase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Phase {
    #[default]
    Active,
    /// The log and its sequencer may still use the previous settings.
    Reconfiguring {
        nonce: u64,
    },
    /// The stream will be deleted if it still ends at `tail` and no writer reactivates it first.
    Expiring {
        nonce: u64,
        tail: u64,
    },
    Deleting {
        since_ms: u64,
    },
}

/// The state of a stream that its next append depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StreamEnd {
    pub tail: u64,
    /// The timestamp of the last record.
    pub timestamp: u64,
    pub token: FencingToken,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Entry {
    Basin(Basin),
    Stream(Stream),
}

/// A record of the log.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Change {
    key: String,
    entry: Option<Entry>,
}

/// The catalog's state as far as its log has been replayed.
#[derive(Debug, Default)]
pub(super) struct View {
    entries: BTreeMap<Arc<str>, (Position, Box<Entry>)>,
    /// The keys, indexed by the position of each key's newest record.
    keys: BTreeMap<Position, Arc<str>>,
}

impl View {
    pub(super) fn get(&self, key: &str) -> Option<&Entry> {
        self.entries.get(key).map(|(_, entry)| &**entry)
    }

    pub(super) fn basin(&self, name: &str) -> S2Result<&Basin> {
        match self.get(&basin_key(name)) {
            Some(Entry::Basin(basin)) => Ok(basin),
            _ => Err(S2Error::new(ErrorCode::BasinNotFound, format!("there is no basin {name}"))),
        }
    }

    /// A basin that is not being deleted.
    pub(super) fn live_basin(&self, name: &str) -> S2Result<&Basin> {
        let basin = Some(self.basin(name)?).filter(|basin| basin.deleted_ms.is_none());
        let why = "the basin is being deleted";
        basin.ok_or_else(|| S2Error::new(ErrorCode::BasinDeletionPending, why))
    }

    pub(super) fn stream(&self, key: &str) -> Option<&Stream> {
        match self.get(key)? {
            Entry::Stream(stream) => Some(stream),
            Entry::Basin(_) => None,
        }
    }

    /// The stream, if there is one. An error if it is being deleted, or its basin is not live.
    pub(super) fn live_stream(&self, key: &str) -> S2Result<Option<&Stream>> {
        self.live_basin(basin_of(key))?;
        match self.stream(key) {
            Some(Stream { phase: Phase::Deleting { .. }, .. }) => {
                Err(S2Error::new(ErrorCode::StreamDeletionPending, "the stream is being deleted"))
            }
            stream => Ok(stream),
        }
    }

    /// The entries whose keys begin with `prefix` and sort after `after`, in order.
    pub(super) fn range<'a>(
        &'a self,
        prefix: &'a str,
        after: &str,
    ) -> impl Iterator<Item = (&'a str, &'a Entry)> + use<'a> {
        let from = if after < prefix { Bound::Included(prefix) } else { Bound::Excluded(after) };
        let rest = self.entries.range::<str, _>((from, Bound::Unbounded));
        rest.map(|(key, (_, entry))| (&**key, &**entry))
            .take_while(move |(key, _)| key.starts_with(prefix))
    }

    fn apply(&mut self, position: Position, Change { key, entry }: Change) {
        if let Some((older, _)) = self.entries.remove(&*key) {
            self.keys.remove(&older);
        }
        if let Some(entry) = entry {
            let key = Arc::<str>::from(key);
            self.keys.insert(position, key.clone());
            self.entries.insert(key, (position, Box::new(entry)));
        }
    }

    /// The oldest record that is still needed, in a log that ends at `tail`.
    fn first_needed(&self, tail: Position) -> Position {
        self.keys.first_key_value().map_or(tail, |(position, _)| *position)
    }

    /// Returns the records to append for a change. Copies of old entries come first, so that a copy
    /// of the same key cannot overwrite the change.
    fn with_copies(&self, tail: Position, change: Change) -> Vec<Change> {
        let length = tail.0 - self.first_needed(tail).0;
        let is_long = length > 2 * self.entries.len() as u64 + SLACK_RECORDS;
        let oldest = self.keys.values().take(if is_long { COPIES_MAX } else { 0 });
        let copy = |key: &Arc<str>| Change { key: key.to_string(), entry: self.get(key).cloned() };
        oldest.map(copy).chain([change]).collect()
    }
}

/// The basin in the key of a stream.
pub(super) fn basin_of(key: &str) -> &str {
    key.split_once('/').map_or(key, |(basin, _)| basin)
}

/// The catalog's log, once it exists.
#[derive(Debug, Default)]
struct CatalogLog {
    table: Option<TableLog>,
    /// The position up to which this gateway has trimmed the log.
    trimmed: Position,
}

/// One gateway's replica of the map.
#[derive(Debug)]
pub(super) struct Catalog {
    app: Arc<App>,
    /// Changes only while `log` is held.
    view: Mutex<View>,
    log: tokio::sync::Mutex<CatalogLog>,
}

impl Catalog {
    pub(super) fn new(app: Arc<App>) -> Catalog {
        Catalog { app, view: Mutex::default(), log: tokio::sync::Mutex::default() }
    }

    /// The map as far as it was read. Entries may be outdated or missing.
    pub(super) fn cached(&self) -> MutexGuard<'_, View> {
        self.view.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Calls `look` on a view that includes every change completed before this call.
    pub(super) async fn read<T>(&self, look: impl FnOnce(&View) -> S2Result<T>) -> S2Result<T> {
        let mut log = self.lock().await?;
        self.catch_up(&mut log).await?;
        look(&self.cached())
    }

    /// Sets the key to the entry that `decide` returns, or removes it for `None`. Calls `decide`
    /// again if another gateway changed the catalog first.
    pub(super) async fn update<T>(
        &self,
        key: &str,
        decide: impl Fn(&View) -> S2Result<(Option<Entry>, T)>,
    ) -> S2Result<T> {
        let mut log = self.lock().await?;
        let deadline = Instant::now() + OPERATION_TIME_MAX;
        while Instant::now() < deadline {
            self.catch_up(&mut log).await?;
            let (entry, result) = decide(&self.cached())?;
            let is_same = entry.as_ref() == self.cached().get(key);
            if is_same || self.write(&mut log, Change { key: key.to_owned(), entry }).await? {
                return Ok(result);
            }
        }
        Err(S2Error::new(
            ErrorCode::TransactionConflict,
            "other gateways keep changing the catalog; try again",
        ))
    }

    async fn lock(&self) -> S2Result<tokio::sync::MutexGuard<'_, CatalogLog>> {
        let locked = timeout(OPERATION_TIME_MAX, self.log.lock()).await;
        locked.map_err(|_| S2Error::new(ErrorCode::Unavailable, "the catalog is busy"))
    }

    async fn catch_up(&self, log: &mut CatalogLog) -> S2Result<()> {
        // Until the log has a record, a restore may begin to fill it.
        let is_unread = log.table.as_ref().is_none_or(|table| table.next() == Position(0));
        if is_unread {
            let client = self.app.client().await?;
            let found = client.find_log(LOG_NAME, ReadLevel::ReadIndex).await?;
            let open = |id| TableLog::new(client.of_log(LogId(id)), Some(FENCE), Position(0));
            log.table = found.as_ref().map(|found| open(found.log));
            let Some(found) = found else { return Ok(()) };
            require_no_restore(&client).await?;
            if found.tail == 0 {
                return Ok(());
            }
        }
        let Some(table) = &mut log.table else { return Ok(()) };
        table.replay(&mut &*self, Until::Tail).await.map_err(|error| match error {
            ReplayError::Deleted => {
                (*self.cached(), *log) = Default::default();
                S2Error::new(ErrorCode::Unavailable, "the catalog was deleted")
            }
            ReplayError::Other(error) => error,
        })
    }

    /// Returns whether the change was made.
    async fn write(&self, log: &mut CatalogLog, change: Change) -> S2Result<bool> {
        let Some(table) = &mut log.table else {
            self.app.client().await?.create_log(&LogConfig::named(LOG_NAME)).await?;
            return Ok(false);
        };
        let tail = table.next();
        let changes = {
            let view = self.cached();
            if view.entries.len() >= ENTRIES_MAX && view.get(&change.key).is_none() {
                return Err(S2Error::new(ErrorCode::QuotaExhausted, "there are too many streams"));
            }
            view.with_copies(tail, change)
        };
        let encode = |change| serde_json::to_vec(change).expect("it has no map");
        let records: Vec<Vec<u8>> = changes.iter().map(encode).collect();
        let had_begun = set_begun(true);
        match table.append(&records).await {
            Err(AppendError::TailMoved { .. }) => {
                set_begun(had_begun);
                return Ok(false);
            }
            appended => appended?,
        };
        for (position, change) in (tail.0..).zip(changes) {
            self.cached().apply(Position(position), change);
        }
        // Keep some slack, so that a slightly lagging gateway need not rebuild its view.
        let first_needed = self.cached().first_needed(table.next());
        let first = Position(first_needed.0.saturating_sub(SLACK_RECORDS));
        if first > log.trimmed.plus(SLACK_RECORDS) {
            match table.trim(first).await {
                Ok(first) => log.trimmed = first,
                Err(error) => {
                    tracing::warn!(%error, "failed to trim the S2 catalog; the next change will \
                        retry")
                }
            }
        }
        Ok(true)
    }
}

pub(super) enum ReplayError {
    /// The catalog's log no longer exists.
    Deleted,
    Other(S2Error),
}

impl From<ClientError> for ReplayError {
    fn from(error: ClientError) -> ReplayError {
        match error {
            ClientError::Server { code: loggos_client::ErrorCode::NoSuchLog, .. } => Self::Deleted,
            error => Self::Other(error.into()),
        }
    }
}

impl Replay for &Catalog {
    type Error = ReplayError;

    fn apply(&mut self, record: Record) -> Result<(), ReplayError> {
        let change = serde_json::from_slice(&record.bytes).map_err(|error| {
            let why = format!("record {} of {LOG_NAME}: {error}", record.position);
            ReplayError::Other(S2Error::new(ErrorCode::Storage, why))
        })?;
        self.cached().apply(record.position, change);
        Ok(())
    }

    /// Every live entry has a record that is not trimmed, so the view can be rebuilt.
    fn restart(&mut self, _first: Position) -> Result<(), ReplayError> {
        *self.cached() = View::default();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_end_of_the_log_has_the_whole_map() {
        let (mut view, mut log, mut model) = (View::default(), Vec::new(), BTreeMap::new());
        for id in 0..5000 {
            // The first keys never change again.
            let key = if id < 200 { format!("a/{id}") } else { format!("b/{}", id * id % 37) };
            let entry = (id % 3 > 0).then(|| Entry::Stream(Stream { id, ..Stream::default() }));
            model.insert(key.clone(), entry.clone());
            for change in view.with_copies(Position(log.len() as u64), Change { key, entry }) {
                let position = Position(log.len() as u64);
                log.push((position, change.clone()));
                view.apply(position, change);
            }
        }
        let kept = log.split_off(view.first_needed(Position(log.len() as u64)).0 as usize);
        assert!(kept.len() < 800, "{}", kept.len());
        let mut replayed = View::default();
        kept.into_iter().for_each(|(position, change)| replayed.apply(position, change));
        assert!(model.iter().all(|(key, entry)| replayed.get(key) == entry.as_ref()));
        let keys = |after| replayed.range("a/19", after).map(|(key, _)| key).collect::<Vec<_>>();
        assert_eq!((keys("")[0], keys("a/196")), ("a/19", vec!["a/197", "a/199"]));
    }
}
