//! Retries background work that failed because the disk was full or file descriptors ran out.
//!
//! Every part that can wait for such a resource (`preallocate.rs`, `reclaim.rs`, `reserve.rs`,
//! `checkpointer.rs`, `scrub.rs`, `reads.rs`) has one [`ResourceRetry`], and tries again after
//! [`RESOURCE_RETRY_INTERVAL`]. Guarantee: one warning for each shortage, however often the work is
//! repeated.

use std::fmt;
use std::time::Duration;

use loggos_base::Instant;
use loggos_io::DiskError;
use tracing::{info, warn};

/// Background work that lacks disk space or open files is repeated after this time. So is a read
/// that cannot open a segment.
pub const RESOURCE_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A read fails when a file could not be opened this many times because too many files are open.
pub(crate) const OPEN_ATTEMPTS_MAX: u32 = 6;

/// Whether work waits for a resource, and how often it had to.
#[derive(Debug, Default)]
pub(crate) struct ResourceRetry {
    is_waiting: bool,
    waits: u64,
    waits_over: u64,
}

impl ResourceRetry {
    /// An attempt has failed for lack of a resource. Returns when to try again.
    pub(crate) fn failed(
        &mut self,
        now: Instant,
        doing: &dyn fmt::Display,
        error: &DiskError,
    ) -> Instant {
        if !std::mem::replace(&mut self.is_waiting, true) {
            self.waits += 1;
            let interval = RESOURCE_RETRY_INTERVAL;
            warn!(%error, "{doing} has to wait; it is retried every {interval:?}");
        }
        now + RESOURCE_RETRY_INTERVAL
    }

    /// An attempt has succeeded. Returns whether the work had been waiting.
    pub(crate) fn succeeded(&mut self, doing: &dyn fmt::Display) -> bool {
        let was_waiting = std::mem::take(&mut self.is_waiting);
        if was_waiting {
            self.waits_over += 1;
            info!("{doing} continues");
        }
        was_waiting
    }

    /// The number of waits that have begun, and the number that have ended.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.waits, self.waits_over)
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    fn error(code: i32) -> DiskError {
        DiskError { what: "opening it".into(), source: io::Error::from_raw_os_error(code) }
    }

    #[test]
    fn full_disk_and_lack_of_files_are_distinguished() {
        let kind = |code| (error(code).is_full(), error(code).is_out_of_files());
        for code in [libc::ENOSPC, libc::EDQUOT] {
            assert_eq!(kind(code), (true, false), "{code}");
        }
        for code in [libc::EMFILE, libc::ENFILE] {
            assert_eq!(kind(code), (false, true), "{code}");
        }
        for code in [libc::EIO, libc::EROFS, libc::ENOENT, libc::EEXIST, libc::ENOMEM] {
            assert_eq!(kind(code), (false, false), "{code}");
        }
    }

    #[test]
    fn waits_from_first_failure_to_first_success() {
        let mut retry = ResourceRetry::default();
        assert!(!retry.succeeded(&"a test"));
        let now = Instant(7);
        for _ in 0..3 {
            let next = retry.failed(now, &"a test", &error(libc::EMFILE));
            assert_eq!(next, now + RESOURCE_RETRY_INTERVAL);
        }
        assert!(retry.succeeded(&"a test") && !retry.succeeded(&"a test"));
        assert_eq!(retry.counts(), (1, 1));
    }
}
