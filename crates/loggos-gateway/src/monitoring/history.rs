//! The last hour of the cluster's throughput, latency, lag and disk use, kept in memory.

mod sample;

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

pub(crate) use sample::Sample;

use crate::common::limits::HISTORY_SAMPLES_MAX;

/// The newest samples, in the order of their timestamps.
#[derive(Debug, Default)]
pub(crate) struct History(Mutex<VecDeque<Sample>>);

impl History {
    pub(crate) fn push(&self, sample: Sample) {
        let mut samples = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // The clock may have been set back.
        samples.retain(|kept| kept.timestamp_ms < sample.timestamp_ms);
        if samples.len() == HISTORY_SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(sample);
    }

    pub(crate) fn samples(&self) -> Vec<Sample> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).iter().cloned().collect()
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
    fn only_the_newest_samples_are_kept() {
        assert_eq!(kept(0..1000), Vec::from_iter(640..1000));
    }

    #[test]
    fn samples_stay_in_order_when_the_clock_is_set_back() {
        assert_eq!(kept([10, 20, 30, 15, 25]), [10, 15, 25]);
    }
}
