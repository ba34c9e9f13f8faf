//! Divides the size limit of each fetch response among the partitions that have records.
//!
//! A node reads whole batches from its disk, so a few large reads cost much less than many small
//! ones. The partitions that do not fit into one response come first in the next.

use std::time::Duration;

use futures_util::future::join_all;
use loggos_client::LogId;
use loggos_protocol::OVERSIZE_RECORD_BYTES_MAX;
use tokio::time::sleep;

use super::contended;
use super::partition::Partition;
use super::pauses::Pauses;
use super::read_ahead::ReadAhead;
use super::routes::Redirects;
use super::session::Session;
use crate::budget::{Reservation, SHARE_BYTES};
use crate::caller::Caller;

/// The most concurrent reads of one fetch.
const CONCURRENCY: usize = 32;
/// Limits the total size of concurrent reads, assuming that each returns the largest batch that its
/// topic allows. The limit is lower if the process has little memory to spare.
const WAVE_BYTES_MAX: usize = 64 << 20;
/// The minimum size limit of a read, unless the request allows less. A partition with a smaller
/// backlog is not read ahead.
const READ_BYTES_MIN: usize = 64 * 1024;
/// An assignment of up to this many partitions never counts as growing, because clients start
/// fetching all of them at once.
const SMALL_ASSIGNMENT: usize = 32;
/// How long a fetch waits for the memory of its records before it may give way to other requests.
const MEMORY_WAIT_MIN: Duration = Duration::from_secs(5);

/// The state that a connection keeps from one fetch to the next.
#[derive(Default)]
pub(crate) struct Rotation {
    /// The first log that did not fit into the last response. The next fetch starts with it.
    start: Option<LogId>,
    ahead: Vec<ReadAhead>,
    /// If the last response exceeded its size limit, the memory to reserve for the next one.
    /// Otherwise 0.
    oversize_bytes: usize,
    /// The largest number of partitions in any fetch so far.
    partitions_max: usize,
    pub(super) pauses: Pauses,
    pub(super) redirects: Redirects,
    pub(super) session: Option<Session>,
}

impl Rotation {
    /// Records a fetch's partition count, and returns whether it exceeds [`SMALL_ASSIGNMENT`] and
    /// all earlier counts. Such a fetch should not wait: librdkafka begins to fetch before it has
    /// started all its partitions, and waiting would delay the rest.
    pub(super) fn has_grown_to(&mut self, partitions: usize) -> bool {
        let before = self.partitions_max.max(SMALL_ASSIGNMENT);
        self.partitions_max = before.max(partitions);
        partitions > before
    }

    /// Returns the partitions that have records, ordered by log id, starting at `self.start` and
    /// wrapping around. The request's order is ignored because clients change it between fetches.
    fn ready<'a>(&self, partitions: &'a mut [Partition]) -> Vec<&'a mut Partition> {
        let mut ready = Vec::from_iter(partitions.iter_mut().filter(|of| of.has_records()));
        ready.sort_unstable_by_key(|partition| (partition.log() < self.start, partition.log()));
        ready
    }

    /// Reads partitions in rotation until the response is more than half full or no more can be
    /// read. Returns the size of the records and their memory reservation. `held` is the memory of
    /// the partitions.
    pub(super) async fn read(
        &mut self,
        caller: &Caller,
        partitions: &mut [Partition],
        bytes_max: usize,
        held: Option<&Reservation>,
    ) -> (usize, Reservation) {
        loop {
            let (bytes, memory) = self.try_read(caller, partitions, bytes_max, held).await;
            if let Some(memory) = memory {
                return (bytes, memory);
            }
            partitions.iter_mut().for_each(Partition::discard_records);
        }
    }

    /// One attempt at [`Rotation::read`]. Returns no reservation if a huge batch needs more memory
    /// than is free. The next call then waits for that memory.
    async fn try_read(
        &mut self,
        caller: &Caller,
        partitions: &mut [Partition],
        bytes_max: usize,
        held: Option<&Reservation>,
    ) -> (usize, Option<Reservation>) {
        let (mut ready, mut ahead) = (self.ready(partitions), std::mem::take(&mut self.ahead));
        let wanted = ready.iter().map(|of| of.bytes_max.max(of.expected_bytes()));
        let limit = bytes_max.min(wanted.sum());
        if limit == 0 {
            return (0, Some(Reservation::default()));
        }
        let (budgets, is_huge) =
            (&caller.account.budgets, self.oversize_bytes > OVERSIZE_RECORD_BYTES_MAX);
        let budget = if is_huge { &budgets.huge_fetches } else { &budgets.fetches };
        let reserved = limit.max(OVERSIZE_RECORD_BYTES_MAX).max(self.oversize_bytes);
        // Requests that wait for `held` may in turn be holding the memory that this one needs.
        let is_in_the_way = async {
            sleep(MEMORY_WAIT_MIN).await;
            contended(held).await;
        };
        let mut memory = tokio::select! {
            biased;
            memory = budget.reserve(reserved) => memory,
            () = is_in_the_way => return (0, Some(Reservation::default())),
        };
        let (mut rest, mut bytes) = (&mut ready[..], 0);
        while !rest.is_empty() && bytes <= bytes_max / 2 && bytes < limit {
            let wave_bytes_max = WAVE_BYTES_MAX.min(reserved + budget.spare_bytes());
            let mut shares = divide(rest, limit - bytes, wave_bytes_max);
            if is_huge {
                shares.truncate(1);
            }
            let wave = rest.split_off_mut(..shares.len()).expect("one share for each at most");
            let worst_bytes: usize = wave.iter().map(|of| of.batch_bytes_max()).sum();
            let _spare =
                budget.charge_spare(worst_bytes.min(wave_bytes_max).saturating_sub(reserved));
            let reads = Vec::from_iter(wave.iter_mut().zip(shares).map(|(partition, share)| {
                let started = ahead.extract_if(.., |ahead| partition.continues_with(ahead)).next();
                partition.read(caller, share, started)
            }));
            if join_all(reads).await.contains(&false) {
                rest = &mut [];
            }
            for partition in wave {
                partition.pause_after_failure(&mut self.pauses);
                // A read always returns its first batch, however large. Discard it if it overflows
                // the response.
                if bytes > 0 && bytes + partition.size() > limit {
                    partition.discard_records();
                    rest = &mut [];
                }
                bytes += partition.size();
            }
        }
        // Keep the previous estimate if nothing was read, for example after an error.
        if bytes > 0 {
            self.oversize_bytes =
                if bytes > limit { bytes.next_power_of_two().min(SHARE_BYTES) } else { 0 };
        }
        if bytes.min(SHARE_BYTES) > reserved {
            let Some(larger) = budgets.huge_fetches.try_reserve(bytes.min(SHARE_BYTES)) else {
                return (0, None);
            };
            memory = larger;
        }
        let mut skipped = ready.iter().skip(1).filter(|partition| partition.size() == 0);
        self.start = skipped.find_map(|partition| partition.log());
        memory.shrink_to(bytes);
        (bytes, Some(memory))
    }

    /// Starts reading for the next fetch, as long as there is spare memory.
    pub(super) fn read_ahead(
        &mut self,
        caller: &Caller,
        partitions: &mut [Partition],
        bytes_max: usize,
    ) {
        let (ready, budget) = (self.ready(partitions), &caller.account.budgets.fetches);
        for (partition, share) in ready.iter().zip(divide(&ready, bytes_max, WAVE_BYTES_MAX)) {
            if (READ_BYTES_MIN..=share.min(partition.bytes_max))
                .contains(&partition.expected_bytes())
                && partition.size() <= OVERSIZE_RECORD_BYTES_MAX
                && let Some(read) = partition.next_read(caller, share)
                && let Some(memory) = budget.reserve_spare(OVERSIZE_RECORD_BYTES_MAX)
            {
                self.ahead.push(ReadAhead::start(read, memory));
            }
        }
    }
}

/// Divides `room` bytes among as many leading partitions as fit, but at least one. Returns the size
/// limit of each partition's read.
fn divide(partitions: &[&mut Partition], mut room: usize, wave_bytes_max: usize) -> Vec<usize> {
    let (mut shares, mut worst_bytes) = (Vec::new(), 0);
    for partition in partitions.iter().take(CONCURRENCY) {
        let wanted = partition.expected_bytes().max(READ_BYTES_MIN.min(partition.bytes_max));
        worst_bytes += partition.batch_bytes_max().min(SHARE_BYTES);
        if (wanted > room || worst_bytes > wave_bytes_max) && !shares.is_empty() {
            break;
        }
        shares.push(wanted.min(room));
        room = room.saturating_sub(wanted);
    }
    let spare = room / shares.len().max(1);
    shares.into_iter().map(|share| share + spare).collect()
}
