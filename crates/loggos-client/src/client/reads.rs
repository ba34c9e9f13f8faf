//! The client's reads of records.

use loggos_protocol::kafka::{READ_AS_STORED, READ_FOR_COPY};
use loggos_protocol::{ErrorCode, Position};
use tokio::time::{Instant, sleep};

use super::{Client, bad_answer, reply_of};
use crate::error::ReadError;
use crate::network::link::Backoff;
use crate::network::session::{Operation, Reply};
use crate::reading::detour::has_time_to_retry;
use crate::reading::stored::StoredRead;
use crate::{ClientError, ClientOptions, ReadOptions, ReadRequest, RecordBatch};

/// The two forms in which records are returned.
trait ReadResult: Sized {
    fn records_max(wanted: u32) -> u32;

    /// Returns the records, and the position of the first one if there are any.
    fn of(reply: Reply) -> Result<(Option<Position>, Self), Reply>;

    /// Only a [`RecordBatch`] is checked for lost records.
    fn first_lost(&self) -> Option<(Position, u32)> {
        None
    }
}

impl ReadResult for RecordBatch {
    fn records_max(wanted: u32) -> u32 {
        wanted.min(READ_FOR_COPY - 1)
    }

    fn of(reply: Reply) -> Result<(Option<Position>, Self), Reply> {
        let Reply::Records(batch) = reply else { return Err(reply) };
        Ok(((!batch.is_empty()).then(|| batch.first()), batch))
    }

    fn first_lost(&self) -> Option<(Position, u32)> {
        RecordBatch::first_lost(self)
    }
}

impl ReadResult for StoredRead {
    fn records_max(wanted: u32) -> u32 {
        if wanted == READ_FOR_COPY { wanted } else { READ_AS_STORED }
    }

    fn of(reply: Reply) -> Result<(Option<Position>, Self), Reply> {
        let Reply::Stored(read) = reply else { return Err(reply) };
        Ok(((!read.parts.is_empty()).then_some(read.first), read))
    }
}

/// # Reading records from a log
impl Client {
    /// Returns a client whose reads and subscribers get a placeholder for each lost record, and
    /// must check [`Record::is_lost`](crate::Record::is_lost). By default they fail at its position
    /// with [`ErrorCode::Corrupted`]. Clients for other logs inherit this setting.
    ///
    /// Only an operator can give a record up, with `log abandon` or `restore --allow-gaps`.
    #[must_use]
    pub fn with_lost_records(self) -> Client {
        Client { accepts_lost: true, ..self }
    }

    /// Reads records starting at `from`. The batch is empty if that position has no record yet.
    /// It ends before a [lost](Client::with_lost_records) record.
    ///
    /// # Errors
    /// [`ClientError::Trimmed`] when `from` is below the oldest record that is kept. Otherwise
    /// [`ClientError`]; a read has no effect, so it is retried until `operation_timeout`.
    pub async fn read(
        &self,
        from: Position,
        options: ReadOptions,
    ) -> Result<RecordBatch, ClientError> {
        self.read_with_retries(from, options).await
    }

    /// Like [`Client::read`], but returns Kafka's batches whole, and has no limit on records.
    #[doc(hidden)]
    pub async fn read_stored(
        &self,
        from: Position,
        options: ReadOptions,
    ) -> Result<StoredRead, ClientError> {
        self.read_with_retries(from, options).await
    }

    async fn read_with_retries<T: ReadResult>(
        &self,
        from: Position,
        options: ReadOptions,
    ) -> Result<T, ClientError> {
        let (deadline, mut backoff) = (self.deadline(), None);
        loop {
            let called_at = Instant::now();
            let error = match self.read_by(from, options, deadline).await {
                Err(ReadError::Store(
                    error @ ClientError::Server { code: ErrorCode::Unavailable, .. },
                )) => error,
                result => return Ok(result?),
            };
            let pause = backoff.get_or_insert_with(|| Backoff::new(self.inner.seed())).next();
            if !has_time_to_retry(called_at, pause, deadline) {
                return Err(error);
            }
            sleep(pause).await;
        }
    }

    /// Like [`Client::read`], but returns a failure of the [tier](crate::tier)'s store without
    /// retrying. Use it where a waiting read holds resources that other requests need.
    ///
    /// # Errors
    /// [`ReadError`], which distinguishes object store errors from all others.
    pub async fn try_read(
        &self,
        from: Position,
        options: ReadOptions,
    ) -> Result<RecordBatch, ReadError> {
        self.read_by(from, options, self.deadline()).await
    }

    /// Combines [`Client::try_read`] and [`Client::read_stored`].
    #[doc(hidden)]
    pub async fn try_read_stored(
        &self,
        from: Position,
        options: ReadOptions,
    ) -> Result<StoredRead, ReadError> {
        self.read_by(from, options, self.deadline()).await
    }

    async fn read_by<T: ReadResult>(
        &self,
        from: Position,
        mut options: ReadOptions,
        deadline: Instant,
    ) -> Result<T, ReadError> {
        loop {
            let records: T = self.read_once(from, options, deadline).await?;
            match records.first_lost().filter(|_| !self.accepts_lost) {
                None => return Ok(records),
                Some((_, intact @ 1..)) if intact != options.records_max => {
                    options.records_max = intact;
                }
                Some((position, _)) => return Err(ReadError::Other(ClientError::lost(position))),
            }
        }
    }

    async fn read_once<T: ReadResult>(
        &self,
        from: Position,
        options: ReadOptions,
        deadline: Instant,
    ) -> Result<T, ReadError> {
        let ClientOptions { stall_timeout, operation_timeout, .. } = self.inner.options;
        let wait_max = stall_timeout.min(operation_timeout) / 2;
        let wait_ms = options.wait.min(wait_max).as_millis().min(u128::from(u32::MAX)) as u32;
        let ReadOptions { level, records_max, bytes_max, wait: _ } = options;
        let records_max = T::records_max(records_max);
        let ask = ReadRequest { log: self.log, from, records_max, bytes_max, level, wait_ms };
        let outcome = self.perform(&Operation::Read(ask), deadline).await;
        let is_of_store = matches!(&outcome, Ok((reply, _)) if reply.is_store_error());
        let (answer, target) = reply_of(outcome).map_err(if is_of_store {
            ReadError::Store
        } else {
            ReadError::Other
        })?;
        match T::of(answer) {
            Ok((Some(first), _)) if first != from => {
                let why = format!("it sent records from {first}, but {from} was requested");
                Err(ReadError::Other(ClientError::BadAnswer { target, why }))
            }
            Ok((_, records)) => Ok(records),
            Err(other) => Err(ReadError::Other(bad_answer(target, &other))),
        }
    }
}
