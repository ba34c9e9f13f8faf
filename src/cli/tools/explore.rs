//! `loggos sim --explore`: visits every reachable state of each small world, within the full
//! bounds. Stops at the first violation and prints its schedule.

use std::time::Instant;

use indicatif::ProgressBar;
use loggos_sim::explore::{Bounds, Report, explore};
use serde_json::json;

use crate::cli::args::SimArgs;
use crate::cli::error::{CliError, Exit};
use crate::cli::output::Output;
use crate::cli::stderr::progress_target;

/// Explores the small worlds that the flags choose.
pub(crate) fn run(args: &SimArgs) -> Result<(), CliError> {
    let mut out = Output::stdout();
    let mut worlds = Bounds::full();
    worlds.retain(|(name, _)| name.contains(&args.worlds));
    if worlds.is_empty() {
        return Err(CliError::usage(format!("no world's name contains {:?}", args.worlds)));
    }
    let count = worlds.len();
    for (index, (name, bounds)) in worlds.into_iter().enumerate() {
        let bar = ProgressBar::new_spinner();
        bar.set_draw_target(progress_target());
        bar.set_message(format!("{} of {count}: {name}", index + 1));
        let began = Instant::now();
        let report = explore(&bounds, &mut |progress| {
            bar.tick();
            bar.set_message(format!(
                "{} of {count}: {name}: {} worlds, {} to look at, depth {}",
                index + 1,
                progress.worlds,
                progress.waiting,
                progress.depth
            ));
        });
        bar.finish_and_clear();
        let seconds = began.elapsed().as_secs_f64();
        if args.json {
            out.json(&json_of(name, &report, seconds))?;
        } else {
            out.line(&format!("{name} ({seconds:.0} s)\n  {report}"))?;
        }
        out.flush()?;
        if report.violation.is_some() {
            return Err(CliError::new(Exit::Found, format!("{name}: a violation")));
        }
        if !report.complete {
            let why = "it has more states than its bound allows, so the result is inconclusive";
            return Err(CliError::failed(format!("{name}: {why}")));
        }
    }
    Ok(())
}

fn json_of(name: &str, report: &Report, seconds: f64) -> serde_json::Value {
    let [one, two] = report.worlds_chosen;
    json!({
        "name": name,
        "complete": report.complete,
        "worlds": report.worlds,
        "worlds_one_chosen": one,
        "worlds_two_chosen": two,
        "steps": report.steps,
        "combinations": report.combinations,
        "replica_states": report.replica_states,
        "messages": report.messages,
        "depth": report.depth,
        "seconds": seconds,
        "violation": report.violation.as_ref().map(|violation| json!({
            "what": violation.what,
            "schedule": violation.schedule,
        })),
    })
}
