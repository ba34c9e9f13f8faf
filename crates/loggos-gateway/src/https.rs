//! Detects TLS from the first byte of a connection, and checks the connection against the TLS
//! policy.

use std::io;

use axum::http::StatusCode;
use loggos_tls::{Role, Session, TlsError, is_handshake};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use crate::error::{ApiCode, ApiError};
use crate::options::HttpsOptions;

/// A connection in plain text, or decrypted.
pub(crate) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

/// The connection, and the error for its requests if it has not proved enough.
///
/// # Errors
/// Of kind [`io::ErrorKind::InvalidData`] when the handshake fails.
pub(crate) async fn open(
    stream: TcpStream,
    options: Option<&HttpsOptions>,
) -> io::Result<(Box<dyn Socket>, Option<ApiError>)> {
    let Some(HttpsOptions { certificates, is_required, verifies_clients }) = options else {
        return Ok((Box::new(stream), None));
    };
    let mut first = [0];
    stream.peek(&mut first).await?;
    if !is_handshake(first[0]) {
        let error = || ApiError::new(StatusCode::FORBIDDEN, ApiCode::TlsRequired, "use https://");
        return Ok((Box::new(stream), (*is_required || *verifies_clients).then(error)));
    }
    let config = certificates.server_config(vec![b"h2".to_vec(), b"http/1.1".to_vec()]);
    let config = config.ok_or_else(|| io::Error::other("the gateway has no certificate"))?;
    let stream = TlsAcceptor::from(config).accept(stream).await.map_err(TlsError::explain)?;
    let subjects = Session::peer_of(stream.get_ref().1).zip(certificates.subject());
    let is_known = subjects
        .is_some_and(|(peer, own)| peer.cluster == own.cluster && peer.role != Role::Authority);
    let why = "present a certificate of this cluster";
    let error = || ApiError::new(StatusCode::FORBIDDEN, ApiCode::CertificateRequired, why);
    Ok((Box::new(stream), (*verifies_clients && !is_known).then(error)))
}
