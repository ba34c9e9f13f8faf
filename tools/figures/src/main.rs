//! Measures Loggos and keeps the figures: see README.md beside Cargo.toml.

use std::process::ExitCode;

use clap::Parser;

mod args;
mod cli;
mod compare;
mod error;
mod failover;
mod hosts;
mod local;
mod matrix;
mod os;
#[cfg(feature = "peers")]
mod peers;
mod predict;
mod report;
mod results;
mod scenarios;

use cli::{Cli, Command};
use error::Error;
use os::host;
use report::page;

fn main() -> ExitCode {
    match run(Cli::parse().command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("figures: {error}");
            ExitCode::from(error.exit())
        }
    }
}

fn run(command: Command) -> Result<(), Error> {
    match command {
        Command::Matrix(args) => matrix::run(&args, &host::watch_signals()?),
        #[cfg(feature = "peers")]
        Command::Peers(args) => peers::run(&args, &host::watch_signals()?),
        #[cfg(feature = "peers")]
        Command::Drive(args) => peers::system::run_drive(&args, &host::watch_signals()?),
        #[cfg(not(feature = "peers"))]
        Command::Peers(_) | Command::Drive(_) => Err(Error::without_peers()),
        Command::Bench { .. } => {
            loggos_bench::hosts::supervise().map_err(Error::system("supervising"))
        }
        Command::Predict(args) => predict::run(&args),
        Command::Hosts(args) => hosts::run(&args, &host::watch_signals()?),
        Command::Failover(args) => failover::run(&args, &host::watch_signals()?),
        Command::Gateway(args) => scenarios::gateway::run(&args, &host::watch_signals()?),
        Command::Security(args) => scenarios::security::run(&args, &host::watch_signals()?),
        #[cfg(feature = "keys")]
        Command::Keys(args) => scenarios::keys::run(&args, &host::watch_signals()?),
        Command::Members(args) => scenarios::members::run(&args, &host::watch_signals()?),
        Command::Life(args) => scenarios::life::run(&args, &host::watch_signals()?),
        Command::Reuse(args) => scenarios::reuse::run(&args, &host::watch_signals()?),
        Command::Builds(args) => scenarios::builds::run(&args, &host::watch_signals()?),
        Command::Pairs(args) => scenarios::pairs::run(&args, &host::watch_signals()?),
        Command::Compare(args) => compare::run(&args),
        Command::Plot(args) => report::regenerate(&args.dir),
        Command::Page(args) => page::run(&args),
    }
}
