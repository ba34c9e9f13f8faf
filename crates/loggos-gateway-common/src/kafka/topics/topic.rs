//! A topic's entry in the catalog.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use loggos_client::{Client, LogId, Retention};
use loggos_protocol::tier::LocalRetention;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::log_name;
use crate::kafka::settings::{self, Settings};

/// What remains to be done to a topic's logs.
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
    /// The name that Kafka's clients use.
    pub name: String,
    /// Distinguishes the topic from earlier and later ones of the same name.
    pub id: u128,
    /// The log of each partition that is ready for use.
    #[serde(serialize_with = "write_logs", deserialize_with = "read_logs")]
    pub logs: Vec<LogId>,
    /// The number of partitions, including those that are still being created.
    pub partitions: i32,
    /// The settings that were given a value for this topic.
    pub settings: Settings,
    /// A copy of the cluster's defaults. A change is stored here before it is applied to the logs.
    #[serde(default, skip_serializing_if = "Settings::is_empty")]
    pub inherited: Settings,
    /// The local retention that its logs have been given. That has to wait until there is a tier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub applied_local: Option<LocalRetention>,
    /// Whether the topic has ever had a local retention. If so, its logs may still have that
    /// setting, and the reconciler must update or clear it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub manages_local: bool,
    /// The replicas that were assigned to partitions by hand. Only their order has an effect.
    pub assignments: BTreeMap<i32, Vec<i32>>,
    /// The work that its logs still need.
    pub phase: Phase,
    /// The cluster in which `logs` are valid. A restore gives logs new ids.
    pub cluster: Option<u128>,
    /// Added to its groups' epochs. It rises with the time of creation, because librdkafka before
    /// 2.8 ignores the leader of a re-created topic unless its epoch is higher.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base_epoch: Option<i32>,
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

    /// Converts a consensus group's leader epoch into the one that clients see for this topic.
    pub fn leader_epoch(&self, of_group: i32) -> i32 {
        of_group.saturating_add(self.base_epoch.unwrap_or(0))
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

    /// Which records stay on the nodes' disks. With `None`, the cluster's tier decides.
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

    /// The timestamps that producers may give their records at this time.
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

    /// Whether the cleanup policy permits dropping the oldest records.
    pub fn drops_records(&self) -> bool {
        self.setting(&settings::CLEANUP_POLICY).contains("delete")
    }

    /// The retention of each log. Limits are rounded up to what a log supports.
    pub fn retention(&self) -> Retention {
        let limit = |setting| {
            let limit = self.setting(setting).parse::<u64>().ok();
            // Kafka's users write both -1 and the largest number for "no limit".
            limit.filter(|limit| self.drops_records() && *limit < i64::MAX as u64)
        };
        Retention {
            age_s: limit(&settings::RETENTION_MS).map(|age_ms| age_ms.div_ceil(1000).max(1)),
            bytes: limit(&settings::RETENTION_BYTES).map(|bytes| bytes.max(1)),
            records: None,
        }
    }
}
