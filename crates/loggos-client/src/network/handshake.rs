//! Connects to a node and performs the handshake, for both regular connections and leader probes.

use std::io;

use loggos_protocol::{Codecs, RefuseReason, Secret, Welcome};
use tokio::io::AsyncWriteExt;

use crate::error::ClientError;
use crate::network::connection::{ClientConnection, Incoming};
use crate::network::route::Route;
use crate::network::transport::{Destination, Reader, Stream};

#[derive(Clone, Debug)]
pub(crate) enum OpenError {
    Refused { reason: RefuseReason, text: String },
    Failed(String),
}

impl OpenError {
    /// Converts this failure to connect to `target` into a public error.
    pub(crate) fn at(self, target: &str) -> ClientError {
        match self {
            OpenError::Refused { reason, text } => {
                ClientError::Refused { target: target.to_owned(), reason, text }
            }
            OpenError::Failed(why) => ClientError::Unavailable { why },
        }
    }
}

/// Connects through `route` and performs the handshake. Returns the stream, its protocol state and
/// the node's reply.
pub(crate) async fn connect<T>(
    route: &Route,
    destination: &Destination,
    inflight_max: usize,
) -> Result<(Stream, ClientConnection<T>, Welcome), OpenError> {
    let Destination { transport, token, .. } = destination;
    let mut rejection = None;
    if let Some((roots, token)) = transport.root_tokens().zip(token.as_ref()) {
        for (index, token) in roots.candidates(token) {
            match connect_with(route, destination, Some(token), inflight_max).await {
                Err(error @ OpenError::Refused { reason: RefuseReason::Unauthenticated, .. }) => {
                    rejection = Some(error);
                }
                outcome => return outcome.inspect(|_| roots.on_accepted(index)),
            }
        }
    }
    match rejection {
        Some(error) => Err(error),
        None => connect_with(route, destination, token.clone(), inflight_max).await,
    }
}

async fn connect_with<T>(
    route: &Route,
    destination: &Destination,
    token: Option<Secret>,
    inflight_max: usize,
) -> Result<(Stream, ClientConnection<T>, Welcome), OpenError> {
    let failed = |error: &dyn std::fmt::Display| OpenError::Failed(format!("{route}: {error}"));
    let broken = |error: io::Error| {
        // If the node rejects the client's certificate, its alert arrives only after the client has
        // finished the TLS handshake.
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
    let Destination { transport, cluster, group, .. } = destination;
    let dialled = Stream::open(&**transport, route.address(), *group).await;
    let mut stream = dialled.map_err(broken)?;
    let is_in_process = matches!(stream.reader, Reader::Pipe(_)) && route.relayed_to().is_none();
    let codecs = if is_in_process { Codecs::BUILT_IN.in_process() } else { Codecs::BUILT_IN };
    let codecs = if destination.reads_uncommitted { codecs.with_uncommitted() } else { codecs };
    let mut connection = ClientConnection::with_codecs(
        *cluster,
        *group,
        token,
        route.relayed_to(),
        inflight_max,
        transport.add_purpose(codecs.with_gaps().with_added_groups()),
    );
    let hello = connection.take_output(Vec::new());
    stream.writer.write_all(&hello).await.map_err(|error| failed(&error))?;
    stream.writer.flush().await.map_err(|error| failed(&error))?;

    loop {
        let bytes = stream.reader.receive().await.map_err(broken)?;
        if bytes.is_empty() {
            return Err(failed(&"closed the connection instead of answering the hello"));
        }
        let mut result = None;
        let received = connection.receive(&bytes, |incoming| match incoming {
            Incoming::Welcome(welcome) => result = Some(Ok(welcome.clone())),
            // The node cannot relay at the moment. This is not a permanent refusal of the client.
            Incoming::Refused { reason: RefuseReason::WrongNode, text } => {
                result = Some(Err(failed(&text)));
            }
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
