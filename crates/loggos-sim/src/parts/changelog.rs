//! The contents of the compacted logs. Each record follows from its position, so any reader can
//! tell which keys it should end up with.

use std::collections::BTreeMap;
use std::ops::Range;

use loggos_base::rng::Rng;
use loggos_client::NewRecord;

/// The names of the compacted logs begin with this.
pub(crate) const PREFIX: &str = "changelog-";
pub(crate) const RECORD_BYTES_MAX: usize = 200;
/// The keys in use shift by one after this many positions, so that old ones stay as they are.
const POSITIONS_PER_KEY: u64 = 12;
const KEYS_IN_USE: u64 = 6;

/// The key of the record at this position, if it has one, and whether the record deletes it.
pub(crate) fn change(position: u64) -> (Option<u64>, bool) {
    let mut rng = Rng::new(position);
    let key = position / POSITIONS_PER_KEY + rng.below(KEYS_IN_USE);
    if rng.below(40) == 0 { (None, false) } else { (Some(key), rng.below(3) == 0) }
}

pub(crate) fn record(position: u64) -> NewRecord {
    let value = NewRecord::new(format!("{position:8}").repeat(1 + position as usize % 15));
    let record = match change(position) {
        (None, _) => value,
        (Some(key), false) => value.with_key(key.to_string()),
        (Some(key), true) => NewRecord::tombstone(key.to_string()),
    };
    record.with_timestamp_ms(position)
}

/// The positions in `range` with the same key as the record at `position`.
pub(crate) fn versions(position: u64, range: Range<u64>) -> impl Iterator<Item = u64> {
    let (key, reach) = (change(position).0, POSITIONS_PER_KEY * KEYS_IN_USE);
    let near = range.start.max(position.saturating_sub(reach))..range.end.min(position + reach);
    near.filter(move |other| key.is_some() && change(*other).0 == key)
}

pub(crate) fn is_replaced(position: u64, end: u64) -> bool {
    versions(position, position + 1..end).next().is_some()
}

/// Checks that the records at the `found` positions give the same state as all of those in `range`.
pub(crate) fn check_replay(found: &[u64], range: Range<u64>) -> Result<(), String> {
    let replay = |positions: &mut dyn Iterator<Item = u64>| {
        let latest: BTreeMap<_, _> = positions.map(|at| (change(at).0.ok_or(at), at)).collect();
        Vec::from_iter(latest.into_values().filter(|at| !change(*at).1))
    };
    let found = replay(&mut found.iter().copied().filter(|at| range.contains(at)));
    match replay(&mut range.clone()) {
        expected if expected == found => Ok(()),
        expected => Err(format!("{range:?} gives the live records {found:?}, not {expected:?}")),
    }
}
