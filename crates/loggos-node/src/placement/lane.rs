//! What a serving thread runs for one group: the group's replica or, without one, a forwarder.
//!
//! The thread calls [`Lane::review`] whenever the board has changed or the lane is not settled, and
//! carries out the steps. Guarantee: a replica's disk operations have all completed before its
//! folder is emptied or opened again. A successor would otherwise take their completions for its
//! own.

use loggos_base::{GroupId, NodeId};
use loggos_log::Identity;
use loggos_protocol::placement::{GroupStage, ReplicaCondition};
use tracing::{info, warn};

use super::Board;
use crate::node::NodeFailure;
use crate::server::{AccessOptions, ConnectionLimits, Forwarder, Server};

#[derive(Default)]
pub enum Service {
    /// Placement is off, and the log is not open yet.
    #[default]
    None,
    Replica(Box<Server>),
    Forwarder(Box<Forwarder>),
}

/// Work that a lane needs from its thread.
pub enum LaneStep {
    /// Open the log under this identity. Then call [`Lane::serve`] or [`Lane::survives_opening`].
    Open(Box<Identity>),
    /// Close the group's connections, and call [`Lane::forward`].
    Forward,
    /// Close every file in the group's folder, and call [`Lane::on_files_closed`].
    CloseFiles,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Vacant,
    Opening,
    Serving,
    /// The replica has learned of its removal, and must get no more turns.
    Removed,
    Draining,
}

pub struct Lane {
    pub group: GroupId,
    pub service: Service,
    board: Board,
    stage: Stage,
    /// The id of the last replica that was opened.
    replica: NodeId,
}

impl Lane {
    pub fn new(group: GroupId, board: Board) -> Lane {
        Lane { group, service: Service::None, board, stage: Stage::Vacant, replica: NodeId(0) }
    }

    /// Whether the lane needs no review until the board changes.
    pub fn is_settled(&self) -> bool {
        matches!(self.stage, Stage::Vacant | Stage::Serving)
            && !matches!(self.service, Service::None)
    }

    /// Passes the newest map on, and returns the next step. Call this until it returns `None`.
    pub fn review(&mut self, may_open: bool) -> Option<LaneStep> {
        match (&mut self.service, self.board.map()) {
            (Service::None, Some(_)) => return Some(LaneStep::Forward),
            (Service::Replica(server), Some(map)) => server.set_map(map),
            (Service::Forwarder(forwarder), _) if self.stage == Stage::Draining => {
                return forwarder.is_drained().then_some(LaneStep::CloseFiles);
            }
            _ => {}
        }
        match self.stage {
            Stage::Removed => Some(LaneStep::Forward),
            Stage::Serving => self.board.is_retired(self.group).then_some(LaneStep::Forward),
            Stage::Vacant if may_open => {
                let identity = self.board.claim(self.group)?;
                (self.stage, self.replica) = (Stage::Opening, identity.node);
                Some(LaneStep::Open(Box::new(identity)))
            }
            _ => None,
        }
    }

    /// Starts to serve the opened replica. The connections of a forwarder must be closed first.
    pub fn serve(&mut self, mut server: Server) {
        server.set_board(self.board.clone());
        self.service = Service::Replica(Box::new(server));
        self.enter(Stage::Serving, ReplicaCondition::Serving);
    }

    /// Replaces the replica, if there is one, with a forwarder.
    pub fn forward(&mut self, access: AccessOptions, limits: ConnectionLimits) {
        let mut forwarder = Forwarder::new(self.group, self.board.clone(), access, limits);
        if let Service::Replica(server) = std::mem::take(&mut self.service) {
            info!(group = %self.group, replica = %self.replica, "stopped a removed replica");
            forwarder.await_disk(server.retire());
            self.stage = Stage::Draining;
        }
        self.service = Service::Forwarder(Box::new(forwarder));
    }

    pub fn on_files_closed(&mut self) {
        self.enter(Stage::Vacant, ReplicaCondition::Stopped);
    }

    /// Whether the node goes on after this failure of a turn. If so, review the lane at once.
    pub fn survives(&mut self, failure: &NodeFailure) -> bool {
        let survives = matches!(failure, NodeFailure::Removed { .. }) && self.board.map().is_some();
        if survives {
            self.stage = Stage::Removed;
        }
        survives
    }

    /// Whether the node goes on although the log did not open. It does unless the map lists the
    /// replica as a voter: a failed move or founding must not stop the node's other groups.
    pub fn survives_opening(&mut self, error: &dyn std::error::Error) -> bool {
        let (map, node) = (self.board.map(), self.board.identity().node);
        let placement = map.as_ref().and_then(|map| map.group(self.group));
        let survives = placement.is_some_and(|group| {
            group.stage == GroupStage::Founding || !group.nodes.contains(&node)
        });
        if survives {
            warn!(group = %self.group, %error, "failed to open a new or moving replica");
            self.enter(Stage::Vacant, ReplicaCondition::Lost);
        }
        survives
    }

    fn enter(&mut self, stage: Stage, condition: ReplicaCondition) {
        self.stage = stage;
        self.board.set_condition(self.group, self.replica, condition);
    }
}
