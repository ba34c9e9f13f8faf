//! Makes a topic's logs match its entry in the catalog.
//!
//! Every change goes to the catalog first, as a [`Phase`], and to the logs second. Each step is
//! safe to repeat, even concurrently, so any gateway can finish what a crashed one has begun.

use std::time::Duration;

use futures_util::future::try_join_all;
use loggos_client::{Client, ClientError, LogConfig, LogId, ReadLevel, Retention};
use loggos_gateway_common::kafka::table::{ATTEMPTS_MAX, Row, Table, contended};
use loggos_protocol::{compaction, tier};
use tokio::time::sleep;

use super::arrival::{note_arrival, unnoted_arrival};
use super::{Phase, Topic};
use crate::epoch_clock::outlast;
use crate::settings::Settings;

/// The most logs of one topic that are worked on at a time.
const LOGS_AT_ONCE: usize = 256;
/// The interval between sweeps. A change that stays unfinished for a whole interval is treated as
/// abandoned, and this gateway finishes it.
const SWEEP_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub(super) struct Reconciler<'a> {
    pub client: &'a Client,
    pub catalog: &'a Table<Topic>,
    pub broker_settings: &'a Table<Settings>,
}

/// Looks up the log of each partition by its name.
pub(super) async fn find_logs(
    client: &Client,
    topic: &Topic,
) -> Result<Vec<Option<LogId>>, ClientError> {
    let mut logs = Vec::new();
    for names in Vec::from_iter(topic.log_names()).chunks(LOGS_AT_ONCE) {
        let found = names.iter().map(|name| client.find_log(name, ReadLevel::ReadIndex));
        logs.extend(try_join_all(found).await?.into_iter().map(|of| Some(LogId(of?.log))));
    }
    Ok(logs)
}

/// A restored log keeps its own settings, if it agrees with its topic on being compacted.
async fn set_compaction(log: &Client, topic: &Topic) -> Result<(), ClientError> {
    let (present, wanted) = (
        log.compaction(ReadLevel::ReadIndex).await?.map(|found| found.settings),
        topic.compaction(),
    );
    let is_kept = topic.phase == Phase::Ready && present.is_some() == wanted.is_some();
    if is_kept || present == wanted { Ok(()) } else { log.set_compaction(wanted).await }
}

impl Reconciler<'_> {
    fn is_settled(self, topic: &Topic) -> bool {
        topic.phase == Phase::Ready
            && topic.is_bound_to(self.client)
            && topic.inherited == self.defaults()
    }

    /// The settings that topics inherit, as of the last read.
    pub(super) fn defaults(self) -> Settings {
        self.broker_settings.cached().get("").map(|row| row.value.for_topics()).unwrap_or_default()
    }

    pub(super) async fn has_tier(self) -> Result<bool, ClientError> {
        Ok(self.client.status().await?.feature_level >= tier::FEATURE_LEVEL
            && self.client.tier().status().await?.settings.is_some())
    }

    /// Whether the feature level permits compaction by key. If it `is_needed`, a new cluster gets
    /// its level now. In an upgraded cluster, only an operator raises it.
    async fn has_compaction(self, is_needed: bool) -> Result<bool, ClientError> {
        if is_needed {
            self.client.raise_to_founders_level().await?;
        }
        Ok(self.client.status().await?.feature_level >= compaction::FEATURE_LEVEL)
    }

    /// Finishes the topic's pending change, if any. Returns once the topic is ready or deleted.
    pub(super) async fn settle(self, name: &str) -> Result<(), ClientError> {
        for _ in 0..ATTEMPTS_MAX {
            let rows = self.catalog.cached();
            let Some(row) = rows.get(name).filter(|row| !self.is_settled(&row.value)) else {
                return Ok(());
            };
            let outcome = match row.value.phase {
                Phase::Deleting => Box::pin(self.delete_logs(row)).await,
                Phase::Changing | Phase::Ready => Box::pin(self.prepare_logs(row)).await,
            };
            // If the entry has changed, a concurrent deletion may have caused the error, so retry.
            if !matches!(outcome, Err(ClientError::Server { .. })) || self.is_current(row).await? {
                outcome?;
            }
        }
        Err(contended(name))
    }

    async fn is_current(self, row: &Row<Topic>) -> Result<bool, ClientError> {
        let rows = self.catalog.read().await?;
        Ok(rows.get(&row.value.name).is_some_and(|now| now.version == row.version))
    }

    async fn prepare_logs(self, row: &Row<Topic>) -> Result<(), ClientError> {
        let (topic, wanted) = (&*row.value, row.value.retention());
        if let Some(cluster) = unnoted_arrival(self.client, topic) {
            return note_arrival(self.client, self.catalog, row, cluster).await;
        }
        self.broker_settings.read().await?;
        let inherited = self.defaults();
        if topic.inherited != inherited {
            let mut changing = Topic { inherited, ..topic.clone() };
            if !topic.is_compacted() {
                // The defaults of a new cluster must not remove restored records.
                changing.may_clean = topic.cluster.is_none() || topic.is_bound_to(self.client);
            }
            // Update the logs only if the new defaults affect retention. Otherwise a retention that
            // was set on the logs directly would be overwritten.
            if !changing.has_log_settings_of(topic) {
                changing.phase = Phase::Changing;
            }
            return self.catalog.swap(&topic.name, Some(row), Some(changing)).await.map(drop);
        } else if self.is_settled(topic) {
            return Ok(());
        }
        let (local, tier) = (topic.local_retention(), self.client.tier());
        let manages_local = topic.manages_local || local.is_some();
        let sets_local = manages_local && self.has_tier().await?;
        let compaction = topic.compaction();
        let sets_compaction = self.has_compaction(compaction.is_some()).await?;
        let mut logs = Vec::new();
        for names in Vec::from_iter(topic.log_names()).chunks(LOGS_AT_ONCE) {
            let mut opened = try_join_all(names.iter().map(|name| self.open_log(name))).await?;
            // Stop if the entry has changed, because the logs may belong to a newer topic of the
            // same name.
            if !self.is_current(row).await? {
                return Ok(());
            }
            logs.extend(opened.iter().map(|(log, _)| log.log()));
            if sets_local {
                let set = try_join_all(
                    opened.iter().map(|(log, _)| tier.set_local_retention(log.log(), local)),
                )
                .await;
                self.correct_late_retention(topic).await?;
                set?;
            }
            if sets_compaction {
                let may_differ =
                    opened.iter().filter(|(_, old)| old.is_some() || compaction.is_some());
                let set = try_join_all(may_differ.map(|(log, _)| set_compaction(log, topic))).await;
                self.correct_late_retention(topic).await?;
                set?;
            }
            // Set the retention on new logs, and on outdated logs of a changing topic. The logs of
            // a restored topic keep their retention.
            let is_changing = topic.phase == Phase::Changing;
            opened
                .retain(|(_, retention)| retention.is_none_or(|old| is_changing && old != wanted));
            if !opened.is_empty() {
                let set = opened.iter().map(|(log, _)| log.force_retention(wanted));
                let set = try_join_all(set).await;
                self.correct_late_retention(topic).await?;
                set?;
            }
        }
        let cluster = self.client.cluster_id().map(|id| id.0);
        let applied_local = local.filter(|_| sets_local);
        let applied_compaction =
            if sets_compaction { compaction } else { topic.applied_compaction };
        let ready = Topic {
            applied_compaction,
            logs,
            cluster,
            applied_local,
            manages_local,
            phase: Phase::Ready,
            ..topic.clone()
        };
        self.catalog.swap(&topic.name, Some(row), Some(ready)).await.map(drop)
    }

    /// Finds or creates a log, and returns its retention if it already existed. A new log gets no
    /// retention limits, so that a delayed gateway cannot impose the limits of a deleted topic.
    async fn open_log(self, name: &str) -> Result<(Client, Option<Retention>), ClientError> {
        let (log, retention) = match self.client.find_log(name, ReadLevel::ReadIndex).await? {
            Some(status) => (LogId(status.log), Some(status.retention)),
            None => (self.client.create_log(&LogConfig::named(name)).await?, None),
        };
        Ok((self.client.of_log(log), retention))
    }

    /// Marks the topic as changing again if its retention now differs from `applied`. This gateway
    /// may just have overwritten the newer retention on the logs.
    async fn correct_late_retention(self, applied: &Topic) -> Result<(), ClientError> {
        for _ in 0..ATTEMPTS_MAX {
            let rows = self.catalog.read().await?;
            let Some(row) = rows.get(&applied.name) else { return Ok(()) };
            if row.value.phase == Phase::Deleting
                || row.value.has_log_settings_of(applied)
                || self.reopen(row).await?
            {
                return Ok(());
            }
        }
        Err(contended(&applied.name))
    }

    /// Sets the topic's phase back to `Changing`. Returns false if another write has changed its
    /// entry.
    pub(super) async fn reopen(self, row: &Row<Topic>) -> Result<bool, ClientError> {
        let changing = Topic { phase: Phase::Changing, ..Topic::clone(&row.value) };
        self.catalog.swap(&row.value.name, Some(row), Some(changing)).await
    }

    async fn delete_logs(self, row: &Row<Topic>) -> Result<(), ClientError> {
        let logs = Vec::from_iter(find_logs(self.client, &row.value).await?.into_iter().flatten());
        // Recheck the entry after the lookup. If it is unchanged, the logs cannot belong to a newer
        // topic, and deleting them by id is safe because ids are never reused.
        if !self.is_current(row).await? {
            return Ok(());
        }
        for logs in logs.chunks(LOGS_AT_ONCE) {
            try_join_all(logs.iter().map(|log| self.client.delete_log(*log))).await?;
        }
        // The next topic of this name must get a higher epoch, or consumers could not tell that its
        // offsets start over.
        outlast(row.value.record_epoch()).await;
        self.catalog.swap(&row.value.name, Some(row), None).await.map(drop)
    }

    /// Applies the settings that topics got before the cluster had a tier, or the feature level
    /// for compaction.
    async fn adopt_features(self) -> Result<(), ClientError> {
        let rows = self.catalog.cached();
        let waiting = |waits: fn(&Topic) -> bool| {
            Vec::from_iter(
                rows.values().filter(|row| row.value.phase == Phase::Ready && waits(&row.value)),
            )
        };
        let mut due = waiting(|topic| topic.applied_local != topic.local_retention());
        if !due.is_empty() && !self.has_tier().await? {
            due.clear();
        }
        let uncompacted = waiting(|topic| topic.applied_compaction != topic.compaction());
        if !uncompacted.is_empty() && self.has_compaction(false).await? {
            due.extend(uncompacted);
        }
        for row in due {
            self.reopen(row).await?;
            self.settle(&row.value.name).await?;
        }
        Ok(())
    }

    /// Periodically finishes abandoned topic changes and applies pending settings. Never returns.
    pub(super) async fn keep_sweeping(self) {
        loop {
            if let Err(error) = self.adopt_features().await {
                tracing::debug!(%error, "cannot apply the pending settings of Kafka topics");
            }
            let before = self.catalog.cached();
            sleep(SWEEP_INTERVAL).await;
            for (name, row) in &before {
                if !self.is_settled(&row.value)
                    && self.is_current(row).await == Ok(true)
                    && let Err(error) = self.settle(name).await
                {
                    tracing::warn!(topic = name, %error, "cannot finish a change of a Kafka topic");
                }
            }
        }
    }
}
