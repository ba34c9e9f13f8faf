//! The requests about placement. `loggos-placement` builds the controller and the operators'
//! commands on them.

use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::placement::{ClusterMap, FEATURE_LEVEL, PlacementReply, PlacementRequest};
use loggos_protocol::{Epoch, GroupId, MemberChange, NodeId};
use tokio::time::timeout;

use crate::admin::member_status::member_session;
use crate::client::{Client, bad_answer};
use crate::error::ClientError;
use crate::network::session::{NoAnswer, Operation, Reply};

/// How long to wait for the first map, and for each attempt to replace a known one.
const FIRST_MAP_TIME_MAX: Duration = Duration::from_secs(3);
const NEWER_MAP_TIME_MAX: Duration = Duration::from_secs(1);

/// The group with logs that shares the fewest nodes with `group`.
fn farthest_from(map: &ClusterMap, group: GroupId) -> GroupId {
    let is_shared = |node: &&NodeId| map.group(group).is_some_and(|of| of.nodes.contains(node));
    let homes = map.placements().filter(|(id, _)| *id != map.control_group());
    let best = homes.min_by_key(|(_, other)| other.nodes.iter().filter(is_shared).count());
    best.map_or(group, |(id, _)| id)
}

#[doc(hidden)]
impl Client {
    /// The newest map that this client or one of its clones has fetched.
    pub fn known_map(&self) -> Option<Arc<ClusterMap>> {
        self.link().addresses.map()
    }

    /// Tries briefly to fetch a newer map, and returns the newest known one. `None` means that
    /// placement is off, or that no node has answered yet.
    pub async fn recent_map(&self) -> Option<Arc<ClusterMap>> {
        let Some(known) = self.known_map() else {
            _ = timeout(FIRST_MAP_TIME_MAX, Box::pin(self.cluster_map())).await;
            return self.known_map();
        };
        for group in [self.log().group(), farthest_from(&known, self.log().group())] {
            let client = self.of_group(group);
            let asked = Box::pin(client.cluster_map_after(Some(known.version)));
            if let Ok(Ok(_)) = timeout(NEWER_MAP_TIME_MAX, asked).await {
                break;
            }
        }
        self.known_map()
    }

    /// The map that the connected node has cached, or `None` if placement is off. It needs no
    /// quorum, and may be outdated.
    pub async fn cluster_map(&self) -> Result<Option<ClusterMap>, ClientError> {
        // An older node would close the connection, and a blank one would refuse.
        let status = self.status().await?;
        if status.feature_level_max < FEATURE_LEVEL || status.cluster_id.is_none() {
            return Ok(None);
        }
        self.cluster_map_after(None).await
    }

    /// The cached map if its version is above `after`. The node must support placement.
    pub async fn cluster_map_after(
        &self,
        after: Option<u64>,
    ) -> Result<Option<ClusterMap>, ClientError> {
        let asked = PlacementRequest::Map { after };
        let map = self.ask_placement(asked, |reply| match reply {
            PlacementReply::Map(map) => Some(map),
            _ => None,
        });
        Ok(map.await?.inspect(|map| self.link().addresses.learn_map(map)))
    }

    /// Sends a request to the client's group. `unpack` accepts the kind of reply that is expected.
    pub async fn ask_placement<T>(
        &self,
        asked: PlacementRequest,
        unpack: fn(PlacementReply) -> Option<T>,
    ) -> Result<T, ClientError> {
        match self.ask(&Operation::Placing(Box::new(asked))).await? {
            (Reply::Placing(reply), target) => unpack(*reply)
                .ok_or(ClientError::BadAnswer { target, why: "another kind of reply".to_owned() }),
            (other, target) => Err(bad_answer(target, &other)),
        }
    }

    /// Sends a request that returns a map to one member of the client's group, without retrying.
    pub async fn ask_map_of(
        &self,
        member: (NodeId, &str),
        asked: PlacementRequest,
    ) -> Result<Option<ClusterMap>, ClientError> {
        let silent = |why| ClientError::Unavailable { why: format!("node {}: {why}", member.0) };
        let deadline = self.deadline();
        let known = &self.link().session(deadline).await?.welcome;
        let session = member_session(self.link(), known, member, deadline).await.map_err(silent)?;
        let reply = session.call(Operation::Placing(Box::new(asked)), deadline).await;
        match reply.map_err(|NoAnswer { why, .. }| silent(why))? {
            Reply::Failed { code, text, .. } => Err(ClientError::Server { code, text }),
            reply => {
                if let Reply::Placing(found) = &reply
                    && let PlacementReply::Map(map) = &**found
                {
                    return Ok(map.clone().inspect(|map| self.link().addresses.learn_map(map)));
                }
                Err(bad_answer(session.target.clone(), &reply))
            }
        }
    }

    /// Asks the group's leader for one step of a move, and does not wait for the step to complete.
    pub async fn step_move(
        &self,
        change: &MemberChange,
        if_epoch: Epoch,
    ) -> Result<(), ClientError> {
        let asked = PlacementRequest::Step { change: change.encode(), if_epoch };
        self.ask(&Operation::Placing(Box::new(asked))).await.map(drop)
    }

    /// Raises every group to the feature level of placement.
    pub async fn allow_placement(&self) -> Result<(), ClientError> {
        self.require_feature_level("placement", FEATURE_LEVEL).await
    }
}
