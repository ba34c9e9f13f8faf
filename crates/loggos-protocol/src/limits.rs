//! What a cluster takes, whatever its options are. A node may take less and says so in its
//! [`Welcome`].
//!
//! [`Welcome`]: crate::Welcome

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

/// The largest record in bytes that a client may append.
pub const RECORD_BYTES_MAX: usize = MIB;

/// The most records in one append.
pub const APPEND_RECORDS_MAX: usize = 16 * KIB;

/// The largest record block (with their length prefixes) in one append, in bytes.
pub const APPEND_BYTES_MAX: usize = MIB + 64 * KIB;

/// The longest name of a log, in bytes.
pub const LOG_NAME_BYTES_MAX: usize = 255;

/// The most results that one session may have remembered: its client keeps no more appends
/// unanswered.
pub const SESSION_WINDOW_MAX: usize = 16 * KIB;

/// The most members of a cluster.
pub const MEMBERS_MAX: usize = 15;

/// The longest member address in bytes.
pub const ADDRESS_BYTES_MAX: usize = 260;

/// The most groups of a cluster.
pub const GROUPS_MAX: usize = 64;

/// Bits of a log's number that name it within its group; those above them name the group.
pub const LOG_NUMBER_BITS: u32 = 26;

/// The largest meta of a frame in bytes.
pub const META_SIZE_MAX: usize = 8 * KIB;

/// The largest payload of a frame in bytes: with what stands around it on disk it fills 2 MiB.
pub const PAYLOAD_SIZE_MAX: usize = 2 * MIB - 20 * KIB;

const _: () = {
    assert!(RECORD_BYTES_MAX + 4 <= APPEND_BYTES_MAX);
    assert!(APPEND_BYTES_MAX < PAYLOAD_SIZE_MAX);
    assert!(SESSION_WINDOW_MAX <= u16::MAX as usize);
    assert!(META_SIZE_MAX <= u16::MAX as usize);
    assert!(PAYLOAD_SIZE_MAX <= u32::MAX as usize);
    // Every group's logs have numbers, and every number is some group's.
    assert!(GROUPS_MAX == 1 << (u32::BITS - LOG_NUMBER_BITS));
};
