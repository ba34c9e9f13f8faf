//! One partition of a fetch, from its request to its response.

use std::sync::Arc;
use std::time::Duration;

use loggos_client::tier::ReadError;
use loggos_client::{Action, ClientError, LogId, ReadLevel};
use rustc_hash::FxHashMap;
use tokio::time::{Instant, timeout};

use super::pauses::Pauses;
use super::read_ahead::{Chunk, Read, ReadAhead};
use crate::api::topic_lookup::TopicKey;
use crate::caller::{Caller, partition_failure};
use crate::error::Code;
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
/// How long to wait for a listing. It needs every Paxos group to be available, whereas a single
/// lookup needs only the group of its log.
const LISTING_TIME_MAX: Duration = Duration::from_millis(200);

/// The topic and the cached bounds of each partition in a connection's previous fetch. A consumer
/// names the same partitions every time, and reusing these takes no lock or reference count.
pub(super) type Sources = FxHashMap<LogId, (Arc<Topic>, Tail)>;

pub(super) struct Partition {
    index: i32,
    /// The offset to read from. A negative one is mapped to a value beyond every tail.
    offset: u64,
    pub(super) bytes_max: usize,
    source: Result<(Arc<Topic>, Tail), Code>,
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
}

impl Partition {
    pub(super) fn decode(input: &mut Reader) -> Decoded<Partition> {
        let (index, _leader_epoch) = (input.i32()?, input.since(9, Reader::i32)?);
        let offset = input.i64()? as u64;
        let _for_replicas = (input.since(12, Reader::i32)?, input.since(5, Reader::i64)?);
        Ok(Partition {
            index,
            offset,
            bytes_max: input.i32()?.clamp(1, READ_BYTES_MAX) as usize,
            source: Err(Code::UnknownTopicOrPartition),
            bounds: Bounds::default(),
            was_looked_up: false,
            was_at_tail: false,
            accepts_zstd: input.version >= 10,
            is_rationed: false,
            records: Fetched::none(offset),
            is_paused: false,
            store_failure: None,
        })
    }

    pub(super) async fn resolve(&mut self, caller: &Caller, key: &TopicKey) {
        let found = match key {
            TopicKey::Name(name) => caller.partition(Some(Action::Read), name, self.index).await,
            TopicKey::Id(id) => caller.partition_by_id(Action::Read, *id, self.index).await,
        };
        self.source = match found {
            Ok((topic, log)) => Ok((topic, caller.app.tails.of(log))),
            Err(failure) => Err(failure.code),
        };
    }

    /// Resolves this partition using the topic of `sibling`, which saves a catalog lookup. Returns
    /// `None` if the caller must fall back to [`Partition::resolve`].
    pub(super) fn resolve_like(
        &mut self,
        caller: &Caller,
        sibling: &Partition,
        known: &mut Sources,
    ) -> Option<()> {
        let (topic, _) = sibling.source.as_ref().ok()?;
        caller.authorize(Some(Action::Read), &topic.name, self.index).ok()?;
        let log = topic.log(self.index)?;
        let known = known.remove(&log).filter(|(old, _)| Arc::ptr_eq(old, topic));
        self.source = Ok(known.unwrap_or_else(|| (topic.clone(), caller.app.tails.of(log))));
        Some(())
    }

    pub(super) fn log(&self) -> Option<LogId> {
        self.source.as_ref().ok().map(|(_, tail)| tail.log)
    }

    pub(super) fn apply_pause(&mut self, pauses: &Pauses, now: Instant) {
        self.is_paused = self.log().is_some_and(|log| pauses.covers(log, self.offset, now));
    }

    pub(super) fn pause_after_failure(&self, pauses: &mut Pauses) {
        if let Some((log, took)) = self.store_failure {
            pauses.begin(log, self.offset, took, Instant::now());
        }
    }

    pub(super) fn fail(&mut self, code: Code) {
        self.source = Err(code);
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

    /// Looks up the bounds of one topic's `partitions` with a single log listing, if they number at
    /// least [`LISTED_MIN`] and half of the topic. Returns the partitions that still need a lookup.
    pub(super) async fn look_up_together<'a>(
        caller: &Caller,
        mut partitions: Vec<&'a mut Partition>,
    ) -> Vec<&'a mut Partition> {
        if let Some(Partition { source: Ok((topic, _)), .. }) = partitions.first()
            && partitions.len() >= LISTED_MIN.max(topic.logs.len() / 2)
            && let Ok(Ok(logs)) =
                timeout(LISTING_TIME_MAX, Box::pin(read_partitions(&caller.app.client, topic)))
                    .await
        {
            partitions.retain_mut(|partition| {
                let Ok((_, tail)) = &partition.source else { return false };
                let status = logs.get(&partition.index).filter(|status| status.log == tail.log.0);
                status
                    .map(|status| tail.learn(status))
                    .map(|it| partition.take_bounds(it))
                    .is_none()
            });
        }
        partitions
    }

    fn take_bounds(&mut self, bounds: Bounds) {
        if (bounds.first..=bounds.tail).contains(&self.offset) {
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
        self.source.is_ok() && !self.is_paused && self.records.next < self.bounds.tail
    }

    /// Whether the partition has neither an error nor more records to return, so the fetch may
    /// wait.
    pub(super) fn may_wait(&self) -> bool {
        self.source.is_ok() && (self.is_paused || self.records.next == self.bounds.tail)
    }

    pub(super) async fn changed(&self, caller: &Caller) {
        if self.is_paused {
            std::future::pending::<()>().await;
        } else if let Ok((_, tail)) = &self.source {
            caller.app.tails.changed(tail, self.bounds.tail).await;
        }
    }

    /// Starts a long poll for an idle partition, which keeps its cached tail current. A busy
    /// consumer's fetches never wait, so they would otherwise look that tail up every time.
    pub(super) fn watch_if_idle(&self, caller: &Caller) {
        if let Ok((_, tail)) = &self.source
            && self.was_looked_up
            && self.offset == self.bounds.tail
        {
            caller.app.tails.watch(tail, self.offset);
        }
    }

    /// Describes the read that continues after the records fetched so far.
    pub(super) fn next_read(&self, caller: &Caller, bytes_max: usize) -> Option<Read> {
        let (topic, tail) = self.source.as_ref().ok()?;
        Some(Read {
            client: caller.client.of_log(tail.log),
            offset: self.records.next,
            bytes_max: bytes_max.min(self.bytes_max),
            uses_append_time: topic.uses_append_time(),
            accepts_zstd: self.accepts_zstd,
            is_rationed: self.is_rationed,
        })
    }

    pub(super) fn continues_with(&self, ahead: &ReadAhead) -> bool {
        self.log().is_some_and(|log| ahead.from == (log, self.records.next))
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
        let Some(read) = self.next_read(caller, bytes_max) else { return true };
        if self.was_at_tail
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
            self.bounds.tail = tail.advance_to(chunk.tail);
            self.records = chunk.records;
        }
    }

    pub(super) fn size(&self) -> usize {
        self.records.size()
    }

    pub(super) fn discard_records(&mut self) {
        self.records = Fetched::none(self.offset);
    }

    pub(super) fn write(self, known: &mut Sources, out: &mut Writer) {
        let code = match self.source {
            Ok((topic, tail)) => {
                known.insert(tail.log, (topic, tail));
                Code::None
            }
            Err(code) => code.counted(),
        };
        let offset = |position: u64| if code == Code::None { position as i64 } else { -1 };
        out.i32(self.index);
        out.i16(code);
        out.i64(offset(self.bounds.tail)); // The high watermark.
        out.i64(offset(self.bounds.tail)); // The last stable offset.
        out.since(5, |out| out.i64(offset(self.bounds.first)));
        out.empty_array(); // Aborted transactions.
        out.since(11, |out| out.i32(-1)); // There is no preferred replica.
        self.records.write(out);
    }
}
