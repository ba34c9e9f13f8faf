//! The buffer that a connection reuses to assemble large replies.
//!
//! With a new buffer for each reply, the allocator would return the pages to the kernel every time,
//! and a scan would spend half of the client's time getting them back. Each connection therefore
//! keeps one buffer, as large as its largest reply.

use std::sync::{Arc, Mutex, PoisonError};

use loggos_protocol::PayloadBuffer;

/// Holds the buffer between two answers.
#[derive(Clone, Debug, Default)]
pub(crate) struct SpareBuffer(Arc<Mutex<Vec<u8>>>);

impl SpareBuffer {
    fn swap(&self, bytes: &mut Vec<u8>) {
        std::mem::swap(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner), bytes);
    }
}

/// The buffer while it is in use. It goes back when it is dropped.
#[derive(Debug)]
pub(crate) struct ReusedBuffer {
    bytes: Vec<u8>,
    spare: SpareBuffer,
}

impl PayloadBuffer for ReusedBuffer {
    type Source = SpareBuffer;

    fn take(spare: &SpareBuffer, size: usize) -> ReusedBuffer {
        let mut bytes = Vec::new();
        spare.swap(&mut bytes);
        if bytes.len() < size {
            bytes = vec![0; size];
        }
        ReusedBuffer { bytes, spare: spare.clone() }
    }

    fn payload(&self, size: usize) -> &[u8] {
        &self.bytes[..size]
    }

    fn payload_mut(&mut self, size: usize) -> &mut [u8] {
        &mut self.bytes[..size]
    }
}

impl Drop for ReusedBuffer {
    fn drop(&mut self) {
        self.spare.swap(&mut self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_is_used_again_and_grows() {
        let spare = SpareBuffer::default();
        ReusedBuffer::take(&spare, 3).payload_mut(3).fill(7);
        assert_eq!(ReusedBuffer::take(&spare, 2).payload(2), [7, 7]);
        assert_eq!(ReusedBuffer::take(&spare, 4).payload(4), [0; 4]);
    }
}
