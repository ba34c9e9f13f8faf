//! Keeps a retention from deleting restored records that the source still had.

use loggos_client::Retention;

/// The retention that keeps every record which either of these two keeps.
pub(super) fn most_generous(one: Retention, other: Retention) -> Retention {
    let higher = |one: Option<u64>, other: Option<u64>| Some(one?.max(other?));
    Retention {
        age_s: higher(one.age_s, other.age_s),
        bytes: higher(one.bytes, other.bytes),
        records: higher(one.records, other.records),
    }
}

/// Raises a size limit for a log that was saved uncompressed, or before it was cleaned.
///
/// Such a log can be many times larger after a restore, so its limit grows by the difference.
/// Between two points, `saved_bytes` is only a lower bound, and the limit errs on the high side.
pub(super) fn with_growth(source: Retention, saved_bytes: u64, restored_bytes: u64) -> Retention {
    let growth @ 1.. = restored_bytes.saturating_sub(saved_bytes) else { return source };
    let bytes = source.bytes.map(|limit| limit.saturating_add(growth).max(restored_bytes));
    Retention { bytes, ..source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_limit_grows_with_its_partition() {
        let source = Retention { bytes: Some(1000), ..Retention::default() };
        for (saved, restored, limit) in
            [(400, 8000, 8600), (1100, 1110, 1110), (0, 8000, 9000), (1100, 1100, 1000)]
        {
            assert_eq!(with_growth(source, saved, restored).bytes, Some(limit));
        }
    }
}
