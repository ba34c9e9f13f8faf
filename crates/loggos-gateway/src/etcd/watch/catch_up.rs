//! The watches of a stream that are behind the feed, and read their events from the history.

use std::collections::{HashMap, VecDeque};

use loggos_budget::Charge;
use loggos_client::kv::{Event, KvError, Replied, Watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

use crate::common::limits::WATCH_PAGES_MAX;
use crate::common::revisions::bytes_of;
use crate::etcd::context::Context;
use crate::etcd::feed::{RETRY_PAUSE, WatchId};

/// A watch, with the page that it has read and the memory of that.
pub(super) type Fetched = (WatchId, Result<Replied<Vec<Event>>, KvError>, Charge);

#[derive(Default)]
pub(super) struct CatchUp {
    waiting: VecDeque<(WatchId, Watch)>,
    /// Tasks go on while the client does not read, so they never keep other streams waiting.
    fetches: JoinSet<Fetched>,
    handles: HashMap<WatchId, AbortHandle>,
}

impl CatchUp {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.handles.is_empty()
    }

    /// Queues the watch for one page.
    pub(super) fn push(&mut self, id: WatchId, watch: Watch) {
        self.waiting.push_back((id, watch));
    }

    pub(super) fn cancel(&mut self, id: WatchId) {
        match self.handles.remove(&id) {
            Some(fetch) => fetch.abort(),
            None => self.waiting.retain(|(other, _)| *other != id),
        }
    }

    /// Returns the next page of any watch, or `None` if no watch is behind. It is cancel safe.
    pub(super) async fn next(&mut self, at: &Context) -> Option<Fetched> {
        while self.handles.len() < WATCH_PAGES_MAX
            && let Some((id, mut watch)) = self.waiting.pop_front()
        {
            let (app, account) = (at.port.app.clone(), at.caller.memory.account().clone());
            let fetch = async move {
                loop {
                    match app.revision_readers.read(&mut watch).await {
                        // As in etcd, a watch outlasts the loss of a quorum.
                        Err(error) if error.is_transient() => sleep(RETRY_PAUSE).await,
                        page => {
                            let bytes = page.as_ref().map_or(0, |page| bytes_of(&page.value));
                            return (id, page, account.charge(bytes));
                        }
                    }
                }
            };
            self.handles.insert(id, self.fetches.spawn(fetch));
        }
        loop {
            // A cancelled watch may have finished its page, and its id may be in use again.
            if let Ok((task, fetched)) = self.fetches.join_next_with_id().await?
                && self.handles.get(&fetched.0).is_some_and(|handle| handle.id() == task)
            {
                self.handles.remove(&fetched.0);
                return Some(fetched);
            }
        }
    }
}
