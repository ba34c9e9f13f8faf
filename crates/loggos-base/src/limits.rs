//! Named limits that several crates depend on, and the relations between them.
//!
//! A limit used by one crate is defined in that crate. Limits that clients must observe are in
//! `loggos-protocol`.

pub use loggos_protocol::{
    APPEND_BYTES_MAX, APPEND_RECORDS_MAX, GROUPS_MAX, LARGE_APPEND_BYTES_MAX, LOG_NAME_BYTES_MAX,
    LOG_NUMBER_BITS, MEMBERS_MAX, RECORD_BYTES_MAX, SESSION_WINDOW_MAX,
};

/// One KiB in bytes.
pub const KIB: usize = 1024;
/// One MiB in bytes.
pub const MIB: usize = 1024 * KIB;

/// The unit of durable writes in bytes: offsets, lengths and addresses are multiples of it. At
/// least the physical block of every device in use, so that an acknowledged sector is never
/// written again.
pub const BLOCK_SIZE: usize = 4 * KIB;

/// The unit that a device writes atomically, in bytes. After a power loss, each sector holds either
/// its new or its old contents. This is also true on devices with larger sectors.
pub const SECTOR_SIZE: usize = 512;

/// The size of a log entry's header, which holds the node's own fields (location, generation,
/// chain) and the checksums of the rest. It is one sector, so that it is never torn. The sealed
/// batch follows it directly, in memory and on disk.
pub const ENTRY_HEADER_SIZE: usize = SECTOR_SIZE;

/// The largest value of one slot in bytes (a sealed batch without the entry header): with its
/// header and its table of checksums it still fits the largest pooled buffer.
pub const VALUE_BYTES_MAX: usize = loggos_protocol::PAYLOAD_SIZE_MAX;

/// The largest value of a slot that holds one huge append, in bytes.
pub const HUGE_VALUE_BYTES_MAX: usize = loggos_protocol::HUGE_PAYLOAD_SIZE_MAX;

/// The most distinct logs that one slot's commands may refer to, not counting the log `default`.
pub const LOGS_PER_BATCH_MAX: usize = 4096;

/// `length` rounded up to the next multiple of [`BLOCK_SIZE`].
pub const fn block_align(length: usize) -> usize {
    length.div_ceil(BLOCK_SIZE) * BLOCK_SIZE
}

const _: () = {
    assert!(BLOCK_SIZE.is_power_of_two());
    assert!(BLOCK_SIZE.is_multiple_of(SECTOR_SIZE));
    assert!(ENTRY_HEADER_SIZE < BLOCK_SIZE);
    // The largest append must fit in an empty batch, together with all headers.
    assert!(LARGE_APPEND_BYTES_MAX + BLOCK_SIZE < VALUE_BYTES_MAX);
};

/// The most values in one request of a restore: far fewer than a leader may have in flight.
pub const RESTORE_VALUES_MAX: usize = 64;
/// How far a restored timestamp may be ahead of the node's clock. Timestamps never go back, so one
/// in the future would misdate all new records until that time.
pub const RESTORE_AHEAD_MS_MAX: u64 = 3600 * 1000;
