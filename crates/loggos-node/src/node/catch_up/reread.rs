//! Reads the intact entries after a damaged one, which startup could not replay.
//!
//! Peers usually send those slots too, but one that has the damaged slot may lack the later ones.

use loggos_base::Slot;
use loggos_io::Io;
use loggos_log::{Log, NotStored, ReadEntry};

use super::log_reader::LogReader;

#[derive(Debug, Default)]
pub(crate) struct Reread {
    /// The last slot that was tried. A read that fails is not repeated.
    tried: Slot,
    is_reading: bool,
    /// The result, which is offered until the core has room for it.
    entry: Option<ReadEntry>,
}

impl Reread {
    /// Starts after the `damaged` slot.
    pub(crate) fn after(damaged: Slot) -> Reread {
        Reread { tried: damaged, ..Reread::default() }
    }

    /// Returns the entry of `slot` once it has been read.
    pub(crate) fn poll<I: Io>(
        &mut self,
        io: &mut I,
        slot: Slot,
        (log, reader): (&mut Log, &mut LogReader),
    ) -> Option<&ReadEntry> {
        if self.is_reading {
            (self.entry, self.is_reading) = (reader.take_own()?.ok(), false);
        }
        if slot > self.tried {
            match reader.read_own(io, log, slot) {
                Err(NotStored::Busy | NotStored::NotDurable) => {}
                started => (self.tried, self.is_reading) = (slot, started.is_ok()),
            }
        }
        self.entry.as_ref().filter(|entry| entry.slot == slot)
    }
}
