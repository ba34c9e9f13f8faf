//! The two encodings of a call: gRPC, and the JSON of etcd's gateway.

use axum::body::Body;
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use bytes::{Buf, BufMut, Bytes};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use tonic::Status;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder, EncodeBody, EncodeBuf, Encoder};

use super::error::{EtcdError, http_status};
use super::message::{Message, Messages};
use crate::common::accounts::Admission;
use crate::common::body::Permit;

/// How the messages of a call are encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Grpc,
    Json,
}

/// Leaves messages as bytes, so that the framing is compiled once for all methods.
pub(super) struct Framed;

impl Framed {
    /// Each call has two buffers, and most messages are small.
    fn settings() -> BufferSettings {
        BufferSettings::new(512, 32 * 1024)
    }
}

impl Encoder for Framed {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, item: Vec<u8>, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put_slice(&item);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        Framed::settings()
    }
}

impl Decoder for Framed {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        Framed::settings()
    }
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

    pub(super) fn decode<M: Message>(self, bytes: Bytes) -> Result<M, EtcdError> {
        let decoded = match self {
            Format::Grpc => M::decode(bytes).ok(),
            Format::Json if bytes.trim_ascii().is_empty() => Some(M::default()),
            Format::Json => {
                serde_json::from_slice(&bytes).ok().and_then(|of| M::from_json(&of, &[]))
            }
        };
        decoded.ok_or_else(|| EtcdError::invalid("the request is not a message of this method"))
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

    pub(super) fn respond_once(self, message: Vec<u8>, place: Admission) -> Response {
        match self {
            Format::Grpc => self.respond_stream(stream::iter([Ok(message)]).boxed(), place),
            Format::Json => self.respond(message.into(), place),
        }
    }

    pub(super) fn respond_stream(self, messages: Messages<Vec<u8>>, place: Admission) -> Response {
        let messages = messages.map_err(Status::from);
        let line = |message: Result<Vec<u8>, Status>| match message {
            Ok(message) => Ok::<_, Status>([b"{\"result\":", &message[..], b"}\n"].concat()),
            Err(status) => Ok(format!("{}\n", json!({"error": error_json(&status)})).into_bytes()),
        };
        let body = match self {
            Format::Grpc => {
                Body::new(EncodeBody::new_server(Framed, messages, None, Default::default(), None))
            }
            Format::Json => Body::from_stream(messages.map(line)),
        };
        self.respond(body, place)
    }
}
