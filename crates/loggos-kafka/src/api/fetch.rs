//! Fetch: reads several partitions, and waits if they have too few new records.

mod partition;
mod pauses;
mod read_ahead;
mod rotation;

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use loggos_gateway_common::metrics::METRICS;
use partition::{Partition, Sources};
pub(crate) use rotation::Rotation;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::topic_lookup::TopicKey;
use crate::accounts::Usage;
use crate::budget::Reservation;
use crate::caller::Caller;
use crate::error::Code;
use crate::wire::{Decoded, Reader, Writer};

/// The maximum size of the records in a response. The first batch may exceed it.
const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// The lowest value to which memory pressure reduces a response's size limit. A socket buffer
/// accepts this much even if the client is not reading.
const RESPONSE_BYTES_MIN: usize = 16 << 10;
/// The maximum number of concurrent lookups of partition bounds per fetch. Concurrent lookups share
/// a round trip to the quorum.
const LOOKUPS_MAX: usize = 256;
/// The usual size of a partition in a request, and the most partitions for which that size is
/// trusted to reserve memory.
const PARTITION_BYTES: usize = 28;
const RESERVED_MAX: usize = 8192;
const WAIT_MAX: Duration = Duration::from_secs(60);
/// The initial delay before a fetch reads again after finding some records, but less than
/// `bytes_min`. The delay doubles each time.
const REREAD_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) struct Fetch {
    wait: Duration,
    bytes_min: usize,
    bytes_max: usize,
    is_incremental: bool,
    /// Each topic, with the number of consecutive entries in `partitions` that belong to it.
    topics: Vec<(TopicKey, usize)>,
    partitions: Vec<Partition>,
}

impl Fetch {
    pub(crate) fn decode(input: &mut Reader) -> Decoded<Fetch> {
        if input.version < 15 {
            let _replica = input.i32()?;
        }
        let wait = Duration::from_millis(input.i32()?.max(0) as u64).min(WAIT_MAX);
        let bytes_min = input.i32()?.max(0) as usize;
        let bytes_max = (input.i32()?.max(1) as usize).min(RESPONSE_BYTES_MAX);
        let _isolation = input.i8()?;
        let session = input.since(7, |input| Ok((input.i32()?, input.i32()?)))?;
        let is_incremental = session.is_some_and(|(id, epoch)| id != 0 && epoch > 0);
        let mut partitions = Vec::with_capacity((input.size() / PARTITION_BYTES).min(RESERVED_MAX));
        let topics = input.structs(|input| {
            let key = match input.since(13, Reader::uuid)? {
                Some(id) => TopicKey::Id(id),
                None => TopicKey::Name(input.topic_name()?),
            };
            let read =
                input.structs(|input| Partition::decode(input).map(|of| partitions.push(of)));
            Ok((key, read?.len()))
        })?;
        Ok(Fetch { wait, bytes_min, bytes_max, is_incremental, topics, partitions })
    }

    /// Reads the partitions, waiting for records if necessary, and writes the response. Returns the
    /// memory reservation to hold until the response is sent.
    pub(crate) async fn serve(
        mut self,
        caller: &Caller,
        rotation: &mut Rotation,
        out: &mut Writer,
    ) -> Reservation {
        if self.is_incremental {
            self.topics.clear();
            self.write(Code::FetchSessionIdNotFound, &mut rotation.sources, out);
            return Reservation::default();
        }
        let now = Instant::now();
        let deadline = now + self.wait;
        let mut partitions = self.partitions.iter_mut();
        for (key, count) in &self.topics {
            let mut previous = None;
            for partition in partitions.by_ref().take(*count) {
                let known = &mut rotation.sources;
                if previous
                    .and_then(|previous| partition.resolve_like(caller, previous, known))
                    .is_none()
                {
                    partition.resolve(caller, key).await;
                }
                partition.apply_pause(&rotation.pauses, now);
                previous = Some(&*partition);
            }
        }
        // Wait for the read quota only until the deadline. Then respond without records, so that a
        // throttled consumer does not time out.
        let paid = timeout_at(deadline, caller.account.charge(Usage::ReadBytes, 0));
        if paid.await.is_err() {
            self.bytes_max = 0;
        }
        let is_starting = rotation.has_grown_to(self.partitions.len()) && self.bytes_min <= 1;
        let mut pause = REREAD_INTERVAL;
        loop {
            self.find_bounds(caller).await;
            let ration = caller.account.budgets.fetches.ration(RESPONSE_BYTES_MAX);
            let bytes_max = self.bytes_max.min(ration.max(RESPONSE_BYTES_MIN));
            self.partitions
                .iter_mut()
                .for_each(|partition| partition.is_rationed = ration < RESPONSE_BYTES_MAX / 4);
            let (bytes, memory) = rotation.read(caller, &mut self.partitions, bytes_max).await;
            let is_due = is_starting || bytes >= self.bytes_min || Instant::now() >= deadline;
            if is_due || !self.partitions.iter().all(Partition::may_wait) {
                if caller.account.count(Usage::ReadBytes, bytes).is_none() {
                    rotation.read_ahead(caller, &mut self.partitions, bytes_max);
                }
                if (bytes > 0 || is_starting) && !self.wait.is_zero() {
                    self.partitions.iter().for_each(|partition| partition.watch_if_idle(caller));
                }
                METRICS.fetched_bytes.inc_by(bytes as u64);
                self.write(Code::None, &mut rotation.sources, out);
                return memory;
            }
            drop(memory);
            if bytes > 0 {
                self.partitions.iter_mut().for_each(Partition::discard_records);
                sleep_until(deadline.min(Instant::now() + pause)).await;
                pause *= 2;
            }
            let changes = self.partitions.iter().map(|partition| partition.changed(caller));
            if let Ok(None) =
                timeout_at(deadline, FuturesUnordered::from_iter(changes).next()).await
            {
                sleep_until(deadline).await;
            }
        }
    }

    async fn find_bounds(&mut self, caller: &Caller) {
        let (mut unknown, mut partitions) = (Vec::new(), self.partitions.iter_mut());
        for (_, count) in &self.topics {
            let of_topic = partitions
                .by_ref()
                .take(*count)
                .filter_map(|it| (!it.use_cached_bounds()).then_some(it));
            let of_topic = Vec::from_iter(of_topic);
            unknown.extend(Partition::look_up_together(caller, of_topic).await);
        }
        let mut lookups = FuturesUnordered::new();
        let mut is_available = true;
        for partition in unknown {
            if lookups.len() == LOOKUPS_MAX {
                is_available &= lookups.next().await == Some(true);
            }
            // Once the cluster is unavailable, fail the remaining partitions instead of letting
            // each lookup time out.
            if is_available {
                lookups.push(partition.look_up_bounds(caller));
            } else {
                partition.fail(Code::NotLeaderOrFollower);
            }
        }
        lookups.count().await;
    }

    fn write(self, code: Code, known: &mut Sources, out: &mut Writer) {
        known.clear();
        out.throttle_time();
        out.since(7, |out| {
            out.i16(code);
            out.i32(0); // There are no fetch sessions.
        });
        let mut partitions = self.partitions.into_iter();
        out.structs(self.topics, |out, (key, count)| {
            match key {
                TopicKey::Name(name) => out.string(&name),
                TopicKey::Id(id) => out.uuid(id),
            }
            out.structs(partitions.by_ref().take(count), |out, partition| {
                partition.write(known, out)
            });
        });
    }
}
