//! Compaction by key, which keeps only the latest record of each key in a log.
//!
//! Positions never change, so reads and subscriptions of a compacted log skip gaps.
//!
//! ```no_run
//! # use loggos_client::{Client, NewRecord, compaction::CompactionSettings};
//! # async fn example(prices: Client) -> Result<(), Box<dyn std::error::Error>> {
//! prices.set_compaction(Some(CompactionSettings::default())).await?;
//! prices.append(&[NewRecord::new("4.20").with_key("tea")]).await?;
//! prices.append(&[NewRecord::tombstone("tea")]).await?;
//! # Ok(()) }
//! ```

use std::ops::RangeInclusive;

pub use loggos_protocol::compaction::{CompactedLog, CompactionSettings};
use loggos_protocol::compaction::{CompactedLogs, CompactionRequest, FEATURE_LEVEL};
use loggos_protocol::{ErrorCode, LogId, Position, ReadLevel};

use crate::client::{Client, bad_answer};
use crate::error::ClientError;
use crate::network::session::{Operation, Reply};
pub use crate::reading::scan_check::ScanCheck;

/// # Compaction by key
impl Client {
    /// Turns compaction of this client's log on, changes its settings, or turns it off with `None`.
    /// The first use raises the cluster's feature level to 8. Needs the permission `manage`.
    ///
    /// For a Kafka partition, set the topic's `cleanup.policy` instead, which overrides this call
    /// at the topic's next change and after a restore.
    ///
    /// # Errors
    /// [`ClientError`], also when the settings are invalid, or a member is too old.
    pub async fn set_compaction(
        &self,
        settings: Option<CompactionSettings>,
    ) -> Result<(), ClientError> {
        let invalid =
            |text: &str| ClientError::Server { code: ErrorCode::BadRequest, text: text.into() };
        settings.unwrap_or_default().validate().map_err(invalid)?;
        let set = Operation::Compaction(CompactionRequest::Set { log: self.log().0, settings });
        // Try first, so that a request which the node rejects does not raise the level.
        if self.node_knows_compaction().await? {
            match self.ask(&set).await {
                Err(ClientError::Server { code: ErrorCode::Unsupported, .. }) => {}
                result => return result.map(drop),
            }
        }
        if settings.is_none() {
            return Ok(());
        }
        self.require_feature_level("compaction by key", FEATURE_LEVEL).await?;
        self.ask(&set).await.map(drop)
    }

    /// The settings and the progress of this client's log, or `None` if it is not compacted.
    ///
    /// # Errors
    /// [`ClientError`]
    pub async fn compaction(&self, level: ReadLevel) -> Result<Option<CompactedLog>, ClientError> {
        Ok(self.compacted_between(self.log().0..=self.log().0, level, false).await?.pop())
    }

    /// The position below which this client's log may have lost tombstones, even if its compaction
    /// has been turned off since.
    ///
    /// # Errors
    /// [`ClientError`]
    #[doc(hidden)]
    pub async fn purged(&self, level: ReadLevel) -> Result<Position, ClientError> {
        let found = self.compacted_between(self.log().0..=self.log().0, level, true).await?;
        Ok(Position(found.first().map_or(0, |log| log.purged)))
    }

    /// The compacted logs of all groups, in the order of their ids.
    ///
    /// # Errors
    /// [`ClientError`]
    pub async fn compacted_logs(&self, level: ReadLevel) -> Result<Vec<CompactedLog>, ClientError> {
        self.list_compacted(level, false).await
    }

    /// The logs that are compacted or still have gaps, for `loggos backup`.
    ///
    /// # Errors
    /// [`ClientError`]
    #[doc(hidden)]
    pub async fn cleaned_logs(&self) -> Result<Vec<CompactedLog>, ClientError> {
        self.list_compacted(ReadLevel::ReadIndex, true).await
    }

    async fn list_compacted(
        &self,
        level: ReadLevel,
        includes_stopped: bool,
    ) -> Result<Vec<CompactedLog>, ClientError> {
        let mut all = Vec::new();
        let groups = match level {
            ReadLevel::Local => self.recent_groups().await?,
            _ => self.groups().await?,
        };
        for group in groups {
            let first = LogId::of_group(group, LogId(0)).0;
            let (client, ids) = (self.of_group(group), first..=first + LogId::WITHIN_GROUP_MAX);
            all.extend(client.compacted_between(ids, level, includes_stopped).await?);
        }
        Ok(all)
    }

    async fn compacted_between(
        &self,
        ids: RangeInclusive<u32>,
        level: ReadLevel,
        includes_stopped: bool,
    ) -> Result<Vec<CompactedLog>, ClientError> {
        let (mut first, last) = ids.into_inner();
        let (mut all, is_linearizable) = (Vec::new(), level != ReadLevel::Local);
        while self.node_knows_compaction().await? {
            let request =
                CompactionRequest::List { first, last, is_linearizable, includes_stopped };
            let page = match self.ask(&Operation::Compaction(request)).await? {
                (Reply::Compacted(page), _) => page.compacted,
                (other, target) => return Err(bad_answer(target, &other)),
            };
            let more = page.get(CompactedLogs::MAX - 1).map(|of| of.log).filter(|log| *log < last);
            all.extend(page);
            let Some(after) = more else { break };
            first = after + 1;
        }
        Ok(all)
    }

    /// An older node would close the connection on an unknown request.
    async fn node_knows_compaction(&self) -> Result<bool, ClientError> {
        Ok(self.status().await?.feature_level_max >= FEATURE_LEVEL)
    }
}
