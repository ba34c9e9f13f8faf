//! The snapshots in a table's log. Their format is that of [`loggos_client::Replica`], with which
//! older gateways read and write the same logs.
//!
//! A snapshot is cut into parts, and other gateways may append between them. Each part has a label
//! in a header: `COVERED EFFECTS PARTS`, followed in later parts by the position of the first one.
//! The snapshot reflects the records below `COVERED`. Tables have no effects, so `EFFECTS` is 0.

use std::collections::BTreeMap;

use loggos_client::{AppendError, ClientError, NewRecord, Position, Record};
use loggos_protocol::internal_logs::SNAPSHOT_HEADER;

use crate::table_log::{Replay, TableLog};

const PART_BYTES: usize = 512 * 1024;

/// Appends `json`, which must be the table as of the log's current position.
pub(super) async fn write(log: &TableLog, json: &[u8]) -> Result<(), AppendError> {
    let parts = json.chunks(PART_BYTES);
    let mut label = format!("{} 0 {}", log.next(), parts.len());
    for (index, part) in parts.enumerate() {
        let record = NewRecord::new(part.to_vec()).with_header(SNAPSHOT_HEADER, &label);
        let position = log.append_anywhere(record).await?;
        if index == 0 {
            label = format!("{label} {position}");
        }
    }
    Ok(())
}

pub(super) struct Snapshot {
    pub covered: Position,
    pub json: Vec<u8>,
    parts_left: u64,
}

/// Looks for the first complete snapshot that covers all trimmed records.
pub(super) struct Search {
    /// The log's first position.
    pub first: Position,
    pub found: Option<Snapshot>,
    /// The incomplete snapshots, by the position of their first part.
    begun: BTreeMap<u64, Snapshot>,
}

impl Search {
    pub(super) fn new(first: Position) -> Search {
        Search { first, found: None, begun: BTreeMap::new() }
    }

    /// Returns the snapshot that this record completes, if any.
    fn add_part(&mut self, record: &Record) -> Option<Snapshot> {
        let label = str::from_utf8(record.headers.get(SNAPSHOT_HEADER)?).ok()?;
        let numbers = label.split(' ').map(str::parse).collect::<Result<Vec<u64>, _>>().ok()?;
        let id = match numbers[..] {
            [covered, _, parts_left @ 1..=u64::MAX] => {
                let empty = Snapshot { covered: Position(covered), json: Vec::new(), parts_left };
                self.begun.insert(record.position.0, empty);
                record.position.0
            }
            [_, _, _, first_part] => first_part,
            _ => return None,
        };
        let snapshot = self.begun.get_mut(&id)?;
        snapshot.json.extend_from_slice(&record.bytes);
        snapshot.parts_left -= 1;
        if snapshot.parts_left == 0 { self.begun.remove(&id) } else { None }
    }
}

impl Replay for Search {
    type Error = ClientError;

    fn apply(&mut self, record: Record) -> Result<(), ClientError> {
        if self.found.is_none() {
            self.found = self.add_part(&record).filter(|whole| whole.covered >= self.first);
        }
        Ok(())
    }

    fn restart(&mut self, first: Position) -> Result<(), ClientError> {
        *self = Search::new(first);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skips_outdated_and_unfinished_snapshots() {
        let parts = [
            ("9 0 1", "old"),
            ("10 0 2", "cut"),
            ("11 0 2", "a"),
            ("7 0 2 8", "stray"),
            ("11 0 2 12", "b"),
            ("15 0 1", "later"),
        ];
        let mut search = Search::new(Position(10));
        for (position, (label, body)) in (10..).map(Position).zip(parts) {
            let NewRecord { bytes, headers, client_timestamp_ms } =
                NewRecord::new(body).with_header(SNAPSHOT_HEADER, label);
            let record = Record { position, bytes, headers, client_timestamp_ms, timestamp_ms: 0 };
            search.apply(record).unwrap();
        }
        let found = search.found.unwrap();
        assert_eq!((found.covered, found.json), (Position(11), b"ab".to_vec()));
    }
}
