//! A member of the simulated consumer group. It follows Kafka's protocol, but loses replies,
//! stalls, leaves, and restarts with a commit still in flight.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use loggos_base::rng::Rng;
use loggos_kafka::Code;
use loggos_kafka::groups::{
    Claim, Identity, Join, Joined, Offset, OffsetsByTopic, Profile, Shard, Synchronize,
    TopicOffsets,
};
use tokio::time::{sleep, timeout};

use super::world::GroupWorld;
use crate::checks::consumer_groups::{Facts, Offsets, PARTITIONS};
use crate::parts::coverage::Check;

pub(super) const GROUP: &str = "group";
pub(super) const TOPIC: &str = "topic";
pub(super) const SESSION_TIMEOUT: Duration = Duration::from_millis(600);
pub(super) const REBALANCE_TIMEOUT: Duration = Duration::from_millis(900);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE_MAX: Duration = Duration::from_millis(80);

#[derive(Clone)]
pub(super) struct Consumer {
    pub world: GroupWorld,
    pub rng: Rng,
    /// Whether the consumer disappears when the checklists begin, so that others must take its
    /// partitions.
    is_mortal: bool,
    coordinator: Option<Arc<Shard>>,
    pub claim: Claim,
    /// Its partitions, and how far it has consumed each.
    pub positions: Vec<(usize, i64)>,
}

impl Consumer {
    pub(super) fn new(world: GroupWorld, mut rng: Rng, is_mortal: bool) -> Consumer {
        let instance = (rng.below(2) == 0).then(|| format!("{:x}", rng.next_u64()));
        let claim =
            Claim { generation: -1, identity: Identity { member: String::new(), instance } };
        Consumer { world, rng, is_mortal, coordinator: None, claim, positions: Vec::new() }
    }

    pub(super) async fn run(mut self) {
        while !self.is_dead() {
            if let Err(Code::UnknownMemberId | Code::FencedInstanceId) = self.take_part().await {
                self.claim.identity.member.clear();
            }
        }
    }

    pub(super) fn is_dead(&self) -> bool {
        self.is_mortal && self.world.state().is_calm
    }

    pub(super) fn misbehaves(&mut self, one_in: u64) -> bool {
        !self.world.state().is_calm && self.rng.below(one_in) == 0
    }

    /// Takes part in one generation.
    async fn take_part(&mut self) -> Result<(), Code> {
        let former = self.clone();
        let members = self.join().await?;
        if (0..self.claim.generation).contains(&former.claim.generation) && self.misbehaves(2) {
            former.commit_late();
        }
        let partitions = self.synchronize(members).await?;
        let offsets = self.fetch().await?;
        self.positions =
            partitions.iter().map(|it| (*it as usize, offsets[*it as usize])).collect();
        while !self.is_dead() {
            self.commit().await?;
            if self.misbehaves(80) {
                return self.restart().await;
            }
            if self.rng.below(3) == 0 {
                self.fetch().await?;
            }
            if self.misbehaves(150) {
                sleep(self.rng.between(Duration::ZERO, 2 * SESSION_TIMEOUT)).await;
            }
            let heartbeat =
                |shard: Arc<Shard>, claim| async move { shard.heartbeat(GROUP, claim).await };
            let (before, ()) = self.call(heartbeat).await?;
            self.world.check(Check::GroupMemberChecked, |_| before.check_current(&self.claim));
        }
        Ok(())
    }

    /// Retries a request until a coordinator replies. Also returns the checker's facts from before
    /// the last attempt.
    pub(super) async fn call<T, F: Future<Output = Result<T, Code>>>(
        &mut self,
        send: impl Fn(Arc<Shard>, Claim) -> F,
    ) -> Result<(Facts, T), Code> {
        loop {
            sleep(self.rng.between(Duration::ZERO, PAUSE_MAX)).await;
            let known = self.coordinator.take();
            let found = known.or_else(|| self.world.state().find_coordinator(&mut self.rng));
            let Some(shard) = found else { continue };
            let before = self.world.state().checker.facts();
            match timeout(REQUEST_TIMEOUT, send(shard.clone(), self.claim.clone())).await {
                Err(_) | Ok(Err(Code::NotCoordinator)) => {}
                // The reply is lost.
                Ok(_) if self.misbehaves(20) => {}
                Ok(reply) => {
                    self.coordinator = Some(shard);
                    return Ok((before, reply?));
                }
            }
        }
    }

    /// Returns all members if this one leads the generation.
    async fn join(&mut self) -> Result<Vec<(Identity, Bytes)>, Code> {
        let accepts_id_first = !self.misbehaves(4);
        let join = |shard: Arc<Shard>, claim: Claim| async move {
            let profile = Profile {
                identity: claim.identity,
                session_timeout: SESSION_TIMEOUT,
                rebalance_timeout: REBALANCE_TIMEOUT,
                protocols: vec![("random".into(), Bytes::new())],
                ..Profile::default()
            };
            shard.join(GROUP, Join { profile, protocol_type: "sim".into(), accepts_id_first }).await
        };
        match self.call(join).await? {
            (_, Joined::MemberIdRequired(id)) => {
                self.claim.identity.member = id;
                Err(Code::MemberIdRequired)
            }
            (before, Joined::Generation { header, member, members }) => {
                (self.claim.generation, self.claim.identity.member) = (header.generation, member);
                self.world.check(Check::GroupMemberChecked, |it| it.joined(&before, &self.claim));
                Ok(members)
            }
        }
    }

    /// Returns this member's partitions. An assignment is a random number, which all members
    /// receive, and a byte for each partition.
    async fn synchronize(&mut self, members: Vec<(Identity, Bytes)>) -> Result<Bytes, Code> {
        let (number, count) = (self.rng.next_u64(), members.len() as u64);
        let assignments = &Vec::from_iter((0..).zip(members).map(|(index, (identity, _))| {
            let own = (0..PARTITIONS as u8).filter(|it| (number ^ u64::from(*it)) % count == index);
            (identity.member, Bytes::from_iter(number.to_be_bytes().into_iter().chain(own)))
        }));
        let synchronize = |shard: Arc<Shard>, claim| {
            let assignments = assignments.iter().cloned().collect();
            let request = Synchronize { claim, assignments, ..Synchronize::default() };
            async move { shard.synchronize(GROUP, request).await }
        };
        let (_, (_, mut assignment)) = self.call(synchronize).await?;
        let (generation, number) = (self.claim.generation, assignment.try_get_u64().ok());
        self.world.check(Check::GroupAssignmentChecked, |it| it.assigned(generation, number));
        Ok(assignment)
    }

    pub(super) async fn fetch(&mut self) -> Result<Offsets, Code> {
        let (before, topics) =
            self.call(|shard, _| async move { shard.fetch(GROUP, None).await }).await?;
        let mut offsets = Offsets::default();
        for (partition, found) in topics.into_values().flat_map(|topic| topic.partitions) {
            offsets[partition as usize] = found.offset;
        }
        self.world.check(Check::GroupOffsetsChecked, |it| it.fetched(&before, &offsets));
        Ok(offsets)
    }

    pub(super) async fn commit(&mut self) -> Result<(), Code> {
        let (mut offsets, mut topic) = (Offsets::default(), TopicOffsets::default());
        for (partition, position) in &mut self.positions {
            *position += 1;
            offsets[*partition] = *position;
            topic
                .partitions
                .insert(*partition as i32, Offset { offset: *position, ..Offset::default() });
        }
        self.world.state().checker.commit_sent(&offsets);
        let topics = &OffsetsByTopic::from([(TOPIC.to_owned(), topic)]);
        let commit = |shard: Arc<Shard>, claim| async move {
            shard.commit(GROUP, claim, topics.clone()).await
        };
        let (before, ()) = self.call(commit).await?;
        self.world
            .check(Check::GroupMemberChecked, |it| it.committed(&before, &self.claim, &offsets));
        self.world.state().uncommitted.retain(|partition| offsets[*partition] == 0);
        Ok(())
    }

    /// Sends a commit that is held up on an old connection.
    pub(super) fn commit_late(mut self) {
        tokio::spawn(async move {
            sleep(self.rng.between(Duration::ZERO, SESSION_TIMEOUT)).await;
            self.commit().await
        });
    }

    async fn restart(&mut self) -> Result<(), Code> {
        self.clone().commit_late();
        if self.rng.below(3) == 0 {
            self.call(|shard, it| async move { shard.leave(GROUP, vec![it.identity]).await })
                .await?;
        }
        self.claim.identity.member.clear();
        Ok(())
    }
}
