//! Extends a restore by the objects that are newer than the head.
//!
//! The last upload may have been interrupted, or a replica of the store may lack the latest heads.
//! Only chosen records are ever uploaded, so these objects are as good as any others, provided that
//! they belong to the head's history.

use std::collections::BTreeSet;

use futures_util::TryStreamExt;
use loggos_base::LogId;
use loggos_io::tier::{ObjectId, Origin, StoredLog, TierError, TierView};

use crate::format::entry::Entry;
use crate::manifest::Root;
use crate::objects::Objects;
use crate::rebuild::{Families, footers};

pub(super) struct NewerObjects {
    /// The footers of the usable objects, oldest first. An unreadable footer is empty.
    footers: Vec<Vec<Entry>>,
    /// The number of newer objects that were left out because a clone of the cluster may have
    /// written them.
    doubtful: usize,
}

impl NewerObjects {
    pub(super) async fn read(
        objects: &Objects,
        view: &TierView,
        is_forked: bool,
    ) -> Result<NewerObjects, TierError> {
        let (version, lineage) =
            (Root::decode(&view.root)?.last_version().max(view.version), &view.lineage);
        let has_one_history =
            !is_forked && lineage.inherited_head == 0 && lineage.set_aside.is_empty();
        let is_usable = |object: &ObjectId| match lineage.origin(object.original()) {
            Origin::Own => true,
            // `Foreign` means that the head does not list the object's writer. Unless a second
            // cluster has used the store, that writer is a leader elected after the head.
            Origin::Foreign => has_one_history,
            Origin::Unrecorded => false,
        };
        let mut newer = objects.list().await?;
        newer.retain(|object| object.part > 0 && object.original().version > version);
        let (usable, doubtful): (Vec<_>, _) = newer.into_iter().partition(is_usable);
        let usable = Families::of_listed(usable);
        let mut footers: Vec<_> = footers::read(objects, view, usable, None).try_collect().await?;
        footers.reverse();
        Ok(NewerObjects { footers, doubtful: doubtful.len() })
    }

    /// Appends to `found` the objects whose records continue `logs`, and advances the logs' ends.
    /// Returns the number of objects with new records that could not be used. Reports `damage` if
    /// records are missing for a reason that an interrupted last upload does not explain.
    pub(super) fn extend(
        &self,
        logs: &mut [StoredLog],
        found: &mut Vec<ObjectId>,
        allows_gaps: bool,
        damage: &mut Vec<String>,
    ) -> usize {
        // `ended` holds the logs that have reached a gap in their positions. They take no more
        // blocks, because a restore reads the objects in order and cannot fill a gap afterwards.
        let (mut ended, mut unplaced) = (BTreeSet::new(), self.doubtful);
        let (mut after_gaps, mut retries) = (BTreeSet::new(), BTreeSet::new());
        for (index, footer) in self.footers.iter().enumerate() {
            if self.was_retried(index, logs) {
                continue;
            }
            let mut is_placed = !footer.is_empty();
            for &Entry { start: (id, start), end: (_, end), at } in footer {
                let Some(log) = index_of(logs, id).map(|index| &mut logs[index]) else {
                    is_placed = false;
                    continue;
                };
                log.tail = log.tail.max(end);
                // Skip a block that an earlier upload has supplied, and note that this upload is a
                // retry. The damage check below takes an upload after missing records as proof that
                // an object was lost. A retry proves nothing: it may have failed too.
                if end <= log.tiered_end {
                    retries.insert(at.object.original().version);
                    continue;
                }
                if ended.contains(&id) || start > log.tiered_end && !allows_gaps {
                    ended.insert(id);
                    after_gaps.insert(at.object.original());
                    is_placed = false;
                } else {
                    log.tiered_end = end;
                    found.push(at.object);
                }
            }
            unplaced += usize::from(!is_placed);
        }
        let last_new = after_gaps.iter().rfind(|object| !retries.contains(&object.version));
        if let Some(first) = after_gaps.first()
            && (first.part == 1 || last_new.is_some_and(|last| first.version < last.version))
        {
            damage.push("an object is missing, and whole uploads follow it".to_owned());
        }
        found.dedup();
        unplaced
    }

    /// Whether the object at `index` can be skipped because its upload was retried: the records
    /// just before the object are missing, and a later object has them.
    fn was_retried(&self, index: usize, logs: &[StoredLog]) -> bool {
        let Some(&Entry { start: (id, start), .. }) = self.footers[index].first() else {
            return false;
        };
        let Some(next) = index_of(logs, id).map(|log| logs[log].tiered_end) else { return false };
        let mut later = self.footers[index..].iter().flatten();
        next < start && later.any(|entry| (entry.start..entry.end).contains(&(id, next)))
    }
}

fn index_of(logs: &[StoredLog], id: LogId) -> Option<usize> {
    logs.binary_search_by_key(&id, |log| log.log).ok()
}

#[cfg(test)]
mod tests {
    use loggos_base::{FenceToken, LogConfig, Position};

    use super::*;
    use crate::format::entry::Location;

    #[test]
    fn failed_retries_of_a_failed_upload_are_no_damage() {
        // Object number `part` of each upload holds one record, at position `part - 1`.
        let footer = |(version, part)| {
            let object = ObjectId::new(version, 0, part);
            let at = Location { object, offset: 0, size: 1, decoded_size: 1 };
            let [start, end] = [part - 1, part].map(|at| (LogId(0), Position(at.into())));
            vec![Entry { start, end, at }]
        };
        let footers = [(1, 1), (1, 2), (1, 4), (2, 1), (3, 1), (3, 4)].map(footer).into();
        let mut logs = [StoredLog {
            log: LogId(0),
            config: LogConfig::named("default"),
            compaction: None,
            fence: FenceToken(0),
            first: Position(0),
            tiered_end: Position(0),
            tail: Position(0),
        }];
        let mut damage = Vec::new();
        NewerObjects { footers, doubtful: 0 }.extend(
            &mut logs,
            &mut Vec::new(),
            false,
            &mut damage,
        );
        assert_eq!((logs[0].tiered_end, damage), (Position(2), Vec::new()));
    }
}
