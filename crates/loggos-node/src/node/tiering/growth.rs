//! Decides when the buffers of a round grow. Does no I/O.
//!
//! Equally busy logs fill their buffers at the same rate. If all of them doubled at the same sizes,
//! a few turns would copy the whole round and touch twice as much fresh memory, while appends wait.
//! So each buffer doubles at sizes of its own.

/// The number of different series of sizes.
const SERIES_COUNT: usize = 64;

/// The series of capacities through which one buffer grows: `unit` times a power of two.
#[derive(Clone, Copy, Debug)]
pub(super) struct Growth {
    unit: usize,
}

impl Growth {
    /// Returns a series for each buffer. Their sizes are spread evenly over one doubling.
    pub(super) fn staggered() -> impl Iterator<Item = Growth> {
        (SERIES_COUNT..2 * SERIES_COUNT).map(|unit| Growth { unit }).cycle()
    }

    /// Makes room for `additional` bytes. An empty buffer is left alone, so that a log with a
    /// single append gets no more memory than it needs.
    pub(super) fn reserve(self, buffer: &mut Vec<u8>, additional: usize) {
        let needed = buffer.len() + additional;
        if !buffer.is_empty() && needed > buffer.capacity() {
            let capacity = self.unit * needed.div_ceil(self.unit).next_power_of_two();
            buffer.reserve_exact(capacity - buffer.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equally_busy_logs_do_not_grow_at_the_same_time() {
        const LOGS: usize = 256;
        for record_bytes in [10, 100, 1004, 4096] {
            let record = vec![0; record_bytes];
            let mut buffers = Vec::from_iter(Growth::staggered().take(LOGS).map(|it| (it, vec![])));
            for pass in 0..70 {
                let mut copied = 0;
                for (growth, buffer) in &mut buffers {
                    let (size, capacity) = (buffer.len(), buffer.capacity());
                    growth.reserve(buffer, record_bytes);
                    buffer.extend_from_slice(&record);
                    copied += if buffer.capacity() > capacity { size } else { 0 };
                    assert!(buffer.capacity() <= 2 * buffer.len().max(SERIES_COUNT));
                }
                // Buffers that double together would copy 64 times the new bytes in one pass.
                assert!(copied <= 3 * LOGS * record_bytes, "pass {pass} copies {copied} bytes");
            }
        }
    }
}
