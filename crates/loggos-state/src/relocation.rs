//! Relocation: retained records are proposed again, so that the old slots that hold them can be
//! removed.
//!
//! The leader's segment compaction creates the commands (`node/upkeep/compaction.rs`);
//! [`super::kept_records`] owns a [`Relocated`] for each log that has had one. Positions,
//! timestamps and bytes of the records stay as they are. Source: Ongaro, *Consensus: Bridging
//! Theory and Practice*, section 5.3.1.
//!
//! A log is relocated in laps, each from its first retained record and in the order of positions.
//! So its retained records usually form up to three runs, and within each the slots rise with the
//! positions:
//!
//! ```text
//!   first               next                  originals            tail
//!     | copies of this lap | copies of the last lap | where they were appended |
//! ```
//!
//! Only a sweep of [`super::cleaning`] may begin a lap before the current one has passed the copies
//! of the last lap. The interrupted lap then leaves another run between the first two.
//!
//! Guarantee: no record of a run has its newest copy below the slot that is noted for the run. That
//! holds whichever commands are chosen, in whatever order. Example: a leader proposes the records 0
//! to 9 in slot 7 and 10 to 19 in slot 8, and dies. Its successor fills slot 7 with a no-op. Slot 8
//! is chosen, does not continue the lap, and has no effect: the old slots stay.

use loggos_base::records::{Piece, Timestamps};
use loggos_base::{Position, Slot};
use loggos_protocol::kv::{Encoded, Reader};

use super::cleaning_change::Swept;
use super::snapshot::{DecodeError, Decoder, Encoder};

/// The size of the header: u64 `first`, u64 `rest_from`, and the u32 size of the timestamps.
const HEAD_SIZE: usize = 20;
/// A flag in the size of the timestamps: `generation` and `swept` follow the header.
const CLEANING_BIT: u32 = 1 << 31;
/// The maximum number of interrupted laps of a log.
const INTERRUPTED_MAX: usize = 3;
/// The size of [`Relocated`] in a snapshot.
pub(super) const ENCODED_SIZE: usize = 40;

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
}

impl<'a> Relocation<'a> {
    /// The size of a relocation's header plus one timestamp.
    pub const OVERHEAD_BYTES: usize = HEAD_SIZE + Timestamps::RUN_SIZE;

    /// Encodes the command's payload.
    pub fn encode(&self) -> Vec<u8> {
        let timestamps = self.timestamps.bytes();
        let (first, rest_from) = (self.first.0.to_le_bytes(), self.rest_from.0.to_le_bytes());
        let (mut size, mut cleaning) = (timestamps.len() as u32, Vec::new());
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
        let (runs, rest) = from.rest().split_at_checked((size & !CLEANING_BIT) as usize)?;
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

/// A range of a log's retained records in which later positions are never in earlier slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeptRun {
    pub first: Position,
    /// The position just past the last record.
    pub end: Position,
    /// A lower bound on the slots of these records' newest copies.
    pub slot: Slot,
    /// Whether the records were never relocated, so later records of the log are in later slots.
    pub is_original: bool,
}

/// Tracks which slots hold a log's local records. Compaction copies a log in *laps*: passes over it
/// in position order. The methods' argument `first` is the log's first local position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Relocated {
    /// The current lap has copied the retained records below this position.
    next: Position,
    /// The first position that has never been copied.
    originals: Position,
    // The lowest slots of this lap's and the last lap's copies. Meaningless if there are none.
    lap_slot: Slot,
    last_lap_slot: Slot,
    /// The end and the lowest slot of each interrupted lap. The ends rise, and lie strictly between
    /// `next` and `originals`.
    interrupted: Vec<(Position, Slot)>,
    /// The lowest slot of the records that were never copied. `None` if there are none.
    originals_slot: Option<Slot>,
}

impl Relocated {
    /// The state of a log that was never relocated, and has no retained record below `slot`.
    pub(super) fn new(first: Position, slot: Slot) -> Relocated {
        let (lap_slot, last_lap_slot, originals_slot) = (Slot::NONE, Slot::NONE, Some(slot));
        let interrupted = Vec::new();
        Relocated {
            next: first,
            originals: first,
            interrupted,
            lap_slot,
            last_lap_slot,
            originals_slot,
        }
    }

    /// The lowest slot that may hold a local record. `None` if all records are in the tier.
    pub(super) fn first_slot(&self, first: Position) -> Option<Slot> {
        let lap = (first < self.next).then_some(self.lap_slot);
        let last_lap = (self.next < self.originals).then_some(self.last_lap_slot);
        let slots = [lap, last_lap, self.originals_slot].into_iter().flatten();
        slots.chain(self.interrupted.iter().map(|(_, slot)| *slot)).min()
    }

    /// The runs that are not empty, in position order.
    pub(super) fn all(&self, mut first: Position, tail: Position) -> impl Iterator<Item = KeptRun> {
        let ends = [(self.next, self.lap_slot)].into_iter().chain(self.interrupted.iter().copied());
        let ends = ends.chain([(self.originals, self.last_lap_slot)]);
        ends.chain(self.originals_slot.map(|slot| (tail, slot))).filter_map(move |(end, slot)| {
            let (first, is_original) = (std::mem::replace(&mut first, end), end > self.originals);
            (first < end).then_some(KeptRun { first, end, slot, is_original })
        })
    }

    /// The run that the current lap copies next; `None` if the lap has reached the `tail`.
    pub(super) fn rest_of_lap(&self, tail: Position) -> Option<KeptRun> {
        self.all(self.next, tail).next()
    }

    pub(super) fn is_interrupted(&self) -> bool {
        !self.interrupted.is_empty()
    }

    pub(super) fn can_restart(&self) -> bool {
        self.interrupted.len() < INTERRUPTED_MAX
    }

    /// Begins a new lap.
    pub(super) fn restart(&mut self, first: Position) {
        if first < self.next && self.next < self.originals {
            self.interrupted.insert(0, (self.next, self.lap_slot));
        } else if first < self.next {
            self.last_lap_slot = self.lap_slot;
        }
        self.next = first;
    }

    /// Notes that the record at `next` is in slot `rest_from` or later.
    fn raise_rest(&mut self, rest_from: Slot, tail: Position) {
        if let Some((_, slot)) = self.interrupted.first_mut() {
            *slot = rest_from.max(*slot);
        } else if self.next < self.originals {
            self.last_lap_slot = self.last_lap_slot.max(rest_from);
        } else {
            let rest = self.originals_slot.filter(|_| self.next < tail);
            self.originals_slot = rest.map(|known| known.max(rest_from));
        }
    }

    /// The records to copy next in order to free the lowest slot. They either continue the current
    /// lap, or start a new lap at `first`.
    pub(super) fn oldest_run(&self, first: Position, tail: Position) -> KeptRun {
        let comes_first =
            |rest: &KeptRun| !rest.is_original || first == self.next || rest.slot <= self.lap_slot;
        let copies = KeptRun { first, end: self.next, slot: self.lap_slot, is_original: false };
        self.rest_of_lap(tail).filter(comes_first).unwrap_or(copies)
    }

    /// Whether the next append must call [`Relocated::note_append`].
    pub(super) fn awaits_append(&self) -> bool {
        self.originals_slot.is_none()
    }

    /// Called when records are appended in this slot.
    pub(super) fn note_append(&mut self, slot: Slot) {
        self.originals_slot.get_or_insert(slot);
    }

    /// Continues the lap at `first` or later, because the earlier records are copied or gone.
    pub(super) fn skip_to(&mut self, first: Position) {
        (self.next, self.originals) = (self.next.max(first), self.originals.max(first));
        self.interrupted.retain(|(end, _)| *end > first);
    }

    /// Notes that the records below `first` have moved to the tier, and that the record at `first`
    /// is in slot `rest_from` or later.
    pub(super) fn evict(&mut self, (first, tail): (Position, Position), rest_from: Slot) {
        self.skip_to(first);
        if first < self.next {
            self.lap_slot = self.lap_slot.max(rest_from);
        } else {
            self.raise_rest(rest_from, tail);
        }
    }

    /// Accepts the copies in `slot` if they continue the current lap or start a new one. Otherwise
    /// returns `false` and changes nothing.
    pub(super) fn apply(
        &mut self,
        slot: Slot,
        relocation: &Relocation<'_>,
        (first, tail): (Position, Position),
    ) -> bool {
        let end = relocation.end();
        // Ignore the records that were trimmed after the command was built.
        let from = relocation.first.max(first);
        if end < from || end > tail || relocation.rest_from > slot {
            return false;
        }
        if from == first && self.next == self.originals {
            self.restart(first);
        }
        if from != self.next {
            return false;
        }
        if from == first {
            self.lap_slot = slot;
        }
        self.skip_to(end);
        self.raise_rest(relocation.rest_from, tail);
        true
    }

    pub(super) fn encode(&self, out: &mut Encoder) {
        out.put_u64(self.next.0);
        out.put_u64(self.originals.0);
        out.put_u64(self.lap_slot.0);
        out.put_u64(self.last_lap_slot.0);
        out.put_u64(self.originals_slot.unwrap_or_default().0);
        if self.is_interrupted() {
            out.put_u8(self.interrupted.len() as u8);
        }
        for (end, slot) in &self.interrupted {
            out.put_u64(end.0);
            out.put_u64(slot.0);
        }
    }

    /// Decodes the output of [`Relocated::encode`]. `applied` is the state's last applied slot.
    pub(super) fn decode(
        from: &mut Decoder<'_>,
        (first, tail): (Position, Position),
        applied: Slot,
        is_interrupted: bool,
    ) -> Result<Relocated, DecodeError> {
        let (next, originals) = (Position(from.u64()?), Position(from.u64()?));
        let slots = [from.u64()?, from.u64()?, from.u64()?].map(Slot);
        let [lap_slot, last_lap_slot, originals_slot] = slots;
        let originals_slot = (originals_slot > Slot::NONE).then_some(originals_slot);
        let count = if is_interrupted { from.u8()? } else { 0 };
        let laps = (0..count).map(|_| Ok((Position(from.u64()?), Slot(from.u64()?))));
        let interrupted: Vec<_> = laps.collect::<Result<_, DecodeError>>()?;
        let is_possible = interrupted.len() <= INTERRUPTED_MAX
            && interrupted.is_sorted()
            && interrupted
                .iter()
                .all(|&(end, slot)| next < end && end < originals && slot <= applied)
            && [first, next, originals, tail].is_sorted()
            && originals_slot.is_some() == (originals < tail)
            && slots.iter().all(|slot| *slot <= applied);
        if !is_possible {
            return Err(DecodeError::Wrong("the relocated records of a log are out of order"));
        }
        Ok(Relocated { next, originals, interrupted, lap_slot, last_lap_slot, originals_slot })
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::records::push_timestamp;
    use loggos_base::rng::Rng;

    use super::*;

    /// Applies a relocation of the positions `from..end` to a log that retains the range `kept`.
    fn apply(of: &mut Relocated, slot: u64, [from, end, rest]: [u64; 3], kept: [u64; 2]) -> bool {
        let mut runs = Vec::new();
        push_timestamp(&mut runs, (end - from) as u32, 1);
        let (first, rest_from, timestamps) = (Position(from), Slot(rest), Timestamps::new(&runs));
        let relocation = Relocation { first, rest_from, timestamps, ..Relocation::default() };
        of.apply(Slot(slot), &relocation, kept.map(Position).into())
    }

    #[test]
    fn copies_behind_a_gap_have_no_effect() {
        let mut relocated = Relocated::new(Position(0), Slot(1));
        assert!(!apply(&mut relocated, 8, [10, 20, 0], [0, 20]));
        assert_eq!(relocated.first_slot(Position(0)).unwrap(), Slot(1));
        assert!(apply(&mut relocated, 9, [0, 10, 4], [0, 20]));
        assert_eq!(relocated.first_slot(Position(0)).unwrap(), Slot(4));
        assert!(apply(&mut relocated, 10, [10, 20, 0], [0, 20]));
        assert_eq!(relocated.first_slot(Position(0)).unwrap(), Slot(9));
        assert_eq!(relocated.rest_of_lap(Position(20)), None);
    }

    #[cfg(feature = "mutants")]
    #[test]
    fn mutant_is_caught() {
        use loggos_mutants::{Mutant, is_caught};
        assert!(is_caught(Mutant::RelocatedBehindGap, copies_behind_a_gap_have_no_effect));
    }

    /// The first slot must stay correct when relocations are lost, repeated or delayed.
    #[test]
    fn no_kept_record_is_below_the_first_slot() {
        let mut laps = 0;
        for seed in 0..300 {
            let mut rng = Rng::new(seed);
            let (mut first, mut newest, mut proposed) = (0, vec![1], Vec::new());
            let (mut relocated, mut lowest) = (Relocated::new(Position(0), Slot(1)), Slot(1));
            for slot in 2..200 {
                let tail = newest.len() as u64;
                let run = relocated.oldest_run(Position(first), Position(tail));
                let end = run.first.0 + rng.below(run.end.0 - run.first.0 + 1);
                proposed.push([run.first.0, end, newest.get(end as usize).copied().unwrap_or(0)]);
                let late = rng.below(proposed.len().min(4) as u64) as usize;
                let command = proposed[proposed.len() - 1 - late];
                if rng.below(4) == 0 {
                    newest.push(slot);
                    relocated.note_append(Slot(slot));
                } else if rng.below(10) == 0 {
                    first += rng.below(tail - first);
                    relocated.skip_to(Position(first));
                } else if apply(&mut relocated, slot, command, [first, tail]) {
                    newest[command[0] as usize..command[1] as usize].fill(slot);
                    laps += u64::from(command[0] == first);
                }
                let now = relocated.first_slot(Position(first)).unwrap();
                assert!(newest[first as usize..].iter().all(|at| now.0 <= *at), "seed {seed}");
                assert!(lowest <= now, "seed {seed}: it never goes back");
                lowest = now;
            }
            assert!(lowest > Slot(100), "seed {seed}: old slots are freed, up to {lowest}");
        }
        assert!(laps > 1000, "{laps}");
    }
}
