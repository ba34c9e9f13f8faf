//! A topic's entry in the catalog.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use loggos_client::compaction::CompactionSettings;
use loggos_client::{Client, LogId, Retention};
use loggos_protocol::tier::LocalRetention;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Divergence, log_name};
use crate::kafka::settings::{self, Settings};

/// Whether a topic's logs match its catalog entry, or are still being changed or deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// Logs may be missing, or have an outdated retention.
    Changing,
    /// The logs match the entry.
    Ready,
    /// The logs are being deleted, and the entry is removed after them.
    Deleting,
}

/// A topic's entry in the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topic {
    /// The topic's name, as Kafka clients see it.
    pub name: String,
    /// A random id that distinguishes the topic from earlier and later topics of the same name.
    pub id: u128,
    /// The log of each partition that is ready for use.
    #[serde(serialize_with = "write_logs", deserialize_with = "read_logs")]
    pub logs: Vec<LogId>,
    /// The number of partitions, including those that are still being created.
    pub partitions: i32,
    /// The settings that were given a value for this topic.
    pub settings: Settings,
    /// A copy of the cluster-wide default settings. A change is stored here before it is applied to
    /// the logs.
    #[serde(default, skip_serializing_if = "Settings::is_empty")]
    pub inherited: Settings,
    /// The local retention that has been applied to the topic's logs. `None` if the topic sets
    /// none, or the cluster has no tiered storage yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub applied_local: Option<LocalRetention>,
    /// Whether the topic has ever had a local retention. If so, its logs may still have that
    /// setting, and the reconciler must update or clear it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub manages_local: bool,
    /// Whether the policy `compact` may remove records. Earlier versions accepted it and removed
    /// nothing, so their compacted topics wait for `loggos cluster upgrade --finalize`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_clean: bool,
    /// The compaction that has been applied to the topic's logs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub applied_compaction: Option<CompactionSettings>,
    /// Manual replica assignments by partition. They affect only the order in which replicas are
    /// reported.
    pub assignments: BTreeMap<i32, Vec<i32>>,
    /// Whether a change or deletion still has to be applied to the topic's logs.
    pub phase: Phase,
    /// The id of the cluster in which the ids in `logs` are valid. A restore gives logs new ids.
    pub cluster: Option<u128>,
    /// An offset added to the leader epochs that clients see. It is derived from the time of the
    /// last divergence. librdkafka before 2.8 ignores the leader of a re-created topic unless its
    /// epoch is higher.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base_epoch: Option<i32>,
    /// The occasions on which offsets began to be reused, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub divergences: Vec<Divergence>,
}

fn write_logs<S: Serializer>(logs: &[LogId], out: S) -> Result<S::Ok, S::Error> {
    out.collect_seq(logs.iter().map(|log| log.0))
}

fn read_logs<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<LogId>, D::Error> {
    Ok(Vec::deserialize(input)?.into_iter().map(LogId).collect())
}

impl Topic {
    /// The log of a partition, if it is ready for use.
    pub fn log(&self, index: i32) -> Option<LogId> {
        self.logs.get(usize::try_from(index).ok()?).copied()
    }

    /// The names of all partitions' logs, including those that do not exist yet.
    pub fn log_names(&self) -> impl Iterator<Item = String> {
        (0..self.partitions).map(|index| log_name(&self.name, index))
    }

    /// Whether the topic has been created, and is not being deleted.
    pub fn is_live(&self) -> bool {
        self.phase != Phase::Deleting && !self.logs.is_empty()
    }

    /// Whether `logs` is valid in this client's cluster.
    pub fn is_bound_to(&self, client: &Client) -> bool {
        client.cluster_id().is_some_and(|id| Some(id.0) == self.cluster)
    }

    /// The value that is in effect: the topic's own, the inherited one, or the default.
    pub fn setting(&self, setting: &settings::Setting) -> &str {
        if self.settings.is_set(setting) { &self.settings } else { &self.inherited }.get(setting)
    }

    /// The value of `min.insync.replicas`.
    pub fn replicas_min(&self) -> usize {
        self.setting(&settings::MIN_INSYNC_REPLICAS).parse().unwrap_or(1)
    }

    /// Whether `remote.storage.enable` is on.
    pub fn requires_tier(&self) -> bool {
        self.setting(&settings::REMOTE_STORAGE) == "true"
    }

    /// Returns the limits on the records that stay on the nodes' disks with tiered storage. `None`
    /// means that the cluster's default applies.
    pub fn local_retention(&self) -> Option<LocalRetention> {
        let is_off = self.settings.is_set(&settings::REMOTE_STORAGE) && !self.requires_tier();
        if is_off || self.setting(&settings::REMOTE_COPY_DISABLE) == "true" {
            return Some(LocalRetention::default());
        }
        let both = [&settings::LOCAL_RETENTION_MS, &settings::LOCAL_RETENTION_BYTES];
        let [age_ms, bytes] = both.map(|setting| {
            self.setting(setting).parse::<u64>().ok().filter(|limit| *limit < i64::MAX as u64)
        });
        let local = LocalRetention {
            age_s: age_ms.map(|age_ms| age_ms.div_ceil(1000).max(1)),
            bytes: bytes.map(|bytes| bytes.max(1)),
        };
        both.iter().any(|setting| self.setting(setting) != setting.default).then_some(local)
    }

    /// The value of `max.message.bytes`.
    pub fn batch_bytes_max(&self) -> usize {
        self.setting(&settings::MAX_MESSAGE_BYTES).parse().unwrap_or(usize::MAX)
    }

    /// Whether records get the time of their append instead of their producer's timestamp.
    pub fn uses_append_time(&self) -> bool {
        self.setting(&settings::TIMESTAMP_TYPE) == "LogAppendTime"
    }

    /// Returns the range of record timestamps that the topic accepts at `now_ms`.
    pub fn valid_timestamps(&self, now_ms: i64) -> RangeInclusive<i64> {
        let limit = |setting| self.setting(setting).parse().ok().filter(|ms| *ms < i64::MAX);
        let both = limit(&settings::TIMESTAMP_DIFFERENCE_MAX_MS);
        let before = limit(&settings::TIMESTAMP_BEFORE_MAX_MS).or(both);
        let after = limit(&settings::TIMESTAMP_AFTER_MAX_MS).or(both);
        before.map_or(i64::MIN, |ms| now_ms.saturating_sub(ms))
            ..=after.map_or(i64::MAX, |ms| now_ms.saturating_add(ms))
    }

    /// Whether the cleanup policy includes `compact`.
    pub fn is_compacted(&self) -> bool {
        self.setting(&settings::CLEANUP_POLICY).contains("compact")
    }

    /// Returns the compaction for each partition's log.
    pub fn compaction(&self) -> Option<CompactionSettings> {
        let mut wanted =
            (self.may_clean && self.is_compacted()).then(CompactionSettings::default)?;
        let ms = |setting| self.setting(setting).parse().unwrap_or(u64::MAX);
        let lag_ms_max = ms(&settings::COMPACTION_LAG_MAX_MS);
        // Kafka never cleans its active segment, so consumers that keep up see every record.
        let active_ms = wanted.lag_ms_min.min(ms(&settings::SEGMENT_MS)).min(lag_ms_max);
        wanted.lag_ms_min = active_ms.max(ms(&settings::COMPACTION_LAG_MIN_MS));
        wanted.lag_ms_max =
            (lag_ms_max < i64::MAX as u64).then_some(lag_ms_max.max(wanted.lag_ms_min));
        wanted.tombstone_retention_ms = ms(&settings::DELETE_RETENTION_MS);
        let ratio: f64 = self.setting(&settings::DIRTY_RATIO).parse().ok()?;
        // Only the ratios 0 and 1 themselves mean "always" and "never".
        let percent = (ratio * 100.0).round() as u8;
        wanted.uncleaned_percent = percent.clamp((ratio > 0.0).into(), 99 + u8::from(ratio >= 1.0));
        Some(wanted)
    }

    /// Whether both entries require the same settings of the topic's logs.
    pub fn has_log_settings_of(&self, other: &Topic) -> bool {
        let of = |topic: &Topic| (topic.retention(), topic.local_retention(), topic.compaction());
        of(self) == of(other)
    }

    /// Whether the cleanup policy permits dropping the oldest records.
    pub fn drops_records(&self) -> bool {
        self.setting(&settings::CLEANUP_POLICY).contains("delete")
    }

    /// Returns the retention for each partition's log. The age is rounded up to whole seconds, and
    /// both limits are at least 1.
    pub fn retention(&self) -> Retention {
        let limit = |setting| {
            let limit = self.setting(setting).parse::<u64>().ok();
            // Both -1, which fails to parse, and `i64::MAX` mean "no limit".
            limit.filter(|limit| self.drops_records() && *limit < i64::MAX as u64)
        };
        Retention {
            age_s: limit(&settings::RETENTION_MS).map(|age_ms| age_ms.div_ceil(1000).max(1)),
            bytes: limit(&settings::RETENTION_BYTES).map(|bytes| bytes.max(1)),
            records: None,
        }
    }
}
