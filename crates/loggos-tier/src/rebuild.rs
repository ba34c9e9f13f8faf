//! Builds a new manifest from the footers of the record objects, for a tier that has lost an index.
//!
//! The rebuild visits the uploads from newest to oldest, and indexes each log backwards from the
//! end of its tiered records. The blocks of a failed upload are never needed, because the next
//! committed upload starts at the same log positions. Indexes are written as they fill up, which
//! bounds memory use.
//! A rewritten object takes the place of its original; see [`families`].
//!
//! Guarantees:
//!
//! - Objects that the lineage attributes to another history are left out. If the lineage cannot
//!   tell, and two objects disagree about a record, the rebuild fails.
//! - Every retained record has an entry. Records that no object holds get a *gap*, which reads and
//!   the status report as a loss. Only an operator can accept gaps.

mod conflicts;
mod families;
pub(crate) mod footers;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::pin::pin;

use bytes::Bytes;
use futures_util::TryStreamExt;
use loggos_base::{LogId, Position};
use loggos_io::tier::{ObjectId, Origin, TierError, TierErrorKind, TierView, WriterId};

use crate::format::entry::{Entry, Location};
use crate::format::object::ObjectWriter;
use crate::manifest::Root;
use crate::objects::{Objects, gap, in_log_order, is_gap};
use crate::writer::Writer;
pub(crate) use families::Families;

/// A rebuild collects at least this many entries before it writes an intermediate index, even if
/// `merged_entries_max` is lower.
const INDEX_ENTRIES_MIN: usize = 64;

/// Rebuilds the manifest: stores new indexes under the next version, and returns their root.
/// Returns the current root if the manifest is intact and marks no records as lost.
pub(crate) async fn rebuild(
    writer: &Writer<'_>,
    view: &TierView,
    nonce: u64,
    accepts_gaps: bool,
) -> Result<Bytes, TierError> {
    let Some(candidates) = footers::candidates(writer.objects, view).await? else {
        return Ok(view.root.clone());
    };
    let copier = footers::Copier::new(writer, nonce);
    let mut footers = pin!(footers::read(writer.objects, view, candidates, Some(&copier)));
    let (mut selection, version) = (Selection::new(view), view.version + 1);
    let mut indexes = Indexes { writer, version, nonce, accepts_gaps, pages: Vec::new() };
    while let Some(entries) = footers.try_next().await? {
        selection.add_object(entries);
        if selection.chosen.len() >= writer.limits.merged_entries_max.max(INDEX_ENTRIES_MIN) {
            indexes.write(std::mem::take(&mut selection.chosen)).await?;
        }
    }
    let (mut entries, rivals) = selection.finish();
    entries.append(&mut indexes.pages);
    if entries.is_empty() {
        return Ok(Bytes::new());
    }
    let footer = indexes.write(entries).await?;
    conflicts::check(writer.objects, view, &[footer], &rivals).await?;
    Ok(Root::of_rebuilt(footer).encode())
}

/// The objects that a rebuild would refer to, or `None` if it would keep the manifest. A restore
/// calls this instead of [`rebuild`], because it must not write to the store.
pub(crate) async fn find_objects(
    objects: &Objects,
    view: &TierView,
) -> Result<Option<Vec<ObjectId>>, TierError> {
    let Some(candidates) = footers::candidates(objects, view).await? else { return Ok(None) };
    let mut footers = pin!(footers::read(objects, view, candidates, None));
    let mut selection = Selection::new(view);
    while let Some(entries) = footers.try_next().await? {
        selection.add_object(entries);
    }
    let (entries, rivals) = selection.finish();
    conflicts::check(objects, view, &entries, &rivals).await?;
    let chosen = BTreeSet::from_iter(entries.iter().map(|entry| entry.at.object));
    Ok(Some(in_log_order(chosen)))
}

fn original(entry: &Entry) -> ObjectId {
    entry.at.object.original()
}

/// Decides which blocks enter the manifest.
struct Selection<'a> {
    view: &'a TierView,
    /// For each log, the tiered records that have no entry yet.
    wanted: BTreeMap<LogId, Range<Position>>,
    /// The blocks of the version that is being read.
    undecided: Vec<Entry>,
    /// The entries that are not yet in an index.
    chosen: Vec<Entry>,
    /// The blocks that were not chosen and whose writer is unknown. If one disagrees with a chosen
    /// block about a record, a clone of the cluster wrote one of the two, and the rebuild fails.
    rivals: Vec<Entry>,
}

impl<'a> Selection<'a> {
    fn new(view: &'a TierView) -> Selection<'a> {
        let logs = view.firsts.iter().zip(&view.ends);
        let wanted = logs.map(|((log, first), end)| (*log, *first..*end)).collect();
        Selection { view, wanted, undecided: Vec::new(), chosen: Vec::new(), rivals: Vec::new() }
    }

    /// How many wanted records a block would add.
    fn gain(&self, Entry { start: (log, start), end: (_, end), .. }: &Entry) -> u64 {
        let wanted = self.wanted.get(log).filter(|wanted| *end <= wanted.end);
        wanted.map_or(0, |wanted| end.0.saturating_sub(wanted.start.max(*start).0))
    }

    /// Adds the footer of the next object. Objects must be added newest first, by the id of their
    /// original upload.
    fn add_object(&mut self, entries: Vec<Entry>) {
        let version = |entries: &[Entry]| entries.first().map(|entry| original(entry).version);
        if !entries.is_empty() && version(&entries) != version(&self.undecided) {
            self.decide_version();
        }
        self.undecided.extend(entries);
    }

    /// Chooses the blocks of one version from the upload attempt that adds the most records. This
    /// loses no committed record, because no failed attempt adds more than the committed one.
    fn decide_version(&mut self) {
        let mut entries = std::mem::take(&mut self.undecided);
        entries.retain(|entry| self.view.retains(entry.end.0, entry.end.1));
        entries.sort_unstable_by_key(|entry| (original(entry).nonce, entry.start));
        let best = entries
            .chunk_by(|one, next| original(one).nonce == original(next).nonce)
            .max_by_key(|attempt| attempt.iter().map(|entry| self.gain(entry)).sum::<u64>())
            .map(|attempt| original(&attempt[0]).nonce);
        for entry in entries.into_iter().rev() {
            if Some(original(&entry).nonce) == best && self.gain(&entry) > 0 {
                let (log, start) = entry.start;
                let wanted = self.wanted.get_mut(&log).expect("the block adds records to it");
                let skipped = entry.end.1..std::mem::replace(&mut wanted.end, start);
                self.add_gap(log, skipped);
                self.chosen.push(entry);
            } else if self.view.lineage.origin(original(&entry)) == Origin::Unrecorded {
                self.rivals.push(entry);
            }
        }
    }

    fn add_gap(&mut self, log: LogId, Range { start, end }: Range<Position>) {
        let object = gap(self.view.version + 1);
        let at = Location { object, offset: 0, size: 1, decoded_size: 1 };
        self.chosen.extend((start < end).then_some(Entry {
            start: (log, start),
            end: (log, end),
            at,
        }));
    }

    /// Ends the selection. Returns the chosen entries that are not yet in an index, including
    /// placeholders for the records that were not found. Also returns the rejected blocks that must
    /// be compared with the chosen ones.
    fn finish(mut self) -> (Vec<Entry>, Vec<Entry>) {
        self.decide_version();
        for (log, positions) in std::mem::take(&mut self.wanted) {
            self.add_gap(log, positions);
        }
        (self.chosen, self.rivals)
    }
}

/// Stores the indexes of a rebuild. The last one refers to the pages of the others.
struct Indexes<'a> {
    writer: &'a Writer<'a>,
    version: u64,
    nonce: u64,
    accepts_gaps: bool,
    /// An entry for each log in each page that has been written.
    pages: Vec<Entry>,
}

impl Indexes<'_> {
    /// Stores `entries` as a new index, and returns the entry for its footer.
    async fn write(&mut self, mut entries: Vec<Entry>) -> Result<Entry, TierError> {
        if !self.accepts_gaps && entries.iter().any(|entry| is_gap(entry.at.object)) {
            let text = "objects with records are missing too: put them back, or run `loggos tier \
                        rebuild` to index the others";
            return Err(TierError { kind: TierErrorKind::Missing, text: text.to_owned() });
        }
        let object = ObjectId::new(self.version, self.nonce, 0);
        self.nonce = WriterId::of_nonce(self.nonce).nonce(self.nonce.wrapping_add(1));
        entries.sort_unstable_by_key(|entry| entry.start);
        let pages = entries.chunks(self.writer.limits.page_entries);
        let mut index = ObjectWriter::new(object, 0);
        pages.clone().for_each(|page| index.push_page(page));
        let index = index.seal();
        for (page, stored) in pages.zip(&index.entries) {
            let by_log = page.chunk_by(|one, next| one.start.0 == next.start.0);
            self.pages.extend(by_log.map(|of_log| Entry::covering(of_log, stored.at)));
        }
        self.writer.store(&self.writer.objects.name(object), index.bytes).await?;
        Ok(index.footer)
    }
}
