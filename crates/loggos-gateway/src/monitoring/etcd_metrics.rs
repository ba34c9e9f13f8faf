//! The metrics of the etcd API. They belong to the process, so both of its ports can serve them.

use std::sync::LazyLock;
use std::time::Duration;

use loggos_gateway_common::metrics::add;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use tonic::Code;

use crate::monitoring::request_metrics::latency_histogram;

type Labels<const COUNT: usize> = [(&'static str, &'static str); COUNT];

/// The names that etcd's metrics use for the codes of gRPC, by number.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

pub(crate) static METRICS: LazyLock<EtcdMetrics> = LazyLock::new(EtcdMetrics::new);

pub(crate) struct EtcdMetrics {
    pub(crate) registry: Registry,
    requests: Family<Labels<2>, Counter>,
    latency: Family<Labels<1>, Histogram, fn() -> Histogram>,
    pub(crate) watches: Gauge,
    pub(crate) events: Counter,
    pub(crate) slow_watches: Counter,
    pub(crate) compacted_watches: Counter,
}

impl EtcdMetrics {
    fn new() -> EtcdMetrics {
        let mut registry = Registry::with_prefix("loggos_etcd");
        let to = &mut registry;
        let latency = Family::new_with_constructor(latency_histogram as fn() -> Histogram);
        let help = "Time until a call is answered, or its stream is open";
        to.register("request_duration_seconds", help, latency.clone());
        EtcdMetrics {
            latency,
            requests: add(to, "requests", "Calls answered, by method and gRPC code"),
            watches: add(to, "watches", "Open watches"),
            events: add(to, "watch_events", "Events that matched a watch"),
            slow_watches: add(to, "slow_watches", "Times that a watch fell behind"),
            compacted_watches: add(to, "compacted_watches", "Watches cancelled as compacted"),
            registry,
        }
    }

    /// Counts a call, given the path of its method in gRPC.
    pub(crate) fn answered(&self, path: &'static str, code: Code, took: Duration) {
        let method = ("method", path.rsplit('.').next().unwrap_or(path));
        self.latency.get_or_create(&[method]).observe(took.as_secs_f64());
        self.requests.get_or_create(&[method, ("code", CODES[code as usize])]).inc();
    }
}
