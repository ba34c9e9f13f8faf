//! `results/index.html`: a self-contained page that shows all recorded runs.
//!
//! Written by `figures page`, and by `matrix` and `peers` when they finish. A point is the median
//! of a commit's runs with the same settings on the same host.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::path::Path;

use loggos_bench::plot::{self, Plot, XAxis, YAxis, escape};
use serde::Deserialize;

use crate::args::PageArgs;
use crate::error::Error;
use crate::os::host;
use crate::report::markdown::{count, named, short, size};
use crate::results::figures::median;
use crate::results::history::FILE;
use crate::results::record::LOGGOS;

const TEMPLATE: &str = include_str!("page.html");
/// Digits of a commit that are shown.
const COMMIT_DIGITS: usize = 7;
/// A run with a lower rate or latency has completed nothing, and is left out.
const LEAST: f64 = 0.1;

/// A line of the history, as far as it is shown.
#[derive(Debug, Deserialize)]
struct Line {
    date: String,
    commit: String,
    host: String,
    system: String,
    what: String,
    results: String,
    #[serde(default)]
    io: Option<String>,
    per_s: f64,
    p50_us: f64,
    p99_us: f64,
}

/// The load of a run, in the order in which a reader wants them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Load {
    /// So many in flight.
    Depth(usize),
    /// An open loop at so many percent of the knee.
    Rate(u32),
}

/// What the name of a run says: `n3-b256-d64`, `n3-b256-rate80`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Settings {
    nodes: usize,
    record_bytes: usize,
    load: Load,
}

/// All runs of one commit with the same settings: the median of each number.
#[derive(Debug)]
struct Point {
    host: String,
    system: String,
    nodes: String,
    record: String,
    load: String,
    /// Its place in the list of commits.
    commit: usize,
    per_s: f64,
    p50_us: f64,
    p99_us: f64,
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Load::Depth(depth) => write!(f, "{} in flight", count(*depth as f64)),
            Load::Rate(percent) => write!(f, "{percent} % of the knee"),
        }
    }
}

impl Settings {
    /// `None` for a name of another form: such runs are not on the page.
    fn parse(name: &str) -> Option<Settings> {
        let mut parts = name.split('-');
        let nodes = parts.next()?.strip_prefix('n')?.parse().ok()?;
        let record_bytes = parts.next()?.strip_prefix('b')?.parse().ok()?;
        let load = parts.next()?;
        let load = match load.strip_prefix("rate") {
            Some(percent) => Load::Rate(percent.parse().ok()?),
            None => Load::Depth(load.strip_prefix('d')?.parse().ok()?),
        };
        parts.next().is_none().then_some(Settings { nodes, record_bytes, load })
    }
}

/// Writes the page that `args` names.
pub fn run(args: &PageArgs) -> Result<(), Error> {
    let root = args.dir.clone().unwrap_or_else(|| host::repository().join("results"));
    write(&root)?;
    println!("{}", host::from_repository(&root).join("index.html").display());
    Ok(())
}

/// Writes `index.html` beside the history in `root`.
pub fn write(root: &Path) -> Result<(), Error> {
    let (history, path) = (root.join(FILE), root.join("index.html"));
    let text = std::fs::read_to_string(&history).map_err(Error::at(&history))?;
    let lines = text.lines().zip(1..).map(|(line, number)| {
        serde_json::from_str(line)
            .map_err(|why| Error::content(&history, format!("line {number}: {why}")))
    });
    let page = page(lines.collect::<Result<_, _>>()?);
    std::fs::write(&path, page).map_err(Error::at(&path))
}

fn page(mut lines: Vec<Line>) -> String {
    lines.sort_by(|a, b| a.date.cmp(&b.date));
    let ours = lines.iter().filter(|line| line.system == LOGGOS);
    let ours: HashMap<&str, &str> =
        ours.map(|line| (line.results.as_str(), line.commit.as_str())).collect();
    // Each commit with the day on which it was first measured.
    let mut commits: Vec<(&str, &str)> = Vec::new();
    let mut places = HashMap::new();
    let mut runs: BTreeMap<(&str, Settings, String, usize), Vec<&Line>> = BTreeMap::new();
    for line in &lines {
        let Some(settings) = Settings::parse(&line.what) else { continue };
        if [line.per_s, line.p50_us, line.p99_us].iter().any(|number| *number < LEAST) {
            continue;
        }
        // Other systems stand at the commit of the Loggos beside which they were measured.
        let beside = ours.get(line.results.as_str()).filter(|_| line.system != LOGGOS);
        let commit = beside.copied().unwrap_or(&line.commit);
        let place = *places.entry(commit).or_insert_with(|| {
            commits.push((commit, line.date.get(..10).unwrap_or(&line.date)));
            commits.len() - 1
        });
        runs.entry((&line.host, settings, system(line), place)).or_default().push(line);
    }
    let points: Vec<(Settings, Point)> = runs
        .iter()
        .map(|((host, settings, system, place), runs)| {
            (*settings, point(host, settings, system, *place, runs))
        })
        .collect();
    TEMPLATE
        .replace("{{table}}", &table(&points, &commits))
        .replace("{{trends}}", &trends(&points, &commits))
}

/// What was measured, with what a reader must know before comparing.
fn system(line: &Line) -> String {
    match (line.system.as_str(), line.io.as_deref()) {
        // Its default; `nats-sync-always` is another system here.
        ("nats", _) => "nats (answers before a flush)".to_owned(),
        (system, Some("posix")) => format!("{system} (without io_uring)"),
        (system, _) => system.to_owned(),
    }
}

fn point(host: &str, settings: &Settings, system: &str, commit: usize, runs: &[&Line]) -> Point {
    let of = |get: fn(&Line) -> f64| {
        let values: Vec<f64> = runs.iter().map(|line| get(line)).collect();
        median(&values).unwrap_or_default()
    };
    Point {
        host: host.to_owned(),
        system: system.to_owned(),
        nodes: named(settings.nodes),
        record: size(settings.record_bytes),
        load: settings.load.to_string(),
        commit,
        per_s: of(|line| line.per_s),
        p50_us: of(|line| line.p50_us),
        p99_us: of(|line| line.p99_us),
    }
}

/// Plots for each load that was measured at several commits on one host.
fn trends(points: &[(Settings, Point)], commits: &[(&str, &str)]) -> String {
    let mut html = String::new();
    for load in points.chunk_by(|a, b| (a.0, &a.1.host) == (b.0, &b.1.host)) {
        let first = &load[0].1;
        if load.iter().all(|(_, point)| point.commit == first.commit) {
            continue;
        }
        let plot = |title: &str, y_axis, value: fn(&Point) -> f64| {
            let lines = load.chunk_by(|a, b| a.1.system == b.1.system).map(|system| {
                let points =
                    system.iter().map(|(_, point)| (point.commit as f64, Some(value(point))));
                plot::Line::new(system[0].1.system.clone(), points)
            });
            // There is room for about five labels.
            let step = commits.len().div_ceil(5);
            let names = commits.iter().enumerate().map(|(index, (commit, _))| {
                commit.chars().take(if index % step == 0 { COMMIT_DIGITS } else { 0 }).collect()
            });
            let (title, x_axis) = (title.to_owned(), XAxis::Names(names.collect()));
            Plot { title, x_title: "commit", x_axis, y_axis, lines: lines.collect() }.to_html()
        };
        let Point { host, nodes, record, load, .. } = first;
        let title = escape(&format!("{host}: {nodes}, {record}, {load}"));
        html += &format!("<details><summary>{title}</summary><div class=plots>");
        html += &plot("Throughput", YAxis::Rate("appends/s"), |point| point.per_s);
        html += &plot("p50", YAxis::Latency, |point| point.p50_us);
        html += &plot("p99", YAxis::Latency, |point| point.p99_us);
        html += "</div></details>\n";
    }
    html
}

/// A row for everything that was measured, with the figures of the newest commit.
fn table(points: &[(Settings, Point)], commits: &[(&str, &str)]) -> String {
    // Those of one kind follow each other, the newest commit last.
    let of_one_kind = points.chunk_by(|(settings, point), (other, next)| {
        (settings, &point.host, &point.system) == (other, &next.host, &next.system)
    });
    let (mut text, mut host) = (String::new(), "");
    for (_, point) in of_one_kind.filter_map(<[_]>::last) {
        if point.host != host {
            host = &point.host;
            text.push_str(&format!("<tr><th class=host colspan=6>{}\n", escape(host)));
        }
        let (commit, day) = commits[point.commit];
        let words = [&point.system, &point.nodes, &point.record, &point.load].map(String::as_str);
        text.push_str(&format!("<tr><td>{}", escape(&words.join(", "))));
        for number in [count(point.per_s), short(point.p50_us), short(point.p99_us)] {
            text.push_str(&format!("<td class=number>{number}"));
        }
        let commit = escape(commit.get(..COMMIT_DIGITS).unwrap_or(commit));
        text.push_str(&format!("<td><code>{commit}</code><td>{}\n", escape(day)));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::runs;

    fn line(date: &str, commit: &str, system: &str, what: &str, per_s: f64) -> String {
        let line = serde_json::json!({ "date": date, "commit": commit, "host": "box",
            "system": system, "what": what, "results": &date[..10], "per_s": per_s, "p50_us": 1.0,
            "p99_us": 2.0, "more": 1 });
        format!("{line}\n")
    }

    #[test]
    fn names_of_runs_are_understood() {
        let settings = |load| runs::Settings {
            nodes: 3,
            record_bytes: 256,
            load,
            duration_s: 1.0,
            warmup_s: 1.0,
            floor: true,
        };
        let parse = |load| Settings::parse(&settings(load).name()).map(|found| found.load);
        assert_eq!(parse(runs::Load::Depth(64)), Some(Load::Depth(64)));
        let rate = runs::Load::Rate { percent: 80, per_s: 1.0 };
        assert_eq!(parse(rate), Some(Load::Rate(80)));
        for other in ["", "n3", "n3-b256", "n3-b256-x", "n3-b256-d64-more", "n3-b256-900s"] {
            assert_eq!(Settings::parse(other), None, "{other}");
        }
    }

    #[test]
    fn page_has_medians_by_commit_and_newest_figures() {
        let root = tempfile::tempdir().unwrap();
        let lines = [
            line("2026-02-01T10:00:00Z", "newer", "loggos", "n3-b256-d1", 900.0),
            line("2026-01-01T10:00:00Z", "older</script>", "loggos", "n3-b256-d1", 100.0),
            line("2026-02-01T10:00:01Z", "newer", "loggos", "n3-b256-d1", 1100.0),
            line("2026-02-01T10:00:03Z", "newer", "etcd", "n3-b256-d1", 0.0),
            line("2026-02-01T10:00:02Z", "newer-dirty", "nats", "n3-b256-d1", 5.0),
        ];
        std::fs::write(root.path().join(FILE), lines.concat()).unwrap();
        write(root.path()).unwrap();
        let page = std::fs::read_to_string(root.path().join("index.html")).unwrap();
        assert!(!page.contains("{{"), "every part is filled in");
        assert!(!page.contains("https:") && !page.contains("src="), "it needs no other file");

        assert_eq!(page.matches("<svg").count(), 3);
        assert!(page.contains("older&lt;/") && !page.contains("older<"));
        assert!(!page.contains("newer-d"), "another system adds no commit");

        let rows: Vec<&str> = page.lines().filter(|line| line.starts_with("<tr><td>")).collect();
        assert_eq!(rows.len(), 2, "{rows:?}");
        assert!(rows[0].contains("1,000") && rows[0].contains("newer"), "{rows:?}");
        assert!(rows[1].contains("nats (answers before a flush)"), "{rows:?}");
    }

    #[test]
    fn damaged_history_is_named_with_its_line() {
        let root = tempfile::tempdir().unwrap();
        assert!(write(root.path()).unwrap_err().to_string().contains(FILE));
        let text = line("2026-02-01", "a", "loggos", "n1-b64-d1", 1.0) + "{\n";
        std::fs::write(root.path().join(FILE), text).unwrap();
        assert!(write(root.path()).unwrap_err().to_string().contains("line 2"));
    }
}
