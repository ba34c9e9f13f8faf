//! The commands of compaction by key, and their encoding.
//!
//! A [`CleaningChange`] has the kind `SetRetention`, like a change of the tier, but begins with its
//! own [`MARKER`]. [`Swept`] extends a relocation. Both need feature level 8.

use loggos_base::{Position, Retention};
use loggos_protocol::compaction::CompactionSettings;
use loggos_protocol::kv::{Encoded, Reader};

const MARKER: [u8; Retention::ENCODED_SIZE] = [0xfe; Retention::ENCODED_SIZE];

/// A change to the [`crate::Cleaning`] of the command's log. The numbers are the generation for
/// which the command was built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CleaningChange {
    /// Replaces the settings, or turns compaction off.
    Set(Option<CompactionSettings>),
    Begin(u64, SweepPlan),
    Cancel(u64),
}

/// What the leader has found while it mapped the keys of the uncleaned records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SweepPlan {
    /// The position after the last mapped record.
    pub end: Position,
    /// The size of the mapped records.
    pub bytes: u64,
    /// The record at `end` did not arrive before this time.
    pub rest_ms: u64,
    /// The leader's time of day, which is only reported.
    pub began_ms: u64,
}

impl Encoded for SweepPlan {
    fn put(&self, out: &mut Vec<u8>) {
        [self.end.0, self.bytes, self.rest_ms, self.began_ms]
            .iter()
            .for_each(|field| field.put(out));
    }

    fn take(from: &mut Reader<'_>) -> Option<SweepPlan> {
        let mut take = || u64::take(from);
        Some(SweepPlan {
            end: Position(take()?),
            bytes: take()?,
            rest_ms: take()?,
            began_ms: take()?,
        })
    }
}

impl CleaningChange {
    pub const ENCODED_BYTES_MAX: usize = MARKER.len() + 51;

    /// Encodes the command's payload.
    pub fn encode(&self) -> Vec<u8> {
        let mut block = MARKER.to_vec();
        let out = &mut block;
        match self {
            CleaningChange::Set(settings) => {
                out.push(0);
                settings.put(out);
            }
            CleaningChange::Begin(generation, plan) => {
                out.push(1);
                generation.put(out);
                plan.put(out);
            }
            CleaningChange::Cancel(generation) => {
                out.push(2);
                generation.put(out);
            }
        }
        block
    }

    pub(super) fn decode(block: &[u8]) -> Option<CleaningChange> {
        let from = &mut Reader::new(block.strip_prefix(&MARKER)?);
        let change = match u64::take(from)? {
            0 => CleaningChange::Set(Encoded::take(from)?),
            1 => CleaningChange::Begin(Encoded::take(from)?, Encoded::take(from)?),
            2 => CleaningChange::Cancel(Encoded::take(from)?),
            _ => return None,
        };
        from.rest().is_empty().then_some(change)
    }
}

/// Marks a relocation as part of a sweep. Its offsets count from the relocation's first position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Swept {
    /// No surviving tombstone is at this offset or later.
    pub tombstones_end: u32,
    /// The removed bytes, as (offset, bytes). The offset identifies the interval between two
    /// [`crate::Logs::size_boundaries`] from which the bytes were removed.
    pub freed: Vec<(u32, u64)>,
}

impl Swept {
    /// The most that this and the generation add to a relocation. With one entry in `freed`, they
    /// fit into the room that a command has for its conditions, so the largest record still fits.
    pub const ENCODED_BYTES_MAX: usize = 176;
}

impl Encoded for Swept {
    fn put(&self, out: &mut Vec<u8>) {
        u64::from(self.tombstones_end).put(out);
        (self.freed.len() as u64).put(out);
        for (offset, bytes) in &self.freed {
            u64::from(*offset).put(out);
            bytes.put(out);
        }
    }

    fn take(from: &mut Reader<'_>) -> Option<Swept> {
        let offset = |from: &mut Reader<'_>| u64::take(from)?.try_into().ok();
        let tombstones_end = offset(from)?;
        let freed = (0..u64::take(from)?).map(|_| Some((offset(from)?, u64::take(from)?)));
        Some(Swept { tombstones_end, freed: freed.collect::<Option<_>>()? })
    }
}
