//! Key spaces: the data model of etcd v3, and the requests and replies that carry it.
//!
//! Shared by the state machine and its clients. A [`ChangeRequest`] stands in the log as it came
//! over the wire, so this encoding is a part of the format on disk. Source of the model: *etcd API*
//! and *Data model*, in the documentation of etcd 3.5.

mod codec;
mod messages;
mod model;

pub use codec::{Encoded, Reader};
pub use messages::{
    Change, ChangeRequest, EventPage, EventQuery, LeaseStatus, Once, Outcome, Query, QueryRequest,
    Rejection, Reply, Settings, SpaceStatus,
};
pub use model::{
    Compare, Delete, Event, Field, KeyRange, KeyValue, LeaseId, Op, OpResult, Put, Range,
    RangeResult, Relation, Revision, SortBy, Txn, TxnResult,
};

/// The key space of those who name none.
pub const DEFAULT_SPACE: &str = crate::DEFAULT_LOG_NAME;
/// Takes the place of a name in [`QueryRequest::list_spaces`]. No key space can have it.
pub const ALL_SPACES: &str = "*";
/// The feature level from which on a cluster keeps keys.
pub const FEATURE_LEVEL: u16 = 1;
/// A token reaches the key space `NAME` as it would the log `kv/NAME`.
pub const SCOPE_PREFIX: &str = "kv/";

/// The longest name of a key space, in bytes.
pub const SPACE_NAME_BYTES_MAX: usize = 128;
/// The longest key, in bytes.
pub const KEY_BYTES_MAX: usize = 8 * 1024;
/// The largest value, in bytes.
pub const VALUE_BYTES_MAX: usize = 1_000_000;
/// The most compares and operations of a transaction, nested ones included.
pub const TXN_OPS_MAX: usize = 1024;
/// The most keys that one transaction looks at, and that one lease holds.
pub const TXN_KEYS_MAX: usize = 64 * 1024;
/// The most bytes of keys in one reply, by [`KeyValue::size`].
pub const REPLY_BYTES_MAX: usize = 2_040_000;
/// The most bytes of all key spaces of a group, history included, by [`KeyValue::size`].
pub const GROUP_BYTES_MAX: u64 = 2 << 30;
/// The longest time to live of a lease, in seconds: that of etcd.
pub const TTL_S_MAX: u64 = 9_000_000_000;

const _: () = {
    // An event fits a reply together with the version before it.
    assert!(2 * (KEY_BYTES_MAX + VALUE_BYTES_MAX + KeyValue::OVERHEAD_BYTES) <= REPLY_BYTES_MAX);
    assert!(REPLY_BYTES_MAX + KEY_BYTES_MAX + 16 * TXN_OPS_MAX <= crate::PAYLOAD_SIZE_MAX);
};

/// Says why no key space can have this name.
///
/// # Errors
/// The rule that it breaks.
pub fn check_space_name(name: &str) -> Result<(), &'static str> {
    let is_permitted = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte);
    if (1..=SPACE_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_permitted) {
        Ok(())
    } else {
        Err("the name of a key space has 1 to 128 letters, digits and characters of `-_./`")
    }
}
