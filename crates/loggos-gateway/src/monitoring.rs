//! Metrics for Prometheus, and the history behind the console's charts.

pub(crate) mod etcd_metrics;
pub(crate) mod history;
pub(crate) mod metrics;
pub(crate) mod request_metrics;
