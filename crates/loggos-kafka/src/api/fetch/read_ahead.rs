//! Reads the next records of a consumer that is catching up, while it processes the previous ones.
//!
//! Clients send one fetch at a time, so the disk would otherwise be idle while the client works.

use std::sync::Arc;
use std::time::Duration;

use loggos_client::stored::StoredRead;
use loggos_client::tier::ReadError;
use loggos_client::{
    Client, ClientError, ClientOptions, ErrorCode, LogId, Position, Quota, ReadLevel, ReadOptions,
};
use loggos_protocol::OVERSIZE_RECORD_BYTES_MAX;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::accounts::Account;
use crate::app::App;
use crate::budget::Reservation;
use crate::isolation::Isolation;
use crate::records::Fetched;

/// Prefetched records are dropped if no fetch claims them within this time.
const KEEP_TIME: Duration = Duration::from_secs(1);

/// How long the own node may take over a read. A node answers sooner even if its store does not.
const OWN_READ_TIME_MAX: Duration = Duration::from_secs(5);

/// After this many reads within one gap, a fetch returns a marker instead of the next record.
const GAP_READS_MAX: u32 = 1024;

/// The encoded records of one read.
pub(super) struct Chunk {
    pub(super) records: Fetched,
    pub(super) tail: u64,
    pub(super) high: u64,
}

/// One read of a partition's log.
pub(super) struct Read {
    /// The client for the log, unless the own node's replica is current.
    pub(super) client: Client,
    pub(super) app: Arc<App>,
    pub(super) account: Arc<Account>,
    pub(super) isolation: Isolation,
    pub(super) offset: u64,
    pub(super) bytes_max: usize,
    pub(super) uses_append_time: bool,
    pub(super) accepts_zstd: bool,
    /// Memory is short, so a batch above the limit is split instead of being sent whole.
    pub(super) is_rationed: bool,
}

impl Read {
    /// Prefers the own node's replica. Any error comes from the cluster's usual client.
    pub(super) async fn run(mut self, level: ReadLevel) -> Result<Chunk, ReadError> {
        let (app, client, offset) = (self.app.clone(), self.client.clone(), self.offset);
        let (own, group) = (&app.own_replicas, client.log().group());
        let (quota, mut is_own_faulty) = (self.account.credential.meters.quota, false);
        if own.is_current(group) {
            tokio::select! {
                read = Box::pin(self.run_at_own_node(level)) => match read {
                    Ok(chunk) => return Ok(chunk),
                    Err(error) => is_own_faulty = !is_due_to_caller(&error, quota),
                },
                () = own.lost(group) => {}
            }
            self.offset = offset;
        }
        let chunk = self.run_with(&client, level).await?;
        if is_own_faulty {
            own.suspend(group);
        }
        Ok(chunk)
    }

    async fn run_at_own_node(&mut self, level: ReadLevel) -> Result<Chunk, ReadError> {
        let Read { app, account, .. } = &*self;
        let options = || ClientOptions {
            operation_timeout: OWN_READ_TIME_MAX,
            ..account.credential.client_options(&app.options.client)
        };
        let client = app.own_replicas.client(&account.own_clients, self.isolation, options).await;
        let client = client.map_err(ReadError::Other)?.of_log(self.client.log());
        self.run_with(&client, level).await
    }

    /// Reads on past a gap, because some clients, such as kafka-go, would deliver the gap's marker
    /// to the application as a record.
    async fn run_with(
        &mut self,
        client: &Client,
        mut level: ReadLevel,
    ) -> Result<Chunk, ReadError> {
        let (mut expands, mut gap_reads) = (false, 0);
        loop {
            let (from, bytes_max) = (Position(self.offset), self.bytes_max as u32);
            let options = ReadOptions { level, bytes_max, ..Default::default() };
            let read = if expands {
                client
                    .clone()
                    .with_lost_records()
                    .try_read(from, options)
                    .await
                    .map(StoredRead::from)
            } else {
                client.try_read_stored(from, options).await
            };
            let may_lag = match &read {
                Ok(read) => read.parts.is_empty(),
                Err(error) => matches!(error, ReadError::Other(ClientError::Server { .. })),
            };
            if may_lag && level == ReadLevel::Local {
                level = ReadLevel::ReadIndex;
                continue;
            }
            let chunk = self.chunk_of(&read?);
            let Chunk { records, tail, .. } = &chunk;
            if records.is_gap && records.next < *tail && gap_reads < GAP_READS_MAX {
                (self.offset, gap_reads) = (records.next, gap_reads + 1);
                continue;
            }
            // A large survivor is stored with its whole batch. The client skips only the offsets
            // below the one that it asked for, so it would deliver the removed records of the gap.
            let has_removed = gap_reads > 0 && records.begins_before(self.offset);
            if expands || (self.accepts(&chunk) && !has_removed) {
                return Ok(chunk);
            }
            expands = true;
        }
    }

    pub(super) fn chunk_of(&self, read: &StoredRead) -> Chunk {
        Chunk {
            records: Fetched::new(read, self.uses_append_time, self.bytes_max),
            tail: self.isolation.end_of(read),
            high: read.tail.0,
        }
    }

    /// Whether the chunk can be sent unchanged. It cannot if it uses zstd and the client does not
    /// support that, or if it must be split to save memory.
    pub(super) fn accepts(&self, Chunk { records, .. }: &Chunk) -> bool {
        let must_split =
            self.is_rationed && records.size() > self.bytes_max && records.next > self.offset + 1;
        !must_split && (self.accepts_zstd || !records.has_zstd)
    }
}

/// Whether a node has turned the caller away, or may have delayed it to enforce its quota. That
/// says nothing about the replica, which other callers use too.
fn is_due_to_caller(error: &ReadError, quota: Quota) -> bool {
    match error {
        ReadError::Other(ClientError::Refused { .. }) => true,
        ReadError::Other(ClientError::Server { code, .. }) => {
            matches!(code, ErrorCode::Overloaded | ErrorCode::Denied)
        }
        _ => quota.read_bytes_per_s.or(quota.requests_per_s).is_some(),
    }
}

/// A background read for the next fetch. Its task drops the records after [`KEEP_TIME`].
pub(super) struct ReadAhead {
    pub(super) from: (LogId, u64),
    pub(super) isolation: Isolation,
    claim: oneshot::Sender<oneshot::Sender<Chunk>>,
}

impl ReadAhead {
    pub(super) fn start(read: Read, memory: Reservation) -> ReadAhead {
        let (claim, claimed) = oneshot::channel();
        let ahead =
            ReadAhead { from: (read.client.log(), read.offset), isolation: read.isolation, claim };
        tokio::spawn(async move {
            if let Ok(chunk) = read.run(ReadLevel::Local).await
                && chunk.records.size() <= OVERSIZE_RECORD_BYTES_MAX
                && let Ok(Ok(reply)) = timeout(KEEP_TIME, claimed).await
            {
                _ = reply.send(chunk);
            }
            drop(memory);
        });
        ahead
    }

    /// Waits for the prefetched records. Returns `None` if the read failed, or if the records were
    /// too large or have expired.
    pub(super) async fn finish(self) -> Option<Chunk> {
        let (reply, chunk) = oneshot::channel();
        self.claim.send(reply).ok()?;
        chunk.await.ok()
    }
}
