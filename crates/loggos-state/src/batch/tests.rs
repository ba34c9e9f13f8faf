//! Tests of building and parsing batches, and of rejecting invalid ones.

use loggos_base::Checksum;
use loggos_base::records::push_record;

use super::*;

fn block(records: &[&[u8]]) -> Vec<u8> {
    let mut block = Vec::new();
    records.iter().for_each(|record| push_record(&mut block, record));
    block
}

fn append<'a>(records: u32, block: &'a [u8]) -> Command<'a> {
    let conditions = AppendConditions {
        session: SessionId(7),
        sequence: Sequence(9),
        unanswered: 3,
        if_tail: (records > 1).then_some(Position(40)),
        fence: Some(FenceToken(u64::from(records))),
    };
    Command { conditions, ..Command::append(LogId(records), records, block) }
}

#[test]
fn batch_round_trip() {
    let mut builder = BatchBuilder::new(BlockPool::new(1 << 20));
    let blocks = [block(&[b"a", b"bcd"]), block(&[b""]), block(&[&[7; 5000]])];
    for round in 0..3 {
        for (block, records) in blocks.iter().zip([2, 1, 1]) {
            builder.push(&append(records, block));
        }
        let batch = builder.seal_at(1000 + round, 5 << 40);
        assert!(builder.is_empty(), "round {round}");
        assert_eq!(batch.checksum(), Checksum::of(batch.value()));
        let view = BatchView::parse(batch.value()).unwrap();
        assert_eq!((view.records(), view.logs()), (4, 2));
        assert_eq!((view.log_time_ms(), view.timestamp_ms()), (1000 + round, 5 << 40));
        assert_eq!(stated_counts(batch.value()), (3, 2));
        let found: Vec<_> = view.commands().collect();
        assert_eq!(found.len(), 3);
        for (command, (block, records)) in found.iter().zip(blocks.iter().zip([2, 1, 1])) {
            assert_eq!(*command, append(records, block));
        }
    }
}

#[test]
fn full_batch_rejects_commands() {
    let mut builder = BatchBuilder::new(BlockPool::new(0));
    let big = vec![0; APPEND_BYTES_MAX];
    builder.push(&Command::append(LogId(0), 1, &big));
    assert!(!builder.fits(APPEND_BYTES_MAX));
    assert!(builder.fits(VALUE_BYTES_MAX - builder.size() - command_size_max(0)));
}

#[test]
fn logs_per_batch_are_bounded() {
    let mut builder = BatchBuilder::new(BlockPool::new(0));
    for log in 0..LOGS_PER_BATCH_MAX as u32 {
        assert!(builder.fits(0), "log {log}");
        builder.push(&Command::append(LogId(log + 1), 0, &[]));
    }
    assert!(!builder.fits(0));
    let batch = builder.seal(0);
    assert_eq!(BatchView::parse(batch.value()).unwrap().logs() as usize, LOGS_PER_BATCH_MAX);
}

#[test]
fn parse_survives_damaged_headers() {
    let mut builder = BatchBuilder::new(BlockPool::new(1 << 20));
    let block = block(&[b"0123456789"]);
    builder.push(&append(1, &block));
    builder.push(&append(2, &block));
    let batch = builder.seal(5);
    for cut in 1..batch.value().len() {
        assert!(BatchView::parse(&batch.value()[..cut]).is_err(), "cut at {cut}");
    }
    let mut value = batch.value().to_vec();
    for index in 0..value.len() {
        for bit in 0..8 {
            value[index] ^= 1 << bit;
            if let Ok(view) = BatchView::parse(&value) {
                assert_eq!(view.commands().count(), 2);
            }
            stated_counts(&value);
            value[index] ^= 1 << bit;
        }
    }
}

/// Parses a batch of one command, with the byte at `at` set to `byte`.
fn changed(command: &Command<'_>, at: usize, byte: u8) -> Result<(), BatchError> {
    let mut builder = BatchBuilder::new(BlockPool::new(0));
    builder.push(command);
    let mut value = builder.seal(0).value().to_vec();
    assert_eq!(BatchView::parse(&value).map(drop), Ok(()), "unchanged");
    value[at] = byte;
    BatchView::parse(&value).map(drop)
}

fn of_kind(kind: CommandKind, block: &[u8]) -> Command<'_> {
    let conditions = AppendConditions { session: SessionId(7), ..AppendConditions::default() };
    Command { conditions, ..Command::new(kind, LogId(0), block) }
}

#[test]
fn unknown_kinds_and_flags_are_distinguished() {
    const PART_KIND: u8 = 0x81;
    let block = block(&[b"0123456789"]);
    let command = Command::append(LogId(0), 1, &block);
    let kinds = CommandKind::ALL.map(|kind| kind as u8);
    for byte in (0..=u8::MAX).filter(|byte| !kinds.contains(byte) && *byte != PART_KIND) {
        assert_eq!(changed(&command, BATCH_HEADER_SIZE, byte), Err(BatchError::Kind(byte)));
    }
    for bit in 0..8 {
        let flag = 1 << bit;
        let unknown = Err(BatchError::Flags(u16::from(flag)));
        assert_eq!(changed(&command, 6, flag), unknown);
        assert_eq!(changed(&command, 7, flag), Err(BatchError::Flags(u16::from(flag) << 8)));
        if flag & (FLAG_IF_TAIL | FLAG_FENCE | FLAG_TOKEN) == 0 {
            let unknown = Err(BatchError::CommandFlags(flag));
            assert_eq!(changed(&command, BATCH_HEADER_SIZE + 1, flag), unknown);
        }
    }
    assert_eq!(changed(&command, 4, 4), Err(BatchError::Format(4)));
    assert_eq!(changed(&command, 4, 2), Ok(()), "a log that an older version has begun");
    assert_eq!(changed(&command, 3, b'2'), Err(BatchError::Magic));
}

#[test]
fn unused_fields_must_be_zero() {
    let (header, behind) = (BATCH_HEADER_SIZE, BATCH_HEADER_SIZE + COMMAND_HEADER_SIZE);
    let config = loggos_base::SessionConfig { timeout_ms: 60_000, window: 4, nonce: 1 }.encode();
    let log = loggos_base::LogConfig::named("log").encode();
    let (unanswered, log_at, session, sequence) = (2..4, 4..8, 8..16, 16..24);
    let fields = |ranges: &[std::ops::Range<usize>]| {
        ranges.iter().cloned().flatten().map(|at| header + at).collect::<Vec<_>>()
    };
    let block = block(&[b"0123456789"]);
    let padding = (behind + block.len()..(behind + block.len()).next_multiple_of(8)).collect();
    let by_kind = [
        (Command::append(LogId(0), 1, &block), padding),
        (
            of_kind(CommandKind::OpenSession, &config),
            fields(&[unanswered.clone(), log_at.clone(), session.clone(), sequence.clone()]),
        ),
        (
            of_kind(CommandKind::CloseSession, &[]),
            fields(&[unanswered.clone(), log_at.clone(), sequence.clone()]),
        ),
        (
            of_kind(CommandKind::CreateLog, &log),
            fields(&[unanswered.clone(), log_at, session.clone(), sequence.clone()]),
        ),
        (
            of_kind(CommandKind::DeleteLog, &[]),
            fields(&[unanswered.clone(), session.clone(), sequence.clone()]),
        ),
        (
            of_kind(CommandKind::Trim, &[0; 8]),
            fields(&[unanswered.clone(), session.clone(), sequence.clone()]),
        ),
        (
            of_kind(CommandKind::SetRetention, &[0; Retention::ENCODED_SIZE]),
            fields(&[unanswered, session, sequence]),
        ),
    ];
    for (command, unused) in by_kind {
        let kind = command.kind;
        assert!(!unused.is_empty());
        for at in unused {
            let error = changed(&command, at, 1);
            assert_eq!(error, Err(BatchError::Unused(kind)), "{kind:?}, byte {at}");
        }
    }
}

#[test]
fn rejects_payloads_of_wrong_size() {
    for (kind, size) in [
        (CommandKind::OpenSession, SESSION_CONFIG_SIZE - 8),
        (CommandKind::OpenSession, SESSION_CONFIG_SIZE + 8),
        (CommandKind::CloseSession, 8),
        (CommandKind::DeleteLog, 8),
        (CommandKind::Trim, 0),
        (CommandKind::Trim, 16),
        (CommandKind::SetRetention, 16),
    ] {
        let block = vec![0; size];
        // Patch the kind byte, because the builder cannot produce such a command.
        let mut builder = BatchBuilder::new(BlockPool::new(0));
        builder.push(&Command::append(LogId(0), 0, &block));
        let mut value = builder.seal(0).value().to_vec();
        value[BATCH_HEADER_SIZE] = kind as u8;
        let error = BatchView::parse(&value).map(drop);
        assert_eq!(error, Err(BatchError::Unused(kind)), "{kind:?} of {size} bytes");
    }
}

#[test]
fn noop_has_no_commands() {
    let noop = Batch::noop();
    let view = BatchView::parse(noop.value()).unwrap();
    assert_eq!((view.records(), view.commands().count()), (0, 0));
}

#[test]
fn shortcut_for_appends_agrees_with_the_full_parser() {
    for size in 1..=17 {
        let mut builder = BatchBuilder::new(BlockPool::new(0));
        builder.push(&Command::append(LogId(3), 1, &vec![0xff; size]));
        let command = builder.seal(0).value()[BATCH_HEADER_SIZE..].to_vec();
        assert!(split_plain_append(&command).is_some());
        for bit in 0..8 * command.len() {
            let mut changed = command.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            if let Some(split) = split_plain_append(&changed) {
                assert_eq!(Ok(split), split_any_command(&changed), "{size}, bit {bit}");
            }
        }
    }
}
