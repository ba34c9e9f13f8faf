//! Tests that a decoded state behaves like the original, and that invalid bytes are rejected.

use loggos_base::records::push_record;
use loggos_base::rng::Rng;
use loggos_base::{
    AppendConditions, Batch, BlockPool, Checksum, Configuration, Epoch, FenceToken, Incarnation,
    LogConfig, LogId, Member, NodeId, Position, Retention, Sequence, SessionConfig, SessionId,
    SlotLayout,
};
use proptest::prelude::*;

use super::snapshot::COUNTER_MAX;
use super::{
    BatchBuilder, Command, CommandKind, CommandOutcome, DecodeError, PositionRange, StateMachine,
};

/// A batch of a few commands of every kind, most of which have an effect.
fn batch(rng: &mut Rng, builder: &mut BatchBuilder, time_ms: u64) -> Batch {
    for _ in 0..rng.below(6) {
        let (kind, conditions) = match rng.below(10) {
            0 => (CommandKind::OpenSession, AppendConditions::default()),
            1 => (CommandKind::CreateLog, AppendConditions::default()),
            2 if rng.below(4) == 0 => (CommandKind::DeleteLog, AppendConditions::default()),
            5 if rng.below(3) == 0 => (CommandKind::SetRetention, AppendConditions::default()),
            4 => (CommandKind::Trim, AppendConditions::default()),
            3 if rng.below(4) == 0 => {
                let session = SessionId(1 + rng.below(9));
                (
                    CommandKind::CloseSession,
                    AppendConditions { session, ..AppendConditions::default() },
                )
            }
            _ => (CommandKind::Append, append_conditions(rng)),
        };
        let mut block = Vec::new();
        let mut records = 0;
        match kind {
            CommandKind::OpenSession => {
                let timeout_ms = 1000 + rng.below(3000) as u32;
                let nonce = u128::from(rng.below(4));
                let config = SessionConfig { timeout_ms, window: 1 + rng.below(5) as u32, nonce };
                block.extend_from_slice(&config.encode());
            }
            CommandKind::CreateLog => {
                let record_bytes_max = [100, 5][rng.below(2) as usize];
                let name = format!("log-{}", rng.below(12));
                let retention = retention(rng);
                block.extend_from_slice(&LogConfig { name, record_bytes_max, retention }.encode());
            }
            CommandKind::SetRetention => block.extend_from_slice(&retention(rng).encode()),
            CommandKind::Trim => block.extend_from_slice(&rng.below(60).to_le_bytes()),
            CommandKind::Append => {
                records = rng.below(4) as u32;
                (0..records).for_each(|_| push_record(&mut block, b"a record"));
            }
            _ => {}
        }
        let log = LogId(rng.below(6) as u32);
        builder.push(&Command { conditions, records, ..Command::new(kind, log, &block) });
    }
    if builder.is_empty() {
        return Batch::noop();
    }
    // Add a random offset to the timestamp, to simulate leaders with different clocks.
    builder.seal_at(time_ms, time_ms + rng.below(5000))
}

fn retention(rng: &mut Rng) -> Retention {
    let mut limit = || (rng.below(3) == 0).then(|| 1 + rng.below(100));
    Retention { age_s: limit(), bytes: limit(), records: limit() }
}

fn append_conditions(rng: &mut Rng) -> AppendConditions {
    AppendConditions {
        session: SessionId(rng.below(6)),
        sequence: Sequence(1 + rng.below(8)),
        unanswered: rng.below(4) as u16,
        if_tail: (rng.below(8) == 0).then(|| Position(rng.below(20))),
        fence: (rng.below(8) == 0).then(|| FenceToken(rng.below(5))),
    }
}

/// Generates random batches, and applies each one to several state machines.
struct History {
    rng: Rng,
    builder: BatchBuilder,
    time_ms: u64,
}

impl History {
    fn new(seed: u64) -> History {
        History { rng: Rng::new(seed), builder: BatchBuilder::new(BlockPool::new(0)), time_ms: 0 }
    }

    fn apply(
        &mut self,
        machines: &mut [&mut StateMachine],
    ) -> Vec<(Vec<CommandOutcome>, SlotLayout)> {
        self.time_ms += self.rng.below(700);
        let batch = batch(&mut self.rng, &mut self.builder, self.time_ms);
        let apply = |machine: &mut &mut StateMachine| {
            let mut outcomes = Vec::new();
            let slot = machine.applied().next();
            let layout = machine.apply(slot, batch.value(), &mut outcomes).unwrap();
            machine.hash_applied(batch.checksum(), &outcomes, 7);
            (outcomes, layout)
        };
        machines.iter_mut().map(apply).collect()
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn restored_machine_continues_alike(
        seed in any::<u64>(),
        before in 0..120_usize,
        after in 0..120_usize,
    ) {
        let mut history = History::new(seed);
        let mut machine = StateMachine::new();
        for _ in 0..before {
            history.apply(&mut [&mut machine]);
        }
        let bytes = machine.encode();
        let mut restored = StateMachine::decode(&bytes).unwrap();
        prop_assert_eq!(restored.applied(), machine.applied());
        prop_assert_eq!(restored.encode(), bytes);
        for _ in 0..after {
            let answers = history.apply(&mut [&mut machine, &mut restored]);
            prop_assert_eq!(&answers[0], &answers[1]);
        }
        prop_assert_eq!(restored.encode(), machine.encode());
        prop_assert_eq!(restored.records(), machine.records());
        prop_assert_eq!(restored.time_ms(), machine.time_ms());
    }

    #[test]
    fn rejects_changed_bytes(seed in any::<u64>(), at in any::<prop::sample::Index>()) {
        let mut history = History::new(seed);
        let mut machine = StateMachine::new();
        (0..40).for_each(|_| drop(history.apply(&mut [&mut machine])));
        let mut bytes = machine.encode();
        let at = at.index(bytes.len());
        bytes[at] ^= 1 << (seed % 8);
        prop_assert!(StateMachine::decode(&bytes).is_err());
        prop_assert!(StateMachine::decode(&bytes[..at]).is_err());
    }

    /// Decoding must not panic on corrupted bytes, even if their checksum is valid.
    #[test]
    fn forged_snapshots_never_panic(seed in any::<u64>(), changes in 1..4_usize) {
        let mut history = History::new(seed);
        let mut machine = StateMachine::new();
        (0..60).for_each(|_| drop(history.apply(&mut [&mut machine])));
        let mut bytes = machine.encode();
        let end = bytes.len() - 4;
        let mut rng = Rng::new(!seed);
        for _ in 0..changes {
            let at = rng.below(end as u64) as usize;
            match rng.below(3) {
                0 => bytes[at] ^= 1 << rng.below(8),
                1 => bytes[at..(at + 4).min(end)].fill([0, 0xff][rng.below(2) as usize]),
                _ => bytes[at] = [0, 1, 0x7f, 0x80][rng.below(4) as usize],
            }
        }
        let checksum = Checksum::of(&bytes[..end]);
        bytes[end..].copy_from_slice(&checksum.0.to_le_bytes());
        if let Ok(mut forged) = StateMachine::decode(&bytes) {
            prop_assert_eq!(forged.encode(), bytes);
            // Any state that decodes must also be able to apply further slots.
            if forged.applied() < machine.applied().next() {
                (0..20).for_each(|_| drop(history.apply(&mut [&mut forged])));
            }
        }
    }
}

#[test]
fn rejects_other_bytes() {
    let bytes = StateMachine::new().encode();
    assert_eq!(StateMachine::decode(&bytes), Ok(StateMachine::new()));
    assert_eq!(StateMachine::decode(&bytes[..3]), Err(DecodeError::Size));
    assert_eq!(StateMachine::decode(&[0; 64]), Err(DecodeError::Magic));
    let mut longer = bytes[..bytes.len() - 4].to_vec();
    longer.push(0);
    let checksum = Checksum::of(&longer);
    longer.extend_from_slice(&checksum.0.to_le_bytes());
    assert_eq!(StateMachine::decode(&longer), Err(DecodeError::Size));
    let of_version = |version: u8| {
        let mut other = bytes[..bytes.len() - 4].to_vec();
        other[4] = version;
        let checksum = Checksum::of(&other);
        other.extend_from_slice(&checksum.0.to_le_bytes());
        StateMachine::decode(&other)
    };
    assert_eq!(of_version(0), Err(DecodeError::Version(0)));
    assert_eq!(of_version(200), Err(DecodeError::Newer(200)));
}

/// Encodes a state with one log, session and result, and overwrites the u64 at offset `at` with
/// `number`. A negative offset counts back from the checksum.
fn with_number(at: isize, number: u64) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BlockPool::new(0));
    let mut machine = StateMachine::new();
    let conditions = AppendConditions::default();
    let block = SessionConfig { timeout_ms: 60_000, window: 4, nonce: 9 }.encode();
    let (kind, log) = (CommandKind::OpenSession, LogId(0));
    builder.push(&Command { conditions, ..Command::new(kind, log, &block) });
    let conditions =
        AppendConditions { session: SessionId(1), sequence: Sequence(1), ..conditions };
    let mut block = Vec::new();
    push_record(&mut block, b"a record");
    builder.push(&Command { conditions, ..Command::append(LogId(0), 1, &block) });
    let batch = builder.seal(5);
    machine.apply(machine.applied().next(), batch.value(), &mut Vec::new()).unwrap();
    let mut bytes = machine.encode();
    let end = bytes.len() - 4;
    let at = if at < 0 { end.wrapping_add_signed(at) } else { at as usize };
    bytes[at..at + 8].copy_from_slice(&number.to_le_bytes());
    let checksum = Checksum::of(&bytes[..end]);
    bytes[end..].copy_from_slice(&checksum.0.to_le_bytes());
    bytes
}

#[test]
fn rejects_overflowing_counters() {
    // The byte offset of each counter in the encoded state. Negative ones count from the end.
    let counters = [
        (16, "its records"),
        (24, "its log time"),
        (32, "its timestamp"),
        (68, "a log's tail"),
        (-8, "a remembered position or sequence"),
        (-28, "a session's last sequence"),
        (-36, "the time of a session's last command"),
        (-80, "its last session's number"),
    ];
    for (at, what) in counters {
        let decoded = |number| StateMachine::decode(&with_number(at, number));
        assert!(decoded(COUNTER_MAX).is_ok(), "{what}");
        for number in [COUNTER_MAX + 1, u64::MAX] {
            assert_eq!(decoded(number), Err(DecodeError::Counter(what)));
        }
    }
    // Clients choose fencing tokens, which are never incremented, so any value is valid.
    assert!(StateMachine::decode(&with_number(76, u64::MAX)).is_ok());
}

#[test]
fn remembers_positions_above_the_limit() {
    let mut machine = StateMachine::decode(&with_number(68, COUNTER_MAX)).unwrap();
    let mut builder = BatchBuilder::new(BlockPool::new(0));
    let mut block = Vec::new();
    push_record(&mut block, b"a record");
    let nth = |sequence| AppendConditions {
        session: SessionId(1),
        sequence: Sequence(sequence),
        unanswered: 3,
        ..AppendConditions::default()
    };
    for sequence in [2, 3, 3] {
        let conditions = nth(sequence);
        builder.push(&Command { conditions, ..Command::append(LogId(0), 1, &block) });
    }
    let batch = builder.seal(5);
    let mut outcomes = Vec::new();
    machine.apply(machine.applied().next(), batch.value(), &mut outcomes).unwrap();
    let placed = |after| PositionRange { first: Position(COUNTER_MAX + after), records: 1 };
    assert_eq!(outcomes, [0, 1, 1].map(|after| CommandOutcome::Appended(placed(after))));
}

#[test]
fn large_state_round_trip() {
    let mut builder = BatchBuilder::new(BlockPool::new(0));
    let mut machine = StateMachine::new();
    for chunk in 0..64 {
        for index in 0..64 {
            let config =
                LogConfig::named(&format!("a-log-of-a-name-of-usual-length-{chunk}-{index}"));
            let block = config.encode();
            let kind = CommandKind::CreateLog;
            let conditions = AppendConditions::default();
            builder.push(&Command { conditions, ..Command::new(kind, LogId(0), &block) });
            let block = SessionConfig { timeout_ms: 60_000, window: 64, nonce: 0 }.encode();
            let kind = CommandKind::OpenSession;
            builder.push(&Command { conditions, ..Command::new(kind, LogId(0), &block) });
        }
        let batch = builder.seal(0);
        let slot = machine.applied().next();
        machine.apply(slot, batch.value(), &mut Vec::new()).unwrap();
    }
    let bytes = machine.encode();
    assert_eq!(machine.logs().count(), 4097);
    assert_eq!(StateMachine::decode(&bytes).map(|machine| machine.encode()), Ok(bytes));
}

/// Version 0.2 rejects the 65,537th log, so all replicas must do so until the feature level rises.
#[test]
fn more_logs_come_with_the_feature_level() {
    let mut machine = StateMachine::new();
    let apply = |machine: &mut StateMachine, kind, blocks: &[Vec<u8>]| {
        let (mut builder, mut outcomes) = (BatchBuilder::new(BlockPool::new(0)), Vec::new());
        blocks.iter().for_each(|block| builder.push(&Command::new(kind, LogId(0), block)));
        machine.apply(machine.applied().next(), builder.seal(0).value(), &mut outcomes).unwrap();
        outcomes.pop().unwrap()
    };
    let configs: Vec<_> =
        (1..=65_536).map(|number| LogConfig::named(&number.to_string()).encode()).collect();
    let outcomes =
        configs.chunks(256).map(|some| apply(&mut machine, CommandKind::CreateLog, some));
    assert_eq!(outcomes.last(), Some(CommandOutcome::LogRefused));
    assert_eq!((machine.logs().count(), machine.has_room_for_log()), (65_536, false));

    let (node, incarnation, address) = (NodeId(1), Incarnation(1), "a:1".to_owned());
    let members = vec![Member { node, incarnation, votes: true, is_witness: false, address }];
    let raised = Configuration { epoch: Epoch(1), feature_level: 1, members, ..Default::default() };
    apply(&mut machine, CommandKind::Configure, &[raised.encode()]);
    let created = apply(&mut machine, CommandKind::CreateLog, &configs[65_535..]);
    assert_eq!(created, CommandOutcome::LogCreated { log: LogId(65_536), created: true });
    assert_eq!(StateMachine::decode(&machine.encode()).unwrap().logs(), machine.logs());
}
