//! Benchmarks state serialization, which blocks the group's thread when it takes a checkpoint.

use criterion::{BatchSize, Criterion, Throughput};

use loggos::base::{
    AppendConditions, BlockPool, LogConfig, LogId, Sequence, SessionConfig, SessionId,
};
use loggos::state_machine::{BatchBuilder, Command, CommandKind, StateEncoding, StateMachine};

use crate::values::block_of;

/// Appends of one batch.
const BATCH_APPENDS: u64 = 1024;

/// A machine with `count` logs besides the first, `count` sessions, and `results` results that each
/// session remembers.
fn machine(count: u64, results: u64) -> StateMachine {
    let mut builder = BatchBuilder::new(BlockPool::new(1 << 20));
    let mut machine = StateMachine::new();
    for number in 0..count {
        let conditions = AppendConditions::default();
        let block = LogConfig::named(&format!("a-log-of-a-name-of-usual-length-{number}")).encode();
        let (kind, log, records) = (CommandKind::CreateLog, LogId(0), 0);
        builder.push(&Command { conditions, records, ..Command::new(kind, log, &block) });
        let block = SessionConfig { timeout_ms: 60_000, window: 64, nonce: 0 }.encode();
        builder.push(&Command::new(CommandKind::OpenSession, log, &block));
        if number % (BATCH_APPENDS / 2) == BATCH_APPENDS / 2 - 1 {
            apply(&mut machine, &mut builder);
        }
    }
    let block = block_of(1, 16);
    for append in 0..count * results {
        // Each client has appends of its own under way, in turn with those of all others.
        let (session, sequence) = (SessionId(1 + append % count), Sequence(1 + append / count));
        let unanswered = results as u16;
        let conditions =
            AppendConditions { session, sequence, unanswered, ..AppendConditions::default() };
        let log = LogId((session.0 % (count + 1)) as u32);
        builder.push(&Command { conditions, ..Command::append(log, 1, &block) });
        if append % BATCH_APPENDS == BATCH_APPENDS - 1 {
            apply(&mut machine, &mut builder);
        }
    }
    machine
}

fn apply(machine: &mut StateMachine, builder: &mut BatchBuilder) {
    let slot = machine.applied().next();
    let value = builder.seal(0);
    machine.apply(slot, value.value(), &mut Vec::new()).expect("it is a batch");
}

/// A state of usual size, one with many logs and sessions, and one with many unanswered appends.
pub(crate) fn snapshot(c: &mut Criterion) {
    let mut group = c.benchmark_group("machine");
    group.sample_size(10);
    for (count, results) in [(1024, 0), (64 * 1024 - 1024, 0), (16 * 1024, 64)] {
        let machine = machine(count, results);
        let bytes = machine.encode();
        group.throughput(Throughput::Bytes(bytes.len() as u64));
        group.bench_function(format!("encode {count} logs, {results} results each"), |b| {
            // What becomes of the bytes belongs to the writing.
            b.iter_batched(|| (), |()| machine.encode(), BatchSize::PerIteration);
        });
        // The longest turn of a checkpoint: it lists the logs and sessions, and encodes a slice.
        group.bench_function(format!("first slice of {count} logs, {results} results each"), |b| {
            b.iter(|| StateEncoding::begin(&machine).advance(&machine, 64 * 1024));
        });
        group.bench_function(format!("decode {count} logs, {results} results each"), |b| {
            let decode = |()| StateMachine::decode(&bytes).expect("it is a state");
            b.iter_batched(|| (), decode, BatchSize::PerIteration);
        });
    }
    group.finish();
}
