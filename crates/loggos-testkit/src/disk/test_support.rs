//! Disk methods that only tests use.

use loggos_io::{DiskEvent, Token};

use super::content::Content;
use super::{DiskFaults, OpKind, SimDisk};

impl SimDisk {
    /// Sets the fault probabilities for future operations.
    pub fn set_faults(&mut self, faults: DiskFaults) {
        self.options.faults = faults;
    }

    /// Sets the limit on open files. Files that are already open stay open.
    pub fn set_files_max(&mut self, count: usize) {
        self.options.files_max = count;
    }

    pub fn open_files(&self) -> usize {
        self.handles.len()
    }

    /// Blocks of memory that the disk's content takes in the simulator.
    pub fn held_blocks(&self) -> usize {
        self.files.values().map(Content::held_blocks).sum()
    }

    /// Completes this operation immediately, so that a test can choose the completion order.
    ///
    /// # Panics
    /// When it is not in flight.
    pub fn complete_now(&mut self, token: Token) -> DiskEvent {
        let key = self
            .started
            .iter()
            .find(|(_, operation)| operation.token == token)
            .map(|(key, _)| *key);
        let key = key.expect("the operation is in flight");
        let operation = self.started.remove(&key).expect("just found");
        self.complete(operation)
    }

    /// The operations in flight, in the order in which they were started.
    pub fn in_flight(&self) -> Vec<(Token, OpKind)> {
        let mut started: Vec<_> = self.started.values().collect();
        started.sort_unstable_by_key(|operation| operation.order);
        started.iter().map(|operation| (operation.token, operation.op.kind())).collect()
    }
}
