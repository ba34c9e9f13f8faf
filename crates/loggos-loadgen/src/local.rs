//! The embedded cluster of `loggos bench`: real processes, real disks, real sockets, all on this
//! host and cleaned up afterwards.
//!
//! Each node runs the current executable: `loggos format`, then `loggos serve` as a child process
//! with its own data directory and log file. The children are killed by process id on every exit
//! path: when this value is dropped (also while panicking in a debug build), and by the kernel when
//! the parent dies without a chance to do so (`serve --exit-with-parent`); `scratch` removes their
//! data.

mod keys;

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::connect::connect_to_leader;
use super::scratch::Scratch;
use keys::Keys;
use loggos_base::GroupId;
use loggos_base::limits::MEMBERS_MAX;
use loggos_bench::process::{command_without_settings, cpu_s, log_tail, rss_bytes_max};
use loggos_security::Credentials;
use rustix::process::{Pid, Signal, kill_process};

/// How long the nodes may take to elect a leader.
pub const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long one attempt to found the cluster may take, in seconds.
const INIT_TIMEOUT_S: &str = "5";
/// How long a node may take to end when asked to; then it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between polls of a child process.
const POLL_PAUSE: Duration = Duration::from_millis(10);
/// The maximum number of start attempts. A start is retried if another process takes a chosen port.
const START_ATTEMPTS_MAX: usize = 3;
const CLUSTER_NAME: &str = "bench";

/// How many nodes to start, and how.
#[derive(Clone, Debug)]
pub struct LocalOptions {
    /// The path of the running `loggos` executable.
    pub executable: PathBuf,
    /// The number of nodes, from 1 to [`MEMBERS_MAX`].
    pub nodes: usize,
    /// Groups that each node has.
    pub groups: u16,
    /// `--io` of the nodes.
    pub io: &'static str,
    /// Bytes of log space that each node preallocates with zeros, and replenishes when idle.
    pub preallocate_bytes: u64,
    /// A fresh folder for data and logs is made in this one; it must be on a real disk.
    pub parent: PathBuf,
    /// Leave data and logs when done.
    pub keep_data: bool,
    /// Whether each node serves HTTP.
    pub http: bool,
    /// Whether each node serves Kafka's protocol.
    pub kafka: bool,
    /// Whether the nodes require TLS.
    pub tls: bool,
    /// Whether the nodes require an access token.
    pub tokens: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum LocalError {
    #[error("{what}: {source}")]
    System {
        /// A description of the failed action.
        what: String,
        source: io::Error,
    },
    #[error("node {node} cannot be formatted: {why}")]
    Format {
        /// The node's number, from 1.
        node: usize,
        /// What the node printed last.
        why: String,
    },
    /// A node exited unexpectedly.
    #[error("node {node} has ended ({status}): {why}")]
    Ended {
        /// The node's number, from 1.
        node: usize,
        status: ExitStatus,
        /// The end of its log.
        why: String,
    },
    #[error("the nodes did not elect a leader within {} s: {why}", LEADER_TIMEOUT.as_secs())]
    NoLeader {
        /// The error from the last attempt to find a leader.
        why: String,
    },
    #[error("the cluster was not founded within {} s: {why}", LEADER_TIMEOUT.as_secs())]
    NotFounded {
        /// The error from the last attempt.
        why: String,
    },
    /// The user wants to stop.
    #[error("interrupted")]
    Interrupted,
}

fn system(what: impl Into<String>) -> impl FnOnce(io::Error) -> LocalError {
    |source| LocalError::System { what: what.into(), source }
}

#[derive(Debug)]
struct Node {
    number: usize,
    address: String,
    gateway: Option<String>,
    log: PathBuf,
    child: Child,
}

/// The nodes' CPU and memory usage.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Usage {
    /// CPU time of all nodes since they started, in seconds.
    pub cpu_s: f64,
    /// The largest resident size that any of them has had, in bytes.
    pub rss_bytes_max: u64,
}

/// A running embedded cluster; dropping it ends it.
#[derive(Debug)]
pub struct LocalCluster {
    nodes: Vec<Node>,
    folder: Option<Scratch>,
    keep_data: bool,
    preallocate_bytes: u64,
    keys: Keys,
}

impl LocalCluster {
    /// Formats and starts the nodes and waits for a leader, unless `stop` is set meanwhile.
    ///
    /// # Errors
    /// [`LocalError`]; nothing is left running then.
    ///
    /// # Panics
    /// When the number of nodes is not 1 to [`MEMBERS_MAX`], which the caller has checked.
    pub fn start(options: &LocalOptions, stop: &AtomicBool) -> Result<LocalCluster, LocalError> {
        assert!((1..=MEMBERS_MAX).contains(&options.nodes), "{} nodes", options.nodes);
        let mut attempt = 1;
        loop {
            match LocalCluster::attempt(options, stop) {
                Err(LocalError::Ended { why, .. })
                    if why.contains("in use") && attempt < START_ATTEMPTS_MAX =>
                {
                    tracing::info!(why, "another process took a port; retrying with new ports");
                    attempt += 1;
                }
                result => return result,
            }
        }
    }

    fn attempt(options: &LocalOptions, stop: &AtomicBool) -> Result<LocalCluster, LocalError> {
        let in_parent = format!("a folder in {}", options.parent.display());
        let folder = Scratch::make(&options.parent, &options.executable);
        let folder = folder.map_err(system(in_parent))?;
        let ports = options.nodes * (1 + usize::from(options.http) + usize::from(options.kafka));
        let mut addresses = free_addresses(ports).map_err(system("a free port"))?;
        let mut gateways = addresses.split_off(options.nodes);
        let members: Vec<_> =
            addresses.iter().enumerate().map(|(index, a)| format!("{}={a}", index + 1)).collect();
        let members = members.join(",");
        let keys = Keys::make(
            folder.path(),
            CLUSTER_NAME,
            options.tls.then_some(options.nodes),
            options.tokens,
        )
        .map_err(system("certificates and a token"))?;
        let mut cluster = LocalCluster {
            keys,
            nodes: Vec::with_capacity(options.nodes),
            folder: Some(folder),
            keep_data: options.keep_data,
            preallocate_bytes: options.preallocate_bytes,
        };
        let data_of = |folder: &Path, number: usize| folder.join(format!("node{number}"));
        // Format all nodes before starting any, because preallocation can be slow.
        for number in 1..=addresses.len() {
            format(options, &data_of(cluster.path(), number), number, &members)?;
        }
        for (index, address) in addresses.into_iter().enumerate() {
            let number = index + 1;
            let data = data_of(cluster.path(), number);
            let log = cluster.path().join(format!("node{number}.log"));
            let mut flags = cluster.keys.node_flags(number);
            let mut listen = |flag: &str| {
                gateways.pop().inspect(|address| flags.extend([flag.into(), address.into()]))
            };
            let http = options.http.then(|| listen("--http"));
            let gateway = options.kafka.then(|| listen("--kafka")).or(http).flatten();
            let child = serve(options, &data, &flags, &log)
                .map_err(system(format!("starting node {number}")))?;
            cluster.nodes.push(Node { number, address, gateway, log, child });
        }
        cluster.found(options, stop)?;
        for group in (0..options.groups).map(GroupId) {
            cluster.wait_for_leader(group, stop)?;
        }
        Ok(cluster)
    }

    /// Founds the cluster, once all nodes answer.
    fn found(&mut self, options: &LocalOptions, stop: &AtomicBool) -> Result<(), LocalError> {
        let targets = self.addresses().join(",");
        let give_up = Instant::now() + LEADER_TIMEOUT;
        loop {
            if stop.load(Ordering::Relaxed) {
                return Err(LocalError::Interrupted);
            }
            self.check()?;
            let mut command = command_without_settings(&options.executable);
            command.args(["init", "--target", &targets, "--timeout", INIT_TIMEOUT_S]);
            command.args(self.keys.client_flags());
            let output = command.stdin(Stdio::null()).output();
            let output =
                output.map_err(system(format!("running {}", options.executable.display())))?;
            if output.status.success() {
                return Ok(());
            }
            if Instant::now() >= give_up {
                let why = String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ");
                return Err(LocalError::NotFounded { why });
            }
            std::thread::sleep(POLL_PAUSE);
        }
    }

    /// The folder with the nodes' data and logs.
    pub fn path(&self) -> &Path {
        self.folder.as_ref().map_or(Path::new(""), Scratch::path)
    }

    /// Bytes of log space that each node preallocated at startup.
    pub fn preallocate_bytes(&self) -> u64 {
        self.preallocate_bytes
    }

    /// Where the nodes can be reached.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.address.clone()).collect()
    }

    /// Credentials with full access to the cluster.
    pub fn credentials(&self) -> &Credentials {
        &self.keys.credentials
    }

    /// Where the nodes serve Kafka's protocol, or else HTTP.
    pub fn gateways(&self) -> Vec<String> {
        self.nodes.iter().filter_map(|node| node.gateway.clone()).collect()
    }

    /// Whether every node still runs.
    ///
    /// # Errors
    /// [`LocalError::Ended`] if a node has exited, with the last part of its log.
    pub fn check(&mut self) -> Result<(), LocalError> {
        for node in &mut self.nodes {
            let number = node.number;
            let status =
                node.child.try_wait().map_err(system(format!("waiting for node {number}")))?;
            if let Some(status) = status {
                return Err(LocalError::Ended { node: number, status, why: log_tail(&node.log) });
            }
        }
        Ok(())
    }

    fn wait_for_leader(&mut self, group: GroupId, stop: &AtomicBool) -> Result<(), LocalError> {
        let addresses = self.addresses();
        let give_up = Instant::now() + LEADER_TIMEOUT;
        loop {
            if stop.load(Ordering::Relaxed) {
                return Err(LocalError::Interrupted);
            }
            self.check()?;
            match connect_to_leader(&addresses, self.credentials(), group, 1) {
                Ok(_) => return Ok(()),
                Err(error) if Instant::now() >= give_up => {
                    return Err(LocalError::NoLeader { why: error.to_string() });
                }
                // There is no event to wait for, so poll.
                Err(_) => std::thread::sleep(POLL_PAUSE),
            }
        }
    }

    /// The nodes' resource usage so far; a node that cannot be read counts as zero.
    pub fn usage(&self) -> Usage {
        let mut usage = Usage::default();
        for node in &self.nodes {
            let process = node.child.id();
            usage.cpu_s += cpu_s(process);
            usage.rss_bytes_max = usage.rss_bytes_max.max(rss_bytes_max(process));
        }
        usage
    }

    /// Stops the nodes and removes their data. With `keep_data`, returns the data's path instead.
    ///
    /// # Errors
    /// When the data cannot be removed.
    pub fn stop(mut self) -> Result<Option<PathBuf>, LocalError> {
        self.end_nodes();
        self.dispose()
    }

    fn end_nodes(&mut self) {
        stop_children(self.nodes.iter_mut().map(|node| &mut node.child), STOP_TIMEOUT);
        self.nodes.clear();
    }

    fn dispose(&mut self) -> Result<Option<PathBuf>, LocalError> {
        let Some(folder) = self.folder.take() else { return Ok(None) };
        if self.keep_data {
            let path = folder.path().display().to_string();
            return folder.keep().map(Some).map_err(system(format!("keeping {path}")));
        }
        let path = folder.path().to_owned();
        folder.remove().map_err(system(format!("removing {}", path.display())))?;
        Ok(None)
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        self.end_nodes();
        if let Err(error) = self.dispose() {
            tracing::warn!(%error, "failed to remove the data of the embedded cluster");
        }
    }
}

/// Sends SIGTERM to all children, and kills those that are still running after `timeout`.
pub fn stop_children<'a>(children: impl Iterator<Item = &'a mut Child>, timeout: Duration) {
    let is_running = |child: &mut Child| matches!(child.try_wait(), Ok(None));
    // The id of a child that has been reaped may belong to another process by now.
    let running = Vec::from_iter(children.filter_map(|child| is_running(child).then_some(child)));
    for child in &running {
        _ = kill_process(Pid::from_child(child), Signal::TERM);
    }
    let give_up = Instant::now() + timeout;
    for child in running {
        while is_running(child) && Instant::now() < give_up {
            std::thread::sleep(POLL_PAUSE);
        }
        if let Err(error) = child.kill().and_then(|()| child.wait()) {
            tracing::warn!(process = child.id(), %error, "a node could not be stopped");
        }
    }
}

/// Returns loopback addresses whose ports were free at the time of the call.
fn free_addresses(count: usize) -> io::Result<Vec<String>> {
    // Keep all listeners open until the end, so that the ports are distinct.
    let listeners: io::Result<Vec<_>> =
        (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect();
    listeners?.iter().map(|listener| Ok(listener.local_addr()?.to_string())).collect()
}

fn format(
    options: &LocalOptions,
    data: &Path,
    number: usize,
    members: &str,
) -> Result<(), LocalError> {
    let executable = &options.executable;
    let mut command = Command::new(executable);
    command.arg("format").arg("--data").arg(data).args(["--cluster", CLUSTER_NAME]);
    command.args(["--node", &number.to_string(), "--members", members]);
    command.args(["--groups", &options.groups.to_string()]);
    command.args(["--preallocate-bytes", &options.preallocate_bytes.to_string()]);
    let output = command
        .stdin(Stdio::null())
        .output()
        .map_err(system(format!("running {}", executable.display())))?;
    if output.status.success() {
        Ok(())
    } else {
        let why = String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ");
        Err(LocalError::Format { node: number, why })
    }
}

fn serve(options: &LocalOptions, data: &Path, flags: &[OsString], log: &Path) -> io::Result<Child> {
    let log = File::create(log)?;
    command_without_settings(&options.executable)
        .arg("serve")
        .args(flags)
        .arg("--data")
        .arg(data)
        .args(["--io", options.io, "--allow-volatile"])
        .args(["--preallocate-bytes", &options.preallocate_bytes.to_string()])
        .args(["--exit-with-parent", &std::process::id().to_string()])
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        // Use a new process group, so Ctrl-C reaches only the parent, which stops the nodes
        // cleanly.
        .process_group(0)
        .spawn()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_addresses_differ() {
        let addresses = free_addresses(5).unwrap();
        let unique: std::collections::BTreeSet<_> = addresses.iter().collect();
        assert_eq!(unique.len(), 5);
    }

    /// A stand-in for the executable: `format` succeeds or not, `serve` ends at once or sleeps.
    fn script(folder: &Path, body: &str) -> PathBuf {
        let (source, path) = (folder.join("fake-loggos.sh"), folder.join("fake-loggos"));
        std::fs::write(&source, format!("#!/bin/sh\n{body}\n")).unwrap();
        // Written by another process: were it open for writing here while another test forks, the
        // kernel would refuse to run it (ETXTBSY).
        let mut install = Command::new("install");
        assert!(install.args(["-m", "755"]).args([&source, &path]).status().unwrap().success());
        path
    }

    fn start(body: &str, stop: bool) -> (LocalError, usize) {
        let folder = tempfile::tempdir().unwrap();
        let options = LocalOptions {
            http: false,
            kafka: false,
            tls: false,
            tokens: false,
            executable: script(folder.path(), body),
            nodes: 2,
            groups: 1,
            io: "uring",
            preallocate_bytes: 0,
            parent: folder.path().to_owned(),
            keep_data: false,
        };
        let error = LocalCluster::start(&options, &AtomicBool::new(stop)).unwrap_err();
        let left = std::fs::read_dir(folder.path()).unwrap().count();
        (error, left - 2)
    }

    #[test]
    fn a_failed_start_says_why_and_leaves_nothing() {
        let (error, left) = start("echo no room >&2; exit 2", false);
        assert_eq!(error.to_string(), "node 1 cannot be formatted: no room");
        assert_eq!(left, 0);

        let (error, left) = start("[ $1 = format ] || { echo broken >&2; exit 5; }", false);
        let text = error.to_string();
        assert!(text.contains("has ended") && text.ends_with("broken"), "{text}");
        assert_eq!(left, 0);
    }

    #[test]
    fn an_interrupt_ends_the_nodes() {
        let (error, left) = start("[ $1 = format ] || exec sleep 600", true);
        assert!(matches!(error, LocalError::Interrupted), "{error}");
        assert_eq!(left, 0);
    }
}
