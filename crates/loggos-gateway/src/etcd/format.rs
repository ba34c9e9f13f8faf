//! The two encodings of a call: gRPC, and the JSON of etcd's gateway.

use std::any::TypeId;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::{IntoResponse, Response};
use bytes::{Buf, Bytes};
use futures_util::{StreamExt, TryStreamExt, stream};
use http_body::Frame;
use http_body_util::StreamBody;
use loggos_client::kv::Rejection;
use loggos_protocol::kv::TXN_OPS_MAX;
use serde_json::{Value, json};
use tonic::Status;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder};

use super::error::{EtcdError, http_status};
use super::message::{Message, Messages};
use super::messages::TxnRequest;
use crate::common::accounts::Admission;
use crate::common::body::Permit;
use crate::common::expansion::{FLAT, Shape, count_json};
use crate::common::memory::RequestMemory;

/// Only a transaction has lists of messages: its compares, and the operations of both branches.
static TRANSACTION: Shape = Shape(&[(1, &FLAT), (2, &OPERATION), (3, &OPERATION)]);
static OPERATION: Shape = Shape(&[(4, &TRANSACTION)]);
/// A nested transaction counts twice.
const TRANSACTION_ITEMS_MAX: usize = 2 * TXN_OPS_MAX;
/// The values in a request of JSON. That is enough for every field of the longest transaction.
const JSON_VALUES_MAX: usize = 20 * TXN_OPS_MAX;

/// How the messages of a call are encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Grpc,
    Json,
}

/// Leaves messages as bytes, so that the framing is compiled once for all methods.
pub(super) struct Framed;

impl Decoder for Framed {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }

    /// Most messages are small.
    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(512, 32 * 1024)
    }
}

/// Puts gRPC's prefix before an uncompressed message.
pub(super) fn frame(message: &[u8]) -> Bytes {
    [&[0], &(message.len() as u32).to_be_bytes()[..], message].concat().into()
}

/// Frames each message by itself. With tonic's encoder, an idle stream would keep a buffer of the
/// size of its largest message.
fn grpc_body(messages: Messages<Vec<u8>>) -> Body {
    let next = async |messages: Option<Messages<Vec<u8>>>| {
        let mut messages = messages?;
        let status = match messages.try_next().await {
            Ok(Some(message)) => return Some((Ok(Frame::data(frame(&message))), Some(messages))),
            Ok(None) => Status::ok(""),
            Err(error) => error.into(),
        };
        let mut trailers = HeaderMap::new();
        Some((status.add_header(&mut trailers).map(|()| Frame::trailers(trailers)), None))
    };
    Body::new(StreamBody::new(stream::unfold(Some(messages), next)))
}

fn malformed() -> EtcdError {
    EtcdError::invalid("the request is not a message of this method")
}

fn error_json(status: &Status) -> Value {
    json!({"error": status.message(), "code": status.code() as i32, "message": status.message()})
}

impl Format {
    pub(super) fn error(self, status: Status) -> Response {
        match self {
            Format::Grpc => status.into_http(),
            Format::Json => {
                (http_status(status.code()), axum::Json(error_json(&status))).into_response()
            }
        }
    }

    /// How many times the keys of a response are in memory while it is encoded.
    pub(super) fn result_copies(self) -> usize {
        if self == Format::Grpc { 2 } else { 5 }
    }

    /// Rejects a request with too many items before any is allocated.
    fn check_count<M: Message>(self, bytes: &[u8]) -> Result<(), EtcdError> {
        let is_too_long = match self {
            Format::Json => {
                let starts_value = |byte| matches!(byte, b'{' | b'[' | b',');
                count_json(bytes, starts_value, JSON_VALUES_MAX) > JSON_VALUES_MAX
            }
            Format::Grpc if TypeId::of::<M>() == TypeId::of::<TxnRequest>() => {
                let count = TRANSACTION.count(bytes, TRANSACTION_ITEMS_MAX);
                count.ok_or_else(malformed)? > TRANSACTION_ITEMS_MAX
            }
            Format::Grpc => false,
        };
        if is_too_long { Err(Rejection::TooManyOps.into()) } else { Ok(()) }
    }

    pub(super) fn decode<M: Message>(self, bytes: Bytes) -> Result<M, EtcdError> {
        self.check_count::<M>(&bytes)?;
        let decoded = match self {
            Format::Grpc => M::decode(bytes).ok(),
            Format::Json if bytes.trim_ascii().is_empty() => Some(M::default()),
            Format::Json => {
                serde_json::from_slice(&bytes).ok().and_then(|of| M::from_json(&of, &[]))
            }
        };
        decoded.ok_or_else(malformed)
    }

    pub(super) fn encode(self, message: &impl Message) -> Vec<u8> {
        match self {
            Format::Grpc => message.encode_to_vec(),
            Format::Json => message.to_json(&[]).unwrap_or_default().to_string().into_bytes(),
        }
    }

    fn respond(self, body: Body, place: Admission) -> Response {
        let name = if self == Format::Grpc { "application/grpc" } else { "application/json" };
        let mut response = Response::new(body);
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(name));
        response.extensions_mut().insert(Permit::new(place));
        response
    }

    pub(super) fn respond_once(
        self,
        message: Vec<u8>,
        place: Admission,
        memory: &RequestMemory,
    ) -> Response {
        if self == Format::Json {
            return self.respond(message.into(), place);
        }
        // The server charges the message only once the client has room for it.
        let unsent = memory.account().charge(message.len());
        let messages = stream::once(async move {
            drop(unsent);
            Ok(message)
        });
        self.respond_stream(messages.boxed(), place)
    }

    pub(super) fn respond_stream(self, messages: Messages<Vec<u8>>, place: Admission) -> Response {
        let line = |message: Result<Vec<u8>, Status>| match message {
            Ok(message) => Ok::<_, Status>([b"{\"result\":", &message[..], b"}\n"].concat()),
            Err(status) => Ok(format!("{}\n", json!({"error": error_json(&status)})).into_bytes()),
        };
        let body = match self {
            Format::Grpc => grpc_body(messages),
            Format::Json => Body::from_stream(messages.map_err(Status::from).map(line)),
        };
        self.respond(body, place)
    }
}
