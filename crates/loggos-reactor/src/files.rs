//! Divides the process's limit on open files among its groups. Connections must leave enough for
//! each log, because a log that cannot open its next segment stops accepting appends.

use loggos_log::Identity;
use loggos_node::server::{CONNECTIONS_MAX, ConnectionLimits};
use loggos_sys::shared::FILES_MAX;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::warn;

use crate::RunError;

/// File descriptors needed besides those of connections and logs: rings, events and standard
/// streams.
const OVERHEAD_FILES: u64 = 64;

/// Files that a group's log cannot do without: the promise file, a few segments, a checkpoint.
const FILES_OF_LOG_LEAST: usize = 16;

pub struct FileBudget {
    /// The effective limit on open files.
    pub files: u64,
    wanted: u64,
    groups: usize,
    members: usize,
}

impl FileBudget {
    /// Raises the process's limit to what the node and its gateways can use, if the host permits.
    ///
    /// # Errors
    /// When there are too few files to serve at all.
    pub fn claim(node: &Identity, of_gateways: u64) -> Result<FileBudget, RunError> {
        let (groups, members) = (usize::from(node.group_count), node.members.len());
        let wanted = files_wanted(groups) + of_gateways;
        let files = raise_limit(wanted);
        let least = files_least(groups, members);
        if files < least {
            return Err(RunError::Setup(format!(
                "{files} files may be open at most (ulimit -n), and this node needs {least} or \
                 more: raise the hard limit (ulimit -Hn, or LimitNOFILE= of the service)"
            )));
        }
        Ok(FileBudget { files, wanted, groups, members })
    }

    /// How many connections each group may hold, after reserving `of_gateways` files for the
    /// gateways.
    pub fn connections_per_group(&self, of_gateways: u64) -> usize {
        let FileBudget { files, wanted, groups, members } = *self;
        let files_left = files.saturating_sub(OVERHEAD_FILES + of_gateways);
        let connections_max = connections_within(files_left, groups);
        if connections_max < CONNECTIONS_MAX {
            let ConnectionLimits { clients_max, .. } =
                ConnectionLimits::within(connections_max, members);
            warn!(
                files,
                wanted,
                clients_max,
                "the limit of open files is low, so each group accepts few clients: raise the \
                 hard limit (ulimit -Hn)"
            );
        }
        connections_max
    }
}

/// Raises the limit on open files towards `wanted`, and returns the resulting limit.
fn raise_limit(wanted: u64) -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let mut files = limit.current.unwrap_or(u64::MAX);
    let raised = wanted.min(limit.maximum.unwrap_or(u64::MAX));
    if files < raised {
        match setrlimit(Resource::Nofile, Rlimit { current: Some(raised), ..limit }) {
            Ok(()) => files = raised,
            Err(error) => warn!(%error, "failed to raise the limit of open files"),
        }
    }
    files
}

/// Claims files for a new number of groups, and returns the connections that each may hold. However
/// low the limit is, each group admits a client.
pub(crate) fn divide_again(groups: usize, members: usize, of_gateways: u64) -> usize {
    let files = raise_limit(files_wanted(groups) + of_gateways).saturating_sub(of_gateways);
    connections_within(files.max(files_least(groups, members)) - OVERHEAD_FILES, groups)
}

/// The minimum number of open files with which a node can serve a client. Each group needs
/// connections for its peers, a handshake and the client, as well as its log's files.
fn files_least(groups: usize, members: usize) -> u64 {
    let admits_a_client = |count: &usize| ConnectionLimits::within(*count, members).clients_max > 0;
    let connections =
        (2 * members..CONNECTIONS_MAX).find(admits_a_client).unwrap_or(CONNECTIONS_MAX);
    ((connections + FILES_OF_LOG_LEAST.max(connections)) * groups) as u64 + OVERHEAD_FILES
}

/// The most open files that a node with this many groups can use.
pub fn files_wanted(groups: usize) -> u64 {
    ((CONNECTIONS_MAX + FILES_MAX) * groups) as u64 + OVERHEAD_FILES
}

/// The connections per group when `groups` groups share `files` descriptors. Each log first gets as
/// many as it can use, up to half of its group's share.
fn connections_within(files: u64, groups: usize) -> usize {
    let share = usize::try_from(files).unwrap_or(usize::MAX) / groups;
    (share - FILES_MAX.min(share / 2)).min(CONNECTIONS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_accepted_limit_admits_a_client() {
        for (groups, members) in (1..=15).flat_map(|members| [(1, members), (64, members)]) {
            let connections =
                connections_within(files_least(groups, members) - OVERHEAD_FILES, groups);
            assert!(ConnectionLimits::within(connections, members).clients_max > 0, "{members}");
        }
    }

    #[test]
    fn connections_leave_the_logs_their_files() {
        assert_eq!(connections_within(u64::MAX, 1), CONNECTIONS_MAX);
        let enough = (CONNECTIONS_MAX + FILES_MAX) as u64;
        for groups in [1, 3, 64] {
            let files = enough * groups as u64;
            assert_eq!(connections_within(files, groups), CONNECTIONS_MAX);
            assert_eq!(connections_within(files - 1, groups), CONNECTIONS_MAX - 1);
            assert_eq!(connections_within(200 * groups as u64, groups), 100);
        }
    }
}
