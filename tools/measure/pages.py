"""Turns results into the tables of the manual, and into the README's plot.

In a page, the text between `<!-- measured: NAME -->` and `<!-- end -->` comes from the function NAME.
"""

import re
import subprocess
from collections.abc import Iterable, Iterator
from pathlib import Path
from statistics import median

from rounds import Results, Series
from subjects import JSON, MATRIX, OPTIONS, SIZES, cell, variant


def number(value: float) -> str:
    """Rounds to three significant digits, or two below 1."""
    if value >= 99.95:
        return f"{float(f'{value:.3g}'):,.0f}"
    return f"{value:#.3g}" if value >= 0.995 else f"{value:#.2g}"


def middle(values: list[float]) -> str:
    return number(median(values))


def spread(values: list[float]) -> str:
    return f"{middle(values)} ({number(min(values))} to {number(max(values))})"


def ratios(series: Series, name: str, base: str) -> list[float]:
    return [value / other for value, other in zip(series[name], series[base], strict=True)]


def verdict(series: Series, ours: str, theirs: str, is_cost: bool = False) -> str:
    """The ratio of Loggos over another system, in bold if Loggos loses."""
    values = ratios(series, ours, theirs)
    loses = median(values) > 1 if is_cost else median(values) < 1
    return f"**{spread(values)}**" if loses else spread(values)


def table(header: list[str], rows: Iterable[list[str]]) -> str:
    lines = [header, ["---"] + ["---:"] * (len(header) - 1), *rows]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)


def machine(results: Results) -> str:
    build, host = results.build, results.build["host"]
    return (
        f"All figures are from a release build of {build['commit'][:8]}, on a machine with "
        f"**{host['cpus']} cores** ({host['cpu_model']}, {host['memory_bytes'] / 1e9:.0f} GB, "
        f"Linux {host['kernel'].split('-')[0]}, {host['filesystem']})."
    )


def matrix(results: Results) -> str:
    series, figures = results.subjects["matrix"], ["appends/s", "p50 us", "p99 us", "CPU us"]
    rows = [
        [*(f"{part:,}" for part in load), *(spread(series[f"{cell(*load)}: {of}"]) for of in figures)]
        for load in MATRIX
    ]
    memory = [value for load in MATRIX for value in series[f"{cell(*load)}: memory MB"]]
    text = table(["nodes", "record bytes", "in flight", *figures], rows)
    return f"{text}\n\nOver these runs, a node's peak resident memory is {spread(memory)} MB."


def options(results: Results, load: str = "", extra: str = "p99 us") -> str:
    series, figures = results.subjects["options"], ["appends/s", "CPU us", extra]

    def row(flags: str) -> list[str]:
        names = [(f"{variant(load, flags)}: {of}", f"{variant(load)}: {of}") for of in figures]
        return [f"`{flags}`", *(spread(ratios(series, *pair)) for pair in names)]

    header = ["flags", "throughput", "nodes' CPU per append", extra.removesuffix(" us")]
    return table(header, map(row, OPTIONS[load]))


def compression(results: Results) -> str:
    return options(results, JSON, "log bytes")


PEERS = {
    "etcd-batched": "etcd, batched",
    "nats-sync-always": "NATS, flushing",
    "nats": "NATS by default, not flushing",
}
PEER_LOADS = {
    "n3-b256-d1": "1 in flight",
    "n3-b256-d256": "256 in flight",
    "n3-b256-d4096": "4,096 in flight",
    "n3-b256-c256": "256 connections, 1 in flight on each",
    "n3-b16384-d256": "16 KiB records, 256 in flight",
}


def peers(results: Results, loads: Iterable[str] = PEER_LOADS) -> str:
    series = results.subjects["peers"]
    rows = [
        [PEER_LOADS[load], *(verdict(series, f"around {of}: {load}", f"{of}: {load}") for of in PEERS)]
        for load in loads
    ]
    return table(["throughput of Loggos over", *PEERS.values()], rows)


def keys(results: Results) -> str:
    series = results.subjects["keys"]
    loads = {
        "put 256": "puts a second, 256 in flight",
        "put 1": "puts a second, 1 in flight",
        "get 256": "linearizable gets a second, 256 in flight",
        "watch 1000": "p50 of the delay to 1,000 watchers",
    }

    def over_etcd(load: str, api: str) -> str:
        return verdict(series, f"{load} {api}", f"{load} etcd", is_cost="watch" in load)

    rows = [[title, over_etcd(of, "native"), over_etcd(of, "grpc")] for of, title in loads.items()]
    return table(["Loggos over etcd", "native client", "etcd's API"], rows)


TOPICS = {
    "100B-1": "100 B, 1 partition",
    "100B-16": "100 B, 16 partitions",
    "1KiB-1": "1 KiB, 1 partition",
    "1KiB-16": "1 KiB, 16 partitions",
    "lz4": "JSON with lz4",
}
KAFKA = {
    **{f"produce {load}, MB/s": f"produce {title}, MB/s" for load, title in TOPICS.items()},
    **{
        f"consume {load} {source}, MB/s": f"consume {TOPICS[load]}, {title}, MB/s"
        for load in ["100B-1", "1KiB-16", "lz4"]
        for source, title in [("from memory", "warm"), ("cold", "cold")]
    },
    "produce 1KiB-16, servers' CPU s/GB": "servers' CPU-seconds per GB produced, 1 KiB, 16 partitions",
    "consume 1KiB-16 from memory, servers' CPU s/GB": "the same per GB consumed, warm",
    "consume 1KiB-16 cold, servers' CPU s/GB": "the same per GB consumed, cold",
    "produce lz4, MB on disk": "JSON with lz4, MB on disk",
    "consume lz4 from memory, MB fetched": "JSON with lz4, MB fetched",
    "500 records/s, end-to-end p50, ms": "500 records a second, end-to-end p50, ms",
    "500 records/s, servers' cores": "500 records a second, servers' cores",
    "leader killed, pause, s": "pause after the leader is killed, s",
    "memory": "resident memory of the servers, MB",
}


def kafka(results: Results, figures: Iterable[str] = KAFKA) -> str:
    series = results.subjects["kafka"]

    def row(figure: str) -> list[str]:
        ours, theirs = f"loggos: {figure}", f"kafka: {figure}"
        ratio = verdict(series, ours, theirs, is_cost=not figure.endswith("MB/s"))
        return [KAFKA[figure], middle(series[ours]), middle(series[theirs]), ratio]

    header = ["", "Loggos, flushing every write", "Kafka, not flushing", "ratio (range)"]
    return table(header, map(row, figures))


def kafka_headline(results: Results) -> str:
    rates = ["produce 1KiB-16, MB/s", "consume 1KiB-16 from memory, MB/s", "consume 1KiB-16 cold, MB/s"]
    return kafka(results, [*rates, "leader killed, pause, s", "memory"])


def transactions(results: Results) -> str:
    series = results.subjects["transactions"]

    def row(producers: int) -> list[str]:
        ours, theirs = (f"{side}: {producers} producers" for side in ["loggos", "kafka"])
        return [str(producers), middle(series[ours]), middle(series[theirs]), verdict(series, ours, theirs)]

    header = ["producers", "Loggos, flushing every write", "Kafka, not flushing", "ratio (range)"]
    share = spread(ratios(series, "commits every 100 ms", "idempotent"))
    return (
        f"{table(header, map(row, [1, 16]))}\n\n"
        f"A producer of 1 KiB records that commits every 100 ms reaches {share} of its idempotent throughput."
    )


def peers_headline(results: Results) -> str:
    return peers(results, ["n3-b256-d256", "n3-b256-d1"])


def listing(series: Series, titles: dict[str, str]) -> str:
    return table(["figure", "result"], ([title, spread(series[of])] for of, title in titles.items()))


def loads(results: Results) -> str:
    titles = {
        "one-group: 1,000/s: cores": "cores that three nodes use at 1,000 appends/s",
        "one-group: beside bulk: p50 us": "p50 of 200 appends/s beside a bulk writer (64 KiB, 256 in flight), us",
        "one-group: beside bulk: p50 over alone": "the same, over their p50 alone",
        "one-group: bulk MB/s": "that bulk writer, MB/s",
        "sustained: MB/s": "10 s of 1 KiB records, 4,096 in flight, with a retention, once the preallocated space is used up, MB/s",
    }
    return listing(results.subjects["loads"], titles)


def tiering(results: Results) -> str:
    titles = {
        "appends: records/s, tier over none": "50 MB/s to 1,000 logs: throughput with a tier, over no tier",
        "appends: p50 in us, tier over none": "p50 of the same",
        "appends: p99 in us, tier over none": "p99 of the same",
        "scan: MB/s, read over download": "`loggos read` of 1 GB from MinIO, over `curl` on the same objects",
        "scan: first record with 30 ms for each request, ms": "the first record, with empty caches and 30 ms for each request, ms",
        "cold: MB/s, read over disk": "without a tier: `loggos read` after a restart, over `dd` with O_DIRECT",
    }
    return listing(results.subjects["tiering"], titles)


def failover(results: Results) -> str:
    pauses = results.subjects["failover"]["pause ms"]
    return f"Over {len(pauses)} kills, the longest gap between two acknowledged appends is {spread(pauses)} ms."


def distance(results: Results) -> str:
    def latency(client: str, leader: str) -> str:
        names = [f"{client} to {leader}: {figure}_ms" for figure in ["measured", "expected"]]
        return "{:.1f} ({:g})".format(*(results.subjects["simulator"][name][0] for name in names))

    rows = [[f"leader in {leader}", *(latency(client, leader) for client in "ABC")] for leader in "ABC"]
    return table(["p50 (and expected), ms", *(f"client in {client}" for client in "ABC")], rows)


def model(results: Results) -> str:
    measured, predicted = results.subjects["matrix"], results.subjects["model"]
    errors = [median(measured[f"{name}: appends/s"]) / rate for name, [rate] in predicted.items()]
    return f"Over the {len(errors)} [measured loads](benchmarks.md#cluster-sizes-and-loads), throughput is {spread(errors)} times the prediction."


def simulator(results: Results) -> str:
    total = {name: value for name, [value] in results.subjects["simulator"].items()}
    titles = {
        "progress": "from healing a quorum until every client has completed its checklist",
        "standstill": "the longest stall of appends while a quorum was healthy",
    }
    columns = ["p50", "p99", "max"]
    rows = [[title, *(number(total[f"{of} {at}"]) for at in columns)] for of, title in titles.items()]
    return (
        f"`loggos sim --seed {total['first_seed']} --runs {total['runs']}` passes. It covers "
        f"{number(total['virtual_s'] / 3600)} simulated hours and {number(total['operations'])} operations,\n"
        f"and hits {total['hits'] - total['never_hit']} of {total['hits']} coverage counters.\n\n"
        + table(["simulated seconds", *columns], rows)
    )


def stale_pages(results: Results) -> Iterator[tuple[Path, str]]:
    """Yields each page that differs from the results, with its new text."""

    def render(found: re.Match[str]) -> str:
        return f"<!-- measured: {found[1]} -->\n\n{globals()[found[1]](results)}\n\n<!-- end -->"

    for page in [Path("README.md"), *Path("docs").glob("*.md")]:
        old = page.read_text()
        if (new := re.sub(r"(?s)<!-- measured: (\w+) -->.*?<!-- end -->", render, old)) != old:
            yield page, new


def plot(results: Results, file: Path) -> None:
    """Draws medians as bars, and ranges as whiskers."""
    script = f"""
        set terminal svg size 840,280 font "sans-serif,13" background "white"
        set output "{file}"
        set multiplot layout 1,2
        set border 3; set tics nomirror scale 0; set grid ytics; unset key
        set xrange [0:8]; set xtics 1,2; set xlabel "nodes"; set yrange [0:*]
        set style fill solid 0.6 noborder; set boxwidth 1.2; set pointintervalbox 0
    """
    panels = [
        ("Thousand appends a second, 256 in flight", 256, "appends/s", 1000),
        ("Median latency in µs, 1 in flight", 1, "p50 us", 1),
    ]
    for title, depth, figure, unit in panels:
        script += f'set title "{title}"\n$rows << END\n'
        for nodes in SIZES:
            values = results.subjects["matrix"][f"{cell(nodes, 256, depth)}: {figure}"]
            script += f"{nodes} {median(values) / unit} {min(values) / unit} {max(values) / unit}\n"
        script += 'END\nplot $rows using 1:2 with boxes lc "#2563eb", '
        script += '$rows with yerrorbars pt -1 lc "black"\n'
    subprocess.run(["gnuplot"], input=script + "unset multiplot\n", text=True, check=True)
