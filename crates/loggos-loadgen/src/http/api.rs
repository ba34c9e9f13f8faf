//! The requests that the load generator sends to each API, and how their failures are counted.

use std::io::{self, Write};

use bytes::Bytes;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper::header::{ACCEPT, CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{Method, Request, Uri};
use hyper_util::rt::{TokioExecutor, TokioIo};
use loggos_security::Credentials;
use loggos_tls::{Destination, Session};
use prost::Message;
use s2_api::v1::stream::proto::{AppendInput, AppendRecord};
use s2_api::v1::stream::s2s::{CompressionAlgorithm, SessionMessage};
use serde_json::json;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_util::either::Either;

use crate::clock::Nanos;
use crate::stats::Loss;
use crate::workload::Workload;

const BASIN: &str = "loggos-bench";
const BASIN_HEADER: HeaderName = HeaderName::from_static("s2-basin");
const JSON: &str = "application/json";
/// A gateway learns a moment later that its cluster is founded.
const CREATE_RETRIES_MAX: usize = 30;
const CREATE_PAUSE: std::time::Duration = std::time::Duration::from_millis(100);
/// For followers a record begins with this byte, and then the time of its append in hexadecimal.
pub(super) const STAMP_MARK: u8 = b'@';
/// The mark and the time.
pub const STAMP_BYTES: usize = 17;

pub(super) type Body = BoxBody<Bytes, std::convert::Infallible>;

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
}

impl Protocol {
    /// As flags and reports spell it.
    pub fn name(self) -> &'static str {
        match self {
            Protocol::Native => "native",
            Protocol::S2 => "s2",
            Protocol::S2Unary => "s2-unary",
            Protocol::Http => "http",
        }
    }
}

/// A request that has failed.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("HTTP/2: {0}")]
    Http(#[from] hyper::Error),
    #[error("no answer in time")]
    Late(#[from] tokio::time::error::Elapsed),
    #[error("status {0}: {1}")]
    Refused(u16, String),
}

impl HttpError {
    pub(super) fn loss(&self) -> Loss {
        if matches!(self, HttpError::Refused(400..500, _)) { Loss::Failed } else { Loss::Unknown }
    }
}

/// A log, or an S2 stream, at one gateway.
#[derive(Clone, Debug)]
pub(super) struct Log {
    pub protocol: Protocol,
    address: String,
    name: String,
    records: Uri,
    credentials: Credentials,
}

impl Log {
    pub(super) fn new(
        protocol: Protocol,
        address: &str,
        credentials: &Credentials,
        index: usize,
    ) -> io::Result<Log> {
        let name = format!("bench-{index:04}");
        let logs = if protocol == Protocol::Http { "api/v1/logs" } else { "v1/streams" };
        let records = uri(address, &format!("{logs}/{name}/records"))?;
        Ok(Log {
            protocol,
            address: address.to_owned(),
            name,
            records,
            credentials: credentials.clone(),
        })
    }

    pub(super) async fn connect(&self) -> Result<SendRequest<Body>, HttpError> {
        let socket = TcpStream::connect(&self.address).await?;
        socket.set_nodelay(true)?;
        let socket = match &self.credentials.certificates {
            None => Either::Left(socket),
            Some(certificates) => {
                let config = certificates.client_config(Destination::Host, vec![b"h2".to_vec()]);
                let host = Session::host_of(&self.address)?;
                Either::Right(TlsConnector::from(config).connect(host, socket).await?)
            }
        };
        let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(socket)).await?;
        // Its requests report how it ends.
        tokio::spawn(connection);
        Ok(sender)
    }

    /// Makes it, or finds that of an earlier run.
    pub(super) async fn create(&self) -> Result<(), HttpError> {
        for _ in 0..CREATE_RETRIES_MAX {
            match self.try_create().await {
                Err(HttpError::Refused(503, _)) => tokio::time::sleep(CREATE_PAUSE).await,
                result => return result,
            }
        }
        self.try_create().await
    }

    async fn try_create(&self) -> Result<(), HttpError> {
        let steps = if self.protocol == Protocol::Http {
            vec![(Method::POST, "api/v1/logs".to_owned(), json!({"name": self.name}))]
        } else {
            let paths = [format!("v1/basins/{BASIN}"), format!("v1/streams/{}", self.name)];
            paths.map(|path| (Method::PUT, path, json!({}))).to_vec()
        };
        let mut sender = self.connect().await?;
        for (method, path, body) in steps {
            let body = Full::from(body.to_string()).boxed();
            let request = self.request(method, uri(&self.address, &path)?, JSON, body);
            send(&mut sender, request).await?.collect().await?;
        }
        Ok(())
    }

    /// Its new records as Server-Sent Events.
    pub(super) async fn follow(&self) -> Result<Incoming, HttpError> {
        let path = match self.protocol {
            Protocol::Http => format!("api/v1/logs/{}/follow?from=tail", self.name),
            _ => format!("v1/streams/{}/records?tail_offset=0", self.name),
        };
        let uri = uri(&self.address, &path)?;
        let request = self.request(Method::GET, uri, "text/event-stream", Body::default());
        send(&mut self.connect().await?, request).await
    }

    /// An append, or a session of them.
    pub(super) fn append(&self, body: Body) -> Request<Body> {
        let media_type = match self.protocol {
            Protocol::S2 => "s2s/proto",
            Protocol::S2Unary => "application/protobuf",
            _ => JSON,
        };
        self.request(Method::POST, self.records.clone(), media_type, body)
    }

    fn request(&self, method: Method, uri: Uri, of: &'static str, body: Body) -> Request<Body> {
        let mut request = Request::new(body);
        (*request.method_mut(), *request.uri_mut()) = (method, uri);
        let headers = request.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(of));
        if let Some(token) = &self.credentials.token {
            let bearer = format!("Bearer {}", token.expose()).try_into();
            headers
                .insert(hyper::header::AUTHORIZATION, bearer.expect("a secret is visible ASCII"));
        }
        if self.protocol != Protocol::Http {
            headers.insert(ACCEPT, HeaderValue::from_static(of));
            headers.insert(BASIN_HEADER, HeaderValue::from_static(BASIN));
        }
        request
    }
}

fn uri(address: &str, path: &str) -> io::Result<Uri> {
    format!("http://{address}/{path}").parse().map_err(io::Error::other)
}

/// Sends the request now. The future gives the body of a success.
pub(super) fn send(
    sender: &mut SendRequest<Body>,
    request: Request<Body>,
) -> impl Future<Output = Result<Incoming, HttpError>> + use<> {
    let response = sender.send_request(request);
    async move {
        let (head, body) = response.await?.into_parts();
        if head.status.is_success() {
            return Ok(body);
        }
        let text = String::from_utf8_lossy(&body.collect().await?.to_bytes()).into_owned();
        Err(HttpError::Refused(head.status.as_u16(), text))
    }
}

/// The bytes of an append. They are encoded once: the load measures the server.
#[derive(Debug)]
pub(super) struct Template {
    bytes: Bytes,
    /// Where the time of each record goes.
    stamps: Vec<usize>,
}

impl Template {
    pub(super) fn new(protocol: Protocol, workload: &Workload) -> Template {
        let stamp = format!("{}{:016x}", STAMP_MARK as char, 0);
        let front = if workload.follow > 0 { &stamp } else { "" };
        let text = front.to_owned() + &"x".repeat(workload.record_bytes - front.len());
        let count = workload.records_per_append;
        let record = AppendRecord { body: text.clone().into(), ..AppendRecord::default() };
        let input = AppendInput { records: vec![record; count], ..AppendInput::default() };
        let bytes: Bytes = match protocol {
            Protocol::S2 => SessionMessage::regular(CompressionAlgorithm::None, &input)
                .expect("the largest append fits a frame")
                .encode(),
            Protocol::S2Unary => input.encode_to_vec().into(),
            _ => json!({"records": vec![json!({"value": text}); count]}).to_string().into(),
        };
        let is_stamp = |at: &usize| bytes[*at..].starts_with(stamp.as_bytes());
        let stamps = (0..bytes.len()).filter(is_stamp).map(|at| at + 1).collect();
        Template { bytes, stamps }
    }

    /// An append that was started then.
    pub(super) fn at(&self, started: Nanos) -> Bytes {
        if self.stamps.is_empty() {
            return self.bytes.clone();
        }
        let mut bytes = self.bytes.to_vec();
        for at in &self.stamps {
            write!(&mut bytes[*at..], "{:016x}", started.0).expect("it was found there");
        }
        bytes.into()
    }
}
