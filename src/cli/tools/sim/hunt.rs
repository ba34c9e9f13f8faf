//! `loggos sim --mutants`: runs seeds against each mutant, and reports the mutants that survive.

use loggos_mutants::Mutant;
use loggos_sim::Limits;

use crate::cli::args::SimArgs;
use crate::cli::error::CliError;

const NOT_PLANTED: &str = "this build has no mutants: run `tools/hunt-mutants`";

/// Parses the mutants named by `--mutant`.
pub(super) fn mutants_of(args: &SimArgs) -> Result<Vec<Mutant>, CliError> {
    if !cfg!(feature = "mutants") && !args.mutant.is_empty() {
        return Err(CliError::usage(NOT_PLANTED));
    }
    let named = |name: &String| {
        Mutant::of_name(name).ok_or_else(|| CliError::usage(format!("{name:?} is not a mutant")))
    };
    args.mutant.iter().map(named).collect()
}

/// Always fails, because this build contains no mutants.
#[cfg(not(feature = "mutants"))]
pub(super) fn hunt_mutants(_: &SimArgs, _: &Limits) -> Result<(), CliError> {
    Err(CliError::usage(NOT_PLANTED))
}

/// Runs seeds against each mutant.
///
/// # Errors
/// When a mutant goes undetected.
#[cfg(feature = "mutants")]
pub(super) fn hunt_mutants(args: &SimArgs, limits: &Limits) -> Result<(), CliError> {
    use indicatif::ProgressBar;
    use loggos_sim::campaigns::hunt::{Detection, draw, hunt_all};
    use serde_json::json;

    use crate::cli::error::Exit;
    use crate::cli::output::Output;

    let mut mutants = if args.mutant.is_empty() { hunted() } else { mutants_of(args)? };
    if let Some(count) = args.sample {
        draw(&mut mutants, count, args.seed.unwrap_or_default());
    }
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = args.threads.unwrap_or(cores).min(mutants.len());
    let first = args.seed.unwrap_or(1);
    super::report_panics("");
    let target = crate::cli::stderr::progress_target();
    let bar = ProgressBar::with_draw_target(Some(mutants.len() as u64), target);
    let hunts = hunt_all(&mutants, first, args.budget, threads, limits, &|hunt| {
        bar.suspend(|| note!("{}", line(hunt)));
        bar.inc(1);
    });
    bar.finish_and_clear();
    let mut out = Output::stdout();
    for hunt in &hunts {
        let (by, seed, worlds, found) = match &hunt.caught {
            None => (None, None, None, None),
            Some(Detection::Seed(seed, text)) => (Some("seed"), Some(seed), None, Some(text)),
            Some(Detection::Explorer(worlds, text)) => {
                (Some("explorer"), None, Some(worlds), Some(text))
            }
        };
        if args.json {
            out.json(&json!({ "mutant": hunt.mutant.name(), "family": hunt.mutant.family(),
                "seeds": hunt.seeds, "decisions": hunt.decisions,
                "by": by, "seed": seed, "worlds": worlds, "found": found }))?;
        } else {
            out.line(&line(hunt))?;
        }
    }
    out.flush()?;
    let survived = hunts.iter().filter(|hunt| hunt.caught.is_none()).count();
    match survived {
        0 => Ok(()),
        _ => Err(CliError::new(
            Exit::Found,
            format!("{survived} of {} mutants survived {} seeds", hunts.len(), args.budget),
        )),
    }
}

/// Returns the mutants that the simulator should catch, and prints those left to unit tests.
#[cfg(feature = "mutants")]
fn hunted() -> Vec<Mutant> {
    let is_hunted = |mutant: &Mutant| match loggos_sim::campaigns::hunt::left_to_test(*mutant) {
        None => true,
        Some(test) => {
            let name = mutant.name();
            note!("left to `cargo test --features mutants {test}` in target/mutants: {name}");
            false
        }
    };
    Mutant::ALL.iter().copied().filter(is_hunted).collect()
}

#[cfg(feature = "mutants")]
fn line(hunt: &loggos_sim::campaigns::hunt::Hunt) -> String {
    use loggos_sim::campaigns::hunt::Detection;

    let name = hunt.mutant.name();
    let short = |text: &str| text.chars().take(90).collect::<String>().replace('\n', " ");
    match &hunt.caught {
        Some(Detection::Seed(seed, text)) => {
            format!("caught    {name:<34} after {:>4} seeds ({seed}): {}", hunt.seeds, short(text))
        }
        Some(Detection::Explorer(worlds, text)) => {
            format!("explored  {name:<34} after {worlds:>4} worlds: {}", short(text))
        }
        None => {
            format!("SURVIVED  {name:<34} {} seeds, {} wrong decisions", hunt.seeds, hunt.decisions)
        }
    }
}
