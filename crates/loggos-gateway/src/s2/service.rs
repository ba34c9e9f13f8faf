//! State shared by the handlers of the S2 API.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use s2_api::data::Json;
use s2_api::v1::error::ErrorCode;
use s2_common::resources::{ListLimit, PROVISION_RESULT_HEADER, RequestToken};
use serde::Serialize;
use time::OffsetDateTime;

use super::error::{S2Error, S2Result};
use super::sequencer::Sequencers;
use super::store::Store;
use crate::common::app::App;

/// The content type of a session.
pub(super) const S2S: &str = "s2s/proto";

pub(super) type Shared = State<Arc<Service>>;

#[derive(Debug)]
pub(super) struct Service {
    pub store: Arc<Store>,
    pub sequencers: Sequencers,
}

impl Service {
    pub(super) fn new(app: Arc<App>) -> Service {
        let store = Arc::new(Store::new(app));
        Service { sequencers: Sequencers::new(store.clone()), store }
    }
}

/// How a request provisions a basin or stream.
#[derive(Clone, Debug)]
pub(super) enum Provision {
    /// Creates the resource. If it exists, it must have the same idempotency token and settings.
    Create(Option<RequestToken>),
    /// Creates the resource, or updates an existing one.
    Ensure,
}

/// What a [`Provision`] has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Provisioned {
    Created,
    Updated,
    Noop,
}

impl Provision {
    pub(super) fn token(&self) -> Option<RequestToken> {
        match self {
            Provision::Create(token) => token.clone(),
            Provision::Ensure => None,
        }
    }

    /// Decides the outcome if the resource exists. `is_same` means that its settings already match.
    pub(super) fn of_existing(
        &self,
        made_by: &Option<RequestToken>,
        is_same: bool,
    ) -> S2Result<Provisioned> {
        match self {
            Provision::Ensure if is_same => Ok(Provisioned::Noop),
            Provision::Ensure => Ok(Provisioned::Updated),
            Provision::Create(token @ Some(_)) if token == made_by && is_same => {
                Ok(Provisioned::Noop)
            }
            Provision::Create(_) => {
                Err(S2Error::new(ErrorCode::ResourceAlreadyExists, "it exists"))
            }
        }
    }

    pub(super) fn response(&self, done: Provisioned, info: impl Serialize) -> Response {
        let (status, result) = match (self, done) {
            (_, Provisioned::Created) => (StatusCode::CREATED, "created"),
            (Provision::Create(_), _) => (StatusCode::CREATED, "noop"),
            (_, Provisioned::Updated) => (StatusCode::OK, "updated"),
            (_, Provisioned::Noop) => (StatusCode::OK, "noop"),
        };
        (status, [(PROVISION_RESULT_HEADER.clone(), result)], Json(info)).into_response()
    }
}

/// The first items, and whether there are more.
pub(super) fn page<T>(mut items: impl Iterator<Item = T>, limit: Option<usize>) -> (Vec<T>, bool) {
    let limit = limit.map(ListLimit::from).unwrap_or_default();
    (items.by_ref().take(limit.as_usize()).collect(), items.next().is_some())
}

pub(super) fn date(ms: u64) -> OffsetDateTime {
    OffsetDateTime::UNIX_EPOCH.saturating_add(time::Duration::seconds((ms / 1000) as i64))
}
