//! The interface of a shard's coordinator, for the request handlers and the simulator.

use std::collections::BTreeSet;

use bytes::Bytes;
use loggos_client::Client;
use loggos_protocol::transaction::Transactor;
use tokio::sync::{mpsc, oneshot};

use super::consumer_messages::{ConsumerGroup, Heartbeat, Instructions};
use super::driver::{Driver, JOBS_MAX, Job, Ownership};
use super::messages::{
    Claim, Description, Header, Identity, Join, Joined, OffsetsByTopic, Partitions, Reply, Request,
    Synchronize,
};
use super::settings::Settings;
use super::stand_in::StandIn;
use crate::error::Code;

/// One gateway's coordinator for the consumer groups that share a log.
///
/// A call fails with [`Code::NotCoordinator`] if the gateway does not coordinate the shard, or
/// stops doing so. In the second case the call may have taken effect. Any gateway can fetch
/// offsets, so that fails only if the gateway cannot read the shard's log either.
#[derive(Debug)]
pub struct Shard {
    jobs: mpsc::Sender<Job>,
    stand_in: mpsc::Sender<Job>,
}

async fn submit(
    jobs: &mpsc::Sender<Job>,
    request: Option<(String, Request)>,
) -> Result<Reply, Code> {
    let (reply, receiver) = oneshot::channel();
    jobs.send(Job { request, reply }).await.or(Err(Code::NotCoordinator))?;
    receiver.await.unwrap_or(Err(Code::NotCoordinator))
}

impl Shard {
    /// Spawns the shard's tasks. `nonce` is a random number that makes member ids unique.
    pub fn start(
        client: Client,
        log_name: String,
        settings: Settings,
        is_owner: Ownership,
        nonce: u128,
    ) -> Shard {
        let (stand_in, jobs) = mpsc::channel(JOBS_MAX);
        let task = StandIn {
            client: client.clone(),
            log_name: log_name.clone(),
            settings: settings.clone(),
            is_owner: is_owner.clone(),
            jobs,
        };
        tokio::spawn(task.run());
        let (sender, jobs) = mpsc::channel(JOBS_MAX);
        tokio::spawn(Driver { client, log_name, settings, is_owner, nonce, jobs }.run());
        Shard { jobs: sender, stand_in }
    }

    async fn ask(&self, group: &str, request: Request) -> Result<Reply, Code> {
        submit(&self.jobs, Some((group.to_owned(), request))).await
    }

    /// Like [`Shard::ask`], for a read-only request that any gateway may answer.
    async fn read(&self, group: &str, request: impl Fn() -> Request) -> Result<Reply, Code> {
        match self.ask(group, request()).await {
            Err(Code::NotCoordinator) => {
                submit(&self.stand_in, Some((group.to_owned(), request()))).await
            }
            result => result,
        }
    }

    /// Joins a consumer group, and waits for the generation to begin.
    pub async fn join(&self, group: &str, join: Join) -> Result<Joined, Code> {
        match self.ask(group, Request::Join(join)).await? {
            Reply::Joined(joined) => Ok(joined),
            _ => Err(Code::UnknownServerError),
        }
    }

    /// Sends a SyncGroup request, and waits for the member's assignment.
    pub async fn synchronize(
        &self,
        group: &str,
        request: Synchronize,
    ) -> Result<(Header, Bytes), Code> {
        match self.ask(group, Request::Synchronize(request)).await? {
            Reply::Assigned(header, assignment) => Ok((header, assignment)),
            _ => Err(Code::UnknownServerError),
        }
    }

    /// Keeps a member's session alive.
    pub async fn heartbeat(&self, group: &str, claim: Claim) -> Result<(), Code> {
        self.ask(group, Request::Heartbeat(claim)).await.map(drop)
    }

    /// Sends a heartbeat of the consumer protocol.
    pub async fn consumer_heartbeat(
        &self,
        group: &str,
        request: Heartbeat,
    ) -> Result<Instructions, Code> {
        match self.ask(group, Request::ConsumerHeartbeat(Box::new(request))).await? {
            Reply::Instructed(instructions) => Ok(instructions),
            _ => Err(Code::UnknownServerError),
        }
    }

    /// Removes members, and returns the result for each.
    pub async fn leave(&self, group: &str, leavers: Vec<Identity>) -> Result<Vec<Code>, Code> {
        match self.ask(group, Request::Leave(leavers)).await? {
            Reply::Removed(codes) => Ok(codes),
            _ => Err(Code::UnknownServerError),
        }
    }

    /// Commits a consumer group's offsets, and returns once they are durable.
    pub async fn commit(
        &self,
        group: &str,
        claim: Claim,
        offsets: OffsetsByTopic,
    ) -> Result<(), Code> {
        self.ask(group, Request::Commit(claim, offsets)).await.map(drop)
    }

    /// Commits the offsets of those partitions that have none, whoever the group's members are.
    pub async fn fill_in(&self, group: &str, offsets: OffsetsByTopic) -> Result<(), Code> {
        self.ask(group, Request::FillIn(offsets)).await.map(drop)
    }

    /// Stores offsets that take effect if the open transaction of `user` commits. That transaction
    /// must have joined the Paxos group of the shard's log.
    pub async fn commit_in_transaction(
        &self,
        group: &str,
        claim: Claim,
        offsets: OffsetsByTopic,
        user: Transactor,
    ) -> Result<(), Code> {
        self.ask(group, Request::CommitInTransaction(claim, offsets, user)).await.map(drop)
    }

    /// Like [`Shard::fetch`], but also returns the partitions whose offsets an open transaction may
    /// yet change.
    pub async fn fetch_stable(
        &self,
        group: &str,
        wanted: Option<Partitions>,
    ) -> Result<(OffsetsByTopic, Partitions), Code> {
        match self.read(group, || Request::FetchStable(wanted.clone())).await? {
            Reply::StableOffsets(offsets, unstable) => Ok((offsets, unstable)),
            _ => Err(Code::UnknownServerError),
        }
    }

    /// Returns the committed offsets of the `wanted` partitions, or all offsets if it is `None`.
    pub async fn fetch(
        &self,
        group: &str,
        wanted: Option<Partitions>,
    ) -> Result<OffsetsByTopic, Code> {
        match self.read(group, || Request::Fetch(wanted.clone())).await? {
            Reply::Offsets(offsets) => Ok(offsets),
            _ => Err(Code::UnknownServerError),
        }
    }

    /// Deletes offsets, except in topics that the consumer group subscribes to. Returns the
    /// subscribed topics.
    pub async fn delete_offsets(
        &self,
        group: &str,
        unwanted: Partitions,
    ) -> Result<BTreeSet<String>, Code> {
        match self.ask(group, Request::DeleteOffsets(unwanted)).await? {
            Reply::Subscribed(topics) => Ok(topics),
            _ => Err(Code::UnknownServerError),
        }
    }

    /// Returns a consumer group's state and members.
    pub async fn describe(&self, group: &str) -> Result<Description, Code> {
        match self.ask(group, Request::Describe).await? {
            Reply::Described(description) => Ok(description),
            _ => Err(Code::UnknownServerError),
        }
    }

    /// Like [`Shard::describe`], but with the details of the consumer protocol. A group that uses
    /// the classic protocol is not found.
    pub async fn describe_consumers(&self, group: &str) -> Result<ConsumerGroup, Code> {
        match self.ask(group, Request::DescribeConsumers).await? {
            Reply::Consumers(description) => Ok(description),
            _ => Err(Code::UnknownServerError),
        }
    }

    /// Deletes a consumer group that has no members, with its offsets.
    pub async fn delete(&self, group: &str) -> Result<(), Code> {
        self.ask(group, Request::Delete).await.map(drop)
    }

    /// Returns the names and states of the shard's consumer groups.
    pub async fn list(&self) -> Result<Vec<(String, Header)>, Code> {
        match submit(&self.jobs, None).await? {
            Reply::Listed(groups) => Ok(groups),
            _ => Err(Code::UnknownServerError),
        }
    }
}
