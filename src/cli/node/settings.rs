//! Reads the flags of `loggos serve` from a file and from the environment.
//!
//! `main` adds them to the command line before it is parsed, so every flag is a setting, with the
//! same name, units and checks. A flag overrides a variable, and a variable overrides the file.

use std::ffi::OsString;
use std::fmt::Write;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command};
use toml::{Table, Value};

use crate::cli::args::ServeArgs;
use crate::cli::error::CliError;
use crate::cli::text_file;

/// These flags control how settings are loaded or checked, and are not settings themselves.
const NO_SETTINGS: [&str; 2] = ["config", "check"];

/// In the file, this stands for the folder that holds the file, so that the folder can move.
pub(crate) const CONFIG_FOLDER: &str = "{config}";

/// What the file and the environment add to a command line.
#[derive(Debug, Default)]
pub(crate) struct Settings {
    pub flags: Vec<OsString>,
    /// Every effective value with its source, in the file format of `--config`.
    pub listing: String,
}

fn command() -> Command {
    ServeArgs::augment_args(Command::new("serve"))
}

pub(crate) fn variable_of(name: &str) -> String {
    format!("LOGGOS_{}", name.to_uppercase().replace('-', "_"))
}

/// Reads the settings for `line`, which begins with `serve`.
///
/// # Errors
/// Exit 2, with the name of the file or of the variable that is wrong.
pub(crate) fn load(
    line: &[OsString],
    environment: impl Fn(&str) -> Option<String>,
) -> Result<Settings, CliError> {
    // The parser of the whole line reports wrong flags, and prints the help.
    let Ok(given) = command().ignore_errors(true).try_get_matches_from(line) else {
        return Ok(Settings::default());
    };
    let path = text_of(&given, "config").or_else(|| environment(&variable_of("config")));
    let mut file = path.as_deref().map(read).transpose()?.unwrap_or_default();
    let (path, mut settings) = (path.unwrap_or_default(), Settings::default());
    for flag in command().get_arguments().filter(|flag| !flag.is_hide_set()) {
        let Some(name) = flag.get_long().filter(|name| !NO_SETTINGS.contains(name)) else {
            continue;
        };
        let (id, variable) = (flag.get_id().as_str(), variable_of(name));
        // Paths may contain commas, so a list of directories is not joined like other lists.
        if name == "data"
            && let Some(listed) =
                disks(&given, file.get(name).filter(|_| environment(&variable).is_none()))
        {
            let is_given = given.contains_id(id);
            let flags = listed.iter().map(|data| OsString::from(format!("--data={data}")));
            settings.flags.extend(flags.filter(|_| !is_given));
            let source = if is_given { "flag" } else { path.as_str() };
            settings.listing.push_str(&format!("data = {} # {source}\n", Value::from(listed)));
            file.remove(name);
            continue;
        }
        let in_file = file.remove(name).map(|value| (flag_text(value), &path));
        let found = environment(&variable).map(|value| (value, &variable)).or(in_file);
        if given.value_source(id) == Some(ValueSource::CommandLine) {
            settings.list(name, text_of(&given, id), "flag");
        } else if let Some((value, source)) = found {
            let wrong = |why| CliError::usage(format!("{source}: {why}"));
            settings.flags.extend(as_flag(flag, name, &value).map_err(wrong)?);
            settings.list(name, Some(value), source);
        } else {
            settings.list(name, text_of(&given, id), "default");
        }
    }
    match file.keys().next() {
        None => Ok(settings),
        Some(name) => Err(CliError::usage(format!(
            "{path}: there is no setting `{name}`; settings are named after the flags in `loggos \
             serve --help`"
        ))),
    }
}

impl Settings {
    fn list(&mut self, name: &str, value: Option<String>, source: &str) {
        let typed = |text: String| match text.parse() {
            Ok(value @ (Value::Integer(_) | Value::Boolean(_))) if text == value.to_string() => {
                value
            }
            _ => Value::String(text),
        };
        let written = match value.map(typed) {
            Some(value) => writeln!(self.listing, "{:<48} # {source}", format!("{name} = {value}")),
            None => writeln!(self.listing, "# {name} is not set"),
        };
        written.expect("a string takes any text");
    }
}

fn read(path: &str) -> Result<Table, CliError> {
    let wrong = |why| CliError::usage(format!("{path}: {why}"));
    let text = text_file::read(path.as_ref(), 1 << 20)?;
    let mut table: Table = text.parse().map_err(|error: toml::de::Error| {
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        let line = before.filter(|byte| *byte == b'\n').count() + 1;
        wrong(format!("line {line}: {}", error.message()))
    })?;
    let file = std::path::absolute(path).map_err(|error| wrong(error.to_string()))?;
    let folder = file.parent().unwrap_or(&file).to_string_lossy();
    table.iter_mut().for_each(|(_, value)| expand(value, &folder));
    Ok(table)
}

fn expand(value: &mut Value, folder: &str) {
    match value {
        Value::String(text) => *text = text.replace(CONFIG_FOLDER, folder),
        Value::Array(items) => items.iter_mut().for_each(|item| expand(item, folder)),
        _ => {}
    }
}

/// The data directories, if there are several.
fn disks(given: &ArgMatches, in_file: Option<&Value>) -> Option<Vec<String>> {
    let all: Vec<String> = match given.get_raw("data") {
        Some(values) => values.map(|value| value.to_string_lossy().into_owned()).collect(),
        None => in_file?.as_array()?.iter().cloned().map(flag_text).collect(),
    };
    (all.len() > 1).then_some(all)
}

fn text_of(given: &ArgMatches, id: &str) -> Option<String> {
    Some(given.get_raw(id)?.map(|value| value.to_string_lossy()).collect::<Vec<_>>().join(","))
}

fn flag_text(value: Value) -> String {
    match value {
        Value::String(text) => text,
        Value::Array(items) => items.into_iter().map(flag_text).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

/// Validates a setting and converts it to a flag. Returns `None` for a switch that is off.
fn as_flag(flag: &Arg, name: &str, value: &str) -> Result<Option<OsString>, String> {
    if !flag.get_action().takes_values() {
        return match value {
            "true" | "1" => Ok(Some(format!("--{name}").into())),
            "false" | "0" => Ok(None),
            _ => Err(format!("{name} must be true or false")),
        };
    }
    let text = format!("--{name}={value}");
    match command().try_get_matches_from(["serve", &text]) {
        Err(error) if error.kind() != ErrorKind::MissingRequiredArgument => {
            let error = error.to_string();
            let lines = error.trim_start_matches("error: ").lines().map(str::trim);
            Err(lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join(" "))
        }
        _ => Ok(Some(text.into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load_with(
        flags: &str,
        variables: &[(&str, &str)],
        text: &str,
    ) -> Result<Settings, CliError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        let line = format!("serve --config {} {flags}", file.path().display());
        let line: Vec<OsString> = line.split_whitespace().map(Into::into).collect();
        load(&line, |name| Some(variables.iter().find(|(of, _)| *of == name)?.1.to_owned()))
    }

    #[test]
    fn flags_win_over_variables_and_these_over_the_file() {
        let text = "data = 'd'\npriority = 1\nscrub-days = 1\npin = [0, 2]\nverify-at-start = true";
        let variables = [("LOGGOS_PRIORITY", "2"), ("LOGGOS_SCRUB_DAYS", "2")];
        let settings = load_with("--priority 3", &variables, text).unwrap();
        assert_eq!(
            settings.flags,
            ["--data=d", "--verify-at-start", "--scrub-days=2", "--pin=0,2"]
        );
        let again = load_with("", &[], &settings.listing).unwrap().flags;
        let others = ["--priority=3".into(), "--election-timeout=400".into()];
        assert!(settings.flags.iter().chain(&others).all(|flag| again.contains(flag)), "{again:?}");
    }

    #[test]
    fn several_directories_stay_apart() {
        let listing = load_with("--data a,b --data c", &[], "data = 'd'").unwrap().listing;
        assert_eq!(load_with("", &[], &listing).unwrap().flags[..2], ["--data=a,b", "--data=c"]);
    }

    #[test]
    fn errors_name_their_source() {
        for (variables, text, expected) in [
            (&[][..], "scrub_days = 1", "no setting `scrub_days`"),
            (&[], "check = true", "no setting `check`"),
            (&[], "priority = 1\nio = ", "line 2"),
            (&[], "io = 'fast'", "possible values: uring, posix"),
            (&[], "verify-at-start = 2", "true or false"),
            (&[("LOGGOS_PRIORITY", "256")], "", "LOGGOS_PRIORITY: invalid value '256'"),
        ] {
            let error = load_with("", variables, text).unwrap_err();
            assert!(error.message.contains(expected), "{error}");
        }
    }
}
