//! Changes to a key space as a whole: imports, removal and alarms.
//!
//! [`SpaceRequest`] extends [`ChangeRequest`]. An ordinary change has the same encoding in both.

use super::codec::{Encoded, Reader, encode_enums, encode_structs};
use super::messages::{Change, ChangeRequest, LeaseStatus, Once, Rejection, validate_sender};
use super::model::{KeyValue, LeaseId, Op, Revision, Txn};
use super::{
    EXTENDED_FEATURE_LEVEL, FEATURE_LEVEL, KEY_BYTES_MAX, LARGE_VALUE_BYTES_MAX, TTL_S_MAX,
    VALUE_BYTES_MAX,
};
use crate::APPEND_BYTES_MAX;

/// The highest revision or version that can be imported. It leaves room for the counters to grow.
const IMPORTED_COUNTER_MAX: u64 = 1 << 61;

/// The kinds of alarms, as in etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AlarmKind {
    /// Puts and new leases are rejected.
    NoSpace,
    /// Deletions, revocations and history compactions are rejected as well.
    Corrupt,
}

/// An alarm that an operator has raised. It lasts until it is cleared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Alarm {
    /// Determines which changes are rejected.
    pub kind: AlarmKind,
    /// The member that the operator named. The alarm affects all members.
    pub member: u64,
}

/// Some keys and leases of an import.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportPart {
    /// Identifies the import. A part of another import discards the parts staged so far.
    pub import: u64,
    /// The leases to grant. Only their ids and their times to live are used.
    pub leases: Vec<LeaseStatus>,
    /// The keys, whose leases are in this part or an earlier one.
    pub keys: Vec<KeyValue>,
}

/// The end of an import.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ImportEnd {
    /// Identifies the import that ends.
    pub import: u64,
    /// The number of parts that must have been staged.
    pub parts: u64,
    /// The key space continues from this revision, or from its next one if that is higher.
    pub revision: Revision,
}

/// Any change to a key space. The variants after the first return an
/// [`Outcome::Txn`](super::Outcome::Txn) whose `succeeded` says whether they had an effect.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SpaceChange {
    /// An ordinary change of keys, leases or settings.
    Keys(Change),
    /// Adds to an import, which readers cannot see yet. The key space must be empty.
    Stage(ImportPart),
    /// Makes a complete import visible. The key space must still be empty.
    Commit(ImportEnd),
    /// Discards the staged parts of this import.
    Abort(u64),
    /// Drops all keys, leases, history and settings. The revision never goes back.
    Remove,
    /// Raises the alarm if the flag is set, and otherwise clears it.
    SetAlarm(Alarm, bool),
}

/// A [`SpaceChange`] as it is sent and stored in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpaceRequest {
    /// The name of the key space.
    pub space: String,
    /// Deduplicates retries. If `None`, a change that is sent twice is applied twice.
    pub once: Option<Once>,
    /// The change to apply.
    pub change: SpaceChange,
}

impl SpaceRequest {
    /// The first byte of a block that is not a [`ChangeRequest`].
    pub const FORMAT: u8 = 2;

    fn format(&self) -> u8 {
        match self.change {
            SpaceChange::Keys(_) => ChangeRequest::FORMAT,
            _ => SpaceRequest::FORMAT,
        }
    }

    /// Encodes the request as the block of a command.
    pub fn to_block(&self) -> Vec<u8> {
        let mut block = Vec::with_capacity(512);
        block.push(self.format());
        self.put(&mut block);
        block
    }

    /// Decodes the block of a command.
    pub fn from_block(block: &[u8]) -> Option<SpaceRequest> {
        let (format, rest) = block.split_first()?;
        SpaceRequest::decode(rest).filter(|request| request.format() == *format)
    }

    /// The feature level that the request needs, given the size of its block.
    pub fn feature_level(&self, block_bytes: usize) -> u16 {
        match &self.change {
            SpaceChange::Keys(Change::Txn(txn)) if has_large_value(txn) => EXTENDED_FEATURE_LEVEL,
            SpaceChange::Keys(_) if block_bytes <= APPEND_BYTES_MAX => FEATURE_LEVEL,
            _ => EXTENDED_FEATURE_LEVEL,
        }
    }

    /// Checks the request against the limits.
    ///
    /// # Errors
    /// The reason that any key space would reject the request.
    pub fn validate(&self) -> Result<(), Rejection> {
        validate_sender(&self.space, self.once.as_ref())?;
        match &self.change {
            SpaceChange::Keys(change) => change.validate(),
            SpaceChange::Stage(part) => {
                part.leases.iter().try_for_each(validate_lease)?;
                part.keys.iter().try_for_each(validate_key)
            }
            SpaceChange::Commit(end) if end.revision.0 > IMPORTED_COUNTER_MAX => {
                Err(Rejection::Malformed)
            }
            _ => Ok(()),
        }
    }
}

fn has_large_value(txn: &Txn) -> bool {
    txn.ops().any(|op| match op {
        Op::Put(put) => put.value.as_ref().is_some_and(|value| value.len() > VALUE_BYTES_MAX),
        Op::Txn(nested) => has_large_value(nested),
        Op::Range(_) | Op::Delete(_) => false,
    })
}

fn validate_lease(lease: &LeaseStatus) -> Result<(), Rejection> {
    match (lease.id, lease.ttl_s) {
        (LeaseId::NONE, _) => Err(Rejection::Malformed),
        (_, 1..=TTL_S_MAX) => Ok(()),
        _ => Err(Rejection::BadTtl),
    }
}

fn validate_key(kv: &KeyValue) -> Result<(), Rejection> {
    let revisions = [1, kv.create_revision.0, kv.mod_revision.0, IMPORTED_COUNTER_MAX];
    if kv.key.is_empty() {
        Err(Rejection::EmptyKey)
    } else if kv.key.len() > KEY_BYTES_MAX || kv.value.len() > LARGE_VALUE_BYTES_MAX {
        Err(Rejection::TooLarge)
    } else if !revisions.is_sorted() || !(1..=IMPORTED_COUNTER_MAX).contains(&kv.version) {
        Err(Rejection::Malformed)
    } else {
        Ok(())
    }
}

/// The variant numbers continue those of [`Change`].
impl Encoded for SpaceChange {
    fn put(&self, out: &mut Vec<u8>) {
        fn variant(number: u8, field: &impl Encoded, out: &mut Vec<u8>) {
            out.push(number);
            field.put(out);
        }
        match self {
            SpaceChange::Keys(change) => change.put(out),
            SpaceChange::Stage(part) => variant(7, part, out),
            SpaceChange::Commit(end) => variant(8, end, out),
            SpaceChange::Abort(import) => variant(9, import, out),
            SpaceChange::Remove => out.push(10),
            SpaceChange::SetAlarm(alarm, true) => variant(11, alarm, out),
            SpaceChange::SetAlarm(alarm, false) => variant(12, alarm, out),
        }
    }

    fn take(from: &mut Reader<'_>) -> Option<SpaceChange> {
        if !matches!(from.rest().first(), Some(7..=12)) {
            return Change::take(from).map(SpaceChange::Keys);
        }
        Some(match u64::take(from)? {
            7 => SpaceChange::Stage(Encoded::take(from)?),
            8 => SpaceChange::Commit(Encoded::take(from)?),
            9 => SpaceChange::Abort(Encoded::take(from)?),
            10 => SpaceChange::Remove,
            number => SpaceChange::SetAlarm(Encoded::take(from)?, number == 11),
        })
    }
}

encode_structs! {
    Alarm { kind, member }
    ImportPart { import, leases, keys }
    ImportEnd { import, parts, revision }
    SpaceRequest { space, once, change }
}

encode_enums! {
    AlarmKind { 0 NoSpace, 1 Corrupt }
}
