//! A single method call: its caller, its permit and its shape.
//!
//! Guarantee: a call is authenticated and holds a permit before its body is read, and a stream ends
//! when its client disconnects or the gateway stops.

use std::sync::{Arc, Mutex, PoisonError};

use axum::BoxError;
use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::OptionFuture;
use futures_util::stream;
use futures_util::{StreamExt, TryStreamExt};
use loggos_budget::Lasting;
use loggos_client::Secret;
use loggos_client::kv::{DEFAULT_SPACE, KeySpace};
use serde_json::Value;
use tonic::Status;
use tonic::codec::Streaming;

use super::alarms;
use super::context::{Context, Port};
use super::error::{EtcdError, NO_LEADER};
use super::format::{Format, Framed};
use super::leader::Leader;
use super::message::{Message, Messages};
use super::metadata::Metadata;
use crate::common::accounts::Admission;
use crate::common::app::{App, stopped};
use crate::common::error::ApiError;
use crate::common::limits::{
    ETCD_BYTES_MAX, JSON_BYTES_MAX, LEADER_WAIT_MAX, STREAM_LEADER_WAIT_MAX,
};
use crate::common::memory::RequestMemory;
use crate::common::request::{check_origin, read_body};
use crate::common::request_caller::{Caller, secret_of};
use crate::serving::activity::MayStall;
use crate::serving::https::certificate_secret;

/// Names the key space of a request.
const SPACE_HEADER: &str = "loggos-space";

/// The largest renewal, and the largest request of a method that needs no token.
const SHORT_BYTES_MAX: usize = 1024;
/// The memory of an open call, without its messages.
const CALL_BYTES: usize = 6 * 1024;

/// The limit that a call counts against.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    Request,
    /// Streams, and calls that wait.
    LongLived,
    Renewals,
}

/// Counts a stream's two buffers, which stay as large as the most that they have held.
struct StreamBuffers {
    memory: RequestMemory,
    kept: Vec<Lasting>,
    size: usize,
    /// The bytes that have arrived since the last complete message.
    unframed: usize,
}

impl StreamBuffers {
    fn on_chunk(&mut self, bytes: usize) -> Result<(), EtcdError> {
        self.unframed += bytes;
        self.grow_to(self.unframed)
    }

    fn on_message(&mut self, bytes: usize) -> Result<(), EtcdError> {
        self.unframed = 0;
        self.grow_to(bytes)
    }

    fn grow_to(&mut self, bytes: usize) -> Result<(), EtcdError> {
        let size = bytes.next_power_of_two();
        if size > self.size {
            self.kept.push(self.memory.keep(2 * (size - self.size))?);
            self.size = size;
        }
        Ok(())
    }
}

/// A request whose method is known.
pub(super) struct Call {
    app: Arc<App>,
    port: Arc<Port>,
    format: Format,
    metadata: Metadata,
    /// Set at admission, if the call requires a leader.
    leader: Option<Leader>,
    head: Parts,
    body: Body,
}

impl Call {
    pub(super) fn new(
        port: Arc<Port>,
        format: Format,
        metadata: Metadata,
        request: Request,
    ) -> Call {
        let (head, body) = request.into_parts();
        Call { app: port.app.clone(), port, format, metadata, leader: None, head, body }
    }

    fn check_connection(&self) -> Result<(), EtcdError> {
        check_origin(&self.head)?;
        let of_connection = self.head.extensions.get::<ApiError>();
        of_connection.map_or(Ok(()), |error| Err(Status::permission_denied(&error.message).into()))
    }

    async fn admit(&mut self, class: Class) -> Result<(Context, Admission), EtcdError> {
        self.check_connection()?;
        let Parts { headers, uri, .. } = &self.head;
        let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or_default());
        let bare = || text("token").or(text("authorization")).and_then(Secret::new);
        let secret = secret_of(headers).or_else(bare).or_else(|| certificate_secret(&self.head));
        if secret.is_none() && self.app.options.client.token.is_some() {
            return Err(EtcdError::invalid("etcdserver: user name is empty"));
        }
        let is_certificate = secret.as_ref().and_then(Secret::certificate_subject).is_some();
        let caller = match Caller::of_secret(&self.app, &self.head.extensions, secret, false).await
        {
            // After "invalid auth token", etcd's clients would retry until their deadline.
            Err(error) if is_certificate && error.status.is_client_error() => {
                return Err(Status::permission_denied(error.message).into());
            }
            caller => caller?,
        };
        let (place, client) = match class {
            Class::Request => (caller.admit_request()?, caller.client().await?),
            Class::LongLived => (caller.admit_subscriber()?, caller.followers().await?),
            Class::Renewals => {
                (caller.admit_to(&self.port.renewal_streams)?, caller.client().await?)
            }
        };
        let space = KeySpace::open(&client, text(SPACE_HEADER).unwrap_or(DEFAULT_SPACE)).await?;
        let authority = uri.authority().cloned().or_else(|| text("host")?.parse().ok());
        if self.metadata.requires_leader {
            let leader = self.leader.insert(self.port.leaders.of(&space).await?);
            if !leader.is_there(LEADER_WAIT_MAX).await {
                return Err(Status::unavailable(NO_LEADER).into());
            }
        }
        let (port, cluster_id) = (self.port.clone(), self.app.cluster_id().await?);
        let member = port.members.own_id().await;
        Ok((
            Context { port, caller, space, authority, cluster_id, member, format: self.format },
            place,
        ))
    }

    fn memory(&self) -> RequestMemory {
        RequestMemory::of(&self.head.extensions)
    }

    /// The bytes of the only message of a request.
    async fn read_one(&mut self, bytes_max: usize) -> Result<Bytes, EtcdError> {
        let (memory, body) = (self.memory(), std::mem::take(&mut self.body));
        let body =
            read_body(&self.head.headers, body, bytes_max, |bytes| memory.hold_body(bytes)).await?;
        if self.format == Format::Json {
            return Ok(body);
        }
        let packed_bytes = body.len();
        let message = self.unframe(body.into(), bytes_max).message().await?;
        let message = message.ok_or_else(|| EtcdError::invalid("the request has no message"))?;
        memory.hold_body(message.len().saturating_sub(packed_bytes))?;
        Ok(message)
    }

    /// A stranger can open thousands of these calls, so each counts against its connection.
    async fn read_without_permit(&mut self) -> Result<Bytes, EtcdError> {
        let _call = self.memory().charge(CALL_BYTES)?;
        self.read_one(SHORT_BYTES_MAX).await
    }

    /// The requests of a gRPC stream.
    fn read_all(&mut self, class: Class) -> Result<Messages<Bytes>, EtcdError> {
        let (memory, body) = (self.memory(), std::mem::take(&mut self.body));
        if class == Class::Renewals {
            return Ok(self.unframe(body, SHORT_BYTES_MAX).err_into().boxed());
        }
        let kept = vec![memory.keep(CALL_BYTES)?];
        let buffers = Arc::new(Mutex::new(StreamBuffers { memory, kept, size: 0, unframed: 0 }));
        let of_body = buffers.clone();
        let receive = move |chunk: Result<Bytes, axum::Error>| -> Result<Bytes, BoxError> {
            let chunk = chunk.map_err(axum::Error::into_inner)?;
            let mut buffers = of_body.lock().unwrap_or_else(PoisonError::into_inner);
            buffers.on_chunk(chunk.len()).map_err(Status::from)?;
            Ok(chunk)
        };
        let count = move |message: Result<Bytes, Status>| {
            let message = message?;
            buffers.lock().unwrap_or_else(PoisonError::into_inner).on_message(message.len())?;
            Ok(message)
        };
        let body = Body::from_stream(body.into_data_stream().map(receive));
        Ok(self.unframe(body, JSON_BYTES_MAX).map(count).boxed())
    }

    /// The limit also applies after decompression.
    fn unframe(&self, body: Body, bytes_max: usize) -> Streaming<Bytes> {
        Streaming::new_request(Framed, body, self.metadata.encoding, Some(bytes_max))
    }

    async fn once<Q: Message, R: Message, F: Future<Output = Result<R, EtcdError>>>(
        mut self,
        class: Class,
        method: fn(Context, Q) -> F,
    ) -> Result<Response, Status> {
        let ((context, place), format) = (self.admit(class).await?, self.format);
        let bytes_max = if class == Class::LongLived { JSON_BYTES_MAX } else { ETCD_BYTES_MAX };
        let (space, request) = (context.space.clone(), self.read_one(bytes_max).await?);
        if class == Class::Request {
            self.memory().note_arrival();
        }
        match method(context, format.decode(request)?).await {
            Ok(response) => {
                Ok(format.respond_once(format.encode(&response), place, &self.memory()))
            }
            Err(error) => Err(Box::pin(alarms::refine(error, &space)).await.into()),
        }
    }

    /// Serves a method with one request and one response.
    pub(super) async fn unary<Q: Message, R: Message, F: Future<Output = Result<R, EtcdError>>>(
        self,
        method: fn(Context, Q) -> F,
    ) -> Result<Response, Status> {
        self.once(Class::Request, method).await
    }

    /// Like `unary`, for a method that may block for as long as the client waits.
    pub(super) async fn waiting<
        Q: Message,
        R: Message,
        F: Future<Output = Result<R, EtcdError>>,
    >(
        self,
        method: fn(Context, Q) -> F,
    ) -> Result<Response, Status> {
        self.once(Class::LongLived, method).await
    }

    /// Like `unary`, for a method that needs no token. It holds no permit while reading the body.
    pub(super) async fn open<Q: Message, R: Message, F: Future<Output = Result<R, EtcdError>>>(
        mut self,
        method: fn(Arc<App>, Q) -> F,
    ) -> Result<Response, Status> {
        self.check_connection()?;
        let (app, format) = (self.app.clone(), self.format);
        let response =
            method(app.clone(), format.decode(self.read_without_permit().await?)?).await?;
        let place = app.admit_request(None).map_err(EtcdError::from)?;
        Ok(format.respond_once(format.encode(&response), place, &self.memory()))
    }

    /// Serves a method that needs no token, with one request and a stream of responses.
    pub(super) async fn open_stream<Q: Message, R: Message>(
        mut self,
        method: fn(Q) -> Messages<R>,
    ) -> Result<Response, Status> {
        self.check_connection()?;
        let format = self.format;
        let responses = method(format.decode(self.read_without_permit().await?)?);
        let place = Admission::take(&self.port.open_streams, None);
        let place = place.ok_or_else(|| Status::unavailable("etcdserver: too many requests"))?;
        Ok(self.respond(responses.map_ok(move |response| format.encode(&response)).boxed(), place))
    }

    /// Serves a bidirectional streaming method. With JSON, all requests precede the responses.
    pub(super) async fn stream<Q: Message, R: Message>(
        self,
        method: fn(Context, Messages<Q>) -> Messages<R>,
    ) -> Result<Response, Status> {
        self.stream_as(Class::LongLived, method).await
    }

    /// Like `stream`, but counted against the separate limit for key lease renewals.
    pub(super) async fn renewals<Q: Message, R: Message>(
        self,
        method: fn(Context, Messages<Q>) -> Messages<R>,
    ) -> Result<Response, Status> {
        self.stream_as(Class::Renewals, method).await
    }

    async fn stream_as<Q: Message, R: Message>(
        mut self,
        class: Class,
        method: fn(Context, Messages<Q>) -> Messages<R>,
    ) -> Result<Response, Status> {
        let ((context, place), format) =
            (self.admit(class).await.map_err(EtcdError::of_stream)?, self.format);
        let requests = match format {
            Format::Grpc => {
                let requests = self.read_all(class).map_err(EtcdError::of_stream)?;
                requests.map(move |bytes| format.decode(bytes?)).boxed()
            }
            Format::Json => {
                let body = self.read_one(JSON_BYTES_MAX).await?;
                let values = serde_json::Deserializer::from_slice(&body).into_iter::<Value>();
                let message = |value: Result<Value, _>| {
                    let decoded = value.ok().and_then(|value| Q::from_json(&value, &[]));
                    decoded.ok_or_else(|| EtcdError::invalid("the body must contain only requests"))
                };
                let requests = values.map(message).collect::<Result<Vec<Q>, _>>()?;
                let memory = self.memory().keep(size_of_val(&requests[..]));
                let memory = memory.map_err(|error| EtcdError::from(error).of_stream())?;
                let with_memory = move |request| {
                    let _memory = &memory;
                    Ok(request)
                };
                stream::iter(requests.into_boxed_slice()).map(with_memory).boxed()
            }
        };
        let responses = method(context, requests).map_ok(move |response| format.encode(&response));
        Ok(self.respond(responses.boxed(), place))
    }

    /// Sends a stream of responses until it ends or is interrupted.
    fn respond(self, responses: Messages<Vec<u8>>, place: Admission) -> Response {
        let memory = self.memory();
        let (mut stop, metadata, leader) = (self.app.stop.clone(), self.metadata, self.leader);
        let interruption = Box::pin(async move {
            let lost = OptionFuture::from(leader.map(|of| of.lost_for(STREAM_LEADER_WAIT_MAX)));
            tokio::select! {
                // With this error a client continues at another gateway.
                () = stopped(&mut stop) => Status::unavailable("etcdserver: server stopped"),
                Some(()) = lost => Status::unavailable(NO_LEADER),
                status = metadata.expired() => status,
            }
        });
        let next = stream::try_unfold((responses, interruption, memory), async |mut state| {
            let response = tokio::select! {
                biased;
                status = &mut state.1 => return Err(status.into()),
                response = state.0.try_next() => response.map_err(EtcdError::of_stream)?,
            };
            // The server charges the message when it sends it.
            let room = state.2.charge(response.as_ref().map_or(0, Vec::len)).map(drop);
            room.map_err(|error| EtcdError::from(error).of_stream())?;
            Ok(response.map(|response| (response, state)))
        });
        let mut response = self.format.respond_stream(next.boxed(), place);
        // Closing the connection would also end the client's other calls, such as its renewals.
        response.extensions_mut().insert(MayStall);
        response
    }
}
