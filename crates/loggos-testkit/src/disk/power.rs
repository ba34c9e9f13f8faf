//! Power cuts at a certain moment: at a step of the log, or during startup.
//!
//! The cluster cuts the power when it learns that a step was reached. The blocking calls of startup
//! take no simulated time, so only this module can inject a cut between them. Every call after the
//! cut fails, and the cluster discards the partly started node.

use std::io;

use loggos_base::limits::BLOCK_SIZE;
use loggos_io::Sync;

use super::ops::Op;

/// A step at which the power may fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Milestone {
    /// A file gets its final name.
    Rename,
    FolderSync,
    /// The second copy of a promise is written: the first one is durable.
    SecondPromiseCopy,
}

impl Milestone {
    fn is_reached_by(self, op: &Op, file_name: Option<&str>) -> bool {
        match (self, op) {
            (Milestone::Rename, Op::Rename { .. })
            | (Milestone::FolderSync, Op::SyncFolder { .. }) => true,
            (Milestone::SecondPromiseCopy, Op::Write(write)) => {
                let is_promise = file_name.is_some_and(|name| name.ends_with("vote"));
                is_promise && write.offset == BLOCK_SIZE as u64 && write.sync != Sync::Cached
            }
            _ => false,
        }
    }
}

/// The state of scheduled power cuts.
#[derive(Debug, Default)]
pub(super) struct Power {
    /// The targeted milestone, and the number of its occurrences to skip.
    aim: Option<(Milestone, u32)>,
    is_reached: bool,
    /// Blocking calls until the power fails.
    calls_left: Option<u32>,
    has_failed: bool,
}

impl Power {
    pub(super) fn aim(&mut self, milestone: Milestone, skip: u32) {
        self.aim = Some((milestone, skip));
    }

    pub(super) fn take_reached(&mut self) -> bool {
        std::mem::take(&mut self.is_reached)
    }

    /// Checks whether a starting operation reaches the targeted milestone.
    pub(super) fn on_started(&mut self, op: &Op, file_name: Option<&str>) {
        let Some((milestone, skip)) = self.aim else { return };
        if milestone.is_reached_by(op, file_name) {
            self.aim = skip.checked_sub(1).map(|skip| (milestone, skip));
            self.is_reached = self.aim.is_none();
        }
    }

    pub(super) fn fail_after(&mut self, calls: u32) {
        self.calls_left = Some(calls);
    }

    pub(super) fn take_failure(&mut self) -> bool {
        self.calls_left = None;
        std::mem::take(&mut self.has_failed)
    }

    /// A blocking call is made. It fails once the power is gone.
    pub(super) fn on_call(&mut self) -> io::Result<()> {
        let Some(left) = &mut self.calls_left else { return Ok(()) };
        match left.checked_sub(1) {
            Some(fewer) => {
                *left = fewer;
                Ok(())
            }
            None => {
                self.has_failed = true;
                Err(io::Error::other("the power is gone"))
            }
        }
    }
}
