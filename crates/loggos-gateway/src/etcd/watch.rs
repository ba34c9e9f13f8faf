//! etcd's service `Watch`: any number of watches on one stream.
//!
//! Guarantee: each watch gets every event once and in order, or is cancelled with the revision up
//! to which the history was compacted. Progress is reported only for revisions whose events were
//! all sent, and never below the revision of an event already sent. A client that does not read
//! holds one page for each watch, and the gateway fetches no more events for that client.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{self, AbortHandle, BoxStream, SelectAll};
use loggos_client::kv::{self, KvError, Rejection, Replied, Revision, Watch};
use prost::Message;
use tokio::time::Instant;

use super::call::{Context, Messages};
use super::error::EtcdError;
use super::kv::{keys_of, revision_of};
use super::messages::{Event, WatchCreateRequest, WatchRequest, WatchResponse};
use crate::accounts::Admission;

/// A watch that has asked for it is told of its progress after so long without an event.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Events are sent in responses of about this size. Only fragments split a revision.
const RESPONSE_BYTES: usize = 1024 * 1024;
/// In a response: it is about every watch of the stream, or about one that was not created.
const NO_WATCH: i64 = -1;

type Page = Result<Replied<Vec<kv::Event>>, KvError>;

struct Watcher {
    /// By the kind of an event: whether it is left out.
    skips: [bool; 2],
    takes_fragments: bool,
    /// When it is told of its progress, if it has asked for that.
    progress_at: Option<Instant>,
    /// All of its events up to here are sent, or queued.
    through: Revision,
    pages: AbortHandle,
    /// Its place among the followers of the gateway.
    place: Option<Admission>,
}

/// One stream, with its watches.
struct Watches {
    at: Context,
    /// None once the client has sent all.
    requests: Option<Messages<WatchRequest>>,
    watchers: BTreeMap<i64, Watcher>,
    next_id: i64,
    pages: SelectAll<BoxStream<'static, (i64, Page)>>,
    queued: VecDeque<WatchResponse>,
    /// The highest revision of any event that was sent.
    sent_max: Revision,
    /// The client waits until all watches have come so far.
    progress_wanted: Option<kv::Header>,
}

pub(super) fn watch(at: Context, requests: Messages<WatchRequest>) -> Messages<WatchResponse> {
    let watches = Watches {
        at,
        requests: Some(requests),
        watchers: BTreeMap::new(),
        next_id: 0,
        pages: SelectAll::new(),
        queued: VecDeque::new(),
        sent_max: Revision::NONE,
        progress_wanted: None,
    };
    let next = async |mut watches: Watches| Ok(watches.next().await?.map(|sent| (sent, watches)));
    stream::try_unfold(watches, next).boxed()
}

async fn next_request(
    requests: &mut Option<Messages<WatchRequest>>,
) -> Option<Result<WatchRequest, EtcdError>> {
    requests.as_mut()?.next().await
}

impl Watches {
    /// The next response; `None` when there can be no further one.
    async fn next(&mut self) -> Result<Option<WatchResponse>, EtcdError> {
        while self.queued.is_empty() && (self.requests.is_some() || !self.watchers.is_empty()) {
            tokio::select! {
                biased;
                request = next_request(&mut self.requests), if self.requests.is_some() => {
                    match request {
                        Some(request) => self.on_request(request?).await?,
                        None => self.requests = None,
                    }
                }
                Some((id, page)) = self.pages.next() => self.on_page(id, page).await?,
            }
            self.tell_progress();
        }
        Ok(self.queued.pop_front())
    }

    fn response(&self, header: kv::Header, watch_id: i64) -> WatchResponse {
        WatchResponse { header: self.at.header(header), watch_id, ..WatchResponse::default() }
    }

    async fn on_request(&mut self, request: WatchRequest) -> Result<(), EtcdError> {
        let now = self.at.space.status().await?.header;
        if let Some(create) = request.create_request {
            let response = match self.create(create, now.revision) {
                Ok(id) => self.response(now, id),
                Err(why) => {
                    let cancel_reason = why.0.message().to_owned();
                    WatchResponse { canceled: true, cancel_reason, ..self.response(now, NO_WATCH) }
                }
            };
            self.queued.push_back(WatchResponse { created: true, ..response });
        } else if let Some(cancel) = request.cancel_request {
            self.cancel(now, cancel.watch_id, Revision::NONE);
        } else if request.progress_request.is_some() {
            self.progress_wanted = Some(now);
        }
        Ok(())
    }

    fn create(&mut self, request: WatchCreateRequest, now: Revision) -> Result<i64, EtcdError> {
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        let id = match request.watch_id {
            0 => self.next_id,
            id if id < 0 || self.watchers.contains_key(&id) => {
                return Err(EtcdError::invalid(
                    "mvcc: duplicate watch ID provided on the WatchStream",
                ));
            }
            id => id,
        };
        self.next_id += i64::from(id == self.next_id);
        // The first watch has the place of its stream.
        let needsplace = self.watchers.values().any(|other| other.place.is_none());
        let place = needsplace.then(|| self.at.caller.admit_follower()).transpose()?;
        let from = if request.start_revision > 0 {
            revision_of(request.start_revision)
        } else {
            now.next()
        };
        let key = if request.key.is_empty() { vec![0] } else { request.key };
        let watch = self.at.space.watch(keys_of(key, request.range_end), from);
        let watch = if request.prev_kv { watch.with_previous() } else { watch };
        let page =
            move |mut watch: Watch| async move { Some(((id, watch.progress().await), watch)) };
        let (stream, pages) = stream::abortable(stream::unfold(watch, page));
        self.pages.push(stream.boxed());
        let watcher = Watcher {
            skips: [0, 1].map(|kind| request.filters.contains(&kind)),
            takes_fragments: request.fragment,
            progress_at: request.progress_notify.then(|| Instant::now() + PROGRESS_INTERVAL),
            through: Revision(from.0 - 1),
            pages,
            place,
        };
        self.watchers.insert(id, watcher);
        Ok(id)
    }

    fn cancel(&mut self, now: kv::Header, id: i64, compacted: Revision) {
        if let Some(watcher) = self.watchers.remove(&id) {
            watcher.pages.abort();
            let compact_revision = compacted.0 as i64;
            self.queued.push_back(WatchResponse {
                canceled: true,
                compact_revision,
                ..self.response(now, id)
            });
        }
    }

    async fn on_page(&mut self, id: i64, page: Page) -> Result<(), EtcdError> {
        match page {
            Ok(Replied { header, value }) => self.send(id, header, value),
            Err(KvError::Rejected(Rejection::Compacted(first))) => {
                self.cancel(self.at.space.status().await?.header, id, first);
            }
            // The client begins a new stream, from where each of its watches is.
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    fn send(&mut self, id: i64, header: kv::Header, events: Vec<kv::Event>) {
        let empty = self.response(header, id);
        let watcher = self.watchers.get_mut(&id).expect("a cancelled watch has no further page");
        // A replica that is behind says nothing new, and nor does one before the first revision.
        let is_current = header.revision >= watcher.through;
        watcher.through = watcher.through.max(header.revision);
        let (mut response, mut bytes, mut last) = (empty.clone(), 0, Revision::NONE);
        for kv::Event { kv, previous } in events {
            let kind = usize::from(kv.is_tombstone());
            if watcher.skips[kind] {
                continue;
            }
            let splits = std::mem::replace(&mut last, kv.mod_revision) == kv.mod_revision;
            let event =
                Event { kind: kind as i32, kv: Some(kv.into()), prev_kv: previous.map(Into::into) };
            bytes += event.encoded_len();
            if bytes > RESPONSE_BYTES
                && !response.events.is_empty()
                && (watcher.takes_fragments || !splits)
            {
                let full = std::mem::replace(&mut response, empty.clone());
                self.queued.push_back(WatchResponse { fragment: splits, ..full });
                bytes = event.encoded_len();
            }
            response.events.push(event);
        }
        let now = Instant::now();
        if !response.events.is_empty()
            || (is_current && watcher.progress_at.is_some_and(|at| at <= now))
        {
            watcher.progress_at = watcher.progress_at.map(|_| now + PROGRESS_INTERVAL);
            self.sent_max = self.sent_max.max(last);
            self.queued.push_back(response);
        }
    }

    fn tell_progress(&mut self) {
        let Some(wanted) = self.progress_wanted else { return };
        let revision = wanted.revision.max(self.sent_max);
        if self.watchers.values().all(|watcher| watcher.through >= revision) {
            self.progress_wanted = None;
            self.queued.push_back(self.response(kv::Header { revision, ..wanted }, NO_WATCH));
        }
    }
}
