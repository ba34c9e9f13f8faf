//! Saves and restores key spaces: their keys as of one revision, their leases and their settings.
//!
//! An object holds keys back to back, in the protocol's encoding. A point lists all objects of a
//! key space. It reuses the previous point's objects if the revision is unchanged.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use loggos_base::GroupId;
use loggos_base::limits::MIB;
use loggos_client::kv::{
    Change, DEFAULT_SPACE, KeyRange, KeySpace, KeyValue, KvError, LeaseId, Put, Range, Rejection,
    Revision, Settings, Txn,
};
use loggos_client::{Client, ClientError, ErrorCode, blocking};
use loggos_protocol::kv::{Encoded, FEATURE_LEVEL, Reader};
use serde::{Deserialize, Serialize};

use super::error::BackupError;
use super::object::{OBJECT_BYTES, Object};
use super::replay::{FIRST_REVISION, Replay, Step};
use super::store::Store;

/// How many requests are under way at once, and how many bytes of transactions.
const WINDOW: usize = 1024;
const WINDOW_BYTES: usize = 8 * MIB;
/// This many of the longest keys fit one transaction.
const ATTACHED_KEYS_MAX: usize = 100;

/// A key space in a point.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SavedSpace {
    pub(super) name: String,
    pub(super) revision: u64,
    quota_bytes: u64,
    history_revisions: u64,
    /// The time to live of each lease in seconds, by its id.
    pub(super) leases: BTreeMap<u64, u64>,
    pub objects: Vec<Object>,
}

impl SavedSpace {
    /// A key space that was never changed.
    pub(super) fn unused(name: &str) -> SavedSpace {
        let Settings { quota_bytes, history_revisions } = Settings::default();
        SavedSpace {
            name: name.to_owned(),
            revision: FIRST_REVISION,
            quota_bytes,
            history_revisions,
            leases: BTreeMap::new(),
            objects: Vec::new(),
        }
    }

    /// The same key space without keys and leases.
    pub(super) fn without_contents(&self) -> SavedSpace {
        SavedSpace { leases: BTreeMap::new(), objects: Vec::new(), ..self.clone() }
    }

    /// Reads and verifies its keys. Leases are saved after keys, and a lease that ended in between
    /// has taken its keys with it.
    pub(super) fn read_keys(&self, store: &Store) -> Result<Vec<KeyValue>, BackupError> {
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

/// Accepts a rejection that says there is nothing left to do.
fn unless<T>(harmless: Rejection, result: Result<T, KvError>) -> Result<Option<T>, KvError> {
    match result {
        Err(KvError::Rejected(rejection)) if rejection == harmless => Ok(None),
        result => result.map(Some),
    }
}

// ---- backup ---------------------------------------------------------------------------------

/// The names of the cluster's key spaces, and whether these are certainly all of them.
pub(super) async fn list_spaces(client: &Client) -> Result<(Vec<String>, bool), BackupError> {
    let (mut names, mut is_complete) = (BTreeSet::new(), true);
    for group in 0..client.group_count().await? {
        let client = client.of_group(GroupId(group));
        match KeySpace::list(&client).await {
            Err(KvError::Client(ClientError::Server { code: ErrorCode::BadRequest, .. })) => {
                // The node is too old to list them. Below this level there are none.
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
pub(super) fn save_space(
    client: &blocking::Client,
    name: &str,
    before: Option<&SavedSpace>,
    (store, stem): (&Store, &str),
    attempts: u32,
    on_copied: &mut impl FnMut(u64),
) -> Result<Option<SavedSpace>, BackupError> {
    let (mut saved, keys) =
        client.block_on(async |client| read_space(client, name, before, attempts).await)?;
    let group = GroupId::of_log_name(name, client.group_count()?).0;
    let mut keys = keys.into_iter().peekable();
    while keys.peek().is_some() {
        let (mut content, mut count) = (Vec::new(), 0);
        while let Some(kv) = keys.next_if(|_| content.len() < OBJECT_BYTES) {
            kv.put(&mut content);
            count += 1;
        }
        on_copied(content.len() as u64);
        let stem = format!("{stem}-{:04}", saved.objects.len());
        saved.objects.push(Object::write(store, &stem, group, count, content)?);
    }
    Ok(Some(saved).filter(|saved| *saved != SavedSpace::unused(name)))
}

/// Returns the key space, and the keys that are in none of its objects yet.
async fn read_space(
    client: &Client,
    name: &str,
    before: Option<&SavedSpace>,
    attempts: u32,
) -> Result<(SavedSpace, Vec<KeyValue>), BackupError> {
    let space = KeySpace::open(client, name).await?;
    let status = space.status().await?;
    let Settings { quota_bytes, history_revisions } = status.value.settings;
    let mut saved = SavedSpace { quota_bytes, history_revisions, ..SavedSpace::unused(name) };
    let mut keys = Vec::new();
    match before.filter(|before| before.revision == status.header.revision.0) {
        Some(same) => (saved.revision, saved.objects) = (same.revision, same.objects.clone()),
        None => (saved.revision, keys) = read_all_keys(&space, name, attempts).await?,
    }
    let leases = space.leases().await?.value.into_iter().map(|id| {
        let space = space.clone();
        async move { unless(Rejection::LeaseNotFound, space.lease(id, false).await) }
    });
    let leases = run_all(leases).await?.into_iter().flatten();
    saved.leases = leases.map(|lease| (lease.value.id.0, lease.value.ttl_s)).collect();
    Ok((saved, keys))
}

/// Reads at full speed, because a history compaction ends the read. Returns the revision too.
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

/// Restores a key space, or finishes a restore that was interrupted.
pub(super) async fn restore_space(
    client: &Client,
    saved: &SavedSpace,
    keys: &[KeyValue],
    on_revision: impl FnMut(u64),
) -> Result<(), BackupError> {
    let space = KeySpace::open(client, &saved.name).await?;
    let replay = Replay::new(keys, saved.revision);
    let end = Revision(replay.end());
    let unlimited = Settings::default();
    // The history of the replay is made up, so none of it is kept. A key space that has revisions
    // either has this setting from an interrupted restore, or is somebody else's.
    if space.status().await?.header.revision.0 == FIRST_REVISION {
        space.configure(Settings { history_revisions: 1, ..unlimited }).await?;
    }
    if !apply(&space, replay, on_revision).await? || !has_keys(&space, keys).await? {
        return Err(BackupError::KeysDiffer(saved.name.clone()));
    }
    if space.status().await?.value.compacted < end {
        space.compact(end).await?;
    }
    let SavedSpace { quota_bytes, history_revisions, .. } = *saved;
    space.configure(Settings { history_revisions, ..unlimited }).await?;
    restore_leases(&space, saved, keys).await?;
    space.configure(Settings { quota_bytes, history_revisions }).await?;
    Ok(())
}

/// Sends the steps that the key space has not applied yet, a window at a time. A step that arrives
/// out of order has no effect, and is sent again. Returns `false` if the key space is not at a step
/// of this replay.
async fn apply(
    space: &KeySpace,
    mut replay: Replay,
    mut on_revision: impl FnMut(u64),
) -> Result<bool, KvError> {
    let mut reached = space.status().await?.header.revision.0;
    let mut window: Vec<Step> = Vec::new();
    loop {
        window.retain(|step| step.revision > reached);
        let mut bytes: usize = window.iter().map(|step| step.bytes).sum();
        while window.len() < WINDOW
            && bytes < WINDOW_BYTES
            && let Some(step) = replay.find(|step| step.revision > reached)
        {
            bytes += step.bytes;
            window.push(step);
        }
        if window.is_empty() {
            return Ok(true);
        }
        let changes = window.iter().map(|step| {
            let (space, change) = (space.clone(), Change::Txn(step.txn.clone()));
            async move { Ok(space.change_as(None, change).await?.header.revision.0) }
        });
        match run_all(changes).await?.into_iter().max() {
            Some(revision) if revision > reached => reached = revision,
            _ => return Ok(false),
        }
        on_revision(reached);
    }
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

/// Grants the leases, and attaches their keys. This follows the replay, which may take longer than
/// a lease lasts.
async fn restore_leases(
    space: &KeySpace,
    saved: &SavedSpace,
    keys: &[KeyValue],
) -> Result<(), KvError> {
    let mut attachments: BTreeMap<LeaseId, Vec<Put>> = BTreeMap::new();
    for kv in keys.iter().filter(|kv| kv.lease != LeaseId::NONE) {
        let put = Put { value: None, ..Put::new(kv.key.clone(), "").with_lease(kv.lease) };
        attachments.entry(kv.lease).or_default().push(put);
    }
    let leases = saved.leases.iter().map(|(&id, &ttl_s)| {
        let (space, puts) = (space.clone(), attachments.remove(&LeaseId(id)).unwrap_or_default());
        async move {
            // An interrupted restore may have granted the lease, and it may have expired since.
            let granted = space.grant(LeaseId(id), Duration::from_secs(ttl_s)).await;
            unless(Rejection::LeaseExists, granted)?;
            for puts in puts.chunks(ATTACHED_KEYS_MAX) {
                let success = puts.iter().cloned().map(Into::into).collect();
                unless(Rejection::KeyNotFound, space.txn(Txn { success, ..Txn::default() }).await)?;
            }
            Ok(())
        }
    });
    run_all(leases).await.map(drop)
}
