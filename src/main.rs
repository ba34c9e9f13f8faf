//! The binary: hands the command line to [`loggos::cli`] and exits with its code.

/// The gateways and the key spaces make many small allocations, often freed by another thread.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Larger allocations, such as the key table of compaction by key, get a mapping of their own.
/// Inside the heap, they leave holes over which small allocations spread, each pinning a huge page.
const HEAP_OBJECT_KIB_MAX: std::ffi::c_long = 32 * 1024;

fn main() -> std::process::ExitCode {
    mimalloc::option_set(mimalloc::sys::mi_option_arena_max_object_size, HEAP_OBJECT_KIB_MAX);
    loggos::cli::main()
}
