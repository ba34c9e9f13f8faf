//! Turns the reply to a read into the batches of a fetch response.

use bytes::Bytes;
use loggos_client::stored::{Part, StoredRead};

use super::fields::{Codec, at};
use super::writer::encode_fetched;
use crate::wire::Writer;

/// Batches for one partition. Stored ones share the memory of the reply.
#[derive(Debug, Default)]
pub struct Fetched {
    /// Each base offset, and the bytes that follow it.
    batches: Vec<(u64, Bytes)>,
    size: usize,
    /// The offset that follows the records.
    pub next: u64,
    /// Whether a batch is compressed with zstd, which older clients cannot read.
    pub(crate) has_zstd: bool,
}

impl Fetched {
    /// No records, at this offset.
    pub(crate) fn none(next: u64) -> Fetched {
        Fetched { next, ..Fetched::default() }
    }

    /// Takes the first batch or native record, and as many more as fit into `bytes_max`.
    pub fn new(read: &StoredRead, uses_append_time: bool, bytes_max: usize) -> Fetched {
        let mut fetched = Fetched::none(read.first.0);
        for part in &read.parts {
            let room = bytes_max.saturating_sub(fetched.size);
            let (base, bytes, next) = match part {
                Part::Batch(part) if part.first.0 == fetched.next => {
                    let batch = part.batch();
                    fetched.has_zstd |= batch.header.codec() == Some(Codec::Zstd);
                    let base = part.first.0.saturating_sub(batch.skipped.into());
                    (
                        base,
                        part.block.slice_ref(batch.bytes()),
                        part.first.0 + u64::from(batch.block.records),
                    )
                }
                Part::Records(records) if records.first().0 == fetched.next => {
                    let (bytes, next) = encode_fetched(records, uses_append_time, room);
                    (fetched.next, bytes.into(), next)
                }
                // Only some records of the previous part have fitted.
                _ => break,
            };
            if bytes.len() > room && fetched.size > 0 {
                break;
            }
            (fetched.size, fetched.next) = (fetched.size + bytes.len(), next);
            fetched.batches.push((base, bytes.slice(at::LENGTH..)));
        }
        fetched
    }

    /// The size of all batches.
    pub fn size(&self) -> usize {
        self.size
    }

    /// Writes the batches with their total length.
    pub fn write(self, out: &mut Writer) {
        out.length(Some(self.size));
        for (base, rest) in self.batches {
            out.i64(base as i64);
            out.share(rest);
        }
    }
}
