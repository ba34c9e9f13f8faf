//! A blocking client with the same methods as the async client.

use std::pin::{Pin, pin};
use std::sync::Arc;

use tokio::runtime::Builder;

use loggos_protocol::{
    ClusterId, Compression, FenceToken, GroupId, LogConfig, LogId, LogStatus, Member, MemberChange,
    MemberRole, NodeId, NodeStatus, Position, ReadLevel, Retention, Secret, Token,
};

use crate::{
    AppendError, AppendOptions, Appended, AsRecord, ClientError, ClientOptions, ClusterStatus,
    ReadOptions, Record, RecordBatch, TrimError,
};

/// Hides the type of each future from tokio, whose event loop would otherwise be compiled again for
/// every blocking call.
#[derive(Debug)]
struct Runtime(tokio::runtime::Runtime);

impl Runtime {
    fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        let (future, mut output) = (pin!(future), None);
        self.run(pin!(async { output = Some(future.await) }));
        output.expect("the future has completed")
    }

    fn run(&self, future: Pin<&mut dyn Future<Output = ()>>) {
        self.0.block_on(future);
    }
}

/// A blocking client for one cluster. Clones share its connection and its runtime, which runs on
/// the calling threads and only during a call.
///
/// ```no_run
/// use loggos_client::{ClientOptions, blocking::Client};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let client = Client::connect(["127.0.0.1:7101"], ClientOptions::default())?;
/// let appended = client.append(&["a record"])?;
/// println!("at {}", appended.first);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Client {
    client: crate::Client,
    runtime: Arc<Runtime>,
}

impl Client {
    /// The blocking version of [`crate::Client::connect`].
    ///
    /// # Errors
    /// The same as for the async method, and [`ClientError::Unavailable`] if an event loop cannot
    /// be created.
    ///
    /// # Panics
    /// If called from within an async runtime. This applies to every blocking call.
    pub fn connect<T: Into<String>>(
        targets: impl IntoIterator<Item = T>,
        options: ClientOptions,
    ) -> Result<Client, ClientError> {
        let runtime =
            Builder::new_current_thread().enable_all().build().map(Runtime).map_err(|error| {
                ClientError::Unavailable { why: format!("no event loop: {error}") }
            })?;
        let client = runtime.block_on(crate::Client::connect(targets, options))?;
        Ok(Client { client, runtime: Arc::new(runtime) })
    }

    /// The blocking version of [`crate::Client::set_compression`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn set_compression(&self, compression: Compression) -> Result<(), ClientError> {
        self.runtime.block_on(self.client.set_compression(compression))
    }

    /// See [`crate::Client::allow_huge_records`].
    ///
    /// # Errors
    /// When the cluster does not answer, or its feature level cannot be raised.
    pub fn allow_huge_records(&self) -> Result<(), ClientError> {
        self.block_on(async |client| client.allow_huge_records().await)
    }

    /// Closes the session. See [`crate::Client::close`].
    pub fn close(self) {
        self.runtime.block_on(self.client.close());
    }

    /// Runs `work` with the asynchronous client, and blocks until it is done. This gives access to
    /// calls that have no blocking form, such as those of [key spaces](crate::kv).
    pub fn block_on<T>(&self, work: impl AsyncFnOnce(&crate::Client) -> T) -> T {
        self.runtime.block_on(work(&self.client))
    }

    /// The blocking version of [`crate::Client::append`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn append<R: AsRecord>(&self, records: &[R]) -> Result<Appended, AppendError> {
        self.runtime.block_on(self.client.append(records))
    }

    /// The blocking version of [`crate::Client::append_if`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn append_if<R: AsRecord>(
        &self,
        options: AppendOptions,
        records: &[R],
    ) -> Result<Appended, AppendError> {
        self.runtime.block_on(self.client.append_if(options, records))
    }

    /// The blocking version of [`crate::Client::fence`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn fence(&self, token: FenceToken) -> Result<Position, AppendError> {
        self.runtime.block_on(self.client.fence(token))
    }

    /// The log that this client appends to and reads from.
    pub fn log(&self) -> LogId {
        self.client.log()
    }

    /// Returns a client for another log. See [`crate::Client::of_log`].
    pub fn of_log(&self, log: LogId) -> Client {
        Client { client: self.client.of_log(log), runtime: self.runtime.clone() }
    }

    /// The blocking version of [`crate::Client::with_lost_records`].
    #[must_use]
    pub fn with_lost_records(self) -> Client {
        Client { client: self.client.with_lost_records(), ..self }
    }

    /// The blocking version of [`crate::Client::of_group`].
    ///
    /// # Panics
    /// The same as for the async method.
    pub fn of_group(&self, group: GroupId) -> Client {
        Client { client: self.client.of_group(group), runtime: self.runtime.clone() }
    }

    /// The blocking version of [`crate::Client::group_count`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn group_count(&self) -> Result<u16, ClientError> {
        self.runtime.block_on(self.client.group_count())
    }

    /// The blocking version of [`crate::Client::groups`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn groups(&self) -> Result<Vec<GroupId>, ClientError> {
        self.runtime.block_on(self.client.groups())
    }

    /// The blocking version of [`crate::Client::subscribe_group`].
    ///
    /// # Errors
    /// The same as for the async method.
    #[doc(hidden)]
    pub fn subscribe_group(&self, group: GroupId) -> Result<(), ClientError> {
        self.runtime.block_on(self.client.subscribe_group(group))
    }

    /// The blocking version of [`crate::Client::create_spread_log`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn create_spread_log(&self, config: &LogConfig) -> Result<LogId, ClientError> {
        self.runtime.block_on(self.client.create_spread_log(config))
    }

    /// The blocking version of [`crate::Client::create_log`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn create_log(&self, config: &LogConfig) -> Result<LogId, ClientError> {
        self.runtime.block_on(self.client.create_log(config))
    }

    /// The blocking version of [`crate::Client::delete_log`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn delete_log(&self, log: LogId) -> Result<bool, ClientError> {
        self.runtime.block_on(self.client.delete_log(log))
    }

    /// The blocking version of [`crate::Client::set_retention`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn set_retention(&self, retention: Retention) -> Result<(), ClientError> {
        self.runtime.block_on(self.client.set_retention(retention))
    }

    /// The blocking version of [`crate::Client::force_retention`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn force_retention(&self, retention: Retention) -> Result<(), ClientError> {
        self.runtime.block_on(self.client.force_retention(retention))
    }

    /// The blocking version of [`crate::Client::trim`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn trim(
        &self,
        before: Position,
        fence: Option<FenceToken>,
    ) -> Result<Position, ClientError> {
        self.runtime.block_on(self.client.trim(before, fence))
    }

    /// The blocking version of [`crate::Client::trim_strict`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn trim_strict(
        &self,
        before: Position,
        fence: Option<FenceToken>,
    ) -> Result<Position, TrimError> {
        self.runtime.block_on(self.client.trim_strict(before, fence))
    }

    /// The blocking version of [`crate::Client::trim_all`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn trim_all(&self, fence: Option<FenceToken>) -> Result<Position, ClientError> {
        self.runtime.block_on(self.client.trim_all(fence))
    }

    /// The blocking version of [`crate::Client::find_log`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn find_log(&self, name: &str, level: ReadLevel) -> Result<Option<LogStatus>, ClientError> {
        self.runtime.block_on(self.client.find_log(name, level))
    }

    /// The blocking version of [`crate::Client::list_logs`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn list_logs(&self, level: ReadLevel) -> Result<Vec<LogStatus>, ClientError> {
        self.runtime.block_on(self.client.list_logs(level))
    }

    /// The blocking version of [`crate::Client::list_logs_after`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn list_logs_after(
        &self,
        after: &str,
        logs_max: usize,
        level: ReadLevel,
    ) -> Result<Vec<LogStatus>, ClientError> {
        self.runtime.block_on(self.client.list_logs_after(after, logs_max, level))
    }

    /// The blocking version of [`crate::Client::read`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn read(&self, from: Position, options: ReadOptions) -> Result<RecordBatch, ClientError> {
        self.runtime.block_on(self.client.read(from, options))
    }

    /// The blocking version of [`crate::Client::find_time`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn find_time(&self, timestamp_ms: u64, level: ReadLevel) -> Result<Position, ClientError> {
        self.runtime.block_on(self.client.find_time(timestamp_ms, level))
    }

    /// Subscribes to the log. See [`crate::Client::follow`].
    pub fn follow(&self, from: Position) -> Follower {
        Follower { follower: self.client.follow(from), runtime: self.runtime.clone() }
    }

    /// The cluster that this client's positions belong to. See [`crate::Client::cluster_id`].
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.client.cluster_id()
    }

    /// The blocking version of [`crate::Client::tail`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn tail(&self, level: ReadLevel) -> Result<Position, ClientError> {
        self.runtime.block_on(self.client.tail(level))
    }

    /// The blocking version of [`crate::Client::status`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn status(&self) -> Result<NodeStatus, ClientError> {
        self.runtime.block_on(self.client.status())
    }

    /// The blocking version of [`crate::Client::cluster_status`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn cluster_status(&self) -> Result<ClusterStatus, ClientError> {
        self.runtime.block_on(self.client.cluster_status())
    }

    /// The blocking version of [`crate::Client::list_logs_at_one_slot`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn list_logs_at_one_slot(&self) -> Result<Vec<LogStatus>, ClientError> {
        self.runtime.block_on(self.client.list_logs_at_one_slot())
    }

    /// The blocking version of [`crate::Client::restore`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn restore(&self, values: bytes::Bytes) -> Result<(), ClientError> {
        self.runtime.block_on(self.client.restore(values))
    }

    /// The blocking version of [`crate::Client::identify`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn identify(
        &self,
        node: NodeId,
        address: &str,
        role: MemberRole,
    ) -> Result<Member, ClientError> {
        self.runtime.block_on(self.client.identify(node, address, role))
    }

    /// The blocking version of [`crate::Client::change_members`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn change_members(
        &self,
        steps: &[MemberChange],
        options: crate::ChangeOptions,
        on_wait: impl FnMut(GroupId, &str),
    ) -> Result<(), ClientError> {
        self.runtime.block_on(self.client.change_members(steps, options, on_wait))
    }

    /// The blocking version of [`crate::Client::abandon`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn abandon(&self, slot: u64) -> Result<(), ClientError> {
        self.runtime.block_on(self.client.abandon(slot))
    }

    /// The blocking version of [`crate::Client::abandon_on_member`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn abandon_on_member(&self, node: NodeId, slot: u64) -> Result<(), ClientError> {
        self.runtime.block_on(self.client.abandon_on_member(node, slot))
    }

    /// The blocking version of [`crate::Client::transfer_leadership`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn transfer_leadership(&self, to: NodeId) -> Result<(), ClientError> {
        self.runtime.block_on(self.client.transfer_leadership(to))
    }

    /// The blocking version of [`crate::Client::init_at`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn init_at(&self, target: &str) -> Result<ClusterId, ClientError> {
        self.runtime.block_on(self.client.init_at(target))
    }

    /// The blocking version of [`crate::Client::status_of`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn status_of(&self, target: &str) -> Result<NodeStatus, ClientError> {
        self.runtime.block_on(self.client.status_of(target))
    }

    /// The blocking version of [`crate::Client::status_of_member`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn status_of_member(&self, node: NodeId) -> Result<NodeStatus, ClientError> {
        self.runtime.block_on(self.client.status_of_member(node))
    }

    /// The blocking version of [`crate::Client::create_certificate_token`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn create_certificate_token(
        &self,
        token: &Token,
        subject: &str,
    ) -> Result<(), ClientError> {
        self.runtime.block_on(self.client.create_certificate_token(token, subject))
    }

    /// The blocking version of [`crate::Client::create_token`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn create_token(&self, token: &Token) -> Result<Secret, ClientError> {
        self.runtime.block_on(self.client.create_token(token))
    }

    /// The blocking version of [`crate::Client::grant`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn grant(&self, name: &str, entries: &[String]) -> Result<(), ClientError> {
        self.runtime.block_on(self.client.grant(name, entries))
    }

    /// The blocking version of [`crate::Client::withdraw`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn withdraw(&self, name: &str, entries: &[String]) -> Result<(), ClientError> {
        self.runtime.block_on(self.client.withdraw(name, entries))
    }

    /// The blocking version of [`crate::Client::revoke_token`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn revoke_token(&self, name: &str) -> Result<bool, ClientError> {
        self.runtime.block_on(self.client.revoke_token(name))
    }

    /// The blocking version of [`crate::Client::list_tokens`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn list_tokens(&self) -> Result<Vec<Token>, ClientError> {
        self.runtime.block_on(self.client.list_tokens())
    }

    /// The blocking version of [`crate::Client::members`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn members(&self) -> Result<Vec<(NodeId, String)>, ClientError> {
        self.runtime.block_on(self.client.members())
    }
}

/// A subscriber that returns records as they are appended. See [`crate::Follower`].
#[derive(Debug)]
pub struct Follower {
    follower: crate::Follower,
    runtime: Arc<Runtime>,
}

impl Follower {
    /// Skips trimmed records instead of failing. See [`crate::Follower::skip_trimmed`].
    #[must_use]
    pub fn skip_trimmed(self) -> Follower {
        Follower { follower: self.follower.skip_trimmed(), ..self }
    }

    /// The blocking version of [`crate::Follower::next`].
    ///
    /// # Errors
    /// The same as for the async method.
    // This is not an `Iterator`: a subscription never ends, and can continue after an error.
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> Result<Record, ClientError> {
        self.runtime.block_on(self.follower.next())
    }

    /// The blocking version of [`crate::Follower::next_batch`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn next_batch(&mut self) -> Result<Vec<Record>, ClientError> {
        self.runtime.block_on(self.follower.next_batch())
    }
}
