//! How a replica recovers from a damaged entry of a chosen slot, without a leader.
//!
//! Startup could not replay that slot, so the chosen watermark begins below the one in the log
//! ([`Unreplayed`]). Nothing was truncated, and the values accepted above the log's watermark are
//! intact. The replica's promises would only omit the slots between the two watermarks. So it has
//! no vote until it has learnt those again, from its peers or from its own intact entries.
//!
//! It also waits until they are durable, so that a crash does not cost the vote again. That needs
//! no record on disk: until the damaged entry has a successor, every startup finds the damage.
//!
//! A peer may hold the value without knowing that it is chosen. The checksum in the damaged entry's
//! header identifies such a copy.

use loggos_base::{Ballot, Checksum, Slot};

/// The chosen slots that startup could not replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Unreplayed {
    /// The log's chosen watermark.
    pub through: Slot,
    /// The first of these slots, and the ballot and the value's checksum in its entry's header.
    pub damaged: (Slot, Option<(Ballot, Checksum)>),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Relearning {
    pub(crate) slots: Unreplayed,
    /// A random id of this process, for its reports to the peers.
    pub(crate) id: u64,
}

impl Relearning {
    /// If a value with this checksum is the chosen one of `slot`, returns its ballot.
    pub(crate) fn recognize(&self, slot: Slot, checksum: Checksum) -> Option<Ballot> {
        let (damaged, header) = self.slots.damaged;
        header.filter(|(_, own)| (damaged, *own) == (slot, checksum)).map(|(ballot, _)| ballot)
    }
}
