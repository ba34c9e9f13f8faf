//! The requests about placement. `loggos-placement` builds the controller and the operators'
//! commands on them.

use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::placement::{ClusterMap, FEATURE_LEVEL, PlacementReply, PlacementRequest};
use loggos_protocol::{Epoch, GroupId, MemberChange, NodeId, Token};
use tokio::time::{sleep, timeout};

use crate::admin::member_status::{ask_status, member_session};
use crate::client::{Client, bad_answer};
use crate::error::ClientError;
use crate::network::session::{NoAnswer, Operation, Reply};

/// How long to wait for the first map, and for each attempt to replace a known one.
const FIRST_MAP_TIME_MAX: Duration = Duration::from_secs(3);
const NEWER_MAP_TIME_MAX: Duration = Duration::from_secs(1);
/// For this long, a status below the feature level of placement saves asking for another one.
const LEVEL_AGE_MAX: Duration = Duration::from_millis(500);
const TOKEN_CHECK_TIME_MAX: Duration = Duration::from_secs(2);

/// The group with logs that shares the fewest nodes with `group`.
fn farthest_from(map: &ClusterMap, group: GroupId) -> GroupId {
    let is_shared = |node: &&NodeId| map.group(group).is_some_and(|of| of.nodes.contains(node));
    let others = map.log_groups().filter_map(|id| Some((id, map.group(id)?)));
    let best = others.min_by_key(|(_, other)| other.nodes.iter().filter(is_shared).count());
    best.map_or(group, |(id, _)| id)
}

impl Client {
    /// Whether any node may be asked for the map. An older node would close the connection, and
    /// a request may be retried at any node, so only the cluster's feature level makes it safe.
    pub(crate) fn may_ask_for_map(&self) -> bool {
        let level = self.link().addresses.feature_level();
        level.is_some_and(|(level, _)| level >= FEATURE_LEVEL) || self.known_map().is_some()
    }

    /// Whether the control group would admit this client. It knows no token but the root token, and
    /// trying it with another would count as a failed authentication.
    #[doc(hidden)]
    pub async fn may_use_control_group(&self, requires_token: bool) -> bool {
        let Some(secret) = &self.link().options.token else { return !requires_token };
        let checked = timeout(TOKEN_CHECK_TIME_MAX, self.check_token(secret, false)).await;
        matches!(checked, Ok(Ok(Some(token))) if token.name == Token::ROOT_NAME)
    }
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
            let level = self.link().addresses.feature_level();
            if self.may_ask_for_map() {
                _ = timeout(FIRST_MAP_TIME_MAX, Box::pin(self.cluster_map_after(None))).await;
            } else if level.is_none_or(|(_, at)| at.elapsed() >= LEVEL_AGE_MAX) {
                _ = timeout(FIRST_MAP_TIME_MAX, Box::pin(self.cluster_map())).await;
            }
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

    /// The groups with logs according to [`Client::recent_map`], for monitoring. Needs no quorum.
    pub async fn recent_groups(&self) -> Result<Vec<GroupId>, ClientError> {
        if let Some(map) = self.recent_map().await {
            return Ok(map.log_groups().collect());
        }
        Ok((0..self.group_count().await?).map(GroupId).collect())
    }

    /// The map that the connected node has cached, or `None` if placement is off. It needs no
    /// quorum, and may be outdated.
    pub async fn cluster_map(&self) -> Result<Option<ClusterMap>, ClientError> {
        if let Some(known) = self.known_map() {
            // All replicas of this client's group may be down.
            let elsewhere = async {
                sleep(NEWER_MAP_TIME_MAX).await;
                let other = self.of_group(farthest_from(&known, self.log().group()));
                other.cluster_map_after(None).await
            };
            return tokio::select! {
                biased;
                map = Box::pin(self.cluster_map_after(None)) => map,
                Ok(Some(map)) = Box::pin(elsewhere) => Ok(Some(map)),
            };
        }
        // A blank node would refuse.
        if self.status().await?.cluster_id.is_none() || !self.may_ask_for_map() {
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
        // A member that has a map relays the connection while its replica is not running. The seed
        // must not reach the other node, which may have no map yet.
        let asked = match asked {
            PlacementRequest::Adopt(_) if ask_status(&session, deadline).await.is_err() => {
                PlacementRequest::Map { after: None }
            }
            asked => asked,
        };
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
        empty: Option<NodeId>,
    ) -> Result<(), ClientError> {
        let asked = PlacementRequest::Step { change: change.encode(), if_epoch, empty };
        self.ask(&Operation::Placing(Box::new(asked))).await.map(drop)
    }

    /// Raises every group to the feature level of placement.
    pub async fn allow_placement(&self) -> Result<(), ClientError> {
        self.require_feature_level("placement", FEATURE_LEVEL).await
    }
}
