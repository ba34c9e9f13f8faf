//! `serve --addresses` with placement on, where a copy of the disks must never reach the original.
//!
//! No list of addresses can guarantee that, because a copy's groups may know nodes that its map
//! does not. A copy must therefore get its own cluster id from `loggos recover` first. The
//! original then rejects all of its connections.

use loggos_protocol::placement::{ClusterMap, PlacedNode};

use crate::cli::error::CliError;
use crate::cli::options::ServeOptions;

/// Fails if `--addresses` moves a node of a cluster that may be a copy of a running one.
pub(super) fn check(options: &ServeOptions, map: Option<&ClusterMap>) -> Result<(), CliError> {
    let Some(map) = map.filter(|_| !options.not_a_copy) else { return Ok(()) };
    let is_moved = |node: &&PlacedNode| {
        options.address_of(node.id).is_some_and(|address| address.to_string() != node.address)
    };
    let Some(moved) = map.nodes.iter().find(is_moved) else { return Ok(()) };
    if !is_just_recovered(map) {
        return Err(CliError::usage(format!(
            "--addresses moves node {} away from {}. If these disks are a copy, they could write \
             to the original cluster: give the copy its own id first, with `loggos recover \
             --inventory` and `--plan`. If the original's own nodes have moved, add --not-a-copy",
            moved.id, moved.address
        )));
    }
    match map.nodes.iter().find(|node| options.address_of(node.id).is_none()) {
        Some(node) => Err(CliError::usage(format!(
            "--addresses must list every survivor of the recovery, but lacks node {}",
            node.id
        ))),
        None => Ok(()),
    }
}

/// Whether `recover` wrote this map. Only there does the control group have founders with other
/// incarnations than their nodes.
fn is_just_recovered(map: &ClusterMap) -> bool {
    let mut founders = map.founders.iter();
    map.version == 0
        && founders
            .all(|of| map.node(of.node).is_some_and(|node| node.incarnation != of.incarnation))
}
