//! Compares the store with the manifest, and deletes the objects that the group no longer needs.
//!
//! Guarantee: no later state of this group refers to an object that is reported as garbage, however
//! old the view is, and whether or not this node still leads. No clock is involved:
//!
//! - An object enters the manifest in the version in its name, or never. Objects of later versions
//!   than the view's are not reported.
//! - Later versions refer only to their own objects, and to objects that the view's root reaches.
//! - Trims and deletions of logs are never undone.
//!
//! A rebuild of the manifest is the one exception. It may find an object that the last rebuild
//! missed, or prefer a failed upload to the committed upload of the same version. So an unused
//! record object is kept while the manifest has a gap at a later version, or refers to another
//! upload of the object's version.
//!
//! An object that a rewrite has replaced need not be kept. If a rebuild cannot tell whether the
//! original or the rewrite is garbage, it writes a new copy and refers to that copy.
//!
//! This argument covers one history, but a copy of the disks starts a second one. So an object is
//! garbage only with evidence that this history created it, and [`crate::heads`] protects the
//! objects that both histories share.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join3;
use futures_util::{StreamExt, stream};
use loggos_base::ClusterId;
use loggos_io::tier::{
    Inventory, ObjectId, Origin, SparseObject, TierError, TierErrorKind, TierView, WriterId,
};

use crate::heads::{self, Heads};
use crate::manifest::{Root, Summaries, Usage};
use crate::objects::{Objects, is_gap, reread};
use crate::owner;
use crate::rebuild::{Families, footers};

/// The most deletions in flight.
const DELETES_MAX: usize = 16;
/// After this many deletions, check again that no clone of the cluster has written to the store.
const DELETES_PER_CHECK: usize = 256;
/// The most referenced objects that are probed because they are unlisted, or listed as too small.
const PROBES_MAX: usize = 8;

/// The knowledge that a worker keeps from one search to the next.
pub(crate) struct SearchMemory {
    /// The version and nonce of each upload that a committed manifest has referred to. This proves
    /// that the upload's objects are this group's own, and may be deleted once unused, even if the
    /// replicated state does not record who wrote them.
    committed: RefCell<BTreeSet<(u64, u64)>>,
    pub summaries: Summaries,
}

impl SearchMemory {
    pub(crate) fn new(summary_bytes_max: usize) -> SearchMemory {
        SearchMemory { committed: RefCell::default(), summaries: Summaries::new(summary_bytes_max) }
    }
}

/// Finds garbage, unknown and lost objects. `writer` identifies this process. Fails if a needed
/// index cannot be read, because the objects that it refers to would look unused.
pub(crate) async fn find(
    objects: &Objects,
    view: &TierView,
    writer: WriterId,
    SearchMemory { committed, summaries }: &SearchMemory,
) -> Result<Inventory, TierError> {
    let (root, mut pruned) = (Root::decode(&view.root)?, Root(Vec::new()));
    let (sizes, mut usages) = (objects.sizes().await?, BTreeMap::new());
    summaries.retain(|index| sizes.contains_key(index));
    summaries.expire_one();
    for top in &root.0 {
        let has_records = top.add_references(objects, view, summaries, &mut usages).await?;
        pruned.0.extend(has_records.then_some(top));
    }
    summaries.retain(|index| usages.contains_key(index));
    let referenced = BTreeSet::from_iter(usages.keys().copied());
    let listed = BTreeSet::from_iter(sizes.keys().copied());
    let unlisted = Vec::from_iter(referenced.difference(&listed).filter(|of| of.part > 0).copied());
    check_substitutes(objects, &listed, &unlisted).await?;
    let mut found =
        Inventory { loss: find_loss(objects, &unlisted).await?, ..Inventory::default() };
    found.truncation = find_truncation(objects, &usages, &sizes).await?;
    let heads = objects.list_folder(&objects.heads_folder()).await?;
    found.stored_bytes = sizes.values().chain(heads.iter().map(|(_, size)| size)).sum();
    found.object_count = sizes.len();
    measure(&usages, &sizes, view, &mut found);

    let upload = |object: &ObjectId| (object.version, object.nonce);
    let mut committed = committed.borrow_mut();
    committed.retain(|&(version, nonce)| {
        let next = listed.range(ObjectId::new(version, nonce, 0)..).next();
        next.is_some_and(|object| upload(object) == (version, nonce))
    });
    let is_recorded = |object: &ObjectId| view.lineage.origin(*object) == Origin::Own;
    // Remember the uploads that the manifest refers to. For a rewritten object, also remember the
    // upload that it was copied from, because only committed objects are ever rewritten.
    let evidence = referenced.iter().flat_map(|object| [*object, object.original()]);
    committed.extend(evidence.filter(|object| !is_recorded(object)).map(|object| upload(&object)));

    let last_gap = unlisted.iter().rfind(|object| is_gap(**object)).map_or(0, |gap| gap.version);
    let may_stand_in = |object: &ObjectId| {
        let is_twin = twins(*object, &usages).next().is_some();
        let is_foreign = view.lineage.origin(*object) == Origin::Foreign;
        object.part > 0 && !is_foreign && (object.version < last_gap || is_twin)
    };
    let mut has_undecided = false;
    for object in listed.difference(&referenced).filter(|object| !may_stand_in(object)) {
        let is_own = is_recorded(object)
            || WriterId::of_nonce(object.nonce) == writer
            || committed.contains(&upload(object));
        if object.version > view.version {
            // An object of a future version is not garbage yet, because its upload may still
            // commit. If the object has the next version, a root is returned below, even an
            // unchanged one. Committing it uses up that version, so the upload can no longer
            // commit.
            has_undecided |= object.version == view.version + 1;
            found.is_overtaken |= object.version > view.version + 1 && !is_own;
        } else if is_own {
            found.garbage.push(*object);
        } else {
            found.unknown.push(*object);
        }
    }
    found.is_in_memory = objects.store.is_in_memory();
    let takes_version = has_undecided && !found.is_overtaken;
    found.root = (takes_version || pruned.0.len() < root.0.len()).then(|| pruned.encode());
    Ok(found)
}

/// The *twins* of `object` in `among`: record objects from other attempts to upload its version.
fn twins<T>(object: ObjectId, among: &BTreeMap<ObjectId, T>) -> impl Iterator<Item = ObjectId> {
    let is_upload = |object: &ObjectId| object.part > 0 && object.rewrite_of.is_none();
    let later = among.range(ObjectId::new(object.version, 0, 0)..).map(|(other, _)| *other);
    later
        .take_while(move |other| is_upload(&object) && other.version == object.version)
        .filter(move |other| is_upload(other) && other.nonce != object.nonce)
}

/// Adds the live and dead bytes of the record objects in use to `found`.
fn measure(
    usages: &BTreeMap<ObjectId, Usage>,
    sizes: &BTreeMap<ObjectId, u64>,
    view: &TierView,
    found: &mut Inventory,
) {
    for (&object, usage) in usages.iter().filter(|(object, _)| object.part > 0) {
        let Some(&size) = sizes.get(&object) else { continue };
        let dead_bytes = usage.dead_bytes(size);
        let live_bytes = size - dead_bytes;
        found.dead_bytes += dead_bytes;
        found.live_bytes += live_bytes;
        // A twin (an object from another attempt at the same upload) is kept for as long as this
        // object is, and may hold deleted records that nothing tracks. Rewriting this object frees
        // the twin, so list it for a rewrite even if it has no dead bytes.
        let keeps_twin =
            twins(object, sizes).any(|twin| view.lineage.origin(twin) != Origin::Foreign);
        if dead_bytes > 0 || keeps_twin {
            found.sparse.push(SparseObject { object, live_bytes, dead_bytes });
        }
    }
    found.sparse.sort_by_key(|sparse| Reverse(sparse.dead_bytes * 100 / sparse.live_bytes.max(1)));
}

/// Fails if a referenced object is missing but the store has an intact older or newer copy of it.
/// The error triggers a rebuild of the manifest, which then uses that copy. This can happen after
/// `loggos recover`, if the recovered manifest predates a rewrite that replaced the object.
async fn check_substitutes(
    objects: &Objects,
    listed: &BTreeSet<ObjectId>,
    unlisted: &[ObjectId],
) -> Result<(), TierError> {
    let originals = BTreeSet::from_iter(unlisted.iter().map(|object| object.original()));
    let related = listed.iter().copied().filter(|object| originals.contains(&object.original()));
    let families = Families::of_listed(related);
    let replaceable =
        unlisted.iter().filter_map(|lost| Some((*lost, families.substitutes(*lost)?)));
    for (lost, substitutes) in replaceable.take(PROBES_MAX) {
        let Some(text) = find_loss(objects, &[lost]).await? else { continue };
        for substitute in substitutes {
            match objects.get_intact(*substitute).await {
                Ok(_) => return Err(TierError { kind: TierErrorKind::Missing, text }),
                Err(error) if error.kind == TierErrorKind::Unavailable => return Err(error),
                Err(_) => {}
            }
        }
    }
    Ok(())
}

/// Returns the error text for the first lost object among the first few of `unlisted`. A listing
/// may be incomplete, so an object counts as lost only if a direct read does not find it either.
async fn find_loss(objects: &Objects, unlisted: &[ObjectId]) -> Result<Option<String>, TierError> {
    for object in unlisted.iter().take(PROBES_MAX) {
        let name = objects.name(*object);
        match reread(|| objects.get(&name, Some(0..1))).await {
            Err(error) if error.kind == TierErrorKind::Missing => return Ok(Some(error.text)),
            other => drop(other?),
        }
    }
    Ok(None)
}

/// Returns the error text for the first truncated record object. The expected size of a footer is
/// an estimate, so an object counts as truncated only if its footer is also unreadable.
async fn find_truncation(
    objects: &Objects,
    usages: &BTreeMap<ObjectId, Usage>,
    sizes: &BTreeMap<ObjectId, u64>,
) -> Result<Option<String>, TierError> {
    let short = usages
        .iter()
        .filter(|&(object, usage)| sizes.get(object).is_some_and(|size| usage.exceeds(*size)));
    for (&object, _) in short.take(PROBES_MAX) {
        match reread(|| footers::read_footer(objects, object, None)).await {
            Err(error) if error.kind != TierErrorKind::Unavailable => return Ok(Some(error.text)),
            other => drop(other?),
        }
    }
    Ok(None)
}

/// Deletes `garbage`. Stops if a clone of the cluster has been detected or another writer has added
/// a head. A failed deletion does not prevent the others. Returns the first error.
pub(crate) async fn delete(
    objects: &Objects,
    cluster: ClusterId,
    writer: WriterId,
    garbage: &[ObjectId],
) -> Result<(), TierError> {
    let mut result = Ok(());
    for batch in garbage.chunks(DELETES_PER_CHECK) {
        let (owned, marked) = (owner::check(objects, cluster), heads::is_fork_marked(objects));
        let ((), is_marked, heads) = try_join3(owned, marked, Heads::read(objects, 0)).await?;
        let is_deposed = heads.top.as_ref().is_some_and(|top| top.info.writer != writer);
        if is_marked || heads.is_fork_marked || is_deposed {
            return Err(heads.overtaken());
        }
        let delete = async |object: &ObjectId| objects.delete(&objects.name(*object)).await;
        let deletions = stream::iter(batch).map(delete);
        result = deletions
            .buffer_unordered(DELETES_MAX)
            .fold(result, async |all, one| all.and(one))
            .await;
    }
    result
}
