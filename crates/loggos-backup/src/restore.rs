//! Restores to a cluster without user data, which may have different members and a different group
//! count.
//!
//! A [`selection`] of a set's points, or a [`stored_tier`], gives a [`plan`]. Once that is verified
//! and the cluster has passed the [`vacancy`] check, the [`target`] applies it through a [`writer`]
//! for each group.

mod catalogs;
mod current_tokens;
mod gates;
mod marker;
mod outcomes;
mod plan;
mod read_back;
mod retention;
mod selection;
mod stored_tier;
mod target;
mod vacancy;
mod writer;

pub use gates::end_restore;
pub use marker::{Marker, Origin};
pub use plan::{Contents, RestorePlan};
pub use selection::Selection;
pub use stored_tier::{Doubt, StoredTier};
pub use target::RestoreTarget;

/// The minimum compaction lag with which a log keeps every record.
const ENDLESS_LAG_MS: u64 = i64::MAX as u64;
