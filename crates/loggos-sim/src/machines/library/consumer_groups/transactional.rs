//! A producer that sends offsets to its transactions, for a partition that only it commits.
//!
//! Property: whichever coordinator replies, a fetch returns exactly the latest offset that was
//! committed, alone or by a transaction. While a transaction with a later one is open, the
//! partition is reported as unstable.

use std::sync::Arc;
use std::time::Duration;

use loggos_client::Client;
use loggos_kafka::groups::{Offset, OffsetsByTopic, Shard, TopicOffsets};
use loggos_protocol::transaction::{Claim, Ending, GroupSet, TransactionChange, Transactor};
use tokio::time::sleep;

use super::consumer::{Consumer, TOPIC};
use crate::checks::Violation;
use crate::parts::coverage::Check;
use crate::plan::millis;

/// This consumer group has no members, and shares its shard with the one that has.
const GROUP: &str = "transacted";
const TIMEOUT_MS: u64 = 3000;
const RETRY_PAUSE: Duration = Duration::from_millis(50);

pub(super) struct TransactionalProducer {
    /// Finds the coordinator, and retries requests.
    link: Consumer,
    home: Client,
    partition: i32,
    /// The highest offset that has been sent.
    sent: i64,
    /// The offset that a fetch must return. Zero stands for none.
    committed: i64,
}

impl TransactionalProducer {
    pub(super) fn new(mut link: Consumer, home: Client, partition: i32) -> TransactionalProducer {
        link.claim.identity.instance = None;
        TransactionalProducer { link, home, partition, sent: 0, committed: 0 }
    }

    /// Runs transactions until the checklists begin.
    pub(super) async fn run(mut self) {
        while !self.link.world.state().is_calm {
            sleep(millis(&mut self.link.rng, 0, 100)).await;
            if let Some((id, user)) = self.begin().await {
                self.transact(id, user).await;
            }
        }
    }

    async fn begin(&mut self) -> Option<(String, Transactor)> {
        let (nonce, home) = (self.link.rng.next_u64(), &self.home);
        let (id, claim) =
            (format!("{nonce:x}"), Claim { nonce, timeout_ms: TIMEOUT_MS, expected: None });
        let claimed = home.change_transaction(TransactionChange::Claim(id.clone(), claim)).await;
        let (user, groups) =
            (claimed.ok()?.ok()?.transactor, GroupSet::from_iter([home.log().group()]));
        home.change_transaction(TransactionChange::Join(id.clone(), user, groups))
            .await
            .ok()?
            .ok()?;
        Some((id, user))
    }

    async fn transact(&mut self, id: String, user: Transactor) {
        let offsets = &self.next_offsets();
        let send = |shard: Arc<Shard>, claim| async move {
            shard.commit_in_transaction(GROUP, claim, offsets.clone(), user).await
        };
        let (is_stored, pending) = (self.link.call(send).await.is_ok(), self.sent);
        // Snapshots are written and coordinators change while the offset is pending.
        sleep(millis(&mut self.link.rng, 0, 600)).await;
        if self.link.rng.below(5) == 0 {
            self.commit_alone().await;
            sleep(millis(&mut self.link.rng, 0, 300)).await;
        }
        let was_unstable = self.fetch().await;
        let ending = Ending { commits: is_stored && self.link.rng.below(3) > 0, number: None };
        let has_ended = loop {
            match self
                .home
                .change_transaction(TransactionChange::End(id.clone(), user, ending))
                .await
            {
                Ok(result) => break result.is_ok(),
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        };
        if has_ended && ending.commits && self.committed < pending {
            self.committed = pending;
            self.require(was_unstable != Some(false), "was stable during a transaction".to_owned());
        }
        let is_unstable = self.fetch().await;
        self.require(is_unstable != Some(true), "is unstable after its transaction".to_owned());
    }

    async fn commit_alone(&mut self) {
        let offsets = &self.next_offsets();
        let commit = |shard: Arc<Shard>, claim| async move {
            shard.commit(GROUP, claim, offsets.clone()).await
        };
        while self.link.call(commit).await.is_err() {}
        self.committed = self.sent;
    }

    fn next_offsets(&mut self) -> OffsetsByTopic {
        let mut topic = TopicOffsets::default();
        self.sent += 1;
        topic.partitions.insert(self.partition, Offset { offset: self.sent, ..Offset::default() });
        OffsetsByTopic::from([(TOPIC.to_owned(), topic)])
    }

    /// Checks the offset, and returns whether the partition is unstable.
    async fn fetch(&mut self) -> Option<bool> {
        let fetch = |shard: Arc<Shard>, _| async move { shard.fetch_stable(GROUP, None).await };
        let (_, (topics, unstable)) = self.link.call(fetch).await.ok()?;
        let found = topics.get(TOPIC).and_then(|topic| topic.partitions.get(&self.partition));
        let (found, expected) = (found.map_or(0, |found| found.offset), self.committed);
        self.require(found == expected, format!("has offset {found}, not {expected}"));
        Some(unstable.get(TOPIC).is_some_and(|partitions| partitions.contains(&self.partition)))
    }

    fn require(&self, holds: bool, text: String) {
        let text = format!("partition {}, after offset {}, {text}", self.partition, self.sent);
        let verdict = holds.then_some(()).ok_or(Violation::new("transactional offsets", text));
        self.link.world.check(Check::TransactedOffsetChecked, |_| verdict);
    }
}
