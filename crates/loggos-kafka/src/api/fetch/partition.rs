//! One partition of a fetch that may have records or an error to return.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use loggos_client::tier::ReadError;
use loggos_client::{Action, ClientError, LogId, ReadLevel};
use tokio::time::{Instant, timeout};

use super::pauses::Pauses;
use super::read_ahead::{Chunk, Read, ReadAhead};
use super::routes::{Diversion, Redirects, Routes};
use crate::api::topic_lookup::TopicKey;
use crate::caller::{Caller, partition_failure};
use crate::error::Code;
use crate::isolation::Isolation;
use crate::records::Fetched;
use crate::store_errors;
use crate::tails::{Bounds, Tail};
use crate::topics::{Topic, log_name, read_partitions};
use crate::wire::{Decoded, Reader, Writer};

/// The maximum number of bytes to request from a node in one read.
const READ_BYTES_MAX: i32 = 1 << 20;
/// The fewest partitions that are looked up by listing logs. Below this, single lookups are
/// cheaper.
const LISTED_MIN: usize = 64;
/// A single lookup costs about as much as this many logs in a listing.
const LISTED_PER_LOOKUP: usize = 8;
/// How long to wait for a listing. It needs every Paxos group to be available, whereas a single
/// lookup needs only the group of its log.
const LISTING_TIME_MAX: Duration = Duration::from_millis(200);

/// A partition as the request names it.
#[derive(Clone, Copy)]
pub(super) struct Wanted {
    pub index: i32,
    bytes_max: i32,
    /// The offset to read from. A negative one is mapped to a value beyond every tail.
    pub offset: u64,
    /// The leader epoch that the consumer knows, or -1.
    leader_epoch: i32,
}

impl Wanted {
    #[inline]
    pub(super) fn decode(input: &mut Reader) -> Decoded<Wanted> {
        let (index, leader_epoch) = (input.i32()?, input.since(9, Reader::i32)?.unwrap_or(-1));
        let offset = input.i64()? as u64;
        let _for_replicas = (input.since(12, Reader::i32)?, input.since(5, Reader::i64)?);
        Ok(Wanted { index, bytes_max: input.i32()?.clamp(1, READ_BYTES_MAX), offset, leader_epoch })
    }

    /// Whether the consumer may have missed a restore, a recovery or the topic's creation, so that
    /// it must check its offset. A topic id proves that it has seen the creation.
    pub(super) fn predates(&self, caller: &Caller, key: &TopicKey, topic: &Topic) -> bool {
        let of_group = || Some(caller.app.brokers.claim_of(topic.log(self.index)?.group())?.epoch);
        (0..topic.leader_epoch_min()).contains(&self.leader_epoch)
            || (matches!(key, TopicKey::Name(_)) && topic.may_follow(self.leader_epoch, of_group))
    }
}

type Source = Result<(Arc<Topic>, Tail), Code>;

pub(super) struct Partition {
    index: i32,
    offset: u64,
    pub(super) bytes_max: usize,
    source: Source,
    bounds: Bounds,
    was_looked_up: bool,
    /// Whether this fetch has already seen the log's tail at `offset`, with nothing to read.
    was_at_tail: bool,
    accepts_zstd: bool,
    pub(super) is_rationed: bool,
    records: Fetched,
    /// Set for a while after the object store has failed a read at this offset. The response then
    /// has the partition's bounds but no records.
    is_paused: bool,
    /// Set if a read from the object store has failed: the log, and the duration of that read.
    store_failure: Option<(LogId, Duration)>,
    /// The broker that the consumer should read from. The response then has no records.
    preferred_replica: Option<i32>,
}

impl Partition {
    pub(super) fn new(
        Wanted { index, bytes_max, offset, .. }: Wanted,
        source: Source,
        bounds: Bounds,
        accepts_zstd: bool,
        pauses: &Pauses,
    ) -> Partition {
        Partition {
            index,
            offset,
            bytes_max: bytes_max as usize,
            is_paused: source
                .as_ref()
                .is_ok_and(|(_, tail)| pauses.covers(tail.log, offset, Instant::now())),
            source,
            bounds,
            was_looked_up: false,
            was_at_tail: false,
            accepts_zstd,
            is_rationed: false,
            records: Fetched::none(offset),
            store_failure: None,
            preferred_replica: None,
        }
    }

    /// Looks a partition up in the current catalog, and checks that the caller may read it.
    pub(super) async fn find_source(
        caller: &Caller,
        key: &TopicKey,
        index: i32,
        isolation: Isolation,
    ) -> Source {
        let found = match key {
            TopicKey::Name(name) => caller.partition(Some(Action::Read), name, index).await,
            TopicKey::Id(id) => caller.partition_by_id(Action::Read, *id, index).await,
        };
        let (topic, _) = found.map_err(|failure| failure.code)?;
        let tail = caller.app.tails.of(topic.clone(), isolation).get(index).cloned();
        Ok((topic, tail.ok_or(Code::UnknownTopicOrPartition)?))
    }

    pub(super) fn has_topic_of(&self, other: &Partition) -> bool {
        let id = |partition: &Partition| partition.source.as_ref().ok().map(|(topic, _)| topic.id);
        id(self) == id(other)
    }

    pub(super) fn log(&self) -> Option<LogId> {
        self.source.as_ref().ok().map(|(_, tail)| tail.log)
    }

    pub(super) fn pause_after_failure(&self, pauses: &mut Pauses) {
        if let Some((log, took)) = self.store_failure {
            pauses.begin(log, self.offset, took, Instant::now());
        }
    }

    pub(super) fn fail(&mut self, code: Code) {
        self.source = Err(code);
    }

    pub(super) fn follow(&mut self, routes: &Routes, past: &mut Redirects) {
        let log = self.log().filter(|_| self.preferred_replica.is_none());
        if let Some(diversion) = log.and_then(|log| routes.of(log, self.offset, past)) {
            self.divert(diversion);
        }
    }

    /// A redirected partition still gets its bounds. Clients distrust a follower's
    /// `OFFSET_OUT_OF_RANGE` and ask the leader, which must therefore report it too.
    pub(super) fn divert(&mut self, diversion: Diversion) {
        self.discard_records();
        match diversion {
            Diversion::Redirect(broker) => self.preferred_replica = Some(broker),
            Diversion::Refuse => self.fail(Code::NotLeaderOrFollower),
        }
    }

    /// Whether the partition has neither an error nor a redirect.
    fn is_served(&self) -> bool {
        self.source.is_ok() && self.preferred_replica.is_none()
    }

    /// Marks the partition as failed. Returns false if the error means that the cluster is
    /// unavailable.
    fn fail_with(&mut self, error: ClientError) -> bool {
        let code = partition_failure(error).code;
        self.fail(code);
        code != Code::NotLeaderOrFollower
    }

    /// Takes the log's bounds from the cache. Returns false if they must be looked up instead.
    pub(super) fn use_cached_bounds(&mut self) -> bool {
        let Ok((_, tail)) = &self.source else { return true };
        self.was_at_tail = self.bounds.is_current && self.bounds.tail == self.offset;
        tail.cached(self.offset).map(|bounds| self.bounds = bounds).is_some()
    }

    /// Asks the cluster for the log's bounds. An error marks the partition as failed. Returns false
    /// if the cluster is unavailable.
    pub(super) async fn look_up_bounds(&mut self, caller: &Caller) -> bool {
        let Ok((topic, tail)) = &self.source else { return true };
        match tail.look_up(&caller.app.client, &log_name(&topic.name, self.index)).await {
            Ok(bounds) => self.take_bounds(bounds),
            Err(error) => return self.fail_with(error),
        }
        true
    }

    /// Looks up the bounds of one topic's `partitions` with a single log listing, if that is
    /// cheaper than single lookups. Returns the partitions that still need a lookup.
    pub(super) async fn look_up_together<'a>(
        caller: &Caller,
        mut partitions: Vec<&'a mut Partition>,
    ) -> Vec<&'a mut Partition> {
        if let Some(Partition { source: Ok((topic, _)), .. }) = partitions.first()
            && partitions.len() >= LISTED_MIN.max(topic.logs.len() / LISTED_PER_LOOKUP)
            && let Ok(Ok(logs)) =
                timeout(LISTING_TIME_MAX, Box::pin(read_partitions(&caller.app.client, topic)))
                    .await
        {
            let look_up = async |partition: &Partition| {
                let (_, tail) = partition.source.as_ref().ok()?;
                let status =
                    logs.get(&partition.index).filter(|status| status.log == tail.log.0)?;
                let stable = if status.first < status.tail {
                    tail.look_up_stable(&caller.app.client).await.ok()?
                } else {
                    None
                };
                Some(tail.learn(status, stable))
            };
            let mut found = Vec::with_capacity(partitions.len());
            for wave in partitions.chunks(super::LOOKUPS_MAX) {
                found.extend(
                    join_all(Vec::from_iter(wave.iter().map(|partition| look_up(partition)))).await,
                );
            }
            let mut found = found.into_iter();
            partitions.retain_mut(|partition| {
                found.next().flatten().map(|bounds| partition.take_bounds(bounds)).is_none()
            });
        }
        partitions
    }

    fn take_bounds(&mut self, bounds: Bounds) {
        if (bounds.first..=bounds.high).contains(&self.offset) {
            (self.bounds, self.was_looked_up) = (bounds, true);
        } else {
            // This error makes a consumer reset its offset, so `bounds` must come from a
            // linearizable lookup, never from the cache.
            self.fail(Code::OffsetOutOfRange);
        }
    }

    /// About how many bytes the next read would return.
    pub(super) fn expected_bytes(&self) -> usize {
        let Bounds { tail, record_bytes, .. } = self.bounds;
        let backlog =
            (tail.saturating_sub(self.records.next) as usize).saturating_mul(record_bytes);
        backlog.min(self.bytes_max).max(record_bytes)
    }

    pub(super) fn batch_bytes_max(&self) -> usize {
        self.source.as_ref().map_or(0, |(topic, _)| topic.batch_bytes_max())
    }

    pub(super) fn has_records(&self) -> bool {
        self.is_served() && !self.is_paused && self.records.next < self.bounds.tail
    }

    /// Whether the partition has nothing more to return, so the fetch may wait.
    pub(super) fn may_wait(&self) -> bool {
        self.is_served() && (self.is_paused || self.records.next >= self.bounds.tail)
    }

    /// The cached bounds to watch while the fetch waits, and the tail that it has seen.
    pub(super) fn awaited(&self) -> Option<(&Tail, u64)> {
        let (_, tail) = self.source.as_ref().ok().filter(|_| !self.is_paused)?;
        Some((tail, self.bounds.tail))
    }

    /// Starts a long poll for an idle partition, which keeps its cached tail current. A busy
    /// consumer's fetches never wait, so they would otherwise look that tail up every time.
    pub(super) fn watch_if_idle(&self, caller: &Caller) {
        if let Ok((_, tail)) = &self.source
            && self.was_looked_up
            && self.preferred_replica.is_none()
            && self.offset == self.bounds.tail
        {
            caller.app.tails.watch(tail, self.offset);
        }
    }

    /// Describes the read that continues after the records fetched so far.
    pub(super) fn next_read(&self, caller: &Caller, bytes_max: usize) -> Option<Read> {
        let (topic, tail) = self.source.as_ref().ok()?;
        Some(Read {
            client: caller.account.reader(tail.isolation)?.of_log(tail.log),
            app: caller.app.clone(),
            account: caller.account.clone(),
            isolation: tail.isolation,
            offset: self.records.next,
            bytes_max: bytes_max.min(self.bytes_max),
            uses_append_time: topic.uses_append_time(),
            accepts_zstd: self.accepts_zstd,
            is_rationed: self.is_rationed,
        })
    }

    pub(super) fn continues_with(&self, ahead: &ReadAhead) -> bool {
        self.source.as_ref().is_ok_and(|(_, tail)| {
            ahead.from == (tail.log, self.records.next) && ahead.isolation == tail.isolation
        })
    }

    /// Fills `records` from the last long poll, from `ahead`, or else with a new read. An error
    /// marks the partition as failed. Returns false only if the cluster or the object store is
    /// unavailable.
    pub(super) async fn read(
        &mut self,
        caller: &Caller,
        bytes_max: usize,
        ahead: Option<ReadAhead>,
    ) -> bool {
        let Some(read) = self.next_read(caller, bytes_max) else {
            let had_failed = self.source.is_err();
            self.fail(self.source.as_ref().err().copied().unwrap_or(Code::NotLeaderOrFollower));
            return had_failed;
        };
        // The poll has read with the gateway's own token, so no node has checked the caller's.
        if self.was_at_tail
            && !caller.account.credential.is_revocable()
            && let Ok((_, tail)) = &self.source
            && let Some(polled) = tail.polled_from(self.offset)
            && let Some(chunk) = Some(read.chunk_of(&polled)).filter(|chunk| read.accepts(chunk))
        {
            self.accept(chunk);
            return true;
        }
        if let Some(ahead) = ahead
            && let Some(chunk) = ahead.finish().await
            && chunk.records.size() <= self.bytes_max
            && read.accepts(&chunk)
        {
            // Refresh the tail if the chunk reaches it. A stale tail would make the consumer
            // believe that it has caught up.
            let is_tail_needed = chunk.records.next >= self.bounds.tail && !self.bounds.is_current;
            let is_available = !is_tail_needed || self.look_up_bounds(caller).await;
            self.accept(chunk);
            return is_available;
        }
        // Replicas serve only committed records, so a local read suffices if the tail is already
        // known to be current.
        let level = if self.bounds.is_current { ReadLevel::Local } else { ReadLevel::ReadIndex };
        let began = Instant::now();
        match read.run(level).await {
            Ok(chunk) => self.accept(chunk),
            Err(error) => {
                if let ReadError::Store(_) = error {
                    self.store_failure = self.log().map(|log| (log, began.elapsed()));
                }
                return self.fail_with(store_errors::report(error));
            }
        }
        true
    }

    fn accept(&mut self, chunk: Chunk) {
        if let Ok((_, tail)) = &self.source {
            Bounds { tail: self.bounds.tail, high: self.bounds.high, .. } =
                tail.advance_to(chunk.tail, chunk.high);
            self.records = chunk.records;
        }
    }

    pub(super) fn size(&self) -> usize {
        self.records.size()
    }

    /// Whether the response has records or a redirect, which a session must not leave out.
    pub(super) fn has_payload(&self) -> bool {
        self.size() > 0 || self.preferred_replica.is_some()
    }

    pub(super) fn discard_records(&mut self) {
        self.records = Fetched::none(self.offset);
    }

    /// The bounds that the response reports, or `None` if it reports an error.
    pub(super) fn reported_bounds(&self) -> Option<Range<u64>> {
        self.source.is_ok().then_some(self.bounds.first..self.bounds.tail)
    }

    pub(super) fn write(&mut self, out: &mut Writer) {
        let code = self.source.as_ref().map_or_else(|code| code.counted(), |_| Code::None);
        let Bounds { first, tail, high, .. } = self.bounds;
        let preferred_replica = self.preferred_replica.filter(|_| code == Code::None);
        write_bounds(out, self.index, code, first..tail, high, preferred_replica);
        let epoch = self.source.as_ref().map_or(-1, |(topic, _)| topic.record_epoch());
        std::mem::take(&mut self.records).write(epoch, out);
    }
}

/// Writes the fields of a partition's response that precede its records.
#[inline]
pub(super) fn write_bounds(
    out: &mut Writer,
    index: i32,
    code: Code,
    bounds: Range<u64>,
    high: u64,
    preferred_replica: Option<i32>,
) {
    let offset = |position: u64| if code == Code::None { position as i64 } else { -1 };
    out.i32(index);
    out.i16(code);
    out.i64(offset(bounds.end.max(high))); // The high watermark.
    out.i64(offset(bounds.end)); // The last stable offset.
    out.since(5, |out| out.i64(offset(bounds.start)));
    out.empty_array(); // There is no list of aborted transactions, because their records are gaps.
    out.since(11, |out| out.i32(preferred_replica.unwrap_or(-1)));
}
