//! Finds the objects that nothing refers to, by walking the manifest and listing the store.
//!
//! Guarantee: no later state refers to an object that is reported, however old the view is, and
//! whether or not this node still leads. No clock is involved:
//!
//! - An object enters the manifest in the version in its name, or never. Objects of later versions
//!   than the view's are not reported.
//! - Later versions refer only to their own objects, and to objects that the view's root reaches.
//! - Trims and deletions of logs are never undone.

use std::collections::BTreeSet;

use futures_util::{StreamExt, stream};
use loggos_io::tier::{ObjectId, TierError, TierOutput, TierView};

use crate::manifest::Root;
use crate::objects::Objects;

/// The most deletions in flight.
const DELETES_MAX: usize = 16;

/// Fails if any needed index cannot be read, because the objects behind it would look like orphans.
pub(crate) async fn find(objects: &Objects, view: &TierView) -> Result<TierOutput, TierError> {
    let (root, mut pruned) = (Root::decode(&view.root)?, Root(Vec::new()));
    let mut referenced = BTreeSet::new();
    for top in &root.0 {
        let has_records = top.add_references(objects, view, &mut referenced).await?;
        pruned.0.extend(has_records.then_some(top));
    }
    let mut listed = objects.list().await?;
    // A failed upload becomes garbage only when its version has been taken.
    let has_undecided = listed.iter().any(|object| object.version == view.version + 1);
    listed.retain(|object| object.version <= view.version && !referenced.contains(object));
    let root = (has_undecided || pruned.0.len() < root.0.len()).then(|| pruned.encode());
    Ok(TierOutput::Garbage { objects: listed, root })
}

/// An object that cannot be deleted does not keep the others. Returns the first error.
pub(crate) async fn delete(objects: &Objects, garbage: Vec<ObjectId>) -> Result<(), TierError> {
    let deletions = stream::iter(garbage).map(|object| objects.delete(object));
    deletions.buffer_unordered(DELETES_MAX).fold(Ok(()), async |all, one| all.and(one)).await
}
