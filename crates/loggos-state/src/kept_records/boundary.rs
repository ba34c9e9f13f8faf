//! The boundary between a log's tiered and local records.
//!
//! ```text
//!   first            first local            tail
//!     |   in the tier   |      in slots      |
//! ```
//!
//! The sparse index covers both parts, so retention does not depend on where records are. The runs
//! of [`crate::relocation`] cover only the local part.

use loggos_base::Position;

use super::IndexPoint;
use crate::snapshot::{DecodeError, Decoder, Encoder};

/// The size of a [`Boundary`] in a snapshot.
pub(super) const ENCODED_SIZE: usize = 24;

/// A position in a log, with the byte offset and the timestamp at that position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Boundary {
    pub position: Position,
    /// The cumulative bytes before this position, comparable with [`IndexPoint::bytes`].
    pub bytes: u64,
    /// A lower bound on the timestamp of the record at `position`.
    pub timestamp_ms: u64,
}

impl Boundary {
    fn of(point: &IndexPoint) -> Boundary {
        Boundary { position: point.first, bytes: point.bytes, timestamp_ms: point.timestamp_ms }
    }

    /// The closest index points, or `end`, on each side of `position`. Both are equal on an exact
    /// match.
    fn around(position: Position, points: &[IndexPoint], end: Boundary) -> [Boundary; 2] {
        let known = || points.iter().map(Boundary::of).chain([end]);
        let before = known().rfind(|place| place.position <= position).unwrap_or(end);
        [before, known().find(|place| place.position >= position).unwrap_or(end)]
    }

    /// Interpolates the boundary at `position`, assuming that the records between two points are
    /// equally large.
    pub(super) fn estimate(position: Position, points: &[IndexPoint], end: Boundary) -> Boundary {
        let [before, after] = Boundary::around(position, points, end);
        let share = u128::from(after.bytes - before.bytes)
            * u128::from(position.0 - before.position.0)
            / u128::from(after.position.0 - before.position.0).max(1);
        Boundary { position, bytes: before.bytes + share as u64, ..before }
    }

    /// Clamps the byte count between the neighbouring index points, so that estimation errors do
    /// not persist.
    pub(crate) fn within(self, points: &[IndexPoint], end: Boundary) -> Boundary {
        let [before, after] = Boundary::around(self.position, points, end);
        Boundary { bytes: self.bytes.clamp(before.bytes, after.bytes), ..self }
    }

    pub(super) fn encode(&self, out: &mut Encoder) {
        out.put_u64(self.position.0);
        out.put_u64(self.bytes);
        out.put_u64(self.timestamp_ms);
    }

    pub(super) fn decode(
        from: &mut Decoder<'_>,
        (first, tail): (Position, Position),
    ) -> Result<Boundary, DecodeError> {
        let position = Position(from.u64()?);
        if first == tail || !(first..=tail).contains(&position) {
            return Err(DecodeError::Wrong("a log's first local position is outside the log"));
        }
        Ok(Boundary { position, bytes: from.u64()?, timestamp_ms: from.u64()? })
    }
}

/// How a log's retained records are divided between the tier and the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TierSplit {
    pub first: Position,
    /// The first position on local disk: `first` if no record is tiered, and the tail if all are.
    pub first_local: Position,
    /// A lower bound on the timestamp of the first local record.
    pub first_local_ms: u64,
    /// The uncompressed size of the tiered records. After a trim, it is an estimate.
    pub tiered_bytes: u64,
    pub local_bytes: u64,
}
