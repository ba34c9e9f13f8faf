//! The notes below a comparison's table: missing runs, sustained rates, warnings, hosts and
//! commands.

use std::time::{Duration, UNIX_EPOCH};

use super::input::Knee;
use super::rows::{Comparison, group_by};
use crate::report::count;

/// The start of the year 10000, which RFC 3339 cannot express.
const END_OF_TIME_MS: u64 = 253_402_300_800_000;

/// Returns the non-empty sections of the notes, each as a title and its lines.
pub(super) fn of(comparison: &Comparison) -> Vec<(&'static str, Vec<String>)> {
    let runs = || comparison.rows.iter().flat_map(|row| row.runs.iter().map(move |run| (row, run)));
    let knees = runs()
        .filter_map(|(row, run)| Some(format!("{}: {}", row.label, describe(run.knee.as_ref()?))));
    let warnings = runs().flat_map(|(row, run)| run.warnings.iter().map(move |text| (row, text)));
    let warnings = group_by(warnings, |(row, text)| (row.label.clone(), without_numbers(text)))
        .into_iter()
        .map(|((label, _), rows)| {
            let (row, text) = rows[0];
            match rows.len() {
                1 => format!("{}: {text}", row.name()),
                runs => format!("{label}, in {runs} runs, for example: {text}"),
            }
        });
    // Show each host once, even if a resumed benchmark has measured its baseline several times.
    let hosts = group_by(runs().flat_map(|(_, run)| &run.hosts), |line| line.split(';').next());
    let hosts = hosts.into_iter().map(|(_, lines)| lines[0].clone());
    let commands = group_by(runs(), |(_, run)| run.command.clone()).into_iter().filter_map(
        |(command, runs)| {
            let began_ms = runs.iter().filter_map(|(_, run)| run.began_ms).min()?;
            let began = UNIX_EPOCH + Duration::from_millis(began_ms.min(END_OF_TIME_MS - 1));
            Some(format!("{}: {}", humantime::format_rfc3339_millis(began), command?))
        },
    );
    let notes = [
        ("Not measured", comparison.failures.clone()),
        ("Highest sustained rate", distinct(knees)),
        ("Warnings", distinct(warnings)),
        ("Hosts", distinct(hosts)),
        ("Measured with", distinct(commands)),
    ];
    notes.into_iter().filter(|(_, lines)| !lines.is_empty()).collect()
}

fn describe(knee: &Knee) -> String {
    let rate = match (knee.records_per_s, knee.bounded) {
        (Some(rate), Some(true)) => format!("{} records/s", count(rate)),
        (Some(rate), _) => format!("at least {} records/s", count(rate)),
        (None, _) => "none".to_owned(),
    };
    let limit = knee.p99_us_max.map(|us| format!(" within a p99 of {:.1} ms", us / 1e3));
    let hint = if knee.records_per_s.is_none() { "; try a higher --ramp-p99-ms" } else { "" };
    rate + &limit.unwrap_or_default() + hint
}

/// Returns a warning's words without the numbers, so that warnings that differ only in numbers can
/// be merged.
fn without_numbers(text: &str) -> Vec<&str> {
    text.split(' ').filter(|word| word.trim_end_matches('%').parse::<f64>().is_err()).collect()
}

fn distinct(lines: impl Iterator<Item = String>) -> Vec<String> {
    group_by(lines, String::clone).into_iter().map(|(line, _)| line).collect()
}
