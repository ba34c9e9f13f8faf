//! Extracts the path, query and body of a request, and rejects invalid ones with an [`ApiError`].
//!
//! Guarantee: an unknown field or parameter is an error. If it were ignored, a misspelt condition
//! would let an append pass that it should have stopped. Every handler that can destroy something
//! therefore extracts [`InQuery`] or [`NoQuery`], and reads its body. A handler that has no
//! parameters and destroys nothing accepts any query, because monitors add cache busters.

use std::future::poll_fn;
use std::pin::pin;

use axum::body::Body;
use axum::extract::{FromRequestParts, Path, Query};
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use bytes::{Bytes, BytesMut};
use http_body::Body as _;
use loggos_client::{FenceToken, ReadLevel};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Deserializer};
use tokio::time::timeout;

use crate::common::error::{ApiCode, ApiError};
use crate::common::limits::{BODY_TIME_MAX, DISCARDED_BYTES_MAX, JSON_BYTES_MAX};

/// Extracts path parameters, such as a log's name. They are percent-encoded and may contain `/`.
pub(crate) struct InPath<T>(pub(crate) T);

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for InPath<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<InPath<T>, ApiError> {
        match Path::from_request_parts(parts, state).await {
            Ok(Path(value)) => Ok(InPath(value)),
            Err(error) => Err(ApiError::bad_request(error.body_text())),
        }
    }
}

pub(crate) struct InQuery<T>(pub(crate) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for InQuery<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<InQuery<T>, ApiError> {
        refuse_preconditions(parts)?;
        match Query::from_request_parts(parts, state).await {
            Ok(Query(value)) => Ok(InQuery(value)),
            Err(error) => Err(ApiError::bad_request(error.body_text())),
        }
    }
}

/// Rejects a request that has any query parameter.
pub(crate) struct NoQuery;

impl<S: Send + Sync> FromRequestParts<S> for NoQuery {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<NoQuery, ApiError> {
        refuse_preconditions(parts)?;
        refuse_parameters(&parts.uri, |_| true).map(|()| NoQuery)
    }
}

/// For a request without query parameters: fails if the query has one that `is_refused`.
pub(crate) fn refuse_parameters(
    uri: &Uri,
    is_refused: impl Fn(&str) -> bool,
) -> Result<(), ApiError> {
    let Query(pairs) = Query::<Vec<(String, String)>>::try_from_uri(uri)
        .map_err(|error| ApiError::bad_request(error.body_text()))?;
    match pairs.iter().find(|(name, _)| is_refused(name)) {
        None => Ok(()),
        Some((name, _)) => Err(ApiError::bad_request(format!(
            "this request takes no query parameters, so `{name}` would have no effect"
        ))),
    }
}

/// Refuses a change that has one of HTTP's own conditions. No resource has an entity tag or a
/// modification date to check them against.
fn refuse_preconditions(request: &Parts) -> Result<(), ApiError> {
    let names = [header::IF_MATCH, header::IF_NONE_MATCH, header::IF_UNMODIFIED_SINCE];
    match names.iter().find(|name| request.headers.contains_key(*name)) {
        Some(name) if !request.method.is_safe() => {
            Err(ApiError::bad_request(format!("the header `{name}` is not supported")))
        }
        _ => Ok(()),
    }
}

/// How fresh a response must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(default = "read-index"))]
pub(crate) enum Level {
    #[default]
    ReadIndex,
    Lease,
    Local,
}

impl From<Level> for ReadLevel {
    fn from(level: Level) -> ReadLevel {
        match level {
            Level::ReadIndex => ReadLevel::ReadIndex,
            Level::Lease => ReadLevel::Lease,
            Level::Local => ReadLevel::Local,
        }
    }
}

/// Deserializes a fencing token. Rejects 0, which means "no token" in the protocol.
pub(crate) fn fence<'de, D: Deserializer<'de>>(from: D) -> Result<Option<FenceToken>, D::Error> {
    match Option::<u64>::deserialize(from)? {
        Some(0) => Err(serde::de::Error::custom("a fencing token must be at least 1")),
        token => Ok(token.map(FenceToken)),
    }
}

/// Whether `Content-Type` declares the body as JSON.
pub(crate) fn is_json(headers: &HeaderMap) -> bool {
    media_type(headers).eq_ignore_ascii_case("application/json")
}

/// Whether `Content-Type` declares a form, which is the default of `curl -d` for any data.
pub(crate) fn is_form(headers: &HeaderMap) -> bool {
    let (forms, found) =
        (["application/x-www-form-urlencoded", "multipart/form-data"], media_type(headers));
    forms.iter().any(|form| form.eq_ignore_ascii_case(found))
}

/// Whether `Accept` names this media type explicitly, and not with a weight of zero.
pub(crate) fn accepts(headers: &HeaderMap, media_type: &str) -> bool {
    let lines = headers.get_all(header::ACCEPT).iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).any(|range| {
        let mut parts = range.split(';').map(str::trim);
        parts.next().is_some_and(|name| name.eq_ignore_ascii_case(media_type))
            && !parts.any(|part| part.strip_prefix("q=").is_some_and(|of| of.parse() == Ok(0.0)))
    })
}

fn media_type(headers: &HeaderMap) -> &str {
    let value = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let name = value.and_then(|value| value.split(';').next()).unwrap_or_default();
    name.trim()
}

/// The body size that `Content-Length` declares.
pub(crate) fn content_length(headers: &HeaderMap) -> Option<usize> {
    headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// Rejects cross-site changes (CSRF). Without this check, any web page could make a visitor's
/// browser send them.
pub(crate) fn check_origin(request: &Parts) -> Result<(), ApiError> {
    let text = |name: &str| request.headers.get(name).and_then(|value| value.to_str().ok());
    let (Some(origin), false) = (text("origin"), request.method.is_safe()) else { return Ok(()) };
    // HTTP/2 carries the host in the URI instead of a header.
    let host = request.uri.authority().map(Authority::as_str).or(text("host"));
    let site = origin.split_once("://").map(|(_, site)| site);
    // A proxy may rewrite the host, but it preserves the browser's `Sec-Fetch-Site`.
    let is_own = text("sec-fetch-site") == Some("same-origin")
        || site.zip(host).is_some_and(|(site, host)| site.eq_ignore_ascii_case(host));
    if is_own {
        Ok(())
    } else {
        let why = "cross-site requests may not make changes; see --http-allow-origin";
        Err(ApiError::new(StatusCode::FORBIDDEN, ApiCode::OtherOrigin, why))
    }
}

/// Rejects too many records before allocating any: each `{},` would expand to a hundred bytes.
pub(crate) fn check_record_count(body: &[u8], count_max: usize) -> Result<(), ApiError> {
    #[derive(Deserialize)]
    struct Counted {
        records: Vec<IgnoredAny>,
    }
    if body.len() > JSON_BYTES_MAX && parse_json::<Counted>(body)?.records.len() > count_max {
        return Err(ApiError::too_large(format!("an append is limited to {count_max} records")));
    }
    Ok(())
}

/// Reads a whole body of at most `bytes_max`, calling `admit` with the size of each chunk.
pub(crate) async fn read_body(
    headers: &HeaderMap,
    body: Body,
    bytes_max: usize,
    mut admit: impl FnMut(usize) -> Result<(), ApiError>,
) -> Result<Bytes, ApiError> {
    let too_large = || ApiError::too_large(format!("the body has more than {bytes_max} bytes"));
    let expected = content_length(headers).unwrap_or(0);
    if expected > bytes_max && headers.contains_key(header::EXPECT) {
        // The client waits for `100 Continue`, so there is no body to drain.
        return Err(too_large());
    }
    let read = async {
        let mut body = pin!(body);
        let mut bytes = BytesMut::with_capacity(expected.min(JSON_BYTES_MAX));
        let mut received = 0;
        while let Some(frame) = poll_fn(|context| body.as_mut().poll_frame(context)).await {
            let frame = frame.map_err(|error| {
                ApiError::bad_request(format!("the body is incomplete: {error}"))
            })?;
            let Ok(data) = frame.into_data() else { continue };
            received += data.len();
            // Drain an oversized body. Many clients read the response only after sending
            // everything, and would miss it if the connection closed earlier.
            if received > bytes_max + DISCARDED_BYTES_MAX {
                return Err(too_large());
            }
            if received <= bytes_max {
                admit(data.len())?;
                bytes.extend_from_slice(&data);
            }
        }
        if received > bytes_max { Err(too_large()) } else { Ok(bytes.freeze()) }
    };
    timeout(BODY_TIME_MAX, read).await.unwrap_or_else(|_| {
        let why = format!("the body did not arrive within {} s", BODY_TIME_MAX.as_secs());
        Err(ApiError::new(StatusCode::REQUEST_TIMEOUT, ApiCode::TooSlow, why))
    })
}

/// Parses a JSON body, and reports a failure as a bad request.
pub(crate) fn parse_json<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(body)
        .map_err(|error| ApiError::bad_request(format!("the request body is invalid: {error}")))
}

/// Reads and parses a small JSON body, ignoring `Content-Type`.
pub(crate) async fn read_json<T: DeserializeOwned>(
    headers: &HeaderMap,
    body: Body,
) -> Result<T, ApiError> {
    parse_json(&read_body(headers, body, JSON_BYTES_MAX, |_| Ok(())).await?)
}

/// Rejects a body with content. `{}` and `null` pass, because some clients send them for no body.
pub(crate) async fn refuse_body(headers: &HeaderMap, body: Body) -> Result<(), ApiError> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct NoFields {}

    let body = read_body(headers, body, JSON_BYTES_MAX, |_| Ok(())).await?;
    match serde_json::from_slice::<Option<NoFields>>(&body) {
        Err(error) if !body.trim_ascii().is_empty() => {
            Err(ApiError::bad_request(format!("this request takes no body: {error}")))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use axum::http::{HeaderValue, Request, request};

    use super::*;

    fn headers(lines: &[(header::HeaderName, &'static str)]) -> HeaderMap {
        let line = |(name, value): &(header::HeaderName, &'static str)| {
            (name.clone(), HeaderValue::from_static(value))
        };
        lines.iter().map(line).collect()
    }

    #[test]
    fn pages_of_other_sites_change_nothing() {
        let check = |method: &str, lines: &[(&str, &str)]| {
            let request = Request::builder().method(method).header("host", "10.0.0.1:8080");
            let add =
                |request: request::Builder, line: &(&str, &str)| request.header(line.0, line.1);
            let request = lines.iter().fold(request, add).body(()).expect("a request");
            check_origin(&request.into_parts().0).map_err(|error| error.status)
        };
        let other = ("origin", "https://example.com");
        assert_eq!(check("POST", &[]), Ok(()));
        assert_eq!(check("POST", &[("origin", "http://10.0.0.1:8080")]), Ok(()));
        assert_eq!(check("POST", &[other, ("sec-fetch-site", "same-origin")]), Ok(()));
        assert_eq!(check("GET", &[other]), Ok(()));
        for lines in
            [&[other][..], &[("origin", "null")], &[other, ("sec-fetch-site", "cross-site")]]
        {
            assert_eq!(check("DELETE", lines), Err(StatusCode::FORBIDDEN), "{lines:?}");
        }
    }

    #[tokio::test]
    async fn a_body_over_the_limit_is_refused_with_and_without_its_length() {
        let length = headers(&[(header::CONTENT_LENGTH, "5")]);
        for headers in [length, HeaderMap::new()] {
            let refused =
                read_body(&headers, Body::from("12345"), 4, |_| Ok(())).await.unwrap_err();
            assert_eq!(refused.status, StatusCode::PAYLOAD_TOO_LARGE);
            assert_eq!(
                read_body(&headers, Body::from("12345"), 5, |_| Ok(())).await.unwrap(),
                "12345"
            );
        }
    }
}
