//! Assembles incoming frames directly in the aligned memory that their batch will use.

use loggos_base::{Batch, BlockBuf, BlockPool};
use loggos_protocol::{PayloadStamp, WireError};

/// A frame whose payload may become a [`Batch`].
pub(crate) type Frame<'a, B = BlockBuf> = loggos_protocol::Frame<'a, B>;

/// Decodes the frames of one connection of a node.
pub type FrameDecoder<B = BlockBuf> = loggos_protocol::FrameDecoder<B>;

/// Converts the payload into a batch, or into the no-op if it is empty. Copies the bytes only if
/// the frame borrows them from the receive buffer.
///
/// # Errors
/// The payload's checksum does not match.
pub(super) fn into_batch(frame: Frame<'_>, pool: &BlockPool) -> Result<Batch, WireError> {
    let (kind, checksum) = (frame.kind, frame.payload_checksum());
    let batch = if frame.payload().is_empty() {
        Batch::noop()
    } else {
        let (buffer, size) = frame.into_payload(pool);
        Batch::seal(buffer, size)
    };
    if batch.checksum() == checksum { Ok(batch) } else { Err(WireError::PayloadChecksum { kind }) }
}

/// The size and checksum of a sealed batch, without recomputing the checksum.
pub(super) fn stamp_of(batch: &Batch) -> PayloadStamp {
    PayloadStamp { size: batch.value_size(), checksum: batch.checksum() }
}
