//! What some clients do besides appending and reading: they read replies slowly, abandon appends,
//! trim logs, and delete, find and list them.
//!
//! These use separate random streams, so that the other operations of a client do not depend on
//! them.

use std::time::Duration;

use loggos_base::records::Compression;
use loggos_base::rng::Rng;
use loggos_base::{Sequence, SessionId};

use super::RETRY_PAUSE;
use crate::parts::fault_class::Fault;
use crate::parts::time::Time;
use crate::plan::{Plan, Stream, scenario};

/// The longest pause of a slow reader.
const READ_PAUSE_MAX: Duration = Duration::from_millis(60);
/// The longest interval between two `Habit` actions.
const INTERVAL_MAX: Duration = Duration::from_millis(400);

/// An occasional action outside a client's main workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Habit {
    /// A process abandons its append, and an append that was answered is repeated.
    AbandonAppend,
    TrimLog,
    ManageLogs,
}

#[derive(Debug)]
pub(super) struct Habits {
    rng: Rng,
    compression: Compression,
    reads_slowly: bool,
    abandons: bool,
    /// Set if all disks fill up. Appends may then hang, but every read must be answered. The client
    /// therefore waits at least this long, so that a stuck replica has time to reject the read, and
    /// retries reads that were interrupted when another request timed out.
    read_timeout_min: Option<Duration>,
    manages_logs: bool,
    /// Disabled if there are library clients, which need their logs to exist.
    deletes_logs: bool,
    trims_logs: bool,
    /// Whether to trim all logs together. Logs share segments, so trimming only one frees few.
    trims_all: bool,
    /// An answered append that the client will resend.
    answered: Option<(SessionId, Sequence)>,
    next_at: Time,
    /// When a slow reader resumes reading.
    read_at: Option<Time>,
}

impl Habits {
    pub(super) fn none() -> Habits {
        Habits {
            rng: Rng::new(0),
            compression: Compression::None,
            reads_slowly: false,
            abandons: false,
            read_timeout_min: None,
            manages_logs: false,
            deletes_logs: false,
            trims_logs: false,
            trims_all: false,
            answered: None,
            next_at: Time(u64::MAX),
            read_at: None,
        }
    }

    pub(super) fn of(plan: &Plan, index: usize, has_session: bool) -> Habits {
        let has = |class: Fault| plan.faults.has(class);
        let trims_logs = has(Fault::LogTrimmed);
        let has_any = has(Fault::AppendAbandoned) || has(Fault::LogsManaged) || trims_logs;
        // In a quarter of the runs, the clients use the codecs in turn.
        let codecs = if plan.seed % 4 == 3 { Compression::ALL } else { &[Compression::None] };
        Habits {
            compression: codecs[(index + 1) % codecs.len()],
            rng: Rng::new(Stream::Habits.seed(plan.seed, index)),
            reads_slowly: has(Fault::ClientReadsSlowly) && index.is_multiple_of(2),
            abandons: has(Fault::AppendAbandoned) && has_session,
            read_timeout_min: has(Fault::AllDisksFull)
                .then(|| scenario::full_disks_read_bound(plan)),
            manages_logs: has(Fault::LogsManaged),
            deletes_logs: plan.library_clients == 0,
            trims_logs,
            trims_all: Stream::Habits.rng(plan.seed).below(3) > 0,
            next_at: if has_any { Time::default() } else { Time(u64::MAX) },
            ..Habits::none()
        }
    }

    pub(super) fn compression(&self) -> Compression {
        self.compression
    }

    pub(super) fn repeats_reads(&self) -> bool {
        self.read_timeout_min.is_some()
    }

    pub(super) fn read_timeout_min(&self) -> Duration {
        self.read_timeout_min.unwrap_or_default()
    }

    pub(super) fn rng(&mut self) -> &mut Rng {
        &mut self.rng
    }

    /// The next time at which a habit needs the client to take a step.
    pub(super) fn next_at(&self) -> Time {
        self.read_at.map_or(self.next_at, |at| at.min(self.next_at))
    }

    /// From now on the client only appends and reads. (It may still find its logs deleted.)
    pub(super) fn stop(&mut self) {
        (self.reads_slowly, self.next_at) = (false, Time(u64::MAX));
    }

    /// The habit that is due.
    pub(super) fn take_due(&mut self, now: Time) -> Option<Habit> {
        if self.next_at > now {
            return None;
        }
        self.next_at = now + self.rng.between(RETRY_PAUSE, INTERVAL_MAX);
        if self.abandons && self.rng.below(2) == 0 {
            return Some(Habit::AbandonAppend);
        }
        if self.trims_logs && self.rng.below(2) == 0 {
            return Some(Habit::TrimLog);
        }
        self.manages_logs.then_some(Habit::ManageLogs)
    }

    /// Whether any client deletes logs.
    pub(super) fn logs_may_vanish(&self) -> bool {
        self.manages_logs
    }

    pub(super) fn deletes_logs(&self) -> bool {
        self.deletes_logs
    }

    pub(super) fn trims_all(&self) -> bool {
        self.trims_all
    }

    pub(super) fn note_answered(&mut self, session: SessionId, sequence: Sequence) {
        self.answered.get_or_insert((session, sequence));
    }

    pub(super) fn take_answered(&mut self) -> Option<(SessionId, Sequence)> {
        self.answered.take()
    }

    /// Called after receiving data. Returns whether the client should pause reading.
    pub(super) fn pause_reading(&mut self, now: Time) -> bool {
        let pauses = self.reads_slowly && self.read_at.is_none();
        if pauses {
            let pause = self.rng.between(Duration::from_millis(1), READ_PAUSE_MAX);
            self.read_at = Some(now + pause);
        }
        pauses
    }

    /// Whether the pause of a slow reader ends now.
    pub(super) fn resume_reading(&mut self, now: Time) -> bool {
        let resumes = self.read_at.is_some_and(|at| at <= now);
        if resumes {
            self.read_at = None;
        }
        resumes
    }

    /// Clears the read pause when the connection ends.
    pub(super) fn forget_pause(&mut self) {
        self.read_at = None;
    }
}
