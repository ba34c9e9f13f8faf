//! The requests that nodes, the controller and operators send about placement.

use serde::{Deserialize, Serialize};

use super::{ClusterMap, Seed};
use crate::{ClusterId, Epoch, GroupId, Incarnation, LogStatus, NodeId};

/// Sent as JSON in a [`Request::Access`](crate::Request::Access), after [`Self::KIND`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PlacementRequest {
    /// Returns the node's cached map, if it has one with a version above `after`. Any client may
    /// ask any group. The other requests need the permission `admin`.
    Map { after: Option<u64> },
    /// Turns placement on for this node, unless it is on. Returns the map once that is stored.
    Adopt(Seed),
    /// Returns the group's state, linearizably.
    Describe,
    /// One step of a move: an encoded [`MemberChange`](crate::MemberChange), with replica ids.
    /// The `empty` replica has lost its files, and may leave before the epoch is established.
    Step { change: Vec<u8>, if_epoch: Epoch, empty: Option<NodeId> },
    /// Leaves a node's report with the control group's leader, which keeps it in memory.
    Report(NodeReport),
    /// Returns the last report of each node.
    Reports,
}

impl PlacementRequest {
    /// The first byte of its encoding. No other request in that frame begins with it.
    pub const KIND: u8 = 9;
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PlacementReply {
    Map(Option<ClusterMap>),
    Group(GroupState),
    /// The node that leads the control group, and the newest version of the map.
    Reported {
        leader: NodeId,
        version: u64,
    },
    /// Each report with its age in milliseconds.
    Reports(Vec<(NodeReport, u64)>),
    /// How many messages from a parcel's sender have been applied.
    Received(u64),
    Logs(Vec<LogStatus>),
    /// The added groups that have subscribed to group 0.
    Groups(Vec<GroupId>),
    /// The number of the group's newest access token.
    LastToken(u64),
    /// The encoded record of an access token, or nothing if there is no such token.
    Token(Vec<u8>),
}

/// Gives a reply's JSON a fixed prefix.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PlacementEnvelope {
    pub placement: PlacementReply,
}

impl PlacementEnvelope {
    pub const PREFIX: &[u8] = b"{\"placement\":";
}

/// A member of a group, as its leader sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaProgress {
    pub id: NodeId,
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub votes: bool,
    pub answers: bool,
    /// Whether its node can be reached, but the handshake fails.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_refused: bool,
    /// Whether its disk has no room for appends.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_full: bool,
    /// Whether its disk has stopped completing operations.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_hung: bool,
    /// Whether it durably holds every retained record from before the current epoch.
    pub holds_all: bool,
    /// How many of the chosen slots it has yet to learn.
    #[serde(default)]
    pub lag_slots: u64,
}

impl ReplicaProgress {
    /// Why the member cannot catch up by itself, and what an operator can do about it.
    pub fn handicap(&self) -> Option<&'static str> {
        match self {
            ReplicaProgress { answers: false, .. } => Some("does not answer: start it"),
            ReplicaProgress { is_hung: true, .. } => Some("has a disk that hangs: check it"),
            ReplicaProgress { is_full: true, .. } => Some("has a full disk: free space on it"),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupState {
    pub cluster: ClusterId,
    pub epoch: Epoch,
    /// Whether an accept quorum holds everything from before the epoch, so that no former member
    /// is needed.
    pub is_established: bool,
    /// The leader's replica id.
    pub leader: NodeId,
    pub members: Vec<ReplicaProgress>,
    /// The lowest id that a new replica may take. Every lower id is a member's, or retired.
    pub next_id: NodeId,
    /// The size of the leader's full segments.
    pub bytes: u64,
    pub segment_bytes: u64,
}

impl GroupState {
    pub fn member(&self, id: NodeId) -> Option<&ReplicaProgress> {
        self.members.iter().find(|member| member.id == id)
    }

    pub fn member_on(&self, node: NodeId) -> Option<&ReplicaProgress> {
        self.members.iter().find(|member| member.node == node)
    }

    /// The nodes that hold the voters, sorted.
    pub fn voting_nodes(&self) -> Vec<NodeId> {
        let voters = self.members.iter().filter(|member| member.votes);
        let mut nodes = Vec::from_iter(voters.map(|member| member.node));
        nodes.sort_unstable();
        nodes
    }

    /// Whether the replica is not a member, and can never become one.
    pub fn has_retired(&self, id: NodeId, incarnation: Incarnation) -> bool {
        id < self.next_id && self.member(id).is_none_or(|member| member.incarnation != incarnation)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaCondition {
    Opening,
    Serving,
    /// The replica has learned of its removal, and waits to be deleted.
    Stopped,
    /// Its files are gone, or it could not be created or opened.
    Lost,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalReplica {
    pub group: GroupId,
    pub id: NodeId,
    pub incarnation: Incarnation,
    pub condition: ReplicaCondition,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// The incarnation with which this process founds added groups. Each start draws a new one,
    /// so neither an old map nor an old copy of the disk makes the node a founder again.
    pub founder_incarnation: Incarnation,
    /// The address at which others reach the node. Only the node itself changes it in the map.
    #[serde(default)]
    pub address: Option<String>,
    /// The labels that the node was started with, if any.
    pub host: Option<String>,
    pub zone: Option<String>,
    pub free_bytes: u64,
    /// How many replicas are on the node's disk.
    pub replica_count: usize,
    /// The replicas that are new or not serving. Those of all 64 groups fit a request.
    pub replicas: Vec<LocalReplica>,
    /// The groups whose replica is lost and has no files. One that fails to open may have records.
    #[serde(default)]
    pub emptied: Vec<GroupId>,
}
