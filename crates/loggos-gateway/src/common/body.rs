//! Response bodies that are produced piece by piece, so that a slow reader costs no more memory
//! than one piece and its source data.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::Json;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http_body::{Body as HttpBody, Frame};
use serde::Serialize;
use serde_json::json;
use tokio::sync::mpsc;

use crate::common::accounts::Admission;
use crate::common::error::ApiError;

/// A body that renders its next chunk only when the connection can accept it.
pub(crate) struct Chunks<I>(pub(crate) I);

impl<I: Iterator<Item = Bytes> + Unpin> HttpBody for Chunks<I> {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.0.next().map(|piece| Ok(Frame::data(piece))))
    }
}

/// The content type of Server-Sent Events.
pub(crate) const EVENT_STREAM: &str = "text/event-stream";
/// The maximum number of rendered chunks queued for a connection.
const CHUNKS_QUEUED_MAX: usize = 1;

/// A response extension that holds the request's or subscriber's permit until the body is sent.
pub(crate) type Permit = Arc<Admission>;

/// A response that lasts until its sender is dropped.
pub(crate) fn session_response(
    content_type: &'static str,
    permit: Admission,
) -> (mpsc::Sender<Bytes>, Response) {
    let (pieces, receiver) = mpsc::channel(CHUNKS_QUEUED_MAX);
    let headers = [
        ("content-type", content_type),
        ("cache-control", "no-store"),
        // Without this header, nginx would buffer the stream.
        ("x-accel-buffering", "no"),
    ];
    let body = Body::new(Stream(receiver));
    (pieces, (headers, axum::Extension(Permit::new(permit)), body).into_response())
}

/// A body whose chunks come from another task. It ends when the sender is dropped.
struct Stream(mpsc::Receiver<Bytes>);

impl HttpBody for Stream {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.0.poll_recv(context).map(|piece| piece.map(|piece| Ok(Frame::data(piece))))
    }
}

/// A JSON response whose keys are sorted by name, whatever the order of the struct's fields is.
pub(crate) struct SortedJson<T>(pub(crate) T);

impl<T: Serialize> IntoResponse for SortedJson<T> {
    fn into_response(self) -> Response {
        Json(json!(self.0)).into_response()
    }
}

/// The result of a handler that responds with JSON.
pub(crate) type JsonReply<T> = Result<SortedJson<T>, ApiError>;
