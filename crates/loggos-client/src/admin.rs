//! The calls for operators: founding, status, members, access tokens, backups, tiering and
//! compaction.

pub(crate) mod cluster_status;
pub mod compaction;
#[doc(hidden)]
pub mod copy;
mod erasing;
pub(crate) mod founding;
mod groups;
pub mod health;
mod listing;
pub(crate) mod member_status;
pub(crate) mod operator;
mod own_logs;
mod placement;
pub(crate) mod quorum_status;
pub(crate) mod replicas;
mod settings;
pub mod tier;
mod tokens;
