//! Summary files, which keep memory and startup time from growing with the size of the log.
//!
//! A read by position must find the segment with its record. With many logs, a list of each
//! segment's positions takes gigabytes for a terabyte, so these lists are kept in a tree of files.
//! A file of level 1 says which of eight segments holds a position, a file of level 2 says which of
//! eight files of level 1 does, and so on. Lookups read single pages, through a cache of limited
//! size. A file also outlines each of its segments, so that startup need not open them.
//!
//! A file of level 0 is the *record index* of a segment with several logs. It says where the
//! records of its small logs are, so that reading them needs neither the footer nor whole slots.
//!
//! Guarantee: summary files are derived from segments, and losing one costs only time. A lookup
//! then searches the file's children or the footer, and the file is written again.

pub(crate) mod index_builder;
pub(crate) mod indexer;
pub(crate) mod merge;
pub(crate) mod page_cache;
pub(crate) mod page_loader;
pub(crate) mod search;
pub(crate) mod tree;
pub(crate) mod writer;
