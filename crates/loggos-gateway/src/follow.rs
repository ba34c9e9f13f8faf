//! Streams a log as Server-Sent Events. While the client stays connected, it receives every record
//! once and in order, despite any failures behind the gateway.
//!
//! Each event's id is the position of its record, so that a browser that reconnects resumes after
//! the last one it has seen. Guarantee: a client that reads slowly holds one batch pushed by the
//! node and a few chunks of text, and its connection is closed if it stops reading for too long.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use axum::http::HeaderMap;
use axum::response::Response;
use bytes::Bytes;
use loggos_client::{ClientError, ErrorCode, Follower, LogId, Position, ReadLevel, Record};
use serde::Deserialize;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use crate::app::stopped;
use crate::body::{EVENT_STREAM, session_response};
use crate::caller::Caller;
use crate::error::ApiError;
use crate::limits::{CHUNK_BYTES, HEARTBEAT_INTERVAL};
use crate::records::{Encoding, write_json};
use crate::request::{InPath, InQuery};

/// The position of the last record that the client has seen.
const LAST_EVENT_ID: &str = "last-event-id";
/// Between two attempts to go on, beside those of the client library.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(crate) struct FollowQuery {
    /// The first position to read, or `tail` for new records only. Defaults to the oldest retained
    /// record.
    #[cfg_attr(test, param(value_type = Option<crate::openapi::PositionOrTail>, inline))]
    from: Option<From>,
    /// Continue at the oldest retained record if the next record was trimmed.
    #[serde(default)]
    #[cfg_attr(test, param(default = false))]
    skip_trimmed: bool,
    /// `auto` returns `value` for UTF-8 and otherwise `value_base64`. `base64` always returns
    /// `value_base64`.
    #[serde(default)]
    #[cfg_attr(test, param(inline))]
    encoding: Encoding,
}

/// Where a follower begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum From {
    Position(u64),
    /// At the next record.
    Tail,
}

impl<'de> Deserialize<'de> for From {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<From, D::Error> {
        match &*String::deserialize(from)? {
            "tail" => Ok(From::Tail),
            number => number.parse().map(From::Position).map_err(|_| {
                serde::de::Error::custom(format!("from={number} must be a position or `tail`"))
            }),
        }
    }
}

/// The position behind the last event that the client has seen.
pub(crate) fn resumed_from(headers: &HeaderMap) -> Result<Option<u64>, ApiError> {
    let Some(id) = headers.get(LAST_EVENT_ID).filter(|id| !id.is_empty()) else { return Ok(None) };
    let position = id.to_str().ok().and_then(|id| id.parse::<u64>().ok()?.checked_add(1));
    position.map(Some).ok_or_else(|| ApiError::bad_request("last-event-id is not a position"))
}

/// Streams a log's records as Server-Sent Events while they are appended.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/logs/{name}/follow", tag = "records",
    params(
        crate::openapi::LogName,
        FollowQuery,
        (
            "Last-Event-ID" = Option<u64>, Header, nullable = false,
            description = "Resume after this position. Browsers send it when they reconnect. \
                           It overrides `from`.",
        ),
    ),
    responses((
        status = 200, body = String, content_type = "text/event-stream",
        description = "One event per record, with the position as its id and a Record as its \
                       data. An idle stream carries a comment every 10 s. An `error` event ends \
                       the stream.",
    )),
))]
pub(crate) async fn follow(
    caller: Caller,
    InPath(name): InPath<String>,
    InQuery(query): InQuery<FollowQuery>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let permit = caller.admit_follower()?;
    let resumed = resumed_from(&headers)?;
    let log = caller.find_log(&name, ReadLevel::ReadIndex).await?;
    let from = match (resumed, query.from) {
        (Some(position), _) | (None, Some(From::Position(position))) => position,
        (None, Some(From::Tail)) => log.tail,
        (None, None) => log.first,
    };
    if from < log.first && !query.skip_trimmed {
        return Err(ApiError::trimmed(log.first));
    }
    let follower = caller.followers().await?.of_log(LogId(log.log)).follow(Position(from));
    let follower = if query.skip_trimmed { follower.skip_trimmed() } else { follower };
    let (pieces, response) = session_response(EVENT_STREAM, permit);
    tokio::spawn(
        Feed { pieces, encoding: query.encoding, stop: caller.app.stop.clone() }.run(follower),
    );
    Ok(response)
}

/// What turns the records of one follower into events.
struct Feed {
    pieces: mpsc::Sender<Bytes>,
    encoding: Encoding,
    stop: watch::Receiver<bool>,
}

impl Feed {
    /// Ends with the client, with the gateway, or with an event that says why the log cannot be
    /// followed any further.
    async fn run(mut self, mut follower: Follower) {
        // Sent at once, so that the client knows that it is connected.
        if self.pieces.send(Bytes::from_static(b": following\n\n")).await.is_err() {
            return;
        }
        while let Some(next) = self.next(&mut follower).await {
            // Rendered only once there is room: one piece waits for a slow client, not two.
            let Ok(room) = self.pieces.reserve().await else { return };
            match next {
                Ok(record) => {
                    let mut piece = Vec::new();
                    self.render(&record, &mut piece);
                    while piece.len() < CHUNK_BYTES
                        && let Some(record) = at_once(&mut follower)
                    {
                        self.render(&record, &mut piece);
                    }
                    room.send(piece.into());
                }
                Err(error) if is_final(&error) => {
                    let error = ApiError::from(error).to_json();
                    return room.send(format!("event: error\ndata: {error}\n\n").into());
                }
                Err(error) => {
                    tracing::debug!(%error, "a follower waits for the cluster");
                    room.send(Bytes::from_static(b": no node answers, trying again\n\n"));
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// The next record, with heartbeats while there is none; `None` when the stream is to end.
    async fn next(&mut self, follower: &mut Follower) -> Option<Result<Record, ClientError>> {
        // Not dropped for a heartbeat: the follower measures the silence of its node.
        let mut next = pin!(follower.next());
        let mut heartbeat_at = Instant::now() + HEARTBEAT_INTERVAL;
        loop {
            tokio::select! {
                biased;
                record = &mut next => return Some(record),
                () = self.pieces.closed() => return None,
                () = stopped(&mut self.stop) => return None,
                () = sleep_until(heartbeat_at) => {
                    self.pieces.send(Bytes::from_static(b": heartbeat\n\n")).await.ok()?;
                    heartbeat_at = Instant::now() + HEARTBEAT_INTERVAL;
                }
            }
        }
    }

    fn render(&self, record: &Record, piece: &mut Vec<u8>) {
        piece.extend_from_slice(format!("id: {}\ndata: ", record.position).as_bytes());
        write_json(record, self.encoding, piece);
        piece.extend_from_slice(b"\n\n");
    }
}

/// The next record, if it has come already.
fn at_once(follower: &mut Follower) -> Option<Record> {
    let next = pin!(follower.next());
    match next.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(Ok(record)) => Some(record),
        // An error comes again when the follower is waited for.
        Poll::Ready(Err(_)) | Poll::Pending => None,
    }
}

/// Whether trying again is of no use.
fn is_final(error: &ClientError) -> bool {
    match error {
        ClientError::Trimmed { .. } => true,
        ClientError::Server { code, .. } => {
            matches!(code, ErrorCode::NoSuchLog | ErrorCode::Denied | ErrorCode::Unauthenticated)
        }
        ClientError::Refused { reason, .. } => {
            *reason == loggos_client::RefuseReason::Unauthenticated
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn a_client_that_comes_back_goes_on_behind_the_last_event() {
        let with = |id| {
            let mut headers = HeaderMap::new();
            headers.insert(LAST_EVENT_ID, HeaderValue::from_static(id));
            resumed_from(&headers)
        };
        assert_eq!(resumed_from(&HeaderMap::new()), Ok(None));
        assert_eq!((with(""), with("41")), (Ok(None), Ok(Some(42))));
        for wrong in ["x", "-1", "18446744073709551615"] {
            assert!(with(wrong).is_err(), "{wrong}");
        }
    }
}
