//! The transactions that take an unused key space to the keys and the revision of a saved one.
//!
//! A key space has no command that sets its revision, so there is one transaction for each
//! revision. A key is created at its `create_revision`, gets its value at its `mod_revision`, and
//! is put often enough in between to reach its `version`.
//!
//! Each transaction also puts a marker key, on the condition that the transaction before it was the
//! last to do so. Transactions can therefore be pipelined and repeated: each one takes effect once,
//! at its own revision. The last one deletes the marker.

use std::collections::BTreeMap;

use bytes::Bytes;
use loggos_client::kv::{Compare, Delete, Field, KeyRange, KeyValue, Op, Put, Revision, Txn};
use loggos_protocol::kv::TXN_OPS_MAX;

/// The revision of a key space that was never changed.
pub(super) const FIRST_REVISION: u64 = 1;

/// The marker takes a compare and an operation.
const PUTS_MAX: usize = TXN_OPS_MAX - 2;
/// The bytes of the puts of one transaction: less than a request, and more than the largest put.
const PUTS_BYTES_MAX: usize = 1_040_000;
/// The encoding of a put, without its key and value, takes no more than this.
const PUT_OVERHEAD_BYTES: usize = 16;

/// The transaction that makes one revision.
pub(super) struct Step {
    pub revision: u64,
    pub txn: Txn,
    pub bytes: usize,
}

/// The puts of one revision.
#[derive(Default)]
struct Puts {
    ops: Vec<Op>,
    bytes: usize,
}

impl Puts {
    /// Adds a put if there is room for it, and returns whether there was.
    fn add(&mut self, key: &Bytes, value: &Bytes) -> bool {
        let bytes = self.bytes + key.len() + value.len() + PUT_OVERHEAD_BYTES;
        let fits = self.ops.len() < PUTS_MAX && bytes <= PUTS_BYTES_MAX;
        if fits {
            self.ops.push(Put::new(key.clone(), value.clone()).into());
            self.bytes = bytes;
        }
        fits
    }
}

/// For each key, behind the revision of its last put: how many puts it needs before that one.
type MissingVersions = BTreeMap<(u64, Bytes), u64>;

/// Yields the steps in the order of their revisions.
pub(super) struct Replay {
    marker: Bytes,
    /// The first and the last put of each key, by revision.
    planned: BTreeMap<u64, Puts>,
    /// Of the keys that do not exist yet, by the revision that creates them.
    waiting: BTreeMap<u64, MissingVersions>,
    /// Of the keys that exist.
    missing: MissingVersions,
    reached: u64,
    end: u64,
}

impl Replay {
    /// A replay that ends at `revision` or above it. `keys` are sorted; their leases are ignored.
    pub(super) fn new(keys: &[KeyValue], revision: u64) -> Replay {
        let mut marker = b"\0loggos-restore".to_vec();
        while keys.binary_search_by(|kv| kv.key[..].cmp(&marker)).is_ok() {
            marker.push(b'-');
        }
        let mut planned: BTreeMap<u64, Puts> = BTreeMap::new();
        // The marker may leave no room for the last puts of a full transaction: they come later.
        let mut plan = |mut revision: u64, key: &Bytes, value: &Bytes| {
            while !planned.entry(revision).or_default().add(key, value) {
                revision += 1;
            }
            revision
        };
        let (mut waiting, mut end) = (BTreeMap::<u64, MissingVersions>::new(), revision);
        for KeyValue { key, value, create_revision, mod_revision, version, .. } in keys {
            let created = (create_revision < mod_revision)
                .then(|| plan(create_revision.0, key, &Bytes::new()));
            let modified = plan(mod_revision.0.max(created.map_or(0, |at| at + 1)), key, value);
            if let Some(created) = created.filter(|_| *version > 2) {
                waiting.entry(created).or_default().insert((modified, key.clone()), version - 2);
            }
            end = end.max(modified);
        }
        // One step cannot both put the marker and delete it.
        if end == FIRST_REVISION + 1 {
            end += 1;
        }
        let (marker, missing) = (marker.into(), MissingVersions::new());
        Replay { marker, planned, waiting, missing, reached: FIRST_REVISION, end }
    }

    /// The revision of the last step.
    pub(super) fn end(&self) -> u64 {
        self.end
    }

    /// Fills the room that is left in a revision with missing versions, the most urgent first.
    fn add_versions(&mut self, revision: u64, puts: &mut Puts) {
        while let Some(late) = self.missing.first_entry().filter(|of| of.key().0 <= revision) {
            late.remove();
        }
        let mut complete = Vec::new();
        for (entry, count) in &mut self.missing {
            if !puts.add(&entry.1, &Bytes::new()) {
                break;
            }
            *count -= 1;
            complete.extend((*count == 0).then(|| entry.clone()));
        }
        for entry in complete {
            self.missing.remove(&entry);
        }
        self.missing.extend(self.waiting.remove(&revision).unwrap_or_default());
    }
}

impl Iterator for Replay {
    type Item = Step;

    fn next(&mut self) -> Option<Step> {
        if self.reached >= self.end {
            return None;
        }
        let marked = Revision(if self.reached == FIRST_REVISION { 0 } else { self.reached });
        self.reached += 1;
        let revision = self.reached;
        let mut puts = self.planned.remove(&revision).unwrap_or_default();
        self.add_versions(revision, &mut puts);
        puts.ops.push(if revision == self.end {
            Delete::new(KeyRange::key(self.marker.clone())).into()
        } else {
            Put::new(self.marker.clone(), "").into()
        });
        let compares = vec![Compare::equal(self.marker.clone(), Field::ModRevision(marked))];
        let txn = Txn { compares, success: puts.ops, failure: Vec::new() };
        Some(Step { revision, txn, bytes: puts.bytes })
    }
}
