//! The objects that hold the records and keys of a set. A point names each with its checksum.

use bytes::Bytes;
use loggos_base::Checksum;
use loggos_base::limits::MIB;
use serde::{Deserialize, Serialize};

use super::error::BackupError;
use super::store::{Existing, Store};

/// Describes one stored object of records or keys.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Object {
    pub(crate) name: String,
    pub(crate) group: u16,
    pub records: u64,
    pub bytes: u64,
    pub(crate) checksum: u32,
}

/// The size at which an object is closed and a new one begins.
pub(crate) const OBJECT_BYTES: usize = 4 * MIB;

impl Object {
    /// Stores `content`, which holds `records` records or keys, under a name that begins with
    /// `stem`.
    pub(crate) fn write(
        store: &Store,
        stem: &str,
        group: u16,
        records: u64,
        content: Vec<u8>,
    ) -> Result<Object, BackupError> {
        let (bytes, Checksum(checksum)) = (content.len() as u64, Checksum::of(&content));
        // The name includes the checksum, so concurrent backups overwrite only identical content.
        let name = format!("{stem}-{checksum:08x}");
        store.put(&name, content.into(), Existing::Replace)?;
        Ok(Object { name, group, records, bytes, checksum })
    }

    /// Reads the object, and verifies its size and checksum.
    pub(crate) fn read(&self, store: &Store) -> Result<Bytes, BackupError> {
        let missing = || BackupError::damaged(&self.name, "is missing");
        let bytes = store.get(&self.name)?.ok_or_else(missing)?;
        if (bytes.len() as u64, Checksum::of(&bytes).0) != (self.bytes, self.checksum) {
            return Err(BackupError::damaged(&self.name, "does not match its checksum"));
        }
        Ok(bytes)
    }
}
