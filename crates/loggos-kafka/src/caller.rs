//! The authenticated client of a connection. Unlike HTTP, Kafka does not authenticate each request.

use std::net::IpAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

use loggos_client::{Action, Client, ClientError, ErrorCode, LogId, Permission};
use loggos_protocol::transaction::Transactor;

use crate::accounts::Account;
use crate::announced_offsets::AnnouncedOffsets;
use crate::app::App;
use crate::error::{Code, Failure};
use crate::group_history::GroupHistory;
use crate::last_join::LastJoin;
use crate::topics::{SharedRefresh, Topic, log_name, log_prefix};

pub(crate) struct Caller {
    pub(crate) app: Arc<App>,
    pub(crate) account: Arc<Account>,
    /// The cluster client that authenticates to the nodes with the caller's access token.
    /// It reads uncommitted records.
    pub(crate) client: Client,
    /// The `client.id` from the header of the current request.
    pub(crate) client_id: String,
    /// Lets all lookups of the current request share one read of the topic catalog.
    pub(crate) refresh: SharedRefresh,
    pub(crate) last_join: LastJoin,
    pub(crate) group_history: GroupHistory,
    /// The last producer whose commit has found no open transaction.
    pub(crate) early_committer: Mutex<Option<Transactor>>,
    pub(crate) announced_offsets: AnnouncedOffsets,
    /// Set by a request that is answered by closing the connection.
    pub(crate) must_reconnect: AtomicBool,
    pub(crate) host: IpAddr,
    /// The index of the listener that the client has connected to.
    pub(crate) listener: usize,
}

impl Caller {
    /// Takes on the token's current permissions. Returns `false` if the token is no longer valid.
    pub(crate) async fn renew_account(&mut self) -> Result<bool, ClientError> {
        let found = self.app.accounts.find(self.account.credential.secret().cloned()).await?;
        let Some(account) = found.filter(|new| new.token().name == self.account.token().name)
        else {
            return Ok(false);
        };
        (self.client, self.account) = (account.client(&self.app.options).await?, account);
        Ok(true)
    }

    pub(crate) fn permits(&self, action: Action, log: &str) -> bool {
        self.account.token().permits(action, log)
    }

    pub(crate) fn allows(&self, permission: Permission, log: &str) -> bool {
        self.account.token().allows(permission, log)
    }

    pub(crate) fn sees(&self, log: &str) -> bool {
        self.account.token().sees(log)
    }

    /// Whether the caller may learn if a topic exists: its token must cover one of the partitions.
    pub(crate) fn sees_topic(&self, name: &str) -> bool {
        let partitions = self.app.topics.cached(name).map_or(1, |topic| topic.partitions);
        (0..partitions).any(|index| self.sees(&log_name(name, index)))
    }

    pub(crate) fn sees_settings_of(&self, topic: &Topic) -> bool {
        topic.log_names().any(|log| self.account.token().sees_settings(&log))
    }

    /// Records the caller's `action` on `subject` in the audit log. Does nothing if the gateway
    /// uses no access tokens.
    pub(crate) async fn audit(&self, action: &str, subject: &str) -> Result<(), ClientError> {
        if self.app.options.client.token.is_none() {
            return Ok(());
        }
        self.app.client.audit(&self.account.token().name, action, subject).await
    }

    /// Fails unless the caller may see the partition, and may perform `action` on it.
    pub(crate) fn authorize(
        &self,
        action: Option<Action>,
        topic: &str,
        index: i32,
    ) -> Result<(), Failure> {
        let token = self.account.token();
        if !token.has(Action::Admin) {
            let log = log_name(topic, index);
            if !action.map_or_else(|| token.sees(&log), |action| token.permits(action, &log)) {
                let action = action.map_or("any action", Action::name);
                let why = format!("the token `{}` does not permit {action} on {log}", token.name);
                return Err(Code::TopicAuthorizationFailed.because(why));
            }
        }
        Ok(())
    }

    /// Whether one of the token's patterns lets the caller read every partition of the topic.
    pub(crate) fn may_read_all(&self, topic: &str) -> bool {
        let token = self.account.token();
        token.has(Action::Admin) || token.permits(Action::Read, &(log_prefix(topic) + "*"))
    }

    /// Finds a partition that the caller may see, and may perform `action` on.
    pub(crate) async fn partition(
        &self,
        action: Option<Action>,
        topic: &str,
        index: i32,
    ) -> Result<(Arc<Topic>, LogId), Failure> {
        self.authorize(action, topic, index)?;
        let found = self
            .app
            .topics
            .partition(topic, index, &self.refresh)
            .await
            .map_err(partition_failure)?;
        found.ok_or_else(|| Code::UnknownTopicOrPartition.because("there is no such partition"))
    }

    /// Like [`Caller::partition`], but by topic id. Fails if the topic has since been re-created
    /// under the same name.
    pub(crate) async fn partition_by_id(
        &self,
        action: Action,
        id: u128,
        index: i32,
    ) -> Result<(Arc<Topic>, LogId), Failure> {
        let topic = self.app.topics.by_id(id, &self.refresh).await.map_err(partition_failure)?;
        let topic = topic.ok_or_else(unknown_topic_id)?;
        let (topic, log) = self.partition(Some(action), &topic.name, index).await?;
        if topic.id == id { Ok((topic, log)) } else { Err(unknown_topic_id()) }
    }
}

pub(crate) fn unknown_topic_id() -> Failure {
    Code::UnknownTopicId.because("no topic has this id")
}

/// Maps a cluster error to a partition's Kafka error. Use it only for requests that are known to
/// have had no effect.
pub(crate) fn partition_failure(error: ClientError) -> Failure {
    let code = match &error {
        ClientError::Trimmed { .. } => Code::OffsetOutOfRange,
        ClientError::Server { code, .. } => match code {
            ErrorCode::NoSuchLog => Code::UnknownTopicOrPartition,
            ErrorCode::Denied | ErrorCode::Unauthenticated => Code::TopicAuthorizationFailed,
            ErrorCode::TooLarge => Code::MessageTooLarge,
            ErrorCode::BadRequest => Code::InvalidRecord,
            ErrorCode::DiskFull => Code::KafkaStorageError,
            _ => Code::NotLeaderOrFollower,
        },
        // Every client retries after this error. Java's consumer throws on most others.
        _ => Code::NotLeaderOrFollower,
    };
    code.because(error)
}
