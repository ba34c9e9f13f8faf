//! Placement: which nodes hold the replicas of each group.
//!
//! With placement on, a group's members are *replicas*, whose ids need not be those of their nodes.
//! Both have the type `NodeId`. Paxos and the stored formats use replica ids, while clients and
//! certificates use node ids. A replica's [`Incarnation`](crate::Incarnation) names its node.
//!
//! These types are not part of the crate's stable API.

#![allow(missing_docs, reason = "the module is hidden")]

mod map;
mod requests;

pub use map::{
    ClusterMap, Founder, GroupPlacement, GroupStage, Move, MoveReason, NodeState, PlacedNode, Seed,
    Settings,
};
pub use requests::{
    GroupState, LocalReplica, NodeReport, PlacementEnvelope, PlacementReply, PlacementRequest,
    ReplicaCondition, ReplicaProgress,
};

/// The feature level that every group needs before placement is turned on.
pub const FEATURE_LEVEL: u16 = 8;
/// The most nodes in a map.
pub const NODES_MAX: usize = 128;
/// The longest name of a host or a zone.
pub const LABEL_BYTES_MAX: usize = 63;
