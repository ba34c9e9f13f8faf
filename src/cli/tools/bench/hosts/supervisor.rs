//! `loggos bench host`: runs a benchmark's processes on one host, as told on standard input.
//!
//! Each request and each reply is a line of JSON, so no argument ever passes through a shell. When
//! the input ends or falls silent, this process kills its own children and exits.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::process::{Child, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use loggos_loadgen::local::command_without_settings;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::usage::{Job, Sample};
use crate::cli::error::CliError;
use crate::cli::output::Output;

/// Either side gives the other up after this long without a line.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(20);
/// The node's data directory, within the working directory.
pub(super) const NODE_DATA: &str = "node";

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    CheckPort(SocketAddr),
    /// Starts `loggos` with these arguments.
    Start(Job, Vec<String>),
    /// Returns the job's [`Outcome`] if it has ended.
    Poll(Job),
    /// Returns whether the job has printed anything, as a listener does once it is ready.
    HasOutput(Job),
    Sample,
    /// Kills all jobs, and removes the node's data.
    Reset,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Outcome {
    pub output: String,
    pub error: Option<String>,
}

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

pub(in crate::cli::tools::bench) fn run() -> Result<(), CliError> {
    let (sender, lines) = mpsc::channel();
    std::thread::spawn(move || {
        io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
    });
    let (mut jobs, mut output) = (BTreeMap::new(), Output::stdout());
    while let Ok(line) = lines.recv_timeout(SILENCE_MAX) {
        // An empty line is a heartbeat.
        if !line.is_empty() {
            let request = serde_json::from_str(&line).map_err(CliError::usage)?;
            output.json(&serve(request, &mut jobs).map_err(|error| error.to_string()))?;
            output.flush()?;
        }
    }
    Ok(())
}

fn serve(request: Request, jobs: &mut BTreeMap<Job, Running>) -> io::Result<Value> {
    match request {
        Request::CheckPort(address) => drop(TcpListener::bind(address)?),
        Request::Start(job, arguments) => {
            jobs.remove(&job);
            let mut command = command_without_settings(&std::env::current_exe()?);
            command.args(arguments).args(
                (job != Job::Command).then(|| format!("--exit-with-parent={}", std::process::id())),
            );
            command
                .stdout(File::create(format!("{job:?}.out"))?)
                .stderr(File::create(format!("{job:?}.err"))?);
            jobs.insert(job, Running(command.stdin(Stdio::null()).spawn()?));
        }
        Request::Poll(job) => {
            if let Some(Running(child)) = jobs.get_mut(&job)
                && let Some(status) = child.try_wait()?
            {
                let said = fs::read_to_string(format!("{job:?}.err"))?;
                let cause = said.lines().rev().find_map(|line| {
                    line.strip_prefix("loggos: ").or(line.strip_prefix("error: "))
                });
                let error =
                    (!status.success()).then(|| cause.map_or(status.to_string(), str::to_owned));
                return Ok(json!(Outcome {
                    output: fs::read_to_string(format!("{job:?}.out"))?,
                    error
                }));
            }
        }
        Request::HasOutput(job) => {
            return Ok(json!(fs::metadata(format!("{job:?}.out"))?.len() > 0));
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
