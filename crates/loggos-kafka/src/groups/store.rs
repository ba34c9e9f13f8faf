//! A shard's log, which has one writer at a time.
//!
//! A coordinator takes over by appending a record under a higher fence, and only then reads the
//! log. Each of its appends requires the tail that it knows, which also decides between two rivals
//! that chose the same fence. After any error its memory may differ from the log, so it must stop.

use std::time::Duration;

use loggos_client::{
    AppendError, AppendOptions, Client, ClientError, FenceToken, LogConfig, LogId, Position,
    ReadLevel,
};
use loggos_gateway_common::kafka::groups::{Record, Stored, replay};
use loggos_protocol::APPEND_RECORDS_MAX;

use super::settings::Settings;

const LEVEL: ReadLevel = ReadLevel::ReadIndex;

#[derive(Debug, thiserror::Error)]
pub(super) enum StoreError {
    #[error("another coordinator has taken over")]
    Deposed,
    #[error(transparent)]
    Append(#[from] AppendError),
    #[error(transparent)]
    Client(#[from] ClientError),
}

#[derive(Debug)]
pub(super) struct Store {
    client: Client,
    settings: Settings,
    fence: Option<FenceToken>,
    tail: Position,
    /// The size of the retained records, and how much of that the last snapshot took.
    bytes: usize,
    snapshot_bytes: usize,
}

impl Store {
    /// Becomes the writer of the log, which is created if necessary, and returns its state.
    pub(super) async fn take_over(
        client: &Client,
        name: &str,
        settings: Settings,
    ) -> Result<(Store, Stored), StoreError> {
        let (log, fence) = match client.find_log(name, LEVEL).await? {
            Some(status) => (LogId(status.log), status.fence),
            None => (client.create_log(&LogConfig::named(name)).await?, 0),
        };
        let (client, fence) = (client.of_log(log), Some(FenceToken(fence.saturating_add(1))));
        let claim = [Record::clock(Duration::ZERO).encode()];
        let claimed = client.append_if(AppendOptions { fence, if_tail: None }, &claim).await?;
        let tail = claimed.first.plus(1);
        let status = client.find_log(name, LEVEL).await?;
        let status = status.filter(|status| status.tail == tail.0).ok_or(StoreError::Deposed)?;
        let (stored, bytes) = (replay(&client, &status).await?, status.bytes as usize);
        Ok((Store { client, settings, fence, tail, bytes, snapshot_bytes: 0 }, stored))
    }

    /// Returns once the records are durable.
    pub(super) async fn append(&mut self, records: &[Record]) -> Result<(), StoreError> {
        let mut rest = records.iter();
        while rest.len() > 0 {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            for record in rest.by_ref().take(APPEND_RECORDS_MAX).map(Record::encode) {
                bytes += record.len();
                batch.push(record);
                if bytes >= self.settings.append_bytes {
                    break;
                }
            }
            let options = AppendOptions { fence: self.fence, if_tail: Some(self.tail) };
            let appended = self.client.append_if(options, &batch).await?;
            self.tail = appended.first.plus(appended.count.into());
            self.bytes += bytes;
        }
        Ok(())
    }

    /// Confirms that no other coordinator had taken over when this was called.
    pub(super) async fn confirm(&self) -> Result<(), StoreError> {
        if self.client.tail(LEVEL).await? == self.tail { Ok(()) } else { Err(StoreError::Deposed) }
    }

    pub(super) fn wants_snapshot(&self) -> bool {
        self.bytes > 2 * self.snapshot_bytes + self.settings.slack_bytes
    }

    /// Appends a snapshot, and trims the log before it once all of it is durable.
    pub(super) async fn rewrite(&mut self, snapshot: &[Record]) -> Result<(), StoreError> {
        let start = self.tail;
        self.bytes = 0;
        self.append(snapshot).await?;
        self.snapshot_bytes = self.bytes;
        self.client.trim(start, self.fence).await?;
        Ok(())
    }
}
