//! Serves the requests about transactions, and proposes their upkeep.
//!
//! An ending is answered as soon as its decision is applied, before the participants know it. That
//! is safe for readers, who wait at the stable position until the outcome arrives. It is also safe
//! for the next transaction, whose `Begin` follows the `End` in the same outbox.

use loggos_base::{Action, GroupId, Instant, LogId, Position, Token, TokenId};
use loggos_io::Io;
use loggos_protocol::kv::Encoded;
use loggos_protocol::mail::MailChange;
use loggos_protocol::transaction::{
    self, Claim, GroupSet, ID_BYTES_MAX, KAFKA_PREFIX, OpenTransaction, TIMEOUT_MS_MAX,
    TransactionChange, TransactionEnvelope, TransactionReply, TransactionRequest,
};
use loggos_state::{CleaningChange, Command, CommandKind};
use ring::digest::{SHA256, digest};
use serde_json::json;

use super::Server;
use super::mail::Proposal;
use crate::node::RequestHandle;
use crate::server::access::{check_log, denied};
use crate::server::append_checks::check_level;
use crate::server::audit_log::AuditEntry;
use crate::server::authorizer::Caller;
use crate::server::commands::invalid_argument;
use crate::server::error::RequestError;
use crate::server::read_index::AwaitingReadIndex;
use crate::wire::{ErrorCode, ReadLevel, RequestId, Response};

/// How much of an open transaction's time a change of leader may forget.
const UNSTORED_TIME_MS_MAX: u64 = 1000;

/// The most commands of each kind that the leader proposes at one tick of its timer.
const EXPIRIES_PER_TICK_MAX: usize = 32;
const CLEANINGS_PER_TICK_MAX: usize = 256;

// These limits keep each reply within a frame.
const IDS_PER_PAGE_MAX: usize = 512;
const OPEN_LISTED_MAX: usize = 100;
const LOGS_LISTED_MAX: usize = 4096;
const PRODUCERS_LISTED_MAX: usize = 8192;

/// The nonce that the state machine gets, and takes a new producer id from. A client that could
/// choose that id could name another client's, and abort a part of its transaction.
fn scrambled(nonce: u64, (home, token): (GroupId, TokenId), id: &str) -> u64 {
    let numbers = [nonce, home.0.into(), token.0].map(u64::to_le_bytes);
    let hash = digest(&SHA256, &[numbers.as_flattened(), id.as_bytes()].concat());
    u64::from_le_bytes(*hash.as_ref().first_chunk().expect("8 of 32 bytes"))
}

/// Whether a token may know the native ids of other tokens.
fn sees_all_ids(token: Option<&Token>) -> bool {
    token.is_none_or(|token| token.has(Action::Admin))
}

impl Server {
    pub(super) fn on_transaction_request<I: Io>(
        &mut self,
        io: &mut I,
        caller: Caller,
        encoded: &[u8],
    ) -> Result<(), RequestError> {
        let asked = TransactionRequest::decode(encoded).ok_or_else(|| {
            RequestError::new(ErrorCode::Unsupported, "this node does not support that request")
        })?;
        match asked {
            TransactionRequest::Change(change) => {
                return self.propose_transaction_change(caller, change);
            }
            TransactionRequest::Cut(asked) => return self.on_cut_request(io, caller, asked),
            _ => {}
        }
        let (conn, request) = (caller.handle.conn, RequestId(caller.handle.request));
        let waiting = AwaitingReadIndex::Transactions { conn, request, asked: Box::new(asked) };
        self.await_read_index(io, ReadLevel::ReadIndex, waiting);
        Ok(())
    }

    fn propose_transaction_change(
        &mut self,
        caller: Caller,
        mut change: TransactionChange,
    ) -> Result<(), RequestError> {
        let token = self.authorizer.token_of(&self.node, caller.principal)?;
        // In Kafka, holding up a partition's readers needs an ACL for a transactional id.
        let is_native = change.id().is_some_and(|id| !id.starts_with(KAFKA_PREFIX));
        let is_permitted = |token: &Token| {
            change.is_permitted(token) && (!is_native || token.has_without_acls(Action::Append))
        };
        if let Some(token) = token.filter(|token| !is_permitted(token)) {
            return Err(denied(token, "make this change to a transaction"));
        }
        check_level(&self.node, "a transaction", self.limits.transactions_feature_level)?;
        if change.id().is_some_and(|id| !(1..=ID_BYTES_MAX).contains(&id.len())) {
            return Err(invalid_argument("the transactional id is empty or too long"));
        }
        let awaited = match &change {
            TransactionChange::Claim(_, Claim { timeout_ms, .. })
                if !(1..=TIMEOUT_MS_MAX).contains(timeout_ms) =>
            {
                return Err(invalid_argument("a transaction's timeout must be from 1 ms to 2 h"));
            }
            TransactionChange::Join(_, _, groups) => {
                groups.iter().try_for_each(|group| self.check_participant(group))?;
                *groups
            }
            TransactionChange::Pause(_) => GroupSet(u64::MAX),
            TransactionChange::Abort(id) => {
                self.audit_change(caller, &AuditEntry::new("abort-transaction", id, json!({})))?;
                GroupSet::default()
            }
            _ => GroupSet::default(),
        };
        if self.postmark().group == self.postmark().control {
            return Err(invalid_argument("the control group takes no transactions"));
        }
        if let TransactionChange::Claim(id, claim) = &mut change {
            let claimant = (self.postmark().group, caller.principal.token());
            claim.nonce = scrambled(claim.nonce, claimant, id);
        }
        let change = MailChange::Transact(change);
        self.submit_mail((caller.now, caller.handle), caller.principal.token(), change)?;
        self.mailroom.note(caller.handle, Proposal::Transaction(awaited));
        Ok(())
    }

    /// Mail for a group that does not exist would stay in its outbox for ever.
    fn check_participant(&self, group: GroupId) -> Result<(), RequestError> {
        let control = self.postmark().control;
        let placement = self.node.map().and_then(|map| map.group(group));
        if group < control || (group > control && placement.is_some_and(|of| of.stage.is_active()))
        {
            return Ok(());
        }
        // The group may be so new that this node's map lacks it.
        let text = format!("group {group} holds no logs according to this node");
        Err(RequestError::new(ErrorCode::Overloaded, text))
    }

    /// Answers a request that changes nothing, once its read index is confirmed.
    pub(super) fn report_transactions(
        &mut self,
        caller: Caller,
        asked: TransactionRequest,
        time_of_day_ms: u64,
    ) -> Result<(), RequestError> {
        let token = self.authorizer.token_of(&self.node, caller.principal)?;
        let (machine, logs) = (self.node.machine(), self.node.machine().logs());
        let owns = |id: &str| {
            machine.coordinator().is_some_and(|home| home.is_owned_by(id, caller.principal.token()))
        };
        let sees = |id: &str| {
            sees_all_ids(token)
                || (token.is_some_and(|token| transaction::permits(token, id))
                    && (id.starts_with(KAFKA_PREFIX) || owns(id)))
        };
        let visible = |log: LogId| {
            let (log, _) = self.existing_log(log.0)?;
            token.map_or(Ok(()), |token| check_log(token, None, logs, log)).map(|()| log)
        };
        let ids = machine.coordinator().into_iter();
        let reply = match asked {
            TransactionRequest::Describe(id) => {
                let found = ids.filter(|_| sees(&id)).filter_map(|home| home.describe(&id));
                TransactionReply::Ids(found.collect())
            }
            TransactionRequest::List(after) => {
                let found = ids.flat_map(|home| home.after(&after)).filter(|of| sees(&of.id));
                TransactionReply::Ids(found.take(IDS_PER_PAGE_MAX).collect())
            }
            TransactionRequest::ListOpen(producer) => {
                TransactionReply::Open(self.open_transactions(token, producer, time_of_day_ms))
            }
            TransactionRequest::Producers(log) => {
                let mut all = machine.producers_of(visible(log)?);
                all.sort_by_key(|producer| producer.open_from.unwrap_or(u64::MAX));
                all.truncate(PRODUCERS_LISTED_MAX);
                TransactionReply::Producers(all)
            }
            TransactionRequest::Outcomes(log, from) => {
                let log = visible(log)?;
                let state = logs.get(log).expect("it was found above");
                let positions = Position(from).clamp(state.first, state.tail)..state.tail;
                TransactionReply::Outcomes(logs.transactions().outcomes(log, positions))
            }
            TransactionRequest::Listing(page) => return self.list_with_undecided(caller, page),
            TransactionRequest::Cut(asked) => {
                TransactionReply::Cut(self.confirm_cut(caller.now, asked)?)
            }
            TransactionRequest::Change(_) => unreachable!("a change is proposed instead"),
        };
        self.respond_transactions(caller.handle, reply);
        Ok(())
    }

    /// A token sees a transaction if it sees its Kafka id, or a log in which it holds up readers.
    /// A participant does not know who owns a native id, so it shows those only to administrators.
    fn open_transactions(
        &self,
        token: Option<&Token>,
        producer: Option<u64>,
        time_of_day_ms: u64,
    ) -> Vec<OpenTransaction> {
        let logs = self.node.machine().logs();
        let name_of = |log| logs.name(log).filter(|name| token.is_none_or(|of| of.sees(name)));
        let may_name = |id: &str| sees_all_ids(token) || id.starts_with(KAFKA_PREFIX);
        let sees = |id: &str| may_name(id) && token.is_none_or(|token| token.sees(id));
        let mut open = Vec::from_iter(logs.transactions().open().filter(|open| {
            producer.is_none_or(|wanted| wanted == open.transaction.transactor.producer)
                && (sees(&open.transaction.id)
                    || open.firsts().any(|(log, _)| name_of(log).is_some()))
        }));
        open.sort_by_key(|open| open.transaction.began_ms);
        let (mut reply, mut room) = (Vec::new(), LOGS_LISTED_MAX);
        for open in open.into_iter().take(OPEN_LISTED_MAX) {
            let mut listed = OpenTransaction::default();
            (listed.id, listed.home) = (open.transaction.id.clone(), open.home.0);
            listed.number = open.transaction.number;
            if !may_name(&listed.id) {
                listed.id = format!("hidden/{}/{}", listed.home, listed.number);
            }
            listed.age_ms = time_of_day_ms.saturating_sub(open.transaction.began_ms);
            let named = open.firsts().filter_map(|(log, at)| Some((name_of(log)?.into(), at.0)));
            listed.logs.extend(named.take(room));
            room -= listed.logs.len();
            reply.push(listed);
        }
        reply
    }

    pub(super) fn respond_transactions(&mut self, handle: RequestHandle, reply: TransactionReply) {
        let request = RequestId(handle.request);
        let json = serde_json::to_vec(&TransactionEnvelope { transactions: reply });
        self.respond_json(handle.conn, request, json, |json| Response::StatusReply {
            request,
            json,
        });
    }

    /// Whether a change is accepted even on a full disk.
    pub(super) fn may_use_reserve_for(&self, change: &TransactionChange) -> bool {
        let home = self.node.machine().coordinator();
        let is_futile = matches!(change, TransactionChange::End(id, user, _)
            if !home.is_some_and(|home| home.is_open(id, *user)));
        !is_futile && self.mailroom.ration.covers(change, self.node.options().log.segment_bytes)
    }

    /// Proposes the leader's own commands. One that is rejected is still due the next time.
    pub(super) fn tend_transactions(&mut self, now: Instant) {
        let Some(home) = self.node.machine().coordinator() else { return };
        // Without a quorum, repeated commands would use up the reserve of a full disk.
        if !self.node.leads() || !self.node.gate().may_use_reserve() {
            return;
        }
        let (now_ms, has_room) = (self.node.gate().log_time_ms(), self.node.log().admits_appends());
        if has_room {
            self.mailroom.ration.renew();
        }
        // Only a batch stores log time. In an idle group, a new leader would restart the timeouts.
        let stores_time =
            home.has_open() && now_ms >= self.node.machine().time_ms() + UNSTORED_TIME_MS_MAX;
        let forgets_ids = home.next_expiry_ms().is_some_and(|due_ms| due_ms <= now_ms);
        // On a full disk, only deadlines justify a command.
        let commands_min = usize::from(has_room && (stores_time || forgets_ids));
        for _ in 0..home.expiries_needed(now_ms, EXPIRIES_PER_TICK_MAX).max(commands_min) {
            let is_covered = self.may_use_reserve_for(&TransactionChange::Expire);
            let change =
                if is_covered { TransactionChange::Expire } else { TransactionChange::AbortMany };
            self.node.request_upkeep();
            let change = MailChange::Transact(change);
            _ = self.submit_mail((now, RequestHandle::NOBODY), TokenId::NONE, change);
        }
        if has_room {
            self.prepare_sweeps(now);
        }
    }

    /// The cleaner examines only logs that have a state of cleaning, which any change creates.
    fn prepare_sweeps(&mut self, now: Instant) {
        let logs = self.node.machine().logs();
        let is_crowded =
            |log: &LogId| logs.cleanings().get(*log).is_none() && logs.needs_erasing(*log);
        let crowded = logs.transactions().logs_with_aborts().filter(is_crowded);
        for log in Vec::from_iter(crowded.take(CLEANINGS_PER_TICK_MAX)) {
            self.node.request_upkeep();
            let block = CleaningChange::Cancel(0).encode();
            let command = Command::new(CommandKind::SetRetention, log, &block);
            _ = self.node.submit(now, RequestHandle::NOBODY, &command);
        }
    }
}
