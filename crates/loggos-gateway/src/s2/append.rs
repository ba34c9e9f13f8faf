//! `POST /v1/streams/{stream}/records`: one batch, or a session of batches.
//!
//! Guarantee: a session's batches are appended in order, and none is appended after a failure.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{DefaultBodyLimit, FromRequest, Request};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream::{BoxStream, Fuse};
use futures_util::{FutureExt, StreamExt};
use loggos_budget::Charge;
use prost::Message;
use s2_api::data::{Json, Proto};
use s2_api::mime::{JsonOrProto, content_type, is_s2s_proto};
use s2_api::v1::error::ErrorCode;
use s2_api::v1::stream::extract::AppendRequestRejection;
use s2_api::v1::stream::{AppendAck, AppendRequest, proto};
use s2_common::caps::RECORD_BATCH_MAX;
use s2_common::stream::AppendInput;
use tokio::sync::mpsc;
use tokio::time::{Duration, sleep};

use super::error::{S2Error, S2Result, refuse_encryption};
use super::extract::{StreamPath, unpacked_body};
use super::frames::{batches, item_bytes};
use super::grant::Grant;
use super::record::Input;
use super::round::Outcome;
use super::sequencer::RoundSize;
use super::service::{S2S, Service, Shared};
use super::store::StreamRef;
use crate::common::app::stopped;
use crate::common::body::session_response;
use crate::common::expansion::hold_json_items;
use crate::common::limits::APPEND_JSON_BYTES_MAX;
use crate::common::memory::RequestMemory;
use crate::common::request::{check_record_count, is_json};

/// The largest batch in protobuf. Tiny headers take twice their metered size, and timestamps and
/// conditions are not metered.
const PROTO_BYTES_MAX: usize = 2 * RECORD_BATCH_MAX.bytes + 16 * RECORD_BATCH_MAX.count;
const ACK_FRAME_BYTES_ESTIMATE: usize = 64;
/// An append session ends after this long without a batch. SDKs then open another one.
const SESSION_IDLE_MAX: Duration = Duration::from_hours(1);

pub(super) async fn append(
    service: Shared,
    grant: Grant,
    path: StreamPath,
    request: Request,
) -> S2Result<Response> {
    let Service { store, sequencers } = &**service;
    let key = grant.stream_to_write(&path)?;
    let (request, unread) = parse(&grant.caller.memory, request).await?;
    match request {
        AppendRequest::Unary {
            encryption_key,
            create_stream_config_patch,
            input,
            response_mime,
        } => {
            refuse_encryption(encryption_key)?;
            let inputs: Arc<[Input]> = Arc::new([grant.permit(input.into())?.detached()]);
            grant.admit(&key, &inputs).await?;
            let append = |stream| sequencers.append(stream, inputs.clone());
            let access = grant.append_access(create_stream_config_patch);
            let Outcome { mut acks, error } = store.with_stream(&key, &access, append).await?;
            let ack = acks.pop().ok_or_else(|| error.expect("an input is appended, or fails"))?;
            Ok(match response_mime {
                JsonOrProto::Json => Json(AppendAck::from(ack)).into_response(),
                JsonOrProto::Proto => Proto(proto::AppendAck::from(ack)).into_response(),
            })
        }
        AppendRequest::S2s { encryption_key, create_stream_config_patch, .. } => {
            refuse_encryption(encryption_key)?;
            let permit = grant.caller.admit_subscriber()?;
            let access = grant.append_access(create_stream_config_patch);
            let stream = store.resolve(&key, &access).await?;
            let (frames, response) = session_response(S2S, permit);
            let inputs = batches(unread, &grant.caller.memory).fuse();
            let session = Session { grant, inputs, held: None, memory: Vec::new(), frames };
            tokio::spawn(session.run(service.0.clone(), stream));
            Ok(response)
        }
    }
}

/// Also returns the body of a session, which is left unread.
async fn parse(memory: &RequestMemory, request: Request) -> S2Result<(AppendRequest, Body)> {
    let (head, body) = request.into_parts();
    let (batch, unread) = if content_type(&head.headers).as_ref().is_some_and(is_s2s_proto) {
        (Bytes::new(), body)
    } else {
        let is_json = is_json(&head.headers);
        let bytes_max = if is_json { APPEND_JSON_BYTES_MAX } else { PROTO_BYTES_MAX };
        let hold = |more| memory.hold_body(more);
        let batch = unpacked_body(&head.headers, body, bytes_max, hold).await?;
        memory.note_arrival();
        let mime = content_type(&head.headers);
        if let Some(JsonOrProto::Proto) = mime.as_ref().and_then(JsonOrProto::from_mime) {
            memory.hold(item_bytes(&batch, ErrorCode::BadProto)?)?;
        } else {
            check_record_count(&batch, RECORD_BATCH_MAX.count)?;
            hold_json_items(memory, &batch)?;
        }
        (batch, Body::empty())
    };
    let mut request = Request::from_parts(head, batch.into());
    DefaultBodyLimit::disable().apply(&mut request);
    let parsed = AppendRequest::from_request(request, &()).await;
    parsed.map(|request| (request, unread)).map_err(|rejection| {
        let code = match rejection {
            AppendRequestRejection::HeaderRejection(_) => ErrorCode::BadHeader,
            AppendRequestRejection::JsonRejection(_) => ErrorCode::BadJson,
            AppendRequestRejection::ProtoRejection(_) => ErrorCode::BadProto,
            AppendRequestRejection::Validation(_) => ErrorCode::Invalid,
        };
        S2Error::new(code, rejection)
    })
}

/// An append session. Each round appends the batches that arrived during the previous round.
struct Session {
    grant: Grant,
    inputs: Fuse<BoxStream<'static, S2Result<(AppendInput, Charge)>>>,
    /// An input that was received but did not fit in the previous round.
    held: Option<S2Result<Input>>,
    /// The memory of the inputs that are not appended yet, oldest first.
    memory: Vec<Charge>,
    frames: mpsc::Sender<Bytes>,
}

impl Session {
    async fn run(mut self, service: Arc<Service>, stream: StreamRef) {
        let mut stop = service.store.app.stop.clone();
        let frames = self.frames.clone();
        loop {
            let first = tokio::select! {
                biased;
                () = frames.closed() => None,
                () = stopped(&mut stop) => Some(Err(S2Error::draining())),
                first = self.next() => first,
                // Over HTTP/1.1 nothing else would notice a client that is gone.
                () = sleep(SESSION_IDLE_MAX) => {
                    Some(Err(S2Error::new(ErrorCode::ServerDraining, "the session was idle")))
                }
            };
            let outcome = match first {
                None => return,
                Some(Err(error)) => Err(error),
                Some(Ok(first)) => {
                    let inputs = self.gather(first);
                    let grant = &self.grant;
                    let append = async {
                        grant.admit(&stream.key, &inputs).await?;
                        service.sequencers.append(stream.clone(), inputs).await
                    };
                    // A client that has left may have sent these batches again elsewhere.
                    tokio::select! {
                        biased;
                        () = frames.closed() => return,
                        outcome = append => outcome,
                    }
                }
            };
            self.memory.drain(..self.memory.len().saturating_sub(self.held.iter().len()));
            let outcome = outcome.unwrap_or_else(Outcome::from);
            let has_failed = outcome.error.is_some();
            if frames.send(encode(outcome)).await.is_err() || has_failed {
                return;
            }
        }
    }

    /// Returns the next input. This is cancel safe.
    async fn next(&mut self) -> Option<S2Result<Input>> {
        if self.held.is_some() {
            return self.held.take();
        }
        Some(self.inputs.next().await?.and_then(|(input, memory)| {
            self.memory.push(memory);
            self.grant.permit(input.into())
        }))
    }

    /// Collects `first` and as many already received inputs as fit in one round.
    fn gather(&mut self, first: Input) -> Arc<[Input]> {
        let (mut inputs, mut size, mut next) = (Vec::new(), RoundSize::default(), Some(Ok(first)));
        self.held = loop {
            match next {
                Some(Ok(input)) if size.add(std::slice::from_ref(&input)) => inputs.push(input),
                rest => break rest,
            }
            next = self.next().now_or_never().flatten();
        };
        inputs.into()
    }
}

fn encode(Outcome { acks, error }: Outcome) -> Bytes {
    let mut frames = Vec::with_capacity(acks.len() * ACK_FRAME_BYTES_ESTIMATE);
    for ack in acks {
        // Encode the frame directly, because `SessionMessage` allocates twice per ack. A frame
        // starts with a three-byte length, which includes the flags byte that follows.
        let ack = proto::AppendAck::from(ack);
        frames.extend_from_slice(&((ack.encoded_len() as u32 + 1) << 8).to_be_bytes());
        ack.encode(&mut frames).expect("a vector grows");
    }
    frames.extend_from_slice(&error.map(S2Error::frame).unwrap_or_default());
    frames.into()
}

#[cfg(test)]
mod tests {
    use s2_api::v1::stream::s2s::{CompressionAlgorithm, SessionMessage};
    use s2_common::record::StreamPosition;

    use super::*;

    #[test]
    fn acknowledgements_are_framed_as_s2_frames_them() {
        let acks = [0, 300, u64::MAX].map(|seq_num| {
            let at = StreamPosition { seq_num, timestamp: seq_num };
            s2_common::stream::AppendAck { start: at, end: at, tail: at }
        });
        let expected = acks
            .clone()
            .map(proto::AppendAck::from)
            .map(|ack| SessionMessage::regular(CompressionAlgorithm::None, &ack).unwrap().encode());
        assert_eq!(encode(Outcome { acks: acks.into(), error: None }), expected.concat());
    }
}
