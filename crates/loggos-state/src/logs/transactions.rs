//! Applies the appends and the outcomes of [`crate::transactions`] to the logs.

use loggos_base::{GroupId, LogId, Position};
use loggos_protocol::internal_logs::{is_internal, takes_transactions};
use loggos_protocol::kv::Reader;
use loggos_protocol::transaction::Transactor;

use super::Logs;
use crate::outcome::{AppendRejection, AppendResult, PositionRange};
use crate::transactions::Participant;

impl Logs {
    #[inline]
    pub fn transactions(&self) -> &Participant {
        &self.participant
    }

    /// The log's *stable position*, below which every record's outcome is known. That is its first
    /// undecided record, or else its tail. It never decreases.
    #[inline]
    pub fn stable(&self, log: LogId) -> Option<Position> {
        match self.participant.first_open(log) {
            Some(open) => self.first(log).map(|first| first.max(open)),
            None => self.tail(log),
        }
    }

    /// Calls `append` on behalf of `user`'s open transaction.
    pub(crate) fn append_in_transaction(
        &mut self,
        user: Transactor,
        log: LogId,
        append: impl FnOnce(&mut Logs) -> AppendResult,
    ) -> AppendResult {
        let tail = self.tail(log).ok_or(AppendRejection::NoSuchLog(log))?;
        let name = self.name(log).filter(|name| takes_transactions(name));
        let is_internal = is_internal(name.ok_or(AppendRejection::Denied)?);
        self.participant.admit(user, log, tail, is_internal).map_err(AppendRejection::Producer)?;
        let appended @ PositionRange { first, records } = append(self)?;
        if records > 0 {
            self.participant.note_append(user.producer, log, first..first.plus(records.into()));
        }
        Ok(appended)
    }

    pub(crate) fn end_transaction(&mut self, home: GroupId, which: (u64, u64), commits: bool) {
        let before = self.participant.settled_logs().len();
        self.participant.end(home, which, commits);
        // A trim may have passed some of the aborted records.
        for index in before..self.participant.settled_logs().len() {
            let log = self.participant.settled_logs()[index];
            self.participant.retire(log, self.first(log).unwrap_or_default());
        }
    }

    pub(crate) fn decode_transactions(&mut self, from: &mut Reader<'_>) -> Option<()> {
        self.participant = Participant::decode(from, |log| self.tail(log))?;
        Some(())
    }
}
