//! `loggos bench null` and `loggos bench agent`: benchmark helpers that run until they are stopped.
//!
//! Each prints its listening address as one line on standard output, for the parent to read.

use std::net::{TcpListener, ToSocketAddrs};
use std::sync::atomic::AtomicBool;

use loggos_loadgen::null::NullServer;
use loggos_loadgen::null::process::LISTENING;
use loggos_loadgen::{agents, scratch};
use loggos_tls::Protection;

use crate::cli::args::{AgentArgs, JanitorArgs, ListenArgs};
use crate::cli::error::CliError;
use crate::cli::exposure::is_loopback;
use crate::cli::node::backend;
use crate::cli::output::Output;
use crate::cli::process::follow_parent;

/// Runs a null server until the process is ended.
pub(super) fn null(args: &ListenArgs) -> Result<(), CliError> {
    let open = Protection { has_tls: false, has_tokens: false };
    let listener = listen(args, open, "listen on loopback")?;
    let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    // Leave half of the cores for a load generator on the same host.
    let server = NullServer::start(listener, (cpus / 2).max(1)).map_err(|error| {
        CliError::failed(format!("the null server's threads cannot be started: {error}"))
    })?;
    say_address(server.address())?;
    server.wait();
    Err(CliError::failed("the null server has exited"))
}

/// Runs a load agent for remote coordinators until the process is stopped.
pub(super) fn agent(AgentArgs { listen: args, credentials }: &AgentArgs) -> Result<(), CliError> {
    let has_tls = credentials.tls_files()?.is_some_and(|files| files.own.is_some());
    let credentials = credentials.load()?;
    let protection = Protection { has_tls, has_tokens: credentials.token.is_some() };
    let listener = listen(args, protection, "use --tls-cert and --token-file")?;
    super::permit_files(0);
    let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let address = listener.local_addr().map_err(CliError::failed)?;
    say_address(address)?;
    let io = backend::choose(None, |why| note!("{why}"));
    agents::serve(&listener, cpus, io, credentials, &AtomicBool::new(false), |line| note!("{line}"))
        .map_err(|error| CliError::failed(format!("--listen {}: {error}", args.listen)))
}

/// Removes the temporary directory of a killed benchmark.
pub(super) fn janitor(args: &JanitorArgs) -> Result<(), CliError> {
    scratch::watch(&args.folder, std::io::stdin(), scratch::REMOVE_MAX).map_err(CliError::failed)
}

fn listen(
    args: &ListenArgs,
    protection: Protection,
    remedy: &str,
) -> Result<TcpListener, CliError> {
    if let Some(parent) = args.exit_with_parent {
        follow_parent(parent, rustix::process::Signal::KILL)?;
    }
    let unusable = |error| CliError::usage(format!("--listen {}: {error}", args.listen));
    let addresses = Vec::from_iter(args.listen.to_socket_addrs().map_err(unusable)?);
    let exposed = (!addresses.iter().all(is_loopback)).then(|| args.listen.clone());
    args.insecure.check(exposed, protection, remedy)?;
    TcpListener::bind(&addresses[..]).map_err(unusable)
}

fn say_address(address: std::net::SocketAddr) -> Result<(), CliError> {
    let mut output = Output::stdout();
    output.line(&format!("{LISTENING}{address}"))?;
    output.flush()
}
