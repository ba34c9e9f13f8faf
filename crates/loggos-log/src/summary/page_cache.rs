//! The pages of summary files that lookups have read. Pure; owned by the tree.
//!
//! Guarantee: a page stays while a read holds it, so every lookup ends however small the cache is.
//! Apart from such pages, the cache stays within its limit.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use loggos_base::limits::BLOCK_SIZE;

use crate::format::summary_file::SummaryId;

/// The verified payload of a page.
pub(crate) type Page = Rc<[u8]>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PageKey {
    pub file: SummaryId,
    /// Distinguishes a rewritten file from its predecessor, whose pages may differ.
    pub version: u64,
    pub page: u32,
}

/// The oldest page is evicted first.
#[derive(Debug, Default)]
pub(crate) struct PageCache {
    pages: BTreeMap<PageKey, Page>,
    order: VecDeque<PageKey>,
}

impl PageCache {
    pub(crate) fn bytes(&self) -> usize {
        self.pages.len() * BLOCK_SIZE
    }

    /// The page, or its key if it must be read first.
    pub(crate) fn get(&self, key: PageKey) -> Result<&[u8], PageKey> {
        self.pages.get(&key).map(|page| &**page).ok_or(key)
    }

    pub(crate) fn insert(&mut self, key: PageKey, page: Page) {
        assert!(self.pages.insert(key, page).is_none(), "only missing pages are read");
        self.order.push_back(key);
    }

    pub(crate) fn shrink_to(&mut self, bytes_max: usize) {
        for _ in 0..self.order.len() {
            if self.bytes() <= bytes_max {
                return;
            }
            let key = self.order.pop_front().expect("the cache is not empty");
            if Rc::strong_count(&self.pages[&key]) > 1 {
                self.order.push_back(key);
            } else {
                self.pages.remove(&key);
            }
        }
    }
}
