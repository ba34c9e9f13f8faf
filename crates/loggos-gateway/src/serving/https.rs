//! Detects TLS from the first byte of a connection, and checks the connection against the TLS
//! policy.

use std::io;

use axum::http::request::Parts;
use axum::http::{Extensions, StatusCode};
use loggos_client::Secret;
use loggos_tls::{ClientIdentity, TlsError, is_handshake};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use crate::common::error::{ApiCode, ApiError};
use crate::common::options::HttpsOptions;

/// A connection in plain text, or decrypted.
pub(crate) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

/// The result of checking a connection against the TLS policy. It applies to all its requests.
#[derive(Debug)]
pub(crate) struct Peer {
    /// The error for its requests if the connection does not meet the policy.
    error: Option<ApiError>,
    certificate: Option<ClientCertificate>,
}

impl Peer {
    /// Adds the policy error and the client certificate, if any, to a request's extensions.
    pub(crate) fn describe(&self, request: &mut Extensions) {
        if let Some(error) = &self.error {
            request.insert(error.clone());
        }
        if let Some(certificate) = &self.certificate {
            request.insert(certificate.clone());
        }
    }
}

/// The stand-in for the secret of a client whose certificate was verified.
#[derive(Clone, Debug)]
struct ClientCertificate(Secret);

/// The secret that the certificate of a request's connection stands for, unless the request has
/// credentials of its own.
pub(crate) fn certificate_secret(head: &Parts) -> Option<Secret> {
    let ClientCertificate(secret) = head.extensions.get()?;
    let has_own = ["authorization", "token"].iter().any(|name| head.headers.contains_key(*name));
    // A browser presents its user's certificate whichever page makes the request.
    let site = head.headers.get("sec-fetch-site");
    let is_foreign = site.is_some_and(|site| site != "same-origin" && site != "none")
        || crate::common::request::check_origin(head).is_err();
    (!has_own && !is_foreign).then(|| secret.clone())
}

/// Performs the TLS handshake if the client starts one. Returns the socket and the policy result.
///
/// # Errors
/// Of kind [`io::ErrorKind::InvalidData`] when the handshake fails.
pub(crate) async fn open(
    stream: TcpStream,
    options: Option<&HttpsOptions>,
) -> io::Result<(Box<dyn Socket>, Peer)> {
    let Some(HttpsOptions { certificates, is_required, verifies_clients }) = options else {
        return Ok((Box::new(stream), Peer { error: None, certificate: None }));
    };
    let mut first = [0];
    stream.peek(&mut first).await?;
    if !is_handshake(first[0]) {
        let error = || ApiError::new(StatusCode::FORBIDDEN, ApiCode::TlsRequired, "use https://");
        let error = (*is_required || *verifies_clients).then(error);
        return Ok((Box::new(stream), Peer { error, certificate: None }));
    }
    let config = certificates.server_config(vec![b"h2".to_vec(), b"http/1.1".to_vec()]);
    let config = config.ok_or_else(|| io::Error::other("the gateway has no certificate"))?;
    let stream = TlsAcceptor::from(config).accept(stream).await.map_err(TlsError::explain)?;
    let client = ClientIdentity::of(stream.get_ref().1, certificates);
    let why = "present a certificate of this cluster";
    let error = || ApiError::new(StatusCode::FORBIDDEN, ApiCode::CertificateRequired, why);
    let error = (*verifies_clients && !client.is_of_cluster).then(error);
    let certificate =
        client.name.and_then(|name| Secret::of_certificate(&name).ok()).map(ClientCertificate);
    Ok((Box::new(stream), Peer { error, certificate }))
}
