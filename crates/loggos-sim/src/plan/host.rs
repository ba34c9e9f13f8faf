//! The memory and the speed of each node, which differ with [`Fault::UnequalHosts`].
//!
//! No node has more memory or is slower than the plan says, so the plan's bounds hold for all.

use std::time::Duration;

use loggos_base::limits::KIB;
use loggos_base::rng::Rng;
use loggos_testkit::disk::DiskTiming;

use super::{Plan, Stream, pick};
use crate::parts::fault_class::{Fault, FaultSet};

/// A plan has unequal hosts with a chance of one in this number.
const UNEQUAL_ONE_IN: u64 = 3;

#[derive(Clone, Copy, Debug)]
pub(crate) struct HostPlan {
    pub cache_bytes_max: usize,
    pub footers_cached_max: usize,
    pub disk_timing: DiskTiming,
    /// The factor by which this host's turns are shortened.
    pub cpu_speed: u32,
}

pub(super) fn draw_class(seed: u64) -> FaultSet {
    match Stream::Unequal.rng(seed).below(UNEQUAL_ONE_IN) {
        0 => FaultSet::NONE.with(Fault::UnequalHosts),
        _ => FaultSet::NONE,
    }
}

impl Plan {
    /// The host of the node with this index.
    pub(crate) fn host(&self, node: usize) -> HostPlan {
        let mut host = HostPlan {
            cache_bytes_max: self.cache_bytes_max,
            footers_cached_max: self.environment.limits.reads.footers_cached_max,
            disk_timing: self.disk_timing,
            cpu_speed: 1,
        };
        if !self.faults.has(Fault::UnequalHosts) {
            return host;
        }
        let rng = &mut Rng::new(Stream::Unequal.seed(self.seed, 1 + node));
        let (cache_bytes, footers) =
            pick(rng, &[(4 * KIB, 2), (64 * KIB, 4), (usize::MAX, usize::MAX)]);
        host.cache_bytes_max = host.cache_bytes_max.min(cache_bytes);
        host.footers_cached_max = host.footers_cached_max.min(footers);
        host.cpu_speed = pick(rng, &[1, 2, 10]);
        let (disk, speed) = (&mut host.disk_timing, pick(rng, &[1, 1, 3, 10]));
        let faster = |(low, high): (Duration, Duration)| (low / speed, high / speed);
        (disk.read, disk.name) = (faster(disk.read), faster(disk.name));
        // With several groups, keep write speeds equal. Each group must end up with its preferred
        // leader, and a slow writer would give up leadership.
        if self.groups == 1 {
            (disk.write, disk.flush) = (faster(disk.write), faster(disk.flush));
        }
        host
    }
}
