//! Compares the model with the state machine on batches that no client would produce.

use loggos_base::records::{RecordParts, push_record_parts};
use loggos_base::{AppendConditions, BlockPool, LogConfig, Retention, SessionConfig};
use loggos_protocol::ProducerBatch;
use loggos_protocol::mail::{MailChange, MailCommand, Postmark};
use loggos_protocol::transaction::{
    Claim, Ending, GroupSet, KAFKA_PREFIX, ProducerHeader, TransactionChange,
};
use loggos_state::{
    AppendRejection, BatchBuilder, Command, CommandKind, CommandOutcome, ProducerLimits,
    SessionLimits, StateMachine, TransactionLimits,
};

use super::*;

/// Small limits, so that random commands often interact.
const LIMITS: SessionLimits = SessionLimits {
    sessions_max: 4,
    results_max: 12,
    producers: ProducerLimits { count_max: 4, protected_ms: 500, timeout_ms: 3000 },
    transactions: TransactionLimits {
        ids_max: 3,
        protected_ms: 500,
        retention_ms: 3000,
        ranges_max: 12,
    },
};

fn decided_by(outcome: CommandOutcome) -> Decision {
    match outcome {
        CommandOutcome::Spanning { .. } => unreachable!("no run spans logs here"),
        CommandOutcome::Appended(placed) => {
            Decision::Appended { first: placed.first, records: placed.records }
        }
        CommandOutcome::SessionOpened(session) => Decision::SessionOpened(session),
        CommandOutcome::LogCreated { log, created } => Decision::LogCreated { log, created },
        CommandOutcome::Trimmed { first } => Decision::Trimmed { first },
        CommandOutcome::SessionClosed
        | CommandOutcome::LogDeleted(_)
        | CommandOutcome::RetentionSet
        | CommandOutcome::Relocated { .. }
        | CommandOutcome::Configured(_)
        | CommandOutcome::Started(_)
        | CommandOutcome::Token(_)
        | CommandOutcome::TimeReset
        | CommandOutcome::Tier(_)
        | CommandOutcome::Mail(_)
        | CommandOutcome::Transacted { .. }
        | CommandOutcome::Founded => Decision::Done,
        CommandOutcome::SessionRefused | CommandOutcome::LogRefused => {
            refused(ErrorCode::LimitReached, 0)
        }
        CommandOutcome::TransactionRefused(why) => refused(ErrorCode::Unavailable, why as u64),
        CommandOutcome::NoLogDeleted(_) => refused(ErrorCode::NoSuchLog, 0),
        CommandOutcome::KeysChanged(_) | CommandOutcome::Ticked(_) => Decision::Done,
        CommandOutcome::Rejected(refusal) => match refusal {
            AppendRejection::NoSuchLog(_) => refused(ErrorCode::NoSuchLog, 0),
            AppendRejection::TailMoved { tail } => refused(ErrorCode::TailMoved, tail.0),
            AppendRejection::Fenced { token } => refused(ErrorCode::Fenced, token.0),
            AppendRejection::RecordTooLarge { limit } => {
                refused(ErrorCode::TooLarge, u64::from(limit))
            }
            AppendRejection::SessionExpired => refused(ErrorCode::SessionExpired, 0),
            AppendRejection::OutOfOrder { expected } => refused(ErrorCode::OutOfOrder, expected.0),
            AppendRejection::Denied => refused(ErrorCode::Denied, 0),
            AppendRejection::Unauthenticated => refused(ErrorCode::Unauthenticated, 0),
            AppendRejection::Forgotten => refused(ErrorCode::Forgotten, 0),
            AppendRejection::WindowFull => refused(ErrorCode::LimitReached, 0),
            AppendRejection::Producer(why) => refused(ErrorCode::BadRequest, why as u64),
            AppendRejection::Busy => refused(ErrorCode::Overloaded, 0),
        },
    }
}

fn push_drawn(rng: &mut Rng, builder: &mut BatchBuilder, machine: &StateMachine) {
    let log = LogId(rng.below(6) as u32);
    let session = SessionId(rng.below(12));
    let none = AppendConditions::default();
    let command =
        |kind, conditions, block| Command { conditions, ..Command::new(kind, log, block) };
    match rng.below(20) {
        0 => {
            let config = SessionConfig {
                timeout_ms: 1000 + rng.below(2000) as u32,
                window: 1 + rng.below(5) as u32,
                nonce: u128::from(rng.below(6)),
            };
            builder.push(&command(CommandKind::OpenSession, none, &config.encode()));
        }
        1 => {
            let conditions = AppendConditions { session, ..none };
            builder.push(&command(CommandKind::CloseSession, conditions, &[]));
        }
        2 => {
            let name = format!("log-{}", rng.below(5));
            let record_bytes_max = 5 + rng.below(40) as u32;
            let retention = Retention { records: Some(1 + rng.below(9)), ..Retention::default() };
            let block = LogConfig { name, record_bytes_max, retention }.encode();
            builder.push(&command(CommandKind::CreateLog, none, &block));
        }
        3 => builder.push(&Command { log, ..command(CommandKind::DeleteLog, none, &[]) }),
        5 => {
            let block =
                Retention { age_s: Some(1 + rng.below(9)), ..Retention::default() }.encode();
            builder.push(&command(CommandKind::SetRetention, none, &block));
        }
        4 => {
            let tail = machine.logs().tail(log).unwrap_or_default();
            let before = (tail.0 + rng.below(3)).saturating_sub(rng.below(12)).to_le_bytes();
            let fence = (rng.below(3) == 0).then(|| FenceToken(rng.below(5)));
            let conditions = AppendConditions { fence, ..none };
            builder.push(&command(CommandKind::Trim, conditions, &before));
        }
        _ => {
            let records = rng.below(4) as u32;
            let mut block = Vec::new();
            let mut session = session;
            if rng.below(3) == 0 {
                let first_sequence = (rng.below(7) as u32).wrapping_sub(2) % (1 << 31);
                let (producer, epoch) = (rng.below(2), u16::from(rng.below(6) == 0));
                block.extend(ProducerBatch { producer, epoch, first_sequence }.encode());
                // Most commands of sessions are out of order, and would not reach the producer.
                session = SessionId(session.0 * rng.below(2));
            }
            for _ in 0..records {
                let body = &[7; 30][..rng.below(30) as usize];
                let client_timestamp_ms = (rng.below(3) == 0).then_some(5);
                let record = RecordParts { client_timestamp_ms, ..RecordParts::plain(body) };
                push_record_parts(&mut block, &record);
            }
            let tail = machine.logs().tail(log).unwrap_or_default();
            let conditions = AppendConditions {
                session,
                sequence: Sequence(1 + rng.below(8)),
                unanswered: rng.below(4) as u16,
                if_tail: (rng.below(3) == 0).then(|| Position(tail.0 + rng.below(2))),
                fence: (rng.below(3) == 0).then(|| FenceToken(rng.below(5))),
            };
            builder.push(&Command { conditions, ..Command::append(log, records, &block) });
        }
    }
}

/// Draws a command about one of four ids, often for an earlier user or transaction.
fn push_transactional(rng: &mut Rng, builder: &mut BatchBuilder, machine: &StateMachine) {
    let index = rng.below(4);
    let id = format!("{}{index}", if index < 2 { KAFKA_PREFIX } else { "" });
    let known = machine.coordinator().and_then(|home| home.describe(&id));
    let standing = known.map(|report| report.standing).unwrap_or_default();
    let (mut user, number) = (standing.transactor, standing.number + u64::from(rng.below(6) == 0));
    user.epoch = user.epoch.saturating_sub((rng.below(6) == 0).into());
    let (nonce, expected) = (1 + 4 * index + rng.below(3), (rng.below(2) == 0).then_some(user));
    let ending =
        Ending { commits: rng.below(2) == 0, number: (rng.below(2) == 0).then_some(number) };
    let change = match rng.below(24) {
        0..=1 => TransactionChange::Claim(id, Claim { nonce, timeout_ms: 2000, expected }),
        2..=6 => TransactionChange::Join(id, user, GroupSet(1)),
        7..=9 => TransactionChange::End(id, user, ending),
        10 => TransactionChange::Abort(id),
        11 => TransactionChange::Expire,
        _ => {
            let (mut header, records) = (ProducerHeader::unsequenced(user), rng.below(3) as u32);
            if rng.below(3) == 0 {
                header.batch.first_sequence = rng.below(4) as u32;
            }
            let mut block = header.encode().to_vec();
            (0..records).for_each(|_| push_record_parts(&mut block, &RecordParts::plain(b"a")));
            return builder.push(&Command::append(LogId(rng.below(4) as u32), records, &block));
        }
    };
    let postmark = Postmark { control: loggos_base::GroupId(1), ..Postmark::default() };
    let block = MailCommand { postmark, change: MailChange::Transact(change) }.to_block();
    builder.push(&Command::new(CommandKind::SetRetention, LogId(0), &block));
}

#[test]
fn state_machine_matches_model() {
    let kinds = compare_on_random_batches(push_drawn);
    assert_eq!(kinds.len(), 5 + 8 + 4, "every outcome is met: {kinds:?}");
}

#[test]
fn transactions_match_model() {
    let kinds = compare_on_random_batches(|rng, builder, machine| match rng.below(3) {
        0 => push_drawn(rng, builder, machine),
        _ => push_transactional(rng, builder, machine),
    });
    // Both rejections of appends, and those of changes that need neither tokens nor backups.
    for kind in ["7", "8", "change 0", "change 1", "change 2", "change 3", "change 4"] {
        assert!(kinds.contains(kind), "{kind} is never met: {kinds:?}");
    }
}

/// Returns the kinds of outcomes that were met.
fn compare_on_random_batches(
    push: fn(&mut Rng, &mut BatchBuilder, &StateMachine),
) -> BTreeSet<String> {
    let mut kinds = BTreeSet::new();
    for seed in 0..40 {
        let mut rng = Rng::new(seed);
        let mut machine = StateMachine::new();
        machine.set_session_limits(LIMITS);
        let mut model = Model::new(64 * 1024, LIMITS);
        let mut builder = BatchBuilder::new(BlockPool::new(0));
        let mut time_ms = 0;
        for slot in (1..=300).map(Slot) {
            (0..=rng.below(6)).for_each(|_| push(&mut rng, &mut builder, &machine));
            time_ms += rng.below(400);
            let batch = builder.seal_at(time_ms, rng.below(1000) + slot.0);
            if rng.below(20) == 0 {
                machine = StateMachine::decode(&machine.encode()).unwrap();
                machine.set_session_limits(LIMITS);
            }
            let mut outcomes = Vec::new();
            let layout = machine.apply(slot, batch.value(), &mut outcomes).unwrap();
            let steps = model.apply(batch.value()).unwrap();
            let decided: Vec<Decision> = steps.iter().map(|step| step.decided).collect();
            let outcomes: Vec<Decision> = outcomes.into_iter().map(decided_by).collect();
            assert_eq!(decided, outcomes, "seed {seed}, slot {slot}");
            assert_eq!(check_layout(&steps, &layout), Ok(()), "seed {seed}, slot {slot}");
            assert_eq!(model.check_state(slot, &machine.encode()), Ok(()), "seed {seed}");
            kinds.extend(decided.iter().map(|decided| match decided {
                Decision::Refused { code: ErrorCode::BadRequest, detail } => detail.to_string(),
                Decision::Refused { code: ErrorCode::Unavailable, detail } => {
                    format!("change {detail}")
                }
                Decision::Refused { code, .. } => format!("{code:?}"),
                other => format!("{:?}", std::mem::discriminant(other)),
            }));
        }
        machine.miscount();
        assert!(model.check_state(Slot(300), &machine.encode()).is_err());
    }
    kinds
}
