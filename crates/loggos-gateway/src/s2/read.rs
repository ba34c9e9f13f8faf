//! `GET /v1/streams/{stream}/records` and its tail: one answer, Server-Sent Events, or a session.
//!
//! Guarantee: a client that reads slowly holds one batch, in addition to the one buffered in its
//! connection. A batch for which there is no memory is dropped, and read again later.

use axum::http::Uri;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use s2_api::data::{Format, Json, Proto};
use s2_api::mime::JsonOrProto;
use s2_api::v1::access::Operation;
use s2_api::v1::error::ErrorCode;
use s2_api::v1::stream::json::serialize_read_batch;
use s2_api::v1::stream::s2s::{CompressionAlgorithm, SessionMessage};
use s2_api::v1::stream::sse::{LastEventId, PingEventData};
use s2_api::v1::stream::{self as api, ReadRequest, TailResponse, proto};
use s2_common::caps::RECORD_BATCH_MAX;
use s2_common::http::extract::HeaderRejection;
use s2_common::read_extent::{CountOrBytes, ReadLimit};
use s2_common::record::MeteredSize;
use s2_common::stream::{ReadBatch, ReadEnd, ReadFrom, ReadSessionOutput, ReadStart};
use serde::Deserialize;
use tokio::sync::{mpsc, watch};

use super::clock::now_ms;
use super::cursor::Cursors;
use super::error::{S2Error, S2Result, refuse_encryption};
use super::extract::{StreamPath, query};
use super::grant::Grant;
use super::reader::{Reader, open};
use super::service::{S2S, Shared};
use super::store::Store;
use crate::common::app::stopped;
use crate::common::body::{EVENT_STREAM, session_response};
use crate::common::limits::READ_WAIT_MAX;
use crate::common::memory::RequestMemory;
use crate::common::timeline::Timeline;

/// An extension of S2's API, whose cursors do not identify their stream.
#[derive(Deserialize)]
struct TimelineQuery {
    if_timeline: Option<Timeline>,
}

pub(super) async fn tail(
    service: Shared,
    grant: Grant,
    path: StreamPath,
) -> S2Result<(Timeline, Json<TailResponse>)> {
    let key = grant.stream(Operation::CheckTail, &path)?;
    let (store, access) = (&service.store, grant.read_access(Default::default()));
    let (log, tail) = store.with_stream(&key, &access, |stream| open(store, stream)).await?;
    Ok((Timeline::of_log(&log.client)?, Json(TailResponse { tail: tail.into() })))
}

pub(super) async fn read(
    service: Shared,
    grant: Grant,
    path: StreamPath,
    uri: Uri,
    cursors: Cursors,
    request: Result<ReadRequest, HeaderRejection>,
) -> S2Result<Response> {
    let key = grant.stream(Operation::Read, &path)?;
    let (request, app) = (request?, &service.store.app);
    let (timeline, reader) = begin(&service.store, &grant, &key, &uri, &request).await?;
    let checked = timeline.check(cursors.resumed)?;
    let of_cursors = cursors.are_wanted.then_some(checked);
    let mut stop = app.stop.clone();
    let (content_type, encoding) = match request {
        ReadRequest::Unary { format, response_mime, .. } => {
            let batch = tokio::select! {
                batch = reader.read_all() => batch?,
                () = stopped(&mut stop) => return Err(S2Error::draining()),
            };
            grant.release(batch.records.metered_size()).await?;
            let response = match response_mime {
                JsonOrProto::Json => Json(serialize_read_batch(format, &batch)).into_response(),
                JsonOrProto::Proto => Proto(proto::ReadBatch::from(batch)).into_response(),
            };
            return Ok((timeline, response).into_response());
        }
        ReadRequest::EventStream { format, .. } => {
            (EVENT_STREAM, Encoding::Events(format, of_cursors))
        }
        ReadRequest::S2s { response_compression: packed, .. } => (S2S, Encoding::Frames(packed)),
    };
    let (pieces, response) = session_response(content_type, grant.caller.admit_subscriber()?);
    tokio::spawn(feed(reader, grant, encoding, pieces, stop));
    Ok((timeline, response).into_response())
}

async fn begin(
    store: &Store,
    grant: &Grant,
    key: &str,
    uri: &Uri,
    request: &ReadRequest,
) -> S2Result<(Timeline, Reader)> {
    let (ReadRequest::Unary { encryption_key, create_stream_config_patch: config, .. }
    | ReadRequest::EventStream { encryption_key, create_stream_config_patch: config, .. }
    | ReadRequest::S2s { encryption_key, create_stream_config_patch: config, .. }) = request;
    refuse_encryption(encryption_key.as_ref())?;
    let mut start = ReadStart::try_from(query::<api::ReadStart>(uri)?)?;
    let mut end = ReadEnd::from(query::<api::ReadEnd>(uri)?);
    let TimelineQuery { if_timeline } = query(uri)?;
    let mut delivered = CountOrBytes::ZERO;
    match *request {
        ReadRequest::Unary { .. } => {
            end.limit = ReadLimit::CountOrBytes(end.limit.into_allowance(RECORD_BATCH_MAX));
            end.wait = end.wait.map(|wait| wait.min(READ_WAIT_MAX));
        }
        ReadRequest::EventStream { last_event_id: Some(last), .. } => {
            start.from = ReadFrom::SeqNum(last.seq_num.wrapping_add(1));
            // An id beyond the tail is from an earlier stream with this name.
            start.clamp = false;
            delivered = CountOrBytes { count: last.count, bytes: last.bytes };
        }
        _ => {}
    }
    let access = grant.read_access(config.clone());
    let opened = store.with_stream(key, &access, |stream| open(store, stream)).await?;
    let timeline = Timeline::of_log(&opened.0.client)?.check(if_timeline)?;
    let client = store.app.followers().await?;
    Ok((timeline, Reader::new(&client, opened, (start, end), delivered).await?))
}

/// Streams records until the read ends, the client disconnects or the gateway stops.
async fn feed(
    mut reader: Reader,
    grant: Grant,
    encoding: Encoding,
    pieces: mpsc::Sender<Bytes>,
    mut stop: watch::Receiver<bool>,
) {
    while let Ok(room) = pieces.reserve().await {
        let next = tokio::select! {
            () = pieces.closed() => return,
            () = stopped(&mut stop) => Err(S2Error::draining()),
            next = next_piece(&mut reader, encoding, &grant.caller.memory) => next,
        };
        match next {
            Ok(Some(piece)) => match grant.release(piece.len()).await {
                Ok(()) => room.send(piece),
                Err(error) => return room.send(encoding.render_end(Some(error))),
            },
            end => return room.send(encoding.render_end(end.err())),
        }
    }
}

async fn next_piece(
    reader: &mut Reader,
    encoding: Encoding,
    memory: &RequestMemory,
) -> S2Result<Option<Bytes>> {
    loop {
        let before = reader.clone();
        let Some(output) = reader.next().await? else { return Ok(None) };
        let piece = encoding.render(output, reader.delivered())?;
        let bytes = piece.len();
        if let Ok(piece) = memory.charge_piece(piece) {
            return Ok(Some(piece));
        }
        *reader = before;
        memory.clone().wait_for_room(bytes).await;
    }
}

#[derive(Clone, Copy, Debug)]
enum Encoding {
    /// Server-Sent Events, with the timeline if the client gets cursors.
    Events(Format, Option<Timeline>),
    Frames(CompressionAlgorithm),
}

impl Encoding {
    fn render(self, output: ReadSessionOutput, delivered: CountOrBytes) -> S2Result<Bytes> {
        let frame = |compression, batch: ReadBatch| {
            Ok(SessionMessage::regular(compression, &proto::ReadBatch::from(batch))?.encode())
        };
        let id = |seq_num| LastEventId { seq_num, count: delivered.count, bytes: delivered.bytes };
        let rendered = match (self, output) {
            (Encoding::Frames(packed), ReadSessionOutput::Batch(batch)) => frame(packed, batch),
            (Encoding::Frames(packed), ReadSessionOutput::Heartbeat(tail)) => {
                frame(packed, ReadBatch { tail: Some(tail), ..ReadBatch::default() })
            }
            (Encoding::Events(format, timeline), ReadSessionOutput::Batch(batch)) => {
                let seq_num = batch.records.last().expect("it has records").position().seq_num;
                event("batch", id(seq_num), timeline, &serialize_read_batch(format, &batch))
            }
            (Encoding::Events(_, timeline), ReadSessionOutput::Heartbeat(tail)) => {
                // With this id, a client that started at the tail resumes where it started. The id
                // wraps around if the stream is empty.
                let id = id(tail.seq_num.wrapping_sub(1));
                event(
                    "ping",
                    id,
                    timeline,
                    &PingEventData { timestamp: now_ms(), tail: tail.into() },
                )
            }
        };
        rendered.map_err(|error| S2Error::new(ErrorCode::Other, error))
    }

    fn render_end(self, error: Option<S2Error>) -> Bytes {
        match (self, error) {
            (Encoding::Frames(_), error) => error.map(S2Error::frame).unwrap_or_default(),
            (Encoding::Events(..), None) => Bytes::from_static(b"data: [DONE]\n\n"),
            (Encoding::Events(..), Some(error)) => {
                format!("event: error\ndata: {}\n\n", error.json()).into()
            }
        }
    }
}

fn event(
    kind: &str,
    id: LastEventId,
    timeline: Option<Timeline>,
    data: &impl serde::Serialize,
) -> std::io::Result<Bytes> {
    let mut event = format!("event: {kind}\nid: {id}\ndata: ").into_bytes();
    serde_json::to_writer(&mut event, data)?;
    event.extend_from_slice(b"\n\n");
    if let Some(timeline) = timeline {
        event.extend_from_slice(format!("id: {timeline}:{id}\n\n").as_bytes());
    }
    Ok(event.into())
}
