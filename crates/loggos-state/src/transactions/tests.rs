//! Two groups' state machines, with the test as their courier.

use loggos_base::{BlockPool, ClusterId, GroupId, LogId, Position, TokenId};
use loggos_protocol::mail::{MailChange, MailCommand, Postmark};
use loggos_protocol::transaction::{
    Claim, Ending, Enlistment, GroupSet, ProducerHeader, Standing, TransactionChange,
    TransactionMessage, TransactionRejection, Transactor,
};
use loggos_protocol::{ProducerRejection, push_record};

use super::{Context, Coordinator, Participant, Rejection, TransactionLimits};
use crate::{
    AppendRejection, BatchBuilder, Command, CommandKind, CommandOutcome, MailOutcome,
    ProducerLimits, SessionLimits, StateEncoding, StateMachine,
};

const HOME: GroupId = GroupId(0);
const OTHER: GroupId = GroupId(1);
const LOG: LogId = LogId(0);
const TIMEOUT_MS: u64 = 1000;
const LATE: Result<(), ProducerRejection> = Err(ProducerRejection::NotInTransaction);

#[derive(Clone)]
struct Cluster {
    era: u128,
    time_ms: u64,
    nonce: u64,
    groups: [StateMachine; 2],
}

impl Cluster {
    fn new() -> Cluster {
        Cluster { era: 1, time_ms: 1, nonce: 0, groups: Default::default() }
    }

    fn group(&self, group: GroupId) -> &StateMachine {
        &self.groups[usize::from(group.0)]
    }

    /// Applies one command during a checkpoint, which must have the state from before it.
    fn apply(&mut self, group: GroupId, command: &Command<'_>) -> CommandOutcome {
        let machine = &mut self.groups[usize::from(group.0)];
        let (mut builder, mut outcomes) = (BatchBuilder::new(BlockPool::new(0)), Vec::new());
        builder.push(command);
        let batch = builder.seal_at(self.time_ms, self.time_ms);
        let (before, mut encoding) = (machine.encode(), StateEncoding::begin(machine));
        encoding.preserve(machine, batch.value());
        machine.apply(machine.applied().next(), batch.value(), &mut outcomes).unwrap();
        machine.hash_applied(batch.checksum(), &outcomes, 1);
        let mut slices = std::iter::repeat_with(|| encoding.advance(machine, 1));
        assert_eq!(slices.find(Option::is_some), Some(Some(before)));
        let decoded = StateMachine::decode(&machine.encode()).unwrap();
        assert_eq!(decoded.mail(), machine.mail());
        assert_eq!(decoded.logs().transactions(), machine.logs().transactions());
        assert_eq!(
            decoded.logs().transactions().usage().0,
            machine.logs().transactions().usage().0
        );
        assert_eq!(decoded.logs().stable(LOG), machine.logs().stable(LOG));
        outcomes[0]
    }

    fn mail(&mut self, group: GroupId, change: MailChange) -> CommandOutcome {
        let postmark = Postmark { era: ClusterId(self.era), group, control: GroupId(2) };
        let block = MailCommand { postmark, change }.to_block();
        self.apply(group, &Command::new(CommandKind::SetRetention, LOG, &block))
    }

    fn change(&mut self, change: TransactionChange) -> Result<Standing, TransactionRejection> {
        match self.mail(HOME, MailChange::Transact(change)) {
            CommandOutcome::Transacted { producer, epoch, number } => {
                Ok(Standing { transactor: Transactor { producer, epoch }, number })
            }
            CommandOutcome::TransactionRefused(refusal) => Err(refusal),
            other => panic!("{other:?}"),
        }
    }

    fn deliver(&mut self) {
        for (from, to) in [(HOME, OTHER), (OTHER, HOME), (HOME, OTHER)] {
            let Some(mail) = self.group(from).mail() else { continue };
            let (parcel, count) = (mail.outboxes().parcel(from, to), mail.outboxes().sent(to));
            self.mail(to, MailChange::Receive(parcel, true));
            self.mail(from, MailChange::Acknowledge(to, count));
        }
    }

    fn claim(
        &mut self,
        id: &str,
        expected: Option<Transactor>,
    ) -> Result<Transactor, TransactionRejection> {
        self.nonce += 1;
        let claim = Claim { nonce: self.nonce, timeout_ms: TIMEOUT_MS, expected };
        Ok(self.change(TransactionChange::Claim(id.to_owned(), claim))?.transactor)
    }

    /// Begins a transaction in both groups, and returns its number.
    fn begin(&mut self, id: &str, user: Transactor) -> Result<u64, TransactionRejection> {
        let joined = self.change(TransactionChange::Join(id.to_owned(), user, GroupSet(0b11)));
        self.deliver();
        Ok(joined?.number)
    }

    /// Claims an id, and appends one record to each group in a new transaction.
    fn write(&mut self, id: &str) -> (Transactor, u64) {
        let user = self.claim(id, None).unwrap();
        let number = self.begin(id, user).unwrap();
        assert_eq!([HOME, OTHER].map(|group| self.append(group, user)), [Ok(()); 2]);
        (user, number)
    }

    fn append(&mut self, group: GroupId, user: Transactor) -> Result<(), ProducerRejection> {
        self.append_with(group, ProducerHeader::unsequenced(user))
    }

    fn append_with(
        &mut self,
        group: GroupId,
        header: ProducerHeader,
    ) -> Result<(), ProducerRejection> {
        let mut block = header.encode().to_vec();
        push_record(&mut block, b"record");
        match self.apply(group, &Command::append(LOG, 1, &block)) {
            CommandOutcome::Appended(_) => Ok(()),
            CommandOutcome::Rejected(AppendRejection::Producer(rejection)) => Err(rejection),
            other => panic!("{other:?}"),
        }
    }

    fn end(
        &mut self,
        id: &str,
        user: Transactor,
        commits: bool,
        number: Option<u64>,
    ) -> Result<Transactor, TransactionRejection> {
        let end = TransactionChange::End(id.to_owned(), user, Ending { commits, number });
        Ok(self.change(end)?.transactor)
    }

    /// A group's stable position, and its aborted positions.
    fn seen(&self, group: GroupId) -> (u64, Vec<u64>) {
        let logs = self.group(group).logs();
        let is_aborted = |at: &u64| {
            logs.transactions().aborted(LOG).is_some_and(|of| of.contains(Position(*at)))
        };
        (logs.stable(LOG).unwrap().0, (0..logs.tail(LOG).unwrap().0).filter(is_aborted).collect())
    }
}

#[test]
fn interleaved_transactions_get_their_own_outcomes() {
    let mut cluster = Cluster::new();
    let ((first, _), (second, _)) = (cluster.write("a"), cluster.write("b"));
    cluster.append(OTHER, first).unwrap();
    cluster.end("b", second, true, None).unwrap();
    cluster.deliver();
    assert_eq!(
        cluster.seen(OTHER),
        (0, vec![]),
        "the older transaction holds up the committed one"
    );
    cluster.end("a", first, false, None).unwrap();
    assert_eq!((cluster.seen(HOME), cluster.seen(OTHER)), ((2, vec![0]), (0, vec![])));
    cluster.deliver();
    assert_eq!(cluster.seen(OTHER), (3, vec![0, 2]));
    assert_eq!([HOME, OTHER].map(|group| cluster.append(group, second)), [LATE; 2]);

    cluster.apply(OTHER, &Command::new(CommandKind::Trim, LOG, &2_u64.to_le_bytes()));
    assert_eq!(cluster.seen(OTHER), (3, vec![2]));
}

#[test]
fn a_repeated_ending_gets_its_answer_and_spares_the_next_transaction() {
    let mut cluster = Cluster::new();
    let (user, number) = cluster.write("a");
    for _ in 0..2 {
        assert_eq!(cluster.end("a", user, true, Some(number)), Ok(user));
    }
    assert_eq!(cluster.end("a", user, false, Some(number)), Err(TransactionRejection::NotOpen));
    cluster.begin("a", user).unwrap();
    assert_eq!(cluster.end("a", user, true, Some(number)), Err(TransactionRejection::Stale));

    let next = cluster.end("a", user, true, None).unwrap();
    assert_eq!(next, Transactor { epoch: 1, ..user });
    assert_eq!(cluster.end("a", user, true, None), Ok(next));
    assert_eq!(cluster.end("a", user, false, None), Err(TransactionRejection::Fenced));
    cluster.begin("a", next).unwrap();
    assert_eq!(cluster.end("a", user, true, None), Err(TransactionRejection::Fenced));
    assert_eq!(cluster.append(HOME, next), Ok(()));
}

#[test]
fn a_claim_aborts_and_fences_but_its_repetition_does_not() {
    let mut cluster = Cluster::new();
    let (old, number) = cluster.write("a");
    let new = cluster.claim("a", None).unwrap();
    cluster.deliver();
    assert_eq!(cluster.seen(OTHER), (1, vec![0]));
    assert_eq!(cluster.end("a", old, true, Some(number)), Err(TransactionRejection::Fenced));
    assert_eq!(cluster.claim("a", Some(old)), Err(TransactionRejection::Fenced));

    let raised = cluster.claim("a", Some(new)).unwrap();
    assert_eq!(cluster.claim("a", Some(new)), Ok(raised));
    cluster.nonce -= 2;
    assert_eq!(cluster.claim("a", None), Ok(raised), "the nonce is that of the last claim");
}

#[test]
fn a_timeout_aborts_only_an_undecided_transaction() {
    let mut cluster = Cluster::new();
    let ((slow, number), (quick, _)) = (cluster.write("slow"), cluster.write("quick"));
    let (idle, _) = cluster.write("idle");
    cluster.end("quick", quick, true, None).unwrap();
    cluster.time_ms += TIMEOUT_MS;
    assert_eq!(cluster.end("slow", slow, true, Some(number)), Err(TransactionRejection::Fenced));
    assert_eq!(cluster.begin("slow", slow), Err(TransactionRejection::Fenced));
    assert_eq!(cluster.group(HOME).coordinator().unwrap().next_expiry_ms(), Some(cluster.time_ms));
    cluster.change(TransactionChange::Expire).unwrap();
    cluster.deliver();
    assert_eq!(cluster.seen(OTHER), (3, vec![0, 2]));
    assert_eq!(cluster.claim("idle", Some(idle)), Ok(Transactor { epoch: 1, ..idle }));
}

#[test]
fn an_ending_is_repeatable_when_the_epochs_run_out() {
    let mut home = Coordinator::default();
    let at = &mut Context {
        group: HOME,
        token: TokenId::NONE,
        time_ms: 0,
        timestamp_ms: 0,
        messages: Vec::new(),
    };
    let mut change = |change| home.apply(change, at).ok().unwrap().transactor;
    let claim = Claim { nonce: u64::MAX, timeout_ms: TIMEOUT_MS, expected: None };
    let first = change(TransactionChange::Claim("a".into(), claim));
    let abort =
        |user| TransactionChange::End("a".into(), user, Ending { commits: false, number: None });
    let last = (1..i16::MAX).fold(first, |user, _| change(abort(user)));
    assert_eq!(last, Transactor { epoch: i16::MAX as u16 - 1, ..first });
    let next = change(abort(last));
    assert!(next.epoch == 0 && next.producer != first.producer);
    assert!(i64::try_from(first.producer.max(next.producer)).is_ok());
    assert_eq!(change(abort(last)), next);
}

#[test]
fn no_transaction_stays_open_after_a_recovery() {
    let mut cluster = Cluster::new();
    let (undelivered, _) = cluster.write("undelivered");
    let (open, number) = cluster.write("open");
    let lost = cluster.claim("lost", None).unwrap();
    let before_lost = cluster.group(HOME).clone();
    cluster.begin("lost", lost).unwrap();
    cluster.append(OTHER, lost).unwrap();
    cluster.groups[0] = before_lost;
    let next = cluster.end("undelivered", undelivered, true, None).unwrap();
    cluster.change(TransactionChange::Join("undelivered".into(), next, GroupSet(1))).unwrap();

    cluster.era += 1;
    for group in [HOME, OTHER] {
        cluster.mail(group, MailChange::BeginEra(ClusterId(1)));
    }
    cluster.deliver();
    assert_eq!((cluster.seen(HOME), cluster.seen(OTHER)), ((2, vec![1]), (3, vec![1, 2])));
    let unknown = TransactionRejection::UnknownProducer;
    assert_eq!(cluster.end("open", open, true, Some(number)), Err(unknown));
    assert_eq!(cluster.begin("lost", lost), Err(unknown), "it would commit half of its work");
}

#[test]
fn a_home_that_has_lost_everything_does_not_mistake_a_new_transaction_for_an_old_one() {
    let mut cluster = Cluster::new();
    let (_, old_number) = cluster.write("a");
    cluster.groups[0] = StateMachine::default();
    (cluster.era, cluster.time_ms) = (2, 2);
    let user = cluster.claim("a", None).unwrap();
    let joined = cluster.change(TransactionChange::Join("a".into(), user, GroupSet(1)));
    assert_eq!(joined.unwrap().number, old_number);

    cluster.mail(OTHER, MailChange::BeginEra(ClusterId(1)));
    cluster.deliver();
    assert_eq!(cluster.seen(OTHER), (1, vec![0]));
}

#[test]
fn two_recoveries_from_the_same_state_issue_different_producers() {
    let mut before = Cluster::new();
    before.claim("a", None).unwrap();
    let [first, second] = [2, 3].map(|era| {
        let mut cluster = Cluster { era, ..before.clone() };
        cluster.mail(HOME, MailChange::BeginEra(ClusterId(1)));
        cluster.claim("a", None).unwrap().producer
    });
    assert_ne!(first, second);
}

#[test]
fn a_pause_postpones_commits_and_notices_when_it_has_lapsed() {
    let mut cluster = Cluster::new();
    let (user, _) = cluster.write("a");
    let commit = TransactionChange::End("a".into(), user, Ending { commits: true, number: None });
    cluster.change(TransactionChange::Pause(7)).unwrap();
    let postponed = cluster.mail(HOME, MailChange::Transact(commit.clone()));
    assert_eq!(postponed, CommandOutcome::Mail(MailOutcome::Paused));
    assert!(cluster.change(TransactionChange::Resume(7)).is_ok());
    assert!(cluster.change(commit).is_ok());
    assert_eq!(
        cluster.change(TransactionChange::Resume(7)),
        Err(TransactionRejection::PauseLapsed)
    );
}

#[test]
fn a_retry_is_not_appended_again_after_its_producer_was_evicted() {
    let mut cluster = Cluster::new();
    let producers = ProducerLimits { count_max: 1, protected_ms: 1, ..ProducerLimits::default() };
    cluster.groups[0].set_session_limits(SessionLimits { producers, ..SessionLimits::default() });
    let [first, _second] = ["a", "b"].map(|id| {
        let user = cluster.claim(id, None).unwrap();
        cluster.begin(id, user).unwrap();
        let mut header = ProducerHeader::unsequenced(user);
        header.batch.first_sequence = 0;
        assert_eq!(cluster.append_with(HOME, header), Ok(()));
        cluster.time_ms += 2;
        header
    });
    assert_eq!(cluster.append_with(HOME, first), Err(ProducerRejection::SequenceGap));
}

#[test]
fn a_duplicate_pause_neither_extends_nor_hides_a_lapse() {
    let mut cluster = Cluster::new();
    let (user, _) = cluster.write("a");
    let first = cluster.change(TransactionChange::Pause(7));
    cluster.time_ms += 500;
    assert_eq!(cluster.change(TransactionChange::Pause(7)), first);
    assert_eq!(cluster.change(TransactionChange::Resume(7)), first);
    assert_eq!(cluster.change(TransactionChange::Pause(7)), first);
    cluster.end("a", user, true, None).expect("the late copy has paused nothing");

    // After a commit, a copy begins a new pause, which the backup must not take for its own.
    cluster.time_ms += 500;
    let second = cluster.change(TransactionChange::Pause(7));
    assert!(second.is_ok() && second != first);
    assert_eq!(cluster.change(TransactionChange::Resume(7)), second);
}

/// A home without checkpoints or a courier, for tests with many commands.
struct Home {
    coordinator: Coordinator,
    at: Context,
}

impl Home {
    fn new(limits: TransactionLimits) -> Home {
        let mut coordinator = Coordinator::default();
        coordinator.set_limits(limits);
        let (token, messages) = (TokenId(1), Vec::new());
        let at = Context { group: HOME, token, time_ms: 0, timestamp_ms: 0, messages };
        Home { coordinator, at }
    }

    fn change(&mut self, change: TransactionChange) -> Result<Transactor, TransactionRejection> {
        self.at.messages.clear();
        match self.coordinator.apply(change, &mut self.at) {
            Ok(standing) => Ok(standing.transactor),
            Err(Rejection::Refused(refusal)) => Err(refusal),
            Err(Rejection::Paused) => panic!("no backup runs"),
        }
    }

    /// Claims the id with this number, and begins a transaction in one group.
    fn begin(&mut self, nonce: u64, group: GroupId) -> Result<Transactor, TransactionRejection> {
        let claim = Claim { nonce, timeout_ms: TIMEOUT_MS, expected: None };
        let user = self.change(TransactionChange::Claim(nonce.to_string(), claim))?;
        self.change(TransactionChange::Join(nonce.to_string(), user, GroupSet(1 << group.0)))
    }

    fn end(&mut self, nonce: u64, user: Transactor, commits: bool) {
        let ending = Ending { commits, number: None };
        self.change(TransactionChange::End(nonce.to_string(), user, ending)).unwrap();
    }

    /// Gives a participant the messages of the last change.
    fn tell(&mut self, participant: &mut Participant) {
        participant.begin_slot();
        for (_, message) in self.at.messages.drain(..) {
            match message {
                TransactionMessage::Begin(transaction) => participant.begin(HOME, transaction),
                TransactionMessage::End(producer, number, commits) => {
                    participant.end(HOME, (producer, number), commits);
                }
                TransactionMessage::Ask(_) => panic!("only participants ask"),
            }
        }
    }
}

#[test]
fn one_token_cannot_fill_a_participant_with_open_transactions() {
    let mut home = Home::new(TransactionLimits { ids_max: 1024, ..TransactionLimits::DEFAULT });
    let users = Vec::from_iter((0..100).map_while(|nonce| home.begin(nonce, OTHER).ok()));
    assert_eq!(users.len(), 64);
    assert_eq!(home.begin(100, OTHER), Err(TransactionRejection::TooManyOpen));
    let repeated = TransactionChange::Join("0".into(), users[0], GroupSet(0b11));
    assert!(home.change(repeated).is_ok());
    assert!(home.begin(101, HOME).is_ok() && home.begin(102, GroupId(3)).is_ok());
    home.end(0, users[0], true);
    assert!(home.begin(103, OTHER).is_ok());

    home.at.token = TokenId(2);
    assert_eq!((200..300).map_while(|nonce| home.begin(nonce, OTHER).ok()).count(), 32);
}

#[test]
fn many_transactions_end_in_few_commands() {
    let mut home = Home::new(TransactionLimits::DEFAULT);
    for nonce in 0..3000 {
        home.begin(nonce, HOME).unwrap();
    }
    let needed = |home: &Home, now_ms| home.coordinator.expiries_needed(now_ms, 32);
    assert_eq!([needed(&home, TIMEOUT_MS - 1), needed(&home, TIMEOUT_MS)], [0, 3]);
    home.change(TransactionChange::Expire).unwrap();
    assert_eq!(home.at.messages.len(), 0);
    home.change(TransactionChange::AbortMany).unwrap();
    assert_eq!((home.at.messages.len(), needed(&home, TIMEOUT_MS)), (1024, 2));
    home.at.time_ms = TIMEOUT_MS;
    for _ in 0..2 {
        home.change(TransactionChange::Expire).unwrap();
    }
    assert!(!home.coordinator.has_open());
}

#[test]
fn a_flood_of_ids_and_aborts_leaves_the_tables_bounded_and_another_token_working() {
    const IDS: u64 = 100_000;
    const ABORTS: u64 = 1_000_000;
    const LOGS: u64 = 50_000;
    let (ids_max, ranges_max) = (IDS as usize, 1 << 16);
    let limits = TransactionLimits { ids_max, ranges_max, ..TransactionLimits::DEFAULT };
    let (mut home, mut participant) = (Home::new(limits), Participant::default());
    participant.set_limits(limits);
    // No two positions are adjacent, so each record needs a range.
    let append = |participant: &mut Participant, user: Transactor, log, number: u64| {
        let first = Position(2 * number);
        participant.admit(user, log, first, false)?;
        participant.note_append(user.producer, log, first..first.plus(1));
        Ok::<_, ProducerRejection>(())
    };
    for number in 0..ABORTS {
        let log = LogId(1 + (number % LOGS) as u32);
        if number < IDS {
            let user = home.begin(number, HOME).unwrap();
            home.tell(&mut participant);
            _ = append(&mut participant, user, log, number);
            home.end(number, user, false);
            home.tell(&mut participant);
        } else {
            // The rest come from another home.
            let transactor = Transactor { producer: u64::MAX, epoch: 0 };
            participant.begin_slot();
            participant
                .begin(OTHER, Enlistment { id: String::new(), transactor, number, began_ms: 0 });
            _ = append(&mut participant, transactor, log, number);
            participant.end(OTHER, (transactor.producer, number), false);
        }
    }
    assert_eq!(home.begin(IDS, HOME), Err(TransactionRejection::TooManyIds));
    assert_eq!(home.coordinator.usage(), (ids_max, ids_max));
    assert_eq!((participant.usage().0, participant.open().count()), (ranges_max, 0));
    assert!(participant.is_crowded(LogId(LOGS as u32), Position(u64::MAX)), "a sweep frees them");

    home.at.token = TokenId(2);
    let user = home.begin(IDS, HOME).unwrap();
    home.tell(&mut participant);
    assert_eq!(append(&mut participant, user, LOG, 0), Ok(()));
    assert_eq!(append(&mut participant, user, LOG, 1), Err(ProducerRejection::TooManyRanges));
    assert_eq!(participant.admit(user, LOG, Position(2), true), Ok(()), "an internal log");
    home.end(IDS, user, true);
    home.tell(&mut participant);
    assert_eq!((participant.first_open(LOG), participant.aborted(LOG)), (None, None));
    assert_eq!(home.coordinator.usage(), (ids_max, ids_max));
}

#[test]
fn one_token_cannot_take_all_ids() {
    let mut home = Coordinator::default();
    home.set_limits(TransactionLimits { ids_max: 4, ..TransactionLimits::DEFAULT });
    let mut claim = |token: u64, id: u64, time_ms| {
        let at = &mut Context {
            group: HOME,
            token: TokenId(token),
            time_ms,
            timestamp_ms: 0,
            messages: Vec::new(),
        };
        let claim = Claim { nonce: id, timeout_ms: TIMEOUT_MS, expected: None };
        home.apply(TransactionChange::Claim(format!("kafka-transactions/{id}"), claim), at).is_ok()
    };
    assert_eq!([0, 1, 2, 3, 4].map(|id| claim(1, id, id)), [true, true, true, true, false]);
    assert_eq!([5, 6, 7].map(|id| claim(2, id, id)), [true, true, false]);
    assert!(claim(1, 8, TransactionLimits::DEFAULT.protected_ms + 10));
    assert_eq!(home.usage(), (4, 4));
}

#[test]
fn a_busy_native_id_neither_blocks_eviction_nor_resists_an_operator() {
    let mut home = Coordinator::default();
    home.set_limits(TransactionLimits { ids_max: 2, ..TransactionLimits::DEFAULT });
    let at = &mut Context {
        group: HOME,
        token: TokenId(1),
        time_ms: 0,
        timestamp_ms: 0,
        messages: Vec::new(),
    };
    let claim = |id: &str, nonce| {
        TransactionChange::Claim(id.into(), Claim { nonce, timeout_ms: TIMEOUT_MS, expected: None })
    };
    assert!(home.apply(claim("kafka-transactions/old", 1), at).is_ok());
    at.time_ms = TransactionLimits::DEFAULT.protected_ms;
    let user = home.apply(claim("native", 2), at).ok().unwrap().transactor;
    assert!(home.apply(TransactionChange::Join("native".into(), user, GroupSet(1)), at).is_ok());
    assert!(home.apply(claim("kafka-transactions/new", 3), at).is_ok());
    assert!(home.is_open("native", user));

    at.token = TokenId(2);
    assert!(home.apply(claim("native", 4), at).is_err());
    assert!(home.apply(TransactionChange::Abort("native".into()), at).is_ok());
    assert!(!home.has_open());
}

#[test]
fn a_log_has_a_limited_number_of_ranges() {
    let mut cluster = Cluster::new();
    let transactions = TransactionLimits { ranges_max: 16, ..TransactionLimits::DEFAULT };
    cluster.groups[0].set_session_limits(SessionLimits { transactions, ..Default::default() });
    let ((first, _), (second, _)) = (cluster.write("a"), cluster.write("b"));
    let results = [first, second, first, second].map(|user| cluster.append(HOME, user));
    assert_eq!(results, [Ok(()), Ok(()), Err(ProducerRejection::TooManyRanges), Ok(())]);
    cluster.end("a", first, false, None).unwrap();
    assert!(cluster.group(HOME).logs().needs_erasing(LOG));
    cluster.end("b", second, false, None).unwrap();
    assert_eq!(cluster.group(HOME).logs().transactions().usage().0, 1, "neighbours are merged");
}
