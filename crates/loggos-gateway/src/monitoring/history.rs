//! The last hour of the cluster's throughput, latency, lag and disk use, kept in memory.

mod sample;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

pub(crate) use sample::Sample;

use crate::common::limits::HISTORY_SAMPLES_MAX;

/// The newest samples, in the order of their timestamps.
#[derive(Debug, Default)]
pub(crate) struct History {
    samples: Mutex<VecDeque<Sample>>,
    /// For how many more intervals the last request counts as recent.
    wanted: AtomicUsize,
}

impl History {
    pub(crate) fn push(&self, sample: Sample) {
        let mut samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
        // The clock may have been set back.
        samples.retain(|kept| kept.timestamp_ms < sample.timestamp_ms);
        if samples.len() == HISTORY_SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(sample);
    }

    /// Counts one interval, and returns whether the samples were requested within the last hour.
    pub(crate) fn take_demand(&self) -> bool {
        // Only the sampling task subtracts, so the counter cannot wrap.
        let is_wanted = self.wanted.load(Ordering::Relaxed) > 0;
        self.wanted.fetch_sub(is_wanted.into(), Ordering::Relaxed);
        is_wanted
    }

    pub(crate) fn samples(&self) -> Vec<Sample> {
        self.wanted.store(HISTORY_SAMPLES_MAX, Ordering::Relaxed);
        self.samples.lock().unwrap_or_else(PoisonError::into_inner).iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use loggos_client::ClusterStatus;

    use super::*;

    fn kept(timestamps: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let (history, status) = (History::default(), ClusterStatus::default());
        for timestamp_ms in timestamps {
            history.push(Sample::between(&status, &status, timestamp_ms));
        }
        history.samples().iter().map(|sample| sample.timestamp_ms).collect()
    }

    #[test]
    fn a_request_keeps_the_sampling_going_for_an_hour() {
        let history = History::default();
        assert!(!history.take_demand());
        history.samples();
        assert_eq!((0..1000).filter(|_| history.take_demand()).count(), 360);
    }

    #[test]
    fn only_the_newest_samples_are_kept() {
        assert_eq!(kept(0..1000), Vec::from_iter(640..1000));
    }

    #[test]
    fn samples_stay_in_order_when_the_clock_is_set_back() {
        assert_eq!(kept([10, 20, 30, 15, 25]), [10, 15, 25]);
    }
}
