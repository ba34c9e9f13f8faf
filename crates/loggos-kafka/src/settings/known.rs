//! The settings that topics and brokers accept. Defaults are Kafka's, unless Loggos behaves
//! differently: it keeps records for ever, and flushes every batch.

use super::Kind::{Boolean, Choice, Choices, Int, List, Long, Ratio};
use super::{Kind, Setting};

const NEVER: &str = "9223372036854775807";
const CODECS: &[&str] = &["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"];

const fn setting(name: &'static str, kind: Kind, default: &'static str) -> Setting {
    Setting { name, kind, default }
}

pub(crate) const CLEANUP_POLICY: Setting =
    setting("cleanup.policy", Choices(&["compact", "delete"]), "delete");
pub(crate) const MAX_MESSAGE_BYTES: Setting = setting("max.message.bytes", Int(0), "1048588");
pub(crate) const RETENTION_BYTES: Setting = setting("retention.bytes", Long(-1), "-1");
pub(crate) const RETENTION_MS: Setting = setting("retention.ms", Long(-1), "-1");
pub(crate) const TIMESTAMP_AFTER_MAX_MS: Setting =
    setting("message.timestamp.after.max.ms", Long(0), NEVER);
pub(crate) const TIMESTAMP_BEFORE_MAX_MS: Setting =
    setting("message.timestamp.before.max.ms", Long(0), NEVER);
pub(crate) const TIMESTAMP_DIFFERENCE_MAX_MS: Setting =
    setting("message.timestamp.difference.max.ms", Long(0), NEVER);
pub(crate) const TIMESTAMP_TYPE: Setting =
    setting("message.timestamp.type", Choice(&["CreateTime", "LogAppendTime"]), "CreateTime");

/// The named ones have an effect. Applications set the others routinely, so they are stored.
pub(crate) const OF_TOPICS: &[Setting] = &[
    CLEANUP_POLICY,
    MAX_MESSAGE_BYTES,
    RETENTION_BYTES,
    RETENTION_MS,
    TIMESTAMP_AFTER_MAX_MS,
    TIMESTAMP_BEFORE_MAX_MS,
    TIMESTAMP_DIFFERENCE_MAX_MS,
    TIMESTAMP_TYPE,
    setting("compression.gzip.level", Int(-1), "-1"),
    setting("compression.lz4.level", Int(1), "9"),
    setting("compression.type", Choice(CODECS), "uncompressed"),
    setting("compression.zstd.level", Int(-131_072), "3"),
    setting("delete.retention.ms", Long(0), "86400000"),
    setting("file.delete.delay.ms", Long(0), "60000"),
    setting("flush.messages", Long(1), "1"),
    setting("flush.ms", Long(0), "0"),
    setting("follower.replication.throttled.replicas", List, ""),
    setting("index.interval.bytes", Int(0), "4096"),
    setting("leader.replication.throttled.replicas", List, ""),
    setting("local.retention.bytes", Long(-2), "-2"),
    setting("local.retention.ms", Long(-2), "-2"),
    setting("max.compaction.lag.ms", Long(1), NEVER),
    setting("message.downconversion.enable", Boolean, "false"),
    setting("message.format.version", Kind::Text, "3.0-IV1"),
    setting("min.cleanable.dirty.ratio", Ratio, "0.5"),
    setting("min.compaction.lag.ms", Long(0), "0"),
    setting("min.insync.replicas", Int(1), "1"),
    setting("preallocate", Boolean, "false"),
    setting("remote.storage.enable", Choice(&["false"]), "false"),
    setting("segment.bytes", Int(14), "1073741824"),
    setting("segment.index.bytes", Int(4), "10485760"),
    setting("segment.jitter.ms", Long(0), "0"),
    setting("segment.ms", Long(1), "604800000"),
    setting("unclean.leader.election.enable", Boolean, "false"),
];

/// These tune parts of Kafka that Loggos does not have. They are stored, and have no effect.
pub(crate) const OF_BROKERS: &[Setting] = &[
    setting("background.threads", Int(1), "10"),
    setting("log.cleaner.backoff.ms", Long(0), "15000"),
    setting("log.cleaner.threads", Int(0), "1"),
    setting("num.io.threads", Int(1), "8"),
    setting("num.network.threads", Int(1), "3"),
    setting("num.recovery.threads.per.data.dir", Int(1), "2"),
    setting("num.replica.fetchers", Int(1), "1"),
    setting("sasl.kerberos.min.time.before.relogin", Long(0), "60000"),
];

/// The names under which a broker reports the defaults of topics.
pub(crate) const TOPIC_DEFAULTS: &[Setting] = &[
    Setting { name: "log.cleanup.policy", ..CLEANUP_POLICY },
    Setting { name: "log.message.timestamp.type", ..TIMESTAMP_TYPE },
    Setting { name: "log.retention.bytes", ..RETENTION_BYTES },
    Setting { name: "log.retention.ms", ..RETENTION_MS },
    Setting { name: "message.max.bytes", ..MAX_MESSAGE_BYTES },
];
