//! etcd's health checks: `/health`, `/livez`, `/readyz` and the service `grpc.health.v1.Health`.
//!
//! They need no access token, and describe the key space `default`.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures_util::{StreamExt, stream};
use loggos_client::kv::{AlarmKind, DEFAULT_SPACE, KeySpace};
use loggos_client::{GroupId, ReadLevel};
use serde_json::json;
use tokio::time::timeout;
use tonic::Status;

use super::alarms;
use super::error::EtcdError;
use super::message::Messages;
use super::message::json_mapping;
use crate::common::app::App;
use crate::common::error::ApiError;

const CHECK_TIME_MAX: Duration = Duration::from_secs(2);

type Parameters = Query<Vec<(String, String)>>;

#[derive(Clone, Copy)]
enum Check {
    LocalRead,
    QuorumRead,
    NoAlarm(AlarmKind),
}

const LIVE: &[(&str, Check)] = &[("serializable_read", Check::LocalRead)];
const READY: &[(&str, Check)] = &[
    ("data_corruption", Check::NoAlarm(AlarmKind::Corrupt)),
    ("serializable_read", Check::LocalRead),
    ("linearizable_read", Check::QuorumRead),
];

impl Check {
    async fn run(self, app: &Arc<App>) -> Result<(), ApiError> {
        let check = async {
            match self {
                Check::QuorumRead => crate::common::cluster::check_ready(app).await,
                // A node that waits for `init` is alive too.
                Check::LocalRead => {
                    let client = app.observer().await?;
                    // With placement on, the nodes of group 0 may all be down while this one runs.
                    if app.options.own_node.is_some() && client.known_map().is_some() {
                        return app.own_status(GroupId(0)).await.map(drop);
                    }
                    Ok(client.status().await.map(drop)?)
                }
                Check::NoAlarm(kind) => {
                    let space = KeySpace::open(&app.client().await?, DEFAULT_SPACE).await?;
                    let active = alarms::active(&space.with_level(ReadLevel::Local)).await?.value;
                    let why = || ApiError::unavailable(format!("ALARM {}", alarms::name(kind)));
                    if active.iter().any(|alarm| alarm.kind == kind) { Err(why()) } else { Ok(()) }
                }
            }
        };
        let why = "the cluster does not answer: it may have no leader";
        timeout(CHECK_TIME_MAX, check).await.unwrap_or_else(|_| Err(ApiError::unavailable(why)))
    }
}

fn has(parameters: &Parameters, name: &str, value: &str) -> bool {
    parameters.iter().any(|given| given.0 == name && given.1 == value)
}

pub(super) fn routes() -> Router<Arc<App>> {
    let mut router = Router::new().route("/health", get(health));
    for (path, checks) in [("/livez", LIVE), ("/readyz", READY)] {
        let singles = checks.chunks(1).map(|one| (format!("{path}/{}", one[0].0), one));
        for (path, checks) in singles.chain([(path.to_owned(), checks)]) {
            router = router.route(&path, get(move |app, given| probe(app, given, checks)));
        }
    }
    router
}

async fn health(State(app): State<Arc<App>>, parameters: Parameters) -> Response {
    let is_local = has(&parameters, "serializable", "true");
    let mut checks = vec![if is_local { Check::LocalRead } else { Check::QuorumRead }];
    let is_checked = |kind: &AlarmKind| !has(&parameters, "exclude", alarms::name(*kind));
    checks.extend(alarms::KINDS.into_iter().filter(is_checked).map(Check::NoAlarm));
    for check in checks {
        if let Err(error) = check.run(&app).await {
            let mut body = error.to_json();
            (body["health"], body["reason"]) = ("false".into(), error.message.into());
            return (StatusCode::SERVICE_UNAVAILABLE, axum::Json(body)).into_response();
        }
    }
    axum::Json(json!({"health": "true"})).into_response()
}

async fn probe(
    State(app): State<Arc<App>>,
    parameters: Parameters,
    checks: &'static [(&'static str, Check)],
) -> (StatusCode, String) {
    let (mut status, mut lines) = (StatusCode::OK, String::new());
    for (name, check) in checks {
        if has(&parameters, "exclude", name) {
            continue;
        }
        lines += &match check.run(&app).await {
            Ok(()) => format!("[+]{name} ok\n"),
            Err(error) => {
                status = StatusCode::SERVICE_UNAVAILABLE;
                format!("[-]{name} failed: {}\n", error.message)
            }
        };
    }
    match (status, parameters.iter().any(|(name, _)| name == "verbose")) {
        (StatusCode::OK, true) => (status, lines + "ok\n"),
        (StatusCode::OK, false) => (status, "ok\n".to_owned()),
        _ => (status, lines),
    }
}

// ---- gRPC ---------------------------------------------------------------------------------------

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct HealthRequest {
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct HealthResponse {
    #[prost(int32, tag = "1")]
    status: i32,
}

const SERVING: i32 = 1;
const SERVICE_UNKNOWN: i32 = 3;

json_mapping! {
    HealthRequest { service: "service", }
    HealthResponse { status: "status" ["UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN"], }
}

/// As in etcd, the server as a whole is serving for as long as it runs.
pub(super) async fn check(
    _: Arc<App>,
    request: HealthRequest,
) -> Result<HealthResponse, EtcdError> {
    if !request.service.is_empty() {
        return Err(Status::not_found("unknown service").into());
    }
    Ok(HealthResponse { status: SERVING })
}

pub(super) fn watch(request: HealthRequest) -> Messages<HealthResponse> {
    let status = if request.service.is_empty() { SERVING } else { SERVICE_UNKNOWN };
    stream::iter([Ok(HealthResponse { status })]).chain(stream::pending()).boxed()
}
