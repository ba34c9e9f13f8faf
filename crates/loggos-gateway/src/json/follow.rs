//! Streams a log as Server-Sent Events. While the client stays connected, it receives every record
//! once and in order, despite any failures behind the gateway.
//!
//! Each event's id is the position of its record, so that a browser that reconnects resumes after
//! the last one it has seen. Guarantee: a client that reads slowly holds one batch pushed by the
//! node and a few chunks of text, and its connection is closed if it stops reading for too long.
//! Only a few subscribers at a time render a huge record. The others read it again in their turn,
//! as does a subscriber for whose records there is no memory.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use loggos_client::compaction::ScanCheck;
use loggos_client::{
    AsRecord, Client, ClientError, ErrorCode, Follower, LogId, Position, Record, RefuseReason,
};
use serde::Deserialize;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::common::app::stopped;
use crate::common::body::{EVENT_STREAM, session_response};
use crate::common::error::{ApiCode, ApiError};
use crate::common::huge_responses::{Admission, HugeResponses, is_huge};
use crate::common::limits::{CHUNK_BYTES, HEARTBEAT_INTERVAL, READ_BYTES_MAX};
use crate::common::memory::RequestMemory;
use crate::common::request::{InPath, InQuery};
use crate::common::request_caller::Caller;
use crate::common::subscription::{Start, Subscription, error_event, locate};
use crate::common::timeline::Timeline;
use crate::json::records::{Encoding, write_json};

/// The pause before resuming a subscription after the client library's own retries have failed.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// A subscription is suspended once its client has taken nothing for this long, so that no further
/// records are pushed to the gateway.
const SUSPEND_AFTER: Duration = Duration::from_millis(100);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(crate) struct FollowQuery {
    /// The first position to read, or `tail` for new records only. Defaults to the oldest retained
    /// record.
    #[cfg_attr(test, param(value_type = Option<crate::json::openapi::PositionOrTail>, inline))]
    from: Option<From>,
    /// Fail with 410 `timeline_changed` unless this is still the value of the response header
    /// `loggos-timeline`, which changes whenever positions may be reused.
    #[cfg_attr(test, param(value_type = Option<String>))]
    if_timeline: Option<Timeline>,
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

/// The position at which a subscriber starts.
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

/// Streams a log's records as Server-Sent Events while they are appended.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/logs/{name}/follow", tag = "records",
    params(
        crate::json::openapi::LogName,
        FollowQuery,
        (
            "Last-Event-ID" = Option<String>, Header, nullable = false,
            description = "Resume after this position, or at this cursor. Browsers send it when \
                           they reconnect. It overrides `from`.",
        ),
    ),
    responses((
        status = 200, body = String, content_type = "text/event-stream",
        description = "One event per record, with the position as its id and a Record as its \
                       data. An idle stream carries a comment every 10 s. An `error` event ends \
                       the stream. For an `EventSource`, each event is followed by a \
                       cursor: an id without data that also identifies the log's timeline.",
    )),
))]
pub(crate) async fn follow(
    caller: Caller,
    InPath(name): InPath<String>,
    InQuery(query): InQuery<FollowQuery>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let permit = caller.admit_subscriber()?;
    let subscription = Subscription::new(&headers, query.if_timeline)?;
    let (caller, name) = (&caller, &name);
    let find = |level| async move {
        let log = caller.find_log(name, level).await?;
        let client = caller.client().await?.of_log(LogId(log.log));
        let timeline = Timeline::of_log(&client)?;
        let from = match query.from {
            Some(From::Position(position)) => position,
            Some(From::Tail) => log.tail,
            None => log.first,
        };
        let start = subscription.start(timeline, from, log.tail)?;
        if start.next < log.first && !query.skip_trimmed {
            return Err(ApiError::trimmed(log.first));
        }
        let scan =
            if query.skip_trimmed { ScanCheck::new() } else { subscription.scan_check(log.first) };
        // The subscription checks every batch too, but an `EventSource` reconnects after an error
        // event. Only a status stops it.
        if let Some(mark) = scan.mark()
            && start.next < log.tail
            && client.purged(level).await? > mark.max(Position(start.next))
        {
            let text = "compaction may have removed tombstones after last-event-id: read the log \
                        again from its beginning";
            return Err(
                ApiError::new(StatusCode::GONE, ApiCode::Trimmed, text).with_current(log.first)
            );
        }
        Ok((LogId(log.log), start, scan))
    };
    let (log, start, scan) = locate(find).await?;
    let log = caller.followers().await?.of_log(log);
    let (pieces, response) = session_response(EVENT_STREAM, permit);
    let feed = Feed {
        pieces,
        log,
        start,
        skips_trimmed: query.skip_trimmed,
        encoding: query.encoding,
        stop: caller.app.stop.clone(),
        huge_events: caller.app.huge_events.clone(),
        admission: None,
        memory: caller.memory.clone(),
    };
    tokio::spawn(feed.run(scan));
    Ok((start.timeline, response).into_response())
}

/// The task that renders one subscriber's records as events.
struct Feed {
    pieces: mpsc::Sender<Bytes>,
    /// The client that the subscriber reads with.
    log: Client,
    start: Start,
    skips_trimmed: bool,
    encoding: Encoding,
    stop: watch::Receiver<bool>,
    huge_events: HugeResponses,
    /// The permit for the huge record that comes next.
    admission: Option<Admission>,
    memory: RequestMemory,
}

impl Feed {
    /// Runs until the client disconnects, the gateway stops, or a permanent error occurs. The error
    /// is sent as the last event.
    async fn run(mut self, scan: ScanCheck) {
        // Sent at once, so that the client knows that it is connected, and where to resume if it
        // is disconnected before the first record.
        let opening = format!(": following\n\n{}", self.start.scan_cursor(self.start.next, scan));
        if self.pieces.send(opening.into()).await.is_err() {
            return;
        }
        let (mut follower, mut ready) = (self.follow(scan), None);
        loop {
            let next = match ready.take() {
                Some(record) => Some(Ok(record)),
                None => self.wait_for(follower.next()).await,
            };
            let Some(next) = next else { return };
            if let Ok(record) = &next
                && is_huge(record.as_record().size())
            {
                self.admission = self.admission.take().or_else(|| self.huge_events.try_acquire());
                if self.admission.is_none() {
                    // The subscription holds the record's memory too.
                    follower.rewind(record.position);
                    drop(next);
                    let turn = self.wait_for(self.huge_events.clone().acquire()).await;
                    let Some(admission) = turn else { return };
                    self.admission = Some(admission);
                    continue;
                }
            }
            let admission = self.admission.take().unwrap_or_default();
            if let Ok(record) = &next
                && self.pieces.capacity() == 0
            {
                // The batch stays in memory while the client is behind, or else is read again.
                let bytes = record.as_record().size().max(READ_BYTES_MAX as usize);
                let Ok(_batch) = self.memory.charge(bytes) else {
                    follower.rewind(record.position);
                    drop((next, admission));
                    let Ok(_) = self.pieces.reserve().await else { return };
                    continue;
                };
                if timeout(SUSPEND_AFTER, self.pieces.reserve()).await.is_err() {
                    follower.suspend();
                    let Ok(_) = self.pieces.reserve().await else { return };
                }
            }
            // Reserve space before rendering, so that a slow client holds one chunk instead of two.
            let Ok(room) = self.pieces.reserve().await else { return };
            match next {
                Ok(record) => {
                    if let Err(error) = self.check_timeline() {
                        return room.send(error_event(&error).into());
                    }
                    let first = record.position;
                    let piece = self.render_piece(record, &mut follower, &mut ready);
                    let bytes = piece.len();
                    if let Ok(piece) = self.memory.charge_piece(piece) {
                        room.send(admission.hold(piece));
                        continue;
                    }
                    follower.rewind(first);
                    drop((room, admission, ready.take()));
                    if self.wait_for(self.memory.clone().wait_for_room(bytes)).await.is_none() {
                        return;
                    }
                }
                Err(error) if is_final(&error) => {
                    return room.send(error_event(&error.into()).into());
                }
                Err(error) => {
                    tracing::debug!(%error, "a follower waits for the cluster");
                    room.send(retry_comment(&error).into());
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    fn follow(&self, scan: ScanCheck) -> Follower {
        let log = self.log.clone().with_lost_records();
        let follower = log.follow(Position(self.start.next)).with_scan_check(scan);
        if self.skips_trimmed { follower.skip_trimmed() } else { follower }
    }

    /// Sends heartbeats until `next` is ready. Returns `None` when the stream is to end.
    async fn wait_for<T>(&mut self, next: impl Future<Output = T>) -> Option<T> {
        // Keep this future across heartbeats, because a follower times how long its node has been
        // silent.
        let mut next = pin!(next);
        let mut heartbeat_at = Instant::now() + HEARTBEAT_INTERVAL;
        loop {
            tokio::select! {
                biased;
                result = &mut next => return Some(result),
                () = self.pieces.closed() => return None,
                () = stopped(&mut self.stop) => return None,
                () = sleep_until(heartbeat_at) => {
                    // The huge record may have been trimmed, so others must not wait for it.
                    self.admission = None;
                    self.pieces.send(Bytes::from_static(b": heartbeat\n\n")).await.ok()?;
                    heartbeat_at = Instant::now() + HEARTBEAT_INTERVAL;
                }
            }
        }
    }

    /// Subscribers have their own client. If it connected while there was no leader, only the first
    /// record binds it to a cluster, and a recovery may have happened by then.
    fn check_timeline(&self) -> Result<Timeline, ApiError> {
        Timeline::of_log(&self.log)?.check(Some(self.start.timeline))
    }

    /// Renders `first` and the records that are available behind it. A huge one goes to `ready`.
    fn render_piece(
        &self,
        first: Record,
        follower: &mut Follower,
        ready: &mut Option<Record>,
    ) -> Bytes {
        let mut piece = Vec::new();
        self.render(&first, follower.scan_check(), &mut piece);
        let bytes_max = self.memory.account().budget().ration(CHUNK_BYTES);
        while piece.len() < bytes_max
            && let Some(record) = at_once(follower)
        {
            if is_huge(record.as_record().size()) {
                *ready = Some(record);
                break;
            }
            self.render(&record, follower.scan_check(), &mut piece);
        }
        piece.into()
    }

    fn render(&self, record: &Record, scan: ScanCheck, piece: &mut Vec<u8>) {
        piece.extend_from_slice(format!("id: {}\ndata: ", record.position).as_bytes());
        write_json(record, self.encoding, piece);
        piece.extend_from_slice(b"\n\n");
        piece.extend_from_slice(self.start.scan_cursor(record.position.0 + 1, scan).as_bytes());
    }
}

/// Returns the next record if it is available without waiting.
fn at_once(follower: &mut Follower) -> Option<Record> {
    let next = pin!(follower.next());
    match next.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(Ok(record)) => Some(record),
        // Errors can be ignored here: the next awaited read reports them again.
        Poll::Ready(Err(_)) | Poll::Pending => None,
    }
}

/// Tells the client why the stream has paused. The error of a store may have several lines.
fn retry_comment(error: &ClientError) -> String {
    let why = match error {
        ClientError::Server { text, .. } => text.replace(char::is_control, " "),
        _ => "no node answers".to_owned(),
    };
    format!(": {why}, trying again\n\n")
}

/// Whether the error is permanent, so that a retry cannot succeed.
fn is_final(error: &ClientError) -> bool {
    match error {
        ClientError::Trimmed { .. } => true,
        ClientError::Server { code, .. } => {
            matches!(
                code,
                ErrorCode::NoSuchLog
                    | ErrorCode::Denied
                    | ErrorCode::Unauthenticated
                    | ErrorCode::Corrupted
                    | ErrorCode::Trimmed
            )
        }
        ClientError::Refused { reason, .. } => {
            matches!(reason, RefuseReason::Unauthenticated | RefuseReason::OtherCluster)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_of_a_store_cannot_become_an_event() {
        let text = "s3://b/o:\r\ndata: x".to_owned();
        let comment = retry_comment(&ClientError::Server { code: ErrorCode::Unavailable, text });
        assert_eq!(comment, ": s3://b/o:  data: x, trying again\n\n");
    }
}
