//! The requests that the load generator sends to the JSON API and to S2's, over HTTP/2.

mod link;

use std::io::{self, Write};

use bytes::Bytes;
use futures_util::StreamExt;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper::header::{ACCEPT, CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{Method, Request, Uri};
use hyper_util::rt::{TokioExecutor, TokioIo};
use loggos_security::Credentials;
use prost::Message;
use s2_api::v1::stream::proto::{AppendInput, AppendRecord};
use s2_api::v1::stream::s2s::{CompressionAlgorithm, SessionMessage};
use serde_json::json;

use super::api::{Endpoint, Events, GatewayError, Protocol, connect, record_text, stamp};
use crate::clock::Nanos;
use crate::workload::Workload;
use link::HttpLink;

const BASIN: &str = "loggos-bench";
const BASIN_HEADER: HeaderName = HeaderName::from_static("s2-basin");
const JSON: &str = "application/json";

type Body = BoxBody<Bytes, std::convert::Infallible>;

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
        name: String,
    ) -> io::Result<Log> {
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

    async fn connect(&self) -> Result<SendRequest<Body>, GatewayError> {
        let socket = connect(&self.address, &self.credentials, vec![b"h2".to_vec()]).await?;
        let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(socket)).await?;
        // Connection errors surface through the requests, so the task's result is ignored.
        tokio::spawn(connection);
        Ok(sender)
    }

    /// Builds the request for one append or for an append session.
    fn append(&self, body: Body) -> Request<Body> {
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

impl Endpoint for Log {
    type Link = HttpLink;

    async fn create(&self) -> Result<(), GatewayError> {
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

    /// Subscribes to new records with Server-Sent Events.
    async fn follow(&self) -> Result<Events, GatewayError> {
        let path = match self.protocol {
            Protocol::Http => format!("api/v1/logs/{}/follow?from=tail", self.name),
            _ => format!("v1/streams/{}/records?tail_offset=0", self.name),
        };
        let uri = uri(&self.address, &path)?;
        let request = self.request(Method::GET, uri, "text/event-stream", Body::default());
        let events = send(&mut self.connect().await?, request).await?.into_data_stream();
        Ok(events.scan((), |(), data| std::future::ready(data.ok())).boxed())
    }

    async fn open(&self, workload: &Workload) -> Result<HttpLink, GatewayError> {
        HttpLink::open(self, Template::new(self.protocol, workload)).await
    }
}

fn uri(address: &str, path: &str) -> io::Result<Uri> {
    format!("http://{address}/{path}").parse().map_err(io::Error::other)
}

/// Sends the request immediately. The future yields the response body if the status is 2xx.
fn send(
    sender: &mut SendRequest<Body>,
    request: Request<Body>,
) -> impl Future<Output = Result<Incoming, GatewayError>> + use<> {
    let response = sender.send_request(request);
    async move {
        let (head, body) = response.await?.into_parts();
        if head.status.is_success() {
            return Ok(body);
        }
        let text = String::from_utf8_lossy(&body.collect().await?.to_bytes()).into_owned();
        Err(GatewayError::Refused(head.status.as_u16(), text))
    }
}

/// An append that is encoded only once, so that the benchmark measures the server, not the encoder.
#[derive(Debug)]
struct Template {
    bytes: Bytes,
    /// The byte offset of each record's timestamp.
    stamps: Vec<usize>,
}

impl Template {
    fn new(protocol: Protocol, workload: &Workload) -> Template {
        let (stamp, text) = (stamp(Nanos(0)), record_text(workload, Nanos(0)));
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

    /// Returns the encoded append with its timestamps set to `started`.
    fn at(&self, started: Nanos) -> Bytes {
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
