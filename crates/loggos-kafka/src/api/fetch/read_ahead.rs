//! Reads the next records of a consumer that is catching up, while it processes the previous ones.
//!
//! Clients send one fetch at a time, so the disk and the client would otherwise take turns.

use std::time::Duration;

use loggos_client::tier::ReadError;
use loggos_client::{Client, ClientError, LogId, Position, ReadLevel, ReadOptions};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::budget::Reservation;
use crate::records::encode_fetched;

/// Records that no fetch has asked for within this time are dropped.
const KEEP_TIME: Duration = Duration::from_secs(1);

/// The encoded records of one read.
pub(super) struct Chunk {
    pub(super) records: Vec<u8>,
    /// The offset that follows the records.
    pub(super) next: u64,
    pub(super) tail: u64,
}

/// One read of a partition's log.
pub(super) struct Read {
    pub(super) client: Client,
    pub(super) offset: u64,
    pub(super) bytes_max: usize,
    pub(super) uses_append_time: bool,
}

impl Read {
    pub(super) async fn run(self, mut level: ReadLevel) -> Result<Chunk, ReadError> {
        let batch = loop {
            let options =
                ReadOptions { level, bytes_max: self.bytes_max as u32, ..Default::default() };
            match (self.client.try_read(Position(self.offset), options).await, level) {
                (Ok(batch), ReadLevel::Local) if batch.is_empty() => {}
                (Err(ReadError::Other(ClientError::Server { .. })), ReadLevel::Local) => {}
                (batch, _) => break batch?,
            }
            level = ReadLevel::ReadIndex; // The replica may be lagging.
        };
        let (records, next) = encode_fetched(&batch, self.uses_append_time, self.bytes_max);
        Ok(Chunk { records, next, tail: batch.tail().0 })
    }
}

/// A read in the background. Its task keeps the records, so that they can expire.
pub(super) struct ReadAhead {
    pub(super) from: (LogId, u64),
    claim: oneshot::Sender<oneshot::Sender<Chunk>>,
}

impl ReadAhead {
    pub(super) fn start(read: Read, memory: Reservation) -> ReadAhead {
        let (claim, claimed) = oneshot::channel();
        let ahead = ReadAhead { from: (read.client.log(), read.offset), claim };
        tokio::spawn(async move {
            if let Ok(chunk) = read.run(ReadLevel::Local).await
                && let Ok(Ok(reply)) = timeout(KEEP_TIME, claimed).await
            {
                _ = reply.send(chunk);
            }
            drop(memory);
        });
        ahead
    }

    /// Returns `None` if the read has failed, or its records have expired.
    pub(super) async fn finish(self) -> Option<Chunk> {
        let (reply, chunk) = oneshot::channel();
        self.claim.send(reply).ok()?;
        chunk.await.ok()
    }
}
