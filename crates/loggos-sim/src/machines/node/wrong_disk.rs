//! A disk that is not the node's own, while the node runs on it. `faults::wrong_disks` puts it in,
//! checks the node, and gives it its own disk back.

use loggos_base::Slot;
use loggos_testkit::disk::DiskCopy;

/// Where the node's own disk is meanwhile.
pub(crate) enum OwnDisk {
    /// Set aside as this copy, which is restored later.
    Kept(DiskCopy),
    /// In use by this other node, which writes to it. An earlier copy cannot be restored, since the
    /// peers would reject it as stale.
    In(usize),
}

pub(crate) struct WrongDisk {
    own: OwnDisk,
    is_older_copy: bool,
    /// The state at the first start on this disk: each group's applied slot, and whether the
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

    /// The other node, if the two have swapped disks.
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

    /// Records the state found at the first start on this disk, and ignores later starts.
    pub(crate) fn note_start(&mut self, applied: Vec<Slot>, was_founded: bool) {
        self.found.get_or_insert((applied, was_founded));
    }

    /// The group's applied slot at the first start.
    pub(crate) fn applied(&self, group: usize) -> Slot {
        self.found.as_ref().map_or(Slot::NONE, |(applied, _)| applied[group])
    }

    pub(crate) fn was_founded(&self) -> bool {
        self.found.as_ref().is_some_and(|(_, was_founded)| *was_founded)
    }
}
