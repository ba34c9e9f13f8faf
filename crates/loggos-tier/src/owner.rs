//! The object that marks a store as one cluster's tier.
//!
//! Only an operator's request writes the mark. Deletions check it first, and uploads check it both
//! before and after writing, so a node whose shared directory is not mounted commits nothing. A
//! cluster that `loggos recover` has made has a new id, and can only read. A plain copy of the
//! disks has the same id, and is detected by [`crate::heads`].

use futures_util::future::try_join;
use loggos_base::ClusterId;
use loggos_io::tier::{TierError, TierErrorKind};

use crate::objects::Objects;
use crate::store::PutMode;

pub(crate) const NAME: &str = "owner";
const PROBE: &str = "probe";
const MISSING: &str = "is missing: every node must reach the same store under this URL";
/// How much of another cluster's owner marker is quoted in an error.
const QUOTED_BYTES_MAX: usize = 64;

pub(crate) async fn read(objects: &Objects) -> Result<Option<String>, TierError> {
    Ok(objects.get_if_present(NAME).await?.map(|bytes| {
        bytes[..bytes.len().min(QUOTED_BYTES_MAX)].trim_ascii().escape_ascii().to_string()
    }))
}

pub(crate) async fn check(objects: &Objects, cluster: ClusterId) -> Result<(), TierError> {
    compare(objects, cluster, read(objects).await?)
}

/// Checks that all nodes reach the same store, and not different copies of it. The owner marker
/// cannot show that, because it is copied too. So the leader writes a fresh `id` (with `writes`
/// set), and the other nodes must read it back.
pub(crate) async fn probe(objects: &Objects, id: u64, writes: bool) -> Result<(), TierError> {
    check_present(objects).await?;
    if objects.store.is_in_memory() {
        let what = "is in memory, so a reboot would lose the tier";
        return Err(objects.error(TierErrorKind::NotOwned, NAME, what));
    }
    let expected = format!("{id}\n");
    if writes {
        return objects.put(PROBE, expected.into(), PutMode::Replace).await;
    }
    if objects.get_if_present(PROBE).await?.is_some_and(|found| found == expected) {
        return Ok(());
    }
    let what = "is not what the leader wrote: every node must reach the same store under this URL";
    Err(objects.error(TierErrorKind::NotOwned, PROBE, what))
}

/// Whether the owner marker names another cluster. The marker has no checksum, so two reads must
/// agree.
pub(crate) async fn is_other(objects: &Objects, cluster: ClusterId) -> Result<bool, TierError> {
    let (own, (first, second)) =
        (cluster.to_string(), try_join(read(objects), read(objects)).await?);
    Ok(first == second && first.is_some_and(|owner| owner != own && owner.len() == own.len()))
}

fn compare(objects: &Objects, cluster: ClusterId, owner: Option<String>) -> Result<(), TierError> {
    let what = match owner {
        Some(owner) if owner == cluster.to_string() => return Ok(()),
        Some(owner) => format!(
            "names another cluster, {owner}: each cluster needs its own prefix (after `loggos \
             recover`, run `loggos tier take-over` once the old cluster is gone for good; after \
             losing all disks, use `loggos restore --from-tier`)"
        ),
        None => MISSING.to_owned(),
    };
    Err(objects.error(TierErrorKind::NotOwned, NAME, what))
}

/// Fails as unavailable if the store has no owner marker. This node then cannot reach the real
/// store, as when a directory is not mounted, so missing objects must not be reported as lost.
pub(crate) async fn check_present(objects: &Objects) -> Result<(), TierError> {
    read(objects)
        .await?
        .map(drop)
        .ok_or_else(|| objects.error(TierErrorKind::Unavailable, NAME, MISSING))
}

/// Marks an unused store as this cluster's. Needs only one request if it is already marked.
pub(crate) async fn claim(objects: &Objects, cluster: ClusterId) -> Result<(), TierError> {
    let mut owner = read(objects).await?;
    if owner.is_none() {
        let (listed, heads) =
            try_join(objects.list(), objects.list_folder(&objects.heads_folder())).await?;
        if !listed.is_empty() || !heads.is_empty() {
            let what = "is missing, but the store holds the tier of a cluster: use an empty prefix";
            return Err(objects.error(TierErrorKind::NotOwned, NAME, what));
        }
        let written = objects.put(NAME, format!("{cluster}\n").into(), PutMode::Create).await;
        owner = read(objects).await?;
        // If another claim won, ignore the write error: the check below reports the owner.
        if owner.is_none() {
            written?;
        }
    }
    if let Some(other) = owner.as_ref().filter(|owner| **owner != cluster.to_string()) {
        let what = format!(
            "names another cluster, {other}: each cluster needs its own prefix (`loggos restore \
             --from-tier` recovers the records of that one)"
        );
        return Err(objects.error(TierErrorKind::NotOwned, NAME, what));
    }
    compare(objects, cluster, owner)
}

pub(crate) async fn replace(objects: &Objects, cluster: ClusterId) -> Result<(), TierError> {
    if check(objects, cluster).await.is_ok() {
        return Ok(());
    }
    objects.put(NAME, format!("{cluster}\n").into(), PutMode::Replace).await?;
    check(objects, cluster).await
}
