//! Runs the null server as a child process of the current executable (`loggos bench null`), so that
//! its CPU time is not attributed to the load generator.
//!
//! Started by `loggos bench --null`. The child is killed by its process id when this value is
//! dropped, and by the kernel when the parent ends without a chance to do so.

use std::io::{self, BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};

/// What the null server's process prints before its address, once it listens.
pub const LISTENING: &str = "listening on ";

#[derive(Debug, thiserror::Error)]
pub enum NullProcessError {
    #[error("the null server cannot be started: {0}")]
    System(#[from] io::Error),
    /// The process exited or printed something other than its address.
    #[error("the null server is not listening; it printed `{said}` ({status})")]
    Silent {
        /// The first line that it printed.
        said: String,
        status: ExitStatus,
    },
}

/// A null server in a process of its own; dropping it ends it.
#[derive(Debug)]
pub struct NullProcess {
    child: Child,
    address: String,
}

impl NullProcess {
    /// Starts `executable` as a null server on a free port of this host.
    ///
    /// # Errors
    /// [`NullProcessError`]; nothing is left running then.
    pub fn start(executable: &Path) -> Result<NullProcess, NullProcessError> {
        let mut child = Command::new(executable)
            .args(["bench", "null", "--listen", "127.0.0.1:0"])
            .args(["--exit-with-parent", &std::process::id().to_string()])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            // Use a new process group, so Ctrl-C reaches only the parent, which stops the child.
            .process_group(0)
            .spawn()?;
        let mut said = String::new();
        let read = child.stdout.take().map(|out| BufReader::new(out).read_line(&mut said));
        match (read, said.trim().strip_prefix(LISTENING)) {
            (Some(Ok(_)), Some(address)) => {
                let address = address.to_owned();
                Ok(NullProcess { child, address })
            }
            (Some(Err(error)), _) => {
                end(&mut child)?;
                Err(error.into())
            }
            _ => {
                let status = end(&mut child)?;
                Err(NullProcessError::Silent { said: said.trim().to_owned(), status })
            }
        }
    }

    pub fn address(&self) -> &str {
        &self.address
    }
}

fn end(child: &mut Child) -> io::Result<ExitStatus> {
    // `kill` succeeds even if the child has already exited.
    child.kill()?;
    child.wait()
}

impl Drop for NullProcess {
    fn drop(&mut self) {
        if let Err(error) = end(&mut self.child) {
            tracing::warn!(%error, "failed to stop the null server");
        }
    }
}
