//! One ssh process, which copies a program to a new directory on its host and runs it there.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use super::supervisor::SILENCE_MAX;

/// The script that ssh runs. It reads the parent directory and the binary from standard input, so
/// no shell interprets user input. It is wrapped in `sh -c '...'` to work under any login shell.
pub(super) const SCRIPT: &str = concat!(
    r#"exec sh -c 'echo; echo loggos-host $(uname -sm) $SSH_CONNECTION; "#,
    r#"IFS= read -r parent && read -r size && cd -- "$parent" >&2 && "#,
    r#"dir=$(mktemp -d "$PWD/loggos-host.XXXXXX") || exit; "#,
    r#"clean() { [ ! -e "$dir/undo" ] || sh "$dir/undo"; cd / && rm -rf -- "$dir"; }; "#,
    r#"trap clean EXIT; trap exit HUP INT TERM PIPE; "#,
    r#"cd "$dir" && timeout 600 head -c "$size" >loggos && [ $(wc -c <loggos) = "$size" ] && "#,
    r#"chmod +x loggos && ./loggos --version && ./loggos bench host'"#,
);
const COPY_TIME_MAX: Duration = Duration::from_mins(10);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The name of an optional clean-up script in the session's directory. The host runs it before
/// removing the directory.
pub const UNDO: &str = "undo";

/// An error from an operation on a remote host.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// The user has asked to stop.
    #[error("interrupted")]
    Interrupted,
    /// An operation has failed. Holds the host's name and the cause.
    #[error("{0}: {1}")]
    Failed(String, String),
}

impl HostError {
    pub(super) fn new(host: &str, why: impl std::fmt::Display) -> HostError {
        HostError::Failed(host.to_owned(), why.to_string().replace(char::is_control, " "))
    }
}

/// The settings that all connections share.
#[derive(Clone)]
pub struct Ssh {
    /// An ssh configuration file to use instead of the user's (`ssh -F`).
    pub config: Option<PathBuf>,
    /// The binary to copy. With the arguments `bench host`, it must call [`super::supervise`].
    pub program: PathBuf,
    /// The CPU architecture of `program`, as `uname -m` prints it. `None` skips the architecture
    /// check.
    pub architecture: Option<&'static str>,
    /// Setting this flag makes every wait for a host's reply fail with [`HostError::Interrupted`].
    pub stop: Arc<AtomicBool>,
    /// Reports a problem during clean-up, when no error can be returned.
    pub warn: fn(&str),
}

pub(super) struct Connection {
    name: String,
    ssh: Child,
    input: Option<Sender<Vec<u8>>>,
    output: Receiver<String>,
    errors: Receiver<String>,
    pub options: Ssh,
}

impl Connection {
    /// Connects and copies the program. Also returns the host's IP address as sshd sees it, if any.
    pub(super) fn open(
        options: &Ssh,
        name: &str,
        parent: &str,
    ) -> Result<(Connection, Option<String>), HostError> {
        let binary = std::fs::read(&options.program).map_err(|error| {
            HostError::new(name, format!("{}: {error}", options.program.display()))
        })?;
        let mut ssh = Command::new("ssh");
        ssh.args(options.config.iter().flat_map(|path| [Path::new("-F"), path]));
        ssh.args(["-T", "-oBatchMode=yes", "-oConnectTimeout=10", "-oRemoteCommand=none"]);
        // If this process is killed while the host is unreachable, ssh must end by itself.
        ssh.args(["-oServerAliveInterval=15", "-oServerAliveCountMax=3"]);
        // Override two of the user's settings: parallel connections would compete for forwarded
        // ports, and verbose output would hide an error.
        ssh.args(["-oClearAllForwardings=yes", "-oLogLevel=ERROR", "--", name, SCRIPT]);
        // Put ssh in its own process group so that Ctrl-C does not kill it. This process can then
        // wait for the host to clean up.
        ssh.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut ssh = ssh
            .spawn()
            .map_err(|error| HostError::new(name, format!("cannot run ssh: {error}")))?;
        let ((input, messages), stdin) = (mpsc::channel(), ssh.stdin.take().expect("it is piped"));
        std::thread::spawn(move || write_with_heartbeats(stdin, &messages));
        let mut connection = Connection {
            name: name.to_owned(),
            input: Some(input),
            output: lines_of(ssh.stdout.take().expect("it is piped")),
            errors: lines_of(ssh.stderr.take().expect("it is piped")),
            ssh,
            options: options.clone(),
        };
        let address = connection.check_system()?;
        connection.send([format!("{parent}\n{}\n", binary.len()).into_bytes(), binary].concat());
        let _version = connection.line(COPY_TIME_MAX)?;
        Ok((connection, address))
    }

    /// Checks that the host can run the binary, and returns its IP address as sshd sees it.
    fn check_system(&mut self) -> Result<Option<String>, HostError> {
        loop {
            let line = self.line(SILENCE_MAX)?;
            // Skip lines until the script's `loggos-host` line, because shell start-up files may
            // print other text first.
            if let ["loggos-host", system, machine, ref addresses @ ..] =
                Vec::from_iter(line.split(' '))[..]
            {
                let own = self.options.architecture.unwrap_or(machine);
                if (system, machine) == ("Linux", own) {
                    return Ok(addresses.get(2).map(|address| (*address).to_owned()));
                }
                return Err(self.fail(format!(
                    "it runs {system} on {machine}, but this binary is for Linux on {own}"
                )));
            }
        }
    }

    pub(super) fn send(&self, message: Vec<u8>) {
        // Errors are ignored here, because waiting for the reply detects a lost connection.
        _ = self.input.as_ref().map(|input| input.send(message));
    }

    pub(super) fn line(&mut self, time_max: Duration) -> Result<String, HostError> {
        let began = Instant::now();
        while began.elapsed() < time_max {
            if self.options.stop.load(Ordering::Relaxed) {
                return Err(HostError::Interrupted);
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
        _ = self.ssh.kill();
        Err(self.fail(format!("no answer for {time_max:?}; it will clean up by itself")))
    }

    /// Closes ssh's input, which makes the host clean up, and returns `why` as an error.
    pub(super) fn fail(&mut self, why: impl std::fmt::Display) -> HostError {
        self.input = None;
        HostError::new(&self.name, why)
    }

    pub(super) fn has_failed(&self) -> bool {
        self.input.is_none()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.input.take();
        let (ssh, began) = (&mut self.ssh, Instant::now());
        while matches!(ssh.try_wait(), Ok(None)) {
            if began.elapsed() > SILENCE_MAX {
                (self.options.warn)(&format!(
                    "{} does not answer; it will clean up by itself",
                    self.name
                ));
                _ = ssh.kill().and_then(|()| ssh.wait());
            }
            std::thread::sleep(POLL_INTERVAL / 10);
        }
    }
}

/// Writes each message to ssh, and an empty line as a heartbeat while idle. Heartbeats start only
/// after the first message, because [`SCRIPT`] would misread them.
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
