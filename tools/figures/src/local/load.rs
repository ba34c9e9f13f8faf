//! The result of a load that a scenario has started.

use serde::Deserialize;

use crate::error::Error;
use crate::os::job::Job;
use crate::results::bench::OperationsReport;

/// The parts of `loggos bench --json` that scenarios use.
#[derive(Debug, Deserialize)]
pub struct LoadReport {
    pub appends: OperationsReport,
    /// Only a load with `--follow` has it.
    pub follow: Option<FollowReport>,
}

/// How long records took to reach a subscriber.
#[derive(Debug, Deserialize)]
pub struct FollowReport {
    pub latency_us_p99: f64,
}

impl LoadReport {
    /// Waits for a load in which every append must succeed.
    pub fn without_losses(load: Job) -> Result<LoadReport, Error> {
        load.json::<LoadReport>()?.check()
    }

    fn check(self) -> Result<LoadReport, Error> {
        match (self.appends.failed, self.appends.unknown) {
            (0, 0) => Ok(self),
            (failed, unknown) => Err(Error::Failed(format!(
                "{failed} appends failed, and the outcome of {unknown} is unknown"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::figures::tests::SAMPLE;

    #[test]
    fn a_load_that_loses_appends_is_rejected() {
        let passes = |failed, unknown| {
            let mut report: LoadReport = serde_json::from_str(SAMPLE).unwrap();
            (report.appends.failed, report.appends.unknown) = (failed, unknown);
            report.check().is_ok()
        };
        assert_eq!([passes(0, 0), passes(1, 0), passes(0, 1)], [true, false, false]);
    }
}
