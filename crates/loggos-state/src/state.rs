//! The replicated state: logs, sessions, producers, access tokens, key spaces and the tier.
//!
//! The node calls it for every chosen slot, in slot order, while it serves and when it replays its
//! log at startup. The outcome of a command depends only on the slots before it. Conditions, fences
//! and duplicates are checked here and nowhere else.

mod spanning_runs;

use std::collections::{BTreeMap, VecDeque};

use loggos_base::{
    Action, Checksum, Configuration, Epoch, FEATURE_LEVEL_MAX, GroupId, LogConfig, LogId, Position,
    Retention, SessionConfig, SessionId, Slot, SlotLayout, Token, TokenId,
};
use loggos_protocol::kv::EXTENDED_FEATURE_LEVEL;
use loggos_protocol::mail::{MailChange, MailCommand};
use loggos_protocol::sparse::SparseBlock;
use loggos_protocol::token_records::{EditCommand, TokenRecord};
use loggos_protocol::transaction::{
    self, KAFKA_PREFIX, ProducerHeader, ProducerReport, Transactor,
};
use loggos_protocol::{
    FenceGuard, ProducerBatch, ProducerRejection, compaction, has_block_header, spanning,
};

use super::batch::{BatchError, BatchView, Command, CommandKind, configuration_of};
use super::cleaning_change::CleaningChange;
use super::hash::{SlotStateHash, StateHash};
use super::kv::{KeySpaces, Tick};
use super::logs::{Logs, plain_bytes};
use super::mail::{Mail, Pointer, Tables};
use super::outcome::{AppendRejection, AppendResult, CommandOutcome, MailOutcome};
use super::producers::Producers;
use super::sessions::{DuplicateCheck, SessionCounters, SessionLimits, Sessions};
use super::snapshot::{DecodeError, Decoder, Encoder, Parts};
use super::tier::Tier;
use super::tier_change::TierChange;
use super::tokens::{TokenOutcome, Tokens};
use super::transactions::{Coordinator, Journal};

/// The state machine of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StateMachine {
    applied: Slot,
    /// Records appended to all logs.
    records: u64,
    time_ms: u64,
    timestamp_ms: u64,
    /// The configuration in force; `None` in epoch 0.
    configuration: Option<Configuration>,
    hash: StateHash,
    logs: Logs,
    sessions: Sessions,
    producers: Producers,
    tokens: Tokens,
    keys: KeySpaces,
    tier: Option<Tier>,
    mail: Option<Box<Mail>>,
}

impl StateMachine {
    /// The state before the first slot.
    pub fn new() -> StateMachine {
        StateMachine::default()
    }

    /// The last slot applied.
    pub fn applied(&self) -> Slot {
        self.applied
    }

    /// The log's time: for how many milliseconds the group has had a leader, according to the
    /// batches. It never goes back, and stops while there is no leader.
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// When the last records arrived, in milliseconds since 1970, by the clocks of the leaders.
    /// Only [`CommandKind::ResetTime`] sets it back.
    pub fn timestamp_ms(&self) -> u64 {
        self.timestamp_ms
    }

    /// Records appended to all logs together, deleted ones included.
    pub fn records(&self) -> u64 {
        self.records
    }

    /// The position of the next record in the log `default`.
    pub fn tail(&self) -> Position {
        self.logs.tail(LogId(0)).expect("the log `default` always exists")
    }

    /// The lowest slot that may hold a retained local record. Earlier slots are never read again.
    /// The value never decreases. Later slots need not all hold such records.
    ///
    /// The value is the same on every replica that has applied the same slots, survives
    /// checkpoints, and is cheap to get.
    pub fn first_needed_slot(&self) -> Slot {
        self.logs.first_slot().unwrap_or(self.applied.next())
    }

    /// The configuration that governs the next slot; none in epoch 0.
    pub fn configuration(&self) -> Option<&Configuration> {
        self.configuration.as_ref()
    }

    /// The epoch of the next slot.
    pub fn epoch(&self) -> Epoch {
        self.configuration.as_ref().map_or(Epoch(0), |configuration| configuration.epoch)
    }

    pub(super) fn feature_level(&self) -> u16 {
        self.configuration.as_ref().map_or(0, |configuration| configuration.feature_level)
    }

    /// Whether a further log can be created.
    pub fn has_room_for_log(&self) -> bool {
        !self.logs.is_full(self.feature_level())
    }

    /// Whether a further name of this home can get a log in another group.
    pub fn has_room_for_pointer(&self) -> bool {
        self.mail().is_none_or(|mail| mail.has_room_for_pointer(&self.logs, self.feature_level()))
    }

    /// The outboxes and pointers, once the group has sent or received mail.
    pub fn mail(&self) -> Option<&Mail> {
        self.mail.as_deref()
    }

    /// The group's transactional ids, once it has taken part in a transaction in either role.
    #[inline]
    pub fn coordinator(&self) -> Option<&Coordinator> {
        self.mail()?.coordinator.as_ref()
    }

    /// The idempotent producers that a log knows, and the evicted ones that still have an open
    /// transaction in it.
    pub fn producers_of(&self, log: LogId) -> Vec<ProducerReport> {
        let participant = self.logs.transactions();
        let open = participant.open_in(log).map(|(first, producer)| (producer, first.0));
        let mut open = BTreeMap::from_iter(open);
        let mut report = |transactor: Transactor, last_sequence| ProducerReport {
            transactor,
            last_sequence,
            open_from: open.remove(&transactor.producer),
        };
        let known = self.producers.of_log(log);
        let mut all = Vec::from_iter(known.map(|(producer, epoch, last_sequence)| {
            report(Transactor { producer, epoch }, last_sequence)
        }));
        let of_kafka = participant.open().filter(|of| of.transaction.id.starts_with(KAFKA_PREFIX));
        let evicted = of_kafka.map(|of| report(of.transaction.transactor, None));
        all.extend(evicted.filter(|report| report.open_from.is_some()));
        all
    }

    pub fn pointer(&self, name: &str) -> Option<Pointer> {
        self.mail()?.pointers().get(name)
    }

    /// In group 0: the added groups that have subscribed, in order.
    pub fn added_groups(&self) -> impl Iterator<Item = GroupId> {
        self.mail().into_iter().flat_map(Mail::subscribers).copied()
    }

    /// The logs of the group.
    pub fn logs(&self) -> &Logs {
        &self.logs
    }

    /// The state of the object storage tier, if one is configured.
    pub fn tier(&self) -> Option<&Tier> {
        self.tier.as_ref().filter(|tier| tier.has_store())
    }

    /// Like [`StateMachine::tier`], but also present if only local retentions have been set.
    pub fn tier_or_presets(&self) -> Option<&Tier> {
        self.tier.as_ref()
    }

    /// This group's copy of the cluster's access tokens.
    pub fn tokens(&self) -> &Tokens {
        &self.tokens
    }

    #[cold]
    fn configure(&mut self, next: Configuration) {
        // Only `loggos recover` removes a voter directly. A normal change demotes the voter first.
        let is_recovery = |current: &Configuration| {
            current.voters().any(|voter| next.member(voter.node).is_none())
        };
        if self.feature_level() >= EXTENDED_FEATURE_LEVEL
            && self.configuration.as_ref().is_some_and(is_recovery)
        {
            self.keys.skip_lost_revisions();
        }
        self.configuration = Some(next);
    }

    /// The key spaces of the group.
    pub fn keys(&self) -> &KeySpaces {
        &self.keys
    }

    /// Adds the last applied slot to the hash of the state: the checksum of its value, and its
    /// outcomes. The hash is kept at each multiple of `interval`, which is the same on every
    /// replica. Returns the hash, if it was kept.
    pub fn hash_applied(
        &mut self,
        value: Checksum,
        outcomes: &[CommandOutcome],
        interval: u64,
    ) -> Option<SlotStateHash> {
        let counters = [self.records, self.time_ms, self.timestamp_ms];
        self.hash.add(self.applied, value, outcomes, counters, interval);
        self.hash.hashes().back().copied().filter(|hash| hash.slot == self.applied)
    }

    /// The latest hashes, the oldest first.
    pub fn state_hashes(&self) -> &VecDeque<SlotStateHash> {
        self.hash.hashes()
    }

    /// Corrupts the record count, for tests of divergence detection.
    #[doc(hidden)]
    pub fn miscount(&mut self) {
        self.records += 1;
    }

    /// Sets the session limits. They must be the same on every replica, and set before any slot.
    pub fn set_session_limits(&mut self, limits: SessionLimits) {
        self.sessions.set_limits(limits);
        self.producers.limits = limits.producers;
        self.logs.participant.set_limits(limits.transactions);
        if let Some(home) = self.mail.as_mut().and_then(|mail| mail.coordinator.as_mut()) {
            home.set_limits(limits.transactions);
        }
    }

    /// Sets the limit on logs, including `default`; see [`super::LOGS_MAX`]. It must be the same on
    /// every replica, and set before anything is applied.
    pub fn set_logs_max(&mut self, count: usize) {
        self.logs.set_count_max(count);
    }

    /// How many sessions are open, and how many results they remember.
    pub fn sessions(&self) -> (usize, u64) {
        (self.sessions.count(), self.sessions.results())
    }

    /// The session counters since the state machine was created or decoded.
    pub fn session_counters(&self) -> SessionCounters {
        self.sessions.counters
    }

    /// Takes over the session counters of `before`, which this state replaces.
    pub fn keep_session_counters(&mut self, before: &StateMachine) {
        self.sessions.counters = before.sessions.counters;
    }

    /// Whether the session is open, and belongs to this access token.
    pub fn has_session(&self, session: SessionId, owner: TokenId) -> bool {
        self.sessions.belongs_to(session, owner)
    }

    pub(super) fn session_table(&self) -> &Sessions {
        &self.sessions
    }

    pub(super) fn producers(&self) -> &Producers {
        &self.producers
    }

    /// Whether relocations may set [`crate::Relocation::takes_any_run`].
    pub fn relocates_any_run(&self) -> bool {
        self.feature_level() >= compaction::FEATURE_LEVEL || self.logs.cleanings().count() > 0
    }

    /// Whether the tier's objects may hold gaps in place of aborted records.
    pub fn tiers_gaps(&self) -> bool {
        self.feature_level() >= transaction::FEATURE_LEVEL || self.coordinator().is_some()
    }

    /// The lowest format version that can hold this state.
    pub(super) fn parts(&self) -> Parts {
        if self.coordinator().is_some() {
            return Parts::Transactions;
        }
        if self.mail.is_some() {
            return Parts::Mail;
        }
        let level = self.feature_level();
        if self.relocates_any_run() {
            return Parts::Cleaning;
        }
        if level >= spanning::FEATURE_LEVEL {
            return Parts::SpanningRuns;
        }
        if let Some(tier) = &self.tier {
            return tier.parts();
        }
        if level >= ProducerBatch::FEATURE_LEVEL || self.producers.count() > 0 {
            return Parts::Producers;
        }
        match Parts::of(self.tokens.is_used(), self.keys.is_used()) {
            Parts::Keys if level >= EXTENDED_FEATURE_LEVEL => Parts::ExtendedKeys,
            parts => parts,
        }
    }

    /// Encodes the fields that precede the large tables, which `encoding.rs` adds incrementally.
    pub(super) fn encode_head(&self) -> Encoder {
        let parts = self.parts();
        let mut out = Encoder::begin(self.configuration.as_ref(), parts);
        out.put_u64(self.applied.0);
        out.put_u64(self.records);
        out.put_u64(self.time_ms);
        out.put_u64(self.timestamp_ms);
        self.hash.encode(&mut out);
        if parts >= Parts::Tokens {
            self.tokens.encode(&mut out);
        }
        if let Some(mail) = &self.mail {
            out.put_with(|out| mail.encode_head(out));
        }
        if parts >= Parts::SpanningRuns {
            out.put_u8(self.tier.as_ref().map_or(Parts::Producers, Tier::parts) as u8);
        }
        if let Some(tier) = &self.tier {
            out.put_with(|out| tier.encode(out));
        }
        if parts >= Parts::Producers {
            out.put_u8(self.keys.is_used().into());
        }
        out
    }

    /// Restores a state machine from the output of [`StateMachine::encode`].
    ///
    /// # Errors
    /// The bytes are damaged, have another version, or are not a valid state.
    pub fn decode(bytes: &[u8]) -> Result<StateMachine, DecodeError> {
        let (mut from, configuration) = Decoder::open(bytes)?;
        let applied = Slot(from.u64()?);
        if applied > Slot::MAX {
            return Err(DecodeError::Wrong("its slot is over the limit"));
        }
        let (records, time_ms) = (from.counter("its records")?, from.counter("its log time")?);
        let timestamp_ms = from.counter("its timestamp")?;
        let hash = StateHash::decode(&mut from, applied)?;
        let has_tokens = from.parts() >= Parts::Tokens;
        let tokens = if has_tokens { Tokens::decode(&mut from)? } else { Tokens::default() };
        let wrong_mail = DecodeError::Wrong("its mail is cut off, or out of order");
        let mut mail = (from.parts() >= Parts::Mail)
            .then(|| from.take_with(Mail::decode_head).map(Box::new).ok_or(wrong_mail))
            .transpose()?;
        let parts = from.tier_parts()?;
        let tier = (parts >= Parts::Tier)
            .then(|| from.take_with(|from| Tier::decode(from, parts)))
            .map(|tier| tier.ok_or(DecodeError::Wrong("its tier is cut off")))
            .transpose()?;
        let (has_keys, mut producers) = match from.parts() {
            parts if parts >= Parts::Producers => {
                (from.flag()?, Producers::decode(&mut from, time_ms)?)
            }
            parts => (parts == Parts::Keys, Producers::default()),
        };
        let mut logs = Logs::decode(&mut from, applied)?;
        producers.find_deleted_logs(&logs);
        let sessions = Sessions::decode(&mut from)?;
        let keys =
            if has_keys { from.take_with(KeySpaces::decode) } else { Some(KeySpaces::default()) };
        let keys = keys.ok_or(DecodeError::Wrong("its key spaces are cut off, or out of order"))?;
        if let Some(mail) = &mut mail {
            from.take_with(|from| mail.decode_pointers(from)).ok_or(wrong_mail)?;
            if from.parts() >= Parts::Transactions {
                let wrong = DecodeError::Wrong("its transactions are cut off, or out of order");
                mail.coordinator = Some(from.take_with(Coordinator::decode).ok_or(wrong)?);
                from.take_with(|from| logs.decode_transactions(from)).ok_or(wrong)?;
                logs.participant.set_journal(Journal::beginning_after(applied, timestamp_ms));
            }
        }
        from.end()?;
        Ok(StateMachine {
            applied,
            records,
            time_ms,
            timestamp_ms,
            configuration,
            hash,
            logs,
            sessions,
            producers,
            tokens,
            keys,
            tier,
            mail,
        })
    }

    /// Applies the value of `slot`, adds an outcome for each command to `outcomes`, and returns the
    /// slot's layout.
    ///
    /// # Errors
    /// This version does not understand the value. Nothing has been applied then, the slot still
    /// comes next, and the replica must stop. All replicas of this version see the same bytes and
    /// stop at the same slot; newer ones continue.
    ///
    /// # Panics
    /// When `slot` is not the one after the last: skipping a slot would corrupt the state.
    pub fn apply(
        &mut self,
        slot: Slot,
        value: &[u8],
        outcomes: &mut Vec<CommandOutcome>,
    ) -> Result<SlotLayout, BatchError> {
        assert_eq!(slot, self.applied.next(), "slots are applied in order, each once");
        let batch = BatchView::parse(value)?;
        if batch.names_too_many_logs() {
            // Index space was reserved from the header's count of logs, so it must not be too low.
            return Err(BatchError::Inconsistent);
        }
        if let Some(next) = configuration_of(value)
            && next.epoch > self.epoch()
            && !next.permits(FEATURE_LEVEL_MAX)
        {
            return Err(BatchError::FeatureLevel(next.feature_level));
        }
        self.applied = slot;
        if batch.log_time_ms() > self.time_ms {
            self.time_ms = batch.log_time_ms();
            self.sessions.sweep(self.time_ms);
            self.producers.sweep(self.time_ms);
        }
        self.timestamp_ms = self.timestamp_ms.max(batch.timestamp_ms());
        let group_ms = batch.is_backdated().then(|| self.backdate(&batch));
        self.keys.begin_slot(self.feature_level());
        self.logs.participant.begin_slot();
        let mut layout = SlotLayout::default();
        let mut commands = batch.commands().enumerate();
        while let Some((index, command)) = commands.next() {
            if let Some(parts) = command.parts() {
                self.apply_spanning(command, commands.by_ref().take(parts), &mut layout, outcomes);
                continue;
            }
            let (outcome, is_new) = self.apply_command(&command, batch.timestamp_ms());
            let added = is_new && matches!(outcome, CommandOutcome::Appended(_));
            if added {
                self.records += u64::from(command.records);
            } else if command.records > 0
                && outcome != (CommandOutcome::Relocated { is_taken: true })
            {
                layout.refuse(index);
            }
            outcomes.push(outcome);
        }
        self.logs.end_slot(&mut layout);
        if batch.relocates() {
            layout.timestamp_ms = SlotLayout::RELOCATED;
        } else if !layout.spans.is_empty() && self.timestamp_ms > batch.timestamp_ms() {
            layout.timestamp_ms = self.timestamp_ms;
        }
        if let Some(group_ms) = group_ms {
            self.timestamp_ms = group_ms;
        }
        Ok(layout)
    }

    /// Switches to the original timestamp of a restored batch. Returns the time to switch back to.
    #[cold]
    fn backdate(&mut self, batch: &BatchView<'_>) -> u64 {
        for append in batch.commands().filter(|command| command.kind == CommandKind::Append) {
            // A restored log's timestamps go backwards where the source cluster's time was reset,
            // so cap the log's earlier timestamps at this batch's. Skip an append whose `if_tail`
            // fails, such as a retry: the cap would make later records look older to retention.
            let tail = self.logs.tail(append.log);
            if append.conditions.if_tail.is_none_or(|expected| Some(expected) == tail) {
                self.logs.limit_timestamps_of(append.log, batch.timestamp_ms());
            }
        }
        std::mem::replace(&mut self.timestamp_ms, batch.timestamp_ms())
    }

    /// Checks that the command's access token permits it. A missing log is rejected later.
    #[inline(always)]
    fn authorize(&self, command: &Command<'_>) -> Result<(), AppendRejection> {
        if command.token == TokenId::NONE { Ok(()) } else { self.check_token(*command) }
    }

    fn check_token(&self, command: Command<'_>) -> Result<(), AppendRejection> {
        let token = self.tokens.valid(command.token, self.timestamp_ms);
        let token = token.ok_or(AppendRejection::Unauthenticated)?;
        let on_log =
            |action| self.logs.name(command.log).is_none_or(|name| token.permits(action, name));
        let is_permitted = match command.kind {
            CommandKind::Append => on_log(Action::Append),
            CommandKind::OpenSession | CommandKind::CloseSession => token.has(Action::Append),
            CommandKind::Trim => on_log(Action::Trim),
            CommandKind::SetRetention if TierChange::affects_all_logs(&command) => {
                token.has(Action::Admin)
            }
            CommandKind::SetRetention => {
                permits_mail(token, command.block).unwrap_or_else(|| on_log(Action::Manage))
            }
            CommandKind::DeleteLog => on_log(Action::Manage),
            CommandKind::CreateLog => LogConfig::decode(command.block)
                .is_some_and(|config| token.permits(Action::Manage, &config.name)),
            // Checked by the key spaces, which decode the key space's name from the block.
            CommandKind::ChangeKeys => true,
            _ => token.has(Action::Admin),
        };
        if is_permitted { Ok(()) } else { Err(AppendRejection::Denied) }
    }

    /// Applies one command. Returns its outcome, and `false` if that is a duplicate's stored
    /// result.
    fn apply_command(&mut self, command: &Command<'_>, sealed_ms: u64) -> (CommandOutcome, bool) {
        match (command.kind, self.authorize(command)) {
            (CommandKind::Append, permitted @ (Ok(()) | Err(AppendRejection::Denied))) => {
                self.append(command, permitted)
            }
            (_, Ok(())) => (self.change(command, sealed_ms), true),
            (_, Err(rejection)) => (CommandOutcome::Rejected(rejection), true),
        }
    }

    /// Applies a command other than an append. `sealed_ms` is the timestamp of its batch.
    #[inline(never)]
    fn change(&mut self, command: &Command<'_>, sealed_ms: u64) -> CommandOutcome {
        match command.kind {
            CommandKind::Append => unreachable!("it has a place in its session"),
            CommandKind::CreateToken => {
                if let Some(seen) = command.conditions.if_tail
                    && self.tokens.has_revoked_after(TokenId(seen.0))
                {
                    return CommandOutcome::Token(TokenOutcome::Overtaken);
                }
                let token = TokenRecord::decode(command.block).expect("parsed");
                match &mut self.mail {
                    Some(mail) => mail.create_token(&mut self.tokens, token, self.timestamp_ms),
                    None => CommandOutcome::Token(self.tokens.create(token, self.timestamp_ms)),
                }
            }
            CommandKind::RevokeToken => {
                if let Some(edit) = EditCommand::from_block(command.block) {
                    return self.edit_token(edit);
                }
                let name = str::from_utf8(command.block).expect("parsed");
                let outcome = self.tokens.revoke(name);
                self.mail.iter_mut().for_each(|mail| mail.forward_revocation(name, outcome));
                CommandOutcome::Token(outcome)
            }
            CommandKind::OpenSession => SessionConfig::decode(command.block)
                .and_then(|config| self.sessions.open(config, command.token, self.time_ms))
                .map_or(CommandOutcome::SessionRefused, CommandOutcome::SessionOpened),
            CommandKind::CloseSession => {
                self.sessions.close(command.conditions.session, command.token);
                CommandOutcome::SessionClosed
            }
            CommandKind::CreateLog => {
                let Some(config) = LogConfig::decode(command.block) else {
                    return CommandOutcome::LogRefused;
                };
                if self.pointer(&config.name).is_some() {
                    return CommandOutcome::Mail(MailOutcome::HasPointer);
                }
                CommandOutcome::of_creation(self.logs.create(config, self.feature_level()))
            }
            CommandKind::DeleteLog => {
                if let (Some(mail), Some(name)) = (&mut self.mail, self.logs.name(command.log)) {
                    mail.release_name(name, command.log);
                }
                let was_being_restored = self.logs.is_being_restored();
                if self.logs.delete(command.log) {
                    if was_being_restored {
                        // Restored records come without their commits.
                        let journal = Journal::beginning_after(self.applied, self.timestamp_ms);
                        self.logs.participant.set_journal(journal);
                    }
                    self.producers.on_log_deleted(command.log, self.time_ms);
                    self.tier.iter_mut().for_each(|tier| tier.set_own_retention(command.log, None));
                    CommandOutcome::LogDeleted(command.log)
                } else {
                    CommandOutcome::NoLogDeleted(command.log)
                }
            }
            CommandKind::Configure => {
                let next = Configuration::decode(command.block).expect("parsed");
                // Ignore a configuration that is not for the next epoch. Phase 1 of Paxos can
                // revive one that an old leader proposed.
                if next.epoch.0 == self.epoch().0 + 1 {
                    self.configure(next);
                }
                CommandOutcome::Configured(self.epoch())
            }
            CommandKind::StartAt if command.block.is_empty() => CommandOutcome::Started(false),
            CommandKind::StartAt => {
                let first = u64::from_le_bytes(command.block.try_into().expect("parsed"));
                CommandOutcome::Started(self.logs.start_at(command.log, Position(first)))
            }
            CommandKind::ChangeKeys => {
                let token = (command.token, self.tokens.valid(command.token, self.timestamp_ms));
                match self.keys.apply(self.applied, command.block, token) {
                    Ok(reply) => CommandOutcome::KeysChanged(Checksum::of(reply)),
                    Err(rejection) => CommandOutcome::Rejected(rejection),
                }
            }
            CommandKind::Tick => {
                CommandOutcome::Ticked(self.keys.tick(Tick::decode(command.block).expect("parsed")))
            }
            CommandKind::ResetTime => {
                self.timestamp_ms = sealed_ms;
                self.logs.limit_timestamps(sealed_ms);
                CommandOutcome::TimeReset
            }
            CommandKind::Found => CommandOutcome::Founded,
            CommandKind::Relocate => {
                let relocation = command.relocation().expect("parsed");
                let is_taken = self.logs.relocate(self.applied, command.log, &relocation);
                self.logs.advance_sweep(command.log, self.time_ms);
                CommandOutcome::Relocated { is_taken }
            }
            CommandKind::SetRetention => {
                if let Some(change) = TierChange::of(command) {
                    let place = (self.applied, command.log);
                    return Tier::apply(&mut self.tier, &mut self.logs, place, change);
                }
                if let Some(change) = command.mail() {
                    return self.change_mail(change, command.token);
                }
                if let Some(change) = CleaningChange::decode(command.block) {
                    let now = (self.applied, self.time_ms);
                    return self.logs.change_cleaning(command.log, change, now);
                }
                let retention = Retention::decode(command.block.try_into().expect("parsed"));
                match self.logs.set_retention(command.log, retention) {
                    Ok(()) => CommandOutcome::RetentionSet,
                    Err(rejection) => CommandOutcome::Rejected(rejection),
                }
            }
            CommandKind::Trim => {
                let before =
                    Position(u64::from_le_bytes(command.block.try_into().expect("parsed")));
                let trimmed = self.logs.trim(command.log, command.conditions.fence, before);
                self.logs.advance_sweep(command.log, self.time_ms);
                match trimmed {
                    Ok(first) => CommandOutcome::Trimmed { first },
                    Err(rejection) => CommandOutcome::Rejected(rejection),
                }
            }
        }
    }

    fn edit_token(&mut self, command: EditCommand) -> CommandOutcome {
        if self.tokens.is_overtaken(&command) {
            return CommandOutcome::Token(TokenOutcome::Overtaken);
        }
        match &mut self.mail {
            Some(mail) => mail.edit_token(&mut self.tokens, command.edit),
            None => CommandOutcome::Token(self.tokens.edit(&command.edit)),
        }
    }

    fn change_mail(&mut self, command: MailCommand, token: TokenId) -> CommandOutcome {
        let (feature_level, now_ms) = (self.feature_level(), self.timestamp_ms);
        let (time_ms, transaction_limits) = (self.time_ms, self.sessions.limits().transactions);
        let StateMachine { mail, logs, tokens, applied: slot, .. } = self;
        let mail = mail.get_or_insert_with(|| Box::new(Mail::new(command.postmark)));
        mail.apply(
            command,
            &mut Tables {
                logs,
                tokens,
                feature_level,
                slot: *slot,
                now_ms,
                time_ms,
                token,
                transaction_limits,
            },
        )
    }

    /// Applies an append. One that is not `permitted` still consumes its sequence number.
    fn append(
        &mut self,
        command: &Command<'_>,
        permitted: Result<(), AppendRejection>,
    ) -> (CommandOutcome, bool) {
        let Command { log, conditions, records, block, .. } = command;
        if has_block_header(block) {
            return self.append_with_header(command, permitted);
        }
        let (now, block) = ((self.applied, self.timestamp_ms), (*block, block.len()));
        in_session(
            &mut self.sessions,
            command,
            self.time_ms,
            #[inline(always)]
            || {
                permitted?;
                self.logs.append(now, *log, conditions, *records, block)
            },
        )
    }

    /// Applies an append that is compressed, or has a fence guard or a producer header.
    #[inline(never)]
    fn append_with_header(
        &mut self,
        command: &Command<'_>,
        permitted: Result<(), AppendRejection>,
    ) -> (CommandOutcome, bool) {
        let Command { log, ref conditions, records, .. } = *command;
        let (guard, block) = FenceGuard::split(command.block);
        let (header, block) = ProducerHeader::split(block);
        let producer = header.and_then(|header| header.sequenced());
        let (now, block) = ((self.applied, self.timestamp_ms), (block, plain_bytes(block)));
        // Only a restore appends gaps. One with a header stands for aborted records.
        let (is_gap, mut is_new) = (SparseBlock::parse(block.0).is_some(), false);
        let (outcome, _) = in_session(&mut self.sessions, command, self.time_ms, || {
            permitted?;
            self.logs.tail(log).ok_or(AppendRejection::NoSuchLog(log))?;
            if let Some(guard) = guard {
                if self.logs.get(guard.log).map(|state| state.fence) != Some(guard.token) {
                    return Err(AppendRejection::Producer(ProducerRejection::GuardFailed));
                }
                if let Some(batch) = producer.filter(|_| guard.checks_first_sequence) {
                    self.producers.check_first_sequence(log, batch)?;
                }
            }
            if producer.is_some()
                && let Some(user) = header.and_then(|header| header.transactor())
                && self.logs.transactions().has_appended(user.producer, log)
            {
                self.producers.require_known(log, user.producer)?;
            }
            let mut append = || {
                is_new = true;
                let append = |logs: &mut Logs| logs.append(now, log, conditions, records, block);
                match header.filter(|_| !is_gap).and_then(|header| header.transactor()) {
                    Some(user) => self.logs.append_in_transaction(user, log, append),
                    None => append(&mut self.logs),
                }
            };
            match producer {
                Some(batch) => {
                    self.producers.apply_once((log, batch), records, self.time_ms, append)
                }
                None => append(),
            }
        });
        if is_gap && header.is_none() {
            self.logs.note_gap(log);
        }
        (outcome, is_new)
    }
}

/// If the block is a mail command, whether `token` permits it. Only root may act for a group.
#[cold]
fn permits_mail(token: &Token, block: &[u8]) -> Option<bool> {
    Some(match MailCommand::from_block(block)?.change {
        MailChange::Create(config, _) => token.permits(Action::Manage, &config.name),
        MailChange::Transact(change) => change.is_permitted(token),
        _ => false,
    })
}

/// Calls `apply`, unless the session rejects the append or already has its result. Returns the
/// outcome, and whether it is new.
#[inline(always)]
fn in_session(
    sessions: &mut Sessions,
    append: &Command<'_>,
    now_ms: u64,
    mut apply: impl FnMut() -> AppendResult,
) -> (CommandOutcome, bool) {
    let outcome = CommandOutcome::from;
    if append.conditions.session == SessionId::NONE {
        return (outcome(apply()), true);
    }
    match sessions.apply_once(&append.conditions, append.token, now_ms, apply) {
        DuplicateCheck::New(result) => (outcome(result), true),
        DuplicateCheck::Duplicate(result) => (outcome(result), false),
        DuplicateCheck::Rejected(refusal) => (outcome(Err(refusal)), true),
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::records::push_record;
    use loggos_base::{AppendConditions, Batch, BlockPool, FenceToken, Sequence, Span};

    use super::*;
    use crate::batch::{BATCH_HEADER_SIZE, COMMAND_HEADER_SIZE};
    use crate::{AppendRejection, BatchBuilder, PositionRange};

    /// A state machine, and the next batch for it.
    struct Fixture {
        machine: StateMachine,
        builder: BatchBuilder,
        time_ms: u64,
    }

    impl Fixture {
        fn new() -> Fixture {
            let builder = BatchBuilder::new(BlockPool::new(0));
            Fixture { machine: StateMachine::new(), builder, time_ms: 0 }
        }

        fn append(&mut self, log: u32, records: u32, conditions: AppendConditions) -> &mut Fixture {
            let mut block = Vec::new();
            (0..records).for_each(|_| push_record(&mut block, b"twelve bytes"));
            self.builder
                .push(&Command { conditions, ..Command::append(LogId(log), records, &block) });
            self
        }

        fn command(&mut self, kind: CommandKind, log: u32, block: &[u8]) -> &mut Fixture {
            let conditions = AppendConditions::default();
            self.builder.push(&Command { conditions, ..Command::new(kind, LogId(log), block) });
            self
        }

        /// Applies the commands pushed so far as one slot.
        fn apply(&mut self) -> (Vec<CommandOutcome>, SlotLayout) {
            let batch = if self.builder.is_empty() {
                Batch::noop()
            } else {
                self.builder.seal(self.time_ms)
            };
            let mut outcomes = Vec::new();
            let slot = self.machine.applied().next();
            let layout = self.machine.apply(slot, batch.value(), &mut outcomes).unwrap();
            (outcomes, layout)
        }

        fn session(&mut self) -> SessionId {
            let config = SessionConfig { timeout_ms: 10_000, window: 8, nonce: 0 };
            match self.command(CommandKind::OpenSession, 0, &config.encode()).apply().0[..] {
                [CommandOutcome::SessionOpened(session)] => session,
                ref other => panic!("{other:?}"),
            }
        }

        fn log(&mut self, config: &LogConfig) -> u32 {
            match self.command(CommandKind::CreateLog, 0, &config.encode()).apply().0[..] {
                [CommandOutcome::LogCreated { log, created: true }] => log.0,
                ref other => panic!("{other:?}"),
            }
        }
    }

    const NONE: AppendConditions = AppendConditions {
        session: SessionId::NONE,
        sequence: Sequence(0),
        unanswered: 0,
        if_tail: None,
        fence: None,
    };

    fn appended(first: u64, records: u32) -> CommandOutcome {
        CommandOutcome::Appended(PositionRange { first: Position(first), records })
    }

    fn span(log: u32, first: u64, records: u32) -> Span {
        Span { log: LogId(log), first: Position(first), records }
    }

    #[test]
    fn positions_are_contiguous() {
        let mut fixture = Fixture::new();
        fixture.append(0, 2, NONE).append(5, 1, NONE).append(0, 1, NONE);
        let (outcomes, layout) = fixture.apply();
        let refused = CommandOutcome::Rejected(AppendRejection::NoSuchLog(LogId(5)));
        assert_eq!(outcomes, [appended(0, 2), refused, appended(2, 1)]);
        assert_eq!(
            layout,
            SlotLayout { spans: vec![span(0, 0, 3)], refused: vec![0b10], timestamp_ms: 0 }
        );
        assert_eq!(fixture.apply(), (vec![], SlotLayout::default()), "a no-op");
        let layout = fixture.append(0, 3, NONE).apply().1;
        assert_eq!(layout, SlotLayout::simple(Position(3), 3));
        let machine = &fixture.machine;
        assert_eq!(
            (machine.applied(), machine.tail(), machine.records()),
            (Slot(3), Position(6), 6)
        );
    }

    #[test]
    fn logs_have_their_own_positions() {
        let mut fixture = Fixture::new();
        let (a, b) = (fixture.log(&LogConfig::named("a")), fixture.log(&LogConfig::named("b")));
        fixture.append(b, 1, NONE).append(0, 2, NONE).append(b, 2, NONE);
        let (outcomes, layout) = fixture.append(a, 0, NONE).apply();
        assert_eq!(outcomes, [appended(0, 1), appended(0, 2), appended(1, 2), appended(0, 0)]);
        assert_eq!(layout.spans, [span(0, 0, 2), span(b, 0, 3)]);
        fixture.append(b, 1, NONE).command(CommandKind::DeleteLog, b, &[]).append(b, 1, NONE);
        let (outcomes, layout) = fixture.append(0, 1, NONE).apply();
        let gone = CommandOutcome::Rejected(AppendRejection::NoSuchLog(LogId(b)));
        assert_eq!(
            outcomes,
            [appended(3, 1), CommandOutcome::LogDeleted(LogId(b)), gone, appended(2, 1)]
        );
        assert_eq!(
            layout,
            SlotLayout { spans: vec![span(0, 2, 1)], refused: vec![0b100], timestamp_ms: 0 }
        );
    }

    #[test]
    fn if_tail_rejects_whole_append() {
        let mut fixture = Fixture::new();
        let if_tail = |at| AppendConditions { if_tail: Some(Position(at)), ..NONE };
        fixture.append(0, 2, if_tail(0)).append(0, 2, if_tail(0)).append(0, 1, if_tail(2));
        let (outcomes, layout) = fixture.apply();
        let moved = CommandOutcome::Rejected(AppendRejection::TailMoved { tail: Position(2) });
        assert_eq!(outcomes, [appended(0, 2), moved, appended(2, 1)]);
        assert_eq!(
            layout,
            SlotLayout { spans: vec![span(0, 0, 3)], refused: vec![0b10], timestamp_ms: 0 }
        );
    }

    #[test]
    fn trims_never_go_back_or_beyond_the_tail() {
        let mut fixture = Fixture::new();
        let trim = |fixture: &mut Fixture, log, before: u64| {
            fixture.command(CommandKind::Trim, log, &before.to_le_bytes()).apply().0[0]
        };
        let trimmed = |first| CommandOutcome::Trimmed { first: Position(first) };
        fixture.append(0, 5, NONE).apply();
        fixture.append(0, 5, NONE).apply();
        assert_eq!(fixture.machine.first_needed_slot(), Slot(1));
        let outcomes = [6, 3, 100, 7].map(|before| trim(&mut fixture, 0, before));
        assert_eq!(outcomes, [6, 6, 10, 10].map(trimmed));
        assert_eq!(fixture.machine.first_needed_slot(), Slot(7), "no record is kept");
        let missing = CommandOutcome::Rejected(AppendRejection::NoSuchLog(LogId(9)));
        assert_eq!(trim(&mut fixture, 9, 1), missing);
        // Within one slot, records appended after the trim are kept.
        fixture.append(0, 2, NONE).command(CommandKind::Trim, 0, &12_u64.to_le_bytes());
        let (outcomes, layout) = fixture.append(0, 1, NONE).apply();
        assert_eq!(outcomes, [appended(10, 2), trimmed(12), appended(12, 1)]);
        assert_eq!(layout.spans, [span(0, 10, 3)]);
        assert_eq!(fixture.machine.first_needed_slot(), Slot(8));
        assert_eq!(fixture.machine.logs().first(LogId(0)), Some(Position(12)));
    }

    #[test]
    fn fence_rejects_lower_tokens() {
        let mut fixture = Fixture::new();
        let fence = |token| AppendConditions { fence: Some(FenceToken(token)), ..NONE };
        fixture.append(0, 1, fence(5)).append(0, 1, fence(4)).append(0, 1, NONE);
        fixture.append(0, 1, fence(5)).append(0, 0, fence(7)).append(0, 1, fence(5));
        let wrong_tail = AppendConditions { if_tail: Some(Position(9)), ..fence(8) };
        let (outcomes, _) = fixture.append(0, 1, wrong_tail).append(0, 1, fence(7)).apply();
        let fenced =
            |token| CommandOutcome::Rejected(AppendRejection::Fenced { token: FenceToken(token) });
        let moved = CommandOutcome::Rejected(AppendRejection::TailMoved { tail: Position(2) });
        let expected = [
            appended(0, 1),
            fenced(5),
            fenced(5),
            appended(1, 1),
            appended(2, 0),
            fenced(7),
            moved,
            appended(2, 1),
        ];
        assert_eq!(outcomes, expected);
    }

    #[test]
    fn duplicate_append_adds_nothing() {
        let mut fixture = Fixture::new();
        let session = fixture.session();
        let nth = |sequence| AppendConditions {
            session,
            sequence: Sequence(sequence),
            unanswered: 5,
            ..NONE
        };
        let lost = AppendConditions { if_tail: Some(Position(9)), ..nth(2) };
        fixture.append(0, 2, nth(1)).append(0, 1, lost).append(0, 2, nth(1));
        let (outcomes, layout) = fixture.append(0, 1, nth(3)).apply();
        let moved = CommandOutcome::Rejected(AppendRejection::TailMoved { tail: Position(2) });
        assert_eq!(outcomes, [appended(0, 2), moved, appended(0, 2), appended(2, 1)]);
        assert_eq!(
            layout,
            SlotLayout { spans: vec![span(0, 0, 3)], refused: vec![0b110], timestamp_ms: 0 }
        );
        // A later retry gets the original rejection, although the tail has moved since.
        let (outcomes, layout) = fixture.append(0, 1, lost).append(0, 1, nth(3)).apply();
        assert_eq!(outcomes, [moved, appended(2, 1)]);
        assert!(layout.spans.is_empty());
        let gap = CommandOutcome::Rejected(AppendRejection::OutOfOrder { expected: Sequence(4) });
        assert_eq!(fixture.append(0, 1, nth(5)).apply().0, [gap]);
    }

    #[test]
    fn sessions_age_by_log_time() {
        let mut fixture = Fixture::new();
        fixture.time_ms = 50_000;
        let session = fixture.session();
        let first = AppendConditions { session, sequence: Sequence(1), ..NONE };
        fixture.time_ms = 1; // Another leader, whose count starts anew.
        assert_eq!(fixture.append(0, 1, first).apply().0, [appended(0, 1)]);
        assert_eq!(fixture.machine.time_ms(), 50_000);
        fixture.time_ms = 60_001;
        let expired = CommandOutcome::Rejected(AppendRejection::SessionExpired);
        assert_eq!(fixture.append(0, 1, first).apply().0, [expired]);
    }

    #[test]
    fn rejects_large_records() {
        let mut fixture = Fixture::new();
        let log = fixture.log(&LogConfig { record_bytes_max: 11, ..LogConfig::named("small") });
        let too_large = CommandOutcome::Rejected(AppendRejection::RecordTooLarge { limit: 11 });
        assert_eq!(fixture.append(log, 1, NONE).apply().0, [too_large]);
        let log = fixture.log(&LogConfig { record_bytes_max: 12, ..LogConfig::named("wide") });
        assert_eq!(fixture.append(log, 1, NONE).apply().0, [appended(0, 1)]);
    }

    #[test]
    fn rejects_undeclared_logs() {
        let mut fixture = Fixture::new();
        let log = fixture.log(&LogConfig::named("a"));
        let value = fixture.append(log, 1, NONE).builder.seal(0);
        let mut lying = value.value().to_vec();
        lying[28..32].fill(0);
        let mut outcomes = Vec::new();
        let slot = fixture.machine.applied().next();
        assert_eq!(
            fixture.machine.apply(slot, &lying, &mut outcomes),
            Err(BatchError::Inconsistent),
            "or its layout would not fit where it is kept"
        );
        assert!(outcomes.is_empty());
        assert_eq!(fixture.machine.logs().get(LogId(log)).unwrap().tail, Position(0));
    }

    #[test]
    fn unknown_value_is_not_applied() {
        let mut fixture = Fixture::new();
        fixture.append(0, 2, NONE).apply();
        let before = fixture.machine.encode();
        let sealed = fixture.append(0, 1, NONE).append(0, 3, NONE).builder.seal(9);
        let mut value = sealed.value().to_vec();
        // Corrupt the second command's kind. The first command's payload is padded to 16 bytes.
        value[BATCH_HEADER_SIZE + COMMAND_HEADER_SIZE + 16] = 99;
        for value in [&value[..], b"garbage", &[0; 64]] {
            let mut outcomes = Vec::new();
            let slot = fixture.machine.applied().next();
            assert!(fixture.machine.apply(slot, value, &mut outcomes).is_err());
            assert!(outcomes.is_empty());
            assert_eq!(fixture.machine.encode(), before, "nothing has changed");
        }
        let slot = fixture.machine.applied().next();
        fixture.machine.apply(slot, Batch::noop().value(), &mut Vec::new()).unwrap();
    }

    #[test]
    #[should_panic(expected = "slots are applied in order")]
    fn panics_on_slot_gap() {
        let _ = StateMachine::new().apply(Slot(2), &[], &mut Vec::new());
    }
}
