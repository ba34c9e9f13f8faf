//! Watches, which deliver the changes to a range of keys as they happen.
//!
//! A watch requests one page at a time, and each request says where to resume. So a failover loses
//! no events, and a slow reader costs the cluster nothing.

use loggos_protocol::kv::{EventPage, EventQuery, Query};

use super::space::unpack;
use super::{
    Event, Header, KeyRange, KeySpace, KvError, Outcome, Range, Rejection, Replied, Revision,
};
use crate::ReadLevel;

/// The changes to a range of keys. Each is delivered once, in revision order, and the changes of
/// one revision are delivered together.
///
/// Calls are cancel safe. They may be retried after any error except
/// [`Rejection::Compacted`], which means that the events are gone.
#[derive(Debug)]
pub struct Watch {
    space: KeySpace,
    query: EventQuery,
    /// Events that are held back until the rest of their revision has arrived.
    held: Vec<Event>,
    /// Whether the watch has received a page, or resumes an earlier watch. A running watch may
    /// still read the most recently compacted events.
    is_running: bool,
}

impl KeySpace {
    /// Watches these keys starting at revision `from`. To see all changes after a read, pass the
    /// revision in the read's header plus one.
    pub fn watch(&self, keys: KeyRange, from: Revision) -> Watch {
        let options = self.client().for_keys().0;
        let wait_ms = (options.stall_timeout.min(options.operation_timeout) / 2).as_millis() as u64;
        let from = from.max(Revision(1));
        let query = EventQuery { keys, from, skip: 0, with_previous: false, wait_ms };
        // At level `Lease`, a replica that is cut off from its leader rejects the query, so the
        // client tries another one.
        let level = if self.level() == ReadLevel::Local { self.level() } else { ReadLevel::Lease };
        Watch { space: self.with_level(level), query, held: Vec::new(), is_running: false }
    }
}

impl Watch {
    /// Includes the key's previous version in each event.
    pub fn with_previous(mut self) -> Watch {
        self.query.with_previous = true;
        self
    }

    /// Marks this watch as the continuation of an earlier one. Unlike a new watch, it may then read
    /// the events that history compaction removed most recently.
    pub fn resumed(self) -> Watch {
        Watch { is_running: true, ..self }
    }

    /// Makes [`Watch::progress`] return at once if there are no events.
    pub fn without_waiting(mut self) -> Watch {
        self.query.wait_ms = 0;
        self
    }

    /// Whether the watch holds part of a revision, and needs another page to deliver it.
    pub fn is_within_revision(&self) -> bool {
        !self.held.is_empty()
    }

    /// Waits for the next events.
    pub async fn next(&mut self) -> Result<Vec<Event>, KvError> {
        loop {
            let events = self.progress().await?.value;
            if !events.is_empty() {
                return Ok(events);
            }
        }
    }

    /// Returns the next events, or an empty list after a few seconds. On return, all events up to
    /// the revision in the header have been delivered.
    pub async fn progress(&mut self) -> Result<Replied<Vec<Event>>, KvError> {
        let Replied { header, value: page } = self.next_page().await?;
        self.is_running = true;
        (self.query.from, self.query.skip) = (page.next, page.skip);
        self.held.extend(page.events);
        let whole = self.held.partition_point(|event| event.kv.mod_revision < page.next);
        let revision = header.revision.min(Revision(page.next.0.saturating_sub(1)));
        Ok(Replied {
            header: Header { revision, ..header },
            value: self.held.drain(..whole).collect(),
        })
    }

    async fn next_page(&self) -> Result<Replied<EventPage>, KvError> {
        let replied = match self.space.query(Query::Events(self.query.clone())).await {
            Err(KvError::Rejected(Rejection::Compacted(_))) if self.is_running => {
                self.space.query(Query::Events(self.query.clone().resumed())).await?
            }
            replied => replied?,
        };
        let mut page = unpack!(replied, Outcome::Events(page) => page)?;
        // A node omits a previous version that does not fit the reply.
        for Event { kv, previous } in &mut page.value.events {
            if self.query.with_previous && previous.is_none() && kv.version > 1 {
                let revision = Revision(kv.mod_revision.0 - 1);
                let range = Range { revision, ..Range::new(KeyRange::key(kv.key.clone())) };
                match self.space.range(range).await {
                    // As in etcd, a compacted version may be missing.
                    Err(KvError::Rejected(Rejection::Compacted(_))) => {}
                    found => *previous = found?.value.kvs.pop(),
                }
            }
        }
        Ok(page)
    }
}
