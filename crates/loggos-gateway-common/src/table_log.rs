//! Keeps a table in a log: replays the records into memory, appends changes, and trims the records
//! that have been rewritten.
//!
//! Each user supplies the record format, as a [`Replay`], and decides when to compact:
//!
//! | table | concurrent writers | compaction |
//! |---|---|---|
//! | S2's catalog | retry if the tail has moved | each change copies a few old entries forward |
//! | Kafka's topics and brokers | each record is a compare-and-swap | a labelled snapshot |
//! | Kafka's consumer groups | a new writer fences the old one | the state as ordinary records |
//!
//! A record is trimmed only after its replacement is durable. In the other order, a crash between
//! the two steps would lose the table.

use loggos_client::stored::{Part, StoredRead};
use loggos_client::{
    AppendError, AppendOptions, AsRecord, Client, ClientError, FenceToken, LOST_HEADER, LogConfig,
    LogId, Position, ProduceError, ReadLevel, ReadOptions, Record,
};
use loggos_protocol::kafka::READ_FOR_COPY;
use loggos_protocol::transaction::Transactor;

/// State that is built from a log's records.
pub trait Replay {
    /// The error that ends a replay.
    type Error: From<ClientError>;

    /// Applies the next record. After an error, the next replay begins with the same record.
    fn apply(&mut self, record: Record) -> Result<(), Self::Error>;

    /// Called instead of `apply` for an unreadable record that an operator has abandoned.
    fn skip_lost(&mut self, _position: Position) {}

    /// Called when unread records have been trimmed. Those records may have removed entries, so an
    /// implementation must either clear its state, which is then rebuilt from `first`, or fail.
    fn restart(&mut self, first: Position) -> Result<(), Self::Error> {
        Err(ClientError::Trimmed { first }.into())
    }
}

/// Where a replay ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    /// At the log's current tail, which makes the replay a linearizable read.
    Tail,
    /// At this position, which must not be beyond the tail.
    Exactly(Position),
    /// Like `Exactly`, but does not wait for open transactions, whose records are applied too.
    WithUndecided(Position),
}

/// A table's log, and the position up to which its records have been applied in memory.
#[derive(Debug)]
pub struct TableLog {
    client: Client,
    fence: Option<FenceToken>,
    next: Position,
}

impl TableLog {
    /// Creates a cursor at position `next` in the log of `client`. Appends and trims use the
    /// fencing token `fence`.
    pub fn new(client: Client, fence: Option<FenceToken>, next: Position) -> TableLog {
        TableLog { client, fence, next }
    }

    /// Fences off earlier writers by appending `claim` with a higher fencing token. Returns a
    /// cursor just after that record. Creates the log if necessary.
    pub async fn take_over<E: From<ClientError> + From<AppendError>>(
        client: &Client,
        name: &str,
        claim: impl AsRecord,
    ) -> Result<TableLog, E> {
        let (log, fence) = match client.find_log(name, ReadLevel::ReadIndex).await? {
            Some(status) => (LogId(status.log), status.fence),
            None => (client.create_log(&LogConfig::named(name)).await?, 0),
        };
        let (client, fence) = (client.of_log(log), Some(FenceToken(fence.saturating_add(1))));
        let claimed = client.append_if(AppendOptions { fence, if_tail: None }, &[claim]).await?;
        Ok(TableLog::new(client, fence, claimed.first.plus(1)))
    }

    /// Returns the client that is bound to the table's log.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the position of the next record to apply.
    pub fn next(&self) -> Position {
        self.next
    }

    /// Applies the unread records to `state`. The position advances with each record, so a replay
    /// that has failed or was cancelled can be continued.
    pub async fn replay<S: Replay>(&mut self, state: &mut S, until: Until) -> Result<(), S::Error> {
        let end = match until {
            Until::Tail => None,
            Until::Exactly(end) | Until::WithUndecided(end) => Some(end),
        };
        while end.is_none_or(|end| self.next < end) {
            let read = match self.read(until).await {
                Err(ClientError::Trimmed { first }) => {
                    state.restart(first)?;
                    self.next = first;
                    continue;
                }
                read => read?,
            };
            for part in &read.parts {
                let Part::Records(batch) = part else {
                    let target = format!("log {}", self.client.log());
                    let why = format!("a Kafka batch at or after position {}", self.next);
                    return Err(ClientError::BadAnswer { target, why }.into());
                };
                for record in batch.iter().take_while(|it| end.is_none_or(|end| it.position < end))
                {
                    let position = record.position;
                    if record.headers.get(LOST_HEADER).is_some() {
                        state.skip_lost(position);
                    } else {
                        state.apply(record)?;
                    }
                    self.next = position.plus(1);
                }
            }
            // The read may have ended with a gap.
            self.next = end.map_or(read.next, |end| end.min(read.next));
            if until == Until::Tail && self.next >= read.tail {
                break;
            }
        }
        Ok(())
    }

    async fn read(&self, until: Until) -> Result<StoredRead, ClientError> {
        if let Until::WithUndecided(_) = until {
            let options = ReadOptions { records_max: READ_FOR_COPY, ..ReadOptions::default() };
            return self.client.read_stored(self.next, options).await;
        }
        let log = self.client.clone().with_lost_records();
        Ok(log.read(self.next, ReadOptions::default()).await?.into())
    }

    /// Appends records if the log still ends at [`TableLog::next`], and moves past them. They are
    /// not replayed, so the caller must apply them itself. An error leaves the position unchanged.
    pub async fn append(&mut self, records: &[impl AsRecord]) -> Result<(), AppendError> {
        let options = AppendOptions { fence: self.fence, if_tail: Some(self.next) };
        let appended = self.client.append_if(options, records).await?;
        self.next = appended.first.plus(appended.count.into());
        Ok(())
    }

    /// Like [`TableLog::append`], for several appends that each belong to a transaction. Returns
    /// the position of each, or why its transaction has rejected it.
    pub async fn append_in_transactions<R: AsRecord>(
        &mut self,
        appends: &[(Transactor, Vec<R>)],
    ) -> Result<Vec<Result<Position, ProduceError>>, AppendError> {
        let mut results = Vec::with_capacity(appends.len());
        // The appends are pipelined. After a rejection, the later ones miss their positions and are
        // sent again.
        while let rest @ [_, ..] = &appends[results.len()..] {
            let (mut queued, mut tail) = (Vec::new(), self.next);
            for (user, records) in rest {
                let options = AppendOptions { fence: self.fence, if_tail: Some(tail) };
                queued.push(self.client.queue_in_transaction(*user, options, records).await);
                tail = tail.plus(records.len() as u64);
            }
            let mut is_in_place = true;
            for (append, (_, records)) in queued.into_iter().zip(rest) {
                match append.await {
                    Ok(first) if is_in_place => {
                        self.next = first.plus(records.len() as u64);
                        results.push(Ok(first));
                    }
                    Ok(tail) => return Err(AppendError::TailMoved { tail }),
                    Err(ProduceError::Append(error)) if !error.had_no_effect() => {
                        return Err(error);
                    }
                    Err(_) if !is_in_place => {}
                    Err(ProduceError::Append(
                        error @ (AppendError::TailMoved { .. }
                        | AppendError::Fenced { .. }
                        | AppendError::Unavailable(_)),
                    )) => return Err(error),
                    Err(rejection) => {
                        is_in_place = false;
                        results.push(Err(rejection));
                    }
                }
            }
        }
        Ok(results)
    }

    /// Calls `write` to append a snapshot of the table as of [`TableLog::next`]. If that succeeds,
    /// trims the records before that position, or before `kept` if the snapshot lacks that record.
    pub async fn rewrite<T, E: From<ClientError> + From<AppendError>>(
        &mut self,
        kept: Option<Position>,
        write: impl AsyncFnOnce(&mut TableLog) -> Result<T, AppendError>,
    ) -> Result<T, E> {
        let covered = kept.unwrap_or(self.next);
        let written = write(self).await?;
        self.trim(covered).await?;
        Ok(written)
    }

    /// Trims the records below `before`, and returns the log's new first position. Their
    /// replacements must already be durable.
    pub async fn trim(&self, before: Position) -> Result<Position, ClientError> {
        self.client.trim_unchecked(before, self.fence).await
    }
}
