//! Saves and restores key spaces: their keys as of one revision, their leases and their settings.
//!
//! An object holds keys back to back, in the protocol's encoding. A point lists all objects of a
//! key space. It reuses the previous point's objects if the revision and the keys are unchanged.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use loggos_base::GroupId;
use loggos_client::copy::{CopiedSpace, LogCopier};
use loggos_client::kv::{
    DEFAULT_SPACE, ImportError, KeyRange, KeySpace, KeyValue, KvError, LeaseId, Range, Revision,
    Settings,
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

    /// Reads and verifies the saved keys. Without a cut, leases are saved after keys, so a key
    /// whose lease is missing expired in between, and is dropped.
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

/// The key spaces of a point.
pub(crate) struct SavedSpaces {
    pub spaces: Vec<SavedSpace>,
    /// False if the nodes could not list them, so that only `default` was looked for.
    pub is_complete: bool,
}

/// Saves every key space of the copier's cut for point `number`. `before` has those of the last
/// point. Returns `None` if they must be read again, from a new cut.
pub(crate) fn save_spaces(
    client: &blocking::Client,
    copier: &mut LogCopier,
    before: &[SavedSpace],
    (store, number): (&Store, usize),
    on_copied: &mut impl FnMut(u64),
) -> Result<Option<SavedSpaces>, BackupError> {
    let (homes, mut spaces) = (client.group_count()?, Vec::new());
    let (mut names, mut is_complete) = (Vec::new(), true);
    if copier.cut().is_none() {
        (names, is_complete) = client.block_on(list_spaces)?;
    }
    for home in (0..homes).map(GroupId).filter(|_| copier.cut().is_some()) {
        let reader = copier.key_spaces(home);
        match client.block_on(async |_| reader.names().await) {
            Err(error) if reader.is_overtaken(&error) => return Ok(None),
            listed => names.extend(listed?),
        }
    }
    names.sort_unstable();
    for (index, name) in names.iter().enumerate() {
        let group = GroupId::of_log_name(name, homes);
        let reader = copier.key_spaces(group);
        client.block_on(async |_| copier.keep_cut().await);
        let copied = match client.block_on(async |_| reader.read(name).await) {
            Err(error) if reader.is_overtaken(&error) => return Ok(None),
            read => read?,
        };
        let before = before.iter().find(|of| of.name == *name);
        let place = (store, &*format!("keys-{number:06}-{index:05}"), group);
        let mut on_copied = |bytes| {
            on_copied(bytes);
            client.block_on(async |_| copier.keep_cut().await);
        };
        spaces.extend(save_space(name, copied, before, place, &mut on_copied)?);
    }
    Ok(Some(SavedSpaces { spaces, is_complete }))
}

/// Saves a key space in objects whose names begin with `stem`, unless it was never changed.
/// `before` is the same key space in the last point.
fn save_space(
    name: &str,
    CopiedSpace { revision, settings, mut keys, leases }: CopiedSpace,
    before: Option<&SavedSpace>,
    (store, stem, GroupId(group)): (&Store, &str, GroupId),
    on_copied: &mut impl FnMut(u64),
) -> Result<Option<SavedSpace>, BackupError> {
    let (Revision(revision), Settings { quota_bytes, history_revisions }) = (revision, settings);
    let mut saved =
        SavedSpace { revision, quota_bytes, history_revisions, leases, ..SavedSpace::unused(name) };
    // After a rollback of the disks, the same revision can have other keys.
    if let Some(same) = before.filter(|before| before.revision == saved.revision)
        && same.read_keys(store).is_ok_and(|stored| stored == keys)
    {
        (saved.objects, saved.has_large_values) = (same.objects.clone(), same.has_large_values);
        keys.clear();
    }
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
