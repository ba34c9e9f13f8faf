//! Decides when the buffers of a round grow. Does no I/O.
//!
//! Equally busy logs fill their buffers at the same rate. If all of them doubled at the same sizes,
//! a few turns would copy the whole round and touch twice as much fresh memory, while appends wait.
//! So the logs are divided among several series of capacities, and only a few grow at a time.

const SERIES_COUNT: usize = 64;

/// The capacities through which a log's buffers grow: `unit` bytes times a power of two.
#[derive(Clone, Copy, Debug)]
pub(super) struct Growth {
    unit: usize,
}

impl Growth {
    /// Returns all series in turn, without end. Together they cover one doubling evenly.
    pub(super) fn staggered() -> impl Iterator<Item = Growth> {
        (SERIES_COUNT..2 * SERIES_COUNT).map(|unit| Growth { unit }).cycle()
    }

    /// Makes room for `additional` items. Does nothing if the buffer is empty, so that a log with a
    /// single append gets no more memory than it needs.
    pub(super) fn reserve<T>(self, buffer: &mut Vec<T>, additional: usize) {
        let needed = buffer.len() + additional;
        if !buffer.is_empty() && needed > buffer.capacity() {
            let units = (needed * size_of::<T>()).div_ceil(self.unit).next_power_of_two();
            buffer.reserve_exact(units * self.unit / size_of::<T>() - buffer.len());
        }
    }
}
