//! The log's in-memory index: which entry holds each slot, and which slots are missing.

pub(crate) mod cache_limit;
pub(crate) mod entry;
pub(crate) mod missing;
pub(crate) mod segment;
pub(crate) mod table;
pub(crate) mod unrecorded;
