//! Child processes that run to completion, such as a load or a `loggos` command.

use std::fs::File;
use std::io::{Read, Seek, Write};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;

use crate::error::Error;
use crate::os::host::Stop;
use crate::os::process::{POLL_PAUSE, end, guarded};
use crate::os::shell::shown;

/// How long a process may take to end after SIGTERM. A bench ends its nodes in that time.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// A process that is ended if it still runs when this value is dropped.
#[derive(Debug)]
pub struct Running {
    name: String,
    child: Child,
}

impl Running {
    pub fn new(name: impl Into<String>, child: Child) -> Running {
        Running { name: name.into(), child }
    }

    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    pub fn wait(mut self, at_most: Duration, stop: &Stop) -> Result<ExitStatus, Error> {
        let began = Instant::now();
        loop {
            let waited = self.child.try_wait();
            let waited = waited.map_err(Error::system(format!("waiting for {}", self.name)))?;
            stop.check()?;
            if let Some(status) = waited {
                return Ok(status);
            }
            if began.elapsed() >= at_most {
                let (name, seconds) = (&self.name, at_most.as_secs());
                return Err(Error::Failed(format!("{name} takes more than {seconds} s")));
            }
            // Some callers time the process, so a short one is polled more often.
            std::thread::sleep((began.elapsed() / 100).clamp(Duration::from_millis(1), POLL_PAUSE));
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // SIGTERM comes first, so that the process can remove its data.
        end(&mut self.child, &self.name, STOP_TIMEOUT);
    }
}

/// A running command whose output is kept. The output goes to files, because a pipe would block
/// the command unless it were read all the time.
#[derive(Debug)]
pub struct Job {
    process: Running,
    stdout: File,
    stderr: File,
    stop: Stop,
}

impl Job {
    pub fn start(command: &Command, stop: &Stop) -> Result<Job, Error> {
        Job::start_with(command, "", None, stop)
    }

    /// Starts a command that reads `input`. Its output goes to `sink`, if there is one.
    pub fn start_with(
        command: &Command,
        input: &str,
        sink: Option<Stdio>,
        stop: &Stop,
    ) -> Result<Job, Error> {
        let name = shown(command);
        let start = || {
            let (stdout, stderr) = (tempfile::tempfile()?, tempfile::tempfile()?);
            let mut stdin = tempfile::tempfile()?;
            stdin.write_all(input.as_bytes())?;
            stdin.rewind()?;
            let sink = sink.unwrap_or(stdout.try_clone()?.into());
            let child =
                guarded(command).stdin(stdin).stdout(sink).stderr(stderr.try_clone()?).spawn()?;
            Ok(Job { process: Running::new(&name, child), stdout, stderr, stop: stop.clone() })
        };
        start().map_err(Error::system(format!("starting {name}")))
    }

    pub fn is_running(&mut self) -> bool {
        self.process.is_running()
    }

    /// Waits for the command and returns its output, whatever its exit status.
    pub fn output_unchecked(self) -> Result<String, Error> {
        self.process.wait(Duration::MAX, &self.stop)?;
        contents(self.stdout)
    }

    /// Waits for the command and returns its output. The command must succeed.
    pub fn output(self) -> Result<String, Error> {
        self.stdout_and_stderr().map(|(stdout, _)| stdout)
    }

    /// Like [`Job::output`], but returns the standard error too.
    pub fn stdout_and_stderr(self) -> Result<(String, String), Error> {
        let name = self.process.name.clone();
        let status = self.process.wait(Duration::MAX, &self.stop)?;
        let stderr = contents(self.stderr)?;
        if !status.success() {
            return Err(Error::Failed(format!("{name}: {status}: {}", stderr.trim())));
        }
        Ok((contents(self.stdout)?, stderr))
    }

    /// Waits for the command and parses its output.
    pub fn json<T: DeserializeOwned>(self) -> Result<T, Error> {
        let name = self.process.name.clone();
        serde_json::from_str(&self.output()?)
            .map_err(|why| Error::Failed(format!("{name}: unexpected output: {why}")))
    }
}

fn contents(mut file: File) -> Result<String, Error> {
    let mut bytes = Vec::new();
    let read = file.rewind().and_then(|()| file.read_to_end(&mut bytes));
    read.map_err(Error::system("reading the output of a command"))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str, input: &str) -> Job {
        let mut command = Command::new("sh");
        Job::start_with(command.args(["-c", script]), input, None, &Stop::default()).unwrap()
    }

    #[test]
    fn a_job_reads_its_input_and_its_output_is_parsed() {
        assert_eq!(shell("cat", "[1, 2]").json::<Vec<u8>>().unwrap(), [1, 2]);
        let error = shell("cat", "nonsense").json::<Vec<u8>>().unwrap_err().to_string();
        assert!(error.starts_with("sh -c cat: unexpected output"), "{error}");
    }

    #[test]
    fn a_failure_is_reported_with_the_standard_error() {
        let error = shell("cat >&2; exit 3", "disk full").output().unwrap_err().to_string();
        assert!(error.ends_with("exit status: 3: disk full"), "{error}");
        assert_eq!(shell("cat; exit 3", "partial").output_unchecked().unwrap(), "partial");
    }

    #[test]
    fn a_process_that_takes_too_long_is_ended() {
        let child = Command::new("sleep").arg("60").spawn().unwrap();
        let pid = child.id();
        let waited = Running::new("sleep", child).wait(Duration::from_millis(50), &Stop::default());
        assert!(waited.unwrap_err().to_string().contains("takes more than"));
        assert!(!std::path::Path::new(&format!("/proc/{pid}")).exists());
    }
}
