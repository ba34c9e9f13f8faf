//! Trims and retention: the calls that delete a log's records, and their checks against slips.
//!
//! A tail never shrinks and a log's number is never reused. So a position that is within the tail
//! at one moment is still within it when the trim is applied, and the nodes need not check it.

use std::time::UNIX_EPOCH;

use loggos_protocol::{ErrorCode, FenceToken, LogId, LogStatus, Position, ReadLevel, Retention};

use crate::client::Client;
use crate::error::{ClientError, TrimError};
use crate::network::session::Operation;

/// A record that expires this soon counts as deleted by a new retention, because nobody would
/// notice a wrong unit in time.
const NOTICE_S: u64 = 3600;

/// # Deleting records by trims and retention
impl Client {
    /// Drops the log's records below `before`. Returns the position of the oldest retained record,
    /// or the tail if there is none. This position never decreases, so it exceeds `before` if the
    /// log was already trimmed further.
    ///
    /// With a `fence`, the trim succeeds only if the log has not accepted a higher fencing token,
    /// and it raises the fence to this token. An access token needs [`crate::Action::Append`] to
    /// raise the fence in this way.
    ///
    /// # Errors
    /// [`ClientError`], with [`ErrorCode::Fenced`] if the log has accepted a higher fencing token,
    /// and with [`ErrorCode::BadRequest`] if `before` is beyond the tail, as a timestamp or a
    /// position in another log may be. [`Client::trim_all`] empties a log.
    pub async fn trim(
        &self,
        before: Position,
        fence: Option<FenceToken>,
    ) -> Result<Position, ClientError> {
        self.trim_strict(before, fence).await.map_err(|error| match error {
            TrimError::Client(error) => error,
            beyond => refused(format!("{beyond}; `trim_all` drops all records")),
        })
    }

    /// Like [`Client::trim`], but has an error of its own for a position beyond the tail.
    ///
    /// # Errors
    /// [`TrimError::BeyondTail`], or the other errors of [`Client::trim`].
    ///
    /// ```no_run
    /// # use loggos_client::{Client, Position, TrimError};
    /// # async fn example(client: Client) -> Result<(), TrimError> {
    /// let first = client.trim_strict(Position(1_000_000), None).await?;
    /// println!("the oldest record is at {first}");
    /// # Ok(())
    /// # }
    /// ```
    pub async fn trim_strict(
        &self,
        before: Position,
        fence: Option<FenceToken>,
    ) -> Result<Position, TrimError> {
        let tail = self.tail(ReadLevel::ReadIndex).await?;
        if before > tail {
            return Err(TrimError::BeyondTail { before, tail });
        }
        Ok(self.trim_unchecked(before, fence).await?)
    }

    /// Drops every record that was appended before this call, and returns the log's new first
    /// position. Records that are appended during the call may be kept.
    ///
    /// # Errors
    /// The errors of [`Client::trim`].
    pub async fn trim_all(&self, fence: Option<FenceToken>) -> Result<Position, ClientError> {
        self.trim_unchecked(self.tail(ReadLevel::ReadIndex).await?, fence).await
    }

    /// Sets the log's retention, unless a lower limit would delete some of its present records
    /// within an hour. To check that, the call lists the logs of the group.
    ///
    /// # Errors
    /// [`ClientError`], with [`ErrorCode::BadRequest`] if records would be deleted. Use
    /// [`Client::force_retention`] if that is the purpose.
    pub async fn set_retention(&self, retention: Retention) -> Result<(), ClientError> {
        retention.validate().map_err(ClientError::Options)?;
        if retention != Retention::default() && self.tail(ReadLevel::ReadIndex).await?.0 > 0 {
            let logs = self.list_logs_of_group("", usize::MAX, ReadLevel::ReadIndex).await?;
            if let Some(log) = logs.iter().find(|log| log.log == self.log().0)
                && let Some(loss) = self.retention_loss(log, retention).await
            {
                return Err(refused(format!("{loss}; `force_retention` sets it anyway")));
            }
        }
        self.force_retention(retention).await
    }

    /// Sets the log's retention, however many records that deletes.
    ///
    /// # Errors
    /// [`ClientError`]
    pub async fn force_retention(&self, retention: Retention) -> Result<(), ClientError> {
        retention.validate().map_err(ClientError::Options)?;
        self.ask_done(&Operation::SetRetention { log: self.log(), retention }).await
    }

    /// Describes the records that the lowered limits of a `new` retention would delete within an
    /// hour. Returns `None` if there are certainly none.
    #[doc(hidden)]
    pub async fn retention_loss(&self, log: &LogStatus, new: Retention) -> Option<String> {
        let (held, old) = (log.tail - log.first, log.retention);
        let lowered = |old: Option<u64>, new: Option<u64>| {
            new.filter(|new| held > 0 && old.is_none_or(|old| *new < old))
        };
        let by_count =
            lowered(old.records, new.records).map_or(0, |kept| held.saturating_sub(kept));
        let excess = lowered(old.bytes, new.bytes).map_or(0, |kept| log.bytes.saturating_sub(kept));
        let by_size = (u128::from(held) * u128::from(excess)).div_ceil(log.bytes.max(1).into());
        let by_age = match lowered(old.age_s, new.age_s) {
            None => Ok(0),
            Some(..=NOTICE_S) => Ok(held),
            Some(age_s) => {
                let now_s = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
                let oldest_ms = (now_s + NOTICE_S).saturating_sub(age_s) * 1000;
                let found = self.of_log(LogId(log.log));
                let kept = found.find_time(oldest_ms, ReadLevel::ReadIndex).await;
                kept.map(|kept| kept.0.saturating_sub(log.first))
            }
        };
        let name = &log.name;
        match by_age.map(|by_age| by_age.max(by_count).max(by_size as u64).min(held)) {
            Ok(0) => None,
            Ok(count) => Some(format!(
                "this retention deletes {count} of the {held} records in the log {name:?} within \
                 an hour"
            )),
            Err(error) => Some(format!(
                "this retention may delete records of the log {name:?}, whose ages cannot be read \
                 ({error})"
            )),
        }
    }
}

fn refused(text: String) -> ClientError {
    ClientError::Server { code: ErrorCode::BadRequest, text }
}
