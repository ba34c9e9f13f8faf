//! The null server acknowledges every append immediately with the positions that a log would
//! assign, and stores nothing. It shows the capacity of one load generator (`bench --null`) or of
//! several together (`bench null` on a host that all of them can reach).
//!
//! Called by `cli`. It speaks the client protocol and reports a cluster name that no real cluster
//! can have ([`CLUSTER_NAME`]), so that reports can identify it. A client that sends invalid input
//! is disconnected.

pub mod process;
mod reactor;

pub use process::NullProcess;
pub use reactor::NullServer;

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Instant;

use rustix::time::ClockId;

use super::clock::cpu_time;
use super::workload::{LOGS_MAX, STAMP_BYTES};
use loggos_base::limits::{APPEND_BYTES_MAX, APPEND_RECORDS_MAX, MIB, RECORD_BYTES_MAX};
use loggos_base::records::{RECORD_PREFIX_SIZE, push_record};
use loggos_base::{ClusterDigest, ClusterId, LogId, NodeId, Position, SessionId};
use loggos_bench::process::rss_bytes_max;
use loggos_client::INFLIGHT_MAX;
use loggos_protocol::{
    ErrorCode, Limits, PROTOCOL_VERSION, Request, RequestId, Response, Standing, Timestamps,
    Welcome,
};
use loggos_protocol::{NodeStatus, ResourceStatus, RoleStatus};

/// The null server's cluster name, which `loggos format` would reject for a real cluster.
pub const CLUSTER_NAME: &str = "(null)";
const NODE: NodeId = NodeId(1);
/// The maximum bytes of records in one reply. A single larger record is still returned.
const READ_BYTES_MAX: usize = MIB;
/// The size of the records that reads return before the first append.
const READ_RECORD_BYTES: u32 = STAMP_BYTES as u32;

/// The counters that all connections share. No records are stored.
#[derive(Debug)]
pub(crate) struct NullState {
    /// The next position of each log.
    tails: Vec<AtomicU64>,
    logs_made: AtomicU32,
    session_last: AtomicU64,
    /// The record size of the latest append. Reads return records of this size.
    record_bytes: AtomicU32,
    started: Instant,
}

impl Default for NullState {
    fn default() -> NullState {
        NullState {
            // One tail for log 0, and one for each log that a workload may create.
            tails: (0..=LOGS_MAX).map(|_| AtomicU64::new(0)).collect(),
            logs_made: AtomicU32::new(0),
            session_last: AtomicU64::new(0),
            record_bytes: AtomicU32::new(READ_RECORD_BYTES),
            started: Instant::now(),
        }
    }
}

impl NullState {
    /// The welcome for a client that has connected to `address`.
    pub(crate) fn welcome(address: String) -> Welcome {
        Welcome {
            standing: Standing { cluster: Some(ClusterId(1)), ..Standing::default() },
            pending: None,
            protocol_version: PROTOCOL_VERSION,
            node: NODE,
            cluster: ClusterDigest::of_name(CLUSTER_NAME),
            cluster_name: CLUSTER_NAME.to_owned(),
            group_count: 1,
            members: vec![(NODE, address)],
            leader: Some(NODE),
            limits: Limits { inflight_max: INFLIGHT_MAX as u32, ..Limits::default() },
        }
    }

    /// Returns the response to `request`, if it needs one. Any payload is stored in `scratch`.
    fn answer<'a>(&self, request: &Request<'_>, scratch: &'a mut Vec<u8>) -> Option<Response<'a>> {
        Some(match *request {
            Request::Append { request, log, records, block, .. } => {
                let Some(tail) = self.tails.get(log.0 as usize) else {
                    return Some(unknown_log(request));
                };
                if records as usize > APPEND_RECORDS_MAX || block.len() > APPEND_BYTES_MAX {
                    let text = "the append is over its limits";
                    return Some(failed(request, ErrorCode::TooLarge, text));
                }
                if records > 0 {
                    let record =
                        (block.len() / records as usize).saturating_sub(RECORD_PREFIX_SIZE);
                    let record = record.min(RECORD_BYTES_MAX);
                    self.record_bytes.store(record as u32, Ordering::Relaxed);
                }
                let first = Position(tail.fetch_add(u64::from(records), Ordering::Relaxed));
                Response::Appended { request, first, records }
            }
            Request::Read { request, log, from, records_max, bytes_max, .. } => {
                let Some(tail) = self.tails.get(log.0 as usize) else {
                    return Some(unknown_log(request));
                };
                let tail = Position(tail.load(Ordering::Relaxed));
                let behind = tail.0.saturating_sub(from.0).min(u64::from(records_max)) as u32;
                let records = self.put_records(behind, bytes_max, scratch);
                let timestamps = Timestamps::default();
                Response::Records {
                    request,
                    first: from,
                    records,
                    tail,
                    block: scratch,
                    timestamps,
                }
            }
            Request::Tail { request, log, .. } => match self.tails.get(log.0 as usize) {
                Some(tail) => {
                    let tail = Position(tail.load(Ordering::Relaxed));
                    Response::TailReply { request, tail }
                }
                None => unknown_log(request),
            },
            Request::OpenSession { request, .. } => {
                let session = SessionId(self.session_last.fetch_add(1, Ordering::Relaxed) + 1);
                Response::SessionOpened { request, session }
            }
            Request::CreateLog { request, .. } => {
                let log = self.logs_made.fetch_add(1, Ordering::Relaxed) % LOGS_MAX as u32 + 1;
                Response::LogCreated { request, log: LogId(log), created: true }
            }
            Request::CloseSession { request, .. } => Response::Done { request },
            Request::Status { request } => {
                self.put_status(scratch);
                Response::StatusReply { request, json: scratch }
            }
            Request::TransferLeadership { request, node } => {
                Response::LeadershipTransferred { request, node }
            }
            Request::Init { request, .. } => Response::Founded { request, cluster: ClusterId(1) },
            Request::FindLog { request, .. } | Request::ListLogs { request, .. } => {
                Response::LogsReply { request, json: b"[]" }
            }
            Request::DeleteLog { request, .. }
            | Request::Trim { request, .. }
            | Request::SetRetention { request, .. }
            | Request::Abandon { request, .. }
            | Request::ConfirmClock { request }
            | Request::Access { request, .. }
            | Request::ChangeKeys { request, .. }
            | Request::QueryKeys { request, .. }
            | Request::Restore { request, .. }
            | Request::ChangeMembers { request, .. }
            | Request::Follow { request, .. } => {
                failed(request, ErrorCode::Unsupported, "a null server stores nothing")
            }
            Request::Credit { .. } | Request::Unfollow { .. } => return None,
        })
    }

    /// Writes up to `records` zeroed records to `scratch`, within `bytes_max`. Returns their count.
    fn put_records(&self, records: u32, bytes_max: u32, scratch: &mut Vec<u8>) -> u32 {
        let bytes = self.record_bytes.load(Ordering::Relaxed) as usize;
        let bytes_max = (bytes_max as usize).min(READ_BYTES_MAX);
        let fitting = (bytes_max / (bytes + RECORD_PREFIX_SIZE)).max(1);
        let records = (records as usize).min(fitting);
        let record = vec![0; bytes];
        scratch.clear();
        (0..records).for_each(|_| push_record(scratch, &record));
        records as u32
    }

    fn put_status(&self, scratch: &mut Vec<u8>) {
        let status = NodeStatus {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster: CLUSTER_NAME.to_owned(),
            node: NODE.0,
            role: RoleStatus::Leader,
            leader: Some(NODE.0),
            tail: self.tails[0].load(Ordering::Relaxed),
            resources: ResourceStatus {
                process_id: std::process::id(),
                cpu_us: cpu_time(ClockId::ProcessCPUTime).as_micros() as u64,
                rss_bytes_max: rss_bytes_max("self"),
                uptime_ms: self.started.elapsed().as_millis() as u64,
                ..ResourceStatus::default()
            },
            ..NodeStatus::default()
        };
        scratch.clear();
        serde_json::to_writer(&mut *scratch, &status).expect("a status is plain data");
    }
}

fn unknown_log(request: RequestId) -> Response<'static> {
    failed(request, ErrorCode::NoSuchLog, "a null server has no such log")
}

pub(crate) fn failed(request: RequestId, error: ErrorCode, text: &str) -> Response<'_> {
    Response::Failed { request, error, leader: None, detail: 0, text }
}

#[cfg(test)]
mod tests {
    use super::*;
    use loggos_base::AppendConditions;
    use loggos_base::records::Records;
    use loggos_protocol::ReadLevel;

    const ID: RequestId = RequestId(7);

    fn append(log: u32, records: u32, block: &[u8]) -> Request<'_> {
        Request::Append {
            request: ID,
            log: LogId(log),
            conditions: AppendConditions::default(),
            records,
            block,
        }
    }

    fn read(from: u64, records_max: u32, bytes_max: u32) -> Request<'static> {
        let (from, level) = (Position(from), ReadLevel::Local);
        Request::Read {
            request: ID,
            log: LogId(0),
            from,
            records_max,
            bytes_max,
            level,
            wait_ms: 0,
        }
    }

    #[test]
    fn positions_are_contiguous_in_each_log() {
        let state = NullState::default();
        let mut scratch = Vec::new();
        let mut firsts = Vec::new();
        for (log, records) in [(0, 3), (2, 1), (0, 2), (2, 1), (LOGS_MAX as u32, 1)] {
            match state.answer(&append(log, records, b""), &mut scratch) {
                Some(Response::Appended { first, records: found, .. }) if found == records => {
                    firsts.push(first.0);
                }
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(firsts, [0, 0, 3, 1, 0]);
        let beyond = state.answer(&append(LOGS_MAX as u32 + 1, 1, b""), &mut scratch);
        assert!(matches!(beyond, Some(Response::Failed { .. })), "{beyond:?}");
    }

    #[test]
    fn a_read_brings_as_many_records_as_there_would_be() {
        let state = NullState::default();
        let (mut block, mut scratch) = (Vec::new(), Vec::new());
        (0..10).for_each(|_| push_record(&mut block, &[1; 100]));
        assert!(state.answer(&append(0, 10, &block), &mut scratch).is_some());
        for (from, records_max, bytes_max, expected) in [
            (0, 4, 1 << 20, 4),
            (8, 4, 1 << 20, 2),
            (10, 4, 1 << 20, 0),
            (0, 4, 220, 2),
            (0, 4, 1, 1),
        ] {
            match state.answer(&read(from, records_max, bytes_max), &mut scratch) {
                Some(Response::Records { first, records, tail, block, .. }) => {
                    assert_eq!((first.0, records, tail.0), (from, expected, 10));
                    let sizes: Vec<_> = Records::new(block).flatten().map(|r| r.size()).collect();
                    assert_eq!(sizes, vec![100; expected as usize]);
                }
                other => panic!("{other:?}"),
            }
        }
    }

    #[test]
    fn its_status_tells_what_it_is_and_what_it_used() {
        let (state, mut scratch) = (NullState::default(), Vec::new());
        let Some(Response::StatusReply { json, .. }) =
            state.answer(&Request::Status { request: ID }, &mut scratch)
        else {
            panic!("no status")
        };
        let status: NodeStatus = serde_json::from_slice(json).unwrap();
        assert_eq!((status.cluster.as_str(), status.leader), (CLUSTER_NAME, Some(1)));
        assert!(status.resources.cpu_us > 0 && status.resources.rss_bytes_max > 0);
        assert_eq!(status.resources.process_id, std::process::id());
    }
}
