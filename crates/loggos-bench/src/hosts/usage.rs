//! Samples a host's counters during a run, and works out how close each resource was to its limit.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};

use crate::process::{cpu_s, cpu_s_at};

/// The utilization at which a resource counts as exhausted.
const SATURATION: f64 = 0.8;

/// The role of a supervised process. A host runs at most one process per role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Job {
    /// A Loggos node, or the null server, which acknowledges appends without storing them.
    Server,
    /// `loggos bench agent`, which generates load on behalf of the `Load` process.
    Agent,
    /// The main `loggos bench` process, which coordinates any agents and exits after the run.
    Load,
    /// A one-off command, such as `loggos format` or a shell script.
    Command,
}

/// The resources that servers have used since they started.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct ServerUsage {
    /// CPU time in seconds, user plus system.
    pub cpu_s: f64,
    /// The bytes sent to the disks.
    pub written_bytes: u64,
}

/// A host's hardware baseline. A figure is 0 if it was not measured.
#[derive(Debug, Default)]
pub(super) struct Floor {
    pub free_bytes: u64,
    pub write_us: f64,
    pub disk_bytes_per_s: f64,
    pub round_trip_us: f64,
    pub link_bytes_per_s: f64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Sample {
    /// When the sample was taken, by the host's own clock.
    pub at_ms: u64,
    pub free_bytes: Option<u64>,
    busy_ticks: u64,
    all_ticks: u64,
    /// The bytes sent on each network interface. They must not be added up, because a bonded
    /// interface counts the same bytes as its members.
    sent_bytes: BTreeMap<String, u64>,
    received_bytes: BTreeMap<String, u64>,
    pub server: ServerUsage,
    /// Each thread's job and CPU time in seconds, keyed by thread id.
    threads: BTreeMap<String, (Job, f64)>,
}

/// The resources that can limit a run, in order of precedence if several are exhausted. CPUs come
/// after the network and the disk, because nodes busy-poll while they wait for I/O.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Resource {
    Network,
    Disk,
    Processors,
    LoadThread,
    NodeThread,
}

#[derive(Debug, Serialize)]
pub(super) struct Usage {
    host: String,
    resource: Resource,
    share: f64,
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// Adds up the numbers in these whitespace-separated columns of a line.
fn sum(line: &str, places: std::ops::Range<usize>) -> u64 {
    line.split_whitespace()
        .take(places.end)
        .skip(places.start)
        .filter_map(|word| word.parse::<u64>().ok())
        .sum()
}

impl Sample {
    /// Reads the counters from /proc. The column numbers come from proc(5).
    pub(super) fn take(processes: impl Iterator<Item = (Job, u32)>) -> Sample {
        let (processors, interfaces) = (read("/proc/stat"), read("/proc/net/dev"));
        let traffic = |at: usize| {
            let all = interfaces.lines().filter_map(|line| line.split_once(':'));
            all.filter(|(name, _)| name.trim() != "lo")
                .map(|(name, counters)| (name.trim().to_owned(), sum(counters, at..at + 1)))
                .collect()
        };
        let all_ticks = sum(&processors, 1..9);
        let mut sample = Sample {
            at_ms: UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64,
            free_bytes: rustix::fs::statvfs(".").ok().map(|disk| disk.f_bavail * disk.f_frsize),
            all_ticks,
            busy_ticks: all_ticks - sum(&processors, 4..6),
            received_bytes: traffic(0),
            sent_bytes: traffic(8),
            ..Sample::default()
        };
        for (job, process) in processes {
            if job == Job::Server {
                let io = read(format!("/proc/{process}/io"));
                let written_bytes =
                    io.split_once("\nwrite_bytes:").map_or(0, |(_, rest)| sum(rest, 0..1));
                sample.server = ServerUsage { cpu_s: cpu_s(process), written_bytes };
            }
            for thread in
                fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten()
            {
                let seconds = cpu_s_at(thread.path().join("stat"));
                sample.threads.insert(thread.file_name().display().to_string(), (job, seconds));
            }
        }
        sample
    }

    pub(super) fn usage_until(&self, later: &Sample, host: &str, floor: &Floor) -> Vec<Usage> {
        let seconds = later.at_ms.saturating_sub(self.at_ms) as f64 / 1e3;
        let grown = |field: fn(&Sample) -> u64| field(later).saturating_sub(field(self)) as f64;
        let traffic =
            [(&self.sent_bytes, &later.sent_bytes), (&self.received_bytes, &later.received_bytes)]
                .into_iter()
                .flat_map(|(before, after)| {
                    before.iter().filter_map(|(name, bytes)| after.get(name)?.checked_sub(*bytes))
                });
        let busiest = |of_node: bool| {
            let threads =
                self.threads.iter().filter(|(_, (job, _))| (*job == Job::Server) == of_node);
            threads
                .filter_map(|(id, (_, used))| Some(later.threads.get(id)?.1 - used))
                .fold(0.0, f64::max)
                / seconds
        };
        let shares = [
            (
                Resource::Network,
                traffic.max().unwrap_or(0) as f64 / seconds / floor.link_bytes_per_s,
            ),
            (
                Resource::Disk,
                grown(|of| of.server.written_bytes) / seconds / floor.disk_bytes_per_s,
            ),
            (Resource::Processors, grown(|of| of.busy_ticks) / grown(|of| of.all_ticks)),
            (Resource::LoadThread, busiest(false)),
            (Resource::NodeThread, busiest(true)),
        ];
        let known = shares.into_iter().filter(|(_, share)| share.is_normal());
        known.map(|(resource, share)| Usage { host: host.to_owned(), resource, share }).collect()
    }
}

/// Describes a run's bottleneck: the first exhausted resource in [`Resource`] order, or commit
/// latency if none was exhausted.
pub(super) fn limit(usages: &[Usage]) -> String {
    let exhausted = usages.iter().filter(|usage| usage.share >= SATURATION);
    let Some(Usage { host, resource, share }) =
        exhausted.min_by(|a, b| a.resource.cmp(&b.resource).then(b.share.total_cmp(&a.share)))
    else {
        return if usages.is_empty() {
            "unknown: the run was too short"
        } else {
            "commit latency: no resource was exhausted"
        }
        .to_owned();
    };
    let what = match resource {
        Resource::Network => "the link",
        Resource::Disk => "the disk",
        Resource::Processors => "the processors",
        Resource::LoadThread => "a load generator thread",
        Resource::NodeThread => "a node thread",
    };
    format!("{what} of {host} ({:.0}%)", share.min(1.0) * 100.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_link_or_disk_is_blamed_before_a_thread_that_polls() {
        let floor = Floor { link_bytes_per_s: 100.0, disk_bytes_per_s: 50.0, ..Floor::default() };
        let sample = |at_ms, sent, written_bytes, cpu_s| Sample {
            at_ms,
            server: ServerUsage { cpu_s, written_bytes },
            sent_bytes: [("eth0".to_owned(), sent)].into(),
            threads: [("7".to_owned(), (Job::Server, cpu_s))].into(),
            ..Sample::default()
        };
        let limit = |later| limit(&sample(0, 0, 0, 0.0).usage_until(&later, "a", &floor));
        assert_eq!(limit(sample(2000, 180, 10, 2.0)), "the link of a (90%)");
        assert_eq!(limit(sample(2000, 100, 85, 2.0)), "the disk of a (85%)");
        assert_eq!(limit(sample(2000, 100, 10, 2.0)), "a node thread of a (100%)");
        assert!(limit(sample(2000, 100, 10, 1.0)).starts_with("commit latency"));
        assert!(limit(sample(0, 0, 0, 0.0)).starts_with("unknown"));
    }
}
