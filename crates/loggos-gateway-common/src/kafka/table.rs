//! A small map that all gateways share, stored in a log that is compacted with snapshots.
//!
//! The topic catalog and the broker registry are such tables. The log is created only by the first
//! write, because a restore needs an unused cluster.

mod rows;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use loggos_client::{
    AppendError, Client, ClientError, ErrorCode, LogConfig, LogId, Position, ReadLevel,
    ReadOptions, ReplicaError,
};
use loggos_protocol::internal_logs::KAFKA_BROKERS_PREFIX;
use tokio::sync::{Mutex, watch};
use tokio::time::sleep;
use tracing::debug;

use self::rows::{Contents, Swap};
pub use self::rows::{Row, Rows, Value};
use crate::restore_marker::require_no_restore;

/// The `tracing` target of the messages about tables.
const LOG_TARGET: &str = "loggos_kafka::table";
/// The delay before retrying when the table's log is missing or unreachable.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const LONG_POLL: Duration = Duration::from_secs(2);
/// The log is compacted once it has more than `2 * rows + SPARE_RECORDS_MAX` records.
const SPARE_RECORDS_MAX: u64 = 256;
/// How many times callers try a compare-and-swap on a row that other requests keep changing.
pub const ATTEMPTS_MAX: usize = 32;

/// Builds the error for a change to `key` that still conflicts after [`ATTEMPTS_MAX`] attempts.
pub fn contended(key: &str) -> ClientError {
    ClientError::Unavailable { why: format!("other requests keep changing {key}") }
}

/// Returns random bytes from the operating system.
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut bytes)
        .expect("the kernel provides random bytes");
    bytes
}

#[derive(Debug)]
struct Reader<V> {
    contents: Option<Contents<V>>,
    /// The sequence number and result of the last completed read.
    last: (u64, Result<(), ClientError>),
}

/// A gateway's handle for reading and writing a table, with a cache of the rows.
#[derive(Debug)]
pub struct Table<V> {
    client: Client,
    name: String,
    log: watch::Sender<Option<LogId>>,
    rows: watch::Sender<Rows<V>>,
    reader: Mutex<Reader<V>>,
    reads_begun: AtomicU64,
    has_written: AtomicBool,
    waits_for_restore: bool,
}

impl<V: Value> Table<V> {
    /// Creates an empty cache of the table in the log `name`, without contacting the cluster.
    pub fn new(client: Client, name: &str) -> Table<V> {
        Table {
            client,
            name: name.to_owned(),
            log: watch::Sender::default(),
            rows: watch::Sender::default(),
            reader: Mutex::new(Reader { contents: None, last: (0, Ok(())) }),
            reads_begun: AtomicU64::new(0),
            has_written: AtomicBool::new(false),
            // A restore never writes this cluster's broker registry, so that table stays usable.
            waits_for_restore: !name.starts_with(KAFKA_BROKERS_PREFIX),
        }
    }

    /// Like [`Table::new`], but the table can also be used while a restore is in progress.
    pub fn ignoring_restore(client: Client, name: &str) -> Table<V> {
        Table { waits_for_restore: false, ..Table::new(client, name) }
    }

    /// The rows as of the last read.
    pub fn cached(&self) -> Rows<V> {
        self.rows.borrow().clone()
    }

    /// Returns a receiver that gets the rows after each successful read.
    pub fn subscribe(&self) -> watch::Receiver<Rows<V>> {
        self.rows.subscribe()
    }

    /// Returns a client for the table's log, or `None` if no read has found the log yet.
    pub fn log(&self) -> Option<Client> {
        self.log.borrow().map(|log| self.client.of_log(log))
    }

    /// Reads the rows linearizably, and updates the cache. Concurrent calls share their requests to
    /// the cluster.
    pub async fn read(&self) -> Result<Rows<V>, ClientError> {
        let begun_before = self.reads_begun.load(Ordering::SeqCst);
        let mut reader = self.reader.lock().await;
        if reader.last.0 <= begun_before {
            let number = self.reads_begun.fetch_add(1, Ordering::SeqCst) + 1;
            reader.last = (number, Box::pin(self.catch_up(&mut reader.contents)).await);
        }
        reader.last.1.clone().map(|()| self.cached())
    }

    async fn catch_up(&self, slot: &mut Option<Contents<V>>) -> Result<(), ClientError> {
        if slot.is_none() {
            let mut found = self.client.find_log(&self.name, ReadLevel::ReadIndex).await?;
            if self.waits_for_restore && found.is_some() {
                require_no_restore(&self.client).await?;
                // Treat an empty log as missing, so that the next read checks for a restore again.
                // A restore can still start while the log is empty.
                found = found.filter(|status| status.tail > 0);
            }
            self.log.send_replace(found.map(|status| LogId(status.log)));
            *slot = self.log().map(Contents::new);
        }
        let rows = match slot {
            Some(contents) => contents.sync().await,
            None => Ok(Rows::new()),
        };
        let rows = rows.map_err(|error| self.explain(error));
        if let Err(ClientError::Server { code: ErrorCode::NoSuchLog, .. }) = rows {
            *slot = None;
        }
        self.rows.send_replace(rows?);
        Ok(())
    }

    fn explain(&self, error: ReplicaError) -> ClientError {
        match error {
            ReplicaError::Client(error) => error,
            ReplicaError::Append(AppendError::Rejected { code, text }) => {
                ClientError::Server { code, text }
            }
            ReplicaError::Append(AppendError::Invalid(error)) => {
                ClientError::Server { code: ErrorCode::TooLarge, text: error.to_string() }
            }
            error => ClientError::Unavailable { why: format!("{}: {error}", self.name) },
        }
    }

    /// Compare-and-swap: sets the row to `value`, or removes it for `None`, if it still equals
    /// `seen`. Returns whether a subsequent read shows this write. `false` can also mean that the
    /// write succeeded and was then overwritten.
    pub async fn swap(
        &self,
        key: &str,
        seen: Option<&Row<V>>,
        value: Option<V>,
    ) -> Result<bool, ClientError> {
        let log = match self.log() {
            Some(log) => log,
            None => {
                if self.waits_for_restore {
                    require_no_restore(&self.client).await?;
                }
                self.client.of_log(self.client.create_log(&LogConfig::named(&self.name)).await?)
            }
        };
        let version = value.is_some().then(|| u64::from_le_bytes(random()));
        let row = version.zip(value).map(|(version, of)| Row { version, value: Arc::new(of) });
        let swap = Swap { key: key.to_owned(), expected: seen.map(|row| row.version), row };
        let record = serde_json::to_vec(&swap).expect("rows are plain data");
        self.has_written.store(true, Ordering::Relaxed);
        log.append(&[record]).await.map_err(|error| self.explain(error.into()))?;
        Ok(self.read().await?.get(key).map(|row| row.version) == version)
    }

    /// Replaces the log's records with a snapshot if they exceed two per row plus a margin. Does
    /// nothing unless this gateway has written since the last call, which avoids redundant
    /// snapshots.
    pub async fn compact_if_due(&self) -> Result<(), ClientError> {
        if !self.has_written.swap(false, Ordering::Relaxed) {
            return Ok(());
        }
        let records_max = SPARE_RECORDS_MAX + 2 * self.cached().len() as u64;
        let status = self.client.find_log(&self.name, ReadLevel::ReadIndex).await?;
        if status.is_some_and(|log| log.tail - log.first > records_max)
            && let Some(contents) = &mut self.reader.lock().await.contents
        {
            contents.compact().await.map_err(|error| self.explain(error))?;
        }
        Ok(())
    }

    /// Follows the log to keep the cache current, and compacts the log when due. Never returns.
    pub async fn keep_following(&self) {
        loop {
            if let Err(error) = self.follow().await {
                debug!(target: LOG_TARGET, log = self.name, %error, "cannot follow a table");
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn follow(&self) -> Result<(), ClientError> {
        self.read().await?;
        let Some(log) = self.log() else { return Ok(()) };
        let options = ReadOptions { records_max: 1, wait: LONG_POLL, ..ReadOptions::default() };
        let mut next = Position(0);
        loop {
            next = match log.clone().with_lost_records().read(next, options).await {
                Ok(batch) if batch.is_empty() => continue,
                Err(ClientError::Trimmed { first }) => first,
                batch => batch?.tail(),
            };
            self.read().await?;
            self.compact_if_due().await?;
        }
    }
}
