//! The bytes of a file, by block: the durable version, and those that a power loss may discard.
//!
//! Used by [`super::SimDisk`]. A block that was never written, or durably holds only zeros, costs
//! nothing. Between two flushes a block may have several versions; at a power loss each sector of
//! it ends up as one of them ([`Tear`]).

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use loggos_base::limits::BLOCK_SIZE;
use loggos_base::rng::Rng;
use loggos_base::sectors::is_zero;

/// The smallest unit that a power loss leaves whole, in bytes.
pub(super) const SECTOR_SIZE: usize = 512;
const SECTORS: usize = BLOCK_SIZE / SECTOR_SIZE;
/// Versions of one block kept between two flushes; the oldest are forgotten.
const VERSIONS_MAX: usize = 8;

/// The bytes of one block; `None` = zeros.
pub(super) type Block = Option<Rc<[u8; BLOCK_SIZE]>>;

/// Makes a block of exactly [`BLOCK_SIZE`] bytes.
pub(super) fn block_of(bytes: &[u8]) -> Block {
    let array: &[u8; BLOCK_SIZE] = bytes.try_into().expect("whole blocks are stored");
    (!is_zero(array)).then(|| Rc::new(*array))
}

fn bytes_of(block: &Block) -> &[u8; BLOCK_SIZE] {
    static ZEROS: [u8; BLOCK_SIZE] = [0; BLOCK_SIZE];
    block.as_deref().unwrap_or(&ZEROS)
}

/// Identifies the write that produced a block version, and when it completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WriteOrigin {
    pub write: u64,
    /// The disk's completion count when the write completed, or `u64::MAX` if it is in flight.
    pub done: u64,
}

#[derive(Clone, Debug)]
struct Version {
    block: Block,
    origin: WriteOrigin,
    /// Set by a failed flush. Later flushes do not make this version durable.
    doomed: bool,
}

#[derive(Clone, Debug, Default)]
struct BlockState {
    durable: Block,
    /// Versions that are not yet durable, in completion order. Reads see the last one.
    versions: Vec<Version>,
    /// Whether the block holds bytes that were acknowledged as durable.
    acknowledged: bool,
}

impl BlockState {
    fn current(&self) -> &Block {
        self.versions.last().map_or(&self.durable, |version| &version.block)
    }

    fn is_plain(&self) -> bool {
        self.durable.is_none() && self.versions.is_empty() && !self.acknowledged
    }
}

/// How a power loss treats unflushed data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tear {
    /// All unflushed data is lost.
    Lose,
    /// All data survives, including writes in flight.
    Keep,
    /// Each write arrives whole or not at all.
    ByWrite,
    /// Each block independently ends up as any of its versions.
    ByBlock,
    /// Each sector independently ends up as any of its versions.
    BySector,
}

impl Tear {
    const ALL: [Tear; 5] = [Tear::Lose, Tear::Keep, Tear::ByWrite, Tear::ByBlock, Tear::BySector];

    pub(super) fn draw(rng: &mut Rng) -> Tear {
        Tear::ALL[rng.below(Tear::ALL.len() as u64) as usize]
    }
}

/// The numbers of unflushed blocks that a power loss has lost, kept and torn.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TearCount {
    pub lost: u64,
    pub kept: u64,
    pub torn: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Content {
    blocks: BTreeMap<u64, BlockState>,
    /// Includes every block with unflushed versions, so flushes and power losses can skip the rest.
    pending: BTreeSet<u64>,
    length: u64,
    length_durable: u64,
    /// The space allocated to the file, in bytes from its start.
    pub reserved: u64,
    /// The part of `reserved` that is still a sparse hole, because the first write was far into the
    /// file.
    pub hole: std::ops::Range<u64>,
    /// Blocks that cannot be read until they are written again.
    unreadable: BTreeSet<u64>,
}

impl Content {
    pub(super) fn length(&self) -> u64 {
        self.length
    }

    pub(super) fn extend(&mut self, length: u64) {
        self.length = self.length.max(length);
        self.reserved = self.reserved.max(length);
    }

    /// The block as reads see it.
    pub(super) fn current(&self, number: u64) -> &[u8; BLOCK_SIZE] {
        bytes_of(self.blocks.get(&number).map_or(&None, BlockState::current))
    }

    /// Copies from `offset` on into `out`; returns how many bytes the file has there.
    pub(super) fn read(&self, offset: u64, out: &mut [u8]) -> usize {
        let length = (out.len() as u64).min(self.length.saturating_sub(offset)) as usize;
        let first = offset / BLOCK_SIZE as u64;
        for (number, chunk) in (first..).zip(out[..length].chunks_mut(BLOCK_SIZE)) {
            chunk.copy_from_slice(&self.current(number)[..chunk.len()]);
        }
        length
    }

    /// The whole file, as reads see it.
    pub(super) fn bytes(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.length() as usize];
        self.read(0, &mut bytes);
        bytes
    }

    /// Whether a block in the range cannot be read.
    pub(super) fn is_unreadable(&self, offset: u64, length: usize) -> bool {
        let first = offset / BLOCK_SIZE as u64;
        let last = (offset + length as u64).div_ceil(BLOCK_SIZE as u64);
        self.unreadable.range(first..last).next().is_some()
    }

    pub(super) fn make_unreadable(&mut self, number: u64) {
        self.unreadable.insert(number);
    }

    /// Whether the block holds bytes that were acknowledged as durable.
    pub(super) fn is_acknowledged(&self, number: u64) -> bool {
        self.blocks.get(&number).is_some_and(|state| state.acknowledged)
    }

    pub(super) fn forget_acknowledged_in(&mut self, offset: u64, length: usize) {
        let first = offset / BLOCK_SIZE as u64;
        let last = (offset + length as u64).div_ceil(BLOCK_SIZE as u64);
        self.blocks.range_mut(first..last).for_each(|(_, state)| state.acknowledged = false);
    }

    pub(super) fn forget_acknowledged(&mut self) {
        self.blocks.values_mut().for_each(|state| state.acknowledged = false);
    }

    /// A completed write of the first `length` bytes of `bytes` (whole sectors).
    pub(super) fn write(&mut self, offset: u64, bytes: &[u8], length: usize, origin: WriteOrigin) {
        assert!(length.is_multiple_of(SECTOR_SIZE), "devices write whole sectors");
        let first = offset / BLOCK_SIZE as u64;
        for (number, chunk) in (first..).zip(bytes[..length].chunks(BLOCK_SIZE)) {
            let block = match <&[u8; BLOCK_SIZE]>::try_from(chunk) {
                Ok(whole) => block_of(whole),
                Err(_) => {
                    let mut whole = *self.current(number);
                    whole[..chunk.len()].copy_from_slice(chunk);
                    block_of(&whole)
                }
            };
            self.put(number, block, origin);
        }
        self.extend(offset + length as u64);
    }

    fn put(&mut self, number: u64, block: Block, origin: WriteOrigin) {
        self.unreadable.remove(&number);
        let state = self.blocks.entry(number).or_default();
        // Writing zeros over durable zeros needs no version, since a power loss cannot change the
        // result.
        if block.is_some() || state.durable.is_some() || !state.versions.is_empty() {
            if state.versions.len() == VERSIONS_MAX {
                state.versions.remove(0);
            }
            state.versions.push(Version { block, origin, doomed: false });
            self.pending.insert(number);
        }
        if state.is_plain() {
            self.blocks.remove(&number);
        }
    }

    /// Makes the completed writes of these blocks durable.
    fn settle_all(&mut self, numbers: &[u64], done_before: u64, acknowledge: bool) {
        for number in numbers {
            let Some(state) = self.blocks.get_mut(number) else { continue };
            Content::settle(state, done_before, acknowledge);
            if state.versions.is_empty() {
                self.pending.remove(number);
            }
            if state.is_plain() {
                self.blocks.remove(number);
            }
        }
    }

    fn settle(state: &mut BlockState, done_before: u64, acknowledge: bool) {
        let upto = state.versions.iter().rposition(|v| v.origin.done < done_before && !v.doomed);
        let Some(upto) = upto else { return };
        state.durable = state.versions[upto].block.clone();
        state.versions.drain(..=upto);
        state.acknowledged |= acknowledge && state.durable.is_some();
    }

    /// Completes a durable write, making its blocks and the file's length durable.
    pub(super) fn make_durable(&mut self, offset: u64, length: usize, acknowledge: bool) {
        let first = offset / BLOCK_SIZE as u64;
        let last = (offset + length as u64).div_ceil(BLOCK_SIZE as u64);
        let numbers: Vec<u64> = self.pending.range(first..last).copied().collect();
        self.settle_all(&numbers, u64::MAX, acknowledge);
        self.length_durable = self.length_durable.max(self.length);
    }

    /// Completes a flush that began when the completion count was `done_before`.
    pub(super) fn flushed(&mut self, done_before: u64, acknowledge: bool) {
        let numbers: Vec<u64> = self.pending.iter().copied().collect();
        self.settle_all(&numbers, done_before, acknowledge);
        self.length_durable = self.length;
    }

    /// Records a failed flush. The writes that it covered may be lost even if later flushes
    /// succeed, because the kernel marks their pages clean.
    pub(super) fn flush_failed(&mut self, done_before: u64) {
        for number in &self.pending {
            let versions = self.blocks.get_mut(number).into_iter().flat_map(|b| &mut b.versions);
            versions.for_each(|version| version.doomed |= version.origin.done < done_before);
        }
    }

    /// Adds the blocks of an in-flight write as versions, for [`Content::power_loss`] to resolve.
    pub(super) fn in_flight(&mut self, offset: u64, bytes: &[u8], write: u64) {
        let first = offset / BLOCK_SIZE as u64;
        let origin = WriteOrigin { write, done: u64::MAX };
        for (number, chunk) in (first..).zip(bytes.chunks(BLOCK_SIZE)) {
            self.put(number, block_of(chunk), origin);
        }
        self.extend(offset + bytes.len() as u64);
    }

    /// Simulates a power loss, resolving each unflushed block as `tear` specifies.
    pub(super) fn power_loss(&mut self, tear: Tear, rng: &mut Rng) -> TearCount {
        let mut count = TearCount::default();
        let mut arrived = BTreeMap::new();
        for number in std::mem::take(&mut self.pending) {
            let state = self.blocks.get_mut(&number).filter(|state| !state.versions.is_empty());
            let Some(state) = state else { continue };
            let newest = bytes_of(state.current()).to_owned();
            let oldest = bytes_of(&state.durable).to_owned();
            let survivor = resolve(state, tear, rng, &mut arrived);
            let survivor_bytes = bytes_of(&survivor);
            if *survivor_bytes == newest {
                count.kept += 1;
            } else if *survivor_bytes == oldest {
                count.lost += 1;
            } else {
                count.torn += 1;
            }
            state.durable = survivor;
            state.versions.clear();
        }
        if self.length > self.length_durable {
            let keep = match tear {
                Tear::Lose => false,
                Tear::Keep => true,
                _ => rng.below(2) == 0,
            };
            if !keep {
                self.length = self.length_durable;
                self.reserved = self.length;
                self.hole = self.hole.start.min(self.length)..self.hole.end.min(self.length);
                let end = self.length.div_ceil(BLOCK_SIZE as u64);
                self.blocks.split_off(&end);
            }
            self.length_durable = self.length;
        }
        self.blocks.retain(|_, state| !state.is_plain());
        count
    }

    /// Called when the process ends. Randomly keeps or drops each version affected by a failed
    /// flush, since the next process reads directly from the device.
    pub(super) fn resolve_doomed(&mut self, rng: &mut Rng) {
        for state in self.blocks.values_mut() {
            state.versions.retain_mut(|version| {
                let doomed = std::mem::take(&mut version.doomed);
                !doomed || rng.below(2) == 0
            });
        }
        self.blocks.retain(|_, state| !state.is_plain());
    }

    /// Flips one bit in every version of its block, including the durable one.
    pub(super) fn flip(&mut self, offset: u64, bit: u32) {
        assert!(offset < self.length, "a bit of the file is flipped");
        let (number, at) = (offset / BLOCK_SIZE as u64, (offset % BLOCK_SIZE as u64) as usize);
        let state = self.blocks.entry(number).or_default();
        let versions = state.versions.iter_mut().map(|version| &mut version.block);
        for block in versions.chain([&mut state.durable]) {
            let mut bytes = *bytes_of(block);
            bytes[at] ^= 1 << bit;
            *block = block_of(&bytes);
        }
    }

    /// Zeroes a block, and discards all of its versions.
    pub(super) fn zero(&mut self, number: u64) {
        self.blocks.remove(&number);
    }

    /// A copy of the file with all unflushed data lost.
    pub(super) fn durable_copy(&self) -> Content {
        let mut copy = self.clone();
        copy.power_loss(Tear::Lose, &mut Rng::new(0));
        copy
    }

    /// The number of block versions held in memory.
    pub(super) fn held_blocks(&self) -> usize {
        self.blocks.values().map(|state| 1 + state.versions.len()).sum()
    }
}

fn resolve(
    state: &BlockState,
    tear: Tear,
    rng: &mut Rng,
    arrived: &mut BTreeMap<u64, bool>,
) -> Block {
    let any = |rng: &mut Rng| match rng.below(state.versions.len() as u64 + 1) as usize {
        0 => &state.durable,
        index => &state.versions[index - 1].block,
    };
    match tear {
        Tear::Lose => state.durable.clone(),
        Tear::Keep => state.current().clone(),
        Tear::ByWrite => {
            let mut arrives = |write| *arrived.entry(write).or_insert_with(|| rng.below(2) == 0);
            // In order of completion: the last version that arrives wins.
            let kept = state.versions.iter().rfind(|version| arrives(version.origin.write));
            kept.map_or(&state.durable, |version| &version.block).clone()
        }
        Tear::ByBlock => any(rng).clone(),
        Tear::BySector => {
            let mut bytes = [0; BLOCK_SIZE];
            for sector in 0..SECTORS {
                let range = sector * SECTOR_SIZE..(sector + 1) * SECTOR_SIZE;
                bytes[range.clone()].copy_from_slice(&bytes_of(any(rng))[range]);
            }
            block_of(&bytes)
        }
    }
}
