//! Lets compaction by key exceed its rate limit, so that it keeps up with the compacted logs.
//! Appends to other logs earn no credit, because a faster cleaning would only delay them.

use loggos_base::LogId;
use loggos_state::Logs;

use super::{BYTES_PER_S, LOGS_PER_TURN_MAX};

/// A cleaning reads each new record twice, and copies about as many old ones.
const CREDIT_PER_BYTE: u64 = 4;

#[derive(Debug, Default)]
pub(super) struct Credit {
    /// The bytes that may still be read or proposed beyond the rate limit.
    bytes: u64,
    /// The bytes that clients have appended to any log, and that have earned no credit.
    unsettled_bytes: u64,
    /// The cumulative size of the compacted logs at the last settlement.
    compacted_bytes: u64,
}

impl Credit {
    pub(super) fn note_appended(&mut self, bytes: u64) {
        self.unsettled_bytes += bytes;
    }

    /// Grants credit for the growth of the compacted logs. If there are too many to add up, all
    /// appends count.
    pub(super) fn settle(&mut self, logs: &Logs) {
        let mut growth = self.unsettled_bytes;
        if logs.cleanings().count() <= LOGS_PER_TURN_MAX {
            let compacted =
                logs.cleanings().starting_at(LogId(0)).filter(|(_, of)| of.settings.is_some());
            let total: u64 =
                compacted.filter_map(|(log, _)| Some(logs.backlog(log)?.appended_bytes)).sum();
            growth = growth.min(total.saturating_sub(self.compacted_bytes));
            self.compacted_bytes = total;
        }
        self.unsettled_bytes -= growth;
        self.bytes = (self.bytes + CREDIT_PER_BYTE * growth).min(BYTES_PER_S);
    }

    /// Pays for as many of these bytes as possible, and returns the rest.
    pub(super) fn spend(&mut self, bytes: u64) -> u64 {
        let paid = self.bytes.min(bytes);
        self.bytes -= paid;
        bytes - paid
    }
}
