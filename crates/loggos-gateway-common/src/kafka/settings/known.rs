//! The settings that topics and brokers accept. Defaults are Kafka's, unless Loggos behaves
//! differently: it keeps records for ever, and flushes every batch.

use super::Kind::{Boolean, Choice, Choices, Int, List, Long, Ratio};
use super::{Kind, Setting};

const NEVER: &str = "9223372036854775807";
const CODECS: &[&str] = &["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"];

const fn setting(name: &'static str, kind: Kind, default: &'static str) -> Setting {
    Setting { name, kind, default }
}

pub const GZIP_LEVEL: Setting = setting("compression.gzip.level", Int(-1), "-1");
pub const COMPRESSION_TYPE: Setting = setting("compression.type", Choice(CODECS), "producer");
pub const ZSTD_LEVEL: Setting = setting("compression.zstd.level", Int(-131_072), "3");
pub const LOCAL_RETENTION_BYTES: Setting = setting("local.retention.bytes", Long(-2), "-2");
pub const LOCAL_RETENTION_MS: Setting = setting("local.retention.ms", Long(-2), "-2");
pub const MIN_INSYNC_REPLICAS: Setting = setting("min.insync.replicas", Int(1), "1");
pub const REMOTE_COPY_DISABLE: Setting = setting("remote.log.copy.disable", Boolean, "false");
pub const REMOTE_STORAGE: Setting = setting("remote.storage.enable", Boolean, "false");
pub const CLEANUP_POLICY: Setting =
    setting("cleanup.policy", Choices(&["compact", "delete"]), "delete");
pub const DELETE_RETENTION_MS: Setting = setting("delete.retention.ms", Long(0), "86400000");
pub const COMPACTION_LAG_MAX_MS: Setting = setting("max.compaction.lag.ms", Long(1), NEVER);
pub const DIRTY_RATIO: Setting = setting("min.cleanable.dirty.ratio", Ratio, "0.5");
pub const COMPACTION_LAG_MIN_MS: Setting = setting("min.compaction.lag.ms", Long(0), "0");
pub const SEGMENT_MS: Setting = setting("segment.ms", Long(1), "604800000");
pub const MAX_MESSAGE_BYTES: Setting = setting("max.message.bytes", Int(0), "1048588");
pub const RETENTION_BYTES: Setting = setting("retention.bytes", Long(i64::MIN), "-1");
pub const RETENTION_MS: Setting = setting("retention.ms", Long(-1), "-1");
pub const TIMESTAMP_AFTER_MAX_MS: Setting =
    setting("message.timestamp.after.max.ms", Long(0), NEVER);
pub const TIMESTAMP_BEFORE_MAX_MS: Setting =
    setting("message.timestamp.before.max.ms", Long(0), NEVER);
pub const TIMESTAMP_DIFFERENCE_MAX_MS: Setting =
    setting("message.timestamp.difference.max.ms", Long(0), NEVER);
pub const TIMESTAMP_TYPE: Setting =
    setting("message.timestamp.type", Choice(&["CreateTime", "LogAppendTime"]), "CreateTime");

/// The settings of topics. Only those with a constant above have an effect. The others are accepted
/// and stored, because applications set them routinely.
pub const OF_TOPICS: &[Setting] = &[
    CLEANUP_POLICY,
    MAX_MESSAGE_BYTES,
    RETENTION_BYTES,
    RETENTION_MS,
    TIMESTAMP_AFTER_MAX_MS,
    TIMESTAMP_BEFORE_MAX_MS,
    TIMESTAMP_DIFFERENCE_MAX_MS,
    TIMESTAMP_TYPE,
    REMOTE_STORAGE,
    REMOTE_COPY_DISABLE,
    MIN_INSYNC_REPLICAS,
    LOCAL_RETENTION_MS,
    LOCAL_RETENTION_BYTES,
    ZSTD_LEVEL,
    COMPRESSION_TYPE,
    GZIP_LEVEL,
    SEGMENT_MS,
    COMPACTION_LAG_MIN_MS,
    DIRTY_RATIO,
    COMPACTION_LAG_MAX_MS,
    DELETE_RETENTION_MS,
    setting("compression.lz4.level", Int(1), "9"),
    setting("file.delete.delay.ms", Long(0), "60000"),
    setting("flush.messages", Long(1), "1"),
    setting("flush.ms", Long(0), "0"),
    setting("follower.replication.throttled.replicas", List, ""),
    setting("index.interval.bytes", Int(0), "4096"),
    setting("leader.replication.throttled.replicas", List, ""),
    setting("message.downconversion.enable", Boolean, "false"),
    setting("message.format.version", Kind::Text, "3.0-IV1"),
    setting("preallocate", Boolean, "false"),
    setting("remote.log.delete.on.disable", Kind::False, "false"),
    setting("segment.bytes", Int(14), "1073741824"),
    setting("segment.index.bytes", Int(4), "10485760"),
    setting("segment.jitter.ms", Long(0), "0"),
    setting("unclean.leader.election.enable", Boolean, "false"),
];

/// Broker settings that tune parts of Kafka which Loggos does not have. They are stored but have no
/// effect.
pub const OF_BROKERS: &[Setting] = &[
    setting("background.threads", Int(1), "10"),
    setting("log.cleaner.backoff.ms", Long(0), "15000"),
    setting("log.cleaner.threads", Int(0), "1"),
    setting("num.io.threads", Int(1), "8"),
    setting("num.network.threads", Int(1), "3"),
    setting("num.recovery.threads.per.data.dir", Int(1), "2"),
    setting("num.replica.fetchers", Int(1), "1"),
    setting("sasl.kerberos.min.time.before.relogin", Long(0), "60000"),
];

/// Returns the name of the broker setting that provides a topic setting's default, if there is one.
pub fn default_of(setting: &Setting) -> Option<&'static str> {
    Some(match setting.name {
        "cleanup.policy" => "log.cleanup.policy",
        "delete.retention.ms" => "log.cleaner.delete.retention.ms",
        "file.delete.delay.ms" => "log.segment.delete.delay.ms",
        "flush.messages" => "log.flush.interval.messages",
        "flush.ms" => "log.flush.interval.ms",
        "index.interval.bytes" => "log.index.interval.bytes",
        "local.retention.bytes" => "log.local.retention.bytes",
        "local.retention.ms" => "log.local.retention.ms",
        "max.compaction.lag.ms" => "log.cleaner.max.compaction.lag.ms",
        "max.message.bytes" => "message.max.bytes",
        "message.downconversion.enable" => "log.message.downconversion.enable",
        "message.timestamp.after.max.ms" => "log.message.timestamp.after.max.ms",
        "message.timestamp.before.max.ms" => "log.message.timestamp.before.max.ms",
        "message.timestamp.difference.max.ms" => "log.message.timestamp.difference.max.ms",
        "message.timestamp.type" => "log.message.timestamp.type",
        "min.cleanable.dirty.ratio" => "log.cleaner.min.cleanable.ratio",
        "min.compaction.lag.ms" => "log.cleaner.min.compaction.lag.ms",
        "preallocate" => "log.preallocate",
        "retention.bytes" => "log.retention.bytes",
        "retention.ms" => "log.retention.ms",
        "segment.bytes" => "log.segment.bytes",
        "segment.index.bytes" => "log.index.size.max.bytes",
        "segment.jitter.ms" => "log.roll.jitter.ms",
        "segment.ms" => "log.roll.ms",
        name @ ("min.insync.replicas" | "unclean.leader.election.enable") => name,
        name if name.starts_with("compression.") => name,
        _ => return None,
    })
}

/// Returns the settings that can be set cluster-wide: [`OF_BROKERS`] and the topic defaults. Topic
/// defaults cannot be set per broker.
pub fn of_all_brokers() -> Vec<Setting> {
    let defaults = OF_TOPICS
        .iter()
        .filter_map(|setting| Some(Setting { name: default_of(setting)?, ..*setting }));
    defaults.chain(OF_BROKERS.iter().copied()).collect()
}
