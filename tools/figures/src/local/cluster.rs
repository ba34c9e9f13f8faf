//! A cluster of `loggos serve` processes on loopback.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::error::Error;
use crate::local::loggos::Loggos;
use crate::local::status::Status;
use crate::os::job::Job;
use crate::os::service::{Service, free_address, free_addresses};

/// The name of every cluster; certificates must be issued for it.
pub const NAME: &str = "figures";

/// How a cluster differs from the defaults.
#[derive(Debug, Default)]
pub struct Setup {
    /// Flags of `loggos serve` for every node.
    pub serve_flags: Vec<OsString>,
    /// Further flags of `loggos serve`, by node.
    pub node_flags: BTreeMap<u16, Vec<OsString>>,
    /// Flags of every command that connects to the cluster.
    pub client_flags: Vec<OsString>,
}

impl Setup {
    /// Nodes that do not preallocate their logs.
    pub fn without_preallocation() -> Setup {
        Setup { serve_flags: vec!["--preallocate-bytes".into(), "0".into()], ..Setup::default() }
    }
}

/// Dropping a cluster ends its nodes and removes their data.
pub struct Cluster {
    pub loggos: Loggos,
    setup: Setup,
    addresses: BTreeMap<u16, String>,
    /// Declared before `folder`, so that the nodes end before their data is removed.
    running: BTreeMap<u16, Service>,
    folder: TempDir,
}

impl Cluster {
    /// Formats, starts and initialises the nodes 1 to `nodes`.
    pub fn start(loggos: &Loggos, nodes: u16, setup: Setup) -> Result<Cluster, Error> {
        let addresses: BTreeMap<u16, String> = (1..).zip(free_addresses(nodes.into())?).collect();
        let members: Vec<String> = addresses.iter().map(|(id, at)| format!("{id}={at}")).collect();
        let (folder, running) = (loggos.subfolder()?, BTreeMap::new());
        let mut cluster = Cluster { loggos: loggos.clone(), setup, addresses, running, folder };
        for id in 1..=nodes {
            cluster.format(id, &format!("--cluster {NAME} --members {}", members.join(",")))?;
            cluster.serve(id)?;
        }
        cluster.ask("init --timeout 60")?;
        Ok(cluster)
    }

    fn format(&self, id: u16, flags: &str) -> Result<(), Error> {
        let mut format = self.loggos.command(&format!("format --node {id} {flags}"));
        self.loggos.run(format.arg("--data").arg(self.data(id))).map(drop)
    }

    /// Starts a node, without waiting until it serves.
    pub fn serve(&mut self, id: u16) -> Result<(), Error> {
        let mut serve = self.loggos.command("serve");
        serve.arg("--data").arg(self.data(id)).args(&self.setup.serve_flags);
        serve.args(self.setup.node_flags.get(&id).into_iter().flatten());
        self.running.insert(id, Service::start(&format!("node {id}"), &serve, &self.log_path(id))?);
        Ok(())
    }

    /// Starts a node that is not a member yet. Returns its `ID=ADDRESS`, for `loggos member`.
    pub fn start_newcomer(&mut self) -> Result<String, Error> {
        let id = self.addresses.keys().last().map_or(1, |last| last + 1);
        let address = free_address()?;
        self.format(id, &format!("--join {} --address {address}", self.targets().join(",")))?;
        self.addresses.insert(id, address.clone());
        self.serve(id)?;
        self.await_port(id)?;
        Ok(format!("{id}={address}"))
    }

    /// Waits until a node accepts connections.
    pub fn await_port(&mut self, id: u16) -> Result<(), Error> {
        let node = self.running.get_mut(&id).ok_or_else(|| not_running(id))?;
        node.await_port(&self.addresses[&id], &self.loggos.stop)
    }

    /// Ends a node with SIGKILL.
    pub fn kill(&mut self, id: u16) -> Result<(), Error> {
        self.running.remove(&id).ok_or_else(|| not_running(id))?.kill()
    }

    /// Ends a node with SIGTERM. The node must exit successfully.
    pub fn shut_down(&mut self, id: u16) -> Result<(), Error> {
        self.running.remove(&id).ok_or_else(|| not_running(id))?.shut_down()
    }

    pub fn process(&self, id: u16) -> Result<&Service, Error> {
        self.running.get(&id).ok_or_else(|| not_running(id))
    }

    pub fn address(&self, id: u16) -> &str {
        &self.addresses[&id]
    }

    /// The addresses of the running nodes.
    pub fn targets(&self) -> Vec<String> {
        self.running.keys().map(|id| self.addresses[id].clone()).collect()
    }

    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// The data directory of a node.
    pub fn data(&self, id: u16) -> PathBuf {
        self.folder().join(format!("node{id}"))
    }

    fn log_path(&self, id: u16) -> PathBuf {
        self.folder().join(format!("node{id}.log"))
    }

    /// Everything that a node has logged, over all its starts.
    pub fn log(&self, id: u16) -> Result<String, Error> {
        let path = self.log_path(id);
        std::fs::read_to_string(&path).map_err(Error::at(&path))
    }

    /// The command `loggos LINE` with the running nodes as its target.
    pub fn command(&self, line: &str) -> Command {
        self.command_to(&self.targets().join(","), line)
    }

    /// The command `loggos LINE` with one node as its target.
    pub fn command_at(&self, id: u16, line: &str) -> Command {
        self.command_to(self.address(id), line)
    }

    fn command_to(&self, target: &str, line: &str) -> Command {
        let mut command = self.loggos.command(line);
        command.args(["--target", target]).args(&self.setup.client_flags);
        command
    }

    /// Starts `loggos LINE` against the cluster.
    pub fn begin(&self, line: &str) -> Result<Job, Error> {
        self.loggos.start(&self.command(line))
    }

    /// Runs `loggos LINE` against the cluster, and returns its output.
    pub fn ask(&self, line: &str) -> Result<String, Error> {
        self.begin(line)?.output()
    }

    pub fn status(&self) -> Result<Status, Error> {
        self.begin("status --json")?.json()
    }

    /// Starts `loggos bench` on the log `default`, unless the flags ask for several logs.
    pub fn begin_load(&self, flags: &str) -> Result<Job, Error> {
        let log = if flags.contains("--logs") { "" } else { "--log default --yes" };
        self.begin(&format!("bench --json {flags} {log}"))
    }

    /// The next position of the default log.
    pub fn tail(&self) -> Result<u64, Error> {
        self.begin("tail")?.json()
    }
}

fn not_running(id: u16) -> Error {
    Error::Failed(format!("node {id} is not running"))
}
