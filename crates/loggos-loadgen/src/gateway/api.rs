//! The interface that each gateway protocol implements, and how its failures are counted.

use std::io;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use loggos_kafka::Code;
use loggos_kafka::wire::Malformed;
use loggos_security::Credentials;
use loggos_tls::{Destination, Session};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use crate::clock::Nanos;
use crate::stats::Loss;
use crate::workload::Workload;

/// With subscribers, each record starts with this byte and its append time in hexadecimal.
pub(super) const STAMP_MARK: u8 = b'@';
/// The length of a timestamp: the marker byte and 16 hexadecimal digits.
pub const STAMP_BYTES: usize = 17;

/// An append's start time and result.
pub(super) type Reply = (Nanos, Result<(), GatewayError>);
/// Bytes that contain the values of a log's new records.
pub(super) type Events = BoxStream<'static, Bytes>;
pub(super) type Socket = Either<TcpStream, TlsStream<TcpStream>>;

/// What a load speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Protocol {
    /// The native protocol of the client library.
    Native,
    /// S2 append sessions, one per connection.
    S2,
    /// S2 protobuf appends, one per request.
    S2Unary,
    /// The JSON API, one append per request.
    Http,
    /// Kafka's protocol: an idempotent producer with acks=all on each connection.
    Kafka,
}

impl Protocol {
    /// The name used in flags and reports.
    pub fn name(self) -> &'static str {
        match self {
            Protocol::Native => "native",
            Protocol::S2 => "s2",
            Protocol::S2Unary => "s2-unary",
            Protocol::Http => "http",
            Protocol::Kafka => "kafka",
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum GatewayError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("HTTP/2: {0}")]
    Http(#[from] hyper::Error),
    #[error("no answer in time")]
    Late(#[from] tokio::time::error::Elapsed),
    #[error("status {0}: {1}")]
    Refused(u16, String),
    #[error("Kafka's error code {0}: {1}")]
    Kafka(i16, String),
    #[error("the response is not in Kafka's protocol: {}", .0.0)]
    Malformed(#[from] Malformed),
}

impl GatewayError {
    pub(super) fn loss(&self) -> Loss {
        // With other codes, Apache Kafka may have stored the batch.
        let is_refused = matches!(self, GatewayError::Refused(400..500, _))
            || self.is_one_of(&[
                Code::UnknownTopicOrPartition,
                Code::MessageTooLarge,
                Code::TopicAuthorizationFailed,
                Code::OutOfOrderSequenceNumber,
                Code::InvalidRecord,
            ]);
        if is_refused { Loss::Failed } else { Loss::Unknown }
    }

    pub(super) fn is_unavailable(&self) -> bool {
        matches!(self, GatewayError::Refused(503, _))
            || self.is_one_of(&[
                Code::UnknownTopicOrPartition,
                Code::LeaderNotAvailable,
                Code::NotLeaderOrFollower,
                Code::RequestTimedOut,
                Code::CoordinatorLoadInProgress,
            ])
    }

    pub(super) fn is_one_of(&self, codes: &[Code]) -> bool {
        matches!(self, GatewayError::Kafka(own, _) if codes.iter().any(|code| *code as i16 == *own))
    }
}

/// A log, stream or topic at one gateway.
pub(super) trait Endpoint: Clone + Send + Sync + 'static {
    type Link: Link;

    /// Creates the log, stream or topic, unless an earlier run has done so.
    async fn create(&self) -> Result<(), GatewayError>;
    fn open(
        &self,
        workload: &Workload,
    ) -> impl Future<Output = Result<Self::Link, GatewayError>> + Send;
    /// Subscribes to the endpoint's log, starting at the log's tail.
    async fn follow(&self) -> Result<Events, GatewayError>;
}

/// A connection with its appends in flight.
pub(super) trait Link: Send + 'static {
    fn in_flight(&self) -> usize;
    /// Starts an append for each of these times.
    fn send(&mut self, due: &[Nanos]);
    /// Returns the next reply, or `None` if nothing is in flight. This is cancel safe.
    fn next(&mut self) -> impl Future<Output = Option<Reply>> + Send;
}

pub(super) async fn connect(
    address: &str,
    credentials: &Credentials,
    alpn: Vec<Vec<u8>>,
) -> io::Result<Socket> {
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    let Some(certificates) = &credentials.certificates else { return Ok(Either::Left(socket)) };
    let connector = TlsConnector::from(certificates.client_config(Destination::Host, alpn));
    Ok(Either::Right(connector.connect(Session::host_of(address)?, socket).await?))
}

pub(super) fn stamp(started: Nanos) -> String {
    format!("{}{:016x}", STAMP_MARK as char, started.0)
}

/// The value of each record of an append.
pub(super) fn record_text(workload: &Workload, started: Nanos) -> String {
    let front = if workload.follow > 0 { stamp(started) } else { String::new() };
    let filler = "x".repeat(workload.record_bytes - front.len());
    front + &filler
}
