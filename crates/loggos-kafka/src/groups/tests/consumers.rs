//! Tests of the consumer protocol.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::{DONE, Fixture, REBALANCE_S, SESSION_S, join, newcomer, offsets, outsider};
use crate::error::Code;
use crate::groups::messages::{Claim, Identity, Reply, Request, State};
use crate::groups::{
    Catalog, Changes, Heartbeat, Instructions, JOINING, LEAVING, RESTARTING, SubscribedTopic,
    Subscription, Timeouts,
};

/// A catalog whose only topic, `t`, has this many partitions. With 0, the topic does not exist.
#[derive(Debug)]
struct OneTopic(i32);

impl Catalog for OneTopic {
    fn revision(&self) -> u64 {
        self.0 as u64
    }

    fn scope(&self) -> &[String] {
        &[]
    }

    fn resolve(&self, subscription: &Subscription) -> Vec<SubscribedTopic> {
        let topic = SubscribedTopic { id: 1, name: "t".into(), partitions: self.0 };
        Vec::from_iter((self.0 > 0 && subscription.names.contains("t")).then_some(topic))
    }
}

#[derive(Clone)]
struct Client {
    claim: Claim,
    owned: Vec<i32>,
    /// The size of the topic in its heartbeats.
    partitions: i32,
    /// Whether it sends its timeouts when it joins.
    sends_timeouts: bool,
}

impl Client {
    fn new(member: &str, instance: Option<&str>) -> Client {
        let identity = Identity { member: member.into(), ..newcomer(instance) };
        let claim = Claim { generation: JOINING, identity };
        Client { claim, owned: Vec::new(), partitions: 4, sends_timeouts: true }
    }

    /// Sends a heartbeat, and ignores the reply.
    fn send(&self, group: &mut Fixture, reports: bool) -> Result<Instructions, Code> {
        let timeouts = Timeouts {
            heartbeat: Duration::from_secs(3),
            session: Duration::from_secs(SESSION_S),
            rebalance: Duration::from_secs(REBALANCE_S),
        };
        let names = Some(BTreeSet::from(["t".to_owned()]));
        let timeouts = self.sends_timeouts.then_some(timeouts);
        let first = Changes { timeouts, names, ..Changes::default() };
        let request = Heartbeat {
            claim: self.claim.clone(),
            client_id: "client".into(),
            host: "host".into(),
            changes: if self.claim.generation == JOINING { first } else { Changes::default() },
            owned: reports.then(|| self.owned.iter().map(|index| (1, *index)).collect()),
            catalog: Arc::new(OneTopic(self.partitions)),
        };
        match group.ask(Request::ConsumerHeartbeat(Box::new(request)))? {
            Reply::Instructed(instructions) => Ok(instructions),
            other => panic!("{other:?}"),
        }
    }

    /// Sends a heartbeat, follows the reply at once, and returns the number of its partitions.
    fn beat(&mut self, group: &mut Fixture) -> usize {
        let Instructions { epoch, partitions, .. } = self.send(group, true).unwrap();
        self.claim.generation = epoch;
        if let Some(partitions) = partitions {
            self.owned = partitions.iter().map(|partition| partition.index).collect();
        }
        self.owned.len()
    }

    fn with_epoch(&self, generation: i32) -> Client {
        Client { claim: Claim { generation, ..self.claim.clone() }, ..self.clone() }
    }

    fn commit(&self, group: &mut Fixture, index: i32) -> Result<Reply, Code> {
        group.ask(Request::Commit(self.claim.clone(), offsets("t", 1, [index])))
    }
}

/// A stable group of two members, with partitions 0 and 1, and 2 and 3.
fn pair(instance: Option<&str>) -> (Fixture, Client, Client) {
    let (mut group, mut first, mut second) =
        (Fixture::load(&[]), Client::new("a", None), Client::new("b", instance));
    for _ in 0..4 {
        first.beat(&mut group);
        second.beat(&mut group);
    }
    assert_eq!((&first.owned[..], &second.owned[..]), (&[0, 1][..], &[2, 3][..]));
    assert_eq!(group.describe().header.state, State::Stable);
    (group, first, second)
}

#[test]
fn a_partition_moves_only_after_its_release() {
    let (group, mut first, mut second) =
        (&mut Fixture::load(&[]), Client::new("a", None), Client::new("b", None));
    assert_eq!((first.beat(group), second.beat(group)), (4, 0));
    let before = first.clone();
    assert_eq!(first.beat(group), 2);
    for _ in 0..2 {
        assert_eq!(before.send(group, true).unwrap().partitions.unwrap().len(), 2);
        first.send(group, false).unwrap();
        assert_eq!((second.beat(group), before.commit(group, 3)), (0, DONE));
        *group = Fixture::load(&group.log);
    }
    assert_eq!((first.beat(group), second.beat(group)), (2, 2));
    assert_eq!(before.commit(group, 0), DONE, "it has held this one throughout");
    assert_eq!(before.commit(group, 3), Err(Code::StaleMemberEpoch));
    assert_eq!(first.with_epoch(99).commit(group, 0), Err(Code::StaleMemberEpoch));
    assert_eq!(group.commit(&outsider()), Err(Code::UnknownMemberId));
}

/// librdkafka can send its old partitions with its new epoch, and then start on the new ones.
#[test]
fn a_report_that_crosses_a_grant_releases_nothing() {
    let (group, mut first, mut second) =
        (&mut Fixture::load(&[]), Client::new("a", None), Client::new("b", None));
    assert_eq!((first.beat(group), second.beat(group)), (4, 0));
    Client { owned: Vec::new(), ..first.clone() }.send(group, true).unwrap();
    assert_eq!(second.beat(group), 0);
    assert_eq!((first.beat(group), first.beat(group), second.beat(group)), (2, 2, 2));

    second.with_epoch(LEAVING).send(group, false).unwrap();
    let (old, mut third) = (first.owned.clone(), Client::new("c", None));
    assert_eq!((first.beat(group), third.beat(group)), (4, 0));
    Client { owned: old, ..first.clone() }.send(group, true).unwrap();
    assert_eq!(third.beat(group), 0);
    assert_eq!((first.beat(group), first.beat(group), third.beat(group)), (2, 2, 2));
}

#[test]
fn a_grant_stays_new_across_a_plain_heartbeat_and_a_failover() {
    for fails_over in [false, true] {
        let (group, mut first, mut second) =
            (&mut Fixture::load(&[]), Client::new("a", None), Client::new("b", None));
        assert_eq!(first.beat(group), 4);
        first.send(group, false).unwrap();
        assert_eq!(second.beat(group), 0);
        if fails_over {
            *group = Fixture::load(&group.log);
        }
        Client { owned: Vec::new(), ..first.clone() }.send(group, true).unwrap();
        assert_eq!(second.beat(group), 0, "with a failover: {fails_over}");
        assert_eq!((first.beat(group), first.beat(group), second.beat(group)), (2, 2, 2));
    }
}

/// The member will not report again, so ignoring this report would stall the rebalance.
#[test]
fn a_first_report_releases_what_was_revoked_before_it() {
    let (group, mut first, mut second) =
        (&mut Fixture::load(&[]), Client::new("a", None), Client::new("b", None));
    assert_eq!((first.beat(group), second.beat(group)), (4, 0));
    assert_eq!(first.send(group, false).unwrap().partitions.unwrap().len(), 2);
    Client { owned: vec![0, 1], ..first }.send(group, true).unwrap();
    assert_eq!(second.beat(group), 2);
}

/// The member may never report again, for example if the topic of its new grant has been deleted.
#[test]
fn a_protected_grant_does_not_delay_the_release_of_other_partitions() {
    let (group, mut first) = (&mut Fixture::load(&[]), Client::new("a", None));
    let mut others = ["b", "c", "d"].map(|id| Client::new(id, None));
    assert_eq!((first.beat(group), others[0].beat(group)), (4, 0));
    assert_eq!(first.send(group, false).unwrap().partitions.unwrap().len(), 2);
    assert_eq!((others[1].beat(group), others[2].beat(group)), (0, 0));
    Client { owned: vec![0], ..first }.send(group, true).unwrap();
    for client in &mut others {
        client.beat(group);
    }
    let moved = BTreeSet::from_iter(others.into_iter().flat_map(|client| client.owned));
    assert_eq!(moved, BTreeSet::from([2, 3]), "the first member may be starting on partition 1");
}

#[test]
fn settled_members_write_nothing_and_keep_their_partitions_across_a_failover() {
    let (group, first, second) = &mut pair(None);
    let group = &mut Fixture::load(&group.log);
    let (records, epochs) = (group.log.len(), [first.claim.generation, second.claim.generation]);
    for _ in 0..3 * SESSION_S {
        for (client, epoch) in [&*first, &*second].into_iter().zip(epochs) {
            let reply = client.send(group, true).unwrap();
            assert_eq!((reply.epoch, reply.partitions), (epoch, None));
        }
        group.coordinator.tick(Duration::from_millis(100));
    }
    assert_eq!(group.log.len(), records);
}

#[test]
fn a_lost_reply_is_repeated_and_an_older_epoch_is_fenced() {
    let (group, first, second) = &mut pair(None);
    second.with_epoch(LEAVING).send(group, false).unwrap();
    let (before, lost) = (first.clone(), first.send(group, true).unwrap());
    *group = Fixture::load(&group.log);
    assert_eq!(first.send(group, false).unwrap(), lost);
    assert_eq!((first.beat(group), first.beat(group)), (4, 4));
    assert_eq!(before.send(group, true), Err(Code::FencedMemberEpoch));
    assert_eq!(second.send(group, true), Err(Code::UnknownMemberId));

    assert_eq!(first.with_epoch(JOINING).beat(group), 4);
    assert_eq!(first.commit(group, 0), Err(Code::StaleMemberEpoch));
}

#[test]
fn a_member_that_is_silent_or_keeps_revoked_partitions_is_removed() {
    let (group, first, _) = &mut pair(None);
    for _ in 0..SESSION_S {
        assert_eq!(first.beat(group), 2);
        group.pass(1);
    }
    assert_eq!((first.beat(group), first.beat(group)), (4, 4));

    let mut third = Client::new("c", None);
    for _ in 0..REBALANCE_S {
        assert_eq!(third.beat(group), 0);
        first.send(group, true).unwrap();
        group.pass(1);
    }
    assert_eq!(third.beat(group), 4);
    assert_eq!(first.commit(group, 0), Err(Code::UnknownMemberId));
}

#[test]
fn a_static_member_hands_over_only_after_it_has_left() {
    let (group, first, second) = &mut pair(Some("pod"));
    let mut successor = Client::new("c", Some("pod"));
    assert_eq!(successor.send(group, true), Err(Code::UnreleasedInstanceId));
    second.with_epoch(RESTARTING).send(group, false).unwrap();
    *group = Fixture::load(&group.log);
    assert_eq!((first.beat(group), successor.beat(group)), (2, 2));
    assert_eq!(successor.owned, second.owned);
    assert_eq!(second.commit(group, 2), Err(Code::FencedInstanceId));

    let leavers = vec![newcomer(Some("pod")), newcomer(Some("other"))];
    let removed = Reply::Removed(vec![Code::None, Code::UnknownMemberId]);
    assert_eq!((group.ask(Request::Leave(leavers)), first.beat(group)), (Ok(removed), 4));
}

#[test]
fn a_new_topic_is_divided_at_once_and_a_deleted_one_needs_no_report() {
    let group = &mut Fixture::load(&[]);
    let mut clients = ["a", "b"].map(|id| Client { partitions: 0, ..Client::new(id, None) });
    for (partitions, share) in [(0, 0), (4, 2), (6, 3)] {
        for client in &mut clients {
            client.partitions = partitions;
            assert_eq!(client.beat(group), share);
        }
    }
    let [first, second] = &mut clients;
    first.owned.clear();
    first.send(group, true).unwrap();
    (first.partitions, second.partitions) = (0, 0);
    assert_eq!((second.beat(group), second.beat(group)), (0, 0));
    first.send(group, false).unwrap();
    assert_eq!(group.describe().header.state, State::Stable);
}

#[test]
fn only_an_empty_group_changes_its_protocol() {
    let (group, first, second) = &mut pair(None);
    let classic = || Request::Join(join(&newcomer(None), &["uniform"]));
    assert_eq!(first.commit(group, 0), DONE);
    assert_eq!(group.ask(classic()), Err(Code::InconsistentGroupProtocol));
    assert_eq!(group.heartbeat(&first.claim), Err(Code::UnknownMemberId));
    for client in [&*first, &*second] {
        client.with_epoch(LEAVING).send(group, false).unwrap();
    }

    group.send(classic());
    *group = Fixture::load(&group.log);
    assert_eq!(first.with_epoch(JOINING).send(group, true), Err(Code::GroupIdNotFound));
    assert_eq!(group.ask(Request::DescribeConsumers), Err(Code::GroupIdNotFound));
    group.pass(REBALANCE_S);
    assert_eq!(first.with_epoch(JOINING).beat(group), 4);
    assert!(group.has_offsets(offsets("t", 1, [0])));
}

#[test]
fn a_member_that_returns_without_its_settings_is_told_to_join_afresh() {
    let (group, first, _) = &mut pair(None);
    first.with_epoch(LEAVING).send(group, false).unwrap();
    let hasty = Client { sends_timeouts: false, ..first.with_epoch(JOINING) };
    assert_eq!(hasty.send(group, false), Err(Code::UnknownMemberId));
    assert!(first.with_epoch(JOINING).send(group, false).is_ok());
}

#[test]
fn an_invalid_join_changes_nothing() {
    let group = &mut Fixture::load(&[]);
    assert_eq!(Client::new("coordinator", None).send(group, true), Err(Code::InvalidRequest));
    for (partitions, code) in [(1000, Code::GroupMaxSizeReached), (100_000, Code::InvalidRequest)] {
        assert_eq!(Client { partitions, ..Client::new("a", None) }.send(group, true), Err(code));
    }
    assert_eq!((group.log.len(), group.coordinator.bytes()), (0, 0));
}

#[test]
fn every_prefix_of_the_log_has_one_holder_for_each_partition_and_ends_empty() {
    let (group, first, second) = &mut pair(Some("pod"));
    second.with_epoch(RESTARTING).send(group, false).unwrap();
    Client::new("c", Some("pod")).beat(group);
    first.with_epoch(LEAVING).send(group, false).unwrap();
    group.log.extend(group.coordinator.snapshot().iter().map(|record| record.encode()));
    for length in 1..=group.log.len() {
        let resumed = &mut Fixture::load(&group.log[..length]);
        let Ok(Reply::Consumers((header, members))) = resumed.ask(Request::DescribeConsumers)
        else {
            panic!("{length}");
        };
        let held = Vec::from_iter(members.iter().flat_map(|member| &member.assigned));
        assert_eq!(BTreeSet::from_iter(&held).len(), held.len(), "{length}");
        assert!(members.iter().all(|member| member.epoch <= header.generation), "{length}");
        resumed.pass(SESSION_S);
        assert_eq!(Client::new("d", None).beat(resumed), 4, "{length}");
    }
}

#[test]
fn a_release_counts_even_after_a_lost_reply() {
    let (group, mut first) = (&mut Fixture::load(&[]), Client::new("a", None));
    let [mut second, mut third, mut fourth] = ["b", "c", "d"].map(|id| Client::new(id, None));
    assert_eq!((first.beat(group), second.beat(group), first.beat(group)), (4, 0, 2));
    assert_eq!((third.beat(group), fourth.beat(group)), (0, 0));
    first.send(group, true).unwrap();
    first.owned.truncate(1);
    first.beat(group);
    first.send(group, false).unwrap();
    assert_eq!([second, third, fourth].map(|mut client| client.beat(group)), [1; 3]);
}

#[test]
fn a_member_that_gets_no_replies_is_removed() {
    let (group, first, second) = &mut pair(None);
    second.with_epoch(LEAVING).send(group, false).unwrap();
    for _ in 0..=REBALANCE_S {
        first.send(group, true).unwrap();
        group.pass(1);
    }
    assert_eq!(first.send(group, true), Err(Code::UnknownMemberId));
}

#[test]
fn members_get_an_error_if_a_topic_outgrows_the_shard() {
    let (group, first, _) = &mut pair(None);
    let bytes = group.coordinator.bytes();
    first.partitions = 1000;
    assert_eq!(first.send(group, true), Err(Code::GroupMaxSizeReached));
    assert_eq!(group.coordinator.bytes(), bytes);
}
