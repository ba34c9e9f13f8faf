//! The buffers that a connection reuses to assemble large replies.
//!
//! With a new buffer for each reply, the allocator would return the pages to the kernel every time,
//! and a scan would spend half of the client's time getting them back. Each connection therefore
//! keeps the buffers of its last few large replies.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use loggos_protocol::PayloadBuffer;

/// Smaller replies are copied, so that their records do not keep a large buffer alive.
pub(crate) const SHARED_BYTES_MIN: usize = 256 << 10;
const SPARE_MAX: usize = 8;
const SPARE_BYTES_MAX: usize = 2 << 20;

/// A shared pool of unused buffers.
#[derive(Clone, Debug, Default)]
pub(crate) struct BufferPool(Arc<Mutex<Vec<Vec<u8>>>>);

impl BufferPool {
    fn lock(&self) -> MutexGuard<'_, Vec<Vec<u8>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes a buffer from the pool without clearing it, or returns an empty one.
    pub(crate) fn take(&self) -> Vec<u8> {
        self.lock().pop().unwrap_or_default()
    }

    pub(crate) fn lend(&self, bytes: Vec<u8>) -> ReusedBuffer {
        ReusedBuffer { bytes, spare: self.clone() }
    }
}

/// A buffer that returns to its pool when dropped.
#[derive(Debug)]
pub(crate) struct ReusedBuffer {
    bytes: Vec<u8>,
    spare: BufferPool,
}

impl PayloadBuffer for ReusedBuffer {
    type Source = BufferPool;

    fn take(spare: &BufferPool, size: usize) -> ReusedBuffer {
        let mut bytes = spare.take();
        if bytes.len() < size {
            bytes = vec![0; size];
        }
        spare.lend(bytes)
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
        let mut spare = self.spare.lock();
        if spare.len() < SPARE_MAX && self.bytes.capacity() <= SPARE_BYTES_MAX {
            spare.push(std::mem::take(&mut self.bytes));
        }
    }
}

impl AsRef<[u8]> for ReusedBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_is_used_again_and_grows() {
        let spare = BufferPool::default();
        ReusedBuffer::take(&spare, 3).payload_mut(3).fill(7);
        assert_eq!(ReusedBuffer::take(&spare, 2).payload(2), [7, 7]);
        assert_eq!(ReusedBuffer::take(&spare, 4).payload(4), [0; 4]);
    }
}
