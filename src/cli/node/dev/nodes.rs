//! Starts, restarts and stops the processes of a development cluster.

use std::fs::{self, File};
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use loggos_bench::process::command_without_settings;
use loggos_loadgen::local::stop_children;

use super::layout::Layout;
use crate::cli::args::{InsecureArgs, KafkaPortArgs};
use crate::cli::error::CliError;
use crate::cli::process::own_executable;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Long enough to see how the cluster behaves without the node.
const RESTART_DELAY: Duration = Duration::from_secs(10);
/// Longer than a node takes to give up on a disk that hangs.
const STOP_TIMEOUT: Duration = Duration::from_secs(7);

/// Dropping this stops the nodes. If this process is killed, the kernel kills them too.
pub(super) struct Nodes(Vec<Node>);

struct Node {
    number: usize,
    data: PathBuf,
    command: Command,
    child: Option<Child>,
    restart_at: Option<Instant>,
}

impl Nodes {
    pub(super) fn start(
        folder: &Path,
        layout: Layout,
        kafka: &[KafkaPortArgs],
        insecure: InsecureArgs,
    ) -> Result<Nodes, CliError> {
        let members = layout.addresses(layout.port).into_iter().zip(1..);
        let members: Vec<_> = members.map(|(address, id)| format!("{id}={address}")).collect();
        let http = layout.addresses(layout.http_port).into_iter();
        let folder = std::path::absolute(folder).map_err(|error| CliError::file(folder, error))?;
        let mut nodes = Nodes(Vec::new());
        for ((http, etcd), number) in http.zip(layout.addresses(layout.etcd_port)).zip(1..) {
            let data = folder.join(format!("node{number}"));
            let mut command = command_without_settings(&own_executable()?);
            command.args(["serve", "--http", &http, "--etcd", &etcd, "--data"]).arg(&data);
            command.args(kafka.get(number - 1).into_iter().flat_map(KafkaPortArgs::arguments));
            command
                .args(["--preallocate-bytes=0", "--allow-volatile"])
                .args(insecure.is_set().then_some("--insecure"));
            command.arg(format!("--exit-with-parent={}", std::process::id()));
            if !layout.is_founded {
                command.args(["--format-cluster", "dev", "--format-members", &members.join(",")]);
                command.arg(format!("--format-node={number}"));
            } else if !data.is_dir() {
                let why = "this node's data is missing; put it back, or use another --data";
                return Err(CliError::file(&data, why));
            }
            // In a process group of its own, the node does not receive the terminal's Ctrl-C.
            command.stdin(Stdio::null()).stdout(Stdio::null()).process_group(0);
            nodes.0.push(Node { number, data, command, child: None, restart_at: None });
        }
        nodes.0.iter_mut().try_for_each(Node::start)?;
        Ok(nodes)
    }

    /// Fails if a node has exited.
    pub(super) fn require_running(&mut self) -> Result<(), CliError> {
        let mut nodes = self.0.iter_mut();
        let failure = nodes.find_map(|node| node.reap().map(|status| node.failure(status)));
        failure.map_or(Ok(()), |failure| Err(CliError::failed(failure)))
    }

    /// Restarts the nodes that the user has stopped, and reports those that have failed.
    pub(super) fn supervise(&mut self) -> Result<(), CliError> {
        for node in &mut self.0 {
            match node.reap() {
                Some(status) if status.success() || status.signal() == Some(libc::SIGKILL) => {
                    note!("Node {} was stopped. It restarts in {RESTART_DELAY:?}.", node.number);
                    node.restart_at = Some(Instant::now() + RESTART_DELAY);
                }
                Some(status) => note!("{}", node.failure(status)),
                None => {}
            }
            if node.restart_at.take_if(|at| *at <= Instant::now()).is_some() {
                node.start()?;
                note!("Node {} has restarted.", node.number);
            }
        }
        if self.0.iter().all(|node| node.child.is_none() && node.restart_at.is_none()) {
            return Err(CliError::failed("every node has failed"));
        }
        Ok(())
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        stop_children(self.0.iter_mut().filter_map(|node| node.child.as_mut()), STOP_TIMEOUT);
        for node in &mut self.0 {
            node.reap();
        }
    }
}

impl Node {
    fn start(&mut self) -> Result<(), CliError> {
        let mut spawn = || -> io::Result<()> {
            let log = self.data.with_extension("log");
            let log = File::options().create(true).append(true).open(log)?;
            let child = self.child.insert(self.command.stderr(log).spawn()?);
            fs::write(self.data.with_extension("pid"), format!("{}\n", child.id()))
        };
        let started = spawn();
        started.map_err(|error| {
            CliError::failed(format!("cannot start node {}: {error}", self.number))
        })
    }

    /// Returns the exit status once, after the process has ended.
    fn reap(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut()?.try_wait().ok()??;
        self.child = None;
        _ = fs::remove_file(self.data.with_extension("pid"));
        Some(status)
    }

    fn failure(&self, status: ExitStatus) -> String {
        let path = self.data.with_extension("log");
        let log = fs::read_to_string(&path).unwrap_or_default();
        let cause = log.lines().last().unwrap_or_default().trim_start_matches("loggos: ");
        format!("node {} has failed ({status}): {cause}; see {}", self.number, path.display())
    }
}
