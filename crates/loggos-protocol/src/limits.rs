//! The hard limits of every cluster. A node may have lower limits, which it reports in its
//! [`Welcome`].
//!
//! [`Welcome`]: crate::Welcome

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

/// The largest record in bytes that a client may append.
pub const RECORD_BYTES_MAX: usize = MIB;

/// The largest record in bytes whose first header is [`crate::OVERSIZE_HEADER`].
pub const OVERSIZE_RECORD_BYTES_MAX: usize = RECORD_BYTES_MAX + 16 * KIB;

/// The maximum number of records in one append.
pub const APPEND_RECORDS_MAX: usize = 16 * KIB;

/// The largest record block (with their length prefixes) in an ordinary append, in bytes. A writer
/// that is free to split its records should stay within it.
pub const APPEND_BYTES_MAX: usize = MIB + 64 * KIB;

/// The largest record block in any append, in bytes. Above [`APPEND_BYTES_MAX`], a block is
/// compressed only if it has a producer, and a leader of an earlier version rejects it. Replicas of
/// every version can store and serve it, so it needs no feature level.
pub const LARGE_APPEND_BYTES_MAX: usize = PAYLOAD_SIZE_MAX - 8 * KIB;

/// The highest record size limit that a log can have, in bytes. A *huge* record is one above
/// [`RECORD_BYTES_MAX`], and is appended by itself.
pub const HUGE_RECORD_BYTES_MAX: usize = 16 * MIB;

/// The largest append of one huge record or one Kafka batch, in bytes.
pub const HUGE_APPEND_BYTES_MAX: usize = HUGE_RECORD_BYTES_MAX + 16 * KIB;

/// The largest payload of a frame that carries a huge append, in bytes.
pub const HUGE_PAYLOAD_SIZE_MAX: usize = HUGE_APPEND_BYTES_MAX + 16 * KIB;

/// A cluster accepts huge records and stored Kafka batches from this feature level on.
pub const HUGE_FEATURE_LEVEL: u16 = 7;

/// The longest name of a log, in bytes.
pub const LOG_NAME_BYTES_MAX: usize = 255;

/// The maximum number of results remembered per session, which limits a client's unanswered
/// appends.
pub const SESSION_WINDOW_MAX: usize = 16 * KIB;

/// The maximum number of members of a cluster.
pub const MEMBERS_MAX: usize = 15;

/// The longest member address in bytes.
pub const ADDRESS_BYTES_MAX: usize = 260;

/// The maximum number of groups of a cluster.
pub const GROUPS_MAX: usize = 64;

/// The number of low bits of a log id that identify the log within its group. The remaining bits
/// identify the group.
pub const LOG_NUMBER_BITS: u32 = 26;

/// The maximum size of a frame's meta section, in bytes.
pub const META_SIZE_MAX: usize = 8 * KIB;

/// The maximum size of a frame's payload, in bytes. With its on-disk overhead, it fills 2 MiB.
pub const PAYLOAD_SIZE_MAX: usize = 2 * MIB - 20 * KIB;

const _: () = {
    assert!(OVERSIZE_RECORD_BYTES_MAX + 4 <= APPEND_BYTES_MAX);
    assert!(APPEND_BYTES_MAX < LARGE_APPEND_BYTES_MAX);
    assert!(SESSION_WINDOW_MAX <= u16::MAX as usize);
    assert!(META_SIZE_MAX <= u16::MAX as usize);
    assert!(PAYLOAD_SIZE_MAX <= u32::MAX as usize);
    // The group bits of a log id must encode exactly `GROUPS_MAX` groups.
    assert!(GROUPS_MAX == 1 << (u32::BITS - LOG_NUMBER_BITS));
};
