//! The content of the simulated object store, and the requests that read and change it.
//!
//! `machines::store` adds time and faults. The checks of the tier read it directly.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::ops::Range;

use bytes::Bytes;

#[derive(Clone, Debug)]
pub(crate) enum StoreRequest {
    Put(String, Bytes),
    /// Fails if the object exists.
    Create(String, Bytes),
    Get(String, Option<Range<u64>>),
    List(String),
    Delete(String),
}

impl StoreRequest {
    pub(crate) fn is_change(&self) -> bool {
        matches!(self, StoreRequest::Put(..) | StoreRequest::Create(..) | StoreRequest::Delete(_))
    }
}

/// A response body. A listing has a name and a size per line, and a change has an empty body.
pub(crate) type StoreResponse = Result<Bytes, ErrorKind>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Bucket {
    objects: BTreeMap<String, Bytes>,
    /// The objects that a fault has removed. Only the checks still see them.
    lost: BTreeMap<String, Bytes>,
}

impl Bucket {
    pub(crate) fn object(&self, name: &str) -> Option<&Bytes> {
        self.objects.get(name)
    }

    /// The objects by name, for an operator who works on the bucket directly.
    pub(crate) fn objects_mut(&mut self) -> &mut BTreeMap<String, Bytes> {
        &mut self.objects
    }

    pub(crate) fn lose(&mut self, name: &str) {
        self.lost.extend(self.objects.remove_entry(name));
    }

    pub(crate) fn lost_object(&self, name: &str) -> Option<&Bytes> {
        self.lost.get(name)
    }

    /// The last components of the names in `folder`.
    pub(crate) fn names(&self, folder: &str) -> impl Iterator<Item = &str> {
        self.objects.keys().filter_map(move |name| name.strip_prefix(folder)?.strip_prefix('/'))
    }

    pub(crate) fn get(&self, name: &str, range: Option<&Range<u64>>) -> StoreResponse {
        let object = self.object(name).ok_or(ErrorKind::NotFound)?;
        let Some(range) = range else { return Ok(object.clone()) };
        let [start, end] = [range.start, range.end].map(|at| object.len().min(at as usize));
        Ok(object.slice(start..end))
    }

    pub(crate) fn execute(&mut self, request: &StoreRequest) -> StoreResponse {
        match request {
            StoreRequest::Create(name, _) if self.objects.contains_key(name) => {
                Err(ErrorKind::AlreadyExists)
            }
            StoreRequest::Put(name, bytes) | StoreRequest::Create(name, bytes) => {
                self.objects.insert(name.clone(), bytes.clone());
                Ok(Bytes::new())
            }
            StoreRequest::Get(name, range) => self.get(name, range.as_ref()),
            StoreRequest::List(folder) => Ok(self.listing(folder, || true)),
            StoreRequest::Delete(name) => {
                self.objects.remove(name).map(|_| Bytes::new()).ok_or(ErrorKind::NotFound)
            }
        }
    }

    /// The body of a response that lists `folder`. `includes` is asked once for each object.
    pub(crate) fn listing(&self, folder: &str, mut includes: impl FnMut() -> bool) -> Bytes {
        let line = |name| format!("{name} {}\n", self.objects[&format!("{folder}/{name}")].len());
        String::from_iter(self.names(folder).filter(|_| includes()).map(line)).into()
    }
}
