//! Tests of idempotent producers. Each slot is applied while a checkpoint is being encoded.

use ProducerRejection::{
    AlreadyAppended, GuardFailed, SequenceGap, StaleEpoch, TooManyProducers, UnknownProducer,
};
use loggos_base::{
    AppendConditions, BlockPool, FenceToken, LogConfig, Position, Sequence, SessionConfig,
    SessionId,
};
use loggos_protocol::FenceGuard;

use super::*;
use crate::{
    BatchBuilder, Command, CommandKind, CommandOutcome, SessionLimits, StateEncoding, StateMachine,
};

#[derive(Default)]
struct Fixture {
    machine: StateMachine,
    limits: SessionLimits,
    time_ms: u64,
    // The log, producer and conditions for the next batches.
    log: LogId,
    producer: u64,
    epoch: u16,
    guard: Option<FenceGuard>,
    conditions: AppendConditions,
}

impl Fixture {
    fn apply(&mut self, commands: &[Command<'_>]) -> CommandOutcome {
        let mut builder = BatchBuilder::new(BlockPool::new(0));
        commands.iter().for_each(|command| builder.push(command));
        let (batch, machine) = (builder.seal(self.time_ms), &mut self.machine);
        let (before, mut encoding) = (machine.encode(), StateEncoding::begin(machine));
        encoding.preserve(machine, batch.value());
        let mut restored = StateMachine::decode(&before).unwrap();
        let [outcomes, of_restored] = [&mut *machine, &mut restored].map(|machine| {
            let mut outcomes = Vec::new();
            machine.set_session_limits(self.limits);
            machine.apply(machine.applied().next(), batch.value(), &mut outcomes).unwrap();
            outcomes
        });
        assert!((&outcomes, machine.encode()) == (&of_restored, restored.encode()));
        let mut slices = std::iter::repeat_with(|| encoding.advance(machine, 20));
        assert!(slices.find_map(|whole| whole) == Some(before));
        outcomes[0]
    }

    fn change(&mut self, kind: CommandKind, block: &[u8]) {
        self.apply(&[Command::new(kind, self.log, block)]);
    }

    fn send(&mut self, first_sequence: u32, records: u32) -> Result<u64, AppendRejection> {
        let batch = ProducerBatch { producer: self.producer, epoch: self.epoch, first_sequence };
        let guard = Vec::from_iter(self.guard.iter().flat_map(FenceGuard::encode));
        let block = [&guard, &batch.encode()[..], &vec![0; 4 * records as usize]].concat();
        let append = Command::append(self.log, records, &block);
        match self.apply(&[Command { conditions: self.conditions, ..append }]) {
            CommandOutcome::Appended(range) if range.records == records => Ok(range.first.0),
            CommandOutcome::Rejected(rejection) => Err(rejection),
            other => panic!("{other:?}"),
        }
    }

    fn rows(&self) -> u64 {
        self.machine.limits().iter().find(|limit| limit.name == "producers").unwrap().used
    }
}

fn rejected(rejection: ProducerRejection) -> Result<u64, AppendRejection> {
    Err(AppendRejection::Producer(rejection))
}

#[test]
fn repetitions_add_nothing_even_after_a_trim_or_a_wrap() {
    for start in [0, ProducerBatch::SEQUENCE_MAX - 6] {
        let (mut log, at) = (Fixture::default(), |n: u32| (start + n) % (1 << 31));
        (0..7).for_each(|n| assert_eq!(log.send(at(2 * n), 2), Ok(u64::from(2 * n))));
        assert_eq!(log.machine.logs().get(LogId(0)).unwrap().bytes, 14 * 4, "without headers");
        log.change(CommandKind::Trim, &14_u64.to_le_bytes());
        (2..7).for_each(|n| assert_eq!(log.send(at(2 * n), 2), Ok(u64::from(2 * n))));
        for (first, records) in [(0, 2), (2, 2), (12, 1)] {
            assert_eq!(log.send(at(first), records), rejected(AlreadyAppended));
        }
        for (first, records) in [(15, 1), (12, 3)] {
            assert_eq!(log.send(at(first), records), rejected(SequenceGap));
        }
        assert_eq!((log.machine.records(), log.send(at(14), 1)), (14, Ok(14)));
    }
}

#[test]
fn new_epoch_starts_at_zero_and_ends_the_old_one() {
    let mut log = Fixture::default();
    assert_eq!(log.send(0, 2), Ok(0));
    log.epoch = 3;
    assert_eq!([log.send(2, 2), log.send(0, 2)], [rejected(SequenceGap), Ok(2)]);
    log.epoch = 2;
    assert_eq!(log.send(2, 2), rejected(StaleEpoch));
}

#[test]
fn overtaken_first_batch_is_not_taken_for_a_repetition() {
    let mut log = Fixture::default();
    assert_eq!([log.send(2, 2), log.send(0, 2)], [Ok(0), rejected(SequenceGap)]);
    // After empty batches, the producer must continue at the lowest sequence number among them.
    log.producer = 1;
    assert_eq!([log.send(2, 0), log.send(0, 0)], [Ok(2); 2]);
    assert_eq!([log.send(2, 2), log.send(0, 2)], [rejected(SequenceGap), Ok(2)]);
}

#[test]
fn failed_condition_keeps_the_sequence_and_spares_repetitions() {
    let mut log = Fixture::default();
    log.conditions.if_tail = Some(Position(9));
    assert_eq!(log.send(0, 2), Err(AppendRejection::TailMoved { tail: Position(0) }));
    log.conditions.if_tail = Some(Position(0));
    assert_eq!([log.send(2, 2), log.send(0, 2)], [rejected(SequenceGap), Ok(0)]);
    let token = FenceToken(4);
    let conditions = AppendConditions { fence: Some(token), ..AppendConditions::default() };
    log.apply(&[Command { conditions, ..Command::append(LogId(0), 0, &[]) }]);
    assert_eq!([log.send(0, 2), log.send(2, 2)], [Ok(0), Err(AppendRejection::Fenced { token })]);
}

#[test]
fn session_remembers_a_producers_rejection() {
    let mut log = Fixture::default();
    let config = SessionConfig { timeout_ms: 1000, window: 4, nonce: 0 };
    log.change(CommandKind::OpenSession, &config.encode());
    (log.conditions.session, log.conditions.unanswered) = (SessionId(1), 3);
    let gap = rejected(SequenceGap);
    for (turn, first, result) in [(1, 0, Ok(0)), (2, 2, gap), (3, 1, Ok(1)), (2, 2, gap)] {
        log.conditions.sequence = Sequence(turn);
        assert_eq!(log.send(first, 1), result);
    }
}

#[test]
fn only_idle_producers_are_evicted_or_expire() {
    let mut log = Fixture::default();
    log.limits.producers = ProducerLimits { count_max: 2, protected_ms: 100, timeout_ms: 1000 };
    for (time_ms, producer, result, rows) in [
        (0, 1, Ok(0), 1),
        (10, 2, Ok(1), 2),
        (20, 1, Ok(0), 2),
        (110, 3, rejected(TooManyProducers), 2),
        (111, 3, Ok(2), 2),
        (1020, 1, Ok(0), 2),
        (1112, 1, Ok(0), 1),
        (2113, 1, Ok(3), 1),
    ] {
        (log.time_ms, log.producer) = (time_ms, producer);
        assert_eq!((log.send(0, 1), log.rows()), (result, rows), "at {time_ms} ms");
    }
}

#[test]
fn deleted_log_frees_its_producers_in_bounded_steps() {
    let mut log = Fixture::default();
    assert_eq!(log.send(0, 1), Ok(0));
    log.change(CommandKind::CreateLog, &LogConfig::named("a").encode());
    (log.log, log.producer) = (LogId(1), u64::MAX);
    assert_eq!(log.send(0, 1), Ok(0));
    let header = |producer| ProducerBatch { producer, epoch: 0, first_sequence: 0 }.encode();
    let headers = Vec::from_iter((0..SWEEP_ROWS_MAX as u64).map(header));
    log.apply(&Vec::from_iter(headers.iter().map(|block| Command::append(LogId(1), 0, block))));
    log.change(CommandKind::DeleteLog, &[]);
    for rows in [2, 1] {
        assert_eq!((log.send(0, 1), log.rows()), (Err(AppendRejection::NoSuchLog(LogId(1))), rows));
        log.time_ms += 1;
    }
}

#[test]
fn guard_requires_the_fence_of_another_log_and_a_first_sequence_of_zero() {
    let (mut log, mut guard) = (Fixture::default(), FenceGuard::new(LogId(1), FenceToken(4)));
    guard.checks_first_sequence = true;
    log.guard = Some(guard);
    assert_eq!(log.send(0, 2), rejected(GuardFailed), "the log does not exist");
    log.change(CommandKind::CreateLog, &LogConfig::named("guard").encode());
    for (token, first_sequence, result, rows) in [
        (3, 0, rejected(GuardFailed), 0),
        (4, 2, rejected(UnknownProducer), 0),
        (4, 0, Ok(0), 1),
        (4, 2, Ok(2), 1),
        (5, 4, rejected(GuardFailed), 1),
    ] {
        let conditions = AppendConditions { fence: Some(FenceToken(token)), ..Default::default() };
        log.apply(&[Command { conditions, ..Command::append(guard.log, 0, &[]) }]);
        assert_eq!((log.send(first_sequence, 2), log.rows()), (result, rows));
    }
    assert_eq!(log.machine.logs().get(LogId(0)).unwrap().bytes, 4 * 4, "without headers");
}
