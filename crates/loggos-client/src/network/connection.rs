//! The protocol state of one client connection. It encodes requests and decodes responses, but
//! performs no I/O.
//!
//! Used by the async client and by callers with their own sockets, such as the load generator and
//! the simulator. Each response is matched to its request regardless of order, and protocol
//! violations by the server are reported as typed errors. When the connection fails, [`drain`]
//! returns the requests whose outcome is unknown. In steady state, requests cause no allocations.
//!
//! [`drain`]: ClientConnection::drain

use std::fmt;

use bytes::Bytes;
use loggos_protocol::kafka::{READ_FOR_COPY, StoredBatch};
use loggos_protocol::{
    AccessRequest, AppendConditions, AppendHead, ClusterDigest, Codecs, Compression, Epoch,
    FenceToken, Frame, FrameDecoder, FrameEncoder, FrameKind, GroupId, HUGE_PAYLOAD_SIZE_MAX,
    Hello, HelloReply, HelloRole, Limits, LogConfig, LogId, MemberChange, NodeId, PROTOCOL_VERSION,
    Position, ProducerBatch, RECORD_BYTES_MAX, RECORD_PREFIX_SIZE, ReadLevel, RefuseReason,
    Request, RequestId, Response, Retention, Routing, Secret, SessionConfig, SessionId, Timestamps,
    Welcome, WireError, decode_hello_reply, decode_response, decompress_records, encode_append,
    encode_request, encode_routed_hello, is_huge_record, push_compressed, push_compressed_batch,
    push_record_parts, spanning,
};

use crate::appending::block_headers::BlockHeaders;
use crate::network::inflight::{Expected, Slab};
use crate::network::reused_buffer::{BufferPool, ReusedBuffer, SHARED_BYTES_MIN};
use crate::new_record::AsRecord;

/// The highest limit on in-flight requests that a connection can be configured with.
pub const INFLIGHT_MAX: usize = 64 * 1024;

/// Why a request could not be submitted. The request had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubmitError {
    /// The hello has not been answered yet.
    #[error("the connection is not established yet")]
    NotReady,
    /// The connection was refused or has failed.
    #[error("the connection has ended")]
    Ended,
    /// The connection has reached its limit on in-flight requests.
    #[error("too many requests are in flight")]
    Full,
    /// An append needs a record.
    #[error("an append needs at least one record")]
    Empty,
    /// The request exceeds one of the server's limits.
    #[error("{what} of {size} is over the server's limit of {limit}")]
    TooLarge {
        /// The quantity that exceeds the limit, such as `a record in bytes`.
        what: &'static str,
        /// The size that was requested.
        size: usize,
        /// The largest size that the server accepts.
        limit: usize,
    },
}

/// A protocol violation by the server, which makes the connection unusable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnectionError {
    /// The received bytes cannot be decoded.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// The response matches no request in flight.
    #[error("an answer to request {:x}, which is not in flight", .0.0)]
    UnknownRequest(RequestId),
    /// The response does not match its request, or rejects the whole connection.
    #[error("{0}")]
    WrongAnswer(&'static str),
}

/// A message received from the server.
#[derive(Debug)]
pub enum Incoming<'a, T> {
    /// The connection is established, and requests may be submitted.
    Welcome(&'a Welcome),
    /// The server refused the connection, which can no longer be used.
    Refused {
        /// The reason, in machine-readable form.
        reason: RefuseReason,
        /// The reason, in human-readable form.
        text: &'a str,
    },
    /// A request has been answered.
    Reply {
        /// The tag that was submitted with the request.
        tag: T,
        /// The server's response to the request.
        response: Response<'a>,
    },
    /// Records for a subscription, which remains active.
    Pushed {
        /// The tag that was submitted with the request.
        tag: &'a T,
        /// The records: always [`Response::Records`].
        response: Response<'a>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Handshaking,
    Ready,
    Ended,
}

/// One client connection. `T` is a caller-defined tag that is returned with each reply.
///
/// ```
/// use loggos_client::ClientConnection;
/// let mut connection: ClientConnection<u64> = ClientConnection::new(None, 256);
/// // The hello is in the output already: send it, then hand what arrives to `receive`.
/// let to_send = connection.take_output(Vec::new());
/// assert!(!to_send.is_empty() && !connection.is_ready());
/// ```
pub struct ClientConnection<T> {
    encoder: FrameEncoder,
    decoder: FrameDecoder<ReusedBuffer>,
    spare: BufferPool,
    output: Vec<u8>,
    slab: Slab<T>,
    state: State,
    limits: Limits,
    group: GroupId,
    compression: Compression,
    /// The uncompressed records of the current append or reply.
    plain: Vec<u8>,
}

impl<T> fmt::Debug for ClientConnection<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientConnection")
            .field("state", &self.state)
            .field("inflight", &self.slab.count())
            .field("output", &self.output.len())
            .finish()
    }
}

impl<T> ClientConnection<T> {
    /// Creates a connection and queues its hello, which names the expected `cluster`, if given.
    /// In-flight requests are limited to `inflight_max` or the server's limit, whichever is lower.
    ///
    /// # Panics
    /// When `inflight_max` is 0 or over [`INFLIGHT_MAX`].
    pub fn new(cluster: Option<ClusterDigest>, inflight_max: usize) -> ClientConnection<T> {
        Self::of_group(cluster, GroupId(0), inflight_max)
    }

    /// Like [`ClientConnection::new`], for one group of the cluster. The connection serves only
    /// requests for the logs of that group ([`LogId::group`]).
    ///
    /// # Panics
    /// See [`ClientConnection::new`].
    pub fn of_group(
        cluster: Option<ClusterDigest>,
        group: GroupId,
        inflight_max: usize,
    ) -> ClientConnection<T> {
        Self::with_token(cluster, group, None, inflight_max)
    }

    /// Like [`ClientConnection::of_group`], including its panics, but authenticates with `token`.
    pub fn with_token(
        cluster: Option<ClusterDigest>,
        group: GroupId,
        token: Option<Secret>,
        inflight_max: usize,
    ) -> ClientConnection<T> {
        Self::to_member(cluster, group, token, None, inflight_max)
    }

    /// Like [`ClientConnection::with_token`], but asks the node to relay the connection to
    /// `member`. An older node answers itself instead, so check [`Welcome::node`].
    pub fn to_member(
        cluster: Option<ClusterDigest>,
        group: GroupId,
        token: Option<Secret>,
        member: Option<NodeId>,
        inflight_max: usize,
    ) -> ClientConnection<T> {
        Self::with_codecs(cluster, group, token, member, inflight_max, Codecs::BUILT_IN)
    }

    pub(crate) fn with_codecs(
        cluster: Option<ClusterDigest>,
        group: GroupId,
        token: Option<Secret>,
        member: Option<NodeId>,
        inflight_max: usize,
        codecs: Codecs,
    ) -> ClientConnection<T> {
        assert!((1..=INFLIGHT_MAX).contains(&inflight_max), "inflight_max {inflight_max}");
        let mut encoder = FrameEncoder::new();
        let mut output = Vec::new();
        let role = HelloRole::Client;
        let hello = Hello { protocol_version: PROTOCOL_VERSION, cluster, role, group, token };
        let routing = Routing { to: member, origin: None };
        encode_routed_hello(
            &hello,
            codecs.with_huge_records(),
            &routing,
            &mut encoder,
            &mut output,
        );
        let mut decoder = FrameDecoder::new();
        decoder.accept_huge_payloads();
        if codecs.is_in_process() {
            decoder.skip_payload_checksums();
        }
        ClientConnection {
            encoder,
            decoder,
            spare: BufferPool::default(),
            output,
            slab: Slab::new(inflight_max),
            state: State::Handshaking,
            limits: Limits::default(),
            group,
            compression: Compression::None,
            plain: Vec::new(),
        }
    }

    /// Compresses the records of later appends, wherever that makes them smaller. A cluster below
    /// [`Compression::FEATURE_LEVEL`] rejects such appends. Replies are always decompressed.
    pub fn set_compression(&mut self, compression: Compression) {
        self.compression = compression;
    }

    /// Whether the hello has been answered and requests may be submitted.
    pub fn is_ready(&self) -> bool {
        self.state == State::Ready
    }

    /// Whether a request can be submitted now.
    pub fn can_submit(&self) -> bool {
        self.is_ready() && self.slab.has_room()
    }

    /// Requests submitted and not yet answered.
    pub fn inflight_count(&self) -> usize {
        self.slab.count()
    }

    /// The number of in-flight requests that are subscriptions.
    pub fn followers_count(&self) -> usize {
        self.slab.followers()
    }

    /// The server's limits, or this version's defaults until the handshake completes.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Bytes waiting to be sent.
    pub fn output_size(&self) -> usize {
        self.output.len()
    }

    /// Returns the bytes to send, and uses `spare`, cleared, as the next output buffer. Pass back a
    /// buffer that has been sent, so that the same two buffers are reused.
    pub fn take_output(&mut self, mut spare: Vec<u8>) -> Vec<u8> {
        spare.clear();
        std::mem::replace(&mut self.output, spare)
    }

    fn check_open(&self) -> Result<(), SubmitError> {
        match self.state {
            State::Handshaking => Err(SubmitError::NotReady),
            State::Ended => Err(SubmitError::Ended),
            State::Ready if self.can_submit() => Ok(()),
            State::Ready => Err(SubmitError::Full),
        }
    }

    fn check_append(&self, records: usize, block_size: usize) -> Result<(), SubmitError> {
        self.check_open()?;
        let records_max = self.limits.append_records_max as usize;
        let bytes_max = self.limits.append_bytes_max as usize;
        if records == 0 {
            Err(SubmitError::Empty)
        } else if records > records_max {
            let what = "a number of records";
            Err(SubmitError::TooLarge { what, size: records, limit: records_max })
        } else if block_size > bytes_max {
            let what = "an append in bytes";
            Err(SubmitError::TooLarge { what, size: block_size, limit: bytes_max })
        } else {
            Ok(())
        }
    }

    /// Submits an append of `records`, which are copied once, into the output. The tag is returned
    /// with the reply, or immediately on error. An empty append consumes a sequence number in its
    /// session, or sets a fence.
    ///
    /// # Errors
    /// [`SubmitError`], in which case nothing was submitted.
    pub fn append<R: AsRecord>(
        &mut self,
        tag: T,
        log: LogId,
        conditions: AppendConditions,
        records: &[R],
    ) -> Result<RequestId, (T, SubmitError)> {
        let record_max = (self.limits.record_bytes_max as usize).min(RECORD_BYTES_MAX);
        let block_size = match block_size(records, record_max) {
            Ok(size) => size,
            Err(error) => return Err((tag, error)),
        };
        self.append_with(
            tag,
            log,
            (conditions, &BlockHeaders::NONE),
            records.len(),
            block_size,
            |out| {
                records.iter().for_each(|record| push_record_parts(out, &record.as_record()));
            },
        )
    }

    /// Submits an append of the `records` records encoded in `block` (`loggos_protocol::Records`).
    /// The block is not parsed here: the server rejects a malformed one.
    ///
    /// # Errors
    /// [`SubmitError`], in which case nothing was submitted.
    pub fn append_block(
        &mut self,
        tag: T,
        log: LogId,
        conditions: AppendConditions,
        records: u32,
        block: &[u8],
    ) -> Result<RequestId, (T, SubmitError)> {
        self.append_with(
            tag,
            log,
            (conditions, &BlockHeaders::NONE),
            records as usize,
            block.len(),
            |out| {
                out.extend_from_slice(block);
            },
        )
    }

    /// Like [`ClientConnection::append_block`], for a batch of an idempotent producer. Check a
    /// failure with [`loggos_protocol::ProducerRejection::of_failure`].
    ///
    /// # Errors
    /// [`SubmitError`], in which case nothing was submitted.
    pub fn produce_block(
        &mut self,
        tag: T,
        log: LogId,
        conditions: AppendConditions,
        producer: ProducerBatch,
        records: u32,
        block: &[u8],
    ) -> Result<RequestId, (T, SubmitError)> {
        let headers = BlockHeaders { guard: None, producer: Some(producer.into()) };
        self.append_with_headers(tag, log, (conditions, &headers), records, block)
    }

    pub(crate) fn append_with_headers(
        &mut self,
        tag: T,
        log: LogId,
        conditions: (AppendConditions, &BlockHeaders),
        records: u32,
        block: &[u8],
    ) -> Result<RequestId, (T, SubmitError)> {
        if is_indivisible(block) {
            return self.append_indivisible(tag, log, conditions, records, block);
        }
        let put_block = |out: &mut Vec<u8>| out.extend_from_slice(block);
        self.append_with(tag, log, conditions, records as usize, block.len(), put_block)
    }

    /// Submits one Kafka batch or one huge record. The limits from the handshake do not apply to
    /// such a block, and it is never compressed.
    fn append_indivisible(
        &mut self,
        tag: T,
        log: LogId,
        (conditions, headers): (AppendConditions, &BlockHeaders),
        records: u32,
        block: &[u8],
    ) -> Result<RequestId, (T, SubmitError)> {
        if let Err(error) = self.check_open() {
            return Err((tag, error));
        }
        let request = self.slab.insert(tag, Expected::Append { records });
        let head = AppendHead { request, log, conditions, records };
        encode_append(&head, self.group, &mut self.encoder, &mut self.output, |out| {
            headers.encode(out);
            out.extend_from_slice(block);
        });
        Ok(request)
    }

    fn append_with(
        &mut self,
        tag: T,
        log: LogId,
        (conditions, headers): (AppendConditions, &BlockHeaders),
        records: usize,
        block_size: usize,
        put_block: impl FnOnce(&mut Vec<u8>),
    ) -> Result<RequestId, (T, SubmitError)> {
        let is_void = records == 0
            && (conditions.session != SessionId::NONE || conditions.fence.is_some())
            && self.can_submit();
        if !is_void && let Err(error) = self.check_append(records, block_size) {
            return Err((tag, error));
        }
        let records = records as u32;
        let request = self.slab.insert(tag, Expected::Append { records });
        let head = AppendHead { request, log, conditions, records };
        encode_append(&head, self.group, &mut self.encoder, &mut self.output, |out| {
            headers.encode(out);
            if self.compression.is_none() {
                return put_block(out);
            }
            self.plain.clear();
            put_block(&mut self.plain);
            let push =
                if headers.producer.is_some() { push_compressed_batch } else { push_compressed };
            push(out, self.compression, &self.plain);
        });
        Ok(request)
    }

    /// Submits the block of a [`spanning`] run, which is never compressed.
    ///
    /// # Errors
    /// [`SubmitError`] with the tag, if the request was not submitted.
    pub fn append_spanning(
        &mut self,
        tag: T,
        conditions: AppendConditions,
        records: u32,
        block: &[u8],
    ) -> Result<RequestId, (T, SubmitError)> {
        if let Err(error) = self.check_append(records.max(1) as usize, block.len()) {
            return Err((tag, error));
        }
        let log = LogId::of_group(self.group, LogId(0));
        self.submit(tag, Expected::Parts, |request| Request::Append {
            request,
            log,
            conditions,
            records,
            block,
        })
    }

    /// Asks whether runs may span logs. A [`Response::Keys`] reply means yes. The probe may cause a
    /// cluster at feature level 0 to raise its level, so retry later after any other reply.
    ///
    /// # Errors
    /// [`SubmitError`] with the tag, if the request was not submitted.
    pub fn probe_spanning(&mut self, tag: T) -> Result<RequestId, (T, SubmitError)> {
        self.append_spanning(tag, AppendConditions::default(), 0, &spanning::header(0))
    }

    fn submit<'r>(
        &mut self,
        tag: T,
        expected: Expected,
        make: impl FnOnce(RequestId) -> Request<'r>,
    ) -> Result<RequestId, (T, SubmitError)> {
        if let Err(error) = self.check_open() {
            return Err((tag, error));
        }
        let request = self.slab.insert(tag, expected);
        encode_request(&make(request), self.group, &mut self.encoder, &mut self.output);
        Ok(request)
    }

    /// Submits a read; `wanted.wait_ms` above 0 makes it a long poll.
    ///
    /// # Errors
    /// [`SubmitError`], in which case nothing was submitted.
    pub fn read(&mut self, tag: T, wanted: &ReadRequest) -> Result<RequestId, (T, SubmitError)> {
        self.submit_read(
            tag,
            &ReadRequest { records_max: wanted.records_max.min(READ_FOR_COPY - 1), ..*wanted },
        )
    }

    /// Like [`ClientConnection::read`], but also accepts the special `records_max` values that
    /// request whole Kafka batches.
    pub(crate) fn submit_read(
        &mut self,
        tag: T,
        wanted: &ReadRequest,
    ) -> Result<RequestId, (T, SubmitError)> {
        let ReadRequest { log, from, records_max, bytes_max, level, wait_ms } = *wanted;
        let expected =
            if records_max >= READ_FOR_COPY { Expected::StoredRead } else { Expected::Read };
        self.submit(tag, expected, |request| Request::Read {
            request,
            log,
            from,
            records_max,
            bytes_max,
            level,
            wait_ms,
        })
    }

    /// Submits a request for the log's tail.
    ///
    /// # Errors
    /// [`SubmitError`], in which case nothing was submitted.
    pub fn tail(
        &mut self,
        tag: T,
        log: LogId,
        level: ReadLevel,
    ) -> Result<RequestId, (T, SubmitError)> {
        self.submit(tag, Expected::Tail, |request| Request::Tail { request, log, level })
    }

    /// Submits a request for the node's status.
    ///
    /// # Errors
    /// [`SubmitError`], in which case nothing was submitted.
    pub fn status(&mut self, tag: T) -> Result<RequestId, (T, SubmitError)> {
        self.submit(tag, Expected::Status, |request| Request::Status { request })
    }

    /// Submits a request to open a session. The reply is [`Response::SessionOpened`].
    ///
    /// # Errors
    /// [`SubmitError`], in which case nothing was submitted.
    pub fn open_session(
        &mut self,
        tag: T,
        config: SessionConfig,
    ) -> Result<RequestId, (T, SubmitError)> {
        self.submit(tag, Expected::Session, |request| Request::OpenSession { request, config })
    }

    /// Submits a request to close a session. The reply is [`Response::Done`].
    ///
    /// # Errors
    /// [`SubmitError`], in which case nothing was submitted.
    pub fn close_session(
        &mut self,
        tag: T,
        session: SessionId,
    ) -> Result<RequestId, (T, SubmitError)> {
        self.submit(tag, Expected::Done, |request| Request::CloseSession { request, session })
    }

    /// Submits a request to create a log. The reply is [`Response::LogCreated`].
    ///
    /// # Errors
    /// [`SubmitError`], in which case nothing was submitted.
    pub fn create_log(
        &mut self,
        tag: T,
        config: &LogConfig,
    ) -> Result<RequestId, (T, SubmitError)> {
        let LogConfig { name, record_bytes_max, retention } = config;
        let (record_bytes_max, retention) = (*record_bytes_max, *retention);
        self.submit(tag, Expected::Created, |request| Request::CreateLog {
            request,
            name,
            record_bytes_max,
            retention,
        })
    }

    /// Submits a request to delete a log. The reply is [`Response::Done`].
    ///
    /// # Errors
    /// [`SubmitError`], in which case nothing was submitted.
    pub fn delete_log(&mut self, tag: T, log: LogId) -> Result<RequestId, (T, SubmitError)> {
        self.submit(tag, Expected::Done, |request| Request::DeleteLog { request, log })
    }

    /// Submits a request to drop a log's records below `before`. The reply is
    /// [`Response::Trimmed`]. With a `fence`, the trim fails if the log has accepted a higher
    /// fencing token.
    ///
    /// # Errors
    /// [`SubmitError`], in which case nothing was submitted.
    pub fn trim(
        &mut self,
        tag: T,
        log: LogId,
        before: Position,
        fence: Option<FenceToken>,
    ) -> Result<RequestId, (T, SubmitError)> {
        self.submit(tag, Expected::Trimmed, |request| Request::Trim { request, log, before, fence })
    }

    /// Submits a request to set a log's retention policy. The reply is [`Response::Done`].
    ///
    /// # Errors
    /// [`SubmitError`], in which case nothing was submitted.
    pub fn set_retention(
        &mut self,
        tag: T,
        log: LogId,
        retention: Retention,
    ) -> Result<RequestId, (T, SubmitError)> {
        self.submit(tag, Expected::Done, |request| Request::SetRetention {
            request,
            log,
            retention,
        })
    }

    /// Submits a request to look up a log by name. The reply is [`Response::LogsReply`].
    ///
    /// # Errors
    /// [`SubmitError`], in which case nothing was submitted.
    pub fn find_log(
        &mut self,
        tag: T,
        name: &str,
        level: ReadLevel,
    ) -> Result<RequestId, (T, SubmitError)> {
        self.submit(tag, Expected::Logs, |request| Request::FindLog { request, name, level })
    }

    /// Submits a request to list up to `logs_max` logs after a given name. The reply is
    /// [`Response::LogsReply`].
    ///
    /// # Errors
    /// [`SubmitError`], in which case nothing was submitted.
    pub fn list_logs(
        &mut self,
        tag: T,
        after: &str,
        logs_max: u32,
        level: ReadLevel,
    ) -> Result<RequestId, (T, SubmitError)> {
        self.submit(tag, Expected::Logs, |request| Request::ListLogs {
            request,
            after,
            logs_max,
            level,
        })
    }

    /// Starts a subscription with its initial credit. Records arrive as [`Incoming::Pushed`] until
    /// an [`Incoming::Reply`] ends the subscription.
    ///
    /// # Errors
    /// [`SubmitError`], in which case nothing was submitted.
    pub fn follow(
        &mut self,
        tag: T,
        log: LogId,
        from: Position,
        credit_bytes: u32,
    ) -> Result<RequestId, (T, SubmitError)> {
        self.submit(tag, Expected::Follow, |request| Request::Follow {
            request,
            log,
            from,
            credit_bytes,
        })
    }

    /// Grants more credit to a subscription. Does nothing if the subscription has ended.
    pub fn credit(&mut self, follower: RequestId, bytes: u32) {
        if self.is_ready() && self.slab.expected(follower) == Some(Expected::Follow) {
            let request = Request::Credit { request: follower, bytes };
            encode_request(&request, self.group, &mut self.encoder, &mut self.output);
        }
    }

    /// Cancels a subscription. Does nothing if the subscription has ended.
    pub fn unfollow(&mut self, follower: RequestId) {
        if self.is_ready() && self.slab.expected(follower) == Some(Expected::Follow) {
            let request = Request::Unfollow { request: follower };
            encode_request(&request, self.group, &mut self.encoder, &mut self.output);
        }
    }

    /// Submits a request to abandon the records of a lost slot. The reply is [`Response::Done`].
    ///
    /// # Errors
    /// [`SubmitError`], in which case nothing was submitted.
    pub fn abandon(&mut self, tag: T, slot: u64) -> Result<RequestId, (T, SubmitError)> {
        self.submit(tag, Expected::Done, |request| Request::Abandon { request, slot })
    }

    /// Submits a [`Request::ConfirmClock`]. The reply is [`Response::Done`].
    ///
    /// # Errors
    /// [`SubmitError`], in which case nothing was submitted.
    pub fn confirm_clock(&mut self, tag: T) -> Result<RequestId, (T, SubmitError)> {
        self.submit(tag, Expected::Done, |request| Request::ConfirmClock { request })
    }

    /// Submits a [`Request::ChangeMembers`]. The reply is [`Response::Done`] once the change is
    /// complete.
    ///
    /// # Errors
    /// [`SubmitError`], in which case nothing was submitted.
    pub fn change_members(
        &mut self,
        tag: T,
        change: &MemberChange,
        if_epoch: Option<Epoch>,
    ) -> Result<RequestId, (T, SubmitError)> {
        let change = &change.encode();
        self.submit(tag, Expected::Done, |request| Request::ChangeMembers {
            request,
            if_epoch,
            change,
        })
    }

    /// Submits an access token request. A token to be created must be valid. The reply is
    /// [`Response::Tokens`] for a list or a check, [`Response::StoredTokens`] for an export,
    /// [`Response::Appended`] for an audit note, and [`Response::Done`] otherwise.
    ///
    /// # Errors
    /// [`SubmitError`], in which case nothing was submitted.
    pub fn access(&mut self, tag: T, asked: &AccessRequest) -> Result<RequestId, (T, SubmitError)> {
        let expected = match asked {
            AccessRequest::List(_) | AccessRequest::Export(_) | AccessRequest::Check { .. } => {
                Expected::Tokens
            }
            AccessRequest::Note { .. } => Expected::Append { records: 1 },
            _ => Expected::Done,
        };
        let asked = &asked.encode();
        self.submit(tag, expected, |request| Request::Access { request, asked })
    }

    /// Submits a request that consists of a kind and JSON, such as those of the tier.
    #[cfg(feature = "tokio")]
    pub(crate) fn json_request(
        &mut self,
        tag: T,
        kind: u8,
        asked: &impl serde::Serialize,
    ) -> Result<RequestId, (T, SubmitError)> {
        let mut encoded = vec![kind];
        serde_json::to_writer(&mut encoded, asked).expect("it has only numbers and strings");
        self.encoded_request(tag, &encoded)
    }

    /// Like `json_request`, for a request that is already encoded with its kind byte.
    #[cfg(feature = "tokio")]
    pub(crate) fn encoded_request(
        &mut self,
        tag: T,
        asked: &[u8],
    ) -> Result<RequestId, (T, SubmitError)> {
        self.submit(tag, Expected::Json, |request| Request::Access { request, asked })
    }

    /// Submits an encoded key space query if `level` is given, and an encoded change otherwise. The
    /// reply is [`Response::Keys`].
    ///
    /// # Errors
    /// [`SubmitError`], in which case nothing was submitted.
    pub fn keys(
        &mut self,
        tag: T,
        level: Option<ReadLevel>,
        block: &[u8],
    ) -> Result<RequestId, (T, SubmitError)> {
        let (size, limit) = (block.len(), self.limits().append_bytes_max as usize);
        if size > limit {
            return Err((tag, SubmitError::TooLarge { what: "a request in bytes", size, limit }));
        }
        self.submit(tag, Expected::Keys, |request| match level {
            Some(level) => Request::QueryKeys { request, level, query: block },
            None => Request::ChangeKeys { request, block },
        })
    }

    /// Submits a [`Request::Restore`]. The reply is [`Response::Done`].
    ///
    /// # Errors
    /// [`SubmitError`], in which case nothing was submitted.
    pub fn restore(&mut self, tag: T, values: &[u8]) -> Result<RequestId, (T, SubmitError)> {
        let (size, limit) = (values.len(), HUGE_PAYLOAD_SIZE_MAX);
        if size > limit {
            return Err((tag, SubmitError::TooLarge { what: "values in bytes", size, limit }));
        }
        self.submit(tag, Expected::Done, |request| Request::Restore { request, values })
    }

    /// Submits a request to transfer the leadership to `to`.
    ///
    /// # Errors
    /// [`SubmitError`], in which case nothing was submitted.
    pub fn transfer_leadership(
        &mut self,
        tag: T,
        to: NodeId,
    ) -> Result<RequestId, (T, SubmitError)> {
        self.submit(tag, Expected::Lead, |request| Request::TransferLeadership {
            request,
            node: to,
        })
    }

    /// Submits [`Request::Init`].
    ///
    /// # Errors
    /// See [`ClientConnection::append`].
    pub fn init(&mut self, tag: T, wait_ms: u32) -> Result<RequestId, (T, SubmitError)> {
        self.submit(tag, Expected::Init, |request| Request::Init { request, wait_ms })
    }

    /// Decodes received bytes and passes each complete message to the callback.
    ///
    /// # Errors
    /// [`ConnectionError`] when the server breaks the protocol: close the connection, then
    /// [`ClientConnection::drain`] it.
    pub fn receive(
        &mut self,
        bytes: &[u8],
        mut on_incoming: impl FnMut(Incoming<'_, T>),
    ) -> Result<(), ConnectionError> {
        self.receive_shared(bytes, |incoming, _| on_incoming(incoming))
    }

    /// Like [`ClientConnection::receive`], but lets the callback keep records without a copy.
    #[inline]
    pub(crate) fn receive_shared(
        &mut self,
        bytes: &[u8],
        mut on_incoming: impl FnMut(Incoming<'_, T>, Delivery<'_>),
    ) -> Result<(), ConnectionError> {
        let mut rest = bytes;
        while self.state != State::Ended {
            let ClientConnection { decoder, spare, slab, state, limits, plain, .. } = self;
            let result = match decoder.next(&mut rest, spare) {
                Ok(None) => return Ok(()),
                Err(error) => Err(error.into()),
                Ok(Some(frame)) if *state == State::Handshaking => {
                    finish_handshake(&frame, slab, state, limits, &mut |incoming| {
                        on_incoming(incoming, Delivery::default())
                    })
                }
                Ok(Some(frame))
                    if frame.payload().len() > bytes.len().max(SHARED_BYTES_MIN)
                        && frame.kind == FrameKind::Records =>
                {
                    answer_assembled(frame, spare, slab, plain, &mut on_incoming)
                }
                Ok(Some(frame)) => match decode_response(&frame) {
                    Ok(response) => answer(response, None, slab, plain, &mut on_incoming),
                    Err(error) => Err(error.into()),
                },
            };
            if let Err(error) = result {
                self.state = State::Ended;
                return Err(error);
            }
        }
        Ok(())
    }

    /// Ends the connection and returns the tags of all unanswered requests. Their outcome is
    /// unknown, since they may already have been sent.
    pub fn drain(&mut self) -> impl Iterator<Item = T> + '_ {
        self.state = State::Ended;
        self.slab.drain()
    }
}

/// Whether `block` is one Kafka batch or one huge record.
#[inline]
pub(crate) fn is_indivisible(block: &[u8]) -> bool {
    StoredBatch::parse(block).is_some() || (block.len() > RECORD_BYTES_MAX && is_huge_record(block))
}

/// Returns the encoded size of a block that holds `records`.
///
/// # Errors
/// If a record is larger than `record_max` bytes.
pub(crate) fn block_size<R: AsRecord>(
    records: &[R],
    record_max: usize,
) -> Result<usize, SubmitError> {
    let mut block_size = 0;
    for record in records {
        let size = record.as_record().size();
        let is_exempt = || record_max == RECORD_BYTES_MAX && record.as_record().has_valid_size();
        if size > record_max && !is_exempt() {
            let what = "a record in bytes";
            return Err(SubmitError::TooLarge { what, size, limit: record_max });
        }
        block_size += RECORD_PREFIX_SIZE + size;
    }
    Ok(block_size)
}

/// The parameters of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadRequest {
    /// The log to be read.
    pub log: LogId,
    /// The position of the first record to return.
    pub from: Position,
    /// The maximum number of records to return.
    pub records_max: u32,
    /// The maximum number of record bytes to return, including length prefixes.
    pub bytes_max: u32,
    /// The consistency level of the read.
    pub level: ReadLevel,
    /// How long the server may wait for the first record, in milliseconds.
    pub wait_ms: u32,
}

fn finish_handshake<T>(
    frame: &Frame<'_, ReusedBuffer>,
    slab: &mut Slab<T>,
    state: &mut State,
    limits: &mut Limits,
    on_incoming: &mut impl FnMut(Incoming<'_, T>),
) -> Result<(), ConnectionError> {
    match decode_hello_reply(frame)? {
        HelloReply::Welcome(welcome) if welcome.protocol_version != PROTOCOL_VERSION => {
            *state = State::Ended;
            let text = format!(
                "the node speaks protocol {}, this client {PROTOCOL_VERSION}",
                welcome.protocol_version
            );
            on_incoming(Incoming::Refused { reason: RefuseReason::OtherVersion, text: &text });
        }
        HelloReply::Welcome(welcome) => {
            *state = State::Ready;
            *limits = welcome.limits;
            let inflight_max = (limits.inflight_max as usize).max(1);
            slab.limit(inflight_max);
            on_incoming(Incoming::Welcome(&welcome));
        }
        HelloReply::Refused { protocol_version: _, reason, text } => {
            *state = State::Ended;
            on_incoming(Incoming::Refused { reason, text: &text });
        }
    }
    Ok(())
}

/// The buffer and the format of the records in a reply.
#[derive(Clone, Copy, Default)]
#[cfg_attr(not(feature = "tokio"), allow(dead_code))]
pub(crate) struct Delivery<'a> {
    /// The receive buffer, if the callback may keep a reference to it instead of copying.
    pub(crate) buffer: Option<&'a Bytes>,
    pub(crate) is_as_stored: bool,
}

/// Delivers a `Records` frame that was assembled in its own buffer, and shares that buffer with the
/// callback.
fn answer_assembled<T>(
    frame: Frame<'_, ReusedBuffer>,
    spare: &BufferPool,
    slab: &mut Slab<T>,
    plain: &mut Vec<u8>,
    on_incoming: &mut impl FnMut(Incoming<'_, T>, Delivery<'_>),
) -> Result<(), ConnectionError> {
    let Response::Records { request, first, records, tail, block, .. } = decode_response(&frame)?
    else {
        unreachable!("the caller has checked the kind")
    };
    let block_bytes = block.len();
    let (buffer, size) = frame.into_payload(spare);
    let buffer = Bytes::from_owner(buffer);
    let (block, timestamps) = (&buffer[..block_bytes], Timestamps::new(&buffer[block_bytes..size]));
    answer(
        Response::Records { request, first, records, tail, block, timestamps },
        Some(&buffer),
        slab,
        plain,
        on_incoming,
    )
}

#[inline(always)]
fn answer<'a, T>(
    mut response: Response<'a>,
    buffer: Option<&Bytes>,
    slab: &mut Slab<T>,
    plain: &'a mut Vec<u8>,
    on_incoming: &mut impl FnMut(Incoming<'_, T>, Delivery<'_>),
) -> Result<(), ConnectionError> {
    let id = response.id();
    let expected = slab.expected(id).ok_or(match response {
        Response::Failed {
            request: RequestId(0),
            error: loggos_protocol::ErrorCode::Overloaded,
            ..
        } => ConnectionError::WrongAnswer("the node has reached the limit `client_memory`"),
        _ => ConnectionError::UnknownRequest(id),
    })?;
    let delivery = Delivery { buffer, is_as_stored: expected == Expected::StoredRead };
    if let Response::Records { block, .. } = &mut response
        && !delivery.is_as_stored
    {
        *block = decompress_records(block, plain).map_err(|_| {
            ConnectionError::WrongAnswer("the reply's records cannot be decompressed")
        })?;
    }
    match (&response, expected) {
        (Response::Records { .. }, Expected::Follow) => {
            let tag = slab.tag(id).ok_or(ConnectionError::UnknownRequest(id))?;
            on_incoming(Incoming::Pushed { tag, response }, delivery);
            return Ok(());
        }
        (Response::Failed { .. }, _)
        | (Response::Records { .. }, Expected::Read | Expected::StoredRead)
        | (Response::TailReply { .. }, Expected::Tail)
        | (Response::StatusReply { .. }, Expected::Status)
        | (Response::SessionOpened { .. }, Expected::Session)
        | (Response::LogCreated { .. }, Expected::Created)
        | (Response::Trimmed { .. }, Expected::Trimmed)
        | (Response::LogsReply { .. }, Expected::Logs)
        | (Response::Tokens { .. } | Response::StoredTokens { .. }, Expected::Tokens)
        | (Response::Keys { .. }, Expected::Keys | Expected::Parts)
// The null server used in benchmarks acknowledges any block as a plain append.
| (Response::Appended { records: 0, .. }, Expected::Parts)
        | (Response::Done { .. }, Expected::Done | Expected::Follow)
        | (Response::LeadershipTransferred { .. }, Expected::Lead)
        | (Response::Founded { .. }, Expected::Init) => {}
        #[cfg(feature = "tokio")]
        (
            Response::StatusReply { .. } | Response::Done { .. } | Response::LogCreated { .. },
            Expected::Json,
        ) => {}
        (Response::Appended { records, .. }, Expected::Append { records: asked }) => {
            // If the original append was already applied, its void (`asked == 0`) gets the original
            // record count.
            if *records != asked && asked > 0 {
                let why = "the reply's record count differs from the append's";
                return Err(ConnectionError::WrongAnswer(why));
            }
        }
        // Leave the request in flight, so that `drain` reports its outcome as unknown.
        _ => return Err(ConnectionError::WrongAnswer("the reply is of the wrong kind")),
    }
    let tag = slab.remove(id).ok_or(ConnectionError::UnknownRequest(id))?;
    on_incoming(Incoming::Reply { tag, response }, delivery);
    Ok(())
}
