//! Extends a restore by the objects that are newer than the head.
//!
//! The last upload may have been interrupted, or a replica of the store may lack the latest heads.
//! Only chosen records are ever uploaded, so these objects are as good as any others, provided that
//! they belong to the head's history.

use std::collections::BTreeSet;

use futures_util::TryStreamExt;
use loggos_io::tier::{ObjectId, Origin, StoredLog, TierError, TierView};

use crate::format::entry::Entry;
use crate::manifest::Root;
use crate::objects::Objects;
use crate::rebuild::footers;

/// Adds the objects that continue `logs` to `found`. Returns how many have other new records.
pub(super) async fn extend(
    objects: &Objects,
    view: &TierView,
    is_forked: bool,
    logs: &mut [StoredLog],
    found: &mut Vec<ObjectId>,
) -> Result<usize, TierError> {
    let (last_version, lineage) = (Root::decode(&view.root)?.last_version(), &view.lineage);
    let has_one_history = !is_forked && lineage.inherited_head == 0 && lineage.set_aside.is_empty();
    let newer = objects
        .list()
        .await?
        .into_iter()
        .filter(|object| object.part > 0 && object.version > last_version);
    let (usable, mut unplaced): (BTreeSet<_>, _) =
        newer.partition(|object| has_one_history || lineage.origin(*object) == Origin::Own);
    let usable = usable.into_iter().map(|object| (object, false)).collect();
    let footers: Vec<_> = footers::read(objects, view, usable, None).try_collect().await?;
    // A restore reads the objects in this order, so a log must end at its first gap.
    let mut ended = BTreeSet::new();
    for Entry { start: (id, start), end: (_, end), at } in footers.into_iter().rev().flatten() {
        match logs.binary_search_by_key(&id, |log| log.log).map(|index| &mut logs[index]) {
            Ok(log) if end <= log.tiered_end => {}
            Ok(log) if start <= log.tiered_end && !ended.contains(&id) => {
                (log.tiered_end, log.tail) = (end, log.tail.max(end));
                found.push(at.object);
            }
            _ => {
                ended.insert(id);
                unplaced.insert(at.object);
            }
        }
    }
    found.dedup();
    Ok(unplaced.len())
}
