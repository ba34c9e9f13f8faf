//! Turns the reply to a read into the batches of a fetch response.

use std::ops::Range;

use bytes::{Buf, Bytes};
use loggos_client::stored::{Part, StoredRead};

use super::fields::{Codec, at};
use super::writer::{commit_marker, encode_fetched};
use crate::wire::Writer;

/// The batches to send for one partition. Batches stored in Kafka's format are not copied out of
/// the node's reply.
#[derive(Debug, Default)]
pub struct Fetched {
    /// Each batch as its base offset and its bytes, in which that field may be wrong.
    batches: Vec<(u64, Bytes)>,
    size: usize,
    /// The offset that follows the records.
    pub next: u64,
    /// Whether a batch is compressed with zstd, which older clients cannot read.
    pub(crate) has_zstd: bool,
    /// Whether the read found nothing but a gap, so that the only batch is a marker at its end.
    pub(crate) is_gap: bool,
}

impl Fetched {
    /// Returns an empty result whose next offset is `next`.
    pub(crate) fn none(next: u64) -> Fetched {
        Fetched { next, ..Fetched::default() }
    }

    /// Converts a read into Kafka batches of up to `bytes_max` in total. The first batch or native
    /// record is included even if it is larger.
    pub fn new(read: &StoredRead, uses_append_time: bool, bytes_max: usize) -> Fetched {
        let mut fetched = Fetched::none(read.first.0);
        // Like `fetched.next`, but after any gap that follows the records.
        let mut reached = read.first.0;
        for part in &read.parts {
            let room = bytes_max.saturating_sub(fetched.size);
            let (base, bytes, gap) = match part {
                Part::Batch(part) if part.first.0 == reached => {
                    let batch = part.batch();
                    fetched.has_zstd |= batch.header.codec() == Some(Codec::Zstd);
                    let base = part.first.0.saturating_sub(batch.skipped.into());
                    let end = part.first.0 + u64::from(batch.block.records);
                    (base, part.block.slice_ref(batch.bytes()), end..end)
                }
                Part::Records(records) if records.first().0 == reached => {
                    let (bytes, gap) = encode_fetched(records, uses_append_time, room);
                    let Some(base) = bytes.first_chunk() else {
                        reached = gap.end;
                        continue;
                    };
                    (u64::from_be_bytes(*base), bytes.into(), gap)
                }
                // The previous part was cut short by the size limit, so records lie in between.
                _ => break,
            };
            if bytes.len() > room && fetched.size > 0 {
                break;
            }
            let last = match part {
                Part::Records(_) if uses_append_time => fetched.push_all_but_last(base, bytes),
                _ => (base, bytes),
            };
            fetched.push(last.0..gap.start, last.1);
            reached = gap.end;
        }
        if fetched.batches.is_empty() && reached > fetched.next {
            fetched.push(reached - 1..reached, commit_marker(reached - 1).into());
            fetched.is_gap = true;
        }
        fetched
    }

    fn push(&mut self, offsets: Range<u64>, batch: Bytes) {
        (self.size, self.next) = (self.size + batch.len(), offsets.end);
        self.batches.push((offsets.start, batch));
    }

    /// Splits the result of [`encode_fetched`], and returns its last batch with the base offset.
    fn push_all_but_last(&mut self, mut base: u64, mut batches: Bytes) -> (u64, Bytes) {
        loop {
            let length = (&batches[at::LENGTH..]).get_u32() as usize;
            if at::LEADER_EPOCH + length == batches.len() {
                return (base, batches);
            }
            let (batch, next) =
                (batches.split_to(at::LEADER_EPOCH + length), (&*batches).get_u64());
            self.push(base..next, batch);
            base = next;
        }
    }

    /// Whether the first batch also has records below `offset`.
    pub(crate) fn begins_before(&self, offset: u64) -> bool {
        self.batches.first().is_some_and(|(base, _)| *base < offset)
    }

    /// The size of all batches.
    pub fn size(&self) -> usize {
        self.size
    }

    /// Writes the batches with their total length. Their checksums do not cover `leader_epoch`.
    pub fn write(self, leader_epoch: i32, out: &mut Writer) {
        out.length(Some(self.size));
        for (base, mut batch) in self.batches {
            out.i64(base as i64);
            out.i32((&batch[at::LENGTH..]).get_i32());
            out.i32(leader_epoch);
            batch.advance(at::MAGIC);
            out.share(batch);
        }
    }
}
