//! A shard's log, which has one writer at a time.
//!
//! A coordinator takes over by appending a record under a higher fence, and only then reads the
//! log. Each append is conditional on the expected tail, so only one of two coordinators can write
//! even if both chose the same fence. After any error the coordinator's state may differ from the
//! log, so it must stop.

use std::ops::Range;
use std::time::Duration;

use loggos_client::{AppendError, Client, ClientError, Position, ProduceError, ReadLevel};
use loggos_gateway_common::kafka::groups::{Record, Stored, replay};
use loggos_gateway_common::table_log::TableLog;
use loggos_protocol::APPEND_RECORDS_MAX;
use loggos_protocol::transaction::Outcomes;
use tokio::time::Instant;

use super::adoption::adoption;
use super::settings::Settings;
use super::step::Proposal;

const LEVEL: ReadLevel = ReadLevel::ReadIndex;
/// The next coordinator may need a disk read for each append, however small, so this many of them
/// also call for a snapshot.
const SPARE_APPENDS_MAX: usize = 256;
/// Large snapshots are taken less often, so that they cost at most this many bytes per append.
const SNAPSHOT_BYTES_PER_APPEND: usize = 2048;
/// The least time between snapshots that small appends call for. A trim restarts the attempt of a
/// backup that is reading the log.
const SNAPSHOT_PAUSE: Duration = Duration::from_secs(30);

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
    log: TableLog,
    settings: Settings,
    /// The total size of the log's retained records, including the last snapshot.
    bytes: usize,
    snapshot_bytes: usize,
    /// The appends since the last snapshot. After a takeover, each retained record counts as one.
    appends: usize,
    snapshot_at: Option<Instant>,
    /// Whether a pending offset has held back the last trim. `bytes` omits the records it kept.
    is_held_back: bool,
}

impl Store {
    /// Becomes the writer of the log, which is created if necessary, and returns its state.
    /// A state from another cluster is rewound first.
    pub(super) async fn take_over(
        client: &Client,
        name: &str,
        settings: Settings,
    ) -> Result<(Store, Stored), StoreError> {
        let claim = Record::clock(Duration::ZERO).encode();
        let log = TableLog::take_over::<StoreError>(client, name, claim).await?;
        let status = log.client().find_log(name, LEVEL).await?;
        let status = status.filter(|it| it.tail == log.next().0).ok_or(StoreError::Deposed)?;
        // Replay with a separate cursor. If the replay advanced `log` past another coordinator's
        // takeover record with the same fence, this coordinator's appends would wrongly still
        // succeed.
        let (mut stored, bytes) = (replay(client, &status).await?, status.bytes as usize);
        let mut store = Store {
            log,
            settings,
            bytes,
            snapshot_bytes: 0,
            appends: (status.tail - status.first) as usize,
            snapshot_at: None,
            is_held_back: false,
        };
        let records = adoption(client, &stored).await?;
        if !records.is_empty() {
            store.append(&records).await?;
            records.into_iter().for_each(|record| stored.replay(record));
        }
        Ok((store, stored))
    }

    /// Appends the records, and returns once they are durable.
    pub(super) async fn append(&mut self, records: &[Record]) -> Result<(), StoreError> {
        self.bytes += append_in_batches(&mut self.log, records, &self.settings).await?;
        self.appends += 1;
        Ok(())
    }

    /// Appends each proposal within its transaction. Returns its position, or why it was rejected.
    pub(super) async fn append_proposals(
        &mut self,
        proposals: &[Proposal],
    ) -> Result<Vec<Result<Position, ProduceError>>, StoreError> {
        let encode =
            |of: &Proposal| (of.user, Vec::from_iter(of.records.iter().map(Record::encode)));
        let appends = Vec::from_iter(proposals.iter().map(encode));
        self.bytes += appends
            .iter()
            .flat_map(|(_, records)| records)
            .map(|record| record.len())
            .sum::<usize>();
        self.appends += appends.len();
        Ok(self.log.append_in_transactions(&appends).await?)
    }

    /// Which of the records at these positions are still undecided, and which were aborted.
    pub(super) async fn outcomes(&self, positions: Range<u64>) -> Result<Outcomes, StoreError> {
        Ok(self.log.client().outcomes(positions).await?)
    }

    /// Confirms that no other coordinator had taken over when this was called.
    pub(super) async fn confirm(&self) -> Result<(), StoreError> {
        let tail = self.log.client().tail(LEVEL).await?;
        if tail == self.log.next() { Ok(()) } else { Err(StoreError::Deposed) }
    }

    /// A trim that was held back is made up for once no offset is pending. Otherwise an idle shard
    /// would keep those records long after the transaction's deadline.
    pub(super) fn wants_snapshot(&self, has_pending: impl FnOnce() -> bool) -> bool {
        let snapshot_age = self.snapshot_at.map(|at| at.elapsed());
        self.bytes > 2 * self.snapshot_bytes + self.settings.slack_bytes
            || are_too_many(self.appends, self.snapshot_bytes, snapshot_age)
            || (self.is_held_back && !has_pending())
    }

    /// Appends a snapshot. Once the whole snapshot is durable, trims the earlier records. A pending
    /// offset cannot be copied, so the records from `first_pending` on are kept.
    pub(super) async fn rewrite(
        &mut self,
        snapshot: &[Record],
        first_pending: Option<u64>,
    ) -> Result<(), StoreError> {
        let (kept, settings) = (first_pending.map(Position), &self.settings);
        let write =
            async move |log: &mut TableLog| append_in_batches(log, snapshot, settings).await;
        self.snapshot_bytes = self.log.rewrite::<_, StoreError>(kept, write).await?;
        (self.bytes, self.is_held_back) = (self.snapshot_bytes, kept.is_some());
        (self.appends, self.snapshot_at) = (0, Some(Instant::now()));
        Ok(())
    }
}

/// Whether the appends since a snapshot of this size and age call for the next one.
fn are_too_many(appends: usize, snapshot_bytes: usize, snapshot_age: Option<Duration>) -> bool {
    appends > SPARE_APPENDS_MAX + snapshot_bytes / SNAPSHOT_BYTES_PER_APPEND
        && snapshot_age.is_none_or(|age| age >= SNAPSHOT_PAUSE)
}

/// Appends the records in batches of about `append_bytes`, and returns their total encoded size.
async fn append_in_batches(
    log: &mut TableLog,
    records: &[Record],
    settings: &Settings,
) -> Result<usize, AppendError> {
    let (mut rest, mut total_bytes) = (records.iter(), 0);
    while rest.len() > 0 {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for record in rest.by_ref().take(APPEND_RECORDS_MAX).map(Record::encode) {
            bytes += record.len();
            batch.push(record);
            if bytes >= settings.append_bytes {
                break;
            }
        }
        log.append(&batch).await?;
        total_bytes += bytes;
    }
    Ok(total_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recent_or_large_snapshot_postpones_the_next() {
        let seconds = |seconds| Some(Duration::from_secs(seconds));
        assert!(!are_too_many(256, 0, None));
        assert!(are_too_many(257, 0, None));
        assert!(!are_too_many(10_000, 0, seconds(29)));
        assert!(are_too_many(257, 0, seconds(30)));
        assert!(!are_too_many(768, 1 << 20, seconds(30)));
        assert!(are_too_many(769, 1 << 20, seconds(30)));
    }
}
