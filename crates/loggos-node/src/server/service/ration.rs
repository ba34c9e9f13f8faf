//! Limits how much of a full disk's reserve the commands about transactions may use.
//!
//! The reserve exists for the trims that free the disk. Clients can repeat pauses and endings at
//! will, and each takes a block of it. So these commands get a *ration*, which is renewed once the
//! disk has room again. After that, the leader ends the open transactions in bulk.
//!
//! A home that has room keeps sending mail about transactions that cannot append here. Such parcels
//! are *idle*. Backups wait for them, so they share the ration of pauses. After that they are
//! accepted ever more rarely, so that many of them share one block.

use std::time::Duration;

use loggos_base::Instant;
use loggos_protocol::transaction::TransactionChange;

/// The reserve is one segment. A command takes about a block, and so does the acknowledgement of
/// its messages. One command for this many bytes therefore leaves three quarters to trims.
const SEGMENT_BYTES_PER_COMMAND: u64 = 32 * 1024;

/// The ration of very small segments.
const COMMANDS_MIN: u64 = 8;

/// The pause between idle parcels doubles within these limits.
const IDLE_PAUSE_MIN: Duration = Duration::from_millis(100);
const IDLE_PAUSE_MAX: Duration = Duration::from_mins(10);

fn commands_max(segment_bytes: u64) -> u64 {
    (segment_bytes / SEGMENT_BYTES_PER_COMMAND).max(COMMANDS_MIN)
}

/// What has been used since the disk last had room.
#[derive(Debug, Default)]
pub(super) struct Ration {
    commands: u64,
    idle_pause: Duration,
    next_idle_parcel_at: Instant,
}

impl Ration {
    pub(super) fn renew(&mut self) {
        *self = Ration::default();
    }

    /// Whether `change` may use the reserve. Backups get only half of the ration, so that they
    /// cannot keep transactions from committing.
    pub(super) fn covers(&self, change: &TransactionChange, segment_bytes: u64) -> bool {
        let commands = commands_max(segment_bytes);
        match change {
            TransactionChange::Claim(..) | TransactionChange::Join(..) => false,
            TransactionChange::Pause(_) | TransactionChange::Resume(_) => {
                self.commands < commands / 2
            }
            TransactionChange::End(..) | TransactionChange::Expire => self.commands < commands,
            // Only the leader and administrators make these changes.
            TransactionChange::Abort(_) | TransactionChange::AbortMany => true,
        }
    }

    pub(super) fn charge(&mut self) {
        self.commands += 1;
    }

    /// Whether an idle parcel may use the reserve now. If so, it is counted.
    pub(super) fn take_idle_parcel(&mut self, now: Instant, segment_bytes: u64) -> bool {
        if self.commands < commands_max(segment_bytes) / 2 {
            self.charge();
            return true;
        }
        let is_due = self.next_idle_parcel_at <= now;
        if is_due {
            self.idle_pause = (self.idle_pause * 2).clamp(IDLE_PAUSE_MIN, IDLE_PAUSE_MAX);
            self.next_idle_parcel_at = now + self.idle_pause;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_parcels_take_few_blocks_in_a_day_and_pass_again_once_there_is_room() {
        let mut ration = Ration::default();
        let at = |second| Instant::default() + Duration::from_secs(second);
        let take = |ration: &mut Ration, second| ration.take_idle_parcel(at(second), 64 << 20);
        assert!((0..1024).all(|_| take(&mut ration, 0)));
        let taken = (0..86_400).filter(|second| take(&mut ration, *second)).count();
        assert!((144..160).contains(&taken), "{taken}");
        ration.renew();
        assert!(take(&mut ration, 86_400));
    }
}
