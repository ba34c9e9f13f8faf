//! Searches a partition by the timestamps that consumers see, which producers may have chosen.
//!
//! Those timestamps need not be in order, and nodes keep no index of them. Bisection finds a place
//! where they cross the wanted time, and a scan of the window before that place finds the first
//! match. The result is exact unless a record is out of order by more than the window.

use std::ops::Range;

use loggos_client::{Client, ClientError, LogId, LogStatus, Position, ReadOptions};

use crate::accounts::{Account, Usage};
use crate::caller::Caller;
use crate::records::timestamp_of;
use crate::store_errors;

const WINDOW_BYTES: u64 = 16 << 20;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Found {
    pub(crate) offset: u64,
    pub(super) timestamp_ms: i64,
}

pub(super) struct Search<'a> {
    client: Client,
    account: &'a Account,
    kept: Range<u64>,
    /// How many records of average size fill the window.
    window: u64,
}

impl<'a> Search<'a> {
    pub(super) fn new(caller: &'a Caller, log: &LogStatus) -> Search<'a> {
        let average_bytes = log.bytes / (log.tail - log.first).max(1);
        Search {
            client: caller.client.of_log(LogId(log.log)),
            account: &caller.account,
            kept: log.first..log.tail,
            window: WINDOW_BYTES.div_ceil(average_bytes.max(1)),
        }
    }

    /// Finds the first record with this timestamp or a later one.
    pub(super) async fn first_since(self, time_ms: i64) -> Result<Option<Found>, ClientError> {
        let matches = |record: Found| record.timestamp_ms >= time_ms;
        let (mut low, mut high) = (self.kept.start, self.kept.end);
        while low < high && high - self.kept.start > self.window {
            let middle = low.midpoint(high);
            match self.scan(middle..middle + 1, matches).await? {
                Some(_) => high = middle,
                None => low = middle + 1,
            }
        }
        self.scan(high.saturating_sub(self.window)..self.kept.end, matches).await
    }

    /// Finds the first record with the highest timestamp in the last window.
    pub(super) async fn highest(self) -> Result<Option<Found>, ClientError> {
        let mut highest: Option<Found> = None;
        let note = |record: Found| {
            if record.timestamp_ms > highest.map_or(-1, |highest| highest.timestamp_ms) {
                highest = Some(record);
            }
            false
        };
        self.scan(self.kept.end.saturating_sub(self.window)..self.kept.end, note).await?;
        Ok(highest)
    }

    /// Returns the first record in `range` that matches. Skips trimmed records.
    async fn scan(
        &self,
        mut range: Range<u64>,
        mut matches: impl FnMut(Found) -> bool,
    ) -> Result<Option<Found>, ClientError> {
        while !range.is_empty() {
            let mut options = ReadOptions::default();
            options.records_max = (range.end - range.start).min(options.records_max.into()) as u32;
            self.account.charge(Usage::ReadBytes, 0).await;
            let _memory = self.account.budgets.fetches.reserve(options.bytes_max as usize).await;
            let read = self.client.try_read(Position(range.start), options).await;
            let batch = match read.map_err(store_errors::report) {
                Err(ClientError::Trimmed { first }) => {
                    range.start = first.0;
                    continue;
                }
                batch => batch?,
            };
            self.account.count(Usage::ReadBytes, batch.block_bytes());
            for ((parts, arrival_ms), offset) in batch.parts().zip(range.start..) {
                let record = Found { offset, timestamp_ms: timestamp_of(&parts, arrival_ms) };
                if matches(record) {
                    return Ok(Some(record));
                }
            }
            range.start = batch.next().0;
        }
        Ok(None)
    }
}
