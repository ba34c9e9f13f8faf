//! Several groups' state machines, with the test as their courier.

use loggos_base::{Action, BlockPool, Position, Token, TokenId};
use loggos_protocol::token_records::EditCommand;

use super::outboxes::MESSAGES_MAX;
use super::*;
use crate::tokens::{StoredToken, TOKENS_MAX};
use crate::{AppendRejection, BatchBuilder, Command, CommandKind, StateEncoding, StateMachine};

const HOME: GroupId = GroupId(0);
const OTHER_HOME: GroupId = GroupId(1);
const FIRST: GroupId = GroupId(3);
const SECOND: GroupId = GroupId(4);
/// A name whose home is group 0.
const NAME: &str = "orders";

#[derive(Clone)]
struct Cluster {
    era: u128,
    groups: Vec<StateMachine>,
}

fn token(number: usize) -> StoredToken {
    let (actions, logs) = (vec![Action::Manage], vec![NAME.to_owned()]);
    let mut hash = [0; 32];
    hash[..8].copy_from_slice(&(number as u64).to_le_bytes());
    StoredToken {
        hash,
        token: Token { name: format!("t{number}"), actions, logs, ..Token::default() },
    }
}

impl Cluster {
    fn new() -> Cluster {
        let mut cluster = Cluster { era: 1, groups: vec![StateMachine::new(); 5] };
        cluster.create_token(1);
        cluster.change(HOME, MailChange::Subscribe(FIRST));
        cluster.change(HOME, MailChange::Subscribe(SECOND));
        cluster.settle();
        cluster
    }

    fn group(&mut self, group: GroupId) -> &mut StateMachine {
        &mut self.groups[usize::from(group.0)]
    }

    /// Applies one slot during a checkpoint, which must have the state from before the slot.
    fn apply_all(&mut self, group: GroupId, commands: &[Command<'_>]) -> Vec<CommandOutcome> {
        let (machine, mut builder) = (self.group(group), BatchBuilder::new(BlockPool::new(0)));
        commands.iter().for_each(|command| builder.push(command));
        let (batch, mut outcomes) = (builder.seal(0), Vec::new());
        let (before, mut encoding) = (machine.encode(), StateEncoding::begin(machine));
        encoding.preserve(machine, batch.value());
        machine.apply(machine.applied().next(), batch.value(), &mut outcomes).unwrap();
        machine.hash_applied(batch.checksum(), &outcomes, 1);
        let mut slices = std::iter::repeat_with(|| encoding.advance(machine, 1));
        assert_eq!(slices.find(Option::is_some), Some(Some(before)));
        assert_eq!(StateMachine::decode(&machine.encode()).unwrap().mail(), machine.mail());
        outcomes
    }

    fn apply(&mut self, group: GroupId, kind: CommandKind, block: &[u8]) -> CommandOutcome {
        self.apply_all(group, &[Command::new(kind, LogId(0), block)])[0]
    }

    fn block(&self, group: GroupId, change: MailChange) -> Vec<u8> {
        let postmark = Postmark { era: ClusterId(self.era), group, control: GroupId(2) };
        MailCommand { postmark, change }.to_block()
    }

    fn change(&mut self, group: GroupId, change: MailChange) -> CommandOutcome {
        let block = self.block(group, change);
        self.apply(group, CommandKind::SetRetention, &block)
    }

    fn create(&mut self, holder: GroupId) -> CommandOutcome {
        self.change(HOME, MailChange::Create(LogConfig::named(NAME), vec![holder]))
    }

    fn create_many(&mut self, count: usize, groups: &[GroupId]) -> Vec<CommandOutcome> {
        let blocks = Vec::from_iter((0..count).map(|number| {
            let config = LogConfig::named(&format!("log-{number}"));
            self.block(HOME, MailChange::Create(config, groups.to_vec()))
        }));
        let commands =
            blocks.iter().map(|block| Command::new(CommandKind::SetRetention, LogId(0), block));
        self.apply_all(HOME, &Vec::from_iter(commands))
    }

    fn delete(&mut self, holder: GroupId) {
        self.apply_all(holder, &[Command::new(CommandKind::DeleteLog, LogId(1), &[])]);
    }

    fn create_token(&mut self, number: usize) -> CommandOutcome {
        self.apply(HOME, CommandKind::CreateToken, &token(number).encode())
    }

    fn tokens(&mut self, group: GroupId) -> Vec<String> {
        self.group(group).tokens().by_name_after("").map(|token| token.name.clone()).collect()
    }

    fn mail(&mut self, group: GroupId) -> &Mail {
        self.group(group).mail().unwrap()
    }

    fn delivery(&mut self, from: GroupId, to: GroupId, has_room: bool) -> MailChange {
        MailChange::Receive(self.mail(from).outboxes.parcel(from, to), has_room)
    }

    fn next_route(&self) -> Option<(GroupId, GroupId)> {
        let mut senders = self.groups.iter().filter_map(StateMachine::mail);
        senders.find_map(|mail| Some((mail.postmark.group, mail.outboxes.receivers().next()?)))
    }

    fn settle(&mut self) {
        while let Some((from, to)) = self.next_route() {
            let delivery = self.delivery(from, to, true);
            self.change(to, delivery);
            let count = self.mail(to).outboxes.received(from);
            assert!(count > self.mail(from).outboxes.acknowledged(to), "the outbox is stuck");
            self.change(from, MailChange::Acknowledge(to, count));
        }
    }

    /// Sets one group back to an earlier state, and starts a new era.
    fn recover(&mut self, group: GroupId, mut earlier: Cluster) {
        std::mem::swap(self.group(group), earlier.group(group));
        self.era += 1;
        for group in [HOME, OTHER_HOME, FIRST, SECOND] {
            self.change(group, MailChange::BeginEra(ClusterId(self.era - 1)));
        }
        self.settle();
    }

    fn find(&mut self, name: &str) -> Option<(GroupId, Option<u32>)> {
        let pointer = self.mail(GroupId::of_log_name(name, 2)).pointers.get(name)?;
        Some((pointer.holder, pointer.log.map(|log| log.0)))
    }
}

#[test]
fn name_has_one_log_until_its_deletion_reaches_the_home() {
    let (mut cluster, taken) = (Cluster::new(), CommandOutcome::Mail(MailOutcome::HasPointer));
    assert_eq!(cluster.create(FIRST), CommandOutcome::Mail(MailOutcome::Reserved(FIRST)));
    assert_eq!((cluster.create(SECOND), cluster.find(NAME)), (taken, Some((FIRST, None))));
    cluster.settle();
    assert_eq!(cluster.find(NAME), Some((FIRST, Some(1))));
    cluster.delete(FIRST);
    let plain = LogConfig::named(NAME).encode();
    assert_eq!(cluster.apply(HOME, CommandKind::CreateLog, &plain), taken);
    cluster.settle();
    cluster.apply(HOME, CommandKind::CreateLog, &plain);
    assert_eq!(cluster.create(FIRST), CommandOutcome::LogCreated { log: LogId(1), created: false });
}

#[test]
fn late_parcel_does_not_revive_a_deleted_log() {
    let mut cluster = Cluster::new();
    cluster.create(FIRST);
    let late = cluster.delivery(HOME, FIRST, true);
    cluster.settle();
    cluster.delete(FIRST);
    cluster.change(FIRST, late);
    cluster.settle();
    assert_eq!((cluster.find(NAME), cluster.group(FIRST).logs().count()), (None, 1));
}

#[test]
fn creations_in_one_batch_are_spread_evenly() {
    let mut cluster = Cluster::new();
    cluster.create_many(8, &[HOME, FIRST, SECOND]);
    assert_eq!([FIRST, SECOND].map(|group| cluster.mail(HOME).pointers.count_in(group)), [3, 3]);
}

#[test]
fn home_takes_a_log_for_which_the_holder_has_no_room() {
    for (logs_max, has_room) in [(1, true), (9, false)] {
        let mut cluster = Cluster::new();
        cluster.group(FIRST).set_logs_max(logs_max);
        cluster.create(FIRST);
        cluster.apply(HOME, CommandKind::RevokeToken, b"t1");
        let delivery = cluster.delivery(HOME, FIRST, has_room);
        cluster.change(FIRST, delivery);
        assert!(cluster.tokens(FIRST).is_empty(), "the creation does not block the revocation");
        cluster.settle();
        assert_eq!(cluster.find(NAME), None);
        assert_eq!(cluster.group(HOME).logs().name(LogId(1)), Some(NAME));
    }
}

#[test]
fn pointers_are_limited_like_logs() {
    let mut cluster = Cluster::new();
    cluster.group(HOME).set_logs_max(2);
    let reserved = CommandOutcome::Mail(MailOutcome::Reserved(FIRST));
    assert_eq!(cluster.create_many(3, &[FIRST]), [reserved, reserved, CommandOutcome::LogRefused]);
}

#[test]
fn full_outbox_refuses_creations_but_not_revocations() {
    let (mut cluster, full) = (Cluster::new(), CommandOutcome::Mail(MailOutcome::Full(FIRST)));
    cluster.create_many(MESSAGES_MAX, &[FIRST]);
    assert_eq!([cluster.create(FIRST), cluster.create_token(2)], [full, full]);
    cluster.apply(HOME, CommandKind::RevokeToken, b"t1");
    let waiting = cluster.mail(HOME).outboxes.last_matches(Message::is_about_tokens);
    assert_eq!(waiting, [(OTHER_HOME, 0), (FIRST, 2 + MESSAGES_MAX as u64), (SECOND, 2)]);
}

#[test]
fn edits_reach_the_subscribers_and_a_full_outbox_refuses_only_grants() {
    let mut cluster = Cluster::new();
    let edit = |cluster: &mut Cluster, is_grant, entry: &str| {
        let edit = TokenEdit { name: "t1".into(), is_grant, entries: vec![entry.into()] };
        let block = EditCommand { seen: cluster.group(HOME).tokens().last().0, edit }.to_block();
        cluster.apply(HOME, CommandKind::RevokeToken, &block)
    };
    edit(&mut cluster, true, "read:a");
    edit(&mut cluster, true, "read:b");
    cluster.create_many(MESSAGES_MAX, &[FIRST]);
    assert_eq!(edit(&mut cluster, true, "read:c"), CommandOutcome::Mail(MailOutcome::Full(FIRST)));
    assert_eq!(edit(&mut cluster, false, "read:a"), CommandOutcome::Token(TokenOutcome::Done));
    let parcel = cluster.delivery(HOME, SECOND, true);
    cluster.change(SECOND, parcel);
    for group in [HOME, SECOND] {
        let token = &cluster.group(group).tokens().record("t1").unwrap().stored.token;
        assert_eq!(Vec::from_iter(token.rules().map(|rule| rule.pattern)), ["b"], "{group}");
    }
}

#[test]
fn token_may_only_create_its_own_logs() {
    let mut cluster = Cluster::new();
    let create = |name: &str| MailChange::Create(LogConfig::named(name), vec![FIRST]);
    let changes = [create(NAME), create("other"), MailChange::Acknowledge(FIRST, 9)];
    let are_denied = changes.map(|change| {
        let block = cluster.block(HOME, change);
        let command = Command::new(CommandKind::SetRetention, LogId(0), &block);
        let outcomes = cluster.apply_all(HOME, &[Command { token: TokenId(1), ..command }]);
        outcomes == [CommandOutcome::Rejected(AppendRejection::Denied)]
    });
    assert_eq!(are_denied, [false, true, true]);
}

#[test]
fn eviction_of_an_expired_token_is_forwarded() {
    let (mut mail, mut tokens) = (Mail::default(), Tokens::default());
    mail.subscribe(FIRST, &tokens);
    for number in 0..TOKENS_MAX {
        let mut stored = token(number);
        stored.token.expires_ms = (number == 7).then_some(5);
        tokens.create(stored.into(), 0);
    }
    mail.create_token(&mut tokens, token(TOKENS_MAX).into(), 5);
    assert_eq!(mail.outboxes.parcel(HOME, FIRST).messages[1], Message::RevokeToken("t7".into()));
}

#[test]
fn recovered_holder_gets_the_tokens_and_loses_its_stale_pointer() {
    let mut cluster = Cluster::new();
    let earlier = cluster.clone();
    cluster.create(FIRST);
    cluster.create_token(2);
    cluster.apply(HOME, CommandKind::RevokeToken, b"t1");
    cluster.settle();
    assert_eq!(cluster.tokens(FIRST), ["t2"]);
    cluster.recover(FIRST, earlier);
    assert_eq!(cluster.tokens(FIRST), ["t2"]);
    assert!(cluster.mail(FIRST).has_tokens());
    cluster.era -= 1;
    cluster.create(FIRST);
    assert_eq!(cluster.find(NAME), None, "a command of the old era is ignored too");
}

#[test]
fn recovered_home_regains_its_pointers_and_subscribers() {
    let mut cluster = Cluster::new();
    cluster.create(FIRST);
    cluster.settle();
    cluster.recover(HOME, Cluster { era: 1, groups: vec![StateMachine::new()] });
    assert_eq!(cluster.find(NAME), Some((FIRST, Some(1))));
    assert!(cluster.group(HOME).added_groups().eq([FIRST, SECOND]));
}

#[test]
fn groups_announce_their_logs_in_each_era_even_without_earlier_mail() {
    let mut cluster = Cluster::new();
    cluster.recover(HOME, Cluster { era: 1, groups: vec![StateMachine::new()] });
    for group in [HOME, OTHER_HOME, FIRST, SECOND] {
        assert!(cluster.mail(HOME).has_announced(group));
    }
    cluster.era += 1;
    cluster.change(HOME, MailChange::BeginEra(ClusterId(2)));
    assert!(!cluster.mail(HOME).has_announced(FIRST));
}

#[test]
fn revived_command_of_an_unknown_or_past_era_is_ignored() {
    let mut cluster = Cluster::new();
    cluster.recover(HOME, cluster.clone());
    let before = cluster.mail(HOME).clone();
    let begin_after = |replaced| MailChange::BeginEra(ClusterId(replaced));
    for (era, change) in
        [(7, MailChange::Subscribe(FIRST)), (7, begin_after(1)), (1, begin_after(2))]
    {
        cluster.era = era;
        assert_eq!(cluster.change(HOME, change), CommandOutcome::Mail(MailOutcome::OtherEra));
        assert_eq!(cluster.mail(HOME), &before);
    }
}

#[test]
fn second_log_of_a_name_is_renamed_with_its_records() {
    let mut cluster = Cluster::new();
    cluster.create(FIRST);
    cluster.settle();
    cluster.apply_all(FIRST, &[Command::append(LogId(1), 1, &[0; 4])]);
    let earlier = cluster.clone();
    cluster.delete(FIRST);
    cluster.settle();
    cluster.create(SECOND);
    cluster.settle();
    cluster.recover(FIRST, earlier);
    assert_eq!(cluster.find(NAME), Some((SECOND, Some(1))));
    let renamed = format!("{NAME}.recovered-{}", LogId::of_group(FIRST, LogId(1)));
    assert_eq!(cluster.find(&renamed), Some((FIRST, Some(1))));
    assert_eq!(cluster.group(FIRST).logs().find(&renamed).unwrap().1.tail, Position(1));
}

#[test]
fn state_hash_reflects_the_effect_of_a_parcel() {
    let hashes = [1, 8, 9].map(|logs_max| {
        let mut cluster = Cluster::new();
        cluster.group(FIRST).set_logs_max(logs_max);
        cluster.create(FIRST);
        cluster.settle();
        cluster.group(FIRST).state_hashes().back().copied()
    });
    assert!(hashes[0] != hashes[1] && hashes[1] == hashes[2], "{hashes:?}");
}
