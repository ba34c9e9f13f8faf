//! The state that the calls on an etcd port share, and the context of one call.

use std::sync::Arc;

use axum::http::uri::Authority;
use loggos_client::kv::{self, KeySpace, KvError, Replied, ResultLimit, SpaceStatus};
use loggos_client::{ClientError, ErrorCode, ReadLevel};
use tokio::sync::Semaphore;

use super::feed::Feeds;
use super::format::Format;
use super::leader::Leaders;
use super::members::Members;
use super::messages::Header;
use crate::common::app::App;
use crate::common::limits::{LEADER_WAIT_MAX, RENEWAL_STREAMS_MAX, WATCHES_MAX};
use crate::common::memory::RequestMemory;
use crate::common::request_caller::Caller;

/// Renewal streams are never refused for memory. Instead, one may open for each of these in the
/// budget, which is about five times its size.
const RENEWAL_STREAM_BYTES: usize = 32 * 1024;

#[derive(Debug)]
pub(super) struct Port {
    pub app: Arc<App>,
    pub feeds: Feeds,
    pub leaders: Leaders,
    pub members: Members,
    pub watches: Arc<Semaphore>,
    /// Renewal streams have their own permits, so that other load cannot make a key lease expire.
    pub renewal_streams: Arc<Semaphore>,
    /// Streams that need no token must not keep all connections busy.
    pub open_streams: Arc<Semaphore>,
}

impl Port {
    pub(super) fn new(app: Arc<App>) -> Port {
        let renewal_streams =
            RENEWAL_STREAMS_MAX.min(app.budget.bytes_max() / RENEWAL_STREAM_BYTES);
        Port {
            feeds: Feeds::default(),
            leaders: Leaders::new(app.clone()),
            members: Members::new(app.clone()),
            watches: Arc::new(Semaphore::new(WATCHES_MAX)),
            renewal_streams: Arc::new(Semaphore::new(renewal_streams)),
            open_streams: Arc::new(Semaphore::new(app.options.connections_max.div_ceil(2))),
            app,
        }
    }
}

/// The context passed to a method's handler along with the request.
#[derive(Clone, Debug)]
pub(super) struct Context {
    pub port: Arc<Port>,
    pub caller: Caller,
    pub space: KeySpace,
    /// The host and port at which the client addressed the gateway.
    pub authority: Option<Authority>,
    pub cluster_id: u64,
    /// The node that the gateway is embedded in.
    pub member: Option<u16>,
    pub format: Format,
}

/// Charges the keys that a request reads, with the copies that its response will take.
#[derive(Debug)]
struct Results {
    memory: RequestMemory,
    copies: usize,
}

impl ResultLimit for Results {
    fn admit(&self, bytes: usize) -> Result<(), ClientError> {
        let (held, code) = (self.memory.hold(self.copies * bytes), ErrorCode::Overloaded);
        held.map_err(|error| ClientError::Server { code, text: error.message })
    }
}

impl Context {
    /// The key space, for a request whose results may take several replies of the node.
    pub(super) fn limited_space(&self) -> KeySpace {
        let (memory, copies) = (self.caller.memory.clone(), self.format.result_copies());
        self.space.clone().with_result_limit(Arc::new(Results { memory, copies }))
    }

    /// Builds a response header. A standalone gateway reports the leader's member id as its own.
    pub(super) fn header(&self, of: kv::Header) -> Option<Header> {
        Some(Header {
            cluster_id: self.cluster_id,
            member_id: self.member.or(of.leader.map(|leader| leader.0)).unwrap_or(0).into(),
            revision: of.revision.0 as i64,
            raft_term: of.term,
        })
    }

    /// The status of the key space on any reachable replica. It needs no quorum.
    pub(super) async fn local_status(&self) -> Result<Replied<SpaceStatus>, KvError> {
        self.space.with_level(ReadLevel::Local).status().await
    }

    /// The current status of the key space, or a local one if there is no leader.
    pub(super) async fn latest_status(&self) -> Result<Replied<SpaceStatus>, KvError> {
        let leader = self.port.leaders.of(&self.space).await?;
        let current = self.space.with_level(ReadLevel::Lease);
        tokio::select! {
            biased;
            () = leader.lost_for(LEADER_WAIT_MAX) => self.local_status().await,
            status = current.status() => status,
        }
    }
}
