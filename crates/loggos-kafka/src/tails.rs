//! Tracks where the fetched partitions begin and end, and wakes fetches when a partition grows.
//!
//! A log has at most one long poll at the nodes, however many fetches wait for it. A cached tail
//! counts as current only while that poll is pending. Otherwise it is merely a lower bound.
//!
//! Each isolation level has its own entries and polls. For `read_committed`, the *tail* is the
//! log's stable position.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use loggos_client::stored::StoredRead;
use loggos_client::{
    Client, ClientError, ClientOptions, ErrorCode, LogId, LogStatus, Position, ReadLevel,
    ReadOptions,
};
use loggos_gateway_common::metrics::METRICS;
use rustc_hash::FxHashMap;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep};

use crate::isolation::Isolation;
use crate::options::KafkaOptions;
use crate::own_replicas::OwnReplicas;
use crate::topics::Topic;

/// The maximum number of concurrent long polls. It leaves a quarter of a node's limit to other
/// clients.
const POLLS_MAX: usize = 12 * 1024;
const POLL_TIME: Duration = Duration::from_secs(5);
/// The size limit of a long poll's records, which are cached for the waiting fetches. Polling stops
/// if more than this arrives at once.
const POLLED_BYTES_MAX: usize = 8 << 10;
/// A log that cannot be polled is looked up at this interval instead.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(200);
/// While a consumer catches up, the log start offset in its responses may be this old.
const FIRST_AGE_MAX: Duration = Duration::from_secs(1);
/// The entries of outdated topics are dropped each time that this many partitions have been added.
const PARTITIONS_BETWEEN_PURGES: usize = 64 * 1024;

/// A log's first position and tail, as known to the gateway.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Bounds {
    pub(crate) first: u64,
    pub(crate) tail: u64,
    /// The position of the log's next record, whatever the isolation level. It may be stale.
    pub(crate) high: u64,
    /// The average record size at the last lookup, used to estimate the size of reads.
    pub(crate) record_bytes: usize,
    /// Whether `tail` is up to date. If false, the real tail may be higher.
    pub(crate) is_current: bool,
}

impl Bounds {
    fn advance_to(&mut self, tail: u64, high: u64) {
        self.tail = self.tail.max(tail);
        self.high = self.high.max(high).max(tail);
    }
}

#[derive(Debug, Default)]
struct Entry {
    bounds: Bounds,
    looked_up_at: Option<Instant>,
    /// The records that the last poll has returned.
    polled: Option<Arc<StoredRead>>,
}

/// A log's cache entry, plus atomic copies of its bounds. A fetch may cover thousands of idle logs,
/// and reads the copies to avoid locking each entry.
#[derive(Debug, Default)]
struct Shared {
    entry: watch::Sender<Entry>,
    first: AtomicU64,
    high: AtomicU64,
    /// The tail plus one, or 0 if the cached tail may be stale.
    after_current_tail: AtomicU64,
    /// Whether a fetch has asked for the entry since the last poll began.
    is_wanted: AtomicBool,
}

/// A handle to the cached bounds of one log.
#[derive(Clone, Debug)]
pub(crate) struct Tail {
    pub(crate) log: LogId,
    pub(crate) isolation: Isolation,
    shared: Arc<Shared>,
}

impl Tail {
    /// Changes the entry, and wakes the waiting fetches if its tail has moved or is no longer known
    /// to be current.
    fn update<T>(&self, change: impl FnOnce(&mut Entry) -> T) -> T {
        let mut result = None;
        self.shared.entry.send_if_modified(|entry| {
            let before = entry.bounds;
            result = Some(change(entry));
            let Bounds { first, tail, high, is_current, .. } = entry.bounds;
            self.shared.high.store(high, Ordering::Relaxed);
            self.shared.first.store(first, Ordering::Relaxed);
            self.shared
                .after_current_tail
                .store(if is_current { tail + 1 } else { 0 }, Ordering::Release);
            entry.bounds.tail != before.tail || (before.is_current && !entry.bounds.is_current)
        });
        result.expect("the closure has run")
    }

    /// Returns the log's first position if `offset` is known to be its current tail.
    #[inline]
    pub(crate) fn first_if_at(&self, offset: u64) -> Option<u64> {
        let Shared { first, after_current_tail, is_wanted, .. } = &*self.shared;
        is_wanted.store(true, Ordering::Relaxed);
        let is_at_tail = after_current_tail.load(Ordering::Acquire).checked_sub(1) == Some(offset);
        is_at_tail.then(|| first.load(Ordering::Relaxed))
    }

    #[inline]
    pub(crate) fn high(&self) -> u64 {
        self.shared.high.load(Ordering::Relaxed)
    }

    /// Returns the cached bounds if `offset` is the current tail, or lies within recently looked-up
    /// bounds.
    pub(crate) fn cached(&self, offset: u64) -> Option<Bounds> {
        if let Some(first) = self.first_if_at(offset) {
            return Some(Bounds {
                first,
                tail: offset,
                high: self.high(),
                record_bytes: 0,
                is_current: true,
            });
        }
        let Entry { bounds, looked_up_at, .. } = *self.shared.entry.borrow();
        let is_recent = looked_up_at.is_some_and(|at| at.elapsed() < FIRST_AGE_MAX);
        ((bounds.first..bounds.tail).contains(&offset) && is_recent).then_some(bounds)
    }

    /// Reads the log's bounds linearizably, and caches them. Fails if the log was deleted.
    pub(crate) async fn look_up(&self, client: &Client, name: &str) -> Result<Bounds, ClientError> {
        let log = client.of_log(self.log);
        let (found, stable) = tokio::join!(log.describe_log(name), self.look_up_stable(client));
        let Some(status) = found? else {
            let text = format!("the log {name} was deleted");
            return Err(ClientError::Server { code: ErrorCode::NoSuchLog, text });
        };
        Ok(self.learn(&status, stable?))
    }

    /// Reads the log's stable position linearizably, if this entry needs it.
    pub(crate) async fn look_up_stable(&self, client: &Client) -> Result<Option<u64>, ClientError> {
        if self.isolation == Isolation::Uncommitted {
            return Ok(None);
        }
        Ok(Some(Box::pin(client.of_log(self.log).stable_position(ReadLevel::ReadIndex)).await?.0))
    }

    /// Updates the cache from `status`, which must come from a fresh linearizable read, and returns
    /// the bounds.
    pub(crate) fn learn(&self, status: &LogStatus, stable: Option<u64>) -> Bounds {
        self.advance_to(stable.map_or(status.tail, |stable| stable.max(status.first)), status.tail);
        self.update(|entry| {
            let records = (status.tail - status.first).max(1);
            entry.bounds.record_bytes = (status.bytes / records) as usize;
            entry.bounds.first = entry.bounds.first.max(status.first);
            entry.looked_up_at = Some(Instant::now());
            Bounds { is_current: true, ..entry.bounds }
        })
    }

    /// Records a tail that a node has reported, and returns the bounds.
    pub(crate) fn advance_to(&self, tail: u64, high: u64) -> Bounds {
        self.update(|entry| {
            entry.bounds.advance_to(tail, high);
            entry.bounds
        })
    }

    /// The records from `offset` to the tail, if the last poll has returned exactly those.
    pub(crate) fn polled_from(&self, offset: u64) -> Option<Arc<StoredRead>> {
        let entry = self.shared.entry.borrow();
        entry
            .polled
            .clone()
            .filter(|read| (read.first.0, read.next.0) == (offset, entry.bounds.tail))
    }

    /// Keeps the cached tail current with long polls. Stops when a reply exceeds
    /// [`POLLED_BYTES_MAX`] or does not reach the tail, or when no fetch has used the entry during
    /// a whole poll. It polls the own node's replica while that is current, and stops as soon as
    /// it no longer is.
    async fn poll(
        &self,
        client: &Client,
        own: &OwnReplicas,
        mut from: Position,
    ) -> Result<(), ClientError> {
        let mut options = ReadOptions {
            bytes_max: POLLED_BYTES_MAX as u32,
            wait: POLL_TIME,
            ..ReadOptions::default()
        };
        while self.shared.is_wanted.swap(false, Ordering::Relaxed) || !self.shared.entry.is_closed()
        {
            let read = if own.is_current(self.log.group()) {
                let client = own.poller(self.isolation).await?.of_log(self.log);
                tokio::select! {
                    read = client.read_stored(from, options) => read?,
                    () = own.lost(self.log.group()) => break,
                }
            } else {
                client.read_stored(from, options).await?
            };
            let end = self.isolation.end_of(&read);
            let (has_records, goes_on) =
                (read.next > from, read.next.0 >= end && read.bytes <= POLLED_BYTES_MAX);
            // New records show that the node is in contact with its quorum, so the next poll can be
            // a local read.
            options.level = if has_records { ReadLevel::Local } else { ReadLevel::ReadIndex };
            from = read.next;
            self.update(|entry| {
                entry.bounds.advance_to(end, read.tail.0);
                entry.polled = (has_records && goes_on).then(|| Arc::new(read));
            });
            if !goes_on {
                break;
            }
        }
        Ok(())
    }
}

/// The cached bounds of a topic's partitions, by index.
#[derive(Debug)]
pub(crate) struct TopicTails {
    pub(crate) topic: Arc<Topic>,
    isolation: Isolation,
    tails: Box<[OnceLock<Tail>]>,
}

impl TopicTails {
    /// Takes over the entries of the logs that an `earlier` version of the topic also had.
    fn new(topic: Arc<Topic>, isolation: Isolation, earlier: Option<&TopicTails>) -> TopicTails {
        let kept = |(index, log): (usize, &LogId)| {
            earlier?.tails.get(index)?.get().filter(|tail| tail.log == *log).cloned()
        };
        let tails = topic.logs.iter().enumerate().map(kept);
        let tails = tails.map(|tail| tail.map_or_else(OnceLock::new, OnceLock::from)).collect();
        TopicTails { topic, isolation, tails }
    }

    /// Returns `None` if the topic has no such partition.
    #[inline]
    pub(crate) fn get(&self, index: i32) -> Option<&Tail> {
        let index = usize::try_from(index).ok()?;
        let create = || Tail {
            log: self.topic.logs[index],
            isolation: self.isolation,
            shared: Arc::default(),
        };
        Some(self.tails.get(index)?.get_or_init(create))
    }
}

#[derive(Debug, Default)]
struct Entries {
    by_topic_id: FxHashMap<(u128, Isolation), Arc<TopicTails>>,
    added_partitions: usize,
}

/// The options of a client whose long polls stay pending for a long time.
pub(crate) fn poll_options(options: &KafkaOptions) -> ClientOptions {
    ClientOptions {
        stall_timeout: 2 * POLL_TIME,
        operation_timeout: 2 * POLL_TIME,
        inflight_max: POLLS_MAX,
        ..options.client.clone()
    }
}

/// Dedicated clients for long polls, indexed by isolation level.
#[derive(Debug)]
pub(crate) struct Pollers([Client; 2]);

impl Pollers {
    pub(crate) async fn connect(options: &KafkaOptions) -> Result<Pollers, ClientError> {
        let connect = |level: Isolation| level.connect(&options.targets, poll_options(options));
        Ok(Pollers([connect(Isolation::Uncommitted).await?, connect(Isolation::Committed).await?]))
    }
}

#[derive(Debug)]
pub(crate) struct Tails {
    pollers: Pollers,
    own_replicas: Arc<OwnReplicas>,
    entries: Mutex<Entries>,
    polls: Arc<Semaphore>,
}

impl Tails {
    pub(crate) fn new(pollers: Pollers, own_replicas: Arc<OwnReplicas>) -> Tails {
        let polls = Arc::new(Semaphore::new(POLLS_MAX));
        Tails { pollers, own_replicas, entries: Mutex::default(), polls }
    }

    pub(crate) fn of(&self, topic: Arc<Topic>, isolation: Isolation) -> Arc<TopicTails> {
        let Entries { by_topic_id, added_partitions } =
            &mut *self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        let earlier = by_topic_id.get(&(topic.id, isolation));
        if let Some(tails) = earlier.filter(|tails| Arc::ptr_eq(&tails.topic, &topic)) {
            return tails.clone();
        }
        let tails = Arc::new(TopicTails::new(topic, isolation, earlier.map(Arc::as_ref)));
        *added_partitions += tails.tails.len();
        if *added_partitions >= PARTITIONS_BETWEEN_PURGES {
            // The catalog's cache holds another reference to each current topic.
            let mut own = FxHashMap::<_, usize>::default();
            by_topic_id
                .values()
                .for_each(|of| *own.entry(Arc::as_ptr(&of.topic)).or_default() += 1);
            by_topic_id.retain(|_, tails| {
                Arc::strong_count(&tails.topic) > own[&Arc::as_ptr(&tails.topic)]
                    || Arc::strong_count(tails) > 1
            });
            *added_partitions = 0;
        }
        by_topic_id.insert((tails.topic.id, isolation), tails.clone());
        tails
    }

    /// Waits until the log has grown beyond `seen`, or has to be looked up again.
    pub(crate) async fn changed(&self, tail: &Tail, seen: u64) {
        let mut changes = tail.shared.entry.subscribe();
        if !self.watch(tail, seen) {
            return Box::pin(sleep(LOOKUP_INTERVAL)).await;
        }
        _ = changes.wait_for(|entry| entry.bounds.tail > seen || !entry.bounds.is_current).await;
    }

    /// Starts a long poll if none is running and the cached tail is still `seen`. Returns false if
    /// a poll is needed but [`POLLS_MAX`] are already running.
    pub(crate) fn watch(&self, tail: &Tail, seen: u64) -> bool {
        let permit = self.polls.clone().try_acquire_owned();
        tail.shared.is_wanted.store(true, Ordering::Relaxed);
        let (before, starts) = tail.update(|Entry { bounds, .. }| {
            let before = *bounds;
            let starts = !bounds.is_current && bounds.tail == seen && permit.is_ok();
            bounds.is_current |= starts;
            (before, starts)
        });
        if let Some(permit) = permit.ok().filter(|_| starts) {
            let client = self.pollers.0[tail.isolation as usize].of_log(tail.log);
            let (tail, own) = (tail.clone(), self.own_replicas.clone());
            tokio::spawn(async move {
                METRICS.watched_partitions.inc();
                // Only back off on an error. The waiting fetches then look the log up and report
                // the error themselves.
                if tail.poll(&client, &own, Position(seen)).await.is_err() {
                    sleep(LOOKUP_INTERVAL).await;
                }
                tail.update(|entry| (entry.bounds.is_current, entry.polled) = (false, None));
                METRICS.watched_partitions.dec();
                drop(permit);
            });
        }
        starts || before.is_current || before.tail != seen
    }
}
