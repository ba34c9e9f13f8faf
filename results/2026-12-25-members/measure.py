#!/usr/bin/env python3
"""Measures changes of members, and backups, on local replicas: measure.py LOGGOS FOLDER PART NUMBER

pause N     the slowest append around each of N changes, and in as many periods without one
copies GB   a dead member of a log of that size is replaced at half the knee; then
            a backup and three increments at half the knee, restored to one node and compared
witness N   two voters and a witness against three voters, in N pairs
quorum N    five voters with an accept quorum of 2 against a majority, in N pairs
"""
import hashlib, json, shutil, socket, statistics, subprocess as sp, sys, tempfile, time
from pathlib import Path

LOGGOS, FOLDER, PART, NUMBER = *sys.argv[1:4], int(sys.argv[4])
LONE = ["--connections", 1, "--inflight", 1]
children = []


def spawn(*args, stderr=sp.PIPE):
    children.append(sp.Popen([LOGGOS, *map(str, args)], stdout=sp.PIPE, stderr=stderr))
    return children[-1]


def output(child):
    out, err = child.communicate()
    assert child.returncode == 0, (child.args, err)
    return out


def free_address():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return "%s:%d" % listener.getsockname()


def say(what, **figures):
    print(json.dumps({"what": what, **figures}), flush=True)


class Cluster:
    failed = 0

    def __init__(self, size):
        self.data, self.nodes = Path(tempfile.mkdtemp(dir=folder)), {}
        self.addresses = {node: free_address() for node in range(1, size + 1)}
        members = ",".join(f"{node}={address}" for node, address in self.addresses.items())
        for node in self.addresses:
            self.start(node, "--cluster", "measured", "--members", members)
        self.ask("init")

    def start(self, node, *flags):
        data = self.data / str(node)
        if flags:
            output(spawn("format", "--data", data, "--node", node, *flags))
        self.nodes[node] = spawn("serve", "--data", data, "--preallocate-bytes", 0,
                                 stderr=open(f"{data}.log", "a"))
        while not self.status_of(node) and self.nodes[node].poll() is None:
            time.sleep(0.02)

    def newcomer(self):
        node, address = max(self.addresses) + 1, free_address()
        self.addresses[node] = address
        self.start(node, "--join", self.targets(), "--address", address)
        return f"{node}={address}"

    def targets(self):
        return ",".join(self.addresses[node] for node in self.nodes)

    def begin(self, *args):
        return spawn(*args, "--target", self.targets())

    def ask(self, *args):
        return output(self.begin(*args))

    def status_of(self, node):
        out = spawn("status", "--json", "--target", self.addresses[node]).communicate()[0]
        listed = json.loads(out)["nodes"] if out else []
        return next((of["status"] for of in listed if of["node"] == node), None)

    def status(self):
        return {node: self.status_of(node) for node in self.nodes}

    def load(self, seconds, *flags, meanwhile=lambda: None):
        bench = self.begin("bench", "--json", "--warmup", 0.1, "--duration", seconds, *flags)
        meanwhile()
        appends = json.loads(output(bench))["appends"]
        assert appends["unknown"] == 0, appends
        # In an open loop also what was due and not sent when the run ended.
        self.failed += appends["failed"]
        return appends

    def fill(self, gb):
        """Returns half the knee."""
        knee = self.load(3)["per_s"]
        while int(self.ask("tail")) * 256 < gb * 1e9:
            self.load(1, "--records-per-append", 64, "--inflight", 4)
        return int(knee / 2)

    def under_load(self, rate, *command):
        p99 = lambda: self.load(2, "--rate", rate)["latency_us"]["p99"]
        before, meanwhile, size = [p99(), p99()], [], int(self.ask("tail")) * 256
        began, child = time.time(), self.begin(*command)
        while child.poll() is None:
            meanwhile.append(p99())
        output(child)
        say(command[0], bytes=size, rate=rate, seconds_at_most=round(time.time() - began, 1),
            p99_us_before=before, p99_us_meanwhile=meanwhile, failed_so_far=self.failed)


def pause(count):
    cluster, slowest = Cluster(3), {"change": [], "none": []}
    cluster.ask("member", "add", cluster.newcomer())
    for number in range(count):
        change = ["member", ["demote", "promote"][number % 2], 4]
        for what, command in ("change", change), ("none", ["member", "list"]):
            def meanwhile():
                time.sleep(0.2)
                cluster.ask(*command)
            appends = cluster.load(0.3, "--rate", 5000, meanwhile=meanwhile)
            slowest[what].append(appends["latency_us"]["max"])
    for what, values in slowest.items():
        say("pause", around=what, p50_us=statistics.median(values), worst_us=sorted(values)[-3:])


def copies(gb):
    cluster = Cluster(3)
    rate = cluster.fill(gb)
    dead = next(node for node, of in cluster.status().items() if of["role"] == "follower")
    cluster.nodes.pop(dead).kill()
    shutil.rmtree(cluster.data / str(dead))
    cluster.under_load(rate, "member", "replace", dead, "--with", cluster.newcomer())
    backup(cluster, rate)


def backup(source, rate):
    objects = Path(folder) / "set"
    for _ in range(4):
        source.under_load(rate, "backup", "--to", objects)
    target, began = Cluster(1), time.time()
    target.ask("restore", "--from", objects)
    seconds, tail = time.time() - began, int(target.ask("tail"))
    digest = lambda of: hashlib.file_digest(of.begin("read", "--to", tail).stdout, "sha256")
    digests = [digest(of).hexdigest() for of in (source, target)]
    say("restore", seconds=round(seconds, 1), records=tail, digests=digests)


def witness(pairs):
    full, mixed = Cluster(3), Cluster(2)
    mixed.ask("member", "add", mixed.newcomer(), "--witness")
    ratios = [mixed.load(2)["per_s"] / full.load(2)["per_s"] for _ in range(pairs)]
    say("witness", over_three_voters=[round(ratio, 2) for ratio in sorted(ratios)])
    for gb in 1, 2, 3:
        mixed.fill(gb)
        say("disks", log_bytes=[of["log_bytes"] for of in mixed.status().values()])


def quorum(pairs):
    cluster = Cluster(5)
    for wanted in ["majority", 2] * pairs:
        cluster.ask("cluster", "set", "--accept-quorum", wanted)
        say("quorum", accept=wanted, lone_us_p50=cluster.load(1, *LONE)["latency_us"]["p50"],
            per_s=int(cluster.load(2)["per_s"]))


with tempfile.TemporaryDirectory(dir=FOLDER) as folder:
    try:
        parts = pause, copies, witness, quorum
        {part.__name__: part for part in parts}[PART](NUMBER)
    finally:
        [(child.kill(), child.wait()) for child in children]
