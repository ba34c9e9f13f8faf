//! Imitates a host that forbids io_uring, with a seccomp filter like the default profile of
//! container engines.
//!
//! Used by `without_io_uring`, and by `programs/deny_io_uring.rs` for whole commands.

use seccompiler::{BpfProgram, SeccompAction, SeccompFilter, apply_filter};

/// From now on io_uring fails with `errno` for the calling thread, and for every thread and process
/// that it starts.
pub(crate) fn deny_io_uring(errno: i32) {
    let denied = [libc::SYS_io_uring_setup, libc::SYS_io_uring_enter, libc::SYS_io_uring_register];
    let rules = denied.into_iter().map(|call| (call, Vec::new())).collect();
    let (others, these) = (SeccompAction::Allow, SeccompAction::Errno(errno as u32));
    let arch = std::env::consts::ARCH.try_into().expect("a processor that Loggos runs on");
    let filter = SeccompFilter::new(rules, others, these, arch).expect("the rules are sound");
    let program: BpfProgram = filter.try_into().expect("the filter is small");
    apply_filter(&program).expect("a thread may always deny itself something");
}
