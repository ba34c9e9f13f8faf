"""A cluster and its MinIO."""

import json
import os
import re
import socket
import subprocess
import sys
import time
from pathlib import Path

from delay import host_and_port
from processes import PROGRAM, Processes, address, run, wait_for

RECORD_BYTES = 1000
USER, PASSWORD = "tier", "tier-secret"
CURL = ("curl", "--silent", "--fail", "--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{USER}:{PASSWORD}",
        "--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD")


def finished(load, seconds=None):
    """The report of a load, if it ends within so many seconds."""
    try:
        return json.loads(load.communicate(timeout=seconds)[0])
    except subprocess.TimeoutExpired:
        return None


class TieredCluster(Processes):
    def __init__(self, size=3, *format_flags):
        super().__init__()
        self.addresses, self.nodes = {node: address() for node in range(1, size + 1)}, {}
        self.store = self.endpoint = address()
        self.format_flags = format_flags

    @property
    def target(self):
        return "--target=" + ",".join(self.addresses.values())

    def launch(self):
        (self.folder / "store/bucket").mkdir(parents=True)
        self.start_store()
        members = ",".join(f"{node}={at}" for node, at in self.addresses.items())
        for node in self.addresses:
            run(PROGRAM, "format", "--data", self.folder / str(node), "--cluster=tiered", "--node", node,
                "--members", members, *self.format_flags)
            self.start(node)
        self.run("init")

    def start_store(self, password=PASSWORD):
        settings = {"MINIO_ROOT_USER": USER, "MINIO_ROOT_PASSWORD": password, "MINIO_UPDATE": "off",
                    "MINIO_BROWSER": "off"}
        self.minio = self.spawn("minio", "minio", "server", "--address", self.store, self.folder / "store",
                                env=os.environ | settings)
        wait_for(lambda: run("curl", "--fail", f"http://{self.store}/minio/health/cluster"), errors=AssertionError)

    def stop_store(self):
        self.minio.kill()
        self.minio.wait()

    def environment(self):
        # Should a bug lose the credentials, the client must not turn to a cloud's metadata address.
        return os.environ | {"AWS_ENDPOINT": f"http://{self.endpoint}", "AWS_METADATA_ENDPOINT": f"http://{self.store}",
                             "AWS_ACCESS_KEY_ID": USER, "AWS_SECRET_ACCESS_KEY": PASSWORD}

    def start(self, node):
        self.nodes[node] = self.spawn(str(node), PROGRAM, "serve", "--data", self.folder / str(node),
                                      "--preallocate-bytes=256M", env=self.environment())

    def time_start(self, node):
        """Starts a node, and returns the seconds until it has answered a local read."""
        began = time.monotonic()
        self.start(node)
        with socket.socket() as probe:
            while probe.connect_ex(host_and_port(self.addresses[node])) and self.nodes[node].poll() is None:
                time.sleep(0.001)
        run(PROGRAM, "read", "--level=local", "--target", self.addresses[node])
        return time.monotonic() - began

    def replace_follower(self):
        """Returns the seconds from the start of the new node until it has taken over."""
        old, new, at = min(set(self.nodes) - {self.leader()["node"]}), max(self.nodes) + 1, address()
        self.nodes[old].kill()
        self.nodes[old].wait()
        del self.nodes[old], self.addresses[old]
        run("rm", "-r", self.folder / str(old))
        run(PROGRAM, "format", "--data", self.folder / str(new), "--join", ",".join(self.addresses.values()),
            "--address", at)
        os.sync()
        began = time.monotonic()
        self.start(new)
        self.run("member", "replace", old, f"--with={new}={at}")
        self.addresses[new] = at
        return time.monotonic() - began

    def restart(self, *nodes):
        for node in nodes:
            self.nodes[node].kill()
            self.nodes[node].wait()
            self.start(node)
        wait_for(lambda: self.run("status", "--check"), errors=AssertionError)

    def run(self, *words, **how):
        return run(PROGRAM, *words, self.target, **how)

    def json(self, *words):
        return json.loads(self.run(*words, "--json").stdout)

    def logs(self):
        return list(map(json.loads, self.run("log", "list", "--json").stdout.splitlines()))

    def read_bytes(self, log):
        with subprocess.Popen([PROGRAM, "read", self.target, "--log", log], stdout=subprocess.PIPE) as reader:
            size = sum(map(len, iter(lambda: reader.stdout.read(1 << 20), b"")))
        assert reader.returncode == 0
        return size

    def follow(self, log):
        """Copies a log's records to a file as they arrive. Returns the process and the file."""
        with open(copy := self.folder / f"{log}.copy", "wb") as out:
            reader = subprocess.Popen([PROGRAM, "read", self.target, "--log", log, "--follow", "--timeout=120"],
                                      stdout=out)
        self.callback(lambda: (reader.kill(), reader.wait()))
        return reader, copy

    def fill(self, gigabytes, logs, record_bytes=RECORD_BYTES):
        while (megabytes := 1000 * gigabytes - sum(log["tail"] for log in self.logs()) * record_bytes / 1e6) > 1:
            seconds = max(1, megabytes / 200)
            finished(self.load(seconds, megabytes / seconds, logs, record_bytes=record_bytes))

    def load(self, seconds, megabytes_per_s, logs, *flags, warmup=0, record_bytes=RECORD_BYTES):
        """Starts the load generator, whose standard output is its report."""
        words = [PROGRAM, "bench", self.target, "--json", f"--duration={seconds:.3f}", f"--warmup={warmup}",
                 f"--rate={megabytes_per_s * 1e6 / record_bytes:.0f}", f"--record-bytes={record_bytes}",
                 f"--logs={logs}", "--inflight=1024", *flags]
        with open(self.folder / "load.log", "w") as log:
            process = subprocess.Popen(words, stdout=subprocess.PIPE, stderr=log)
        self.callback(process.kill)
        return process

    def set_tier(self, local, grace="5s"):
        self.run("cluster", "set", "--tier=s3://bucket/tier", "--tier-flush-interval=2s", "--tier-grace-period", grace,
                 local)

    def total(self, counter):
        return sum(replica["counters"][counter] for replica in self.json("tier", "status")["replicas"])

    def counter(self, node, file, name):
        """A number that the kernel reports about a node's process."""
        return int(re.search(rf"{name}:\s*(\d+)", Path(f"/proc/{self.nodes[node].pid}/{file}").read_text())[1])

    def leader(self):
        """What the leader reports about the tier."""
        def look():
            return [replica for replica in self.json("tier", "status")["replicas"] if replica["progress"]]
        return wait_for(look, errors=AssertionError)[0]

    def wait_until_all_tiered(self):
        wait_for(lambda: self.json("tier", "status", "--log=default")["local_bytes"] == 0)

    def wait_for_uploads(self):
        wait_for(lambda: time.sleep(3) or self.leader()["progress"]["lag_ms"] == 0, 600)

    def wait_for_idle_disks(self):
        """Nodes build record indexes after a heavy load."""
        def total():
            return sum(self.counter(node, "io", "read_bytes") for node in self.nodes)
        wait_for(lambda: total() == (time.sleep(2) or total()), 600)

    def tier_everything(self):
        self.set_tier("--local-retention-age=1s")
        wait_for(lambda: time.sleep(2) or self.leader()["progress"]["local_bytes"] == 0, 600)

    def objects(self):
        """The URLs of the tier's objects, the oldest first."""
        keys, url = [""], f"http://{self.store}/bucket?marker={{}}&prefix=tier%2Fgroup-"
        while page := re.findall("<Key>(.*?)</Key>", run(*CURL, url.format(keys[-1].replace("/", "%2F"))).stdout):
            keys += page
        return [f"http://{self.store}/bucket/{key}" for key in keys[1:]]

    def disk_bytes_max(self):
        sizes = [run("du", "-sB1", self.folder / str(node), check=False).stdout for node in self.nodes]
        return max(int(size.split()[0]) for size in sizes)


class ClusterWithMemoryStore(TieredCluster):
    def __init__(self, delay_s=0):
        super().__init__()
        self.delay_s = delay_s

    def start_store(self):
        self.spawn("store", sys.executable, Path(__file__).with_name("memory_store.py"), self.store, self.delay_s)
        wait_for(lambda: run("curl", f"http://{self.store}/"), errors=AssertionError)
