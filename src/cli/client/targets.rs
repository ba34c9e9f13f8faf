//! Connects to the cluster given by `--target`, and looks up the log given by `--log`.
//!
//! Used by every client command. An error here explains what is wrong with the flag, and means that
//! nothing was changed.

use std::io::{ErrorKind, IsTerminal};
use std::net::TcpStream;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use loggos_base::{DEFAULT_LOG_NAME, GroupId, LogId};
use loggos_client::blocking::Client;
use loggos_client::kv::KeySpace;
use loggos_client::{ClientError, ClientOptions, LogStatus, MemberRole, NodeStatus, ReadLevel};

use crate::cli::admin::members::HostPort;
use crate::cli::args::{LogNameArgs, SpaceArgs, TARGET_DEFAULT, TargetArgs};
use crate::cli::error::CliError;
use crate::cli::exposure::InsecureArgs;

const QUIET_WAIT: Duration = Duration::from_millis(300);

/// Connects to the cluster that the flags name.
///
/// # Errors
/// Exit 2 when no node can be reached or all refuse.
pub(crate) fn connect(args: &TargetArgs) -> Result<Client, CliError> {
    connect_with(args, |options| options)
}

/// As [`connect`], for a command that must work while clients use up the nodes' connections.
pub(crate) fn connect_for_control(args: &TargetArgs) -> Result<Client, CliError> {
    connect_with(args, ClientOptions::for_control)
}

/// As [`connect_for_control`], also where the cluster is not founded yet.
pub(crate) fn connect_to_blank(args: &TargetArgs) -> Result<Client, CliError> {
    // The founding node replies only after every member has responded, so allow a long silence.
    let stall_timeout = args.timeout;
    connect_with(args, |options| ClientOptions {
        allow_blank: true,
        stall_timeout,
        ..options.for_control()
    })
}

/// Whether the node that has sent `status` is a witness.
pub(super) fn is_witness(status: &NodeStatus) -> bool {
    status.members.iter().any(|own| own.id == status.node && own.role == MemberRole::Witness)
}

/// As [`connect`], but stays with the nodes that the flags name: their replicas are read. If
/// only witnesses answer there, which keep no records, the client moves to another member.
pub(crate) fn connect_pinned(args: &TargetArgs) -> Result<Client, CliError> {
    let client = connect_with(args, |options| ClientOptions { pin_to_targets: true, ..options })?;
    let has_records = |target: &HostPort| {
        client.status_of(&target.to_string()).is_ok_and(|status| !is_witness(&status))
    };
    // A cluster with placement has no witnesses, and its group 0 may be down.
    let is_placed = client.block_on(async |client| client.known_map().is_some());
    if !is_placed
        && client.status().is_ok_and(|status| is_witness(&status))
        && !args.target.iter().any(has_records)
    {
        return connect(args);
    }
    Ok(client)
}

pub(crate) fn connect_with(
    args: &TargetArgs,
    adjust: impl FnOnce(ClientOptions) -> ClientOptions,
) -> Result<Client, CliError> {
    let targets = args.target.iter().map(ToString::to_string);
    let _notice = explain_wait(args);
    Client::connect(targets, adjust(options_of(args)?))
        // Backups copy the placeholders, and `read` has its own way to report them.
        .map(Client::with_lost_records)
        .map_err(|error| unreachable_targets(&args.target, &error))
}

/// Builds the client options from the flags, and checks that a target resolves.
fn options_of(args: &TargetArgs) -> Result<ClientOptions, CliError> {
    let credentials = args.credentials.load()?;
    InsecureArgs::default().check_token_route(&credentials, &args.target)?;
    let options = credentials.client_options();
    look_up(&args.target, args.timeout)?;
    Ok(ClientOptions { operation_timeout: args.timeout, ..options })
}

/// Runs `work` with the key space that the flags name, on an event loop that also renews leases.
///
/// # Errors
/// As [`connect`], and those of `work`.
pub(crate) fn with_key_space<T>(
    args: &SpaceArgs,
    work: impl AsyncFnOnce(KeySpace) -> Result<T, CliError>,
) -> Result<T, CliError> {
    connect(&args.target)?.block_on(async |client| {
        work(KeySpace::open(client, &args.space).await.map_err(CliError::usage)?).await
    })
}

/// The error for a cluster that has not accepted a connection.
pub(crate) fn unreachable_targets(targets: &[impl ToString], error: &ClientError) -> CliError {
    let targets = Vec::from_iter(targets.iter().map(ToString::to_string)).join(", ");
    // Show the underlying cause, because a timeout after retries need not mean that nothing
    // replied.
    let why = match error {
        ClientError::Unavailable { why } => why.clone(),
        error => error.to_string(),
    };
    let why = why.strip_prefix(&format!("{targets}: ")).unwrap_or(&why);
    let hint = if targets == TARGET_DEFAULT { " `loggos dev` starts a cluster here" } else { "" };
    CliError::usage(format!(
        "no connection to {targets}: {why}; are the nodes running, and is --target right?{hint}"
    ))
}

/// At a terminal, says why a command is waiting. Scripts start nodes and use them at once, so a
/// closed port is no error yet. Dropping the result cancels the notice.
fn explain_wait(args: &TargetArgs) -> mpsc::Sender<()> {
    let ((connecting, done), TargetArgs { target, timeout, .. }) = (mpsc::channel(), args.clone());
    let is_closed = |at: &HostPort| {
        TcpStream::connect(at.to_string())
            .is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    };
    if std::io::stderr().is_terminal() {
        _ = std::thread::Builder::new().spawn(move || {
            if done.recv_timeout(QUIET_WAIT) == Err(RecvTimeoutError::Timeout)
                && target.iter().all(is_closed)
            {
                note!("loggos: nothing listens on {}; retrying for {timeout:?}", target[0]);
            }
        });
    }
    connecting
}

/// A client of the log that the flags name.
///
/// # Errors
/// Exit 3 if the log does not exist.
pub(crate) fn select_log(client: Client, log: &LogNameArgs) -> Result<Client, CliError> {
    if log.name() == DEFAULT_LOG_NAME {
        return Ok(client);
    }
    let found = find_log(&client, log.name())?;
    Ok(client.of_log(LogId(found.log)))
}

/// As [`select_log`], for a read at `level`: a local read must not wait for a quorum.
pub(crate) fn select_log_at(
    client: Client,
    log: &LogNameArgs,
    level: ReadLevel,
) -> Result<Client, CliError> {
    if level != ReadLevel::Local || log.name() == DEFAULT_LOG_NAME {
        return select_log(client, log);
    }
    if let Some(found) = client.find_log(log.name(), level).map_err(CliError::failed)? {
        return Ok(client.of_log(LogId(found.log)));
    }
    // The log may have been created a moment ago. Only a leader can tell.
    let group = GroupId::of_log_name(log.name(), client.group_count().map_err(CliError::failed)?);
    let status = client.of_group(group).status().map_err(CliError::failed)?;
    if status.leader.is_some() {
        return select_log(client, log);
    }
    let (node, name) = (status.node, log.name());
    Err(CliError::failed(format!("there is no log {name:?} on node {node}, which knows no leader")))
}

/// The log of this name.
///
/// # Errors
/// Exit 3 if the log does not exist.
pub(crate) fn find_log(client: &Client, name: &str) -> Result<LogStatus, CliError> {
    let found = client.find_log(name, ReadLevel::ReadIndex).map_err(CliError::failed)?;
    found.ok_or_else(|| missing_log(name))
}

pub(crate) fn missing_log(name: &str) -> CliError {
    CliError::failed(format!("there is no log {name:?}; `loggos log create {name}` creates one"))
}

/// Fails if no target's name resolves. The client would retry until its timeout, because cluster
/// names can come and go, but in a flag such a name is probably a typo. A slow resolver is not an
/// error here.
///
/// # Errors
/// Exit 2, with the resolver's error for each target.
pub(crate) fn look_up(targets: &[HostPort], timeout: Duration) -> Result<(), CliError> {
    let (answer, answers) = mpsc::channel();
    let owned = targets.to_vec();
    // The thread may outlive this call: a look-up cannot be cancelled.
    let asks = move || {
        let found = owned.iter().map(|target| target.resolve_all().map(drop));
        found.take_while(|found| answer.send(found.clone()).is_ok()).for_each(drop);
    };
    let thread = std::thread::Builder::new().name("loggos-targets".to_owned()).spawn(asks);
    thread.map_err(|error| CliError::failed(format!("cannot start a thread: {error}")))?;
    let deadline = Instant::now() + timeout;
    let mut failures = Vec::new();
    loop {
        match answers.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(Err(error)) => failures.push(error.to_string()),
            Ok(Ok(())) | Err(RecvTimeoutError::Timeout) => return Ok(()),
            Err(RecvTimeoutError::Disconnected) => {
                return Err(CliError::usage(format!(
                    "{}; is --target right?",
                    failures.join("; ")
                )));
            }
        }
    }
}
