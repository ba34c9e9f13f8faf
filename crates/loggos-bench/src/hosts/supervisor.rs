//! `loggos bench host`: runs a benchmark's processes on one host, controlled by requests on
//! standard input.
//!
//! Each request and each reply is a line of JSON, so no argument ever passes through a shell. When
//! the input ends or its heartbeats stop, this process kills its own children and exits.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{TcpListener, TcpStream, ToSocketAddrs};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::{CommandExt, parent_id};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use rustix::process::{Signal, set_parent_process_death_signal};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::usage::{Job, Sample};
use crate::process::command_without_settings;

/// The path of `loggos`, within the working directory.
pub const PROGRAM: &str = "./loggos";
/// The supervisor and its client each disconnect after this long without a line from the other.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(20);
/// The node's data directory, within the working directory.
pub const NODE_DATA: &str = "node";

/// The environment variable that makes a copy of the supervisor call [`launch`].
const LAUNCH: &str = "BENCH_HOST_LAUNCH";

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    CheckPort(String),
    /// Returns whether another server is listening at this address.
    IsTaken(String),
    /// Writes one chunk of an executable file. The first chunk replaces any existing file, and
    /// later chunks are appended.
    Upload {
        name: String,
        base64: String,
        is_first: bool,
    },
    Start {
        job: Job,
        program: String,
        arguments: Vec<String>,
    },
    Kill(Job),
    /// Returns the job's [`Outcome`] if it has ended.
    Poll(Job),
    /// Returns true until the job's process has a listening TCP socket.
    IsStarting(Job),
    Sample,
    /// Kills all jobs, and removes the node's data.
    Reset,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Outcome {
    pub output: String,
    pub stderr: String,
    pub error: Option<String>,
}

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Serves requests from standard input until it closes or is idle for 20 seconds. In a child that
/// the supervisor has spawned, executes the child's job instead.
pub fn supervise() -> io::Result<()> {
    if let Ok(job) = std::env::var(LAUNCH) {
        return launch(&job);
    }
    let (sender, lines) = mpsc::channel();
    std::thread::spawn(move || {
        io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
    });
    let mut jobs = BTreeMap::new();
    while let Ok(line) = lines.recv_timeout(SILENCE_MAX) {
        // An empty line is a heartbeat.
        if !line.is_empty() {
            let reply = serve(serde_json::from_str(&line)?, &mut jobs);
            writeln!(io::stdout(), "{}", json!(reply.map_err(|error| error.to_string())))?;
        }
    }
    Ok(())
}

/// Executes the job's program in place of this process, and has the kernel kill it when the
/// supervisor dies. An orphaned load generator would write to the next server that uses its
/// target's port.
fn launch(job: &str) -> io::Result<()> {
    let (supervisor, program, arguments): (u32, String, Vec<String>) = serde_json::from_str(job)?;
    set_parent_process_death_signal(Some(Signal::KILL))?;
    if parent_id() != supervisor {
        return Err(io::Error::other("the supervisor has ended"));
    }
    Err(Command::new(program).args(arguments).env_remove(LAUNCH).exec())
}

fn serve(request: Request, jobs: &mut BTreeMap<Job, Running>) -> io::Result<Value> {
    match request {
        Request::CheckPort(address) => drop(TcpListener::bind(address)?),
        Request::Upload { name, base64, is_first } => {
            // Unlink the old file, because a running executable cannot be opened for writing.
            if is_first && fs::exists(&name)? {
                fs::remove_file(&name)?;
            }
            let mut file = File::options().create(true).append(true).mode(0o700).open(name)?;
            file.write_all(&BASE64_STANDARD.decode(base64).map_err(io::Error::other)?)?;
        }
        Request::IsTaken(address) => return Ok(json!(is_taken(&address))),
        Request::Kill(job) => drop(jobs.remove(&job)),
        Request::Start { job, program, arguments } => {
            jobs.remove(&job);
            let mut command = command_without_settings("/proc/self/exe".as_ref());
            let launch = json!((std::process::id(), program, arguments));
            command.args(["bench", "host"]).env(LAUNCH, launch.to_string());
            command
                .stdout(File::create(format!("{job:?}.out"))?)
                .stderr(File::create(format!("{job:?}.err"))?);
            jobs.insert(job, Running(command.stdin(Stdio::null()).spawn()?));
        }
        Request::Poll(job) => {
            if let Some(Running(child)) = jobs.get_mut(&job)
                && let Some(status) = child.try_wait()?
            {
                let read = |stream| fs::read(format!("{job:?}.{stream}"));
                let [output, stderr] = [read("out")?, read("err")?]
                    .map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
                let error = (!status.success()).then(|| cause(&stderr, status));
                return Ok(json!(Outcome { output, stderr, error }));
            }
        }
        Request::IsStarting(job) => {
            return Ok(json!(!jobs.get(&job).is_some_and(|running| is_listening(running.0.id()))));
        }
        Request::Sample => {
            return Ok(json!(Sample::take(
                jobs.iter().map(|(job, running)| (*job, running.0.id()))
            )));
        }
        Request::Reset => {
            jobs.clear();
            if fs::exists(NODE_DATA)? {
                fs::remove_dir_all(NODE_DATA)?;
            }
        }
    }
    Ok(Value::Null)
}

/// Returns whether `address` accepts connections on ten successive attempts. One attempt is not
/// enough, because the listener of a node that was just killed may stay open briefly.
fn is_taken(address: &str) -> bool {
    let addresses = Vec::from_iter(address.to_socket_addrs().into_iter().flatten());
    let answers = |address| TcpStream::connect_timeout(address, Duration::from_secs(2)).is_ok();
    (0..10).all(|attempt| {
        std::thread::sleep(Duration::from_millis(100) * attempt);
        addresses.iter().any(answers)
    })
}

/// Whether the process holds a listening TCP socket. The columns are those of proc_net(5).
fn is_listening(process: u32) -> bool {
    let files = fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
    let files = Vec::from_iter(files.filter_map(|file| fs::read_link(file.path()).ok()));
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"]
        .map(|path| fs::read_to_string(path).unwrap_or_default());
    tables.concat().lines().any(|line| match Vec::from_iter(line.split_whitespace())[..] {
        [_, _, _, "0A", _, _, _, _, _, inode, ..] => {
            files.contains(&format!("socket:[{inode}]").into())
        }
        _ => false,
    })
}

fn cause(stderr: &str, status: ExitStatus) -> String {
    let mut lines = stderr.lines().rev();
    let marked = lines
        .clone()
        .find_map(|line| line.strip_prefix("loggos: ").or(line.strip_prefix("error: ")));
    let last = lines.next().filter(|_| status.code().is_some());
    marked.or(last).map_or(status.to_string(), str::to_owned)
}
