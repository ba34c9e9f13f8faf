//! Named profiles, each a file with the target and the credentials of one cluster.
//!
//! A profile becomes flags before the command line is parsed. Typed flags override it, and it
//! overrides the environment. It holds the paths of secrets, never the secrets themselves.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use clap::{Args, CommandFactory, FromArgMatches};

use super::args::{Cli, Invocation, ProfileCommand, SetProfileArgs, TargetArgs};
use super::error::CliError;
use super::output::Output;
use super::text_file;

const FLAGS: [&str; 5] = ["target", "tls-ca", "tls-cert", "tls-key", "token-file"];
const FILE_BYTES_MAX: u64 = 64 << 10;

/// Maps flag names to their values.
type Profile = BTreeMap<String, String>;

fn folder() -> Result<PathBuf, CliError> {
    let chosen =
        std::env::var_os("XDG_CONFIG_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    let base = chosen.or_else(|| Some(std::env::home_dir()?.join(".config")));
    Ok(base
        .ok_or_else(|| CliError::usage("profiles need HOME or XDG_CONFIG_HOME"))?
        .join("loggos/profiles"))
}

fn path_of(name: &str) -> Result<PathBuf, CliError> {
    if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c)) {
        return Err(CliError::usage(format!(
            "{name:?} is not a valid profile name: use letters, digits, `-`, `_` and `.`"
        )));
    }
    Ok(folder()?.join(format!("{name}.toml")))
}

fn existing(name: &str) -> Result<PathBuf, CliError> {
    let missing =
        || CliError::usage(format!("there is no profile {name:?}; see `loggos profile list`"));
    Some(path_of(name)?).filter(|path| path.exists()).ok_or_else(missing)
}

fn read(path: &Path) -> Result<Profile, CliError> {
    let profile = toml::from_str::<Profile>(&text_file::read(path, FILE_BYTES_MAX)?);
    let profile = profile.map_err(|error| CliError::file(path, error.message()))?;
    match profile.keys().find(|key| !FLAGS.contains(&key.as_str())) {
        Some(key) => {
            Err(CliError::file(path, format!("`{key}` is not one of {}", FLAGS.join(", "))))
        }
        // Otherwise the command would go to whichever cluster the environment names.
        None if !profile.contains_key("target") => {
            Err(CliError::file(path, "the profile has no target"))
        }
        None => Ok(profile),
    }
}

/// Fails if the profile exists. Replacing it would send its commands to another cluster.
pub(super) fn require_unused(name: &str) -> Result<(), CliError> {
    if path_of(name)?.exists() {
        return Err(CliError::usage(format!(
            "the profile {name:?} exists: choose another name, or use `loggos profile delete`"
        )));
    }
    Ok(())
}

/// The target and the credentials of a profile.
pub(super) fn target(name: &str) -> Result<TargetArgs, CliError> {
    let flags =
        read(&existing(name)?)?.into_iter().map(|(long, value)| format!("--{long}={value}"));
    let command = TargetArgs::augment_args(clap::Command::new("profile").no_binary_name(true));
    let parsed = command.try_get_matches_from(flags);
    parsed.and_then(|matches| TargetArgs::from_arg_matches(&matches)).map_err(CliError::usage)
}

/// The variables that choose a cluster or an identity, each with the profile's flag that does too.
const RIVAL_VARIABLES: [(&str, &str); 3] = [
    ("LOGGOS_TARGET", "target"),
    ("LOGGOS_TOKEN", "token-file"),
    ("LOGGOS_TOKEN_FILE", "token-file"),
];

/// Adds the flags of the profile that `line` names, or else of the `default` one.
pub(super) fn expand(
    mut line: Vec<OsString>,
    default: Option<String>,
) -> Result<Vec<OsString>, CliError> {
    // The profile may supply a required flag. Other mistakes are reported by the real parse.
    let mut root = Cli::command().ignore_errors(true);
    let Ok(matches) = root.try_get_matches_from_mut(&line) else { return Ok(line) };
    let typed = Invocation::innermost(&root, matches);
    let flag =
        |long: &str| typed.definition.get_arguments().find(|arg| arg.get_long() == Some(long));
    let reads_variables = flag("target").is_some_and(|arg| arg.get_env().is_some());
    let name = match flag("profile") {
        Some(_) if typed.has("profile") => typed.values("profile").next().map(str::to_owned),
        // A token must not be sent to another cluster just because a variable is set.
        Some(_) if reads_variables && !typed.has("target") => default,
        _ => None,
    };
    let Some(name) = name else { return Ok(line) };
    let profile = read(&existing(&name)?)?;
    for (variable, long) in RIVAL_VARIABLES.into_iter().filter(|_| !typed.has("profile")) {
        let given = std::env::var(variable).ok().filter(|value| !value.is_empty());
        let is_typed = flag(long).is_none_or(|arg| typed.has(arg.get_id().as_str()));
        if !is_typed && given.zip(profile.get(long)).is_some_and(|(given, own)| given != *own) {
            return Err(CliError::usage(format!(
                "{variable} contradicts the profile {name:?} of LOGGOS_PROFILE: unset one of them, \
                 or add --profile or --{long}"
            )));
        }
    }
    let unset = profile
        .into_iter()
        .chain([("profile".to_owned(), name)])
        .filter(|(long, _)| flag(long).is_some_and(|arg| !typed.has(arg.get_id().as_str())));
    let at = 1 + typed.name.split(' ').count();
    line.splice(at..at, unset.map(|(long, value)| format!("--{long}={value}").into()));
    Ok(line)
}

pub(super) fn run(command: &ProfileCommand) -> Result<(), CliError> {
    match command {
        ProfileCommand::Set(args) => set(args),
        ProfileCommand::List => list(),
        ProfileCommand::Delete { name } => {
            let path = existing(name)?;
            fs::remove_file(&path).map_err(|error| CliError::file(&path, error))
        }
    }
}

pub(super) fn set(args: &SetProfileArgs) -> Result<(), CliError> {
    let path = path_of(&args.name)?;
    let mut profile = if path.exists() { read(&path)? } else { Profile::new() };
    if !args.target.is_empty() {
        profile.insert(
            "target".to_owned(),
            Vec::from_iter(args.target.iter().map(ToString::to_string)).join(","),
        );
    } else if profile.is_empty() {
        return Err(CliError::usage("a new profile needs --target"));
    }
    for (flag, file) in
        FLAGS[1..].iter().zip([&args.tls_ca, &args.tls_cert, &args.tls_key, &args.token_file])
    {
        let Some(file) = file else { continue };
        let absolute = fs::metadata(file).and_then(|_| std::path::absolute(file));
        profile.insert(
            (*flag).to_owned(),
            absolute.map_err(|error| CliError::file(file, error))?.display().to_string(),
        );
    }
    let (text, new) =
        (toml::to_string(&profile).map_err(CliError::failed)?, path.with_extension("new"));
    let written = fs::create_dir_all(folder()?)
        .and_then(|()| fs::write(&new, text))
        .and_then(|()| fs::rename(&new, &path));
    written.map_err(|error| CliError::file(&path, error))
}

fn list() -> Result<(), CliError> {
    let files = fs::read_dir(folder()?).into_iter().flatten().flatten().map(|file| file.path());
    let mut paths = Vec::from_iter(files.filter(|path| path.extension() == Some("toml".as_ref())));
    paths.sort();
    let (mut output, mut outcome) = (Output::stdout(), Ok(()));
    for path in paths {
        let flags = match read(&path) {
            Ok(profile) => {
                String::from_iter(profile.iter().map(|(flag, value)| format!(" --{flag} {value}")))
            }
            Err(error) => {
                outcome = Err(error);
                continue;
            }
        };
        output.line(&format!("{}:{flags}", path.file_stem().unwrap_or_default().display()))?;
    }
    output.flush().and(outcome)
}
