//! A single method call: its caller and the encoding of its messages.
//!
//! Guarantee: a call is authenticated and holds a permit before its body is read, and a stream ends
//! when its client disconnects or the gateway stops.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use bytes::{Buf, BufMut, Bytes};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use loggos_client::Secret;
use loggos_client::kv::{self, DEFAULT_SPACE, KeySpace};
use serde_json::{Value, json};
use tonic::Status;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder, EncodeBody, EncodeBuf, Encoder, Streaming};

use super::error::{EtcdError, http_status};
use super::message::Message;
use super::messages::Header;
use crate::accounts::Admission;
use crate::app::{App, stopped};
use crate::body::Permit;
use crate::caller::{Caller, secret_of};
use crate::error::ApiError;
use crate::https::certificate_secret;
use crate::limits::{ETCD_BYTES_MAX, JSON_BYTES_MAX};
use crate::request::{check_origin, read_body};

/// Names the key space of a request.
const SPACE_HEADER: &str = "loggos-space";

/// Messages as they come, or as they are sent.
pub(super) type Messages<M> = BoxStream<'static, Result<M, EtcdError>>;

/// What a method has besides its request.
#[derive(Clone, Debug)]
pub(super) struct Context {
    pub caller: Caller,
    pub space: KeySpace,
    /// The gateway, as the client has named it.
    pub authority: Option<Authority>,
    cluster_id: u64,
}

impl Context {
    /// The header of a response. The leader stands for the member that has answered.
    pub(super) fn header(&self, of: kv::Header) -> Option<Header> {
        Some(Header {
            cluster_id: self.cluster_id,
            member_id: of.leader.map_or(0, |leader| leader.0.into()),
            revision: of.revision.0 as i64,
            raft_term: of.term,
        })
    }
}

/// How the messages of a call are encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Grpc,
    Json,
}

/// Leaves messages as bytes, so that the framing is compiled once for all methods.
struct Framed;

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

    fn decode<M: Message>(self, bytes: Bytes) -> Result<M, EtcdError> {
        let decoded = match self {
            Format::Grpc => M::decode(bytes).ok(),
            Format::Json if bytes.trim_ascii().is_empty() => Some(M::default()),
            Format::Json => {
                serde_json::from_slice(&bytes).ok().and_then(|of| M::from_json(&of, &[]))
            }
        };
        decoded.ok_or_else(|| EtcdError::invalid("the request is not a message of this method"))
    }

    fn encode(self, message: &impl Message) -> Vec<u8> {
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

    fn respond_once(self, message: Vec<u8>, place: Admission) -> Response {
        match self {
            Format::Grpc => self.respond_stream(stream::iter([Ok(message)]).boxed(), place),
            Format::Json => self.respond(message.into(), place),
        }
    }

    fn respond_stream(self, messages: Messages<Vec<u8>>, place: Admission) -> Response {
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

/// A request whose method is known.
pub(super) struct Call {
    app: Arc<App>,
    format: Format,
    head: Parts,
    body: Body,
}

impl Call {
    pub(super) fn new(app: Arc<App>, format: Format, request: Request) -> Call {
        let (head, body) = request.into_parts();
        Call { app, format, head, body }
    }

    fn check_connection(&self) -> Result<(), EtcdError> {
        check_origin(&self.head)?;
        let of_connection = self.head.extensions.get::<ApiError>();
        of_connection.map_or(Ok(()), |error| Err(Status::permission_denied(&error.message).into()))
    }

    /// Streams, and calls that wait, are `lasting`: they count as followers do.
    async fn admit(&mut self, is_lasting: bool) -> Result<(Context, Admission), EtcdError> {
        self.check_connection()?;
        let Parts { headers, uri, .. } = &self.head;
        let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or_default());
        let bare = || text("token").or(text("authorization")).and_then(Secret::new);
        let secret = secret_of(headers).or_else(bare).or_else(|| certificate_secret(&self.head));
        if secret.is_none() && self.app.options.client.token.is_some() {
            return Err(EtcdError::invalid("etcdserver: user name is empty"));
        }
        let is_certificate = secret.as_ref().and_then(Secret::certificate_subject).is_some();
        let caller = match Caller::of_secret(&self.app, secret, false).await {
            // After "invalid auth token", etcd's clients would retry until their deadline.
            Err(error) if is_certificate && error.status.is_client_error() => {
                return Err(Status::permission_denied(error.message).into());
            }
            caller => caller?,
        };
        let (place, client) = if is_lasting {
            (caller.admit_follower()?, caller.followers().await?)
        } else {
            (caller.admit_request()?, caller.client().await?)
        };
        let space = KeySpace::open(&client, text(SPACE_HEADER).unwrap_or(DEFAULT_SPACE)).await?;
        let authority = uri.authority().cloned().or_else(|| text("host")?.parse().ok());
        Ok((Context { caller, space, authority, cluster_id: self.app.cluster_id().await? }, place))
    }

    /// The bytes of the only message of a request.
    async fn read_one(self, bytes_max: usize) -> Result<Bytes, EtcdError> {
        let mut permit = self.app.admit_body();
        let body =
            read_body(&self.head.headers, self.body, bytes_max, |bytes| permit.grow(bytes)).await?;
        if self.format == Format::Json {
            return Ok(body);
        }
        let mut messages = Streaming::new_request(Framed, Body::from(body), None, Some(bytes_max));
        messages.message().await?.ok_or_else(|| EtcdError::invalid("the request has no message"))
    }

    async fn once<Q: Message, R: Message, F: Future<Output = Result<R, EtcdError>>>(
        mut self,
        is_lasting: bool,
        method: fn(Context, Q) -> F,
    ) -> Result<Response, Status> {
        let ((context, place), format) = (self.admit(is_lasting).await?, self.format);
        let bytes_max = if is_lasting { JSON_BYTES_MAX } else { ETCD_BYTES_MAX };
        let response = method(context, format.decode(self.read_one(bytes_max).await?)?).await?;
        Ok(format.respond_once(format.encode(&response), place))
    }

    /// Serves a method with one request and one response.
    pub(super) async fn unary<Q: Message, R: Message, F: Future<Output = Result<R, EtcdError>>>(
        self,
        method: fn(Context, Q) -> F,
    ) -> Result<Response, Status> {
        self.once(false, method).await
    }

    /// The same, for one that may wait for as long as its client does.
    pub(super) async fn waiting<
        Q: Message,
        R: Message,
        F: Future<Output = Result<R, EtcdError>>,
    >(
        self,
        method: fn(Context, Q) -> F,
    ) -> Result<Response, Status> {
        self.once(true, method).await
    }

    /// The same, for one that needs no token, and so takes no place while it is read.
    pub(super) async fn open<Q: Message, R: Message, F: Future<Output = Result<R, EtcdError>>>(
        self,
        method: fn(Arc<App>, Q) -> F,
    ) -> Result<Response, Status> {
        self.check_connection()?;
        let (app, format) = (self.app.clone(), self.format);
        let response = method(app.clone(), format.decode(self.read_one(1024).await?)?).await?;
        let place = app.admit_request(None).map_err(EtcdError::from)?;
        Ok(format.respond_once(format.encode(&response), place))
    }

    /// Serves a method with a stream in each direction. As JSON, the requests come first.
    pub(super) async fn stream<Q: Message, R: Message>(
        mut self,
        method: fn(Context, Messages<Q>) -> Messages<R>,
    ) -> Result<Response, Status> {
        let ((context, place), format) =
            (self.admit(true).await.map_err(EtcdError::of_stream)?, self.format);
        let mut stop = self.app.stop.clone();
        let requests = match format {
            Format::Grpc => {
                let framed = Streaming::new_request(Framed, self.body, None, Some(JSON_BYTES_MAX));
                framed.map(move |bytes| format.decode(bytes?)).boxed()
            }
            Format::Json => {
                let body = self.read_one(JSON_BYTES_MAX).await?;
                let values = serde_json::Deserializer::from_slice(&body).into_iter::<Value>();
                let message = |value: Result<Value, _>| {
                    let decoded = value.ok().and_then(|value| Q::from_json(&value, &[]));
                    decoded.ok_or_else(|| {
                        EtcdError::invalid("the body has something else than requests")
                    })
                };
                stream::iter(values.map(message).collect::<Result<Vec<Q>, _>>()?).map(Ok).boxed()
            }
        };
        let is_stopping = stop.clone();
        let responses =
            method(context, requests).take_until(async move { stopped(&mut stop).await });
        // With this error a client goes on at another gateway.
        let end = stream::iter([()]).filter_map(move |()| {
            let stopped = Status::unavailable("etcdserver: server stopped");
            std::future::ready(is_stopping.borrow().then_some(Err(stopped.into())))
        });
        let encoded = responses
            .map_ok(move |response| format.encode(&response))
            .map_err(EtcdError::of_stream)
            .chain(end);
        Ok(format.respond_stream(encoded.boxed(), place))
    }
}
