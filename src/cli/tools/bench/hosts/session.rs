//! One ssh connection, which copies this binary to a new directory on its host and runs it there.

use std::cell::{Cell, RefCell};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::IpAddr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;

use super::supervisor::{Outcome, Request, SILENCE_MAX};
use super::usage::Job;
use crate::cli::args::HostName;
use crate::cli::error::CliError;

/// The only text that a remote shell sees. It reads the parent directory and the binary from its
/// input. The outer quotes are the same in every login shell.
const SCRIPT: &str = concat!(
    r#"exec sh -c 'echo; echo loggos-host $(uname -sm) $SSH_CONNECTION; "#,
    r#"IFS= read -r parent && read -r size && cd -- "$parent" >&2 && "#,
    r#"dir=$(mktemp -d "$PWD/loggos-host.XXXXXX") || exit; "#,
    r#"clean() { cd / && rm -rf -- "$dir"; }; trap clean EXIT; trap exit HUP INT TERM PIPE; "#,
    r#"cd "$dir" && timeout 600 head -c "$size" >loggos && [ $(wc -c <loggos) = "$size" ] && "#,
    r#"chmod +x loggos && ./loggos --version && ./loggos bench host'"#,
);
const COPY_TIME_MAX: Duration = Duration::from_secs(600);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Session {
    pub name: String,
    ssh: RefCell<Child>,
    input: RefCell<Option<Sender<Vec<u8>>>>,
    output: Receiver<String>,
    errors: Receiver<String>,
    has_failed: Cell<bool>,
    stop: Arc<AtomicBool>,
}

impl Session {
    /// Also returns the address at which the other hosts reach this one.
    pub(super) fn open(
        host: &HostName,
        config: Option<&Path>,
        parent: &str,
        stop: &Arc<AtomicBool>,
    ) -> Result<(Session, IpAddr), CliError> {
        let mut ssh = Command::new("ssh");
        ssh.args(config.into_iter().flat_map(|path| [Path::new("-F"), path]));
        ssh.args([
            "-T",
            "-oBatchMode=yes",
            "-oConnectTimeout=10",
            "-oRemoteCommand=none",
            "--",
            &host.name,
            SCRIPT,
        ]);
        // Ctrl-C must not reach it, so that this process can wait until the host has cleaned up.
        ssh.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut ssh =
            ssh.spawn().map_err(|error| CliError::usage(format!("cannot run ssh: {error}")))?;
        let ((input, messages), stdin) = (mpsc::channel(), ssh.stdin.take().expect("it is piped"));
        std::thread::spawn(move || write_with_heartbeats(stdin, &messages));
        let session = Session {
            name: host.name.clone(),
            input: Some(input).into(),
            output: lines_of(ssh.stdout.take().expect("it is piped")),
            errors: lines_of(ssh.stderr.take().expect("it is piped")),
            ssh: ssh.into(),
            has_failed: false.into(),
            stop: stop.clone(),
        };
        let address = host.address.or(session.greet()?);
        let address =
            address.ok_or_else(|| session.fail("its address is unknown; name it as HOST=IP"))?;
        let binary = std::fs::read("/proc/self/exe").map_err(CliError::failed)?;
        session.send([format!("{parent}\n{}\n", binary.len()).into_bytes(), binary].concat());
        let _version = session.line(COPY_TIME_MAX)?;
        Ok((session, address))
    }

    /// Checks that the host can run this binary, and returns the address that ssh has arrived at.
    fn greet(&self) -> Result<Option<IpAddr>, CliError> {
        let own = std::env::consts::ARCH;
        loop {
            match Vec::from_iter(self.line(SILENCE_MAX)?.split(' '))[..] {
                ["loggos-host", "Linux", machine, ref connection @ ..] if machine == own => {
                    return Ok(connection.get(2).and_then(|address| address.parse().ok()));
                }
                ["loggos-host", system, machine, ..] => {
                    return Err(self.fail(format!(
                        "it runs {system} on {machine}, but this binary is for Linux on {own}"
                    )));
                }
                // The user's start-up files may print anything.
                _ => {}
            }
        }
    }

    fn send(&self, message: Vec<u8>) {
        // A lost connection shows in the reply.
        _ = self.input.borrow().as_ref().map(|input| input.send(message));
    }

    fn line(&self, time_max: Duration) -> Result<String, CliError> {
        let began = Instant::now();
        while began.elapsed() < time_max {
            if self.stop.load(Ordering::Relaxed) {
                return Err(CliError::failed("interrupted"));
            }
            match self.output.recv_timeout(POLL_INTERVAL) {
                Ok(line) => return Ok(line),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => {
                    let said =
                        std::iter::from_fn(|| self.errors.recv_timeout(POLL_INTERVAL).ok()).last();
                    return Err(self.fail(said.as_deref().unwrap_or("the connection has ended")));
                }
            }
        }
        _ = self.ssh.borrow_mut().kill();
        Err(self.fail(format!("no answer for {time_max:?}; it will clean up by itself")))
    }

    /// Gives this host up, which makes it clean up.
    pub(super) fn fail(&self, why: impl std::fmt::Display) -> CliError {
        self.has_failed.set(true);
        self.input.take();
        self.error(why)
    }

    pub(super) fn error(&self, why: impl std::fmt::Display) -> CliError {
        CliError::failed(format!("{}: {why}", self.name).replace(char::is_control, " "))
    }

    pub(super) fn has_failed(&self) -> bool {
        self.has_failed.get()
    }

    /// The inner error is the host's own.
    pub(super) fn try_ask<T: DeserializeOwned>(
        &self,
        request: &Request,
    ) -> Result<Result<T, String>, CliError> {
        self.send(format!("{}\n", serde_json::json!(request)).into_bytes());
        serde_json::from_str(&self.line(SILENCE_MAX)?).map_err(|error| self.fail(error))
    }

    pub(super) fn ask<T: DeserializeOwned>(&self, request: &Request) -> Result<T, CliError> {
        self.try_ask(request)?.map_err(|why| self.fail(why))
    }

    pub(super) fn start(&self, job: Job, arguments: &[&str]) -> Result<(), CliError> {
        self.ask(&Request::Start(job, arguments.iter().map(|word| (*word).to_owned()).collect()))
    }

    pub(super) fn poll(&self, job: Job) -> Result<Option<Outcome>, CliError> {
        self.ask(&Request::Poll(job))
    }

    pub(super) fn await_output(&self, job: Job) -> Result<(), CliError> {
        while !self.ask::<bool>(&Request::HasOutput(job))? {
            if let Some(ended) = self.poll(job)? {
                return Err(self.fail(ended.error.unwrap_or_default()));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Waits for the command that was started, and returns its output.
    pub(super) fn finish(&self) -> Result<String, CliError> {
        loop {
            match self.poll(Job::Command)? {
                Some(Outcome { error: Some(why), .. }) => return Err(self.error(why)),
                Some(Outcome { output, .. }) => return Ok(output),
                None => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }

    pub(super) fn run(&self, arguments: &[&str]) -> Result<String, CliError> {
        self.start(Job::Command, arguments)?;
        self.finish()
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.input.take();
        let (ssh, began) = (self.ssh.get_mut(), Instant::now());
        while matches!(ssh.try_wait(), Ok(None)) {
            if began.elapsed() > SILENCE_MAX {
                note!("{} does not answer; it will clean up by itself", self.name);
                _ = ssh.kill().and_then(|()| ssh.wait());
            }
            std::thread::sleep(POLL_INTERVAL / 10);
        }
    }
}

/// Heartbeats begin after the first message, which is for the shell.
fn write_with_heartbeats(mut input: ChildStdin, messages: &Receiver<Vec<u8>>) -> io::Result<()> {
    input.write_all(&messages.recv().unwrap_or_default())?;
    loop {
        match messages.recv_timeout(HEARTBEAT_INTERVAL) {
            Ok(message) => input.write_all(&message)?,
            Err(RecvTimeoutError::Timeout) => input.write_all(b"\n")?,
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        }
    }
}

fn lines_of(pipe: impl Read + Send + 'static) -> Receiver<String> {
    let (sender, lines) = mpsc::channel();
    let mut all = BufReader::new(pipe).split(b'\n').map_while(Result::ok);
    std::thread::spawn(move || {
        all.try_for_each(|line| sender.send(String::from_utf8_lossy(&line).trim().to_owned()))
    });
    lines
}
