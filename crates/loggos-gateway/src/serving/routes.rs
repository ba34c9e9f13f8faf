//! The routing table, and the middleware that every request passes through.

use std::sync::Arc;

use axum::Router;
use axum::extract::{MatchedPath, Request, State};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post};
use http_body::Body as _;

use crate::common::abandoned::finish_once_begun;
use crate::common::app::App;
use crate::common::body::Permit;
use crate::common::error::{ApiCode, ApiError};
use crate::common::request::check_origin;
use crate::common::request_caller::Caller;
use crate::common::subscription::{is_event_source, keep_reconnecting};
use crate::console::{self, ConsoleRequest};
use crate::json::{cluster, follow, kafka, keys, logs, openapi, records, tier, transactions};
use crate::monitoring::metrics;
use crate::s2;
use crate::serving::cors;

/// This route is exempt from the request limit, so that monitoring works during an overload.
const ALWAYS_ADMITTED: &str = "/metrics";
/// Routes that need neither a token nor TLS. They reveal nothing about the cluster but readiness.
const OPEN: [&str; 5] =
    ["/healthz", "/readyz", "/version", "/openapi.json", "/api/v1/openapi.json"];
/// The routes that an `EventSource` can use.
const EVENT_STREAMS: [&str; 3] =
    ["/api/v1/cluster/events", "/api/v1/consensus/watch", "/api/v1/logs/{name}/follow"];

/// Every path with its methods. A new handler must also be listed in `openapi/generate.rs`.
pub(crate) fn table() -> Vec<(&'static str, MethodRouter<Arc<App>>)> {
    vec![
        (console::PAGE_ROUTE, get(async || console::page())),
        (console::FILE_ROUTE, get(console::file)),
        ("/healthz", get(cluster::health)),
        ("/readyz", get(cluster::ready)),
        ("/version", get(cluster::version)),
        ("/openapi.json", get(openapi::document)),
        ("/metrics", get(metrics::scrape)),
        ("/api/v1/openapi.json", get(openapi::document)),
        ("/api/v1/cluster/status", get(cluster::status)),
        ("/api/v1/cluster/events", get(cluster::events)),
        ("/api/v1/cluster/history", get(cluster::history)),
        ("/api/v1/cluster/placement", get(cluster::placement)),
        ("/api/v1/cluster/tier", get(tier::show)),
        ("/api/v1/cluster/add-node", post(cluster::add_node)),
        ("/api/v1/cluster/remove-node", post(cluster::remove_node)),
        ("/api/v1/consensus/propose", post(keys::propose)),
        ("/api/v1/consensus/compare-and-set", post(keys::compare_and_set)),
        ("/api/v1/consensus/delete", post(keys::delete)),
        ("/api/v1/consensus/query", get(keys::query)),
        ("/api/v1/consensus/range", get(keys::range)),
        ("/api/v1/consensus/spaces", get(keys::spaces)),
        ("/api/v1/consensus/watch", get(keys::watch)),
        ("/api/v1/kafka/groups", get(kafka::list)),
        ("/api/v1/kafka/topics", get(kafka::topics)),
        ("/api/v1/log/entries", get(records::entries)),
        ("/api/v1/logs", get(logs::list).post(logs::create)),
        ("/api/v1/logs/{name}", get(logs::show).patch(logs::change).delete(logs::delete)),
        ("/api/v1/logs/{name}/tail", get(logs::tail)),
        ("/api/v1/logs/{name}/trim", post(logs::trim)),
        ("/api/v1/logs/{name}/fence", post(logs::raise_fence)),
        ("/api/v1/logs/{name}/records", get(records::read).post(records::append)),
        ("/api/v1/logs/{name}/records/{position}", get(records::show)),
        ("/api/v1/logs/{name}/follow", get(follow::follow)),
        ("/api/v1/transactions", get(transactions::list).post(transactions::commit)),
        ("/api/v1/transactions/outcome", post(transactions::outcome)),
    ]
}

pub(crate) fn router(app: Arc<App>) -> Router {
    let routes = table().into_iter();
    routes
        .fold(Router::new(), |router, (path, methods)| router.route(path, methods))
        .merge(s2::router(app.clone()))
        .fallback(|| async {
            ApiError::new(
                StatusCode::NOT_FOUND,
                ApiCode::NoSuchPath,
                "/api/v1/openapi.json lists them",
            )
        })
        .method_not_allowed_fallback(|| async {
            let why = "this path does not support this method";
            ApiError::new(StatusCode::METHOD_NOT_ALLOWED, ApiCode::NoSuchMethod, why)
        })
        .layer(from_fn_with_state(app.clone(), observe))
        .with_state(app)
}

/// Middleware that records each request's metrics and applies admission control.
async fn observe(State(app): State<Arc<App>>, request: Request, next: Next) -> Response {
    let path = request.extensions().get::<MatchedPath>().cloned();
    let route = path.as_ref().map_or("none", MatchedPath::as_str);
    let observed = app.requests.begin(request.method().as_str(), route);
    let from_console = ConsoleRequest::detect(route, request.headers());
    let reconnects = EVENT_STREAMS.contains(&route) && is_event_source(request.headers());
    let response = match admit(&app, route, request, next).await {
        Ok(response) => response,
        Err(error) if route.starts_with(s2::PATH_PREFIX) => s2::error_response(error),
        Err(error) => error.into_response(),
    };
    observed.answered(response.status());
    match from_console {
        Some(request) => request.prompt_for_token(response),
        None if reconnects => keep_reconnecting(response),
        None => response,
    }
}

/// Identifies the caller. Fails if the connection or the token is not acceptable.
pub(crate) async fn authenticate(
    app: &Arc<App>,
    route: &str,
    head: &Parts,
) -> Result<Caller, ApiError> {
    let is_s2 = route.starts_with(s2::PATH_PREFIX);
    let caller = match head.extensions.get::<ApiError>() {
        Some(of_connection) => Err(of_connection.clone()),
        None => Caller::authenticate(app, head, is_s2).await,
    };
    if caller.as_ref().is_err_and(|error| error.status.is_client_error()) {
        app.requests.authentication_failures.inc();
    }
    caller
}

async fn admit(
    app: &Arc<App>,
    route: &str,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let (mut head, body) = request.into_parts();
    if !cors::permits_change(&head) {
        check_origin(&head)?;
    }
    // The console's files draw the token prompt, so they need only an acceptable connection.
    let is_public_file =
        route == console::FILE_ROUTE && head.extensions.get::<ApiError>().is_none();
    // These requests take no permit, or anonymous clients could hold them all.
    if is_public_file || OPEN.contains(&route) {
        return Ok(next.run(Request::from_parts(head, body)).await);
    }
    let caller = authenticate(app, route, &head).await?;
    head.extensions.insert(caller.clone());
    let request = Request::from_parts(head, body);
    if route == ALWAYS_ADMITTED {
        return Ok(next.run(request).await);
    }
    let permit = caller.admit_request()?;
    let has_steps = matches!(*request.method(), Method::PUT | Method::PATCH | Method::DELETE);
    let is_read = request.method().is_safe();
    let answer = async move {
        let mut response = next.run(request).await;
        // A streaming response already carries a subscriber permit, which is kept instead.
        response.extensions_mut().get_or_insert(Permit::new(permit));
        response
    };
    if has_steps {
        return Ok(finish_once_begun(answer).await);
    }
    let response = answer.await;
    // Only a read can still be refused. The server charges the response when it sends it.
    if is_read {
        drop(caller.memory.charge(response.body().size_hint().lower() as usize)?);
    }
    Ok(response)
}
