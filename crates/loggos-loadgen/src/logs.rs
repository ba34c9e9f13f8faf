//! Creates the logs of a workload before it starts, spread over the cluster's groups.
//!
//! Called once for each run, by `bench` or by the coordinator of `agents`.

use std::collections::BTreeSet;
use std::sync::Arc;

use loggos_base::{DEFAULT_LOG_NAME, GroupId, LogConfig, LogId, Position};
use loggos_client::blocking::Client;
use loggos_client::{ClientError, ReadLevel};

use super::run::{RunOptions, ThreadError};

/// Logs whose names begin with this belong to the load generator.
pub const OWN_LOG_PREFIX: &str = "bench-";
/// Logs are created from this many threads, so that the cluster can batch the durable writes.
const CREATORS: usize = 32;

#[derive(Debug, thiserror::Error)]
pub enum LogsError {
    /// Creating the logs or reading their tails failed.
    #[error("cannot set up the benchmark's logs: {0}")]
    Client(#[from] ClientError),
    /// There are fewer connections than groups, and each connection serves only one group.
    #[error("{connections} connections are too few for {groups} groups: raise --connections")]
    Connections {
        connections: usize,
        /// The number of groups that hold the logs.
        groups: usize,
    },
    #[error(transparent)]
    Thread(#[from] ThreadError),
}

/// Creates the workload's logs or reuses existing ones. Checks that each group gets a connection.
///
/// # Errors
/// [`LogsError`]; logs that were made stay.
pub(super) fn create_logs(options: &RunOptions) -> Result<Arc<[LogId]>, LogsError> {
    let logs = make_logs(options)?;
    check_reach(&logs, options.workload.connections)?;
    Ok(logs)
}

/// Where each of `logs` ends.
///
/// # Errors
/// [`LogsError::Client`] when the cluster does not return a tail.
pub(super) fn tails(options: &RunOptions, logs: &[LogId]) -> Result<Vec<Position>, LogsError> {
    let client = Client::connect(options.addresses.clone(), options.credentials.client_options())?;
    let tail = |log: &LogId| Ok(client.of_log(*log).tail(ReadLevel::ReadIndex)?);
    logs.iter().map(tail).collect()
}

/// Checks that there is at least one connection for each group of `logs`.
fn check_reach(logs: &[LogId], connections: usize) -> Result<(), LogsError> {
    let groups = logs.iter().map(|log| log.group()).collect::<BTreeSet<GroupId>>().len();
    if connections < groups { Err(LogsError::Connections { connections, groups }) } else { Ok(()) }
}

fn make_logs(options: &RunOptions) -> Result<Arc<[LogId]>, LogsError> {
    let count = options.workload.logs;
    // This log always exists, so the load needs no permission to create it.
    if options.workload.log.as_deref() == Some(DEFAULT_LOG_NAME) {
        return Ok(Arc::new([LogId(0)]));
    }
    let client = Client::connect(options.addresses.clone(), options.credentials.client_options())?;
    if let Some(name) = &options.workload.log {
        return Ok(Arc::new([client.create_log(&LogConfig::named(name))?]));
    }
    let group_count = client.group_count()?;
    let has_added_groups = client.groups()?.len() > usize::from(group_count);
    let create_log = if has_added_groups { Client::create_spread_log } else { Client::create_log };
    let create = |creator: usize| -> Result<Vec<(usize, LogId)>, ClientError> {
        let mine = (creator..count).step_by(CREATORS);
        mine.map(|index| {
            Ok((index, create_log(&client, &LogConfig::named(&log_name(index, group_count)))?))
        })
        .collect()
    };
    let mut logs = vec![LogId(0); count];
    std::thread::scope(|scope| {
        let creators: Vec<_> =
            (0..CREATORS.min(count)).map(|creator| scope.spawn(move || create(creator))).collect();
        for creator in creators {
            for (index, log) in creator.join().map_err(|_| ThreadError::Panicked)?? {
                logs[index] = log;
            }
        }
        Ok(logs.into())
    })
}

/// Returns a name for log `index`, chosen so that the logs spread evenly over the groups.
fn log_name(index: usize, group_count: u16) -> String {
    let name = format!("{OWN_LOG_PREFIX}{index:04}");
    let wanted = GroupId((index % usize::from(group_count)) as u16);
    let is_there = |name: &String| GroupId::of_log_name(name, group_count) == wanted;
    let more = (0u32..).map(|more| format!("{name}-{more}"));
    let mut names = std::iter::once(name.clone()).chain(more);
    names.find(is_there).expect("names spread over the groups")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_that_do_not_reach_every_group_are_refused() {
        let logs = [(0, 1), (2, 1), (2, 2)];
        let logs = logs.map(|(group, within)| LogId::of_group(GroupId(group), LogId(within)));
        assert!(check_reach(&logs, 2).is_ok());
        let refused = check_reach(&logs, 1);
        let expected = matches!(refused, Err(LogsError::Connections { connections: 1, groups: 2 }));
        assert!(expected, "{refused:?}");
    }
}
