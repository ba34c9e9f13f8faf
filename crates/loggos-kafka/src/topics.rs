//! The catalog of topics, and each gateway's cache of it.
//!
//! A cached topic may have been deleted a moment ago. That is safe, because its logs are deleted
//! with it and their ids are never reused. A topic is reported missing only after a linearizable
//! read.

mod arrival;
mod names;
mod reconciler;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::try_join_all;
use loggos_client::{Client, ClientError, LogId};
use loggos_gateway_common::kafka::table::{Row, Rows, Table, random};
use loggos_gateway_common::kafka::topics::{CATALOG_LOG, Divergence, live_topics, read_logs};
pub(crate) use loggos_gateway_common::kafka::topics::{
    Phase, Topic, has_shared_prefix, log_name, log_prefix, read_all, read_partitions,
};
use loggos_protocol::internal_logs::KAFKA_BROKER_SETTINGS;
use loggos_protocol::kafka::fields::Codec;
use loggos_protocol::tier::LocalRetention;
use tokio::sync::{Notify, OnceCell};
use tokio::time::sleep;

pub(crate) use self::arrival::note_arrivals;
pub(crate) use self::names::check_name;
use self::reconciler::Reconciler;
use crate::epoch_clock::epoch_min;
use crate::records::Encoding;
use crate::settings::{self, Settings};

/// The most topics that one request works on at a time.
pub(crate) const TOPICS_AT_ONCE: usize = 16;
const RECOVERY_RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Builds the catalog entry for a new topic, with a random id and no logs yet.
pub(crate) fn new_topic(name: &str, partitions: i32) -> Topic {
    beginning_now(Topic {
        name: name.to_owned(),
        id: u128::from_le_bytes(random()),
        logs: Vec::new(),
        partitions,
        settings: Settings::default(),
        inherited: Settings::default(),
        applied_local: None,
        manages_local: false,
        may_clean: true,
        applied_compaction: None,
        assignments: BTreeMap::new(),
        phase: Phase::Changing,
        cluster: None,
        base_epoch: None,
        divergences: Vec::new(),
    })
}

fn beginning_now(topic: Topic) -> Topic {
    let epoch = epoch_min();
    Topic { base_epoch: Some(epoch), divergences: vec![Divergence::creation(epoch)], ..topic }
}

/// Returns the codec and level that the topic's `compression.type` requires, or `None` to keep the
/// producer's.
pub(crate) fn encoding(topic: &Topic) -> Option<Encoding> {
    let (codec, level) = match topic.setting(&settings::COMPRESSION_TYPE) {
        "uncompressed" => (Codec::None, None),
        "gzip" => (Codec::Gzip, Some(&settings::GZIP_LEVEL)),
        "snappy" => (Codec::Snappy, None),
        "lz4" => (Codec::Lz4, None),
        "zstd" => (Codec::Zstd, Some(&settings::ZSTD_LEVEL)),
        _ => return None,
    };
    Some(Encoding { codec, level: level.and_then(|level| topic.setting(level).parse().ok()) })
}

/// Returns the log and local retention of each partition whose topic sets one. Newly enabled tiered
/// storage must respect these.
///
/// # Errors
/// If the cluster is unavailable.
pub async fn local_retentions(
    client: &Client,
) -> Result<Vec<(LogId, LocalRetention)>, ClientError> {
    let mut found = Vec::new();
    for topic in read_all(client).await? {
        if let Some(local) = topic.local_retention() {
            let logs = reconciler::find_logs(client, &topic).await?;
            found.extend(logs.into_iter().flatten().map(|log| (log, local)));
        }
    }
    Ok(found)
}

#[derive(Debug)]
pub(crate) struct Topics {
    client: Client,
    catalog: Table<Topic>,
    /// The settings of each broker, by its id. The empty key holds those for all brokers. The table
    /// also has the settings of consumer groups.
    pub broker_settings: Table<Settings>,
    /// An index from topic id to name, and the catalog rows from which it was built.
    names: Mutex<(HashMap<u128, String>, Rows<Topic>)>,
    /// How often [`Topics::revision`] has seen the rows change, and the rows that it saw last.
    revision: Mutex<(u64, Rows<Topic>)>,
    /// Set after the first successful [`Topics::read`], even if the catalog was empty.
    loaded: OnceCell<()>,
    /// Set once a non-empty catalog has been read, and the log ids of its restored topics have been
    /// updated.
    bound: OnceCell<()>,
    first_use: Notify,
}

impl Topics {
    /// Creates a cache without a background task, so only explicit reads update it.
    pub(crate) fn new(client: Client) -> Topics {
        let catalog = Table::new(client.clone(), CATALOG_LOG);
        let (names, revision, loaded, bound, first_use) = Default::default();
        let broker_settings = Table::new(client.clone(), KAFKA_BROKER_SETTINGS);
        Topics { client, catalog, broker_settings, names, revision, loaded, bound, first_use }
    }

    /// Creates a cache with a background task that, after the first lookup, follows the catalog and
    /// finishes abandoned changes.
    pub(crate) fn start(client: Client) -> Arc<Topics> {
        let topics = Arc::new(Topics::new(client));
        let own = topics.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = own.first_use.notified() => {}
                () = own.note_recovery() => own.first_use.notified().await,
            }
            tokio::join!(own.catalog.keep_following(), own.reconciler().keep_sweeping());
        });
        topics
    }

    /// Records where a recovery has left the partitions. This cannot wait for the first Kafka
    /// client, because other clients may append to the logs by then.
    async fn note_recovery(&self) {
        while note_arrivals(&self.client, &self.catalog).await.is_err() {
            sleep(RECOVERY_RETRY_PAUSE).await;
        }
    }

    fn reconciler(&self) -> Reconciler<'_> {
        Reconciler {
            client: &self.client,
            catalog: &self.catalog,
            broker_settings: &self.broker_settings,
        }
    }

    /// Exempts a new topic from the default retention if its logs already have records, as after a
    /// restore. Otherwise any client that names the topic would create it and delete those records.
    pub(crate) async fn sparing_adopted_records(
        &self,
        topic: &Topic,
    ) -> Result<Topic, ClientError> {
        self.broker_settings.read().await?;
        let (mut topic, defaults) = (topic.clone(), self.reconciler().defaults());
        let mut limits = vec![
            (&settings::RETENTION_MS, "-1"),
            (&settings::RETENTION_BYTES, "-1"),
            (&settings::CLEANUP_POLICY, "delete"),
        ];
        limits.retain(|(limit, _)| defaults.is_set(limit) && !topic.settings.is_set(limit));
        if !limits.is_empty() && self.would_adopt_records(&topic, 0).await? {
            topic
                .settings
                .0
                .extend(limits.iter().map(|&(limit, value)| (limit.name.into(), value.into())));
        }
        Ok(topic)
    }

    /// Whether any log under the topic's name has records, apart from its first `kept` partitions.
    pub(crate) async fn would_adopt_records(
        &self,
        topic: &Topic,
        kept: i32,
    ) -> Result<bool, ClientError> {
        let prefix = log_prefix(&topic.name);
        let mut logs = read_logs(&self.client, &prefix, topic.partitions as usize).await?;
        topic.log_names().take(kept as usize).for_each(|name| _ = logs.remove(&name));
        Ok(logs.values().any(|log| log.name.starts_with(&prefix) && log.first < log.tail))
    }

    /// Creates, updates or deletes a topic's logs until they match its catalog entry.
    pub(crate) async fn settle(&self, name: &str) -> Result<(), ClientError> {
        self.reconciler().settle(name).await
    }

    pub(crate) async fn has_tier(&self) -> Result<bool, ClientError> {
        self.reconciler().has_tier().await
    }

    /// Reads the settings that topics inherit.
    pub(crate) async fn defaults(&self) -> Result<Settings, ClientError> {
        self.broker_settings.read().await.map(|_| self.reconciler().defaults())
    }

    /// Applies the current cluster-wide default settings to all topics.
    pub(crate) async fn apply_defaults(&self) -> Result<(), ClientError> {
        for names in Vec::from_iter(self.read().await?.keys()).chunks(TOPICS_AT_ONCE) {
            try_join_all(names.iter().map(|name| self.settle(name))).await?;
        }
        Ok(())
    }

    /// Writes a topic's catalog entry, and updates its logs to match. Returns `false` if another
    /// request has changed the entry since `rows` were read.
    pub(crate) async fn write(
        &self,
        rows: &Rows<Topic>,
        topic: Topic,
    ) -> Result<bool, ClientError> {
        let name = topic.name.clone();
        let old = rows.get(&name);
        // The request may have waited for the deletion of an earlier topic with the same epoch.
        let topic = if old.is_none() { beginning_now(topic) } else { topic };
        let is_written = self.catalog.swap(&name, old, Some(topic)).await?;
        if is_written {
            self.settle(&name).await?;
        }
        Ok(is_written)
    }

    /// Reads all catalog entries linearizably, including topics with an unfinished change.
    pub(crate) async fn read(&self) -> Result<Rows<Topic>, ClientError> {
        self.first_use.notify_one();
        // Leave `bound` unset while the catalog is empty, because a restore may still fill it.
        if !self.catalog.read().await?.is_empty() {
            self.bound.get_or_try_init(|| self.bind_restored()).await?;
        }
        _ = self.loaded.set(());
        Ok(self.catalog.cached())
    }

    async fn bind_restored(&self) -> Result<(), ClientError> {
        let mut restored = self.all_cached();
        restored.retain(|topic| !topic.is_bound_to(&self.client));
        for topics in restored.chunks(TOPICS_AT_ONCE) {
            try_join_all(topics.iter().map(|topic| self.reconciler().settle(&topic.name))).await?;
        }
        Ok(())
    }

    /// Updates the cache with every change that completed before this call.
    pub(crate) async fn refresh(&self) -> Result<(), ClientError> {
        Box::pin(self.read()).await.map(drop)
    }

    /// Whether the catalog has been read successfully at least once.
    pub(crate) fn is_loaded(&self) -> bool {
        self.loaded.initialized()
    }

    /// A number that rises whenever the cached topics may have changed.
    pub(crate) fn revision(&self) -> u64 {
        let (revision, seen) = &mut *self.revision.lock().unwrap_or_else(PoisonError::into_inner);
        let rows = self.catalog.cached();
        *revision += u64::from(!rows.ptr_eq(seen));
        *seen = rows;
        *revision
    }

    pub(crate) fn cached(&self, name: &str) -> Option<Arc<Topic>> {
        let Row { value: topic, .. } = self.catalog.cached().get(name)?.clone();
        (topic.is_live() && topic.is_bound_to(&self.client)).then_some(topic)
    }

    pub(crate) fn cached_by_id(&self, id: u128) -> Option<Arc<Topic>> {
        let (names, indexed) = &mut *self.names.lock().unwrap_or_else(PoisonError::into_inner);
        let rows = self.catalog.cached();
        if !names.contains_key(&id) && !rows.ptr_eq(indexed) {
            *names = rows.iter().map(|(name, row)| (row.value.id, name.clone())).collect();
            *indexed = rows;
        }
        self.cached(names.get(&id)?).filter(|topic| topic.id == id)
    }

    pub(crate) fn all_cached(&self) -> Vec<Arc<Topic>> {
        live_topics(&self.catalog.cached())
    }

    /// Returns a partition's topic and log. A cache miss refreshes the catalog, at most once per
    /// request.
    pub(crate) async fn partition(
        &self,
        name: &str,
        index: i32,
        refresh: &SharedRefresh,
    ) -> Result<Option<(Arc<Topic>, LogId)>, ClientError> {
        let cached = || {
            let topic = self.cached(name)?;
            topic.log(index).map(|log| (topic, log))
        };
        self.find(cached, refresh).await
    }

    pub(crate) async fn by_id(
        &self,
        id: u128,
        refresh: &SharedRefresh,
    ) -> Result<Option<Arc<Topic>>, ClientError> {
        self.find(|| self.cached_by_id(id), refresh).await
    }

    async fn find<T>(
        &self,
        cached: impl Fn() -> Option<T>,
        refresh: &SharedRefresh,
    ) -> Result<Option<T>, ClientError> {
        if let Some(found) = cached() {
            return Ok(Some(found));
        }
        refresh.0.get_or_init(|| self.refresh()).await.clone()?;
        Ok(cached())
    }
}

/// One read of the catalog per request, shared by all of its lookups that miss the cache.
#[derive(Debug, Default)]
pub(crate) struct SharedRefresh(OnceCell<Result<(), ClientError>>);
