//! Replaces record objects with copies that lack the deleted records.
//!
//! A rewrite is an upload like any other: its objects have the next version, are read back, and
//! take effect only once the new manifest root is in the store and committed. The old objects then
//! become garbage.
//!
//! Guarantee: each new object holds records from exactly one old object, and its name includes the
//! id of the object in which those records were first uploaded. Restores, backups and rebuilds sort
//! by that id, which keeps the records in order. The id also lets a node that was recovered with an
//! outdated manifest find the replacement for a deleted object.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use loggos_io::tier::{ObjectId, TierError, TierErrorKind, TierView};

use crate::format::block::{decode_block, trim_block};
use crate::format::entry::Entry;
use crate::format::object::{ObjectWriter, SealedObject, open_chunk};
use crate::manifest::{Patch, Summaries};
use crate::objects::reread;
use crate::writer::Writer;

/// The most objects that are rewritten at once. Each is in memory twice.
const COPIES_MAX: usize = 4;

/// Rewrites the `sparse` objects without their deleted records, and returns the new root. An object
/// that is missing or damaged is skipped and stays in the manifest.
pub(crate) async fn rewrite(
    writer: &Writer<'_>,
    summaries: &Summaries,
    view: &TierView,
    nonce: u64,
    sparse: &BTreeSet<ObjectId>,
) -> Result<Bytes, TierError> {
    let mut patch = Patch::find(writer, summaries, view, sparse).await?;
    let blocks = Vec::from_iter(std::mem::take(&mut patch.blocks).into_values());
    let by_object = (1..).zip(blocks.chunk_by(|one, next| one.at.object == next.at.object));
    let (mut moved, failure) = (BTreeMap::new(), &OnceCell::new());
    // After a failure, start no more copies, but let the running ones finish. A cancelled write
    // could still create its object after the failed upload's objects have been deleted.
    let mut copies =
        stream::iter(by_object.take_while(|_| failure.get().is_none()))
            .map(|(part, old)| async move {
                (old, copy_retained(writer, view, (nonce, part), old).await)
            })
            .buffer_unordered(COPIES_MAX);
    while let Some((old, copied)) = copies.next().await {
        match copied {
            Ok(Ok(new)) => moved.extend(old.iter().map(|entry| entry.at).zip(new)),
            Ok(Err(flaw)) => _ = writer.skipped.set(flaw),
            Err(error) => _ = failure.set(error),
        }
    }
    match failure.get() {
        Some(error) => Err(error.clone()),
        None if moved.is_empty() => Ok(view.root.clone()),
        None => Ok(patch.apply(writer, view, nonce, moved).await?.encode()),
    }
}

/// Copies the retained records of `blocks` into a new object of the next version, and returns a new
/// entry for each block. The blocks must be from one object, be in order, and have retained
/// records.
///
/// # Errors
/// Returns `Ok(Err(_))` if the old object is missing or damaged.
pub(crate) async fn copy_retained(
    writer: &Writer<'_>,
    view: &TierView,
    (nonce, part): (u64, u32),
    blocks: &[Entry],
) -> Result<Result<Vec<Entry>, TierError>, TierError> {
    let new = ObjectId::new(view.version + 1, nonce, part).replacing(blocks[0].at.object);
    match writer.check(|| reread(|| encode(writer, view, new, blocks))).await {
        Ok(SealedObject { bytes, entries, .. }) => {
            writer.store(&writer.objects.name(new), bytes).await.map(|()| Ok(entries))
        }
        Err(error) if error.kind == TierErrorKind::Unavailable => Err(error),
        Err(flaw) => Ok(Err(flaw)),
    }
}

async fn encode(
    Writer { objects, .. }: &Writer<'_>,
    view: &TierView,
    new: ObjectId,
    blocks: &[Entry],
) -> Result<SealedObject, TierError> {
    let (start, end) = (blocks[0].at, blocks[blocks.len() - 1].at.bytes().end);
    let bytes = objects.get(&objects.name(start.object), Some(start.offset.into()..end)).await?;
    let mut object = ObjectWriter::new(new, 0);
    for entry in blocks {
        let first = view.first(entry.start.0).expect("the block has retained records");
        let block = open_chunk(entry.at, start.offset, &bytes)
            .and_then(|content| trim_block(decode_block(entry, &content)?, first));
        object.push_block(&block.map_err(|flaw| objects.damaged(start.object, flaw))?);
    }
    Ok(object.seal())
}
