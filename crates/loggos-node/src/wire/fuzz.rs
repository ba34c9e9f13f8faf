//! Entry points for fuzzing: arbitrary bytes in, no panic out. The targets under `fuzz/` and the
//! property tests call the same functions.

use loggos_base::limits::RECORD_BYTES_MAX;
use loggos_base::records::{Records, push_record_parts};
use loggos_base::{BlockPool, GroupId};
use loggos_protocol::{decode_hello, decode_hello_reply, decode_request, decode_response};

use super::peer::{decode_alive, decode_message};
use super::{FrameDecoder, FrameEncoder, FrameKind, META_SIZE_MAX, Request, WireError};

/// Decodes `bytes` as a stream received in chunks of `chunk_size` bytes (at least 1), and tries
/// every decoder on each frame. Returns the frames seen and the error that ended the stream.
pub fn decode_stream(bytes: &[u8], chunk_size: usize) -> (usize, Option<WireError>) {
    let pool = BlockPool::new(0);
    let mut decoder = FrameDecoder::new();
    let mut count = 0;
    for mut chunk in bytes.chunks(chunk_size.max(1)) {
        loop {
            match decoder.next(&mut chunk, &pool) {
                Ok(None) => break,
                Err(error) => return (count, Some(error)),
                Ok(Some(frame)) => {
                    count += 1;
                    let _ = (decode_hello(&frame), decode_hello_reply(&frame));
                    let _ = (decode_request(&frame), decode_response(&frame));
                    let _ = decode_alive(&frame);
                    // A value's checksum is verified when it becomes a batch.
                    let message = decode_message(frame, &pool);
                    if let Err(error @ WireError::PayloadChecksum { .. }) = message {
                        return (count - 1, Some(error));
                    }
                }
            }
        }
        assert!(chunk.is_empty(), "a decoder that wants more has used up its chunk");
    }
    (count, None)
}

/// Wraps `bytes` into a valid frame (kind by the first byte, meta size by the second), so that
/// fuzzing gets past the checksums to the fields. Returns whether any decoder accepted the frame.
pub fn decode_fields(bytes: &[u8]) -> bool {
    let [kind_index, meta_share, body @ ..] = bytes else { return false };
    let kind = FrameKind::ALL[*kind_index as usize % FrameKind::ALL.len()];
    let meta_size = (body.len() * *meta_share as usize / 255).min(META_SIZE_MAX);
    let (meta, payload) = body.split_at(meta_size);
    if payload.len() > super::PAYLOAD_SIZE_MAX {
        return false;
    }
    let mut out = Vec::new();
    FrameEncoder::new().encode(kind, GroupId(0), meta, payload, &mut out);
    let pool = BlockPool::new(0);
    let mut decoder = FrameDecoder::new();
    let frame = decoder
        .next(&mut &out[..], &pool)
        .expect("a frame of a known kind decodes")
        .expect("the frame is whole");
    if let Ok(Request::Append { block, .. }) = decode_request(&frame) {
        read_records(block);
    }
    decode_hello(&frame).is_ok()
        | decode_hello_reply(&frame).is_ok()
        | decode_request(&frame).is_ok()
        | decode_response(&frame).is_ok()
        | decode_alive(&frame).is_ok()
        | decode_message(frame, &pool).is_ok()
}

/// Decodes each record of a block, and checks that encoding it again gives the same bytes.
fn read_records(block: &[u8]) {
    let fits = Records::new(block).flatten().filter(|record| record.size() <= RECORD_BYTES_MAX);
    for record in fits {
        let Ok(parts) = record.parts() else { continue };
        let mut again = Vec::new();
        push_record_parts(&mut again, &parts);
        assert_eq!(again, record.framed(), "{parts:?} can be encoded in another way");
    }
}
