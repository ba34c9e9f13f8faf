//! Compares a restored internal log with its source.
//!
//! If a gateway appends during a restore, its record takes the place of a restored one, and the log
//! may still end at the right position.

use std::hash::{DefaultHasher, Hash, Hasher};

use loggos_base::records::Records;
use loggos_client::blocking::Client;
use loggos_client::{ClientError, LogStatus, Position, ReadOptions};

use crate::error::BackupError;
use crate::runs::{Run, expanded};

/// A digest of the record bodies that a log should hold.
#[derive(Default)]
pub(super) struct ExpectedRecords(DefaultHasher);

impl ExpectedRecords {
    pub(super) fn add(&mut self, run: &Run) {
        for parts in Records::new(&expanded(run)).map_while(|record| record.ok()?.parts().ok()) {
            parts.body.hash(&mut self.0);
        }
    }

    /// Reads the planned range from the client's log, and compares it with the expected digest.
    pub(super) fn check(&self, client: &Client, planned: &LogStatus) -> Result<(), BackupError> {
        let (mut found, mut next) = (DefaultHasher::new(), Position(planned.first));
        while next.0 < planned.tail {
            let batch = match client.read(next, ReadOptions::default()) {
                Ok(batch) if !batch.is_empty() => batch,
                Ok(_) | Err(ClientError::Trimmed { .. }) => break,
                Err(error) => return Err(error.into()),
            };
            for record in batch.iter().take_while(|record| record.position.0 < planned.tail) {
                record.bytes[..].hash(&mut found);
            }
            next = batch.next();
        }
        if found.finish() != self.0.finish() {
            return Err(BackupError::Differs(planned.name.clone()));
        }
        Ok(())
    }
}
