//! Decodes received chunks into frames. A frame that lies within one chunk is not copied.
//!
//! Bounded memory: between two calls a decoder holds at most one head (header and meta) and one
//! payload buffer, the latter only once the head has passed its checksum.

use crate::checksum::Checksum;
use crate::error::WireError;
use crate::frame::{FRAME_HEADER_SIZE, Header, check_start};
use crate::ids::GroupId;
use crate::kind::FrameKind;
use crate::limits::{HUGE_PAYLOAD_SIZE_MAX, META_SIZE_MAX, PAYLOAD_SIZE_MAX};

/// A buffer for assembling a payload that spans chunks: a `Vec`, or one from the caller's pool.
pub trait PayloadBuffer: Sized {
    /// The source of buffers, such as a pool.
    type Source;
    /// A buffer for a payload of `size` bytes (at most the decoder's limit).
    fn take(source: &Self::Source, size: usize) -> Self;
    /// The payload's `size` bytes.
    fn payload(&self, size: usize) -> &[u8];
    /// The payload's `size` bytes, to be filled.
    fn payload_mut(&mut self, size: usize) -> &mut [u8];
}

/// For callers without a buffer pool.
impl PayloadBuffer for Vec<u8> {
    type Source = ();
    fn take(_: &(), size: usize) -> Vec<u8> {
        vec![0; size]
    }
    fn payload(&self, size: usize) -> &[u8] {
        &self[..size]
    }
    fn payload_mut(&mut self, size: usize) -> &mut [u8] {
        &mut self[..size]
    }
}

#[derive(Debug)]
enum Payload<'a, B> {
    Slice(&'a [u8]),
    Buffer(B, usize),
}

/// A complete frame whose sequence number, kind and checksums have been verified. The exception is
/// the payload checksum if [`FrameKind::has_value`] is true: the receiving node verifies that
/// during the pass it makes over the payload anyway.
#[derive(Debug)]
pub struct Frame<'a, B = Vec<u8>> {
    /// The kind given in the frame's header.
    pub kind: FrameKind,
    /// The group it belongs to.
    pub group: GroupId,
    /// The fixed fields; [`crate::FieldReader`] reads them.
    pub meta: &'a [u8],
    payload: Payload<'a, B>,
    payload_checksum: Checksum,
}

impl<B: PayloadBuffer> Frame<'_, B> {
    /// The opaque bytes after the fixed fields.
    pub fn payload(&self) -> &[u8] {
        match &self.payload {
            Payload::Slice(slice) => slice,
            Payload::Buffer(buffer, size) => buffer.payload(*size),
        }
    }

    /// The payload's checksum, as the frame states it.
    pub fn payload_checksum(&self) -> Checksum {
        self.payload_checksum
    }

    /// Returns the payload in an owned buffer, with its size. A payload borrowed from the received
    /// chunk is copied once; an assembled payload is not copied.
    pub fn into_payload(self, source: &B::Source) -> (B, usize) {
        match self.payload {
            Payload::Buffer(buffer, size) => (buffer, size),
            Payload::Slice(slice) => {
                let mut buffer = B::take(source, slice.len());
                buffer.payload_mut(slice.len()).copy_from_slice(slice);
                (buffer, slice.len())
            }
        }
    }
}

/// The header and kind of a frame whose head has been verified.
#[derive(Clone, Copy, Debug)]
struct Checked {
    header: Header,
    kind: FrameKind,
}

/// The parts of a fully received frame.
struct Ready<'c, B> {
    checked: Checked,
    /// The meta section if it is in the received chunk, or `None` if it is in the decoder's `head`.
    meta: Option<&'c [u8]>,
    payload: Payload<'c, B>,
}

/// Decodes the frames of one connection in one direction.
///
/// After an error, every later call returns the same error, because the stream has lost its
/// framing.
#[derive(Debug)]
pub struct FrameDecoder<B = Vec<u8>> {
    next_sequence: u32,
    payload_max: usize,
    checks_payloads: bool,
    /// Buffers the header and meta section of a frame that spans chunks.
    head: Vec<u8>,
    /// Set once `head` is complete and checked.
    checked: Option<Checked>,
    payload: Option<B>,
    payload_filled: usize,
    /// Whether `head` belongs to the last returned frame, and must be cleared on the next call.
    head_lent: bool,
    failed: Option<WireError>,
}

impl<B: PayloadBuffer> Default for FrameDecoder<B> {
    fn default() -> Self {
        FrameDecoder::new()
    }
}

impl FrameDecoder<Vec<u8>> {
    /// Creates a decoder for a new connection, without a buffer pool.
    pub fn plain() -> FrameDecoder<Vec<u8>> {
        FrameDecoder::new()
    }
}

impl<B: PayloadBuffer> FrameDecoder<B> {
    /// Creates a decoder for a new connection.
    pub fn new() -> FrameDecoder<B> {
        FrameDecoder {
            next_sequence: 0,
            payload_max: PAYLOAD_SIZE_MAX,
            checks_payloads: true,
            head: Vec::new(),
            checked: None,
            payload: None,
            payload_filled: 0,
            head_lent: false,
            failed: None,
        }
    }

    /// Rejects later payloads larger than `bytes_max`. No payload is needed before the handshake,
    /// and a client sends nothing larger than an append.
    pub fn limit_payload(&mut self, bytes_max: usize) {
        self.payload_max = bytes_max.min(PAYLOAD_SIZE_MAX);
    }

    /// Disables payload checksum verification, for a stream that never leaves the process.
    #[doc(hidden)]
    pub fn skip_payload_checksums(&mut self) {
        self.checks_payloads = false;
    }

    /// Raises the limit to [`HUGE_PAYLOAD_SIZE_MAX`].
    pub fn accept_huge_payloads(&mut self) {
        self.payload_max = HUGE_PAYLOAD_SIZE_MAX;
    }

    /// Whether a payload above [`PAYLOAD_SIZE_MAX`] has been partly received.
    #[inline]
    pub fn is_inside_huge_frame(&self) -> bool {
        self.checked.as_ref().is_some_and(|checked| checked.header.payload_size > PAYLOAD_SIZE_MAX)
    }

    /// The size of the payload that is being assembled, or 0.
    #[doc(hidden)]
    #[inline]
    pub fn buffered_bytes(&self) -> usize {
        self.payload.as_ref().and(self.checked).map_or(0, |checked| checked.header.payload_size)
    }

    /// Whether a frame has been partly received, so that ending the stream would truncate it.
    pub fn is_inside_frame(&self) -> bool {
        !self.head_lent && !self.head.is_empty()
    }

    /// Consumes the next frame from `rest`. Returns `None` when `rest` is exhausted and another
    /// chunk is needed.
    ///
    /// # Errors
    /// [`WireError`] if the bytes are not a valid next frame of this stream.
    pub fn next<'a, 'c: 'a>(
        &'a mut self,
        rest: &mut &'c [u8],
        source: &B::Source,
    ) -> Result<Option<Frame<'a, B>>, WireError> {
        if let Some(error) = self.failed {
            return Err(error);
        }
        let ready = match self.advance(rest, source) {
            Ok(Some(ready)) => ready,
            Ok(None) => return Ok(None),
            Err(error) => {
                self.failed = Some(error);
                self.payload = None;
                return Err(error);
            }
        };
        self.next_sequence = self.next_sequence.wrapping_add(1);
        let Checked { header, kind } = ready.checked;
        let meta = ready.meta.unwrap_or_else(|| &self.head[FRAME_HEADER_SIZE..]);
        let payload_checksum = header.payload_checksum;
        let (group, payload) = (header.group, ready.payload);
        Ok(Some(Frame { kind, group, meta, payload, payload_checksum }))
    }

    fn advance<'c>(
        &mut self,
        rest: &mut &'c [u8],
        source: &B::Source,
    ) -> Result<Option<Ready<'c, B>>, WireError> {
        if self.head_lent {
            self.head.clear();
            self.head_lent = false;
        }
        if self.head.is_empty()
            && let Some(ready) = self.whole_in_chunk(rest)?
        {
            return Ok(Some(ready));
        }
        let checked = match self.checked {
            Some(checked) => checked,
            None => match self.assemble_head(rest)? {
                Some(checked) => checked,
                None => return Ok(None),
            },
        };
        let Some(payload) = self.assemble_payload(checked, rest, source)? else {
            return Ok(None);
        };
        self.checked = None;
        self.head_lent = true;
        Ok(Some(Ready { checked, meta: None, payload }))
    }

    /// The fast path, for a frame that lies entirely within the chunk.
    fn whole_in_chunk<'c>(&self, rest: &mut &'c [u8]) -> Result<Option<Ready<'c, B>>, WireError> {
        let chunk: &'c [u8] = rest;
        let Some(bytes) = chunk.first_chunk::<FRAME_HEADER_SIZE>() else {
            check_start(chunk)?;
            return Ok(None);
        };
        let header = Header::parse(bytes, self.payload_max)?;
        let head_size = FRAME_HEADER_SIZE + header.meta_size;
        if chunk.len() < head_size + header.payload_size {
            return Ok(None);
        }
        let (head, behind) = chunk.split_at(head_size);
        let kind = header.verify(head, self.next_sequence)?;
        let (payload, behind) = behind.split_at(header.payload_size);
        self.check_payload(kind, &header, payload)?;
        *rest = behind;
        let meta = Some(&head[FRAME_HEADER_SIZE..]);
        let checked = Checked { header, kind };
        Ok(Some(Ready { checked, meta, payload: Payload::Slice(payload) }))
    }

    fn assemble_head(&mut self, rest: &mut &[u8]) -> Result<Option<Checked>, WireError> {
        if self.head.capacity() == 0 {
            self.head.reserve_exact(FRAME_HEADER_SIZE + META_SIZE_MAX);
        }
        if !self.fill_head(FRAME_HEADER_SIZE, rest) {
            check_start(&self.head)?;
            return Ok(None);
        }
        let bytes = self.head.first_chunk().expect("the head holds a whole header");
        let header = Header::parse(bytes, self.payload_max)?;
        if !self.fill_head(FRAME_HEADER_SIZE + header.meta_size, rest) {
            return Ok(None);
        }
        let kind = header.verify(&self.head, self.next_sequence)?;
        self.checked = Some(Checked { header, kind });
        Ok(self.checked)
    }

    /// Moves bytes from `rest` to `head` until it holds `size` bytes. Returns false if more are
    /// needed.
    fn fill_head(&mut self, size: usize, rest: &mut &[u8]) -> bool {
        let missing = size.saturating_sub(self.head.len());
        let (taken, behind) = rest.split_at(missing.min(rest.len()));
        self.head.extend_from_slice(taken);
        *rest = behind;
        self.head.len() >= size
    }

    fn assemble_payload<'c>(
        &mut self,
        checked: Checked,
        rest: &mut &'c [u8],
        source: &B::Source,
    ) -> Result<Option<Payload<'c, B>>, WireError> {
        let Checked { header, kind } = checked;
        let size = header.payload_size;
        if self.payload.is_none() && rest.len() >= size {
            let chunk: &'c [u8] = rest;
            let (payload, behind) = chunk.split_at(size);
            self.check_payload(kind, &header, payload)?;
            *rest = behind;
            return Ok(Some(Payload::Slice(payload)));
        }
        if rest.is_empty() {
            return Ok(None);
        }
        let mut buffer = self.payload.take().unwrap_or_else(|| B::take(source, size));
        let missing = &mut buffer.payload_mut(size)[self.payload_filled..];
        let (taken, behind) = rest.split_at(missing.len().min(rest.len()));
        missing[..taken.len()].copy_from_slice(taken);
        self.payload_filled += taken.len();
        *rest = behind;
        if self.payload_filled < size {
            self.payload = Some(buffer);
            return Ok(None);
        }
        self.payload_filled = 0;
        self.check_payload(kind, &header, buffer.payload(size))?;
        Ok(Some(Payload::Buffer(buffer, size)))
    }

    #[inline]
    fn check_payload(
        &self,
        kind: FrameKind,
        header: &Header,
        payload: &[u8],
    ) -> Result<(), WireError> {
        if kind.has_value()
            || !self.checks_payloads
            || Checksum::of(payload) == header.payload_checksum
        {
            Ok(())
        } else {
            Err(WireError::PayloadChecksum { kind })
        }
    }
}
