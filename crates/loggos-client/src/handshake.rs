//! Connects to a node and performs the handshake, for both regular connections and leader probes.

use std::io;

use loggos_protocol::{RefuseReason, Welcome};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::connection::{ClientConnection, Incoming};
use crate::transport::{Connection, Destination};

/// Bytes read from a connection at a time.
pub(crate) const RECEIVE_BYTES: usize = 64 * 1024;

/// Why no session came to be.
#[derive(Clone, Debug)]
pub(crate) enum OpenError {
    Refused { reason: RefuseReason, text: String },
    Failed(String),
}

/// Connects to `target` and says hello. Returns what both ends go on with.
pub(crate) async fn connect<T>(
    target: &str,
    destination: &Destination,
    inflight_max: usize,
) -> Result<(Connection, ClientConnection<T>, Welcome), OpenError> {
    let failed = |error: &dyn std::fmt::Display| OpenError::Failed(format!("{target}: {error}"));
    let broken = |error: io::Error| {
        // The node's alert about a certificate comes after this side's handshake has ended.
        #[cfg(feature = "tls")]
        let error = loggos_tls::TlsError::explain(error);
        match error.kind() {
            io::ErrorKind::InvalidData => OpenError::Refused {
                reason: RefuseReason::WrongCertificate,
                text: error.to_string(),
            },
            _ => failed(&error),
        }
    };
    let Destination { transport, cluster, group, token, .. } = destination;
    let dialled = transport.dial_group(target.to_owned(), *group).await;
    let mut stream = dialled.map_err(broken)?;
    let mut connection =
        ClientConnection::with_token(*cluster, *group, token.clone(), inflight_max);
    let hello = connection.take_output(Vec::new());
    stream.writer.write_all(&hello).await.map_err(|error| failed(&error))?;
    stream.writer.flush().await.map_err(|error| failed(&error))?;
    let mut buffer = vec![0; RECEIVE_BYTES];
    loop {
        let size = stream.reader.read(&mut buffer).await.map_err(broken)?;
        if size == 0 {
            return Err(failed(&"closed the connection instead of answering the hello"));
        }
        let mut result = None;
        let received = connection.receive(&buffer[..size], |incoming| match incoming {
            Incoming::Welcome(welcome) => result = Some(Ok(welcome.clone())),
            Incoming::Refused { reason, text } => {
                result = Some(Err(OpenError::Refused { reason, text: text.to_owned() }));
            }
            Incoming::Reply { .. } | Incoming::Pushed { .. } => {}
        });
        received.map_err(|error| failed(&error))?;
        if let Some(result) = result {
            return Ok((stream, connection, result?));
        }
    }
}
