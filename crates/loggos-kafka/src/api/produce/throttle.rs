//! Tracks how long a quota delays a request, and computes the throttle time for its response.

use std::time::Duration;

use loggos_gateway_common::metrics::METRICS;
use tokio::time::{Instant, sleep_until};

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Throttle {
    /// How long the request's batches have waited for the quota.
    pub(super) waited: Duration,
    /// If the last batch exceeded the quota, the time at which usage is within the quota again.
    pub(super) throttled_until: Option<Instant>,
    /// Further requests have been waiting behind this one.
    pub(crate) has_delayed_others: bool,
}

impl Throttle {
    /// The throttle time to report. A client sends nothing for this long, and Java's also extends
    /// the timeouts of its requests in flight. Time already spent waiting is included only if it
    /// delayed such requests, because the client will wait for that long a second time.
    pub(super) fn time_ms(self) -> i32 {
        let debt =
            self.throttled_until.map_or(Duration::ZERO, |at| at.duration_since(Instant::now()));
        let time = if self.has_delayed_others { self.waited + debt } else { debt };
        time.as_millis().try_into().unwrap_or(i32::MAX)
    }

    pub(crate) fn has_debt(self) -> bool {
        self.throttled_until.is_some()
    }

    pub(crate) async fn wait_until_paid(self) {
        if let Some(throttled_until) = self.throttled_until {
            METRICS.throttles.inc();
            sleep_until(throttled_until).await;
        }
    }
}
