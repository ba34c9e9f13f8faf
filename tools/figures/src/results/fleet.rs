//! The hosts of a measurement: their hardware, and the links between them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::results::bench::{BaselineReport, HostReport};

/// What one host is and has.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct HostFacts {
    /// Its neutral name in the results.
    pub name: String,
    pub kernel: String,
    pub cpus: u64,
    pub cpu_model: String,
    pub memory_bytes: u64,
    pub filesystem: String,
    pub disk: String,
    /// `uring`, or `posix` where the host forbids io_uring.
    pub io: String,
    /// A 4 KiB durable overwrite.
    pub durable_write_us_p50: f64,
    pub durable_bytes_per_s: f64,
    /// What `loggos doctor` would change.
    pub findings: Vec<String>,
}

impl HostFacts {
    /// Reads what `loggos doctor --json` has printed.
    pub fn new(name: &str, doctor: &Value) -> HostFacts {
        let text = |value: &Value| value.as_str().unwrap_or("?").to_owned();
        let number = |value: &Value| value.as_f64().unwrap_or_default();
        let (host, floor) = (&doctor["host"], &doctor["floor"]);
        let findings = doctor["findings"].as_array().into_iter().flatten();
        HostFacts {
            name: name.to_owned(),
            kernel: text(&host["kernel"]),
            cpus: host["cpus"].as_u64().unwrap_or_default(),
            cpu_model: text(&host["cpu_model"]),
            memory_bytes: host["memory_bytes"].as_u64().unwrap_or_default(),
            filesystem: text(&host["filesystem"]["kind"]),
            disk: text(&host["device"]["name"]),
            io: text(&doctor["io"]),
            durable_write_us_p50: number(&floor["durable_write"]["us_p50"]),
            durable_bytes_per_s: number(&floor["durable_bytes_per_s"]),
            findings: findings.map(|finding| text(&finding["text"])).collect(),
        }
    }
}

/// The way from one host to another and back.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Link {
    pub from: String,
    pub to: String,
    /// A small append to a null server, one at a time: half take no longer.
    pub round_trip_us_p50: f64,
    /// Pipelined appends of 64 KiB.
    pub bytes_per_s: f64,
}

/// Everything that was measured of the hosts before the load.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Fleet {
    pub hosts: Vec<HostFacts>,
    pub links: Vec<Link>,
    /// All hosts run on one kernel, as containers do.
    #[serde(default)]
    pub is_one_machine: bool,
    /// By cluster size: for how long no append was acknowledged after each kill of a leader, in
    /// milliseconds.
    #[serde(default)]
    pub failover_ms: BTreeMap<usize, Vec<f64>>,
}

impl Fleet {
    /// The same with a round trip added between each two of these members.
    pub fn further_apart(&self, members: &[String], added: Duration) -> Fleet {
        let mut fleet = self.clone();
        for link in &mut fleet.links {
            if members.contains(&link.from) && members.contains(&link.to) {
                link.round_trip_us_p50 += added.as_micros() as f64;
            }
        }
        fleet
    }

    /// The first `nodes` hosts as one: each word that they have, and the least of each number.
    pub fn host_report(&self, nodes: usize) -> HostReport {
        let members = || self.hosts.iter().take(nodes);
        let words = |of: fn(&HostFacts) -> &str| {
            Vec::from_iter(members().map(of).collect::<BTreeSet<_>>()).join(" and ")
        };
        HostReport {
            kernel: words(|host| &host.kernel),
            cpus: members().map(|host| host.cpus as usize).min().unwrap_or_default(),
            cpu_model: words(|host| &host.cpu_model),
            memory_bytes: members().map(|host| host.memory_bytes).min().unwrap_or_default(),
            filesystem: Some(words(|host| &host.filesystem)),
            disk: Some(words(|host| &host.disk)),
            io: Some(words(|host| &host.io)),
        }
    }

    /// The way between two hosts, whichever direction was measured.
    fn round_trip_us(&self, a: &str, b: &str) -> f64 {
        let between =
            |link: &&Link| (link.from == a && link.to == b) || (link.from == b && link.to == a);
        self.links.iter().find(between).map_or(0.0, |link| link.round_trip_us_p50)
    }

    /// What a lone commit costs these members at least, with this leader and a load from `client`:
    /// the way to the leader, the way to the nearest quorum, and a durable write on the slowest
    /// disk of the fastest quorum.
    pub fn floor(&self, members: &[String], leader: &str, client: &str) -> BaselineReport {
        let quorum = members.len() / 2 + 1;
        let is_member = |host: &&HostFacts| members.contains(&host.name);
        let disks: Vec<&HostFacts> = self.hosts.iter().filter(is_member).collect();
        let nth = |mut values: Vec<f64>, n: usize| {
            values.sort_by(f64::total_cmp);
            values.get(n).copied().unwrap_or_default()
        };
        let write = nth(disks.iter().map(|disk| disk.durable_write_us_p50).collect(), quorum - 1);
        let rate = nth(disks.iter().map(|disk| -disk.durable_bytes_per_s).collect(), quorum - 1);
        let peers = members.iter().filter(|member| *member != leader);
        let ways = peers.map(|peer| self.round_trip_us(leader, peer)).collect();
        // Its own acceptance costs the leader no way.
        let to_quorum = if quorum > 1 { nth(ways, quorum - 2) } else { 0.0 };
        let to_leader = self.round_trip_us(client, leader);
        let of_leader = self.links.iter().filter(|link| link.from == leader || link.to == leader);
        let network = of_leader.map(|link| link.bytes_per_s).reduce(f64::max);
        BaselineReport {
            durable_write_us_p50: write,
            round_trip_us_p50: to_quorum,
            commit_us: write + to_quorum + to_leader,
            durable_bytes_per_s: -rate,
            network_bytes_per_s: network.filter(|_| !self.is_one_machine),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_waits_for_the_fastest_quorum() {
        let host = |name: &str, write, rate| HostFacts {
            name: name.to_owned(),
            durable_write_us_p50: write,
            durable_bytes_per_s: rate,
            ..HostFacts::default()
        };
        let link = |from: &str, to: &str, way| Link {
            from: from.to_owned(),
            to: to.to_owned(),
            round_trip_us_p50: way,
            bytes_per_s: 1e9,
        };
        let fleet = Fleet {
            hosts: vec![host("h1", 50.0, 9e8), host("h2", 900.0, 1e8), host("h3", 70.0, 5e8)],
            links: vec![
                link("h2", "h1", 100.0),
                link("h3", "h1", 300.0),
                link("h3", "h2", 5.0),
                link("load1", "h1", 20.0),
            ],
            ..Fleet::default()
        };
        let members = ["h1", "h2", "h3"].map(str::to_owned);
        let floor = fleet.floor(&members, "h1", "load1");
        assert_eq!((floor.durable_write_us_p50, floor.durable_bytes_per_s), (70.0, 5e8));
        assert_eq!((floor.round_trip_us_p50, floor.commit_us), (100.0, 190.0));
        let far = fleet.further_apart(&members, Duration::from_millis(1));
        assert_eq!(far.floor(&members, "h1", "load1").commit_us, 1190.0, "the load is as near");
        let alone = fleet.floor(&members[..1], "h1", "load1");
        assert_eq!((alone.round_trip_us_p50, alone.commit_us), (0.0, 70.0));
    }
}
