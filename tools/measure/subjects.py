"""What is measured. Each subject runs existing commands and names the figures in their output."""

import sys
from collections.abc import Callable
from functools import partial
from statistics import mean
from typing import Any

from rounds import Figures, Round

FIGURES = "tools/figures/target/release/figures"
PHASES = "--duration 1.5 --warmup 0.3"
# As much as an idle node preallocates. A group with fewer than two spare segments of 64 MiB fills
# new ones with zeros during the run, which slows every flush.
SPACE = "1G"
SPACE_LIGHT = "256M"

# Nodes, record size and appends in flight.
SIZES = [1, 3, 5, 7]
MATRIX = [
    *((nodes, 256, depth) for depth in (256, 1) for nodes in SIZES),
    *((3, 256, depth) for depth in (16, 4096)),
    *((3, size, 256) for size in (64, 1024, 16384)),
]

JSON = "--record-bytes 1024 --payload json"
# Each load, and the flags that are compared with it.
OPTIONS = {
    "": ["--io posix", "--local-tls", "--groups 4 --logs 4", "--logs 1000", "--protocol s2", "--protocol http"],
    JSON: ["--compression lz4", "--compression zstd"],
}

# The short back-off spares Kafka 3 a wait of 20 ms in most transactions.
TRANSACTIONS = "--cases throughput small --rounds 5 --client retry.backoff.ms=1"


def check_complete(name: str, report: dict[str, Any]) -> None:
    appends = report["appends"]
    if report.get("interrupted"):
        sys.exit(f"{name} was interrupted")
    if appends["failed"] or appends["unknown"] or not appends["ok"]:
        sys.exit(f"appends of {name} were not acknowledged: {appends}")


def bench(current: Round, loads: dict[str, str]) -> Figures:
    """Runs each load on a new cluster. Every other round reverses the order."""
    for name, flags in list(loads.items())[:: (-1) ** current.number]:
        # Preallocating takes longer than the run, so light loads get no more than they need.
        space = SPACE_LIGHT if "--connections 1 " in flags else SPACE
        line = f"bench --json {PHASES} --preallocate-bytes {space} --data {current.scratch} {flags}"
        [report] = current.json_lines(f"{current.loggos} {line}")
        appends, resources = report["appends"], report["resources"]
        check_complete(f"`loggos {line}`", report)
        for warning in report["warnings"]:
            print(f"  {name}: {warning}")
        yield f"{name}: appends/s", appends["per_s"]
        yield f"{name}: p50 us", appends["latency_us"]["p50"]
        yield f"{name}: p99 us", appends["latency_us"]["p99"]
        yield f"{name}: CPU us", resources["server_cpu_us_per_append"]
        yield f"{name}: memory MB", resources["server_rss_bytes_max"] / 1e6
        if JSON in flags:
            yield f"{name}: log bytes", report["batching"]["log_bytes"] / appends["ok"]


def cell(nodes: int, size: int, depth: int) -> str:
    return f"n{nodes}-b{size}-d{depth}"


def matrix(current: Round) -> Figures:
    def flags(nodes: int, size: int, depth: int) -> str:
        connections = min(depth, 4)
        load = f"--connections {connections} --inflight {depth // connections}"
        return f"--local {nodes} --record-bytes {size} {load}"

    return bench(current, {cell(*load): flags(*load) for load in MATRIX})


def variant(load: str, flags: str = "") -> str:
    return f"{load} {flags}".strip() or "default"


def options(current: Round) -> Figures:
    pairs = [(load, flags) for load, variants in OPTIONS.items() for flags in ["", *variants]]
    return bench(current, {variant(*pair): " ".join(pair) for pair in pairs})


def figures(current: Round, line: str) -> str:
    return f"{FIGURES} {line} --loggos {current.loggos} --data {current.scratch}"


def peers(current: Round) -> Figures:
    flags = f"{PHASES} --no-floor --preallocate-bytes {SPACE} --out {current.scratch}"
    current.run(figures(current, f"peers --only etcd-batched,nats,nats-sync-always {flags}"))
    rates = {}
    for run in current.files("*/raw/*.json"):
        check_complete(f"{run['system']} at {run['name']}", run["report"])
        rates[run["system"], run["name"], run["repeat"]] = run["report"]["appends"]["per_s"]
    for (system, load, turn), rate in rates.items():
        if system != "loggos":
            yield f"{system}: {load}", rate
            yield f"around {system}: {load}", mean(rates["loggos", load, turn + by] for by in (0, 1))


def keys(current: Round) -> Figures:
    line = figures(current, "keys speed --duration 1 --turns 1 --preallocate-bytes 0")
    for run in current.json_lines(line):
        yield run["what"], run["p50_us" if run["what"].startswith("watch") else "per_s"]


def failover(current: Round) -> Figures:
    current.run(figures(current, f"failover --kills 20 --out {current.scratch}"))
    [report] = current.files("*/raw/failover.json")
    for kill in report["sizes"][0]["kills"]:
        # A pause that never ends lies between no two acknowledgements, so it would look short.
        # The kill comes early in a load of 4 s.
        if kill["acknowledged"] < 2 * report["rate_per_s"]:
            sys.exit(f"most appends were not acknowledged after the leader was killed: {kill}")
        yield "pause ms", kill["gap_ms"]


def kafka(current: Round) -> Figures:
    """The brokers take minutes to warm up, so one round holds all pairs."""
    current.run(f"tools/conformance/kafka {current.loggos} compare --json {current.scratch}/runs")
    [report] = current.files("runs")
    runs = [run for run in report["runs"] if run["pair"] >= 0]
    for run in runs:
        for figure, value in run["figures"].items():
            yield f"{run['side']}: {run['load']}, {figure}", value
    for side, pair in sorted({(run["side"], run["pair"]) for run in runs}):
        own = [run["resident_mb"] for run in runs if (run["side"], run["pair"]) == (side, pair)]
        yield f"{side}: memory", max(own)


def script(line: str, current: Round) -> Figures:
    """Runs a script that prints the name and the values of each figure."""
    lines = current.json_lines(line.replace("LOGGOS", str(current.loggos)) + " --json")
    return [(figure["name"], value) for figure in lines for value in figure["values"]]


def tiering(current: Round) -> Figures:
    """Each round is another case, with five pairs."""
    cases = ["appends --megabytes-per-s 50 --seconds 5", "scan --gigabytes 1", "cold --gigabytes 1"]
    case = cases[current.number]
    for name, value in script(f"tools/conformance/tiering LOGGOS {case}", current):
        yield f"{case.split()[0]}: {name}", value


def model(current: Round) -> Figures:
    """What `figures predict` expects of the matrix on this machine."""
    doctor = current.scratch / "doctor.json"
    doctor.write_text(current.run(f"{current.loggos} doctor --json --data {current.scratch}"))
    for nodes, size, depth in MATRIX:
        table = current.run(f"{FIGURES} predict {doctor} --hosts 1 --nodes {nodes}")
        rows = [line.replace(",", "").replace(" ", "").split("|") for line in table.splitlines()]
        load = [f"{size}B" if size < 1024 else f"{size // 1024}KiB", str(depth)]
        yield cell(nodes, size, depth), next(float(row[3]) for row in rows if row[1:3] == load)


def simulator(current: Round) -> Figures:
    """The command fails if any seed does. The seeds depend on the commit."""
    first = int(current.loggos.parent.name[:7], 16)
    [report] = current.json_lines(f"{current.loggos} sim --seed {first} --runs 500 --json")
    yield from ((name, report[name]) for name in ["first_seed", "runs", "operations", "virtual_s"])
    yield from ((name, len(report[name])) for name in ["hits", "never_hit"])
    for name in ["progress", "standstill"]:
        yield from ((f"{name} {at}", report[name][f"{at}_s"]) for at in ["p50", "p99", "max"])
    for row in current.json_lines(f"{current.loggos} sim --datacentres 10,50,60 --json"):
        for figure in ["expected_ms", "measured_ms"]:
            yield f"{row['client']} to {row['leader']}: {figure}", row[figure]


# Each subject's function and number of rounds.
SUBJECTS: dict[str, tuple[Callable[[Round], Figures], int]] = {
    "matrix": (matrix, 5),
    "model": (model, 1),
    "options": (options, 5),
    "peers": (peers, 3),
    "keys": (keys, 5),
    "failover": (failover, 1),
    "loads": (partial(script, "tools/real-loads LOGGOS --rounds 1 --cases one-group sustained"), 3),
    "tiering": (tiering, 3),
    "kafka": (kafka, 1),
    "transactions": (partial(script, f"tools/conformance/kafka LOGGOS transaction-speed {TRANSACTIONS}"), 1),
    "simulator": (simulator, 1),
}
