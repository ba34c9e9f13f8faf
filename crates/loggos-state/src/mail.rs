//! The effects of the messages between groups: spread logs, access tokens and transactions.
//!
//! A name's *home* has either its log or a pointer to the *holder*, where the log is a *guest*.
//! Group 0 forwards its tokens to its *subscribers*, the added groups.
//!
//! Mail belongs to an *era*, the cluster's id. After `recover`, a sender may have lost messages
//! that their receiver has applied, and would use their numbers again. So each era starts with
//! empty outboxes, in which homes and holders tell each other what they have.

mod outboxes;
mod pointers;
#[cfg(test)]
mod tests;
mod transactions;

use loggos_base::limits::LOG_NAME_BYTES_MAX;
use loggos_base::{ClusterId, GroupId, LogConfig, LogId, Slot, TokenId};
use loggos_protocol::kv::{Encoded, Reader};
use loggos_protocol::mail::{MailChange, MailCommand, Message, Postmark, recovered_name};
use loggos_protocol::token_records::{TokenEdit, TokenRecord};

use super::hash::mix;
use super::logs::Logs;
use super::outcome::{CommandOutcome, MailOutcome};
use super::snapshot::COUNTER_MAX;
use super::tokens::{TokenOutcome, Tokens};
use super::transactions::{Coordinator, TransactionLimits};
pub use outboxes::Outboxes;
pub(crate) use pointers::PointersEncoding;
pub use pointers::{Pointer, Pointers};

/// The largest encoded size of a pointer, or of a message about a log.
const ROW_BYTES_MAX: usize = LOG_NAME_BYTES_MAX + 32;

/// The other parts of the state, which mail changes.
pub(super) struct Tables<'a> {
    pub logs: &'a mut Logs,
    pub tokens: &'a mut Tokens,
    pub feature_level: u16,
    pub slot: Slot,
    pub now_ms: u64,
    pub time_ms: u64,
    /// The command's access token.
    pub token: TokenId,
    pub transaction_limits: TransactionLimits,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mail {
    postmark: Postmark,
    /// An era never returns, because other groups may still have its counts of messages.
    past_eras: Vec<ClusterId>,
    /// In group 0: the added groups, sorted.
    subscribers: Vec<GroupId>,
    /// In an added group: whether group 0 has sent all tokens in this era.
    has_tokens: bool,
    /// A bit for each group, including this one, that has announced its logs in this era.
    announced: u64,
    guests: u64,
    outboxes: Outboxes,
    pointers: Pointers,
    pub(super) coordinator: Option<Coordinator>,
}

impl Mail {
    pub(super) fn new(postmark: Postmark) -> Mail {
        Mail { postmark, ..Mail::default() }
    }

    pub fn postmark(&self) -> Postmark {
        self.postmark
    }

    /// The present era and all earlier ones.
    pub fn eras(&self) -> impl Iterator<Item = ClusterId> {
        self.past_eras.iter().copied().chain([self.postmark.era])
    }

    pub fn has_tokens(&self) -> bool {
        self.has_tokens
    }

    pub fn has_announced(&self, group: GroupId) -> bool {
        self.announced & (1 << group.0) != 0
    }

    pub fn outboxes(&self) -> &Outboxes {
        &self.outboxes
    }

    pub fn pointers(&self) -> &Pointers {
        &self.pointers
    }

    pub(super) fn subscribers(&self) -> &[GroupId] {
        &self.subscribers
    }

    pub(super) fn apply(&mut self, command: MailCommand, at: &mut Tables<'_>) -> CommandOutcome {
        let era = command.postmark.era;
        if era != self.postmark.era {
            // Phase 1 of Paxos can revive a command of an earlier era, even of one that this group
            // has never been in.
            let is_next = command.change == MailChange::BeginEra(self.postmark.era);
            if !is_next || self.past_eras.contains(&era) {
                return CommandOutcome::Mail(MailOutcome::OtherEra);
            }
            self.begin_era(era, at);
        }
        match command.change {
            MailChange::BeginEra(_) => self.finish_announcing(),
            MailChange::Subscribe(group) => self.subscribe(group, at.tokens),
            MailChange::Create(config, groups) => return self.create_log(config, &groups, at),
            MailChange::Receive(parcel, has_room) => {
                let from = parcel.from;
                for message in self.outboxes.admit(parcel) {
                    self.receive(from, message, has_room, at);
                }
            }
            MailChange::Acknowledge(to, count) => self.outboxes.acknowledge(to, count),
            MailChange::Transact(change) => return self.transact(change, at),
        }
        self.done(at)
    }

    fn done(&self, at: &Tables<'_>) -> CommandOutcome {
        let sizes = [self.pointers.count(), at.logs.count(), at.tokens.count()];
        let counters = self.outboxes.counters().chain(sizes.map(|size| size as u64));
        CommandOutcome::Mail(MailOutcome::Done(counters.fold(1, mix) as u32))
    }

    fn begin_era(&mut self, era: ClusterId, at: &mut Tables<'_>) {
        self.past_eras.push(std::mem::replace(&mut self.postmark.era, era));
        let undelivered = self.undelivered_outcomes();
        self.outboxes = Outboxes::default();
        self.end_old_transactions(undelivered, at);
        self.announced = 0;
        if self.postmark.is_added() {
            // This group may have lost a revocation, so it trusts none of its tokens.
            at.tokens.revoke_all();
            self.has_tokens = false;
            self.outboxes.send(GroupId(0), Message::Subscribe);
        }
        for group in std::mem::take(&mut self.subscribers) {
            self.subscribe(group, at.tokens);
        }
        for (name, pointer) in self.pointers.after("") {
            self.outboxes.send(pointer.holder, Message::Check(name.clone(), pointer.log));
        }
        for (log, state) in at.logs.by_name_after("") {
            if let Some(home) = self.postmark.other_home(&state.config.name) {
                self.outboxes.send(home, Message::Held(state.config.name.clone(), log));
            }
        }
    }

    /// This is separate from `begin_era`, which a group that has lost all its mail never runs.
    fn finish_announcing(&mut self) {
        let Postmark { group, control, .. } = self.postmark;
        if !self.has_announced(group) {
            self.announced |= 1 << group.0;
            for home in (0..control.0).map(GroupId).filter(|home| *home != group) {
                self.outboxes.send(home, Message::LogsAnnounced);
            }
        }
    }

    fn receive(&mut self, from: GroupId, message: Message, has_room: bool, at: &mut Tables<'_>) {
        match message {
            Message::Create(config) => {
                let made = has_room.then(|| at.logs.create(config.clone(), at.feature_level));
                let reply = match made.flatten() {
                    Some((log, is_new)) => {
                        self.guests += u64::from(is_new);
                        Message::Held(config.name, log)
                    }
                    None => Message::Declined(config),
                };
                self.outboxes.send(from, reply);
            }
            Message::Held(name, log) => {
                let is_taken = at.logs.find(&name).is_some()
                    || self.pointers.get(&name).is_some_and(|known| known.holder != from);
                if is_taken {
                    self.outboxes.send(from, Message::NameTaken(name, log));
                } else if LogConfig::named(&name).validate().is_ok() {
                    self.pointers.set(name, Pointer { holder: from, log: Some(log) });
                }
            }
            Message::Declined(config) => {
                if self.pointers.remove(&config.name, Pointer { holder: from, log: None }) {
                    at.logs.create(config, at.feature_level);
                }
            }
            Message::Gone(name, log) => {
                self.pointers.remove(&name, Pointer { holder: from, log });
            }
            Message::Check(name, expected) => {
                let reply = match at.logs.find(&name) {
                    Some((log, _)) => Message::Held(name, log),
                    None => Message::Gone(name, expected),
                };
                self.outboxes.send(from, reply);
            }
            Message::NameTaken(name, log) => self.rename_guest(&name, log, at.logs),
            Message::CreateToken(token) => _ = at.tokens.create((*token).into(), at.now_ms),
            Message::EditToken(edit) => _ = at.tokens.edit(&edit),
            Message::RevokeToken(name) => _ = at.tokens.revoke(&name),
            Message::LogsAnnounced => self.announced |= 1 << from.0,
            Message::TokensSent => self.has_tokens = true,
            Message::Subscribe => self.subscribe(from, at.tokens),
            Message::Transaction(message) => self.receive_about_transaction(from, message, at),
        }
    }

    // ---- logs -------------------------------------------------------------------------------

    /// Whether a further name can be reserved. The home must be able to take a declined log.
    pub(super) fn has_room_for_pointer(&self, logs: &Logs, feature_level: u16) -> bool {
        !logs.is_full(feature_level) && self.pointers.count() < logs.count_max(feature_level)
    }

    /// The choice among `groups` is made here, so that it counts earlier creations of the batch.
    fn create_log(
        &mut self,
        config: LogConfig,
        groups: &[GroupId],
        at: &mut Tables<'_>,
    ) -> CommandOutcome {
        if self.pointers.get(&config.name).is_some() {
            return CommandOutcome::Mail(MailOutcome::HasPointer);
        }
        let own = self.postmark.group;
        let at_home = at.logs.count().saturating_sub(self.guests as usize);
        let holder = groups.iter().copied().min_by_key(|group| {
            let logs = if *group == own { at_home } else { self.pointers.count_in(*group) };
            (self.outboxes.is_full(*group), logs)
        });
        let holder = holder.unwrap_or(own);
        if holder == own || at.logs.find(&config.name).is_some() {
            return CommandOutcome::of_creation(at.logs.create(config, at.feature_level));
        }
        if !self.has_room_for_pointer(at.logs, at.feature_level) {
            return CommandOutcome::LogRefused;
        }
        if self.outboxes.is_full(holder) {
            return CommandOutcome::Mail(MailOutcome::Full(holder));
        }
        self.pointers.set(config.name.clone(), Pointer { holder, log: None });
        self.outboxes.send(holder, Message::Create(config));
        CommandOutcome::Mail(MailOutcome::Reserved(holder))
    }

    /// Called when a log gives up its name. The home of a guest must then free that name.
    pub(super) fn release_name(&mut self, name: &str, log: LogId) {
        if let Some(home) = self.postmark.other_home(name) {
            self.guests = self.guests.saturating_sub(1);
            self.outboxes.send(home, Message::Gone(name.to_owned(), Some(log)));
        }
    }

    /// Keeps a guest reachable after `recover` has left its name with two logs. The new name begins
    /// like the old one, so that tokens for other prefixes gain no access to it.
    fn rename_guest(&mut self, name: &str, log: LogId, logs: &mut Logs) {
        if logs.name(log) != Some(name) || self.postmark.other_home(name).is_none() {
            return;
        }
        let is_free = |new: &str| logs.find(new).is_none() && self.pointers.get(new).is_none();
        let new = recovered_name(name, LogId::of_group(self.postmark.group, log), is_free);
        self.release_name(name, log);
        logs.rename(log, &new);
        if let Some(home) = self.postmark.other_home(&new) {
            self.guests += 1;
            self.outboxes.send(home, Message::Held(new, log));
        }
    }

    // ---- access tokens ----------------------------------------------------------------------

    fn subscribe(&mut self, group: GroupId, tokens: &Tokens) {
        let Err(at) = self.subscribers.binary_search(&group) else { return };
        self.subscribers.insert(at, group);
        for token in tokens.stored_after("") {
            self.outboxes.send(group, Message::CreateToken(Box::new(token.clone())));
        }
        self.outboxes.send(group, Message::TokensSent);
    }

    fn forward(&mut self, message: &Message) {
        self.subscribers.iter().for_each(|to| self.outboxes.send(*to, message.clone()));
    }

    pub(super) fn create_token(
        &mut self,
        tokens: &mut Tokens,
        new: TokenRecord,
        now_ms: u64,
    ) -> CommandOutcome {
        if let Some(full) = self.subscribers.iter().find(|to| self.outboxes.is_full(**to)) {
            return CommandOutcome::Mail(MailOutcome::Full(*full));
        }
        let (version, evicted) = (tokens.version(), tokens.next_evicted(now_ms));
        let outcome = tokens.create(new.clone(), now_ms);
        if tokens.version() != version {
            // By a subscriber's own time, no token may have expired yet.
            if let Some(name) = evicted {
                self.forward(&Message::RevokeToken(name));
            }
            self.forward(&Message::CreateToken(Box::new(new.stored)));
        }
        CommandOutcome::Token(outcome)
    }

    /// Applies and forwards an edit. A full outbox refuses a grant, but never delays a withdrawal.
    pub(super) fn edit_token(&mut self, tokens: &mut Tokens, edit: TokenEdit) -> CommandOutcome {
        let full = self.subscribers.iter().find(|to| self.outboxes.is_full(**to));
        if let Some(full) = full.filter(|_| edit.is_grant) {
            return CommandOutcome::Mail(MailOutcome::Full(*full));
        }
        let entries = |tokens: &Tokens| Some(tokens.record(&edit.name)?.stored.token.logs.len());
        let (before, outcome) = (entries(tokens), tokens.edit(&edit));
        if entries(tokens) != before {
            self.forward(&Message::EditToken(edit));
        }
        CommandOutcome::Token(outcome)
    }

    /// Forwards a revocation, also to the other homes: its client does not reach those while group
    /// 0 waits for a subscriber. They may even have a token that group 0 lacks.
    pub(super) fn forward_revocation(&mut self, name: &str, outcome: TokenOutcome) {
        if self.subscribers.is_empty() {
            return;
        }
        let message = Message::RevokeToken(name.to_owned());
        if outcome == TokenOutcome::Done {
            self.forward(&message);
        }
        for home in (1..self.postmark.control.0).map(GroupId) {
            if outcome == TokenOutcome::Done || !self.outboxes.is_full(home) {
                self.outboxes.send(home, message.clone());
            }
        }
    }

    // ---- checkpoints ------------------------------------------------------------------------

    pub(super) fn encoded_bytes_estimate(&self) -> usize {
        (self.outboxes.count() + self.pointers.count()) * ROW_BYTES_MAX
    }

    /// Encodes everything but the pointers, which follow the other large tables.
    pub(super) fn encode_head(&self, out: &mut Vec<u8>) {
        self.postmark.put(out);
        self.past_eras.put(out);
        self.subscribers.put(out);
        self.has_tokens.put(out);
        self.announced.put(out);
        self.guests.put(out);
        self.outboxes.put(out);
    }

    pub(super) fn decode_head(from: &mut Reader<'_>) -> Option<Mail> {
        Some(Mail {
            postmark: Encoded::take(from)?,
            past_eras: Encoded::take(from)?,
            subscribers: Vec::<GroupId>::take(from).filter(|groups| groups.is_sorted())?,
            has_tokens: Encoded::take(from)?,
            announced: Encoded::take(from)?,
            guests: u64::take(from).filter(|count| *count <= COUNTER_MAX)?,
            outboxes: Encoded::take(from)?,
            pointers: Pointers::default(),
            coordinator: None,
        })
    }

    pub(super) fn decode_pointers(&mut self, from: &mut Reader<'_>) -> Option<()> {
        self.pointers = Pointers::decode(from)?;
        Some(())
    }
}
