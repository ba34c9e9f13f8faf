//! `loggos sim --placement`: runs clusters whose replicas move, and prints a coverage summary.

use std::collections::BTreeMap;
use std::time::Instant;

use loggos_sim::Limits;
use loggos_sim::placement::{Count, Summary, run_seeds};
use serde_json::json;

use super::{flags_of, progress_bar, report_panics};
use crate::cli::args::SimArgs;
use crate::cli::error::{CliError, Exit};
use crate::cli::output::Output;

pub(super) fn run(
    args: &SimArgs,
    limits: &Limits,
    (first, runs): (u64, u64),
    threads: usize,
) -> Result<(), CliError> {
    report_panics(" --placement");
    let (bar, began) = (progress_bar(runs, first), Instant::now());
    let tick = |summary: &Summary| {
        bar.set_position(summary.runs);
        bar.set_message(format!("{} failed", summary.failures.len()));
    };
    let Summary { runs, virtual_ms, events, trace_hash, counts, failures } =
        run_seeds(first, runs, threads, args.violations_max.max(1), limits.mutant, &tick);
    bar.finish_and_clear();
    let (virtual_s, real_s) = (virtual_ms as f64 / 1e3, began.elapsed().as_secs_f64());
    let hits = Count::ALL.iter().map(|count| (count.name(), counts.get(*count)));
    let mut out = Output::stdout();
    if args.json {
        let violation = failures.first_key_value().map(|(seed, (violation, _))| {
            json!({ "seed": seed, "check": violation.check, "text": violation.text })
        });
        out.json(&json!({ "first_seed": first, "runs": runs, "virtual_s": virtual_s,
            "real_s": real_s, "events": events, "hits": BTreeMap::from_iter(hits),
            "trace_hash": format!("{trace_hash:016x}"), "violation": violation,
            "failed_seeds": Vec::from_iter(failures.keys()) }))?;
    } else {
        out.line(&format!(
            "{runs} seeds from {first}: {virtual_s:.0} virtual s in {real_s:.1} s on {threads} \
             threads, {events} events"
        ))?;
        for (name, count) in hits {
            out.line(&format!("  {count:>12}  {name}"))?;
        }
        out.line(&format!("trace hash: {trace_hash:016x}"))?;
    }
    out.flush()?;
    let Some((seed, (violation, details))) = failures.first_key_value() else { return Ok(()) };
    note!("\n{details}");
    for (seed, (violation, _)) in failures.iter().skip(1) {
        note!("seed {seed}: {violation}");
    }
    note!("replay: loggos sim --placement --seed {seed}{}", flags_of(limits));
    Err(CliError::new(Exit::Found, format!("seed {seed}: {violation}")))
}
