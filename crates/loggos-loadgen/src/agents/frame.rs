//! Message framing: a magic number, two lengths, JSON, and a binary payload.
//!
//! Used by both ends. The reader limits the size of a message.

use std::io::{Read, Write};
use std::time::Duration;

use super::channel::Channel;
use super::{FrameError, Message, PARTS};
use crate::histogram::INTERCHANGE_BYTES_MAX;

const MAGIC: [u8; 4] = *b"LGB1";
const HEAD_BYTES: usize = 12;

/// How large a message may be, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    pub json: usize,
    pub blob: usize,
}

/// The bounds for handshake messages, which are small because the sender is unauthenticated.
pub(super) const HANDSHAKE: Bounds = Bounds { json: 4 * 1024, blob: 0 };
/// The bounds for a `Run` message, which holds up to 10,000 log ids and a few addresses.
pub(super) const PART: Bounds = Bounds { json: 1024 * 1024, blob: 0 };
/// The bounds for an agent's statistics, which include five histograms.
pub(super) const COUNTS: Bounds = Bounds { json: 64 * 1024, blob: PARTS * INTERCHANGE_BYTES_MAX };

/// Writes `message` followed by `blob`, within `timeout`.
pub(super) fn write_within(
    stream: &Channel,
    message: &Message,
    blob: &[u8],
    timeout: Duration,
) -> Result<(), FrameError> {
    stream.within(timeout, |stream| write_message(stream, message, blob))
}

/// Reads a message and its binary payload, within `bounds` and `timeout`.
pub(super) fn read_within(
    stream: &Channel,
    bounds: Bounds,
    timeout: Duration,
) -> Result<(Message, Vec<u8>), FrameError> {
    stream.within(timeout, |stream| read_message(stream, bounds))
}

/// Writes `message` followed by `blob` from a single buffer.
pub(super) fn write_message(
    mut stream: impl Write,
    message: &Message,
    blob: &[u8],
) -> Result<(), FrameError> {
    let mut bytes = vec![0; HEAD_BYTES];
    serde_json::to_writer(&mut bytes, message)?;
    let json_size = (bytes.len() - HEAD_BYTES) as u32;
    bytes[..4].copy_from_slice(&MAGIC);
    bytes[4..8].copy_from_slice(&json_size.to_le_bytes());
    bytes[8..12].copy_from_slice(&(blob.len() as u32).to_le_bytes());
    bytes.extend_from_slice(blob);
    stream.write_all(&bytes)?;
    Ok(stream.flush()?)
}

/// Reads a message and its binary payload, within `bounds`.
pub(super) fn read_message(
    mut stream: impl Read,
    bounds: Bounds,
) -> Result<(Message, Vec<u8>), FrameError> {
    let mut head = [0; HEAD_BYTES];
    stream.read_exact(&mut head)?;
    if head[..4] != MAGIC {
        return Err(FrameError::Magic);
    }
    let size_at = |at: usize| u32::from_le_bytes(std::array::from_fn(|i| head[at + i])) as usize;
    for (size, limit) in [(size_at(4), bounds.json), (size_at(8), bounds.blob)] {
        if size > limit {
            return Err(FrameError::TooLarge { size, limit });
        }
    }
    let mut json = vec![0; size_at(4)];
    stream.read_exact(&mut json)?;
    let mut blob = vec![0; size_at(8)];
    stream.read_exact(&mut blob)?;
    Ok((serde_json::from_slice(&json)?, blob))
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::net::{TcpListener, TcpStream};
    use std::time::Instant;

    use super::super::VERSION;
    use super::*;

    fn pair() -> (Channel, Channel) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        (Channel::new(near), Channel::new(listener.accept().unwrap().0))
    }

    fn is_late<T>(result: &Result<T, FrameError>) -> bool {
        matches!(result, Err(FrameError::Io(error)) if error.kind() == ErrorKind::TimedOut)
    }

    #[test]
    fn a_message_that_comes_byte_by_byte_is_late_though_each_byte_is_not() {
        let (reader, writer) = pair();
        let (timeout, spacing) = (Duration::from_millis(500), Duration::from_millis(20));
        let (sender, ended) = std::sync::mpsc::sync_channel::<()>(0);
        let trickle = std::thread::spawn(move || {
            // Announce a long message, then trickle it one byte at a time.
            let head = [b"LGB1".as_slice(), &4096u32.to_le_bytes(), &0u32.to_le_bytes()].concat();
            for byte in head.into_iter().chain(std::iter::repeat(b' ')) {
                (&writer.socket).write_all(&[byte]).unwrap();
                // Pause between bytes, and stop once the reader is done.
                if ended.recv_timeout(spacing)
                    == Err(std::sync::mpsc::RecvTimeoutError::Disconnected)
                {
                    return;
                }
            }
        });
        let begin = Instant::now();
        let read = read_within(&reader, HANDSHAKE, timeout);
        assert!(is_late(&read), "{read:?}");
        assert!(begin.elapsed() >= timeout);
        drop(sender);
        trickle.join().unwrap();
    }

    #[test]
    fn a_reader_that_takes_nothing_makes_the_writer_late() {
        let (writer, reader) = pair();
        // Larger than the send and receive buffers together.
        let blob = vec![0; 64 * 1024 * 1024];
        let hello = Message::Hello { version: VERSION };
        let written = write_within(&writer, &hello, &blob, Duration::from_millis(100));
        assert!(is_late(&written), "{written:?}");
        drop(reader);
    }

    #[test]
    fn a_message_in_time_is_read_and_what_announces_too_much_is_not() {
        let (near, far) = pair();
        let timeout = Duration::from_mins(1);
        write_within(&near, &Message::Ready { workers: 3 }, &[], timeout).unwrap();
        let (read, _) = read_within(&far, HANDSHAKE, timeout).unwrap();
        assert!(matches!(read, Message::Ready { workers: 3 }), "{read:?}");
        write_within(&near, &Message::Ready { workers: 3 }, b"x", timeout).unwrap();
        let read = read_within(&far, HANDSHAKE, timeout);
        assert!(matches!(read, Err(FrameError::TooLarge { size: 1, limit: 0 })), "{read:?}");
    }
}
