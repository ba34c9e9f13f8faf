//! `serve --addresses` with placement on, where a copy of the disks must never reach the original.
//!
//! A copy may lack the quorum of some groups, which then never record the new addresses. The data
//! directory therefore keeps them, and they apply at every later start.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};

use loggos_protocol::placement::ClusterMap;

use crate::cli::admin::members::{Member, MemberList};
use crate::cli::error::CliError;
use crate::cli::options::ServeOptions;

/// Has one line of the form `N=HOST:PORT` for each node.
const FILE_NAME: &str = "addresses.txt";

fn file_error(options: &ServeOptions, error: impl std::fmt::Display) -> CliError {
    CliError::usage(format!("{}: {error}", options.data.join(FILE_NAME).display()))
}

fn read(options: &ServeOptions) -> Result<Vec<Member>, CliError> {
    let text = match fs::read_to_string(options.data.join(FILE_NAME)) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        text => text.map_err(|error| file_error(options, error))?,
    };
    let mut members = Vec::new();
    for line in text.split_whitespace() {
        members.extend(line.parse::<MemberList>().map_err(|error| file_error(options, error))?.0);
    }
    Ok(members)
}

/// Adds the addresses of earlier starts to those of the flag. Fails if only some of the nodes would
/// move, unless the operator has confirmed that.
pub(super) fn resolve(
    options: &ServeOptions,
    map: Option<&ClusterMap>,
) -> Result<ServeOptions, CliError> {
    let mut resolved = options.clone();
    let Some(map) = map else { return Ok(resolved) };
    let (moved, staying): (Vec<_>, Vec<_>) = map.nodes.iter().partition(|node| {
        options.address_of(node.id).is_some_and(|address| address.to_string() != node.address)
    });
    if let Some(node) = staying.first().filter(|_| !moved.is_empty() && !options.not_a_copy) {
        return Err(CliError::usage(format!(
            "--addresses leaves node {} at {}. If these disks are a copy, stop all of its nodes \
             and give them the same list, with an unused address for each node that was not \
             copied. If nodes of the original cluster have moved, add --not-a-copy",
            node.id, node.address
        )));
    }
    let earlier = read(options)?.into_iter().filter(|of| options.address_of(of.node).is_none());
    resolved.addresses.extend(earlier);
    resolved.addresses.sort_by_key(|member| member.node);
    Ok(resolved)
}

/// Stores the resolved addresses durably. The caller must hold the directory's lock.
pub(super) fn store(options: &ServeOptions) -> Result<(), CliError> {
    if read(options)? == options.addresses {
        return Ok(());
    }
    let write = || -> io::Result<()> {
        let path = options.data.join(FILE_NAME);
        let temporary = path.with_extension("new");
        let mut file = File::create(&temporary)?;
        for Member { node, address } in &options.addresses {
            writeln!(file, "{node}={address}")?;
        }
        file.sync_all()?;
        fs::rename(temporary, path)?;
        File::open(&options.data)?.sync_all()
    };
    write().map_err(|error| file_error(options, error))
}
