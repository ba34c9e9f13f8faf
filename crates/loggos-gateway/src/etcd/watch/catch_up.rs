//! The watches of a stream that are behind the feed, and read their events from the history.

use std::collections::{HashMap, VecDeque};

use futures_util::future::{AbortHandle, Abortable, BoxFuture, abortable};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use loggos_client::kv::{Event, KvError, Replied, Watch};

use crate::common::limits::WATCH_PAGES_MAX;
use crate::etcd::feed::{WatchId, next_page};

/// A watch with the page that it has read.
pub(super) type Fetched = (WatchId, Watch, Result<Replied<Vec<Event>>, KvError>);

#[derive(Default)]
pub(super) struct CatchUp {
    waiting: VecDeque<(WatchId, Watch)>,
    fetches: FuturesUnordered<Abortable<BoxFuture<'static, Fetched>>>,
    handles: HashMap<WatchId, AbortHandle>,
}

impl CatchUp {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.handles.is_empty()
    }

    /// The pages that have been asked for and not taken yet.
    pub(super) fn page_count(&self) -> usize {
        self.handles.len()
    }

    /// Queues the watch for one page.
    pub(super) fn push(&mut self, id: WatchId, watch: Watch) {
        // Finish a partly read revision first, or every watch would hold a copy of it at once.
        if watch.is_within_revision() {
            self.waiting.push_front((id, watch));
        } else {
            self.waiting.push_back((id, watch));
        }
    }

    pub(super) fn cancel(&mut self, id: WatchId) {
        match self.handles.remove(&id) {
            Some(fetch) => fetch.abort(),
            None => self.waiting.retain(|(other, _)| *other != id),
        }
    }

    /// Returns the next page of any watch, or `None` if no watch is behind. It is cancel safe.
    pub(super) async fn next(&mut self) -> Option<Fetched> {
        while self.handles.len() < WATCH_PAGES_MAX
            && let Some((id, mut watch)) = self.waiting.pop_front()
        {
            let fetch = async move {
                let page = next_page(&mut watch).await;
                (id, watch, page)
            };
            let (fetch, handle) = abortable(fetch.boxed());
            self.fetches.push(fetch);
            self.handles.insert(id, handle);
        }
        loop {
            if let Ok(fetched) = self.fetches.next().await? {
                self.handles.remove(&fetched.0);
                return Some(fetched);
            }
        }
    }
}
