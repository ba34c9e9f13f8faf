//! Answers the connections that exceed the gateway's limit.
//!
//! The answer is 429, except for an `EventSource`, which that status would close permanently.
//! Telling them apart takes a look at the request. TLS and HTTP/2 clients see a failed connection.

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::HeaderMap;
use axum::response::IntoResponse;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::common::error::ApiError;
use crate::common::limits::HEADER_BYTES_MAX;
use crate::common::origin::AllowedOrigin;
use crate::common::subscription::{is_event_source, keep_reconnecting};
use crate::serving::cors;

/// The most connections that are being refused at a time. Further ones wait to be accepted.
const REFUSALS_MAX: usize = 8;
/// How long a refusal waits for the request to begin, and then for it to end.
const REQUEST_WAIT_MAX: Duration = Duration::from_millis(200);

pub(crate) struct Refusals {
    router: Router,
    permits: Arc<Semaphore>,
}

fn overloaded() -> ApiError {
    ApiError::overloaded("all connections are in use")
}

impl Refusals {
    pub(crate) fn new(origins: &[AllowedOrigin]) -> Refusals {
        let router = Router::new().fallback(async |headers: HeaderMap| {
            let response = overloaded().into_response();
            if is_event_source(&headers) { keep_reconnecting(response) } else { response }
        });
        let permits = Arc::new(Semaphore::new(REFUSALS_MAX));
        Refusals { router: cors::allow(router, origins), permits }
    }

    /// Tells the client to retry, and closes the connection, in the background.
    pub(crate) async fn refuse(&self, stream: TcpStream) {
        let (permit, router) = (self.permits.clone().acquire_owned().await, self.router.clone());
        tokio::spawn(async move {
            if let Err(error) = answer(stream, router).await {
                tracing::debug!(%error, "a client that is refused has left");
            }
            drop(permit);
        });
    }
}

async fn answer(stream: TcpStream, router: Router) -> Result<(), axum::BoxError> {
    let mut method = [0; 3];
    _ = timeout(REQUEST_WAIT_MAX, stream.peek(&mut method)).await;
    // A browser may send a preflight request first.
    if matches!(&method, b"GET" | b"OPT") {
        let served = http1::Builder::new()
            .keep_alive(false)
            .max_buf_size(HEADER_BYTES_MAX)
            .serve_connection(TokioIo::new(stream), TowerToHyperService::new(router));
        return Ok(timeout(REQUEST_WAIT_MAX, served).await??);
    }
    let body = overloaded().to_json().to_string();
    let response = format!(
        "HTTP/1.1 429 Too Many Requests\r\nretry-after: 1\r\nconnection: close\r\n\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    Ok(stream.into_std()?.write_all(response.as_bytes())?)
}
