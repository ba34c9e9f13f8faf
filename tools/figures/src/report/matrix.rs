//! The report of a matrix, on one machine or on several hosts: its tables and plots.

use std::collections::BTreeSet;
use std::path::Path;

use loggos_bench::plot::{Line, Plot, XAxis, YAxis};

use crate::error::Error;
use crate::report::hosts;
use crate::report::markdown::{Table, count, maybe, named, percent, short, size};
use crate::report::preamble::{introduction, preamble, remarks};
use crate::results::histogram::{curve, read_histogram};
use crate::results::loads::{BASE_BYTES, BASE_DEPTH, added_for};
use crate::results::model;
use crate::results::record::{Group, LOGGOS, Meta, Run, groups};

const OWN_HOSTS: &str = "Each replica has a host of its own.";
const SHARED_HOSTS: &str =
    "**These hosts run on one kernel: they share its processors and its disk.**";

pub fn on_one_machine(dir: &Path, meta: &Meta, runs: &[Run]) -> Result<String, Error> {
    let mut text = preamble(TITLE, meta, runs);
    text.push_str(EXPLANATION);
    sweeps(dir, runs, &mut text)?;
    Ok(text + &remarks(runs))
}

pub fn on_hosts(dir: &Path, meta: &Meta, runs: &[Run]) -> Result<String, Error> {
    let fleet = meta.fleet.clone().unwrap_or_default();
    let (far, near): (Vec<Run>, Vec<Run>) =
        runs.iter().cloned().partition(|run| added_for(&run.record.name).is_some());
    let ours: Vec<Run> = near.iter().filter(|run| run.record.system == LOGGOS).cloned().collect();
    let place = if fleet.is_one_machine { SHARED_HOSTS } else { OWN_HOSTS };
    let mut text = introduction(TITLE, place, meta, runs);
    text.push_str(&hosts::sizes(&fleet, &groups(&ours).into_values().collect::<Vec<_>>()));
    text.push_str(&hosts::distances(&far));
    text.push_str(&hosts::peers(&near));
    text.push_str(&hosts::hosts(&fleet));
    text.push_str("\n## Depths and record sizes\n");
    sweeps(dir, &ours, &mut text)?;
    Ok(text + &remarks(runs))
}

/// The tables and plots of each cluster size, and those over all.
fn sweeps(dir: &Path, runs: &[Run], text: &mut String) -> Result<(), Error> {
    let groups: Vec<Group<'_>> = groups(runs).into_values().collect();
    let sizes: BTreeSet<usize> = runs.iter().map(|run| run.bench.cluster.nodes).collect();
    text.push_str(model::EXPLANATION);
    let general = [
        ("size-throughput", by_size(&groups, &sizes, "payload, MB/s", &|g| Some(g.mb_per_s))),
        ("size-appends", by_size(&groups, &sizes, "appends/s", &|g| Some(g.per_s))),
        ("depth-cpu", by_depth(&groups, &sizes, "servers' CPU an append, us", &|g| g.cpu_us)),
        (
            "depth-client-cpu",
            by_depth(&groups, &sizes, "load generator's CPU an append, us", &|g| g.client_cpu_us),
        ),
        ("depth-floor", by_depth(&groups, &sizes, "p50 over a lone commit", &|g| g.over_commit)),
    ];
    for (name, plot) in general {
        picture(dir, name, plot, text)?;
    }
    for &nodes in &sizes {
        text.push_str(&format!("\n## {}\n", named(nodes)));
        let mine: Vec<_> =
            groups.iter().filter(|g| g.first().bench.cluster.nodes == nodes).cloned().collect();
        sections(&mine, text);
        picture(dir, &format!("n{nodes}-latency"), latency_by_load(&mine, nodes), text)?;
        picture(dir, &format!("n{nodes}-percentiles"), percentiles(&mine, nodes)?, text)?;
    }
    Ok(())
}

const TITLE: &str = "Loggos over cluster sizes, depths, record sizes and rates";

const EXPLANATION: &str = "
Of repeated runs every number is the median, and `runs` tells how many there are. **cpu**: CPU time
of all servers for each append; **client**: that of the load generator, which shares the machine
with them. **/commit**: p50 over the price of a lone commit (one durable 4 KiB write and the round
trips), measured in the same run, just before the load; below 1 the machine was
busier with something else then, and the baseline is doubtful. **of disk**: payload times replicas
over the durable bandwidth of the disk that all of them share. **lost**: failed and unknown. Rates
are open loops: latencies count from the time at which an append was due, at a share of the knee,
which is the throughput at 256 in flight measured in the same invocation.
";

fn sections(groups: &[Group<'_>], text: &mut String) {
    let in_sweep = |wanted: fn(&Run) -> bool| {
        let mut rows: Vec<_> = groups.iter().filter(|g| wanted(g.first())).collect();
        rows.sort_by(|a, b| sort_key(a).total_cmp(&sort_key(b)));
        rows
    };
    let sweeps = [
        ("Depth, at 256 B", "in flight", in_sweep(is_depth)),
        ("Record size, at 256 in flight", "record", in_sweep(is_size)),
        ("Open loop, at 256 B", "rate /s", in_sweep(|run| !is_closed(run))),
    ];
    for (title, label, rows) in sweeps {
        if rows.is_empty() {
            continue;
        }
        let header = [
            label,
            "appends/s",
            "model",
            "MB/s",
            "p50 us",
            "model",
            "p99 us",
            "p99.9 us",
            "cpu us",
            "client us",
            "/commit",
            "of disk",
            "lost",
            "runs",
        ];
        let mut table = Table::new(1, &header);
        for group in rows {
            let f = group.figures();
            let bench = &group.first().bench;
            let what = match (bench.workload.rate_per_s, label) {
                (Some(rate), _) => count(rate),
                (None, "record") => size(bench.workload.record_bytes),
                (None, _) => count(bench.depth() as f64),
            };
            table.row([
                what,
                count(f.per_s),
                maybe(f.model_per_s),
                short(f.mb_per_s),
                short(f.p50_us),
                maybe(f.model_p50_us),
                short(f.p99_us),
                short(f.p999_us),
                maybe(f.cpu_us),
                maybe(f.client_cpu_us),
                maybe(f.over_commit),
                percent(f.of_bandwidth),
                count(f.lost),
                group.runs.len().to_string(),
            ]);
        }
        text.push_str(&format!("\n{title}:\n\n{}", table.to_text()));
    }
}

fn is_closed(run: &Run) -> bool {
    run.bench.workload.rate_per_s.is_none()
}

fn is_depth(run: &Run) -> bool {
    is_closed(run) && run.bench.workload.record_bytes == BASE_BYTES
}

fn is_size(run: &Run) -> bool {
    is_closed(run) && run.bench.depth() == BASE_DEPTH
}

/// Within one sweep: by rate, or by depth and size.
fn sort_key(group: &Group<'_>) -> f64 {
    let bench = &group.first().bench;
    let closed = (bench.depth() * bench.workload.record_bytes) as f64;
    bench.workload.rate_per_s.unwrap_or(closed)
}

/// Draws `plot` and shows it, unless there is nothing to see.
fn picture(dir: &Path, name: &str, plot: Plot, text: &mut String) -> Result<(), Error> {
    if plot.is_empty() {
        return Ok(());
    }
    text.push_str(&format!("\n![{}]({name}.svg)\n", plot.title));
    let path = dir.join(format!("{name}.svg"));
    std::fs::write(&path, plot.to_svg()).map_err(Error::at(&path))
}

type Get<'a> = &'a dyn Fn(&crate::results::figures::Figures) -> Option<f64>;

/// One line per cluster size over what `x` says of the runs that `wanted` chooses.
fn per_cluster(
    groups: &[Group<'_>],
    sizes: &BTreeSet<usize>,
    wanted: fn(&Run) -> bool,
    x: fn(&Run) -> f64,
    y: Get<'_>,
) -> Vec<Line> {
    let line = |&nodes: &usize| {
        let mine = groups.iter().filter(|group| {
            let run = group.first();
            run.bench.cluster.nodes == nodes && wanted(run)
        });
        Line::new(named(nodes), mine.map(|group| (x(group.first()), y(&group.figures()))))
    };
    sizes.iter().map(line).collect()
}

fn by_size(groups: &[Group<'_>], sizes: &BTreeSet<usize>, what: &'static str, y: Get<'_>) -> Plot {
    let x = |run: &Run| run.bench.workload.record_bytes as f64;
    Plot {
        title: format!("{what} by record size, 256 in flight"),
        x_title: "record, bytes",
        x_axis: XAxis::Logarithmic,
        y_axis: YAxis::Logarithmic(what),
        lines: per_cluster(groups, sizes, is_size, x, y),
    }
}

fn by_depth(groups: &[Group<'_>], sizes: &BTreeSet<usize>, what: &'static str, y: Get<'_>) -> Plot {
    Plot {
        title: format!("{what} by depth, 256 B records"),
        x_title: "in flight",
        x_axis: XAxis::Logarithmic,
        y_axis: YAxis::Logarithmic(what),
        lines: per_cluster(groups, sizes, is_depth, |run| run.bench.depth() as f64, y),
    }
}

fn latency_by_load(groups: &[Group<'_>], nodes: usize) -> Plot {
    let line = |name: &str, closed: bool, y: Get<'_>| {
        let mine = groups.iter().filter(|g| {
            let run = g.first();
            if closed { is_depth(run) } else { !is_closed(run) }
        });
        let mut points: Vec<_> = mine
            .filter_map(|group| {
                let figures = group.figures();
                Some((group.first().bench.depth(), (figures.per_s, y(&figures)?)))
            })
            .collect();
        // Along the sweep: past the knee more depth may bring less.
        points.sort_by_key(|(depth, _)| *depth);
        let points = points.into_iter().map(|(_, point)| point).collect();
        Line { name: name.to_owned(), points }
    };
    Plot {
        title: format!("latency against load, {}, 256 B, by depth and rate", named(nodes)),
        x_title: "appends/s",
        x_axis: XAxis::Logarithmic,
        y_axis: YAxis::Latency,
        lines: vec![
            line("p50, closed loop", true, &|f| Some(f.p50_us)),
            line("p99, closed loop", true, &|f| Some(f.p99_us)),
            line("p50, open loop", false, &|f| Some(f.p50_us)),
            line("p99, open loop", false, &|f| Some(f.p99_us)),
        ],
    }
}

/// A curve per depth and rate, over the latencies of all repeats.
fn percentiles(groups: &[Group<'_>], nodes: usize) -> Result<Plot, Error> {
    let mut chosen: Vec<_> =
        groups.iter().filter(|g| is_depth(g.first()) || !is_closed(g.first())).collect();
    // Closed loops first, each kind by what it has more of.
    chosen.sort_by(|a, b| {
        let key = |group: &Group<'_>| (!is_closed(group.first()), sort_key(group));
        let (a, b) = (key(a), key(b));
        a.0.cmp(&b.0).then(a.1.total_cmp(&b.1))
    });
    let mut lines = Vec::new();
    for group in chosen {
        let mut all = None;
        for path in group.runs.iter().filter_map(|run| run.histogram()) {
            let one = read_histogram(&path)?;
            match &mut all {
                None => all = Some(one),
                Some(all) => all.add(&one).map_err(|why| Error::content(&path, why))?,
            }
        }
        let bench = &group.first().bench;
        let name = match bench.workload.rate_per_s {
            Some(rate) => format!("open loop, {} /s", count(rate)),
            None => format!("{} in flight", bench.depth()),
        };

        lines.extend(all.map(|all| Line { name, points: curve(&all) }));
    }
    Ok(Plot {
        title: format!("latency by percentile, {}, 256 B", named(nodes)),
        x_title: "1 / (1 - percentile): 100 is p99, 1k is p99.9",
        x_axis: XAxis::Logarithmic,
        y_axis: YAxis::Latency,
        lines,
    })
}
