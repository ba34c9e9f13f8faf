//! Fetches and verifies pages and blocks, through their caches.
//!
//! A download runs for as long as it is cached or awaited, so it outlives a read that has timed
//! out, and the cache's limit also bounds the downloads that nobody waits for.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{RemoteHandle, Shared};
use loggos_base::LogId;
use loggos_base::limits::{KIB, MIB};
use loggos_io::tier::{ObjectId, RecordBlock, TierError, TierErrorKind};

use crate::cache::Cache;
use crate::format::block::decode_block;
use crate::format::entry::{Entry, Location, decode_page};
use crate::format::object::open_chunk;
use crate::objects::Objects;
use crate::owner;
use crate::store::Pending;

/// Adjacent blocks are fetched together, up to this size.
const REQUEST_BYTES_MAX: u64 = 8 * MIB as u64;
/// Small blocks may be fetched with their neighbours, which belong to other logs. For that, an
/// object is divided into windows of this size, which cost hardly more to fetch than one block.
const WINDOW_BYTES_MAX: usize = 128 * KIB;

pub(crate) type Download<T> = Shared<RemoteHandle<Result<T, TierError>>>;
/// Tasks for the worker to start.
pub(crate) type Spawned = Rc<RefCell<Vec<Pending<'static, ()>>>>;

pub(crate) struct Loader {
    pub objects: Rc<Objects>,
    pub spawned: Spawned,
    /// Pages are cached separately from blocks, so that a scan does not evict the manifest.
    pages: RefCell<Cache<Download<Rc<[Entry]>>>>,
    blocks: RefCell<Cache<Download<Arc<RecordBlock>>>>,
    /// Cached windows: undecoded byte ranges of objects, each of which spans many small blocks.
    windows: RefCell<Cache<Download<Bytes>>>,
    /// The distance between the starts of two windows (the ranges in which small blocks are fetched
    /// together). It is shorter in a small cache, so that several windows fit.
    window_bytes: u32,
    /// Maps a window (a range of an object) to the only log that has recently been read from it. A
    /// read fetches the whole window only when it is for a different log. This cache has the same
    /// capacity as `windows`, so an entry lasts about as long as the window would have.
    visited: RefCell<Cache<LogId>>,
    /// The blocks that one step of a verification was still waiting for at its deadline.
    unverified: RefCell<Vec<(Entry, Download<Arc<RecordBlock>>)>>,
}

/// The cached download, unless it has failed.
fn usable<T: Clone + 'static>(
    cache: &RefCell<Cache<Download<T>>>,
    at: &Location,
) -> Option<Download<T>> {
    let download = cache.borrow_mut().get(at)?;
    (!matches!(download.clone().now_or_never(), Some(Err(_)))).then_some(download)
}

/// The cached download, or else a new one, which is added to the cache.
fn usable_or_start<T: Clone + 'static>(
    cache: &RefCell<Cache<Download<T>>>,
    at: Location,
    start: impl FnOnce() -> Download<T>,
) -> Download<T> {
    usable(cache, &at).unwrap_or_else(|| {
        let download = start();
        cache.borrow_mut().insert(at, download.clone(), false);
        download
    })
}

async fn download(
    objects: &Objects,
    object: ObjectId,
    range: Range<u64>,
) -> Result<Bytes, TierError> {
    let name = objects.name(object);
    let found = objects.get(&name, Some(range)).await;
    if found.as_ref().is_err_and(|error| error.kind == TierErrorKind::Missing)
        && let Err(cause) = owner::check_present(objects).await
    {
        return Err(objects.error(cause.kind, &name, format!("cannot be found, and {cause}")));
    }
    found
}

impl Loader {
    pub(crate) fn new(objects: Objects, spawned: Spawned, cache_bytes: usize) -> Loader {
        let pages = RefCell::new(Cache::new(cache_bytes / 4));
        let windows = RefCell::new(Cache::new(cache_bytes / 8));
        let blocks = RefCell::new(Cache::new(cache_bytes / 8 * 5));
        Loader {
            objects: Rc::new(objects),
            spawned,
            pages,
            blocks,
            windows,
            window_bytes: (cache_bytes / 32).clamp(1, WINDOW_BYTES_MAX) as u32,
            visited: RefCell::new(Cache::new(cache_bytes / 8)),
            unverified: RefCell::default(),
        }
    }

    pub(crate) fn cached_bytes(&self) -> usize {
        self.pages.borrow().bytes() + self.blocks.borrow().bytes() + self.windows.borrow().bytes()
    }

    /// Makes the verifications that follow read everything from the store.
    pub(crate) fn begin_verification(&self) {
        self.windows.borrow_mut().clear();
        self.pages.borrow_mut().clear();
        self.unverified.take();
    }

    /// Lets these downloads go on for the next step of a verification. If each step started them
    /// again, a store that is slower than the deadline could never be verified.
    pub(crate) fn keep_unverified(&self, downloads: Vec<(Entry, Download<Arc<RecordBlock>>)>) {
        self.unverified.replace(downloads);
    }

    fn spawn<T: Clone + 'static>(
        &self,
        download: impl Future<Output = Result<T, TierError>> + 'static,
    ) -> Download<T> {
        let (task, handle) = download.remote_handle();
        self.spawned.borrow_mut().push(task.boxed_local());
        handle.shared()
    }

    pub(crate) fn page(&self, at: Location) -> Download<Rc<[Entry]>> {
        usable_or_start(&self.pages, at, || {
            let objects = self.objects.clone();
            self.spawn(async move {
                let bytes = download(&objects, at.object, at.bytes()).await?;
                let page = open_chunk(at, at.offset, &bytes).and_then(|page| decode_page(&page));
                page.map(Rc::from).map_err(|flaw| objects.damaged(at.object, flaw))
            })
        })
    }

    pub(crate) fn block(&self, entry: &Entry) -> Download<Arc<RecordBlock>> {
        if let Some(download) = usable(&self.blocks, &entry.at) {
            self.objects.counters.borrow_mut().cache_hits += 1;
            return download;
        }
        self.objects.counters.borrow_mut().cache_misses += 1;
        let download = self.fetch(&[*entry]).remove(0);
        self.blocks.borrow_mut().insert(entry.at, download.clone(), false);
        download
    }

    pub(crate) fn has_block(&self, entry: &Entry) -> bool {
        self.blocks.borrow().contains(&entry.at)
    }

    /// Starts to fetch the blocks that the cache lacks, as far as it has room.
    pub(crate) fn prefetch(&self, entries: &[Entry]) {
        let mut room = self.blocks.borrow().read_ahead_room() as i64;
        let lacking = entries.iter().copied().filter(|entry| !self.has_block(entry));
        let wanted = Vec::from_iter(lacking.take_while(|entry| {
            room -= i64::from(entry.at.decoded_size);
            room >= 0
        }));
        for (entry, download) in wanted.iter().zip(self.fetch(&wanted)) {
            self.blocks.borrow_mut().insert(entry.at, download, true);
        }
    }

    /// Downloads a block for verification, bypassing the read cache.
    pub(crate) fn block_to_verify(&self, entry: Entry) -> Download<Arc<RecordBlock>> {
        let mut unverified = self.unverified.borrow_mut();
        if let Some(index) = unverified.iter().position(|(kept, _)| kept.at == entry.at) {
            return unverified.swap_remove(index).1;
        }
        match self.window_of(entry.at) {
            Some(window) => self.decode(entry, window.offset, self.window(window)),
            None => self.fetch(&[entry]).remove(0),
        }
    }

    /// The window (a fixed range of the object, fetched in one request) that contains this chunk.
    /// `None` if the chunk is larger than the overlap between windows, and so might not fit in one.
    fn window_of(&self, Location { object, offset, size, .. }: Location) -> Option<Location> {
        let overlap = self.window_bytes / 4;
        let (offset, bytes) = (offset - offset % self.window_bytes, self.window_bytes + overlap);
        (size <= overlap).then_some(Location { object, offset, size: bytes, decoded_size: bytes })
    }

    fn window(&self, at: Location) -> Download<Bytes> {
        usable_or_start(&self.windows, at, || self.request(at.object, at.bytes()))
    }

    /// Reads a small block by fetching its window, the surrounding range of the object. Returns
    /// `None` until a second log is read in that window. A backup of many logs thus shares its
    /// requests, while the reader of a single log downloads only its own blocks.
    fn fetch_shared(&self, entry: Entry) -> Option<Download<Arc<RecordBlock>>> {
        let (window, log, mut visited) =
            (self.window_of(entry.at)?, entry.start.0, self.visited.borrow_mut());
        if !self.windows.borrow().contains(&window)
            && visited.remove(&window).is_none_or(|visitor| visitor == log)
        {
            visited.insert(window, log, false);
            return None;
        }
        let (shared, objects, at) = (self.window(window), self.objects.clone(), entry.at);
        Some(self.spawn(async move {
            let content = match open_chunk(at, window.offset, &shared.await?) {
                // A slice would keep the whole window in memory.
                Ok(content) => Ok(Bytes::copy_from_slice(&content)),
                // Download the block again by itself: the cached bytes are damaged, but the object
                // may have been repaired since.
                Err(_) => {
                    open_chunk(at, at.offset, &download(&objects, at.object, at.bytes()).await?)
                }
            };
            let block = content.and_then(|content| decode_block(&entry, &content));
            block.map(Arc::new).map_err(|flaw| objects.damaged(at.object, flaw))
        }))
    }

    /// Starts a download for each block, bypassing the cache of blocks.
    fn fetch(&self, entries: &[Entry]) -> Vec<Download<Arc<RecordBlock>>> {
        let shares_request = |one: &Entry, next: &Entry| {
            let (before, after) = (one.at.bytes(), next.at.bytes());
            (one.at.object, before.end) == (next.at.object, after.start)
                && before.start / REQUEST_BYTES_MAX == after.start / REQUEST_BYTES_MAX
        };
        let mut downloads = Vec::new();
        for adjacent in entries.chunk_by(shares_request) {
            if let [single] = adjacent
                && let Some(download) = self.fetch_shared(*single)
            {
                downloads.push(download);
                continue;
            }
            let (first, last) = (adjacent[0].at, adjacent[adjacent.len() - 1].at);
            let request = self.request(first.object, first.bytes().start..last.bytes().end);
            let decode = |entry: &Entry| self.decode(*entry, first.offset, request.clone());
            downloads.extend(adjacent.iter().map(decode));
        }
        downloads
    }

    fn request(&self, object: ObjectId, range: Range<u64>) -> Download<Bytes> {
        let objects = self.objects.clone();
        self.spawn(async move { download(&objects, object, range).await })
    }

    /// Decodes a block from `request`, which returns its object's bytes from offset `base` on.
    fn decode(
        &self,
        entry: Entry,
        base: u32,
        request: Download<Bytes>,
    ) -> Download<Arc<RecordBlock>> {
        let objects = self.objects.clone();
        self.spawn(async move {
            open_chunk(entry.at, base, &request.await?)
                .and_then(|bytes| decode_block(&entry, &bytes))
                .map(Arc::new)
                .map_err(|flaw| objects.damaged(entry.at.object, flaw))
        })
    }
}
