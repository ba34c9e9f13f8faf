//! The binary: hands the command line to [`loggos::cli`] and exits with its code.

/// The gateways and the key spaces make many small allocations, often freed by another thread.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    loggos::cli::main()
}
