//! `results/index.html`: a self-contained page that shows all recorded runs.
//!
//! Written by `figures page`, and by `matrix` and `peers` when they finish. A point is the median
//! of a commit's runs with the same settings on the same host. The template beside this file draws
//! the points; without scripts the page still has its table.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::json;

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
/// Numbers are kept to a tenth, and drawn by their logarithm: one below that cannot be.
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

/// All runs of one commit with the same settings: least, median and largest of each number.
#[derive(Debug, Serialize)]
struct Point {
    host: String,
    system: String,
    nodes: String,
    record: String,
    load: String,
    /// Its place in the list of commits.
    commit: usize,
    runs: usize,
    per_s: [f64; 3],
    p50_us: [f64; 3],
    p99_us: [f64; 3],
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
    let data = json!({
        "commits": commits,
        "choices": choices(&points),
        "points": points.iter().map(|(_, point)| point).collect::<Vec<_>>(),
    });
    // As text within the page: nothing in it may end the element that holds it.
    let data = data.to_string().replace('<', "\\u003c");
    TEMPLATE.replace("{{table}}", &table(&points, &commits)).replace("{{data}}", &data)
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
        let least = values.iter().copied().fold(f64::MAX, f64::min);
        let most = values.iter().copied().fold(f64::MIN, f64::max);
        let all = [least, median(&values).unwrap_or(least), most];
        all.map(|value| (value * 10.0).round() / 10.0)
    };
    Point {
        host: host.to_owned(),
        system: system.to_owned(),
        nodes: named(settings.nodes),
        record: size(settings.record_bytes),
        load: settings.load.to_string(),
        commit,
        runs: runs.len(),
        per_s: of(|line| line.per_s),
        p50_us: of(|line| line.p50_us),
        p99_us: of(|line| line.p99_us),
    }
}

/// What can be chosen, in order.
fn choices(points: &[(Settings, Point)]) -> serde_json::Value {
    fn distinct<K: Ord>(
        points: &[(Settings, Point)],
        of: impl Fn(&Settings, &Point) -> (K, String),
    ) -> Vec<String> {
        let all: BTreeSet<_> = points.iter().map(|(settings, point)| of(settings, point)).collect();
        all.into_iter().map(|(_, name)| name).collect()
    }
    json!({
        "host": distinct(points, |_, point| ((), point.host.clone())),
        "nodes": distinct(points, |settings, point| (settings.nodes, point.nodes.clone())),
        "record": distinct(points, |settings, point| (settings.record_bytes, point.record.clone())),
        "load": distinct(points, |settings, point| (settings.load, point.load.clone())),
    })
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
            text.push_str(&format!("<tr><th class=host colspan=6>{}\n", escaped(host)));
        }
        let (commit, day) = commits[point.commit];
        let words = [&point.system, &point.nodes, &point.record, &point.load].map(String::as_str);
        text.push_str(&format!("<tr><td>{}", escaped(&words.join(", "))));
        for number in [count(point.per_s[1]), short(point.p50_us[1]), short(point.p99_us[1])] {
            text.push_str(&format!("<td class=number>{number}"));
        }
        let commit = escaped(commit.get(..COMMIT_DIGITS).unwrap_or(commit));
        text.push_str(&format!("<td><code>{commit}</code><td>{}\n", escaped(day)));
    }
    text
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::runs;

    fn line(date: &str, commit: &str, system: &str, what: &str, per_s: f64) -> String {
        let line = json!({ "date": date, "commit": commit, "host": "box", "system": system,
            "what": what, "results": &date[..10], "per_s": per_s, "p50_us": 1.0, "p99_us": 2.0,
            "more": 1 });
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

        let (_, data) = page.split_once("id=\"data\">").unwrap();
        let (data, _) = data.split_once("</script>").unwrap();
        let data: serde_json::Value = serde_json::from_str(data).unwrap();
        let commits = json!([["older</script>", "2026-01-01"], ["newer", "2026-02-01"]]);
        assert_eq!(data["commits"], commits, "another system adds none");
        let newer = data["points"].as_array().unwrap().iter().find(|point| point["runs"] == 2);
        assert_eq!(newer.unwrap()["per_s"], json!([900.0, 1000.0, 1100.0]));
        assert_eq!(data["choices"]["load"], json!(["1 in flight"]));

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
