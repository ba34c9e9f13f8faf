//! `s2 lite`: how it is started, and its client, `s2-sdk`. One server, without replicas.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use s2_sdk::S2;
use s2_sdk::batching::BatchingConfig;
use s2_sdk::producer::{Producer, ProducerConfig};
use s2_sdk::types::{AppendRecord, EnsureBasinInput, EnsureStreamInput, S2Config, S2Endpoints};

use super::drive::Target;
use super::server::{About, Client, Server};

/// Of the basin and of its stream.
const NAME: &str = "loggos-figures";

pub fn about() -> About {
    About {
        durability: "fsync, ONE COPY",
        settings: "one server with --local-root, which flushes its write-ahead log before it \
                   acknowledges; **nothing is replicated**; defaults otherwise; one stream, an \
                   append session for each connection, batches without lingering"
            .to_owned(),
        package: "cargo install s2-cli",
        probe: "s2 --version".to_owned(),
    }
}

/// Shell that becomes the server.
pub fn serve_script(server: &Server) -> String {
    format!("mkdir data && exec s2 lite --local-root data --port {}", server.ports[0])
}

#[derive(Clone)]
pub struct S2Connection(Arc<Producer>);

/// Makes the stream if it is missing.
async fn producer(address: &str) -> Result<Producer, Box<dyn Error>> {
    let endpoints = S2Endpoints::for_endpoint(&format!("http://{address}"))?;
    let s2 = S2::new(S2Config::new("no token is checked").with_endpoints(endpoints))?;
    s2.ensure_basin(EnsureBasinInput::new(NAME.parse()?)).await?;
    let basin = s2.basin(NAME.parse()?);
    basin.ensure_stream(EnsureStreamInput::new(NAME.parse()?)).await?;
    let batching = BatchingConfig::new().with_linger(Duration::ZERO);
    Ok(basin.stream(NAME.parse()?).producer(ProducerConfig::new().with_batching(batching)))
}

impl Client for S2Connection {
    async fn find_leader(addresses: &[String]) -> Result<String, String> {
        let address = addresses.first().ok_or("no servers")?;
        S2Connection::connect(address).await.map(|_| address.clone())
    }

    async fn connect(address: &str) -> Result<S2Connection, String> {
        Ok(S2Connection(Arc::new(producer(address).await.map_err(|error| error.to_string())?)))
    }
}

impl Target for S2Connection {
    async fn put(&self, _: usize, value: Bytes) -> Result<(), String> {
        let record = AppendRecord::new(value).map_err(|error| error.to_string())?;
        let sent = self.0.submit(record).await.map_err(|error| error.to_string())?;
        sent.await.map(|_| ()).map_err(|error| error.to_string())
    }
}
