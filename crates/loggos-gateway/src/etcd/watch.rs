//! etcd's service `Watch`: any number of watches on one stream.
//!
//! A watch is either attached to the feed of its key space, or behind it and in [`catch_up`].
//!
//! Guarantee: each watch gets every event once and in order, or is cancelled with the revision up
//! to which the history was compacted. Progress is reported only for revisions whose events were
//! all sent, and never below the revision of an event already sent. A client that does not read
//! holds a bounded inbox and a few pages, for as long as it likes.

mod catch_up;
mod watcher;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use loggos_budget::{Charge, EXHAUSTED};
use loggos_client::kv::{self, KvError, Rejection, Replied, Revision, SpaceStatus};
use loggos_protocol::kv::KEY_BYTES_MAX;
use prost::Message;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use super::context::Context;
use super::error::EtcdError;
use super::feed::{Delivery, Subscription, WatchId};
use super::kv::{keys_of, revision_of};
use super::message::Messages;
use super::messages::{WatchCreateRequest, WatchRequest, WatchResponse};
use crate::common::accounts::Admission;
use crate::common::limits::WATCH_KEY_BYTES;
use crate::monitoring::etcd_metrics::METRICS;
use catch_up::{CatchUp, Fetched};
use watcher::Watcher;

/// The time between two progress notifications to an idle watch that has asked for them.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The id in a response that applies to all watches of the stream, or to a failed creation.
const NO_WATCH: WatchId = -1;
/// Requests that arrive together share one query for the current revision, up to this many.
const REQUESTS_PER_QUERY_MAX: usize = 128;
/// No further request joins a query once its requests take this much memory.
const QUERY_BYTES_MAX: usize = 64 * 1024;
/// The memory of a watch besides its keys, which the stream, the inbox and the index each hold.
const WATCH_BYTES: usize = 512;
const KEY_COPIES: usize = 3;

/// One stream, with its watches.
struct Watches {
    at: Context,
    /// `None` once the client has closed its side.
    requests: Option<Messages<WatchRequest>>,
    watchers: HashMap<WatchId, Watcher>,
    next_id: WatchId,
    /// Counts the stream's watch permits, so that one stream cannot take them all.
    holder: Arc<()>,
    feed: Subscription,
    /// Taken from the feed, and turned into responses one at a time.
    deliveries: std::vec::IntoIter<(WatchId, Delivery)>,
    delivered: Charge,
    /// Every attached watch has reached this revision, once `deliveries` is empty.
    through: kv::Header,
    behind: CatchUp,
    queued: VecDeque<WatchResponse>,
    /// The unanswered progress requests, and the revision that they wait for.
    progress_wanted: (usize, Revision),
    progress_ticks: Interval,
    is_tick_due: bool,
    /// The memory of `queued`, until the client asks for more.
    unread: Charge,
}

pub(super) fn watch(at: Context, requests: Messages<WatchRequest>) -> Messages<WatchResponse> {
    let next = async |mut watches: Watches| Ok(watches.next().await?.map(|sent| (sent, watches)));
    let opened = stream::once(Watches::open(at, requests));
    opened.map_ok(move |watches| stream::try_unfold(watches, next)).try_flatten().boxed()
}

impl Watches {
    async fn open(at: Context, requests: Messages<WatchRequest>) -> Result<Watches, EtcdError> {
        // This also proves that the caller may read the key space.
        let through = at.latest_status().await?.header;
        let token = at.caller.token().map(|token| &*token.name);
        let mut progress_ticks = interval_at(Instant::now() + PROGRESS_INTERVAL, PROGRESS_INTERVAL);
        progress_ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let account = at.caller.memory.account();
        Ok(Watches {
            feed: at.port.feeds.subscribe(token, &at.space, through, account),
            delivered: account.charge(0),
            unread: account.charge(0),
            at,
            requests: Some(requests.fuse().boxed()),
            watchers: HashMap::new(),
            next_id: 0,
            holder: Arc::new(()),
            deliveries: Default::default(),
            through,
            behind: CatchUp::default(),
            queued: VecDeque::new(),
            progress_wanted: (0, Revision::NONE),
            progress_ticks,
            is_tick_due: false,
        })
    }

    /// The next response; `None` when there can be no further one.
    async fn next(&mut self) -> Result<Option<WatchResponse>, EtcdError> {
        if let Some(next) = self.queued.pop_front() {
            self.unread.resize(self.unread.bytes() - next.encoded_len());
            return Ok(Some(next));
        }
        self.unread.resize(0);
        loop {
            while self.queued.is_empty()
                && let Some((id, delivery)) = self.deliveries.next()
            {
                self.on_delivery(id, delivery);
            }
            if self.deliveries.as_slice().is_empty() {
                self.delivered.resize(0);
            }
            if self.queued.is_empty() {
                self.report_progress();
            }
            if !self.queued.is_empty() || (self.requests.is_none() && self.watchers.is_empty()) {
                let next = self.queued.pop_front();
                self.unread.resize(self.queued.iter().map(Message::encoded_len).sum());
                return Ok(next);
            }
            self.wait().await?;
            let Replied { header, value } =
                self.feed.take(self.progress_wanted.0 > 0, &mut self.delivered)?;
            (self.through, self.deliveries) = (header, value.into_iter());
        }
    }

    async fn wait(&mut self) -> Result<(), EtcdError> {
        let is_open = self.requests.is_some();
        tokio::select! {
            request = async { self.requests.as_mut()?.next().await }, if is_open => {
                match request {
                    Some(first) => self.on_requests(first?).await?,
                    None => self.requests = None,
                }
            }
            Some(fetched) = self.behind.next(&self.at) => self.on_page(fetched)?,
            () = self.feed.changed() => {}
            _ = self.progress_ticks.tick() => self.is_tick_due = true,
        }
        Ok(())
    }

    fn response(&self, header: kv::Header, watch_id: WatchId) -> WatchResponse {
        WatchResponse { header: self.at.header(header), watch_id, ..WatchResponse::default() }
    }

    // ---- requests ---------------------------------------------------------------------------

    /// Handles a request, and those that have arrived with it.
    async fn on_requests(&mut self, first: WatchRequest) -> Result<(), EtcdError> {
        // A filter takes one byte when it is encoded, and four afterwards.
        let bytes_of = |request: &WatchRequest| size_of_val(request) + 4 * request.encoded_len();
        let (mut bytes, mut requests) = (bytes_of(&first), vec![first]);
        while requests.len() < REQUESTS_PER_QUERY_MAX
            && bytes < QUERY_BYTES_MAX
            && let Some(next) = self.requests.as_mut().and_then(|all| all.next().now_or_never()?)
        {
            bytes += bytes_of(requests.push_mut(next?));
        }
        let _memory = self.at.caller.memory.charge(bytes)?;
        let now = self.at.latest_status().await?;
        for request in requests {
            if let Some(create) = request.create_request {
                if let Err(why) = self.create(create, &now) {
                    self.queued.push_back(WatchResponse {
                        created: true,
                        canceled: true,
                        cancel_reason: why.to_owned(),
                        ..self.response(now.header, NO_WATCH)
                    });
                }
            } else if let Some(cancel) = request.cancel_request {
                self.cancel(now.header, cancel.watch_id, Revision::NONE);
            } else if request.progress_request.is_some() {
                let count = REQUESTS_PER_QUERY_MAX.min(self.progress_wanted.0 + 1);
                self.progress_wanted = (count, now.header.revision.max(self.progress_wanted.1));
            }
        }
        Ok(())
    }

    fn create(
        &mut self,
        request: WatchCreateRequest,
        now: &Replied<SpaceStatus>,
    ) -> Result<(), &'static str> {
        let key = if request.key.is_empty() { vec![0] } else { request.key };
        let keys = keys_of(key, request.range_end);
        if !keys.contains(&keys.start) {
            return Err("mvcc: watcher range is empty");
        }
        if keys.start.len().max(keys.end.len()) > KEY_BYTES_MAX {
            return Err("etcdserver: request is too large");
        }
        let places = (0..=(keys.start.len() + keys.end.len()) / WATCH_KEY_BYTES)
            .map(|_| Admission::take(&self.at.port.watches, Some(&self.holder)));
        let _places = places.collect::<Option<_>>().ok_or("etcdserver: too many requests")?;
        let bytes = WATCH_BYTES + KEY_COPIES * (keys.start.len() + keys.end.len());
        let _memory = self.at.caller.memory.keep(bytes).or(Err(EXHAUSTED))?;
        let id = self.assign_id(request.watch_id)?;
        let from = match revision_of(request.start_revision) {
            Revision::NONE => now.header.revision.next(),
            from => from,
        };
        let watcher = Watcher {
            keys,
            from,
            is_attached: false,
            skips: [0, 1].map(|kind| request.filters.contains(&kind)),
            takes_previous: request.prev_kv,
            takes_fragments: request.fragment,
            takes_progress: request.progress_notify,
            is_idle: true,
            _places,
            _memory,
        };
        self.watchers.insert(id, watcher);
        METRICS.watches.inc();
        self.queued.push_back(WatchResponse { created: true, ..self.response(now.header, id) });
        if from < now.value.compacted {
            self.cancel(now.header, id, now.value.compacted);
        } else {
            self.continue_from(id, from);
        }
        Ok(())
    }

    fn assign_id(&mut self, wanted: WatchId) -> Result<WatchId, &'static str> {
        if wanted != 0 {
            let is_taken = wanted == NO_WATCH || self.watchers.contains_key(&wanted);
            let why = "mvcc: duplicate watch ID provided on the WatchStream";
            return if is_taken { Err(why) } else { Ok(wanted) };
        }
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        Ok(self.next_id - 1)
    }

    fn cancel(&mut self, now: kv::Header, id: WatchId, compacted: Revision) {
        let Some(watcher) = self.watchers.remove(&id) else { return };
        METRICS.watches.dec();
        METRICS.compacted_watches.inc_by((compacted != Revision::NONE).into());
        if watcher.is_attached {
            self.feed.cancel(id)
        } else {
            self.behind.cancel(id)
        }
        let (compact_revision, response) = (compacted.0 as i64, self.response(now, id));
        self.queued.push_back(WatchResponse { canceled: true, compact_revision, ..response });
    }

    // ---- events -----------------------------------------------------------------------------

    /// Attaches a watch to the feed, or else queues it for a page of the history.
    fn continue_from(&mut self, id: WatchId, from: Revision) {
        let watcher = self.watchers.get_mut(&id).expect("a cancelled watch does not continue");
        watcher.from = watcher.from.max(from);
        watcher.is_attached = self.feed.attach(id, &watcher.keys, watcher.from);
        if !watcher.is_attached {
            let reader = self.at.space.watch(watcher.keys.clone(), watcher.from);
            let reader = reader.resumed().without_waiting();
            let reader = if watcher.takes_previous { reader.with_previous() } else { reader };
            self.behind.push(id, reader);
        }
    }

    fn on_delivery(&mut self, id: WatchId, delivery: Delivery) {
        match delivery {
            Delivery::Events(header, events) => self.send(id, header, events),
            Delivery::Detached(from) => {
                METRICS.slow_watches.inc();
                self.continue_from(id, from);
            }
        }
    }

    fn on_page(&mut self, (id, page, _memory): Fetched) -> Result<(), KvError> {
        match page {
            Ok(Replied { header, value }) => {
                self.send(id, header, value.into_iter().map(Arc::new).collect());
                self.continue_from(id, header.revision.next());
            }
            Err(KvError::Rejected(Rejection::Compacted(first))) => {
                self.cancel(self.through, id, first);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn send(&mut self, id: WatchId, header: kv::Header, events: Vec<Arc<kv::Event>>) {
        METRICS.events.inc_by(events.len() as u64);
        let empty = self.response(header, id);
        let watcher = self.watchers.get_mut(&id).expect("a cancelled watch has no more events");
        watcher.send(events, &empty, &mut self.queued);
    }

    /// A client resumes after the reported revision, so no watch may be behind it or ahead of it.
    fn report_progress(&mut self) {
        let (revision, response) = (self.through.revision, self.response(self.through, NO_WATCH));
        let is_level = |watcher: &Watcher| watcher.is_attached && watcher.from <= revision.next();
        if std::mem::take(&mut self.is_tick_due) {
            for (id, watcher) in self.watchers.iter_mut().filter(|(_, of)| of.takes_progress) {
                if std::mem::replace(&mut watcher.is_idle, true) && is_level(watcher) {
                    self.queued.push_back(WatchResponse { watch_id: *id, ..response.clone() });
                }
            }
        }
        let (count, wanted) = self.progress_wanted;
        if count > 0
            && wanted <= revision
            && self.behind.is_empty()
            && self.watchers.values().all(is_level)
        {
            self.progress_wanted.0 = 0;
            self.queued.extend(std::iter::repeat_n(response, count));
        }
    }
}

impl Drop for Watches {
    fn drop(&mut self) {
        METRICS.watches.dec_by(self.watchers.len() as i64);
    }
}
