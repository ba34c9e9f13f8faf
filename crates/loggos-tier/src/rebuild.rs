//! Builds a new manifest from the footers of the record objects, for a tier that has lost an index.
//!
//! It goes through the uploads from the newest to the oldest, and fills each log from its first
//! local position downwards. A failed upload begins where the next committed one begins, so its
//! blocks are never needed. Indexes are written as they fill up, which bounds the memory.
//!
//! Guarantees:
//!
//! - Objects that the lineage attributes to another history are left out. If the lineage cannot
//!   tell, and two objects disagree about a record, the rebuild fails.
//! - Every retained record has an entry. Records that no object holds get a *gap*, which reads and
//!   the status report as a loss. Only an operator can accept gaps.

mod conflicts;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use loggos_base::limits::KIB;
use loggos_base::{LogId, Position};
use loggos_io::tier::{ObjectId, Origin, TierError, TierErrorKind, TierView, WriterId};

use crate::format::entry::{Entry, Location};
use crate::format::object::{ObjectWriter, footer_bytes, read_footer_in_tail};
use crate::manifest::Root;
use crate::objects::{READ_ATTEMPTS, gap, is_gap, reread};
use crate::writer::Writer;

/// The most footers that are requested at once.
const READS_MAX: usize = 16;
/// This much of an object's end holds the footer, unless the object has thousands of blocks.
const TAIL_BYTES: u64 = 64 * KIB as u64;
/// An index is not written before it has this many entries, whatever the limit for merges is.
const INDEX_ENTRIES_MIN: usize = 64;

/// Stores the new indexes as the version after the view's, and returns their root.
pub(crate) async fn rebuild(
    writer: &Writer<'_>,
    view: &TierView,
    nonce: u64,
    accepts_gaps: bool,
) -> Result<Bytes, TierError> {
    // A single listing may be incomplete.
    let mut listed = BTreeSet::new();
    for _ in 0..READ_ATTEMPTS {
        listed.extend(writer.objects.list().await?);
    }
    let last_version = Root::decode(&view.root)?.last_version();
    let candidates = listed.into_iter().rev().filter(|object| {
        let is_foreign = view.lineage.origin(*object) == Origin::Foreign;
        object.part > 0 && object.version <= last_version && !is_foreign
    });
    let footers = stream::iter(candidates).map(|object| read_entries(writer, object));
    let (mut footers, mut same_version) = (footers.buffered(READS_MAX), Vec::<Entry>::new());
    let mut selection = Selection::new(view);
    let mut indexes =
        Indexes { writer, version: view.version + 1, nonce, accepts_gaps, pages: Vec::new() };
    while let Some(entries) = footers.next().await.transpose()? {
        let version = |entries: &[Entry]| entries.first().map(|entry| entry.at.object.version);
        if !entries.is_empty() && version(&entries) != version(&same_version) {
            selection.add_version(std::mem::take(&mut same_version));
        }
        same_version.extend(entries);
        if selection.chosen.len() >= writer.limits.merged_entries_max.max(INDEX_ENTRIES_MIN) {
            indexes.write(std::mem::take(&mut selection.chosen)).await?;
        }
    }
    selection.add_version(same_version);
    let (mut entries, rivals) = selection.finish();
    entries.append(&mut indexes.pages);
    if entries.is_empty() {
        return Ok(Bytes::new());
    }
    let footer = indexes.write(entries).await?;
    conflicts::check(writer.objects, view, footer, &rivals).await?;
    Ok(Root::of_rebuilt(footer).encode())
}

/// The entries in an object's footer. An object that is missing or damaged has none.
async fn read_entries(writer: &Writer<'_>, object: ObjectId) -> Result<Vec<Entry>, TierError> {
    let (objects, name) = (writer.objects, writer.objects.name(object));
    let get_tail = async |bytes| {
        let tail = writer.retry(&name, || objects.request_tail(&name, bytes)).await;
        tail.map_err(|error| objects.read_failed(&name, &error))
    };
    let read = || async {
        let (mut size, mut tail) = get_tail(TAIL_BYTES).await?;
        if let Some(bytes) = footer_bytes(&tail).filter(|bytes| *bytes > tail.len()) {
            (size, tail) = get_tail(bytes as u64).await?;
        }
        read_footer_in_tail(object, size, &tail).map_err(|flaw| objects.damaged(object, flaw))
    };
    match reread(read).await {
        Err(error) if error.kind != TierErrorKind::Unavailable => Ok(Vec::new()),
        result => result,
    }
}

/// Decides which blocks enter the manifest.
struct Selection<'a> {
    view: &'a TierView,
    /// For each log, the tiered records that have no entry yet.
    wanted: BTreeMap<LogId, Range<Position>>,
    /// The entries that are not yet in an index.
    chosen: Vec<Entry>,
    /// Blocks of unknown origin that were left out. They must agree with the chosen ones.
    rivals: Vec<Entry>,
}

impl<'a> Selection<'a> {
    fn new(view: &'a TierView) -> Selection<'a> {
        let logs = view.firsts.iter().zip(&view.ends);
        let wanted = logs.map(|((log, first), end)| (*log, *first..*end)).collect();
        Selection { view, wanted, chosen: Vec::new(), rivals: Vec::new() }
    }

    /// How many wanted records a block would add.
    fn gain(&self, Entry { start: (log, start), end: (_, end), .. }: &Entry) -> u64 {
        let wanted = self.wanted.get(log).filter(|wanted| *end <= wanted.end);
        wanted.map_or(0, |wanted| end.0.saturating_sub(wanted.start.max(*start).0))
    }

    /// Takes the blocks of all attempts at one version. No attempt adds more records than the one
    /// that was committed.
    fn add_version(&mut self, mut entries: Vec<Entry>) {
        entries.retain(|entry| self.view.retains(entry.end.0, entry.end.1));
        entries.sort_unstable_by_key(|entry| (entry.at.object.nonce, entry.start));
        let best = entries
            .chunk_by(|one, next| one.at.object.nonce == next.at.object.nonce)
            .max_by_key(|attempt| attempt.iter().map(|entry| self.gain(entry)).sum::<u64>())
            .map(|attempt| attempt[0].at.object.nonce);
        for entry in entries.into_iter().rev() {
            if Some(entry.at.object.nonce) == best && self.gain(&entry) > 0 {
                let (log, start) = entry.start;
                let wanted = self.wanted.get_mut(&log).expect("the block adds records to it");
                let skipped = entry.end.1..std::mem::replace(&mut wanted.end, start);
                self.add_gap(log, skipped);
                self.chosen.push(entry);
            } else if self.view.lineage.origin(entry.at.object) == Origin::Unrecorded {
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

    /// Returns the remaining entries, and the rivals.
    fn finish(mut self) -> (Vec<Entry>, Vec<Entry>) {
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
    /// Returns the entry for the footer of the new index.
    async fn write(&mut self, mut entries: Vec<Entry>) -> Result<Entry, TierError> {
        if !self.accepts_gaps && entries.iter().any(|entry| is_gap(entry.at.object)) {
            let text = "objects with records are missing too: put them back, or run `loggos tier \
                        rebuild` to index the others";
            return Err(TierError { kind: TierErrorKind::Missing, text: text.to_owned() });
        }
        let object = ObjectId { version: self.version, nonce: self.nonce, part: 0 };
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
