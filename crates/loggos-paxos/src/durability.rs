//! The acceptor's durable state, and the disk that holds it.

pub(crate) mod acceptor;
pub(crate) mod disk_room;
pub(crate) mod own_disk;
pub(crate) mod pending_persists;
pub(crate) mod relearning;
pub(crate) mod truncation;
pub(crate) mod window;
