//! Finds the objects from which a manifest is rebuilt, and reads their footers. Whatever is left of
//! the old manifest helps, so a rebuild makes no readable record unreadable.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{Stream, StreamExt, stream};
use loggos_base::limits::KIB;
use loggos_io::tier::{ObjectId, Origin, TierError, TierErrorKind, TierView};

use crate::format::entry::Entry;
use crate::format::object::{footer_bytes, read_footer_in_tail};
use crate::manifest::Root;
use crate::objects::{Objects, READ_ATTEMPTS, is_gap, reread};
use crate::writer::Writer;

/// The most footers that are requested at once.
const READS_MAX: usize = 16;
/// This much of an object's end holds the footer, unless the object has thousands of blocks.
const TAIL_BYTES: u64 = 64 * KIB as u64;

/// Objects, each with whether a readable index lists it.
type Candidates = BTreeMap<ObjectId, bool>;

/// The objects that may hold the view's records, or `None` if its manifest needs no rebuild.
pub(super) async fn candidates(
    objects: &Objects,
    view: &TierView,
) -> Result<Option<Candidates>, TierError> {
    let (root, mut found) = (Root::decode(&view.root)?, BTreeSet::new());
    let is_intact =
        root.visit_readable(objects, view, |entry| _ = found.insert(entry.at.object)).await?;
    if is_intact && !found.iter().copied().any(is_gap) {
        return Ok(None);
    }
    found.retain(|object| !is_gap(*object));
    let committed = root.0.iter().map(|top| &top.footer.at.object).chain(&found);
    let nonces = BTreeMap::from_iter(committed.map(|object| (object.version, object.nonce)));
    let is_candidate = |object: &ObjectId| {
        object.part > 0
            && object.version <= root.last_version()
            && view.lineage.origin(*object) != Origin::Foreign
            && nonces.get(&object.version).is_none_or(|nonce| *nonce == object.nonce)
    };
    // A single listing may be incomplete.
    let mut candidates = Candidates::new();
    for _ in 0..READ_ATTEMPTS {
        let listed = objects.list().await?.into_iter().filter(is_candidate);
        candidates.extend(listed.map(|object| (object, false)));
    }
    candidates.extend(found.into_iter().map(|object| (object, true)));
    Ok(Some(candidates))
}

/// The entries of each object, from the newest object down. With a `writer`, requests are retried.
pub(crate) fn read(
    objects: &Objects,
    view: &TierView,
    candidates: Candidates,
    writer: Option<&Writer<'_>>,
) -> impl Stream<Item = Result<Vec<Entry>, TierError>> {
    let read_entries = move |(object, is_indexed): (ObjectId, bool)| async move {
        match reread(|| read_footer(objects, object, writer)).await {
            Err(error) if error.kind != TierErrorKind::Unavailable => {
                let mut entries = Vec::new();
                let collect =
                    |entry: &Entry| entries.extend((entry.at.object == object).then_some(*entry));
                if is_indexed {
                    Root::decode(&view.root)?.visit_readable(objects, view, collect).await?;
                }
                Ok(entries)
            }
            result => result,
        }
    };
    stream::iter(candidates.into_iter().rev()).map(read_entries).buffered(READS_MAX)
}

async fn read_footer(
    objects: &Objects,
    object: ObjectId,
    writer: Option<&Writer<'_>>,
) -> Result<Vec<Entry>, TierError> {
    let name = objects.name(object);
    let get_tail = async |bytes| {
        let request = || objects.request_tail(&name, bytes);
        let tail = match writer {
            Some(writer) => writer.retry(&name, request).await,
            None => request().await,
        };
        tail.map_err(|error| objects.read_failed(&name, &error))
    };
    let (mut size, mut tail) = get_tail(TAIL_BYTES).await?;
    if let Some(bytes) = footer_bytes(&tail).filter(|bytes| *bytes > tail.len()) {
        (size, tail) = get_tail(bytes as u64).await?;
    }
    read_footer_in_tail(object, size, &tail).map_err(|flaw| objects.damaged(object, flaw))
}
