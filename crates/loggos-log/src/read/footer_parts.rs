//! Collects an index footer from several reads, because it may be larger than a buffer. Pure; used
//! by the reader and the scrub, which verify the whole footer afterwards.

use loggos_base::memory::BUFFER_BYTES_MAX;

use crate::index::segment::Segment;

/// The beginning of a footer, as far as it has been read.
#[derive(Debug, Default)]
pub(crate) struct FooterParts(Vec<u8>);

impl FooterParts {
    /// The offset and the size of the next read.
    pub(crate) fn next_read(&self, segment: &Segment, segment_bytes: u64) -> (u64, usize) {
        let offset = segment.footer_offset(segment_bytes) + self.0.len() as u64;
        (offset, self.missing_bytes(segment).min(BUFFER_BYTES_MAX))
    }

    /// Appends the bytes of a completed read. Returns the collected footer after the last part or a
    /// short read.
    pub(crate) fn add(&mut self, bytes: &[u8], segment: &Segment) -> Option<Vec<u8>> {
        self.0.reserve_exact(self.missing_bytes(segment));
        self.0.extend_from_slice(bytes);
        let has_ended = bytes.len() < BUFFER_BYTES_MAX || self.missing_bytes(segment) == 0;
        has_ended.then(|| std::mem::take(&mut self.0))
    }

    fn missing_bytes(&self, segment: &Segment) -> usize {
        segment.footer_bytes as usize - self.0.len()
    }
}
