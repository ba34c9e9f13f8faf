//! Inspects the host: its kernel, io_uring support, file system, block device, limits and CPU.
//!
//! Used by `doctor`, `bench`, `serve` and [`super::Uring::new`]. Reads `/proc` and `/sys` and
//! changes nothing. A fact that cannot be read is absent, not guessed.

use std::io;
use std::path::{Path, PathBuf};

use serde::Serialize;

use crate::shared::kernel::{DirectIoAlignment, KernelVersion, direct_io_alignment};

/// Why io_uring is refused, and what to change.
pub(crate) fn explain_ring_error(error: &io::Error) -> String {
    explain(error, read_number("/proc/sys/kernel/io_uring_disabled"))
}

fn explain(error: &io::Error, disabled_level: Option<u64>) -> String {
    match error.raw_os_error() {
        Some(libc::ENOSYS) => "the kernel has no io_uring or a system call filter hides it: use \
             Linux 6.1 or newer, and a container profile that allows io_uring"
            .to_owned(),
        Some(libc::EPERM | libc::EACCES) => match disabled_level {
            Some(0) | None => "a container's seccomp profile or a security module forbids it: \
                 allow io_uring_setup, io_uring_enter and io_uring_register (for example \
                 --security-opt seccomp=unconfined)"
                .to_owned(),
            Some(level) => format!(
                "kernel.io_uring_disabled is {level}: set it to 0 (sysctl -w \
                 kernel.io_uring_disabled=0)"
            ),
        },
        Some(libc::ENOMEM) => "the limit of locked memory is too small: raise it (ulimit -l, or \
             LimitMEMLOCK= of the service)"
            .to_owned(),
        Some(libc::EMFILE | libc::ENFILE) => {
            "there are no descriptors left: raise the limit of open files (ulimit -n)".to_owned()
        }
        _ => "the kernel refused it".to_owned(),
    }
}

/// Whether a ring can be made, and if not, why.
#[derive(Clone, Debug, Serialize)]
pub struct RingProbe {
    /// A ring was made and works.
    pub available: bool,
    /// `kernel.io_uring_disabled`, where the kernel has it.
    pub disabled_level: Option<u64>,
    /// What is wrong, and what to change.
    pub problem: Option<String>,
}

/// The file system that holds a path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Filesystem {
    /// The type, for example "ext4".
    pub kind: String,
    /// The folder where it is mounted.
    pub mount_point: PathBuf,
    /// The mounted device, for example "/dev/vda".
    pub source: String,
    /// Whether the file system is in memory, where flushes are free but nothing is durable.
    pub in_memory: bool,
    /// Whether it is a container's own layer: its data is deleted with the container.
    pub in_container: bool,
    /// Bytes free for this process.
    pub free_bytes: u64,
    pub total_bytes: u64,
}

/// The block device that holds a path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct BlockDevice {
    /// The name in `/sys/block`, without the partition.
    pub name: String,
    /// The model, as the manufacturer names it.
    pub model: Option<String>,
    /// "write back" (volatile: needs flushes) or "write through".
    pub write_cache: Option<String>,
    /// Whether one write can be made durable by itself (force unit access).
    pub fua: Option<bool>,
    pub rotational: Option<bool>,
    pub physical_block_bytes: Option<u64>,
    pub logical_block_bytes: Option<u64>,
    /// The I/O scheduler in use.
    pub scheduler: Option<String>,
}

/// Facts about the host that decide whether Loggos runs, and how fast.
#[derive(Clone, Debug, Serialize)]
pub struct HostReport {
    /// The kernel's full release name.
    pub kernel: String,
    /// The kernel's version as numbers.
    pub kernel_version: KernelVersion,
    /// Whether io_uring works, and if not, why.
    pub ring: RingProbe,
    /// The number of processors that this process may use.
    pub cpus: usize,
    pub cpu_model: Option<String>,
    pub memory_bytes: u64,
    /// The limit of locked memory in bytes; absent when there is none.
    pub memlock_bytes: Option<u64>,
    /// The limit of open files that a process starts with; absent when there is none.
    pub open_files: Option<u64>,
    /// The hard limit on open files, or `None` if there is none.
    pub open_files_hard: Option<u64>,
    /// The kernel's clock source: "tsc" is cheap to read, "hpet" or "acpi_pm" is not.
    pub clock_source: Option<String>,
    /// The smallest step of the clock in nanoseconds.
    pub clock_resolution_ns: u64,
    pub tcp_congestion: Option<String>,
    /// The file system of the path asked about.
    pub filesystem: Option<Filesystem>,
    /// The block device of that file system, if there is one.
    pub device: Option<BlockDevice>,
    /// The alignment that O_DIRECT needs on that file system, if the kernel reports it.
    pub direct_io: Option<DirectIoAlignment>,
    /// Whether that file system supports O_DIRECT.
    pub direct_io_works: Option<bool>,
}

/// Examines this host and, if given, the file system of `path`, which must exist.
pub fn probe(path: Option<&Path>) -> HostReport {
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    let filesystem = path.and_then(|path| filesystem_of(path).ok());
    let files = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    HostReport {
        kernel_version: crate::shared::kernel::KernelVersion::running(),
        kernel: release,
        ring: probe_ring(),
        cpus: std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
        cpu_model: cpu_model(),
        memory_bytes: memory_bytes(),
        memlock_bytes: rustix::process::getrlimit(rustix::process::Resource::Memlock).current,
        open_files: files.current,
        open_files_hard: files.maximum,
        clock_source: read_line("/sys/devices/system/clocksource/clocksource0/current_clocksource"),
        clock_resolution_ns: clock_resolution_ns(),
        tcp_congestion: read_line("/proc/sys/net/ipv4/tcp_congestion_control"),
        device: path.and_then(device_of),
        direct_io: path.and_then(|path| direct_io_alignment(path).ok().flatten()),
        direct_io_works: path.map(direct_io_works),
        filesystem,
    }
}

/// Makes a small ring and runs its self-test.
pub(crate) fn probe_ring() -> RingProbe {
    let problem = super::try_ring().err().map(|error| error.to_string());
    let disabled_level = read_number("/proc/sys/kernel/io_uring_disabled");
    RingProbe { available: problem.is_none(), disabled_level, problem }
}

/// `f_type` of overlayfs (statfs(2)).
const OVERLAYFS_MAGIC: u64 = 0x794c_7630;

/// Whether the environment accepts data on overlayfs, where it is lost with its container.
pub fn allows_volatile_by_environment() -> bool {
    std::env::var_os("LOGGOS_ALLOW_VOLATILE").is_some_and(|value| value == "1")
}

/// The file system of an existing path; refuses one that is in memory.
///
/// # Errors
/// With a message for the user: when the path is on tmpfs or ramfs, or cannot be examined.
pub fn require_real_disk(path: &Path) -> io::Result<Filesystem> {
    let filesystem = filesystem_of(path)?;
    if filesystem.in_memory {
        return Err(io::Error::new(
            io::ErrorKind::Unsupported,
            format!(
                "{} is on {}, which lives in memory, so nothing written there is durable; choose \
                 a directory on a real disk",
                path.display(),
                filesystem.kind
            ),
        ));
    }
    Ok(filesystem)
}

/// The file system of an existing path.
///
/// # Errors
/// When the path does not exist or the mount table cannot be read.
pub fn filesystem_of(path: &Path) -> io::Result<Filesystem> {
    let cannot = |what: &str| {
        let what = format!("{what} {}", path.display());
        move |error: io::Error| io::Error::new(error.kind(), format!("{what}: {error}"))
    };
    let real = path.canonicalize().map_err(cannot("resolving the path"))?;
    let table = std::fs::read_to_string("/proc/self/mountinfo")
        .map_err(cannot("reading /proc/self/mountinfo for"))?;
    let mount = table
        .lines()
        .filter_map(parse_mount)
        .filter(|mount| real.starts_with(&mount.mount_point))
        // If several mounts share a mount point, the last one hides the others.
        .max_by_key(|mount| mount.mount_point.as_os_str().len())
        .ok_or_else(|| io::Error::other("it is on no mounted file system"))
        .map_err(cannot("looking for the file system of"))?;
    let stat = rustix::fs::statfs(&real).map_err(io::Error::from).map_err(cannot("statfs of"))?;
    let unit = stat.f_bsize as u64;
    Ok(Filesystem {
        in_memory: matches!(mount.kind.as_str(), "tmpfs" | "ramfs" | "devtmpfs"),
        in_container: u64::try_from(stat.f_type) == Ok(OVERLAYFS_MAGIC),
        free_bytes: stat.f_bavail * unit,
        total_bytes: stat.f_blocks * unit,
        ..mount
    })
}

/// One line of `/proc/self/mountinfo`: `id parent dev root POINT options [tags] - KIND SOURCE …`.
fn parse_mount(line: &str) -> Option<Filesystem> {
    let (before, after) = line.split_once(" - ")?;
    let mount_point = unescape(before.split(' ').nth(4)?).into();
    let mut after = after.split(' ');
    let kind = after.next()?.to_owned();
    let source = unescape(after.next()?);
    Some(Filesystem {
        kind,
        mount_point,
        source,
        in_memory: false,
        in_container: false,
        free_bytes: 0,
        total_bytes: 0,
    })
}

/// The mount table writes space, tab, newline and backslash as `\040` and the like.
fn unescape(text: &str) -> String {
    let pairs = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
    pairs.iter().fold(text.to_owned(), |text, (from, to)| text.replace(from, to))
}

fn direct_io_works(path: &Path) -> bool {
    use rustix::fs::{Mode, OFlags};
    let Ok(file) = tempfile::NamedTempFile::new_in(path) else { return false };
    let flags = OFlags::RDWR | OFlags::DIRECT | OFlags::CLOEXEC;
    rustix::fs::open(file.path(), flags, Mode::empty()).is_ok()
}

pub(crate) fn device_of(path: &Path) -> Option<BlockDevice> {
    let number = rustix::fs::stat(path).ok()?.st_dev;
    let (major, minor) = (rustix::fs::major(number), rustix::fs::minor(number));
    let mut folder = std::fs::canonicalize(format!("/sys/dev/block/{major}:{minor}")).ok()?;
    if folder.join("partition").exists() {
        folder.pop();
    }
    let queue = folder.join("queue");
    let text = |path: PathBuf| read_line(path).filter(|text| !text.is_empty());
    let number = |name: &str| read_number(queue.join(name));
    let scheduler = text(queue.join("scheduler"));
    Some(BlockDevice {
        name: folder.file_name()?.to_string_lossy().into_owned(),
        model: text(folder.join("device/model")),
        write_cache: text(queue.join("write_cache")),
        fua: number("fua").map(|value| value != 0),
        rotational: number("rotational").map(|value| value != 0),
        physical_block_bytes: number("physical_block_size"),
        logical_block_bytes: number("logical_block_size"),
        // The scheduler in use is in brackets.
        scheduler: scheduler.map(|text| match text.split_once('[') {
            Some((_, rest)) => rest.split(']').next().unwrap_or(rest).to_owned(),
            None => text,
        }),
    })
}

pub(super) fn read_line(path: impl AsRef<Path>) -> Option<String> {
    std::fs::read_to_string(path).ok().map(|text| text.trim().to_owned())
}

fn read_number(path: impl AsRef<Path>) -> Option<u64> {
    read_line(path)?.parse().ok()
}

fn cpu_model() -> Option<String> {
    let text = std::fs::read_to_string("/proc/cpuinfo").ok()?;
    let line = text.lines().find(|line| line.starts_with("model name"))?;
    Some(line.split_once(':')?.1.trim().to_owned())
}

fn memory_bytes() -> u64 {
    let info = rustix::system::sysinfo();
    #[allow(clippy::useless_conversion, clippy::unnecessary_cast)]
    let bytes = info.totalram as u64 * u64::from(info.mem_unit);
    bytes
}

fn clock_resolution_ns() -> u64 {
    let step = rustix::time::clock_getres(rustix::time::ClockId::Boottime);
    step.tv_sec as u64 * 1_000_000_000 + step.tv_nsec as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_cause_and_remedy() {
        let text = |errno, level| explain(&io::Error::from_raw_os_error(errno), level);
        assert!(text(libc::ENOSYS, None).contains("6.1 or newer"));
        for errno in [libc::EPERM, libc::EACCES] {
            assert!(text(errno, Some(0)).contains("seccomp=unconfined"));
            assert!(text(errno, None).contains("seccomp=unconfined"));
            assert!(text(errno, Some(2)).contains("io_uring_disabled is 2"));
            assert!(text(errno, Some(1)).contains("sysctl -w kernel.io_uring_disabled=0"));
        }
        assert!(text(libc::ENOMEM, None).contains("ulimit -l"));
        assert!(text(libc::EMFILE, None).contains("ulimit -n"));
        assert!(!text(libc::EIO, None).is_empty());
    }

    #[test]
    fn parses_and_orders_kernel_versions() {
        let parse = |text| KernelVersion::parse(text);
        let version = |major, minor| Some(KernelVersion { major, minor });
        assert_eq!(parse("6.18.44-fc-v595"), version(6, 18));
        assert_eq!(parse("6.1"), version(6, 1));
        assert_eq!(parse("5.15.0-91-generic"), version(5, 15));
        assert_eq!((parse(""), parse("six")), (None, None));
        assert!(parse("6.9.1") < parse("6.10.0"));
    }

    #[test]
    fn parses_mount_tables() {
        let line = "36 35 98:0 / /mnt/my\\040disk rw,noatime shared:1 - ext4 /dev/vdb rw";
        let found = parse_mount(line).unwrap();
        assert_eq!((found.kind.as_str(), found.source.as_str()), ("ext4", "/dev/vdb"));
        assert_eq!(found.mount_point, Path::new("/mnt/my disk"));
        assert_eq!(parse_mount("nonsense"), None);
    }
}
