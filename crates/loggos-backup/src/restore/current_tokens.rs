//! Keeps a restore of an earlier point from undoing what later points show to be revoked.

use crate::error::BackupError;
use crate::point::{Point, visit_later_points};
use crate::store::Store;
use crate::tokens::SavedToken;

/// The access tokens of a point, as the newest point of its set has them.
pub(super) struct CurrentTokens {
    pub valid: Vec<SavedToken>,
    pub revoked: Vec<SavedToken>,
    /// A damaged point that is newer than the last one with tokens.
    pub unreadable: Option<usize>,
}

impl CurrentTokens {
    pub(super) fn read(store: &Store, point: &Point) -> Result<CurrentTokens, BackupError> {
        let (mut newest, mut unreadable) = (point.access_tokens.clone(), None);
        if !newest.is_empty() {
            visit_later_points(store, point.number, |number, later| match later {
                Some(later) if later.left_out.is_some_and(|of| of.access_tokens == 0) => {
                    (newest, unreadable) = (later.access_tokens, None);
                }
                Some(_) => {}
                None => unreadable = Some(number),
            })?;
        }
        let is_in = |all: &[SavedToken], SavedToken(one): &SavedToken| {
            all.iter().any(|SavedToken(other)| other.stored.token.name == one.stored.token.name)
        };
        let revoked = point.access_tokens.iter().filter(|token| !is_in(&newest, token));
        let revoked = revoked.cloned().collect();
        newest.retain(|token| is_in(&point.access_tokens, token));
        Ok(CurrentTokens { valid: newest, revoked, unreadable })
    }
}
