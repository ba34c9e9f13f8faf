//! Counts the distinct logs of a batch.

use loggos_base::{IdMap, LogId};

/// A set of log numbers, stored as 64-bit bitmaps. The numbers are dense, so few are needed.
#[derive(Debug, Default)]
pub(crate) struct LogSet {
    words: IdMap<u32, u64>,
    len: usize,
}

impl LogSet {
    #[inline]
    pub(crate) fn insert(&mut self, log: LogId) {
        let word = self.words.entry(log.0 / u64::BITS).or_default();
        let bit = 1 << (log.0 % u64::BITS);
        self.len += usize::from(*word & bit == 0);
        *word |= bit;
    }

    #[inline]
    pub(crate) fn extend(&mut self, logs: impl IntoIterator<Item = LogId>) {
        logs.into_iter().for_each(|log| self.insert(log));
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn clear(&mut self) {
        self.words.clear();
        self.len = 0;
    }
}

impl FromIterator<LogId> for LogSet {
    fn from_iter<I: IntoIterator<Item = LogId>>(logs: I) -> LogSet {
        let mut set = LogSet::default();
        set.extend(logs);
        set
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_each_log_once() {
        let mut set = LogSet::from_iter([1, 65, 63, 64, 1, u32::MAX, 65].map(LogId));
        assert_eq!(set.len(), 5);
        set.clear();
        set.insert(LogId(1));
        assert_eq!(set.len(), 1);
    }
}
