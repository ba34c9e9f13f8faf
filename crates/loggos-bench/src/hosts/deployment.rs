//! Creates a cluster on some of the hosts, and runs one workload against it.

use std::time::Duration;

use serde_json::{Value, json};

use super::connection::HostError;
use super::credentials::{self, AGENT_FLAGS, CLIENT_FLAGS, NODE_FLAGS};
use super::host::Host;
use super::supervisor::{NODE_DATA, Outcome};
use super::usage::{self, Job, Sample, ServerUsage};
use crate::comparison::reports_in;
use crate::placement::wait_until_settled;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

/// The settings of a new cluster.
#[derive(Clone)]
pub struct Setup {
    /// Nodes listen on this port, and load generator agents on `port + 1`.
    pub port: u16,
    /// The number of Paxos groups.
    pub groups: u16,
    /// How much of each node's log is preallocated.
    pub preallocate_bytes: u64,
    /// The size limit of the load's first log, which keeps a long run from filling the disks.
    pub retention_bytes: Option<u64>,
    /// The number of nodes that must flush an append. `None` means a majority.
    pub accept_quorum: Option<usize>,
    /// Further flags for `loggos serve`.
    pub serve_flags: Vec<String>,
    /// Whether the cluster runs without TLS and access tokens.
    pub is_insecure: bool,
}

impl Setup {
    /// Returns the settings for one Paxos group with a majority quorum and no retention limit. Like
    /// the other systems that it is compared with, the cluster has no TLS and no tokens.
    pub fn new(port: u16, preallocate_bytes: u64) -> Setup {
        Setup {
            port,
            groups: 1,
            preallocate_bytes,
            retention_bytes: None,
            accept_quorum: None,
            serve_flags: Vec::new(),
            is_insecure: true,
        }
    }
}

/// The output of one `loggos bench` invocation.
pub struct Measured {
    /// One JSON report per run, extended with the hosts' resource usage.
    pub reports: Vec<Value>,
    /// The load generator's progress lines and warnings.
    pub stderr: String,
}

/// A cluster and its load generators. Dropping it stops their processes and removes the nodes'
/// data.
pub struct Deployment<'a> {
    /// The settings with which the cluster is created.
    pub setup: Setup,
    /// The hosts of the nodes, in the order of their ids.
    pub members: Vec<&'a Host>,
    /// The hosts that generate the load. The first one coordinates the others.
    pub loaders: Vec<&'a Host>,
}

impl Deployment<'_> {
    /// All load hosts and members without duplicates, beginning with the coordinating load host.
    fn hosts(&self) -> impl Iterator<Item = &Host> {
        self.loaders
            .iter()
            .chain(self.members.iter().filter(|host| !self.generates_load(host)))
            .copied()
    }

    fn generates_load(&self, host: &Host) -> bool {
        self.loaders.iter().any(|loader| std::ptr::eq(*loader, host))
    }

    /// The addresses of the nodes.
    pub fn addresses(&self) -> Vec<String> {
        self.members.iter().map(|host| host.at(self.setup.port)).collect()
    }

    fn target(&self) -> String {
        format!("--target={}", self.addresses().join(","))
    }

    fn client_flags(&self) -> &'static [&'static str] {
        if self.setup.is_insecure { &[] } else { &CLIENT_FLAGS }
    }

    /// The flags for a process that listens, given those that would secure it.
    fn listener_flags(&self, secure: &'static [&'static str]) -> &'static [&'static str] {
        if self.setup.is_insecure { &["--insecure"] } else { secure }
    }

    /// Runs a client command of `loggos` against the cluster, and returns its output.
    pub fn ask(&self, command: &[&str]) -> Result<String, HostError> {
        self.loaders[0].session.run(&[command, &[&self.target()], self.client_flags()].concat())
    }

    /// Formats and starts the nodes, and initializes the cluster. Paxos group leaders are assigned
    /// round-robin, starting with the first member.
    pub fn found(&self) -> Result<(), HostError> {
        self.explain(self.start_nodes().and_then(|()| self.configure()))
    }

    /// Turns placement on in a founded cluster, and waits until the groups and leaders are spread.
    pub fn place(&self, replicas: u8) -> Result<(), HostError> {
        let session = &self.loaders[0].session;
        let status = || -> Result<Value, HostError> {
            serde_json::from_str(&self.ask(&["status", "--json"])?)
                .map_err(|why| session.error(why))
        };
        // The load uses only the homes, so added groups would unbalance it.
        let set = self.ask(&["cluster", "set", &format!("--replicas={replicas}"), "--groups=1"]);
        self.explain(set.and_then(|_| wait_until_settled(status, |why| session.error(why))))
    }

    /// Runs `loggos bench` with `flags` against the cluster, and returns its reports.
    pub fn measure(&self, flags: &[String]) -> Result<Measured, HostError> {
        self.explain(self.load(flags))
    }

    /// Returns the CPU time and disk writes of all nodes together since they started.
    pub fn usage(&self) -> Result<ServerUsage, HostError> {
        let mut total = ServerUsage::default();
        for host in &self.members {
            let own = host.sample()?.server;
            total.cpu_s += own.cpu_s;
            total.written_bytes += own.written_bytes;
        }
        Ok(total)
    }

    /// Returns `result`, unless a node has stopped or its host is unreachable. That failure is then
    /// returned instead, as the likely cause of any client error.
    pub fn explain<T>(&self, result: Result<T, HostError>) -> Result<T, HostError> {
        let was_lost = self.hosts().any(|host| host.session.has_failed());
        match (self.check_processes(), result) {
            (Err(HostError::Failed(host, why)), Err(first)) if was_lost => {
                Err(HostError::Failed(host, format!("{why}; {first}")))
            }
            (checked, result) => checked.and(result),
        }
    }

    fn preallocation(&self) -> String {
        format!("--preallocate-bytes={}", self.setup.preallocate_bytes)
    }

    /// Starts `loggos serve` on `member`, whose data directory must already be formatted.
    pub fn serve(&self, member: &Host) -> Result<(), HostError> {
        let preallocation = self.preallocation();
        let mut command = vec!["serve", "--data", NODE_DATA, "--allow-volatile", &preallocation];
        command.extend(self.listener_flags(&NODE_FLAGS));
        command.extend(self.setup.serve_flags.iter().map(String::as_str));
        member.session.start(Job::Server, &command)
    }

    fn start_nodes(&self) -> Result<(), HostError> {
        if !self.setup.is_insecure {
            credentials::hand_out(&self.members, &self.loaders)?;
        }
        let members = (1..).zip(self.addresses()).map(|(id, address)| format!("{id}={address}"));
        let members = Vec::from_iter(members).join(",");
        let format = ["format", "--cluster=bench", "--data", NODE_DATA, "--members", &members];
        let (groups, preallocation) =
            (format!("--groups={}", self.setup.groups), self.preallocation());
        for (id, host) in (1..).zip(&self.members) {
            let node = format!("--node={id}");
            host.session
                .start(Job::Command, &[&format[..], &[&node, &groups, &preallocation]].concat())?;
        }
        for host in &self.members {
            host.session.finish(Job::Command)?;
            self.loaders
                .iter()
                .try_for_each(|loader| loader.check_vacant(host, self.setup.port))?;
            self.serve(host)?;
        }
        // Wait until each new process is listening. Otherwise the commands in `configure` could
        // reach an unrelated cluster that uses the same port.
        self.members.iter().try_for_each(|host| host.session.await_listener(Job::Server))
    }

    fn configure(&self) -> Result<(), HostError> {
        self.ask(&["init", "--timeout=30"])?;
        if let Some(bytes) = self.setup.retention_bytes {
            self.ask(&["log", "create", "bench-0000", &format!("--retention-bytes={bytes}")])?;
        }
        if let Some(size) = self.setup.accept_quorum {
            self.ask(&["cluster", "set", &format!("--accept-quorum={size}")])?;
        }
        // Spread the leaders now, so that the cluster does not rebalance them during the run.
        for group in 0..usize::from(self.setup.groups) {
            let (group, to) =
                (format!("--group={group}"), format!("--to={}", group % self.members.len() + 1));
            let transfer = || self.ask(&["transfer-leader", &group, &to]);
            // Retry, because the new leader may not be connected to the others yet.
            (0..20).fold(transfer(), |done, _| done.or_else(|_| transfer()))?;
        }
        Ok(())
    }

    fn load(&self, flags: &[String]) -> Result<Measured, HostError> {
        let mut flags = [flags, &[self.target()]].concat();
        flags.extend(self.client_flags().iter().map(ToString::to_string));
        if self.loaders.len() > 1 {
            let agents =
                Vec::from_iter(self.loaders.iter().map(|host| host.at(self.setup.port + 1)));
            for (host, address) in self.loaders.iter().zip(&agents) {
                // An earlier load on this cluster has left its agent running.
                host.session.kill(Job::Agent)?;
                self.loaders[0].check_vacant(host, self.setup.port + 1)?;
                let agent = ["bench", "agent", "--listen", address];
                host.session
                    .start(Job::Agent, &[&agent, self.listener_flags(&AGENT_FLAGS)].concat())?;
            }
            for host in &self.loaders {
                host.session.await_listener(Job::Agent)?;
            }
            flags.push(format!("--agents={}", agents.join(",")));
        }
        let coordinator = &self.loaders[0].session;
        coordinator.start(
            Job::Load,
            &Vec::from_iter(
                ["bench", "--json"].into_iter().chain(flags.iter().map(String::as_str)),
            ),
        )?;
        let mut samples: Vec<Vec<Sample>> = Vec::new();
        let Outcome { output, stderr, error } = loop {
            samples.push(self.hosts().map(Host::sample).collect::<Result<_, _>>()?);
            self.check_processes()?;
            match coordinator.poll(Job::Load)? {
                Some(outcome) => break outcome,
                None => std::thread::sleep(SAMPLE_INTERVAL),
            }
        };
        let printed = output.lines().map(serde_json::from_str).collect::<Result<_, _>>();
        let mut reports = reports_in(Value::Array(printed.map_err(|why| coordinator.error(why))?));
        // A rate search (`--ramp`) exits with an error if no rate is sustainable, but its reports
        // are still valid.
        if let Some(why) = error
            && !reports.iter().any(|report| report["knee"].is_object())
        {
            return Err(coordinator.error(why));
        }
        reports.iter_mut().for_each(|report| self.annotate(report, &samples));
        Ok(Measured { reports, stderr })
    }

    fn check_processes(&self) -> Result<(), HostError> {
        for host in self.members.iter().filter(|host| !host.session.has_failed()) {
            if let Some(Outcome { error, .. }) = host.session.poll(Job::Server)? {
                return Err(host.session.fail(format!(
                    "its node has stopped: {}",
                    error.as_deref().unwrap_or("it was asked to")
                )));
            }
        }
        Ok(())
    }

    fn annotate(&self, report: &mut Value, samples: &[Vec<Sample>]) {
        let began_ms = report["began_ms"].as_u64().unwrap_or_default();
        let phase = began_ms
            ..began_ms
                + (report["workload"]["duration_s"].as_f64().unwrap_or_default() * 1e3) as u64;
        let (mut within, mut usages) =
            (samples.iter().filter(|all| phase.contains(&all[0].at_ms)), Vec::new());
        if let Some((first, last)) = within.next().zip(within.next_back()) {
            for ((host, first), last) in self.hosts().zip(first).zip(last) {
                usages.extend(first.usage_until(last, &host.session.name, &host.floor));
            }
            let cpu_s: f64 = first
                .iter()
                .zip(last)
                .map(|(first, last)| last.server.cpu_s - first.server.cpu_s)
                .sum();
            let seconds = last[0].at_ms.saturating_sub(first[0].at_ms) as f64 / 1e3;
            let appends = report["appends"]["per_s"].as_f64().unwrap_or_default() * seconds;
            if report["reads"].is_null() {
                report["resources"]["server_cpu_us_per_append"] = json!(cpu_s * 1e6 / appends);
            }
        }
        let has_kept_up = report["pace"]["behind"] == false;
        report["limited_by"] = json!(if has_kept_up {
            "the offered rate".to_owned()
        } else if began_ms == 0 {
            "unknown: this release does not report when a run began".to_owned()
        } else {
            usage::limit(&usages)
        });
        report["usage"] = json!(usages);
        report["hosts"] = self.hosts().map(Host::describe).collect();

        let mut warnings = report["warnings"].as_array().cloned().unwrap_or_default();
        let shared = self.members.iter().filter(|host| self.generates_load(host));
        warnings.extend(
            shared.map(|host| json!(format!("{} also generated the load", host.session.name))),
        );
        report["warnings"] = warnings.into();
    }
}

impl Drop for Deployment<'_> {
    fn drop(&mut self) {
        self.hosts().for_each(|host| host.session.reset());
    }
}
