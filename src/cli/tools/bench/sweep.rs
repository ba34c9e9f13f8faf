//! Runs one load, or a sweep of loads on the same cluster followed by a summary table.
//!
//! Called by `loggos bench`. Each report is printed as soon as its run ends, so that a later
//! failure does not lose it.

use std::time::Duration;

use loggos_loadgen::report::{Report, count};
use loggos_loadgen::workload::{Pacing, RATE_PER_S_MAX, Workload};

use super::Bench;
use crate::cli::error::CliError;

/// The loads that `--report` offers, as fractions of the closed loop's throughput.
const CURVE_FRACTIONS: [f64; 4] = [0.1, 0.3, 0.5, 0.7];
const CURVE_DURATION_MAX: Duration = Duration::from_secs(2);
const CURVE_WARMUP_MAX: Duration = Duration::from_millis(500);

/// Measures each of `workloads` in turn, and adds the reports to `all`.
pub(super) fn run(
    bench: &Bench<'_>,
    workloads: &[Workload],
    all: &mut Vec<Report>,
) -> Result<(), CliError> {
    let (args, mut output, first) = (bench.setup.args, bench.setup.output(), all.len());
    for (index, workload) in workloads.iter().enumerate() {
        if workloads.len() > 1 {
            note!("run {} of {}: {}", index + 1, workloads.len(), describe(workload));
        }
        let report = bench.measure(workload)?;
        if args.json {
            output.json(&report)?;
        } else if workloads.len() == 1 && !args.compares() {
            output.write(report.to_text().as_bytes())?;
        }
        output.flush()?;
        all.push(report);
        if all.last().is_some_and(|report| report.interrupted) {
            break;
        }
    }
    let (earlier, reports) = all.split_at(first);
    if workloads.len() > 1 && !args.json && !args.compares() {
        output.write(table(reports).as_bytes())?;
        output.flush()?;
    }
    if let Some(report) = reports.last().filter(|report| report.interrupted) {
        let what = "interrupted; the report covers the run up to that point";
        // Appends to an embedded cluster have no lasting effect, because it is discarded.
        let has_effect = !args.target.is_empty() && report.appends.ok > 0;
        return Err(if has_effect { CliError::unknown(what) } else { CliError::failed(what) });
    }
    reports.iter().try_for_each(super::verdict)?;
    if let ([workload], [closed]) = (workloads, reports)
        && args.measures_curve()
        && earlier.iter().all(|report| report.cluster.nodes != closed.cluster.nodes)
    {
        for step in curve(workload, closed) {
            note!("for the report: {}", describe(&step));
            let report = bench.measure_whole(&step)?;
            if args.json {
                output.json(&report)?;
                output.flush()?;
            }
            all.push(report);
        }
    }
    Ok(())
}

/// Short open loops that show how latency grows with the offered load.
fn curve(workload: &Workload, closed: &Report) -> [Workload; CURVE_FRACTIONS.len()] {
    let operations = closed.appends.per_s + closed.reads.as_ref().map_or(0.0, |reads| reads.per_s);
    CURVE_FRACTIONS.map(|fraction| {
        let records = (operations * fraction).round().max(1.0) * workload.records_per_append as f64;
        Workload {
            pacing: Pacing::Open { rate_per_s: records.min(RATE_PER_S_MAX) },
            duration: workload.duration.min(CURVE_DURATION_MAX),
            warmup: workload.warmup.min(CURVE_WARMUP_MAX),
            ..workload.clone()
        }
    })
}

fn describe(workload: &Workload) -> String {
    let rate = match workload.pacing {
        Pacing::Closed => "closed loop".to_owned(),
        Pacing::Open { rate_per_s } => {
            format!("{} records/s", count(rate_per_s))
        }
    };
    format!(
        "{} connections x {} in flight, {} x {} B an append, {rate}",
        workload.connections, workload.inflight, workload.records_per_append, workload.record_bytes
    )
}

/// The columns of a sweep's table: width and heading. The widths are fixed, so that the tables of
/// separate sweeps line up.
const COLUMNS: [(usize, &str); 13] = [
    (8, "bytes"),
    (8, "records"),
    (5, "conns"),
    (8, "inflight"),
    (11, "offered/s"),
    (11, "records/s"),
    (9, "MB/s"),
    (10, "p50 us"),
    (10, "p99 us"),
    (10, "p99.9 us"),
    (8, "lost"),
    (8, "gen us"),
    (8, "srv us"),
];

/// Formats one row per run, below a header with their common settings.
fn table(reports: &[Report]) -> String {
    let Some(first) = reports.first() else { return String::new() };
    let headings = COLUMNS.map(|(_, heading)| heading.to_owned());
    let rows = std::iter::once(headings).chain(reports.iter().map(cells));
    let aligned = rows.map(|row| {
        let cells = row.iter().zip(COLUMNS).map(|(cell, (width, _))| format!("{cell:>width$}"));
        cells.collect::<Vec<_>>().join(" ") + "\n"
    });
    format!("{}\n{}", first.head_to_text(), aligned.collect::<String>())
}

/// A run's value for each of [`COLUMNS`].
fn cells(report: &Report) -> [String; COLUMNS.len()] {
    let (load, resources) = (&report.workload, &report.resources);
    // A load of reads only has no appends to show.
    let shown = report.reads.as_ref().filter(|_| report.appends.ok == 0);
    let shown = shown.unwrap_or(&report.appends);
    let latency = &shown.latency_us;
    let us = |value: Option<f64>| value.map_or_else(|| "-".to_owned(), |us| format!("{us:.2}"));
    [
        load.record_bytes.to_string(),
        load.records_per_append.to_string(),
        load.connections.to_string(),
        load.inflight.to_string(),
        load.rate_per_s.map_or_else(|| "closed".to_owned(), count),
        count(shown.records_per_s),
        format!("{:.1}", shown.bytes_per_s / 1e6),
        format!("{:.1}", latency.p50),
        format!("{:.1}", latency.p99),
        format!("{:.1}", latency.p999),
        count((shown.failed + shown.unknown) as f64),
        us(resources.loadgen_cpu_us_per_op),
        us(resources.server_cpu_us_per_append),
    ]
}
