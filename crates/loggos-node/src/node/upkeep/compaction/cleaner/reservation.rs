//! Keeps fast writers from taking the disk space that a due cleaning needs.
//!
//! A sweep copies the survivors of the previous one before it reaches the oldest slots, so it needs
//! room for them before it frees anything. If appends took that room, the disk would stay full.
//! The size of those survivors is only an upper bound, because many may have been replaced since.
//! The group's writers therefore still get a share of the room, which suffices for slow ones.

use std::time::Duration;

use loggos_base::{Instant, LogId, Slot};
use loggos_log::Log;
use loggos_state::Logs;

use super::Clocks;
use super::mapping::{MappedLog, SeenTails};

/// Each step of the count examines this many logs, and is followed by a pause.
const LOGS_PER_STEP: usize = 256;
const STEP_PAUSE: Duration = Duration::from_millis(20);
/// Once the room is short, clients may use one of this many parts of it until a job has ended.
const ROOM_PARTS: u64 = 8;

#[derive(Debug, Default)]
pub(crate) struct Reservation {
    /// The cleaned bytes of all logs that are due or being swept, as of the last complete count.
    needed_bytes: u64,
    /// The oldest slot that those logs need.
    pub(super) oldest_slot: Option<Slot>,
    /// The count in progress: the next log, and the results for those before it.
    counted: (LogId, u64, Option<Slot>),
    count_at: Instant,
    /// How much clients may still append. `None` while there is enough room.
    allowance_bytes: Option<u64>,
}

impl Reservation {
    /// Whether appends to compacted logs must be refused.
    #[inline]
    pub(crate) fn is_exhausted(&self) -> bool {
        self.allowance_bytes == Some(0)
    }

    /// Whether the group has compacted logs, on a disk that may become too small for them.
    pub(crate) fn is_watching(&self) -> bool {
        self.count_at > Instant::default()
    }

    /// Gives the clients a new share of the room.
    pub(crate) fn renew(&mut self) {
        (self.allowance_bytes, self.oldest_slot) = (None, None);
    }

    pub(super) fn count(&mut self, now: Instant, logs: &Logs, at: (Clocks, &mut SeenTails)) {
        if now < self.count_at {
            return;
        }
        self.count_at = now + STEP_PAUSE;
        let ((clocks, seen), (first, mut bytes, mut oldest)) =
            (at, std::mem::take(&mut self.counted));
        let mut rest = logs.cleanings().starting_at(first);
        for (log, cleaning) in rest.by_ref().take(LOGS_PER_STEP) {
            if cleaning.sweep_end().is_some()
                || MappedLog::if_due(logs, log, cleaning, clocks, seen).is_some()
            {
                bytes += logs.backlog(log).map_or(0, |backlog| backlog.cleaned_bytes);
                oldest = logs.runs(log).map(|run| run.slot).chain(oldest).min();
            }
        }
        match rest.next() {
            Some((next, _)) => self.counted = (next, bytes, oldest),
            None => (self.needed_bytes, self.oldest_slot) = (bytes, oldest),
        }
    }

    /// Whether the disk could be too small for any cleaning. If not, nothing needs to be counted.
    pub(super) fn may_matter(log: &Log) -> bool {
        log.append_room_bytes() / 2 < log.sealed_bytes()
    }

    /// Accounts for the bytes that clients have appended since the last call. The survivors of
    /// the running job count as needed too, because the next job will have to copy them.
    pub(super) fn charge(&mut self, appended_bytes: u64, room_bytes: u64, surviving_bytes: u64) {
        let needed_bytes = self.needed_bytes.max(surviving_bytes);
        let is_short = room_bytes < needed_bytes + needed_bytes / 4;
        self.allowance_bytes = is_short.then(|| match self.allowance_bytes {
            Some(bytes) => bytes.saturating_sub(appended_bytes),
            None => room_bytes / ROOM_PARTS,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writers_get_an_eighth_of_a_short_room_for_each_job() {
        let mut reservation = Reservation { needed_bytes: 800, ..Reservation::default() };
        let steps = [(5000, 1000, false), (40, 960, false), (119, 500, false), (1, 400, true)];
        for (appended_bytes, room_bytes, is_exhausted) in steps {
            reservation.charge(appended_bytes, room_bytes, 0);
            assert_eq!(reservation.is_exhausted(), is_exhausted, "{room_bytes}");
        }
        reservation.renew();
        reservation.charge(0, 1600, 2000);
        assert_eq!(reservation.allowance_bytes, Some(200));
    }
}
