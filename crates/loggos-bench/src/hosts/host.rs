//! Checks a host, and measures the speed of its disk and its network links.

use serde_json::Value;

use super::connection::HostError;
use super::session::Session;
use super::supervisor::Request;
use super::usage::{Floor, Job, Sample};
use crate::report::bytes;

/// A host with its session and its hardware baseline.
pub struct Host {
    /// Runs commands on the host.
    pub session: Session,
    /// The name or IP address at which the other hosts reach this one.
    pub address: String,
    /// A description of the host's processors and kernel, for the report.
    machine: String,
    pub(super) floor: Floor,
}

/// The speed of the network between two hosts.
pub struct Link {
    /// The median round-trip time of small requests, sent one at a time.
    pub round_trip_us: f64,
    /// The throughput of large requests.
    pub bytes_per_s: f64,
}

/// Joins a host name or an IP address with a port.
pub fn at(address: &str, port: u16) -> String {
    if address.contains(':') { format!("[{address}]:{port}") } else { format!("{address}:{port}") }
}

impl Host {
    /// Creates a host after checking that it can listen on `port` and `port + 1`.
    pub fn new(session: Session, address: String, port: u16) -> Result<Host, HostError> {
        let host = Host {
            session,
            address,
            machine: "generates load".to_owned(),
            floor: Floor::default(),
        };
        for at in [host.at(port), host.at(port + 1)] {
            if let Err(why) = host.session.try_ask::<()>(&Request::CheckPort(at.clone()))? {
                let why = format!("cannot listen on {at}: {why}; change --port, or use HOST=IP");
                return Err(host.session.fail(why));
            }
        }
        Ok(host)
    }

    /// The host's address with this port.
    pub fn at(&self, port: u16) -> String {
        at(&self.address, port)
    }

    /// The free disk space at the time of [`Host::measure_disk`], or 0 before that call.
    pub fn free_bytes(&self) -> u64 {
        self.floor.free_bytes
    }

    /// Fails if this host can already connect to `port` on `other`. Call it before starting a
    /// server there, so that the benchmark never sends load to an unrelated server.
    pub(super) fn check_vacant(&self, other: &Host, port: u16) -> Result<(), HostError> {
        let (name, at) = (&self.session.name, other.at(port));
        if !self.session.ask::<bool>(&Request::IsTaken(at.clone()))? {
            return Ok(());
        }
        let why = format!("{name} finds another server at {at}; change --port, or use HOST=IP");
        Err(other.session.fail(why))
    }

    fn json(&self, arguments: &[&str]) -> Result<Value, HostError> {
        serde_json::from_str(&self.session.run(arguments)?)
            .map_err(|error| self.session.error(error))
    }

    /// Returns the current free disk space, if known. Fails if less than an eighth of the initial
    /// free space is left.
    pub fn current_free_bytes(&self) -> Result<Option<u64>, HostError> {
        Ok(self.sample()?.free_bytes)
    }

    /// Runs `loggos doctor`, stores the machine description and the disk's baseline, and returns
    /// the JSON report.
    pub fn measure_disk(&mut self) -> Result<Value, HostError> {
        let found = self.json(&["doctor", "--json", "--data=."])?;
        let (host, floor) = (&found["host"], &found["floor"]);
        let text = |field: &str| host[field].as_str().unwrap_or("unknown");
        self.machine =
            format!("{} CPUs ({}, Linux {})", host["cpus"], text("cpu_model"), text("kernel"));
        self.floor.free_bytes = host["filesystem"]["free_bytes"].as_u64().unwrap_or_default();
        self.floor.write_us = floor["durable_write"]["us_p50"].as_f64().unwrap_or_default();
        self.floor.disk_bytes_per_s = floor["sustained_bytes_per_s"].as_f64().unwrap_or_default();
        Ok(found)
    }

    /// Measures the link to `other` by benchmarking a null server there, which stores nothing. Each
    /// host's baseline keeps the best figures of all its links, because a slow link may be the
    /// other end's fault.
    pub fn measure_link(&mut self, other: &mut Host, port: u16) -> Result<Link, HostError> {
        self.check_vacant(other, port)?;
        let target = other.at(port);
        // A null server has nothing to protect: it stores nothing, and connects to nobody.
        other.session.start(Job::Server, &["bench", "null", "--insecure", "--listen", &target])?;
        other.session.await_listener(Job::Server)?;
        let load = |flags: &str| {
            self.json(&Vec::from_iter(
                ["bench", "--json", "--warmup=0.2", "--target", &target]
                    .into_iter()
                    .chain(flags.split(' ')),
            ))
        };
        let runs = load("--duration=0.3 --connections=1 --inflight=1")
            .and_then(|single| Ok((single, load("--duration=1 --inflight=8 --record-bytes=64K")?)));
        other.session.ask::<()>(&Request::Reset)?;
        let (single, bulk) = runs?;
        let us = single["appends"]["latency_us"]["p50"].as_f64().unwrap_or_default();
        let bytes_per_s = bulk["appends"]["bytes_per_s"].as_f64().unwrap_or_default();
        for floor in [&mut self.floor, &mut other.floor] {
            floor.round_trip_us =
                if floor.round_trip_us > 0.0 { floor.round_trip_us.min(us) } else { us };
            floor.link_bytes_per_s = floor.link_bytes_per_s.max(bytes_per_s);
        }
        Ok(Link { round_trip_us: us, bytes_per_s })
    }

    /// Reads the host's counters. Fails if less than an eighth of the initial free disk space is
    /// left, because other programs may need it.
    pub(super) fn sample(&self) -> Result<Sample, HostError> {
        let sample: Sample = self.session.ask(&Request::Sample)?;
        if sample.free_bytes.is_some_and(|free| free < self.floor.free_bytes / 8) {
            return Err(self.session.error("its disk is nearly full; shorten the --duration"));
        }
        Ok(sample)
    }

    pub(super) fn describe(&self) -> String {
        let Floor { write_us, disk_bytes_per_s, round_trip_us, link_bytes_per_s, .. } = self.floor;
        let mut text = format!("{} ({}): {}", self.session.name, self.address, self.machine);
        if disk_bytes_per_s > 0.0 {
            text +=
                &format!("; disk {}/s, durable write {write_us:.0} us", bytes(disk_bytes_per_s));
        }
        if link_bytes_per_s > 0.0 {
            text +=
                &format!("; link {}/s, round trip {round_trip_us:.0} us", bytes(link_bytes_per_s));
        }
        text
    }
}
