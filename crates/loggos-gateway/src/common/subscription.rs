//! How the event streams of logs and of keys start and resume.
//!
//! An event's id is its position or revision, and programs read it as a number. A *cursor*,
//! `TIMELINE:NEXT`, therefore follows in a block without data. An `EventSource` dispatches no event
//! for such a block, but sends its id when it reconnects. Other clients may not be complete
//! parsers, so they get no cursors unless they ask for them.
//!
//! In the cleaned part of a compacted log, a cursor is `TIMELINE:NEXT:MARK`, with the mark of the
//! stream's [`ScanCheck`].

use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use loggos_client::compaction::ScanCheck;
use loggos_client::{Position, ReadLevel};
use tokio::time::sleep;

use crate::common::body::EVENT_STREAM;
use crate::common::error::ApiError;
use crate::common::request::accepts;
use crate::common::timeline::{self, Timeline};

pub(crate) const LAST_EVENT_ID: &str = "last-event-id";
/// After this long without a linearizable result, a stream may start from one replica's state.
const QUORUM_WAIT: Duration = Duration::from_secs(2);
const RECONNECT_MS: u64 = 1000;

/// The client's request to start or resume a stream.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Subscription {
    resumed: Option<LastEventId>,
    if_timeline: Option<Timeline>,
    wants_cursors: bool,
}

/// A cursor, or the bare id of an event.
#[derive(Clone, Copy, Debug)]
struct LastEventId {
    /// The next position or revision.
    next: u64,
    /// Absent in a bare id.
    timeline: Option<Timeline>,
    mark: Option<Position>,
}

impl Subscription {
    pub(crate) fn new(
        headers: &HeaderMap,
        if_timeline: Option<Timeline>,
    ) -> Result<Subscription, ApiError> {
        let invalid = || ApiError::bad_request("last-event-id is not a position or a cursor");
        let id = headers.get(LAST_EVENT_ID).filter(|id| !id.is_empty());
        let resumed = id.map(|id| id.to_str().ok().and_then(parse_id).ok_or_else(invalid));
        let wants_cursors = is_event_source(headers);
        Ok(Subscription { resumed: resumed.transpose()?, if_timeline, wants_cursors })
    }

    /// The check for missed tombstones in a log whose oldest retained position is `first`.
    pub(crate) fn scan_check(self, first: u64) -> ScanCheck {
        match self.resumed {
            Some(LastEventId { mark: Some(mark), .. }) => ScanCheck::from_mark(mark),
            Some(id) if id.next > first => ScanCheck::resuming(),
            // The client has seen none of the retained records.
            _ => ScanCheck::new(),
        }
    }

    /// Where the stream starts: at `from`, unless the client resumes. `tail` is the next position
    /// or revision of the timeline.
    pub(crate) fn start(self, timeline: Timeline, from: u64, tail: u64) -> Result<Start, ApiError> {
        let (next, expected) = self.resumed.map_or((from, None), |id| (id.next, id.timeline));
        timeline.check(self.if_timeline)?.check(expected)?;
        // A stream that waits for a future `from` has announced that id itself.
        if expected.is_none() && next > tail && next != from {
            return Err(timeline::changed(format!(
                "last-event-id is from another timeline: the next id here is {tail}"
            )));
        }
        Ok(Start { timeline, next, wants_cursors: self.wants_cursors })
    }
}

/// Whether the client handles a stream as an `EventSource` does. It can say so with the parameter
/// `cursors` of the media type.
///
/// Otherwise the headers decide. Every `EventSource` bypasses caches, but so do libraries for other
/// languages, which pass each id and status on to their caller. Those name themselves as the user
/// agent, whereas an `EventSource` runs in a browser, is built on `fetch`, or names no agent (npm's
/// `eventsource` 2).
pub(crate) fn is_event_source(headers: &HeaderMap) -> bool {
    let has = |name: HeaderName, word: &str| {
        let lines = headers.get_all(name).into_iter().filter_map(|line| line.to_str().ok());
        lines.flat_map(|line| line.split([',', ';'])).any(|of| of.trim().eq_ignore_ascii_case(word))
    };
    if !accepts(headers, EVENT_STREAM) || has(header::ACCEPT, "cursors=false") {
        return false;
    }
    let is_javascript = headers.contains_key("sec-fetch-mode")
        || headers.get(header::USER_AGENT).is_none_or(|of| of.as_bytes().starts_with(b"Mozilla/"));
    has(header::ACCEPT, "cursors=true") || (is_javascript && has(header::CACHE_CONTROL, "no-cache"))
}

fn parse_id(id: &str) -> Option<LastEventId> {
    let Some((timeline, rest)) = id.split_once(':') else {
        let next = id.parse::<u64>().ok()?.checked_add(1)?;
        return Some(LastEventId { next, timeline: None, mark: None });
    };
    let (next, mark) = match rest.split_once(':') {
        Some((next, mark)) => (next, Some(Position(mark.parse().ok()?))),
        None => (rest, None),
    };
    Some(LastEventId { next: next.parse().ok()?, timeline: Some(timeline.parse().ok()?), mark })
}

/// The validated start of a stream.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Start {
    pub(crate) timeline: Timeline,
    /// The first position or revision to send.
    pub(crate) next: u64,
    wants_cursors: bool,
}

impl Start {
    /// The block that makes the client resume at `next`. Empty if the client gets no cursors.
    pub(crate) fn cursor(&self, next: u64) -> String {
        if self.wants_cursors { format!("id: {}:{next}\n\n", self.timeline) } else { String::new() }
    }

    /// Like [`Start::cursor`], but the client also resumes `scan`. A mark that the stream has
    /// reached no longer affects the check, and is omitted.
    pub(crate) fn scan_cursor(&self, next: u64, scan: ScanCheck) -> String {
        match scan.mark() {
            Some(Position(mark)) if self.wants_cursors && mark > next => {
                format!("id: {}:{next}:{mark}\n\n", self.timeline)
            }
            _ => self.cursor(next),
        }
    }
}

/// Finds the start of a stream, even without a quorum. A replica's tail is never ahead of the
/// cluster's, so starting there skips nothing. Its errors may be outdated, and are ignored.
pub(crate) async fn locate<T, F: Future<Output = Result<T, ApiError>>>(
    find: impl Fn(ReadLevel) -> F,
) -> Result<T, ApiError> {
    let local = async {
        sleep(QUORUM_WAIT).await;
        find(ReadLevel::Local).await
    };
    tokio::select! {
        biased;
        found = find(ReadLevel::ReadIndex) => found,
        Ok(found) = local => Ok(found),
    }
}

/// The event that ends a stream.
pub(crate) fn error_event(error: &ApiError) -> String {
    format!("event: error\ndata: {}\n\n", error.to_json())
}

/// Turns a temporary error into a stream that reports it and ends. An `EventSource` reconnects
/// after that, whereas any status other than 200 closes it permanently.
pub(crate) fn keep_reconnecting(response: Response) -> Response {
    const TEMPORARY: [StatusCode; 3] = [
        StatusCode::TOO_MANY_REQUESTS,
        StatusCode::SERVICE_UNAVAILABLE,
        StatusCode::GATEWAY_TIMEOUT,
    ];
    match response.extensions().get::<ApiError>() {
        Some(error) if TEMPORARY.contains(&error.status) => {
            let headers =
                [(header::CONTENT_TYPE, EVENT_STREAM), (header::CACHE_CONTROL, "no-store")];
            (headers, format!("retry: {RECONNECT_MS}\n{}", error_event(error))).into_response()
        }
        _ => response,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::error::ApiCode;

    #[test]
    fn event_sources_are_told_from_other_clients() {
        for (rest, expected) in [
            ("|cache-control: no-cache|user-agent: Mozilla/5.0 (X11)", true),
            ("|cache-control: no-cache|user-agent: node|sec-fetch-mode: cors", true),
            ("|cache-control: no-cache", true),
            ("; cursors=true|user-agent: curl/8.5.0", true),
            ("; cursors=false|cache-control: no-cache", false),
            ("", false),
            ("|user-agent: Mozilla/5.0 (X11)|sec-fetch-mode: cors", false),
            ("|cache-control: no-cache|user-agent: python-requests/2.32", false),
        ] {
            let lines = format!("accept: text/event-stream{rest}");
            let pairs = lines.split('|').map(|line| line.split_once(": ").unwrap());
            let headers = pairs.map(|(name, of)| (name.parse().unwrap(), of.parse().unwrap()));
            assert_eq!(is_event_source(&headers.collect()), expected, "{lines}");
        }
    }

    #[test]
    fn a_client_resumes_after_its_last_event_on_the_same_timeline() {
        let start = |id: &str, from| {
            let mut headers = HeaderMap::new();
            headers.insert(LAST_EVENT_ID, id.parse().unwrap());
            let timeline = "00000000000000ab-1".parse().unwrap();
            let start =
                Subscription::new(&headers, None).and_then(|of| of.start(timeline, from, 42));
            start.map(|start| start.next).map_err(|error| error.code)
        };
        assert_eq!([start("", 5), start("41", 5), start("98", 99)], [Ok(5), Ok(42), Ok(99)]);
        // The replica may lag behind the cursor.
        assert_eq!(start("00000000000000ab-1:50", 5), Ok(50));
        assert_eq!(start("00000000000000ab-1:7:9", 5), Ok(7));
        assert_eq!(start("00000000000000ab-1:7:9:9", 5), Err(ApiCode::BadRequest));
        for other in ["42", "00000000000000ab-2:7", "00000000000000ac-1:7", "00000000000000ab:7"] {
            assert_eq!(start(other, 5), Err(ApiCode::TimelineChanged), "{other}");
        }
        for wrong in ["x", "-1", "18446744073709551615", "ab-1:7", "00000000000000ab-1:"] {
            assert_eq!(start(wrong, 5), Err(ApiCode::BadRequest), "{wrong}");
        }
    }
}
