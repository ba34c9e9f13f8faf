//! Decides which accepted values the survivors keep after `loggos recover`.
//!
//! Their phase 1 need not overlap the quorums of the old cluster. It may therefore miss a value
//! that was chosen there, or find one that was replaced. No survivor has applied any of these
//! values, so the survivors still agree if their leader changes them.

use crate::Value;

/// Changes the values that phase 1 has found, in slot order, so that they are safe to apply. `None`
/// stands for a gap, which gets a no-op.
///
/// A gap may have held a chosen value. Later values name positions, slots and ids that depend on
/// it, and could hide records or put them into the wrong log, so they become gaps too. That
/// includes configurations, because the next epoch's leader would not see the first gap.
///
/// The last values may never have been chosen. If one commits an upload, the old cluster may have
/// deleted its objects since, and the survivors would free their only copies of the records. Such
/// commits are dropped, unless `needs_uploads` says that the survivors may lack those records.
pub(crate) fn keep_sound_history<V: Value>(values: &mut [Option<V>], needs_uploads: bool) {
    let gap = values.iter().position(Option::is_none).unwrap_or(values.len());
    let (prefix, rest) = values.split_at_mut(gap);
    rest.fill(None);
    if !needs_uploads {
        V::drop_last_uploads(prefix);
    }
}
