//! Distributed benchmarks: an agent runs on each load host (`loggos bench agent`), and a
//! coordinator (`loggos bench --agents …`) merges their workers' per-second statistics into one
//! report.
//!
//! Splitting the load introduces no rounding: each agent gets a range of the connections, and a
//! connection behaves the same on any host (`schedule`, `worker`). The coordinator merges remote
//! counts and histograms exactly as it does local ones.
//!
//! An agent authenticates to the cluster with its own access token, and serves only coordinators
//! that prove they have the same one. The protocol never carries the token, and uses TLS if the
//! agent has a certificate. All input is bounded and validated, and invalid input produces an
//! [`AgentError`].
//!
//! ```text
//! coordinator                         agent
//!   Hello { version }          ─►     StartTls                            (with a certificate)
//!                                     Challenge { nonce }                 (if it has a token)
//!   Proof { tag }              ─►     Welcome { version, build, cpus }    (or Refused)
//!   Run { workload, … }        ─►     Ready { workers }                   (or Failed)
//!   Start { delay_us }         ─►     Interval, each second of each worker …
//!                                     Done { … }                          (or Failed)
//! ```

mod channel;
mod coordinator;
mod frame;
mod serve;
#[cfg(test)]
mod tests;

pub use coordinator::run;
pub use serve::serve;

use std::io;
use std::ops::Range;
use std::time::Duration;

use ring::hmac;
use serde::{Deserialize, Serialize};

use super::histogram::{InterchangeError, Latencies};
use super::logs::LogsError;
use super::run::ThreadError;
use super::stats::{Counts, Snapshot, TallySnapshot};
use super::workload::Workload;
use loggos_base::Secret;

/// The version of the agent protocol, which must match on both ends.
pub(crate) const VERSION: u32 = 3;
pub(crate) const AGENTS_MAX: usize = 64;
/// The timeout for connecting, and for receiving each handshake message.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an agent may take to report `Ready`. This exceeds its workers' connect timeout.
const READY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a ready agent waits for the `Start` message.
const START_TIMEOUT: Duration = Duration::from_secs(40);
/// The maximum gap between an agent's messages during a run. It reports every second, but at the
/// end it waits several seconds for outstanding replies.
const SILENCE_MAX: Duration = Duration::from_secs(15);
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// The largest counter total accepted from an agent. It exceeds a week at 100 GB/s, and the sum
/// over [`AGENTS_MAX`] agents cannot overflow.
const COUNT_MAX: u64 = 1 << 56;
/// Histograms in a snapshot.
const PARTS: usize = 5;

#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// The agent is unreachable, has disconnected, or has timed out.
    #[error("agent {agent} is lost: {source}; there is no report")]
    Lost {
        /// The address of the agent.
        agent: String,
        source: io::Error,
    },
    #[error("agent {agent} rejected the request ({reason:?}): {text}")]
    Refused {
        /// The address of the agent.
        agent: String,
        /// The machine-readable rejection reason.
        reason: Rejection,
        /// The human-readable rejection reason.
        text: String,
    },
    /// The agent could not do its part.
    #[error("agent {agent}: {text}")]
    Failed {
        /// The address of the agent.
        agent: String,
        text: String,
    },
    /// The peer violated the agent protocol.
    #[error("agent {agent}: {source}; is it a `loggos bench agent`?")]
    Foreign {
        /// The address of the agent.
        agent: String,
        /// The problem with the received message.
        source: FrameError,
    },
    /// An agent is listed twice, or the agents outnumber [`AGENTS_MAX`] or the connections.
    #[error("{0}")]
    Count(String),
    #[error(transparent)]
    Logs(#[from] LogsError),
    #[error(transparent)]
    Thread(#[from] ThreadError),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Rejection {
    /// The agent is running another benchmark.
    Busy,
    /// The agent uses a different protocol version.
    Version,
    Invalid,
    /// The coordinator does not have the agent's token.
    Token,
}

#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The stream ended or failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The message does not start with the magic number.
    #[error("the data received is not a benchmark message")]
    Magic,
    #[error("a message of {size} bytes is over the limit of {limit}")]
    TooLarge {
        /// The declared size in bytes.
        size: usize,
        /// The maximum size in bytes.
        limit: usize,
    },
    #[error("a message cannot be read: {0}")]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Histogram(#[from] InterchangeError),
    /// The message is out of sequence or has implausible content.
    #[error("unexpected message: {0}")]
    Unexpected(&'static str),
}

/// A message between the coordinator and an agent, in either direction.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "say", rename_all = "kebab-case", deny_unknown_fields)]
enum Message {
    Hello { version: u32 },
    StartTls,
    Challenge { nonce: String },
    Proof { tag: Vec<u8> },
    Welcome { version: u32, build: String, cpus: usize },
    Refused { reason: Rejection, text: String },
    Run(Box<Part>),
    Ready { workers: usize },
    Start { delay_us: u64 },
    Interval { end_ns: i64, snapshot: WireSnapshot },
    Done(Box<Done>),
    Failed { text: String },
}

/// The key with which a coordinator proves that it has a token.
fn proof_key(token: &Secret) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, token.expose().as_bytes())
}

/// One agent's part of a run.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Part {
    /// The load of all agents together.
    workload: Workload,
    /// The workload's connections that are assigned to this agent.
    connections: Range<usize>,
    addresses: Vec<String>,
    logs: Vec<u32>,
}

/// An agent's final report.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Done {
    snapshot: WireSnapshot,
    unsent: u64,
    first_error: Option<String>,
    /// CPU time of the agent in the measured phase.
    cpu_ns: u64,
    /// CPU time of its workers in the whole run.
    workers_cpu_ns: u64,
}

/// A [`Snapshot`]: its histograms follow the message, in HdrHistogram's interchange format.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct WireSnapshot {
    appends: Counts,
    reads: Counts,
    /// The encoded size of each histogram, or 0 if absent. In order: measured appends, other
    /// appends, measured reads, other reads, and send lag.
    parts: [u32; PARTS],
}

impl WireSnapshot {
    fn new(snapshot: &Snapshot) -> (WireSnapshot, Vec<u8>) {
        let Snapshot { appends, reads, lag } = snapshot;
        let histograms = [&appends.measured, &appends.other, &reads.measured, &reads.other, lag];
        let mut wire =
            WireSnapshot { appends: appends.counts, reads: reads.counts, parts: [0; PARTS] };
        let mut blob = Vec::new();
        for (size, histogram) in wire.parts.iter_mut().zip(histograms) {
            let before = blob.len();
            if let Some(histogram) = histogram {
                histogram.put_interchange(&mut blob);
            }
            *size = (blob.len() - before) as u32;
        }
        (wire, blob)
    }

    fn into_snapshot(self, blob: &[u8]) -> Result<Snapshot, FrameError> {
        let mut rest = blob;
        let mut found: [Option<Box<Latencies>>; PARTS] = Default::default();
        for (size, histogram) in self.parts.into_iter().zip(&mut found) {
            let (part, behind) = rest
                .split_at_checked(size as usize)
                .ok_or(FrameError::Unexpected("the histograms are truncated"))?;
            rest = behind;
            if size > 0 {
                *histogram = Some(Box::new(Latencies::from_interchange(part)?));
            }
        }
        if !rest.is_empty() {
            return Err(FrameError::Unexpected("unexpected bytes follow the histograms"));
        }
        let [measured, other, reads_measured, reads_other, lag] = found;
        Ok(Snapshot {
            appends: TallySnapshot { counts: self.appends, measured, other },
            reads: TallySnapshot {
                counts: self.reads,
                measured: reads_measured,
                other: reads_other,
            },
            lag,
        })
    }
}
