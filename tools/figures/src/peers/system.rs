//! Shared code to find, start and benchmark the other systems.
//!
//! Used by `figures peers` on this machine, and by `figures hosts` over ssh. Both run the same
//! shell commands, so a system has the same settings wherever it is measured.

use std::time::Duration;

use loggos_bench::process::cpu_s;
use serde::{Deserialize, Serialize};

use super::batched::{self, Batched};
use super::drive::{Load, Measured, Usage, drive, runtime};
use super::etcd::{self, EtcdConnection};
use super::nats::{self, NatsConnection};
use super::s2_lite::{self, S2Connection};
use super::server::{About, Client, Server};
use super::zookeeper::{self, ZooKeeperConnection};
use crate::args::{DriveArgs, PeerName};
use crate::error::Error;
use crate::os::host::Stop;
use crate::os::service::{Service, cpu_s_of, wait_until};
use crate::os::shell::quoted;
use crate::results::bench::{
    BenchReport, ClusterReport, HostReport, OperationsReport, ResourcesReport, WorkloadReport,
};
use crate::results::histogram::write_histogram;

/// How long a cluster may take until it has a leader.
pub const READY_TIMEOUT: Duration = Duration::from_secs(90);
/// Servers are where users do not always look.
const PATH: &str = "PATH=$PATH:/usr/sbin:/sbin";

impl PeerName {
    fn about(self) -> About {
        match self {
            PeerName::Etcd => etcd::about(),
            PeerName::Zookeeper => zookeeper::about(),
            PeerName::EtcdBatched => batched::about(etcd::about()),
            PeerName::ZookeeperBatched => batched::about(zookeeper::about()),
            PeerName::Nats => nats::about(false),
            PeerName::NatsSyncAlways => nats::about(true),
            PeerName::S2Lite => s2_lite::about(),
        }
    }

    /// The most servers that one cluster of it can have.
    pub fn nodes_max(self) -> usize {
        if self == PeerName::S2Lite { 1 } else { usize::MAX }
    }

    /// Shell that prints what [`Installed::new`] reads.
    pub fn probe_script(self) -> String {
        format!("{PATH}; ({}) 2>/dev/null || true", self.about().probe)
    }

    /// Shell that becomes the server at `index`, with all its files in `folder`.
    pub fn serve_script(self, folder: &str, index: usize, servers: &[Server]) -> String {
        let serve = match self {
            PeerName::Etcd | PeerName::EtcdBatched => etcd::serve_script(index, servers),
            PeerName::Zookeeper | PeerName::ZookeeperBatched => {
                zookeeper::serve_script(index, servers)
            }
            PeerName::Nats => nats::serve_script(index, servers, false),
            PeerName::NatsSyncAlways => nats::serve_script(index, servers, true),
            PeerName::S2Lite => s2_lite::serve_script(&servers[index]),
        };
        format!("{PATH}; mkdir {0} && cd {0} && {serve}", quoted(folder))
    }

    /// Waits until the servers at `addresses` have a leader, and loads it. `services`: those of
    /// them that run on this machine.
    pub async fn load(
        self,
        addresses: &[String],
        services: &mut [Service],
        load: &Load,
        stop: &Stop,
    ) -> Result<Measured, Error> {
        match self {
            PeerName::Etcd => load_leader::<EtcdConnection>(addresses, services, load, stop).await,
            PeerName::Zookeeper => {
                load_leader::<ZooKeeperConnection>(addresses, services, load, stop).await
            }
            PeerName::EtcdBatched => {
                load_leader::<Batched<EtcdConnection>>(addresses, services, load, stop).await
            }
            PeerName::ZookeeperBatched => {
                load_leader::<Batched<ZooKeeperConnection>>(addresses, services, load, stop).await
            }
            PeerName::S2Lite => load_leader::<S2Connection>(addresses, services, load, stop).await,
            PeerName::Nats | PeerName::NatsSyncAlways => {
                load_leader::<NatsConnection>(addresses, services, load, stop).await
            }
        }
    }
}

async fn load_leader<C: Client>(
    addresses: &[String],
    services: &mut [Service],
    load: &Load,
    stop: &Stop,
) -> Result<Measured, Error> {
    let find = async || C::find_leader(addresses).await;
    let leader = wait_until("the cluster", READY_TIMEOUT, services, stop, find).await?;
    let mut clients = Vec::new();
    for _ in 0..load.connections {
        let client = C::connect(&leader).await;
        clients.push(client.map_err(|why| Error::Failed(format!("{leader}: {why}")))?);
    }
    let usage = || Usage { servers_s: cpu_s_of(services), own_s: cpu_s(std::process::id()) };
    drive(&clients, load, stop, usage).await
}

/// A system that can be measured.
#[derive(Clone, Debug)]
pub struct Installed {
    pub peer: PeerName,
    version: String,
}

impl Installed {
    /// Reads what the probe has printed. Without a version: a sentence that says what to install.
    pub fn new(peer: PeerName, printed: &str) -> Result<Installed, String> {
        let mut words = printed.split_whitespace().map(|word| word.trim_start_matches('v'));
        let Some(version) = words.find(|word| word.starts_with(|c: char| c.is_ascii_digit()))
        else {
            let (name, package) = (peer.name(), peer.about().package);
            return Err(format!("{name} is left out: not installed ({package})"));
        };
        Ok(Installed { peer, version: version.to_owned() })
    }

    /// What a report says of it.
    pub fn note(&self) -> String {
        let About { durability, settings, .. } = self.peer.about();
        format!("**{}** {}, {durability}: {settings}", self.peer.name(), self.version)
    }

    /// A measurement in the shape of `loggos bench --json`.
    pub fn report(
        &self,
        (nodes, host): (usize, HostReport),
        load: &Load,
        appends: OperationsReport,
        usage: Usage,
    ) -> BenchReport {
        let connections = load.connections;
        BenchReport {
            version: self.version.clone(),
            commit: String::new(),
            host,
            cluster: ClusterReport {
                nodes,
                durability: self.peer.about().durability.to_owned(),
                groups: None,
                preallocate_bytes: None,
                io: None,
            },
            workload: WorkloadReport {
                connections,
                inflight: load.depth / connections,
                record_bytes: load.record_bytes,
                duration_s: load.duration.as_secs_f64(),
                warmup_s: load.warmup.as_secs_f64(),
                rate_per_s: None,
                runs: false,
            },
            appends,
            floor: None,
            resources: ResourcesReport {
                server_cpu_s: Some(usage.servers_s),
                loadgen_cpu_s: Some(usage.own_s),
                ..ResourcesReport::default()
            },
        }
    }
}

/// What `figures drive` prints.
#[derive(Debug, Deserialize, Serialize)]
pub struct Driven {
    pub operations: OperationsReport,
    /// Operations that were sent, those of the warm-up included.
    pub sent: usize,
    /// CPU time of the load generator in the measured phase.
    pub own_s: f64,
    pub remarks: Vec<String>,
}

/// `figures drive`: one load of a cluster that runs elsewhere.
pub fn run_drive(args: &DriveArgs, stop: &Stop) -> Result<(), Error> {
    let load = Load::new(args.depth, args.record_bytes, args.warmup, args.duration);
    let runtime = runtime()?;
    let measured = runtime.block_on(args.peer.load(&args.target, &mut [], &load, stop))?;
    write_histogram(&args.histogram, &measured.histogram, measured.began, args.duration)?;
    let driven = Driven {
        remarks: measured.remarks(),
        operations: measured.operations,
        sent: measured.sent,
        own_s: measured.usage.own_s,
    };
    println!("{}", serde_json::json!(driven));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_is_the_first_number() {
        let version = |printed| Installed::new(PeerName::Etcd, printed).map(|found| found.version);
        assert_eq!(version("etcd Version: 3.4.23\nGit SHA: none\n").unwrap(), "3.4.23");
        assert_eq!(version("nats-server: v2.9.10\n").unwrap(), "2.9.10");
        assert_eq!(version("Apache ZooKeeper, version 3.8.0 2024-12-29").unwrap(), "3.8.0");
        assert!(version("").unwrap_err().contains("etcd-server"));
    }

    #[test]
    fn servers_flush_as_their_label_says() {
        let servers = ["a", "b"].map(|host| Server { host: host.to_owned(), ports: [1, 2, 3] });
        let script = |peer: PeerName| peer.serve_script("node", 1, &servers);
        assert!(script(PeerName::NatsSyncAlways).contains("sync_interval: always"));
        assert!(!script(PeerName::Nats).contains("sync_interval"));
        assert_eq!(PeerName::Nats.about().durability, "NOT FLUSHED");
        let zookeeper = script(PeerName::Zookeeper);
        for part in ["forceSync=yes\n", "server.1=a:2:3\n", "echo 2 >data/myid"] {
            assert!(zookeeper.contains(part), "{part} is missing from\n{zookeeper}");
        }
    }
}
