//! The requests at a home that wait for the status of spread logs from their holders.
//!
//! The courier asks as root, so the caller passes only names that its client may see. A status
//! counts only if it has the expected name: after `recover`, a stale pointer may lead to another
//! log.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use loggos_base::{GroupId, Instant, LogId};
use loggos_protocol::{ErrorCode, LogStatus};

use super::errand::{Errand, Inquiry, InquiryReply};
use super::error::RequestError;
use crate::node::{Rejection, RequestHandle};

/// How long a request waits for another group. A client gives up a connection after 4 s of silence.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(3);
/// The shortest pause between two inquiries at a holder that has stopped answering.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
const LOOKUPS_MAX: usize = 1024;

#[derive(Debug)]
pub(super) enum Purpose {
    Find(String),
    /// Confirms that the log of an existing pointer is not being deleted.
    Create,
    /// Fills a page that ends with the name `last`.
    List {
        last: String,
        logs_max: u32,
    },
}

#[derive(Debug)]
pub(super) struct Lookup {
    pub handle: RequestHandle,
    pub purpose: Purpose,
    pub is_linearizable: bool,
    pub found: Vec<LogStatus>,
    /// The ids and names of the logs whose holders have yet to answer.
    pub wanted: Vec<(LogId, String)>,
}

#[derive(Debug)]
pub(super) struct Lookups {
    waiting: BTreeMap<u64, (Instant, Lookup)>,
    last: u64,
    /// The holders that have let a lookup time out, and when each may be probed next. Their
    /// lookups fail at once, so that they do not crowd out others.
    silent: BTreeMap<GroupId, Instant>,
    replies: (Sender<InquiryReply>, Receiver<InquiryReply>),
}

impl Default for Lookups {
    fn default() -> Lookups {
        Lookups { waiting: BTreeMap::new(), last: 0, silent: BTreeMap::new(), replies: channel() }
    }
}

/// `Unavailable` would make the client leave this healthy group, and interrupt its appends.
fn silence(holder: GroupId) -> RequestError {
    let text = format!("group {holder} holds a requested log, and does not answer");
    RequestError::new(ErrorCode::Overloaded, text)
}

impl Lookups {
    /// Asks the holders. `dispatch` returns whether the courier has taken an errand.
    pub(super) fn start(
        &mut self,
        (now, home): (Instant, GroupId),
        lookup: Lookup,
        dispatch: impl Fn(Errand) -> bool,
    ) -> Result<(), RequestError> {
        self.last += 1;
        let (number, is_linearizable) = (self.last, lookup.is_linearizable);
        let reply_to = &self.replies.0;
        let ask = |holder, logs| {
            let reply_to = reply_to.clone();
            let inquiry = Inquiry { number, home, holder, logs, is_linearizable, reply_to };
            dispatch(Errand::Inquire(inquiry))
        };
        let mut by_holder = BTreeMap::<GroupId, Vec<LogId>>::new();
        for (log, _) in &lookup.wanted {
            by_holder.entry(log.group()).or_default().push(log.within_group());
        }
        let mut checked = Ok(());
        for holder in by_holder.keys() {
            let Some(probe_at) = self.silent.get_mut(holder) else { continue };
            if *probe_at <= now && ask(*holder, Vec::new()) {
                *probe_at = now + PROBE_INTERVAL;
            }
            checked = Err(silence(*holder));
        }
        checked?;
        if self.waiting.len() >= LOOKUPS_MAX
            || !by_holder.into_iter().all(|(holder, logs)| ask(holder, logs))
        {
            return Err(Rejection::Overloaded.into());
        }
        self.waiting.insert(number, (now + WAIT_MAX, lookup));
        Ok(())
    }

    /// Takes the next lookup for which all holders have answered.
    pub(super) fn take_finished(&mut self) -> Option<Lookup> {
        loop {
            let InquiryReply { number, holder, logs } = self.replies.1.try_recv().ok()?;
            self.silent.remove(&holder);
            let Some((_, lookup)) = self.waiting.get_mut(&number) else { continue };
            let by_id = BTreeMap::from_iter(logs.iter().map(|status| (status.log, status)));
            for (log, name) in &lookup.wanted {
                let status = by_id.get(&log.0).copied().filter(|status| status.name == *name);
                lookup.found.extend(status.cloned());
            }
            lookup.wanted.retain(|(log, _)| log.group() != holder);
            if lookup.wanted.is_empty() {
                return self.waiting.remove(&number).map(|(_, lookup)| lookup);
            }
        }
    }

    pub(super) fn take_expired(&mut self, now: Instant) -> Option<(RequestHandle, RequestError)> {
        let (_, lookup) = self.waiting.first_entry().filter(|first| first.get().0 <= now)?.remove();
        let holder = lookup.wanted[0].0.group();
        self.silent.insert(holder, now);
        Some((lookup.handle, silence(holder)))
    }
}
