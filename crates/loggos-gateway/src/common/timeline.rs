//! Timelines, which identify the sequence that a position or a revision belongs to.
//!
//! A restore, a recovery, and deleting and recreating a log all reuse positions. Each of them
//! changes the cluster's id or the log's number, and so the timeline. Reads return their timeline,
//! and fail if the client expects another one.

use std::convert::Infallible;
use std::fmt;
use std::str::FromStr;

use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponseParts, ResponseParts};
use loggos_client::{Client, LogId};
use serde::Deserialize;

use crate::common::error::{ApiCode, ApiError};

pub(crate) const TIMELINE_HEADER: HeaderName = HeaderName::from_static("loggos-timeline");

/// As part of a response, it sets [`TIMELINE_HEADER`]. Clients treat its text as opaque.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Timeline {
    /// Half of the cluster's random id, because event streams repeat it for every event.
    cluster: u64,
    /// Absent in the timeline of keys.
    log: Option<LogId>,
}

impl Timeline {
    /// The timeline of the revisions that this client has read.
    pub(crate) fn of_keys(client: &Client) -> Result<Timeline, ApiError> {
        let unknown = || ApiError::unavailable("the cluster's id is not known yet");
        Ok(Timeline { cluster: client.cluster_id().ok_or_else(unknown)?.0 as u64, log: None })
    }

    /// The timeline of the positions that this client has read in its log.
    pub(crate) fn of_log(client: &Client) -> Result<Timeline, ApiError> {
        Ok(Timeline { log: Some(client.log()), ..Timeline::of_keys(client)? })
    }

    /// Returns this timeline, unless the client expects another one.
    pub(crate) fn check(self, expected: Option<Timeline>) -> Result<Timeline, ApiError> {
        let Some(expected) = expected.filter(|of| *of != self) else { return Ok(self) };
        let cause = if expected.cluster == self.cluster {
            "the log was deleted and created again, or is another one"
        } else {
            "the cluster was restored or recovered, or is another one"
        };
        Err(changed(format!("the timeline is {self}, not {expected}: {cause}")))
    }
}

pub(crate) fn changed(message: String) -> ApiError {
    ApiError::new(StatusCode::GONE, ApiCode::TimelineChanged, message)
}

impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.cluster)?;
        self.log.map_or(Ok(()), |log| write!(f, "-{}", log.0))
    }
}

impl FromStr for Timeline {
    type Err = String;

    fn from_str(text: &str) -> Result<Timeline, String> {
        let parse = || {
            let (cluster, rest) = text.split_at_checked(16)?;
            let log = match rest {
                "" => None,
                _ => Some(LogId(rest.strip_prefix('-')?.parse().ok()?)),
            };
            Some(Timeline { cluster: u64::from_str_radix(cluster, 16).ok()?, log })
        };
        parse().ok_or_else(|| format!("{text:?} is not a value of the header {TIMELINE_HEADER}"))
    }
}

impl TryFrom<String> for Timeline {
    type Error = String;

    fn try_from(text: String) -> Result<Timeline, String> {
        text.parse()
    }
}

impl IntoResponseParts for Timeline {
    type Error = Infallible;

    fn into_response_parts(self, mut parts: ResponseParts) -> Result<ResponseParts, Infallible> {
        let value = HeaderValue::try_from(self.to_string()).expect("a timeline is visible ASCII");
        parts.headers_mut().insert(TIMELINE_HEADER, value);
        Ok(parts)
    }
}
