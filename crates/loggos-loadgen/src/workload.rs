//! The workload definition. It is validated once and is read-only afterwards.

use std::time::Duration;

use loggos_base::limits::{APPEND_BYTES_MAX, APPEND_RECORDS_MAX, RECORD_BYTES_MAX};
use loggos_base::records::RECORD_PREFIX_SIZE;
use loggos_client::Compression;
use loggos_client::runs::RUN_BYTES_MAX;
use serde::{Deserialize, Serialize};

use crate::payload::Payload;

pub const CONNECTIONS_MAX: usize = 1024;
/// The most operations in flight on one connection.
pub(crate) const INFLIGHT_MAX: usize = 64 * 1024;
/// The longest measured phase or warm-up.
pub(crate) const PHASE_MAX: Duration = Duration::from_hours(7 * 24);
/// The highest rate of an open loop in records a second.
pub const RATE_PER_S_MAX: f64 = 100e6;
/// The smallest record in bytes with which a history can be recorded: its values are unique.
pub(crate) const HISTORY_RECORD_BYTES_MIN: usize = 16;

pub(crate) const LOGS_MAX: usize = 10_000;
pub(crate) const FOLLOWERS_MAX: usize = 4096;
/// The size of the timestamp that a record carries for subscribers.
pub const STAMP_BYTES: usize = 8;

/// When an operation is sent.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Pacing {
    /// Each reply triggers the next operation, so `inflight` operations are always outstanding.
    Closed,
    /// On a fixed schedule, even if the cluster lags. Latency is measured from the scheduled time.
    Open {
        /// Records a second, over all connections.
        rate_per_s: f64,
    },
}

/// How fresh a read must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize)]
pub enum ReadLevel {
    /// Linearizable, served by a leader that holds a lease.
    Lease,
    /// Linearizable, confirmed with a quorum.
    ReadIndex,
    /// From any replica; may be stale.
    #[default]
    Local,
}

impl ReadLevel {
    /// The name used in flags, reports and histories.
    pub fn as_str(self) -> &'static str {
        match self {
            ReadLevel::Lease => "lease",
            ReadLevel::ReadIndex => "read-index",
            ReadLevel::Local => "local",
        }
    }
}

impl From<ReadLevel> for loggos_client::ReadLevel {
    fn from(level: ReadLevel) -> loggos_client::ReadLevel {
        match level {
            ReadLevel::Lease => loggos_client::ReadLevel::Lease,
            ReadLevel::ReadIndex => loggos_client::ReadLevel::ReadIndex,
            ReadLevel::Local => loggos_client::ReadLevel::Local,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize)]
pub enum ReadFrom {
    /// The leader, over the same connections as the appends.
    #[default]
    Leader,
    /// The specified nodes, round-robin, over dedicated connections.
    Any,
}

/// The parameters of a load. Check them with [`Workload::validate`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Workload {
    /// Connections over all workers.
    pub connections: usize,
    /// The most operations in flight on each connection.
    pub inflight: usize,
    pub records_per_append: usize,
    pub record_bytes: usize,
    /// How long the measured phase lasts.
    pub duration: Duration,
    /// Load before the measured phase that is not counted.
    pub warmup: Duration,
    /// When operations are sent.
    pub pacing: Pacing,
    /// The percentage of operations that are appends. The rest are reads.
    pub append_percent: u8,
    /// How fresh reads must be.
    pub level: ReadLevel,
    pub read_from: ReadFrom,
    /// Whether every operation is recorded, with unique values.
    pub history: bool,
    /// Whether each connection numbers its appends in a session.
    pub sessions: bool,
    /// Whether every append is a request of its own, even in a session. It is sent to agents only
    /// when it is set, because older ones refuse unknown fields.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_runs: bool,
    /// The data that is cut into records.
    #[serde(default, skip_serializing_if = "Payload::is_random")]
    pub payload: Payload,
    /// How each append or run is compressed.
    #[serde(default, skip_serializing_if = "Compression::is_none")]
    pub compression: Compression,
    /// The number of logs, which are used round-robin.
    pub logs: usize,
    /// The name of a log to use instead of the load's own. Agents receive only its id.
    #[serde(skip)]
    pub log: Option<String>,
    /// The number of subscribers, each with its own connection.
    pub follow: usize,
}

impl Default for Workload {
    fn default() -> Workload {
        Workload {
            connections: 4,
            inflight: 64,
            records_per_append: 1,
            record_bytes: 256,
            duration: Duration::from_secs(10),
            warmup: Duration::from_secs(2),
            pacing: Pacing::Closed,
            append_percent: 100,
            level: ReadLevel::Local,
            read_from: ReadFrom::Leader,
            history: false,
            sessions: true,
            no_runs: false,
            payload: Payload::Random,
            compression: Compression::None,
            logs: 1,
            log: None,
            follow: 0,
        }
    }
}

/// A load that cannot be generated.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum WorkloadError {
    #[error("--{flag} {value} is out of range; give {low} to {high}")]
    Range { flag: &'static str, value: f64, low: f64, high: f64 },
    #[error(
        "{records} records of {bytes} bytes are {block} bytes in one append, over the limit of \
         {APPEND_BYTES_MAX}; lower --records-per-append or --record-bytes"
    )]
    AppendTooLarge {
        records: usize,
        bytes: usize,
        /// The record block, length prefixes included.
        block: usize,
    },
    /// The payload would repeat within one compressed block.
    #[error(
        "the --payload file needs at least {0} bytes: a shorter one would be repeated, and \
         compress far better than real data"
    )]
    PayloadTooShort(usize),
}

impl Workload {
    /// Whether appends are merged into runs. As in the client library, that needs a session.
    pub(crate) fn has_runs(&self) -> bool {
        self.sessions && !self.no_runs
    }

    /// Bytes of one append's record block, length prefixes included.
    pub(crate) fn block_bytes(&self) -> usize {
        self.records_per_append * (self.record_bytes + RECORD_PREFIX_SIZE)
    }

    /// The index of this connection among the read-only ones, or `None` if it is not one of them.
    pub fn reader(&self, index: usize) -> Option<usize> {
        if self.read_from == ReadFrom::Leader || self.append_percent == 100 {
            return None;
        }
        // Round up, so that any share of appends gets at least one connection.
        let appenders = (self.connections * usize::from(self.append_percent)).div_ceil(100);
        index.checked_sub(appenders)
    }

    /// Returns the workload adjusted for the role of connection `index`.
    pub(crate) fn of_connection(&self, index: usize) -> Workload {
        let append_percent = match self.reader(index) {
            Some(_) => 0,
            None if self.read_from == ReadFrom::Any => 100,
            None => self.append_percent,
        };
        // A session is of use for appends only.
        let sessions = self.sessions && append_percent > 0;
        Workload { append_percent, sessions, ..self.clone() }
    }

    /// The offset of the timestamp in each record, if there are subscribers. It follows the history
    /// value, if any.
    pub(crate) fn stamp_at(&self) -> Option<usize> {
        let front = if self.history { HISTORY_RECORD_BYTES_MIN } else { 0 };
        (self.follow > 0).then_some(front)
    }

    /// Bytes of each record that hold a history's value.
    pub fn value_bytes(&self) -> usize {
        self.stamp_at().unwrap_or(self.record_bytes)
    }

    /// Checks every field and how they fit together.
    pub fn validate(self) -> Result<Workload, WorkloadError> {
        let value_bytes = if self.history { HISTORY_RECORD_BYTES_MIN } else { 0 };
        let record_bytes_min = self.stamp_at().map_or(value_bytes, |at| at + STAMP_BYTES);
        let phase_max = PHASE_MAX.as_secs_f64();
        let mut ranges = vec![
            ("connections", self.connections as f64, 1.0, CONNECTIONS_MAX as f64),
            ("inflight", self.inflight as f64, 1.0, INFLIGHT_MAX as f64),
            ("records-per-append", self.records_per_append as f64, 1.0, APPEND_RECORDS_MAX as f64),
            (
                "record-bytes",
                self.record_bytes as f64,
                record_bytes_min as f64,
                RECORD_BYTES_MAX as f64,
            ),
            ("duration", self.duration.as_secs_f64(), 0.1, phase_max),
            ("warmup", self.warmup.as_secs_f64(), 0.0, phase_max),
            ("append-percent", f64::from(self.append_percent), 0.0, 100.0),
            ("logs", self.logs as f64, 1.0, LOGS_MAX as f64),
            ("follow", self.follow as f64, 0.0, FOLLOWERS_MAX as f64),
        ];
        if let Pacing::Open { rate_per_s } = self.pacing {
            ranges.push(("rate", rate_per_s, 0.001, RATE_PER_S_MAX));
        }
        for (flag, value, low, high) in ranges {
            // Written so that NaN is refused too.
            if !(value >= low && value <= high) {
                return Err(WorkloadError::Range { flag, value, low, high });
            }
        }
        let block = self.block_bytes();
        if block > APPEND_BYTES_MAX {
            let (records, bytes) = (self.records_per_append, self.record_bytes);
            return Err(WorkloadError::AppendTooLarge { records, bytes, block });
        }
        let needed = block.max(2 * RUN_BYTES_MAX);
        if !self.compression.is_none()
            && matches!(&self.payload, Payload::File(bytes) if bytes.len() < needed)
        {
            return Err(WorkloadError::PayloadTooShort(needed));
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_is_valid() {
        assert_eq!(Workload::default().validate(), Ok(Workload::default()));
    }

    #[test]
    fn every_range_is_held() {
        let base = Workload::default;
        let open = |rate_per_s| Workload { pacing: Pacing::Open { rate_per_s }, ..base() };
        let bad = [
            (Workload { connections: 0, ..base() }, "connections"),
            (Workload { connections: CONNECTIONS_MAX + 1, ..base() }, "connections"),
            (Workload { inflight: 0, ..base() }, "inflight"),
            (Workload { records_per_append: 0, ..base() }, "records-per-append"),
            (Workload { record_bytes: RECORD_BYTES_MAX + 1, ..base() }, "record-bytes"),
            (Workload { record_bytes: 15, history: true, ..base() }, "record-bytes"),
            (Workload { record_bytes: 7, follow: 1, ..base() }, "record-bytes"),
            (Workload { record_bytes: 23, follow: 1, history: true, ..base() }, "record-bytes"),
            (Workload { logs: 0, ..base() }, "logs"),
            (Workload { logs: LOGS_MAX + 1, ..base() }, "logs"),
            (Workload { follow: FOLLOWERS_MAX + 1, ..base() }, "follow"),
            (Workload { duration: Duration::ZERO, ..base() }, "duration"),
            (Workload { append_percent: 101, ..base() }, "append-percent"),
            (open(0.0), "rate"),
            (open(f64::NAN), "rate"),
        ];
        for (workload, expected) in bad {
            match workload.clone().validate() {
                Err(WorkloadError::Range { flag, .. }) => assert_eq!(flag, expected),
                other => panic!("{workload:?}: {other:?}"),
            }
        }
    }

    #[test]
    fn reads_from_any_node_have_connections_of_their_own() {
        let base = Workload { connections: 4, append_percent: 30, ..Workload::default() };
        assert!((0..4).all(|index| base.of_connection(index) == base));
        let apart = Workload { read_from: ReadFrom::Any, sessions: true, ..base.clone() };
        let parts: Vec<_> = (0..4).map(|index| apart.of_connection(index)).collect();
        let shares: Vec<_> =
            parts.iter().map(|part| (part.append_percent, part.sessions)).collect();
        assert_eq!(shares, [(100, true), (100, true), (0, false), (0, false)]);
        assert_eq!([1, 2, 3].map(|index| apart.reader(index)), [None, Some(0), Some(1)]);
        let reads = Workload { append_percent: 0, ..apart.clone() };
        assert_eq!(reads.reader(0), Some(0));
        let appends = Workload { append_percent: 100, ..apart };
        assert_eq!(appends.reader(3), None);
    }

    #[test]
    fn an_append_over_the_limit_is_refused() {
        let workload =
            Workload { records_per_append: 1200, record_bytes: 1024, ..Workload::default() };
        let error = workload.validate().unwrap_err();
        assert!(matches!(error, WorkloadError::AppendTooLarge { block: 1_233_600, .. }), "{error}");
    }
}
