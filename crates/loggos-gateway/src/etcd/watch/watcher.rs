//! The options of one watch, and how they turn events into responses.

use std::collections::VecDeque;
use std::sync::Arc;

use loggos_client::kv::{self, KeyRange, Revision};
use prost::Message;

use crate::common::accounts::Admission;
use crate::etcd::messages::{Event, WatchResponse};

/// Events are sent in responses of about this size. Only fragments split a revision.
const RESPONSE_BYTES: usize = 1024 * 1024;

pub(super) struct Watcher {
    pub keys: KeyRange,
    /// The next revision that the watch needs, as of its last attachment or page read.
    pub from: Revision,
    pub is_attached: bool,
    /// Whether to filter out puts (index 0) and deletions (index 1).
    pub skips: [bool; 2],
    pub takes_previous: bool,
    pub takes_fragments: bool,
    pub takes_progress: bool,
    /// Whether the watch has had no event since the last round of progress notifications.
    pub is_idle: bool,
    pub _places: Vec<Admission>,
    pub _memory: loggos_budget::Lasting,
}

impl Watcher {
    /// Queues the events as copies of the response `empty`.
    pub(super) fn send(
        &mut self,
        events: Vec<Arc<kv::Event>>,
        empty: &WatchResponse,
        queue: &mut VecDeque<WatchResponse>,
    ) {
        let (mut response, mut bytes, mut last) = (empty.clone(), 0, Revision::NONE);
        for kv::Event { kv, previous } in events.into_iter().map(Arc::unwrap_or_clone) {
            let kind = usize::from(kv.is_tombstone());
            if self.skips[kind] {
                continue;
            }
            let splits = std::mem::replace(&mut last, kv.mod_revision) == kv.mod_revision;
            let prev_kv = previous.filter(|_| self.takes_previous).map(Into::into);
            let event = Event { kind: kind as i32, kv: Some(kv.into()), prev_kv };
            bytes += event.encoded_len();
            let may_cut = !response.events.is_empty() && (self.takes_fragments || !splits);
            if bytes > RESPONSE_BYTES && may_cut {
                let full = std::mem::replace(&mut response, empty.clone());
                queue.push_back(WatchResponse { fragment: splits, ..full });
                bytes = event.encoded_len();
            }
            response.events.push(event);
        }
        if !response.events.is_empty() {
            self.is_idle = false;
            queue.push_back(response);
        }
    }
}
