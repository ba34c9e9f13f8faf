//! Decompresses the records of a batch, and stops at the size of the largest append.

use std::borrow::Cow;
use std::fmt::Display;
use std::io::Read;

use loggos_protocol::LARGE_APPEND_BYTES_MAX;

use crate::error::{Code, Failure};

/// Java's client frames Snappy with this magic number, followed by two versions.
const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";
const XERIAL_HEADER_SIZE: usize = 16;

pub(super) fn too_large() -> Failure {
    Code::MessageTooLarge.because(format!(
        "the batch takes more than {LARGE_APPEND_BYTES_MAX} bytes uncompressed; lower batch.size"
    ))
}

fn undecodable(error: impl Display) -> Failure {
    Code::InvalidRecord.because(format!("the batch cannot be decompressed: {error}"))
}

pub(super) fn decompress(codec: u16, bytes: &[u8]) -> Result<Cow<'_, [u8]>, Failure> {
    let inflated = match codec {
        0 => return Ok(Cow::Borrowed(bytes)),
        1 => read_bounded(&mut flate2::bufread::MultiGzDecoder::new(bytes)),
        2 => snappy(bytes),
        3 => read_bounded(&mut lz4_flex::frame::FrameDecoder::new(bytes)),
        4 => zstd(bytes),
        _ => Err(Code::UnsupportedCompressionType.because(format!("codec {codec} is unknown"))),
    };
    inflated.map(Cow::Owned)
}

fn read_bounded(decoder: &mut dyn Read) -> Result<Vec<u8>, Failure> {
    let mut out = Vec::new();
    decoder.take(LARGE_APPEND_BYTES_MAX as u64 + 1).read_to_end(&mut out).map_err(undecodable)?;
    if out.len() > LARGE_APPEND_BYTES_MAX { Err(too_large()) } else { Ok(out) }
}

/// Works in one pass, because the streaming decoder allocates the window that a frame asks for.
fn zstd(bytes: &[u8]) -> Result<Vec<u8>, Failure> {
    use zstd::zstd_safe::zstd_sys::ZSTD_ErrorCode::ZSTD_error_dstSize_tooSmall;

    let mut out = Vec::with_capacity(LARGE_APPEND_BYTES_MAX);
    match zstd::zstd_safe::decompress(&mut out, bytes) {
        Ok(_) => Ok(out),
        Err(code) if code.wrapping_neg() == ZSTD_error_dstSize_tooSmall as usize => {
            Err(too_large())
        }
        Err(code) => Err(undecodable(zstd::zstd_safe::get_error_name(code))),
    }
}

fn snappy(bytes: &[u8]) -> Result<Vec<u8>, Failure> {
    let mut out = Vec::new();
    if !bytes.starts_with(XERIAL_MAGIC) {
        return snappy_block(bytes, &mut out).map(|()| out);
    }
    let truncated = || undecodable("a Snappy block is truncated");
    let mut rest = bytes.get(XERIAL_HEADER_SIZE..).ok_or_else(truncated)?;
    while !rest.is_empty() {
        let size;
        (size, rest) = rest.split_first_chunk().ok_or_else(truncated)?;
        let block = rest.split_off(..u32::from_be_bytes(*size) as usize).ok_or_else(truncated)?;
        snappy_block(block, &mut out)?;
    }
    Ok(out)
}

fn snappy_block(block: &[u8], out: &mut Vec<u8>) -> Result<(), Failure> {
    let start = out.len();
    let end = start + snap::raw::decompress_len(block).map_err(undecodable)?;
    if end > LARGE_APPEND_BYTES_MAX {
        return Err(too_large());
    }
    out.resize(end, 0);
    snap::raw::Decoder::new().decompress(block, &mut out[start..]).map(drop).map_err(undecodable)
}
