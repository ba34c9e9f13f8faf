//! Converts the replicas' reports about the tier to metrics. `docs/http.md` lists their names.

use std::fmt;
use std::sync::Arc;

use loggos_client::tier::{TierCounters, TierStatus};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;

use super::samples::{Labels, with, write};

#[derive(Debug)]
pub(super) struct TierReports(pub(super) Arc<[TierStatus]>);

type Gauge = fn(&TierStatus) -> Option<f64>;
type Counter = fn(&TierCounters) -> u64;

/// Only a leader reports its progress, so a sum over all nodes counts each group once.
const GAUGES: &[(&str, &str, Gauge)] = &[
    ("tier_local_bytes", "Uncompressed size of the retained records on disk", |s| {
        Some(s.progress.as_ref()?.local_bytes as f64)
    }),
    ("tier_tiered_bytes", "Uncompressed size of the retained records in the store", |s| {
        Some(s.progress.as_ref()?.tiered_bytes as f64)
    }),
    ("tier_stored_bytes", "Size of all objects in the store, including garbage", |s| {
        Some(s.progress.as_ref()?.stored_bytes? as f64)
    }),
    ("tier_dead_bytes", "Size of the deleted records in objects that are still in use", |s| {
        Some(s.progress.as_ref()?.dead_bytes? as f64)
    }),
    ("tier_upload_lag_seconds", "Time since the leader last had nothing to upload", |s| {
        Some(s.progress.as_ref()?.lag_ms as f64 / 1e3)
    }),
    ("tier_append_limit_bytes_per_second", "Limit on appends while uploads lag, or 0", |s| {
        Some(s.progress.as_ref()?.append_limit_bytes_per_s.unwrap_or(0) as f64)
    }),
    ("tier_failing", "Whether the last upload or deletion failed", |s| {
        Some(s.progress.as_ref()?.error.is_some().into())
    }),
    ("tier_garbage_objects", "Objects that wait for the end of their grace period", |s| {
        Some(s.progress.as_ref()?.garbage_objects as f64)
    }),
    ("tier_unknown_objects", "Unused objects that the cluster has no record of creating", |s| {
        Some(s.progress.as_ref()?.unknown_objects as f64)
    }),
    ("tier_flush_interval_seconds", "How long records may wait to share an upload", |s| {
        Some(s.settings.as_ref()?.flush_ms as f64 / 1e3)
    }),
    ("tier_cache_bytes", "Size of the cache of tiered data", |s| {
        Some(s.counters.cache_bytes as f64)
    }),
];

const COUNTERS: &[(&str, &str, Counter)] = &[
    ("tier_errors", "Uploads, reads and garbage collections that failed", |c| c.errors),
    ("tier_uploaded_bytes", "Bytes written to the store", |c| c.uploaded_bytes),
    ("tier_downloaded_bytes", "Bytes read from the store", |c| c.downloaded_bytes),
    ("tier_cache_hits", "Blocks that a read found in the cache", |c| c.cache_hits),
    ("tier_cache_misses", "Blocks that a read had to request", |c| c.cache_misses),
];

fn labels(report: &TierStatus) -> Labels {
    vec![("node", report.node.to_string()), ("group", report.group.to_string())]
}

impl Collector for TierReports {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for &(name, help, value) in GAUGES {
            let samples = self.0.iter().filter_map(|of| Some((labels(of), value(of)?)));
            write(&mut encoder, (name, help), MetricType::Gauge, samples)?;
        }
        for &(name, help, value) in COUNTERS {
            let samples = self.0.iter().map(|of| (labels(of), value(&of.counters) as f64));
            write(&mut encoder, (name, help), MetricType::Counter, samples)?;
        }
        let requests = self.0.iter().flat_map(|report| {
            let TierCounters { puts, gets, lists, deletes, .. } = report.counters;
            [("put", puts), ("get", gets), ("list", lists), ("delete", deletes)]
                .map(|(kind, count)| (with(labels(report), "kind", kind), count as f64))
        });
        let what = ("tier_requests", "Requests to the store, by kind");
        write(&mut encoder, what, MetricType::Counter, requests)
    }
}
