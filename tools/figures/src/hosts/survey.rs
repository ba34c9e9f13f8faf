//! Connects to the hosts, and measures their disks and the link between each pair.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use loggos_bench::hosts::{Host, PROGRAM, Session, Ssh};

use super::cast::{Cast, Named};
use crate::args::HostsArgs;
use crate::error::Error;
use crate::os::host::{self, Stop};
use crate::results::fleet::{Fleet, HostFacts, Link};

/// The address that `ssh` would connect to.
pub fn address_of(config: Option<&Path>, destination: &str) -> Result<String, Error> {
    let mut ssh = Command::new("ssh");
    ssh.args(config.into_iter().flat_map(|path| [Path::new("-F"), path]));
    let output =
        ssh.args(["-G", "--", destination]).output().map_err(Error::system("running ssh"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let name = text.lines().find_map(|line| line.strip_prefix("hostname "));
    name.map(str::to_owned).ok_or_else(|| {
        let said = String::from_utf8_lossy(&output.stderr);
        Error::Usage(format!("ssh does not know {destination}: {}", said.trim()))
    })
}

/// Opens a session on each host, and copies the binary to it.
pub fn connect(cast: &Cast, args: &HostsArgs, stop: &Stop) -> Result<Vec<Host>, Error> {
    let loggos = host::repository().join(host::loggos(&args.output.paths)?);
    // An older release rejects this command. A binary for another architecture does not start.
    let probe = Command::new(&loggos).args(["bench", "host"]).output();
    let is_older = probe.is_ok_and(|output| output.status.code() == Some(2));
    let ssh = Ssh {
        config: args.ssh_config.clone(),
        program: if is_older { "/proc/self/exe".into() } else { loggos.clone() },
        architecture: None,
        stop: stop.0.clone(),
        warn: |text| eprintln!("{text}"),
    };
    let open = |Named { destination, address }| {
        eprintln!("{destination}: connecting …");
        let (session, _) = Session::open(&ssh, &destination, &args.remote_data)?;
        if is_older {
            session.upload(&loggos, PROGRAM)?;
        }
        Ok(Host::new(session, address, args.port)?)
    };
    cast.all().into_iter().map(open).collect()
}

/// `names` are the hosts' neutral names in the results.
pub fn measure(hosts: &mut [Host], names: &[String], port: u16) -> Result<Fleet, Error> {
    let (mut fleet, mut kernels) = (Fleet::default(), BTreeSet::new());
    for (index, name) in names.iter().enumerate() {
        let (host, others) = hosts[index..].split_first_mut().expect("each name has a host");
        if !host.session.is_dry_run() {
            eprintln!("{name} ({}): measuring the disk and the links …", host.session.name);
        }
        fleet.hosts.push(HostFacts::new(name, &host.measure_disk()?));
        // Containers on one machine have this id in common.
        kernels.insert(
            host.session
                .run_script(&format!("cat /proc/sys/kernel/random/boot_id || echo {name}"))?,
        );
        for (other, from) in others.iter_mut().zip(&names[index + 1..]) {
            let link = other.measure_link(host, port)?;
            fleet.links.push(Link {
                from: from.clone(),
                to: name.clone(),
                round_trip_us_p50: link.round_trip_us,
                bytes_per_s: link.bytes_per_s,
            });
        }
    }
    Ok(Fleet { is_one_machine: kernels.len() == 1, ..fleet })
}
