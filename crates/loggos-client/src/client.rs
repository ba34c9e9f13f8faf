//! The public interface of the async client.

mod group_end;
mod reads;
pub(crate) mod transactions;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use loggos_protocol::kafka::StoredBatch;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout_at};

use loggos_protocol::{
    APPEND_RECORDS_MAX, ClusterId, Compression, ErrorCode, FenceGuard, FenceToken, GROUPS_MAX,
    GroupId, HUGE_FEATURE_LEVEL, HUGE_RECORD_BYTES_MAX, LARGE_APPEND_BYTES_MAX, LogConfig, LogId,
    LogStatus, Position, ProducerBatch, RECORD_BYTES_MAX, ReadLevel, RefuseReason, is_huge_record,
    push_record_parts,
};

use crate::appending::appends::AppendRequest;
use crate::appending::block_headers::BlockHeaders;
use crate::appending::callers::{Job, QueuedAppend};
use crate::appending::chain::AppendChain;
use crate::appending::driver::SESSION_CLOSE_MAX;
use crate::error::{AppendError, ClientError, ProduceError};
use crate::idle_ids::IdleIds;
use crate::network::addresses::AddressBook;
use crate::network::connection::{SubmitError, block_size};
use crate::network::link::{Backoff, Boxed, Link};
use crate::network::session::{NoAnswer, Operation, Reply, Session};
use crate::new_record::AsRecord;
use crate::options::{AppendOptions, ClientOptions, ReadOptions};
use crate::reading::detour::{has_time_to_retry, set_clears_cache};
use crate::reading::find_time::find_time;
use crate::reading::follower::Follower;
use crate::sequences::Shared;
use group_end::GroupConnections;

/// The positions assigned to appended records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// The position of the first record. The others follow consecutively.
    pub first: Position,
    /// How many records there are.
    pub count: u32,
}

#[derive(Debug)]
struct Inner {
    /// The initial session nonce. All groups can share it, because each has its own session table.
    /// It is never 0, which means no nonce.
    nonce: u128,
    /// Shared by all groups: the targets may be gone by the time that a group is first needed.
    addresses: AddressBook,
    options: ClientOptions,
    /// Indexed by group. Each entry is created on first use.
    groups: Box<[OnceLock<GroupConnections>]>,
    /// The number of groups in the cluster, as reported by the first node reached.
    group_count: OnceLock<u16>,
    seeds: AtomicU64,
    keys: Shared,
    compression: watch::Sender<Compression>,
    withdraws_cancelled: Arc<AtomicBool>,
    orders_by_log: AtomicBool,
    allows_huge_records: AtomicBool,
    reads_uncommitted: bool,
    /// Whether every group is known to have the feature level of transactions.
    has_transactions: AtomicBool,
    idle_ids: IdleIds,
    /// How many unique numbers this client has drawn.
    draws: AtomicU64,
}

impl Inner {
    fn seed(&self) -> u64 {
        self.seeds.fetch_add(1, Ordering::Relaxed)
    }

    fn group(&self, group: GroupId) -> &GroupConnections {
        self.groups[usize::from(group.0)].get_or_init(|| GroupConnections::new(self, group))
    }
}

/// A client for one log of a cluster. Its clones, and clients derived from it for other logs, share
/// one connection and one session per group. Calls run concurrently and are pipelined. Appends to
/// the logs of one group take effect in call order. Appends that are queued at the same time are
/// merged into one request where possible, so there is no need to batch them by hand.
///
/// A call begins when its future is first polled. `join_all` and `buffered` start futures in order,
/// but spawned tasks and the branches of an unbiased `select!` start in any order.
///
/// Requires a `tokio` runtime with I/O and time enabled. Any call may be cancelled by dropping its
/// future; a cancelled append has an unknown outcome.
///
/// | for applications | start with |
/// |---|---|
/// | appending | [`append`](Self::append), [`append_if`](Self::append_if), [`fence`](Self::fence) |
/// | several logs at once | [`transaction`](Self::transaction) |
/// | reading | [`read`](Self::read), [`follow`](Self::follow), [`tail`](Self::tail) |
/// | logs | [`create_log`](Self::create_log), [`of_log`](Self::of_log), [`trim`](Self::trim) |
///
/// | for operators | start with |
/// |---|---|
/// | status | [`health`](Self::health), [`cluster_status`](Self::cluster_status) |
/// | members | [`init_at`](Self::init_at), [`change_members`](Self::change_members) |
/// | access tokens | [`create_token`](Self::create_token), [`revoke_token`](Self::revoke_token) |
/// | tiering | [`tier`](Self::tier) |
/// | compaction | [`set_compaction`](Self::set_compaction), [`compaction`](Self::compaction) |
#[derive(Clone, Debug)]
pub struct Client {
    inner: Arc<Inner>,
    log: LogId,
    /// How long an append may wait behind others that succeed. Zero adds nothing to its timeout.
    queue_timeout_ms: u32,
    chain: Option<AppendChain>,
    /// Whether reads return the placeholders of lost records.
    accepts_lost: bool,
}

/// Why [`Client::perform`] failed to get a definite reply.
enum Failure {
    /// The operation was never sent, or none of its attempts had an effect.
    NoEffect(ClientError),
    /// The operation was sent, and may have taken effect.
    Unknown(String),
}

/// # Connecting, and choosing a log
impl Client {
    /// Connects to one of `targets` (`host:port`), or the leader it points to.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if all targets refuse the connection, [`ClientError::Unavailable`]
    /// if none is reachable within `operation_timeout`, or [`ClientError::Options`] if the options
    /// are invalid.
    ///
    /// ```no_run
    /// # use loggos_client::{Client, ClientOptions};
    /// # async fn example() -> Result<(), loggos_client::ClientError> {
    /// let options = ClientOptions { cluster: Some("orders".to_owned()), ..Default::default() };
    /// let client = Client::connect(["10.0.0.1:7101", "10.0.0.2:7101"], options).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn connect<T: Into<String>>(
        targets: impl IntoIterator<Item = T>,
        options: ClientOptions,
    ) -> Result<Client, ClientError> {
        Client::open(targets.into_iter().map(Into::into).collect(), options, false).await
    }

    /// Like [`Client::connect`], but reads and subscriptions do not wait for open
    /// [transactions](crate::transaction). They also return the records of aborted ones, until
    /// those are removed.
    ///
    /// # Errors
    /// See [`Client::connect`].
    pub async fn connect_uncommitted<T: Into<String>>(
        targets: impl IntoIterator<Item = T>,
        options: ClientOptions,
    ) -> Result<Client, ClientError> {
        Client::open(targets.into_iter().map(Into::into).collect(), options, true).await
    }

    async fn open(
        targets: Vec<String>,
        options: ClientOptions,
        reads_uncommitted: bool,
    ) -> Result<Client, ClientError> {
        options.validate()?;
        if targets.is_empty() {
            return Err(ClientError::Options("at least one target is needed"));
        }
        let client = Client::unconnected(targets, options, reads_uncommitted);
        let homes = tokio::select! {
            biased;
            homes = client.group_count() => homes?,
            Some(homes) = Box::pin(client.count_homes_elsewhere()) => homes,
        };
        client.inner.group_count.get_or_init(|| homes);
        Ok(client)
    }

    /// With placement on, all replicas of group 0 may be down while other groups work. Once a node
    /// reports that, this fetches the map from any other group.
    async fn count_homes_elsewhere(&self) -> Option<u16> {
        self.link().unserved.notified().await;
        sleep(self.inner.options.connect_timeout).await;
        for group in 1..GROUPS_MAX as u16 {
            let client = self.of_group(GroupId(group));
            match client.link().try_targets(self.deadline()).await {
                Err(Some(ClientError::Refused { reason: RefuseReason::NoSuchGroup, .. })) => break,
                Err(_) => {}
                Ok(()) => {
                    if let Ok(Some(map)) = client.cluster_map().await {
                        return Some(map.homes);
                    }
                }
            }
        }
        None
    }

    /// A client of the cluster in `map`, which works even while no replica of group 0 answers.
    #[doc(hidden)]
    pub fn of_map(
        map: &loggos_protocol::placement::ClusterMap,
        more_targets: &[String],
        options: ClientOptions,
    ) -> Client {
        let targets = map.nodes.iter().map(|node| &node.address).chain(more_targets);
        let client = Client::unconnected(targets.cloned().collect(), options.for_control(), false);
        client.inner.addresses.bind(map.cluster);
        client.inner.group_count.get_or_init(|| map.control_group().0);
        client
    }

    fn unconnected(
        targets: Vec<String>,
        options: ClientOptions,
        reads_uncommitted: bool,
    ) -> Client {
        let nonce = options.transport.draw_client_nonce().max(1);
        let seed = options.client_id.unwrap_or(nonce) as u64;
        let addresses = AddressBook::new(targets);
        options.transport.own_cluster().inspect(|cluster| addresses.bind(*cluster));
        let inner = Inner {
            nonce,
            addresses,
            options,
            groups: (0..GROUPS_MAX).map(|_| OnceLock::new()).collect(),
            group_count: OnceLock::new(),
            seeds: AtomicU64::new(seed.rotate_left(32)),
            keys: Shared::new(nonce),
            compression: watch::Sender::default(),
            withdraws_cancelled: Arc::default(),
            orders_by_log: AtomicBool::new(false),
            allows_huge_records: AtomicBool::new(false),
            reads_uncommitted,
            has_transactions: AtomicBool::new(false),
            idle_ids: IdleIds::default(),
            draws: AtomicU64::new(0),
        };
        Client {
            inner: Arc::new(inner),
            log: LogId(0),
            queue_timeout_ms: 0,
            chain: None,
            accepts_lost: false,
        }
    }

    /// Closes the client's session, so that the cluster need not keep it until it times out. Waits
    /// only briefly and ignores failures, since the session expires anyway. Does nothing while
    /// other clones exist. Dropping the last handle closes the session in the background, provided
    /// that the runtime keeps running.
    pub async fn close(self) {
        let Some(inner) = Arc::into_inner(self.inner) else { return };
        let deadline = Instant::now() + SESSION_CLOSE_MAX;
        let groups = inner.groups.into_iter().filter_map(OnceLock::into_inner);

        // Drop all senders before waiting, so that the drivers close their sessions concurrently.
        let tasks: Vec<JoinHandle<()>> = groups.flat_map(GroupConnections::into_tasks).collect();
        for task in tasks {
            let _ = timeout_at(deadline, task).await;
        }
    }

    /// The log that this client appends to and reads from.
    pub fn log(&self) -> LogId {
        self.log
    }

    /// The cluster that this client's positions, revisions and log ids belong to. It is known once
    /// a read, an append or a lookup has succeeded, and never changes. A restore or a recovery
    /// gives a cluster a new id, so store it with any position that outlives the client.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.inner.addresses.cluster()
    }

    /// Returns a client for another log of the same cluster. Logs in the same group share a
    /// connection.
    ///
    /// ```no_run
    /// # use loggos_client::{Client, ClientError, LogConfig};
    /// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let orders = client.of_log(client.create_log(&LogConfig::named("orders")).await?);
    /// orders.append(&["the first order"]).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn of_log(&self, log: LogId) -> Client {
        Client { log, queue_timeout_ms: 0, ..self.clone() }
    }

    /// Returns a client for a group, for calls that do not concern a log, such as
    /// [`Client::status`] and [`Client::transfer_leadership`]. A client returned by
    /// [`Client::of_log`] uses that log's group.
    ///
    /// # Panics
    /// If the group number is higher than any cluster supports.
    pub fn of_group(&self, group: GroupId) -> Client {
        assert!(usize::from(group.0) < GROUPS_MAX, "group {group}");
        self.of_log(LogId::of_group(group, LogId(0)))
    }

    /// How many groups the cluster was formatted with. These are the *homes*, to which names are
    /// hashed. [`Client::groups`] also lists the groups that were added later.
    ///
    /// # Errors
    /// [`ClientError`] when no node can be reached.
    pub async fn group_count(&self) -> Result<u16, ClientError> {
        if let Some(count) = self.inner.group_count.get() {
            return Ok(*count);
        }
        let session = self.inner.group(GroupId(0)).link.session(self.deadline()).await?;
        let count = session.welcome.group_count;
        if !(1..=GROUPS_MAX).contains(&usize::from(count)) {
            let why = format!("a cluster of {count} groups");
            return Err(ClientError::BadAnswer { target: session.target.clone(), why });
        }
        Ok(*self.inner.group_count.get_or_init(|| count))
    }

    fn end(&self) -> &GroupConnections {
        self.inner.group(self.log.group())
    }

    /// The link to the group that holds the client's log.
    pub(crate) fn link(&self) -> &Arc<Link> {
        &self.end().link
    }

    /// Returns a client for the group that holds the log with this name.
    async fn of_name(&self, name: &str) -> Result<Client, ClientError> {
        Ok(self.of_group(GroupId::of_log_name(name, self.group_count().await?)))
    }

    /// The client's options, and the state that its key spaces share.
    pub(crate) fn for_keys(&self) -> (&ClientOptions, &Shared) {
        (&self.inner.options, &self.inner.keys)
    }

    pub(crate) fn idle_ids(&self) -> &IdleIds {
        &self.inner.idle_ids
    }

    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.inner.options.operation_timeout
    }
}

/// # Appending records to a log
impl Client {
    /// Appends `records` atomically and in order, and returns their positions once they are durable
    /// on a quorum. A record is either plain bytes or a [`NewRecord`](crate::NewRecord) with
    /// headers, a key or a timestamp.
    ///
    /// # Errors
    /// [`AppendError`]. Use [`AppendError::had_no_effect`] to check whether the append definitely
    /// did not happen.
    ///
    /// ```no_run
    /// # use loggos_client::{AppendError, Client};
    /// # async fn example(client: Client) {
    /// match client.append(&["a record", "another"]).await {
    ///     Ok(appended) => println!("from {}", appended.first),
    ///     Err(error) if error.had_no_effect() => println!("not appended: {error}"),
    ///     Err(error) => println!("perhaps appended: {error}"),
    /// }
    /// # }
    /// ```
    pub async fn append<R: AsRecord>(&self, records: &[R]) -> Result<Appended, AppendError> {
        self.append_if(AppendOptions::default(), records).await
    }

    /// Like [`Client::append`], with conditions that are checked when the append is applied. Either
    /// all of the records are appended or none are.
    ///
    /// # Errors
    /// The errors of [`Client::append`]. [`AppendError::TailMoved`] and [`AppendError::Fenced`]
    /// report which condition failed.
    ///
    /// ```no_run
    /// # use loggos_client::{AppendError, AppendOptions, Client, FenceToken, ReadLevel};
    /// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
    /// // Compare and append: succeeds only if no other writer has appended.
    /// let tail = client.tail(ReadLevel::ReadIndex).await?;
    /// let options = AppendOptions { if_tail: Some(tail), ..Default::default() };
    /// match client.append_if(options, &["mine"]).await {
    ///     Ok(appended) => assert_eq!(appended.first, tail),
    ///     Err(AppendError::TailMoved { tail }) => println!("somebody was faster: {tail}"),
    ///     Err(error) => return Err(error.into()),
    /// }
    /// // A writer that takes over fences off the previous one.
    /// let options = AppendOptions { fence: Some(FenceToken(8)), ..Default::default() };
    /// client.append_if(options, &["written by number 8"]).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn append_if<R: AsRecord>(
        &self,
        options: AppendOptions,
        records: &[R],
    ) -> Result<Appended, AppendError> {
        let block = block_of(records)
            .or_else(|error| self.huge_block_of(records, error))
            .map_err(AppendError::Invalid)?;
        let count = records.len() as u32;
        let AppendOptions { if_tail, fence } = options;
        let ask = AppendRequest { log: self.log, if_tail, fence, records: count, block };
        Ok(Appended { first: self.submit(ask).await?, count })
    }

    /// Encodes `records` if they are one huge record and that is allowed, or else returns `error`.
    #[cold]
    fn huge_block_of<R: AsRecord>(
        &self,
        records: &[R],
        error: SubmitError,
    ) -> Result<Bytes, SubmitError> {
        let ([record], true) = (records, self.inner.allows_huge_records.load(Ordering::Relaxed))
        else {
            return Err(error);
        };
        let mut block = Vec::with_capacity(block_size(records, HUGE_RECORD_BYTES_MAX)?);
        push_record_parts(&mut block, &record.as_record());
        Ok(block.into())
    }

    /// Lets this client and all its handles append records of up to 16 MiB. A record above 1 MiB
    /// must be alone in its append, and needs a log with a higher [`LogConfig::record_bytes_max`].
    ///
    /// The first use raises the cluster's feature level, as [`Client::set_compression`] does.
    ///
    /// # Errors
    /// When the cluster does not answer, or its level cannot be raised.
    pub async fn allow_huge_records(&self) -> Result<(), ClientError> {
        self.require_feature_level("a record above 1 MiB", HUGE_FEATURE_LEVEL).await?;
        self.inner.allows_huge_records.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Queues an append of the `records` records in `block`, which is encoded with
    /// [`loggos_protocol::push_record_parts`] and validated by the leader. Returns as soon as the
    /// append has its place in the client's order; await the result for its position. The queue is
    /// limited by count, so the caller should limit its bytes. These appends always use the
    /// client's session, whatever [`ClientOptions::exactly_once`] says, so they are not ordered
    /// with appends that have no session.
    ///
    /// With a `producer`, the batch takes effect once even if another client sends it again. Call
    /// [`Client::enable_producers`] first. A repetition of one of the producer's last five batches
    /// gets its original position, whatever the `options`. A batch that fails its `options` does
    /// not use up its sequences, so the batches behind it get [`ProduceError::SequenceGap`].
    pub async fn queue_block(
        &self,
        block: Bytes,
        records: u32,
        options: AppendOptions,
        producer: Option<ProducerBatch>,
    ) -> QueuedAppend {
        self.queue_producer_block((block, records), options, producer.map(Into::into), None).await
    }

    /// Like [`Client::queue_block`], but fails with [`ProduceError::GuardFailed`] unless `guard`
    /// holds when the append is applied. The cluster needs [`FenceGuard::FEATURE_LEVEL`].
    pub async fn queue_guarded_block(
        &self,
        block: Bytes,
        records: u32,
        options: AppendOptions,
        producer: Option<ProducerBatch>,
        guard: FenceGuard,
    ) -> QueuedAppend {
        if guard.log.group() != self.log.group() {
            let text = "a guard must name a log of the same group".to_owned();
            return QueuedAppend::failed(AppendError::Rejected {
                code: ErrorCode::BadRequest,
                text,
            });
        }
        self.queue_producer_block((block, records), options, producer.map(Into::into), Some(guard))
            .await
    }

    async fn queue_with_headers(
        &self,
        block: Bytes,
        records: u32,
        options: AppendOptions,
        headers: BlockHeaders,
    ) -> QueuedAppend {
        if let Err(error) = check_record_count(records as usize).and(check_block_size(block.len()))
            && StoredBatch::parse(&block).is_none()
            && !(self.inner.allows_huge_records.load(Ordering::Relaxed) && is_huge_record(&block))
        {
            return QueuedAppend::failed(AppendError::Invalid(error));
        }
        let AppendOptions { if_tail, fence } = options;
        let ask = AppendRequest { log: self.log, if_tail, fence, records, block };
        self.queue(true, ask, headers).await
    }

    /// Makes this client and all its handles stop sending and retrying an append once its future or
    /// its [`QueuedAppend`] is dropped. Use this in a proxy, whose client may have timed out and
    /// written newer records elsewhere. The outcome remains unknown: an attempt may already be on
    /// its way, or share a request with appends that must be retried.
    pub fn withdraw_cancelled_appends(&self) {
        self.inner.withdraws_cancelled.store(true, Ordering::Relaxed);
    }

    /// Lets the appends of this handle wait up to `queue_timeout` for their turn, even beyond the
    /// client's timeout, as long as the appends ahead of them keep succeeding.
    #[doc(hidden)]
    #[must_use]
    pub fn with_queue_timeout(self, queue_timeout: Duration) -> Client {
        Client {
            queue_timeout_ms: queue_timeout.as_millis().try_into().unwrap_or(u32::MAX),
            ..self
        }
    }

    /// Links the appends of this handle with the others of `chain`. They must use sessions.
    #[doc(hidden)]
    #[must_use]
    pub fn in_chain(self, chain: Option<AppendChain>) -> Client {
        Client { chain, ..self }
    }

    /// Gives up the order between different logs, for this client and its clones. Small appends to
    /// a quiet log can then pass bulk data for other logs, on a second connection to the group.
    /// This suits a client that serves independent writers. Call it before the first append.
    pub fn order_appends_by_log(&self) {
        self.inner.orders_by_log.store(true, Ordering::Relaxed);
    }

    /// Raises the cluster's feature level to [`ProducerBatch::FEATURE_LEVEL`] if it is lower, which
    /// cannot be undone. That needs an administrator's token, and every member must know the level.
    ///
    /// # Errors
    /// When the cluster does not answer, or its level cannot be raised.
    pub async fn enable_producers(&self) -> Result<(), ClientError> {
        self.require_feature_level("an idempotent producer", ProducerBatch::FEATURE_LEVEL).await
    }

    /// Compresses later appends of this client and of all its handles. Appends that are merged
    /// into a run are compressed together. Readers need no setting, and may be of any version.
    ///
    /// The first use raises the cluster's feature level to [`Compression::FEATURE_LEVEL`], which
    /// cannot be undone. That needs an administrator's token, and every member must know the level.
    ///
    /// # Errors
    /// When the cluster does not answer, or its level cannot be raised. The setting is unchanged.
    pub async fn set_compression(&self, compression: Compression) -> Result<(), ClientError> {
        if !compression.is_none() {
            self.require_feature_level("compression", Compression::FEATURE_LEVEL).await?;
        }
        self.inner.compression.send_replace(compression);
        Ok(())
    }

    /// Raises the log's fence to `token` without appending a record. Returns the log's tail.
    ///
    /// # Errors
    /// See [`Client::append_if`].
    pub async fn fence(&self, token: FenceToken) -> Result<Position, AppendError> {
        let fence = Some(token);
        let ask =
            AppendRequest { log: self.log, if_tail: None, fence, records: 0, block: Bytes::new() };
        self.submit(ask).await
    }

    async fn submit(&self, ask: AppendRequest) -> Result<Position, AppendError> {
        let has_session = self.inner.options.exactly_once;
        self.queue(has_session, ask, BlockHeaders::NONE).await.await.map_err(|error| match error {
            ProduceError::Append(error) => error,
            other => AppendError::Rejected { code: ErrorCode::BadRequest, text: other.to_string() },
        })
    }

    /// Queues an append, which fixes its order. Callers must not await anything before this call,
    /// or appends could be reordered.
    async fn queue(
        &self,
        has_session: bool,
        ask: AppendRequest,
        headers: BlockHeaders,
    ) -> QueuedAppend {
        let (deadline, (reply, answer)) = (self.deadline(), oneshot::channel());
        let queue_deadline = (self.queue_timeout_ms > 0)
            .then(|| Instant::now() + Duration::from_millis(self.queue_timeout_ms.into()));
        let chain = self.chain.clone();
        let job = Job { ask, headers, deadline, queue_deadline, chain, mark: 0, reply };
        let why = match self.end().send(&self.inner, job, has_session).await {
            Ok(()) => return QueuedAppend(answer),
            Err(error) => error.to_string(),
        };
        QueuedAppend::failed(AppendError::Unavailable(ClientError::Unavailable { why }))
    }
}

/// # Creating, finding and trimming logs
impl Client {
    /// Creates a log unless one with that name exists, and returns its id.
    ///
    /// # Errors
    /// [`ClientError`]
    pub async fn create_log(&self, config: &LogConfig) -> Result<LogId, ClientError> {
        config.validate().map_err(ClientError::Options)?;
        if config.record_bytes_max as usize > RECORD_BYTES_MAX {
            Box::pin(self.allow_huge_records()).await?;
        }
        let client = self.of_name(&config.name).await?;
        let create = Operation::CreateLog(config.clone());
        let mut asked = client.ask(&create).await;
        // The limit on logs is lower at feature level 0, so try to raise the level and retry.
        if matches!(asked, Err(ClientError::Server { code: ErrorCode::LimitReached, .. }))
            && Box::pin(self.raise_to_founders_level()).await == Ok(true)
        {
            asked = client.ask(&create).await;
        }
        match asked? {
            (Reply::LogCreated(log), _) => Ok(log),
            (other, target) => Err(bad_answer(target, &other)),
        }
    }

    /// Deletes a log and all of its records. Later appends and reads fail because the log does not
    /// exist. Returns whether the log existed. The result can also be `false` if a reply was lost
    /// and the retry found the log already deleted.
    ///
    /// # Errors
    /// [`ClientError`]
    pub async fn delete_log(&self, log: LogId) -> Result<bool, ClientError> {
        match self.of_log(log).ask(&Operation::DeleteLog(log)).await {
            Ok((Reply::Done, _)) => Ok(true),
            Err(ClientError::Server { code: ErrorCode::NoSuchLog, .. }) => Ok(false),
            Ok((other, target)) => Err(bad_answer(target, &other)),
            Err(error) => Err(error),
        }
    }

    /// Performs an operation whose reply carries no value.
    pub(crate) async fn ask_done(&self, operation: &Operation) -> Result<(), ClientError> {
        match self.ask(operation).await? {
            (Reply::Done, _) => Ok(()),
            (other, target) => Err(bad_answer(target, &other)),
        }
    }

    /// Like [`Client::trim`], for a position that the caller has got from this log. One beyond the
    /// tail drops all records.
    #[doc(hidden)]
    pub async fn trim_unchecked(
        &self,
        before: Position,
        fence: Option<FenceToken>,
    ) -> Result<Position, ClientError> {
        match self.ask(&Operation::Trim { log: self.log, before, fence }).await? {
            (Reply::Trimmed(first), _) => Ok(first),
            (other, target) => Err(bad_answer(target, &other)),
        }
    }

    /// Looks up a log by name. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// [`ClientError`]
    pub async fn find_log(
        &self,
        name: &str,
        level: ReadLevel,
    ) -> Result<Option<LogStatus>, ClientError> {
        let ask = Operation::FindLog { name: name.to_owned(), level };
        match self.of_name(name).await?.ask(&ask).await {
            Ok((Reply::Logs(logs), _)) => Ok(logs.into_iter().next()),
            Err(ClientError::Server { code: ErrorCode::NoSuchLog, .. }) => Ok(None),
            Ok((other, target)) => Err(bad_answer(target, &other)),
            Err(error) => Err(error),
        }
    }

    /// Lists all logs, sorted by name. Each group is queried separately, so the list is not a
    /// consistent snapshot across groups.
    ///
    /// # Errors
    /// [`ClientError`]
    pub async fn list_logs(&self, level: ReadLevel) -> Result<Vec<LogStatus>, ClientError> {
        self.list_logs_after("", usize::MAX, level).await
    }

    /// Like [`Client::list_logs`], but returns only the first `logs_max` logs whose names sort
    /// after `after`.
    ///
    /// # Errors
    /// [`ClientError`]
    pub async fn list_logs_after(
        &self,
        after: &str,
        logs_max: usize,
        level: ReadLevel,
    ) -> Result<Vec<LogStatus>, ClientError> {
        let mut all = Vec::new();
        for group in (0..self.group_count().await?).map(GroupId) {
            let of_group = self.of_group(group);
            all.append(&mut of_group.list_logs_of_group(after, logs_max, level).await?);
        }
        all.sort_by(|a: &LogStatus, b| a.name.cmp(&b.name));
        // Each group returned its own first `logs_max` logs, so the overall first ones are
        // included.
        all.truncate(logs_max);
        Ok(all)
    }

    pub(crate) async fn list_logs_of_group(
        &self,
        after: &str,
        logs_max: usize,
        level: ReadLevel,
    ) -> Result<Vec<LogStatus>, ClientError> {
        let mut all: Vec<LogStatus> = Vec::new();
        while all.len() < logs_max {
            let after = all.last().map_or(after, |log| &log.name).to_owned();
            // The server limits the size of a reply, so keep asking until a page is empty.
            let logs_max = u32::try_from(logs_max - all.len()).unwrap_or(0);
            match self.ask(&Operation::ListLogs { after, logs_max, level }).await? {
                (Reply::Logs(logs), _) if logs.is_empty() => break,
                (Reply::Logs(logs), _) => all.extend(logs),
                (other, target) => return Err(bad_answer(target, &other)),
            }
        }
        Ok(all)
    }
}

/// # Finding positions, and subscribing
impl Client {
    /// Returns the position of the first record that arrived at or after this time (in milliseconds
    /// since 1970), or the log's [stable position](Client::stable_position) if there is none. The
    /// search uses [`Record::timestamp_ms`], not client-supplied timestamps.
    ///
    /// This is a binary search that reads one record at a time: thirty reads for a billion records.
    ///
    /// # Errors
    /// [`ClientError`]
    ///
    /// [`Record::timestamp_ms`]: crate::Record::timestamp_ms
    pub async fn find_time(
        &self,
        timestamp_ms: u64,
        level: ReadLevel,
    ) -> Result<Position, ClientError> {
        let options = ReadOptions { level, records_max: 1, ..ReadOptions::default() };
        let tail = if self.inner.reads_uncommitted {
            self.tail(level).await?
        } else {
            self.stable_position(level).await?
        };
        let log = self.clone().with_lost_records();
        find_time(timestamp_ms, tail, |position| log.read(position, options)).await
    }

    /// Subscribes to the log starting at `from`. Every record is delivered once and in order, even
    /// across failures. If records are trimmed before delivery, the subscriber returns an error
    /// unless it is set to [skip them](Follower::skip_trimmed).
    pub fn follow(&self, from: Position) -> Follower {
        Follower::new(self.link().clone(), self.log, from, self.inner.seed(), self.accepts_lost)
    }

    /// The log's tail: the position that the next record will get.
    ///
    /// # Errors
    /// [`ClientError`]
    pub async fn tail(&self, level: ReadLevel) -> Result<Position, ClientError> {
        match self.ask(&Operation::Tail { log: self.log, level }).await? {
            (Reply::Tail(tail), _) => Ok(tail),
            (other, target) => Err(bad_answer(target, &other)),
        }
    }
}

impl Client {
    /// Performs any operation except an append, and retries until it gets a reply or times out. The
    /// operation must be read-only or safe to repeat.
    pub(crate) async fn ask(&self, operation: &Operation) -> Result<(Reply, String), ClientError> {
        reply_of(self.perform(operation, self.deadline()).await)
    }

    /// As [`Client::ask`], but retries while the tier's store is slow or unavailable.
    pub(crate) async fn ask_store(
        &self,
        mut operation: Operation,
    ) -> Result<(Reply, String), ClientError> {
        let (deadline, mut backoff) = (self.deadline(), Backoff::new(self.inner.seed()));
        loop {
            let (called_at, pause) = (Instant::now(), backoff.next());
            let outcome = self.perform(&operation, deadline).await;
            let is_outage =
                matches!(outcome, Ok((Reply::Failed { code: ErrorCode::Unavailable, .. }, _)));
            if !is_outage || !has_time_to_retry(called_at, pause, deadline) {
                return reply_of(outcome);
            }
            // The next attempt waits for the downloads that this one has started.
            set_clears_cache(&mut operation, false);
            sleep(pause).await;
        }
    }

    /// Sends `operation` to a node, and retries where that is safe. Returns the reply and the
    /// address of the node that sent it.
    fn perform<'a>(
        &'a self,
        operation: &'a Operation,
        deadline: Instant,
    ) -> Boxed<'a, Result<(Reply, String), Failure>> {
        Box::pin(async move {
            let (mut doubt, mut obstacle) = (None, None);
            let outcome =
                self.try_until_answered(operation, deadline, &mut doubt, &mut obstacle).await;
            match (outcome, doubt) {
                // Prefer an earlier obstacle to the timeout: the node that timed out was probably
                // waiting for the same object store or transaction.
                (Err(failure @ Failure::NoEffect(ClientError::Unavailable { .. })), None) => {
                    obstacle.ok_or(failure)
                }
                // The last attempt had no effect, but an earlier one may have had one.
                (Err(Failure::NoEffect(_)), Some(why)) => Err(Failure::Unknown(why)),
                (Ok((Reply::Failed { code, .. }, _)), Some(why))
                    if may_retry(operation, code)
                        || matches!(
                            code,
                            ErrorCode::Unauthenticated
                                | ErrorCode::Denied
                                | ErrorCode::DiskFull
                                | ErrorCode::Fenced
                        )
                        || matches!(
                            (code, operation),
                            (ErrorCode::LimitReached | ErrorCode::TooLarge, Operation::Keys(..))
                        ) =>
                {
                    Err(Failure::Unknown(why))
                }
                (outcome, _) => outcome,
            }
        })
    }

    /// The retry loop of [`Client::perform`]. Sets `doubt` to the reason that an attempt's outcome
    /// is unknown, and `obstacle` to the last retried error that was not the node's fault.
    async fn try_until_answered(
        &self,
        operation: &Operation,
        deadline: Instant,
        doubt: &mut Option<String>,
        obstacle: &mut Option<(Reply, String)>,
    ) -> Result<(Reply, String), Failure> {
        let link = self.link();
        let mut backoff = Backoff::new(self.inner.seed());
        let mut redirects = 0u32;
        loop {
            let session = link.session(deadline).await.map_err(Failure::NoEffect)?;
            match session.call(operation.clone(), deadline).await {
                // The object store has failed, not the leader. Use a separate connection to ask
                // other members, because switching nodes would disturb appends.
                Ok(failed) if failed.is_store_failure(session.welcome.node) => {
                    let detour = link.detour(&session.welcome, operation, &failed, deadline);
                    return Ok(Box::pin(detour).await.unwrap_or((failed, session.target.clone())));
                }
                Ok(Reply::Failed { code, leader, detail, text }) if may_retry(operation, code) => {
                    if code == ErrorCode::OutcomeUnknown && operation.has_effect() {
                        *doubt = Some(text.clone());
                    }
                    if code != ErrorCode::Overloaded {
                        link.move_from(&session, leader);
                    }
                    redirects += 1;
                    // Follow the first redirect immediately. Otherwise back off, to avoid a hot
                    // loop when nodes redirect in a circle or know no leader.
                    let at_once = redirects == 1 && leader.is_some();
                    let pause = if at_once { Duration::ZERO } else { backoff.next() };
                    let failed = Reply::Failed { code, leader, detail, text };
                    if timeout_at(deadline, sleep(pause)).await.is_err() {
                        return Ok((failed, session.target.clone()));
                    }
                    let is_held_up = code == ErrorCode::Overloaded
                        && matches!(operation, Operation::Read(_))
                        && deadline < Instant::now() + LAST_ATTEMPT_MAX;
                    if failed.is_store_error() || is_held_up {
                        *obstacle = Some((failed, session.target.clone()));
                    }
                }
                Ok(answer) => return Ok((answer, session.target.clone())),
                Err(lost) => {
                    if lost.sent && operation.has_effect() {
                        *doubt = Some(lost.why.clone());
                    }
                    self.after_loss(&session, lost)?;
                    if timeout_at(deadline, sleep(backoff.next())).await.is_err() {
                        let why = format!("{}: timed out", session.target);
                        return Err(Failure::NoEffect(ClientError::Unavailable { why }));
                    }
                }
            }
        }
    }

    /// Handles a request that got no reply. Returns `Ok` if it may be retried.
    fn after_loss(&self, session: &Arc<Session>, lost: NoAnswer) -> Result<(), Failure> {
        if lost.timed_out && lost.sent {
            // The node accepts requests but does not reply, so the next call tries another node.
            self.link().move_from(session, None);
        }
        match lost {
            NoAnswer { timed_out: true, why, .. } => {
                Err(Failure::NoEffect(ClientError::Unavailable { why }))
            }
            _ => Ok(()),
        }
    }
}

/// If a node has asked for a retry this shortly before a read's deadline, its reason explains the
/// failure better than the timeout of the last attempt does.
const LAST_ATTEMPT_MAX: Duration = Duration::from_secs(2);

/// Turns a failed call, and a reply that reports an error, into a [`ClientError`].
fn reply_of(outcome: Result<(Reply, String), Failure>) -> Result<(Reply, String), ClientError> {
    match outcome {
        Ok((Reply::Failed { code: ErrorCode::Trimmed, detail, .. }, _)) => {
            Err(ClientError::Trimmed { first: Position(detail) })
        }
        Ok((Reply::Failed { code, text, .. }, _)) => Err(ClientError::Server { code, text }),
        Ok((Reply::Bad(why), target)) => Err(ClientError::BadAnswer { target, why }),
        Ok(answered) => Ok(answered),
        Err(Failure::NoEffect(error)) => Err(error),
        Err(Failure::Unknown(why)) => Err(ClientError::OutcomeUnknown { why }),
    }
}

/// Whether it is safe and useful to retry `operation` after this error.
fn may_retry(operation: &Operation, code: ErrorCode) -> bool {
    if matches!(operation, Operation::Lead { .. }) {
        return code == ErrorCode::NotLeader;
    }
    code.is_retryable() || matches!(code, ErrorCode::Corrupted | ErrorCode::OutcomeUnknown)
}

pub(crate) fn bad_answer(target: String, answer: &Reply) -> ClientError {
    ClientError::BadAnswer { target, why: format!("{answer:?}") }
}

/// Encodes the records as one block, and checks the protocol's fixed limits. The connection later
/// checks the limits of its own server.
pub(crate) fn block_of<R: AsRecord>(records: &[R]) -> Result<Bytes, SubmitError> {
    check_record_count(records.len())?;
    let block_size = block_size(records, RECORD_BYTES_MAX)?;
    check_block_size(block_size)?;
    let mut block = Vec::with_capacity(block_size);
    records.iter().for_each(|record| push_record_parts(&mut block, &record.as_record()));
    Ok(block.into())
}

#[inline]
fn check_record_count(size: usize) -> Result<(), SubmitError> {
    let (what, limit) = ("a number of records", APPEND_RECORDS_MAX);
    match size {
        0 => Err(SubmitError::Empty),
        1..=APPEND_RECORDS_MAX => Ok(()),
        _ => Err(SubmitError::TooLarge { what, size, limit }),
    }
}

#[inline]
fn check_block_size(size: usize) -> Result<(), SubmitError> {
    let (what, limit) = ("an append in bytes", LARGE_APPEND_BYTES_MAX);
    if size > limit { Err(SubmitError::TooLarge { what, size, limit }) } else { Ok(()) }
}
