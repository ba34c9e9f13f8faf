//! One read or verification of tiered records: the lookup in the manifest, the blocks, and the
//! read-ahead that follows.
//!
//! Guarantee: it ends by its deadline, with verified blocks or an error that names an object.

use std::rc::Rc;
use std::sync::Arc;

use futures_util::future::{Either, Shared, select};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use loggos_base::Position;
use loggos_base::limits::MIB;
use loggos_io::tier::{RecordBlock, TierError, TierErrorKind, TieredRange};
use loggos_protocol::tier::Verified;

use crate::format::entry::{Entry, Key, Location};
use crate::loader::{Download, Loader};
use crate::manifest::Root;
use crate::store::Pending;

/// The most blocks that one read, or one step of a verification, waits for.
const BLOCKS_MAX: usize = 16;
const BLOCKS_AHEAD_MAX: usize = 64;
/// One step of a verification takes no more blocks once their decoded size reaches this limit.
const VERIFIED_BYTES_MAX: usize = 8 * MIB;
/// Guards against cycles among pages. No valid manifest is nearly this deep.
const DEPTH_MAX: usize = 64;
pub(crate) const TIMED_OUT: &str = "cannot be read: the store has not answered in time";

pub(crate) struct Reader {
    loader: Rc<Loader>,
    root: Root,
    range: TieredRange,
    deadline: Shared<Pending<'static, ()>>,
}

/// The shortest prefix that reaches either `bytes` decoded bytes or `count` blocks.
fn prefix(entries: &[Entry], bytes: usize, count: usize) -> &[Entry] {
    let mut sum = 0;
    let last = entries.iter().position(|entry| {
        sum += entry.at.decoded_size as usize;
        sum >= bytes
    });
    &entries[..last.map_or(entries.len(), |last| last + 1).min(count)]
}

impl Reader {
    pub(crate) fn new(
        loader: Rc<Loader>,
        range: TieredRange,
        deadline: Pending<'static, ()>,
    ) -> Result<Reader, TierError> {
        Ok(Reader { loader, root: Root::decode(&range.root)?, range, deadline: deadline.shared() })
    }

    async fn wait<T: Clone + 'static>(
        &self,
        at: Location,
        download: Download<T>,
    ) -> Result<T, TierError> {
        let objects = &self.loader.objects;
        match select(download, self.deadline.clone()).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => {
                Err(objects.error(TierErrorKind::Unavailable, &objects.name(at.object), TIMED_OUT))
            }
        }
    }

    /// The block with this record, and those that follow it in the same page.
    ///
    /// The root does not say which index has a record, so all are searched at once. One that cannot
    /// be read matters only if no other has the record.
    async fn locate(&self, position: Position) -> Result<Vec<Entry>, TierError> {
        let key = (self.range.log, position);
        let candidates = self.root.0.iter().filter(|index| index.footer.holds(key));
        let mut searches: FuturesUnordered<_> =
            candidates.map(|index| self.descend(index.footer.at, key)).collect();
        let mut failure = None;
        while let Some(result) = searches.next().await {
            match result {
                Ok(entries) if entries.is_empty() => {}
                Ok(entries) => return Ok(entries),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        Err(failure.unwrap_or_else(|| TierError {
            kind: TierErrorKind::Damaged,
            text: format!("the manifest in {} lacks position {position}", self.loader.objects.url),
        }))
    }

    async fn descend(&self, mut at: Location, key: Key) -> Result<Vec<Entry>, TierError> {
        for _ in 0..DEPTH_MAX {
            let page = self.wait(at, self.loader.page(at)).await?;
            let rest = &page[page.partition_point(|entry| entry.end <= key)..];
            match rest.first().filter(|entry| entry.holds(key)) {
                None => return Ok(Vec::new()),
                Some(entry) if entry.at.is_page() => at = entry.at,
                Some(_) => {
                    let follows =
                        |one: &Entry, next: &Entry| one.end == next.start && !next.at.is_page();
                    return Ok(rest.chunk_by(follows).next().unwrap_or_default().to_vec());
                }
            }
        }
        Err(self.loader.objects.damaged(at.object, "its pages refer to each other"))
    }

    /// Reads blocks from the start of the range: at least one, and no more than are needed to reach
    /// `records_max` or `bytes_max`.
    pub(crate) async fn read(
        self,
        (records_max, bytes_max): (u32, usize),
        read_ahead_bytes: usize,
    ) -> Result<Vec<Arc<RecordBlock>>, TierError> {
        let from = self.range.positions.start;
        let (until, mut entries) = (from.plus(records_max.into()), self.locate(from).await?);
        entries.retain(|entry| entry.start.1 < until);
        // If the read starts inside the first block, do not count that block against `bytes_max`,
        // because few of its records may be wanted.
        let skipped = if entries[0].start.1 < from { entries[0].at.decoded_size } else { 0 };
        let wanted = prefix(&entries, bytes_max.saturating_add(skipped as usize), BLOCKS_MAX);
        let downloads = Vec::from_iter(wanted.iter().map(|entry| self.loader.block(entry)));
        let mut blocks = Vec::new();
        for (entry, download) in wanted.iter().zip(downloads) {
            match self.wait(entry.at, download).await {
                Ok(block) => blocks.push(block),
                Err(error) if blocks.is_empty() => return Err(error),
                // Return the blocks so far. The next read will report the error.
                Err(_) => return Ok(blocks),
            }
        }
        // Do not read ahead for a search by time, which reads single records.
        if records_max > 1 && until >= wanted[0].end.1 {
            let spawned = self.loader.spawned.clone();
            let ahead = self.read_ahead(wanted[wanted.len() - 1].end.1, read_ahead_bytes);
            spawned.borrow_mut().push(ahead.boxed_local());
        }
        Ok(blocks)
    }

    async fn read_ahead(self, mut next: Position, bytes: usize) {
        let mut entries = Vec::new();
        while next < self.range.positions.end
            && prefix(&entries, bytes, BLOCKS_AHEAD_MAX).len() == entries.len()
            && let Ok(more) = self.locate(next).await
        {
            next = more[more.len() - 1].end.1;
            entries.extend(more);
        }
        // Prefetch only when a block in the first half of the read-ahead range is not cached. This
        // gives a few large requests instead of a small one after every read.
        let near = prefix(&entries, bytes / 2, BLOCKS_AHEAD_MAX / 2);
        if !near.iter().all(|entry| self.loader.has_block(entry)) {
            self.loader.prefetch(prefix(&entries, bytes, BLOCKS_AHEAD_MAX));
        }
    }

    /// Verifies the first blocks of the range by reading them from the store. Missing or damaged
    /// blocks are reported in the result. Fails only if the store is unavailable.
    pub(crate) async fn verify(self) -> Result<Verified, TierError> {
        let (from, end) = (self.range.positions.start, self.range.positions.end);
        let problem = |first: Position, end: Position, error: TierError| match error.kind {
            TierErrorKind::Unavailable => Err(error),
            _ => Ok(format!("positions {first} to {}: {error}", end.0 - 1)),
        };
        let mut verified = Verified::default();
        let entries = match self.locate(from).await {
            Ok(entries) => entries,
            Err(error) => {
                verified.problems.push(format!("cannot verify {}", problem(from, end, error)?));
                return Ok(verified);
            }
        };
        let entries = prefix(&entries, VERIFIED_BYTES_MAX, BLOCKS_MAX);
        // Start a separate download for each block instead of merging adjacent ones into a large
        // request, so that a slow store completes at least some before the deadline.
        let downloads = Vec::from_iter(
            entries.iter().map(|entry| (*entry, self.loader.block_to_verify(*entry))),
        );
        for (index, (entry, download)) in downloads.iter().enumerate() {
            let (first, after) = (entry.start.1.max(from), entry.end.1);
            let block = self.wait(entry.at, download.clone()).await;
            if download.peek().is_none() {
                self.loader.keep_unverified(downloads[index..].to_vec());
            }
            match block {
                Ok(_) => {
                    verified.records += after.0 - first.0;
                    verified.bytes += u64::from(entry.at.size);
                }
                Err(error) if error.kind == TierErrorKind::Unavailable && first > from => break,
                Err(error) => verified.problems.push(problem(first, after, error)?),
            }
            verified.next = (after < end).then_some(after.0);
        }
        Ok(verified)
    }
}
