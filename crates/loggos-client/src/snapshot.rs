//! Snapshots that are stored in the log which they cover, for `Replica` and the gateways' tables.
//!
//! A snapshot is appended as one or more records (*parts*), and other writers may append between
//! them. Each part has a header with space-separated numbers: [`Snapshot::covered`],
//! [`Snapshot::effects`] and the number of parts. Every part but the first adds the position of the
//! first part, which identifies the snapshot.

use std::collections::BTreeMap;

use bytes::Bytes;
use loggos_protocol::internal_logs::SNAPSHOT_HEADER;

use crate::{AppendError, Client, ClientError, NewRecord, Position, ReadOptions, Record};

const PART_BYTES: usize = 512 * 1024;

#[derive(Debug)]
pub struct Snapshot {
    /// The snapshot covers all commands below this position. `effects` counts their effects.
    pub covered: Position,
    pub effects: u64,
    pub bytes: Vec<u8>,
    parts_left: u64,
}

/// Appends a snapshot to `log`, and returns once all of its parts are durable.
pub async fn write(
    log: &Client,
    covered: Position,
    effects: u64,
    state: Vec<u8>,
) -> Result<(), AppendError> {
    let state = Bytes::from(state);
    let parts = state.len().div_ceil(PART_BYTES).max(1);
    let mut label = format!("{covered} {effects} {parts}");
    for part in 0..parts {
        let bytes = state.slice(part * PART_BYTES..state.len().min((part + 1) * PART_BYTES));
        let record = NewRecord::new(bytes).with_header(SNAPSHOT_HEADER, &label);
        let position = log.append(&[record]).await?.first;
        if part == 0 {
            label = format!("{label} {position}");
        }
    }
    Ok(())
}

/// Finds the first complete snapshot that covers all records below `first`, the start of the log.
/// If the log is trimmed during the search, `first` is updated.
pub async fn find(log: &Client, first: &mut Position) -> Result<Option<Snapshot>, ClientError> {
    let (mut at, mut begun) = (*first, BTreeMap::new());
    loop {
        let batch = match log.read(at, ReadOptions::default()).await {
            Err(ClientError::Trimmed { first: later }) => {
                (*first, at) = (later, later);
                continue;
            }
            batch => batch?,
        };
        let found = batch
            .iter()
            .filter_map(|record| add_part(&mut begun, &record))
            .find(|whole| whole.covered >= *first);
        if found.is_some() || batch.is_empty() {
            return Ok(found);
        }
        at = batch.next();
    }
}

/// Adds a record to its snapshot, if it is a part of one. Returns the snapshot once it is whole.
fn add_part(found: &mut BTreeMap<u64, Snapshot>, record: &Record) -> Option<Snapshot> {
    let label = str::from_utf8(record.headers.get(SNAPSHOT_HEADER)?).ok()?;
    let numbers = label.split(' ').map(str::parse).collect::<Result<Vec<u64>, _>>().ok()?;
    let id = match numbers[..] {
        [covered, effects, parts_left @ 1..=u64::MAX] => {
            let begun =
                Snapshot { covered: Position(covered), effects, parts_left, bytes: Vec::new() };
            found.insert(record.position.0, begun);
            record.position.0
        }
        [_, _, _, first_part] => first_part,
        _ => return None,
    };
    let snapshot = found.get_mut(&id)?;
    snapshot.bytes.extend_from_slice(&record.bytes);
    snapshot.parts_left -= 1;
    if snapshot.parts_left == 0 { found.remove(&id) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interleaved_parts_are_joined_and_unfinished_snapshots_are_skipped() {
        let parts = [
            ("9 0 1", "old"),
            ("10 0 2", "cut"),
            ("11 0 2", "a"),
            ("7 0 2 8", "stray"),
            ("11 0 2 12", "b"),
            ("15 0 1", "later"),
        ];
        let (mut begun, mut found) = (BTreeMap::new(), Vec::new());
        for (position, (label, body)) in (10..).map(Position).zip(parts) {
            let NewRecord { bytes, headers, client_timestamp_ms } =
                NewRecord::new(body).with_header(SNAPSHOT_HEADER, label);
            let record = Record { position, bytes, headers, client_timestamp_ms, timestamp_ms: 0 };
            found.extend(add_part(&mut begun, &record).map(|whole| (whole.covered.0, whole.bytes)));
        }
        assert_eq!(found, [(9, b"old".to_vec()), (11, b"ab".to_vec()), (15, b"later".to_vec())]);
    }
}
