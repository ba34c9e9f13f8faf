//! Tiering: the settings that move old records to an object store, and the requests that manage it.
//!
//! A [`TierRequest`] travels in a [`Request::Access`](crate::Request::Access), as the byte
//! [`TierRequest::KIND`] followed by JSON. A [`TierReply`] travels in a
//! [`Response::StatusReply`](crate::Response::StatusReply), as the JSON of a [`TierEnvelope`].
//! Tiered records themselves are read with ordinary reads.

use serde::{Deserialize, Serialize};

/// The feature level required for tiering.
pub const FEATURE_LEVEL: u16 = 6;
/// The feature level from which a tier is protected from copies of its cluster, and can be restored
/// without any disk.
pub const HEADS_FEATURE_LEVEL: u16 = 7;
/// The feature level from which a log can have a local retention before the cluster has a tier.
pub const PRESET_FEATURE_LEVEL: u16 = 8;
/// The feature level from which a tier that holds records can move to a copy of its store.
pub const MOVE_FEATURE_LEVEL: u16 = 8;
/// The feature level from which objects are rewritten without their deleted records.
pub const REWRITE_FEATURE_LEVEL: u16 = 8;
/// The longest URL of a tier, in bytes.
pub const URL_BYTES_MAX: usize = 1024;
/// The longest flush interval or grace period, in milliseconds: one year.
const PERIOD_MS_MAX: u64 = 366 * 24 * 3600 * 1000;
const ERASURE_MS_DEFAULT: u64 = 7 * 24 * 3600 * 1000;
/// Finding deleted records, rewriting their objects and deleting those takes several grace periods.
const ERASURE_GRACE_PERIODS_MIN: u64 = 4;

/// The `detail` of a [`Response::Failed`](crate::Response::Failed) that the store has caused.
pub const ERROR_DETAIL: u64 = 1;
/// The error message for an attempt to change the URL of a tier that is in use.
#[doc(hidden)]
pub const URL_IN_USE: &str = "the tier's URL cannot change while the tier holds records";

/// Whether the log holds metadata that a gateway needs in order to start. The cluster's local
/// retention does not apply to such a log, so gateways work while the store is down.
pub fn is_catalog(log_name: &str) -> bool {
    log_name == "s2/catalog" || log_name.starts_with("loggos/kafka/")
}

/// Which records stay on the nodes' disks. A record moves to the tier when it is beyond either
/// limit. Without limits, everything stays.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalRetention {
    /// The age in seconds.
    pub age_s: Option<u64>,
    /// For a cluster, the size of each node's segments. For a log, the size of its records.
    pub bytes: Option<u64>,
}

/// The tier of a cluster. Every group has a copy of these settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TierSettings {
    /// The bucket and prefix, or the shared directory.
    pub url: String,
    /// Applies to every log that has no local retention of its own.
    pub local: LocalRetention,
    /// How long an upload may be delayed to batch more records, in milliseconds.
    pub flush_ms: u64,
    /// How long an object is kept after nothing refers to it.
    pub grace_ms: u64,
    /// The time within which deleted records leave the store, if it has been set, which needs
    /// feature level 8. In a change of the settings, `None` keeps the present value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub erasure_ms: Option<u64>,
}

impl TierSettings {
    /// The default settings: records stay local for a day.
    pub fn new(url: impl Into<String>) -> TierSettings {
        let local = LocalRetention { age_s: Some(24 * 3600), bytes: None };
        TierSettings {
            url: url.into(),
            local,
            flush_ms: 30_000,
            grace_ms: 3_600_000,
            erasure_ms: None,
        }
    }

    /// The time within which deleted records leave the store at feature level 8: a week unless it
    /// has been set, and at least four grace periods.
    pub fn effective_erasure_ms(&self) -> u64 {
        let shortest = self.grace_ms.saturating_mul(ERASURE_GRACE_PERIODS_MIN);
        self.erasure_ms.unwrap_or(ERASURE_MS_DEFAULT).max(shortest)
    }

    /// Checks the URL and the periods.
    ///
    /// # Errors
    /// A description of the rule that the settings violate.
    pub fn validate(&self) -> Result<(), &'static str> {
        check_url(&self.url)?;
        if [self.flush_ms, self.grace_ms].iter().any(|ms| !(1..=PERIOD_MS_MAX).contains(ms)) {
            return Err("the flush interval and the grace period must be between 1 ms and a year");
        }
        if self.erasure_ms.is_some_and(|ms| ms < self.effective_erasure_ms()) {
            return Err("the erasure period must be at least four grace periods");
        }
        Ok(())
    }
}

/// Checks that `url` can name a tier.
///
/// # Errors
/// A description of the rule that the URL violates.
pub fn check_url(url: &str) -> Result<(), &'static str> {
    match url.split_once("://") {
        _ if url.len() > URL_BYTES_MAX || url.contains(char::is_control) => {
            Err("a tier's URL must have at most 1,024 bytes and no control characters")
        }
        Some(("file", path)) if path.starts_with('/') => Ok(()),
        Some(("file", _)) => Err("a directory needs an absolute path, as in file:///mnt/tier"),
        Some(("s3" | "gs" | "az", rest)) if rest.contains(['@', '?', '#']) => Err(
            "a tier's URL is replicated, so it must not contain credentials or options: set them \
             in each node's environment",
        ),
        Some(("s3" | "gs" | "az", rest)) if rest.starts_with(char::is_alphanumeric) => Ok(()),
        _ => Err("expected s3://BUCKET/PREFIX, gs://…, az://… or file:///DIRECTORY"),
    }
}

/// A request about the tier of one group. Logs are identified by their client-facing ids.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum TierRequest {
    /// Returns the node's [`TierStatus`].
    Status {
        /// Whether the reply must reflect every acknowledged change.
        is_linearizable: bool,
    },
    /// Returns a [`TieredLog`] for each of these logs that exists.
    Logs(Vec<u32>),
    /// Marks a store as this cluster's, unless it belongs to another one.
    Claim {
        /// The bucket and prefix, or the shared directory.
        url: String,
        /// Whether to replace another cluster's mark. This is allowed only for this cluster's
        /// current tier.
        takes_over: bool,
    },
    /// Checks that the node finds this cluster's mark in the store at this URL.
    Check(String),
    /// Replaces this group's copy of the settings.
    Configure(TierSettings),
    /// Sets the local retention of one log.
    SetLocalRetention {
        /// The log's client-facing id.
        log: u32,
        /// The new local retention, or `None` to use the cluster's default.
        local: Option<LocalRetention>,
    },
    /// Reads some tiered records of a log from the store, and returns [`Verified`].
    Verify {
        /// The log's client-facing id.
        log: u32,
        /// The first position to verify. Trimmed records are skipped.
        from: u64,
        /// Empties the node's cache first, so that the manifest and small blocks are read from the
        /// store again.
        clears_cache: bool,
    },
    /// Returns the root of the manifest, with which a backup finds the objects.
    ManifestRoot,
    /// Has the leader start a task, and returns a [`MaintenanceReport`]. Repeat the request at
    /// least once a second until the task is done.
    Maintain {
        /// A random number that identifies this run of the task.
        id: u64,
        /// The task to start.
        task: TierMaintenance,
    },
    /// Returns the names of some unknown objects that the leader's last search has found.
    UnknownObjects {
        /// Only names that sort after this one.
        after: Option<String>,
    },
    /// Has the leader delete these unknown objects after a grace period.
    DeleteUnknown(Vec<String>),
    /// Has the leader verify a copy of the store, and returns a [`MaintenanceReport`]. Repeat the
    /// request like [`TierRequest::Maintain`].
    Move {
        /// A random number that identifies this run of the task.
        id: u64,
        /// The bucket and prefix, or the shared directory, of the copy.
        url: String,
        /// Whether the group switches to the copy once it is verified.
        switches: bool,
    },
    /// Checks that this node finds a number in a copy of the store, which proves that it shares the
    /// copy with the node that has written the number.
    Probe {
        /// A random number that no earlier probe has used.
        id: u64,
        /// The bucket and prefix, or the shared directory, of the copy.
        url: String,
        /// Whether the node writes the number first.
        writes: bool,
    },
    /// Checks that this node could take the store at this URL over: it holds objects of the group,
    /// and the tier has not moved away from it.
    Recognize(String),
    /// Has the leader read the group's latest head in the replica at this URL, and returns
    /// [`TierReply::Head`]. The time for which that head stays the same counts towards the wait of
    /// a take-over after [`TierRequest::Redirect`].
    Watch(String),
    /// Switches the group to the store at this URL without verifying it, as the first step of a
    /// take-over. It has no effect if an upload commits first, so check the settings afterwards.
    Redirect(String),
}

/// A task for the leader of one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum TierMaintenance {
    /// Checks that no other cluster writes to the store, and that it holds this cluster's objects.
    CheckTakeover,
    /// After the same checks, makes this cluster the one that writes to the store.
    Takeover,
    /// Builds the manifest again from the objects that hold records.
    Rebuild,
    /// Compares the store with the manifest to find unknown objects. A take-over and a rebuild also
    /// end with this search.
    Search,
    /// Deletes the group's garbage without a grace period, if the store is too full for a write.
    Purge,
}

/// The state of a [`TierMaintenance`] task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct MaintenanceReport {
    /// Whether the task has ended.
    pub is_done: bool,
    /// How much longer a take-over watches the store for another cluster's writes.
    pub watch_ms: u64,
    /// The number of [unknown objects](TierProgress::unknown_objects) in the store.
    pub unknown_objects: u64,
    /// Set if the store lacks retained records.
    pub loss: Option<String>,
    /// Whether a [move](TierRequest::Move) has verified the copy, and is ready to switch.
    pub is_verified: bool,
}

impl TierRequest {
    /// The first byte of its encoding. No [`AccessRequest`](crate::AccessRequest) begins with it.
    pub const KIND: u8 = 7;
    /// The maximum number of logs in one [`TierRequest::Logs`].
    pub const LOGS_MAX: usize = 512;
    /// The maximum number of names in one [`TierReply::Objects`] or [`TierRequest::DeleteUnknown`].
    pub const OBJECTS_MAX: usize = 64;
}

/// The reply to a [`TierRequest`] that returns something. The others get
/// [`Response::Done`](crate::Response::Done).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum TierReply {
    /// The reply to [`TierRequest::Status`].
    Status(Box<TierStatus>),
    /// The reply to [`TierRequest::Logs`].
    Logs(Vec<TieredLog>),
    /// The reply to [`TierRequest::Verify`].
    Verified(Verified),
    /// The reply to [`TierRequest::ManifestRoot`].
    ManifestRoot(Vec<u8>),
    /// The reply to [`TierRequest::Maintain`].
    Maintenance(MaintenanceReport),
    /// The reply to [`TierRequest::UnknownObjects`]: names within the group's folder, sorted.
    Objects(Vec<String>),
    /// The reply to [`TierRequest::Watch`].
    Head {
        /// The number of the latest head, if the store has any.
        number: Option<u64>,
        /// The head's writer counts as stopped once it has added no other head for this long.
        silence_ms: u64,
    },
}

/// Distinguishes a [`TierReply`] from the status of a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TierEnvelope {
    /// The reply. It must be the only field, so that the JSON starts with a fixed prefix.
    pub tier: TierReply,
}

impl TierEnvelope {
    /// The bytes with which its JSON begins.
    pub const PREFIX: &[u8] = b"{\"tier\":";
}

/// What one replica reports about its group's tier.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TierStatus {
    /// The node that replied.
    pub node: u16,
    /// The group that the report is about.
    pub group: u16,
    /// `None` if the cluster has no tier.
    pub settings: Option<TierSettings>,
    /// Whether the manifest refers to any object. If so, the URL can change only to a copy.
    pub has_objects: bool,
    /// Only the leader reports this.
    pub progress: Option<TierProgress>,
    /// Counted since the node started.
    pub counters: TierCounters,
    /// Set while this replica cannot reach the store, or knows of unreadable records in it.
    pub problem: Option<String>,
    /// With placement on: whether this leader has written to the store, and still may.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_writable: bool,
}

/// The progress of a group's uploads and deletions, as reported by its leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TierProgress {
    /// The uncompressed size of the retained records on disk.
    pub local_bytes: u64,
    /// The uncompressed size of the retained records in the tier.
    pub tiered_bytes: u64,
    /// The size of all of the group's objects, including garbage. `None` until this leader has
    /// listed the store.
    pub stored_bytes: Option<u64>,
    /// The part of `stored_bytes` that deleted records take in objects that are still in use, as of
    /// the last listing.
    pub dead_bytes: Option<u64>,
    /// The time since uploads were last fully caught up, in milliseconds.
    pub lag_ms: u64,
    /// The rate to which appends are limited, because uploads are behind.
    pub append_limit_bytes_per_s: Option<u64>,
    /// Objects that wait for the end of their grace period.
    pub garbage_objects: u64,
    /// Unused objects that are kept, because nothing proves that this cluster has created them.
    pub unknown_objects: u64,
    /// Why uploads or deletions have stopped, or which object the store has lost.
    pub error: Option<String>,
}

/// A replica's use of the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TierCounters {
    /// Requests that wrote an object.
    pub puts: u64,
    /// Requests that read an object, or a part of one.
    pub gets: u64,
    /// Listings of the group's objects.
    pub lists: u64,
    /// Requests that deleted an object.
    pub deletes: u64,
    /// Uploads, reads and garbage collections that failed.
    pub errors: u64,
    /// Bytes written to the store.
    pub uploaded_bytes: u64,
    /// Bytes read from the store.
    pub downloaded_bytes: u64,
    /// Blocks of records that a read found in the cache.
    pub cache_hits: u64,
    /// Blocks of records that a read had to request.
    pub cache_misses: u64,
    /// The present size of the cache.
    pub cache_bytes: u64,
}

impl std::ops::Add for TierCounters {
    type Output = TierCounters;

    fn add(self, other: TierCounters) -> TierCounters {
        TierCounters {
            puts: self.puts + other.puts,
            gets: self.gets + other.gets,
            lists: self.lists + other.lists,
            deletes: self.deletes + other.deletes,
            errors: self.errors + other.errors,
            uploaded_bytes: self.uploaded_bytes + other.uploaded_bytes,
            downloaded_bytes: self.downloaded_bytes + other.downloaded_bytes,
            cache_hits: self.cache_hits + other.cache_hits,
            cache_misses: self.cache_misses + other.cache_misses,
            cache_bytes: self.cache_bytes + other.cache_bytes,
        }
    }
}

/// How one log is divided between the disks and the tier.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TieredLog {
    /// The log's client-facing id.
    pub log: u32,
    /// The retained records below this position are in the tier.
    pub first_local: u64,
    /// The approximate uncompressed size of the records on disk.
    pub local_bytes: u64,
    /// The approximate uncompressed size of the records in the tier.
    pub tiered_bytes: u64,
    /// Its own local retention, if it has one.
    pub local: Option<LocalRetention>,
}

/// The result of one [`TierRequest::Verify`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Verified {
    /// The position at which to continue, unless the log is done.
    pub next: Option<u64>,
    /// How many records are intact.
    pub records: u64,
    /// The stored size of their blocks.
    pub bytes: u64,
    /// One message per missing or damaged object, with the affected positions.
    pub problems: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_name_a_store_and_carry_no_secrets() {
        for url in ["s3://b", "s3://b/p/q", "gs://b/p", "az://c/p", "file:///mnt/my tier"] {
            assert_eq!(check_url(url), Ok(()), "{url}");
        }
        for url in ["", "b/p", "s3://", "s3://k:s@b", "az://c?sig=x", "file://tier", "http://h"] {
            assert!(check_url(url).is_err(), "{url}");
        }
    }

    #[test]
    fn messages_cannot_be_taken_for_their_carriers() {
        let json = serde_json::to_vec(&TierEnvelope { tier: TierReply::Logs(Vec::new()) }).unwrap();
        assert!(json.starts_with(TierEnvelope::PREFIX));
        assert!(crate::AccessRequest::decode(&[TierRequest::KIND, 0, 0]).is_err());
    }
}
