//! Watches, which deliver the changes to a range of keys as they happen.
//!
//! A watch requests one page at a time, and each request says where to resume. So a failover loses
//! no events, and a slow reader costs the cluster nothing.

use loggos_protocol::kv::{EventQuery, Query};

use super::space::unpack;
use super::{Event, Header, KeyRange, KeySpace, KvError, Outcome, Replied, Revision};
use crate::ReadLevel;

/// The changes to a range of keys. Each is delivered once, in revision order, and the changes of
/// one revision are delivered together.
///
/// Calls are cancel safe. They may be retried after any error except
/// [`Rejection::Compacted`](super::Rejection::Compacted), which means that the events are gone.
#[derive(Debug)]
pub struct Watch {
    space: KeySpace,
    query: EventQuery,
    /// Events of a revision of which more may come.
    held: Vec<Event>,
}

impl KeySpace {
    /// Watches these keys starting at revision `from`. To see all changes after a read, pass the
    /// revision in the read's header plus one.
    pub fn watch(&self, keys: KeyRange, from: Revision) -> Watch {
        let options = self.client().for_keys().0;
        let wait_ms = (options.stall_timeout.min(options.operation_timeout) / 2).as_millis() as u64;
        let from = from.max(Revision(1));
        let query = EventQuery { keys, from, skip: 0, with_previous: false, wait_ms };
        // A replica that is cut off from its leader then refuses, and another one is asked.
        let level = if self.level() == ReadLevel::Local { self.level() } else { ReadLevel::Lease };
        Watch { space: self.with_level(level), query, held: Vec::new() }
    }
}

impl Watch {
    /// Includes the key's previous version in each event.
    pub fn with_previous(mut self) -> Watch {
        self.query.with_previous = true;
        self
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
        let replied = self.space.query(Query::Events(self.query.clone())).await?;
        let Replied { header, value: page } = unpack!(replied, Outcome::Events(page) => page)?;
        (self.query.from, self.query.skip) = (page.next, page.skip);
        self.held.extend(page.events);
        let whole = self.held.partition_point(|event| event.kv.mod_revision < page.next);
        let revision = header.revision.min(Revision(page.next.0.saturating_sub(1)));
        Ok(Replied {
            header: Header { revision, ..header },
            value: self.held.drain(..whole).collect(),
        })
    }
}
