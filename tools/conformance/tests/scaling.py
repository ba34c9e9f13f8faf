"""Placement on hosts whose links carry 1 MB/s, so that two cores can show how a cluster scales."""

import json
import shutil
import subprocess
import time
import unittest
from pathlib import Path

CAP = "root tbf rate 8mbit burst 32k latency 400ms"
GROUPS = 18
ELECTION_TIMEOUT_S = 2


def sh(script):
    return subprocess.run(script, shell=True, check=True, stdout=subprocess.PIPE, text=True).stdout


def addresses(hosts, port=7400):
    return ",".join(f"10.9.0.{host}:{port}" for host in hosts)


def loggos(line, hosts=range(1, 10)):
    return sh(f"./loggos {line} --target {addresses(hosts)}")


def wait_for(is_done, seconds=400):
    deadline = time.monotonic() + seconds
    while not is_done():
        assert time.monotonic() < deadline, loggos("host list")
        time.sleep(1)


def setUpModule():
    sh("ip link set lo up && ip link add switch up type bridge && ip addr add 10.9.0.254/24 dev switch")
    for n in range(1, 10):
        sh(f"set -e; ip netns add h{n}; ip link add to-{n} up master switch type veth peer eth0 netns h{n};"
           f"ip -n h{n} addr add 10.9.0.{n}/24 dev eth0; ip -n h{n} link set eth0 up; ip -n h{n} link set lo up")
    set_caps(CAP)


def is_balanced(hosts):
    listed = json.loads(loggos("host list --json", hosts))
    counts = [node["replicas"] for node in listed["nodes"] if node["replicas"]]
    return not listed["moves"] and len(counts) == len(hosts) and max(counts) - min(counts) <= 1


def leaders_are_even(hosts):
    leaders = [group["leader"] for group in json.loads(loggos("status --json", hosts))["groups"]]
    return len({leaders.count(host) for host in hosts}) == 1


def start_load(hosts, groups, flags, protocol="native"):
    target = addresses(hosts, 9092 if protocol == "kafka" else 7400)
    line = (f"./loggos bench --json --protocol {protocol} --target {target} --logs {groups} "
            f"--connections {groups} --record-bytes 4096 {flags}")
    return subprocess.Popen(line.split(), stdout=subprocess.PIPE)


def appends_of(load):
    appends = json.loads(load.communicate()[0])["appends"]
    assert appends["ok"] and not appends["failed"] and not appends["unknown"], appends
    return appends


def throughput(clusters, protocol):
    wait_for(lambda: all(map(leaders_are_even, clusters)))
    flags = "--inflight 8 --warmup 4 --duration 12"
    loads = [start_load(hosts, GROUPS // len(clusters), flags, protocol) for hosts in clusters]
    return sum(appends_of(load)["bytes_per_s"] for load in loads) / 1e6


def received_bytes():
    """All bytes that the hosts have received, including the packets' headers."""
    return sum(link["stats64"]["tx"]["bytes"] for link in json.loads(sh("ip -j -s link show master switch")))


def set_caps(cap):
    for n in range(1, 10):
        sh(f"tc -n h{n} qdisc replace dev eth0 {cap} && tc qdisc replace dev to-{n} {cap}")


class Scaling(unittest.TestCase):
    zones = "abc"

    def serve(self, host, flags=""):
        line = (f"ip netns exec h{host} ./loggos serve --insecure --data n{host} --busy-poll 0 --preallocate-bytes 0 "
                f"--election-timeout {ELECTION_TIMEOUT_S}s --kafka {addresses([host], 9092)} "
                f"--host h{host} --zone {self.zones[host % len(self.zones)]} {flags}")
        with Path(f"n{host}.log").open("a") as log:
            node = subprocess.Popen(line.split(), stderr=log)
        self.addCleanup(lambda: (node.kill(), node.wait(), shutil.rmtree(f"n{host}")))

    def found(self, hosts, groups, flags=""):
        members = ",".join(f"{host}={addresses([host])}" for host in hosts)
        for host in hosts:
            sh(f"./loggos format --data n{host} --cluster c --node {host} --members {members} --groups {groups} "
               "--segment-bytes 4194304")
            self.serve(host)
        loggos(f"init {flags}", hosts)

    def grow(self, size):
        for host in range(4, size + 1):
            self.serve(host, f"--join {addresses([1, 2, 3])} --listen {addresses([host])} --node {host}")
        wait_for(lambda: is_balanced(range(1, size + 1)))

    def compare(self, size, homes):
        apart = [range(first, first + 3) for first in range(1, size, 3)]
        for hosts in apart:
            self.found(hosts, GROUPS // len(apart))
        baselines = {protocol: throughput(apart, protocol) for protocol in ("native", "kafka")}
        self.doCleanups()
        self.found([1, 2, 3], homes, "--replicas 3")
        loggos(f"cluster set --groups {GROUPS} --spread-logs")
        wait_for(lambda: len(json.loads(loggos("status --json", [1, 2, 3])).get("groups", [])) == GROUPS)
        self.grow(size)
        for protocol, baseline in baselines.items():
            with self.subTest(protocol):
                placed = throughput([range(1, size + 1)], protocol)
                print(f"{size} hosts, {protocol}: {placed:.2f} MB/s placed, {baseline:.2f} apart", flush=True)
                self.assertGreaterEqual(placed / baseline, 0.85)

    def test_six_hosts_with_added_groups(self):
        self.compare(6, homes=1)

    def test_nine_hosts(self):
        self.compare(9, homes=GROUPS)

    def test_growing_and_draining_under_load(self):
        self.found([1, 2, 3], GROUPS, "--replicas 3")
        load, began = start_load([1, 2, 3], GROUPS, "--rate 100 --warmup 0 --duration 210"), time.monotonic()
        time.sleep(20)
        self.grow(9)
        loggos("host drain h1 h2 h3")
        print(f"grown and drained after {time.monotonic() - began:.0f} s", flush=True)
        self.assertIsNone(load.poll(), "the load has outlasted the moves")
        appends = appends_of(load)
        print(appends, flush=True)
        logs = map(json.loads, loggos("log list --json").splitlines())
        self.assertEqual(sum(log["tail"] for log in logs if log["name"].startswith("bench-")), appends["ok"])
        self.assertLess(appends["latency_us"]["max"], ELECTION_TIMEOUT_S * 1e6)

    def test_join_moves_few_bytes(self):
        set_caps("root pfifo")
        self.addCleanup(set_caps, CAP)
        self.zones = "abcd"
        self.found([1, 2, 3], GROUPS, "--replicas 3")
        stored = 4096 * appends_of(start_load([1, 2, 3], GROUPS, "--rate 4000 --warmup 0 --duration 15"))["ok"]
        before = received_bytes()
        self.grow(4)
        least = stored / GROUPS * (3 * GROUPS // 4)
        ratio = (received_bytes() - before) / least
        print(f"a join has moved {ratio:.2f} times the least possible, {least / 1e6:.0f} MB", flush=True)
        self.assertTrue(0.9 <= ratio <= 1.3, ratio)
        for _ in range(60):
            self.assertTrue(is_balanced(range(1, 5)), "a balanced cluster moves nothing")
            time.sleep(0.25)

    def test_zone_is_cut_off(self):
        self.found([1, 2, 3], GROUPS, "--replicas 3")
        self.grow(6)
        for host in 3, 6:
            sh(f"ip link set to-{host} down")
            self.addCleanup(sh, f"ip link set to-{host} up")
        time.sleep(3 * ELECTION_TIMEOUT_S)
        appends_of(start_load([1, 2], GROUPS, "--inflight 1 --append-percent 50 --level read-index --duration 5"))


if __name__ == "__main__":
    unittest.main()
