//! The durable progress of one group's files in a data directory.
//!
//! Members remember each other's extents in order to detect a member that runs from an older copy
//! of its directory. Clients do not need this type; it is here because peers and clients share one
//! handshake layout. Only writes that the disk has acknowledged as durable count, so a later state
//! of a directory never lacks anything that an earlier state had ([`Extent::lacks`]).

use crate::error::WireError;
use crate::fields::{FieldReader, FieldWriter};

/// The writes that a node's disk has acknowledged, as of one run of the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Extent {
    /// A random id chosen each time the node starts, or 0 if the extent is unknown.
    pub life: u64,
    /// How many times a damaged log tail was truncated at startup. Each truncation may reduce the
    /// number of entries.
    pub losses: u32,
    /// The number of promises made, as counted by the promise file.
    pub promises: u64,
    /// The number of the log's last entry.
    pub entries: u64,
}

impl Extent {
    /// Whether this extent lacks anything that the directory held at `known`. If so, the directory
    /// is an older copy, or its disk has lost flushed writes.
    pub fn lacks(&self, known: &Extent) -> bool {
        self.losses < known.losses
            || self.promises < known.promises
            || (self.losses == known.losses && self.entries < known.entries)
    }

    /// Adds its fields to the end of `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        let Extent { life, losses, promises, entries } = *self;
        out.put_u64(life);
        out.put_u32(losses);
        out.put_u64(promises);
        out.put_u64(entries);
    }

    /// Decodes an extent from the next fields.
    ///
    /// # Errors
    /// [`WireError::Malformed`] if the fields are missing.
    pub fn read(fields: &mut FieldReader<'_>) -> Result<Extent, WireError> {
        Ok(Extent {
            life: fields.u64()?,
            losses: fields.u32()?,
            promises: fields.u64()?,
            entries: fields.u64()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_states_lack_nothing() {
        let at = |losses, promises, entries| Extent { life: 1, losses, promises, entries };
        let known = at(1, 5, 100);
        for later in [known, at(1, 6, 100), at(1, 5, 101), at(2, 5, 60)] {
            assert!(!later.lacks(&known), "{later:?}");
        }
        for older in [at(1, 5, 99), at(1, 4, 100), at(0, 5, 200), at(2, 4, 100)] {
            assert!(older.lacks(&known), "{older:?}");
        }
        assert!(!Extent::default().lacks(&Extent::default()));
    }
}
