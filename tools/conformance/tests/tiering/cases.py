"""Checks and measurements of tiering to MinIO."""

import argparse
import json
import signal
import subprocess
import time

from processes import PROGRAM, run, wait_for
from tiered_cluster import CURL, NODES, TieredCluster

RECORD_BYTES = 1000


def read_error(cluster):
    done = cluster.run("read", "--timeout=5", check=False)
    assert done.returncode != 0 and not done.stdout and "s3://bucket/tier/group-0000/" in done.stderr, done
    print(done.stderr.strip())
    return done.stderr


def failures(_):
    """each failure of the store is named and stops no append, and a backup outlives the tier"""
    lines = [f"{number}\n" for number in range(3000)]
    with TieredCluster() as cluster:
        cluster.set_tier("--local-retention-age=1s")
        cluster.run("append", input="".join(lines[:1000]))
        cluster.wait_until_all_tiered()
        cluster.run("append", input="".join(lines[1000:2000]))
        cluster.restart(*NODES)

        cluster.minio.send_signal(signal.SIGSTOP)
        assert "has not answered in time" in read_error(cluster)
        cluster.stop_store()
        cluster.run("append", input="".join(lines[2000:]))
        assert "Connection refused" in read_error(cluster)
        cluster.start_store("another-secret")
        assert "access is denied" in read_error(cluster)
        wait_for(lambda: "access is denied" in cluster.run("tier", "status").stdout)
        cluster.stop_store()
        cluster.start_store()
        cluster.wait_until_all_tiered()
        assert cluster.json("tier", "verify")["records"] == len(lines)

        first, saved = next(url for url in cluster.objects() if url.endswith(".records")), cluster.folder / "saved"
        run(*CURL, first, "--output", saved)
        for request, cause in [("-XDELETE", "is missing"), ("-XPUT", "it is truncated")]:
            run(*CURL, first, request, "--data-binary", "")
            assert cause in read_error(cluster)
            assert cause in cluster.run("tier", "verify", check=False).stdout
        run(*CURL, first, "--upload-file", saved)
        assert cluster.run("read").stdout == "".join(lines)

        cluster.run("backup", "--to", cluster.folder / "backup")
        cluster.run("trim", "--all")
        wait_for(lambda: not cluster.objects())
        with TieredCluster() as restored:
            restored.run("restore", "--from", cluster.folder / "backup")
            assert restored.run("read").stdout == "".join(lines)


def start_load(cluster, args, logs):
    rate = args.megabytes_per_s * 1_000_000 // RECORD_BYTES
    return cluster.load(args.seconds, f"--rate={rate}", f"--record-bytes={RECORD_BYTES}", f"--logs={logs}")


def read_bytes(cluster, log):
    with subprocess.Popen([PROGRAM, "read", cluster.target, "--log", log], stdout=subprocess.PIPE) as reader:
        size = sum(map(len, iter(lambda: reader.stdout.read(1 << 20), b"")))
    assert reader.returncode == 0
    return size


def kills(args):
    """1,000 logs with 1 GB of local retention, while the leader is killed every 30 s"""
    with TieredCluster() as cluster:
        cluster.set_tier("--local-retention-bytes=1GB")
        load, disk_bytes, kill_at = start_load(cluster, args, 1000), 0, time.monotonic() + 30
        while (report := finished(load)) is None:
            disk_bytes = max(disk_bytes, cluster.disk_bytes_max())
            if time.monotonic() >= kill_at:
                print(leader := cluster.leader())
                cluster.restart(leader["node"])
                kill_at += 30
        logs = list(map(json.loads, cluster.run("log", "list", "--json").stdout.splitlines()))
        print(f"{sum(log['tail'] for log in logs)} records, at most {disk_bytes} bytes on a node")
        assert sum(log["tail"] for log in logs) >= report["appends"]["ok"] and disk_bytes <= 3e9
        # A small log is read far faster from the tier, where its records are together.
        cluster.set_tier("--local-retention-age=1s")
        wait_for(lambda: time.sleep(1) or cluster.leader()["progress"]["local_bytes"] == 0, 600)
        for log in logs:
            assert read_bytes(cluster, log["name"]) == log["tail"] * (RECORD_BYTES + 1), log
            cluster.run("trim", "--all", "--log", log["name"])
        wait_for(lambda: not cluster.objects())


def finished(load, seconds=1):
    try:
        return json.loads(load.communicate(timeout=seconds)[0])
    except subprocess.TimeoutExpired:
        return None


def appends(args):
    """measures appends at a fixed rate, in alternating runs without and with a tier"""
    for has_tier in (False, True) * args.rounds:
        with TieredCluster() as cluster:
            if has_tier:
                cluster.set_tier("--local-retention-bytes=128M")
            report = finished(start_load(cluster, args, 1000), None)
            print("tier" if has_tier else "none", report["appends"], cluster.leader() if has_tier else "")


def seconds_of(*command):
    began = time.monotonic()
    subprocess.run(command, stdout=subprocess.DEVNULL, check=True)
    return time.monotonic() - began


def scan(args):
    """measures `loggos read` of one tiered log, alternating with curl on the same objects"""
    with TieredCluster() as cluster:
        finished(start_load(cluster, args, 1), None)
        cluster.set_tier("--local-retention-age=1s")
        cluster.wait_until_all_tiered()
        objects = [url for url in cluster.objects() if url.endswith(".records")]
        print(cluster.leader())
        for _ in range(args.rounds):
            plain, read = seconds_of(*CURL, *objects), seconds_of(PROGRAM, "read", cluster.target)
            print(f"download {plain:.2f} s, read {read:.2f} s, ratio {plain / read:.2f}")


def main():
    cases = {case.__name__: case for case in (failures, kills, appends, scan)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("case", choices=cases, help="; ".join(f"{name}: {of.__doc__}" for name, of in cases.items()))
    parser.add_argument("--seconds", type=int, default=20, help="the length of each load (default: 20)")
    parser.add_argument("--megabytes-per-s", type=int, default=40, help="its rate (default: 40)")
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    cases[args.case](args)
    print("done")


if __name__ == "__main__":
    main()
