//! Measures a node's resource usage and free disk space for its status.

use std::path::PathBuf;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use loggos_bench::process::rss_bytes_max;
use loggos_node::wire::status::{IoBackend, ResourceStatus};
use loggos_security::certificate_status;
use loggos_tls::Certificates;

const DISK_INTERVAL: Duration = Duration::from_secs(5);

/// The free and the total bytes of the data directory's file system, as last seen.
static DISK_BYTES: Mutex<Option<(u64, u64)>> = Mutex::new(None);

static CERTIFICATES: OnceLock<Certificates> = OnceLock::new();

/// Registers the certificates, so that the status reports their expiry.
pub(crate) fn watch_certificates(certificates: &Certificates) {
    CERTIFICATES.get_or_init(|| certificates.clone());
}

/// Polls the free disk space on its own thread, because `statvfs` may hang and block a group.
pub(crate) fn watch_disk(data: PathBuf) -> std::io::Result<()> {
    let watch = move || {
        loop {
            // If the call fails, the status omits the disk figures.
            let found = rustix::fs::statvfs(&data).ok();
            let bytes = found.map(|of| (of.f_bavail * of.f_frsize, of.f_blocks * of.f_frsize));
            *DISK_BYTES.lock().unwrap_or_else(PoisonError::into_inner) = bytes;
            std::thread::sleep(DISK_INTERVAL);
        }
    };
    std::thread::Builder::new().name("loggos-space".to_owned()).spawn(watch).map(drop)
}

/// The function that reports the resources of a node on this backend.
pub(crate) fn reporter(io: IoBackend) -> fn() -> ResourceStatus {
    match io {
        IoBackend::Posix => || status(IoBackend::Posix),
        _ => || status(IoBackend::Uring),
    }
}

/// The process's resource usage so far.
fn status(io: IoBackend) -> ResourceStatus {
    let cpu = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    let (disk_free_bytes, disk_bytes) =
        DISK_BYTES.lock().unwrap_or_else(PoisonError::into_inner).unzip();
    ResourceStatus {
        io: Some(io),
        process_id: std::process::id(),
        cpu_us: cpu.tv_sec as u64 * 1_000_000 + cpu.tv_nsec as u64 / 1_000,
        rss_bytes_max: rss_bytes_max("self"),
        log_lines_dropped: crate::cli::stderr::lines_dropped(),
        disk_free_bytes,
        disk_bytes,
        certificate: CERTIFICATES.get().and_then(certificate_status),
        ..ResourceStatus::default()
    }
}
