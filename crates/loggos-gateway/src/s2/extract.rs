//! Extracts the parts of an S2 request, and rejects invalid ones with S2's error codes.
//!
//! Guarantee: no body is unpacked beyond its limit.

use std::io::Read;

use axum::body::Body;
use axum::extract::{FromRequest, FromRequestParts, Path, Query, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Uri, header};
use bytes::Bytes;
use s2_api::v1::error::ErrorCode;
use s2_common::basin::BasinName;
use s2_common::http::ParseableHeader;
use s2_common::http::extract::parse_header;
use s2_common::stream::StreamName;
use serde::de::DeserializeOwned;

use super::error::{S2Error, S2Result};
use crate::common::error::ApiError;
use crate::common::limits::JSON_BYTES_MAX;
use crate::common::request::read_body;

/// A body in zstd may ask for a window of 8 MiB, as RFC 9659 permits.
const ZSTD_WINDOW_LOG_MAX: u32 = 23;

/// The name in the path.
pub(super) struct Named<T>(pub T);

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for Named<T> {
    type Rejection = S2Error;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> S2Result<Named<T>> {
        let name = Path::from_request_parts(parts, state).await;
        name.map(|Path(name)| Named(name)).map_err(|why| S2Error::new(ErrorCode::BadPath, why))
    }
}

/// The stream in the path, and the basin in the header.
pub(super) struct StreamPath {
    pub basin: BasinName,
    pub stream: StreamName,
}

impl<S: Send + Sync> FromRequestParts<S> for StreamPath {
    type Rejection = S2Error;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> S2Result<StreamPath> {
        let Named(stream) = Named::from_request_parts(parts, state).await?;
        Ok(StreamPath { basin: parse_header(&parts.headers)?, stream })
    }
}

/// A small body of JSON. No body counts as `null`.
pub(super) struct JsonBody<T>(pub T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for JsonBody<T> {
    type Rejection = S2Error;

    async fn from_request(request: Request, _: &S) -> S2Result<JsonBody<T>> {
        let (head, body) = request.into_parts();
        let body = unpacked_body(&head.headers, body, JSON_BYTES_MAX, |_| Ok(())).await?;
        let value = serde_json::from_slice(if body.is_empty() { b"null" } else { &body });
        value.map(JsonBody).map_err(|error| S2Error::new(ErrorCode::BadJson, error))
    }
}

pub(super) fn query<T: DeserializeOwned>(uri: &Uri) -> S2Result<T> {
    let query = Query::try_from_uri(uri).map(|Query(query)| query);
    query.map_err(|error| S2Error::new(ErrorCode::BadQuery, error.body_text()))
}

pub(super) fn optional_header<T>(headers: &HeaderMap) -> S2Result<Option<T>>
where
    T: ParseableHeader<Err: std::fmt::Display>,
{
    Ok(headers.contains_key(T::name()).then(|| parse_header(headers)).transpose()?)
}

/// The whole body, of at most `bytes_max` before and after it is unpacked.
pub(super) async fn unpacked_body(
    headers: &HeaderMap,
    body: Body,
    bytes_max: usize,
    mut admit: impl FnMut(usize) -> Result<(), ApiError>,
) -> S2Result<Bytes> {
    let body = read_body(headers, body, bytes_max, &mut admit).await?;
    let broken = |error| S2Error::invalid(format!("the body cannot be decompressed: {error}"));
    let encoding = headers.get(header::CONTENT_ENCODING).filter(|_| !body.is_empty());
    let reader: Box<dyn Read> = match encoding.map(|name| name.as_bytes()) {
        None | Some(b"identity") => return Ok(body.clone()),
        Some(b"gzip") => Box::new(flate2::bufread::MultiGzDecoder::new(&body[..])),
        Some(b"zstd") => {
            let mut decoder = zstd::Decoder::with_buffer(&body[..]).map_err(broken)?;
            decoder.window_log_max(ZSTD_WINDOW_LOG_MAX).map_err(broken)?;
            Box::new(decoder)
        }
        Some(_) => return Err(S2Error::new(ErrorCode::BadHeader, "send gzip, zstd or identity")),
    };
    let mut unpacked = Vec::new();
    if reader.take(bytes_max as u64 + 1).read_to_end(&mut unpacked).map_err(broken)? > bytes_max {
        return Err(S2Error::invalid(format!(
            "the decompressed body has more than {bytes_max} bytes"
        )));
    }
    admit(unpacked.len())?;
    Ok(unpacked.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn bombs_are_not_unpacked() {
        let headers = HeaderMap::from_iter([(header::CONTENT_ENCODING, "zstd".parse().unwrap())]);
        for (bytes, is_taken) in [(9000, true), (9001, false), (100 << 20, false)] {
            let packed = zstd::encode_all(std::io::repeat(0).take(bytes), 1).unwrap();
            assert!(packed.len() < 9000);
            assert_eq!(
                unpacked_body(&headers, packed.into(), 9000, |_| Ok(())).await.is_ok(),
                is_taken
            );
        }
    }
}
