//! Starts `loggos` as a child process, and reads the log and the resource usage of a process.

use std::fmt::Display;
use std::path::Path;
use std::process::Command;

/// How much of a failed process's log is shown.
const LOG_TAIL_BYTES: usize = 600;

/// Builds a command that inherits no `LOGGOS_*` environment variables except `LOGGOS_LOG`, because
/// they may configure another cluster on this host.
pub fn command_without_settings(executable: &Path) -> Command {
    let is_setting = |name: &str| name.starts_with("LOGGOS_") && name != "LOGGOS_LOG";
    let variables = std::env::vars_os().filter(|(name, _)| !name.to_str().is_some_and(is_setting));
    let mut command = Command::new(executable);
    command.env_clear().envs(variables);
    command
}

/// The end of a log file, on one line.
pub fn log_tail(path: &Path) -> String {
    let text = std::fs::read(path).unwrap_or_default();
    let tail = &text[text.len().saturating_sub(LOG_TAIL_BYTES)..];
    String::from_utf8_lossy(tail).trim().replace('\n', "; ")
}

/// The CPU time that a process has used, in seconds, or 0 if it cannot be read.
pub fn cpu_s(process: u32) -> f64 {
    cpu_s_at(format!("/proc/{process}/stat"))
}

/// Like [`cpu_s`], given the `stat` file of a process or a thread.
pub(crate) fn cpu_s_at(path: impl AsRef<Path>) -> f64 {
    let stat = std::fs::read_to_string(path).unwrap_or_default();
    cpu_ticks(&stat).unwrap_or(0) as f64 / rustix::param::clock_ticks_per_second() as f64
}

/// User and system time in clock ticks from `/proc/PID/stat` (proc_pid_stat(5)).
fn cpu_ticks(stat: &str) -> Option<u64> {
    // The process name may contain parentheses and spaces, so split at the last `)`.
    let (_, fields) = stat.rsplit_once(')')?;
    let mut fields = fields.split_whitespace().skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(user + system)
}

/// The peak resident size of `process`, which is an id or `"self"`, or 0 if it cannot be read.
pub fn rss_bytes_max(process: impl Display) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    memory_bytes(&status, "VmHWM:").unwrap_or(0)
}

/// Reads a field of `/proc/PID/status` that is given in kB.
pub fn memory_bytes(status: &str, field: &str) -> Option<u64> {
    let value = status.lines().find_map(|line| line.strip_prefix(field))?;
    Some(value.trim().strip_suffix(" kB")?.parse::<u64>().ok()? * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_files_are_read_whatever_the_process_is_called() {
        let stat = "42 (a) b (c) S 1 2 3 4 5 6 7 8 9 10 150 50 0 0 20 0 9 0 1 2 3";
        assert_eq!(cpu_ticks(stat), Some(200));
        assert_eq!(cpu_ticks("nonsense"), None);
        // The real files of this process parse too.
        let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
        assert!(cpu_ticks(&stat).is_some() && rss_bytes_max("self") > 0);
        assert!(cpu_s(std::process::id()) >= 0.0);
    }

    #[test]
    fn memory_is_read_in_bytes() {
        let status = "Name:\tloggos\nVmHWM:\t   2048 kB\nVmRSS:\t       2 kB\n";
        assert_eq!(memory_bytes(status, "VmHWM:"), Some(2 * 1024 * 1024));
        assert_eq!(memory_bytes(status, "VmRSS:"), Some(2048));
        assert_eq!(memory_bytes(status, "VmSwap:"), None);
        assert_eq!(memory_bytes("", "VmHWM:"), None);
    }
}
