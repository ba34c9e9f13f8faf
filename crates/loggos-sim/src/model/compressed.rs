//! Rewrites a batch without compression. The model sees only that form, so every check also shows
//! that compression changes neither the state nor any reply.

use loggos_base::records::CompressedBlock;
use loggos_protocol::kafka::StoredBatch;
use loggos_protocol::push_lost_record;
use loggos_protocol::sparse::SparseBlock;

use super::batch::{
    Bytes, PART, read_guard, read_part, read_part_count, read_producer, read_relocate_head,
};

const APPEND: u8 = 1;
const RELOCATE: u8 = 9;

/// The batch with all of its records decompressed, or `None` if it has no compressed ones.
/// `on_batch` is called with each Kafka batch that is appended.
pub(crate) fn decompress(
    value: &[u8],
    mut on_batch: impl FnMut(StoredBatch<'_>),
) -> Result<Option<Vec<u8>>, String> {
    let Some((header, commands)) = value.split_at_checked(40) else { return Ok(None) };
    let (mut plain, mut commands, mut has_changed) = (header.to_vec(), Bytes(commands), false);
    while let [kind, flags, ..] = *commands.0 {
        if kind == PART {
            let before = commands.0;
            read_part(&mut commands)?;
            plain.extend_from_slice(&before[..before.len() - commands.0.len()]);
            continue;
        }
        plain.extend_from_slice(commands.take(28)?);
        let (size_at, size) = (plain.len(), commands.number(4)? as usize);
        plain.extend_from_slice(&[0; 4]);
        plain.extend_from_slice(commands.take(8 * flags.count_ones() as usize)?);
        let block_at = plain.len();
        let mut block = Bytes(&commands.take(size.next_multiple_of(8))?[..size]);
        let records_at = match kind {
            APPEND => {
                let mut records = Bytes(block.0);
                read_part_count(&mut records)?;
                read_guard(&mut records)?;
                read_producer(&mut records)?;
                size - records.0.len()
            }
            RELOCATE => {
                let mut rest = Bytes(block.0.get(16..).unwrap_or_default());
                read_relocate_head(&mut rest)?.0 + size - rest.0.len()
            }
            _ => size,
        };
        plain.extend_from_slice(block.take(records_at)?);
        if let Some(batch) = StoredBatch::parse(block.0).filter(|_| kind == APPEND) {
            on_batch(batch);
        }
        has_changed |= decompress_records(block, &mut plain)?;
        set_size(&mut plain, size_at, block_at);
        plain.resize(plain.len().next_multiple_of(8), 0);
    }
    set_size(&mut plain, 16, 0);
    Ok(has_changed.then_some(plain))
}

/// Appends the records of `block` to `plain`, with a placeholder at each position of a gap. Returns
/// whether any were compressed.
pub(super) fn decompress_records(
    mut block: Bytes<'_>,
    plain: &mut Vec<u8>,
) -> Result<bool, String> {
    let mut has_compressed = false;
    while !block.0.is_empty() {
        let length = Bytes(block.0).number(4)?;
        let piece = block.take(4 + (length & 0x3fff_ffff) as usize)?;
        if let Some(sparse) = SparseBlock::parse(piece) {
            let survivors = sparse.decode().ok_or("a block with gaps is malformed")?;
            let mut survivors = survivors.iter().peekable();
            for offset in 0..sparse.positions {
                match survivors.next_if(|(at, _)| *at == offset) {
                    Some((_, record)) => plain.extend_from_slice(record),
                    None => push_lost_record(plain),
                }
            }
            has_compressed = true;
        } else if length >> 30 == 1 {
            let result = CompressedBlock::parse(piece).and_then(|of| of.decompress(plain));
            result.map_err(|error| error.to_string())?;
            has_compressed = true;
        } else {
            plain.extend_from_slice(piece);
        }
    }
    Ok(has_compressed)
}

/// Writes the number of bytes from `start` on into the field at `field_at`.
fn set_size(bytes: &mut [u8], field_at: usize, start: usize) {
    let size = (bytes.len() - start) as u32;
    bytes[field_at..][..4].copy_from_slice(&size.to_le_bytes());
}
