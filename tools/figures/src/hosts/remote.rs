//! A host reached through the user's `ssh`, and the directory for this tool's files on that host.
//!
//! Each host has a session: a shell that creates the directory and then expects a heartbeat every
//! few seconds. When this tool exits or the connection is lost, the shell stops the processes in
//! the directory and removes it. Nothing is left after an error, Ctrl-C or a network failure, and
//! nothing has to be installed. Every other command runs as a separate process over the same
//! connection (`ControlMaster`).

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::error::Error;
use crate::os::host::Stop;
use crate::os::process::{POLL_PAUSE, end, guarded};
use crate::os::shell::quoted;

/// The name of the binary in the folder.
pub const BINARY: &str = "./loggos";
/// A file in the folder with the commands that take back what was changed outside it.
pub const UNDO: &str = "undo";
/// Between two signs of life.
const SIGN_PAUSE: Duration = Duration::from_secs(5);
/// The host cleans up by itself after this long without one.
const SILENCE_S: u32 = 20;
/// How long a host may take to answer at first, and to clean up at the end.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
const CLEAN_TIMEOUT: Duration = Duration::from_secs(20);

/// What a session runs: makes the folder in `parent`, names it, and removes it in the end, with the
/// processes whose numbers stand there in files, after it has run [`UNDO`].
pub fn session_script(parent: &str) -> String {
    let parent = quoted(parent);
    format!(
        "umask 077
dir=$(mktemp -d {parent}/loggos-figures.XXXXXX) || exit 1
clean() {{
    trap '' HUP INT TERM PIPE
    for file in \"$dir\"/*.pid; do
        if [ -e \"$file\" ]; then {}; fi
    done
    (cd \"$dir\" && {})
    rm -rf \"$dir\"
}}
trap clean EXIT
trap 'exit 1' HUP INT TERM PIPE
echo \"$dir\"
while [ -n \"$(timeout {SILENCE_S} head -c 1)\" ]; do :; done",
        stop_script("\"$file\""),
        undo_script()
    )
}

/// Ends the process whose number is in `file`, and waits until it has ended.
fn stop_script(file: &str) -> String {
    format!(
        "pid=$(cat {file}); kill \"$pid\" 2>/dev/null; tries=0; \
         while kill -0 \"$pid\" 2>/dev/null; do tries=$((tries + 1)); \
         if [ $tries -gt 50 ]; then kill -9 \"$pid\" 2>/dev/null; fi; sleep 0.1; done; \
         rm -f {file}"
    )
}

/// Takes back what was changed outside the folder.
pub fn undo_script() -> String {
    format!("if [ -e {UNDO} ]; then sh {UNDO} && rm {UNDO}; fi")
}

/// Runs `loggos` with these arguments.
pub fn loggos_script(arguments: &[impl AsRef<str>]) -> String {
    let words: Vec<String> = arguments.iter().map(|word| quoted(word.as_ref())).collect();
    format!("{BINARY} {}", words.join(" "))
}

/// Starts a command in the background, as `name`; it ends with the session at the latest.
pub fn background_script(name: &str, command: &str) -> String {
    format!("nohup {command} >{name}.log 2>&1 </dev/null & echo $! >{name}.pid")
}

/// Runs a long command so that the session can end it: `ssh` does not when it is interrupted.
pub fn foreground_script(command: &str) -> String {
    format!("{command} & echo $! >running.pid; wait $!; code=$?; rm -f running.pid; (exit $code)")
}

/// Ends what runs as `name`, if it does.
pub fn end_script(name: &str) -> String {
    let file = format!("{name}.pid");
    format!("if [ -e {file} ]; then {}; fi", stop_script(&file))
}

/// Writes its input to a program, and tries that.
pub fn copy_script(name: &str) -> String {
    format!("cat >{name} && chmod 755 {name} && {name} --version")
}

/// How hosts are reached.
#[derive(Clone, Debug)]
pub struct Ssh {
    /// The user's configuration in place of the usual one.
    pub config: Option<PathBuf>,
    /// A folder of this tool for the connections' sockets.
    pub sockets: PathBuf,
}

impl Ssh {
    /// `ssh` to `destination`, over the connection that its session has.
    fn command(&self, destination: &str, is_session: bool) -> Command {
        let mut command = Command::new("ssh");
        if let Some(config) = &self.config {
            command.arg("-F").arg(config);
        }
        let master = if is_session { "yes" } else { "no" };
        command.args(["-T", "-o", "BatchMode=yes", "-o", "ServerAliveInterval=5"]);
        command.args(["-o", "ConnectTimeout=10", "-o", &format!("ControlMaster={master}")]);
        // A word that no path needs quotes for: `%C` is a hash of where it leads.
        command.arg("-o").arg(format!("ControlPath={}/%C", self.sockets.display()));
        command.arg(destination);
        command
    }

    /// The address that `ssh` would connect to.
    pub fn address_of(&self, destination: &str) -> Result<String, Error> {
        let mut command = self.command(destination, false);
        let output = command.arg("-G").output().map_err(Error::system("running ssh"))?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let name = text.lines().find_map(|line| line.strip_prefix("hostname "));
        name.map(str::to_owned).ok_or_else(|| {
            let said = String::from_utf8_lossy(&output.stderr);
            Error::Usage(format!("ssh does not know {destination}: {}", said.trim()))
        })
    }
}

/// A host with its session.
pub struct Remote {
    ssh: Ssh,
    /// As `ssh` is told.
    pub destination: String,
    /// Where the other hosts reach it.
    pub address: String,
    /// On the host, with the binary and all data.
    folder: String,
    session: Child,
    /// Ends the signs of life when dropped.
    life: Option<(Sender<()>, JoinHandle<()>)>,
    stop: Stop,
}

impl Remote {
    /// Opens a session; its folder is made in `parent`.
    pub fn connect(
        ssh: &Ssh,
        destination: &str,
        address: &str,
        parent: &str,
        stop: &Stop,
    ) -> Result<Remote, Error> {
        let mut command = ssh.command(destination, true);
        command.arg(format!("sh -c {}", quoted(&session_script(parent))));
        let mut command = guarded(&command);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut session = command.spawn().map_err(Error::system("running ssh"))?;
        let folder = first_line(&mut session);
        let Some(folder) = folder.filter(|folder| folder.starts_with('/')) else {
            end(&mut session, "ssh", Duration::from_secs(1));
            let mut said = String::new();
            if let Some(mut stderr) = session.stderr.take() {
                // What cannot be read is left out of the message.
                let _ = stderr.read_to_string(&mut said);
            }
            return Err(Error::Failed(format!("{destination}: {}", said.trim())));
        };
        let stdin = session.stdin.take().expect("it is piped");
        let (ended, ends) = mpsc::channel();
        let signs = std::thread::spawn(move || show_life(stdin, &ends));
        Ok(Remote {
            ssh: ssh.clone(),
            destination: destination.to_owned(),
            address: address.to_owned(),
            folder,
            session,
            life: Some((ended, signs)),
            stop: stop.clone(),
        })
    }

    /// Runs a line of shell in the folder, for `at_most` so long, and returns what it printed.
    pub fn run(&self, script: &str, at_most: Duration) -> Result<String, Error> {
        self.run_with(script, Stdio::null(), at_most)
    }

    /// Copies a program into the folder.
    pub fn copy_program(&self, path: &Path, name: &str) -> Result<(), Error> {
        let file = File::open(path).map_err(Error::at(path))?;
        self.run_with(&copy_script(name), file.into(), Duration::from_secs(300)).map(|_| ())
    }

    /// Ends what runs as `name`, if it does.
    pub fn end(&self, name: &str) -> Result<(), Error> {
        self.run(&end_script(name), CLEAN_TIMEOUT).map(|_| ())
    }

    fn run_with(&self, script: &str, stdin: Stdio, at_most: Duration) -> Result<String, Error> {
        let mut command = self.ssh.command(&self.destination, false);
        // On lines of their own: `a && b &` would keep the connection open for as long as b runs.
        command.arg(format!("cd {} || exit\n{script}", quoted(&self.folder)));
        let mut command = guarded(&command);
        command.stdin(stdin).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(Error::system("running ssh"))?;
        // Each has a reader, so that neither pipe fills up.
        let stdout = reader(child.stdout.take());
        let stderr = reader(child.stderr.take());
        let give_up = Instant::now() + at_most;
        let status = loop {
            let waited = child.try_wait().map_err(Error::system("waiting for ssh"))?;
            if let Some(status) = waited {
                break status;
            }
            let is_late = Instant::now() >= give_up;
            if is_late || self.stop.is_set() {
                end(&mut child, "ssh", Duration::from_secs(1));
                self.stop.check()?;
                let seconds = at_most.as_secs();
                let what = format!("{}: no answer within {seconds} s: {script}", self.destination);
                return Err(Error::Failed(what));
            }
            std::thread::sleep(POLL_PAUSE);
        };
        let text = |reader: JoinHandle<Vec<u8>>| {
            String::from_utf8_lossy(&reader.join().unwrap_or_default()).into_owned()
        };
        let (printed, said) = (text(stdout), text(stderr));
        if status.success() {
            return Ok(printed);
        }
        self.stop.check()?;
        let said = format!("{status}: {}", said.trim());
        Err(Error::Remote { host: self.destination.clone(), said, script: script.to_owned() })
    }
}

impl Drop for Remote {
    fn drop(&mut self) {
        if let Some((ended, signs)) = self.life.take() {
            drop(ended);
            // It only writes: there is no panic to pass on.
            let _ = signs.join();
        }
        // Its standard input is closed: the host cleans up, and the session ends by itself.
        let give_up = Instant::now() + CLEAN_TIMEOUT;
        while matches!(self.session.try_wait(), Ok(None)) && Instant::now() < give_up {
            std::thread::sleep(POLL_PAUSE);
        }
        if matches!(self.session.try_wait(), Ok(None)) {
            let (name, folder) = (&self.destination, &self.folder);
            eprintln!("{name} does not answer; it removes {folder} by itself if it still runs");
            end(&mut self.session, "ssh", Duration::from_secs(1));
        }
    }
}

/// The first line that the session prints, if it prints one in time.
fn first_line(session: &mut Child) -> Option<String> {
    let stdout = session.stdout.take()?;
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let mut line = String::new();
        if BufReader::new(stdout).read_line(&mut line).is_ok() {
            // Nobody waits any more where the time was up.
            let _ = sender.send(line.trim().to_owned());
        }
    });
    receiver.recv_timeout(CONNECT_TIMEOUT).ok()
}

/// Writes a byte every few seconds until the other end of `ends` is dropped, or nobody reads.
fn show_life(mut stdin: ChildStdin, ends: &mpsc::Receiver<()>) {
    while ends.recv_timeout(SIGN_PAUSE) == Err(RecvTimeoutError::Timeout) {
        if stdin.write_all(b".").and_then(|()| stdin.flush()).is_err() {
            return;
        }
    }
}

fn reader(pipe: Option<impl Read + Send + 'static>) -> JoinHandle<Vec<u8>> {
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        if let Some(mut pipe) = pipe {
            // What came before an error is worth showing.
            let _ = pipe.read_to_end(&mut bytes);
        }
        bytes
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The script that a host runs, on this one: it cleans up when its input ends.
    #[test]
    fn session_removes_its_folder_and_ends_its_processes() {
        let parent = tempfile::tempdir().unwrap();
        let script = session_script(parent.path().to_str().unwrap());
        let mut session = Command::new("sh")
            .args(["-c", &script])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let folder = PathBuf::from(first_line(&mut session).unwrap());
        assert!(folder.starts_with(parent.path()) && folder.is_dir());
        let started = background_script("it", "sleep 60");
        std::fs::write(folder.join(UNDO), "touch ../undone").unwrap();
        let status = Command::new("sh").args(["-c", &started]).current_dir(&folder).status();
        assert!(status.unwrap().success());
        let pid = std::fs::read_to_string(folder.join("it.pid")).unwrap();
        let process = PathBuf::from(format!("/proc/{}", pid.trim()));
        assert!(process.exists());
        drop(session.stdin.take());
        assert!(session.wait().unwrap().success());
        assert!(!folder.exists() && !process.exists());
        assert!(parent.path().join("undone").exists());
    }
}
