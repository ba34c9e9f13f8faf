#!/usr/bin/env python3
"""Measures the life of a log on three local replicas: measure.py LOGGOS FOLDER PART [NUMBER]

space GB   one old record in each of 1,000 logs while so many GB pass through another log
scan GB    cold scans of a log of that size, and restarts; nine times as much was written before
beside GB  commits beside four scans of such a log, and beside a follower that catches up
away S     a follower is away for so many seconds under load; then for a snapshot of 5 GB
soak S     half the knee on 100 logs with a retention, beside old records
"""
import json, mmap, os, socket, subprocess as sp, sys, tempfile, time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

LOGGOS, FOLDER, PART, NUMBER = *sys.argv[1:4], int(sys.argv[4])
LARGE = ["--record-bytes", 65536, "--inflight", 8]
BATCHES = ["--record-bytes", 256, "--records-per-append", 64, "--inflight", 16]
children, nodes = [], {}


def spawn(*args, **how):
    children.append(sp.Popen([LOGGOS, *map(str, args)], text=True, **how))
    return children[-1]


def run(*args, stdin=None):
    command = [LOGGOS, *map(str, args)]
    return sp.run(command, input=stdin, text=True, capture_output=True, check=True).stdout


def ask(*args, **how):
    return run(*args, "--target", ",".join(ADDRESSES[n] for n in nodes), **how)


def start(node, *flags):
    log = open(data / f"{node}.log", "a")
    nodes[node] = spawn("serve", "--data", data / str(node), "--preallocate-bytes", 0, *flags,
                        stderr=log)


def start_serving(node):
    start(node)
    while socket.socket().connect_ex(("127.0.0.1", PORTS[node])):
        time.sleep(0.005)
    run("tail", "--level", "local", "--target", ADDRESSES[node])


def kill(node):
    nodes[node].kill()
    nodes.pop(node).wait()


def status():
    return {n["node"]: n["status"] for n in json.loads(ask("status", "--json"))["nodes"]}


def followers():
    return [n for n, s in status().items() if s and s["role"] == "follower"]


def load(seconds, *flags):
    targets = ",".join(ADDRESSES[n] for n in nodes)
    return spawn("bench", "--target", targets, "--json", "--warmup", 0, "--duration", seconds,
                 *flags, stdout=sp.PIPE, stderr=sp.DEVNULL)


def report(bench):
    return json.loads(bench.communicate()[0])["appends"]


def disk_bytes():
    return max(s["log_bytes"] for s in status().values() if s)


def file_bytes():
    """The most that the files of a node take, with its checkpoints and the tables of recycling."""
    du = sp.run(["du", "-sB1", *(data / str(node) for node in nodes)], capture_output=True, text=True)
    return max(int(line.split()[0]) for line in du.stdout.splitlines())


def kept_bytes():
    return sum(json.loads(line)["bytes"] for line in ask("log", "list", "--json").splitlines())


def rss():
    return 4096 * max(int(open(f"/proc/{n.pid}/statm").read().split()[1]) for n in nodes.values())


def say(what, **figures):
    print(json.dumps({"what": what, **figures}), flush=True)


def old_records(count):
    def one(number):
        ask("log", "create", f"old-{number}")
        ask("append", "--log", f"old-{number}", stdin=f"{number}\n")
    list(ThreadPoolExecutor(4).map(one, range(count)))
    return lambda: all(ask("read", "--log", f"old-{n}") == f"{n}\n" for n in range(count))


def fill(gb, *flags, watch=lambda: None):
    """Appends so many GB, and returns the bytes per second of each run."""
    rates, seconds = [], 2 if gb < 20 else 10
    while sum(rates) * seconds < gb * 1e9:
        bench = load(seconds, *flags)
        while bench.poll() is None:
            watch()
            time.sleep(0.5)
        rates.append(report(bench)["bytes_per_s"])
    return rates


def three_writers():
    """Bytes per second of three threads that overwrite 1 MiB at a time, durably."""
    block = mmap.mmap(-1, 1 << 20)
    block.write(os.urandom(1 << 20))

    def write(number):
        flags = os.O_CREAT | os.O_WRONLY | os.O_DIRECT | os.O_DSYNC
        file = os.open(data / f"floor-{number}", flags)
        for at in range(512):
            os.pwrite(file, block, at << 20)
        os.close(file)
    for _ in range(2):
        began = time.time()
        list(ThreadPoolExecutor(3).map(write, range(3)))
    return (3 << 29) / (time.time() - began)


def space(gb):
    are_intact, sizes, memory = old_records(1000), [], []
    ask("log", "set", "default", "--retention-bytes", 1 << 30)
    rates = fill(gb, *LARGE, watch=lambda: (sizes.append(disk_bytes()), memory.append(rss())))
    say("space", written=sum(rates) * (2 if gb < 20 else 10), disk_max=max(sizes), bound=3 << 30,
        intact=are_intact(), compaction=[s["compaction"] for s in status().values()],
        rss=memory[::len(memory) // 10])
    floor, rates = three_writers(), fill(3, *LARGE)
    say("large appends", three_writers=[floor, three_writers()], bytes_per_s=rates)


def scans(count, positions, node):
    """Starts readers, each for a part of the positions."""
    at = lambda part: positions.start + len(positions) * part // count
    return [spawn("read", "--target", ADDRESSES[node], "--level", "local", "--from", at(part),
                  "--to", at(part + 1), stdout=sp.DEVNULL) for part in range(count)]


def read_bandwidth(node):
    """Bytes per second at which one thread reads the node's segments, 1 MiB at a time."""
    block, began, size = mmap.mmap(-1, 1 << 20), time.time(), 0
    for segment in sorted((data / str(node)).glob("*/segment-*.log"))[:-4]:
        file = os.open(segment, os.O_RDONLY | os.O_DIRECT)
        while done := os.readv(file, [block]):
            size += done
        os.close(file)
    return size / (time.time() - began)


def scan(gb):
    ask("log", "set", "default", "--retention-bytes", 1 << 30)
    passed = 10 * sum(fill(9 * gb, *LARGE))
    ask("log", "set", "default", "--retention-bytes", "none")
    ask("trim", "--before", first := int(ask("tail")))
    fill(gb, *BATCHES)
    positions, node = range(first, int(ask("tail"))), followers()[0]
    say("kept", bytes=len(positions) * 256, passed_before=passed, disk=disk_bytes())
    disk = read_bandwidth(node)
    for count in 1, 4, 1, 4:
        began = time.time()
        assert all(reader.wait() == 0 for reader in scans(count, positions, node))
        rate = len(positions) * 256 / (time.time() - began)
        say("scan", clients=count, bytes_per_s=rate, over_disk=rate / disk)
    say("disk", bytes_per_s=[disk, read_bandwidth(node)])
    for _ in range(3):
        kill(node)
        began = time.time()
        start_serving(node)
        say("restart", seconds=time.time() - began)


def write_like_a_follower(seconds):
    """Another program writes 128 MiB/s to the same disk, durably: the rate of a catching up."""
    block, began = mmap.mmap(-1, 1 << 20), time.time()
    block.write(os.urandom(1 << 20))
    file = os.open(data / "floor", os.O_CREAT | os.O_WRONLY | os.O_DIRECT | os.O_DSYNC)
    os.posix_fallocate(file, 0, seconds << 27)
    for at in range(seconds * 128):
        os.pwrite(file, block, at << 20)
        time.sleep(max(0, began + at / 128 - time.time()))
    os.close(file)


def beside(gb):
    fill(gb, *BATCHES)
    positions, (node, other) = range(int(ask("tail"))), followers()

    def measure(what, rate, readers=0):
        readers = scans(readers, positions, node)
        latency = report(load(5, "--rate", rate))["latency_us"]
        tails = [s["tail"] for s in status().values()]
        say(what, rate=rate, latency_us=latency, records_behind=max(tails) - min(tails),
            scans_left=sum(reader.poll() is None for reader in readers))
        [reader.kill() for reader in readers]
    for rate in 500, 20000:
        measure("alone", rate)
        measure("beside scans", rate, 4)
        kill(other)
        fill(1.2, *LARGE)
        start_serving(other)
        measure("beside scans and a catching up", rate, 4)
        while len({s["tail"] for s in status().values()}) > 1:
            time.sleep(0.5)
        measure("alone", rate)
        with ThreadPoolExecutor(1) as pool:
            writer = pool.submit(write_like_a_follower, 5)
            measure("beside another program", rate)
            writer.result()


def come_back(what, node, *flags, lose_other=False):
    bench, before = load(120, *flags), status()
    [other], began, gap = followers(), time.time(), None
    start(node)
    while True:
        time.sleep(0.25)
        now = status()
        if lose_other and other in nodes and now[node] and now[node]["snapshot"]:
            kill(other)
            lost = time.time()
            ask("append", stdin="x\n")
            gap = time.time() - lost
        best = max(s["applied"] for s in now.values() if s)
        if now[node] and best - now[node]["applied"] < 100 and not now[node]["snapshot"]:
            break
    seconds, tail = time.time() - began, lambda of: max(s["tail"] for s in of.values() if s)
    bench.kill()
    say(what, seconds=seconds, per_s=(tail(now) - tail(before)) / seconds, append_after_kill_s=gap)


def away(seconds):
    knee = report(load(4))["per_s"]
    say("before", per_s=knee)
    half = ["--rate", int(knee / 2)]
    for what, flags in ("back under full load", []), ("back at half the knee", half):
        kill(node := followers()[0])
        report(load(seconds, *flags))
        come_back(what, node, *flags)
        ask("trim", "--before", 1 << 60)
    kill(node := followers()[0])
    fill(2, *LARGE)
    ask("trim", "--before", 1 << 60)
    say("kept", bytes=2 * sum(fill(5, *LARGE)))
    come_back("snapshot at half the knee", node, *half, lose_other=True)


def soak(seconds):
    are_intact, rate = old_records(1000), int(report(load(4, "--logs", 100))["per_s"] / 2)
    live = rate * 256 * seconds // 20
    for number in range(100):
        ask("log", "set", f"bench-{number:04}", "--retention-bytes", live // 100)
    for _ in range(12):
        bench, sizes = load(seconds / 12, "--logs", 100, "--rate", rate, "--inflight", 1024), []
        while bench.poll() is None:
            sizes.append((file_bytes(), kept_bytes()))
            time.sleep(2)
        appends, (files, kept) = report(bench), zip(*sizes)
        say("soak", per_s=appends["per_s"], failed=appends["failed"] + appends["unknown"],
            latency_us=appends["latency_us"], files_max=max(files), kept=[min(kept), max(kept)],
            over_bound_max=max(f / (2 * k + (1 << 30)) for f, k in sizes), rss=rss(),
            copied=max(s["compaction"]["written_bytes"] for s in status().values()))
    say("soaked", retention=live, intact=are_intact(),
        compaction=[s["compaction"] for s in status().values()])


listeners = {node: socket.create_server(("127.0.0.1", 0)) for node in (1, 2, 3)}
PORTS = {node: listener.getsockname()[1] for node, listener in listeners.items()}
ADDRESSES = {node: f"127.0.0.1:{port}" for node, port in PORTS.items()}
[listener.close() for listener in listeners.values()]
with tempfile.TemporaryDirectory(dir=FOLDER) as folder:
    data = Path(folder)
    try:
        members = ",".join(f"{node}={address}" for node, address in ADDRESSES.items())
        for node in ADDRESSES:
            run("format", "--data", data / str(node), "--cluster", "life", "--node", node,
                "--members", members)
            start(node)
        ask("init")
        {part.__name__: part for part in (space, scan, beside, away, soak)}[PART](NUMBER)
    finally:
        [(child.kill(), child.wait()) for child in children]
