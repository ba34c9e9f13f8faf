//! Finds and decodes whole objects of records, for backups and restores that copy them out of
//! the tier.

mod newer;

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use loggos_base::{ClusterId, GroupId};
use loggos_io::tier::{
    CopiedLog, Lineage, ObjectId, RecordBlock, StoredLog, TierError, TierErrorKind, TierView,
};
use loggos_protocol::tier::is_catalog;

use self::newer::NewerObjects;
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
    /// by log and position. They follow or overlap any records of the same logs in `objects`.
    pub copies: Vec<RecordBlock>,
    /// The problems found while reading the group. Each is a reason why a restore may lack records.
    pub damage: Vec<String>,
    /// The number of objects newer than the head whose records cannot be added to a log.
    pub unplaced_objects: usize,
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
    let unplaced_objects = newer.extend(&mut logs, &mut found, allows_gaps, &mut damage);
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
                        copies.extend(add_copy(&mut logs[index], copy));
                    }
                }
            }
        }
    }
    for log in logs.iter().filter(|log| is_catalog(&log.config.name)) {
        if damage.is_empty()
            && log.first == log.tiered_end
            && log.first < log.tail
            && !copied.contains(&log.log)
        {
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
    }))
}

/// Updates the range of `log`, a gateway's metadata log, to include the records that were copied
/// from the leader's disk and stored with the head. Returns their blocks, or none if they do not
/// continue the log's tiered records.
fn add_copy(
    log: &mut StoredLog,
    CopiedLog { positions, blocks, .. }: CopiedLog,
) -> Vec<RecordBlock> {
    let copied_from = blocks.first().map_or(positions.end, |block| block.first);
    if log.first == log.tiered_end && copied_from <= positions.start {
        // The log has no tiered records, and the copy is complete, so use the copy's whole range.
        // This may move `first` back: after the copy was made, the log may have appended a snapshot
        // and trimmed the older records. The copy lacks that snapshot, so a restore still needs
        // those records.
        (log.first, log.tiered_end) = (positions.start, positions.end);
    } else if (copied_from..positions.end).contains(&log.tiered_end) {
        log.tiered_end = positions.end;
    } else {
        return Vec::new();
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
