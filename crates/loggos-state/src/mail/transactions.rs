//! Connects a group's two roles in [`crate::transactions`] to each other, and to the outboxes.

use loggos_base::GroupId;
use loggos_protocol::cut::Written;
use loggos_protocol::mail::Message;
use loggos_protocol::transaction::{Standing, TransactionChange, TransactionMessage};

use super::{Mail, Tables};
use crate::outcome::{CommandOutcome, MailOutcome};
use crate::transactions::{Context, Coordinator, Rejection};

impl Tables<'_> {
    fn context(&self, group: GroupId) -> Context {
        let (token, time_ms, timestamp_ms) = (self.token, self.time_ms, self.now_ms);
        Context { group, token, time_ms, timestamp_ms, messages: Vec::new() }
    }
}

impl Mail {
    /// The coordinator, which is created when the group first takes either role.
    fn coordinator_mut(&mut self, at: &Tables<'_>) -> &mut Coordinator {
        let coordinator = self.coordinator.get_or_insert_default();
        coordinator.set_limits(at.transaction_limits);
        coordinator
    }

    pub(super) fn transact(
        &mut self,
        change: TransactionChange,
        at: &mut Tables<'_>,
    ) -> CommandOutcome {
        // Only joins are limited. Each of them accounts for at most one `End` in an outbox.
        if let TransactionChange::Join(_, _, groups) = &change
            && let Some(full) = groups.iter().find(|group| self.outboxes.is_full(*group))
        {
            return CommandOutcome::Mail(MailOutcome::Full(full));
        }
        let mut context = at.context(self.postmark.group);
        let coordinator = self.coordinator_mut(at);
        let began_ms = match &change {
            TransactionChange::End(id, ..) => coordinator.began_ms(id),
            _ => None,
        };
        let result = coordinator.apply(change, &mut context);
        // The commit is acknowledged now, but other groups may learn of it much later.
        let home = context.group;
        if let Some((_, TransactionMessage::End(_, number, true))) =
            context.messages.iter().find(|(to, _)| *to != home)
            && let Some(began_ms) = began_ms
        {
            let (home, number, ended_ms) = (home.0, *number, at.now_ms);
            let decision = Written { home, number, began_ms, ended_ms, log: 0, first: 0, end: 0 };
            at.logs.participant.note_decision(at.slot, decision);
        }
        self.route(context.messages, at);
        match result {
            Ok(Standing { transactor, number }) => {
                let (producer, epoch) = (transactor.producer, transactor.epoch);
                CommandOutcome::Transacted { producer, epoch, number }
            }
            Err(Rejection::Refused(refusal)) => CommandOutcome::TransactionRefused(refusal),
            Err(Rejection::Paused) => CommandOutcome::Mail(MailOutcome::Paused),
        }
    }

    fn route(
        &mut self,
        messages: impl IntoIterator<Item = (GroupId, TransactionMessage)>,
        at: &mut Tables<'_>,
    ) {
        for (to, message) in messages {
            if to == self.postmark.group {
                self.receive_about_transaction(to, message, at);
            } else {
                self.outboxes.send(to, Message::Transaction(message));
            }
        }
    }

    pub(super) fn receive_about_transaction(
        &mut self,
        from: GroupId,
        message: TransactionMessage,
        at: &mut Tables<'_>,
    ) {
        let coordinator = self.coordinator_mut(at);
        match message {
            TransactionMessage::Begin(transaction) => at.logs.participant.begin(from, transaction),
            TransactionMessage::End(producer, number, commits) => {
                if commits {
                    at.logs.participant.note_commit(from, (producer, number), (at.slot, at.now_ms));
                }
                at.logs.end_transaction(from, (producer, number), commits);
            }
            TransactionMessage::Ask(transaction) => {
                let outcome = coordinator.outcome_of(&transaction);
                self.route(outcome.map(|end| (from, end)), at);
            }
        }
    }

    /// The outcomes that are still in the outboxes. Repeating them in a new era is harmless.
    pub fn undelivered_outcomes(&self) -> Vec<(GroupId, TransactionMessage)> {
        let outcomes = self.outboxes.queued().filter_map(|(to, message)| match message {
            Message::Transaction(end @ TransactionMessage::End(..)) => Some((to, end.clone())),
            _ => None,
        });
        outcomes.collect()
    }

    /// Makes every transaction from before `recover` end, in both roles.
    pub(super) fn end_old_transactions(
        &mut self,
        undelivered: Vec<(GroupId, TransactionMessage)>,
        at: &mut Tables<'_>,
    ) {
        let Some(coordinator) = &mut self.coordinator else { return };
        let mut context = Context { messages: undelivered, ..at.context(self.postmark.group) };
        coordinator.begin_era(self.postmark.era, &mut context);
        self.route(context.messages, at);
        let open = at.logs.transactions().open();
        let questions = open.map(|of| (of.home, TransactionMessage::Ask(of.transaction.clone())));
        self.route(Vec::from_iter(questions), at);
    }
}
