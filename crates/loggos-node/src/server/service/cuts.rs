//! Serves the requests with which a backup takes a cut, and reads it.

use std::time::Duration;

use loggos_base::{Action, Instant, LogId, Slot, Token};
use loggos_io::Io;
use loggos_protocol::cut::{
    CutPage, CutReply, CutRequest, Deletions, Take, Tenure, Undelivered, Written,
};
use loggos_protocol::kv::Encoded;
use loggos_protocol::transaction::{TransactionMessage, TransactionReply, TransactionRequest};

use super::Server;
use crate::server::access::denied;
use crate::server::authorizer::Caller;
use crate::server::commands::invalid_argument;
use crate::server::cuts::Snapshot;
use crate::server::error::RequestError;
use crate::server::keys::{check_query, respond};
use crate::server::read_index::AwaitingReadIndex;
use crate::server::restore_gate::unfinished_restore;
use crate::wire::{ErrorCode, ReadLevel, RequestId};

/// For how long one request postpones compaction by key. A running backup repeats it.
const POSTPONEMENT: Duration = Duration::from_secs(20);

impl Server {
    pub(super) fn on_cut_request<I: Io>(
        &mut self,
        io: &mut I,
        caller: Caller,
        asked: CutRequest,
    ) -> Result<(), RequestError> {
        let (conn, now) = (caller.handle.conn, caller.now);
        let token = self.authorizer.token_of(&self.node, caller.principal)?;
        if let Some(token) = token.filter(|token| !token.permits(Action::Read, "*")) {
            return Err(denied(token, "read every log"));
        }
        let reply = match asked {
            CutRequest::Prepare => None,
            CutRequest::Hold(cut) => Some(self.hold_input(caller, cut)),
            CutRequest::Take(take) => {
                let applied = self.node.machine().applied();
                let is_valid = self.tenure() == Some(take.tenure)
                    && (!take.is_held || self.cuts.has_held(conn, take.cut, applied));
                if is_valid {
                    let snapshot = self.snapshot(token, take)?;
                    self.cuts.keep(now, (conn, take.cut), snapshot);
                    self.has_deadlines = true;
                }
                (!is_valid).then_some(CutReply::Lapsed)
            }
            CutRequest::Page(cut, number) => {
                let snapshot = self.cuts.snapshot(now, conn, cut);
                Some(snapshot.map_or(CutReply::Lapsed, |of| CutReply::Page(of.page(number))))
            }
            CutRequest::Keep => {
                Some(self.cuts.renew(now, conn).map_or(CutReply::Lapsed, |_| CutReply::Done))
            }
            CutRequest::PostponeCleaning(is_on) => {
                self.node.gate().check_leader()?;
                self.node.postpone_cleaning(if is_on { POSTPONEMENT } else { Duration::ZERO });
                Some(CutReply::Done)
            }
        };
        if let Some(reply) = reply {
            self.respond_transactions(caller.handle, TransactionReply::Cut(reply));
        } else {
            let request = RequestId(caller.handle.request);
            let asked = Box::new(TransactionRequest::Cut(asked));
            let waiting = AwaitingReadIndex::Transactions { conn, request, asked };
            self.await_read_index(io, ReadLevel::ReadIndex, waiting);
        }
        Ok(())
    }

    /// Answers a `Prepare` or a `Take` once its read index is confirmed.
    ///
    /// After the first, the leader has applied all that its predecessors acknowledged. The second
    /// shows that it had no successor when it took the snapshot, without prolonging the hold.
    pub(super) fn confirm_cut(
        &self,
        now: Instant,
        asked: CutRequest,
    ) -> Result<CutReply, RequestError> {
        if let CutRequest::Take(take) = asked {
            let is_leading = self.tenure() == Some(take.tenure);
            return Ok(if is_leading { CutReply::Done } else { CutReply::Lapsed });
        }
        let tenure = self.tenure().ok_or_else(|| self.node.gate().not_leader())?;
        if !self.cuts.may_hold(now) {
            let text = "a backup has only just paused the appends";
            return Err(RequestError::new(ErrorCode::Overloaded, text));
        }
        Ok(CutReply::Prepared(tenure))
    }

    fn tenure(&self) -> Option<Tenure> {
        let ballot = self.node.core().promised();
        self.node.leads().then_some(Tenure { round: ballot.round, node: ballot.node.0 })
    }

    fn hold_input(&mut self, caller: Caller, cut: u64) -> CutReply {
        if !self.node.leads() || !self.cuts.may_hold(caller.now) {
            return CutReply::Lapsed;
        }
        self.cuts.begin_hold(caller.now, caller.handle.conn, cut);
        // Contention takes all input off the fast path, which therefore need not know of holds.
        (self.is_contended, self.has_deadlines) = (true, true);
        CutReply::Done
    }

    pub(super) fn end_hold(&mut self, now: Instant) {
        self.cuts.end_hold(now, self.node.core().next_slot());
        self.is_contended = !self.backpressured.is_empty();
    }

    fn snapshot(&self, token: Option<&Token>, take: Take) -> Result<Snapshot, RequestError> {
        let machine = self.node.machine();
        if machine.logs().is_being_restored() {
            return Err(unfinished_restore());
        }
        let for_client = |written: Written| Written {
            log: self.numbers.for_clients(LogId(written.log)).0,
            ..written
        };
        let participant = machine.logs().transactions();
        let undecided = participant.open().flat_map(|open| open.records(machine.timestamp_ms()));
        let (committed, forgotten_ms) = participant.journal().after(Slot(take.commits_after));
        let outcomes = machine.mail().into_iter().flat_map(|mail| mail.undelivered_outcomes());
        let undelivered = outcomes.filter_map(|(to, outcome)| match outcome {
            TransactionMessage::End(_, number, true) => {
                Some(Undelivered { participant: to.0, number })
            }
            _ => None,
        });
        let (slot, logs) = self.logs_for_backup(token);
        let listing = CutPage {
            slot,
            has_transactions: machine.coordinator().is_some(),
            deletions: Deletions {
                logs: machine.logs().deleted_count(),
                key_spaces: machine.keys().removal_mark(),
            },
            forgotten_ms,
            logs,
            undecided: undecided.map(for_client).collect(),
            committed: committed.map(for_client).collect(),
            undelivered: undelivered.collect(),
            is_last: true,
        };
        Ok(Snapshot { listing, keys: machine.keys().clone() })
    }

    /// Answers a query from the key spaces of a cut.
    pub(super) fn query_cut(
        &mut self,
        Caller { handle, principal, now }: Caller,
        cut: u64,
        query: &[u8],
    ) -> Result<(), RequestError> {
        let token = self.authorizer.token_of(&self.node, principal)?;
        let asked = check_query(&self.node, token, query)?;
        let Snapshot { listing, keys } = self
            .cuts
            .snapshot(now, handle.conn, cut)
            .ok_or_else(|| invalid_argument("the node no longer has that cut"))?;
        let mut reply = Vec::new();
        keys.query(Slot(listing.slot), &asked.space, &asked.query).put(&mut reply);
        self.clients.charge_read(handle.conn, reply.len());
        respond(&self.node, &mut self.clients, (handle.conn, RequestId(handle.request)), &reply);
        Ok(())
    }
}
