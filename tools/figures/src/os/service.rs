//! Servers as child processes that never outlive this tool.
//!
//! A [`Service`] stops its process by id and waits for it when it is dropped: at the end, on every
//! error and while a panic unwinds. Start services on the main thread: see
//! [`guarded`](crate::os::process::guarded).

use std::fs::File;
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use loggos_bench::process::{log_tail, memory_bytes};

use crate::error::Error;
use crate::os::host::{self, Stop};
#[cfg(feature = "peers")]
use crate::os::process::POLL_PAUSE;
use crate::os::process::{end, guarded};

/// How long a server may take to end when asked to; then it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for a shutdown that must be orderly, which may write a large checkpoint.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_mins(2);
/// How long a server may take to open its port.
const START_TIMEOUT: Duration = Duration::from_mins(2);

#[derive(Debug)]
pub struct Service {
    name: String,
    child: Child,
    log: PathBuf,
    /// Its command as one would type it, from the repository.
    #[cfg(any(test, feature = "peers"))]
    pub command: String,
}

impl Service {
    /// Starts `command`; its output is appended to `log`. It runs in the repository, unless
    /// `command` names another directory.
    pub fn start(name: &str, command: &Command, log: &Path) -> Result<Service, Error> {
        let file = File::options().create(true).append(true).open(log).map_err(Error::at(log))?;
        let mut guarded = guarded(command);
        guarded
            .current_dir(command.get_current_dir().unwrap_or(&host::repository()))
            .stdin(Stdio::null())
            .stdout(file.try_clone().map_err(Error::at(log))?)
            .stderr(file);
        let child = guarded.spawn().map_err(Error::system(format!("starting {name}")))?;
        Ok(Service {
            name: name.to_owned(),
            child,
            log: log.to_owned(),
            #[cfg(any(test, feature = "peers"))]
            command: crate::os::shell::shown(command),
        })
    }

    /// An error with the end of its log when it has ended by itself.
    pub fn check(&mut self) -> Result<(), Error> {
        let waited = self.child.try_wait();
        match waited.map_err(Error::system(format!("waiting for {}", self.name)))? {
            None => Ok(()),
            Some(status) => {
                let (name, why) = (&self.name, log_tail(&self.log));
                Err(Error::Failed(format!("{name} has ended by itself ({status}): {why}")))
            }
        }
    }

    /// Waits until the server accepts connections at `address`.
    pub fn await_port(&mut self, address: &str, stop: &Stop) -> Result<(), Error> {
        let give_up = Instant::now() + START_TIMEOUT;
        while let Err(error) = TcpStream::connect(address) {
            self.check()?;
            if Instant::now() >= give_up {
                return Err(Error::system(format!("connecting to {}", self.name))(error));
            }
            // The pause is short because restarts are timed with this function.
            stop.sleep(Duration::from_millis(5))?;
        }
        Ok(())
    }

    /// Ends the server with SIGKILL.
    pub fn kill(mut self) -> Result<(), Error> {
        let killed = self.child.kill().and_then(|()| self.child.wait());
        killed.map(drop).map_err(Error::system(format!("killing {}", self.name)))
    }

    /// Ends the server with SIGTERM. It must exit successfully.
    pub fn shut_down(mut self) -> Result<(), Error> {
        end(&mut self.child, &self.name, SHUTDOWN_TIMEOUT);
        let name = &self.name;
        let status = self.child.wait().map_err(Error::system(format!("waiting for {name}")))?;
        if status.success() {
            Ok(())
        } else {
            Err(Error::Failed(format!(
                "{name} did not shut down ({status}): {}",
                log_tail(&self.log)
            )))
        }
    }

    pub fn resident_bytes(&self) -> Result<u64, Error> {
        self.memory("VmRSS:")
    }

    pub fn peak_resident_bytes(&self) -> Result<u64, Error> {
        self.memory("VmHWM:")
    }

    fn memory(&self, field: &str) -> Result<u64, Error> {
        let path = PathBuf::from(format!("/proc/{}/status", self.child.id()));
        let status = std::fs::read_to_string(&path).map_err(Error::at(&path))?;
        memory_bytes(&status, field).ok_or_else(|| Error::content(&path, format!("no {field}")))
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        end(&mut self.child, &self.name, STOP_TIMEOUT);
    }
}

/// CPU time of all `services` since they started, in seconds.
#[cfg(feature = "peers")]
pub fn cpu_s_of(services: &[Service]) -> f64 {
    services.iter().map(|service| loggos_bench::process::cpu_s(service.child.id())).sum()
}

/// Ports on loopback that nobody listens on (a moment ago).
pub fn free_ports(count: usize) -> Result<Vec<u16>, Error> {
    let free = || -> std::io::Result<Vec<u16>> {
        // All are held until the last one is known, so that they differ.
        let listeners: Vec<TcpListener> =
            (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<std::io::Result<_>>()?;
        listeners.iter().map(|listener| Ok(listener.local_addr()?.port())).collect()
    };
    free().map_err(Error::system("finding a free port"))
}

/// Distinct addresses on loopback, with ports from [`free_ports`].
pub fn free_addresses(count: usize) -> Result<Vec<String>, Error> {
    Ok(free_ports(count)?.iter().map(|port| format!("127.0.0.1:{port}")).collect())
}

pub fn free_address() -> Result<String, Error> {
    Ok(free_addresses(1)?.remove(0))
}

/// Asks `ready` again and again until it gives something; `services` must live meanwhile.
#[cfg(feature = "peers")]
pub async fn wait_until<T>(
    what: &str,
    at_most: Duration,
    services: &mut [Service],
    stop: &Stop,
    mut ready: impl AsyncFnMut() -> Result<T, String>,
) -> Result<T, Error> {
    let give_up = Instant::now() + at_most;
    loop {
        stop.check()?;
        for service in services.iter_mut() {
            service.check()?;
        }
        let why = match ready().await {
            Ok(value) => return Ok(value),
            Err(why) => why,
        };
        if Instant::now() >= give_up {
            let seconds = at_most.as_secs();
            return Err(Error::Failed(format!("{what} is not ready after {seconds} s: {why}")));
        }
        // Other processes are at work: there is nothing to wait on but time.
        tokio::time::sleep(POLL_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_ends_with_its_value_and_tells_why_it_ended_before() {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("log");
        let mut sleep = Command::new("sleep");
        let service = Service::start("sleep", sleep.arg("60"), &log).unwrap();
        let process = PathBuf::from(format!("/proc/{}", service.child.id()));
        assert!(process.exists() && service.command == "sleep 60");
        drop(service);
        assert!(!process.exists());

        let mut sh = Command::new("sh");
        let mut failing =
            Service::start("sh", sh.args(["-c", "echo no such disk; exit 3"]), &log).unwrap();
        failing.child.wait().unwrap();
        let error = failing.check().unwrap_err().to_string();
        assert!(error.contains("no such disk") && error.contains("exit status: 3"), "{error}");
    }

    #[test]
    fn a_service_ends_when_a_panic_unwinds() {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("log");
        let mut id = 0;
        let caught = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            let service = Service::start("sleep", Command::new("sleep").arg("60"), &log).unwrap();
            id = service.child.id();
            panic!("as planned");
        }));
        assert!(caught.is_err() && id != 0);
        assert!(!Path::new(&format!("/proc/{id}")).exists());
    }

    #[test]
    fn ports_differ() {
        let ports = free_ports(9).unwrap();
        let unique: std::collections::BTreeSet<_> = ports.iter().collect();
        assert_eq!(unique.len(), 9);
    }
}
