//! Parses the command line, and keeps track of which flags the user has actually given.

use std::ffi::OsString;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, CommandFactory, FromArgMatches};
use loggos_loadgen::gateway::Protocol;

use super::bench_hosts::LOAD_FLAGS;
use super::target::{HTTP_PORT, KAFKA_PORT, with_default_port};
use super::{Cli, Command, LockArgs};

/// The innermost subcommand of a command line, with its arguments as they were typed.
pub(crate) struct Invocation {
    /// The words that name the command, such as `log create`.
    pub(crate) name: String,
    pub(crate) definition: clap::Command,
    pub(crate) matches: ArgMatches,
}

impl Invocation {
    pub(crate) fn parse(
        line: impl IntoIterator<Item = impl Into<OsString> + Clone>,
    ) -> Result<(Command, Invocation), clap::Error> {
        let mut root = super::headings::with_headings(Cli::command());
        let matches = root.try_get_matches_from_mut(line)?;
        let mut command = Cli::from_arg_matches(&matches)?.command;
        let typed = Invocation::innermost(&root, matches);
        typed.apply_dependent_defaults(&mut command);
        Ok((command, typed))
    }

    pub(crate) fn innermost(root: &clap::Command, mut matches: ArgMatches) -> Invocation {
        let (mut words, mut definition) = (Vec::new(), root);
        while let Some((word, inner)) = matches.remove_subcommand() {
            definition = definition.find_subcommand(&word).expect("it was just parsed");
            matches = inner;
            words.push(word);
        }
        Invocation { name: words.join(" "), definition: definition.clone(), matches }
    }

    fn apply_dependent_defaults(&self, command: &mut Command) {
        match command {
            Command::Lock(LockArgs { lease, .. }) => {
                lease.wait = self.has("timeout").then_some(lease.at.target.timeout);
            }
            Command::Bench(args) if !args.hosts.hosts.is_empty() => {
                args.hosts.load_flags = load_flags(self)
            }
            Command::Bench(args) if args.protocol != Protocol::Native => {
                let port = if args.protocol == Protocol::Kafka { KAFKA_PORT } else { HTTP_PORT };
                let gateway = |text| with_default_port(text, port).expect("it is valid");
                args.target = self.values("target").map(gateway).collect();
            }
            _ => {}
        }
    }

    /// The arguments on the command line.
    pub(crate) fn given(&self) -> impl Iterator<Item = &Arg> {
        self.definition.get_arguments().filter(|arg| {
            self.matches.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine)
        })
    }

    pub(crate) fn has(&self, id: &str) -> bool {
        self.given().any(|arg| arg.get_id() == id)
    }

    /// An argument's raw values, skipping any that are not UTF-8.
    pub(crate) fn values(&self, id: &str) -> impl Iterator<Item = &str> {
        self.matches.get_raw(id).into_iter().flatten().filter_map(|value| value.to_str())
    }
}

/// The flags that `bench --hosts` passes on to its load generators.
fn load_flags(line: &Invocation) -> Vec<String> {
    let given = line.given().filter(|arg| LOAD_FLAGS.contains(&arg.get_id().as_str()));
    let typed = given.filter_map(|arg| {
        let (long, values) =
            (arg.get_long()?, Vec::from_iter(line.values(arg.get_id().as_str())).join(","));
        Some(if arg.get_action().takes_values() {
            format!("--{long}={values}")
        } else {
            format!("--{long}")
        })
    });
    typed.collect()
}
