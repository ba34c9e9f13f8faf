//! Serves a key space through the etcd v3 API (gRPC and JSON), so that etcd clients work unchanged.
//!
//! Each method is written once, as a function from a request to a response or a response stream.
//! [`call`] determines a request's encoding and caller. `docs/etcd.md` lists the differences from
//! etcd.

mod alarms;
mod call;
mod cluster;
mod context;
mod duplicates;
mod error;
pub mod export;
mod feed;
mod format;
mod health;
mod kv;
mod leader;
mod leases;
mod maintenance;
mod members;
mod message;
mod messages;
mod metadata;
mod range_index;
mod recipes;
mod remote;
mod snapshot;
mod watch;

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::response::Response;
use axum::routing::{get, post};
use axum::{Json, Router};
use futures_util::future::BoxFuture;
use loggos_client::kv::{DEFAULT_SPACE, KeySpace};
use serde_json::json;
use tokio::time::Instant;
use tonic::{Code, Status};

pub use remote::{RemoteError, RemoteEtcd};
pub use snapshot::SnapshotLine;

use crate::common::app::App;
use crate::common::error::ApiError;
use crate::monitoring::etcd_metrics::METRICS;
use call::Call;
use context::Port;
use format::Format;
use metadata::Metadata;

/// The version of etcd whose behaviour is offered. Clients choose paths and features by it.
const VERSION: &str = "3.5.21";

/// Declares the methods, each with its gRPC name, JSON paths, call shape and handler.
macro_rules! methods {
    ($($name:literal [$($path:literal),*] $shape:ident $serve:path;)*) => {
        /// Returns the gRPC method name and the encoding for a request path.
        fn method_of(path: &str) -> Option<(&'static str, Format)> {
            let versions = ["/v3/", "/v3beta/", "/v3alpha/"];
            let json = versions.iter().find_map(|version| path.strip_prefix(version));
            match (path, json) {
                $(($name, _) => Some(($name, Format::Grpc)),
                  $((_, Some($path)) => Some(($name, Format::Json)),)*)*
                _ => None,
            }
        }

        /// Returns a trait object, which keeps the compiler from inlining every handler here.
        fn dispatch(name: &str, call: Call) -> BoxFuture<'static, Result<Response, Status>> {
            match name {
                $($name => Box::pin(call.$shape($serve)),)*
                _ => unreachable!("`method_of` has given the name"),
            }
        }
    };
}

methods! {
    "/etcdserverpb.KV/Range" ["kv/range"] unary kv::range;
    "/etcdserverpb.KV/Put" ["kv/put"] unary kv::put;
    "/etcdserverpb.KV/DeleteRange" ["kv/deleterange"] unary kv::delete_range;
    "/etcdserverpb.KV/Txn" ["kv/txn"] unary kv::txn;
    "/etcdserverpb.KV/Compact" ["kv/compaction"] unary kv::compact;
    "/etcdserverpb.Watch/Watch" ["watch"] stream watch::watch;
    "/etcdserverpb.Lease/LeaseGrant" ["lease/grant"] unary leases::grant;
    "/etcdserverpb.Lease/LeaseRevoke" ["lease/revoke", "kv/lease/revoke"] unary leases::revoke;
    "/etcdserverpb.Lease/LeaseKeepAlive" ["lease/keepalive"] renewals leases::keep_alive;
    "/etcdserverpb.Lease/LeaseTimeToLive" ["lease/timetolive", "kv/lease/timetolive"]
        unary leases::time_to_live;
    "/etcdserverpb.Lease/LeaseLeases" ["lease/leases", "kv/lease/leases"] unary leases::list;
    "/etcdserverpb.Cluster/MemberList" ["cluster/member/list"] unary cluster::list;
    "/etcdserverpb.Cluster/MemberAdd" ["cluster/member/add"] unary cluster::add;
    "/etcdserverpb.Cluster/MemberRemove" ["cluster/member/remove"] unary cluster::remove;
    "/etcdserverpb.Cluster/MemberUpdate" ["cluster/member/update"] unary cluster::update;
    "/etcdserverpb.Cluster/MemberPromote" ["cluster/member/promote"] unary cluster::promote;
    "/etcdserverpb.Maintenance/MoveLeader" ["maintenance/transfer-leadership"]
        unary cluster::move_leader;
    "/etcdserverpb.Maintenance/Status" ["maintenance/status"] unary maintenance::status;
    "/etcdserverpb.Maintenance/Alarm" ["maintenance/alarm"] unary alarms::alarm;
    "/etcdserverpb.Maintenance/Defragment" ["maintenance/defragment"] unary maintenance::defragment;
    "/etcdserverpb.Maintenance/Hash" ["maintenance/hash"] unary snapshot::hash;
    "/etcdserverpb.Maintenance/HashKV" ["maintenance/hashkv"] unary snapshot::hash;
    "/etcdserverpb.Maintenance/Snapshot" ["maintenance/snapshot"] stream snapshot::snapshot;
    "/etcdserverpb.Auth/Authenticate" ["auth/authenticate"] open cluster::authenticate;
    "/etcdserverpb.Auth/AuthStatus" ["auth/status"] unary cluster::auth_status;
    "/v3lockpb.Lock/Lock" ["lock/lock"] waiting recipes::lock;
    "/v3lockpb.Lock/Unlock" ["lock/unlock"] unary recipes::unlock;
    "/v3electionpb.Election/Campaign" ["election/campaign"] waiting recipes::campaign;
    "/v3electionpb.Election/Proclaim" ["election/proclaim"] unary recipes::proclaim;
    "/v3electionpb.Election/Leader" ["election/leader"] unary recipes::leader;
    "/v3electionpb.Election/Observe" ["election/observe"] stream recipes::observe;
    "/v3electionpb.Election/Resign" ["election/resign"] unary recipes::resign;
    "/grpc.health.v1.Health/Check" [] open health::check;
    "/grpc.health.v1.Health/Watch" [] open_stream health::watch;
}

pub(crate) fn router(app: Arc<App>) -> Router {
    let version = async || Json(json!({"etcdserver": VERSION, "etcdcluster": "3.5.0"}));
    let port = Arc::new(Port::new(app.clone()));
    tokio::spawn(observe_cluster(port.clone()));
    health::routes()
        .route("/version", get(version))
        .route("/metrics", get(scrape))
        .fallback(post(move |request| serve(port, request)))
        .with_state(app)
}

/// Tracks the leader and the members from startup, so that they are known before an outage.
async fn observe_cluster(port: Arc<Port>) {
    let start_probe = async || {
        let space = KeySpace::open(&port.app.client().await.ok()?, DEFAULT_SPACE).await.ok()?;
        port.leaders.of(&space).await.ok()
    };
    let probing = async {
        while start_probe().await.is_none() {
            tokio::time::sleep(leader::PROBE_INTERVAL).await;
        }
    };
    tokio::join!(probing, port.members.keep_refreshing());
}

async fn scrape(app: State<Arc<App>>, head: Parts) -> Result<Response, ApiError> {
    crate::common::request::check_origin(&head)?;
    crate::monitoring::metrics::scrape(
        crate::serving::routes::authenticate(&app, "/metrics", &head).await?,
    )
    .await
}

async fn serve(port: Arc<Port>, request: Request) -> Response {
    let Some((name, format)) = method_of(request.uri().path()) else {
        let is_json = request.uri().path().starts_with("/v3/");
        let why = format!("Loggos does not support {}", request.uri().path());
        return (if is_json { Format::Json } else { Format::Grpc })
            .error(Status::unimplemented(why));
    };
    let began = Instant::now();
    let served = match Metadata::of(request.headers()) {
        Ok(metadata) => tokio::select! {
            biased;
            served = dispatch(name, Call::new(port, format, metadata, request)) => served,
            status = metadata.expired() => Err(status),
        },
        Err(status) => Err(status),
    };
    METRICS.answered(name, served.as_ref().err().map_or(Code::Ok, Status::code), began.elapsed());
    served.unwrap_or_else(|status| format.error(status))
}
