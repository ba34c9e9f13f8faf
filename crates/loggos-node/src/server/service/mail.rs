//! Sends and receives the mail between groups, and delays the replies that depend on it.
//!
//! Mail is posted as soon as the command that queued it has been answered. A timer covers the rest:
//! mail that an earlier leader has left, lost parcels, a new era, and timeouts. The outboxes are
//! replicated, so a delayed reply stays correct even if this replica stops leading.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_base::{Action, GroupId, Instant, LogId, TokenId};
use loggos_io::{ConnId, Io};
use loggos_protocol::Rule;
use loggos_protocol::kv::Encoded;
use loggos_protocol::mail::{
    MailChange, MailCommand, MailRequest, Message, MessageBatch, Postmark,
};
use loggos_protocol::placement::{FEATURE_LEVEL, GroupPlacement, GroupStage, PlacementReply};
use loggos_protocol::transaction::{
    GroupSet, Standing, TransactionMessage, TransactionReply, Transactor,
};
use loggos_state::{Command, CommandKind, CommandOutcome, Mail, MailOutcome};

use super::Server;
use super::ration::Ration;
use crate::node::{CommandFailure, Rejection, RequestHandle};
use crate::server::access::denied;
use crate::server::append_checks::check_level;
use crate::server::authorizer::Caller;
use crate::server::commands::{
    NOT_RESYNCHRONIZED, failure_error, invalid_argument, no_room_for_log, outcome_response,
};
use crate::server::errand::Errand;
use crate::server::error::RequestError;
use crate::server::lookups::{Lookups, WAIT_MAX};
use crate::server::read_index::AwaitingReadIndex;
use crate::wire::{ErrorCode, ReadLevel, RequestId, Response};

/// A parcel is posted again if it has not been acknowledged after this time.
const RESEND_AFTER: Duration = Duration::from_secs(2);
const DELAYED_MAX: usize = 16 * 1024;

/// Why a command was proposed, where its outcome is not enough for the reply.
pub(super) enum Proposal {
    Creation(String),
    Delivery {
        from: GroupId,
    },
    Acknowledgement,
    Subscription(GroupId),
    /// A change to a transaction, whose reply waits until these groups have all earlier messages.
    Transaction(GroupSet),
}

enum Awaited {
    /// The holder must report the number of the log with this name.
    Log { name: String, created: bool },
    /// These receivers must apply the messages with these numbers, before the outcome is returned.
    Receipts(Vec<(GroupId, u64)>, CommandOutcome),
    /// Like `Receipts`, but without waiting until this group has applied the acknowledgement.
    Deliveries(Vec<(GroupId, u64)>, CommandOutcome),
}

struct DelayedReply {
    handle: RequestHandle,
    deadline: Instant,
    awaited: Awaited,
}

/// The server's own state of the mail. Losing it costs only retries.
#[derive(Default)]
pub(super) struct Mailroom {
    pub lookups: Lookups,
    proposals: BTreeMap<(ConnId, u64), Proposal>,
    delayed: Vec<DelayedReply>,
    /// For each receiver, the first message of the last parcel, and when to post it again.
    in_transit: BTreeMap<GroupId, (u64, Instant)>,
    /// How many messages each receiver has reported as applied. The outboxes know that one commit
    /// later.
    delivered: BTreeMap<GroupId, u64>,
    pub has_timer: bool,
    pub ration: Ration,
}

impl Mailroom {
    pub(super) fn note(&mut self, handle: RequestHandle, proposal: Proposal) {
        self.proposals.insert((handle.conn, handle.request), proposal);
    }
}

fn should_subscribe(added: &GroupPlacement) -> bool {
    matches!(added.stage, GroupStage::Subscribing | GroupStage::Active)
}

impl Server {
    pub(super) fn postmark(&self) -> Postmark {
        let identity = self.node.identity();
        Postmark {
            era: identity.cluster_id().unwrap_or_default(),
            group: self.node.options().group,
            control: GroupId(identity.group_count),
        }
    }

    /// The group's mail, unless it is from before `recover`.
    fn current_mail(&self) -> Option<&Mail> {
        self.node.machine().mail().filter(|mail| mail.postmark() == self.postmark())
    }

    fn has_stale_mail(&self) -> bool {
        self.node.machine().mail().is_some() && self.current_mail().is_none()
    }

    /// The groups that have yet to announce their logs to this one after `recover`.
    pub(super) fn unannounced_groups(&self) -> impl Iterator<Item = GroupId> {
        let groups =
            self.node.map().into_iter().flat_map(|map| (0..).map(GroupId).zip(&map.groups));
        let recovered = groups.filter(|(_, of)| of.is_recovered).map(|(group, _)| group);
        recovered
            .filter(move |group| self.current_mail().is_none_or(|mail| !mail.has_announced(*group)))
    }

    /// Whether this is an added group that cannot check access tokens yet.
    pub(super) fn lacks_tokens(&self) -> bool {
        self.postmark().is_added() && !self.current_mail().is_some_and(Mail::has_tokens)
    }

    /// Proposes a change. Only new logs and transactions need room: a full disk must not hold up a
    /// revocation, or the end of a transaction.
    pub(super) fn submit_mail(
        &mut self,
        (now, handle): (Instant, RequestHandle),
        token: TokenId,
        change: MailChange,
    ) -> Result<(), Rejection> {
        // A node can lead before it has stored the cluster's id. Its postmark would begin a false
        // era, after which the group would ignore every command of the true one.
        if self.node.identity().is_blank() {
            return Err(Rejection::Overloaded);
        }
        if self.has_stale_mail() && !matches!(change, MailChange::BeginEra(_)) {
            self.begin_era(now)?;
        }
        let needs_room = match &change {
            MailChange::Create(..) | MailChange::Receive(_, true) => true,
            MailChange::Transact(change) => !self.may_use_reserve_for(change),
            _ => false,
        };
        let is_rationed = matches!(change, MailChange::Transact(_));
        let block = MailCommand { postmark: self.postmark(), change }.to_block();
        let command = Command::new(CommandKind::SetRetention, LogId(0), &block);
        self.node.submit_as(now, handle, &Command { token, ..command }, !needs_room)?;
        if self.node.log().admits_appends() {
            self.mailroom.ration.renew();
        } else if is_rationed {
            self.mailroom.ration.charge();
        }
        Ok(())
    }

    fn begin_era(&mut self, now: Instant) -> Result<(), Rejection> {
        let replaced = self.node.machine().mail().map_or(self.postmark(), Mail::postmark).era;
        self.submit_mail(
            (now, RequestHandle::NOBODY),
            TokenId::NONE,
            MailChange::BeginEra(replaced),
        )
    }

    // ---- requests ---------------------------------------------------------------------------

    pub(super) fn on_mail_request<I: Io>(
        &mut self,
        io: &mut I,
        caller: Caller,
        encoded: &[u8],
    ) -> Result<(), RequestError> {
        let (conn, request) = (caller.handle.conn, RequestId(caller.handle.request));
        let asked = MailRequest::decode(encoded).ok_or_else(|| {
            RequestError::new(ErrorCode::Unsupported, "this node does not support that request")
        })?;
        if let Some(token) = self.authorizer.token_of(&self.node, caller.principal)? {
            match asked {
                MailRequest::ListGroups | MailRequest::CreateSpread(_) => {}
                MailRequest::CreateToken(..)
                | MailRequest::EditToken(_)
                | MailRequest::FindToken(_)
                | MailRequest::DescribeLogs(..) => {
                    if !token.has(Action::Admin) {
                        return Err(denied(token, "administer the cluster"));
                    }
                }
                _ => return Err(denied(token, "act for a group, which needs the root token")),
            }
        }
        match asked {
            MailRequest::CreateToken(seen, creation) => {
                self.create_token(caller, TokenId(seen), *creation)?;
            }
            MailRequest::EditToken(command) => self.edit_token(caller, &command)?,
            MailRequest::FindToken(name) => {
                let waiting = AwaitingReadIndex::Token { conn, request, name };
                self.await_read_index(io, ReadLevel::Lease, waiting);
            }
            MailRequest::CreateSpread(config) => self.create_spread_log(caller, config)?,
            MailRequest::ListGroups => {
                let waiting = AwaitingReadIndex::Groups { conn, request };
                self.await_read_index(io, ReadLevel::ReadIndex, waiting);
            }
            MailRequest::DescribeLogs(logs, is_linearizable) => {
                let level = if is_linearizable { ReadLevel::ReadIndex } else { ReadLevel::Local };
                self.await_read_index(io, level, AwaitingReadIndex::Guests { conn, request, logs });
            }
            MailRequest::Wake => {
                self.finish_lookups(caller.now);
                self.clients.respond(conn, &Response::Done { request });
            }
            asked => self.propose_mail(caller, asked)?,
        }
        Ok(())
    }

    fn propose_mail(&mut self, caller: Caller, asked: MailRequest) -> Result<(), RequestError> {
        let transactions_level = self.limits.transactions_feature_level;
        check_level(&self.node, "mail between groups", FEATURE_LEVEL.min(transactions_level))?;
        let own = self.postmark();
        let (proposal, change) = match asked {
            MailRequest::Deliver(era, parcel) if era == own.era && own.group != own.control => {
                if parcel.messages.iter().any(|sent| matches!(sent, Message::Transaction(_))) {
                    check_level(&self.node, "a transaction", transactions_level)?;
                }
                if parcel.messages.iter().any(Message::has_rules) {
                    check_level(&self.node, "a token with rules", Rule::FEATURE_LEVEL)?;
                }
                (Proposal::Delivery { from: parcel.from }, MailChange::Receive(parcel, true))
            }
            MailRequest::Acknowledge(era, to, count) if era == own.era => {
                self.note_delivery(caller.now, to, count);
                (Proposal::Acknowledgement, MailChange::Acknowledge(to, count))
            }
            MailRequest::Subscribe(group) if own.group == GroupId(0) && group > own.control => {
                let map = self
                    .node
                    .map()
                    .ok_or_else(|| invalid_argument("placement is off on this node"))?;
                // A subscriber that never runs would hold up every revocation.
                if !map.group(group).is_some_and(should_subscribe) {
                    let text = format!("group {group} is not ready according to this node's map");
                    return Err(RequestError::new(ErrorCode::Overloaded, text));
                }
                (Proposal::Subscription(group), MailChange::Subscribe(group))
            }
            _ => return Err(invalid_argument("the request is for another cluster or group")),
        };
        let request = (caller.now, caller.handle);
        match (self.submit_mail(request, TokenId::NONE, change.clone()), change) {
            (Err(Rejection::DiskFull), MailChange::Receive(mut parcel, _)) => {
                if !self.may_use_reserve_for_parcel(caller.now, &mut parcel) {
                    return Err(Rejection::DiskFull.into());
                }
                self.submit_mail(request, TokenId::NONE, MailChange::Receive(parcel, false))?;
            }
            (submitted, _) => submitted?,
        }
        self.mailroom.note(caller.handle, proposal);
        Ok(())
    }

    /// Whether a full disk accepts the parcel, which may be shortened for that.
    fn may_use_reserve_for_parcel(&mut self, now: Instant, parcel: &mut MessageBatch) -> bool {
        let mut encoded = Vec::new();
        parcel.messages.iter().for_each(|message| message.put(&mut encoded));
        // An urgent message may not have fitted. Those about tokens can take most of a parcel.
        let forwards_tokens = parcel.from == GroupId(0) && self.postmark().is_added();
        let complete_bytes_max = MessageBatch::BYTES_MAX / if forwards_tokens { 16 } else { 2 };
        if parcel.messages.is_empty() || encoded.len() > complete_bytes_max {
            return true;
        }
        // A transaction begins here only if a later message must get past it. Until then its client
        // waits, instead of using up the reserve with failed attempts.
        let begins =
            |sent: &mut Message| matches!(sent, Message::Transaction(TransactionMessage::Begin(_)));
        while parcel.messages.pop_if(begins).is_some() {}
        let participant = self.node.machine().logs().transactions();
        let is_urgent = |sent: &Message| match sent {
            Message::Transaction(TransactionMessage::Begin(_)) => false,
            Message::Transaction(TransactionMessage::End(producer, ..)) => {
                participant.has_undecided_records(*producer)
            }
            _ => true,
        };
        let (ration, segment_bytes) =
            (&mut self.mailroom.ration, self.node.options().log.segment_bytes);
        parcel.messages.iter().any(is_urgent)
            || (!parcel.messages.is_empty() && ration.take_idle_parcel(now, segment_bytes))
    }

    /// Acts on a receiver's report at once, so that a transaction does not wait for the commit of
    /// the acknowledgement.
    fn note_delivery(&mut self, now: Instant, to: GroupId, count: u64) {
        let sent = self.current_mail().map_or(0, |mail| mail.outboxes().sent(to));
        if self.node.machine().coordinator().is_some() && count <= sent {
            let delivered = self.mailroom.delivered.entry(to).or_default();
            *delivered = count.max(*delivered);
            self.review_mail(now);
        }
    }

    /// How many messages the receiver is known to have applied.
    fn delivered(&self, mail: &Mail, to: GroupId) -> u64 {
        let reported = self.mailroom.delivered.get(&to).copied().unwrap_or(0);
        reported.max(mail.outboxes().acknowledged(to))
    }

    /// A group that should have subscribed but has not. If `recover` has lost its subscription, it
    /// may hold logs, and a backup must not overlook it.
    fn missing_subscriber(&self) -> Option<GroupId> {
        let map = self.node.map()?;
        let missing = map.placements().find(|(group, placement)| {
            *group > map.control_group()
                && (placement.stage.is_active() || placement.is_recovered)
                && self.node.machine().added_groups().all(|known| known != *group)
        });
        missing.map(|(group, _)| group)
    }

    /// Answers `ListGroups`, once a read has been confirmed.
    pub(super) fn list_groups(&mut self, handle: RequestHandle) {
        if let Some(group) = self.missing_subscriber() {
            let text = format!("group {group} has yet to subscribe to group 0");
            let error = RequestError::new(ErrorCode::Overloaded, text);
            return self.clients.fail(handle.conn, RequestId(handle.request), error);
        }
        let groups = self.node.machine().added_groups().collect();
        self.respond_placement(handle, PlacementReply::Groups(groups));
    }

    // ---- replies ----------------------------------------------------------------------------

    /// Called with the result of any command but a successful append.
    #[inline(never)]
    pub(super) fn on_command_result(
        &mut self,
        now: Instant,
        handle: RequestHandle,
        result: Result<CommandOutcome, CommandFailure>,
    ) {
        let proposal = self.mailroom.proposals.remove(&(handle.conn, handle.request));
        let served = result
            .map_err(|failure| failure_error(failure, self.node.leading_node()))
            .and_then(|outcome| self.on_outcome((now, handle), proposal, outcome));
        if let Err(error) = served {
            self.clients.fail(handle.conn, RequestId(handle.request), error);
        }
    }

    fn on_outcome(
        &mut self,
        (now, handle): (Instant, RequestHandle),
        proposal: Option<Proposal>,
        outcome: CommandOutcome,
    ) -> Result<(), RequestError> {
        let Some(mail) = self.node.machine().mail() else {
            return self.respond_outcome(handle, outcome);
        };
        let outboxes = mail.outboxes();
        let awaited = match (proposal, outcome) {
            (_, CommandOutcome::Mail(MailOutcome::OtherEra)) => {
                self.start_mail_timer();
                return self.respond_outcome(handle, outcome);
            }
            (Some(Proposal::Delivery { from }), _) => {
                let reply = PlacementReply::Received(outboxes.received(from));
                self.respond_placement(handle, reply);
                self.review_mail(now);
                return Ok(());
            }
            (Some(Proposal::Acknowledgement), _) => {
                self.review_mail(now);
                return self.respond_outcome(handle, outcome);
            }
            (Some(Proposal::Subscription(group)), _) => {
                let mut messages = outboxes.last_matches(Message::is_about_tokens);
                messages.retain(|(to, _)| *to == group);
                Awaited::Receipts(messages, outcome)
            }
            (Some(Proposal::Transaction(groups)), _) => {
                let is_done = matches!(outcome, CommandOutcome::Transacted { .. });
                let receivers = outboxes.receivers().filter(|to| is_done && groups.contains(*to));
                Awaited::Deliveries(
                    receivers.map(|to| (to, outboxes.sent(to) - 1)).collect(),
                    outcome,
                )
            }
            (Some(Proposal::Creation(name)), CommandOutcome::Mail(MailOutcome::Reserved(_))) => {
                Awaited::Log { name, created: true }
            }
            (Some(Proposal::Creation(name)), CommandOutcome::Mail(MailOutcome::HasPointer)) => {
                if let Some(log) = self.spread_log(&name) {
                    return self.confirm_existing_log((now, handle), log, name);
                }
                Awaited::Log { name, created: false }
            }
            // A retry changes nothing, but must wait for the messages of the first attempt.
            // `Started` ends each request of a restore, which may have imported tokens.
            (_, CommandOutcome::Token(_) | CommandOutcome::Started(_)) => {
                Awaited::Receipts(outboxes.last_matches(Message::is_about_tokens), outcome)
            }
            (_, CommandOutcome::LogDeleted(log) | CommandOutcome::NoLogDeleted(log)) => {
                let frees_name =
                    |sent: &Message| matches!(sent, Message::Gone(_, Some(gone)) if *gone == log);
                Awaited::Receipts(outboxes.last_matches(frees_name), outcome)
            }
            _ => return self.respond_outcome(handle, outcome),
        };
        self.post_parcels(now);
        if self.has_stale_mail() {
            return Err(self.unknown_outcome(NOT_RESYNCHRONIZED.to_owned()));
        }
        let deadline = if self.mailroom.delayed.len() < DELAYED_MAX { now + WAIT_MAX } else { now };
        self.reply_or_delay(now, DelayedReply { handle, deadline, awaited });
        Ok(())
    }

    fn respond_outcome(
        &mut self,
        handle: RequestHandle,
        outcome: CommandOutcome,
    ) -> Result<(), RequestError> {
        let changed = match outcome {
            CommandOutcome::LogRefused => return Err(no_room_for_log(self.node.machine())),
            CommandOutcome::Transacted { producer, epoch, number } => {
                Ok(Standing { transactor: Transactor { producer, epoch }, number })
            }
            CommandOutcome::TransactionRefused(refusal) => Err(refusal),
            _ => {
                let response = outcome_response(RequestId(handle.request), outcome, self.numbers)?;
                self.clients.respond(handle.conn, &response);
                return Ok(());
            }
        };
        self.respond_transactions(handle, TransactionReply::Changed(changed));
        Ok(())
    }

    fn unknown_outcome(&self, text: String) -> RequestError {
        RequestError::new(ErrorCode::OutcomeUnknown, text).with_leader(self.node.leading_node())
    }

    /// A group for which the reply must still wait.
    fn awaited_group(&self, awaited: &Awaited) -> Option<GroupId> {
        let mail = self.node.machine().mail()?;
        match awaited {
            Awaited::Log { name, .. } => {
                let reserved = mail.pointers().get(name).filter(|pointer| pointer.log.is_none());
                reserved.map(|pointer| pointer.holder)
            }
            Awaited::Receipts(messages, _) => messages
                .iter()
                .find(|(to, number)| mail.outboxes().acknowledged(*to) <= *number)
                .map(|(to, _)| *to),
            Awaited::Deliveries(messages, _) => messages
                .iter()
                .find(|(to, number)| self.delivered(mail, *to) <= *number)
                .map(|(to, _)| *to),
        }
    }

    fn reply_or_delay(&mut self, now: Instant, reply: DelayedReply) {
        let group = self.awaited_group(&reply.awaited);
        if group.is_some() && now < reply.deadline {
            return self.mailroom.delayed.push(reply);
        }
        let (conn, request) = (reply.handle.conn, RequestId(reply.handle.request));
        let served = match (group, reply.awaited) {
            (Some(group), _) => {
                Err(self.unknown_outcome(format!("group {group} has not applied the change yet")))
            }
            (None, Awaited::Receipts(_, outcome) | Awaited::Deliveries(_, outcome)) => {
                self.respond_outcome(reply.handle, outcome)
            }
            (None, Awaited::Log { name, created }) => {
                let at_home = self.node.machine().logs().find(&name);
                let at_home = at_home.map(|(log, _)| self.numbers.for_clients(log));
                if let Some(log) = at_home.or(self.spread_log(&name)) {
                    let response = Response::LogCreated { request, log, created };
                    return self.clients.respond(conn, &response);
                }
                Err(self.unknown_outcome(format!("the log {name:?} found no room, or was deleted")))
            }
        };
        if let Err(error) = served {
            self.clients.fail(conn, request, error);
        }
    }

    // ---- sending ----------------------------------------------------------------------------

    /// Starts the timer, which then runs for as long as the server does.
    pub(super) fn start_mail_timer(&mut self) {
        if !std::mem::replace(&mut self.mailroom.has_timer, true) {
            self.clients.set_timer(self.started);
            self.has_deadlines = true;
        }
    }

    #[cold]
    pub(super) fn on_mail_timer(&mut self, now: Instant) {
        self.clients.set_timer(now);
        let must_announce = self.node.feature_level() >= FEATURE_LEVEL
            && self.unannounced_groups().any(|group| group == self.node.options().group);
        if (must_announce || self.has_stale_mail())
            && self.node.leads()
            && self.node.gate().has_append_room()
        {
            self.node.request_upkeep();
            // A rejected change is still due the next time.
            _ = self.begin_era(now);
        }
        self.tend_transactions(now);
        self.review_mail(now);
        self.finish_lookups(now);
    }

    fn review_mail(&mut self, now: Instant) {
        self.post_parcels(now);
        for reply in std::mem::take(&mut self.mailroom.delayed) {
            self.reply_or_delay(now, reply);
        }
    }

    /// Gives the courier the next parcel for each receiver that has none in transit.
    pub(super) fn post_parcels(&mut self, now: Instant) {
        self.start_mail_timer();
        let own = self.postmark();
        let mail = self.node.machine().mail().filter(|mail| mail.postmark() == own);
        let (Some(mail), Some(board), true) = (mail, &self.board, self.node.leads()) else {
            return;
        };
        for to in mail.outboxes().receivers() {
            let (first, last) = (self.delivered(mail, to), self.mailroom.in_transit.get(&to));
            if last.is_some_and(|(posted, resend_at)| *posted == first && now < *resend_at) {
                continue;
            }
            // An empty parcel only makes the courier repeat a lost acknowledgement.
            let parcel = mail.outboxes().parcel_from(first, own.group, to);
            let is_recent = |(_, resend_at): &(u64, Instant)| now < *resend_at;
            if parcel.messages.is_empty() && last.is_some_and(is_recent) {
                continue;
            }
            // In a copy of a cluster, the recorded addresses may still lead to the original.
            board.set_members(&self.node.options().node_addresses(None));
            let posted = if parcel.messages.is_empty() { u64::MAX } else { first };
            if board.dispatch(Errand::Deliver { era: own.era, to, parcel }) {
                self.mailroom.in_transit.insert(to, (posted, now + RESEND_AFTER));
            }
        }
    }
}
