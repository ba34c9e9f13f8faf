//! Compacted logs on a disk that a writer keeps full.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_base::limits::KIB;
use loggos_base::rng::Rng;
use loggos_base::{AppendConditions, LogConfig, LogId, Position};
use loggos_client::{AsRecord, NewRecord};
use loggos_node::wire::ErrorCode;
use loggos_protocol::compaction::CompactionSettings;
use loggos_protocol::push_record_parts;
use loggos_state::{CleaningChange, Command, CommandKind};

use crate::driver::tier_operator::NOBODY;
use crate::machines::lone_node::LoneNode;
use crate::machines::single_node::{restart, start_with_segments};
use crate::parts::record::Record;

const SEGMENT_BYTES: u64 = 256 * KIB as u64;
const DISK_BYTES: u64 = 32 * SEGMENT_BYTES;
const VALUE_BYTES: usize = 1950;
const RECORDS_PER_APPEND: u64 = 4;
/// About how many records fill the disk.
const DISK_RECORDS: u64 = DISK_BYTES / (2 * KIB as u64);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const RETRIES_MAX: usize = 1200;
const TABLES: [LogId; 2] = [LogId(1), LogId(2)];
/// A log that is never cleaned or trimmed.
const PERMANENT: LogId = LogId(0);

struct Writer {
    lone: LoneNode,
    seed: u64,
    /// The position and the content of each key's latest record.
    latest: BTreeMap<(LogId, u64), (Position, Record)>,
    /// How long earlier processes have run.
    elapsed_ms: u64,
    refusals: u64,
    runs_max: usize,
}

impl Writer {
    fn new(seed: u64) -> Writer {
        let (servers, mut io) = start_with_segments(1, SEGMENT_BYTES);
        io.disk.set_capacity(DISK_BYTES);
        let mut lone = LoneNode::leading((servers, io));
        for name in ["a", "b"] {
            lone.ask(|client| client.create_log((), &LogConfig::named(name))).unwrap();
        }
        Writer { lone, seed, latest: BTreeMap::new(), elapsed_ms: 0, refusals: 0, runs_max: 0 }
    }

    /// Turns compaction on with this minimum lag, or off. A change cancels a running sweep.
    fn set_lag(&mut self, log: LogId, lag_ms: Option<u64>) {
        let settings = lag_ms.map(|lag_ms| {
            let mut settings = CompactionSettings::default();
            settings.lag_ms_min = lag_ms;
            settings
        });
        let (now, block) = (self.lone.now(), CleaningChange::Set(settings).encode());
        let command = Command::new(CommandKind::SetRetention, log, &block);
        self.lone.server.node_mut().submit(now, NOBODY, &command).unwrap();
        self.lone.run_until(RETRY_PAUSE, |_| false);
    }

    fn try_append(&mut self, log: LogId, keys: &[u64]) -> bool {
        self.try_append_sized(log, keys, VALUE_BYTES)
    }

    fn try_append_sized(&mut self, log: LogId, keys: &[u64], value_bytes: usize) -> bool {
        let logs = self.lone.node().machine().logs();
        self.runs_max = logs.runs(log).count().max(self.runs_max);
        let (mut block, mut written) = (Vec::new(), Vec::new());
        for (position, key) in (logs.tail(log).unwrap().0..).zip(keys) {
            let value = format!("{position:value_bytes$}");
            let record = NewRecord::new(value).with_key(key.to_string());
            push_record_parts(&mut block, &record.as_record());
            written
                .push(((log, *key), (Position(position), Record::identify(&record.as_record()))));
        }
        let (none, count) = (AppendConditions::default(), keys.len() as u32);
        match self.lone.ask(|client| client.append_block((), log, none, count, &block)) {
            Ok(_) => self.latest.extend(written),
            Err(code) => {
                assert_eq!(code, ErrorCode::DiskFull, "seed {}", self.seed);
                self.refusals += 1;
                return false;
            }
        }
        true
    }

    fn append(&mut self, log: LogId, keys: &[u64]) {
        for _ in 0..RETRIES_MAX {
            if self.try_append(log, keys) {
                return;
            }
            self.lone.run_until(RETRY_PAUSE, |_| false);
        }
        panic!("seed {}: the disk stays full", self.seed);
    }

    /// Appends this many records, each with its own key.
    fn append_distinct(&mut self, log: LogId, records: u64) {
        let first = self.lone.node().machine().logs().tail(log).unwrap().0;
        for key in (first..first + records).step_by(RECORDS_PER_APPEND as usize) {
            self.append(log, &Vec::from_iter(key..key + RECORDS_PER_APPEND));
        }
    }

    /// Updates a few keys until the disk is full, and expects it to take more after a cleaning.
    fn fill_and_heal(mut self, log: LogId) {
        self.set_lag(log, Some(5_000));
        while self.try_append(log, &[0, 1, 2, 3]) {}
        (0..DISK_RECORDS / 32).for_each(|_| self.append(log, &[0, 1, 2, 3]));
        self.check();
    }

    fn restart(mut self, rng: &mut Rng) -> Writer {
        self.elapsed_ms += self.lone.now().0 / 1_000_000;
        self.lone.io.disk.kill(rng);
        self.lone = LoneNode::leading(restart(self.lone.io.disk, self.elapsed_ms as i64));
        self
    }

    fn check(&mut self) {
        for (&(log, key), &(position, record)) in &self.latest {
            let found = self.lone.read_up_to(log, position, 1).unwrap()[0].content;
            assert_eq!(found, Some(record), "seed {}: key {key} of log {log}", self.seed);
        }
    }
}

/// Fills up to half of the disk with live records, and then writes `trips` times its size in
/// updates. Returns the largest number of runs that a log has had.
fn keep_full(seed: u64, trips: u64, has_mishaps: bool) -> usize {
    let (mut rng, mut writer) = (Rng::new(seed), Writer::new(seed));
    let keys = DISK_RECORDS * (5 + rng.below(18)) / 100 / RECORDS_PER_APPEND * RECORDS_PER_APPEND;
    let (hot_keys, lag_ms) = (keys / [1, 2, 20][rng.below(3) as usize], rng.below(3) * 200);
    for log in TABLES {
        writer.set_lag(log, Some(lag_ms));
        writer.append_distinct(log, keys);
    }
    let appends = trips * DISK_RECORDS / RECORDS_PER_APPEND;
    let permanent_every = appends / (DISK_RECORDS / RECORDS_PER_APPEND / 8);
    let update = |rng: &mut Rng| {
        (
            TABLES[rng.below(2) as usize],
            [(); RECORDS_PER_APPEND as usize].map(|()| rng.below(hot_keys)),
        )
    };
    for number in 0..appends {
        let (log, keys) = update(&mut rng);
        writer.append(log, &keys);
        if number % permanent_every == 0 {
            writer.append(PERMANENT, &[0, 1, 2, 3].map(|part| 4 * number + part));
        }
        match rng.below(1500) {
            _ if !has_mishaps => {}
            0 => writer = writer.restart(&mut rng),
            1..5 => writer.set_lag(log, Some(lag_ms + rng.below(100))),
            5 => {
                TABLES.into_iter().for_each(|log| writer.set_lag(log, None));
                while let (log, keys) = update(&mut rng)
                    && writer.try_append(log, &keys)
                {}
                TABLES.into_iter().for_each(|log| writer.set_lag(log, Some(lag_ms)));
            }
            _ => {}
        }
    }
    assert!(writer.refusals > 0, "seed {seed}: the disk was never full");
    writer.check();
    writer.runs_max
}

#[test]
fn disk_heals_after_cancelled_sweeps_restarts_and_times_without_compaction() {
    (0..6).for_each(|seed| _ = keep_full(seed, 3, true));
}

#[test]
fn runs_do_not_pile_up_while_the_disk_stays_full() {
    // The copies go around the disk about sixty times.
    let runs_max = keep_full(101, 10, false);
    assert!(runs_max <= 32, "{runs_max} runs");
}

#[test]
fn small_trimmed_log_in_the_oldest_segment_does_not_keep_the_disk_full() {
    // The share of dead records decides whether a pass begins, and what it copies.
    for dead_sixteenths in 2..6 {
        let (mut writer, [table, trimmed]) = (Writer::new(dead_sixteenths), TABLES);
        writer.append_distinct(trimmed, 8);
        writer.lone.ask(|client| client.trim((), trimmed, Position(1), None)).unwrap();
        writer.latest.clear();
        writer.append_distinct(PERMANENT, DISK_RECORDS / 4);
        writer.lone.ask(|client| client.create_log((), &LogConfig::named("dead"))).unwrap();
        writer.append_distinct(LogId(3), DISK_RECORDS * dead_sixteenths / 16);
        writer.latest.retain(|(log, _), _| *log == PERMANENT);
        writer.lone.ask(|client| client.delete_log((), LogId(3))).unwrap();
        writer.fill_and_heal(table);
    }
}

#[test]
fn quiet_logs_around_a_large_one_do_not_use_up_the_headroom() {
    let mut writer = Writer::new(0);
    let quiet = Vec::from_iter((3..253).map(LogId));
    for log in &quiet {
        let config = LogConfig::named(&format!("quiet-{log}"));
        writer.lone.ask(|client| client.create_log((), &config)).unwrap();
    }
    quiet.iter().for_each(|log| assert!(writer.try_append_sized(*log, &[0], 1)));
    writer.append_distinct(PERMANENT, DISK_RECORDS / 4);
    quiet.iter().for_each(|log| assert!(writer.try_append_sized(*log, &[1], 1)));
    writer.fill_and_heal(TABLES[0]);
}

#[test]
fn small_records_that_replace_large_ones_free_a_full_disk() {
    let (mut writer, keys) = (Writer::new(0), DISK_RECORDS * 3 / 8);
    writer.append_distinct(TABLES[0], keys);
    writer.set_lag(TABLES[0], Some(0));
    writer.lone.run(5);
    for first in (0..keys).step_by(128) {
        assert!(writer.try_append_sized(TABLES[0], &Vec::from_iter(first..first + 128), 1));
    }
    writer.append_distinct(PERMANENT, DISK_RECORDS / 2);
    assert!(writer.refusals > 0, "the disk was never full");
    writer.check();
}

#[test]
fn disk_of_any_size_with_headroom_heals() {
    // The headroom grows in steps, at 6, 8 and 40 segments.
    for segments in (9..=15).chain(43..=47) {
        let mut writer = Writer::new(segments);
        writer.lone.io.disk.set_capacity(segments * SEGMENT_BYTES);
        writer.append_distinct(TABLES[0], DISK_RECORDS / 16);
        writer.fill_and_heal(TABLES[0]);
    }
}
