//! Tests of cases that the simulator's clients do not reach: limits, pagination, and incremental
//! checkpoints. The simulator checks everything else against its model.

use loggos_base::rng::Rng;
use loggos_protocol::kv::{
    Alarm, AlarmKind, ChangeRequest, Compare, Delete, EventQuery, Field, ImportEnd, ImportPart,
    KeyRange, LeaseId, LeaseStatus, Once, Op, Put, Range, Settings, SpaceStatus, Txn,
    VALUE_BYTES_MAX,
};

use super::*;

#[derive(Default)]
struct Fixture(KeySpaces);

impl Fixture {
    fn send(&mut self, once: Option<Once>, change: Change) -> Result<Reply, AppendRejection> {
        let block = ChangeRequest { space: "s".to_owned(), once, change }.to_block();
        let reply = self.0.apply(Slot(1), &block, (TokenId::NONE, None))?;
        Ok(Reply::decode(reply).unwrap())
    }

    fn change(&mut self, change: Change) -> Outcome {
        self.0.begin_slot(1);
        self.send(None, change).unwrap().outcome
    }

    /// Applies a change to a whole key space, and returns whether it had an effect.
    fn administer(&mut self, space: &str, change: SpaceChange) -> Result<bool, Rejection> {
        let block = SpaceRequest { space: space.to_owned(), once: None, change }.to_block();
        self.0.begin_slot(EXTENDED_FEATURE_LEVEL);
        let reply = self.0.apply(Slot(1), &block, (TokenId::NONE, None)).unwrap();
        match Reply::decode(reply).unwrap().outcome {
            Outcome::Txn(result) => Ok(result.succeeded),
            Outcome::Rejected(why) => Err(why),
            other => panic!("{other:?}"),
        }
    }

    fn op(&mut self, op: impl Into<Op>) -> Outcome {
        self.change(Change::Txn(Txn::of(op)))
    }

    fn query(&self, query: Query) -> Outcome {
        self.0.query(Slot(1), "s", &query).outcome
    }

    fn status(&self) -> SpaceStatus {
        let Outcome::Status(status) = self.query(Query::Status) else { panic!("no status") };
        status
    }

    fn tick(&mut self, elapsed_ms: u64) {
        assert!(self.0.tick(Tick { after: self.0.ticks(), elapsed_ms }));
    }

    fn fill(&mut self, keys: usize) {
        (0..keys).for_each(|number| drop(self.op(Put::new(format!("{number:06}"), ""))));
    }

    fn encoded(&self) -> Vec<u8> {
        let mut out = Vec::new();
        assert!(self.0.begin_encoding().advance(&mut out, usize::MAX));
        out
    }
}

fn once(sequence: u64, sequence_min: u64) -> Option<Once> {
    Some(Once { client: "c".into(), sequence, sequence_min, keep_s: 20 })
}

fn put(value: &'static str) -> Change {
    Change::Txn(Txn::of(Put::new("k", value)))
}

#[test]
fn a_full_key_space_heals_by_deletion_and_compaction() {
    let mut keys = Fixture::default();
    keys.change(Change::Configure(Settings { quota_bytes: 1000, history_revisions: 0 }));
    keys.fill(8);
    let full = Outcome::Rejected(Rejection::NoSpace);
    assert_eq!((keys.status().keys, keys.status().has_alarm), (7, true));
    assert_eq!(keys.change(Change::Grant(LeaseId::NONE, 5)), full);
    keys.op(Delete::new(KeyRange::prefix("")));
    assert_eq!(keys.change(put("")), full, "the history counts");
    keys.change(Change::Compact(keys.0.revision("s")));
    while keys.0.tick_interval_ms() == Some(0) {
        keys.tick(0);
    }
    assert_ne!(keys.change(put("")), full);
    assert!(!keys.status().has_alarm);
}

#[test]
fn a_history_of_fixed_length_needs_no_ticks() {
    let mut keys = Fixture::default();
    keys.change(Change::Configure(Settings { history_revisions: 10, ..Settings::default() }));
    for _ in 0..1000 {
        keys.change(put("v"));
        assert!(keys.status().bytes <= 12 * 130 && keys.0.tick_interval_ms().is_none());
    }
    assert_eq!(keys.status().compacted, Revision(991));
}

#[test]
fn a_tick_counts_only_behind_the_one_that_it_names() {
    let mut keys = Fixture::default();
    keys.change(Change::Grant(LeaseId(7), 1));
    keys.op(Put::new("k", "v").with_lease(LeaseId(7)));
    // Even a long first tick must not expire the lease, since it includes time before the grant.
    [3_600_000, 250, 250, 250, 250].into_iter().for_each(|elapsed_ms| keys.tick(elapsed_ms));
    assert!(!keys.0.tick(Tick { after: 2, elapsed_ms: 250 }));
    assert_eq!(keys.status().keys, 1);
    keys.tick(1);
    assert_eq!((keys.status().keys, keys.0.tick_interval_ms()), (0, None));
}

#[test]
fn replies_are_kept_until_they_are_confirmed_or_old() {
    let mut keys = Fixture::default();
    let first = keys.send(once(5, 0), put("a")).unwrap();
    keys.send(once(3, 0), put("b")).unwrap();
    assert_eq!(keys.send(once(5, 4), put("a")), Ok(first));
    let mut rejection = |sequence, value| keys.send(once(sequence, 0), put(value)).unwrap().outcome;
    assert_eq!(rejection(5, "other"), Outcome::Rejected(Rejection::SequenceReused));
    assert_eq!(rejection(3, "b"), Outcome::Rejected(Rejection::Forgotten));
    assert_eq!(keys.0.revision("s"), Revision(3));
    let mut ticks = 0;
    while let Some(interval_ms) = keys.0.tick_interval_ms() {
        keys.tick(interval_ms);
        ticks += 1;
    }
    assert_eq!((ticks, keys.0.usage.reply_bytes), (7, 0), "20 s, and the longest step");
}

#[test]
fn a_client_with_many_replies_waits_for_its_oldest_change() {
    let mut keys = Fixture::default();
    keys.op(Put::new("large", vec![0; VALUE_BYTES_MAX]));
    let read = || Change::Txn(Txn::of(Range::new(KeyRange::key("large"))));
    (1..=5).for_each(|sequence| drop(keys.send(once(sequence, 0), read()).unwrap()));
    assert_eq!(keys.send(once(6, 0), put("")), Err(AppendRejection::Busy));
    assert!(keys.send(once(0, 0), put("")).is_ok() && keys.send(once(6, 6), put("")).is_ok());
    keys.0.begin_slot(1);
    assert_eq!((0..100).filter(|_| keys.send(None, read()).is_ok()).count(), 17, "in one slot");
}

#[test]
fn no_request_does_unbounded_work() {
    let mut keys = Fixture::default();
    keys.fill(TXN_KEYS_MAX + 1);
    let (all, most) = (KeyRange::prefix(""), KeyRange::starting_at("000001"));
    assert_eq!(keys.op(Delete::new(all.clone())), Outcome::Rejected(Rejection::TooManyKeys));
    let Outcome::Range(page, next) = keys.query(Query::Range(Range::new(all.clone()))) else {
        panic!("no page");
    };
    assert_eq!(next, Some(format!("{:06}", page.kvs.len()).into()));

    let compares = vec![Compare { keys: most.clone(), ..Compare::equal("", Field::Version(1)) }];
    let scan = || Change::Txn(Txn { compares: compares.clone(), ..Txn::default() });
    assert!(keys.send(None, scan()).is_ok());
    assert_eq!(keys.send(None, scan()), Err(AppendRejection::Busy), "it is the third of its slot");

    // The events of this one revision span several pages.
    keys.op(Delete::new(most));
    let from = keys.0.revision("s");
    let mut wanted = EventQuery { keys: all, from, skip: 0, with_previous: true, wait_ms: 0 };
    let (mut deleted, mut pages) = (Vec::new(), 0);
    while wanted.from == from {
        let Outcome::Events(page) = keys.query(Query::Events(wanted.clone())) else { panic!() };
        deleted.extend(page.events.into_iter().map(|event| event.previous.unwrap().key));
        (wanted.from, wanted.skip, pages) = (page.next, page.skip, pages + 1);
    }
    let all = Range::new(KeyRange::prefix(""));
    assert!(matches!(keys.op(all), Outcome::Txn(_)), "tombstones are not in its way");
    assert!(pages > 1 && deleted.len() == TXN_KEYS_MAX && deleted.is_sorted_by(|a, b| a < b));
}

#[test]
fn a_higher_feature_level_permits_wider_deletions() {
    let mut keys = Fixture::default();
    keys.fill(70_000);
    let delete = Change::Txn(Txn::of(Delete::new(KeyRange::prefix(""))));
    assert_eq!(keys.administer("s", SpaceChange::Keys(delete)), Ok(true));
    assert_eq!((keys.status().keys, keys.0.revision("s")), (0, Revision(70_002)));
}

fn events_from(revision: u64) -> EventQuery {
    let (keys, from) = (KeyRange::prefix(""), Revision(revision));
    EventQuery { keys, from, skip: 0, with_previous: true, wait_ms: 0 }
}

#[test]
fn a_running_watch_gets_compacted_events_until_they_are_evicted() {
    let mut keys = Fixture::default();
    for value in ["a", "b", "c"] {
        keys.change(put(value));
        keys.fill(2);
        keys.op(Delete::new(KeyRange::prefix("0")));
    }
    let queries = (2..=13).map(events_from).chain([EventQuery { skip: 1, ..events_from(5) }]);
    let before = Vec::from_iter(queries.map(|of| (keys.query(Query::Events(of.clone())), of)));
    keys.change(Change::Compact(Revision(13)));
    // Check twice: compaction frees some of the events at once, and the tick frees the rest.
    for _ in 0..2 {
        for (page, query) in &before {
            assert_eq!(keys.query(Query::Events(query.clone().resumed())), *page);
        }
        keys.tick(0);
    }
    let compacted = |first| Outcome::Rejected(Rejection::Compacted(Revision(first)));
    assert_eq!(keys.query(Query::Events(events_from(12))), compacted(13), "a new watch");
    let restarted = Fixture(KeySpaces::decode(&mut Reader::new(&keys.encoded())).unwrap());
    assert_eq!(restarted.query(Query::Events(events_from(12).resumed())), compacted(13));
    (0..7).for_each(|_| drop(keys.op(Put::new("k", vec![0; VALUE_BYTES_MAX]))));
    keys.change(Change::Compact(Revision(20)));
    keys.tick(0);
    assert_eq!(keys.query(Query::Events(events_from(13).resumed())), compacted(20));
}

/// One part of an import, with a single key that has a one-second lease.
fn stage(import: u64, key: &str, lease: u64) -> SpaceChange {
    let (key, lease, at) = (key.to_owned().into(), LeaseId(lease), Revision(5));
    let kv = KeyValue {
        key,
        create_revision: at,
        mod_revision: at,
        version: 1,
        lease,
        value: "".into(),
    };
    let leases = vec![LeaseStatus { id: lease, ttl_s: 1, remaining_ms: 0, keys: Vec::new() }];
    SpaceChange::Stage(ImportPart { import, leases, keys: vec![kv] })
}

fn commit(import: u64, parts: u64, revision: u64) -> SpaceChange {
    SpaceChange::Commit(ImportEnd { import, parts, revision: Revision(revision) })
}

#[test]
fn an_import_appears_whole_or_not_at_all() {
    let mut keys = Fixture::default();
    let steps = [
        (stage(1, "a", 1), Ok(true)),
        (stage(2, "x", 1), Ok(true)),
        (stage(1, "b", 2), Ok(true)),
        (commit(1, 2, 90), Ok(false)),
        (stage(3, "c", 1), Ok(true)),
        (stage(3, "c", 2), Err(Rejection::DuplicateKey)),
        (stage(3, "d", 2), Ok(true)),
    ];
    for (step, result) in steps {
        assert_eq!(keys.administer("s", step), result);
        (0..5).for_each(|_| keys.tick(400));
        assert_eq!((keys.status().keys, keys.0.revision("s")), (0, Revision(1)));
    }
    assert_eq!(keys.administer("s", commit(3, 2, 90)), Ok(true));
    keys.tick(400);
    assert_eq!((keys.status().keys, keys.0.revision("s")), (2, Revision(90)));
    assert_eq!(keys.administer("s", stage(4, "e", 3)), Ok(false));
    let compacted = Outcome::Rejected(Rejection::Compacted(Revision(91)));
    assert_eq!(keys.query(Query::Events(events_from(90).resumed())), compacted);
    (0..5).for_each(|_| keys.tick(400));
    let Outcome::Events(expired) = keys.query(Query::Events(events_from(91))) else { panic!() };
    assert_eq!(expired.events.len(), 2);
}

#[test]
fn a_removed_key_space_frees_its_place_and_keeps_its_revision() {
    let (mut keys, write) = (Fixture::default(), || SpaceChange::Keys(put("")));
    keys.fill(5);
    (1..SPACES_MAX).for_each(|name| assert!(keys.administer(&name.to_string(), write()).unwrap()));
    assert_eq!(keys.administer("new", write()), Err(Rejection::NoSpace));
    assert_eq!([(); 2].map(|()| keys.administer("s", SpaceChange::Remove)), [Ok(true), Ok(false)]);
    keys.change(Change::KeepAlive(LeaseId(1)));
    for name in SPACES_MAX..NAMES_MAX + 2 {
        for change in [write(), SpaceChange::Remove] {
            assert_eq!(keys.administer(&name.to_string(), change), Ok(true));
        }
    }
    keys.change(put(""));
    assert_eq!((keys.status().keys, keys.0.revision("s")), (1, Revision(8)));
    assert!(KeySpaces::decode(&mut Reader::new(&keys.encoded())) == Some(keys.0));
}

fn random_change(keys: &mut Fixture, rng: &mut Rng, sequence: u64) {
    let (key, lease) = (format!("k{}", rng.below(40)), LeaseId(rng.below(4)));
    let change = match rng.below(12) {
        4 if rng.below(3) == 0 => {
            let alarm = Alarm { kind: AlarmKind::NoSpace, member: 1 };
            let alarm = SpaceChange::SetAlarm(alarm, rng.below(4) == 0);
            let steps = [SpaceChange::Remove, stage(1, &key, 7), alarm, commit(1, 1, sequence)];
            for step in steps.into_iter().filter(|_| rng.below(3) > 0) {
                _ = keys.administer("s", step);
            }
            return;
        }
        0 => Change::Grant(lease, 1),
        1 => Change::Compact(Revision(keys.0.revision("s").0.saturating_sub(rng.below(20)))),
        2 => Change::Txn(Txn::of(Delete::new(KeyRange::prefix(key)))),
        3 if keys.0.is_used() => return keys.tick(400),
        _ => Change::Txn(Txn::of(Put::new(key, sequence.to_string()).with_lease(lease))),
    };
    keys.0.begin_slot(1);
    keys.send(once(sequence, sequence.saturating_sub(3)), change).unwrap();
}

#[test]
fn a_checkpoint_is_of_its_moment_and_goes_on_alike() {
    for seed in 0..30 {
        let (mut keys, mut rng) = (Fixture::default(), Rng::new(seed));
        (0..300).for_each(|sequence| random_change(&mut keys, &mut rng, sequence));
        let (whole, mut encoding, mut sliced) =
            (keys.encoded(), keys.0.begin_encoding(), Vec::new());
        assert!(whole.len() <= keys.0.encoded_bytes_max());
        let mut restored = Fixture(KeySpaces::decode(&mut Reader::new(&whole)).unwrap());
        for sequence in 300.. {
            random_change(&mut restored, &mut rng.clone(), sequence);
            random_change(&mut keys, &mut rng, sequence);
            let until = sliced.len() + 10;
            if encoding.advance(&mut sliced, until) {
                break;
            }
        }
        assert_eq!(sliced, whole, "seed {seed}");
        assert!(restored.0 == keys.0 && restored.status() == keys.status(), "seed {seed}");
    }
}

#[test]
fn a_damaged_checkpoint_is_refused_or_usable() {
    let (mut keys, mut rng) = (Fixture::default(), Rng::new(1));
    (0..60).for_each(|sequence| random_change(&mut keys, &mut rng, sequence));
    let (whole, mut refused) = (keys.encoded(), 0);
    for at in 0..whole.len() {
        let mut damaged = whole.clone();
        damaged[at] ^= 1 << rng.below(8);
        match KeySpaces::decode(&mut Reader::new(&damaged)).map(Fixture) {
            Some(mut keys) => (60..100).for_each(|next| random_change(&mut keys, &mut rng, next)),
            None => refused += 1,
        }
    }
    assert!(refused > whole.len() / 3, "{refused} of {}", whole.len());
}
