//! Cursors for an `EventSource` that reads an S2 stream, as `subscription.rs` has them for logs.
//!
//! S2's event ids do not identify their stream. Each is therefore repeated as `TIMELINE:ID`, in a
//! block without data.

use std::convert::Infallible;

use axum::extract::FromRequestParts;
use axum::http::HeaderValue;
use axum::http::request::Parts;

use crate::common::subscription::{LAST_EVENT_ID, is_event_source};
use crate::common::timeline::Timeline;

/// Extracting this turns a cursor back into S2's id, so it must come before S2's own extractor.
pub(super) struct Cursors {
    pub(super) are_wanted: bool,
    /// The timeline on which the client resumes.
    pub(super) resumed: Option<Timeline>,
}

impl<S: Sync> FromRequestParts<S> for Cursors {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Cursors, Infallible> {
        let resumed = parts.headers.get_mut(LAST_EVENT_ID).and_then(take_timeline);
        Ok(Cursors { are_wanted: is_event_source(&parts.headers), resumed })
    }
}

fn take_timeline(cursor: &mut HeaderValue) -> Option<Timeline> {
    let (timeline, id) = cursor.to_str().ok()?.split_once(':')?;
    let timeline = timeline.parse().ok()?;
    *cursor = id.parse().ok()?;
    Some(timeline)
}
