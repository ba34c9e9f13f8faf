//! One watch on a whole key space, shared by all streams of an access token.
//!
//! The feed hands each event to the inboxes of the streams whose watches are *attached* to it. All
//! attached watches are at the feed's revision, however idle their keys are, and cost the cluster
//! nothing. The feed never waits for a stream: if an inbox is full, the watch is detached, and its
//! stream catches up from the history at the pace of its client.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use loggos_budget::{ALLOWANCE_BYTES, Account, Charge};
use loggos_client::kv::{
    Event, Header, KeyRange, KeySpace, KvError, Rejection, Replied, Revision, Watch,
};
use tokio::sync::Notify;

use super::range_index::RangeIndex;
use crate::common::limits::WATCH_INBOX_BYTES_MAX;
use crate::common::revisions::content_bytes;

pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(super) type WatchId = i64;
type StreamId = u64;

/// Returns the next page of a watch. As in etcd, a watch outlasts the loss of a quorum.
async fn next_page(watch: &mut Watch) -> Result<Replied<Vec<Event>>, KvError> {
    loop {
        match watch.progress().await {
            Err(error) if error.is_transient() => tokio::time::sleep(RETRY_PAUSE).await,
            page => return page,
        }
    }
}

#[derive(Debug)]
pub(super) enum Delivery {
    /// Whole revisions, in order.
    Events(Header, Vec<Arc<Event>>),
    /// The watch gets no more events from the feed, starting with this revision.
    Detached(Revision),
}

#[derive(Debug)]
struct Inbox {
    /// The attached watches, each with its first revision.
    watches: HashMap<WatchId, (KeyRange, Revision)>,
    deliveries: Vec<(WatchId, Delivery)>,
    bytes: usize,
    /// The stream's part of the events in `deliveries`, which other streams may share.
    memory: Charge,
    wake: Arc<Notify>,
}

impl Inbox {
    /// Whether an event of this `size` fits. The same page has `added` bytes for this inbox, and
    /// `page_bytes` for all. The history has the event too, so inboxes stop growing well before any
    /// client is slowed or refused.
    fn takes(&self, added: usize, size: usize, page_bytes: usize) -> bool {
        let (held, budget) = (self.bytes + added, self.memory.account().budget());
        let is_spare = page_bytes + size + budget.bytes_max() / 8 <= budget.spare_bytes();
        held + size <= ALLOWANCE_BYTES || (held <= WATCH_INBOX_BYTES_MAX && is_spare)
    }
}

#[derive(Debug, Default)]
struct Feed {
    /// All events up to this revision were handed out.
    through: Header,
    failure: Option<KvError>,
    index: RangeIndex<(StreamId, WatchId)>,
    inboxes: HashMap<StreamId, Inbox>,
    /// The streams to wake after the next page, even if it has no events for them.
    awaiting_progress: HashMap<StreamId, Arc<Notify>>,
    last_stream: StreamId,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn inbox_of(inboxes: &mut HashMap<StreamId, Inbox>, stream: StreamId) -> &mut Inbox {
    inboxes.get_mut(&stream).expect("it lasts as long as its subscription")
}

impl Feed {
    fn publish(&mut self, Replied { header, value: events }: Replied<Vec<Event>>) {
        type Matches = (usize, BTreeMap<WatchId, Vec<Arc<Event>>>);
        let mut by_stream: HashMap<StreamId, Matches> = HashMap::new();
        let (mut overflowing, mut page_bytes) = (Vec::new(), 0);
        for event in events.into_iter().map(Arc::new) {
            let size = content_bytes(&event);
            let mut charged = None;
            for (stream, id) in self.index.candidates(&event.kv.key) {
                let inbox = &self.inboxes[&stream];
                let (keys, from) = &inbox.watches[&id];
                if event.kv.mod_revision < *from || !keys.contains(&event.kv.key) {
                    continue;
                }
                let (bytes, matches) = by_stream.entry(stream).or_default();
                if !inbox.takes(*bytes, size, page_bytes) {
                    matches.remove(&id);
                    overflowing.push((stream, id));
                    continue;
                }
                // The watches of a stream share the event.
                let is_shared = charged.replace(stream) == Some(stream);
                *bytes += if is_shared { size_of::<Delivery>() } else { size };
                matches.entry(id).or_default().push(event.clone());
            }
            page_bytes += charged.map_or(0, |_| size);
            overflowing.drain(..).for_each(|(stream, id)| self.detach(stream, id));
        }
        for (stream, (bytes, matches)) in by_stream {
            let inbox = inbox_of(&mut self.inboxes, stream);
            let part = |event: &Arc<Event>| content_bytes(event) / Arc::strong_count(event);
            let added: usize = matches.values().flatten().map(part).sum();
            inbox.memory.resize(inbox.memory.bytes() + added);
            let delivery = |(id, events)| (id, Delivery::Events(header, events));
            inbox.deliveries.extend(matches.into_iter().map(delivery));
            inbox.bytes += bytes;
            inbox.wake.notify_one();
        }
        self.advance(header);
    }

    fn advance(&mut self, header: Header) {
        // After a failover, a replica that is behind may answer.
        if header.revision >= self.through.revision {
            self.through = header;
        }
        self.awaiting_progress.drain().for_each(|(_, wake)| wake.notify_one());
    }

    fn detach(&mut self, stream: StreamId, id: WatchId) {
        let inbox = inbox_of(&mut self.inboxes, stream);
        let (keys, from) = inbox.watches.remove(&id).expect("it is attached");
        self.index.remove(&keys, (stream, id));
        inbox.deliveries.push((id, Delivery::Detached(from.max(self.through.revision.next()))));
        inbox.wake.notify_one();
    }

    /// Continues at `first`, after a gap. Each watch finds out for itself whether it is affected.
    fn skip_to(&mut self, first: Revision) {
        let inboxes = self.inboxes.iter();
        let all = inboxes.flat_map(|(stream, of)| of.watches.keys().map(|id| (*stream, *id)));
        Vec::from_iter(all).into_iter().for_each(|(stream, id)| self.detach(stream, id));
        self.advance(Header { revision: Revision(first.0.saturating_sub(1)), ..self.through });
    }

    fn fail(&mut self, error: KvError) {
        self.failure = Some(error);
        self.inboxes.values().for_each(|inbox| inbox.wake.notify_one());
    }
}

/// Runs a feed until it fails, or until no stream uses it when a page has been read.
async fn run(feed: Arc<Mutex<Feed>>, space: KeySpace, from: Revision) {
    let watch_from = |from| space.watch(KeyRange::prefix(""), from).with_previous().resumed();
    let (mut watch, weak) = (watch_from(from), Arc::downgrade(&feed));
    let mut held = Some(feed);
    while let Some(feed) = held {
        match next_page(&mut watch).await {
            Ok(page) => lock(&feed).publish(page),
            Err(KvError::Rejected(Rejection::Compacted(first))) => {
                lock(&feed).skip_to(first);
                watch = watch_from(first);
            }
            Err(error) => return lock(&feed).fail(error),
        }
        drop(feed);
        held = weak.upgrade();
    }
}

/// The names of an access token and a key space.
type FeedKey = (Option<String>, String);

#[derive(Debug, Default)]
pub(super) struct Feeds(Mutex<HashMap<FeedKey, Weak<Mutex<Feed>>>>);

impl Feeds {
    /// Joins or starts the feed of a token, which has just read `now` from the key space.
    pub(super) fn subscribe(
        &self,
        token: Option<&str>,
        space: &KeySpace,
        now: Header,
        account: &Account,
    ) -> Subscription {
        let mut feeds = lock(&self.0);
        let key = (token.map(str::to_owned), space.name().to_owned());
        let running = feeds.get(&key).and_then(Weak::upgrade);
        let feed = running.filter(|feed| lock(feed).failure.is_none()).unwrap_or_else(|| {
            let feed = Arc::new(Mutex::new(Feed { through: now, ..Feed::default() }));
            feeds.retain(|_, other| other.strong_count() > 0);
            feeds.insert(key, Arc::downgrade(&feed));
            tokio::spawn(run(feed.clone(), space.clone(), now.revision.next()));
            feed
        });
        Subscription::new(&feed, account)
    }
}

/// A stream's inbox at a feed.
pub(super) struct Subscription {
    feed: Arc<Mutex<Feed>>,
    stream: StreamId,
    wake: Arc<Notify>,
}

impl Subscription {
    fn new(feed: &Arc<Mutex<Feed>>, account: &Account) -> Subscription {
        let mut locked = lock(feed);
        locked.last_stream += 1;
        let stream = locked.last_stream;
        let (watches, deliveries, wake): (_, _, Arc<Notify>) = Default::default();
        let memory = account.charge(0);
        let inbox = Inbox { watches, deliveries, bytes: 0, memory, wake: wake.clone() };
        locked.inboxes.insert(stream, inbox);
        Subscription { feed: feed.clone(), stream, wake }
    }

    /// Attaches a watch that needs the events from `from` on, unless the feed has passed them.
    pub(super) fn attach(&self, id: WatchId, keys: &KeyRange, from: Revision) -> bool {
        let mut feed = lock(&self.feed);
        if from <= feed.through.revision {
            return false;
        }
        feed.index.insert(keys, (self.stream, id));
        inbox_of(&mut feed.inboxes, self.stream).watches.insert(id, (keys.clone(), from));
        true
    }

    /// Forgets a watch and its deliveries, so that its id can be used again.
    pub(super) fn cancel(&self, id: WatchId) {
        let Feed { index, inboxes, .. } = &mut *lock(&self.feed);
        let inbox = inbox_of(inboxes, self.stream);
        inbox.deliveries.retain(|(other, _)| *other != id);
        if let Some((keys, _)) = inbox.watches.remove(&id) {
            index.remove(&keys, (self.stream, id));
        }
    }

    /// Empties the inbox. With these deliveries, every attached watch has reached the returned
    /// header. If `awaits_progress` is set, [`Subscription::changed`] ends with the next page.
    /// `memory` takes over their charge.
    pub(super) fn take(
        &self,
        awaits_progress: bool,
        memory: &mut Charge,
    ) -> Result<Replied<Vec<(WatchId, Delivery)>>, KvError> {
        let mut feed = lock(&self.feed);
        feed.failure.clone().map_or(Ok(()), Err)?;
        if awaits_progress {
            feed.awaiting_progress.insert(self.stream, self.wake.clone());
        }
        let inbox = inbox_of(&mut feed.inboxes, self.stream);
        inbox.bytes = 0;
        memory.resize(inbox.memory.bytes());
        inbox.memory.resize(0);
        Ok(Replied { value: std::mem::take(&mut inbox.deliveries), header: feed.through })
    }

    /// Waits until [`Subscription::take`] may return something new.
    pub(super) async fn changed(&self) {
        self.wake.notified().await;
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut feed = lock(&self.feed);
        feed.awaiting_progress.remove(&self.stream);
        let inbox = feed.inboxes.remove(&self.stream);
        for (id, (keys, _)) in inbox.into_iter().flat_map(|of| of.watches) {
            feed.index.remove(&keys, (self.stream, id));
        }
    }
}

#[cfg(test)]
mod tests {
    use loggos_budget::Budget;
    use loggos_client::kv::KeyValue;

    use super::*;

    #[test]
    fn paused_streams_leave_the_budget_to_others() {
        let (feed, budget) = (Arc::default(), Budget::of_process(0));
        let _paused = Vec::from_iter((1..=40).map(Revision).map(|revision| {
            let (stream, key) = (Subscription::new(&feed, &budget.account()), revision.to_string());
            assert!(stream.attach(0, &KeyRange::key(key.clone()), revision));
            let (key, value) = (key.into(), vec![0; 1 << 20].into());
            let kv = KeyValue { key, value, mod_revision: revision, ..KeyValue::default() };
            let header = Header { revision, ..Header::default() };
            lock(&feed).publish(Replied { header, value: vec![Event { kv, previous: None }] });
            stream
        }));
        assert!(budget.used_bytes() > 1 << 20 && !budget.is_half_used());
    }

    #[test]
    fn a_full_inbox_detaches_its_watch_between_two_revisions() {
        let (feed, budget) = (Arc::default(), Budget::default());
        let [slow, fast] = [(); 2].map(|()| Subscription::new(&feed, &budget.account()));
        let take = |of: &Subscription| of.take(false, &mut budget.account().charge(0)).unwrap();
        let keys = KeyRange::prefix("k");
        assert!(slow.attach(0, &keys, Revision(1)) && fast.attach(0, &keys, Revision(1)));
        let value = bytes::Bytes::from(vec![0; WATCH_INBOX_BYTES_MAX / 3]);
        for revision in (1..=3).map(Revision) {
            let event = |key: &'static str| {
                let (key, value) = (key.into(), value.clone());
                let kv = KeyValue { key, value, mod_revision: revision, ..KeyValue::default() };
                Event { kv, previous: None }
            };
            let header = Header { revision, ..Header::default() };
            lock(&feed).publish(Replied { header, value: ["k1", "k2", "x"].map(event).into() });
            let taken = take(&fast).value;
            assert!(matches!(&taken[..], [(0, Delivery::Events(_, all))] if all.len() == 2));
        }
        assert!((value.len()..2 * value.len()).contains(&budget.used_bytes()), "half of two");
        assert!(matches!(
            &take(&slow).value[..],
            [(0, Delivery::Events(_, all)), (0, Delivery::Detached(Revision(2)))] if all.len() == 2
        ));
        assert!(!slow.attach(0, &keys, Revision(3)) && slow.attach(0, &keys, Revision(4)));
    }
}
