//! The manifest, which finds the block of any tiered record.
//!
//! It consists of immutable *indexes*: objects of sorted pages. Each upload writes one. The *root*,
//! in the replicated state, lists the indexes at the top. They merge as the digits of a counter
//! carry: eight of one level become one of the next, so the root grows with the logarithm of the
//! number of uploads. A single tree would not do, because an upload appends to thousands of logs,
//! and would rewrite a page for each.
//!
//! A small merge copies its inputs' entries, which keeps lookups shallow. A large merge refers to
//! its inputs' pages instead, with one entry for each log in each page, so the new index grows with
//! the number of logs and not with the data.
//!
//! Trims change no index. An entry whose records are trimmed is never followed, and the next merge
//! drops it. Its object may be gone before that.

mod patch;
mod summary;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::try_join_all;
use loggos_io::tier::{ObjectId, TierError, TierErrorKind, TierView};
use loggos_protocol::kv::{Encoded, Reader};

use crate::format::entry::{Entry, Location, decode_page};
use crate::format::object::{ObjectWriter, open_chunk, read_footer};
use crate::limits::TierLimits;
use crate::objects::{Objects, reread};
pub(crate) use patch::Patch;
pub(crate) use summary::{Summaries, Usage};

/// The level of an index that must never be merged: a rebuilt index, or an input of a failed merge.
/// Merges never reach a level this high, so the index stays in the root until its records are
/// trimmed.
const UNMERGED_LEVEL: u64 = 100;

/// An index that the root lists.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TopIndex {
    level: u64,
    pub footer: Entry,
}

impl TopIndex {
    /// Whether the index may cover retained records. If not, it need not be read.
    fn may_have_retained(&self, view: &TierView) -> bool {
        let at = view.firsts.partition_point(|(log, _)| *log < self.footer.start.0);
        view.firsts.get(at).is_some_and(|first| *first < self.footer.end)
    }

    /// Adds this index and the objects with its retained records to `referenced`, including the
    /// indexes on the way. Returns whether it has any such records.
    pub(crate) async fn add_references(
        &self,
        objects: &Objects,
        view: &TierView,
        summaries: &Summaries,
        referenced: &mut BTreeMap<ObjectId, Usage>,
    ) -> Result<bool, TierError> {
        referenced.insert(self.footer.at.object, Usage::default());
        if !self.may_have_retained(view) {
            return Ok(false);
        }
        let (mut unread, mut has_records) = (vec![self.footer.at.object], false);
        while let Some(index) = unread.pop() {
            let summary = summaries.get(objects, view, index).await?;
            has_records |= !summary.records.is_empty() || !summary.indexes.is_empty();
            for older in &summary.indexes {
                if referenced.insert(*older, Usage::default()).is_none() {
                    unread.push(*older);
                }
            }
            // Keep the largest usage that any index reports for an object. An index that a merge
            // has produced may list only some of the object's blocks, but one index always lists
            // them all, so the largest usage is the complete one.
            for (object, usage) in &summary.records {
                let largest = referenced.entry(*object).or_default();
                *largest = *usage.max(largest);
            }
        }
        Ok(has_records)
    }
}

/// The top-level indexes, oldest first. Their levels never increase along the list, except to
/// [`UNMERGED_LEVEL`].
#[derive(Debug)]
pub(crate) struct Root(pub Vec<TopIndex>);

impl Root {
    pub(crate) fn of_rebuilt(footer: Entry) -> Root {
        Root(vec![TopIndex { level: UNMERGED_LEVEL, footer }])
    }

    /// Calls `visit` for the retained blocks in the indexes that can be read. Returns whether all
    /// of them can.
    pub(crate) async fn visit_readable(
        &self,
        objects: &Objects,
        view: &TierView,
        mut visit: impl FnMut(&Entry),
    ) -> Result<bool, TierError> {
        let mut unread = self.needed_indexes(view);
        let (mut seen, mut is_complete) = (BTreeSet::new(), true);
        while let Some(object) = unread.pop() {
            match Index::load(objects, object).await {
                Err(error) if error.kind != TierErrorKind::Unavailable => is_complete = false,
                index => index?.visit_retained(view, |_, entries| {
                    for entry in entries {
                        if !entry.at.is_page() {
                            visit(entry);
                        } else if seen.insert(entry.at.object) {
                            unread.push(entry.at.object);
                        }
                    }
                })?,
            }
        }
        Ok(is_complete)
    }

    /// The top-level indexes that may cover retained records.
    pub(crate) fn needed_indexes(&self, view: &TierView) -> Vec<ObjectId> {
        let needed = self.0.iter().filter(|top| top.may_have_retained(view));
        needed.map(|top| top.footer.at.object).collect()
    }

    /// The highest version of any object that the manifest refers to.
    pub(crate) fn last_version(&self) -> u64 {
        self.0.iter().map(|top| top.footer.at.object.version).max().unwrap_or(0)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Root, TierError> {
        let (from, mut indexes) = (&mut Reader::new(bytes), Vec::new());
        while !from.rest().is_empty() {
            let (level, footer) = u64::take(from).zip(Entry::take(from)).ok_or_else(|| {
                let text = "the root of the tier's manifest is invalid".to_owned();
                TierError { kind: TierErrorKind::Damaged, text }
            })?;
            indexes.push(TopIndex { level, footer });
        }
        Ok(Root(indexes))
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        for TopIndex { level, footer } in &self.0 {
            level.put(&mut out);
            footer.put(&mut out);
        }
        out.into()
    }

    /// Removes the indexes that must be merged into the next new index. Returns them, and the new
    /// index's level. As with a carry in addition, filling one level may fill the next one too.
    fn carry(&mut self, merge_width: usize) -> (Vec<TopIndex>, u64) {
        let (mut start, mut level) = (self.0.len(), 0);
        loop {
            let same = self.0[..start].iter().rev().take_while(|of| of.level == level).count();
            if same + 1 < merge_width {
                return (self.0.split_off(start), level);
            }
            (start, level) = (start - same, level + 1);
        }
    }
}

/// An index that has been downloaded whole.
struct Index<'a> {
    objects: &'a Objects,
    object: ObjectId,
    /// The content of each page. The checksums have been verified.
    pages: Vec<(Location, Bytes)>,
}

impl<'a> Index<'a> {
    async fn load(objects: &'a Objects, object: ObjectId) -> Result<Index<'a>, TierError> {
        let read = || async {
            let bytes = objects.get(&objects.name(object), None).await?;
            let open = |page: &Entry| Ok((page.at, open_chunk(page.at, 0, &bytes)?));
            read_footer(object, &bytes)
                .and_then(|pages| pages.iter().map(open).collect())
                .map_err(|flaw| objects.damaged(object, flaw))
        };
        Ok(Index { objects, object, pages: reread(read).await? })
    }

    /// Calls `visit` for each page, with the entries that have retained records.
    fn visit_retained(
        &self,
        view: &TierView,
        mut visit: impl FnMut(Location, &[Entry]),
    ) -> Result<(), TierError> {
        for (at, page) in &self.pages {
            let mut entries =
                decode_page(page).map_err(|flaw| self.objects.damaged(self.object, flaw))?;
            entries.retain(|entry| view.retains(entry.end.0, entry.end.1));
            visit(*at, &entries);
        }
        Ok(())
    }
}

/// Adds `entries` to the manifest of `view`. Returns the bytes of the new index, which must be
/// stored as `object`, and the root that lists it.
pub(crate) async fn extend(
    objects: &Objects,
    limits: &TierLimits,
    view: &TierView,
    (object, mut entries): (ObjectId, Vec<Entry>),
) -> Result<(Bytes, Root), TierError> {
    let mut root = Root::decode(&view.root)?;
    let (mut absorbed, mut level) = root.carry(limits.merge_width);
    absorbed.retain(|top| top.may_have_retained(view));
    let inputs = absorbed.iter().map(|top| Index::load(objects, top.footer.at.object));
    let inputs = match try_join_all(inputs).await {
        // A lost index must not stop uploads, so skip the merge and keep its inputs in the root.
        // The next garbage search finds the loss and triggers a rebuild.
        Err(error) if error.kind != TierErrorKind::Unavailable => {
            root.0.extend(absorbed.iter().map(|top| TopIndex { level: UNMERGED_LEVEL, ..*top }));
            level = 0;
            Vec::new()
        }
        inputs => inputs?,
    };
    let mut count = entries.len();
    for input in &inputs {
        input.visit_retained(view, |_, page| count += page.len())?;
    }
    for input in &inputs {
        input.visit_retained(view, |at, page| {
            for of_log in page.chunk_by(|one, next| one.start.0 == next.start.0) {
                if count <= limits.merged_entries_max || of_log.len() == 1 {
                    entries.extend_from_slice(of_log);
                } else {
                    entries.push(Entry::covering(of_log, at));
                }
            }
        })?;
    }
    entries.sort_by_key(|entry| entry.start);
    assert!(entries.is_sorted_by(|one, next| one.end <= next.start), "a record is tiered once");
    let mut writer = ObjectWriter::new(object, 0);
    entries.chunks(limits.page_entries).for_each(|page| writer.push_page(page));
    let index = writer.seal();
    root.0.push(TopIndex { level, footer: index.footer });
    Ok((index.bytes, root))
}
