//! Watches: the changes of some keys, as they are made.
//!
//! A watch asks for one page after the other, and each question says where it goes on. So a
//! failover loses nothing, and a slow reader costs the cluster nothing.

use loggos_protocol::kv::{EventQuery, Query};

use super::space::unpack;
use super::{Event, Header, KeyRange, KeySpace, KvError, Outcome, Replied, Revision};
use crate::ReadLevel;

/// The changes of a range of keys: each once, in the order of their revisions, and those of one
/// revision together.
///
/// Its calls may be dropped half way, and repeated after any error but
/// [`Rejection::Compacted`](super::Rejection::Compacted), which says that events are gone.
#[derive(Debug)]
pub struct Watch {
    space: KeySpace,
    query: EventQuery,
    /// Events of a revision of which more may come.
    held: Vec<Event>,
}

impl KeySpace {
    /// Every change of these keys from the revision `from` on. For those after a read, that is the
    /// one after the revision in its header.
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
    /// The same watch, whose events come with the version before them.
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

    /// The next events, or none after a few seconds. With them, all events up to the revision in
    /// the header have been returned.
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
