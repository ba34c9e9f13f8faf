//! Limits how much of a full disk's reserve the commands about transactions may use.
//!
//! The reserve exists for the trims that free the disk. Clients can repeat pauses and endings at
//! will, and each takes a block of it. So these commands get a *ration*, which is renewed once the
//! disk has room again. After that, the leader ends the open transactions in bulk.

use loggos_protocol::transaction::TransactionChange;

/// The reserve is one segment. A command takes about a block, and so does the acknowledgement of
/// its messages. One command for this many bytes therefore leaves three quarters to trims.
const SEGMENT_BYTES_PER_COMMAND: u64 = 32 * 1024;

/// The ration of very small segments.
const COMMANDS_MIN: u64 = 8;

/// The number of rationed commands since the disk last had room.
#[derive(Debug, Default)]
pub(super) struct Ration(u64);

impl Ration {
    pub(super) fn renew(&mut self) {
        self.0 = 0;
    }

    /// Whether `change` may use the reserve. Backups get only half of the ration, so that they
    /// cannot keep transactions from committing.
    pub(super) fn covers(&self, change: &TransactionChange, segment_bytes: u64) -> bool {
        let commands = (segment_bytes / SEGMENT_BYTES_PER_COMMAND).max(COMMANDS_MIN);
        match change {
            TransactionChange::Claim(..) | TransactionChange::Join(..) => false,
            TransactionChange::Pause(_) | TransactionChange::Resume(_) => self.0 < commands / 2,
            TransactionChange::End(..) | TransactionChange::Expire => self.0 < commands,
            // Only the leader and administrators make these changes.
            TransactionChange::Abort(_) | TransactionChange::AbortMany => true,
        }
    }

    pub(super) fn charge(&mut self) {
        self.0 += 1;
    }
}
