//! Detects TLS from the first byte of a connection, and enforces the gateway's TLS policy.

use std::io;

use loggos_client::Secret;
use loggos_tls::{ClientIdentity, TlsError, is_handshake};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use super::stream::SharedStream;
use crate::options::TlsOptions;

/// A plain-text or TLS stream.
pub(super) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

/// Performs the TLS handshake if the client starts one, and enforces the TLS policy. Returns the
/// data stream, the underlying TCP stream, and the secret derived from the client's certificate, if
/// any.
pub(super) async fn open(
    stream: TcpStream,
    options: Option<&TlsOptions>,
) -> io::Result<(Box<dyn Socket>, SharedStream, Option<Secret>)> {
    let refusal = |why: &str| io::Error::new(io::ErrorKind::InvalidData, why);
    // Re-register the socket. tokio marks an accepted socket as readable at once, but notices only
    // later that the client has disconnected. A fresh registration reports both together.
    let stream = TcpStream::from_std(stream.into_std()?)?;
    stream.set_nodelay(true)?;
    let plain = |stream| {
        let tcp = SharedStream::new(stream);
        (Box::new(tcp.clone()) as _, tcp, None)
    };
    let Some(options) = options else { return Ok(plain(stream)) };
    let mut first = [0];
    if stream.peek(&mut first).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    if !is_handshake(first[0]) {
        if options.is_required || options.verifies_clients {
            return Err(refusal("TLS is required; set security.protocol to SSL or SASL_SSL"));
        }
        return Ok(plain(stream));
    }
    let certificates = &options.certificates;
    let config = certificates.server_config(Vec::new());
    let config = config.ok_or_else(|| refusal("the gateway has no certificate"))?;
    let tcp = SharedStream::new(stream);
    let stream = TlsAcceptor::from(config).accept(tcp.clone()).await.map_err(TlsError::explain)?;
    let client = ClientIdentity::of(stream.get_ref().1, certificates);
    if options.verifies_clients && !client.is_of_cluster {
        return Err(refusal("it presented no certificate of this cluster"));
    }
    Ok((Box::new(stream), tcp, client.name.and_then(|name| Secret::of_certificate(&name).ok())))
}
