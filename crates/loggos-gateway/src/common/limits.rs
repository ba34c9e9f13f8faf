//! The limits of a gateway, which ensure that no client can exhaust the process's memory, files or
//! time. They are listed in `docs/http.md`.

use std::time::Duration;

/// The default limit on concurrent connections. At the limit, a new connection replaces an idle
/// one, or is rejected with status 429 if none is idle.
pub const CONNECTIONS_MAX: usize = 1024;
/// Requests at a time, over all connections; one more is told to come back. Its response counts
/// until the last byte is handed to the connection.
pub(crate) const REQUESTS_MAX: usize = 512;
/// Followers and S2's sessions at a time. Each may hold a push of the node and two
/// pieces of text for a reader that is slow: 4 MiB where records have 1 MiB.
pub(crate) const FOLLOWERS_MAX: usize = 512;
/// For etcd's clients the limits on requests, followers and the streams of a connection are so many
/// times as high: each stream counts as a follower, and a client has one connection.
pub(crate) const ETCD_FACTOR: usize = 8;
/// etcd watches at a time, over all streams.
pub(crate) const WATCHES_MAX: usize = 256 * 1024;
/// A watch counts once more for each so many bytes of its keys.
pub(crate) const WATCH_KEY_BYTES: usize = 512;
/// The bytes of events that wait for one watch stream. Later events are read from the history.
pub(crate) const WATCH_INBOX_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The pages of the history that one watch stream reads at a time.
pub(crate) const WATCH_PAGES_MAX: usize = 4;
/// Streams that renew key leases, at a time.
pub(crate) const RENEWAL_STREAMS_MAX: usize = 16 * 1024;
/// An etcd call that requires a leader fails once there has been none for this long, which is more
/// than a failover takes.
pub(crate) const LEADER_WAIT_MAX: Duration = Duration::from_secs(2);
/// The same for a stream that is already open.
pub(crate) const STREAM_LEADER_WAIT_MAX: Duration = Duration::from_secs(4);
/// Tokens that have connections of their own to the cluster, and a count of their quota.
pub(crate) const ACCOUNTS_MAX: usize = 128;
/// Questions to the cluster at a time about secrets that were not seen before.
pub(crate) const NEW_SECRETS_MAX: usize = 8;
/// Requests at a time on one HTTP/2 connection.
pub(crate) const H2_STREAMS_MAX: u32 = 128;
/// What a client may send ahead on one HTTP/2 connection: four times what it may on one stream, so
/// that a session that waits does not stop the others.
pub(crate) const H2_WINDOW_BYTES: u32 = 4 << 20;

/// The header of a request, in bytes.
pub(crate) const HEADER_BYTES_MAX: usize = 16 * 1024;
/// Lines in the header of a request.
pub(crate) const HEADER_LINES_MAX: usize = 64;
/// The body of an append in JSON: the largest append in base64, or as text that is mostly escaped.
pub(crate) const APPEND_JSON_BYTES_MAX: usize = 8 * 1024 * 1024;
/// A request of etcd: the largest value, in base64.
pub(crate) const ETCD_BYTES_MAX: usize = 2 * 1024 * 1024 + 64 * 1024;
/// The body of any other request in JSON.
pub(crate) const JSON_BYTES_MAX: usize = 64 * 1024;
/// What is still read, and dropped, of a body that is too large.
pub(crate) const DISCARDED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Bodies of appends that are held at a time, all together; one more is told to come back.
pub(crate) const BODIES_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Records that wait for their turn in S2's streams, all together; more are not read.
pub(crate) const QUEUED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Records that one read brings, unless it asks for fewer.
pub(crate) const READ_RECORDS_DEFAULT: u32 = 1000;
/// Bytes of records that one read brings; one record comes even if larger.
pub(crate) const READ_BYTES_MAX: u32 = 1024 * 1024;
/// The most responses that hold a record of more than twice that size. Others wait.
pub(crate) const HUGE_RESPONSES_MAX: usize = 4;
/// Logs on one page of the list, unless it asks for fewer.
pub(crate) const LOGS_DEFAULT: usize = 100;
/// Logs on one page of the list.
pub(crate) const LOGS_MAX: usize = 1000;
/// Names of logs that one request examines in a search.
pub(crate) const SEARCH_NAMES_MAX: usize = 10_000;
/// A response or a stream is rendered in pieces of about this size, so that a slow reader costs no
/// more than that beside the records themselves.
pub(crate) const CHUNK_BYTES: usize = 64 * 1024;
/// Names of logs whose numbers are remembered.
pub(crate) const LOG_NAMES_MAX: usize = 4096;

/// How long an operation of the cluster may take, retries over a failover included.
pub(crate) const OPERATION_TIME_MAX: Duration = Duration::from_secs(10);
/// How long a read may wait for the next record.
pub(crate) const READ_WAIT_MAX: Duration = Duration::from_secs(60);
/// The header of a request must have come after this long.
pub(crate) const HEADER_TIME_MAX: Duration = Duration::from_secs(10);
/// The body of a request must have come after this long.
pub(crate) const BODY_TIME_MAX: Duration = Duration::from_secs(30);
/// A connection whose client takes nothing for this long is closed.
pub(crate) const WRITE_STALL_MAX: Duration = Duration::from_secs(30);
/// A connection without a request for this long is closed.
pub(crate) const IDLE_TIME_MAX: Duration = Duration::from_secs(300);
/// A follower without a new record gets a heartbeat this often.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// How long a request waits for the first connection to the cluster.
pub(crate) const CONNECT_WAIT_MAX: Duration = Duration::from_secs(5);
/// The status of the cluster is asked for at most this often, whoever wants to know it.
pub(crate) const STATUS_AGE_MAX: Duration = Duration::from_millis(500);

/// How long a report of Kafka's consumer groups is reused.
pub(crate) const KAFKA_GROUPS_AGE_MAX: Duration = Duration::from_secs(1);
/// How long a browser may cache the response to a CORS preflight request.
pub(crate) const PREFLIGHT_AGE_MAX: Duration = Duration::from_secs(600);
/// The time between two samples of the cluster's history.
pub(crate) const HISTORY_INTERVAL: Duration = Duration::from_secs(10);
/// The history keeps the samples of one hour.
pub(crate) const HISTORY_SAMPLES_MAX: usize = (3600 / HISTORY_INTERVAL.as_secs()) as usize;
