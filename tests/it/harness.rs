//! A cluster of real processes on 127.0.0.1 with real disks, for the tests that start the binary.
//!
//! Guarantee: every process that was started here is killed by its id when the cluster is dropped,
//! even if the test fails, and its data is removed.

pub(crate) mod disk;
pub(crate) mod history;
pub(crate) mod http;
pub(crate) mod load;
pub(crate) mod loop_disk;
pub(crate) mod netns;
pub(crate) mod old_client;
mod old_directory;
pub(crate) mod proxy;
pub(crate) mod seccomp;
pub(crate) mod secure;
pub(crate) mod segments;
mod settings;
mod tier;
mod turns;

use std::fs::{File, Permissions};
use std::io::{Read, Write};
use std::iter::repeat;
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use loggos::base::{GroupId, LogId, Position};
use loggos::wire::NodeStatus;
use loggos::wire::status::RoleStatus;
use loggos_client::blocking::Client;
use loggos_client::{ClientConnection, Incoming, Welcome};
use loggos_client::{ClientOptions, ReadLevel, ReadOptions, RefuseReason};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use serde_json::Value;

pub(crate) use secure::{inherit, spawn};
pub(crate) use settings::{number, scaled, seed_of_commit, skip};

/// How long anything that must happen by itself may take: far above what it takes, so that a
/// slow machine does not fail a test.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_mins(1);
/// Between two looks at something that has not happened yet.
const LOOK_INTERVAL: Duration = Duration::from_millis(10);

/// The binary under test.
pub(crate) fn loggos() -> Command {
    turns::wait();
    let mut command = Command::new(env!("CARGO_BIN_EXE_loggos"));
    command.envs(secure::variables());
    command
}

/// Runs the binary with `args` to its end.
pub(crate) fn run(args: &[&str]) -> Output {
    let output = loggos().args(args).stdin(Stdio::null()).output();
    output.expect("the binary can be started")
}

/// The standard output of a command, which must have succeeded.
pub(crate) fn stdout(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout.clone()).expect("the output is text")
}

pub(crate) fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// The command must have failed with `code` and said one line with each of `words` in it.
#[track_caller]
pub(crate) fn assert_refused(output: &Output, code: i32, words: &[&str]) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    for word in words {
        assert!(stderr.contains(word), "`{word}` is missing in: {stderr}");
    }
    assert!(!stderr.contains("panicked"), "{stderr}");
}

pub(crate) fn json_output(output: &Output) -> Value {
    serde_json::from_str(&stdout(output)).expect("one JSON object")
}

pub(crate) fn json_lines(output: &Output) -> Vec<Value> {
    stdout(output).lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

pub(crate) fn signal(child: &Child, signal: Signal) {
    kill_process(Pid::from_child(child), signal).expect("our own child can be signalled");
}

/// Ends a child process, also when the test fails.
#[derive(Debug)]
pub(crate) struct KillOnDrop(pub Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // It may have ended by itself.
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

/// Sets the flag that stops a test's threads, also when the test fails.
pub(crate) struct SetOnDrop<'a>(pub &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Idle nodes of a test leave the disk to the others.
const NO_PREALLOCATION: [&str; 2] = ["--preallocate-bytes", "0"];

/// Names the backend (`--io`) of all nodes that the tests start. Without it they choose themselves.
pub(crate) const IO_VARIABLE: &str = "LOGGOS_TEST_IO";

/// Small segments, unless a test asks for others.
const SMALL_SEGMENTS: [&str; 2] = ["--segment-bytes", "16777216"];

/// The default size, which huge records need.
pub(crate) const LARGE_SEGMENTS: [&str; 2] = ["--segment-bytes", "64MiB"];

/// Looks until `look` finds something.
///
/// # Panics
/// After [`TEST_TIMEOUT`], with `what`.
pub(crate) fn wait_for<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(start.elapsed() < TEST_TIMEOUT, "waited {TEST_TIMEOUT:?} in vain: {what}");
        std::thread::sleep(LOOK_INTERVAL);
    }
}

/// Connects and shakes hands as a client of `group`. Returns the connection, to be held, and the
/// answer.
pub(crate) fn handshake(address: &str, group: u16) -> (TcpStream, Result<Welcome, RefuseReason>) {
    let mut connection: ClientConnection<()> = ClientConnection::of_group(None, GroupId(group), 1);
    let mut stream = TcpStream::connect(address).expect("the node listens");
    stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("a timeout can be set");
    stream.write_all(&connection.take_output(Vec::new())).expect("it reads");
    let mut answer = None;
    let mut buffer = [0; 4096];
    while answer.is_none() {
        let count = stream.read(&mut buffer).expect("it answers");
        assert!(count > 0, "it answers before it hangs up");
        let received = connection.receive(&buffer[..count], |incoming| {
            answer = match incoming {
                Incoming::Welcome(welcome) => Some(Ok(welcome.clone())),
                Incoming::Refused { reason, .. } => Some(Err(reason)),
                _ => None,
            };
        });
        received.expect("it keeps the protocol");
    }
    (stream, answer.expect("the loop ends with one"))
}

/// A fresh private folder on the disk that holds the build: a real one, unlike a /tmp in memory.
pub(crate) fn scratch_dir() -> tempfile::TempDir {
    turns::wait();
    let private = Permissions::from_mode(0o700);
    tempfile::Builder::new()
        .permissions(private)
        .tempdir_in(env!("CARGO_TARGET_TMPDIR"))
        .expect("a scratch folder can be made")
}

/// Ports that nobody listens on, each given out once by this process. The kernel takes none of
/// them for an outgoing connection, or for whoever asks it for any port: that could happen between
/// now and the start of a node, or while a node is down.
pub(crate) fn free_ports(count: usize) -> Vec<u16> {
    /// Below those that the kernel gives out, from 32768 on.
    const PORTS: std::ops::Range<u32> = 10_000..32_000;
    /// How far apart the processes begin that nextest runs at the same time.
    const PORTS_PER_SLOT: u32 = 1000;
    static GIVEN: AtomicU32 = AtomicU32::new(0);
    turns::wait();
    let slot = number::<u32>("NEXTEST_TEST_GLOBAL_SLOT");
    let first = slot.map_or(std::process::id().wrapping_mul(199), |slot| slot * PORTS_PER_SLOT);
    let tried = PORTS.map(|_| {
        let turn = first.wrapping_add(GIVEN.fetch_add(1, Ordering::Relaxed));
        (PORTS.start + turn % (PORTS.end - PORTS.start)) as u16
    });
    let is_free = |port: &u16| TcpListener::bind(("127.0.0.1", *port)).is_ok();
    let free: Vec<u16> = tried.filter(is_free).take(count).collect();
    assert_eq!(free.len(), count, "free ports can be found");
    free
}

pub(crate) fn free_address() -> String {
    format!("127.0.0.1:{}", free_ports(1)[0])
}

/// Listens at the address of a stopped node. `accept` tells at once whether anyone has dialled.
pub(crate) fn listen_in_place_of(node: &NodeProcess) -> std::net::TcpListener {
    // The kernel closes the sockets of a ring some time after its process has ended.
    let listener = wait_for("the port is free", || std::net::TcpListener::bind(&node.address).ok());
    listener.set_nonblocking(true).expect("it is a socket");
    listener
}

#[derive(Debug)]
pub(crate) struct NodeProcess {
    pub id: u16,
    pub address: String,
    pub data: PathBuf,
    /// The network namespace that it runs in, if it is not the test's own.
    netns: Option<String>,
    stderr: PathBuf,
    child: Option<KillOnDrop>,
}

impl NodeProcess {
    pub(crate) fn is_running(&self) -> bool {
        self.child.is_some()
    }

    pub(crate) fn process_id(&self) -> u32 {
        self.child.as_ref().expect("the node runs").0.id()
    }

    /// SIGSTOP: it does nothing more, and its sockets stand.
    pub(crate) fn stop(&self) {
        self.signal(Signal::STOP);
    }

    /// Like [`NodeProcess::stop`], but returns only once every thread has stopped.
    pub(crate) fn stop_and_wait(&self) {
        self.stop();
        let id = Pid::from_raw(self.process_id() as i32).expect("a process has a number");
        let stopped = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG;
        wait_for("the node has stopped", || waitid(WaitId::Pid(id), stopped).unwrap());
    }

    /// SIGCONT: it goes on where it was stopped.
    pub(crate) fn go_on(&self) {
        self.signal(Signal::CONT);
    }

    /// SIGTERM: it is asked to end.
    pub(crate) fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    fn signal(&self, kind: Signal) {
        signal(&self.child.as_ref().expect("the node runs").0, kind);
    }

    /// The binary under test, in the node's network namespace.
    fn program(&self) -> Command {
        match &self.netns {
            None => loggos(),
            // Becomes the command: the child's number is the node's.
            Some(netns) => {
                let mut ip = Command::new("ip");
                ip.args(["netns", "exec", netns, env!("CARGO_BIN_EXE_loggos")]);
                ip.env("LOGGOS_INSECURE", "1");
                ip
            }
        }
    }

    /// What the node has logged so far.
    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(&self.stderr).unwrap_or_default()
    }

    pub(crate) fn wait_for_log(&self, words: &str) {
        let what = format!("node {} logs `{words}`", self.id);
        wait_for(&what, || self.log().contains(words).then_some(()));
    }

    /// Its own word on how it is; `None` while it does not answer.
    pub(crate) fn status(&self) -> Option<NodeStatus> {
        let client = Client::connect([self.address.clone()], quick()).ok()?;
        client.status_of(&self.address).ok()
    }

    /// The same of one of its groups.
    pub(crate) fn status_of_group(&self, group: u16) -> Option<NodeStatus> {
        let client = Client::connect([self.address.clone()], quick()).ok()?;
        client.of_group(GroupId(group)).status_of(&self.address).ok()
    }

    /// How the process has ended by itself; `None` while it runs.
    pub(crate) fn ended(&mut self) -> Option<std::process::ExitStatus> {
        self.child.as_mut().expect("the node was started").0.try_wait().expect("it is our child")
    }

    /// Waits for the process to end by itself.
    pub(crate) fn wait(&mut self) -> std::process::ExitStatus {
        // It stays the node's until it has ended, so that a test that waits in vain stops it.
        let KillOnDrop(child) = self.child.as_mut().expect("the node runs");
        let status = wait_for("the node ends", || child.try_wait().expect("it is our child"));
        self.child = None;
        status
    }
}

pub(crate) fn patient_options() -> ClientOptions {
    ClientOptions { operation_timeout: TEST_TIMEOUT, ..secure::options() }
}

fn quick() -> ClientOptions {
    ClientOptions {
        operation_timeout: Duration::from_secs(2),
        allow_blank: true,
        ..secure::options()
    }
}

/// Real replicas on loopback.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub dir: tempfile::TempDir,
    pub nodes: Vec<NodeProcess>,
}

impl Cluster {
    /// Formats `count` nodes and starts them.
    pub(crate) fn start(count: usize) -> Cluster {
        Cluster::start_with(count, &[], &[])
    }

    /// As [`Cluster::start`], and waits until a leader is elected.
    pub(crate) fn start_with_leader(count: usize) -> Cluster {
        let cluster = Cluster::start(count);
        cluster.wait_for_leader();
        cluster
    }

    /// As [`Cluster::start`], with additional flags for `format` and for `serve`.
    pub(crate) fn start_with(count: usize, format: &[&str], serve: &[&str]) -> Cluster {
        let mut cluster = Cluster::formatted_with(count, format);
        (0..count).for_each(|index| cluster.start_node_with(index, serve));
        cluster
    }

    /// As [`Cluster::start`], in directories that record no feature level, like those of older
    /// versions. The level then rises only as far as needed, and only with every member.
    pub(crate) fn start_at_level_0(count: usize) -> Cluster {
        let mut cluster = Cluster::blank(count);
        cluster.nodes.iter().for_each(|node| old_directory::format_again(&node.data));
        (0..count).for_each(|index| cluster.start_node(index));
        wait_for("the cluster is founded", || cluster.command("init --feature-level-max 0").ok());
        wait_for("every node has learnt it", || {
            cluster.nodes.iter().try_for_each(|node| node.status()?.cluster_id.map(drop))
        });
        cluster
    }

    /// Formats `count` nodes and founds their cluster; none runs.
    pub(crate) fn formatted(count: usize) -> Cluster {
        Cluster::formatted_with(count, &[])
    }

    /// As [`Cluster::formatted`], with these flags for `format` besides.
    pub(crate) fn formatted_with(count: usize, flags: &[&str]) -> Cluster {
        let places = (0..count).map(|_| (free_address(), None));
        Cluster::blank_at_with(places.collect(), flags).founded()
    }

    /// Formats nodes with these addresses, each in a network namespace or in the test's own.
    pub(crate) fn formatted_at(places: Vec<(String, Option<String>)>) -> Cluster {
        Cluster::blank_at(places).founded()
    }

    /// Founds the cluster; none of its nodes runs, before and afterwards.
    fn founded(mut self) -> Cluster {
        let count = self.nodes.len();
        (0..count).for_each(|index| self.start_node(index));
        self.found();
        if secure::first_epoch() > 0 {
            let groups = self.client().group_count().expect("the cluster answers");
            for (node, group) in self.nodes.iter().flat_map(|of| repeat(of).zip(0..groups)) {
                wait_for("tokens are required", || {
                    node.status_of_group(group).filter(|status| status.epoch > 0)
                });
            }
        }
        for index in 0..count {
            self.kill_node(index);
            // What a test looks for in a log is what its own starts say.
            std::fs::remove_file(&self.nodes[index].stderr).expect("it has logged");
        }
        self
    }

    /// Formats `count` nodes; the cluster is not founded.
    pub(crate) fn blank(count: usize) -> Cluster {
        Cluster::blank_at((0..count).map(|_| (free_address(), None)).collect())
    }

    /// As [`Cluster::formatted_at`]; the cluster is not founded.
    pub(crate) fn blank_at(places: Vec<(String, Option<String>)>) -> Cluster {
        Cluster::blank_at_with(places, &[])
    }

    /// Founds the cluster, whose nodes all run, and waits until each knows it. Returns its id.
    pub(crate) fn found(&self) -> String {
        wait_for("the cluster is founded", || {
            self.init(&self.targets()).status.success().then_some(())
        });
        let ids = wait_for("every node has learnt it", || {
            let known = |node: &NodeProcess| node.status()?.cluster_id;
            self.nodes.iter().map(known).collect::<Option<Vec<String>>>()
        });
        assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
        ids[0].clone()
    }

    /// Runs `loggos init`.
    pub(crate) fn init(&self, targets: &str) -> Output {
        let mut command = self.nodes[0].program();
        command.args(["init", "--target", targets, "--timeout", "10"]).stdin(Stdio::null());
        command.envs(secure::variables());
        command.output().expect("the binary can be started")
    }

    fn blank_at_with(places: Vec<(String, Option<String>)>, flags: &[&str]) -> Cluster {
        let dir = scratch_dir();
        let data = (1..=places.len()).map(|id| dir.path().join(format!("node-{id}")));
        let data = data.collect();
        Cluster::formatted_in(dir, data, places, flags)
    }

    /// Formats a node in each of these folders, with these flags for `format` besides, and founds
    /// their cluster; none runs.
    pub(crate) fn formatted_on(data: Vec<PathBuf>, flags: &[&str]) -> Cluster {
        let places = (0..data.len()).map(|_| (free_address(), None));
        Cluster::formatted_in(scratch_dir(), data, places.collect(), flags).founded()
    }

    fn formatted_in(
        dir: tempfile::TempDir,
        data: Vec<PathBuf>,
        places: Vec<(String, Option<String>)>,
        flags: &[&str],
    ) -> Cluster {
        let members: Vec<String> =
            places.iter().enumerate().map(|(i, (at, _))| format!("{}={at}", i + 1)).collect();
        let members = members.join(",");
        let nodes = places.into_iter().zip(data).enumerate().map(|(index, (place, data))| {
            let (address, netns) = place;
            let id = index as u16 + 1;
            format_node_with(&data, "test", id, &members, flags);
            NodeProcess {
                id,
                address,
                data,
                netns,
                stderr: dir.path().join(format!("node-{id}.log")),
                child: None,
            }
        });
        let nodes = nodes.collect();
        Cluster { dir, nodes }
    }

    pub(crate) fn start_node(&mut self, index: usize) {
        self.start_node_with(index, &[]);
    }

    /// As [`Cluster::start_node`], with these flags for `serve` besides.
    pub(crate) fn start_node_with(&mut self, index: usize, flags: &[&str]) {
        self.spawn(index, self.nodes[index].program(), flags);
    }

    /// As [`Cluster::start_node_with`], from a shell that has done `first` to itself: limits,
    /// signals.
    pub(crate) fn start_node_under(&mut self, index: usize, first: &str, flags: &[&str]) {
        let mut shell = Command::new("sh");
        // Becomes the command: the child's number is the node's.
        let script = format!("{first} && exec \"$0\" \"$@\"");
        shell.args(["-c", &script, env!("CARGO_BIN_EXE_loggos")]);
        self.spawn(index, shell, flags);
    }

    /// Formats a node that is to join the running cluster. Returns its index.
    pub(crate) fn format_newcomer(&mut self, address: String) -> usize {
        let id = self.nodes.iter().map(|node| node.id).max().unwrap_or(0) + 1;
        let data = self.dir.path().join(format!("node-{id}"));
        let (path, targets) = (data.to_str().expect("a plain path"), self.targets());
        let output = run(&["format", "--data", path, "--join", &targets, "--address", &address]);
        assert_eq!(
            String::from_utf8_lossy(&output.stdout),
            format!("{id}={address}\n"),
            "{output:?}"
        );
        let stderr = self.dir.path().join(format!("node-{id}.log"));
        self.nodes.push(NodeProcess { id, address, data, netns: None, stderr, child: None });
        self.nodes.len() - 1
    }

    /// Adds a node that is neither formatted nor running. Returns its index.
    pub(crate) fn add_node(&mut self) -> usize {
        let (id, address) = (self.nodes.len() as u16 + 1, free_address());
        let [data, stderr] =
            ["", ".log"].map(|end| self.dir.path().join(format!("node-{id}{end}")));
        self.nodes.push(NodeProcess { id, address, data, netns: None, stderr, child: None });
        self.nodes.len() - 1
    }

    /// Adds a node that has a snapshot of a running node's directory, and is not started. Returns
    /// its index.
    pub(crate) fn add_copy_of(&mut self, index: usize) -> usize {
        let added = self.add_node();
        let (before, after) = self.nodes.split_at_mut(added);
        let (original, copy) = (&before[index], &mut after[0]);
        (copy.id, copy.netns) = (original.id, original.netns.clone());
        original.stop_and_wait();
        let copied = Command::new("cp").arg("-a").args([&original.data, &copy.data]).status();
        original.go_on();
        assert!(copied.expect("cp can be started").success());
        added
    }

    /// Gives the address of a stopped node to a new one, and deletes the old node's messages.
    pub(crate) fn replace_node(&mut self, index: usize, id: u16, data: PathBuf) {
        let node = &mut self.nodes[index];
        assert!(!node.is_running(), "node {} still runs", node.id);
        // The old node may never have run.
        drop(std::fs::remove_file(&node.stderr));
        secure::replace_certificate(node.id, id);
        node.stderr = self.dir.path().join(format!("node-{id}.log"));
        (node.id, node.data) = (id, data);
    }

    /// The number of files that a node has for a group.
    pub(crate) fn files_of(&self, index: usize, group: u16) -> usize {
        let folder = self.nodes[index].data.join(format!("group-{group:04}"));
        std::fs::read_dir(folder).map_or(0, Iterator::count)
    }

    /// Starts a node that joins the cluster, which must have placement on.
    pub(crate) fn join(&mut self) {
        let (targets, index) = (self.targets(), self.add_node());
        let address = self.nodes[index].address.clone();
        self.start_node_with(index, &["--join", &targets, "--listen", &address]);
        self.nodes[index].wait_for_log("serving");
    }

    /// Starts a node with this program, which may be another version.
    pub(crate) fn spawn(&mut self, index: usize, mut command: Command, flags: &[&str]) {
        let node = &mut self.nodes[index];
        assert!(node.child.is_none(), "node {} runs already", node.id);
        let stderr = File::options().create(true).append(true).open(&node.stderr);
        command.arg("serve").args(secure::node_flags(node.id));
        if let Some(io) = std::env::var_os(IO_VARIABLE) {
            command.arg("--io").arg(io);
        }
        let child = command
            .arg("--data")
            .arg(&node.data)
            .args(NO_PREALLOCATION.iter().filter(|_| !flags.contains(&NO_PREALLOCATION[0])))
            .args(flags)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(stderr.expect("the scratch folder can be written"))
            .spawn();
        node.child = Some(KillOnDrop(child.expect("the binary can be started")));
    }

    /// SIGKILL, as a crash of the process.
    pub(crate) fn kill_node(&mut self, index: usize) {
        let KillOnDrop(child) = &mut self.nodes[index].child.take().expect("the node runs");
        child.kill().expect("our own child can be killed");
        child.wait().expect("our own child can be waited for");
    }

    /// All nodes are down before the first one starts again.
    pub(crate) fn kill_and_restart_all(&mut self) {
        (0..self.nodes.len()).for_each(|index| self.kill_node(index));
        (0..self.nodes.len()).for_each(|index| self.start_node(index));
    }

    /// Stops a node with SIGTERM, starts it again, and checks that it has begun from a
    /// checkpoint. A stop abandons its checkpoint if the disk is slow, and is then repeated.
    pub(crate) fn restart_from_a_checkpoint(&mut self, index: usize) {
        let log = wait_for("a stop finishes its checkpoint", || {
            let logged = self.nodes[index].log().len();
            self.nodes[index].terminate();
            assert_eq!(self.nodes[index].wait().code(), Some(0));
            self.start_node(index);
            self.wait_for_leader();
            let log = self.nodes[index].log().split_off(logged);
            (!log.contains("abandoning an unfinished checkpoint")).then_some(log)
        });
        assert!(log.contains("recovered the log") && !log.contains(" checkpoint=0 "), "{log}");
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.address.clone()).collect()
    }

    pub(crate) fn targets(&self) -> String {
        self.addresses().join(",")
    }

    /// The index of the running node that leads, with the highest ballot.
    pub(crate) fn leader(&self) -> Option<usize> {
        let statuses = self.nodes.iter().enumerate().filter(|(_, node)| node.is_running());
        let leaders = statuses.filter_map(|(index, node)| {
            let status = node.status()?;
            (status.role == RoleStatus::Leader).then_some((status.ballot.round, index))
        });
        leaders.max().map(|(_, index)| index)
    }

    pub(crate) fn wait_for_leader(&self) -> usize {
        wait_for("a leader", || self.leader())
    }

    /// Runs a command, whose words are separated by spaces, against the cluster. Returns its
    /// standard output, or its standard error if it fails.
    pub(crate) fn command(&self, line: &str) -> Result<String, String> {
        let targets = self.targets();
        let output = run(&Vec::from_iter(line.split(' ').chain(["--target", &targets])));
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }

    /// A client that waits as long as [`wait_for`] does. All nodes share one disk, so no quorum can
    /// commit while that disk stalls.
    pub(crate) fn client(&self) -> Client {
        Client::connect(self.addresses(), patient_options()).expect("the cluster answers")
    }

    /// A client with the library's own timeouts, for tests of how quickly a cluster reacts.
    pub(crate) fn default_client(&self) -> Client {
        Client::connect(self.addresses(), secure::options()).expect("the cluster answers")
    }

    /// Waits until all nodes have applied the same slots and give out the same next position;
    /// returns it.
    pub(crate) fn wait_until_equal(&self) -> u64 {
        wait_for("all replicas are equal", || {
            let statuses: Option<Vec<NodeStatus>> =
                self.nodes.iter().map(NodeProcess::status).collect();
            let statuses = statuses?;
            let first = (statuses[0].applied, statuses[0].tail);
            let equal = statuses.iter().all(|status| (status.applied, status.tail) == first);
            equal.then_some(first.1)
        })
    }

    /// Also waits for the disks. A node outside the quorum can apply a slot before writing it.
    pub(crate) fn wait_until_durable(&self) {
        self.wait_until_equal();
        for node in &self.nodes {
            wait_for("its disk has caught up", || {
                node.status().filter(|of| of.durable >= of.applied)
            });
        }
    }

    /// With one group, makes every disk record that its slots are chosen. That takes a later slot.
    pub(crate) fn store_chosen_watermark(&self) {
        self.wait_until_equal();
        self.command("log create later").expect("a quorum runs");
        self.wait_until_durable();
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for index in 0..self.nodes.len() {
            if self.nodes[index].is_running() {
                self.kill_node(index);
            }
            if std::thread::panicking() {
                let node = &self.nodes[index];
                let log = node.log();
                let tail: Vec<&str> = log.lines().rev().take(40).collect();
                eprintln!("--- the end of node {}'s log:", node.id);
                tail.iter().rev().for_each(|line| eprintln!("{line}"));
            }
        }
    }
}

/// Two threads, one for each linearizable level, that ask for the tail and read the last records
/// over and over.
pub(crate) fn linearizable_readers(
    client: &Client,
    history: &Arc<history::History>,
    stop: &Arc<AtomicBool>,
) -> [JoinHandle<()>; 2] {
    [ReadLevel::Lease, ReadLevel::ReadIndex].map(|level| {
        let (client, history, stop) = (client.clone(), history.clone(), stop.clone());
        std::thread::spawn(move || {
            let options = ReadOptions { level, ..ReadOptions::default() };
            let mut from = 0;
            while !stop.load(Ordering::Relaxed) {
                if let Some(tail) = history.tail(level, || client.tail(level)) {
                    from = tail.saturating_sub(10);
                }
                let read = || client.read(Position(from), options);
                history.read(level, from, u64::from(options.records_max), read);
            }
        })
    })
}

pub(crate) fn format_node(data: &Path, cluster: &str, id: u16, members: &str) {
    format_node_with(data, cluster, id, members, &[]);
}

/// As [`format_node`], with these flags besides.
pub(crate) fn format_node_with(data: &Path, cluster: &str, id: u16, members: &str, flags: &[&str]) {
    let data = data.to_str().expect("a plain path");
    let id = id.to_string();
    let id = id.as_str();
    let mut args = vec!["format", "--data", data, "--cluster", cluster, "--node", id];
    args.extend(["--members", members]);
    args.extend(SMALL_SEGMENTS.iter().filter(|_| !flags.contains(&SMALL_SEGMENTS[0])));
    args.extend(flags);
    let output = run(&args);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Checks what clients saw against the log of every node, all of which must be equal and know every
/// outcome; returns how many lease and read-index reads were answered.
pub(crate) fn check_cluster(cluster: &Cluster, history: &history::History) -> [usize; 2] {
    let tail = cluster.wait_until_equal();
    for node in &cluster.nodes {
        let log = read_all(&node.address);
        assert_eq!(log.len() as u64, tail);
        history.check(&log).unwrap_or_else(|violation| panic!("node {}: {violation}", node.id));
    }
    let (ok, failed, unknown) = history.appends();
    let [lease, read_index] = [ReadLevel::Lease, ReadLevel::ReadIndex].map(|l| history.answered(l));
    println!(
        "{ok} appends acknowledged, {failed} failed, {unknown} unknown; \
         {lease} lease reads, {read_index} read-index reads"
    );
    assert_eq!(unknown, 0, "with retries for {TEST_TIMEOUT:?} every outcome becomes known");
    [lease, read_index]
}

/// All records that one node holds, read from itself.
pub(crate) fn read_all(address: &str) -> Vec<Vec<u8>> {
    read_log(address, LogId(0))
}

/// As [`read_all`], of this log.
pub(crate) fn read_log(address: &str, log: LogId) -> Vec<Vec<u8>> {
    let options = ClientOptions { pin_to_targets: true, ..secure::options() };
    let own = ReadOptions { level: ReadLevel::Local, ..ReadOptions::default() };
    let client = Client::connect([address.to_owned()], options).expect("the node answers");
    let client = client.of_log(log);
    let mut records = Vec::new();
    loop {
        let from = Position(records.len() as u64);
        let batch = client.read(from, own).expect("the node reads its log");
        if batch.is_empty() {
            return records;
        }
        assert_eq!(batch.first(), from, "records come from where they were asked for");
        records.extend(batch.iter().map(|record| record.bytes.to_vec()));
    }
}

/// Appends until it is told to stop. Returns the longest time that an append took.
pub(crate) fn writer(
    name: usize,
    client: Client,
    history: Arc<history::History>,
    stop: Arc<AtomicBool>,
) -> JoinHandle<Duration> {
    paced_writer(name, client, history, stop, Duration::ZERO)
}

/// A [`writer`] that pauses before each append.
pub(crate) fn paced_writer(
    name: usize,
    client: Client,
    history: Arc<history::History>,
    stop: Arc<AtomicBool>,
    pause: Duration,
) -> JoinHandle<Duration> {
    std::thread::spawn(move || {
        let records = (0..).map(|number| format!("{name}-{number}").into_bytes());
        let timed = records.take_while(|_| !stop.load(Ordering::Relaxed)).map(|record| {
            std::thread::sleep(pause);
            let began = Instant::now();
            assert!(history.append(record, |record| client.append(&[record])), "no append fails");
            began.elapsed()
        });
        timed.max().unwrap_or_default()
    })
}
