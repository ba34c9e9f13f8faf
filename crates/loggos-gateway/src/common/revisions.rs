//! Lets only a few watches at a time read from the history of keys.
//!
//! A revision is delivered whole, and its size is known only once it has been read. So the budget
//! cannot be asked beforehand, and hundreds of watches may all need the same large revision.

use loggos_budget::Budget;
use loggos_client::kv::{Event, KeyValue, KvError, Replied, Watch};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::sleep;

use crate::common::memory::RETRY_INTERVAL;

/// One more watch may read for each of these in the budget.
const READER_BYTES: usize = 32 << 20;
const READERS_MAX: usize = 256;
/// A revision can be as large as all keys, so only one watch at a time reads more pages than this.
const SHARED_PAGES_MAX: usize = 8;

#[derive(Debug)]
pub(crate) struct RevisionReaders {
    turns: Semaphore,
    long_turn: Mutex<()>,
    budget: Budget,
}

impl RevisionReaders {
    pub(crate) fn new(budget: Budget) -> RevisionReaders {
        let turns = Semaphore::new((budget.bytes_max() / READER_BYTES).clamp(1, READERS_MAX));
        RevisionReaders { turns, long_turn: Mutex::default(), budget }
    }

    /// Like [`Watch::progress`], but continues until a revision that it has begun is complete. The
    /// caller must charge the result at once, and must not keep a watch that is within a revision.
    pub(crate) async fn read(&self, watch: &mut Watch) -> Result<Replied<Vec<Event>>, KvError> {
        let _turn = self.turns.acquire().await;
        self.wait_for_room().await;
        let (mut pages, mut _long_turn) = (0, None);
        loop {
            let page = watch.progress().await?;
            if !page.value.is_empty() || !watch.is_within_revision() {
                return Ok(page);
            }
            pages += 1;
            if pages == SHARED_PAGES_MAX {
                _long_turn = Some(self.long_turn.lock().await);
                self.wait_for_room().await;
            }
        }
    }

    async fn wait_for_room(&self) {
        while self.budget.is_tight() {
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// The memory that these events take.
pub(crate) fn bytes_of(events: &[Event]) -> usize {
    size_of_val(events) + events.iter().map(content_bytes).sum::<usize>()
}

/// The size of an event's keys and values.
pub(crate) fn content_bytes(event: &Event) -> usize {
    event.kv.size() + event.previous.as_ref().map_or(0, KeyValue::size)
}
