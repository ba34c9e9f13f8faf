//! Fetch: reads several partitions, and waits if they have too few new records.

mod partition;
mod pauses;
mod read_ahead;
mod rotation;
mod routes;
mod session;
mod wanted;

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use loggos_gateway_common::metrics::METRICS;
use partition::Partition;
pub(crate) use rotation::Rotation;
use routes::Routes;
use session::{Named, Session, SessionFields};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use wanted::WantedTopic;

use crate::accounts::Usage;
use crate::budget::Reservation;
use crate::caller::Caller;
use crate::error::Code;
use crate::isolation::Isolation;
use crate::wire::{Decoded, Reader, Writer};

/// The maximum size of the records in a response. The first batch may exceed it.
const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// The lowest value to which memory pressure reduces a response's size limit. A socket buffer
/// accepts this much even if the client is not reading.
const RESPONSE_BYTES_MIN: usize = 16 << 10;
/// The maximum number of concurrent lookups of partition bounds per fetch. Concurrent lookups share
/// a round trip to the quorum.
const LOOKUPS_MAX: usize = 256;
const WAIT_MAX: Duration = Duration::from_mins(1);
/// The initial delay before a fetch reads again after finding some records, but less than
/// `bytes_min`. The delay doubles each time.
const REREAD_INTERVAL: Duration = Duration::from_millis(20);
/// How often a waiting fetch checks whether others need the memory of its partitions.
const CONTENTION_INTERVAL: Duration = Duration::from_millis(200);

/// Completes when others may be waiting for the `held` memory.
async fn contended(held: Option<&Reservation>) {
    let Some(held) = held else { return std::future::pending().await };
    sleep(CONTENTION_INTERVAL).await;
    while !held.is_contended() {
        sleep(CONTENTION_INTERVAL).await;
    }
}

pub(crate) struct Fetch {
    wait: Duration,
    bytes_min: usize,
    bytes_max: usize,
    isolation: Isolation,
    /// The consumer's `client.rack`, or an empty string.
    rack: String,
    /// The request's session fields and partitions, until they have been turned into `topics`.
    request: Option<(SessionFields, Named)>,
    topics: Vec<WantedTopic>,
    /// The partitions that are not known to be idle.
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
        let isolation = Isolation::decode(input)?;
        let (request, topics) = (Some(SessionFields::decode(input)?), Vec::new());
        let rack = input.since(11, Reader::nullable_string)?.flatten().unwrap_or_default();
        let partitions = Vec::new();
        Ok(Fetch { wait, bytes_min, bytes_max, isolation, rack, request, topics, partitions })
    }

    /// Reads the partitions, waiting for records if necessary, and writes the response. Returns the
    /// memory reservation to hold until the response is sent.
    pub(crate) async fn serve(
        mut self,
        caller: &Caller,
        rotation: &mut Rotation,
        out: &mut Writer,
    ) -> Reservation {
        let (fields, named) = self.request.take().expect("`decode` has set it");
        if fields.only_closes(&named) {
            self.wait = Duration::ZERO;
        }
        let budgets = &caller.account.budgets;
        let all = match Session::apply(&mut rotation.session, fields, named, &budgets.sessions) {
            Ok(all) => all,
            Err(code) => {
                self.write(code, None, out);
                return Reservation::default();
            }
        };
        let count = all.iter().map(|(_, partitions)| partitions.len().max(1)).sum();
        let mut deadline = Instant::now() + self.wait;
        let held = budgets.reserve_partitions(count).await;
        let topic = |(key, partitions)| {
            WantedTopic::new(key, partitions, self.isolation, out.version >= 10)
        };
        self.topics = all.into_iter().map(topic).collect();
        if self.isolation == Isolation::Committed {
            // If this fails, so does each partition that has records to read.
            _ = caller.account.committed_reader(&caller.app.options).await;
        }
        // Wait for the read quota only until the deadline. Then respond without records, so that a
        // throttled consumer does not time out.
        let paid = timeout_at(deadline, caller.account.charge(Usage::ReadBytes, 0));
        if paid.await.is_err() {
            self.bytes_max = 0;
        }
        let is_starting = rotation.has_grown_to(count) && self.bytes_min <= 1;
        let mut pause = REREAD_INTERVAL;
        loop {
            for topic in &mut self.topics {
                topic.activate(caller, &rotation.pauses, &mut self.partitions).await;
            }
            let routes = self.route(caller, rotation).await;
            // On a node that is cut off, lookups and reads would take long to time out.
            let read = tokio::select! {
                biased;
                read = self.read(caller, rotation, held.as_ref()) => Some(read),
                () = routes.outdated(&caller.app) => None,
            };
            let Some((bytes, bytes_max, memory)) = read else {
                self.partitions.iter_mut().for_each(Partition::discard_records);
                continue;
            };
            let is_due = is_starting || bytes >= self.bytes_min || Instant::now() >= deadline;
            if is_due || !self.partitions.iter().all(Partition::may_wait) {
                if caller.account.count(Usage::ReadBytes, bytes).is_none() {
                    rotation.read_ahead(caller, &mut self.partitions, bytes_max);
                }
                if (bytes > 0 || is_starting) && !self.wait.is_zero() {
                    self.partitions.iter().for_each(|partition| partition.watch_if_idle(caller));
                }
                METRICS.fetched_bytes.inc_by(bytes as u64);
                self.write(Code::None, rotation.session.as_mut(), out);
                return memory;
            }
            drop(memory);
            if bytes > 0 {
                self.partitions.iter_mut().for_each(Partition::discard_records);
                sleep_until(deadline.min(Instant::now() + pause)).await;
                pause *= 2;
            }
            let mut changes = FuturesUnordered::new();
            let idle = self.topics.iter().flat_map(WantedTopic::idle);
            for (tail, seen) in idle.chain(self.partitions.iter().filter_map(Partition::awaited)) {
                changes.push(caller.app.tails.changed(tail, seen));
            }
            tokio::select! {
                biased;
                Some(()) = changes.next() => {}
                () = routes.outdated(&caller.app) => {}
                () = sleep_until(deadline) => {}
                () = contended(held.as_ref()) => deadline = Instant::now(),
            }
        }
    }

    /// Redirects or refuses the partitions that the consumer should read from another broker.
    async fn route(&mut self, caller: &Caller, rotation: &mut Rotation) -> Routes {
        if self.rack.is_empty() {
            return Routes::default();
        }
        let active = self.partitions.iter().filter_map(|partition| Some(partition.log()?.group()));
        let groups = self.topics.iter().flat_map(WantedTopic::idle_groups).chain(active).collect();
        let routes = Box::pin(Routes::find(&caller.app, &self.rack, groups)).await;
        if routes.diverts_any() {
            let past = &mut rotation.redirects;
            self.partitions.iter_mut().for_each(|partition| partition.follow(&routes, past));
            for topic in &mut self.topics {
                topic.divert_idle(&routes, past, &mut self.partitions);
            }
        }
        routes
    }

    /// Returns the size of the records, the size limit that applied, and their memory.
    async fn read(
        &mut self,
        caller: &Caller,
        rotation: &mut Rotation,
        held: Option<&Reservation>,
    ) -> (usize, usize, Reservation) {
        self.find_bounds(caller).await;
        let ration = caller.account.budgets.fetches.ration(RESPONSE_BYTES_MAX);
        let bytes_max = self.bytes_max.min(ration.max(RESPONSE_BYTES_MIN));
        self.partitions
            .iter_mut()
            .for_each(|partition| partition.is_rationed = ration < RESPONSE_BYTES_MAX / 4);
        let (bytes, memory) = rotation.read(caller, &mut self.partitions, bytes_max, held).await;
        (bytes, bytes_max, memory)
    }

    async fn find_bounds(&mut self, caller: &Caller) {
        let mut unknown = Vec::new();
        for of_topic in Vec::from_iter(self.partitions.chunk_by_mut(Partition::has_topic_of)) {
            let of_topic =
                of_topic.iter_mut().filter_map(|it| (!it.use_cached_bounds()).then_some(it));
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

    fn write(mut self, code: Code, session: Option<&mut Session>, out: &mut Writer) {
        let session_id = session.map_or(0, |session| {
            self.topics.iter_mut().for_each(|topic| topic.keep_news(session, &self.partitions));
            self.topics.retain(|topic| topic.partition_count() > 0);
            session.id
        });
        out.throttle_time();
        out.since(7, |out| {
            out.i16(code);
            out.i32(session_id);
        });
        out.structs(self.topics, |out, topic| topic.write(&mut self.partitions, out));
    }
}
