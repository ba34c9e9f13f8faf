//! Relocation: retained records are proposed again, so that the old slots that hold them can be
//! removed.
//!
//! The leader's segment compaction creates the commands (`node/upkeep/compaction.rs`);
//! [`super::runs`] decides which of them take effect. Positions, timestamps and bytes of the
//! records stay as they are. Source: Ongaro, *Consensus: Bridging Theory and Practice*, section
//! 5.3.1.

use loggos_base::records::{Piece, Timestamps};
use loggos_base::{Position, Slot};
use loggos_protocol::kv::{Encoded, Reader};

use super::cleaning_change::Swept;

/// The size of the header: u64 `first`, u64 `rest_from`, and the u32 size of the timestamps.
const HEAD_SIZE: usize = 20;
/// A flag in the size of the timestamps: `generation` and `swept` follow the header.
const CLEANING_BIT: u32 = 1 << 31;
/// A flag in the size of the timestamps: [`Relocation::takes_any_run`].
const ANY_RUN_BIT: u32 = 1 << 30;
/// A flag in the size of the timestamps: [`Relocation::begins_run`].
const NEW_RUN_BIT: u32 = 1 << 29;

/// The payload of a [`super::CommandKind::Relocate`] command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Relocation<'a> {
    /// The position of the first record.
    pub first: Position,
    /// The log's next record, after these, is in this slot or a later one. Records only move to
    /// later slots, so this stays true however late the command is chosen.
    pub rest_from: Slot,
    /// When the records arrived.
    pub timestamps: Timestamps<'a>,
    /// Records and compressed blocks. Empty if the command only advances `rest_from`.
    pub records: &'a [u8],
    /// The log's [`crate::Cleaning::generation`] when the records were read.
    pub generation: u64,
    pub swept: Option<Swept>,
    /// Whether the records may come from the front of any run, which needs feature level 8.
    /// Otherwise they must continue the current lap, or begin the next.
    pub takes_any_run: bool,
    /// Whether the copies form a new run, even if they could extend the previous one. It needs
    /// feature level 8 too.
    pub begins_run: bool,
}

impl<'a> Relocation<'a> {
    /// The size of a relocation's header plus one timestamp.
    pub const OVERHEAD_BYTES: usize = HEAD_SIZE + Timestamps::RUN_SIZE;

    /// Encodes the command's payload.
    pub fn encode(&self) -> Vec<u8> {
        let timestamps = self.timestamps.bytes();
        let (first, rest_from) = (self.first.0.to_le_bytes(), self.rest_from.0.to_le_bytes());
        let (mut size, mut cleaning) = (timestamps.len() as u32, Vec::new());
        if self.takes_any_run {
            size |= ANY_RUN_BIT;
        }
        if self.begins_run {
            size |= NEW_RUN_BIT;
        }
        if self.generation > 0 {
            size |= CLEANING_BIT;
            self.generation.put(&mut cleaning);
            self.swept.put(&mut cleaning);
        }
        [&first[..], &rest_from, &size.to_le_bytes(), &cleaning, timestamps, self.records].concat()
    }

    /// The position after the last record.
    pub(super) fn end(&self) -> Position {
        self.first.plus(self.timestamps.records())
    }

    /// Decodes the block of a command with the given record count. The records are not validated.
    pub(super) fn decode(block: &'a [u8], records: u32) -> Option<Relocation<'a>> {
        let (first, rest) = block.split_first_chunk()?;
        let (rest_from, rest) = rest.split_first_chunk()?;
        let (size, rest) = rest.split_first_chunk()?;
        let (size, from) = (u32::from_le_bytes(*size), &mut Reader::new(rest));
        let (generation, swept) = if size & CLEANING_BIT == 0 {
            (0, None)
        } else {
            (u64::take(from)?, Encoded::take(from)?)
        };
        let runs_size = size & !(CLEANING_BIT | ANY_RUN_BIT | NEW_RUN_BIT);
        let (runs, rest) = from.rest().split_at_checked(runs_size as usize)?;
        let (first, timestamps) = (Position(u64::from_le_bytes(*first)), Timestamps::new(runs));
        first.0.checked_add(records.into())?;
        let is_whole =
            timestamps.bytes().len() == runs.len() && timestamps.records() == u64::from(records);
        let rest_from = Slot(u64::from_le_bytes(*rest_from));
        is_whole.then_some(Relocation {
            first,
            rest_from,
            timestamps,
            records: rest,
            generation,
            swept,
            takes_any_run: size & ANY_RUN_BIT != 0,
            begins_run: size & NEW_RUN_BIT != 0,
        })
    }

    /// Groups the records by timestamp, as (count, timestamp, bytes). Each compressed block is a
    /// group of its own.
    pub(super) fn arrivals(&self) -> impl Iterator<Item = (u32, u64, &'a [u8])> + use<'a> {
        let (mut rest, mut runs) = (self.records, self.timestamps.runs());
        let (mut left, mut timestamp_ms) = (0, 0);
        std::iter::from_fn(move || {
            while left == 0 {
                (left, timestamp_ms) = runs.next()?;
            }
            let (records, bytes) = match Piece::all(rest).next()? {
                Piece::Compressed(block) => (block.records, block.framed().len()),
                Piece::Record(_) => Piece::all(rest)
                    .take(left as usize)
                    .take_while(|piece| matches!(piece, Piece::Record(_)))
                    .fold((0, 0), |(count, bytes), piece| {
                        (count + 1, bytes + piece.framed().len())
                    }),
            };
            left = left.checked_sub(records)?;
            Some((records, timestamp_ms, rest.split_off(..bytes)?))
        })
    }
}
