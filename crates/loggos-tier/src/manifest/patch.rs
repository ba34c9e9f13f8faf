//! Points the manifest at rewritten objects. Each index that leads to one of their blocks is
//! replaced with a copy, page by page, so the manifest keeps its shape and lookups cost the same.

use std::collections::{BTreeMap, BTreeSet};

use loggos_io::tier::{ObjectId, TierError, TierView, WriterId};

use super::{Index, Root, Summaries};
use crate::format::entry::{Entry, Location};
use crate::format::object::ObjectWriter;
use crate::writer::Writer;

/// The part of a manifest that must change when a set of record objects is rewritten: their
/// retained blocks, and the indexes that refer to those blocks directly or through other indexes.
#[derive(Default)]
pub(crate) struct Patch {
    /// The indexes to replace. Each comes after the indexes that it refers to.
    indexes: Vec<ObjectId>,
    /// The blocks that still have retained records, in the objects that are to be rewritten.
    pub blocks: BTreeMap<Location, Entry>,
}

impl Patch {
    pub(crate) async fn find(
        writer: &Writer<'_>,
        summaries: &Summaries,
        view: &TierView,
        targets: &BTreeSet<ObjectId>,
    ) -> Result<Patch, TierError> {
        let (mut patch, mut seen) = (Patch::default(), BTreeSet::new());
        let tops = Root::decode(&view.root)?.needed_indexes(view);
        // A post-order walk. Each index is popped twice: first to load its summary, and again, with
        // that summary, after all indexes that it refers to have been handled.
        let mut stack = Vec::from_iter(tops.into_iter().map(|index| (index, None)));
        while let Some((index, summary)) = stack.pop() {
            let Some(summary) = summary else {
                if seen.insert(index) {
                    let summary =
                        writer.check(|| summaries.get(writer.objects, view, index)).await?;
                    stack.push((index, Some(summary.clone())));
                    stack.extend(summary.indexes.iter().map(|older| (*older, None)));
                }
                continue;
            };
            let lists_target = summary.records.iter().any(|(object, _)| targets.contains(object));
            if lists_target {
                load(writer, index).await?.visit_retained(view, |_, entries| {
                    let blocks = entries.iter().filter(|entry| targets.contains(&entry.at.object));
                    patch.blocks.extend(blocks.map(|entry| (entry.at, *entry)));
                })?;
            }
            if lists_target || summary.indexes.iter().any(|older| patch.indexes.contains(older)) {
                patch.indexes.push(index);
            }
        }
        Ok(patch)
    }

    /// Stores the new indexes, and returns their root. `moved` has the new entry of each block.
    pub(crate) async fn apply(
        self,
        writer: &Writer<'_>,
        view: &TierView,
        nonce: u64,
        mut moved: BTreeMap<Location, Entry>,
    ) -> Result<Root, TierError> {
        let mut root = Root::decode(&view.root)?;
        for (number, old) in (0..).zip(self.indexes) {
            let nonce = WriterId::of_nonce(nonce).nonce(nonce.wrapping_add(number));
            let new = ObjectId::new(view.version + 1, nonce, 0);
            let (mut index, mut old_pages) = (ObjectWriter::new(new, 0), Vec::new());
            let update = |entry: &Entry| match moved.get(&entry.at) {
                // Point the entry to the new page, but keep its range of records: the page may span
                // several logs, while the entry covers only one of them.
                Some(page) if entry.at.is_page() => Entry { at: page.at, ..*entry },
                block => *block.unwrap_or(entry),
            };
            load(writer, old).await?.visit_retained(view, |at, entries| {
                if !entries.is_empty() {
                    index.push_page(&Vec::from_iter(entries.iter().map(update)));
                    old_pages.push(at);
                }
            })?;
            let index = index.seal();
            moved.extend(old_pages.into_iter().zip(index.entries));
            if let Some(top) = root.0.iter_mut().find(|top| top.footer.at.object == old) {
                top.footer = index.footer;
            }
            writer.store(&writer.objects.name(new), index.bytes).await?;
        }
        Ok(root)
    }
}

async fn load<'a>(writer: &Writer<'a>, index: ObjectId) -> Result<Index<'a>, TierError> {
    writer.check(|| Index::load(writer.objects, index)).await
}
