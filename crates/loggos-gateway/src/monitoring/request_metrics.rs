//! Metrics about the gateway's own requests.

use std::borrow::Cow;
use std::fmt;

use axum::http::StatusCode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use tokio::time::Instant;

/// Label names with their values.
type Labels<const COUNT: usize> = [(&'static str, Cow<'static, str>); COUNT];

/// The methods with their own label. Others share one, so clients cannot create unbounded series.
const METHODS: [&str; 6] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"];

/// Bucket bounds in seconds, ranging from a lease read to an append that spans a failover.
const LATENCY_BUCKETS: [f64; 12] =
    [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 2.5, 10.0];

pub(crate) fn latency_histogram() -> Histogram {
    Histogram::new(LATENCY_BUCKETS)
}

/// The requests of one gateway since it started.
pub(crate) struct RequestMetrics {
    registry: Registry,
    answered: Family<Labels<3>, Counter>,
    latency: Family<Labels<2>, Histogram, fn() -> Histogram>,
    in_flight: Gauge,
    pub(crate) authentication_failures: Counter,
    pub(crate) tls_failures: Counter,
    pub(crate) throttles: Counter,
}

impl fmt::Debug for RequestMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RequestMetrics").finish_non_exhaustive()
    }
}

impl Default for RequestMetrics {
    fn default() -> RequestMetrics {
        let mut registry = Registry::with_prefix("loggos_http");
        let answered = Family::default();
        let constructor = latency_histogram as fn() -> Histogram;
        let latency = Family::new_with_constructor(constructor);
        let in_flight = Gauge::default();
        registry.register("requests", "Requests answered, by route and status", answered.clone());
        let help = "Time from receiving a request's header to sending the response's header";
        registry.register("request_duration_seconds", help, latency.clone());
        registry.register("requests_in_flight", "Requests without a response", in_flight.clone());
        let [authentication_failures, tls_failures, throttles] = [
            ("authentication_failures", "Requests refused for their token or their connection"),
            ("tls_failures", "Failed TLS handshakes"),
            ("throttles", "Times that a client of S2 was slowed down by its quota"),
        ]
        .map(|(name, help)| {
            let counter = Counter::default();
            registry.register(name, help, counter.clone());
            counter
        });
        RequestMetrics {
            registry,
            answered,
            latency,
            in_flight,
            authentication_failures,
            tls_failures,
            throttles,
        }
    }
}

/// A guard that counts a request as in flight until dropped, which also covers a disconnect.
pub(crate) struct Observed<'m> {
    metrics: &'m RequestMetrics,
    labels: Labels<2>,
    since: Instant,
}

impl RequestMetrics {
    /// Everything counted, as `/metrics` prints it.
    pub(crate) fn registry(&self) -> &Registry {
        &self.registry
    }

    pub(crate) fn begin(&self, method: &str, route: &str) -> Observed<'_> {
        self.in_flight.inc();
        let method = METHODS.into_iter().find(|known| *known == method).unwrap_or("other");
        let labels = [("method", method.into()), ("route", route.to_owned().into())];
        Observed { metrics: self, labels, since: Instant::now() }
    }
}

impl Observed<'_> {
    pub(crate) fn answered(mut self, status: StatusCode) {
        let labels = std::mem::take(&mut self.labels);
        self.metrics.latency.get_or_create(&labels).observe(self.since.elapsed().as_secs_f64());
        let [method, route] = labels;
        let labels = [method, route, ("status", status.as_str().to_owned().into())];
        self.metrics.answered.get_or_create(&labels).inc();
    }
}

impl Drop for Observed<'_> {
    fn drop(&mut self) {
        self.metrics.in_flight.dec();
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::prometheus_text::encode;

    use super::*;

    #[test]
    fn requests_are_counted_by_route_and_status() {
        let metrics = RequestMetrics::default();
        metrics.begin("GET", "/a").answered(StatusCode::OK);
        metrics.begin("MADE-UP", "/a").answered(StatusCode::OK);
        // A request whose client disconnected before the response.
        drop(metrics.begin("GET", "/a"));
        let _waiting = metrics.begin("GET", "/b");
        let mut text = String::new();
        encode(&mut text, &metrics.registry).unwrap();
        for line in [
            r#"loggos_http_requests_total{method="GET",route="/a",status="200"} 1"#,
            r#"loggos_http_request_duration_seconds_count{method="GET",route="/a"} 1"#,
            r#"loggos_http_requests_total{method="other",route="/a",status="200"} 1"#,
            "loggos_http_requests_in_flight 1",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} in\n{text}");
        }
    }
}
