//! `loggos sim --seed S --shrink`: finds the smallest command that still fails in the same check.
//!
//! Each candidate runs in a separate process, so that a panic that aborts it counts as an ordinary
//! failure.

use std::process::Command;

use loggos_sim::Limits;
use loggos_sim::campaigns::shrink::shrink;
use serde_json::Value;

use super::flags_of;
use crate::cli::args::SimArgs;
use crate::cli::error::{CliError, Exit};
use crate::cli::output::Output;

/// The check name used for a panic that produced no report.
const PANIC: &str = "panic";

/// Shrinks a failing seed.
///
/// # Errors
/// Returns the violation with the smallest failing command, or a usage error if the seed passes.
pub(super) fn shrink_seed(seed: u64, args: &SimArgs, limits: &Limits) -> Result<(), CliError> {
    let Some((check, _)) = run_in_child(seed, limits)? else {
        return Err(CliError::usage(format!(
            "seed {seed} does not fail: there is nothing to shrink"
        )));
    };
    let mut broken = None;
    let mut tries = 0;
    let shrunk = shrink(seed, limits, &mut |candidate| {
        tries += 1;
        let result = run_in_child(seed, candidate);
        let fails = matches!(&result, Ok(Some((found, _))) if *found == check);
        let word = if fails { "fails" } else { "holds" };
        note!("{tries:>4} {word}:{}", flags_of(candidate));
        broken = broken.take().or(result.err());
        fails
    });
    if let Some(error) = broken {
        return Err(error);
    }
    let Some((_, text)) = run_in_child(seed, &shrunk.limits)? else {
        return Err(CliError::failed(
            "the smallest run no longer fails: the simulator is not deterministic",
        ));
    };
    let command = format!("loggos sim --seed {seed}{}", flags_of(&shrunk.limits));
    let mut out = Output::stdout();
    if args.json {
        out.json(&serde_json::json!({ "seed": seed, "check": check, "text": text,
            "tries": shrunk.tries, "command": command }))?;
    } else {
        out.line(&command)?;
    }
    out.flush()?;
    Err(CliError::new(
        Exit::Found,
        format!("seed {seed}, after {} tries: {check}: {text}", shrunk.tries),
    ))
}

/// Runs a seed in a child process. Returns the failed check and its message, if any.
fn run_in_child(seed: u64, limits: &Limits) -> Result<Option<(String, String)>, CliError> {
    let failed = |error: std::io::Error| CliError::failed(format!("running a candidate: {error}"));
    let program = std::env::current_exe().map_err(failed)?;
    let mut command = Command::new(program);
    command.args(["sim", "--json", "--threads", "1", "--seed", &seed.to_string()]);
    command.args(words(&flags_of(limits)));
    let output = command.output().map_err(failed)?;
    if output.status.success() {
        return Ok(None);
    }
    if output.status.code() != Some(i32::from(Exit::Found.code())) {
        let (status, stderr) = (output.status, String::from_utf8_lossy(&output.stderr));
        let why = stderr.lines().last().unwrap_or_default();
        return Err(CliError::failed(format!("a candidate ended with {status}: {why}")));
    }
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    Ok(Some(match serde_json::from_slice::<Value>(&output.stdout) {
        Ok(report) => (text(&report["violation"]["check"]), text(&report["violation"]["text"])),
        Err(_) => (PANIC.to_owned(), "the process ended".to_owned()),
    }))
}

/// Splits flags into words as a shell would, keeping quoted text together.
fn words(flags: &str) -> Vec<String> {
    let mut words = Vec::new();
    for (index, part) in flags.split('"').enumerate() {
        match index % 2 {
            0 => words.extend(part.split_whitespace().map(str::to_owned)),
            _ => words.push(part.to_owned()),
        }
    }
    words
}

#[cfg(test)]
mod tests {
    use loggos_sim::parts::fault_class::{Fault, FaultSet};

    use super::*;

    #[test]
    fn flags_are_parted_into_the_words_that_a_shell_makes() {
        let faults = FaultSet::NONE.with(Fault::DiskOldCopy).with(Fault::Kill);
        let limits = Limits { faults, nodes_max: 3, ..Limits::default() };
        let expected = ["--only", "process killed,disk's old copy put back", "--nodes-max", "3"];
        assert_eq!(words(&flags_of(&limits)), expected);
        assert_eq!(words(&flags_of(&Limits::default())), [""; 0]);
        let faults = FaultSet::all().without(Fault::Kill);
        let limits = Limits { faults, ..Limits::default() };
        assert_eq!(words(&flags_of(&limits)), ["--without", "process killed"]);
        let limits = Limits { faults: FaultSet::NONE, ..Limits::default() };
        assert_eq!(words(&flags_of(&limits)), ["--only", "none"]);
    }

    #[test]
    fn every_fault_is_read_as_it_is_written() {
        for fault in Fault::ALL {
            let faults = FaultSet::NONE.with(*fault).with(Fault::Kill);
            let flags = words(&flags_of(&Limits { faults, ..Limits::default() }));
            let pieces: Vec<String> = flags[1].split(',').map(str::to_owned).collect();
            assert_eq!(super::super::faults_of(&pieces).unwrap(), faults, "{pieces:?}");
        }
    }
}
