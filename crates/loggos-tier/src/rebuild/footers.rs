//! Finds the objects from which a manifest is rebuilt, and reads their footers. If a footer is
//! damaged, the old manifest's remaining entries are used, so no readable record is lost.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use futures_util::lock::Mutex;
use futures_util::{Stream, StreamExt, stream};
use loggos_base::limits::KIB;
use loggos_io::tier::{ObjectId, Origin, TierError, TierErrorKind, TierView};

use super::families::{Families, Family};
use crate::format::entry::Entry;
use crate::format::object::{footer_bytes, read_footer_in_tail};
use crate::manifest::Root;
use crate::objects::{Objects, READ_ATTEMPTS, is_gap, reread};
use crate::rewrite::copy_retained;
use crate::writer::Writer;

/// The most footers that are requested at once.
const READS_MAX: usize = 16;
/// The size of the first read from an object's end. It covers the whole footer, unless the object
/// has thousands of blocks.
const TAIL_BYTES: u64 = 64 * KIB as u64;

/// Copies the record objects that a rebuild cannot refer to directly, because they might be garbage
/// that is about to be deleted. Each copy is stored as a rewrite, in the rebuild's own upload.
pub(crate) struct Copier<'a> {
    writer: &'a Writer<'a>,
    nonce: u64,
    /// The part number of the latest copy. Locked during a copy, so only one object is in memory.
    last_part: Mutex<u32>,
}

impl<'a> Copier<'a> {
    pub(super) fn new(writer: &'a Writer<'a>, nonce: u64) -> Copier<'a> {
        Copier { writer, nonce, last_part: Mutex::new(0) }
    }

    /// Copies the retained records of the object with this `footer` into a new object. Returns the
    /// new object's entries, or `None` if the old object is unreadable.
    async fn copy(
        &self,
        view: &TierView,
        mut footer: Vec<Entry>,
    ) -> Result<Option<Vec<Entry>>, TierError> {
        footer.retain(|entry| view.retains(entry.end.0, entry.end.1));
        if footer.is_empty() {
            return Ok(Some(footer));
        }
        let mut part = self.last_part.lock().await;
        *part += 1;
        Ok(copy_retained(self.writer, view, (self.nonce, *part), &footer).await?.ok())
    }
}

/// The objects that may hold the view's records, or `None` if its manifest needs no rebuild.
pub(super) async fn candidates(
    objects: &Objects,
    view: &TierView,
) -> Result<Option<Families>, TierError> {
    let (root, mut found) = (Root::decode(&view.root)?, BTreeSet::new());
    let is_intact =
        root.visit_readable(objects, view, |entry| _ = found.insert(entry.at.object)).await?;
    let has_gap = found.iter().copied().any(is_gap);
    found.retain(|object| !is_gap(*object));
    let tops = root.0.iter().map(|top| top.footer.at.object);
    let committed = tops.chain(found.iter().map(|object| object.original()));
    let nonces = BTreeMap::from_iter(committed.map(|object| (object.version, object.nonce)));
    // Selects the record objects that may have been committed. A rewrite is judged by the uploaded
    // object that it was copied from: it holds only that object's records, so it is valid even if a
    // clone of the cluster wrote it.
    let is_candidate = |object: &ObjectId| {
        let object = object.original();
        object.part > 0
            && object.version <= root.last_version()
            && view.lineage.origin(object) != Origin::Foreign
            && nonces.get(&object.version).is_none_or(|nonce| *nonce == object.nonce)
    };
    // A single listing may be incomplete.
    let mut families = Families::default();
    for _ in 0..READ_ATTEMPTS {
        families.add_listed(objects.list().await?.into_iter().filter(is_candidate));
        let is_outdated = found.iter().any(|object| families.substitutes(*object).is_some());
        if is_intact && !has_gap && !is_outdated {
            return Ok(None);
        }
    }
    families.decide_trust(found, view, root.last_version());
    Ok(Some(families))
}

/// Yields the footer entries of one object per family (an uploaded object and its rewrites), newest
/// upload first. With a `copier`, failed requests are retried, and an object that might be garbage
/// is copied first, so that a new manifest can safely refer to the entries.
pub(crate) fn read(
    objects: &Objects,
    view: &TierView,
    families: Families,
    copier: Option<&Copier<'_>>,
) -> impl Stream<Item = Result<Vec<Entry>, TierError>> {
    let read = move |family| read_family(objects, view, family, copier);
    stream::iter(families.0.into_values().rev()).map(read).buffered(READS_MAX)
}

async fn read_family(
    objects: &Objects,
    view: &TierView,
    Family { mut members, indexed, trusted }: Family,
    copier: Option<&Copier<'_>>,
) -> Result<Vec<Entry>, TierError> {
    let writer = copier.map(|copier| copier.writer);
    let read = |object| reread(move || read_footer(objects, object, writer));
    if let Some(trusted) = trusted {
        match read(trusted).await {
            Err(error) if error.kind == TierErrorKind::Missing => _ = members.remove(&trusted),
            // The footer is damaged, but the blocks may be intact. Use this object's entries in the
            // old manifest instead of trying a rewritten copy, which may have fewer records.
            Err(error) if error.kind == TierErrorKind::Damaged => members.clear(),
            result => return result,
        }
    }
    let mut footers = Vec::new();
    for member in members {
        match read(member).await {
            Err(error) if error.kind != TierErrorKind::Unavailable => {}
            footer => footers.push(footer?),
        }
    }
    footers.sort_by_key(|footer| Reverse(retained_records(footer, view)));
    for footer in footers {
        let Some(copier) = copier else { return Ok(footer) };
        if let Some(copied) = copier.copy(view, footer).await? {
            return Ok(copied);
        }
    }
    let mut entries = Vec::new();
    if let Some(object) = indexed {
        let collect = |entry: &Entry| entries.extend((entry.at.object == object).then_some(*entry));
        Root::decode(&view.root)?.visit_readable(objects, view, collect).await?;
    }
    Ok(entries)
}

fn retained_records(footer: &[Entry], view: &TierView) -> u64 {
    let retained = |&Entry { start: (log, start), end: (_, end), .. }: &Entry| {
        Some(end.0.saturating_sub(start.max(view.first(log)?).0))
    };
    footer.iter().filter_map(retained).sum()
}

pub(crate) async fn read_footer(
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
