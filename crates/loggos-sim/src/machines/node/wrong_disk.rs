//! A disk that is not the node's own, while the node runs on it. `faults::wrong_disks` puts it in,
//! checks the node, and gives it its own disk back.

use loggos_base::Slot;
use loggos_testkit::disk::DiskCopy;

/// Where the node's own disk is meanwhile.
pub(crate) enum OwnDisk {
    /// Unused: this copy is put back.
    Kept(DiskCopy),
    /// In this other node, which writes to it. A copy from before would be older than what the
    /// peers remember, and they would refuse it.
    In(usize),
}

/// The wrong disk of a node.
pub(crate) struct WrongDisk {
    own: OwnDisk,
    is_older_copy: bool,
    /// What the node found on it at its first start: what each group had applied, and whether the
    /// cluster was founded.
    found: Option<(Vec<Slot>, bool)>,
}

impl WrongDisk {
    pub(crate) fn new(own: OwnDisk, is_older_copy: bool) -> WrongDisk {
        WrongDisk { own, is_older_copy, found: None }
    }

    pub(crate) fn own(&self) -> &OwnDisk {
        &self.own
    }

    /// The other node, if the two have changed disks.
    pub(crate) fn partner(&self) -> Option<usize> {
        match self.own {
            OwnDisk::In(other) => Some(other),
            OwnDisk::Kept(_) => None,
        }
    }

    /// Whether it is an older copy of the node's own disk.
    pub(crate) fn is_older_copy(&self) -> bool {
        self.is_older_copy
    }

    /// The node has started on it; only the first start counts.
    pub(crate) fn note_start(&mut self, applied: Vec<Slot>, was_founded: bool) {
        self.found.get_or_insert((applied, was_founded));
    }

    /// What this group had applied at the first start.
    pub(crate) fn applied(&self, group: usize) -> Slot {
        self.found.as_ref().map_or(Slot::NONE, |(applied, _)| applied[group])
    }

    pub(crate) fn was_founded(&self) -> bool {
        self.found.as_ref().is_some_and(|(_, was_founded)| *was_founded)
    }
}
