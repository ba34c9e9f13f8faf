//! The objects of one group in one store: their names, the counting of requests, and errors that
//! name the object.

use std::cell::RefCell;
use std::fmt::Display;
use std::io;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use loggos_base::GroupId;
use loggos_io::tier::{ObjectId, TierError, TierErrorKind};
use loggos_protocol::tier::TierCounters;

use crate::format::Flaw;
use crate::store::{PutMode, Store};

fn folder(group: GroupId) -> String {
    format!("group-{:04}", group.0)
}

fn file_name(ObjectId { version, nonce, part }: ObjectId) -> String {
    let kind = if part == 0 { "index" } else { "records" };
    format!("{version:012}-{nonce:016x}-{part}.{kind}")
}

/// The name of an object under the tier's prefix.
pub fn object_name(group: GroupId, object: ObjectId) -> String {
    format!("{}/{}", folder(group), file_name(object))
}

/// The object whose name has this last component. Other files in the store are left alone.
pub fn parse_object_name(name: &str) -> Option<ObjectId> {
    let mut fields = name.split(['-', '.']);
    let object = ObjectId {
        version: fields.next()?.parse().ok()?,
        nonce: u64::from_str_radix(fields.next()?, 16).ok()?,
        part: fields.next()?.parse().ok()?,
    };
    (file_name(object) == name).then_some(object)
}

pub(crate) struct Objects {
    pub store: Rc<dyn Store>,
    pub url: String,
    pub group: GroupId,
    pub counters: Rc<RefCell<TierCounters>>,
}

impl Objects {
    pub(crate) fn name(&self, object: ObjectId) -> String {
        object_name(self.group, object)
    }

    pub(crate) fn error(&self, kind: TierErrorKind, name: &str, what: impl Display) -> TierError {
        TierError { kind, text: format!("{}/{name} {what}", self.url.trim_end_matches('/')) }
    }

    pub(crate) fn damaged(&self, object: ObjectId, flaw: Flaw) -> TierError {
        self.error(TierErrorKind::Damaged, &self.name(object), format!("is damaged: {flaw}"))
    }

    fn failed(&self, name: &str, verb: &str, error: &io::Error) -> TierError {
        self.error(TierErrorKind::Unavailable, name, format!("cannot be {verb}: {error}"))
    }

    pub(crate) async fn put(
        &self,
        name: &str,
        bytes: Bytes,
        mode: PutMode,
    ) -> Result<(), TierError> {
        self.counters.borrow_mut().puts += 1;
        let size = bytes.len() as u64;
        let written = self.store.put(name, bytes, mode).await;
        written.map_err(|error| self.failed(name, "written", &error))?;
        self.counters.borrow_mut().uploaded_bytes += size;
        Ok(())
    }

    pub(crate) async fn get(
        &self,
        name: &str,
        range: Option<Range<u64>>,
    ) -> Result<Bytes, TierError> {
        self.counters.borrow_mut().gets += 1;
        let bytes = self.store.get(name, range).await.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => self.error(TierErrorKind::Missing, name, "is missing"),
            _ => self.failed(name, "read", &error),
        })?;
        self.counters.borrow_mut().downloaded_bytes += bytes.len() as u64;
        Ok(bytes)
    }

    pub(crate) async fn list(&self) -> Result<Vec<ObjectId>, TierError> {
        self.counters.borrow_mut().lists += 1;
        let folder = folder(self.group);
        let names = self.store.list(&folder).await;
        let names = names.map_err(|error| self.failed(&folder, "listed", &error))?;
        Ok(names.iter().filter_map(|name| parse_object_name(name)).collect())
    }

    pub(crate) async fn delete(&self, object: ObjectId) -> Result<(), TierError> {
        self.counters.borrow_mut().deletes += 1;
        let name = self.name(object);
        match self.store.delete(&name).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(self.failed(&name, "deleted", &error))
            }
            _ => Ok(()),
        }
    }
}
