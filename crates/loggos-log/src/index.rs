//! What the log knows in memory: which entry holds which slot, and which slots it lacks.

pub(crate) mod entry;
pub(crate) mod missing;
pub(crate) mod segment;
pub(crate) mod table;
pub(crate) mod unrecorded;
