//! Key spaces: the data model of etcd v3, and the requests and replies that carry it.
//!
//! Shared by the state machine and its clients. A [`ChangeRequest`] is stored in the log exactly as
//! it was received, so this encoding is part of the on-disk format. Source of the model: *etcd API*
//! and *Data model*, in the documentation of etcd 3.5.

mod codec;
mod messages;
mod model;
mod space_change;

pub use codec::{Encoded, Reader};
pub(crate) use codec::{encode_enums, encode_structs};
pub use messages::{
    Change, ChangeRequest, EventPage, EventQuery, LeaseStatus, Once, Outcome, Query, QueryRequest,
    Rejection, Reply, Settings, SpaceStatus,
};
pub use model::{
    Compare, Delete, Event, Field, KeyRange, KeyValue, LeaseId, Op, OpResult, Put, Range,
    RangeResult, Relation, Revision, SortBy, Txn, TxnResult,
};
pub use space_change::{Alarm, AlarmKind, ImportEnd, ImportPart, SpaceChange, SpaceRequest};

/// The key space that is used when none is specified.
pub const DEFAULT_SPACE: &str = crate::DEFAULT_LOG_NAME;
/// The placeholder name in [`QueryRequest::list_spaces`]. It is not a valid key space name.
pub const ALL_SPACES: &str = "*";
/// The feature level required for key spaces.
pub const FEATURE_LEVEL: u16 = 1;
/// The feature level required for imports, removal, raised alarms and the higher limits.
pub const EXTENDED_FEATURE_LEVEL: u16 = 4;
/// The feature level from which [`FLOOR_PREFIX`] takes effect.
pub const FLOOR_FEATURE_LEVEL: u16 = 5;
/// A removed key space whose name has this prefix sets a revision floor: new key spaces in its
/// group start at its revision. A restore creates one such entry in each group, because it cannot
/// know the names of the key spaces that were created after the backup.
pub const FLOOR_PREFIX: &str = "loggos/revision-floor/";
/// Access tokens treat the key space `NAME` as if it were the log `kv/NAME`.
pub const SCOPE_PREFIX: &str = "kv/";

/// The longest name of a key space, in bytes.
pub const SPACE_NAME_BYTES_MAX: usize = 128;
/// The longest key, in bytes.
pub const KEY_BYTES_MAX: usize = 8 * 1024;
/// The largest value, in bytes. It equals etcd's default limit on a request.
pub const LARGE_VALUE_BYTES_MAX: usize = 1536 * 1024;
/// The largest value below [`EXTENDED_FEATURE_LEVEL`], in bytes.
pub const VALUE_BYTES_MAX: usize = 1_000_000;
/// The maximum number of compares and operations of a transaction, nested ones included.
pub const TXN_OPS_MAX: usize = 1024;
/// The maximum number of keys that a transaction may examine, or that a lease may hold.
pub const WIDE_TXN_KEYS_MAX: usize = 1024 * 1024;
/// The limit on the keys of a transaction or a lease below [`EXTENDED_FEATURE_LEVEL`].
pub const TXN_KEYS_MAX: usize = 64 * 1024;
/// The maximum size of the keys in one reply, measured by [`KeyValue::size`].
pub const REPLY_BYTES_MAX: usize = 2_040_000;
/// The maximum total size of a group's key spaces, including history, measured by
/// [`KeyValue::size`].
pub const GROUP_BYTES_MAX: u64 = 2 << 30;
/// The maximum time to live of a key lease, in seconds. It is the same as etcd's.
pub const TTL_S_MAX: u64 = 9_000_000_000;

const _: () = {
    assert!(KEY_BYTES_MAX + LARGE_VALUE_BYTES_MAX + KeyValue::OVERHEAD_BYTES <= REPLY_BYTES_MAX);
    // Without large values, an event fits a reply together with the version before it.
    assert!(2 * (KEY_BYTES_MAX + VALUE_BYTES_MAX + KeyValue::OVERHEAD_BYTES) <= REPLY_BYTES_MAX);
    assert!(REPLY_BYTES_MAX + KEY_BYTES_MAX + 16 * TXN_OPS_MAX <= crate::PAYLOAD_SIZE_MAX);
};

/// Checks that `name` is a valid key space name.
///
/// # Errors
/// A description of the rule that the name violates.
pub fn check_space_name(name: &str) -> Result<(), &'static str> {
    let is_permitted = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte);
    if (1..=SPACE_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_permitted) {
        Ok(())
    } else {
        Err("a key space name must be 1 to 128 letters, digits or characters from `-_./`")
    }
}
