//! A block of records: its log and first position, its arrivals, and the records' bytes.

use bytes::Bytes;
use loggos_base::records::{CompressedBlock, Compression, Records, push_compressed};
use loggos_base::{LogId, Position};
use loggos_io::tier::{Arrival, RecordBlock};
use loggos_protocol::kafka::StoredBatch;
use loggos_protocol::kv::Reader;
use loggos_protocol::sparse::SparseBlock;

use super::entry::Entry;
use super::{Flaw, put_all, take};

pub(crate) fn encode_block(block: &RecordBlock, out: &mut Vec<u8>) {
    put_all([block.log.0.into(), block.first.0, block.arrivals.len() as u64], out);
    let mut last_ms = 0;
    for Arrival { records, bytes, timestamp_ms } in block.arrivals.iter().copied() {
        // Store the difference from the previous timestamp. It wraps if timestamps go back, which
        // happens only when a group's time is reset.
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

/// Removes the records below `first`.
pub(crate) fn trim_block(block: RecordBlock, first: Position) -> Result<RecordBlock, Flaw> {
    if first <= block.first {
        return Ok(block);
    }
    let (mut arrivals, mut data) = (Vec::new(), Vec::new());
    for (start, Arrival { records, timestamp_ms, .. }, bytes) in block.iter() {
        let (trimmed, before) =
            (first.0.saturating_sub(start.0).min(records.into()) as u32, data.len());
        match trimmed {
            0 => data.extend_from_slice(bytes),
            _ if trimmed == records => continue,
            _ => push_rest(bytes, trimmed, &mut data).ok_or("a block's records are invalid")?,
        }
        arrivals.push(Arrival {
            records: records - trimmed,
            bytes: (data.len() - before) as u32,
            timestamp_ms,
        });
    }
    Ok(RecordBlock { log: block.log, first, arrivals, data: data.into() })
}

/// Appends to `out` the records of `arrival` (records that arrived together), except the first
/// `trimmed`. A Kafka batch must be served as it was sent, so its trimmed records are only hidden.
fn push_rest(arrival: &[u8], trimmed: u32, out: &mut Vec<u8>) -> Option<()> {
    if let Some(batch) = StoredBatch::parse(arrival) {
        let rest = trimmed..batch.block.records;
        return (!rest.is_empty()).then(|| batch.push_slice(rest, out));
    }
    if let Some(sparse) = SparseBlock::parse(arrival) {
        return (trimmed < sparse.positions)
            .then(|| sparse.push_slice(trimmed..sparse.positions, out))?
            .map(drop);
    }
    let mut plain = Vec::new();
    let (codec, mut records) = if CompressedBlock::begins(arrival) {
        let compressed = CompressedBlock::parse(arrival).ok()?;
        compressed.decompress(&mut plain).ok()?;
        (compressed.codec, Records::new(&plain))
    } else {
        (Compression::None, Records::new(arrival))
    };
    records.nth(trimmed as usize - 1)?.ok()?;
    push_compressed(out, codec, records.rest());
    Some(())
}
