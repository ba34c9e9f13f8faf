//! The client for threads: the same calls, each of which blocks until it is done.

use std::sync::Arc;

use tokio::runtime::{Builder, Runtime};

use loggos_protocol::{
    ClusterId, Compression, FenceToken, GroupId, LogConfig, LogId, LogStatus, Member, MemberChange,
    MemberRole, NodeId, NodeStatus, Position, ReadLevel, Retention, Secret, Token,
};

use crate::{
    AppendError, AppendOptions, Appended, AsRecord, ClientError, ClientOptions, ClusterStatus,
    ReadOptions, Record, RecordBatch, TrimError,
};

/// A client of one cluster that blocks. Clones share its connection and its runtime, which runs
/// on the calling threads, and only while a call is going on.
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
    /// As [`crate::Client::connect`].
    ///
    /// # Errors
    /// As there; also [`ClientError::Unavailable`] when the process can have no event loop.
    ///
    /// # Panics
    /// This and every other call, when called from within an async runtime.
    pub fn connect<T: Into<String>>(
        targets: impl IntoIterator<Item = T>,
        options: ClientOptions,
    ) -> Result<Client, ClientError> {
        let runtime = Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| ClientError::Unavailable { why: format!("no event loop: {error}") })?;
        let client = runtime.block_on(crate::Client::connect(targets, options))?;
        Ok(Client { client, runtime: Arc::new(runtime) })
    }

    /// As [`crate::Client::set_compression`].
    ///
    /// # Errors
    /// As there.
    pub fn set_compression(&self, compression: Compression) -> Result<(), ClientError> {
        self.runtime.block_on(self.client.set_compression(compression))
    }

    /// As [`crate::Client::close`]: ends the session.
    pub fn close(self) {
        self.runtime.block_on(self.client.close());
    }

    /// Runs `work` with the asynchronous client, and blocks until it is done. This gives access to
    /// calls that have no blocking form, such as those of [key spaces](crate::kv).
    pub fn block_on<T>(&self, work: impl AsyncFnOnce(&crate::Client) -> T) -> T {
        self.runtime.block_on(work(&self.client))
    }

    /// As [`crate::Client::append`].
    ///
    /// # Errors
    /// As there.
    pub fn append<R: AsRecord>(&self, records: &[R]) -> Result<Appended, AppendError> {
        self.runtime.block_on(self.client.append(records))
    }

    /// As [`crate::Client::append_if`].
    ///
    /// # Errors
    /// As there.
    pub fn append_if<R: AsRecord>(
        &self,
        options: AppendOptions,
        records: &[R],
    ) -> Result<Appended, AppendError> {
        self.runtime.block_on(self.client.append_if(options, records))
    }

    /// As [`crate::Client::fence`].
    ///
    /// # Errors
    /// As there.
    pub fn fence(&self, token: FenceToken) -> Result<Position, AppendError> {
        self.runtime.block_on(self.client.fence(token))
    }

    /// The log that it appends to and reads.
    pub fn log(&self) -> LogId {
        self.client.log()
    }

    /// A client of another log: as [`crate::Client::of_log`].
    pub fn of_log(&self, log: LogId) -> Client {
        Client { client: self.client.of_log(log), runtime: self.runtime.clone() }
    }

    /// As [`crate::Client::of_group`].
    ///
    /// # Panics
    /// As there.
    pub fn of_group(&self, group: GroupId) -> Client {
        Client { client: self.client.of_group(group), runtime: self.runtime.clone() }
    }

    /// As [`crate::Client::group_count`].
    ///
    /// # Errors
    /// As there.
    pub fn group_count(&self) -> Result<u16, ClientError> {
        self.runtime.block_on(self.client.group_count())
    }

    /// As [`crate::Client::create_log`].
    ///
    /// # Errors
    /// As there.
    pub fn create_log(&self, config: &LogConfig) -> Result<LogId, ClientError> {
        self.runtime.block_on(self.client.create_log(config))
    }

    /// As [`crate::Client::delete_log`].
    ///
    /// # Errors
    /// As there.
    pub fn delete_log(&self, log: LogId) -> Result<bool, ClientError> {
        self.runtime.block_on(self.client.delete_log(log))
    }

    /// As [`crate::Client::set_retention`].
    ///
    /// # Errors
    /// As there.
    pub fn set_retention(&self, retention: Retention) -> Result<(), ClientError> {
        self.runtime.block_on(self.client.set_retention(retention))
    }

    /// As [`crate::Client::trim`].
    ///
    /// # Errors
    /// As there.
    pub fn trim(
        &self,
        before: Position,
        fence: Option<FenceToken>,
    ) -> Result<Position, ClientError> {
        self.runtime.block_on(self.client.trim(before, fence))
    }

    /// As [`crate::Client::trim_strict`].
    ///
    /// # Errors
    /// As there.
    pub fn trim_strict(
        &self,
        before: Position,
        fence: Option<FenceToken>,
    ) -> Result<Position, TrimError> {
        self.runtime.block_on(self.client.trim_strict(before, fence))
    }

    /// As [`crate::Client::trim_all`].
    ///
    /// # Errors
    /// As there.
    pub fn trim_all(&self, fence: Option<FenceToken>) -> Result<Position, ClientError> {
        self.runtime.block_on(self.client.trim_all(fence))
    }

    /// As [`crate::Client::find_log`].
    ///
    /// # Errors
    /// As there.
    pub fn find_log(&self, name: &str, level: ReadLevel) -> Result<Option<LogStatus>, ClientError> {
        self.runtime.block_on(self.client.find_log(name, level))
    }

    /// As [`crate::Client::list_logs`].
    ///
    /// # Errors
    /// As there.
    pub fn list_logs(&self, level: ReadLevel) -> Result<Vec<LogStatus>, ClientError> {
        self.runtime.block_on(self.client.list_logs(level))
    }

    /// As [`crate::Client::list_logs_after`].
    ///
    /// # Errors
    /// As there.
    pub fn list_logs_after(
        &self,
        after: &str,
        logs_max: usize,
        level: ReadLevel,
    ) -> Result<Vec<LogStatus>, ClientError> {
        self.runtime.block_on(self.client.list_logs_after(after, logs_max, level))
    }

    /// As [`crate::Client::read`].
    ///
    /// # Errors
    /// As there.
    pub fn read(&self, from: Position, options: ReadOptions) -> Result<RecordBatch, ClientError> {
        self.runtime.block_on(self.client.read(from, options))
    }

    /// As [`crate::Client::find_time`].
    ///
    /// # Errors
    /// As there.
    pub fn find_time(&self, timestamp_ms: u64, level: ReadLevel) -> Result<Position, ClientError> {
        self.runtime.block_on(self.client.find_time(timestamp_ms, level))
    }

    /// Follows the log: as [`crate::Client::follow`].
    pub fn follow(&self, from: Position) -> Follower {
        Follower { follower: self.client.follow(from), runtime: self.runtime.clone() }
    }

    /// As [`crate::Client::tail`].
    ///
    /// # Errors
    /// As there.
    pub fn tail(&self, level: ReadLevel) -> Result<Position, ClientError> {
        self.runtime.block_on(self.client.tail(level))
    }

    /// As [`crate::Client::status`].
    ///
    /// # Errors
    /// As there.
    pub fn status(&self) -> Result<NodeStatus, ClientError> {
        self.runtime.block_on(self.client.status())
    }

    /// As [`crate::Client::cluster_status`].
    ///
    /// # Errors
    /// As there.
    pub fn cluster_status(&self) -> Result<ClusterStatus, ClientError> {
        self.runtime.block_on(self.client.cluster_status())
    }

    /// As [`crate::Client::list_logs_at_one_slot`].
    ///
    /// # Errors
    /// As there.
    pub fn list_logs_at_one_slot(&self) -> Result<Vec<LogStatus>, ClientError> {
        self.runtime.block_on(self.client.list_logs_at_one_slot())
    }

    /// As [`crate::Client::restore`].
    ///
    /// # Errors
    /// As there.
    pub fn restore(&self, values: bytes::Bytes) -> Result<(), ClientError> {
        self.runtime.block_on(self.client.restore(values))
    }

    /// As [`crate::Client::identify`].
    ///
    /// # Errors
    /// As there.
    pub fn identify(
        &self,
        node: NodeId,
        address: &str,
        role: MemberRole,
    ) -> Result<Member, ClientError> {
        self.runtime.block_on(self.client.identify(node, address, role))
    }

    /// As [`crate::Client::change_members`].
    ///
    /// # Errors
    /// As there.
    pub fn change_members(
        &self,
        steps: &[MemberChange],
        options: crate::ChangeOptions,
        on_wait: impl FnMut(GroupId, &str),
    ) -> Result<(), ClientError> {
        self.runtime.block_on(self.client.change_members(steps, options, on_wait))
    }

    /// As [`crate::Client::abandon`].
    ///
    /// # Errors
    /// As there.
    pub fn abandon(&self, slot: u64) -> Result<(), ClientError> {
        self.runtime.block_on(self.client.abandon(slot))
    }

    /// As [`crate::Client::transfer_leadership`].
    ///
    /// # Errors
    /// As there.
    pub fn transfer_leadership(&self, to: NodeId) -> Result<(), ClientError> {
        self.runtime.block_on(self.client.transfer_leadership(to))
    }

    /// As [`crate::Client::init_at`].
    ///
    /// # Errors
    /// As there.
    pub fn init_at(&self, target: &str) -> Result<ClusterId, ClientError> {
        self.runtime.block_on(self.client.init_at(target))
    }

    /// As [`crate::Client::status_of`].
    ///
    /// # Errors
    /// As there.
    pub fn status_of(&self, target: &str) -> Result<NodeStatus, ClientError> {
        self.runtime.block_on(self.client.status_of(target))
    }

    /// As [`crate::Client::create_token`].
    ///
    /// # Errors
    /// As there.
    pub fn create_token(&self, token: &Token) -> Result<Secret, ClientError> {
        self.runtime.block_on(self.client.create_token(token))
    }

    /// As [`crate::Client::revoke_token`].
    ///
    /// # Errors
    /// As there.
    pub fn revoke_token(&self, name: &str) -> Result<bool, ClientError> {
        self.runtime.block_on(self.client.revoke_token(name))
    }

    /// As [`crate::Client::list_tokens`].
    ///
    /// # Errors
    /// As there.
    pub fn list_tokens(&self) -> Result<Vec<Token>, ClientError> {
        self.runtime.block_on(self.client.list_tokens())
    }

    /// As [`crate::Client::members`].
    ///
    /// # Errors
    /// As there.
    pub fn members(&self) -> Result<Vec<(NodeId, String)>, ClientError> {
        self.runtime.block_on(self.client.members())
    }
}

/// Hands out records as they are appended: as [`crate::Follower`].
#[derive(Debug)]
pub struct Follower {
    follower: crate::Follower,
    runtime: Arc<Runtime>,
}

impl Follower {
    /// Does not end where records were trimmed: as [`crate::Follower::skip_trimmed`].
    #[must_use]
    pub fn skip_trimmed(self) -> Follower {
        Follower { follower: self.follower.skip_trimmed(), ..self }
    }

    /// As [`crate::Follower::next`].
    ///
    /// # Errors
    /// As there.
    // Not an iterator: it has no end, and its errors are not the end of it.
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> Result<Record, ClientError> {
        self.runtime.block_on(self.follower.next())
    }

    /// As [`crate::Follower::next_batch`].
    ///
    /// # Errors
    /// As there.
    pub fn next_batch(&mut self) -> Result<Vec<Record>, ClientError> {
        self.runtime.block_on(self.follower.next_batch())
    }
}
