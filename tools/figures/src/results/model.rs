//! The scaling model, which predicts closed-loop performance and its bottleneck on given hosts.
//!
//! Every report shows the prediction next to the measurement, and `figures predict` prints it for
//! unmeasured hosts. The model uses the hardware baseline and the constants below, and no results
//! of the run that it predicts. `docs/scaling.md` explains the model and its accuracy.

use crate::results::bench::BenchReport;

/// What a report says of the model's columns.
pub const EXPLANATION: &str = "
**model**: the figure to its left as `figures predict` has it from the hardware baseline alone.
";

/// CPU time of an append in a large batch.
struct Cost {
    append_us: f64,
    kib_us: f64,
}

/// Of a node alone.
const SINGLE: Cost = Cost { append_us: 0.45, kib_us: 0.38 };
/// What each follower adds, on itself and on the leader together.
const FOLLOWER: Cost = Cost { append_us: 0.07, kib_us: 0.45 };
/// The leader's part of that: it sends the bytes.
const SENDING: Cost = Cost { append_us: 0.0, kib_us: 0.15 };
/// Of the load generator.
const CLIENT: Cost = Cost { append_us: 0.12, kib_us: 0.22 };
/// What a batch holds for an append besides its record.
const APPEND_BYTES: f64 = 36.0;
/// The share of the baseline's bandwidth that a log gets: the baseline is the best round on a small
/// file, and a log goes on to fresh blocks.
const DISK_SHARE: f64 = 0.6;
/// What the leader of a group has proposed and not chosen, at most.
const WINDOW_BYTES: f64 = (16 << 20) as f64;

/// The hosts, all alike, and the groups on them.
#[derive(Clone, Copy, Debug)]
pub struct Hardware {
    /// 1: all replicas and the load share one.
    pub hosts: f64,
    pub groups: f64,
    /// How many replicas each group has.
    pub replicas: f64,
    pub cores: f64,
    /// The round trips of a lone append, and a durable write.
    pub commit_us: f64,
    pub disk_bytes_per_s: f64,
    /// In each direction. None: loopback, which costs CPU time only.
    pub network_bytes_per_s: Option<f64>,
}

/// What the model says of one load.
#[derive(Clone, Copy, Debug)]
pub struct Prediction {
    /// Appends a second of all groups.
    pub per_s: f64,
    pub latency_us: f64,
    /// Appends a second with any number in flight, and the resource that permits no more.
    pub ceiling: (f64, &'static str),
}

impl Hardware {
    /// The resource that permits the fewest appends a second, with that number.
    fn ceiling(&self, record_bytes: usize) -> (f64, &'static str) {
        let seconds =
            |cost: Cost| (cost.append_us + cost.kib_us * record_bytes as f64 / 1024.0) / 1e6;
        let (bytes, followers) = (record_bytes as f64 + APPEND_BYTES, self.replicas - 1.0);
        // Hosts that hold a replica, and hosts that hold a leader.
        let used = self.hosts.min(self.groups * self.replicas);
        let leading = self.hosts.min(self.groups);
        let leader_s = seconds(SINGLE) + followers * seconds(SENDING);
        let client_s = if self.network_bytes_per_s.is_none() { seconds(CLIENT) } else { 0.0 };
        let all_s = seconds(SINGLE) + followers * seconds(FOLLOWER) + client_s;
        // A leader sends each append to each follower, and every replica receives it once.
        let copies = (followers / leading).max(self.replicas / used);
        let limits = [
            (self.groups / leader_s, "leader's thread"),
            (used * self.cores / all_s, "cores"),
            (used * self.disk_bytes_per_s * DISK_SHARE / (self.replicas * bytes), "disk"),
            (self.network_bytes_per_s.unwrap_or(f64::INFINITY) / (copies * bytes), "network"),
            (self.groups * WINDOW_BYTES / bytes / (self.commit_us / 1e6), "window"),
        ];
        limits.into_iter().min_by(|a, b| a.0.total_cmp(&b.0)).expect("there are five")
    }

    /// With `depth` appends in flight in each group. An append pays for a lone commit, and for the
    /// time that all those in flight take of the scarcest resource.
    pub fn predict(&self, record_bytes: usize, depth: usize) -> Prediction {
        let (ceiling, in_flight) = (self.ceiling(record_bytes), depth as f64 * self.groups);
        let latency_us = self.commit_us + in_flight / ceiling.0 * 1e6;
        Prediction { per_s: in_flight / latency_us * 1e6, latency_us, ceiling }
    }
}

/// The prediction for a closed loop whose report has a baseline.
pub fn of_run(run: &BenchReport) -> Option<Prediction> {
    let floor = run.floor.as_ref().filter(|floor| floor.durable_bytes_per_s > 0.0)?;
    let (replicas, groups) = (run.cluster.nodes as f64, run.cluster.groups.unwrap_or(1).max(1));
    let hardware = Hardware {
        hosts: if floor.network_bytes_per_s.is_some() { replicas } else { 1.0 },
        groups: groups as f64,
        replicas,
        cores: run.host.cpus as f64,
        commit_us: floor.commit_us,
        disk_bytes_per_s: floor.durable_bytes_per_s,
        network_bytes_per_s: floor.network_bytes_per_s,
    };
    let is_closed = run.workload.rate_per_s.is_none();
    is_closed.then(|| hardware.predict(run.workload.record_bytes, run.depth() / groups))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::record::tests::run;

    /// Three hosts with fast disks and 10 Gbit/s.
    const THREE: Hardware = Hardware {
        hosts: 3.0,
        groups: 1.0,
        replicas: 3.0,
        cores: 16.0,
        commit_us: 200.0,
        disk_bytes_per_s: 1e10,
        network_bytes_per_s: Some(1.25e9),
    };

    #[test]
    fn names_the_scarcest_resource() {
        assert_eq!(THREE.ceiling(64).1, "leader's thread");
        assert_eq!(Hardware { groups: 64.0, cores: 1.0, ..THREE }.ceiling(64).1, "cores");
        assert_eq!(Hardware { disk_bytes_per_s: 1e8, ..THREE }.ceiling(65536).1, "disk");
        assert_eq!(Hardware { commit_us: 1e5, ..THREE }.ceiling(65536).1, "window");
    }

    #[test]
    fn spread_leaders_double_what_a_network_takes() {
        let mb_per_s = |hardware: Hardware| (hardware.ceiling(65536).0 * 65536.0 / 1e6).round();
        assert_eq!(mb_per_s(THREE), 625.0, "the one leader sends everything twice");
        assert_eq!(mb_per_s(Hardware { hosts: 100.0, ..THREE }), 625.0, "idle hosts add nothing");
        assert_eq!(mb_per_s(Hardware { groups: 3.0, ..THREE }), 1249.0);
    }

    #[test]
    fn depth_leads_from_a_lone_commit_to_the_ceiling() {
        assert!((200.0..205.0).contains(&THREE.predict(256, 1).latency_us));
        let deep = THREE.predict(256, 65536);
        assert!((0.98..1.0).contains(&(deep.per_s / deep.ceiling.0)), "{deep:?}");
    }

    #[test]
    fn prediction_does_not_look_at_the_measurement() {
        let predicted = |change: fn(&mut BenchReport)| {
            of_run(&run("loggos", "n3", 1, change).bench).map(|predicted| predicted.per_s)
        };
        assert_eq!(predicted(|bench| bench.appends.per_s = 1.0), Some(predicted(|_| ()).unwrap()));
        assert_eq!(predicted(|bench| bench.workload.rate_per_s = Some(1.0)), None);
        assert_eq!(predicted(|bench| bench.floor = None), None);
    }
}
