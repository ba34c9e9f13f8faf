//! Reuses the buffers of large replies.
//!
//! Owned by [`super::clients`]. The allocator gives a freed megabyte back to the kernel, so every
//! page of the next reply would fault: with four scans that costs a third of the group's thread.
//!
//! Guarantee: it keeps at most [`BUFFERS_MAX`] buffers, whatever the number of connections.

use loggos_base::limits::MIB;

use crate::node::SPARE_BUFFER_BYTES_MAX;

/// Enough for four concurrent readers, each filling one buffer while another is being sent.
const BUFFERS_MAX: usize = 8;
const BUFFER_BYTES_MAX: usize = 2 * MIB;

/// A shared pool of empty buffers that are too large to keep for each connection.
#[derive(Debug, Default)]
pub(super) struct ReplyBuffers {
    spare: Vec<Vec<u8>>,
}

impl ReplyBuffers {
    /// Returns an empty buffer, reusing a pooled allocation if there is one.
    pub(super) fn take(&mut self) -> Vec<u8> {
        self.spare.pop().unwrap_or_default()
    }

    /// Keeps the allocation of a finished `buffer` for reuse, if it is large.
    pub(super) fn reclaim(&mut self, buffer: &mut Vec<u8>) {
        let is_large = (SPARE_BUFFER_BYTES_MAX + 1..=BUFFER_BYTES_MAX).contains(&buffer.capacity());
        if is_large && self.spare.len() < BUFFERS_MAX {
            buffer.clear();
            self.spare.push(std::mem::take(buffer));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_a_few_large_buffers_and_none_of_their_bytes() {
        let mut buffers = ReplyBuffers::default();
        for bytes in [100, 3 * MIB].into_iter().chain([MIB; BUFFERS_MAX + 1]) {
            buffers.reclaim(&mut vec![7; bytes]);
        }
        for _ in 0..BUFFERS_MAX {
            let buffer = buffers.take();
            assert_eq!((buffer.len(), buffer.capacity()), (0, MIB));
        }
        assert_eq!(buffers.take().capacity(), 0);
    }
}
