//! NATS with JetStream: how a server is started, and its client, `async-nats`.
//!
//! By default JetStream acknowledges when a majority has a message, flushed or not: files are
//! flushed on a timer (`sync_interval`). Only newer servers can be configured to flush every write.

use std::time::Duration;

use async_nats::ConnectOptions;
use async_nats::jetstream::context::ContextBuilder;
use async_nats::jetstream::stream::{Config, StorageType};
use async_nats::jetstream::{self, Context as JetStream};
use bytes::Bytes;

use super::drive::{KEYS, Target};
use super::server::{About, Client, Server, write_script};

/// A request that comes before the servers have a leader gets no answer: it is soon made again.
const CREATE_TIMEOUT: Duration = Duration::from_secs(1);
const ACK_TIMEOUT: Duration = Duration::from_secs(30);
const STREAM: &str = "figures";
/// The most replicas that a stream may have.
const REPLICAS_MAX: usize = 5;
/// More than any depth needs.
const ACKS_MAX: usize = 65_536;

pub fn about(sync_always: bool) -> About {
    let (durability, package, flush) = if sync_always {
        ("fsync", "nats-server, 2.10 or newer", "sync_interval: always, every write is flushed")
    } else {
        (
            "NOT FLUSHED",
            "nats-server",
            "by default JetStream acknowledges when a majority has the message in memory or page \
             cache and flushes later, on a timer; **what it acknowledged can be lost with the \
             power, so this is not the promise that the others give**",
        )
    };
    About {
        durability,
        settings: format!(
            "{flush}; one stream with file storage and a replica on each server (NATS permits \
             {REPLICAS_MAX}), defaults otherwise; published to {KEYS} subjects, each \
             acknowledgement awaited, each connection to the stream's leader"
        ),
        package,
        probe: format!(
            "{} && nats-server -t -c probe.conf >/dev/null && nats-server --version",
            write_script("probe.conf", &storage_config(sync_always))
        ),
    }
}

fn storage_config(sync_always: bool) -> String {
    let sync = if sync_always { ", sync_interval: always" } else { "" };
    format!("jetstream {{ store_dir: data{sync} }}\n")
}

/// Shell that becomes the server at `index`.
pub fn serve_script(index: usize, servers: &[Server], sync_always: bool) -> String {
    let own = &servers[index];
    let mut config = format!("server_name: n{}\nlisten: \"{}\"\n", index + 1, own.for_clients());
    config.push_str(&storage_config(sync_always));
    if servers.len() > 1 {
        let route = |server: &Server| format!("\"nats://{}\"", server.for_members());
        let routes = servers.iter().map(route).collect::<Vec<_>>().join(", ");
        let listen = own.for_members();
        config += &format!("cluster {{ name: figures, listen: \"{listen}\", routes: [{routes}] }}");
    }
    format!("{} && exec nats-server -c nats.conf", write_script("nats.conf", &config))
}

impl Client for NatsConnection {
    async fn connect(url: &str) -> Result<NatsConnection, String> {
        let client = ConnectOptions::new()
            // Only this one: the leader is what is measured.
            .ignore_discovered_servers()
            .connect(url)
            .await
            .map_err(|error| error.to_string())?;
        let jetstream = ContextBuilder::new()
            .timeout(ACK_TIMEOUT)
            .ack_timeout(ACK_TIMEOUT)
            .max_ack_inflight(ACKS_MAX)
            .backpressure_on_inflight(true)
            .build(client);
        Ok(NatsConnection { jetstream })
    }

    /// Makes the stream and gives its leader's URL, once it has one and all replicas are there.
    async fn find_leader(urls: &[String]) -> Result<String, String> {
        let url = urls.first().ok_or("no servers")?;
        let client = ConnectOptions::new().connect(url).await.map_err(|error| error.to_string())?;
        let mut jetstream = jetstream::new(client);
        jetstream.set_timeout(CREATE_TIMEOUT);
        let replicas = urls.len().min(REPLICAS_MAX);
        let config = Config {
            name: STREAM.to_owned(),
            subjects: vec![format!("{STREAM}.*")],
            storage: StorageType::File,
            num_replicas: replicas,
            ..Config::default()
        };
        let mut stream =
            jetstream.get_or_create_stream(config).await.map_err(|error| error.to_string())?;
        if replicas == 1 {
            return Ok(url.clone());
        }
        let info = stream.info().await.map_err(|error| error.to_string())?;
        let cluster = info.cluster.as_ref().ok_or("the stream is not replicated")?;
        let ready = cluster.replicas.iter().filter(|replica| replica.current).count();
        if ready + 1 < replicas {
            return Err(format!("{} of {replicas} replicas are current", ready + 1));
        }
        let leader = cluster.leader.as_deref().ok_or("the stream has no leader")?;
        let number: Option<usize> = leader.strip_prefix('n').and_then(|number| number.parse().ok());
        let found = number.and_then(|number| urls.get(number.checked_sub(1)?));
        found.cloned().ok_or_else(|| format!("the leader is called {leader}"))
    }
}

#[derive(Clone)]
pub struct NatsConnection {
    jetstream: JetStream,
}

impl Target for NatsConnection {
    async fn put(&self, key: usize, value: Bytes) -> Result<(), String> {
        let subject = format!("{STREAM}.{key:04}");
        let sent = self.jetstream.publish(subject, value).await;
        let acknowledged = sent.map_err(|error| error.to_string())?.await;
        acknowledged.map(|_| ()).map_err(|error| error.to_string())
    }
}
