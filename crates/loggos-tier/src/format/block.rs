//! A block of records: its log and first position, its arrivals, and the records' bytes.

use bytes::Bytes;
use loggos_base::records::CompressedBlock;
use loggos_base::{LogId, Position};
use loggos_io::tier::{Arrival, RecordBlock};
use loggos_protocol::kv::Reader;

use super::entry::Entry;
use super::{Flaw, put_all, take};

pub(crate) fn encode_block(block: &RecordBlock, out: &mut Vec<u8>) {
    put_all([block.log.0.into(), block.first.0, block.arrivals.len() as u64], out);
    let mut last_ms = 0;
    for Arrival { records, bytes, timestamp_ms } in block.arrivals.iter().copied() {
        // Timestamps go back only when a group's time is reset.
        put_all([records.into(), bytes.into(), timestamp_ms.wrapping_sub(last_ms)], out);
        last_ms = timestamp_ms;
    }
    out.extend_from_slice(&block.data);
}

/// Decodes the block that `entry` refers to.
pub(crate) fn decode_block(entry: &Entry, bytes: &Bytes) -> Result<RecordBlock, Flaw> {
    let block = parse_block(bytes).ok_or("a block of records is invalid")?;
    if entry.start != (block.log, block.first) || entry.end != (block.log, block.end()) {
        return Err("a block's records differ from those that the manifest lists");
    }
    Ok(block)
}

pub(super) fn parse_block(bytes: &Bytes) -> Option<RecordBlock> {
    let from = &mut Reader::new(bytes);
    let (log, first, count) = (LogId(take(from)?), Position(take(from)?), take::<usize>(from)?);
    let mut arrivals = Vec::with_capacity(count.min(bytes.len() / 3));
    let (mut end, mut size, mut timestamp_ms) = (first.0, 0, 0_u64);
    for _ in 0..count {
        let (records, bytes): (u32, u32) = (take(from)?, take(from)?);
        timestamp_ms = timestamp_ms.wrapping_add(take(from)?);
        (end, size) = (end.checked_add(records.into())?, size + bytes as usize);
        arrivals.push(Arrival { records, bytes, timestamp_ms });
    }
    let block = RecordBlock { log, first, arrivals, data: bytes.slice_ref(from.rest()) };
    let is_framed =
        |bytes| !CompressedBlock::begins(bytes) || CompressedBlock::parse(bytes).is_ok();
    (size == block.data.len() && block.iter().all(|(_, _, bytes)| is_framed(bytes)))
        .then_some(block)
}
