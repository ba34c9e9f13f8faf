//! A member of the simulated consumer group that uses the consumer protocol (KIP-848). It loses
//! replies, stalls, is slow to release partitions, and restarts with a commit still in flight.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use loggos_kafka::Code;
use loggos_kafka::groups::{
    Assignor, Catalog, Changes, Claim, Heartbeat, Instructions, JOINING, LEAVING, RESTARTING,
    Shard, SubscribedTopic, Subscription, Timeouts,
};
use tokio::time::sleep;

use super::consumer::{Consumer, GROUP, REBALANCE_TIMEOUT, SESSION_TIMEOUT, TOPIC};
use crate::checks::consumer_groups::{Facts, PARTITIONS};
use crate::parts::coverage::Check;

#[derive(Debug)]
struct OneTopic;

impl Catalog for OneTopic {
    fn revision(&self) -> u64 {
        0
    }

    fn scope(&self) -> &[String] {
        &[]
    }

    fn resolve(&self, _: &Subscription) -> Vec<SubscribedTopic> {
        vec![SubscribedTopic { id: 0, name: TOPIC.into(), partitions: PARTITIONS as i32 }]
    }
}

pub(super) struct HeartbeatingConsumer {
    base: Consumer,
    /// Identifies the time since the last join to the checker.
    life: u64,
    has_unreported_change: bool,
    /// Its state before it released partitions, until the coordinator has confirmed the release.
    before_release: Option<Consumer>,
}

impl HeartbeatingConsumer {
    pub(super) async fn run(base: Consumer) {
        let mut consumer = HeartbeatingConsumer {
            base,
            life: 0,
            has_unreported_change: false,
            before_release: None,
        };
        while !consumer.base.is_dead() {
            consumer.life = consumer.base.rng.next_u64();
            if consumer.base.claim.identity.member.is_empty() {
                consumer.base.claim.identity.member = format!("{:x}", consumer.life);
            }
            (consumer.base.claim.generation, consumer.before_release) = (JOINING, None);
            _ = consumer.take_part().await;
            consumer.keep_only(&BTreeSet::new());
        }
    }

    /// Consumes from its join until it is fenced or restarts.
    async fn take_part(&mut self) -> Result<(), Code> {
        while !self.base.is_dead() {
            let (before, Instructions { epoch, partitions, .. }) = self.heartbeat().await?;
            self.base.world.check(Check::GroupOwnersChecked, |_| before.check_member(self.life));
            if std::mem::replace(&mut self.base.claim.generation, epoch) != epoch
                && let Some(former) = self.before_release.take()
            {
                former.commit_late();
            }
            if let Some(partitions) = partitions {
                self.follow(partitions.iter().map(|it| it.index as usize).collect()).await?;
            }
            match self.base.commit().await {
                Ok(()) | Err(Code::StaleMemberEpoch) => {}
                Err(code) => return Err(code),
            }
            if self.base.misbehaves(80) {
                return self.restart().await;
            }
            if self.base.misbehaves(150) {
                sleep(self.base.rng.between(Duration::ZERO, 2 * SESSION_TIMEOUT)).await;
            }
        }
        Ok(())
    }

    async fn heartbeat(&mut self) -> Result<(Facts, Instructions), Code> {
        let is_joining = self.base.claim.generation == JOINING;
        let mut changes = Changes::default();
        if is_joining {
            let (session, rebalance) = (SESSION_TIMEOUT, REBALANCE_TIMEOUT);
            changes.timeouts = Some(Timeouts { session, rebalance, ..Timeouts::default() });
            changes.assignor = (self.base.rng.below(3) == 0).then_some(Assignor::Range);
        }
        let reports = std::mem::take(&mut self.has_unreported_change) || self.base.misbehaves(4);
        let owned = self.base.positions.iter().map(|(partition, _)| (0, *partition as i32));
        let request = &Heartbeat {
            claim: Claim::default(),
            client_id: String::new(),
            host: String::new(),
            changes,
            owned: reports.then(|| owned.collect()),
            catalog: Arc::new(OneTopic),
        };
        let send = |shard: Arc<Shard>, claim| async move {
            shard.consumer_heartbeat(GROUP, Heartbeat { claim, ..request.clone() }).await
        };
        self.base.call(send).await
    }

    /// Starts and stops consuming as `assigned` says, but sometimes keeps a surplus for longer.
    async fn follow(&mut self, mut assigned: BTreeSet<usize>) -> Result<(), Code> {
        self.has_unreported_change = true;
        if !self.base.misbehaves(3) {
            self.keep_only(&assigned);
        }
        assigned.retain(|new| self.base.positions.iter().all(|(held, _)| held != new));
        if !assigned.is_empty() {
            let (life, epoch) = (self.life, self.base.claim.generation);
            self.base.world.state().checker.granted(life, epoch, &assigned);
            let offsets = self.base.fetch().await?;
            self.base.positions.extend(assigned.into_iter().map(|it| (it, offsets[it])));
        }
        Ok(())
    }

    fn keep_only(&mut self, kept: &BTreeSet<usize>) {
        let mut former = self.base.clone();
        former.positions.retain(|(partition, _)| !kept.contains(partition));
        if !former.positions.is_empty() && self.base.misbehaves(2) {
            self.before_release = Some(former);
        }
        self.base.positions.retain(|(partition, _)| kept.contains(partition));
        self.base.world.state().checker.released_except(self.life, kept);
    }

    /// Ends this life, with or without leaving. The next one may have the same member id.
    async fn restart(&mut self) -> Result<(), Code> {
        let former = self.base.clone();
        self.keep_only(&BTreeSet::new());
        if self.base.rng.below(3) > 0 {
            self.base.claim.generation = [LEAVING, RESTARTING][self.base.rng.below(2) as usize];
            self.heartbeat().await?;
        }
        if self.base.rng.below(3) > 0 {
            self.base.claim.identity.member.clear();
        }
        former.commit_late();
        Ok(())
    }
}
