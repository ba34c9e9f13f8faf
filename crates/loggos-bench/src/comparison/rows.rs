//! Groups repeated runs into rows, and lays the rows out as a table.

use super::input::Run;
use crate::report::count;

/// Printed below the table, in the terminal and on the page.
pub(super) const LEGEND: &str = "\
Figures are medians of the runs. Ratios refer to the first row with the same load.
The spread is the throughput of the slowest and the fastest second, relative to the median.
CPU is the time that all nodes together spend on an append.";

/// A table row: repeated runs of one workload on one cluster.
pub(super) struct Row {
    /// The repeated runs. Never empty.
    pub runs: Vec<Run>,
    /// The row's settings, without those that all rows share.
    pub load: String,
    /// The size of the cluster, and anything else that is needed to tell the rows apart.
    pub label: String,
}

/// Benchmark results, with one row for each load and cluster, in the order of measurement.
pub struct Comparison {
    pub(super) rows: Vec<Row>,
    /// Sentences about the machines, and about the settings that all rows share.
    pub(super) context: Vec<String>,
    /// Describes the runs that were planned but are missing.
    pub failures: Vec<String>,
}

/// Groups items by a key, in the order in which the keys first appear.
pub(super) fn group_by<T, K: PartialEq>(
    items: impl IntoIterator<Item = T>,
    key: impl Fn(&T) -> K,
) -> Vec<(K, Vec<T>)> {
    let mut groups: Vec<(K, Vec<T>)> = Vec::new();
    for item in items {
        let key = key(&item);
        match groups.iter_mut().find(|(known, _)| *known == key) {
            Some((_, group)) => group.push(item),
            None => groups.push((key, vec![item])),
        }
    }
    groups
}

impl Row {
    pub(super) fn nodes(&self) -> u8 {
        self.runs[0].cluster.nodes
    }

    /// The offered records per second, or `None` for a closed loop.
    pub(super) fn rate(&self) -> Option<f64> {
        self.runs[0].workload.rate_per_s
    }

    fn median(&self, figure: impl Fn(&Run) -> Option<f64>) -> Option<f64> {
        let mut values: Vec<f64> = self.runs.iter().filter_map(figure).collect();
        values.sort_by(f64::total_cmp);
        Some(values.get(values.len() / 2)?.midpoint(values[(values.len() - 1) / 2]))
    }

    pub(super) fn throughput(&self) -> Option<f64> {
        self.median(|run| Some(run.operations().per_s))
    }

    /// Returns p50, p90, p99, p99.9, p99.99 and the maximum, each as the median over the runs. Runs
    /// without a successful operation are ignored.
    pub(super) fn latencies_us(&self) -> [Option<f64>; 6] {
        std::array::from_fn(|index| {
            self.median(|run| {
                let us = &run.operations().latency_us;
                let all = [us.p50, us.p90, us.p99, us.p999, us.p9999, us.max];
                (run.operations().ok > 0).then_some(all[index])
            })
        })
    }

    fn spread(&self) -> Option<String> {
        let seconds: Vec<f64> = self.runs.iter().flat_map(Run::timeline).collect();
        let median = self.throughput().filter(|median| *median > 0.0 && seconds.len() > 1)?;
        let percent = |value: f64| (value / median - 1.0) * 100.0;
        let low = percent(seconds.iter().copied().reduce(f64::min)?);
        let high = percent(seconds.iter().copied().reduce(f64::max)?);
        Some(format!("{low:+.0}% {high:+.0}%"))
    }

    /// Returns throughput, p50, p99, p99.9 and CPU time per append, which the table also shows as
    /// ratios.
    fn figures(&self) -> [Option<f64>; 5] {
        let [p50, _, p99, p999, ..] = self.latencies_us();
        let cpu = self.median(|run| run.resources.server_cpu_us_per_append);
        [self.throughput(), p50, p99, p999, cpu]
    }

    /// Lists the distinct bottlenecks of the row's runs, or returns `None` if no run reports one.
    pub(super) fn limits(&self) -> Option<String> {
        let limits =
            group_by(self.runs.iter().filter_map(|run| run.limited_by.as_deref()), |limit| *limit);
        (!limits.is_empty())
            .then(|| Vec::from_iter(limits.into_iter().map(|(limit, _)| limit)).join("; "))
    }

    /// Returns the label, followed by the offered rate if it is fixed, and by a marker if the run
    /// was interrupted.
    pub(super) fn name(&self) -> String {
        let rate = self.rate().map(|rate| format!(" at {}/s", count(rate))).unwrap_or_default();
        let cut = if self.runs[0].interrupted { " (interrupted)" } else { "" };
        format!("{}{rate}{cut}", self.label)
    }
}

impl Comparison {
    /// Builds a comparison with one row for each set of runs that share their source file, settings
    /// and environment.
    pub fn new(runs: Vec<Run>) -> Comparison {
        let mut shared = runs.first().map(Run::settings).unwrap_or_default();
        for settings in runs.iter().map(Run::settings) {
            shared.retain(|phrase| settings.contains(phrase));
        }
        let origins = group_by(&runs, |run| run.origin());
        let mut context: Vec<String> = origins.into_iter().map(|(origin, _)| origin).collect();
        context.extend((!shared.is_empty()).then(|| format!("Load: {}.", shared.join(", "))));
        let has_sources = runs.iter().any(|run| run.source != runs[0].source);
        let groups = group_by(runs, |run| {
            let cluster = (run.source.clone(), run.origin(), run.cluster.nodes);
            (cluster, run.settings(), run.workload.rate_per_s, run.interrupted, run.circumstances())
        });
        let rows = groups.into_iter().map(|(((source, _, nodes), mut settings, ..), runs)| {
            settings.retain(|phrase| !shared.contains(phrase));
            let size = match nodes {
                0 => "size unknown".to_owned(),
                1 => "1 node".to_owned(),
                _ => format!("{nodes} nodes"),
            };
            let load = settings.join(", ");
            let label = has_sources.then_some(source).into_iter().chain([size]).chain(settings);
            Row { runs, load, label: label.collect::<Vec<_>>().join(", ") }
        });
        let mut rows = Vec::from_iter(rows);
        tell_apart(&mut rows);
        Comparison { rows, context, failures: Vec::new() }
    }

    /// The unit of throughput.
    pub(super) fn unit(&self) -> &'static str {
        match self.rows.iter().filter(|row| row.runs[0].only_reads()).count() {
            0 => "appends/s",
            reading if reading == self.rows.len() => "reads/s",
            _ => "operations/s",
        }
    }

    /// Splits the rows into the main ones (closed loops) and the others (runs at a fixed rate). If
    /// there is no closed loop, all rows are main rows.
    pub(super) fn main_and_other_rows(&self) -> (Vec<&Row>, Vec<&Row>) {
        let are_all_open = self.rows.iter().all(|row| row.rate().is_some());
        let (main, others): (Vec<_>, Vec<_>) =
            self.rows.iter().partition(|row| are_all_open || row.rate().is_none());
        (by_rate(main), by_rate(others))
    }

    /// Returns the table's cells: a row of headings, then one row for each of `rows`.
    pub(super) fn table(&self, rows: &[&Row]) -> Vec<Vec<String>> {
        let unit = self.unit();
        let headings =
            ["cluster", unit, "spread", "p50 us", "p99 us", "p99.9 us", "CPU us", "errors", "runs"];
        let cells = rows.iter().map(|row| {
            let is_like = |other: &&&Row| other.load == row.load && other.rate() == row.rate();
            let alike: Vec<_> = rows.iter().filter(is_like).collect();
            let (own, base) = (row.figures(), alike[0].figures());
            let [throughput, p50, p99, p999, cpu] =
                std::array::from_fn(|at| with_ratio(own[at], base[at].filter(|_| alike.len() > 1)));
            let errors = row.runs.iter().map(Run::operations);
            let errors = count(errors.map(|done| done.failed as f64 + done.unknown as f64).sum());
            let spread = row.spread().unwrap_or_else(|| "-".to_owned());
            [
                row.name(),
                throughput,
                spread,
                p50,
                p99,
                p999,
                cpu,
                errors,
                row.runs.len().to_string(),
            ]
        });
        let mut table = Vec::from_iter(
            std::iter::once(headings.map(str::to_owned)).chain(cells).map(Vec::from),
        );
        if rows.iter().any(|row| row.limits().is_some()) {
            table[0].push("limited by".to_owned());
            for (cells, row) in table[1..].iter_mut().zip(rows) {
                cells.push(row.limits().unwrap_or_default());
            }
        }
        table
    }
}

/// Groups the rows by label and sorts each group by offered rate, because a rate search measures
/// rates out of order.
fn by_rate(rows: Vec<&Row>) -> Vec<&Row> {
    let mut clusters = group_by(rows, |row| row.label.clone());
    for (_, rows) in &mut clusters {
        rows.sort_by_key(|row| row.rate().map(|rate| rate as u64));
    }
    clusters.into_iter().flat_map(|(_, rows)| rows).collect()
}

/// Disambiguates rows with the same name by adding the differences in their environments to their
/// labels.
fn tell_apart(rows: &mut [Row]) {
    for (_, alike) in group_by(rows, |row| row.name()) {
        let all = Vec::from_iter(alike.iter().map(|row| row.runs[0].circumstances()));
        for (row, own) in alike.into_iter().zip(&all) {
            let distinct =
                own.iter().filter(|phrase| !all.iter().all(|other| other.contains(phrase)));
            row.label.extend(distinct.map(|phrase| format!(", {phrase}")));
        }
    }
}

fn with_ratio(value: Option<f64>, base: Option<f64>) -> String {
    let Some(value) = value else { return "-".to_owned() };
    let text = if value < 100.0 { format!("{value:.2}") } else { count(value) };
    match base {
        Some(base) if base > 0.0 => format!("{text} ({:.2}x)", value / base),
        _ => text,
    }
}
