//! The protocol half of one client connection, without a socket: requests in, bytes out; bytes
//! in, responses out.
//!
//! Callers: the async client, and whoever has sockets of another kind (the load generator, the
//! simulator). Guarantee: every answer is matched to the one request it belongs to, whatever the
//! order; what the server says wrong is a typed error; and when the connection dies, [`drain`]
//! names the requests whose outcome is open. The steady path allocates nothing per request.
//!
//! [`drain`]: ClientConnection::drain

use std::fmt;

use loggos_protocol::{
    AccessRequest, AppendConditions, AppendHead, ClusterDigest, Codecs, Compression, Epoch,
    FenceToken, Frame, FrameDecoder, FrameEncoder, GroupId, Hello, HelloReply, HelloRole, Limits,
    LogConfig, LogId, MemberChange, NodeId, PROTOCOL_VERSION, Position, RECORD_BYTES_MAX,
    RECORD_PREFIX_SIZE, ReadLevel, RefuseReason, Request, RequestId, Response, Retention, Secret,
    SessionConfig, SessionId, Welcome, WireError, decode_hello_reply, decode_response,
    decompress_records, encode_append, encode_hello_with_codecs, encode_request, push_compressed,
    push_record_parts,
};

use crate::inflight::{Expected, Slab};
use crate::new_record::AsRecord;
use crate::reused_buffer::{ReusedBuffer, SpareBuffer};

/// The most requests in flight that a connection may be made for.
pub const INFLIGHT_MAX: usize = 64 * 1024;

/// Why a request cannot be submitted now, or ever. It had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubmitError {
    /// The hello has not been answered yet.
    #[error("the connection does not stand yet")]
    NotReady,
    /// The connection was refused or has failed.
    #[error("the connection has ended")]
    Ended,
    /// As many requests are in flight as the connection takes.
    #[error("too many requests are in flight")]
    Full,
    /// An append needs a record.
    #[error("an append needs at least one record")]
    Empty,
    /// Over a limit of the server.
    #[error("{what} of {size} is over the server's limit of {limit}")]
    TooLarge {
        /// `a record in bytes`, `a number of records`, `an append in bytes`.
        what: &'static str,
        /// What was asked for.
        size: usize,
        /// What the server takes at most.
        limit: usize,
    },
}

/// What makes a connection unusable: the server broke the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnectionError {
    /// The bytes are not what they should be.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// A response to nothing that is in flight.
    #[error("an answer to request {:x}, which is not in flight", .0.0)]
    UnknownRequest(RequestId),
    /// A response of another kind or size than its request.
    #[error("an answer that does not fit its request: {0}")]
    WrongAnswer(&'static str),
}

/// What has come in.
#[derive(Debug)]
pub enum Incoming<'a, T> {
    /// The connection stands; requests may be submitted.
    Welcome(&'a Welcome),
    /// The server refuses the connection, which is of no more use.
    Refused {
        /// The reason, for programs to act on.
        reason: RefuseReason,
        /// The reason in words.
        text: &'a str,
    },
    /// A request has been answered.
    Reply {
        /// What was handed in with the request.
        tag: T,
        /// What the server has answered.
        response: Response<'a>,
    },
    /// Records for a follower, which goes on.
    Pushed {
        /// What was handed in with the request.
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

/// One connection of a client; `T` is whatever the caller wants back with each answer.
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
    spare: SpareBuffer,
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
    /// A connection that says hello and means `cluster`, if given. At most `inflight_max`
    /// requests (or what the server takes, if that is less) are in flight at a time.
    ///
    /// # Panics
    /// When `inflight_max` is 0 or over [`INFLIGHT_MAX`].
    pub fn new(cluster: Option<ClusterDigest>, inflight_max: usize) -> ClientConnection<T> {
        Self::of_group(cluster, GroupId(0), inflight_max)
    }

    /// As [`ClientConnection::new`], to a group of the cluster: it takes requests for the logs of
    /// that group ([`LogId::group`]) and no others.
    ///
    /// # Panics
    /// As there.
    pub fn of_group(
        cluster: Option<ClusterDigest>,
        group: GroupId,
        inflight_max: usize,
    ) -> ClientConnection<T> {
        Self::with_token(cluster, group, None, inflight_max)
    }

    /// As [`ClientConnection::of_group`], and panics as that. The hello shows `token`.
    pub fn with_token(
        cluster: Option<ClusterDigest>,
        group: GroupId,
        token: Option<Secret>,
        inflight_max: usize,
    ) -> ClientConnection<T> {
        assert!((1..=INFLIGHT_MAX).contains(&inflight_max), "inflight_max {inflight_max}");
        let mut encoder = FrameEncoder::new();
        let mut output = Vec::new();
        let role = HelloRole::Client;
        let hello = Hello { protocol_version: PROTOCOL_VERSION, cluster, role, group, token };
        encode_hello_with_codecs(&hello, Codecs::BUILT_IN, &mut encoder, &mut output);
        ClientConnection {
            encoder,
            decoder: FrameDecoder::new(),
            spare: SpareBuffer::default(),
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

    /// Whether a request would be taken now.
    pub fn can_submit(&self) -> bool {
        self.is_ready() && self.slab.has_room()
    }

    /// Requests submitted and not yet answered.
    pub fn inflight_count(&self) -> usize {
        self.slab.count()
    }

    /// Of the requests submitted and not yet answered: followers.
    pub fn followers_count(&self) -> usize {
        self.slab.followers()
    }

    /// The limits of the server, or those of this version before it has answered.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Bytes waiting to be sent.
    pub fn output_size(&self) -> usize {
        self.output.len()
    }

    /// Takes the bytes to send, in exchange for an empty buffer to go on with (one that has been
    /// sent, so that two buffers serve for ever; its content is cleared).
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

    /// Submits an append of `records`, which are copied once, into the output. The tag comes back
    /// with the answer, or at once with the error. An append of no records takes its turn in its
    /// session, or sets a fence.
    ///
    /// # Errors
    /// [`SubmitError`]; nothing was submitted then.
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
        self.append_with(tag, log, conditions, records.len(), block_size, |out| {
            records.iter().for_each(|record| push_record_parts(out, &record.as_record()));
        })
    }

    /// Submits an append of `records` records that stand in `block` (`loggos_protocol::Records`).
    /// The block is not parsed here: the server rejects a malformed one.
    ///
    /// # Errors
    /// [`SubmitError`]; nothing was submitted then.
    pub fn append_block(
        &mut self,
        tag: T,
        log: LogId,
        conditions: AppendConditions,
        records: u32,
        block: &[u8],
    ) -> Result<RequestId, (T, SubmitError)> {
        self.append_with(tag, log, conditions, records as usize, block.len(), |out| {
            out.extend_from_slice(block);
        })
    }

    fn append_with(
        &mut self,
        tag: T,
        log: LogId,
        conditions: AppendConditions,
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
            if self.compression.is_none() {
                return put_block(out);
            }
            self.plain.clear();
            put_block(&mut self.plain);
            push_compressed(out, self.compression, &self.plain);
        });
        Ok(request)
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
    /// [`SubmitError`]; nothing was submitted then.
    pub fn read(&mut self, tag: T, wanted: &ReadRequest) -> Result<RequestId, (T, SubmitError)> {
        let ReadRequest { log, from, records_max, bytes_max, level, wait_ms } = *wanted;
        self.submit(tag, Expected::Read, |request| Request::Read {
            request,
            log,
            from,
            records_max,
            bytes_max,
            level,
            wait_ms,
        })
    }

    /// Submits a question for the tail.
    ///
    /// # Errors
    /// [`SubmitError`]; nothing was submitted then.
    pub fn tail(
        &mut self,
        tag: T,
        log: LogId,
        level: ReadLevel,
    ) -> Result<RequestId, (T, SubmitError)> {
        self.submit(tag, Expected::Tail, |request| Request::Tail { request, log, level })
    }

    /// Submits a question for the node's status.
    ///
    /// # Errors
    /// [`SubmitError`]; nothing was submitted then.
    pub fn status(&mut self, tag: T) -> Result<RequestId, (T, SubmitError)> {
        self.submit(tag, Expected::Status, |request| Request::Status { request })
    }

    /// Submits the opening of a session; [`Response::SessionOpened`] answers it.
    ///
    /// # Errors
    /// [`SubmitError`]; nothing was submitted then.
    pub fn open_session(
        &mut self,
        tag: T,
        config: SessionConfig,
    ) -> Result<RequestId, (T, SubmitError)> {
        self.submit(tag, Expected::Session, |request| Request::OpenSession { request, config })
    }

    /// Submits the end of a session; [`Response::Done`] answers it.
    ///
    /// # Errors
    /// [`SubmitError`]; nothing was submitted then.
    pub fn close_session(
        &mut self,
        tag: T,
        session: SessionId,
    ) -> Result<RequestId, (T, SubmitError)> {
        self.submit(tag, Expected::Done, |request| Request::CloseSession { request, session })
    }

    /// Submits the creation of a log; [`Response::LogCreated`] answers it.
    ///
    /// # Errors
    /// [`SubmitError`]; nothing was submitted then.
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

    /// Submits the deletion of a log; [`Response::Done`] answers it.
    ///
    /// # Errors
    /// [`SubmitError`]; nothing was submitted then.
    pub fn delete_log(&mut self, tag: T, log: LogId) -> Result<RequestId, (T, SubmitError)> {
        self.submit(tag, Expected::Done, |request| Request::DeleteLog { request, log })
    }

    /// Submits the trimming of a log: its records below `before` go; [`Response::Trimmed`] answers
    /// it. With a `fence`, only if the log has taken no higher token.
    ///
    /// # Errors
    /// [`SubmitError`]; nothing was submitted then.
    pub fn trim(
        &mut self,
        tag: T,
        log: LogId,
        before: Position,
        fence: Option<FenceToken>,
    ) -> Result<RequestId, (T, SubmitError)> {
        self.submit(tag, Expected::Trimmed, |request| Request::Trim { request, log, before, fence })
    }

    /// Submits how much of a log is to be kept; [`Response::Done`] answers it.
    ///
    /// # Errors
    /// [`SubmitError`]; nothing was submitted then.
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

    /// Submits the question for the log of a name; [`Response::LogsReply`] answers it.
    ///
    /// # Errors
    /// [`SubmitError`]; nothing was submitted then.
    pub fn find_log(
        &mut self,
        tag: T,
        name: &str,
        level: ReadLevel,
    ) -> Result<RequestId, (T, SubmitError)> {
        self.submit(tag, Expected::Logs, |request| Request::FindLog { request, name, level })
    }

    /// Submits the question for at most `logs_max` logs behind a name; [`Response::LogsReply`]
    /// answers it.
    ///
    /// # Errors
    /// [`SubmitError`]; nothing was submitted then.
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

    /// Submits a follower with its first credit: [`Incoming::Pushed`] brings records until
    /// [`Incoming::Reply`] brings its end.
    ///
    /// # Errors
    /// [`SubmitError`]; nothing was submitted then.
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

    /// Gives a follower credit; nothing happens when it has ended.
    pub fn credit(&mut self, follower: RequestId, bytes: u32) {
        if self.is_ready() && self.slab.expected(follower) == Some(Expected::Follow) {
            let request = Request::Credit { request: follower, bytes };
            encode_request(&request, self.group, &mut self.encoder, &mut self.output);
        }
    }

    /// Asks a follower to end; nothing happens when it has ended.
    pub fn unfollow(&mut self, follower: RequestId) {
        if self.is_ready() && self.slab.expected(follower) == Some(Expected::Follow) {
            let request = Request::Unfollow { request: follower };
            encode_request(&request, self.group, &mut self.encoder, &mut self.output);
        }
    }

    /// Submits a request to give up the records of a lost slot; [`Response::Done`] answers it.
    ///
    /// # Errors
    /// [`SubmitError`]; nothing was submitted then.
    pub fn abandon(&mut self, tag: T, slot: u64) -> Result<RequestId, (T, SubmitError)> {
        self.submit(tag, Expected::Done, |request| Request::Abandon { request, slot })
    }

    /// Submits a [`Request::ConfirmClock`]; [`Response::Done`] answers it.
    ///
    /// # Errors
    /// [`SubmitError`]; nothing was submitted then.
    pub fn confirm_clock(&mut self, tag: T) -> Result<RequestId, (T, SubmitError)> {
        self.submit(tag, Expected::Done, |request| Request::ConfirmClock { request })
    }

    /// Submits a [`Request::ChangeMembers`]; [`Response::Done`] answers it when the change is done.
    ///
    /// # Errors
    /// [`SubmitError`]; nothing was submitted then.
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

    /// Submits a request about tokens, of which a new one must be valid. [`Response::Tokens`]
    /// answers a list and a check, [`Response::Appended`] a note, [`Response::Done`] the others.
    ///
    /// # Errors
    /// [`SubmitError`]; nothing was submitted then.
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

    /// Submits an encoded query of keys at a `level`, or without one the block of a change.
    /// [`Response::Keys`] answers it.
    ///
    /// # Errors
    /// [`SubmitError`]; nothing was submitted then.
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

    /// Submits a [`Request::Restore`]; [`Response::Done`] answers it.
    ///
    /// # Errors
    /// [`SubmitError`]; nothing was submitted then.
    pub fn restore(&mut self, tag: T, values: &[u8]) -> Result<RequestId, (T, SubmitError)> {
        let (size, limit) = (values.len(), self.limits().append_bytes_max as usize);
        if size > limit {
            return Err((tag, SubmitError::TooLarge { what: "values in bytes", size, limit }));
        }
        self.submit(tag, Expected::Done, |request| Request::Restore { request, values })
    }

    /// Submits a request to transfer the leadership to `to`.
    ///
    /// # Errors
    /// [`SubmitError`]; nothing was submitted then.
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
    /// As [`ClientConnection::append`].
    pub fn init(&mut self, tag: T, wait_ms: u32) -> Result<RequestId, (T, SubmitError)> {
        self.submit(tag, Expected::Init, |request| Request::Init { request, wait_ms })
    }

    /// Takes received bytes and hands out what they complete.
    ///
    /// # Errors
    /// [`ConnectionError`] when the server breaks the protocol: close the connection, then
    /// [`ClientConnection::drain`] it.
    pub fn receive(
        &mut self,
        bytes: &[u8],
        mut on_incoming: impl FnMut(Incoming<'_, T>),
    ) -> Result<(), ConnectionError> {
        let mut rest = bytes;
        while self.state != State::Ended {
            let ClientConnection { decoder, spare, slab, state, limits, plain, .. } = self;
            let result = match decoder.next(&mut rest, spare) {
                Ok(None) => return Ok(()),
                Err(error) => Err(error.into()),
                Ok(Some(frame)) if *state == State::Handshaking => {
                    finish_handshake(&frame, slab, state, limits, &mut on_incoming)
                }
                Ok(Some(frame)) => answer(&frame, slab, plain, &mut on_incoming),
            };
            if let Err(error) = result {
                self.state = State::Ended;
                return Err(error);
            }
        }
        Ok(())
    }

    /// Ends the connection and gives back the tags of all requests that were not answered: their
    /// outcome is unknown (they are in the output or beyond).
    pub fn drain(&mut self) -> impl Iterator<Item = T> + '_ {
        self.state = State::Ended;
        self.slab.drain()
    }
}

/// The size of the block that `records` make, of which each may have `record_max` bytes.
///
/// # Errors
/// When one has more.
pub(crate) fn block_size<R: AsRecord>(
    records: &[R],
    record_max: usize,
) -> Result<usize, SubmitError> {
    let mut block_size = 0;
    for record in records {
        let size = record.as_record().size();
        if size > record_max {
            let what = "a record in bytes";
            return Err(SubmitError::TooLarge { what, size, limit: record_max });
        }
        block_size += RECORD_PREFIX_SIZE + size;
    }
    Ok(block_size)
}

/// What a read asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadRequest {
    /// The log to be read.
    pub log: LogId,
    /// The first position wanted.
    pub from: Position,
    /// The most records wanted.
    pub records_max: u32,
    /// The most bytes of records (with their prefixes) wanted.
    pub bytes_max: u32,
    /// How fresh the records must be.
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

fn answer<T>(
    frame: &Frame<'_, ReusedBuffer>,
    slab: &mut Slab<T>,
    plain: &mut Vec<u8>,
    on_incoming: &mut impl FnMut(Incoming<'_, T>),
) -> Result<(), ConnectionError> {
    let mut response = decode_response(frame)?;
    if let Response::Records { block, .. } = &mut response {
        *block = decompress_records(block, plain)
            .map_err(|_| ConnectionError::WrongAnswer("its records cannot be decompressed"))?;
    }
    let id = response.id();
    let expected = slab.expected(id).ok_or(ConnectionError::UnknownRequest(id))?;
    match (&response, expected) {
        (Response::Records { .. }, Expected::Follow) => {
            let tag = slab.tag(id).ok_or(ConnectionError::UnknownRequest(id))?;
            on_incoming(Incoming::Pushed { tag, response });
            return Ok(());
        }
        (Response::Failed { .. }, _)
        | (Response::Records { .. }, Expected::Read)
        | (Response::TailReply { .. }, Expected::Tail)
        | (Response::StatusReply { .. }, Expected::Status)
        | (Response::SessionOpened { .. }, Expected::Session)
        | (Response::LogCreated { .. }, Expected::Created)
        | (Response::Trimmed { .. }, Expected::Trimmed)
        | (Response::LogsReply { .. }, Expected::Logs)
        | (Response::Tokens { .. } | Response::StoredTokens { .. }, Expected::Tokens)
        | (Response::Keys { .. }, Expected::Keys)
        | (Response::Done { .. }, Expected::Done | Expected::Follow)
        | (Response::LeadershipTransferred { .. }, Expected::Lead)
        | (Response::Founded { .. }, Expected::Init) => {}
        (Response::Appended { records, .. }, Expected::Append { records: asked }) => {
            // A void that comes after its append gets the append's own answer.
            if *records != asked && asked > 0 {
                let why = "another number of records than was appended";
                return Err(ConnectionError::WrongAnswer(why));
            }
        }
        // The request stays in flight: `drain` tells that its outcome is open.
        _ => return Err(ConnectionError::WrongAnswer("another kind of answer")),
    }
    let tag = slab.remove(id).ok_or(ConnectionError::UnknownRequest(id))?;
    on_incoming(Incoming::Reply { tag, response });
    Ok(())
}
