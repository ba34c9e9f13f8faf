//! Limits on the resources that a server holds for its clients, with current usage and counts of
//! how often each limit was reached.
//!
//! Set with [`super::Server::with_limits`]; the defaults serve production. The simulator picks tiny
//! values, so that every "full" branch runs.

use loggos_base::limits::MIB;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServerLimits {
    /// The maximum number of reads that wait for new records, over all clients.
    pub waiting_reads_max: usize,
    /// The maximum number of subscribers, over all clients.
    pub followers_max: usize,
    /// The maximum number of disk reads in flight for clients. Each connection may also queue this
    /// many.
    pub disk_reads_max: usize,
    /// The maximum number of bytes of records in one reply to a read. A single larger record is
    /// still sent, alone.
    pub read_bytes_max: usize,
    /// A client is not read from while more than this many bytes of replies wait for it.
    pub client_queue_bytes_max: usize,
    /// The feature level required to change keys. Configurable because simulated clusters stay at
    /// level 0.
    pub keys_feature_level: u16,
    /// The feature level required for imports, removal, raised alarms and large values.
    pub extended_keys_feature_level: u16,
    /// The feature level required for compressed appends.
    pub compression_feature_level: u16,
    /// The feature level required for the batches of idempotent producers.
    pub producers_feature_level: u16,
    /// The feature level required for appends that are conditional on another log's fencing token.
    pub guards_feature_level: u16,
    /// The feature level required for requests that append to several logs.
    pub spanning_feature_level: u16,
    /// The feature level required for restored batches that keep their original timestamps.
    pub backdating_feature_level: u16,
    /// The feature level required for stored Kafka batches and huge records.
    pub batches_feature_level: u16,
    /// The feature level required for compaction by key.
    pub compaction_feature_level: u16,
    pub transactions_feature_level: u16,
}

impl Default for ServerLimits {
    fn default() -> ServerLimits {
        ServerLimits {
            waiting_reads_max: 16 * 1024,
            followers_max: 16 * 1024,
            disk_reads_max: 128,
            read_bytes_max: MIB,
            client_queue_bytes_max: 4 * MIB,
            keys_feature_level: loggos_protocol::kv::FEATURE_LEVEL,
            extended_keys_feature_level: loggos_protocol::kv::EXTENDED_FEATURE_LEVEL,
            compression_feature_level: loggos_protocol::Compression::FEATURE_LEVEL,
            producers_feature_level: loggos_protocol::ProducerBatch::FEATURE_LEVEL,
            guards_feature_level: loggos_protocol::FenceGuard::FEATURE_LEVEL,
            spanning_feature_level: loggos_protocol::spanning::FEATURE_LEVEL,
            backdating_feature_level: loggos_state::Command::BACKDATE_FEATURE_LEVEL,
            batches_feature_level: loggos_protocol::HUGE_FEATURE_LEVEL,
            compaction_feature_level: loggos_protocol::compaction::FEATURE_LEVEL,
            transactions_feature_level: loggos_protocol::transaction::FEATURE_LEVEL,
        }
    }
}

impl ServerLimits {
    /// The byte limit for the records in one reply. `wanted` is the client's limit, or 0 for the
    /// server's maximum.
    pub(super) fn read_bytes(&self, wanted: u32) -> usize {
        match wanted {
            0 => self.read_bytes_max,
            wanted => self.read_bytes_max.min(wanted as usize),
        }
    }
}

/// Counts of reads and of limits reached since the server started. They never affect behaviour.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServerCounters {
    /// Reads that were answered with records, or with the tail.
    pub reads: u64,
    /// Reads that were served from the cache.
    pub(crate) cache_hits: u64,
    /// Reads of the log's files.
    pub(crate) cache_misses: u64,
    /// Long polls rejected because too many were waiting.
    pub waiting_reads_refused: u64,
    /// Subscribers rejected because there were too many.
    pub followers_refused: u64,
    /// Disk or tier reads rejected because the connection's queue was full.
    pub disk_reads_refused: u64,
    /// Times that a client's input was paused because it was not reading its replies.
    pub clients_held_back: u64,
}

/// A server's current resource usage. Each value is bounded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gauges {
    /// The bytes of pooled batch buffers that are in use.
    pub block_bytes: usize,
    /// The size of the longest send queue to a peer, in bytes.
    pub peer_bytes_max: usize,
    /// The size of the longest send queue to a client, in bytes.
    pub client_bytes_max: usize,
    /// The largest reply queue, in bytes, that any client had while its requests were still being
    /// decoded.
    pub client_bytes_at_request_max: usize,
    /// The largest backlog of undecoded input of any client, in bytes.
    pub backpressured_bytes_max: usize,
    /// Clients whose input is held back.
    pub backpressured_clients: usize,
    /// Reads of the log's files in flight.
    pub disk_reads: usize,
    /// Reads that wait for new records.
    pub waiting_reads: usize,
    /// Subscribers, over all clients.
    pub followers: usize,
    /// Clients that are connected.
    pub clients: usize,
    /// Connections whose handshake is pending.
    pub pending_handshakes: usize,
}
