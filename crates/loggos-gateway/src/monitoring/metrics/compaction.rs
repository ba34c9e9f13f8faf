//! Converts the progress of the compacted logs to metrics. `docs/http.md` lists their names.

use std::cmp::Reverse;
use std::fmt;

use loggos_client::compaction::CompactedLog;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;

use super::samples::write;

/// Only this many logs are reported: those with the most uncleaned bytes.
const LOGS_MAX: usize = 1000;

type Gauge = fn(&CompactedLog) -> Option<f64>;

const GAUGES: &[(&str, &str, Gauge)] = &[
    ("log_uncleaned_ratio", "Share of a compacted log that is not cleaned yet", |log| {
        Some(log.uncleaned_share())
    }),
    ("log_uncleaned_bytes", "Size of a compacted log's uncleaned records", |log| {
        Some(log.uncleaned_bytes as f64)
    }),
    ("log_last_cleaning_seconds", "When the last completed cleaning began, since 1970", |log| {
        Some(log.last_cleaning_ms? as f64 / 1e3)
    }),
];

#[derive(Debug)]
pub(super) struct CompactedLogs(Vec<CompactedLog>);

impl CompactedLogs {
    pub(super) fn new(mut logs: Vec<CompactedLog>) -> CompactedLogs {
        logs.sort_by_key(|log| Reverse(log.uncleaned_bytes));
        logs.truncate(LOGS_MAX);
        CompactedLogs(logs)
    }
}

impl Collector for CompactedLogs {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        GAUGES.iter().try_for_each(|&(name, help, value)| {
            let samples = self
                .0
                .iter()
                .filter_map(|log| Some((vec![("log", log.name.clone())], value(log)?)));
            write(&mut encoder, (name, help), MetricType::Gauge, samples)
        })
    }
}
