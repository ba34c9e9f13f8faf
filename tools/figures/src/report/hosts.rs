//! The part of a report that only `figures hosts` has: the hosts, the links between them, the
//! cluster sizes side by side, distances, and other systems.

use std::collections::BTreeMap;

use crate::report::markdown::{Table, count, maybe, short, size};
use crate::results::figures::{Figures, MEASURES, median, over};
use crate::results::fleet::Fleet;
use crate::results::loads::{BASE_BYTES, BASE_DEPTH, added_for, closed_name};
use crate::results::record::{Group, LOGGOS, Run, groups};

const EXPLANATION: &str = "
Of repeated runs every number is the median, and `runs` tells how many there are. **cpu**: CPU time
of all servers for each append; **disk B**: the bytes that they wrote for it.
**floor**, **commit**: what a lone commit costs these hosts at least: the way
from the load to the leader and back, the way to the nearest quorum and back, and a durable 4 KiB
write on the slowest disk of the fastest quorum. **of disk**: the payload that it takes over the
durable bandwidth of that disk. **failover**: for how long no append was acknowledged when the
leader was killed (SIGKILL).
";

/// The sizes that were measured, beside each other.
pub fn sizes(fleet: &Fleet, groups: &[Group<'_>]) -> String {
    let by_name: BTreeMap<&str, Figures> =
        groups.iter().map(|group| (group.first().record.name.as_str(), group.figures())).collect();
    let nodes: std::collections::BTreeSet<usize> =
        groups.iter().map(|group| group.first().bench.cluster.nodes).collect();
    let header = [
        "nodes",
        "appends/s",
        "model",
        "p50 us",
        "p99 us",
        "p99.9 us",
        "cpu us",
        "disk B",
        "alone p50 us",
        "/floor",
        "failover ms",
        "worst ms",
    ];
    let mut table = Table::new(1, &header);
    for nodes in nodes {
        let of = |depth| by_name.get(closed_name(nodes, BASE_BYTES, depth).as_str());
        let (busy, alone) = (of(BASE_DEPTH), of(1));
        let gaps = fleet.failover_ms.get(&nodes).map(Vec::as_slice).unwrap_or_default();
        let shown = |figures: Option<&Figures>, get: fn(&Figures) -> f64| maybe(figures.map(get));
        table.row([
            nodes.to_string(),
            busy.map_or_else(|| "-".to_owned(), |figures| count(figures.per_s)),
            maybe(busy.and_then(|figures| figures.model_per_s)),
            shown(busy, |figures| figures.p50_us),
            shown(busy, |figures| figures.p99_us),
            shown(busy, |figures| figures.p999_us),
            maybe(busy.and_then(|figures| figures.cpu_us)),
            maybe(busy.and_then(|figures| figures.written_bytes)),
            shown(alone, |figures| figures.p50_us),
            maybe(alone.and_then(|figures| figures.over_commit)),
            maybe(median(gaps)),
            maybe(gaps.iter().copied().reduce(f64::max)),
        ]);
    }
    let what = "Records of 256 B, 256 in flight; *alone*: one in flight.";
    format!("\n## Cluster sizes\n\n{what}\n\n{}{EXPLANATION}", table.to_text())
}

/// The runs with distance between the members, if there are any.
pub fn distances(runs: &[Run]) -> String {
    let header = [
        "nodes",
        "added",
        "in flight",
        "to leader us",
        "to quorum us",
        "expected us",
        "p50 us",
        "p99 us",
        "appends/s",
        "model",
    ];
    let mut table = Table::new(2, &header);
    for run in runs {
        let (Some(added), Some(floor)) = (added_for(&run.record.name), &run.bench.floor) else {
            continue;
        };
        let figures = run.bench.figures();
        table.row([
            run.bench.cluster.nodes.to_string(),
            added.to_owned(),
            run.bench.depth().to_string(),
            short(floor.commit_us - floor.durable_write_us_p50 - floor.round_trip_us_p50),
            short(floor.round_trip_us_p50),
            short(floor.commit_us),
            short(figures.p50_us),
            short(figures.p99_us),
            count(figures.per_s),
            maybe(figures.model_per_s),
        ]);
    }
    let what = "Records of 256 B, with a round trip added between the members. **expected**: the \
                round trips to the leader and from there to a quorum, and a durable write.";
    section("Distance", what, &table)
}

/// Each run of another system beside that of Loggos, if there are any.
pub fn peers(runs: &[Run]) -> String {
    let header = [
        "nodes",
        "load",
        "system",
        "answers after",
        "wins in",
        "ops/s",
        "p50 us",
        "p99 us",
        "cpu us",
        "lost",
        "Loggos/peer ops/s",
    ];
    let mut table = Table::new(5, &header);
    let all = groups(runs);
    let has_peer = |name: &str| all.keys().any(|key| key.0 != LOGGOS && key.1 == name);
    let mut rows: Vec<_> = all.values().filter(|row| has_peer(&row.first().record.name)).collect();
    rows.sort_by_key(|row| {
        let Run { bench, record, .. } = row.first();
        (bench.cluster.nodes, bench.workload.record_bytes, bench.depth(), record.system != LOGGOS)
    });
    for row in rows {
        let (Run { bench, record, .. }, own) = (row.first(), row.figures());
        let loggos = all.get(&(LOGGOS.to_owned(), record.name.clone())).map(Group::figures);
        table.row([
            bench.cluster.nodes.to_string(),
            format!("{} x {}", bench.depth(), size(bench.workload.record_bytes)),
            record.system.clone(),
            bench.cluster.durability.clone(),
            loggos.map(|loggos| wins(&own, &loggos)).unwrap_or_default(),
            count(own.per_s),
            short(own.p50_us),
            short(own.p99_us),
            maybe(own.cpu_us),
            count(own.lost),
            maybe(loggos.and_then(|loggos| over(loggos.per_s, own.per_s))),
        ]);
    }
    let what = "One system at a time on the same hosts; the others get their load from the first \
                load host. **wins in**: where one of them is ahead of Loggos, by however little.";
    section("Beside other systems", what, &table)
}

/// The measures in which a peer is ahead. Without an answer it has no latency to win with.
fn wins(peer: &Figures, loggos: &Figures) -> String {
    let won = MEASURES.iter().filter(|(_, _, get, more_is_better)| {
        let (own, other) = (get(peer), get(loggos));
        own > 0.0 && if *more_is_better { own > other } else { own < other }
    });
    won.map(|(what, ..)| format!("**{what}**")).collect::<Vec<_>>().join(", ")
}

fn section(title: &str, what: &str, table: &Table) -> String {
    if table.is_empty() {
        return String::new();
    }
    format!("\n## {title}\n\n{what}\n\n{}", table.to_text())
}

/// The hosts, and the ways between them.
pub fn hosts(fleet: &Fleet) -> String {
    let header = ["host", "cpus", "memory", "kernel", "disk", "io", "write us", "MB/s durable"];
    let mut hosts = Table::new(6, &header);
    for host in &fleet.hosts {
        hosts.row([
            host.name.clone(),
            format!("{} x {}", host.cpus, host.cpu_model),
            format!("{:.0} GB", host.memory_bytes as f64 / 1e9),
            host.kernel.clone(),
            format!("{} on {}", host.filesystem, host.disk),
            host.io.clone(),
            short(host.durable_write_us_p50),
            short(host.durable_bytes_per_s / 1e6),
        ]);
    }
    let mut links = Table::new(2, &["from", "to", "round trip us", "MB/s"]);
    for link in &fleet.links {
        let (way, rate) = (short(link.round_trip_us_p50), short(link.bytes_per_s / 1e6));
        links.row([link.from.clone(), link.to.clone(), way, rate]);
    }
    let mut text = format!("\n## Hosts\n\n{}", hosts.to_text());
    if !links.is_empty() {
        let what = "Appends to a server that answers at once: of 64 B, one at a time; of 64 KiB";
        text.push_str(&format!("\n{what}:\n\n{}", links.to_text()));
    }
    let findings = fleet.hosts.iter().flat_map(|host| {
        host.findings.iter().map(move |finding| format!("- {}: {finding}\n", host.name))
    });
    let findings: String = findings.collect();
    if !findings.is_empty() {
        text.push_str(&format!("\nWhat `loggos doctor` would change:\n\n{findings}"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::record::tests::run;

    #[test]
    fn says_where_a_peer_wins() {
        let ours = run(LOGGOS, "n3-b256-d256", 1, |_| ());
        let other = run("nats", "n3-b256-d256", 1, |bench| {
            bench.appends.per_s /= 4.0;
            bench.appends.latency_us.p99 /= 2.0;
        });
        let text = peers(&[ours.clone(), other]);
        let row = text.lines().last().unwrap();
        assert!(row.contains("| **p99** |") && row.ends_with(" 4.00 |"), "{text}");
        assert_eq!(peers(&[ours]), "");
    }

    #[test]
    fn distance_has_both_round_trips() {
        let text = distances(&[run(LOGGOS, "n3-b256-d256-rtt10ms", 1, |bench| {
            let floor = bench.floor.as_mut().unwrap();
            (floor.durable_write_us_p50, floor.round_trip_us_p50) = (200.0, 10_100.0);
            floor.commit_us = 10_450.0;
        })]);
        assert!(text.replace(' ', "").contains("|3|10ms|256|150|10,100|10,450|"), "{text}");
    }
}
