//! Subscriptions to a log. A node pushes records as they are applied, as long as the subscriber
//! grants credit. If the node or connection fails, another node resumes from the same position.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use loggos_protocol::transaction::BEYOND_EVERY_TAIL;
use loggos_protocol::{ErrorCode, LogId, Position, ReadLevel, Welcome};

use super::scan_check::ScanCheck;
use crate::error::ClientError;
use crate::network::connection::ReadRequest;
use crate::network::link::{Backoff, Link};
use crate::network::session::{Flow, Operation, Reply, ReplyTo, Session};
use crate::options::ReadOptions;
use crate::reading::records::{Record, RecordBatch, Walker};

/// The default number of record bytes that the node may send ahead of the subscriber.
const CREDIT_BYTES: u32 = 1024 * 1024;
/// After this long without a record the node is asked whether it is still in touch with a quorum.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// The subscriber switches nodes once this many consecutive silence checks find unsent records.
const WITHHELD_LIMIT_MIN: u32 = 2;
/// The limit on such checks doubles after each switch, up to this value. Otherwise the subscriber
/// would always leave before a slow object store returned its records or an error.
const WITHHELD_LIMIT_MAX: u32 = 8;

/// A subscriber that returns every record from a given position onwards, once and in order.
///
/// Incoming records are checked against the expected position, and a new connection resumes after
/// the last record received. So neither reconnecting nor switching to a lagging node causes gaps or
/// duplicates.
///
/// ```no_run
/// # use loggos_client::{Client, ClientError, Position};
/// # async fn example(client: Client) -> Result<(), ClientError> {
/// let mut follower = client.follow(Position(42));
/// while let Ok(record) = follower.next().await {
///     println!("{}: {:?}", record.position, record.bytes);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Follower {
    link: Arc<Link>,
    log: LogId,
    /// The position at which the next pushed batch must start.
    fetch_from: Position,
    fetched: Option<Walker>,
    stream: Option<Stream>,
    backoff: Backoff,
    skips_trimmed: bool,
    accepts_lost: bool,
    scan: ScanCheck,
    window_bytes: u32,
    /// The current limit on `Stream::withheld`. It is reset when the subscriber has caught up.
    withheld_limit: u32,
}

/// An active subscription on one node.
#[derive(Debug)]
struct Stream {
    session: Arc<Session>,
    flow: Flow,
    pushes: mpsc::UnboundedReceiver<Reply>,
    /// Bytes that were consumed but not yet returned to the node as credit.
    owed_bytes: u32,
    /// The number of consecutive silence checks that found unsent records on the node.
    withheld: u32,
}

impl Stream {
    /// Whether an open transaction holds up the record at `position`, as it would on any node.
    async fn awaits_outcome(&self, log: LogId, position: Position, deadline: Instant) -> bool {
        let ReadOptions { records_max, bytes_max, .. } = ReadOptions::default();
        let (from, level) = (BEYOND_EVERY_TAIL, ReadLevel::Local);
        let read = ReadRequest { log, from, records_max, bytes_max, level, wait_ms: 0 };
        let Ok(Reply::Records(batch)) = self.session.call(Operation::Read(read), deadline).await
        else {
            return false;
        };
        batch.stable() <= position && position < batch.tail()
    }

    /// Returns consumed bytes as credit, once enough have accumulated to justify a frame. This
    /// method is cancel safe.
    async fn give_credit(&mut self) {
        if self.owed_bytes >= CREDIT_BYTES / 4 {
            let (flow, bytes) = (self.flow.clone(), self.owed_bytes);
            // A closed connection is detected when `fetch` waits for the next push.
            let _ = self.session.submit(Operation::Credit { flow, bytes }, ReplyTo::Nobody).await;
            self.owed_bytes = 0;
        }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.session.try_submit(Operation::Unfollow { flow: self.flow.clone() });
    }
}

impl Follower {
    pub(crate) fn new(
        link: Arc<Link>,
        log: LogId,
        from: Position,
        seed: u64,
        accepts_lost: bool,
    ) -> Follower {
        let backoff = Backoff::new(seed);
        let (fetched, stream, skips_trimmed, withheld_limit) =
            (None, None, false, WITHHELD_LIMIT_MIN);
        Follower {
            link,
            log,
            fetch_from: from,
            fetched,
            stream,
            backoff,
            skips_trimmed,
            accepts_lost,
            window_bytes: CREDIT_BYTES,
            scan: ScanCheck::new(),
            withheld_limit,
        }
    }

    /// If the next record was trimmed, resumes at the oldest retained record instead of failing
    /// with [`ClientError::Trimmed`]. Skipped records show up as a gap in the positions.
    #[must_use]
    pub fn skip_trimmed(mut self) -> Follower {
        self.skips_trimmed = true;
        self
    }

    /// Lets the node send up to `bytes` ahead of the records that have been taken. The default and
    /// minimum is 1 MiB. A few mebibytes speed up a subscriber that is far behind.
    #[must_use]
    pub fn with_window(mut self, bytes: u32) -> Follower {
        self.window_bytes = bytes.max(CREDIT_BYTES);
        self
    }

    /// Continues an earlier scan of a compacted log. By default, a subscriber assumes that its
    /// caller has no state from the records before its first position.
    #[must_use]
    pub fn with_scan_check(mut self, scan: ScanCheck) -> Follower {
        self.scan = scan;
        self
    }

    /// The check that covers the records returned so far. A subscriber that
    /// [skips](Follower::skip_trimmed) trimmed records neither applies nor updates it.
    pub fn scan_check(&self) -> ScanCheck {
        self.scan
    }

    /// Drops the buffered records and the subscription, and continues from `position` at the next
    /// call. Unlike a new subscriber, this one still notices missed tombstones.
    #[doc(hidden)]
    pub fn rewind(&mut self, position: Position) {
        (self.fetch_from, self.fetched, self.stream) = (position, None, None);
    }

    /// Drops the subscription and what the node has pushed ahead, but keeps the current batch.
    #[doc(hidden)]
    pub fn suspend(&mut self) {
        self.stream = None;
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.link.options.operation_timeout
    }

    /// Waits indefinitely for the next record. This method is cancel safe: dropping the future
    /// loses no records.
    ///
    /// # Errors
    /// [`ClientError`] if no node has replied within the client's `operation_timeout`, the log does
    /// not exist, or the next record was trimmed ([`ClientError::Trimmed`], unless the subscriber
    /// [skips](Follower::skip_trimmed) trimmed records). Another call resumes at the same position.
    ///
    /// [`ClientError::Server`] names the object of a tiered record that is missing or damaged, or
    /// has been unavailable for `operation_timeout`. With [`ErrorCode::Trimmed`], it says that the
    /// subscriber has missed tombstones of a compacted log; see [`ScanCheck`]. With
    /// [`ErrorCode::Corrupted`], it may name a [lost](crate::Client::with_lost_records) record.
    pub async fn next(&mut self) -> Result<Record, ClientError> {
        loop {
            if let Some(record) = self.next_fetched()? {
                return Ok(record);
            }
            let batch = self.fetch().await?;
            self.fetched = Some(Walker::new(batch));
        }
    }

    /// Like [`Follower::next`], but returns one or more records. Any records already buffered by
    /// [`Follower::next`] are returned first.
    ///
    /// # Errors
    /// See [`Follower::next`].
    pub async fn next_batch(&mut self) -> Result<Vec<Record>, ClientError> {
        let mut records = vec![self.next().await?];
        records.extend(std::iter::from_fn(|| self.next_fetched().ok()?));
        Ok(records)
    }

    /// The next buffered record. After an error, the next call finds the same lost record.
    fn next_fetched(&mut self) -> Result<Option<Record>, ClientError> {
        match self.fetched.as_mut().and_then(Walker::next) {
            Some(record) if !self.accepts_lost && record.is_lost() => {
                self.rewind(record.position);
                Err(ClientError::lost(record.position))
            }
            next => Ok(next),
        }
    }

    /// Returns the next pushed batch. This method is cancel safe. It bypasses the records that
    /// [`Follower::next`] has buffered.
    #[doc(hidden)]
    pub async fn fetch(&mut self) -> Result<RecordBatch, ClientError> {
        // An idle log is not a failure: each successful silence check extends this deadline.
        let mut deadline = self.deadline();
        let mut store_deadline = None;
        loop {
            let Some(stream) = &mut self.stream else {
                self.stream = Some(self.open(deadline).await?);
                continue;
            };
            stream.give_credit().await;
            match timeout(SILENCE_MAX, stream.pushes.recv()).await {
                Ok(Some(Reply::Records(batch))) if batch.first() == self.fetch_from => {
                    stream.owed_bytes += batch.block_bytes() as u32;
                    stream.withheld = 0;
                    if batch.next() >= batch.tail() {
                        self.withheld_limit = WITHHELD_LIMIT_MIN;
                    }
                    return self.accept(batch);
                }
                Ok(Some(Reply::Failed { code: ErrorCode::NoSuchLog, text, .. })) => {
                    let session = stream.session.clone();
                    self.stream = None;
                    // A lagging replica does not know a new log yet.
                    let tail = Operation::Tail { log: self.log, level: ReadLevel::ReadIndex };
                    let confirmed = session.call(tail, self.deadline()).await;
                    if let Ok(Reply::Failed { code, text, .. }) = confirmed
                        && matches!(code, ErrorCode::NoSuchLog | ErrorCode::Denied)
                    {
                        return Err(ClientError::Server { code, text });
                    }
                    self.link.move_from(&session, None);
                    self.leave(format!("{} lags: {text}", session.target), deadline).await?;
                }
                Ok(Some(Reply::Failed { code: code @ ErrorCode::Denied, text, .. })) => {
                    self.stream = None;
                    return Err(ClientError::Server { code, text });
                }
                Ok(Some(Reply::Failed { code: ErrorCode::Trimmed, detail, .. }))
                    if Position(detail) > self.fetch_from =>
                {
                    self.stream = None;
                    let first = Position(detail);
                    if !self.skips_trimmed {
                        return Err(ClientError::Trimmed { first });
                    }
                    self.fetch_from = first;
                }
                // Only the object store has failed, so keep the connection, which other calls
                // share.
                Ok(Some(ref failed @ Reply::Failed { code, ref text, .. }))
                    if failed.is_store_failure(stream.session.welcome.node) =>
                {
                    let session = stream.session.clone();
                    self.stream = None;
                    if let Some(batch) = self.read_elsewhere(&session.welcome, failed).await {
                        return self.accept(batch);
                    }
                    let retry_at = Instant::now() + self.backoff.next();
                    if code == ErrorCode::Corrupted
                        || retry_at >= *store_deadline.get_or_insert(deadline)
                    {
                        return Err(ClientError::Server { code, text: text.clone() });
                    }
                    sleep_until(retry_at).await;
                }
                Ok(Some(other)) => {
                    let why = format!("{} sends {other:?}", stream.session.target);
                    self.leave(why, deadline).await?;
                }
                Ok(None) => {
                    let why = stream.session.lost(true).why;
                    self.leave(why, deadline).await?;
                }
                Err(_) => match self.check_silence().await {
                    Ok(()) => deadline = self.deadline(),
                    Err(why) => self.leave(why, deadline).await?,
                },
            }
        }
    }

    fn accept(&mut self, batch: RecordBatch) -> Result<RecordBatch, ClientError> {
        if !self.skips_trimmed {
            self.scan.check(&batch).inspect_err(|_| self.stream = None)?;
        }
        self.fetch_from = batch.next();
        self.backoff.reset();
        Ok(batch)
    }

    /// Reads the next records from another member, after the object store has failed on the node
    /// that `known` describes.
    async fn read_elsewhere(&self, known: &Welcome, failure: &Reply) -> Option<RecordBatch> {
        let ReadOptions { records_max, bytes_max, .. } = ReadOptions::default();
        let (log, from, level) = (self.log, self.fetch_from, ReadLevel::Local);
        let read =
            Operation::Read(ReadRequest { log, from, records_max, bytes_max, level, wait_ms: 0 });
        match Box::pin(self.link.detour(known, &read, failure, self.deadline())).await? {
            (Reply::Records(batch), _) if batch.first() == from => Some(batch),
            _ => None,
        }
    }

    async fn open(&self, deadline: Instant) -> Result<Stream, ClientError> {
        let session = self.link.session(deadline).await?;
        let (to, pushes) = mpsc::unbounded_channel();
        let flow = Flow::default();
        let log = self.log;
        let follow =
            Operation::Follow { log, from: self.fetch_from, credit_bytes: self.window_bytes };
        let reply = ReplyTo::Follow { flow: flow.clone(), to };
        // A closed connection is detected when `fetch` waits for the first push.
        let submitted = timeout_at(deadline, session.submit(follow, reply)).await;
        if submitted.is_err() {
            let why = format!("{} accepts no requests", session.target);
            return Err(ClientError::Unavailable { why });
        }
        Ok(Stream { session, flow, pushes, owed_bytes: 0, withheld: 0 })
    }

    /// Checks that a silent node still reaches a quorum and is not holding back records. A node
    /// with a hung disk can report the tail but cannot read the records below it. New records may
    /// still be in transit, so a single check that finds unsent records is not a failure.
    async fn check_silence(&mut self) -> Result<(), String> {
        let timeout = self.link.options.operation_timeout;
        let Some(stream) = &mut self.stream else { return Ok(()) };
        let answer = loop {
            let tail = Operation::Tail { log: self.log, level: ReadLevel::ReadIndex };
            let before = stream.session.received_bytes();
            match stream.session.call(tail, Instant::now() + timeout).await {
                // Bytes are still arriving: on a slow network, a large push delays the replies
                // behind it. Reconnecting would restart the same push for ever.
                Err(lost) if lost.timed_out && stream.session.received_bytes() > before => {}
                answer => break answer,
            }
        };
        match answer {
            Ok(Reply::Tail(tail)) => {
                let deadline = Instant::now() + timeout;
                let withholds = tail > self.fetch_from
                    && !stream.awaits_outcome(self.log, self.fetch_from, deadline).await;
                stream.withheld = if withholds { stream.withheld + 1 } else { 0 };
                if stream.withheld < self.withheld_limit {
                    return Ok(());
                }
                self.withheld_limit = WITHHELD_LIMIT_MAX.min(2 * self.withheld_limit);
                let target = &stream.session.target;
                Err(format!("{target} does not send the records from {} on", self.fetch_from))
            }
            Ok(other) => Err(format!("{} answers {other:?}", stream.session.target)),
            Err(lost) => Err(lost.why),
        }
    }

    /// Ends the subscription, directs the link to another node, and backs off.
    async fn leave(&mut self, why: String, deadline: Instant) -> Result<(), ClientError> {
        if let Some(stream) = self.stream.take() {
            self.link.move_from(&stream.session, None);
        }
        match timeout_at(deadline, sleep(self.backoff.next())).await {
            Ok(()) => Ok(()),
            Err(_) => Err(ClientError::Unavailable { why }),
        }
    }
}
