//! Finds and decodes whole objects of records, for backups and restores that copy them out of
//! the tier.

mod newer;

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use loggos_base::{ClusterId, GroupId, LogId};
use loggos_io::tier::{
    CommitNotes, CopiedLog, Lineage, ObjectId, RecordBlock, StoredLog, TierError, TierErrorKind,
    TierView,
};
use loggos_protocol::tier::is_catalog;

use self::newer::NewerObjects;
use crate::commits::StoredCommits;
use crate::format::Flaw;
use crate::format::block::decode_block;
use crate::format::entry::Entry;
use crate::format::head::decode_copies;
use crate::format::object::{open_chunk, read_footer};
use crate::heads::{is_fork_marked, read_attachment, read_newest_usable};
use crate::manifest::{Root, Summaries};
use crate::objects::{Objects, in_log_order, reread};
use crate::rebuild;
use crate::store::Store;

/// The contents of a group's tier, as a restore needs them. They come from the highest usable head
/// (the object that describes the tier), and from any record objects that are newer.
#[derive(Clone, Debug, Default)]
pub struct StoredGroup {
    pub cluster: ClusterId,
    /// The cluster's groups with logs, as far as the writer of the head knew them.
    pub known_groups: Vec<u16>,
    /// The group's logs, sorted by number. Each `tiered_end` also counts the records in `copies`.
    pub logs: Vec<StoredLog>,
    /// The record objects, ordered so that each log's positions increase.
    pub objects: Vec<ObjectId>,
    /// The records of the gateways' catalogs (metadata logs) that were stored with the head, sorted
    /// by log and position. They follow or overlap any records of the same logs in `objects`, and
    /// fill the holes that trims have left there. Their gaps may be records that were undecided.
    pub copies: Vec<RecordBlock>,
    /// The problems found while reading the group. Each is a reason why a restore may lack records.
    pub damage: Vec<String>,
    /// The number of objects newer than the head whose records cannot be added to a log.
    pub unplaced_objects: usize,
    pub commits: StoredCommits,
    /// The logs that have records which were appended after the head described them.
    pub overtaken: Vec<LogId>,
}

impl StoredGroup {
    /// Passes the group's notes on transactions to `visit`, from the newest on. Returns whether
    /// they have every commit from `since_ms` on.
    pub async fn visit_commits(
        &self,
        (store, url, group): (Rc<dyn Store>, &str, GroupId),
        since_ms: u64,
        visit: impl FnMut(&CommitNotes),
    ) -> Result<bool, TierError> {
        let objects = Objects { store, url: url.to_owned(), group, counters: Rc::default() };
        self.commits.visit(&objects, self.cluster, since_ms, visit).await
    }
}

/// Reads everything that a restore needs besides the record objects. Writes nothing. With
/// `allows_gaps`, an object that is newer than the head is used even if earlier records of its logs
/// are missing.
pub async fn read_stored_group(
    store: Rc<dyn Store>,
    url: &str,
    group: GroupId,
    allows_gaps: bool,
) -> Result<StoredGroup, TierError> {
    let objects = Objects { store, url: url.to_owned(), group, counters: Rc::default() };
    // Retry if an object is missing: a running cluster may write a new head and delete the objects
    // of the old one during the read.
    reread(|| read_group(&objects, allows_gaps)).await?.ok_or_else(|| TierError {
        kind: TierErrorKind::Missing,
        text: format!(
            "{url} has no head for group {}: it is not a tier, its cluster never reached feature \
             level 7, or the heads were deleted",
            group.0
        ),
    })
}

/// Returns `None` if the group has no heads.
async fn read_group(
    objects: &Objects,
    allows_gaps: bool,
) -> Result<Option<StoredGroup>, TierError> {
    let Objects { store, url, group, .. } = objects;
    let mut damage = Vec::new();
    let Some((head, mut logs)) = read_newest_usable(objects, &mut damage).await? else {
        return Ok(None);
    };
    let is_forked = is_fork_marked(objects).await?;
    if is_forked {
        let group = group.0;
        damage.push(format!(
            "two copies of the cluster have used group {group}, and the head may be of either"
        ));
    }
    let tiered = logs.iter().filter(|log| log.first < log.tiered_end);
    let (firsts, ends) = tiered.map(|log| ((log.log, log.first), log.tiered_end)).unzip();
    let lineage = Lineage::decode(&head.lineage);
    let view = TierView { version: head.version, root: head.root, firsts, ends, lineage };
    let mut found = match rebuild::find_objects(objects, &view).await? {
        Some(found) => found,
        None => find_record_objects(store.clone(), url, *group, &view).await?,
    };
    let newer = NewerObjects::read(objects, &view, is_forked).await?;
    let tails = BTreeMap::from_iter(logs.iter().map(|log| (log.log, log.tail)));
    let unplaced_objects = newer.extend(&mut logs, &mut found, allows_gaps, &mut damage);
    let overtaken = logs.iter().filter(|log| tails.get(&log.log) < Some(&log.tiered_end));
    let overtaken = overtaken.map(|log| log.log).collect();
    let (mut copies, mut copied) = (Vec::new(), Vec::new());
    if let Some(attachment) = head.copies {
        match read_attachment(objects, attachment, decode_copies).await {
            Err(error) if error.kind != TierErrorKind::Unavailable => {
                damage.push(format!("{error}, so the catalogs of Kafka and S2 are left out"));
            }
            attached => {
                for copy in attached? {
                    copied.push(copy.log);
                    if let Ok(index) = logs.binary_search_by_key(&copy.log, |log| log.log) {
                        copies.extend(add_copy(&mut logs[index], copy, &mut damage));
                    }
                }
            }
        }
    }
    for log in logs.iter().filter(|log| is_catalog(&log.config.name)) {
        if damage.is_empty() && log.tiered_end < log.tail && !copied.contains(&log.log) {
            damage.push(format!("the store has no copy of the internal log {:?}", log.config.name));
        }
    }
    let has_logs = |group: &u16| head.skipped_groups.unbounded_shr((*group).into()) & 1 == 0;
    let (cluster, known_groups) = (head.cluster, (0..head.group_count).filter(has_logs).collect());
    Ok(Some(StoredGroup {
        cluster,
        known_groups,
        logs,
        objects: found,
        copies,
        damage,
        unplaced_objects,
        overtaken,
        commits: StoredCommits::find(objects, cluster, view.version).await?,
    }))
}

/// Updates the range of `log`, a gateway's metadata log, to include the records that were copied
/// from the leader's disk and stored with the head. Returns their blocks, or none if they do not
/// continue the log's tiered records. Adds to `damage` if the range may lack a snapshot.
fn add_copy(
    log: &mut StoredLog,
    CopiedLog { positions, mut blocks, .. }: CopiedLog,
    damage: &mut Vec<String>,
) -> Vec<RecordBlock> {
    let copied_from = blocks.first().map_or(positions.end, |block| block.first);
    // A gateway appends a snapshot before it trims. If the trim came after the copy, the snapshot
    // may be anywhere up to the tail.
    let may_lack_snapshot =
        |log: &StoredLog| positions.start < log.first && log.tiered_end < log.tail;
    let tier_is_newer = log.first.max(positions.end) < log.tiered_end && !may_lack_snapshot(log);
    if copied_from <= positions.start && !tier_is_newer {
        // The copy is whole, so use its range. This may move `first` back, to before such a trim.
        // Tiered records that continue the copy are newer.
        let continued = if log.first <= positions.end { log.tiered_end } else { positions.end };
        (log.first, log.tiered_end) = (positions.start, positions.end.max(continued));
    } else if (copied_from..positions.end).contains(&log.tiered_end) {
        log.tiered_end = positions.end;
    } else {
        blocks.clear();
    }
    if may_lack_snapshot(log) {
        let name = &log.config.name;
        damage.push(format!("the copy of the internal log {name:?} is older than its last trim"));
    }
    blocks
}

/// The objects with the records that `view` retains, ordered so that each log's positions increase.
pub async fn find_record_objects(
    store: Rc<dyn Store>,
    url: &str,
    group: GroupId,
    view: &TierView,
) -> Result<Vec<ObjectId>, TierError> {
    let objects = Objects { store, url: url.to_owned(), group, counters: Rc::default() };
    let mut referenced = BTreeMap::new();
    for top in Root::decode(&view.root)?.0 {
        top.add_references(&objects, view, &Summaries::default(), &mut referenced).await?;
    }
    Ok(in_log_order(referenced.into_keys()))
}

/// Verifies an object of records, and returns its blocks by log and position.
pub fn decode_record_object(object: ObjectId, bytes: &Bytes) -> Result<Vec<RecordBlock>, Flaw> {
    let entries = read_footer(object, bytes)?;
    entries.iter().map(|entry| decode_block(entry, &open_chunk(entry.at, 0, bytes)?)).collect()
}

/// Like [`decode_record_object`], but skips damaged blocks. Returns nothing if the footer is
/// damaged.
pub fn decode_intact_blocks(object: ObjectId, bytes: &Bytes) -> Vec<RecordBlock> {
    let decode = |entry: &Entry| decode_block(entry, &open_chunk(entry.at, 0, bytes)?);
    read_footer(object, bytes).unwrap_or_default().iter().flat_map(decode).collect()
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use loggos_base::{LogConfig, LogId, Position};
    use loggos_io::tier::Arrival;

    use super::*;

    /// Adds a copy of `copied` to a log of 30 records that has `tiered` in the store. `first` was
    /// the log's first position when it was copied. Returns the range, and whether it is damaged.
    fn restored(tiered: Range<u64>, first: u64, copied: Range<u64>) -> (Range<u64>, bool) {
        let mut log = StoredLog {
            log: LogId(1),
            config: LogConfig::named("s2/catalog"),
            compaction: None,
            fence: Default::default(),
            first: Position(tiered.start),
            tiered_end: Position(tiered.end),
            tail: Position(30),
        };
        let records = (copied.end - copied.start) as u32;
        let block = RecordBlock {
            log: log.log,
            first: Position(copied.start),
            arrivals: vec![Arrival { records, bytes: 0, timestamp_ms: 0 }],
            data: Bytes::new(),
        };
        let positions = Position(first)..Position(copied.end);
        let (copy, mut damage) =
            (CopiedLog { log: log.log, positions, blocks: vec![block] }, vec![]);
        add_copy(&mut log, copy, &mut damage);
        (log.first.0..log.tiered_end.0, !damage.is_empty())
    }

    #[test]
    fn catalog_is_restored_with_its_snapshot_or_reported_as_damaged() {
        assert_eq!(restored(0..10, 0, 5..20), (0..20, false), "no trim");
        assert_eq!(restored(20..20, 0, 0..20), (0..20, false), "a whole copy from before a trim");
        assert_eq!(restored(5..10, 25, 25..35), (25..35, false), "a whole copy from after a trim");
        assert_eq!(restored(20..30, 0, 5..20), (20..30, false), "the snapshot is tiered");
        assert_eq!(restored(20..20, 0, 5..20), (20..20, true), "the snapshot is on the disks");
        assert_eq!(restored(10..10, 0, 5..20), (10..20, true), "the trim stopped inside the copy");
        assert_eq!(restored(20..25, 0, 0..20), (0..25, false), "the snapshot is tiered in part");
        assert_eq!(restored(20..25, 0, 5..20), (20..25, true), "and the copy is not whole");
        assert_eq!(restored(0..25, 0, 0..20), (0..25, false), "the tier is newer than the copy");
    }
}
