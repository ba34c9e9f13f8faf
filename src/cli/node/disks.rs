//! `serve` with several `--data`: one node for each disk.
//!
//! The supervisor starts its own command line again for each disk, with that disk's index. Each
//! child derives its ports, cores and memory from the index.

mod supervisor;

use std::collections::BTreeSet;
use std::path::Path;

use loggos_log::DataDir;
use loggos_protocol::placement::LABEL_BYTES_MAX;
use loggos_reactor::{MEMORY_BYTES_MIN, available_bytes};
use loggos_sys::shared::DirectStorage;
use rustix::process::Signal;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

pub(crate) use self::supervisor::report_ready;
use super::bootstrap::is_unformatted;
use crate::cli::admin::members::HostPort;
use crate::cli::args::ServeArgs;
use crate::cli::error::CliError;
use crate::cli::process::follow_parent;

/// In the paths of the certificate and its key, this stands for the disk's number, from 1.
const DISK_NUMBER: &str = "{disk}";

/// Checks or runs the nodes of all disks.
pub(crate) fn run(args: &ServeArgs) -> Result<(), CliError> {
    validate(args).map_err(CliError::usage)?;
    if args.check {
        return supervisor::check(&args.data);
    }
    if let Some(parent) = args.exit_with_parent {
        follow_parent(parent, Signal::KILL)?;
    }
    supervisor::run(&args.data)
}

fn validate(args: &ServeArgs) -> Result<(), String> {
    let (first, mut seen) = (first_address(args), BTreeSet::new());
    for (index, data) in args.data.iter().enumerate() {
        let (name, port) = (data.display(), first.map(|at| usize::from(at.port()) + index));
        if !seen.insert(data.canonicalize().unwrap_or_else(|_| data.clone())) {
            return Err(format!("--data names {name} twice"));
        }
        if index > 0 && first.is_none() && is_unformatted(data) {
            return Err(format!("{name} needs an address to join the cluster: add --listen"));
        }
        if let Some((port, recorded)) = port.zip(recorded_port(data))
            && port != usize::from(recorded)
            && args.addresses.is_none()
        {
            return Err(format!(
                "the node in {name} has port {recorded}, but would get {port}: keep the order of \
                 --data, or leave out --listen and --advertise"
            ));
        }
    }
    let (count, certificate) = (args.data.len(), args.security.tls_cert.as_ref());
    if certificate.is_some_and(|path| !path.to_string_lossy().contains(DISK_NUMBER)) {
        return Err(format!(
            "each disk's node needs its own certificate: put {DISK_NUMBER} into the paths of \
             --tls-cert and --tls-key, where it stands for 1, 2, …"
        ));
    }
    if args.memory_bytes.is_some_and(|bytes| bytes < MEMORY_BYTES_MIN * count as u64) {
        return Err("--memory-bytes must be at least 8M for each --data".to_owned());
    }
    host_label(args).map(drop).ok_or_else(|| "several --data need --host".to_owned())
}

/// The address of the first disk's node, if the flags give one.
fn first_address(args: &ServeArgs) -> Option<&HostPort> {
    args.advertise.as_ref().or(args.listen.as_ref())
}

fn host_label(args: &ServeArgs) -> Option<String> {
    let address = first_address(args).filter(|address| !address.is_unspecified());
    let derived = address.map(HostPort::host).filter(|host| host.len() <= LABEL_BYTES_MAX);
    args.host.as_deref().or(derived).map(str::to_owned)
}

fn recorded_port(data: &Path) -> Option<u16> {
    let identity = DataDir::load(&mut DirectStorage::new(data).ok()?).ok()?;
    Some(identity.address().parse::<HostPort>().ok()?.port())
}

/// Turns the host's flags into those of one disk's node, and confines this process to its cores.
pub(crate) fn select(args: &mut ServeArgs, index: u16) -> Result<(), CliError> {
    let (at, count) = (usize::from(index), args.data.len());
    let data = args.data.get(at).ok_or_else(|| CliError::usage("there is no such disk"))?.clone();
    args.host = host_label(args);
    (args.data, args.exit_with_parent) = (vec![data], args.supervisor);
    if index > 0 {
        // Only the first node may be a founder, because a group's voters need different hosts.
        (args.bootstrap, args.join_as, args.replaces) = Default::default();
        if args.join.is_empty() {
            args.is_join_implicit = true;
            args.join = Vec::from_iter(first_address(args).cloned());
        }
    }
    shift(args, index).ok_or_else(|| CliError::usage("a port or --node would exceed 65535"))?;
    for path in args.security.tls_cert.iter_mut().chain(&mut args.security.tls_key) {
        *path = path.to_string_lossy().replace(DISK_NUMBER, &(at + 1).to_string()).into();
    }
    args.memory_bytes = Some(args.memory_bytes.unwrap_or_else(available_bytes) / count as u64);
    if !args.pin.is_empty() {
        args.pin = share_of(&args.pin, at, count).to_vec();
    } else if let Err(error) = confine(at, count) {
        warning!("failed to divide the cores, so this node may use all of them: {error}");
    }
    Ok(())
}

fn shift(args: &mut ServeArgs, step: u16) -> Option<()> {
    let ServeArgs { listen, advertise, http, etcd, etcd_advertise, kafka, node, .. } = args;
    for address in [listen, advertise, http, etcd, etcd_advertise].into_iter().flatten() {
        *address = address.with_port(address.port().checked_add(step)?);
    }
    *kafka = kafka.shifted(step)?;
    if let Some(id) = node {
        *id = id.checked_add(step)?;
    }
    Some(())
}

fn confine(index: usize, count: usize) -> rustix::io::Result<()> {
    let (allowed, mut own) = (sched_getaffinity(None)?, CpuSet::new());
    let cores = Vec::from_iter((0..CpuSet::MAX_CPU).filter(|core| allowed.is_set(*core)));
    share_of(&cores, index, count).iter().for_each(|core| own.set(*core));
    sched_setaffinity(None, &own)
}

/// One of `count` parts of the cores. The parts overlap only if there are too few cores.
fn share_of(cores: &[usize], index: usize, count: usize) -> &[usize] {
    let [first, end] = [index, index + 1].map(|at| at * cores.len() / count);
    &cores[first..end.max(first + 1)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_disk_gets_a_core_and_every_core_a_disk() {
        let shares = |cores: &[usize]| [0, 1, 2].map(|at| share_of(cores, at, 3).to_vec());
        assert_eq!(shares(&[2, 4, 6, 8]), [vec![2], vec![4], vec![6, 8]]);
        assert_eq!(shares(&[0, 1]), [[0], [0], [1]]);
    }
}
