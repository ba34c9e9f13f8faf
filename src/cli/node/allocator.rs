//! Makes the allocator frugal in a process with little memory.
//!
//! By default it uses huge pages, and keeps freed memory for a second. That is faster, but under a
//! flood of large requests it nearly doubles the resident memory.

use loggos_reactor::available_bytes;

/// A process with less memory than this is small.
const AMPLE_BYTES: u64 = 1 << 30;

/// Without `memory_bytes`, the process has all the memory that it may use.
pub(super) fn fit_into(memory_bytes: Option<u64>) {
    if memory_bytes.unwrap_or_else(available_bytes) >= AMPLE_BYTES {
        return;
    }
    // Even a short delay keeps the peak resident, because an idle process never catches up on it.
    mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, 0);
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::warn!(%error, "failed to turn off huge pages, so the process needs more memory");
    }
}
