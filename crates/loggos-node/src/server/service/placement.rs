//! Serves the requests about placement.

use std::sync::Arc;

use loggos_base::{Action, Instant, LogId, MemberChange};
use loggos_io::Io;
use loggos_protocol::placement::{
    ClusterMap, FEATURE_LEVEL, NodeReport, PlacementEnvelope, PlacementReply, PlacementRequest,
    Seed,
};

use super::Server;
use crate::node::RequestHandle;
use crate::server::Board;
use crate::server::access::denied;
use crate::server::append_checks::check_level;
use crate::server::authorizer::Caller;
use crate::server::commands::invalid_argument;
use crate::server::error::RequestError;
use crate::server::read_index::AwaitingReadIndex;
use crate::wire::{ErrorCode, ReadLevel, Request, RequestId, Response};

fn unsupported() -> RequestError {
    RequestError::new(ErrorCode::Unsupported, "this node does not support that placement request")
}

impl Server {
    pub(crate) fn set_board(&mut self, board: Board) {
        board.map().into_iter().for_each(|map| self.set_map(map));
        self.board = Some(board);
    }

    pub(crate) fn set_map(&mut self, map: Arc<ClusterMap>) {
        if map.groups.len() > usize::from(map.homes) + 1 || self.node.machine().mail().is_some() {
            self.start_mail_timer();
        }
        self.node.set_map(map);
    }

    /// Ends a removed replica, and returns how many of its disk operations are still in flight.
    pub(crate) fn retire(self) -> usize {
        self.key_memory.iter().for_each(|memory| memory.release(self.node.options().group));
        self.node.log().operations_in_flight()
    }

    /// Rejects a change of members that names nodes, once the members are replicas.
    pub(super) fn check_manual_change(&self, change: &MemberChange) -> Result<(), RequestError> {
        let is_setting =
            matches!(change, MemberChange::RaiseFeatureLevel(_) | MemberChange::SetLease(_));
        if is_setting || !self.board.as_ref().is_some_and(Board::is_placed) {
            return Ok(());
        }
        Err(invalid_argument(
            "placement is on, so the cluster chooses the members: use `loggos serve --join`, \
             `loggos host drain` or `loggos group move`",
        ))
    }

    pub(super) fn on_placement_request<I: Io>(
        &mut self,
        io: &mut I,
        caller: Caller,
        json: &[u8],
    ) -> Result<(), RequestError> {
        let (conn, request) = (caller.handle.conn, RequestId(caller.handle.request));
        let asked = serde_json::from_slice(json).map_err(|_| unsupported())?;
        if let Some(token) = self.authorizer.token_of(&self.node, caller.principal)? {
            match asked {
                PlacementRequest::Map { .. } => {}
                PlacementRequest::Describe if token.has(Action::Admin) => {}
                PlacementRequest::Describe => return Err(denied(token, "administer the cluster")),
                _ => return Err(denied(token, "change the placement, which needs the root token")),
            }
        }
        let reply = match asked {
            PlacementRequest::Map { after } => self.map_after(after),
            PlacementRequest::Adopt(seed) => self.adopt(seed)?,
            PlacementRequest::Report(report) => self.keep_report(caller.now, report)?,
            PlacementRequest::Reports => {
                self.node.gate().check_leader()?;
                let aged = |(report, at): &(NodeReport, Instant)| {
                    (report.clone(), caller.now.since(*at).as_millis() as u64)
                };
                PlacementReply::Reports(self.reports.values().map(aged).collect())
            }
            PlacementRequest::Describe => {
                let waiting = AwaitingReadIndex::Describe { conn, request };
                self.await_read_index(io, ReadLevel::ReadIndex, waiting);
                return Ok(());
            }
            PlacementRequest::Step { change, if_epoch, empty } => {
                self.node.map().ok_or_else(|| invalid_argument("placement is off on this node"))?;
                let if_epoch = Some(if_epoch);
                let audited = Request::ChangeMembers { request, if_epoch, change: &change };
                self.authorize(caller, &audited)?;
                let change = MemberChange::decode(&change).map_err(|_| unsupported())?;
                let waiting = AwaitingReadIndex::Change { conn, request, change, if_epoch, empty };
                self.await_read_index(io, ReadLevel::ReadIndex, waiting);
                return Ok(());
            }
        };
        self.respond_placement(caller.handle, reply);
        Ok(())
    }

    /// Answers `Describe`, once a read has been confirmed.
    pub(super) fn describe(&mut self, now: Instant, handle: RequestHandle) {
        self.needs_turn = true;
        match self.node.describe(now) {
            Ok(state) => self.respond_placement(handle, PlacementReply::Group(state)),
            Err(rejection) => self.clients.fail(handle.conn, RequestId(handle.request), rejection),
        }
    }

    fn map_after(&self, version: Option<u64>) -> PlacementReply {
        let newer = self.node.map().filter(|map| Some(map.version) > version);
        PlacementReply::Map(newer.cloned())
    }

    fn adopt(&self, seed: Seed) -> Result<PlacementReply, RequestError> {
        let (board, identity) =
            (self.board.as_ref().ok_or_else(unsupported)?, self.node.identity());
        if !board.is_placed() {
            check_level(&self.node, "placement", FEATURE_LEVEL)?;
            let members = identity.newest_configuration().members;
            let members = members.iter().map(|member| (member.node, member.incarnation));
            let founders = seed.founders.iter().map(|founder| (founder.node, founder.incarnation));
            // The first founder decides on the seed. Moves may have begun before the others get it.
            let place = founders.clone().position(|of| of == (identity.node, identity.incarnation));
            let is_valid = place.is_some_and(|place| place > 0 || members.eq(founders));
            if identity.cluster_id() != Some(seed.cluster) || !is_valid {
                return Err(invalid_argument("the members have changed: repeat the command"));
            }
            if usize::from(identity.group_count) == loggos_base::limits::GROUPS_MAX {
                return Err(invalid_argument("placement needs a cluster with at most 63 groups"));
            }
            board.offer(seed);
        }
        Ok(self.map_after(None))
    }

    fn keep_report(
        &mut self,
        now: Instant,
        report: NodeReport,
    ) -> Result<PlacementReply, RequestError> {
        self.node.gate().check_leader()?;
        let map = self.node.map().ok_or_else(unsupported)?;
        if map.node(report.node).is_some_and(|node| node.incarnation == report.incarnation) {
            self.reports.insert(report.node, (report, now));
        }
        self.reports.retain(|node, _| map.node(*node).is_some());
        let version = self.node.machine().logs().tail(LogId(0)).unwrap_or_default().0;
        Ok(PlacementReply::Reported { leader: self.node.identity().own_node(), version })
    }

    pub(super) fn respond_placement(&mut self, handle: RequestHandle, placement: PlacementReply) {
        let (request, json) =
            (RequestId(handle.request), serde_json::to_vec(&PlacementEnvelope { placement }));
        self.respond_json(handle.conn, request, json, |json| Response::StatusReply {
            request,
            json,
        });
    }
}
