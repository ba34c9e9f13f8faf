//! Checks the store before a take-over, which makes this cluster the store's owner. The leader has
//! already checked that the previous owner has stopped writing.
//!
//! Guarantee: no records are removed. Objects that are newer than the group's manifest may hold the
//! only copy of records that the group never learned of. Their versions are reported to the leader,
//! which protects them from deletion.

use std::ops::RangeInclusive;

use loggos_base::ClusterId;
use loggos_io::tier::{ObjectId, Origin, TierError, TierErrorKind, TierView};

use crate::heads::{self, Heads};
use crate::manifest::Root;
use crate::objects::Objects;
use crate::owner;

/// Checks that the store is the tier of this cluster, and not another store under the same URL.
/// Returns the versions that are newer than the manifest.
pub(crate) async fn check(
    objects: &Objects,
    cluster: ClusterId,
    view: &TierView,
) -> Result<RangeInclusive<u64>, TierError> {
    let (root, lineage) = (Root::decode(&view.root)?, &view.lineage);
    let (owner, listed) = (owner::read(objects).await?, objects.list().await?);
    let top = Heads::read(objects, 0).await?.top;
    let is_own_id = |id: ClusterId| {
        owner == Some(id.to_string()) || top.as_ref().is_some_and(|top| top.cluster == id)
    };
    let is_own_object = |object: &ObjectId| {
        let index = ObjectId::new(object.version, object.nonce, 0);
        lineage.origin(*object) == Origin::Own
            || root.0.iter().any(|top| top.footer.at.object == index)
    };
    // A group that has never written cannot recognize its store, so it accepts any store that has
    // an owner marker.
    let has_never_written = root.0.is_empty() && lineage.cluster.is_none();
    let is_own_store = is_own_id(cluster)
        || lineage.cluster.is_some_and(is_own_id)
        || listed.iter().any(is_own_object)
        || has_never_written && owner.is_some();
    if !is_own_store {
        let what = "does not name this cluster, and the store holds none of its objects: check \
                    the mount or the endpoint";
        return Err(objects.error(TierErrorKind::NotOwned, owner::NAME, what));
    }
    let newest = listed.iter().map(|object| object.version).fold(view.version, u64::max);
    Ok(root.last_version() + 1..=newest)
}

pub(crate) async fn complete(objects: &Objects, cluster: ClusterId) -> Result<(), TierError> {
    owner::replace(objects, cluster).await?;
    heads::clear_fork_mark(objects).await
}
