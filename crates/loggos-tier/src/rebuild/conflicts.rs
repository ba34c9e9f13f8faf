//! Compares the blocks that a rebuild has left out with those that it has chosen.
//!
//! A failed upload holds the same records as the committed one, so either will do. But a clone of
//! the cluster writes different records at the same positions. Below feature level 7 the writers of
//! objects are not recorded, so only such a difference reveals the clone's objects.

use std::collections::BTreeMap;

use bytes::Bytes;
use loggos_base::Position;
use loggos_base::records::Piece;
use loggos_io::tier::{RecordBlock, TierError, TierErrorKind, TierView};

use crate::format::Flaw;
use crate::format::block::decode_block;
use crate::format::entry::{Entry, Location, decode_page};
use crate::format::object::open_chunk;
use crate::objects::{Objects, reread};

/// Fails if one of `rivals`, the blocks that a rebuild has left out, disagrees with the `chosen`
/// blocks about a retained record.
pub(super) async fn check(
    objects: &Objects,
    view: &TierView,
    chosen: &[Entry],
    rivals: &[Entry],
) -> Result<(), TierError> {
    for rival in rivals {
        let Some(theirs) = read_block(objects, rival).await? else { continue };
        let mut unvisited = chosen.to_vec();
        while let Some(entry) = unvisited.pop() {
            if entry.end <= rival.start || rival.end <= entry.start {
                continue;
            }
            if entry.at.is_page() {
                unvisited.extend(read(objects, entry.at, |page| decode_page(page)).await?);
            } else if let Some(ours) = read_block(objects, &entry).await?
                && let Some(position) = last_difference(&ours, &theirs)
                && view.retains(ours.log, position.plus(1))
            {
                let what = format!(
                    "and {} disagree about position {position} of log {}, so the index cannot be \
                     rebuilt: move the object that another copy of the cluster wrote elsewhere",
                    objects.name(rival.at.object),
                    ours.log,
                );
                let name = objects.name(entry.at.object);
                return Err(objects.error(TierErrorKind::Damaged, &name, what));
            }
        }
    }
    Ok(())
}

async fn read<T>(
    objects: &Objects,
    at: Location,
    decode: impl Fn(&Bytes) -> Result<T, Flaw>,
) -> Result<T, TierError> {
    reread(|| async {
        let bytes = objects.get(&objects.name(at.object), Some(at.bytes())).await?;
        let content = open_chunk(at, at.offset, &bytes).and_then(|content| decode(&content));
        content.map_err(|flaw| objects.damaged(at.object, flaw))
    })
    .await
}

/// Returns `None` if the block is missing or damaged.
async fn read_block(objects: &Objects, entry: &Entry) -> Result<Option<RecordBlock>, TierError> {
    match read(objects, entry.at, |bytes| decode_block(entry, bytes)).await {
        Err(error) if error.kind == TierErrorKind::Unavailable => Err(error),
        result => Ok(result.ok()),
    }
}

/// Maps each position in `block` to its record's timestamp, and to the stored data (a single record
/// or a compressed batch) that starts at that position, if any.
fn records(block: &RecordBlock) -> BTreeMap<Position, (u64, Option<Piece<'_>>)> {
    let mut records = BTreeMap::new();
    for (first, arrival, bytes) in block.iter() {
        let mut pieces = Piece::all(bytes);
        for offset in 0..arrival.records {
            records.insert(first.plus(offset.into()), (arrival.timestamp_ms, pieces.next()));
        }
    }
    records
}

/// The last position at which two blocks disagree. If a trim has shortened a compressed batch in
/// only one block, the bytes differ anyway, so that batch's records are compared by timestamp only.
fn last_difference(one: &RecordBlock, other: &RecordBlock) -> Option<Position> {
    let others = records(other);
    records(one).into_iter().rev().find_map(|(position, (timestamp_ms, piece))| {
        let (other_ms, other_piece) = *others.get(&position)?;
        let differs = match piece.zip(other_piece) {
            Some((Piece::Record(one), Piece::Record(other))) => one != other,
            Some((Piece::Compressed(one), Piece::Compressed(other))) => {
                one.records == other.records && one != other
            }
            _ => false,
        };
        (differs || timestamp_ms != other_ms).then_some(position)
    })
}
