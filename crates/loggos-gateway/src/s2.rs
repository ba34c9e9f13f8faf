//! The API of [S2](https://s2.dev), version 1, so that its SDKs and its CLI can use a cluster.
//!
//! The wire types are those of the crate `s2-api`. Nodes know nothing of S2: each stream is a log,
//! and names and settings are in one more log. `docs/s2.md` describes the design.

mod append;
mod basins;
mod catalog;
mod clock;
mod cursor;
mod error;
mod extract;
mod frames;
mod grant;
mod headers;
mod read;
mod reader;
mod record;
mod round;
mod scope;
mod sequencer;
mod service;
mod store;
mod streams;
mod sweeper;
mod tokens;

use std::sync::Arc;

use axum::Router;
use axum::response::{IntoResponse, Response};
use axum::routing::{any, delete, get};
use s2_api::v1::error::ErrorCode;

use crate::common::app::App;
use crate::common::error::ApiError;
use error::S2Error;
use service::Service;

/// The prefix of every path in the S2 API.
pub(crate) const PATH_PREFIX: &str = "/v1/";

/// The routes. Starts the work in the background, so it must be called on the gateway's runtime.
pub(crate) fn router<S>(app: Arc<App>) -> Router<S> {
    let service = Arc::new(Service::new(app));
    tokio::spawn(sweeper::run(service.store.clone()));
    let basin = get(basins::show).put(basins::ensure).patch(basins::change).delete(basins::delete);
    let stream =
        get(streams::show).put(streams::ensure).patch(streams::change).delete(streams::delete);
    let other = async || {
        S2Error::new(ErrorCode::NotImplemented, "Loggos serves basins, streams, records, tokens")
    };
    Router::new()
        .route("/v1/access-tokens", get(tokens::list).post(tokens::issue))
        .route("/v1/access-tokens/{id}", delete(tokens::revoke))
        .route("/v1/basins", get(basins::list).post(basins::create))
        .route("/v1/basins/{basin}", basin)
        .route("/v1/streams", get(streams::list).post(streams::create))
        .route("/v1/streams/{stream}", stream)
        .route("/v1/streams/{stream}/records", get(read::read).post(append::append))
        .route("/v1/streams/{stream}/records/tail", get(read::tail))
        .route("/v1/{*other}", any(other))
        .with_state(service)
}

/// Converts a gateway error to the response format of S2's SDKs.
pub(crate) fn error_response(error: ApiError) -> Response {
    S2Error::from(error).into_response()
}
