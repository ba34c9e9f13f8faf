//! A topic with one partition at a Kafka broker: creates it, finds its leader, and fetches from it.

mod connection;
mod producer;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use loggos_base::GroupId;
use loggos_kafka::Code;
use loggos_kafka::wire::{Decoded, Reader};
use loggos_security::Credentials;

use super::api::{Endpoint, Events, GatewayError};
use crate::workload::Workload;
use connection::{Api, Connection, TIMEOUT_MS, check, read_partition, write_partition};
use producer::Producer;

const FETCH: Api = Api { key: 1, version: 4 };
const LIST_OFFSETS: Api = Api { key: 2, version: 1 };
const METADATA: Api = Api { key: 3, version: 0 };
const CREATE_TOPICS: Api = Api { key: 19, version: 4 };
const NO_REPLICA: i32 = -1;
const LATEST_OFFSET: i64 = -1;
const DEFAULT_REPLICATION: i16 = -1;
const FETCH_BYTES_MAX: i32 = 1 << 20;
/// Beyond this many topics, plain names hash evenly enough.
const SPREAD_TOPICS_MAX: usize = 256;

/// Returns a name for topic `index` of `count`. The topics spread evenly over any number of groups
/// that divides `count`, since a Kafka client cannot ask for that number.
pub(super) fn topic_name(index: usize, count: usize) -> String {
    let name = format!("bench-{index:04}");
    if count > SPREAD_TOPICS_MAX {
        return name;
    }
    let place = |topic: &str| {
        usize::from(GroupId::of_log_name(&format!("kafka/{topic}/0"), count as u16).0)
    };
    let wanted = (place("bench-0000") + index) % count;
    let more = (0u32..).map(|more| format!("{name}-{more}"));
    let mut names = std::iter::once(name.clone()).chain(more);
    names.find(|name| place(name) == wanted).expect("names spread over the groups")
}

fn address_of((_, host, port): &(i32, String, i32)) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[derive(Clone, Debug)]
pub(super) struct Topic {
    bootstrap: String,
    /// The brokers of the last Metadata response, in case the first one is drained and stopped.
    brokers: Arc<Mutex<Vec<String>>>,
    credentials: Credentials,
    name: String,
}

impl Topic {
    pub(super) fn new(bootstrap: &str, credentials: &Credentials, name: String) -> Topic {
        Topic {
            bootstrap: bootstrap.to_owned(),
            brokers: Arc::default(),
            credentials: credentials.clone(),
            name,
        }
    }

    fn brokers(&self) -> MutexGuard<'_, Vec<String>> {
        self.brokers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn connect_to_leader(&self) -> Result<Connection, GatewayError> {
        let others = self.brokers().clone();
        let mut opened = Connection::open(&self.bootstrap, &self.credentials).await;
        for other in &others {
            if opened.is_err() {
                opened = Connection::open(other, &self.credentials).await;
            }
        }
        let mut connection = opened?;
        connection.send(METADATA, |out| out.array([&self.name], |out, name| out.string(name)));
        let mut response = connection.receive().await?;
        let brokers = response.array(|of| Ok((of.i32()?, of.string()?, of.i32()?)))?;
        let (_topics, code, _name) = (response.i32()?, response.i16()?, response.string()?);
        check(code, "cannot describe the topic")?;
        let leaders = response.array(|of| {
            let (_code, partition, leader) = (of.i16()?, of.i32()?, of.i32()?);
            let (_replicas, _in_sync) = (of.array(Reader::i32)?, of.array(Reader::i32)?);
            Ok((partition, leader))
        })?;
        let Some(leader) = brokers.iter().find(|of| leaders.contains(&(0, of.0))) else {
            return Err(GatewayError::Kafka(Code::LeaderNotAvailable.into(), "no leader".into()));
        };
        *self.brokers() = brokers.iter().map(address_of).collect();
        Connection::open(&address_of(leader), &self.credentials).await
    }
}

impl Endpoint for Topic {
    type Link = Producer;

    async fn create(&self) -> Result<(), GatewayError> {
        let mut connection = Connection::open(&self.bootstrap, &self.credentials).await?;
        connection.send(CREATE_TOPICS, |out| {
            out.array([&self.name], |out, name| {
                out.string(name);
                out.i32(1); // Partitions.
                out.i16(DEFAULT_REPLICATION);
                out.empty_array(); // Assignments.
                out.empty_array(); // Settings.
            });
            out.i32(TIMEOUT_MS);
            out.bool(false); // Validate only.
        });
        let mut response = connection.receive().await?;
        let (_throttle, _topics, _name) = (response.i32()?, response.i32()?, response.string()?);
        match check(response.i16()?, response.nullable_string()?.unwrap_or_default()) {
            Err(error) if !error.is_one_of(&[Code::TopicAlreadyExists]) => Err(error),
            _ => self.connect_to_leader().await.map(drop),
        }
    }

    async fn open(&self, workload: &Workload) -> Result<Producer, GatewayError> {
        Producer::start(self.connect_to_leader().await?, &self.name, workload).await
    }

    async fn follow(&self) -> Result<Events, GatewayError> {
        let mut connection = self.connect_to_leader().await?;
        connection.send(LIST_OFFSETS, |out| {
            out.i32(NO_REPLICA);
            write_partition(out, &self.name, |out| out.i64(LATEST_OFFSET));
        });
        let mut response = connection.receive().await?;
        check(read_partition(&mut response)?, "cannot find the end of the topic")?;
        let (_timestamp, offset) = (response.i64()?, response.i64()?);
        let consumer = Consumer { connection, topic: self.name.clone(), offset };
        let next =
            |mut consumer: Consumer| async { Some((consumer.fetch().await.ok()?, consumer)) };
        Ok(stream::unfold(consumer, next).boxed())
    }
}

struct Consumer {
    connection: Connection,
    topic: String,
    offset: i64,
}

impl Consumer {
    /// Waits for the next batches.
    async fn fetch(&mut self) -> Result<Bytes, GatewayError> {
        self.connection.send(FETCH, |out| {
            out.i32(NO_REPLICA);
            out.i32(TIMEOUT_MS);
            out.i32(1); // The bytes to wait for.
            out.i32(FETCH_BYTES_MAX);
            out.i8(0); // The isolation level.
            write_partition(out, &self.topic, |out| {
                out.i64(self.offset);
                out.i32(FETCH_BYTES_MAX);
            });
        });
        let mut response = self.connection.receive().await?;
        let _throttle = response.i32()?;
        check(read_partition(&mut response)?, "cannot fetch")?;
        let (_high_watermark, _last_stable) = (response.i64()?, response.i64()?);
        let _aborted = response.nullable_array(|of| Ok((of.i64()?, of.i64()?)))?;
        let batches = response.nullable_bytes()?.unwrap_or_default();
        // Apache Kafka may cut the last batch short.
        let mut rest = batches.clone();
        while let Ok(after) = skip_batch(rest.clone()) {
            (self.offset, rest) = after;
        }
        Ok(batches.slice(..batches.len() - rest.len()))
    }
}

/// Returns the offset and the bytes that follow the first batch.
fn skip_batch(batches: Bytes) -> Decoded<(i64, Bytes)> {
    let mut batches = Reader::new(batches, 0, false);
    let (base, mut batch) = (batches.i64()?, Reader::new(batches.bytes()?, 0, false));
    let (_epoch, _magic, _checksum, _flags) =
        (batch.i32()?, batch.i8()?, batch.i32()?, batch.i16()?);
    Ok((base.saturating_add(i64::from(batch.i32()?) + 1), batches.into_rest()))
}
