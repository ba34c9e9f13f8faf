//! A small client of another etcd, with just the calls that move keys in and out of Loggos.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{Request, Uri};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use loggos_client::kv::{KeyValue, LeaseId, Revision};
use loggos_protocol::kv::LARGE_VALUE_BYTES_MAX;
use loggos_tls::{Session, TlsFiles};
use prost::Message;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto};
use tonic::codec::Streaming;
use tonic::{Code, Status};

use super::format::{Framed, frame};
use super::kv::revision_of;
use super::messages::{
    AuthenticateRequest, AuthenticateResponse, Empty, LeaseGrantRequest, LeaseLeasesResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, PutRequest, RangeRequest, RangeResponse,
    RequestOp, TxnRequest,
};
use crate::serving::https::Socket;

const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// etcd counts all remaining keys for each page, so pages grow while they are small.
const PAGE_KEYS: std::ops::RangeInclusive<i64> = 16..=8192;
/// etcd's default limit on the operations of a transaction.
const TXN_PUTS_MAX: usize = 128;

/// Why a call to a [`RemoteEtcd`] failed.
pub type RemoteError = Box<dyn Error + Send + Sync>;

/// A connection to an etcd server.
pub struct RemoteEtcd {
    sender: SendRequest<Body>,
    origin: String,
    token: Option<String>,
    timeout: Duration,
    page_keys: i64,
}

fn read_pem<T: PemObject>(file: &Path) -> Result<Vec<T>, String> {
    match T::pem_file_iter(file).and_then(Iterator::collect::<Result<Vec<T>, _>>) {
        Ok(items) if !items.is_empty() => Ok(items),
        Ok(_) => Err(format!("{} lacks the expected PEM section", file.display())),
        Err(error) => Err(format!("{}: {error}", file.display())),
    }
}

#[allow(deprecated, reason = "ring is the only provider that Loggos builds")]
fn tls_connector(files: &TlsFiles) -> Result<TlsConnector, RemoteError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(read_pem::<CertificateDer>(&files.ca)?);
    let builder = ClientConfig::builder_with_provider(crypto::ring::default_provider().into());
    let builder = builder.with_safe_default_protocol_versions()?.with_root_certificates(roots);
    let mut config = match &files.own {
        Some((chain, key)) => {
            let key = read_pem::<PrivateKeyDer>(key)?.remove(0);
            builder.with_client_auth_cert(read_pem(chain)?, key)?
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config).into())
}

fn message_of(status: Status) -> RemoteError {
    status.message().into()
}

fn all_keys() -> RangeRequest {
    RangeRequest { key: vec![0], range_end: vec![0], ..RangeRequest::default() }
}

impl RemoteEtcd {
    /// Connects to `endpoint`, which is a host with an optional scheme and port. Without a scheme,
    /// the connection uses TLS if `tls` is given. `time_max` limits each call.
    pub async fn connect(
        endpoint: &str,
        tls: Option<&TlsFiles>,
        time_max: Duration,
    ) -> Result<RemoteEtcd, RemoteError> {
        let uri: Uri = endpoint.parse()?;
        let host = uri.host().ok_or("the endpoint has no host")?;
        // `Uri` takes an invalid port for a missing one.
        let port = uri.authority().and_then(|all| all.as_str().strip_prefix(host));
        let port =
            port.filter(|_| uri.path().len() <= 1).ok_or("expected [SCHEME://]HOST[:PORT]")?;
        let address = format!("{host}{}", if port.is_empty() { ":2379" } else { port });
        let scheme = if tls.is_some() { "https" } else { "http" };
        match uri.scheme_str() {
            Some("https") if tls.is_none() => Err("https needs the certificate of etcd's CA")?,
            Some(other) if other != scheme => Err(format!("the scheme must be {scheme}"))?,
            _ => {}
        }
        let connector = tls.map(tls_connector).transpose()?;
        let open = async {
            let stream = TcpStream::connect(&address).await?;
            stream.set_nodelay(true)?;
            let socket: Box<dyn Socket> = match connector {
                Some(tls) => Box::new(tls.connect(Session::host_of(&address)?, stream).await?),
                None => Box::new(stream),
            };
            Ok::<_, RemoteError>(
                http2::handshake(TokioExecutor::new(), TokioIo::new(socket)).await?,
            )
        };
        let (sender, connection) = timeout(time_max, open).await.map_err(|_| "no answer")??;
        tokio::spawn(connection);
        let (origin, page_keys) = (format!("{scheme}://{address}"), *PAGE_KEYS.start());
        Ok(RemoteEtcd { sender, origin, token: None, timeout: time_max, page_keys })
    }

    async fn call<R: Message + Default>(
        &mut self,
        method: &str,
        request: impl Message,
    ) -> Result<R, Status> {
        let reply = timeout(self.timeout, self.exchange(method, request.encode_to_vec())).await;
        let reply = reply.map_err(|_| Status::deadline_exceeded("no answer in time"))??;
        R::decode(reply).map_err(|error| Status::internal(error.to_string()))
    }

    async fn exchange(&mut self, method: &str, request: Vec<u8>) -> Result<bytes::Bytes, Status> {
        let mut head = Request::post(format!("{}/etcdserverpb.{method}", self.origin))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        if let Some(token) = &self.token {
            head = head.header("token", token);
        }
        let body = Body::from(frame(&request));
        let request = head.body(body).map_err(|of| Status::internal(of.to_string()))?;
        let response = self.sender.send_request(request).await.map_err(|error| {
            let cause = error.source().unwrap_or(&error);
            Status::unavailable(format!("{cause}; check the port and the TLS settings"))
        })?;
        let (head, body) = response.into_parts();
        if let Some(status) = Status::from_header_map(&head.headers) {
            return Err(status);
        }
        let mut replies =
            Streaming::new_response(Framed, body, head.status, None, Some(RESPONSE_BYTES_MAX));
        let reply = replies.message().await?;
        replies.trailers().await?;
        reply.ok_or_else(|| Status::internal("the response is empty"))
    }

    /// Makes all further calls as this user.
    pub async fn authenticate(&mut self, name: &str, password: &str) -> Result<(), RemoteError> {
        let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
        let reply = self.call::<AuthenticateResponse>("Auth/Authenticate", request).await;
        self.token = Some(reply.map_err(message_of)?.token);
        Ok(())
    }

    /// Returns the current revision and the number of keys.
    pub async fn status(&mut self) -> Result<(Revision, u64), RemoteError> {
        let request = RangeRequest { count_only: true, ..all_keys() };
        let found: RangeResponse = self.call("KV/Range", request).await.map_err(message_of)?;
        Ok((revision_of(found.header.unwrap_or_default().revision), found.count as u64))
    }

    /// Returns the id and the granted time to live of every lease.
    pub async fn leases(&mut self) -> Result<Vec<(LeaseId, u64)>, RemoteError> {
        let listed = self.call::<LeaseLeasesResponse>("Lease/LeaseLeases", Empty {}).await;
        let mut leases = Vec::new();
        for lease in listed.map_err(message_of)?.leases {
            let request = LeaseTimeToLiveRequest { id: lease.id, keys: false };
            let found = self.call::<LeaseTimeToLiveResponse>("Lease/LeaseTimeToLive", request);
            if let ttl_s @ 1.. = found.await.map_err(message_of)?.granted_ttl {
                leases.push((LeaseId(lease.id as u64), ttl_s as u64));
            }
        }
        Ok(leases)
    }

    /// Returns some of the keys that follow `after` at this revision, or none at the end.
    pub async fn keys_after(
        &mut self,
        after: &[u8],
        revision: Revision,
    ) -> Result<Vec<KeyValue>, RemoteError> {
        let found = loop {
            let (key, limit) = ([after, &[0]].concat(), self.page_keys);
            let request = RangeRequest { key, limit, revision: revision.0 as i64, ..all_keys() };
            match self.call::<RangeResponse>("KV/Range", request).await {
                // The response was too large.
                Err(status) if status.code() == Code::OutOfRange && limit > 1 => {
                    self.page_keys = (limit / 16).max(1);
                }
                found => break found.map_err(message_of)?,
            }
        };
        if found.encoded_len() < RESPONSE_BYTES_MAX / 16 {
            self.page_keys = (2 * self.page_keys).min(*PAGE_KEYS.end());
        }
        let keys = found.kvs.into_iter().map(|kv| KeyValue {
            key: kv.key.into(),
            value: kv.value.into(),
            create_revision: revision_of(kv.create_revision),
            mod_revision: revision_of(kv.mod_revision),
            version: kv.version as u64,
            lease: LeaseId(kv.lease as u64),
        });
        Ok(keys.collect())
    }

    /// Grants a lease with this id, unless it exists already.
    pub async fn grant(&mut self, id: LeaseId, ttl_s: u64) -> Result<(), RemoteError> {
        let request = LeaseGrantRequest { id: id.0 as i64, ttl: ttl_s as i64 };
        match self.call::<Empty>("Lease/LeaseGrant", request).await {
            Err(status) if status.code() != Code::FailedPrecondition => Err(message_of(status)),
            _ => Ok(()),
        }
    }

    /// Puts the keys with their values and leases. They get new revisions.
    pub async fn put_all(&mut self, keys: Vec<KeyValue>) -> Result<(), RemoteError> {
        let mut keys = keys.into_iter().peekable();
        while keys.peek().is_some() {
            let (mut txn, mut bytes) = (TxnRequest::default(), 0);
            while txn.success.len() < TXN_PUTS_MAX
                && let Some(kv) =
                    keys.next_if(|kv| bytes == 0 || bytes + kv.size() < LARGE_VALUE_BYTES_MAX)
            {
                bytes += kv.size();
                let (key, value, lease) = (kv.key.into(), kv.value.into(), kv.lease.0 as i64);
                let put = PutRequest { key, value, lease, ..PutRequest::default() };
                txn.success.push(RequestOp { request_put: Some(put), ..RequestOp::default() });
            }
            self.call::<Empty>("KV/Txn", txn).await.map_err(message_of)?;
        }
        Ok(())
    }
}
