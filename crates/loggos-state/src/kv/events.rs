//! Answers watch queries page by page, and caches compacted events for watches that lag.
//!
//! A running watch is always a little behind, and further after a failover. So that a history
//! compaction to the newest revision does not cancel it, each replica keeps the events that it
//! swept last. They are a cache, not part of the state: a restart empties it.

use std::collections::VecDeque;

use loggos_protocol::kv::{
    Event, EventPage, EventQuery, KeyValue, REPLY_BYTES_MAX, Rejection, Revision,
};

use super::history::{History, SweptEvent};
use super::txn::Budget;

fn size((version, previous): &SweptEvent) -> usize {
    version.kv.size() + previous.as_ref().map_or(0, |previous| previous.kv.size())
}

/// A cache of the events that history compaction has most recently removed from a [`History`].
#[derive(Clone, Debug, Default)]
pub(super) struct SweptEvents {
    events: VecDeque<SweptEvent>,
    bytes: usize,
    /// The first revision from which all events are still available.
    complete_from: Revision,
}

/// The cache is not replicated state, so comparisons ignore it.
impl PartialEq for SweptEvents {
    fn eq(&self, _: &SweptEvents) -> bool {
        true
    }
}

impl SweptEvents {
    /// An empty cache for a `history` that was restored or replaced.
    pub(super) fn before(history: &History) -> SweptEvents {
        SweptEvents { complete_from: history.compacted(), ..SweptEvents::default() }
    }

    pub(super) fn push(&mut self, event: SweptEvent) {
        self.bytes += size(&event);
        self.events.push_back(event);
    }

    /// Drops the oldest events until the rest fit.
    pub(super) fn limit(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max {
            let oldest = self.events.pop_front().expect("only events have bytes");
            self.bytes -= size(&oldest);
            self.complete_from = self.complete_from.max(oldest.0.kv.mod_revision.next());
        }
        // Release spare capacity, since one large range deletion can add a million events.
        if self.events.capacity() > 4 * self.events.len().max(64) {
            self.events.shrink_to_fit();
        }
    }

    /// Returns the next page of events for a watch.
    pub(super) fn page(
        &self,
        history: &History,
        wanted: &EventQuery,
    ) -> Result<EventPage, Rejection> {
        if !wanted.is_resumed() || wanted.from < self.complete_from {
            history.check_watchable(wanted.from)?;
        }
        let first = self.events.partition_point(|(of, _)| of.kv.mod_revision < wanted.from);
        let skipped = (wanted.skip as usize).min(self.events.len() - first);
        let swept = self.events.range(first + skipped..).map(|(of, before)| (&of.kv, Some(before)));
        let kept = history.changes_from(wanted.from, wanted.skip - skipped as u64);

        let mut page = EventPage { events: Vec::new(), next: wanted.from, skip: wanted.skip };
        let mut budget = Budget::of_page();
        for (kv, swept_previous) in swept.chain(kept.map(|kv| (kv, None))) {
            if kv.mod_revision > page.next {
                (page.next, page.skip) = (kv.mod_revision, 0);
            }
            let event = wanted.keys.contains(&kv.key).then(|| {
                let previous = match swept_previous {
                    _ if !wanted.with_previous => None,
                    Some(previous) => previous.as_ref().map(|previous| &previous.kv),
                    None => history.get(&kv.key, Revision(kv.mod_revision.0 - 1)),
                };
                // The client reads the previous version separately if both do not fit one reply.
                let fits = |previous: &&KeyValue| previous.size() + kv.size() <= REPLY_BYTES_MAX;
                Event { kv: kv.clone(), previous: previous.filter(fits).cloned() }
            });
            let versions = event.iter().flat_map(|of| of.previous.iter().chain([&of.kv]));
            if budget.spend(1, versions.map(KeyValue::size).sum()).is_err() {
                return Ok(page);
            }
            page.events.extend(event);
            page.skip += 1;
        }
        // Advance the watch's cursor, unless this replica has not reached the requested revision
        // yet.
        if wanted.from <= history.revision() {
            (page.next, page.skip) = (history.revision().next(), 0);
        }
        Ok(page)
    }
}
