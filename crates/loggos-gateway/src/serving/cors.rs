//! Cross-origin requests (CORS): the other web sites whose pages may use the gateway.
//!
//! Guarantee: only an origin that is listed by name can use a password that the browser remembers.

use std::sync::Arc;

use axum::http::request::Parts;
use axum::http::{HeaderValue, header};
use axum::{Extension, Router};
use s2_common::resources::PROVISION_RESULT_HEADER;
use tower_http::cors::{AllowHeaders, AllowMethods, AllowOrigin, CorsLayer};

use crate::common::limits::PREFLIGHT_AGE_MAX;
use crate::common::origin::AllowedOrigin;
use crate::common::timeline::TIMELINE_HEADER;
use crate::json::records::{NEXT_HEADER, TAIL_HEADER, TIMESTAMP_HEADER};

/// Answers preflight requests, which carry no token, and lets these origins read the responses.
pub(crate) fn allow(router: Router, origins: &[AllowedOrigin]) -> Router {
    if origins.is_empty() {
        return router;
    }
    let named: Option<Vec<HeaderValue>> = origins.iter().map(|origin| origin.0.clone()).collect();
    let layer = CorsLayer::new()
        .allow_credentials(named.is_some())
        .allow_origin(named.map_or_else(AllowOrigin::any, AllowOrigin::list))
        .allow_methods(AllowMethods::mirror_request())
        .allow_headers(AllowHeaders::mirror_request())
        .expose_headers([
            header::RETRY_AFTER,
            NEXT_HEADER,
            TAIL_HEADER,
            TIMELINE_HEADER,
            TIMESTAMP_HEADER,
            PROVISION_RESULT_HEADER.clone(),
        ])
        .max_age(PREFLIGHT_AGE_MAX);
    router.layer(Extension(Arc::<[AllowedOrigin]>::from(origins))).layer(layer)
}

/// Whether the origin of this request is allowed to make changes.
pub(crate) fn permits_change(request: &Parts) -> bool {
    let Some(allowed) = request.extensions.get::<Arc<[AllowedOrigin]>>() else { return false };
    // A form needs no preflight, and the browser adds a remembered password to it.
    let scheme = request.headers.get(header::AUTHORIZATION).and_then(|of| of.as_bytes().get(..5));
    let has_password = scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"basic"));
    allowed.iter().any(|origin| match &origin.0 {
        Some(named) => request.headers.get(header::ORIGIN) == Some(named),
        None => !has_password,
    })
}
