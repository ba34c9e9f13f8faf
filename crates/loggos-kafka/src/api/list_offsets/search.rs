//! Searches a partition by record timestamp. Timestamps need not be in order.
//!
//! Each stored batch has a [`TimeBound`]: the highest timestamp in a range of earlier records.
//! Following these ranges back from the tail divides the partition into *stretches*. Within a
//! stretch the bounds never decrease, so a binary search is exact.
//!
//! A stretch without a bound is scanned, because any of its records may be out of order.

use std::ops::Range;

use loggos_client::stored::{Part, StoredRead};
use loggos_client::{Client, ClientError, LogId, LogStatus, Position, ReadOptions};
use loggos_protocol::kafka::fields::at;
use loggos_protocol::kafka::{
    INFLATED_BYTES_MAX, KafkaRecord, RecordStream, StoredBatch, TimeBound, timestamp_of,
};

use super::Isolation;
use crate::accounts::{Account, Usage};
use crate::caller::Caller;
use crate::scanned_times::ScannedTimes;
use crate::store_errors;

/// A binary search ends when about this much is left to scan.
const WINDOW_BYTES: u64 = 1 << 20;
/// The maximum number of batches to read when following time bounds back from the tail. Older
/// records are treated as having no bound.
const HOPS_MAX: usize = 1024;
const READ_BYTES: u32 = 1 << 20;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Found {
    pub(crate) offset: u64,
    pub(super) timestamp_ms: i64,
}

struct Stretch {
    offsets: Range<u64>,
    highest_ms: Option<i64>,
}

pub(crate) struct Search<'a> {
    client: Client,
    /// The account whose quota and memory the reads use.
    account: Option<&'a Account>,
    scanned: Option<&'a ScannedTimes>,
    kept: Range<u64>,
    /// The number of average-sized records in [`WINDOW_BYTES`].
    window: u64,
}

impl<'a> Search<'a> {
    pub(super) fn new(
        caller: &'a Caller,
        (client, isolation): (&Client, Isolation),
        log: &LogStatus,
    ) -> Search<'a> {
        let scanned =
            Some(&caller.app.scanned_times[usize::from(isolation == Isolation::Committed)]);
        Search { account: Some(&caller.account), scanned, ..Search::without_quota(client, log) }
    }

    pub(crate) fn without_quota(client: &Client, log: &LogStatus) -> Search<'a> {
        let average_bytes = log.bytes / (log.tail - log.first).max(1);
        Search {
            client: client.of_log(LogId(log.log)),
            account: None,
            scanned: None,
            kept: log.first..log.tail,
            window: WINDOW_BYTES.div_ceil(average_bytes.max(1)),
        }
    }

    /// Finds the first record with this timestamp or a later one.
    pub(crate) async fn first_since(self, time_ms: i64) -> Result<Option<Found>, ClientError> {
        for stretch in self.stretches().await?.iter().rev() {
            if let Some(found) = self.first_within(stretch, time_ms).await? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Finds the first record with the highest timestamp.
    pub(super) async fn highest(self) -> Result<Option<Found>, ClientError> {
        let mut best: Option<Found> = None;
        for stretch in self.stretches().await? {
            let least_ms = best.map_or(0, |best| best.timestamp_ms);
            match stretch.highest_ms {
                Some(highest_ms) if highest_ms < least_ms => continue,
                Some(highest_ms) => {
                    // If the record with `highest_ms` has been trimmed, fall back to a scan.
                    if let Some(found) = self.first_within(&stretch, highest_ms).await? {
                        best = Some(found);
                        continue;
                    }
                }
                None => {}
            }
            best = self.highest_within(stretch.offsets, least_ms).await?.or(best);
        }
        Ok(best)
    }

    /// Starts from the highest timestamp that earlier scans have seen, so that it can skip what
    /// they have read. That record may have been removed since.
    async fn highest_within(
        &self,
        range: Range<u64>,
        least_ms: i64,
    ) -> Result<Option<Found>, ClientError> {
        let seen_ms = self.scanned.and_then(|of| of.highest_ms(self.client.log(), range.clone()));
        if let Some(seen_ms) = seen_ms.filter(|seen_ms| *seen_ms > least_ms)
            && let Some(found) = self.scan(range.clone(), seen_ms, Goal::Highest).await?
        {
            return Ok(Some(found));
        }
        self.scan(range, least_ms, Goal::Highest).await
    }

    /// Divides the retained records into stretches, newest first.
    async fn stretches(&self) -> Result<Vec<Stretch>, ClientError> {
        let Range { start: first, mut end } = self.kept;
        let (mut stretches, mut behind, mut step) = (Vec::new(), end, 1);
        for _ in 0..HOPS_MAX {
            if behind <= first {
                break;
            }
            if let Some(TimeBound { from, until, highest_ms }) = self.bound_at(behind - 1).await?
                && until > first
            {
                stretches.push(Stretch { offsets: until..end, highest_ms: None });
                stretches.push(Stretch {
                    offsets: from.max(first)..until,
                    highest_ms: Some(highest_ms),
                });
                (end, behind, step) = (from.max(first), from, 1);
            } else {
                (behind, step) = (behind.saturating_sub(step), step.saturating_mul(4));
            }
        }
        stretches.push(Stretch { offsets: first..end, highest_ms: None });
        Ok(stretches)
    }

    async fn first_within(
        &self,
        stretch: &Stretch,
        time_ms: i64,
    ) -> Result<Option<Found>, ClientError> {
        let Range { mut start, end } = stretch.offsets;
        let (mut low, mut high) = (start, end);
        match stretch.highest_ms {
            Some(highest_ms) if highest_ms < time_ms => return Ok(None),
            Some(_) => {
                while high - low > self.window {
                    let middle = low.midpoint(high);
                    match self.bound_at(middle).await?.filter(|bound| {
                        (bound.from..=bound.until).contains(&start)
                            && bound.until > stretch.offsets.start
                    }) {
                        Some(bound) if bound.highest_ms >= time_ms => high = middle,
                        bound => {
                            (low, start) = (middle + 1, bound.map_or(start, |bound| bound.until))
                        }
                    }
                }
            }
            None => {}
        }
        self.scan(start..end, time_ms, Goal::First).await
    }

    /// Reads the time bound of the batch that contains `offset`, if it has a valid one.
    async fn bound_at(&self, offset: u64) -> Result<Option<TimeBound>, ClientError> {
        let read = self.read(offset, 1).await?;
        let Some(Part::Batch(part)) = read.parts.first() else { return Ok(None) };
        Ok(Some(part.batch().time_bound())
            .filter(|bound| bound.from < bound.until && bound.until <= offset))
    }

    /// Scans `range` for records with a timestamp of at least `least_ms`. Returns the first one or
    /// the one with the highest timestamp, depending on `goal`.
    async fn scan(
        &self,
        mut range: Range<u64>,
        mut least_ms: i64,
        goal: Goal,
    ) -> Result<Option<Found>, ClientError> {
        let (mut best, log) = (None, self.client.log());
        loop {
            range.start =
                self.scanned.map_or(range.start, |of| of.skip(log, range.start, least_ms));
            if range.is_empty() {
                return Ok(best);
            }
            let needs_one = range.end - range.start == 1;
            let read = self.read(range.start, if needs_one { 1 } else { READ_BYTES }).await?;
            for part in &read.parts {
                for found in candidates(part, least_ms).take_while(|found| found.offset < range.end)
                {
                    if found.timestamp_ms < least_ms {
                        continue;
                    }
                    if goal == Goal::First || found.timestamp_ms == i64::MAX {
                        return Ok(Some(found));
                    }
                    (best, least_ms) = (Some(found), found.timestamp_ms + 1);
                }
                tokio::task::consume_budget().await;
            }
            if let Some((scanned, highest_ms)) = self.scanned.zip(highest_of(&read)) {
                scanned.note(log, range.start..read.next.0, highest_ms);
            }
            range.start = read.next.0;
        }
    }

    /// Reads from `offset`, or from the log's first record if `offset` has been trimmed.
    async fn read(&self, offset: u64, bytes_max: u32) -> Result<StoredRead, ClientError> {
        let mut _memory = None;
        if let Some(account) = self.account {
            account.charge(Usage::ReadBytes, 0).await;
            _memory = Some(account.budgets.fetches.reserve(READ_BYTES as usize).await);
        }
        let (mut from, options) =
            (Position(offset), ReadOptions { bytes_max, ..ReadOptions::default() });
        loop {
            match self.client.try_read_stored(from, options).await.map_err(store_errors::report) {
                Err(ClientError::Trimmed { first }) => from = first,
                read => {
                    if let (Some(account), Ok(read)) = (self.account, &read) {
                        account.count(Usage::ReadBytes, read.bytes);
                    }
                    return read;
                }
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Goal {
    First,
    Highest,
}

fn highest_of(read: &StoredRead) -> Option<i64> {
    let of_part = |part: &Part| match part {
        Part::Batch(part) => Some(part.batch().header.highest_ms()),
        Part::Records(_) => candidates(part, i64::MIN).map(|found| found.timestamp_ms).max(),
    };
    read.parts.iter().filter_map(of_part).max()
}

/// Yields the offset and timestamp of each record in `part`. Skips a batch whose header shows that
/// all its records are older than `least_ms`.
fn candidates(part: &Part, least_ms: i64) -> Box<dyn Iterator<Item = Found> + '_> {
    let found = |(offset, timestamp_ms)| Found { offset, timestamp_ms };
    match part {
        Part::Batch(part) if part.batch().header.highest_ms() < least_ms => {
            Box::new(std::iter::empty())
        }
        Part::Batch(part) => Box::new((part.first.0..).zip(timestamps(part.batch())).map(found)),
        Part::Records(records) => {
            let all = records.positions().zip(records.parts());
            Box::new(all.filter(|(_, (parts, _))| !parts.is_lost()).map(
                move |(position, (parts, arrival_ms))| {
                    found((position.0, timestamp_of(&parts, arrival_ms)))
                },
            ))
        }
    }
}

/// Yields the timestamps of a batch's records, stopping at the first malformed record.
fn timestamps(batch: StoredBatch<'_>) -> impl Iterator<Item = i64> {
    let (header, records) = (batch.header, &batch.bytes()[at::RECORDS..]);
    let mut stream = header
        .codec()
        .and_then(|codec| RecordStream::new(codec, records.into(), INFLATED_BYTES_MAX).ok());
    let all = std::iter::from_fn(move || {
        let (record, _) =
            KafkaRecord::decode(stream.as_mut()?.next_record().ok()??, header.base_ms())?;
        Some(header.append_time_ms().unwrap_or(record.timestamp_ms))
    });
    all.skip(batch.skipped as usize).take(batch.block.records as usize)
}
