//! Saves and restores key spaces: their keys as of one revision, their leases and their settings.
//!
//! An object holds keys back to back, in the protocol's encoding. A point lists all objects of a
//! key space. It reuses the previous point's objects if the revision and the keys are unchanged.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use loggos_base::GroupId;
use loggos_client::kv::{
    DEFAULT_SPACE, ImportError, KeyRange, KeySpace, KeyValue, KvError, LeaseId, Range, Rejection,
    Revision, Settings,
};
use loggos_client::{Client, ClientError, ErrorCode, blocking};
use loggos_protocol::kv::{
    EXTENDED_FEATURE_LEVEL, Encoded, FEATURE_LEVEL, FLOOR_FEATURE_LEVEL, FLOOR_PREFIX, Reader,
    VALUE_BYTES_MAX,
};
use serde::{Deserialize, Serialize};

use super::error::BackupError;
use super::object::{OBJECT_BYTES, Object};
use super::store::Store;

/// The revision of a key space that was never changed.
const FIRST_REVISION: u64 = 1;
/// The minimum number of revisions that a restore skips by default. Recoveries can push a revision
/// ahead of the clock, and this covers ten of them.
const REVISION_MARGIN: u64 = 10_000_000_000;
/// The maximum number of concurrent requests.
const WINDOW: usize = 1024;

/// A key space as saved in a backup point.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SavedSpace {
    pub(crate) name: String,
    pub(crate) revision: u64,
    quota_bytes: u64,
    history_revisions: u64,
    /// The time to live of each lease in seconds, by its id.
    pub(crate) leases: BTreeMap<u64, u64>,
    pub objects: Vec<Object>,
    /// Some value is too large for versions without feature level 4.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_large_values: bool,
}

impl SavedSpace {
    /// A key space that was never changed.
    pub(crate) fn unused(name: &str) -> SavedSpace {
        let Settings { quota_bytes, history_revisions } = Settings::default();
        SavedSpace {
            name: name.to_owned(),
            revision: FIRST_REVISION,
            quota_bytes,
            history_revisions,
            leases: BTreeMap::new(),
            objects: Vec::new(),
            has_large_values: false,
        }
    }

    /// The same key space without keys and leases.
    pub(crate) fn without_contents(&self) -> SavedSpace {
        SavedSpace { leases: BTreeMap::new(), objects: Vec::new(), ..self.clone() }
    }

    /// Reads and verifies the saved keys. Leases are saved after keys, so a key whose lease is
    /// missing expired in between, and is dropped.
    pub(crate) fn read_keys(&self, store: &Store) -> Result<Vec<KeyValue>, BackupError> {
        let mut keys = Vec::new();
        for object in &self.objects {
            let bytes = object.read(store)?;
            let mut reader = Reader::new(&bytes);
            while !reader.rest().is_empty() {
                let damaged = || BackupError::damaged(&object.name, "contains no keys");
                keys.push(KeyValue::take(&mut reader).ok_or_else(damaged)?);
            }
        }
        keys.retain(|kv| kv.lease == LeaseId::NONE || self.leases.contains_key(&kv.lease.0));
        Ok(keys)
    }
}

/// Runs the tasks concurrently, starting them in order, and returns their results in that order.
async fn run_all<T: Send + 'static>(
    tasks: impl Iterator<Item = impl Future<Output = Result<T, KvError>> + Send + 'static>,
) -> Result<Vec<T>, KvError> {
    let (mut tasks, mut running, mut results) = (tasks.fuse(), VecDeque::new(), Vec::new());
    loop {
        running.extend(tasks.by_ref().take(WINDOW - running.len()).map(tokio::spawn));
        let Some(oldest) = running.pop_front() else { return Ok(results) };
        results.push(oldest.await.expect("the task does not panic")?);
    }
}

/// Turns the `harmless` rejection into `Ok(None)`.
fn unless<T>(harmless: Rejection, result: Result<T, KvError>) -> Result<Option<T>, KvError> {
    match result {
        Err(KvError::Rejected(rejection)) if rejection == harmless => Ok(None),
        result => result.map(Some),
    }
}

// ---- backup ---------------------------------------------------------------------------------

/// The names of the cluster's key spaces, and whether these are certainly all of them.
pub(crate) async fn list_spaces(client: &Client) -> Result<(Vec<String>, bool), BackupError> {
    let (mut names, mut is_complete) = (BTreeSet::new(), true);
    for group in 0..client.group_count().await? {
        let client = client.of_group(GroupId(group));
        match KeySpace::list(&client).await {
            Err(KvError::Client(ClientError::Server { code: ErrorCode::BadRequest, .. })) => {
                // The node is too old to list key spaces. Below this feature level, none exist.
                if client.status().await?.feature_level >= FEATURE_LEVEL {
                    names.insert(DEFAULT_SPACE.to_owned());
                    is_complete = false;
                }
            }
            listed => names.extend(listed?),
        }
    }
    Ok((Vec::from_iter(names), is_complete))
}

/// Saves a key space in objects whose names begin with `stem`, unless it was never changed.
/// `before` is the same key space in the last point.
pub(crate) fn save_space(
    client: &blocking::Client,
    name: &str,
    before: Option<&SavedSpace>,
    (store, stem): (&Store, &str),
    attempts: u32,
    on_copied: &mut impl FnMut(u64),
) -> Result<Option<SavedSpace>, BackupError> {
    let (mut saved, mut keys) =
        client.block_on(async |client| read_space(client, name, attempts).await)?;
    // After a rollback of the disks, the same revision can have other keys.
    if let Some(same) = before.filter(|before| before.revision == saved.revision)
        && same.read_keys(store).is_ok_and(|stored| stored == keys)
    {
        (saved.objects, saved.has_large_values) = (same.objects.clone(), same.has_large_values);
        keys.clear();
    }
    let group = GroupId::of_log_name(name, client.group_count()?).0;
    let mut keys = keys.into_iter().peekable();
    while keys.peek().is_some() {
        let (mut content, mut count) = (Vec::new(), 0);
        while let Some(kv) = keys.next_if(|_| content.len() < OBJECT_BYTES) {
            kv.put(&mut content);
            count += 1;
            saved.has_large_values |= kv.value.len() > VALUE_BYTES_MAX;
        }
        on_copied(content.len() as u64);
        let stem = format!("{stem}-{:04}", saved.objects.len());
        saved.objects.push(Object::write(store, &stem, group, count, content)?);
    }
    Ok(Some(saved).filter(|saved| *saved != SavedSpace::unused(name)))
}

/// Reads a key space's metadata and keys. The returned `SavedSpace` has no objects yet.
async fn read_space(
    client: &Client,
    name: &str,
    attempts: u32,
) -> Result<(SavedSpace, Vec<KeyValue>), BackupError> {
    let space = KeySpace::open(client, name).await?;
    let status = space.status().await?;
    let Settings { quota_bytes, history_revisions } = status.value.settings;
    let (revision, keys) = read_all_keys(&space, name, attempts).await?;
    let mut saved =
        SavedSpace { revision, quota_bytes, history_revisions, ..SavedSpace::unused(name) };
    let leases = space.leases().await?.value.into_iter().map(|id| {
        let space = space.clone();
        async move { unless(Rejection::LeaseNotFound, space.lease(id, false).await) }
    });
    let leases = run_all(leases).await?.into_iter().flatten();
    saved.leases = leases.map(|lease| (lease.value.id.0, lease.value.ttl_s)).collect();
    Ok((saved, keys))
}

/// Returns the revision and all keys. Not throttled, because a history compaction aborts the read.
async fn read_all_keys(
    space: &KeySpace,
    name: &str,
    attempts: u32,
) -> Result<(u64, Vec<KeyValue>), BackupError> {
    for _ in 0..attempts {
        match space.range(Range::new(KeyRange::prefix(""))).await {
            Ok(all) => return Ok((all.header.revision.0, all.value.kvs)),
            Err(KvError::Rejected(Rejection::Compacted(_))) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(BackupError::Compacted { space: name.to_owned(), attempts })
}

// ---- restore --------------------------------------------------------------------------------

/// Restores a key space at `revision_min` or above, or finishes a restore that was interrupted.
pub(crate) async fn restore_space(
    client: &Client,
    saved: &SavedSpace,
    keys: &[KeyValue],
    revision_min: u64,
) -> Result<(), BackupError> {
    let space = KeySpace::open(client, &saved.name).await?;
    match import(&space, saved, keys, revision_min).await {
        Ok(()) => {}
        Err(ImportError::Request(error)) => return Err(error.into()),
        // Imports are atomic, so a used key space is either fully restored or holds other data.
        Err(_) => compare_space(client, saved, keys).await?,
    }
    let SavedSpace { quota_bytes, history_revisions, .. } = *saved;
    space.configure(Settings { quota_bytes, history_revisions }).await?;
    Ok(())
}

/// Fails unless the key space is as a restore leaves it.
pub(crate) async fn compare_space(
    client: &Client,
    saved: &SavedSpace,
    keys: &[KeyValue],
) -> Result<(), BackupError> {
    let space = KeySpace::open(client, &saved.name).await?;
    if space.status().await?.header.revision.0 < saved.revision || !has_keys(&space, keys).await? {
        return Err(BackupError::KeysDiffer(saved.name.clone()));
    }
    Ok(())
}

async fn import(
    space: &KeySpace,
    saved: &SavedSpace,
    keys: &[KeyValue],
    revision_min: u64,
) -> Result<(), ImportError> {
    let mut import = space.import();
    for (id, ttl_s) in &saved.leases {
        import.add_lease(LeaseId(*id), *ttl_s).await?;
    }
    for kv in keys {
        import.add_key(kv.clone()).await?;
    }
    let margin = if revision_min > 0 { REVISION_MARGIN } else { 0 };
    import.commit(Revision(revision_min.max(saved.revision + margin))).await.map(drop)
}

/// Raises the revision of the key space `default` when the backup lacks it, because clients may
/// have begun to use it after the backup. Does nothing if the cluster's feature level is too low
/// for imports: this step is not worth an upgrade.
pub(crate) async fn advance_unused_default(
    client: &Client,
    revision_min: u64,
) -> Result<(), BackupError> {
    if revision_min > 0 && client.status().await?.feature_level >= EXTENDED_FEATURE_LEVEL {
        let space = KeySpace::open(client, DEFAULT_SPACE).await?;
        // If a client already uses the key space, it is left alone.
        if let Err(ImportError::Request(error)) =
            space.import().commit(Revision(revision_min)).await
        {
            return Err(error.into());
        }
    }
    Ok(())
}

/// Makes key spaces that are not in the backup start above `revision_min`, because clients may have
/// used them after the backup.
pub(crate) async fn set_revision_floor(
    client: &Client,
    revision_min: u64,
) -> Result<(), BackupError> {
    if revision_min == 0 || client.status().await?.feature_level < FLOOR_FEATURE_LEVEL {
        return Ok(());
    }
    let groups = client.group_count().await?;
    for group in (0..groups).map(GroupId) {
        let mut names = (0..u32::MAX).map(|number| format!("{FLOOR_PREFIX}{number}"));
        let name = names.find(|name| GroupId::of_log_name(name, groups) == group);
        let floor = KeySpace::open(client, &name.expect("names spread over all groups")).await?;
        match floor.import().commit(Revision(revision_min)).await {
            Ok(_) => _ = floor.remove().await?,
            // The group has reached its limit on key spaces.
            Err(ImportError::Request(KvError::Client(ClientError::Server {
                code: ErrorCode::LimitReached,
                ..
            }))) => {}
            Err(ImportError::Request(error)) => return Err(error.into()),
            // A client already uses a key space with this name.
            Err(_) => {}
        }
    }
    Ok(())
}

/// Whether the key space holds exactly these keys. Those with a lease may have expired since an
/// interrupted restore.
async fn has_keys(space: &KeySpace, keys: &[KeyValue]) -> Result<bool, KvError> {
    let (lasting, leased): (Vec<_>, Vec<_>) = keys.iter().partition(|kv| kv.lease == LeaseId::NONE);
    let leased: BTreeSet<&Bytes> = leased.iter().map(|kv| &kv.key).collect();
    let found = space.range(Range::new(KeyRange::prefix(""))).await?.value.kvs;
    let found = found.iter().filter(|kv| !leased.contains(&kv.key));
    Ok(found.map(|kv| (&kv.key, &kv.value)).eq(lasting.iter().map(|kv| (&kv.key, &kv.value))))
}
