//! The command line: parses flags into options and runs the command. Called only by `main`.
//!
//! Every command ends with an [`Exit`] code. Results go to standard output. Progress, logs and
//! one-line error messages go to standard error.

#[macro_use]
mod stderr;

mod addresses;
mod admin;
pub(crate) mod args;
mod client;
pub(crate) mod error;
pub(crate) mod exposure;
mod kafka_port;
mod lints;
mod logging;
pub(crate) mod node;
pub(crate) mod options;
mod output;
mod process;
mod profiles;
mod text_file;
mod tools;

use std::io::{self, IsTerminal};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use clap::error::ErrorKind;
use rustix::process::Signal;
use signal_hook::consts::SIGHUP;

use args::{Command, Invocation, ServeArgs};
use error::{CliError, Exit};

/// Runs the command that the process was started with.
pub fn main() -> ExitCode {
    stderr::report_panics();
    let code = run_command_line();
    stderr::flush();
    code
}

fn run_command_line() -> ExitCode {
    let line: Vec<_> = std::env::args_os().collect();
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let of_serve = line.get(1..).filter(|rest| rest.starts_with(&["serve".into()]));
    let settings = match of_serve.map(|line| node::settings::load(line, variable)).transpose() {
        Ok(settings) => settings.unwrap_or_default(),
        Err(error) => return exit_code(Err(error)),
    };
    let line = match profiles::expand(line, variable("LOGGOS_PROFILE")) {
        Ok(line) => line,
        Err(error) => return exit_code(Err(error)),
    };
    let (command, invocation) = match Invocation::parse(line.into_iter().chain(settings.flags)) {
        Ok(parsed) => parsed,
        Err(error) => return refuse(&error),
    };
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let names = Vec::from_iter(names.filter(|name| name.starts_with("LOGGOS_")));
    match lints::check(&invocation, &names) {
        Ok(warnings) => warnings.iter().for_each(|text| warning!("{text}")),
        Err(error) => return exit_code(Err(error)),
    }
    let default = match command {
        Command::Serve(_) | Command::Gateway(_) => "info",
        // Simulated nodes would only warn about the injected faults.
        #[cfg(feature = "sim")]
        Command::Sim(_) => "off",
        _ => "warn",
    };
    exit_code(logging::init(default).and_then(|()| run(command, &settings.listing)))
}

fn exit_code(result: Result<ExitCode, CliError>) -> ExitCode {
    match result {
        Ok(code) => code,
        Err(CliError { exit, message }) => {
            if !message.is_empty() {
                note!("loggos: {message}");
            }
            ExitCode::from(exit.code())
        }
    }
}

/// Prints help and version to standard output, and any other clap error as a usage error.
fn refuse(error: &clap::Error) -> ExitCode {
    let asked_for = matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion);
    if !asked_for {
        let text = error.render();
        let text =
            if io::stderr().is_terminal() { text.ansi().to_string() } else { text.to_string() };
        note!("{}", text.trim_end());
        return ExitCode::from(Exit::Usage.code());
    }
    match error.print() {
        Ok(()) => ExitCode::SUCCESS,
        // `loggos --help | head` has shown enough.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(error) => {
            note!("loggos: standard output: {error}");
            ExitCode::from(Exit::Failed.code())
        }
    }
}

fn run(command: Command, settings: &str) -> Result<ExitCode, CliError> {
    let done = match command {
        Command::Lock(args) => return client::locks::lock(&args),
        Command::LockGuard(args) => return client::locks::guard::run(&args),
        Command::Elect(args) => client::locks::elect(&args),
        Command::Kv(command) => client::keys::run(&command),
        Command::Bench(args) => tools::bench::run(&args),
        Command::Dev(args) => node::dev::run(&args),
        Command::Setup(args) => admin::setup::run(&args),
        Command::Format(args) => node::format::run(args),
        Command::Member(args) => admin::membership::run(&args.command),
        Command::Cluster(args) => admin::membership::run_cluster(&args.command),
        Command::Host(command) => admin::placement::run_host(&command),
        Command::Group(command) => admin::placement::run_group(&command),
        Command::Recover(args) => node::recover::run(&args),
        Command::Backup(args) => admin::backup::backup(&args),
        Command::Restore(args) => admin::backup::restore(&args),
        Command::Migrate(args) => admin::migrate::run(&args),
        Command::Init(args) => admin::init::run(&args),
        Command::Serve(args) => run_serve(*args, settings),
        Command::Token(command) => admin::tokens::run(&command),
        Command::Profile(command) => profiles::run(&command),
        Command::Audit(args) => admin::tokens::audit(&args),
        Command::Cert(command) => admin::cert::run(&command),
        Command::Gateway(args) => {
            ignore_hangups()?;
            node::gateway::run(&args)
        }
        Command::Append(args) => client::append::run(&args),
        Command::Read(args) => client::read::run(&args),
        Command::Tail(args) => client::read::tail(&args),
        Command::Transactions(args) => admin::transactions::run(&args),
        Command::Log(args) => client::logs::run(&args),
        Command::Tier(command) => admin::tier::run(&command),
        Command::Trim(args) => client::logs::trim(&args),
        Command::Kafka(command) => admin::kafka::run(&command),
        Command::Status(args) => admin::status::run(&args),
        Command::TransferLeader(args) => admin::transfer_leader::run(&args),
        Command::Inspect(args) => node::inspect::run(&args),
        Command::Doctor(args) => node::doctor::run(&args),
        #[cfg(feature = "sim")]
        Command::Sim(args) => tools::sim::run(&args),
        Command::Generate(what) => tools::generate::run(&what),
    };
    done.map(|()| ExitCode::SUCCESS)
}

fn run_serve(mut args: ServeArgs, settings: &str) -> Result<(), CliError> {
    match args.disk_index {
        Some(index) => node::disks::select(&mut args, index)?,
        None if args.data.len() > 1 => return node::disks::run(&args),
        None => {}
    }
    let security = args.security.clone();
    if args.check {
        return node::serve::check(&args.options()?, &security, settings);
    }
    if let Some(parent) = args.exit_with_parent {
        process::follow_parent(parent, Signal::KILL)?;
    }
    ignore_hangups()?;
    let on_ready: fn() = if args.supervisor.is_some() { node::disks::report_ready } else { || () };
    node::serve::run(&args.options()?, &security, on_ready)
}

/// Ignores SIGHUP, so that a node or gateway survives losing its terminal, even during startup.
fn ignore_hangups() -> Result<(), CliError> {
    let flag = Arc::new(AtomicBool::new(false));
    signal_hook::flag::register(SIGHUP, flag)
        .map(drop)
        .map_err(|error| CliError::failed(format!("cannot ignore SIGHUP: {error}")))
}
