//! The objects of one group in one store: their names, the counting of requests, and errors that
//! name the object.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use loggos_base::GroupId;
use loggos_io::tier::{ObjectId, TierError, TierErrorKind};
use loggos_protocol::tier::TierCounters;

use crate::format::Flaw;
use crate::format::object::{open_chunk, read_footer};
use crate::store::{Environment, PutMode, Store};

/// How many times a read must fail before its object counts as lost.
pub(crate) const READ_ATTEMPTS: usize = 4;

fn folder(group: GroupId) -> String {
    format!("group-{:04}", group.0)
}

/// The name of an object under the tier's prefix.
pub fn object_name(group: GroupId, object: ObjectId) -> String {
    format!("{}/{}", folder(group), object.file_name())
}

/// Parses the last component of an object's name. Returns `None` for unrelated files, which are
/// left alone.
pub fn parse_object_name(name: &str) -> Option<ObjectId> {
    ObjectId::parse(name).filter(|object| object.file_name() == name)
}

/// A placeholder id for the objects that this version's rebuild could not find. No such object ever
/// exists.
pub(crate) fn gap(version: u64) -> ObjectId {
    ObjectId::new(version, 0, u32::MAX)
}

pub(crate) fn is_gap(object: ObjectId) -> bool {
    object == gap(object.version)
}

/// The record objects among those of a manifest, ordered so that each log's positions increase.
pub(crate) fn in_log_order(objects: impl IntoIterator<Item = ObjectId>) -> Vec<ObjectId> {
    let mut records =
        Vec::from_iter(objects.into_iter().filter(|object| object.part > 0 && !is_gap(*object)));
    records.sort_by_key(|object| object.original());
    records
}

/// Repeats a read that finds its object missing or damaged, because a single read may be wrong.
pub(crate) async fn reread<T, F: Future<Output = Result<T, TierError>>>(
    read: impl Fn() -> F,
) -> Result<T, TierError> {
    for _ in 1..READ_ATTEMPTS {
        match read().await {
            Err(error) if error.kind != TierErrorKind::Unavailable => {}
            result => return result,
        }
    }
    read().await
}

pub(crate) struct Objects {
    pub store: Rc<dyn Store>,
    pub url: String,
    pub group: GroupId,
    pub counters: Rc<RefCell<TierCounters>>,
}

impl Objects {
    pub(crate) fn open(
        environment: &dyn Environment,
        url: &str,
        group: GroupId,
        counters: Rc<RefCell<TierCounters>>,
    ) -> Result<Objects, TierError> {
        let store = environment.open(url).map_err(|error| TierError {
            kind: TierErrorKind::Unavailable,
            text: format!("{url} cannot be used: {error}"),
        })?;
        Ok(Objects { store, url: url.to_owned(), group, counters })
    }

    pub(crate) fn name(&self, object: ObjectId) -> String {
        object_name(self.group, object)
    }

    pub(crate) fn heads_folder(&self) -> String {
        format!("heads-{:04}", self.group.0)
    }

    pub(crate) fn commits_folder(&self) -> String {
        format!("commits-{:04}", self.group.0)
    }

    pub(crate) fn error(&self, kind: TierErrorKind, name: &str, what: impl Display) -> TierError {
        TierError { kind, text: format!("{}/{name} {what}", self.url.trim_end_matches('/')) }
    }

    pub(crate) fn damaged(&self, object: ObjectId, flaw: Flaw) -> TierError {
        self.error(TierErrorKind::Damaged, &self.name(object), format!("is damaged: {flaw}"))
    }

    pub(crate) fn failed(&self, name: &str, verb: &str, error: &io::Error) -> TierError {
        self.error(TierErrorKind::Unavailable, name, format!("cannot be {verb}: {error}"))
    }

    pub(crate) fn read_failed(&self, name: &str, error: &io::Error) -> TierError {
        if error.kind() != io::ErrorKind::NotFound {
            self.failed(name, "read", error)
        } else if name.rsplit('/').next().and_then(parse_object_name).is_some_and(is_gap) {
            let what = "lacked objects when its index was rebuilt (if you can put them back, run \
                        `loggos tier rebuild` afterwards)";
            self.error(TierErrorKind::Missing, &folder(self.group), what)
        } else {
            self.error(TierErrorKind::Missing, name, "is missing")
        }
    }

    pub(crate) async fn request_put(
        &self,
        name: &str,
        bytes: Bytes,
        mode: PutMode,
    ) -> io::Result<()> {
        self.counters.borrow_mut().puts += 1;
        let size = bytes.len() as u64;
        self.store.put(name, bytes, mode).await?;
        self.counters.borrow_mut().uploaded_bytes += size;
        Ok(())
    }

    pub(crate) async fn request_get(
        &self,
        name: &str,
        range: Option<Range<u64>>,
    ) -> io::Result<Bytes> {
        self.counters.borrow_mut().gets += 1;
        let bytes = self.store.get(name, range).await?;
        self.counters.borrow_mut().downloaded_bytes += bytes.len() as u64;
        Ok(bytes)
    }

    pub(crate) async fn request_tail(&self, name: &str, bytes: u64) -> io::Result<(u64, Bytes)> {
        self.counters.borrow_mut().gets += 1;
        let (size, tail) = self.store.get_tail(name, bytes).await?;
        self.counters.borrow_mut().downloaded_bytes += tail.len() as u64;
        Ok((size, tail))
    }

    pub(crate) async fn put(
        &self,
        name: &str,
        bytes: Bytes,
        mode: PutMode,
    ) -> Result<(), TierError> {
        let written = self.request_put(name, bytes, mode).await;
        written.map_err(|error| self.failed(name, "written", &error))
    }

    pub(crate) async fn get(
        &self,
        name: &str,
        range: Option<Range<u64>>,
    ) -> Result<Bytes, TierError> {
        self.request_get(name, range).await.map_err(|error| self.read_failed(name, &error))
    }

    /// Reads a whole index or record object, and verifies all of its checksums.
    pub(crate) async fn get_intact(&self, object: ObjectId) -> Result<Bytes, TierError> {
        reread(|| async {
            let bytes = self.get(&self.name(object), None).await?;
            let damaged = |flaw| self.damaged(object, flaw);
            for chunk in read_footer(object, &bytes).map_err(damaged)? {
                open_chunk(chunk.at, 0, &bytes).map_err(damaged)?;
            }
            Ok(bytes)
        })
        .await
    }

    pub(crate) async fn get_if_present(&self, name: &str) -> Result<Option<Bytes>, TierError> {
        match self.get(name, None).await {
            Err(error) if error.kind == TierErrorKind::Missing => Ok(None),
            result => result.map(Some),
        }
    }

    pub(crate) async fn list_folder(&self, folder: &str) -> Result<Vec<(String, u64)>, TierError> {
        self.counters.borrow_mut().lists += 1;
        self.store.list(folder).await.map_err(|error| self.failed(folder, "listed", &error))
    }

    /// The group's indexes and objects of records.
    pub(crate) async fn list(&self) -> Result<Vec<ObjectId>, TierError> {
        Ok(self.sizes().await?.into_keys().collect())
    }

    /// Like [`Objects::list`], with the size of each object.
    pub(crate) async fn sizes(&self) -> Result<BTreeMap<ObjectId, u64>, TierError> {
        let listed = self.list_folder(&folder(self.group)).await?;
        Ok(listed
            .iter()
            .filter_map(|(name, size)| Some((parse_object_name(name)?, *size)))
            .collect())
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<(), TierError> {
        self.counters.borrow_mut().deletes += 1;
        match self.store.delete(name).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(self.failed(name, "deleted", &error))
            }
            _ => Ok(()),
        }
    }
}
