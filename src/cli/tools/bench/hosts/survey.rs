//! Connects to the hosts, checks them, and measures what their disks and links can do alone.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use loggos_loadgen::report::bytes;
use serde_json::Value;

use super::session::Session;
use super::supervisor::Request;
use super::usage::{Floor, Job, Sample};
use crate::cli::args::{BenchArgs, HostName};
use crate::cli::error::CliError;

const FREE_BYTES_MIN: u64 = 2 << 30;

pub(super) struct Host {
    pub session: Session,
    address: IpAddr,
    /// Its processors and kernel.
    machine: String,
    pub floor: Floor,
}

impl Host {
    pub(super) fn open(
        name: &HostName,
        args: &BenchArgs,
        stop: &Arc<AtomicBool>,
    ) -> Result<Host, CliError> {
        // A load host needs room only for the binary, and may lack the nodes' directory.
        let is_member = args.hosts.hosts.iter().any(|member| member.name == name.name);
        let parent = args
            .data
            .as_deref()
            .filter(|_| is_member)
            .map_or("/var/tmp".into(), |path| path.to_string_lossy());
        let (session, address) =
            Session::open(name, args.hosts.ssh_config.as_deref(), &parent, stop)?;
        for port in [args.hosts.port, args.hosts.port + 1] {
            let at = SocketAddr::new(address, port);
            session.try_ask::<()>(&Request::CheckPort(at))?.map_err(|why| {
                session.fail(format!("cannot listen on {at}: {why}; change --port, or use HOST=IP"))
            })?;
        }
        Ok(Host { session, address, machine: "generates load".to_owned(), floor: Floor::default() })
    }

    pub(super) fn at(&self, port: u16) -> String {
        SocketAddr::new(self.address, port).to_string()
    }

    fn json(&self, arguments: &[&str]) -> Result<Value, CliError> {
        serde_json::from_str(&self.session.run(arguments)?)
            .map_err(|error| self.session.error(error))
    }

    pub(super) fn measure_disk(&mut self) -> Result<(), CliError> {
        let found = self.json(&["doctor", "--json", "--data=."])?;
        let (host, floor) = (&found["host"], &found["floor"]);
        let text = |field: &str| host[field].as_str().unwrap_or("unknown");
        self.machine =
            format!("{} CPUs ({}, Linux {})", host["cpus"], text("cpu_model"), text("kernel"));
        self.floor.free_bytes = host["filesystem"]["free_bytes"].as_u64().unwrap_or_default();
        self.floor.write_us = floor["durable_write"]["us_p50"].as_f64().unwrap_or_default();
        self.floor.disk_bytes_per_s = floor["sustained_bytes_per_s"].as_f64().unwrap_or_default();
        if self.floor.free_bytes < FREE_BYTES_MIN {
            let [free, needed] =
                [self.floor.free_bytes, FREE_BYTES_MIN].map(|size| bytes(size as f64));
            return Err(self
                .session
                .fail(format!("its disk has {free} free, but needs {needed}; see --data")));
        }
        Ok(())
    }

    /// Loads a null server on `other`. Each host keeps the best figures of its links, because a
    /// slow one may be the fault of the other end.
    pub(super) fn measure_link(&mut self, other: &mut Host, port: u16) -> Result<(), CliError> {
        let target = other.at(port);
        other.session.start(Job::Server, &["bench", "null", "--listen", &target])?;
        other.session.await_output(Job::Server)?;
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
        for floor in [&mut self.floor, &mut other.floor] {
            floor.round_trip_us =
                if floor.round_trip_us > 0.0 { floor.round_trip_us.min(us) } else { us };
            floor.link_bytes_per_s = floor
                .link_bytes_per_s
                .max(bulk["appends"]["bytes_per_s"].as_f64().unwrap_or_default());
        }
        Ok(())
    }

    /// Fails once a run has taken most of the space that was free. Other programs may need it.
    pub(super) fn sample(&self) -> Result<Sample, CliError> {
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
