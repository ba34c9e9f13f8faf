//! The internal logs that each group has for itself: its audit log and Kafka's leader epochs.
//!
//! Such a name hashes to its group among `homes.max(group + 1)` groups. In an added group, the log
//! is unknown to every home, so requests for it go straight to the group.

use loggos_protocol::{ErrorCode, LogConfig, LogId, LogStatus, ReadLevel, Token};

use crate::client::{Client, bad_answer};
use crate::error::ClientError;
use crate::network::session::{Operation, Reply};

#[doc(hidden)]
impl Client {
    /// Like a linearizable [`Client::find_log`], but asks the client's group.
    pub async fn find_own_log(&self, name: &str) -> Result<Option<LogStatus>, ClientError> {
        let find = Operation::FindLog { name: name.to_owned(), level: ReadLevel::ReadIndex };
        match self.ask(&find).await {
            Ok((Reply::Logs(logs), _)) => Ok(logs.into_iter().next()),
            Err(ClientError::Server { code: ErrorCode::NoSuchLog, .. }) => Ok(None),
            Ok((other, target)) => Err(bad_answer(target, &other)),
            Err(error) => Err(error),
        }
    }

    /// Like [`Client::create_log`], but asks the client's group.
    pub async fn create_own_log(&self, name: &str) -> Result<LogId, ClientError> {
        match self.ask(&Operation::CreateLog(LogConfig::named(name))).await? {
            (Reply::LogCreated(log), _) => Ok(log),
            (other, target) => Err(bad_answer(target, &other)),
        }
    }

    /// The audit logs of the groups with logs. Listings leave them out.
    pub async fn audit_logs(&self) -> Result<Vec<LogStatus>, ClientError> {
        let (homes, mut logs) = (self.group_count().await?, Vec::new());
        for group in self.groups().await? {
            let name = Token::audit_log(group, homes);
            logs.extend(self.of_group(group).find_own_log(&name).await?);
        }
        Ok(logs)
    }
}
