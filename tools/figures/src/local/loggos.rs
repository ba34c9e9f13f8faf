//! The binary under measurement, and the folder for its data.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use tempfile::TempDir;

use crate::args::PathArgs;
use crate::error::Error;
use crate::os::host::{self, Stop};
use crate::os::job::Job;

/// Runs commands of `loggos`. The data folder is removed when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Loggos {
    program: PathBuf,
    data: Arc<TempDir>,
    pub stop: Stop,
}

impl Loggos {
    pub fn new(paths: &PathArgs, stop: &Stop) -> Result<Loggos, Error> {
        let program = host::repository().join(host::loggos(paths)?);
        Ok(Loggos { program, data: Arc::new(host::data_folder(paths)?), stop: stop.clone() })
    }

    /// Another build that uses the same data folder.
    pub fn other_build(&self, program: &Path) -> Loggos {
        Loggos { program: program.to_owned(), ..self.clone() }
    }

    pub fn data(&self) -> &Path {
        self.data.path()
    }

    /// A new folder within the data folder, removed when the value is dropped.
    pub fn subfolder(&self) -> Result<TempDir, Error> {
        tempfile::tempdir_in(self.data()).map_err(Error::at(self.data()))
    }

    /// The command `loggos LINE`. The line is split at spaces, so add paths as arguments.
    pub fn command(&self, line: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.args(line.split_whitespace());
        command
    }

    pub fn start(&self, command: &Command) -> Result<Job, Error> {
        Job::start(command, &self.stop)
    }

    /// Runs a command that must succeed, and returns its output.
    pub fn run(&self, command: &Command) -> Result<String, Error> {
        self.start(command)?.output()
    }

    /// Starts `loggos bench` with an embedded cluster.
    pub fn bench_embedded(&self, flags: &str) -> Result<Job, Error> {
        self.start(self.command(&format!("bench --json {flags}")).arg("--data").arg(self.data()))
    }
}
