//! Appends over one HTTP/2 connection, as separate requests or in an S2 session.

use std::collections::VecDeque;
use std::io;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, poll_fn};
use futures_util::{FutureExt, StreamExt};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2::SendRequest;
use s2_api::v1::stream::s2s::{FrameDecoder, SessionMessage};
use tokio::sync::mpsc;
use tokio_util::codec::Decoder;

use super::{Body, Log, Template, send};
use crate::clock::Nanos;
use crate::gateway::api::{GatewayError, Link, Protocol, Reply};

pub(in crate::gateway) struct HttpLink {
    log: Log,
    template: Template,
    mode: Mode,
}

enum Mode {
    Unary { sender: SendRequest<Body>, pending: FuturesUnordered<BoxFuture<'static, Reply>> },
    Session { session: Session, pending: VecDeque<Nanos> },
}

struct Session {
    /// Bounded by the appends in flight.
    frames: mpsc::UnboundedSender<Bytes>,
    acks: Incoming,
    buffer: BytesMut,
}

impl Session {
    async fn next_ack(&mut self) -> Result<(), GatewayError> {
        loop {
            match FrameDecoder.decode(&mut self.buffer)? {
                Some(SessionMessage::Regular(_)) => return Ok(()),
                Some(SessionMessage::Terminal(end)) => {
                    return Err(GatewayError::Refused(end.status, end.body));
                }
                None => {}
            }
            let frame = self.acks.frame().await.ok_or(io::ErrorKind::UnexpectedEof);
            let data = frame.map_err(io::Error::from)??.into_data();
            self.buffer.extend_from_slice(&data.unwrap_or_default());
        }
    }
}

impl Mode {
    async fn open(log: &Log) -> Result<Mode, GatewayError> {
        let mut sender = log.connect().await?;
        if log.protocol != Protocol::S2 {
            return Ok(Mode::Unary { sender, pending: FuturesUnordered::new() });
        }
        let (frames, mut queue) = mpsc::unbounded_channel();
        let body = poll_fn(move |context| queue.poll_recv(context)).map(Frame::data).map(Ok);
        let acks = send(&mut sender, log.append(Body::new(StreamBody::new(body)))).await?;
        let session = Session { frames, acks, buffer: BytesMut::new() };
        Ok(Mode::Session { session, pending: VecDeque::new() })
    }
}

impl HttpLink {
    pub(super) async fn open(log: &Log, template: Template) -> Result<HttpLink, GatewayError> {
        Ok(HttpLink { log: log.clone(), template, mode: Mode::open(log).await? })
    }
}

impl Link for HttpLink {
    fn in_flight(&self) -> usize {
        match &self.mode {
            Mode::Unary { pending, .. } => pending.len(),
            Mode::Session { pending, .. } => pending.len(),
        }
    }

    fn send(&mut self, due: &[Nanos]) {
        let HttpLink { log, template, mode } = self;
        match mode {
            Mode::Unary { sender, pending } => pending.extend(due.iter().map(|&started| {
                let response = send(sender, log.append(Full::new(template.at(started)).boxed()));
                let answer = async { Ok(response.await?.collect().await.map(drop)?) };
                answer.map(move |answer| (started, answer)).boxed()
            })),
            Mode::Session { .. } if due.is_empty() => {}
            Mode::Session { session, pending } => {
                let frames: Vec<Bytes> = due.iter().map(|started| template.at(*started)).collect();
                pending.extend(due);
                // If the session has ended, the acknowledgement stream reports the error.
                _ = session.frames.send(frames.concat().into());
            }
        }
    }

    async fn next(&mut self) -> Option<Reply> {
        match &mut self.mode {
            Mode::Unary { pending, .. } => pending.next().await,
            Mode::Session { pending, .. } if pending.is_empty() => None,
            Mode::Session { session, pending } => {
                let ack = session.next_ack().await;
                Some((pending.pop_front()?, ack))
            }
        }
    }
}
