//! Reads of entries while the log runs, with their caches and limits.

pub(crate) mod footer_cache;
pub(crate) mod footer_parts;
pub(crate) mod pending;
pub(crate) mod piece_read;
pub(crate) mod read_ahead;
pub(crate) mod reads;
mod scan_rate;
pub(crate) mod scan_throttle;
