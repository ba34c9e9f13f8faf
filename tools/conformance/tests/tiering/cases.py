"""Checks of tiering to MinIO, and the command line for them and for the measurements."""

import argparse
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from measurements import (
    appends,
    backlog,
    cold,
    first_record,
    growth,
    print_json,
    replacement,
    scan,
)
from processes import PROGRAM, run, wait_for
from tiered_cluster import CURL, RECORD_BYTES, TieredCluster, finished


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
        cluster.restart(*cluster.nodes)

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
            # This comes first, because it drops the intact bytes that the last verification has cached.
            assert cause in cluster.run("tier", "verify", check=False).stdout
            assert cause in read_error(cluster)
        run(*CURL, first, "--upload-file", saved)
        assert cluster.run("read").stdout == "".join(lines)

        cluster.run("backup", "--to", cluster.folder / "backup")
        blocks = cluster.total("cache_hits") + cluster.total("cache_misses")
        cluster.run("backup", "--to=s3://bucket/backup", env=cluster.environment())
        assert cluster.total("cache_hits") + cluster.total("cache_misses") == blocks, "the store copies the objects"
        cluster.run("trim", "--all")
        wait_for(lambda: not cluster.objects())
        for backup in (cluster.folder / "backup", "s3://bucket/backup"):
            with TieredCluster(1) as restored:
                restored.run("restore", "--from", backup, env=cluster.environment())
                assert restored.run("read").stdout == "".join(lines)


def kills(args):
    """30 GB in 1,000 logs with 1 GB on disk, and a leader kill every 30 s"""
    rate, records, acknowledged, disk_bytes, killed = args.megabytes_per_s or 60, 0, 0, 0, 0
    with TieredCluster() as cluster:
        cluster.set_tier("--local-retention-bytes=1GB")
        finished(cluster.load(1, 1, 1000))
        copies = {log["name"]: cluster.follow(log["name"]) for log in cluster.logs()[50::100]}
        kill_at = time.monotonic() + 30
        while (megabytes := 1000 * (args.gigabytes or 30) - records * RECORD_BYTES / 1e6) > 0:
            load = cluster.load(1 + megabytes / rate, rate, 1000)
            while (report := finished(load, 1)) is None:
                disk_bytes = max(disk_bytes, cluster.disk_bytes_max())
                assert disk_bytes <= 3e9, cluster.leader()
                if time.monotonic() >= kill_at:
                    cluster.restart(cluster.leader()["node"])
                    kill_at, killed = kill_at + 30, killed + 1
            acknowledged += report["appends"]["ok"]
            logs = cluster.logs()
            records = sum(log["tail"] for log in logs)
        print(f"{records:,} records at {rate} MB/s, {killed} kills, at most {disk_bytes / 1e9:.2f} GB on a node")
        assert records >= acknowledged
        cluster.wait_for_uploads()
        wait_for(lambda: not has_rival_uploads(cluster.objects()), 30)
        first_record(cluster, logs[:1000:40])
        first_record(cluster, logs[:1000:40], restarts=False)
        # A small log is read far faster from the tier, where its records are together.
        cluster.tier_everything()
        with ThreadPoolExecutor(2) as pool:
            sizes = list(pool.map(cluster.read_bytes, [log["name"] for log in logs]))
        assert sizes == [log["tail"] * (RECORD_BYTES + 1) for log in logs]
        for name, (reader, copy) in copies.items():
            assert reader.poll() is None, f"the subscriber of {name} has ended"
            tiered = subprocess.check_output([PROGRAM, "read", cluster.target, "--log", name])
            assert tiered and tiered == copy.read_bytes(), f"{name} differs from what a subscriber received"
        for log in logs:
            cluster.run("trim", "--all", "--log", log["name"])
        wait_for(lambda: not cluster.objects())
        print(f"  every record was read back, {len(copies)} logs were compared with live copies, "
              "and no object is left after a trim")


def has_rival_uploads(objects):
    """Of the uploads for one version of the manifest, all but one are orphans."""
    uploads = {tuple(url.rsplit("/", 1)[1].split("-")[:2]) for url in objects}
    return len(uploads) > len({version for version, _ in uploads})


def requests(args):
    """10,000 slow logs need at most one upload request for 4 MiB, besides the flushes"""
    seconds, rate = args.seconds or 100, args.megabytes_per_s or 1
    with TieredCluster() as cluster:
        cluster.run("cluster", "set", "--tier=s3://bucket/tier", "--local-retention-age=1s")
        finished(cluster.load(seconds, rate, 10_000))
        puts, uploaded = cluster.total("puts"), cluster.total("uploaded_bytes")
        print(f"10,000 logs at {rate} MB/s in all: {puts} requests for {uploaded / 2**20:.0f} MiB in {seconds} s")
        assert uploaded > 0 and puts <= uploaded / 2**22 + seconds // 30 + 1


def outage(args):
    """no append fails while the store is down for ten minutes, and tiering catches up under load"""
    seconds, rate = args.seconds or 600, args.megabytes_per_s or 2
    with TieredCluster() as cluster:
        cluster.set_tier("--local-retention-age=1s")
        load = cluster.load(1.5 * seconds + 30, rate, 1000)
        wait_for(cluster.objects)
        # It hangs for the first half, and refuses connections for the second.
        cluster.minio.send_signal(signal.SIGSTOP)
        time.sleep(seconds / 2)
        cluster.stop_store()
        time.sleep(seconds / 2)
        backlog, began = cluster.leader()["progress"]["local_bytes"], time.monotonic()
        assert backlog > seconds * rate * 0.8e6
        cluster.start_store()
        # Under load, scans are only promised three times the rate of appends.
        wait_for(lambda: time.sleep(0.5) or cluster.leader()["progress"]["local_bytes"] < 5e6 * rate, seconds / 2 + 10)
        print(f"an outage of {seconds} s at {rate} MB/s: {backlog / 1e6:.0f} MB caught up in {time.monotonic() - began:.0f} s")
        assert load.poll() is None, "it has not caught up under load"
        done = finished(load)["appends"]
        print(" ", {name: done[name] for name in ("ok", "failed", "unknown")})
        assert done["failed"] == done["unknown"] == 0
        cluster.tier_everything()
        assert cluster.json("tier", "verify")["records"] >= done["ok"]


def main():
    cases = {case.__name__: case for case in (failures, kills, requests, outage, appends, backlog, scan, cold, growth,
                                              replacement)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("case", choices=cases, help="; ".join(f"{name}: {of.__doc__}" for name, of in cases.items()))
    parser.add_argument("--seconds", type=int, help="the length of the load or the outage; each case has a default")
    parser.add_argument("--megabytes-per-s", type=float, help="the rate of the load")
    parser.add_argument("--gigabytes", type=float, help="the size of the data")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--minio", action="store_true", help="for `appends`, instead of a store in memory")
    parser.add_argument("--json", action="store_true", help="end with a line of JSON for each figure")
    args = parser.parse_args()
    cases[args.case](args)
    print("done")
    if args.json:
        print_json()


if __name__ == "__main__":
    main()
