//! `loggos sim`: runs a simulation for each seed, shows progress and prints a coverage summary. By
//! default it stops at the first violation and prints everything needed to replay it.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs::File;
use std::io::BufWriter;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use indicatif::{ProgressBar, ProgressStyle};
use serde_json::{Value, json};

use crate::cli::args::SimArgs;
use crate::cli::error::{CliError, Exit};
use crate::cli::output::Output;
use loggos_sim::campaigns::spread::Spread;
use loggos_sim::parts::coverage::Counter;
use loggos_sim::parts::fault_class::{Fault, FaultSet};
use loggos_sim::{Finding, Focus, Limits, Report, Summary, run_seeds};

mod datacentres;
mod hunt;
mod placement;
mod shrink;

const RUNS_DEFAULT: u64 = 100;
/// The minimum number of runs at which gaps in coverage are worth reporting.
const RUNS_ENOUGH: u64 = 1000;

/// The value of `--only` that disables all faults.
const NO_FAULT: &str = "none";

/// Runs the seeds that the flags choose.
pub(crate) fn run(args: &SimArgs) -> Result<(), CliError> {
    if args.explore {
        return super::explore::run(args);
    }
    if !args.datacentres.is_empty() {
        return datacentres::run(args);
    }
    let limits = limits(args)?;
    if args.mutants {
        return hunt::hunt_mutants(args, &limits);
    }
    if args.shrink {
        let seed = args.seed.ok_or_else(|| CliError::usage("--shrink needs the --seed"))?;
        return shrink::shrink_seed(seed, args, &limits);
    }
    let first = args.seed.unwrap_or_else(seed_of_clock);
    let runs = args.runs.unwrap_or(if args.seed.is_some() { 1 } else { RUNS_DEFAULT });
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = args.threads.unwrap_or(cores);
    if args.placement {
        return placement::run(args, &limits, (first, runs), threads);
    }
    report_panics("");
    let bar = progress_bar(runs, first);
    let began = Instant::now();
    let told = Mutex::new(BTreeSet::new());
    let summary =
        run_seeds(first, runs, threads, args.violations_max.max(1), &limits, &|summary| {
            // Report failing seeds immediately, so that they can be examined during a long run.
            let mut told = told.lock().expect("nothing panics while it is held");
            for (seed, violation) in
                summary.violations.iter().filter(|(seed, _)| told.insert(**seed))
            {
                bar.suspend(|| note!("seed {seed}: {violation}"));
            }
            bar.set_position(summary.runs);
            bar.set_message(format!("{:.0} virtual s", summary.virtual_s));
        });
    bar.finish_and_clear();
    let real_s = began.elapsed().as_secs_f64();
    let mut out = Output::stdout();
    if args.json {
        out.json(&json_of(&summary, first, real_s))?;
    } else {
        out.write(text_of(&summary, first, real_s, threads).as_bytes())?;
    }
    out.flush()?;
    match &summary.failure {
        None => Ok(()),
        Some(report) => Err(fail(report, args, &limits)),
    }
}

fn seed_of_clock() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    now.as_secs() * 1_000_000
}

fn limits(args: &SimArgs) -> Result<Limits, CliError> {
    let mut limits = Limits::default();
    if !args.only.is_empty() {
        limits.faults = faults_of(&args.only)?;
    }
    limits.faults = faults_of(&args.without)?.iter().fold(limits.faults, FaultSet::without);
    limits.repeated = faults_of(&args.repeat)?;
    limits.focus = args.focus.as_deref().map(focus_of).transpose()?;
    let at_least_one = |value: Option<usize>, default| value.unwrap_or(default).max(1);
    limits.nodes_max = at_least_one(args.nodes_max, limits.nodes_max);
    limits.clients_max = at_least_one(args.clients_max, limits.clients_max);
    limits.operations_max = args.operations_max.unwrap_or(limits.operations_max);
    limits.strikes_max = args.strikes_max.unwrap_or(limits.strikes_max);
    if !args.mutants {
        limits.mutant = match hunt::mutants_of(args)?.as_slice() {
            [] => None,
            [mutant] => Some(*mutant),
            _ => {
                return Err(CliError::usage(
                    "give a single --mutant, or add --mutants to check several",
                ));
            }
        };
    }
    Ok(limits)
}

/// The faults in a list that was split at its commas. Some names contain a comma themselves.
fn faults_of(pieces: &[String]) -> Result<FaultSet, CliError> {
    let (mut faults, mut rest) = (FaultSet::NONE, pieces);
    while let Some(first) = rest.first() {
        let begins_rest = |name: &str| {
            let parts = name.split(',').map(str::trim);
            parts.eq(rest.iter().map(|piece| piece.trim()).take(name.split(',').count()))
        };
        if let Some(fault) = Fault::ALL.iter().find(|fault| begins_rest(fault.name())) {
            faults = faults.with(*fault);
            rest = &rest[fault.name().split(',').count()..];
        } else if first == NO_FAULT {
            rest = &rest[1..];
        } else {
            return Err(CliError::usage(format!("{first:?} is not a known fault")));
        }
    }
    Ok(faults)
}

fn focus_of(name: &str) -> Result<Focus, CliError> {
    Focus::ALL.iter().copied().find(|focus| focus.name() == name).ok_or_else(|| {
        let names: Vec<&str> = Focus::ALL.iter().map(|focus| focus.name()).collect();
        CliError::usage(format!("{name:?} is not a focus: use one of {}", names.join(", ")))
    })
}

/// Installs a panic hook that reports the seed if panics abort. Caught panics become violations.
/// `flags` are added to the command that replays the seed.
fn report_panics(flags: &'static str) {
    let before = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        match loggos_sim::run::running() {
            Some(seed) if cfg!(panic = "abort") => {
                note!("loggos: seed {seed} panics: {info}");
                note!("replay: loggos sim{flags} --seed {seed}");
                crate::cli::stderr::flush();
                std::process::exit(i32::from(Exit::Found.code()));
            }
            // The panic is caught and reported as a violation.
            Some(seed) => tracing::error!(seed, "{info}"),
            None => before(info),
        }
    }));
}

fn progress_bar(runs: u64, first: u64) -> ProgressBar {
    let bar = ProgressBar::with_draw_target(Some(runs), crate::cli::stderr::progress_target());
    let style = ProgressStyle::with_template("{bar:30} {pos}/{len} seeds, {msg}, {eta} left");
    if let Ok(style) = style {
        bar.set_style(style);
    }
    bar.println(format!("seeds {first} to {}", first.wrapping_add(runs.saturating_sub(1))));
    bar
}

fn text_of(summary: &Summary, first: u64, real_s: f64, threads: usize) -> String {
    let mut text = String::new();
    // Writing to a string cannot fail.
    let _ = writeln!(
        text,
        "{} seeds from {first}: {:.0} virtual s in {real_s:.1} s on {threads} threads \
         ({:.2} s per 10 virtual s and core), {} events, {} operations, {} slots",
        summary.runs,
        summary.virtual_s,
        real_s * threads as f64 / summary.virtual_s.max(1e-9) * 10.0,
        summary.events,
        summary.operations,
        summary.slots,
    );
    let mut heading = "";
    for counter in Counter::all() {
        if counter.heading() != heading {
            heading = counter.heading();
            let _ = writeln!(text, "{heading}:");
        }
        let _ = writeln!(text, "  {:>12}  {}", summary.coverage.get(counter), counter.name());
    }
    let _ = writeln!(text, "disks:");
    for (name, count) in summary.coverage.disk() {
        let _ = writeln!(text, "  {count:>12}  {name}");
    }
    let _ = writeln!(text, "progress after healing: {}", text_of_spread(&summary.progress));
    let standstill = text_of_spread(&summary.standstill);
    let _ = writeln!(text, "appends stood still under a healthy quorum: {standstill}");
    let _ = writeln!(text, "trace hash: {:016x}", summary.trace_hash);
    if summary.runs >= RUNS_ENOUGH {
        let missed: Vec<&str> = summary.coverage.never_hit().collect();
        let _ = writeln!(text, "never hit: {}", missed.join(", "));
        let rare = summary.coverage.rarely_hit(summary.runs);
        let rare: Vec<String> = rare.map(|(name, count)| format!("{name} ({count})")).collect();
        let _ = writeln!(text, "hit less than 300 times in 3,000 runs: {}", rare.join(", "));
    }
    text
}

fn json_of(summary: &Summary, first: u64, real_s: f64) -> Value {
    let hits: serde_json::Map<String, Value> = Counter::all()
        .map(|counter| (counter.name().to_owned(), json!(summary.coverage.get(counter))))
        .chain(summary.coverage.disk().map(|(name, count)| (name.to_owned(), json!(count))))
        .collect();
    let never_hit: Vec<&str> = summary.coverage.never_hit().collect();
    let rarely_hit: serde_json::Map<String, Value> = summary
        .coverage
        .rarely_hit(summary.runs)
        .map(|(name, count)| (name.to_owned(), json!(count)))
        .collect();
    let failure = summary.failure.as_ref().and_then(|report| {
        let finding = report.violation.as_ref()?;
        Some(json!({ "seed": report.seed, "check": finding.violation.check,
            "text": finding.violation.text }))
    });
    json!({ "first_seed": first, "runs": summary.runs, "virtual_s": summary.virtual_s,
        "real_s": real_s, "events": summary.events, "operations": summary.operations,
        "slots": summary.slots, "worlds_by_nodes": summary.worlds, "hits": hits,
        "never_hit": never_hit, "rarely_hit": rarely_hit,
        "progress": json_of_spread(&summary.progress),
        "standstill": json_of_spread(&summary.standstill),
        "trace_hash": format!("{:016x}", summary.trace_hash),
        "violation": failure, "failed_seeds": summary.violations.keys().collect::<Vec<_>>() })
}

/// The percentiles reported for durations, in addition to the maximum and its seed.
const PERCENTILES: [usize; 3] = [50, 90, 99];

fn text_of_spread(spread: &Spread) -> String {
    let Some((worst, seed)) = spread.worst() else { return "none".to_owned() };
    let told = PERCENTILES.map(|p| format!("p{p} {:.2} s", spread.percentile(p).as_secs_f64()));
    let worst = worst.as_secs_f64();
    format!("{}, worst {worst:.2} s (seed {seed}), of {}", told.join(", "), spread.count())
}

fn json_of_spread(spread: &Spread) -> Value {
    let [p50, p90, p99] = PERCENTILES.map(|p| spread.percentile(p).as_secs_f64());
    let worst = spread.worst();
    let (max_s, max_seed) =
        (worst.map(|(time, _)| time.as_secs_f64()), worst.map(|(_, seed)| seed));
    json!({ "count": spread.count(), "p50_s": p50, "p90_s": p90, "p99_s": p99,
        "max_s": max_s, "max_seed": max_seed })
}

/// Prints the full details of a violation, and returns the command's error.
fn fail(report: &Report, args: &SimArgs, limits: &Limits) -> CliError {
    let Some(Finding { violation, last, history }) = &report.violation else {
        return CliError::failed("a failed run has a violation");
    };
    let seed = report.seed;
    note!("\n{:#?}", report.plan);
    for (host, lines) in last {
        let index = usize::from(host.0);
        if index < report.plan.nodes {
            note!("last of node {}:\n{lines}", index + 1);
        } else {
            note!("last of client {}:\n{lines}", index - report.plan.nodes + 1);
        }
    }
    let path = args
        .history
        .clone()
        .unwrap_or_else(|| std::env::temp_dir().join(format!("loggos-sim-{seed}.jsonl")));
    match write_history(history, &path) {
        Ok(()) => note!("history: {}", path.display()),
        Err(error) => note!("history: {}: {error}", path.display()),
    }
    note!("trace hash: {:016x}, after {} events", report.trace_hash, report.events);
    note!("replay: loggos sim --seed {seed}{}", flags_of(limits));
    CliError::new(Exit::Found, format!("seed {seed} at {}: {violation}", report.virtual_time))
}

fn write_history(
    history: &loggos_sim::parts::history::History,
    path: &Path,
) -> std::io::Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    history.write(&mut file)?;
    std::io::Write::flush(&mut file)
}

/// The command-line flags that reproduce these limits.
fn flags_of(limits: &Limits) -> String {
    let default = Limits::default();
    let names = |set: FaultSet| {
        let names: Vec<&str> = set.iter().map(Fault::name).collect();
        if names.is_empty() { NO_FAULT.to_owned() } else { names.join(",") }
    };
    let left_out =
        limits.faults.iter().fold(FaultSet::all(), |left_out, hit| left_out.without(hit));
    let mut flags = String::new();
    if left_out.iter().count() > limits.faults.iter().count() {
        flags.push_str(&format!(" --only {:?}", names(limits.faults)));
    } else if left_out != FaultSet::NONE {
        flags.push_str(&format!(" --without {:?}", names(left_out)));
    }
    if limits.repeated != FaultSet::NONE {
        flags.push_str(&format!(" --repeat {:?}", names(limits.repeated)));
    }
    if let Some(focus) = limits.focus {
        flags.push_str(&format!(" --focus {}", focus.name()));
    }
    let numbers = [
        ("nodes-max", limits.nodes_max as u64, default.nodes_max as u64),
        ("clients-max", limits.clients_max as u64, default.clients_max as u64),
        ("operations-max", limits.operations_max, default.operations_max),
        ("strikes-max", limits.strikes_max, default.strikes_max),
    ];
    for (name, value, _) in numbers.into_iter().filter(|(_, value, default)| value != default) {
        flags.push_str(&format!(" --{name} {value}"));
    }
    if let Some(mutant) = limits.mutant {
        flags.push_str(&format!(" --mutant {}", mutant.name()));
    }
    flags
}
