//! Durable writes: entries, promises, checkpoints, and the files of a new log.

pub(crate) mod checkpointer;
pub(crate) mod create;
pub(crate) mod promise;
pub(crate) mod writer;
