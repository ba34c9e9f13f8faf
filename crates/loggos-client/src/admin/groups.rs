//! The groups that placement adds to a cluster, and the logs that are spread over them.

use loggos_protocol::mail::MailRequest;
use loggos_protocol::placement::{FEATURE_LEVEL, PlacementReply};
use loggos_protocol::{GroupId, LogConfig, LogId, LogStatus, RECORD_BYTES_MAX};

use crate::client::{Client, bad_answer};
use crate::error::ClientError;
use crate::network::session::{Operation, Reply};

/// # Added groups and spread logs
impl Client {
    /// All groups that may hold logs, in order. Unlike [`Client::group_count`], this includes the
    /// groups that placement has added. From feature level 8, it is linearizable and needs a quorum
    /// of group 0. A caller that must cover every group should ask again at its end.
    ///
    /// # Errors
    /// [`ClientError`]
    pub async fn groups(&self) -> Result<Vec<GroupId>, ClientError> {
        let (first, homes) = (self.of_group(GroupId(0)), self.group_count().await?);
        let mut groups = Vec::from_iter((0..homes).map(GroupId));
        // A node may not have learned yet that placement is on.
        if !first.has_placement().await? && first.status().await?.feature_level < FEATURE_LEVEL {
            return Ok(groups);
        }
        let (reply, target) =
            first.ask(&Operation::Mail(Box::new(MailRequest::ListGroups))).await?;
        if let Reply::Placing(reply) = &reply
            && let PlacementReply::Groups(added) = &**reply
        {
            groups.extend_from_slice(added);
            return Ok(groups);
        }
        Err(bad_answer(target, &reply))
    }

    /// Lists the groups after finished work. A failure counts only if placement is known to be on.
    pub(super) async fn recheck_groups(&self) -> Result<Vec<GroupId>, ClientError> {
        match self.groups().await {
            Err(_) if self.known_map().is_none() => {
                Ok((0..self.group_count().await?).map(GroupId).collect())
            }
            listed => listed,
        }
    }

    /// Like [`Client::create_log`], but lets the cluster choose the log's group, which
    /// [`LogId::group`] then returns. Appends to different groups are not ordered with each other.
    /// This makes no difference to an existing log, or in a cluster without added groups.
    ///
    /// # Errors
    /// [`ClientError`]
    pub async fn create_spread_log(&self, config: &LogConfig) -> Result<LogId, ClientError> {
        config.validate().map_err(ClientError::Options)?;
        let home = self.of_group(GroupId::of_log_name(&config.name, self.group_count().await?));
        if !home.has_placement().await? {
            return self.create_log(config).await;
        }
        if config.record_bytes_max as usize > RECORD_BYTES_MAX {
            Box::pin(self.allow_huge_records()).await?;
        }
        let create = Operation::Mail(Box::new(MailRequest::CreateSpread(config.clone())));
        match home.ask(&create).await? {
            (Reply::LogCreated(log), _) => Ok(log),
            (other, target) => Err(bad_answer(target, &other)),
        }
    }

    /// Like a linearizable [`Client::find_log`], for the client's own log. It asks only the group
    /// that holds the log, so the home of a spread log may be unavailable. For such a log, it needs
    /// an `admin` token.
    #[doc(hidden)]
    pub async fn describe_log(&self, name: &str) -> Result<Option<LogStatus>, ClientError> {
        let log = self.log();
        let found = if GroupId::of_log_name(name, self.group_count().await?) == log.group() {
            self.find_own_log(name).await?
        } else {
            let asked = MailRequest::DescribeLogs(vec![log.within_group()], true);
            let (reply, target) = self.ask(&Operation::Mail(Box::new(asked))).await?;
            if let Reply::Placing(placing) = &reply
                && let PlacementReply::Logs(logs) = &**placing
            {
                logs.first().cloned()
            } else {
                return Err(bad_answer(target, &reply));
            }
        };
        // After `recover`, the number may belong to another log.
        Ok(found.filter(|status| status.log == log.0 && status.name == name))
    }

    /// Makes group 0 forward the access tokens to an added group, and returns once that group has
    /// them all. The call is safe to repeat, and cannot be undone.
    #[doc(hidden)]
    pub async fn subscribe_group(&self, group: GroupId) -> Result<(), ClientError> {
        self.of_group(GroupId(0)).ask_mail(MailRequest::Subscribe(group)).await.map(drop)
    }

    /// Sends a request to the client's group, and returns the reply's value if it has one.
    #[doc(hidden)]
    pub async fn ask_mail(
        &self,
        asked: MailRequest,
    ) -> Result<Option<PlacementReply>, ClientError> {
        match self.ask(&Operation::Mail(Box::new(asked))).await? {
            (Reply::Placing(reply), _) => Ok(Some(*reply)),
            (Reply::Done, _) => Ok(None),
            (other, target) => Err(bad_answer(target, &other)),
        }
    }

    async fn has_placement(&self) -> Result<bool, ClientError> {
        Ok(self.known_map().is_some() || Box::pin(self.cluster_map()).await?.is_some())
    }
}
