//! Tests of the coordinator's state machine, with a `Vec` in place of the shard's log.

mod consumers;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use loggos_gateway_common::kafka::groups::{Record, Stored};

use super::coordinator::Coordinator;
use super::expiry::Starts;
use super::messages::*;
use super::settings::Settings;
use crate::error::Code;

const SESSION_S: u64 = 10;
const REBALANCE_S: u64 = 60;
const DAY_S: u64 = 24 * 60 * 60;
/// A consumer's subscription to the topic `t`.
const SUBSCRIPTION: &[u8] = b"\0\0\0\0\0\x01\0\x01t";
const DONE: Result<Reply, Code> = Ok(Reply::Done);

struct Fixture {
    coordinator: Coordinator,
    log: Vec<Bytes>,
    replies: BTreeMap<Handle, Result<Reply, Code>>,
    last_handle: Handle,
    /// The id of every topic and the start of its partition 0, unless the topics are deleted.
    topic: Option<(u128, u64)>,
}

fn join(identity: &Identity, protocols: &[&str]) -> Join {
    let profile = Profile {
        identity: identity.clone(),
        session_timeout: Duration::from_secs(SESSION_S),
        rebalance_timeout: Duration::from_secs(REBALANCE_S),
        protocols: protocols.iter().map(|name| (name.to_string(), SUBSCRIPTION.into())).collect(),
        ..Profile::default()
    };
    Join { profile, protocol_type: "consumer".into(), accepts_id_first: false }
}

fn newcomer(instance: Option<&str>) -> Identity {
    Identity { member: String::new(), instance: instance.map(str::to_owned) }
}

fn outsider() -> Claim {
    Claim { generation: -1, ..Claim::default() }
}

fn offsets(
    topic: &str,
    topic_id: u128,
    partitions: impl IntoIterator<Item = i32>,
) -> OffsetsByTopic {
    let offset = Offset { offset: 7, leader_epoch: 3, metadata: "note".into() };
    let partitions = partitions.into_iter().map(|index| (index, offset.clone())).collect();
    [(topic.to_owned(), TopicOffsets { topic_id, partitions })].into()
}

impl Fixture {
    fn load(log: &[Bytes]) -> Fixture {
        let mut stored = Stored::default();
        log.iter().for_each(|bytes| stored.replay(Record::decode(bytes.clone()).unwrap()));
        let settings = Settings { bytes_max: 64 << 10, ..Settings::default() };
        let coordinator = Coordinator::new(stored, settings, (log.len() as u128) << 64);
        let (log, replies) = (log.to_vec(), BTreeMap::new());
        Fixture { coordinator, log, replies, last_handle: Handle(0), topic: None }
    }

    /// Builds a stable consumer group of two members, led by the first. Each member's assignment is
    /// its own id.
    fn stable(instances: [Option<&str>; 2]) -> (Fixture, [Claim; 2]) {
        let mut fixture = Fixture::load(&[]);
        let handles = instances.map(|instance| fixture.join(&newcomer(instance)));
        fixture.pass(3);
        let claims = [0, 1].map(|index| fixture.joined(handles[index], instances[index]));
        let follower = fixture.synchronize(&claims[1], &[]);
        assert!(fixture.replies.is_empty(), "the follower waits for the leader");
        let leader = fixture.synchronize(&claims[0], &claims);
        assert_eq!(fixture.assignment(leader), claims[0].identity.member);
        assert_eq!(fixture.assignment(follower), claims[1].identity.member);
        (fixture, claims)
    }

    fn pass(&mut self, seconds: u64) {
        self.coordinator.tick(Duration::from_secs(seconds));
        let effects = self.coordinator.take_effects();
        self.log.extend(effects.records.iter().map(Record::encode));
        self.replies.extend(effects.replies);
        if !effects.idle_topics.is_empty() {
            let found = self.topic.map(|(id, start)| (id, [(0, start)].into()));
            let starts = effects.idle_topics.into_iter().map(|name| (name, found.clone()));
            self.coordinator.expire(&Starts(starts.collect()));
            self.pass(0);
        }
    }

    fn send(&mut self, request: Request) -> Handle {
        self.last_handle.0 += 1;
        self.coordinator.serve(self.last_handle, "group", request);
        self.pass(0);
        self.last_handle
    }

    fn ask(&mut self, request: Request) -> Result<Reply, Code> {
        let handle = self.send(request);
        self.replies.remove(&handle).expect("an immediate reply")
    }

    fn join(&mut self, identity: &Identity) -> Handle {
        self.send(Request::Join(join(identity, &["range"])))
    }

    fn joined(&mut self, handle: Handle, instance: Option<&str>) -> Claim {
        match self.replies.remove(&handle) {
            Some(Ok(Reply::Joined(Joined::Generation { header, member, members }))) => {
                assert_eq!(members.is_empty(), header.leader != member);
                Claim {
                    generation: header.generation,
                    identity: Identity { member, ..newcomer(instance) },
                }
            }
            other => panic!("{other:?}"),
        }
    }

    fn synchronize(&mut self, claim: &Claim, members: &[Claim]) -> Handle {
        let ids = members.iter().map(|claim| claim.identity.member.clone());
        let (claim, assignments) = (claim.clone(), ids.map(|id| (id.clone(), id.into())).collect());
        self.send(Request::Synchronize(Synchronize { claim, assignments, ..Default::default() }))
    }

    fn assignment(&mut self, handle: Handle) -> Bytes {
        match self.replies.remove(&handle) {
            Some(Ok(Reply::Assigned(_, assignment))) => assignment,
            other => panic!("{other:?}"),
        }
    }

    fn heartbeat(&mut self, claim: &Claim) -> Result<Reply, Code> {
        self.ask(Request::Heartbeat(claim.clone()))
    }

    fn commit(&mut self, claim: &Claim) -> Result<Reply, Code> {
        self.ask(Request::Commit(claim.clone(), offsets("t", 1, [0])))
    }

    fn has_offsets(&mut self, expected: OffsetsByTopic) -> bool {
        self.ask(Request::Fetch(None)) == Ok(Reply::Offsets(expected))
    }

    fn describe(&mut self) -> Description {
        match self.ask(Request::Describe) {
            Ok(Reply::Described(description)) => description,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn an_issued_id_is_no_member_and_expires() {
    let mut group = Fixture::load(&[]);
    let first = Join { accepts_id_first: true, ..join(&newcomer(None), &["range"]) };
    let [used, unused] = [(); 2].map(|()| match group.ask(Request::Join(first.clone())) {
        Ok(Reply::Joined(Joined::MemberIdRequired(member))) => Identity { member, instance: None },
        other => panic!("{other:?}"),
    });
    let handle = group.join(&used);
    group.pass(SESSION_S);
    assert_eq!(group.joined(handle, None).identity, used);
    assert_eq!(group.ask(Request::Join(join(&unused, &["range"]))), Err(Code::UnknownMemberId));
}

#[test]
fn the_majority_chooses_among_the_shared_assignors() {
    let mut group = Fixture::load(&[]);
    for protocols in [&["b", "a"][..], &["c", "a", "b"], &["c", "a", "b"]] {
        group.send(Request::Join(join(&newcomer(None), protocols)));
    }
    let other_type = Join { protocol_type: "connect".into(), ..join(&newcomer(None), &["a"]) };
    for misfit in [other_type, join(&newcomer(None), &["c"]), join(&newcomer(None), &[])] {
        assert_eq!(group.ask(Request::Join(misfit)), Err(Code::InconsistentGroupProtocol));
    }
    group.pass(3);
    assert_eq!(group.describe().header.protocol, "a");
}

#[test]
fn a_waiting_member_outlasts_one_that_does_not_join() {
    let (mut group, [leader, slow]) = Fixture::stable([None, None]);
    let handle = group.join(&leader.identity);
    for _ in 0..REBALANCE_S {
        assert_eq!(group.heartbeat(&slow), Err(Code::RebalanceInProgress));
        assert_eq!(group.commit(&slow), DONE);
        group.pass(1);
    }
    let next = group.joined(handle, None);
    assert_eq!(group.commit(&slow), Err(Code::UnknownMemberId));
    assert_eq!(group.commit(&outsider()), Err(Code::UnknownMemberId));
    assert_eq!(group.commit(&leader), Err(Code::IllegalGeneration));
    assert_eq!(group.commit(&next), Err(Code::RebalanceInProgress));
}

#[test]
fn a_leader_that_never_assigns_is_removed() {
    let (mut group, claims) = Fixture::stable([None, None]);
    let handles = claims.map(|claim| group.join(&claim.identity));
    let [leader, follower] = handles.map(|handle| group.joined(handle, None));
    let waiting = group.synchronize(&follower, &[]);
    for _ in 0..REBALANCE_S {
        assert_eq!(group.heartbeat(&leader), DONE);
        group.pass(1);
    }
    assert_eq!(group.replies[&waiting], Err(Code::RebalanceInProgress));
    assert_eq!(group.heartbeat(&leader), Err(Code::UnknownMemberId));
}

#[test]
fn a_follower_starts_a_rebalance_only_with_a_new_subscription() {
    let (mut group, [leader, follower]) = Fixture::stable([None, None]);
    let handle = group.join(&follower.identity);
    assert_eq!(group.joined(handle, None).generation, follower.generation);
    let mut changed = join(&follower.identity, &["range"]);
    changed.profile.protocols[0].1 = "fewer owned partitions".into();
    group.send(Request::Join(changed));
    assert_eq!(group.heartbeat(&leader), Err(Code::RebalanceInProgress));
}

#[test]
fn a_static_member_returns_without_a_rebalance_and_fences_its_former_self() {
    let (mut group, [former, other]) = Fixture::stable([Some("a"), Some("b")]);
    let handle = group.join(&newcomer(Some("a")));
    let successor = group.joined(handle, Some("a"));
    for mut group in [Fixture::load(&group.log), group] {
        let handle = group.synchronize(&successor, &[]);
        assert_eq!(group.assignment(handle), former.identity.member);
        assert_eq!(group.describe().header.leader, successor.identity.member);
        assert_eq!(group.heartbeat(&other), DONE);
        assert_eq!(group.commit(&former), Err(Code::FencedInstanceId));
        let leavers = vec![former.identity.clone(), newcomer(Some("b")), newcomer(Some("c"))];
        let codes = vec![Code::FencedInstanceId, Code::None, Code::UnknownMemberId];
        assert_eq!(group.ask(Request::Leave(leavers)), Ok(Reply::Removed(codes)));
    }
}

#[test]
fn a_failover_keeps_the_generation_and_restarts_the_sessions() {
    let (mut group, [alive, _silent]) = Fixture::stable([None, None]);
    group.pass(SESSION_S - 1);
    assert_eq!(group.commit(&alive), DONE);
    let mut group = Fixture::load(&group.log);
    group.pass(SESSION_S - 1);
    assert_eq!(group.heartbeat(&alive), DONE);
    group.pass(1);
    assert_eq!(group.heartbeat(&alive), Err(Code::RebalanceInProgress));
}

#[test]
fn a_dead_member_expires_although_coordinators_keep_changing() {
    let (mut fixture, [alive, dead]) = Fixture::stable([None, None]);
    for round in 1..=SESSION_S {
        if round % 2 == 0 {
            fixture.log = fixture.coordinator.snapshot().iter().map(Record::encode).collect();
        }
        fixture = Fixture::load(&fixture.log);
        fixture.pass(2);
        let expected = if 2 * round < SESSION_S { DONE } else { Err(Code::RebalanceInProgress) };
        assert_eq!(fixture.heartbeat(&alive), expected, "round {round}");
    }
    assert_eq!(fixture.heartbeat(&dead), Err(Code::UnknownMemberId));
}

#[test]
fn no_prefix_of_the_log_is_stable_with_a_partial_assignment() {
    let (mut group, [leaver, _]) = Fixture::stable([None, None]);
    let stable = group.describe();
    group.send(Request::Leave(vec![leaver.identity]));
    for end in 1..=group.log.len() {
        let found = Fixture::load(&group.log[..end]).describe();
        assert!(found == stable || found.header.state != State::Stable, "{found:?}");
    }
}

#[test]
fn a_snapshot_replaces_the_log_and_may_be_interrupted() {
    let (mut group, [member, _]) = Fixture::stable([None, Some("b")]);
    assert_eq!(group.ask(Request::Commit(member, offsets("t", 1, 0..300))), DONE);
    let snapshot = Vec::from_iter(group.coordinator.snapshot().iter().map(Record::encode));
    let log = group.log.clone();
    let interrupted = (0..=snapshot.len()).map(|end| [&log, &snapshot[..end]].concat());
    for mut loaded in interrupted.chain([snapshot.clone()]).map(|log| Fixture::load(&log)) {
        assert_eq!(loaded.describe(), group.describe());
        assert_eq!(loaded.coordinator.bytes(), group.coordinator.bytes());
        assert!(loaded.has_offsets(offsets("t", 1, 0..300)));
    }
}

#[test]
fn a_new_topic_of_the_same_name_inherits_no_offsets() {
    let mut group = Fixture::load(&[]);
    group.send(Request::Commit(outsider(), offsets("t", 1, [0, 1])));
    group.send(Request::Commit(outsider(), offsets("t", 2, [1])));
    assert!(group.has_offsets(offsets("t", 2, [1])));
}

#[test]
fn an_idle_offset_stays_as_long_as_its_record() {
    for (topic, is_kept) in [((1, 0), true), ((1, 7), true), ((1, 8), false), ((2, 0), false)] {
        let mut group = Fixture { topic: Some(topic), ..Fixture::load(&[]) };
        assert_eq!(group.commit(&outsider()), DONE);
        group.pass(365 * DAY_S);
        let kept = if is_kept { offsets("t", 1, [0]) } else { OffsetsByTopic::new() };
        assert!(Fixture::load(&group.log).has_offsets(kept), "{topic:?}");
    }
}

#[test]
fn offsets_of_a_deleted_topic_expire_a_week_after_the_last_member_has_gone() {
    let (mut group, [member, _]) = Fixture::stable([None, None]);
    assert_eq!(group.commit(&member), DONE);
    // The members expire only at the end of this step.
    group.pass(30 * DAY_S);
    group.pass(6 * DAY_S);
    let mut group = Fixture::load(&group.log);
    assert!(group.has_offsets(offsets("t", 1, [0])));
    group.pass(DAY_S);
    assert_eq!(group.coordinator.bytes(), 0);
    assert_eq!(Fixture::load(&group.log).ask(Request::Describe), Err(Code::GroupIdNotFound));
}

#[test]
fn subscribed_topics_keep_their_offsets() {
    let (mut group, claims) = Fixture::stable([None, None]);
    for topic in ["t", "deleted", "expired"] {
        group.send(Request::Commit(claims[0].clone(), offsets(topic, 1, [0])));
    }
    let unwanted = ["t", "deleted"].map(|topic| (topic.to_owned(), [0].into()));
    let reply = group.ask(Request::DeleteOffsets(unwanted.into()));
    assert_eq!(reply, Ok(Reply::Subscribed(["t".to_owned()].into())));
    assert_eq!(group.ask(Request::Delete), Err(Code::NonEmptyGroup));
    let kept = ["t", "expired"].into_iter().flat_map(|topic| offsets(topic, 1, [0]));
    assert!(group.has_offsets(kept.collect()));

    group.log.push(Record::clock(Duration::from_secs(7 * DAY_S)).encode());
    let mut group = Fixture::load(&group.log);
    for _ in 0..600 {
        claims.iter().for_each(|claim| assert_eq!(group.heartbeat(claim), DONE));
        group.pass(1);
    }
    assert!(group.has_offsets(offsets("t", 1, [0])));
}

#[test]
fn a_full_shard_rejects_growth_but_lets_offsets_advance() {
    let mut group = Fixture::load(&[]);
    let commit = |index| Request::Commit(outsider(), offsets("t", 1, [index]));
    let error = (0..1000).find_map(|index| group.ask(commit(index)).err());
    assert_eq!(error, Some(Code::InvalidCommitOffsetSize));
    let handle = group.join(&newcomer(None));
    assert_eq!(group.replies[&handle], Err(Code::GroupMaxSizeReached));
    assert_eq!(group.ask(commit(0)), DONE);
    assert_eq!(group.ask(Request::Delete), DONE);
    assert_eq!(group.ask(commit(1000)), DONE);
}

#[test]
fn the_stored_format_is_stable() {
    assert_eq!(super::shard_of("123456789"), 3);
    let record: [&[u8]; 4] = [
        b"\0\0\0\0\0\0\0\0\x06group\x05\x02t",
        &1u128.to_be_bytes(),
        b"\x02\0\0\0\x09",
        b"\0\0\0\0\0\0\0\x07\0\0\0\x03\x05note",
    ];
    assert!(Fixture::load(&[record.concat().into()]).has_offsets(offsets("t", 1, [9])));
    assert!(Record::decode(Bytes::from_static(b"\0\0\0\0\0\0\0\0\x01\x08")).is_err());
}
