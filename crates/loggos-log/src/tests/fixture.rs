//! The log under test on a simulated disk, and a model of what it must contain.
//!
//! After every recovery ([`Fixture::recover`]) these are checked: the log contains a prefix of what
//! was appended, in order, with the same bytes, at least as long as what was reported durable; the
//! promise is between the last durable one and the last one requested; the chosen watermark was
//! given to the log; the layouts are the same as before. Inspection must give the same result.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use loggos_base::limits::BLOCK_SIZE;
use loggos_base::rng::Rng;
use loggos_base::{
    Ballot, Batch, BlockPool, GroupId, Incarnation, LogId, NodeId, Position, Slot, SlotLayout,
};
use loggos_io::{DiskEvent, FileOptions, Storage};
use loggos_testkit::disk::{DiskOptions, OpFault, OpKind, TestDisk};

use super::toy_machine::{ToyLayout, apply_toy};
use crate::inspect::{InspectReport, inspect};
use crate::{
    AppendId, Damage, DataDir, Entry, FormatRequest, Log, LogError, LogEvent, LogFailure,
    LogOptions, LogRecovered, LogSync, Member, PositionLookup, PromiseId, ReadEntry, ReadError,
    ReadHandle,
};

pub(super) const KIB: usize = 1024;
/// A log that is not idle after this many completions never will be.
const EVENTS_MAX: u32 = 100_000;

/// One value handed to the log.
#[derive(Clone, Debug)]
pub(super) struct Appended {
    pub slot: Slot,
    pub ballot: Ballot,
    pub chosen: Slot,
    pub value: Vec<u8>,
}

/// What the log must contain.
#[derive(Debug, Default)]
pub(super) struct Model {
    /// All appended entries in order. After a crash, only the recovered ones.
    pub appended: Vec<Appended>,
    /// How many of those were reported durable.
    pub durable: usize,
    /// The length of `appended` when the log was last opened.
    at_start: usize,
    pub ballot: Ballot,
    pub promise_durable: Ballot,
    pub promise_asked: Ballot,
    promises: Vec<(PromiseId, Ballot)>,
    pub applied: Slot,
    pub tails: BTreeMap<LogId, Position>,
    /// The layout of each applied slot.
    pub layouts: BTreeMap<Slot, SlotLayout>,
    pub slot_max: Slot,
    /// Slots before this one have no record that is still kept.
    pub keep_from: Slot,
    /// The other members cover the slots up to here.
    pub peers_cover: Slot,
    /// The value of every slot that was ever applied. It is chosen and never changes again,
    /// whatever this node loses.
    chosen: BTreeMap<Slot, Vec<u8>>,
    values: u64,
}

impl Model {
    /// The latest value and ballot of each slot, after the first `count` entries.
    fn view(&self, count: usize) -> BTreeMap<Slot, (Ballot, &[u8])> {
        let entries = self.appended[..count].iter();
        entries.map(|entry| (entry.slot, (entry.ballot, &entry.value[..]))).collect()
    }

    fn value(&mut self, size: usize) -> Vec<u8> {
        self.values += 1;
        let mut rng = Rng::new(self.values);
        let mut value: Vec<u8> = (0..size).map(|_| rng.next_u64() as u8).collect();
        if let Some(first) = value.first_mut() {
            *first %= 4;
        }
        value
    }
}

/// What a test does to the log.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// A new slot, with a value of this size.
    Append(usize),
    /// Appends the highest slot again with a higher ballot and a new value, unless it is applied.
    Again(usize),
    /// Appends the last applied slot again, with a higher ballot and the same value.
    Repeat,
    /// A promise of a higher ballot.
    Promise,
    /// Applies up to this many slots.
    Apply(u64),
    /// Retains the records of only this many of the latest applied slots.
    Trim(u64),
    /// Handles up to this many completions.
    Events(u32),
    /// Takes completions until nothing is in flight and no timer is near.
    Drain,
    /// Advances time by this many milliseconds, running all work that becomes due.
    Idle(u64),
}

pub(super) struct Fixture {
    pub disk: TestDisk,
    pub options: LogOptions,
    pub feature_level: u16,
    pub parser: Option<crate::RecordParser>,
    pub log: Option<Log>,
    pub model: Model,
    pub failure: Option<LogFailure>,
    /// The damage that the scrub has found.
    pub damaged: Option<Damage>,
    /// The slot of the last snapshot that was reported durable.
    pub snapshot: Option<Slot>,
    pub reads: Vec<(ReadHandle, Result<ReadEntry, ReadError>)>,
    pub checkpoints_used: u32,
    /// Completions taken since the fixture was created.
    pub events: u32,
    /// A fault to inject into the first operation of this kind when the log is next opened from a
    /// checkpoint.
    pub fault_at_open: Option<(OpKind, OpFault)>,
}

pub(super) fn options() -> LogOptions {
    let pool = BlockPool::new(16 << 20);
    let options = LogOptions::new(Incarnation(7), NodeId(1), GroupId(0), pool);
    LogOptions {
        segment_bytes: 64 * KIB as u64,
        entry_bytes_max: 16 * KIB,
        spare_segments: 1,
        sync_entry_after: Some(Duration::from_millis(20)),
        checkpoint_bytes_min: Some(24 * KIB as u64),
        checkpoint_factor: 1,
        ..options
    }
}

pub(super) fn folder() -> String {
    DataDir::group_folder(GroupId(0))
}

pub(super) fn request(options: &LogOptions) -> FormatRequest {
    FormatRequest {
        cluster: "demo".to_owned(),
        incarnation: options.incarnation,
        node: options.node,
        members: vec![Member { node: options.node, address: "host:1".to_owned() }],
        group_count: 1,
        segment_bytes: options.segment_bytes,
        entry_bytes_max: options.entry_bytes_max,
        preallocate_bytes: 0,
    }
}

impl Fixture {
    /// A formatted directory with an open, empty log.
    pub(super) fn new(seed: u64, options: LogOptions) -> Fixture {
        Fixture::on(TestDisk::new(seed, DiskOptions::default()), options)
    }

    pub(super) fn on(mut disk: TestDisk, options: LogOptions) -> Fixture {
        let made = DataDir::format(&mut disk, &request(&options));
        made.expect("an empty directory can be formatted");
        let mut fixture = Fixture::found(disk, options);
        fixture.recover().expect("a formatted log can be opened");
        fixture
    }

    /// Creates a fixture on an existing disk, without opening the log.
    pub(super) fn found(disk: TestDisk, options: LogOptions) -> Fixture {
        Fixture {
            disk,
            options,
            feature_level: 0,
            parser: None,
            log: None,
            model: Model { peers_cover: Slot::MAX, ..Model::default() },
            failure: None,
            damaged: None,
            snapshot: None,
            reads: Vec::new(),
            checkpoints_used: 0,
            events: 0,
            fault_at_open: None,
        }
    }

    pub(super) fn log(&mut self) -> &mut Log {
        self.log.as_mut().expect("the log is open")
    }

    /// Replaces a file with `bytes` (whole blocks), durably, behind the log's back.
    pub(super) fn replace(&mut self, name: &str, bytes: &[u8]) {
        self.disk.remove(name).unwrap();
        let file = self.disk.open(name, FileOptions::CreateNew).unwrap();
        for (index, block) in bytes.chunks(BLOCK_SIZE).enumerate() {
            let mut buffer = self.options.pool.take(BLOCK_SIZE);
            buffer[..BLOCK_SIZE].copy_from_slice(block);
            let offset = (index * BLOCK_SIZE) as u64;
            self.disk.write_at(file, offset, &buffer, BLOCK_SIZE).unwrap();
        }
        self.disk.sync(file).unwrap();
        self.disk.close(file);
    }

    // ---- operations on the log --------------------------------------------------------------

    pub(super) fn append(&mut self, size: usize) -> AppendId {
        let slot = self.model.slot_max.next();
        let value = self.model.value(size);
        self.append_value(slot, value)
    }

    pub(super) fn append_slot(&mut self, slot: Slot, size: usize) -> AppendId {
        let value = self.model.value(size);
        self.append_value(slot, value)
    }

    /// Appends the next slot, with a value that starts with these bytes.
    pub(super) fn append_starting(&mut self, head: &[u8], size: usize) -> AppendId {
        let mut value = self.model.value(size);
        value[..head.len()].copy_from_slice(head);
        self.append_value(self.model.slot_max.next(), value)
    }

    fn append_value(&mut self, slot: Slot, value: Vec<u8>) -> AppendId {
        let value = self.model.chosen.get(&slot).cloned().unwrap_or(value);
        let (ballot, chosen) =
            (self.model.ballot.max(Ballot { round: 1, node: NodeId(1) }), self.model.applied);
        self.model.ballot = ballot;
        let batch = Batch::copy_of(&self.options.pool, &value);
        let layout_bytes_max = ToyLayout::of(&value).layout_bytes_max;
        let entry = Entry { slot, ballot, chosen, batch: &batch, layout_bytes_max };
        let id = self.log.as_mut().expect("the log is open").append(entry);
        self.model.appended.push(Appended { slot, ballot, chosen, value });
        self.model.slot_max = self.model.slot_max.max(slot);
        self.model.promise_asked = self.model.promise_asked.max(ballot);
        assert_eq!(id.0 as usize, self.model.appended.len() - self.model.at_start);
        id
    }

    /// Appends a missing slot, as if it had been fetched from a peer.
    pub(super) fn append_missing(&mut self, slot: Slot, value: &[u8], layout: &SlotLayout) {
        let (ballot, chosen) = (self.model.ballot, self.model.applied);
        let batch = Batch::copy_of(&self.options.pool, value);
        let layout_bytes_max = ToyLayout::of(value).layout_bytes_max;
        let entry = Entry { slot, ballot, chosen, batch: &batch, layout_bytes_max };
        let appended = self.log().append_missing(entry, Rc::new(layout.clone()));
        appended.unwrap_or_else(|why| panic!("slot {slot}: {why}"));
        self.model.appended.push(Appended { slot, ballot, chosen, value: value.to_vec() });
    }

    /// Makes the fixture use a log that the test has opened itself.
    pub(super) fn adopt(&mut self, log: Log) {
        self.log = Some(log);
        self.model.at_start = self.model.appended.len();
        self.model.durable = self.model.at_start;
    }

    /// Reopens the log from its checkpoint, and replays the later slots. The log may lack slots
    /// that peers have.
    pub(super) fn reopen(&mut self) -> Result<(), LogError> {
        let mut tails = BTreeMap::new();
        let restore = &mut |_: Slot, state: &[u8]| {
            tails = decode_tails(state);
            Ok(())
        };
        let options = self.options.clone();
        let (mut log, recovered) = Log::open_from(&mut self.disk, &folder(), options, restore)?;
        log.replay(&mut self.disk, &mut |_, _, batch| {
            Ok(Rc::new(apply_toy(batch.value(), &mut tails)))
        })?;
        // The log does not know that its last slots were chosen. Apply them as if the leader had
        // said so.
        for slot in recovered.chosen.0 + 1..=self.model.applied.0 {
            log.set_layout(Slot(slot), Rc::new(self.model.layouts[&Slot(slot)].clone()));
        }
        self.adopt(log);
        Ok(())
    }

    /// Appends every missing slot that has retained records, as if fetched from peers. Returns
    /// their number.
    pub(super) fn fetch_missing(&mut self) -> u64 {
        let (keep_from, mut fetched) = (self.model.keep_from.max(Slot(1)), 0);
        while let Some((slot, _)) = self.log().missing_from(keep_from) {
            let held = self.model.appended.iter().find(|entry| entry.slot == slot);
            let value = held.expect("it was appended").value.clone();
            let layout = self.model.layouts[&slot].clone();
            self.append_missing(slot, &value, &layout);
            fetched += 1;
        }
        fetched
    }

    pub(super) fn promise(&mut self) {
        let ballot = self.model.ballot.next_for(NodeId(2));
        self.model.ballot = ballot;
        self.model.promise_asked = ballot;
        let id = self.log().promise(ballot);
        self.model.promises.push((id, ballot));
    }

    /// Applies the next slot, if the log contains it.
    pub(super) fn apply(&mut self) -> bool {
        let slot = self.model.applied.next();
        let held = self.model.appended.iter().rev().find(|entry| entry.slot == slot);
        let Some(value) = held.map(|entry| entry.value.clone()) else { return false };
        let layout = apply_toy(&value, &mut self.model.tails);
        self.model.chosen.insert(slot, value);
        self.log().set_layout(slot, Rc::new(layout.clone()));
        self.model.layouts.insert(slot, layout);
        self.model.applied = slot;
        true
    }

    pub(super) fn step(&mut self, step: Step, events_max: u32) {
        match step {
            Step::Append(size) => drop(self.append(size)),
            Step::Again(size) => {
                let slot = self.model.slot_max;
                if slot > self.model.applied {
                    self.model.ballot = self.model.ballot.next_for(NodeId(1));
                    let value = self.model.value(size);
                    self.append_value(slot, value);
                }
            }
            Step::Repeat => {
                let slot = self.model.applied;
                let held = self.model.appended.iter().rev().find(|entry| entry.slot == slot);
                if let Some(value) = held.map(|entry| entry.value.clone()) {
                    self.model.ballot = self.model.ballot.next_for(NodeId(1));
                    self.append_value(slot, value);
                }
            }
            Step::Promise => self.promise(),
            Step::Apply(count) => {
                for _ in 0..count {
                    if !self.apply() {
                        break;
                    }
                }
            }
            Step::Trim(kept) => self.trim(kept),
            Step::Events(count) => {
                for _ in 0..count {
                    if self.events >= events_max || !self.event() {
                        break;
                    }
                }
            }
            Step::Drain => while self.events < events_max && self.event() {},
            Step::Idle(millis) => self.idle(Duration::from_millis(millis), events_max),
        }
    }

    /// Keeps only the records of the last `kept` applied slots.
    pub(super) fn trim(&mut self, kept: u64) {
        let model = &mut self.model;
        let keep_from = Slot(model.applied.next().0.saturating_sub(kept));
        model.keep_from = model.keep_from.max(keep_from);
        let keep_from = model.keep_from;
        model.layouts.retain(|slot, _| *slot >= keep_from);
    }

    /// Runs the script, stopping early once the fixture has handled `events_max` completions.
    pub(super) fn play(&mut self, script: &[Step], events_max: u32) {
        for step in script {
            if self.events >= events_max || self.failure.is_some() {
                return;
            }
            self.step(*step, events_max);
        }
    }

    // ---- the loop ---------------------------------------------------------------------------

    /// Submits and takes one completion. Returns `false` when nothing is in flight; does not wait
    /// for timers.
    pub(super) fn event(&mut self) -> bool {
        let reads = self.reads.len();
        self.submit();
        match self.disk.pop_next() {
            Some(event) => {
                self.complete(event);
                true
            }
            None => self.reads.len() > reads,
        }
    }

    pub(super) fn submit(&mut self) {
        let now = self.disk.now();
        if self.log().checkpoint_due() {
            let (applied, state) = (self.model.applied, encode_tails(&self.model.tails));
            self.log().begin_checkpoint(applied);
            self.log().write_checkpoint(state);
        }
        let Model { keep_from, peers_cover, .. } = self.model;
        self.log().set_needs(keep_from, peers_cover);
        let (log, mut out) = (self.log.as_mut().expect("the log is open"), Vec::new());
        self.parser.into_iter().for_each(|parser| log.set_record_parser(parser));
        log.set_feature_level(self.feature_level);
        log.poll_reads(now, &mut self.disk, &mut out);
        log.submit(now, &mut self.disk);
        self.report(out);
    }

    /// Advances time, running all work that becomes due.
    pub(super) fn idle(&mut self, time: Duration, events_max: u32) {
        let end = self.disk.now() + time;
        for _ in 0..EVENTS_MAX {
            self.submit();
            if self.events >= events_max || self.damaged.is_some() {
                return;
            }
            let due = self.log().next_deadline().unwrap_or(end).min(end);
            let due = due.max(self.disk.now() + Duration::from_nanos(1));
            match self.disk.pop_until(due) {
                Some(event) => self.complete(event),
                None if self.disk.now() >= end => return,
                None => {}
            }
        }
        panic!("the log does not come to rest");
    }

    /// Lets time pass until the scrub has verified everything, or has found damage.
    pub(super) fn scrub(&mut self) -> Option<Damage> {
        for _ in 0..EVENTS_MAX {
            if self.damaged.is_some() || self.log().stats().unverified_segments == 0 {
                return self.damaged.take();
            }
            self.idle(Duration::from_millis(10), u32::MAX);
        }
        panic!("the scrub does not end");
    }

    /// Delivers a completion to the log, and updates the model with the resulting events.
    pub(super) fn complete(&mut self, event: DiskEvent) {
        self.events += 1;
        assert!(self.events < EVENTS_MAX, "the log does not come to rest");
        let now = self.disk.now();
        let mut out = Vec::new();
        let log = self.log.as_mut().expect("the log is open");
        let result = log.on_disk_event(now, &mut self.disk, event, &mut out);
        if self.failure.is_some() {
            assert!(result.is_err(), "a failed log stays failed");
            assert!(out.is_empty(), "a failed log reports nothing: {out:?}");
        }
        self.failure = self.failure.take().or(result.err());
        self.report(out);
    }

    fn report(&mut self, out: Vec<LogEvent>) {
        for event in out {
            match event {
                LogEvent::Durable(id) => {
                    let count = self.model.at_start + id.0 as usize;
                    assert!(count > self.model.durable, "durability is reported once");
                    assert!(count <= self.model.appended.len(), "of what was appended");
                    self.model.durable = count;
                }
                LogEvent::PromiseDurable(id) => {
                    let known = self.model.promises.iter().find(|(promise, _)| *promise == id);
                    let ballot = known.expect("of a promise that was asked for").1;
                    assert!(ballot >= self.model.promise_durable, "promises only rise");
                    self.model.promise_durable = ballot;
                }
                LogEvent::SnapshotDurable(slot) => self.snapshot = Some(slot),
                LogEvent::Read { handle, result } => self.reads.push((handle, result)),
                LogEvent::Damaged(damage) => self.damaged = Some(damage),
            }
        }
    }

    // ---- crashes ----------------------------------------------------------------------------

    pub(super) fn kill(&mut self, rng: &mut Rng) {
        self.log = None;
        self.disk.kill(rng);
    }

    pub(super) fn power_loss(&mut self, rng: &mut Rng) {
        self.log = None;
        self.disk.power_loss(rng);
    }

    /// Reopens the log without checking it against the model, for startups that may fail.
    pub(super) fn recover_quietly(&mut self) -> Result<LogRecovered, LogError> {
        let opened = Log::open(&mut self.disk, &folder(), self.options.clone());
        opened.map(|(_, recovered)| recovered)
    }

    /// Opens the log again and compares it with the model.
    pub(super) fn recover(&mut self) -> Result<LogRecovered, LogError> {
        let report = self.inspect();
        if report.groups[0].trimmed > 0 {
            return self.recover_trimmed(&report);
        }
        let opened = Log::open(&mut self.disk, &folder(), self.options.clone());
        let (mut log, recovered) = match opened {
            Ok(opened) => opened,
            Err(error) => {
                if !matches!(error, LogError::Io { .. }) {
                    assert!(!report.damage.is_empty(), "refused but found sound: {error}");
                }
                return Err(error);
            }
        };
        if !report.damage.is_empty() {
            // Startup skipped the damaged data, so the scrub must find the damage where `inspect`
            // did.
            drop(log);
            return self.recover_damaged(&report.damage[0]);
        }
        assert_agree(&report, &recovered);
        let mut tails = BTreeMap::new();
        let mut held = BTreeMap::new();
        let layouts = &self.model.layouts;
        log.replay(&mut self.disk, &mut |slot, ballot, batch| {
            let stands = apply_toy(batch.value(), &mut tails);
            let was = layouts.get(&slot);
            assert!(
                was.is_none_or(|was| *was == stands),
                "slot {slot} at ballot {ballot} has moved from {was:?} to {stands:?}"
            );
            held.insert(slot, (ballot, batch.value().to_vec()));
            Ok(Rc::new(stands))
        })?;
        drop(log);
        assert_eq!(held.len() as u64, recovered.chosen.0, "every chosen slot is replayed");
        for (slot, ballot, batch) in &recovered.accepted {
            assert!(*slot > recovered.chosen, "accepted slots lie above the chosen ones");
            held.insert(*slot, (*ballot, batch.value().to_vec()));
        }
        self.check(&recovered, &held, Slot::NONE);
        let log = self.open_from_checkpoint(&recovered, &tails)?;
        self.log = Some(log);
        self.restart_model(&recovered, tails);
        self.find_placed();
        Ok(recovered)
    }

    /// Like [`Fixture::recover`], for a log that needs its checkpoint.
    fn recover_trimmed(&mut self, report: &InspectReport) -> Result<LogRecovered, LogError> {
        let (mut tails, mut from) = (BTreeMap::new(), Slot::NONE);
        let mut restore = |slot: Slot, state: &[u8]| {
            (tails, from) = (decode_tails(state), slot);
            Ok(())
        };
        let options = self.options.clone();
        let opened = Log::open_from(&mut self.disk, &folder(), options, &mut restore);
        let (mut log, recovered) = match opened {
            Ok(opened) => opened,
            Err(error) => {
                let is_known = matches!(error, LogError::Io { .. }) || !report.damage.is_empty();
                assert!(is_known, "refused but found sound: {error}");
                return Err(error);
            }
        };
        assert_eq!(report.damage, []);
        assert_agree(report, &recovered);
        let mut held = BTreeMap::new();
        log.replay(&mut self.disk, &mut |slot, ballot, batch| {
            held.insert(slot, (ballot, batch.value().to_vec()));
            Ok(Rc::new(apply_toy(batch.value(), &mut tails)))
        })?;
        for (slot, ballot, batch) in &recovered.accepted {
            held.insert(*slot, (*ballot, batch.value().to_vec()));
        }
        self.check(&recovered, &held, from);
        assert!(log.trimmed() < self.model.keep_from, "a kept slot is gone");
        self.checkpoints_used += 1;
        self.log = Some(log);
        self.restart_model(&recovered, tails);
        self.find_placed();
        Ok(recovered)
    }

    /// Checks that the scrub finds this damage, which startup did not notice.
    fn recover_damaged(&mut self, damage: &Damage) -> Result<LogRecovered, LogError> {
        assert!(!self.options.verify_at_start, "opened but found damaged: {damage}");
        let tails = self.model.tails.clone();
        let take = &mut |_: Slot, _: &[u8]| Ok(());
        let options = self.options.clone();
        let (log, recovered) = Log::open_from(&mut self.disk, &folder(), options, take)?;
        self.log = Some(log);
        self.damaged = None;
        // Keep the model's tails instead of replaying, since a replay may stop at the damage.
        self.model.tails = tails;
        let found = self.scrub().unwrap_or_else(|| panic!("the scrub passes over {damage}"));
        assert_eq!((&found.file, found.offset), (&damage.file, damage.offset), "{found}; {damage}");
        Err(LogError::Corrupt(found)).map(|()| recovered)
    }

    /// Opens the log once more, from a checkpoint if there is one. The slots after it must lead to
    /// the same state as all slots.
    fn open_from_checkpoint(
        &mut self,
        recovered: &LogRecovered,
        tails: &BTreeMap<LogId, Position>,
    ) -> Result<Log, LogError> {
        let mut restored = BTreeMap::new();
        let mut from = Slot::NONE;
        let mut restore = |slot: Slot, state: &[u8]| {
            (restored, from) = (decode_tails(state), slot);
            Ok(())
        };
        let options = self.options.clone();
        if let Some((kind, fault)) = self.fault_at_open.take() {
            self.disk.inject(kind, 0, fault);
        }
        let opened = Log::open_from(&mut self.disk, &folder(), options, &mut restore)?;
        let (mut log, again) = opened;
        assert_eq!(again.checkpoint, from);
        assert_eq!((again.promised, again.chosen), (recovered.promised, recovered.chosen));
        assert_eq!(again.entries, recovered.entries);
        let sync_entries = |found: &LogRecovered| -> Vec<_> {
            let accepted = found.accepted.iter();
            accepted.map(|(slot, at, batch)| (*slot, *at, batch.checksum())).collect()
        };
        assert_eq!(sync_entries(&again), sync_entries(recovered));
        let mut next = from;
        log.replay(&mut self.disk, &mut |slot, _, batch| {
            next = next.next();
            assert_eq!(slot, next, "slots after the checkpoint are replayed in order");
            Ok(Rc::new(apply_toy(batch.value(), &mut restored)))
        })?;
        assert_eq!((next, &restored), (recovered.chosen, tails), "from slot {from}");
        self.checkpoints_used += u32::from(from > Slot::NONE);
        Ok(log)
    }

    /// Asserts that the index can locate the records of every applied slot.
    fn find_placed(&mut self) {
        let log = self.log.as_ref().expect("the log is open");
        for (slot, layout) in &self.model.layouts {
            for span in &layout.spans {
                match log.slot_at(span.log, span.first) {
                    PositionLookup::Slot { slot: at, .. } => assert_eq!(at, *slot),
                    PositionLookup::OnDisk => {}
                    PositionLookup::Unknown => panic!("slot {slot} is not found by {span:?}"),
                }
            }
        }
    }

    /// Checks a recovery against the model. `held` has the recovered slots above `from`.
    fn check(
        &self,
        recovered: &LogRecovered,
        held: &BTreeMap<Slot, (Ballot, Vec<u8>)>,
        from: Slot,
    ) {
        let model = &self.model;
        assert!(self.prefix(recovered, held, from).is_some(), "{}", self.explain(recovered, held));
        assert!(
            recovered.promised >= model.promise_durable,
            "the promise {} went down to {}",
            model.promise_durable,
            recovered.promised
        );
        assert!(recovered.promised <= model.promise_asked, "a promise was invented");
        let told =
            model.applied.max(model.appended.iter().map(|e| e.chosen).max().unwrap_or_default());
        assert!(recovered.chosen <= told, "chosen was invented");
    }

    /// The length of the shortest prefix of the appended entries that matches the recovered log and
    /// includes all durable ones.
    fn prefix(
        &self,
        recovered: &LogRecovered,
        held: &BTreeMap<Slot, (Ballot, Vec<u8>)>,
        from: Slot,
    ) -> Option<usize> {
        let model = &self.model;
        (model.durable..=model.appended.len()).find(|count| {
            let told = model.appended[..*count].iter().map(|entry| entry.chosen).max();
            let view = model.view(*count).split_off(&from.next());
            recovered.chosen >= told.unwrap_or_default()
                && view.len() == held.len()
                && view.iter().zip(held).all(|((slot, (ballot, value)), (at, (b, v)))| {
                    // A chosen slot may have two entries with the same value.
                    slot == at && *value == v && (ballot == b || *slot <= recovered.chosen)
                })
        })
    }

    fn explain(
        &self,
        recovered: &LogRecovered,
        held: &BTreeMap<Slot, (Ballot, Vec<u8>)>,
    ) -> String {
        let slots = |slots: Vec<Slot>| format!("{slots:?}");
        format!(
            "{} entries of {} appended were durable (slots {}), but found: chosen {}, slots {}",
            self.model.durable,
            self.model.appended.len(),
            slots(self.model.appended.iter().map(|entry| entry.slot).collect()),
            recovered.chosen,
            slots(held.keys().copied().collect()),
        )
    }

    fn restart_model(&mut self, recovered: &LogRecovered, tails: BTreeMap<LogId, Position>) {
        let mut held = BTreeMap::new();
        let model = &mut self.model;
        // `check` has validated the recovery, so the model now adopts the recovered state.
        for entry in &model.appended {
            if entry.slot <= recovered.chosen {
                held.insert(entry.slot, (entry.ballot, entry.value.clone()));
            }
        }
        for (slot, ballot, batch) in &recovered.accepted {
            held.insert(*slot, (*ballot, batch.value().to_vec()));
        }
        let count = self.prefix(recovered, &held, Slot::NONE).expect("checked before");
        let model = &mut self.model;
        model.appended.truncate(count);
        model.durable = count;
        model.at_start = count;
        model.promise_durable = recovered.promised;
        model.promise_asked = recovered.promised;
        model.ballot = model.ballot.max(recovered.promised);
        model.promises.clear();
        model.applied = recovered.chosen;
        model.keep_from = model.keep_from.min(recovered.chosen.next());
        model.tails = tails;
        model.slot_max = model.appended.iter().map(|entry| entry.slot).max().unwrap_or_default();
        let applied = model.applied;
        model.layouts.retain(|slot, _| *slot <= applied);
        self.failure = None;
        self.damaged = None;
        self.reads.clear();
    }

    pub(super) fn inspect(&mut self) -> InspectReport {
        inspect(&mut self.disk, &mut |_| {}).expect("the directory is formatted")
    }

    pub(super) fn segment(number: u64) -> String {
        format!("{}/{}", folder(), crate::format::headers::segment_name(number))
    }
}

fn assert_agree(report: &InspectReport, recovered: &LogRecovered) {
    assert_eq!(report.not_read, [], "what can be opened can be read");
    assert_eq!(report.groups[0].chosen, recovered.chosen.0, "inspect and recovery agree");
    if report.groups[0].trimmed == 0 {
        assert_eq!(report.groups[0].entries, recovered.entries);
    }
    assert_eq!(report.groups[0].torn_bytes, recovered.torn_bytes);
    assert_eq!(report.groups[0].promised, recovered.promised.into());
}

/// The state of the toy state machine, as it is in a checkpoint.
pub(super) fn encode_tails(tails: &BTreeMap<LogId, Position>) -> Vec<u8> {
    let tail = |(log, tail): (&LogId, &Position)| {
        log.0.to_le_bytes().into_iter().chain(tail.0.to_le_bytes())
    };
    tails.iter().flat_map(tail).collect()
}

fn decode_tails(state: &[u8]) -> BTreeMap<LogId, Position> {
    let (tails, rest) = state.as_chunks::<12>();
    assert!(rest.is_empty());
    let tail = |bytes: &[u8; 12]| {
        let (log, tail) = bytes.split_first_chunk::<4>().expect("four bytes");
        let tail = tail.try_into().expect("eight bytes");
        (LogId(u32::from_le_bytes(*log)), Position(u64::from_le_bytes(tail)))
    };
    tails.iter().map(tail).collect()
}

/// Both ways to make writes durable.
pub(super) const SYNCS: [LogSync; 2] = [LogSync::Dsync, LogSync::WriteThenFsync];
