//! Divides a node's memory budget among its caches, its uploads and its key spaces.
//!
//! Each cache takes a fixed share, up to the size beyond which it gains little. Key spaces get the
//! rest, since they are the only data that must be in memory.

use std::fs;
use std::path::Path;

use loggos_base::limits::MIB;
use loggos_budget::Budget;

/// The smallest memory budget. A lower value is probably a size whose unit was forgotten.
pub const MEMORY_BYTES_MIN: u64 = 8 * MIB as u64;
/// The peak memory of tiering, in rounds: two copies of the round being encoded or read back, plus
/// the next round being collected.
const ROUND_COPIES: usize = 3;
/// The memory that keys take while a checkpoint is written, in tenths of their size.
const KEY_COST_TENTHS: usize = 22;
/// About how many connections all ports admit together by default.
const SOCKETS_MAX: usize = 16 * 1024;
const SOCKET_QUEUE_BYTES_MIN: usize = 16 * 1024;

/// The shares of a node's memory. All sizes except `key_bytes` are per group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryBudget {
    pub slot_cache_bytes: usize,
    /// How far the record caches may grow beyond `slot_cache_bytes`, while readers benefit.
    pub read_cache_bytes: usize,
    pub index_cache_bytes: usize,
    pub tier_cache_bytes: usize,
    pub tier_round_bytes: usize,
    /// The limit for the keys of all groups together, measured as their quotas measure them.
    pub key_bytes: u64,
}

impl MemoryBudget {
    /// Without `bytes`, the budget is the memory that the process may use.
    pub(crate) fn new(bytes: Option<u64>, group_count: u16) -> MemoryBudget {
        let total = bytes.unwrap_or_else(available_bytes).max(MEMORY_BYTES_MIN) as usize;
        let groups = usize::from(group_count);
        // Divide a cache's useful size by at most 4, so that each group's cap is at least a quarter
        // of the cap on a node with one group.
        let share =
            |divisor: usize, useful: usize| (total / divisor / groups).min(useful / groups.min(4));
        let slot_cache_bytes = (total / 8 / groups).min(32 * MIB / groups.min(8));
        let (index_cache_bytes, tier_cache_bytes) = (share(32, 64 * MIB), share(16, 128 * MIB));
        let tier_round_bytes = share(32, 64 * MIB);
        let of_group = slot_cache_bytes
            + index_cache_bytes
            + tier_cache_bytes
            + ROUND_COPIES * tier_round_bytes;
        let key_bytes = match bytes {
            Some(_) => (total - of_group * groups) / KEY_COST_TENTHS * 10,
            // No budget was configured, so only keys that cannot fit in memory at all are rejected.
            None => total,
        } as u64;
        MemoryBudget {
            read_cache_bytes: total / 4 / groups,
            slot_cache_bytes,
            index_cache_bytes,
            tier_cache_bytes,
            tier_round_bytes,
            key_bytes,
        }
    }
}

/// The clients' share of `bytes`, or else of the memory that the process may use.
pub fn client_memory(bytes: Option<u64>) -> Budget {
    Budget::of_process(bytes.unwrap_or_else(available_bytes))
}

/// How much the kernel may queue for each stalled client. cgroup v2 charges that to the process.
/// `None` if the process may use the whole host, because the kernel's own limits then suffice.
pub fn socket_queue_bytes(clients: &Budget) -> Option<usize> {
    let is_limited = clients.bytes_max() < Budget::of_process(host_bytes()).bytes_max();
    is_limited.then(|| (clients.bytes_max() / SOCKETS_MAX).max(SOCKET_QUEUE_BYTES_MIN))
}

fn host_bytes() -> u64 {
    let host = rustix::system::sysinfo();
    host.totalram * u64::from(host.mem_unit)
}

/// The memory that the process may use: its cgroup's limit, or else the host's memory.
pub fn available_bytes() -> u64 {
    let cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    cgroup_limit(&cgroups, Path::new("/sys/fs/cgroup")).unwrap_or(u64::MAX).min(host_bytes())
}

/// The lowest memory limit of the process's cgroup and its ancestors, in version 1 or 2.
fn cgroup_limit(cgroups: &str, root: &Path) -> Option<u64> {
    let limit_of = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
        let file = if controllers.is_empty() { "memory.max" } else { "memory.limit_in_bytes" };
        let read = |group| fs::read_to_string(root.join(controllers).join(group).join(file)).ok();
        Path::new(path).ancestors().filter_map(|group| read(group)?.trim().parse().ok()).min()
    };
    cgroups.lines().filter_map(limit_of).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caches_leave_most_of_any_budget_to_keys() {
        for (total, groups) in [(64 << 20, 1), (64 << 20, 64), (1 << 30, 8), (u64::MAX, 1)] {
            let keys = MemoryBudget::new(Some(total), groups).key_bytes as f64 * 2.2 / total as f64;
            assert!((0.68..1.001).contains(&keys), "{total} bytes, {groups} groups: {keys}");
        }
    }

    #[test]
    fn default_budget_refuses_no_keys_that_fit() {
        assert_eq!(MemoryBudget::new(None, 8).key_bytes, available_bytes());
    }

    #[test]
    fn the_lowest_limit_above_the_cgroup_counts() {
        let root = tempfile::tempdir().unwrap();
        let files = [
            ("a/memory.max", "500\n"),
            ("a/b/memory.max", "max\n"),
            ("a/b/c/memory.max", "900\n"),
            ("memory/memory.limit_in_bytes", "700\n"),
        ];
        for (name, text) in files {
            fs::create_dir_all(root.path().join(name).parent().unwrap()).unwrap();
            fs::write(root.path().join(name), text).unwrap();
        }
        let limits = ["0::/a/b/c\n", "5:cpu:/a\n4:memory:/docker/1\n", "0::/\n", ""];
        assert_eq!(
            limits.map(|of| cgroup_limit(of, root.path())),
            [Some(500), Some(700), None, None]
        );
    }
}
