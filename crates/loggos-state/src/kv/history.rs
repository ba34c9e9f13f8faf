//! The versions of a key space's keys: by key for reads, and in the order of writing for watches.
//!
//! Owned by a [`super::space::Space`]. History compaction only moves a bound; [`History::sweep`]
//! frees the versions below it, a few versions at a time. Guarantee: every revision from that bound
//! on reads as it did when it was the newest, and all of its changes are available.

use std::cmp::Ordering;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, Vector};
use loggos_protocol::kv::{Encoded, KeyRange, KeyValue, LeaseId, Reader, Rejection, Revision};

use super::{Rows, counter, pop_first, row_of};

#[derive(Debug, PartialEq)]
pub(super) struct Version {
    /// The version's sequence number among all writes to the key space.
    number: u64,
    pub kv: KeyValue,
}

/// A change, and the version that it replaced.
pub(super) type SweptEvent = (Arc<Version>, Option<Arc<Version>>);

/// A list of versions, the oldest first.
type Versions = Vector<Arc<Version>>;

/// How many of the versions were written before `revision`.
fn count_before(versions: &Versions, revision: Revision) -> usize {
    let is_before = |version: &Arc<Version>| version.kv.mod_revision < revision;
    if versions.back().is_none_or(is_before) {
        return versions.len();
    }
    let side = |of: &Arc<Version>| if is_before(of) { Ordering::Less } else { Ordering::Greater };
    versions.binary_search_by(side).unwrap_or_else(|count| count)
}

fn newest(versions: &Versions) -> Option<&KeyValue> {
    Some(&versions.back()?.kv)
}

/// The key as of `revision`, if it existed.
fn as_of(versions: &Versions, revision: Revision) -> Option<&KeyValue> {
    let at = count_before(versions, revision.next()).checked_sub(1)?;
    Some(&versions[at].kv).filter(|kv| !kv.is_tombstone())
}

/// All retained versions of a key space's keys.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct History {
    revision: Revision,
    compacted: Revision,
    /// The versions of each key that currently exists. No list is empty.
    live: OrdMap<Bytes, Versions>,
    /// The keys whose last version is a tombstone. They are stored separately because each use of a
    /// lock leaves one, and most reads would otherwise have to skip them all.
    deleted: OrdMap<Bytes, Versions>,
    /// The versions that [`History::sweep`] has not yet reached, in the order of writing.
    changes: Versions,
    /// The number of the next version.
    written: u64,
    bytes: u64,
}

impl Default for History {
    fn default() -> History {
        History {
            revision: Revision(1),
            compacted: Revision::NONE,
            live: OrdMap::new(),
            deleted: OrdMap::new(),
            changes: Vector::new(),
            written: 0,
            bytes: 0,
        }
    }
}

impl History {
    pub(super) fn revision(&self) -> Revision {
        self.revision
    }

    pub(super) fn compacted(&self) -> Revision {
        self.compacted
    }

    pub(super) fn live_keys(&self) -> u64 {
        self.live.len() as u64
    }

    /// The size of all versions that are kept.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Validates the revision of a read. `Revision::NONE` selects the newest revision.
    pub(super) fn readable(&self, asked: Revision) -> Result<Revision, Rejection> {
        match asked {
            Revision::NONE => Ok(self.revision),
            _ if asked > self.revision => Err(Rejection::FutureRevision),
            _ if asked < self.compacted => Err(Rejection::Compacted(self.compacted)),
            _ => Ok(asked),
        }
    }

    fn versions(&self, key: &[u8]) -> Option<&Versions> {
        self.live.get(key).or_else(|| self.deleted.get(key))
    }

    /// The key as of `revision`, if it existed.
    pub(super) fn get(&self, key: &[u8], revision: Revision) -> Option<&KeyValue> {
        as_of(self.versions(key)?, revision)
    }

    /// The keys in a range that may have existed at `revision`, each with its version at that
    /// revision, or `None` if it did not exist.
    pub(super) fn range<'a>(
        &'a self,
        keys: &'a KeyRange,
        revision: Revision,
    ) -> impl Iterator<Item = (&'a Bytes, Option<&'a KeyValue>)> {
        let within = |map: &'a OrdMap<Bytes, Versions>| {
            let bounds = (Bound::Included(&keys.start[..]), keys.end_bound());
            let one = keys.end.is_empty().then(|| map.get_key_value(&keys.start[..]));
            let many = one.is_none().then(|| map.range::<_, [u8]>(bounds));
            one.flatten().into_iter().chain(many.into_iter().flatten())
        };
        let deleted = (revision < self.revision).then(|| within(&self.deleted));
        let mut live = within(&self.live).peekable();
        let mut deleted = deleted.into_iter().flatten().peekable();
        std::iter::from_fn(move || {
            let comes_first = |of: &(&Bytes, _)| live.peek().is_none_or(|next| of.0 < next.0);
            let (key, versions) = deleted.next_if(comes_first).or_else(|| live.next())?;
            Some((key, as_of(versions, revision)))
        })
    }

    /// Checks that a new watch may start at `revision`.
    pub(super) fn check_watchable(&self, revision: Revision) -> Result<(), Rejection> {
        if revision < self.compacted {
            return Err(Rejection::Compacted(self.compacted));
        }
        Ok(())
    }

    /// The versions in `changes` from `revision` on, without the first `skip`.
    pub(super) fn changes_from(
        &self,
        revision: Revision,
        skip: u64,
    ) -> impl Iterator<Item = &KeyValue> {
        let first = count_before(&self.changes, revision).saturating_add(skip as usize);
        (first..self.changes.len()).map(|at| &self.changes[at].kv)
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Adds an imported key with its original revisions. Watches get no event for it.
    pub(super) fn import(&mut self, kv: KeyValue) -> Result<(), Rejection> {
        assert!(!self.has_changes(), "swept versions have the lowest numbers");
        if self.versions(&kv.key).is_some() {
            return Err(Rejection::DuplicateKey);
        }
        self.skip_to(kv.mod_revision);
        self.bytes += kv.size() as u64;
        let (key, version) = (kv.key.clone(), Version { number: self.written, kv });
        self.live.insert(key, Versions::unit(Arc::new(version)));
        self.written += 1;
        Ok(())
    }

    /// Raises the revision to at least `revision`, and compacts everything before it.
    pub(super) fn skip_to(&mut self, revision: Revision) {
        self.revision = self.revision.max(revision);
        self.compacted = self.revision;
    }

    /// Writes a new version of `key`. `make` builds it from the previous one, which may be a
    /// tombstone.
    pub(super) fn put(
        &mut self,
        key: &[u8],
        make: impl FnOnce(Option<&KeyValue>) -> Result<KeyValue, Rejection>,
    ) -> Result<(), Rejection> {
        let Some(versions) = self.live.get_mut(key) else {
            return make(self.deleted.get(key).and_then(newest)).map(|kv| self.push(kv));
        };
        let version = Arc::new(Version { number: self.written, kv: make(newest(versions))? });
        versions.push_back(version.clone());
        self.note_change(version);
        Ok(())
    }

    /// Adds a version that creates a key, or deletes one that exists.
    pub(super) fn push(&mut self, kv: KeyValue) {
        let (to, from) = if kv.is_tombstone() {
            (&mut self.deleted, &mut self.live)
        } else {
            (&mut self.live, &mut self.deleted)
        };
        // Reuse the stored key, so that all of its versions share one allocation.
        let (key, mut versions) =
            from.remove_with_key(&kv.key[..]).unwrap_or_else(|| (kv.key.clone(), Versions::new()));
        let kv = KeyValue { key: key.clone(), ..kv };
        let version = Arc::new(Version { number: self.written, kv });
        versions.push_back(version.clone());
        assert!(to.insert(key, versions).is_none(), "the key is created or deleted");
        self.note_change(version);
    }

    /// Appends a version to `changes`. It must belong to the current revision or the next one.
    fn note_change(&mut self, version: Arc<Version>) {
        let revision = version.kv.mod_revision;
        assert!(
            revision == self.revision || revision == self.revision.next(),
            "revisions have no gaps"
        );
        self.revision = revision;
        self.bytes += version.kv.size() as u64;
        self.written += 1;
        self.changes.push_back(version);
    }

    /// Makes the revisions below `revision` unreadable. [`History::sweep`] frees them later.
    pub(super) fn compact(&mut self, revision: Revision) {
        assert!(revision <= self.revision, "the newest revision stays");
        self.compacted = self.compacted.max(revision);
    }

    /// Starts an empty revision and compacts everything before it, to free space. Compacting at the
    /// current revision would keep the keys that it deleted, and a full key space cannot advance
    /// its revision with a put.
    pub(super) fn compact_all(&mut self) {
        self.skip_to(self.revision.next());
    }

    /// Whether [`History::sweep`] has work.
    pub(super) fn has_garbage(&self) -> bool {
        self.changes.front().is_some_and(|oldest| oldest.kv.mod_revision < self.compacted)
    }

    /// Frees compacted versions, and deducts each one visited from `budget`.
    pub(super) fn sweep(&mut self, budget: &mut usize, mut keep: impl FnMut(SweptEvent)) {
        while *budget > 0 && self.has_garbage() {
            *budget -= 1;
            let swept = self.changes.pop_front().expect("it is the garbage");
            let first_kept = swept.number + u64::from(swept.kv.is_tombstone());
            let key = &swept.kv.key[..];
            let versions = self.live.get_mut(key).or_else(|| self.deleted.get_mut(key));
            let versions = versions.expect("each change has its key");
            // Earlier sweeps left the key's previous version, if it has one, at the front of the
            // list.
            let previous = versions.front().filter(|of| of.number < swept.number).cloned();
            while let Some(oldest) = versions.front().filter(|of| of.number < first_kept) {
                self.bytes -= oldest.kv.size() as u64;
                versions.pop_front();
            }
            if versions.is_empty() {
                self.deleted.remove(key);
            }
            keep((swept, previous));
        }
    }

    // ---- checkpoints ------------------------------------------------------------------------

    /// Encodes the counters, and then each key with its versions. Live keys come first.
    pub(super) fn rows(&self) -> [Rows; 2] {
        let mut head = Vec::new();
        let (changes, keys) =
            (self.changes.len() as u64, (self.live.len() + self.deleted.len()) as u64);
        let counters = [self.revision.0, self.compacted.0, self.written, changes, keys];
        counters.iter().for_each(|number| number.put(&mut head));
        let (mut maps, mut versions) = ([self.live.clone(), self.deleted.clone()], Versions::new());
        let rows = move |out: &mut Vec<u8>| {
            if let Some(version) = versions.pop_front() {
                let Version { number, kv } = &*version;
                let numbers = [*number, kv.create_revision.0, kv.mod_revision.0, kv.version];
                numbers.iter().for_each(|number| number.put(out));
                kv.lease.put(out);
                kv.value.put(out);
                return true;
            }
            let Some((key, next)) = maps.iter_mut().find_map(pop_first) else { return false };
            key.put(out);
            (next.len() as u64).put(out);
            versions = next;
            true
        };
        [row_of(head), Box::new(rows)]
    }

    /// Decodes the output of [`History::rows`]. Calls `on_live` for each live key, and fails if it
    /// returns `None`.
    pub(super) fn decode(
        from: &mut Reader<'_>,
        mut on_live: impl FnMut(&KeyValue) -> Option<()>,
    ) -> Option<History> {
        let (revision, compacted) = (Revision(counter(from)?), Revision(counter(from)?));
        let (written, count) = (counter(from)?, counter(from)?);
        let first = written.checked_sub(count).filter(|_| count <= from.rest().len() as u64)?;
        let mut history = History { revision, compacted, written, ..History::default() };
        let mut changes = vec![None; count as usize];
        for _ in 0..counter(from)? {
            let key = Bytes::take(from)?;
            let versions = decode_versions(from, &key)?;
            for version in &versions {
                history.bytes += version.kv.size() as u64;
                if let Some(at) = version.number.checked_sub(first) {
                    let place = changes.get_mut(at as usize)?;
                    place.replace(version.clone()).is_none().then_some(())?;
                }
            }
            let newest = versions.back().filter(|of| of.kv.mod_revision <= revision)?;
            let (own, other) = if newest.kv.is_tombstone() {
                (&mut history.deleted, &history.live)
            } else {
                on_live(&newest.kv)?;
                (&mut history.live, &history.deleted)
            };
            (!other.contains_key(&key) && own.insert(key, versions).is_none()).then_some(())?;
        }
        let revisions = changes.iter().flatten().map(|version| version.kv.mod_revision);
        let is_in_order = revisions.is_sorted() && compacted <= revision && revision.0 > 0;
        history.changes = changes.into_iter().collect::<Option<_>>()?;
        is_in_order.then_some(history)
    }
}

fn decode_versions(from: &mut Reader<'_>, key: &Bytes) -> Option<Versions> {
    let mut versions = Versions::new();
    for _ in 0..counter(from)? {
        let number = counter(from)?;
        let kv = KeyValue {
            key: key.clone(),
            create_revision: Revision(counter(from)?),
            mod_revision: Revision(counter(from)?),
            version: counter(from)?,
            lease: LeaseId::take(from)?,
            value: Bytes::take(from)?,
        };
        let follows =
            |of: &Arc<Version>| of.number < number && of.kv.mod_revision < kv.mod_revision;
        versions.back().is_none_or(follows).then_some(())?;
        versions.push_back(Arc::new(Version { number, kv }));
    }
    Some(versions)
}
