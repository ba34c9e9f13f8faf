//! Formats, founds, benchmarks and removes a cluster on the hosts.
//!
//! Its commands are text ([`Scripts`] and the constants), so that `--dry-run` prints the same ones.

use std::io::BufReader;
use std::time::Duration;

use serde_json::Value;

use super::remote::{Remote, background_script, end_script, foreground_script, loggos_script};
use crate::error::Error;
use crate::failover::{self, FLOWING_SLOTS, LOAD_S, longest_gap, read_history, wait_for, whole};
use crate::local::runs::{Settings, remarks};
use crate::os::process::cpu_ticks;
use crate::os::shell::at;

pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// Filling the log ahead takes its time on a slow disk.
const FORMAT_TIMEOUT: Duration = Duration::from_secs(300);
/// What a load may take beyond its phases.
pub const LOAD_OVERHEAD_MAX: Duration = Duration::from_secs(60);
/// The files of a load on the host that makes it.
pub const HISTOGRAM: &str = "bench.hlog";
pub const HISTORY: &str = "history.jsonl";

/// What a cluster is asked.
pub const INIT: &[&str] = &["init", "--timeout", "30"];
pub const STATUS: &[&str] = &["status", "--json"];
pub const TAIL: &[&str] = &["tail"];
/// Prints what a server has used.
pub const USAGE: &str = "pid=$(cat node.pid); cat /proc/$pid/stat; getconf CLK_TCK; \
                         sed -n 's/^write_bytes: //p' /proc/$pid/io";
/// Prints what the last load said beside its report.
pub const SAID: &str = "cat bench.err";
pub const KILL: &str = "kill -9 $(cat node.pid); rm node.pid";
pub const AWAIT_LOAD: &str =
    "while kill -0 $(cat load.pid) 2>/dev/null; do sleep 0.1; done; rm load.pid";

/// What a load has left.
pub struct Loaded {
    /// How it was made, without the addresses.
    pub command: String,
    /// What `loggos bench --json` has printed.
    pub report: Value,
    /// What it said beside that.
    pub remarks: Vec<String>,
    /// Its latencies, as a file's content.
    pub histogram: String,
}

/// What the nodes have used since they started.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    pub cpu_s: f64,
    written_bytes: f64,
}

/// A running cluster; its nodes and their data go with it.
pub struct Deployment<'a> {
    members: &'a [Remote],
    load_hosts: Vec<&'a Remote>,
    scripts: Scripts,
}

/// The commands that depend on a cluster's addresses.
pub struct Scripts {
    members: Vec<String>,
    agents: Vec<String>,
}

impl Scripts {
    pub fn new(members: Vec<String>, load_hosts: Vec<String>, port: u16) -> Scripts {
        let on = |hosts: &[String], port| hosts.iter().map(|host| at(host, port)).collect();
        Scripts { members: on(&members, port), agents: on(&load_hosts, port + 1) }
    }

    /// Makes the directory of the member at `index`, and starts it.
    pub fn format_and_serve(&self, index: usize, preallocate_bytes: u64) -> String {
        let members: Vec<String> =
            (1..).zip(&self.members).map(|(id, address)| format!("{id}={address}")).collect();
        let arguments = [
            ["format", "--data=node"],
            ["--cluster", "figures"],
            ["--node", &(index + 1).to_string()],
            ["--members", &members.join(",")],
            ["--preallocate-bytes", &preallocate_bytes.to_string()],
        ];
        let format = foreground_script(&loggos_script(arguments.as_flattened()));
        format!("{format} || exit; {}", serve_script())
    }

    /// A command of `loggos` that asks the cluster.
    pub fn ask(&self, command: &[&str]) -> String {
        loggos_script(&[command, &["--target", &self.members.join(",")]].concat())
    }

    /// How many load hosts run an agent: each needs a connection, and one alone needs no agent.
    pub fn agent_count(&self, settings: &Settings) -> usize {
        let count = self.agents.len().min(settings.connections());
        if count > 1 { count } else { 0 }
    }

    pub fn start_agent(&self, index: usize) -> String {
        let listen = ["bench", "agent", "--listen", &self.agents[index]];
        background_script("agent", &loggos_script(&listen))
    }

    pub fn load(&self, settings: &Settings) -> String {
        let mut arguments = settings.load_arguments();
        arguments.extend(["--target".to_owned(), self.members.join(",")]);
        arguments.extend(["--histogram", HISTOGRAM].map(str::to_owned));
        let agents = &self.agents[..self.agent_count(settings)];
        if !agents.is_empty() {
            arguments.extend(["--agents".to_owned(), agents.join(",")]);
        }
        foreground_script(&format!("{} 2>bench.err", loggos_script(&arguments)))
    }

    /// Starts the load under which a leader is killed.
    pub fn start_steady_load(&self) -> String {
        let mut arguments = failover::load_arguments(&self.members);
        arguments.push(HISTORY.to_owned());
        background_script("load", &loggos_script(&arguments))
    }
}

/// The shell script that starts a node on its host.
pub fn serve_script() -> String {
    background_script("node", &loggos_script(&["serve", "--data", "node"]))
}

/// Ends a server, and removes its data.
pub fn remove_script() -> String {
    format!("{}; rm -rf node node.log", end_script("node"))
}

/// Does the same on all hosts at once.
pub fn on_all<H: Sync>(
    hosts: &[H],
    act: impl Fn(usize, &H) -> Result<(), Error> + Sync,
) -> Result<(), Error> {
    std::thread::scope(|scope| {
        let act = &act;
        let started = hosts.iter().enumerate().map(|(at, host)| scope.spawn(move || act(at, host)));
        let started: Vec<_> = started.collect();
        started.into_iter().try_for_each(|one| one.join().expect("it does not panic"))
    })
}

impl<'a> Deployment<'a> {
    /// A cluster of these members, of which none runs yet.
    pub fn new(members: &'a [Remote], load_hosts: Vec<&'a Remote>, port: u16) -> Deployment<'a> {
        let addresses = members.iter().map(|host| host.address.clone()).collect();
        let loaders = load_hosts.iter().map(|host| host.address.clone()).collect();
        Deployment { members, load_hosts, scripts: Scripts::new(addresses, loaders, port) }
    }

    /// Runs on each member what starts its server as `node`, with its data in a folder `node`.
    pub fn start_servers(&self, script: impl Fn(usize) -> String + Sync) -> Result<(), Error> {
        on_all(self.members, |index, host| host.run(&script(index), FORMAT_TIMEOUT).map(drop))
    }

    /// Makes it a cluster of Loggos.
    pub fn found(&self, preallocate_bytes: u64) -> Result<(), Error> {
        self.start_servers(|index| self.scripts.format_and_serve(index, preallocate_bytes))?;
        self.ask(INIT).map(drop)
    }

    fn loader(&self) -> &Remote {
        self.load_hosts[0]
    }

    /// Runs a command of `loggos` that asks the cluster, on the first load host.
    fn ask(&self, command: &[&str]) -> Result<String, Error> {
        self.loader().run(&self.scripts.ask(command), COMMAND_TIMEOUT + COMMAND_TIMEOUT)
    }

    fn wait<T>(&self, what: &str, holds: impl Fn(&Value) -> Option<T>) -> Result<T, Error> {
        wait_for(what, || match self.ask(STATUS) {
            Err(Error::Interrupted) => Some(Err(Error::Interrupted)),
            printed => holds(&serde_json::from_str(&printed.ok()?).ok()?).map(Ok),
        })?
    }

    /// The place of the leader among the members, once all have everything.
    pub fn leader(&self) -> Result<usize, Error> {
        let count = self.members.len();
        let (leader, _) = self.wait("a whole cluster", |status| whole(status, count))?;
        Ok(usize::from(leader) - 1)
    }

    pub fn usage(&self) -> Result<Usage, Error> {
        let mut usage = Usage::default();
        for host in self.members {
            let printed = host.run(USAGE, COMMAND_TIMEOUT)?;
            let mut lines = printed.lines();
            let ticks = lines.next().and_then(cpu_ticks);
            let numbers: Vec<f64> = lines.filter_map(|line| line.trim().parse().ok()).collect();
            let (Some(ticks), [per_s, written]) = (ticks, &numbers[..]) else {
                let what = format!("{}: no figures of its node: {printed}", host.destination);
                return Err(Error::Failed(what));
            };
            usage.cpu_s += ticks as f64 / per_s;
            usage.written_bytes += written;
        }
        Ok(usage)
    }

    /// The latencies of the last load, as a file's content.
    pub fn histogram(&self) -> Result<String, Error> {
        self.loader().run(&format!("cat {HISTOGRAM}"), COMMAND_TIMEOUT)
    }

    /// Loads the cluster, whose log is empty, from all load hosts together.
    pub fn load(&self, settings: &Settings) -> Result<Loaded, Error> {
        let agents = &self.load_hosts[..self.scripts.agent_count(settings)];
        on_all(agents, |index, host| {
            host.run(&self.scripts.start_agent(index), COMMAND_TIMEOUT).map(drop)
        })?;
        let before = self.usage()?;
        let phases = Duration::from_secs_f64(settings.duration_s + settings.warmup_s);
        let printed = self.loader().run(&self.scripts.load(settings), phases + LOAD_OVERHEAD_MAX);
        let said = self.loader().run(SAID, COMMAND_TIMEOUT)?;
        let printed =
            printed.map_err(|error| Error::Failed(format!("{error}: {}", said.trim())))?;
        let after = self.usage()?;
        on_all(agents, |_, host| host.end("agent"))?;
        let mut report: Value = serde_json::from_str(&printed)
            .map_err(|why| Error::Failed(format!("loggos bench printed no report: {why}")))?;
        if report["cluster"]["nodes"] != self.members.len() {
            let why = "another server than this cluster's has answered: is the port free?";
            return Err(Error::Failed(format!("{}: {why}", self.scripts.members.join(","))));
        }
        // Over the whole load, warm-up included: what it cost, for each record that it brought.
        let records = self.ask(TAIL)?.trim().parse().unwrap_or(f64::NAN);
        let each = |before: f64, after: f64| Value::from((after - before) / records);
        let resources = &mut report["resources"];
        resources["server_cpu_us_per_append"] = each(before.cpu_s * 1e6, after.cpu_s * 1e6);
        resources["server_written_bytes_per_append"] =
            each(before.written_bytes, after.written_bytes);
        let command = format!("loggos {}", settings.load_arguments().join(" "));
        Ok(Loaded { command, report, remarks: remarks(&said), histogram: self.histogram()? })
    }

    /// Kills the leader under load, and starts it again. Returns for how many milliseconds no
    /// append was acknowledged.
    pub fn kill_leader(&self) -> Result<f64, Error> {
        let count = self.members.len();
        let (leader, before) = self.wait("a whole cluster", |status| whole(status, count))?;
        self.loader().run(&self.scripts.start_steady_load(), COMMAND_TIMEOUT)?;
        let flows = |status: &Value| {
            status["chosen_max"].as_u64().filter(|chosen| *chosen > before + FLOWING_SLOTS)
        };
        self.wait("flowing", flows)?;
        let killed = &self.members[usize::from(leader) - 1];
        killed.run(KILL, COMMAND_TIMEOUT)?;
        self.loader().run(AWAIT_LOAD, Duration::from_secs_f64(LOAD_S) + LOAD_OVERHEAD_MAX)?;
        killed.run(&serve_script(), COMMAND_TIMEOUT)?;
        let history = self.loader().run(&format!("cat {HISTORY}"), COMMAND_TIMEOUT)?;
        let (returned, _) = read_history(BufReader::new(history.as_bytes()), HISTORY)?;
        let (gap_ns, _) = longest_gap(returned);
        Ok(gap_ns as f64 / 1e6)
    }
}

impl Drop for Deployment<'_> {
    fn drop(&mut self) {
        let cleaned =
            on_all(self.members, |_, host| host.run(&remove_script(), COMMAND_TIMEOUT).map(|_| ()));
        if let Err(Error::Remote { host, said, .. }) = cleaned {
            // Its session cleans up, at the latest when the connection is gone for good.
            eprintln!("{host}: {said}");
        }
    }
}
