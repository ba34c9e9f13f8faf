//! Compresses the records of a batch that the gateway has to rebuild.

use std::io::{self, Write};

use loggos_protocol::kafka::XERIAL_HEADER;
use lz4_flex::frame::{BlockSize, FrameEncoder, FrameInfo};

use super::fields::Codec;

const SNAPPY_BLOCK_BYTES: usize = 32 << 10;
/// The highest zstd level for batches above [`LARGE_BYTES`]. Higher levels could exceed the
/// producer's timeout.
const LARGE_ZSTD_LEVEL_MAX: i32 = 9;
const LARGE_BYTES: usize = 2 << 20;

/// A compression codec and its level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Encoding {
    /// The format of the output.
    pub codec: Codec,
    /// The compression level, or `None` for the codec's default. Only gzip and zstd use it.
    pub level: Option<i32>,
}

impl Encoding {
    pub(super) fn compress(self, records: &[u8]) -> io::Result<Vec<u8>> {
        match self.codec {
            Codec::None => Ok(records.to_vec()),
            Codec::Gzip => {
                let level = self
                    .level
                    .and_then(|level| u32::try_from(level).ok())
                    .map(|level| level.clamp(1, 9));
                let mut encoder = flate2::write::GzEncoder::new(
                    Vec::new(),
                    level.map(flate2::Compression::new).unwrap_or_default(),
                );
                encoder.write_all(records)?;
                encoder.finish()
            }
            Codec::Snappy => {
                let (mut encoder, mut out) = (snap::raw::Encoder::new(), XERIAL_HEADER.to_vec());
                for block in records.chunks(SNAPPY_BLOCK_BYTES) {
                    let block = encoder.compress_vec(block)?;
                    out.extend((block.len() as u32).to_be_bytes());
                    out.extend(block);
                }
                Ok(out)
            }
            Codec::Lz4 => {
                let mut encoder = FrameEncoder::with_frame_info(
                    FrameInfo::new().block_size(BlockSize::Max64KB),
                    Vec::new(),
                );
                encoder.write_all(records)?;
                Ok(encoder.finish()?)
            }
            Codec::Zstd => {
                let level_max =
                    if records.len() > LARGE_BYTES { LARGE_ZSTD_LEVEL_MAX } else { i32::MAX };
                zstd::bulk::compress(records, self.level.unwrap_or(0).min(level_max))
            }
        }
    }
}

/// Whether Java's client can decompress `bytes`, assuming that the gateway can.
pub(super) fn is_portable(codec: Codec, bytes: &[u8]) -> bool {
    match codec {
        Codec::Lz4 => is_portable_lz4(bytes),
        Codec::Snappy => {
            bytes.starts_with(XERIAL_HEADER) || !bytes.starts_with(&XERIAL_HEADER[..8])
        }
        _ => true,
    }
}

/// Whether `bytes` are exactly one LZ4 frame with independent blocks.
fn is_portable_lz4(bytes: &[u8]) -> bool {
    const INDEPENDENT: u8 = 0x20;
    const BLOCK_CHECKSUMS: u8 = 0x10;
    const CONTENT_SIZE: u8 = 0x08;
    const CONTENT_CHECKSUM: u8 = 0x04;
    let [0x04, 0x22, 0x4d, 0x18, flags, ..] = *bytes else { return false };
    let optional = |flag: u8, size: usize| if flags & flag == 0 { 0 } else { size };
    let mut at = 7 + optional(CONTENT_SIZE, 8);
    while let Some((size, rest)) = bytes.get(at..).and_then(<[u8]>::split_first_chunk) {
        // The highest bit marks a block that is not compressed.
        match (u32::from_le_bytes(*size) & (u32::MAX >> 1)) as usize {
            0 => return flags & INDEPENDENT != 0 && rest.len() == optional(CONTENT_CHECKSUM, 4),
            size => at += size_of::<u32>() + size + optional(BLOCK_CHECKSUMS, 4),
        }
    }
    false
}
