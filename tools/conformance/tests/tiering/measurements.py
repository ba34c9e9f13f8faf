"""Measurements of tiering. The sides of a comparison run in turn."""

import json
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from statistics import median

from delay import delayed
from processes import PROGRAM
from tiered_cluster import CURL, ClusterWithMemoryStore, TieredCluster, finished

SHOWN = {}


def show(name, values):
    SHOWN[name] = values
    print(f"  {name:48}{median(values):,.2f} ({min(values):,.2f} to {max(values):,.2f})")


def print_json():
    for name, values in SHOWN.items():
        print(json.dumps({"name": name, "values": values}))


def compare(rounds, **sides):
    """Each of the two sides is a function that returns its figures by name."""
    pairs = [[measure() for measure in sides.values()] for _ in range(rounds)]
    for figure in pairs[0][0]:
        for index, side in enumerate(sides):
            show(f"{figure}, {side}", [pair[index][figure] for pair in pairs])
        show(f"{figure}, {' over '.join(sides)}", [one[figure] / other[figure] for one, other in pairs])


def seconds_of(*command):
    began = time.monotonic()
    subprocess.run(command, stdout=subprocess.DEVNULL, check=True)
    return time.monotonic() - began


def appends(args):
    """appends to 1,000 logs with and without a tier, by default at half of the knee"""
    rate = args.megabytes_per_s
    if not rate:
        with TieredCluster() as cluster:
            ramp = finished(cluster.load(2, 25, 1000, "--ramp", warmup=0.5))
        rate = ramp["knee"]["records_per_s"] / 2000

    def measure(has_tier):
        with TieredCluster() if args.minio else ClusterWithMemoryStore() as cluster:
            if has_tier:
                cluster.set_tier("--local-retention-bytes=128M")
            done = finished(cluster.load(args.seconds or 10, rate, 1000, warmup=3))["appends"]
            if has_tier:
                print(" ", cluster.leader()["progress"])
        return {"records/s": done["records_per_s"]} | {f"{at} in us": done["latency_us"][at] for at in ("p50", "p99")}

    print(f"appends at {rate:.0f} MB/s")
    compare(args.rounds, tier=lambda: measure(True), none=lambda: measure(False))


def backlog(args):
    """the rate at which a backlog moves to a store that takes 100 ms for each request"""
    with ClusterWithMemoryStore(0.1) as cluster:
        cluster.fill(gigabytes := args.gigabytes or 1, logs=1)
        began = time.monotonic()
        cluster.set_tier("--local-retention-age=1s")
        cluster.wait_until_all_tiered()
        show("MB/s", [1000 * gigabytes / (time.monotonic() - began)])


def first_record(cluster, logs, restarts=True):
    """With `restarts`, each read finds the caches empty. The time includes the start of the command."""
    times = []
    with delayed(cluster.store, 0.03) as cluster.endpoint:
        for log in logs:
            if restarts or not times:
                cluster.restart(*cluster.nodes)
                cluster.logs()
            start = log["tail"] * len(times) // (2 * len(logs))
            times.append(1000 * seconds_of(PROGRAM, "read", cluster.target, "--log", log["name"],
                                           f"--from={start}", f"--to={start + 1}"))
    show("first record with 30 ms for each request, ms" if restarts else "the same without restarts, ms", times)
    cluster.endpoint = cluster.store
    cluster.restart(*cluster.nodes)


def scan(args):
    """`loggos read` of one tiered log against curl on the same objects, and its first record"""
    with TieredCluster() as cluster:
        cluster.fill(gigabytes := args.gigabytes or 2, logs=1)
        cluster.tier_everything()
        objects = [url for url in cluster.objects() if url.endswith(".records")]
        print(f"a scan of {gigabytes} GB")
        compare(args.rounds,
                read=lambda: {"MB/s": 1000 * gigabytes / seconds_of(PROGRAM, "read", cluster.target)},
                download=lambda: {"MB/s": 1000 * gigabytes / seconds_of(*CURL, *objects)})
        first_record(cluster, cluster.logs() * args.rounds)


def cold(args):
    """`loggos read` of a local log after a restart, against dd on its segments with O_DIRECT"""
    def read():
        cluster.restart(1)
        return {"MB/s": 1000 * gigabytes / seconds_of("bash", "-o", "pipefail", "-c", '"$@" | wc -c', "bash",
                                                      PROGRAM, "read", cluster.target)}

    def disk():
        files, size = [], 0
        for segment in sorted(cluster.folder.glob("1/*/segment-*.log")):
            if size + segment.stat().st_size <= 1e9 * gigabytes:
                files.append(segment)
                size += segment.stat().st_size
        began = time.monotonic()
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(lambda file: seconds_of("dd", f"if={file}", "iflag=direct", "bs=1M", "status=none"), files))
        return {"MB/s": size / 1e6 / (time.monotonic() - began)}

    with TieredCluster(1) as cluster:
        cluster.fill(gigabytes := args.gigabytes or 2, logs=1)
        cluster.wait_for_idle_disks()
        print(f"{gigabytes} GB into wc, against four dd at a time")
        compare(args.rounds, read=read, disk=disk)


def replacement(args):
    """replaces members of idle clusters with 30 GB and with a tenth of that, of which 1 GB is local"""
    gigabytes = args.gigabytes or 30
    with TieredCluster() as large, TieredCluster() as small:
        # Both end with the same load, because the size of the local slots depends on it.
        for cluster, tenths in [(large, 10), (small, 1)]:
            cluster.set_tier("--local-retention-bytes=1GB", grace="1h")
            for step in range(1, tenths + 1):
                cluster.fill(gigabytes * step / 10, logs=1000)
                cluster.wait_for_uploads()
        print(f"{gigabytes} GB against a tenth of it")
        small.wait_for_idle_disks()
        large.wait_for_idle_disks()
        compare(args.rounds, large=lambda: {"replacement in s": large.replace_follower()},
                small=lambda: {"replacement in s": small.replace_follower()})


def growth(args):
    """the memory and start time of one node with 10,000 logs, after ten times as much data"""
    def measure(cluster):
        cluster.nodes[1].terminate()
        cluster.nodes[1].wait()
        seconds = cluster.time_start(1)
        time.sleep(1)
        return {"start in ms": 1000 * seconds, "memory in MB": cluster.counter(1, "status", "VmRSS") * 1024 / 1e6}

    gigabytes = args.gigabytes or 5
    for has_tier in (False, True):
        with TieredCluster(1, "--segment-bytes=8M") as large, TieredCluster(1, "--segment-bytes=8M") as small:
            for cluster, size in [(large, gigabytes), (small, gigabytes / 10)]:
                if has_tier:
                    cluster.set_tier("--local-retention-bytes=128M", grace="1h")
                cluster.fill(size, logs=10_000, record_bytes=256)
                if has_tier:
                    cluster.wait_for_uploads()
                cluster.wait_for_idle_disks()
            print(f"{gigabytes} GB against a tenth of it, {'with' if has_tier else 'without'} a tier")
            compare(args.rounds, large=lambda: measure(large), small=lambda: measure(small))
            one_log(large)


def one_log(cluster):
    """The disk reads include those of the scrub that follows a start."""
    before, began = cluster.counter(1, "io", "read_bytes"), time.monotonic()
    size = cluster.read_bytes("bench-5000")
    print(f"  one log of {size / 1e3:.0f} kB is read in {time.monotonic() - began:.2f} s, with "
          f"{(cluster.counter(1, 'io', 'read_bytes') - before) / 1e6:.1f} MB from the disk")
