//! Splits a batch into its records, and decompresses only as much as the next one needs.

use std::borrow::Cow;
use std::io::{self, Cursor, Read};

use flate2::bufread::GzDecoder;

use super::fields::{Codec, take_varint};

/// Java's client frames Snappy with a magic number of eight bytes, followed by two versions.
pub const XERIAL_HEADER: &[u8; 16] = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01";
const STEP_BYTES: usize = 32 << 10;
const VARINT_BYTES_MAX: usize = 10;

#[derive(Debug, thiserror::Error)]
pub enum InflateError {
    #[error("the batch cannot be decompressed: {0}")]
    Undecodable(io::Error),
    #[error("the batch is too large once it is decompressed")]
    TooLarge,
    #[error("a record of the batch is truncated")]
    Truncated,
}

impl From<io::Error> for InflateError {
    fn from(error: io::Error) -> InflateError {
        match error.kind() {
            io::ErrorKind::FileTooLarge => InflateError::TooLarge,
            _ => InflateError::Undecodable(error),
        }
    }
}

/// The records of one batch.
pub struct RecordStream<'a> {
    /// Decompressed bytes, of which the first `taken` have been returned.
    buffer: Cow<'a, [u8]>,
    taken: usize,
    /// `None` once all remaining bytes are in `buffer`.
    decoder: Option<Box<dyn Decoder + 'a>>,
    is_single_stream: bool,
    inflated_bytes: usize,
    bytes_max: usize,
}

impl<'a> RecordStream<'a> {
    /// Creates a stream over `records`, the bytes after the batch header. Reading fails if they
    /// decompress to more than `bytes_max` bytes.
    ///
    /// # Errors
    /// If there is no memory for the decoder.
    pub fn new(
        codec: Codec,
        records: Cow<'a, [u8]>,
        bytes_max: usize,
    ) -> Result<Self, InflateError> {
        let (input, mut buffer) = (Cursor::new(records), Cow::default());
        let decoder: Option<Box<dyn Decoder>> = match codec {
            Codec::None => {
                buffer = input.into_inner();
                None
            }
            Codec::Gzip => {
                Some(Box::new(GzipDecoder { member: GzDecoder::new(input), is_first: true }))
            }
            Codec::Snappy => Some(Box::new(SnappyDecoder::new(input.into_inner(), bytes_max))),
            Codec::Lz4 => Some(Box::new(lz4_flex::frame::FrameDecoder::new(input))),
            Codec::Zstd => Some(Box::new(zstd::Decoder::with_buffer(input)?)),
        };
        Ok(RecordStream {
            buffer,
            taken: 0,
            decoder,
            is_single_stream: true,
            inflated_bytes: 0,
            bytes_max,
        })
    }

    /// How much has been decompressed so far.
    pub fn inflated_bytes(&self) -> usize {
        self.inflated_bytes
    }

    /// Whether the batch held one compressed stream and nothing else. Valid only after the last
    /// record. Kafka clients differ in how they treat trailing data, and some silently skip it.
    pub fn is_single_stream(&self) -> bool {
        self.is_single_stream
    }

    /// Returns the fields of the next record, or `None` at the end of the batch.
    ///
    /// # Errors
    /// If the batch is damaged or too large. The stream must not be used after that.
    #[inline(always)]
    pub fn next_record(&mut self) -> Result<Option<&[u8]>, InflateError> {
        let mut rest = self.peek(VARINT_BYTES_MAX)?;
        let available = rest.len();
        if available == 0 {
            return Ok(None);
        }
        let Some(size) = take_varint(&mut rest).and_then(|size| usize::try_from(size).ok()) else {
            return Err(InflateError::Truncated);
        };
        self.taken += available - rest.len();
        if self.peek(size)?.len() < size {
            return Err(InflateError::Truncated);
        }
        self.taken += size;
        Ok(Some(&self.buffer[self.taken - size..self.taken]))
    }

    /// Returns at least `wanted` bytes, unless the batch ends earlier.
    #[inline(always)]
    fn peek(&mut self, wanted: usize) -> Result<&[u8], InflateError> {
        if self.buffer.len() - self.taken < wanted {
            self.inflate(wanted)?;
        }
        Ok(&self.buffer[self.taken..])
    }

    fn inflate(&mut self, wanted: usize) -> Result<(), InflateError> {
        let Some(decoder) = &mut self.decoder else { return Ok(()) };
        let buffer = self.buffer.to_mut();
        buffer.drain(..std::mem::take(&mut self.taken));
        let step =
            (wanted - buffer.len()).max(STEP_BYTES).min(self.bytes_max + 1 - self.inflated_bytes);
        buffer.reserve(step);
        let before = buffer.len();
        let read = decoder.take(step as u64).read_to_end(buffer);
        self.inflated_bytes += buffer.len() - before;
        if read? < step {
            self.is_single_stream = decoder.was_single_stream();
            self.decoder = None;
        }
        if self.inflated_bytes > self.bytes_max { Err(InflateError::TooLarge) } else { Ok(()) }
    }
}

type Input<'a> = Cursor<Cow<'a, [u8]>>;

fn is_consumed(input: &Input<'_>) -> bool {
    input.position() == input.get_ref().len() as u64
}

trait Decoder: Read {
    /// Whether the input held one compressed stream and nothing else.
    fn was_single_stream(&self) -> bool;
}

impl Decoder for lz4_flex::frame::FrameDecoder<Input<'_>> {
    fn was_single_stream(&self) -> bool {
        is_consumed(self.get_ref())
    }
}

impl Decoder for zstd::Decoder<'_, Input<'_>> {
    fn was_single_stream(&self) -> bool {
        let bytes = self.get_ref().get_ref();
        zstd::zstd_safe::find_frame_compressed_size(bytes) == Ok(bytes.len())
    }
}

impl Decoder for GzipDecoder<'_> {
    fn was_single_stream(&self) -> bool {
        self.is_first
    }
}

impl Decoder for SnappyDecoder<'_> {
    fn was_single_stream(&self) -> bool {
        true
    }
}

/// Reads consecutive gzip members.
struct GzipDecoder<'a> {
    member: GzDecoder<Input<'a>>,
    is_first: bool,
}

impl Read for GzipDecoder<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            let size = self.member.read(out)?;
            if size > 0 || out.is_empty() || is_consumed(self.member.get_ref()) {
                return Ok(size);
            }
            let rest = std::mem::take(self.member.get_mut());
            self.member.reset(rest);
            self.is_first = false;
        }
    }
}

/// Reads either one raw block, or the blocks behind an [`XERIAL_HEADER`].
struct SnappyDecoder<'a> {
    input: Cow<'a, [u8]>,
    taken: usize,
    is_framed: bool,
    block: Cursor<Vec<u8>>,
    bytes_max: usize,
}

impl<'a> SnappyDecoder<'a> {
    fn new(input: Cow<'a, [u8]>, bytes_max: usize) -> Self {
        let is_framed = input.starts_with(&XERIAL_HEADER[..8]);
        let taken = if is_framed { XERIAL_HEADER.len() } else { 0 };
        SnappyDecoder { input, taken, is_framed, block: Cursor::default(), bytes_max }
    }

    fn next_block(&mut self) -> io::Result<()> {
        let mut block = &self.input[self.taken..];
        if self.is_framed {
            let sized = block
                .split_first_chunk()
                .and_then(|(size, rest)| rest.get(..u32::from_be_bytes(*size) as usize));
            block = sized.ok_or(io::ErrorKind::UnexpectedEof)?;
            self.taken += size_of::<u32>();
        }
        self.taken += block.len();
        if snap::raw::decompress_len(block)? > self.bytes_max {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.block = Cursor::new(snap::raw::Decoder::new().decompress_vec(block)?);
        Ok(())
    }
}

impl Read for SnappyDecoder<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.block.position() == self.block.get_ref().len() as u64
            && self.taken < self.input.len()
        {
            self.next_block()?;
        }
        self.block.read(out)
    }
}
