//! Starts, awaits and stops processes on one host, or only lists them in a dry run.

use std::cell::RefCell;
use std::fmt::Display;
use std::path::Path;
use std::sync::mpsc::Sender;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::de::DeserializeOwned;

use super::connection::{Connection, HostError, POLL_INTERVAL, SCRIPT, Ssh};
use super::supervisor::{Outcome, PROGRAM, Request, SILENCE_MAX};
use super::usage::Job;

/// The chunk size for uploads. Each chunk must arrive within [`SILENCE_MAX`].
const CHUNK_BYTES: usize = 1 << 20;

enum Channel {
    Ssh(RefCell<Connection>),
    DryRun(Sender<Vec<String>>),
}

/// Runs commands on one host through its supervisor process, in a temporary directory that belongs
/// to the session.
pub struct Session {
    /// The host's name, as it was passed to ssh.
    pub name: String,
    channel: Channel,
}

impl Session {
    /// Connects, and creates the session's directory in `parent`. Also returns the host's IP
    /// address.
    pub fn open(
        ssh: &Ssh,
        name: &str,
        parent: &str,
    ) -> Result<(Session, Option<String>), HostError> {
        let (connection, address) = Connection::open(ssh, name, parent)?;
        Ok((Session { name: name.to_owned(), channel: Channel::Ssh(connection.into()) }, address))
    }

    /// Creates a session that runs nothing. It sends the host's name and each command line to
    /// `commands`, and pretends that the command has printed an empty JSON object.
    pub fn dry_run(name: &str, commands: Sender<Vec<String>>) -> Session {
        _ = commands.send([name, "sh", "-c", SCRIPT].map(str::to_owned).into());
        Session { name: name.to_owned(), channel: Channel::DryRun(commands) }
    }

    fn connection(&self) -> Option<&RefCell<Connection>> {
        match &self.channel {
            Channel::Ssh(connection) => Some(connection),
            Channel::DryRun(_) => None,
        }
    }

    /// Whether this session only lists commands instead of running them.
    pub fn is_dry_run(&self) -> bool {
        self.connection().is_none()
    }

    /// Closes the connection, which makes the host clean up, and returns `why` as an error.
    pub fn fail(&self, why: impl Display) -> HostError {
        match self.connection() {
            Some(connection) => connection.borrow_mut().fail(why),
            None => self.error(why),
        }
    }

    /// Builds an error about this host. Unlike [`Session::fail`], it keeps the connection open.
    pub fn error(&self, why: impl Display) -> HostError {
        HostError::new(&self.name, why)
    }

    /// Whether the connection to the host has failed. Always false in a dry run.
    pub fn has_failed(&self) -> bool {
        self.connection().is_some_and(|connection| connection.borrow().has_failed())
    }

    /// Sends a request and waits for the reply. The outer error is a connection failure or an
    /// interruption. The inner error comes from the supervisor.
    pub(super) fn try_ask<T: DeserializeOwned + Default>(
        &self,
        request: &Request,
    ) -> Result<Result<T, String>, HostError> {
        let Some(mut connection) = self.connection().map(RefCell::borrow_mut) else {
            return Ok(Ok(T::default()));
        };
        connection.send(format!("{}\n", serde_json::json!(request)).into_bytes());
        serde_json::from_str(&connection.line(SILENCE_MAX)?).map_err(|error| connection.fail(error))
    }

    pub(super) fn ask<T: DeserializeOwned + Default>(
        &self,
        request: &Request,
    ) -> Result<T, HostError> {
        self.try_ask(request)?.map_err(|why| self.fail(why))
    }

    fn start_program(&self, job: Job, program: &str, arguments: &[&str]) -> Result<(), HostError> {
        let arguments = Vec::from_iter(arguments.iter().map(|word| (*word).to_owned()));
        if let Channel::DryRun(commands) = &self.channel {
            _ = commands.send([&[self.name.clone(), program.to_owned()], &arguments[..]].concat());
        }
        self.ask(&Request::Start { job, program: program.to_owned(), arguments })
    }

    /// Starts `loggos` as `job`, after killing that job's previous process, if any.
    pub fn start(&self, job: Job, arguments: &[&str]) -> Result<(), HostError> {
        self.start_program(job, PROGRAM, arguments)
    }

    /// Starts `script` with `sh -c`. Killing the job signals only the shell, so the script must
    /// `exec` any long-running program, or that program would outlive the job.
    pub fn start_script(&self, job: Job, script: &str) -> Result<(), HostError> {
        self.start_program(job, "sh", &["-c", script])
    }

    /// Ends the job's process with SIGKILL.
    pub fn kill(&self, job: Job) -> Result<(), HostError> {
        self.ask(&Request::Kill(job))
    }

    pub(super) fn poll(&self, job: Job) -> Result<Option<Outcome>, HostError> {
        if self.is_dry_run() && job != Job::Server {
            return Ok(Some(Outcome { output: "{}".to_owned(), ..Outcome::default() }));
        }
        self.ask(&Request::Poll(job))
    }

    pub(super) fn await_listener(&self, job: Job) -> Result<(), HostError> {
        while self.ask(&Request::IsStarting(job))? {
            if let Some(ended) = self.poll(job)? {
                return Err(self.fail(ended.error.unwrap_or_default()));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Waits for the job to exit, and returns its standard output. Fails if the job has failed.
    pub fn finish(&self, job: Job) -> Result<String, HostError> {
        loop {
            match self.poll(job)? {
                Some(Outcome { error: Some(why), .. }) => return Err(self.error(why)),
                Some(Outcome { output, .. }) => return Ok(output),
                None => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }

    /// Runs `loggos`, and returns its output.
    pub fn run(&self, arguments: &[&str]) -> Result<String, HostError> {
        self.start(Job::Command, arguments)?;
        self.finish(Job::Command)
    }

    /// Runs a shell script, and returns its output.
    pub fn run_script(&self, script: &str) -> Result<String, HostError> {
        self.start_script(Job::Command, script)?;
        self.finish(Job::Command)
    }

    /// Copies the program at `path` to the session's directory as `name`, replacing any existing
    /// file.
    pub fn upload(&self, path: &Path, name: &str) -> Result<(), HostError> {
        let binary = std::fs::read(path)
            .map_err(|error| self.error(format!("{}: {error}", path.display())))?;
        self.write(name, &binary)
    }

    /// Creates or replaces a private file in the session's directory.
    pub(super) fn write(&self, name: &str, content: &[u8]) -> Result<(), HostError> {
        content.chunks(CHUNK_BYTES).enumerate().try_for_each(|(index, chunk)| {
            let (name, base64) = (name.to_owned(), BASE64_STANDARD.encode(chunk));
            self.ask(&Request::Upload { name, base64, is_first: index == 0 })
        })
    }

    /// Kills all jobs and removes the node's data. A failure is only reported as a warning. Does
    /// nothing if the connection has already failed.
    pub(super) fn reset(&self) {
        if let Some(connection) = self.connection().filter(|_| !self.has_failed())
            && let Err(error @ HostError::Failed(..)) = self.ask::<()>(&Request::Reset)
        {
            (connection.borrow().options.warn)(&error.to_string());
        }
    }
}
