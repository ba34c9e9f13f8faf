//! Backup and restore errors. Each message says what the operator can do.

use loggos_client::kv::KvError;
use loggos_client::{AppendError, ClientError};
use loggos_io::tier::TierError;

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("{name}: {source}")]
    Store { name: String, source: std::io::Error },
    #[error("the set is damaged: {name} {why}; an earlier --point may be intact")]
    Damaged { name: String, why: &'static str },
    #[error("{0} has a format that only a newer version can read")]
    NewerVersion(String),
    #[error("the set belongs to a different cluster, {0}: begin a new set")]
    OtherCluster(String),
    #[error(
        "the log {0:?} does not continue the one in the set, so the disks were rolled back or a \
         copy of the cluster has written to the set: begin a new set"
    )]
    OtherHistory(String),
    #[error("the set has no such point")]
    NoPoint,
    #[error("the cluster has been used, see {0}: restore to a new one")]
    Used(String),
    #[error(
        "the cluster has been used by a restore that is unfinished: finish it with --resume \
         and the same flags, or restore to a new cluster"
    )]
    Unfinished,
    #[error("the unfinished restore drops all retentions: add --resume and --without-retention")]
    BegunWithoutRetention,
    #[error("the unfinished restore leaves out access tokens: add --resume and --without-tokens")]
    BegunWithoutTokens,
    #[error(
        "the tier has other logs or gaps than when the restore began: restore to a new cluster"
    )]
    TierChanged,
    #[error(
        "the unfinished restore is of the cluster {cluster_id} with {flags}: resume it from the \
         same source with these flags, or restore to a new cluster"
    )]
    BegunElsewhere { cluster_id: String, flags: String },
    #[error("the cluster has been used: it is the one that wrote this data; restore to a new one")]
    SameCluster,
    #[error(
        "{0}; make room, or have the cluster tier as it goes with `loggos cluster set --tier URL \
         --local-retention-bytes BYTES`, and check `loggos tier status`"
    )]
    DiskFull(String),
    #[error("the log {0:?} differs from the backup: has another client written to the cluster?")]
    Differs(String),
    #[error(
        "the retention of the log {0:?} would now delete restored records: add --apply-retention \
         to accept that, or --without-retention to keep them"
    )]
    Expired(String),
    #[error("the retention of the log {0:?} differs from the backup")]
    RetentionDiffers(String),
    #[error("the log {0:?} has no record at position {1}, below its tail")]
    MissingRecord(String, u64),
    #[error(
        "no point was written: in each of {attempts} attempts, a log was trimmed or deleted \
         before it was copied, most recently {log:?}; raise --bytes-per-s or --attempts, or keep \
         that log's records for longer"
    )]
    Overtaken { log: String, attempts: u32 },
    #[error(
        "no point was written: in each of {attempts} attempts, a connection broke or a key space \
         dropped its history while the keys were read; raise --attempts"
    )]
    KeysOvertaken { attempts: u32 },
    #[error(
        "no point was written, because the groups and key spaces cannot be saved as of one moment: \
         {0}. Add --allow-skew to save them one after another, so that the point may have a write \
         without an earlier one"
    )]
    NoCut(String),
    #[error("no point was written, because it would lack {0}. Add --allow-partial to accept that")]
    Partial(String),
    #[error("no point was written, because a restore to this cluster is unfinished")]
    Restoring,
    #[error("the key space {0:?} differs from the backup: has another client written to it?")]
    KeysDiffer(String),
    #[error("the cluster has another access token named {0:?}: revoke it, or add --without-tokens")]
    TokenDiffers(String),
    #[error("the cluster lacks the access token {0:?}")]
    TokenMissing(String),
    #[error("the cluster has no room for the log {0:?}: restore to one with more groups")]
    NoRoom(String),
    #[error(
        "at its feature level, this cluster cannot keep the timestamps of the records; upgrade \
         its nodes and run `loggos cluster upgrade --finalize`"
    )]
    TimestampsNeedUpgrade,
    #[error(
        "restored records have lost their timestamps, because the cluster committed something \
         else before them: restore to a new cluster that runs this version"
    )]
    TimestampsLost,
    #[error("all logs were written, but Kafka's topics and offsets cannot be checked: {0}")]
    Kafka(String),
    #[error(
        "all logs are restored, but Kafka clients cannot use them: in the source, the internal log \
         {0:?} was trimmed by hand"
    )]
    CatalogUnreadable(&'static str),
    #[error(
        "the log {0:?} lacks its first records, because an earlier attempt has used another point \
         or applied a retention: restore to a new cluster"
    )]
    AlreadyTrimmed(String),
    /// The store cannot copy the tier's objects. Reading through the nodes may still work.
    #[error("{0}")]
    TierCopy(String),
    #[error("{0} is the cluster's own tier: restore to a new cluster with another tier, or none")]
    OwnTier(String),
    #[error(transparent)]
    Tier(#[from] TierError),
    #[error(transparent)]
    Keys(#[from] KvError),
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Fence(#[from] AppendError),
}

impl BackupError {
    pub(crate) fn damaged(name: &str, why: &'static str) -> BackupError {
        BackupError::Damaged { name: name.to_owned(), why }
    }
}
