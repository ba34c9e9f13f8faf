//! An authenticated connection to a Kafka broker. Responses arrive in the order of the requests.

use std::io;

use bytes::Bytes;
use futures_util::StreamExt;
use loggos_kafka::wire::{Decoded, Reader, Writer};
use loggos_security::Credentials;
use tokio::io::{AsyncWriteExt, BufWriter, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio_util::codec::{FramedRead, LengthDelimitedCodec};

use crate::gateway::api::{GatewayError, Socket, connect};

/// How long a broker may take over a request.
pub(super) const TIMEOUT_MS: i32 = 5000;
const SASL_HANDSHAKE: Api = Api { key: 17, version: 1 };
const SASL_AUTHENTICATE: Api = Api { key: 36, version: 0 };
const CLIENT_ID: &str = "loggos-bench";

/// A request type, in a version without tagged fields that Kafka has supported since 2.4.
#[derive(Clone, Copy)]
pub(super) struct Api {
    pub key: i16,
    pub version: i16,
}

pub(super) struct Connection {
    /// The chunks of each request. Bounded by the requests in flight.
    requests: mpsc::UnboundedSender<Vec<Bytes>>,
    responses: FramedRead<ReadHalf<Socket>, LengthDelimitedCodec>,
}

impl Connection {
    pub(super) async fn open(
        address: &str,
        credentials: &Credentials,
    ) -> Result<Connection, GatewayError> {
        let (input, output) = tokio::io::split(connect(address, credentials, Vec::new()).await?);
        let (requests, queue) = mpsc::unbounded_channel();
        // If a write fails, so does the next read.
        tokio::spawn(write_requests(queue, output));
        let responses = FramedRead::new(input, LengthDelimitedCodec::new());
        let mut connection = Connection { requests, responses };
        if let Some(token) = &credentials.token {
            connection.send(SASL_HANDSHAKE, |out| out.string("PLAIN"));
            check(connection.receive().await?.i16()?, "SASL PLAIN is not enabled")?;
            let login = format!("\0{CLIENT_ID}\0{}", token.expose());
            connection.send(SASL_AUTHENTICATE, |out| out.bytes(login.as_bytes()));
            let mut response = connection.receive().await?;
            check(response.i16()?, response.nullable_string()?.unwrap_or_default())?;
        }
        Ok(connection)
    }

    pub(super) fn send(&self, api: Api, body: impl FnOnce(&mut Writer)) {
        let mut out = Writer::new(api.version, false);
        out.i16(api.key);
        out.i16(api.version);
        out.i32(0); // The correlation id.
        out.string(CLIENT_ID);
        body(&mut out);
        _ = self.requests.send(out.into_chunks());
    }

    /// Returns the body of the next response. This is cancel safe.
    pub(super) async fn receive(&mut self) -> Result<Reader, GatewayError> {
        let closed = || {
            io::Error::other("disconnected: is it a Kafka port, and does it need TLS or a token?")
        };
        let frame = self.responses.next().await.ok_or_else(closed)?;
        let frame =
            frame.map_err(|error| io::Error::other(format!("no Kafka response: {error}")))?;
        let mut response = Reader::new(frame.freeze(), 0, false);
        let _correlation_id = response.i32()?;
        Ok(response)
    }
}

async fn write_requests(
    mut queue: mpsc::UnboundedReceiver<Vec<Bytes>>,
    output: WriteHalf<Socket>,
) -> io::Result<()> {
    let mut output = BufWriter::new(output);
    while let Some(chunks) = queue.recv().await {
        output.write_u32(chunks.iter().map(Bytes::len).sum::<usize>() as u32).await?;
        for chunk in chunks {
            output.write_all(&chunk).await?;
        }
        if queue.is_empty() {
            output.flush().await?;
        }
    }
    Ok(())
}

pub(super) fn check(code: i16, message: impl Into<String>) -> Result<(), GatewayError> {
    if code == 0 { Ok(()) } else { Err(GatewayError::Kafka(code, message.into())) }
}

/// Writes a list that has only partition 0 of this topic.
pub(super) fn write_partition(out: &mut Writer, topic: &str, mut fields: impl FnMut(&mut Writer)) {
    out.array([topic], |out, topic| {
        out.string(topic);
        out.array([0], |out, partition| {
            out.i32(partition);
            fields(out);
        });
    });
}

/// Reads a response for a single partition up to its error code, and returns the code.
pub(super) fn read_partition(response: &mut Reader) -> Decoded<i16> {
    let (_topics, _name) = (response.i32()?, response.string()?);
    let (_partitions, _index) = (response.i32()?, response.i32()?);
    response.i16()
}
