//! Chooses the plots of a comparison, and renders them with its tables as one HTML page.

use super::rows::{Comparison, LEGEND, Row, group_by};
use crate::plot::{Line, Plot, XAxis, YAxis, escape};

const HEAD: &str = include_str!("head.html");
/// The labels of the values that [`Row::latencies_us`] returns.
const PERCENTILES: [&str; 6] = ["50", "90", "99", "99.9", "99.99", "max"];
const P50: usize = 0;
const P99: usize = 2;

/// Renders the comparison as a self-contained HTML page without scripts.
pub fn to_html(comparison: &Comparison) -> String {
    let (main, others) = comparison.main_and_other_rows();
    let context: Vec<_> = comparison.context.iter().map(|line| escape(line)).collect();
    let mut page = format!("{HEAD}<p>{}</p>\n", context.join("<br>"));
    if let Some(first) = comparison.failures.first() {
        page += &format!("<p><strong>This report is incomplete: {}.</strong></p>", escape(first));
    }
    if main.iter().flat_map(|row| &row.runs).any(|run| !run.warnings.is_empty()) {
        page += "<p><strong>Some of these runs have warnings, which follow the plots.</strong></p>";
    }
    page += &table(comparison, &main);
    page += &format!("<p>{LEGEND}</p>\n<div class=plots>\n");
    let plots = by_size(&main, comparison.unit()).into_iter().chain([
        by_percentile(&main),
        over_time(&main, comparison.unit()),
        by_offered_load(comparison, "Median latency against offered load", P50),
        by_offered_load(comparison, "p99 latency against offered load", P99),
    ]);
    for plot in plots.flat_map(Plot::split).filter(|plot| !plot.is_empty()) {
        page += &plot.to_html();
    }
    page += "</div>\n";
    for (title, lines) in super::notes::of(comparison) {
        page += &format!(
            "<h2>{title}</h2>\n<p>{}</p>\n",
            Vec::from_iter(lines.iter().map(|line| escape(line))).join("<br>")
        );
    }
    if !others.is_empty() {
        page += "<h2>At fixed rates</h2>\n";
        page += "<p>Latency is counted from the time at which an operation was due.</p>\n";
        page += &table(comparison, &others);
    }
    page
}

fn by_size(rows: &[&Row], unit: &'static str) -> Vec<Plot> {
    let rows: Vec<&Row> = rows.iter().copied().filter(|row| row.nodes() > 0).collect();
    let mut sizes: Vec<u8> = rows.iter().map(|row| row.nodes()).collect();
    sizes.sort_unstable();
    sizes.dedup();
    // Rows from different files share a plot line, unless two of them have the same workload, rate
    // and cluster size.
    let is_ambiguous =
        group_by(&rows, |row| (&row.load, row.rate(), row.nodes())).len() < rows.len();
    let loads = group_by(&rows, |row| {
        let source = is_ambiguous.then(|| row.runs[0].source.clone());
        let rate = row.rate().map(|rate| format!("{rate:.0}/s"));
        let parts = source.into_iter().chain([row.load.clone()]).chain(rate);
        parts.filter(|part| !part.is_empty()).collect::<Vec<_>>()
    });
    let (mut throughput, mut latency) = (Vec::new(), Vec::new());
    for (load, rows) in loads.iter().filter(|(_, rows)| rows.len() > 1) {
        let line = |figure: &str, value: &dyn Fn(&Row) -> Option<f64>| {
            let x = |row: &Row| sizes.partition_point(|size| *size < row.nodes()) as f64;
            let name = [&load[..], &[figure.to_owned()]].concat().join(", ");
            Line::new(name, rows.iter().map(|row| (x(row), value(row))))
        };
        throughput.push(line(unit, &Row::throughput));
        latency.push(line("p50", &|row| row.latencies_us()[P50]));
        latency.push(line("p99", &|row| row.latencies_us()[P99]));
    }
    let is_placed = rows.iter().any(|row| row.runs[0].cluster.replicas.is_some());
    let x_title = if is_placed { "hosts" } else { "nodes" };
    let plot = |title: &str, y_axis, lines| {
        let x_axis = XAxis::Names(sizes.iter().map(u8::to_string).collect());
        Plot { title: title.to_owned(), x_title, x_axis, y_axis, lines }
    };
    vec![
        plot("Throughput by cluster size", YAxis::Rate(unit), throughput),
        plot("Latency by cluster size", YAxis::Latency, latency),
    ]
}

fn by_percentile(rows: &[&Row]) -> Plot {
    let line = |row: &&Row| Line::new(row.name(), (0..).map(f64::from).zip(row.latencies_us()));
    Plot {
        title: "Latency by percentile".to_owned(),
        x_title: "percentile",
        x_axis: XAxis::Names(PERCENTILES.map(str::to_owned).into()),
        y_axis: YAxis::Latency,
        lines: rows.iter().map(line).collect(),
    }
}

fn over_time(rows: &[&Row], unit: &'static str) -> Plot {
    let line = |row: &&Row| {
        let seconds = row.runs.iter().flat_map(|run| run.timeline()).map(Some);
        Line::new(row.name(), (1..).map(f64::from).zip(seconds))
    };
    Plot {
        title: "Throughput over time".to_owned(),
        x_title: "measured seconds",
        x_axis: XAxis::Linear,
        y_axis: YAxis::Rate(unit),
        lines: rows.iter().map(line).collect(),
    }
}

fn by_offered_load(comparison: &Comparison, title: &'static str, percentile: usize) -> Plot {
    let clusters = group_by(&comparison.rows, |row| row.label.clone());
    let lines = clusters.into_iter().map(|(label, rows)| {
        let point = |row: &&Row| Some((row.rate()?, row.latencies_us()[percentile]));
        Line::new(label, rows.iter().filter_map(point))
    });
    let lines = lines.filter(|line| !line.points.is_empty()).collect();
    Plot {
        title: title.to_owned(),
        x_title: "offered records/s",
        x_axis: XAxis::Linear,
        y_axis: YAxis::Latency,
        lines,
    }
}

fn table(comparison: &Comparison, rows: &[&Row]) -> String {
    let mut html = "<div class=table tabindex=0><table>\n".to_owned();
    for (index, row) in comparison.table(rows).iter().enumerate() {
        let tag = if index == 0 { "th" } else { "td" };
        html += "<tr>";
        html.extend(row.iter().map(|cell| format!("<{tag}>{}</{tag}>", escape(cell))));
        html += "</tr>\n";
    }
    html + "</table></div>\n"
}
