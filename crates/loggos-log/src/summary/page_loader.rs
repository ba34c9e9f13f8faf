//! Reads the pages of summary files that lookups wait for. Owned by the reader.
//!
//! Guarantee: each page is read once, however many reads wait for it, and at most [`LOADS_MAX`]
//! files are open.

use std::collections::{BTreeMap, VecDeque};

use loggos_base::Instant;
use loggos_base::limits::BLOCK_SIZE;
use loggos_io::{Disk, DiskEvent, FileId, FileOptions};

use super::page_cache::{Page, PageKey};
use crate::error::ReadError;
use crate::format::summary_file::{decode_pages, page_offset};
use crate::shared::{Op, Shared};
use crate::space::resource_retry::OPEN_ATTEMPTS_MAX;
use crate::types::ReadHandle;

/// The most pages that are read at a time.
const LOADS_MAX: usize = 2;

struct Load {
    key: PageKey,
    file: Option<FileId>,
    /// How often the file could not be opened because too many are open.
    attempts: u32,
}

/// The reads that have waited for a page, and can continue.
pub(crate) struct FinishedLoad {
    pub reads: Vec<ReadHandle>,
    /// The page, or `Ok(None)` if its file is unusable or gone, so that lookups now bypass it.
    pub result: Result<Option<Page>, ReadError>,
}

#[derive(Default)]
pub(crate) struct PageLoader {
    waiting: BTreeMap<PageKey, Vec<ReadHandle>>,
    queue: VecDeque<Load>,
    in_flight: [Option<Load>; LOADS_MAX],
    /// Too many files are open, so no load starts before this time.
    pub pause_until: Option<Instant>,
}

impl PageLoader {
    /// Makes the read wait for a page. [`PageLoader::start`] follows.
    pub(crate) fn request(&mut self, key: PageKey, handle: ReadHandle) {
        let waiting = self.waiting.entry(key).or_default();
        if waiting.is_empty() {
            self.queue.push_back(Load { key, file: None, attempts: 0 });
        }
        waiting.push(handle);
    }

    /// Starts the loads that may start.
    pub(crate) fn start<D: Disk>(&mut self, shared: &mut Shared, disk: &mut D) {
        while self.pause_until.is_none()
            && let Some(at) = self.in_flight.iter().position(Option::is_none)
            && let Some(load) = self.queue.pop_front()
        {
            let path = shared.path(&load.key.file.name());
            disk.open_async(shared.start(Op::LoadPage(at)), &path, FileOptions::Read);
            self.in_flight[at] = Some(load);
        }
    }

    /// Handles the completion of a step of the load with this index. [`PageLoader::start`] follows.
    pub(crate) fn on_step<D: Disk>(
        &mut self,
        at: usize,
        event: DiskEvent,
        shared: &mut Shared,
        disk: &mut D,
    ) -> Option<FinishedLoad> {
        let load = self.in_flight[at].take().expect("the load is in flight");
        let key = load.key;
        load.file.into_iter().for_each(|file| disk.close(file));
        let result = match event.result {
            Ok(id) if load.file.is_none() => {
                let (token, buffer) = (shared.start(Op::LoadPage(at)), shared.buffer(BLOCK_SIZE));
                disk.read(token, FileId(id), page_offset(key.page), buffer, BLOCK_SIZE);
                self.in_flight[at] = Some(Load { file: Some(FileId(id)), ..load });
                return None;
            }
            Ok(done) => {
                let buffer = event.buffer.expect("a read returns its buffer");
                let (bytes, pages) = (&buffer[..done as usize], key.page..key.page + 1);
                Ok(keep(key, decode_pages(bytes, key.file, pages, &shared.options), shared))
            }
            Err(error) if !error.is_out_of_files() => Ok(keep(key, Err(error.to_string()), shared)),
            Err(_) if load.attempts + 1 < OPEN_ATTEMPTS_MAX => {
                self.queue.push_front(Load { key, file: None, attempts: load.attempts + 1 });
                return None;
            }
            Err(error) => Err(ReadError::Io(error.to_string())),
        };
        Some(FinishedLoad { reads: self.waiting.remove(&key).expect("a read waits"), result })
    }
}

/// Caches the page, or records the damage, unless the file was replaced or removed meanwhile.
fn keep(key: PageKey, payload: Result<Vec<u8>, String>, shared: &mut Shared) -> Option<Page> {
    let tree = &mut shared.index.summaries;
    tree.directory_of(key.file).filter(|current| current.version == key.version)?;
    let page = Page::from(payload.inspect_err(|why| tree.note_damaged(key.file, why)).ok()?);
    tree.pages.insert(key, page.clone());
    tree.pages.shrink_to(shared.cache_limit.page_bytes());
    Some(page)
}
