//! The calls for operators: founding, status, members, access tokens, backups, tiering and
//! compaction.

pub(crate) mod cluster_status;
pub mod compaction;
#[doc(hidden)]
pub mod copy;
pub(crate) mod founding;
pub mod health;
pub(crate) mod member_status;
pub(crate) mod operator;
mod placement;
pub(crate) mod quorum_status;
pub(crate) mod replicas;
pub mod tier;
