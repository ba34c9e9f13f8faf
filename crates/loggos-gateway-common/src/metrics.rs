//! The Kafka gateway's metrics. They are process-wide, so that the HTTP gateway can export them.

use std::sync::LazyLock;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Metric, Registry};

/// The Kafka gateway metrics of this process.
pub static METRICS: LazyLock<Metrics> = LazyLock::new(Metrics::new);

type Labelled = Family<[(&'static str, &'static str); 1], Counter>;

/// The counters and gauges of the Kafka port.
#[derive(Debug)]
#[allow(missing_docs, reason = "`new` gives each metric a help text")]
pub struct Metrics {
    /// The registry that contains all of the metrics below.
    pub registry: Registry,
    pub requests: Labelled,
    pub errors: Family<[(&'static str, String); 1], Counter>,
    pub connections: Gauge,
    pub rejected_connections: Counter,
    pub produced_records: Counter,
    pub fetched_bytes: Counter,
    pub watched_partitions: Gauge,
    pub memory_waits: Counter,
    pub throttles: Counter,
    pub shard_bytes: Family<[(&'static str, String); 1], Gauge>,
}

/// Registers a new metric, and returns it.
pub fn add<M: Metric + Clone + Default>(registry: &mut Registry, name: &str, help: &str) -> M {
    let metric = M::default();
    registry.register(name, help, metric.clone());
    metric
}

impl Metrics {
    fn new() -> Metrics {
        let mut registry = Registry::with_prefix("loggos_kafka");
        let to = &mut registry;
        Metrics {
            requests: add(to, "requests", "Requests received, by API"),
            errors: add(to, "partition_errors", "Failed produces and fetches, by error code"),
            connections: add(to, "connections", "Open connections"),
            rejected_connections: add(to, "rejected_connections", "Connections closed on an error"),
            produced_records: add(to, "produced_records", "Records acknowledged"),
            fetched_bytes: add(to, "fetched_bytes", "Bytes of record batches sent"),
            watched_partitions: add(to, "watched_partitions", "Partitions that fetches wait for"),
            memory_waits: add(to, "memory_waits", "Times that a request waited for memory"),
            throttles: add(to, "throttles", "Times that a quota delayed a request"),
            shard_bytes: add(to, "shard_bytes", "Memory of the consumer groups in a shard"),
            registry,
        }
    }
}
