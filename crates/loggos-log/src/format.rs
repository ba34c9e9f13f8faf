//! The bytes on disk: headers, footers and checkpoints, and how they are checked.

pub(crate) mod block_header;
pub(crate) mod checkpoint;
pub(crate) mod checkpoint_index;
pub mod classify;
pub(crate) mod described_file;
pub(crate) mod fields;
pub(crate) mod footer;
pub(crate) mod headers;
pub(crate) mod old_sectors;
pub(crate) mod record_index;
pub(crate) mod slot_layouts;
pub(crate) mod summary_file;
