//! Compares the blocks that a rebuild has left out with those that it has chosen.
//!
//! A failed upload holds the same records as the committed one, so either will do. But a clone of
//! the cluster writes different records at the same positions. Below feature level 7 the writers of
//! objects are not recorded, so only such a difference reveals the clone's objects.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use loggos_base::Position;
use loggos_base::records::{CompressedBlock, Piece};
use loggos_io::tier::{RecordBlock, TierError, TierErrorKind, TierView};
use loggos_protocol::sparse::SparseBlock;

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

/// What a block stores at a position.
enum Content<'a> {
    Record(Cow<'a, [u8]>),
    /// The first record of a compressed batch.
    Batch(CompressedBlock<'a>),
    /// A later record of such a batch.
    Continued,
}

/// Maps the position of each record in `block` to its timestamp and content. Gaps are left out,
/// because cleaning may merge them and change their timestamps between two uploads.
fn records(block: &RecordBlock) -> BTreeMap<Position, (u64, Content<'_>)> {
    let mut records = BTreeMap::new();
    for (first, arrival, bytes) in block.iter() {
        let mut add = |offset: u32, content| {
            records.insert(first.plus(offset.into()), (arrival.timestamp_ms, content));
        };
        if let Some(sparse) = SparseBlock::parse(bytes) {
            for (offset, record) in sparse.decode().unwrap_or_default().iter() {
                add(offset, Content::Record(record.to_vec().into()));
            }
            continue;
        }
        let mut pieces = Piece::all(bytes).map(|piece| match piece {
            Piece::Record(record) => Content::Record(record.into()),
            Piece::Compressed(batch) => Content::Batch(batch),
        });
        for offset in 0..arrival.records {
            add(offset, pieces.next().unwrap_or(Content::Continued));
        }
    }
    records
}

/// The last position at which two blocks disagree. If a trim has shortened a compressed batch in
/// only one block, the bytes differ anyway, so that batch's records are compared by timestamp only.
fn last_difference(one: &RecordBlock, other: &RecordBlock) -> Option<Position> {
    let shared = one.first.max(other.first)..one.end().min(other.end());
    let (ones, others) = (records(one), records(other));
    let differs = |position: &Position| match (ones.get(position), others.get(position)) {
        (Some((one_ms, _)), Some((other_ms, _))) if one_ms != other_ms => true,
        (Some((_, Content::Record(one))), Some((_, Content::Record(other)))) => one != other,
        (Some((_, Content::Batch(one))), Some((_, Content::Batch(other)))) => {
            one.records == other.records && one != other
        }
        // Only decided records are uploaded, so a cluster never has a gap in place of its record.
        (one, other) => one.is_some() != other.is_some(),
    };
    let positions = ones.keys().chain(others.keys()).copied();
    positions.filter(|position| shared.contains(position) && differs(position)).max()
}

#[cfg(test)]
mod tests {
    use loggos_base::LogId;
    use loggos_base::records::push_record;
    use loggos_io::tier::Arrival;
    use loggos_protocol::sparse::Survivors;

    use super::*;

    /// A block with a position for each letter, where `-` stands for a removed record.
    fn block(letters: &str, timestamp_ms: u64) -> RecordBlock {
        let (mut survivors, records) = (Survivors::default(), letters.len() as u32);
        for (offset, letter) in (0..).zip(letters.bytes()).filter(|(_, letter)| *letter != b'-') {
            let mut record = Vec::new();
            push_record(&mut record, &[letter]);
            survivors.push(offset, &record);
        }
        let mut data = Vec::new();
        if letters.contains('-') {
            survivors.encode(records, 0, false, &mut data);
        } else {
            data = survivors.plain;
        }
        let arrivals = vec![Arrival { records, bytes: data.len() as u32, timestamp_ms }];
        RecordBlock { log: LogId(1), first: Position(0), arrivals, data: data.into() }
    }

    #[test]
    fn a_gap_agrees_with_any_other_gap_but_not_with_a_record() {
        let cases = [
            (block("---", 1), block("---", 2), None),
            (block("ab", 1), block("ab-d", 1), None),
            (block("abc", 1), block("a-c", 1), Some(1)),
            (block("ab", 1), block("ax-", 1), Some(1)),
            (block("a--", 1), block("a-", 2), Some(0)),
        ];
        for (one, other, expected) in cases {
            assert_eq!(last_difference(&one, &other), expected.map(Position), "{one:?} {other:?}");
            assert_eq!(last_difference(&other, &one), expected.map(Position), "{other:?} {one:?}");
        }
    }
}
