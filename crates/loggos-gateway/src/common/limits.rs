//! The limits of a gateway, which ensure that no client can exhaust the process's memory, files or
//! time. They are listed in `docs/http.md`.

use std::time::Duration;

/// The default limit on concurrent connections. At the limit, a new connection replaces an idle
/// one, or is rejected with status 429 if none is idle.
pub const CONNECTIONS_MAX: usize = 1024;
/// The maximum number of concurrent requests over all connections. Further ones get status 429. A
/// request counts until the last byte of its response is passed to the connection.
pub(crate) const REQUESTS_MAX: usize = 512;
/// The maximum number of concurrent subscribers and S2 sessions. For a slow reader, each may hold
/// one pushed batch and two rendered chunks: 4 MiB with records of 1 MiB.
pub(crate) const SUBSCRIBERS_MAX: usize = 512;
/// Multiplies the limits on requests, subscribers and streams per connection for the etcd API,
/// where each stream counts as a subscriber and a client uses a single connection.
pub(crate) const ETCD_FACTOR: usize = 8;
/// The maximum number of etcd watches over all streams.
pub(crate) const WATCHES_MAX: usize = 256 * 1024;
/// A watch takes one extra permit per this many bytes in its key range.
pub(crate) const WATCH_KEY_BYTES: usize = 512;
/// The maximum bytes of events queued for one watch stream. Later events are read from the history.
pub(crate) const WATCH_INBOX_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The pages of the history that one watch stream reads at a time.
pub(crate) const WATCH_PAGES_MAX: usize = 4;
/// The maximum number of concurrent streams that renew key leases.
pub(crate) const RENEWAL_STREAMS_MAX: usize = 16 * 1024;
/// An etcd call that requires a leader fails once there has been none for this long, which is more
/// than a failover takes.
pub(crate) const LEADER_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long an open etcd stream that requires a leader survives without one.
pub(crate) const STREAM_LEADER_WAIT_MAX: Duration = Duration::from_secs(4);
/// The maximum number of cached access tokens, each with its own connections and quota meters.
pub(crate) const ACCOUNTS_MAX: usize = 128;
/// The maximum number of concurrent lookups of unknown secrets.
pub(crate) const NEW_SECRETS_MAX: usize = 8;
/// The maximum number of concurrent requests on one HTTP/2 connection.
pub(crate) const H2_STREAMS_MAX: u32 = 128;
/// The largest flow-control window of an HTTP/2 connection. It is four times a stream's window, so
/// that one stalled session does not block the others.
pub(crate) const H2_WINDOW_BYTES_MAX: usize = 4 << 20;
/// The window with which HTTP/2 begins.
pub(crate) const H2_WINDOW_BYTES_MIN: usize = 65_535;

/// The maximum total size of a request's headers.
pub(crate) const HEADER_BYTES_MAX: usize = 16 * 1024;
/// The maximum number of header lines in a request.
pub(crate) const HEADER_LINES_MAX: usize = 64;
/// The maximum size of a JSON append. It fits the largest append in base64 or mostly escaped text.
pub(crate) const APPEND_JSON_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The maximum size of an etcd request. It fits the largest value in base64.
pub(crate) const ETCD_BYTES_MAX: usize = 2 * 1024 * 1024 + 64 * 1024;
/// The maximum size of any other JSON request body.
pub(crate) const JSON_BYTES_MAX: usize = 64 * 1024;
/// How many excess bytes of an oversized body are read and discarded before responding.
pub(crate) const DISCARDED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The memory that a gateway assumes if another program embeds it. Clients may hold a quarter.
pub(crate) const EMBEDDED_MEMORY_BYTES: u64 = 4 << 30;
/// The memory budget for records queued in all S2 sequencers. At the limit, appends wait.
pub(crate) const QUEUED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The default limit on the number of records that a read returns.
pub(crate) const READ_RECORDS_DEFAULT: u32 = 1000;
/// The maximum bytes of records that a read returns. A single larger record is still returned.
pub(crate) const READ_BYTES_MAX: u32 = 1024 * 1024;
/// The limit on concurrent responses with a record over twice `READ_BYTES_MAX`. Others wait.
pub(crate) const HUGE_RESPONSES_MAX: usize = 4;
/// The default page size when listing logs.
pub(crate) const LOGS_DEFAULT: usize = 100;
/// The maximum page size when listing logs.
pub(crate) const LOGS_MAX: usize = 1000;
/// The maximum number of log names that one search request examines.
pub(crate) const SEARCH_NAMES_MAX: usize = 10_000;
/// The approximate size of a rendered response chunk. This bounds the memory that a slow reader
/// needs in addition to the records themselves.
pub(crate) const CHUNK_BYTES: usize = 64 * 1024;
/// The capacity of the cache that maps log names to ids.
pub(crate) const LOG_NAMES_MAX: usize = 4096;

/// How long an operation of the cluster may take, retries over a failover included.
pub(crate) const OPERATION_TIME_MAX: Duration = Duration::from_secs(10);
/// How long a read may wait for the next record.
pub(crate) const READ_WAIT_MAX: Duration = Duration::from_mins(1);
/// The timeout for receiving a request's headers.
pub(crate) const HEADER_TIME_MAX: Duration = Duration::from_secs(10);
/// The timeout for receiving a request's body.
pub(crate) const BODY_TIME_MAX: Duration = Duration::from_secs(30);
/// A connection whose client reads nothing for this long is closed.
pub(crate) const WRITE_STALL_MAX: Duration = Duration::from_secs(30);
/// A connection without a request for this long is closed.
pub(crate) const IDLE_TIME_MAX: Duration = Duration::from_mins(5);
/// The interval between heartbeats to an idle subscriber.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// How long a request waits for the first connection to the cluster.
pub(crate) const CONNECT_WAIT_MAX: Duration = Duration::from_secs(5);
/// How long the cluster's status is cached and shared between requests.
pub(crate) const STATUS_AGE_MAX: Duration = Duration::from_millis(500);

/// How long a report of Kafka's consumer groups is reused.
pub(crate) const KAFKA_GROUPS_AGE_MAX: Duration = Duration::from_secs(1);
/// How long a browser may cache the response to a CORS preflight request.
pub(crate) const PREFLIGHT_AGE_MAX: Duration = Duration::from_mins(10);
/// The time between two samples of the cluster's history.
pub(crate) const HISTORY_INTERVAL: Duration = Duration::from_secs(10);
/// The history keeps the samples of one hour.
pub(crate) const HISTORY_SAMPLES_MAX: usize = (3600 / HISTORY_INTERVAL.as_secs()) as usize;
