"""Measures what transactions cost, with Java's client.

The sides of a comparison run in turn. Each figure is the median of the rounds, followed by their range.
"""

import argparse
import time

from brokers import HERE, JAVA, DefaultCluster
from claims import claim_ids
from processes import run
from speed import memory_mb, show

NO_TRANSACTIONS = -1


def records_per_s(args, producers, size, commit_ms):
    """Each run has a new cluster."""
    with DefaultCluster(groups=args.groups) as cluster:
        load = [cluster.topic(args.partitions), args.partitions, producers, size, args.warmup, args.seconds, commit_ms]
        return float(run(JAVA, HERE / "JavaTransactionLoad.java", cluster.bootstrap, *load).stdout)


def throughput(args):
    rounds = [[records_per_s(args, 1, args.size, commit_ms) for commit_ms in (100, NO_TRANSACTIONS)]
              for _ in range(args.rounds)]
    print(f"one producer at {args.size} B, records/s")
    show("a commit every 100 ms", [ours for ours, _ in rounds])
    show("idempotent", [plain for _, plain in rounds])
    show("ratio", [ours / plain for ours, plain in rounds], 2)


def small(args):
    print(f"transactions with 100 B for each of {args.partitions} partitions, per second")
    for producers in args.producers:
        show(f"producers: {producers}", [records_per_s(args, producers, 100, 0) / args.partitions for _ in range(args.rounds)])


def memory(args):
    with DefaultCluster(groups=args.groups) as cluster:
        claim_ids(cluster, [f"warm-up-{number}" for number in range(200)])
        time.sleep(1)
        before = memory_mb(cluster, "VmRSS")
        claim_ids(cluster, [f"application-{number:024}" for number in range(args.ids)])
        time.sleep(1)
        print(f"memory before and after {args.ids:,} transactional ids of 36 B, MB")
        for node, after in memory_mb(cluster, "VmRSS").items():
            print(f"  node {node:<19}{before[node]:.0f} and {after:.0f}: {(after - before[node]) * 1e6 / args.ids:.0f} B for each")


def main():
    cases = {"throughput": throughput, "small": small, "memory": memory}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--cases", nargs="+", choices=cases, default=list(cases))
    parser.add_argument("--groups", type=int, default=1, help="Paxos groups of the cluster (default: 1)")
    parser.add_argument("--partitions", type=int, default=2, help="that each transaction writes to (default: 2)")
    parser.add_argument("--size", type=int, default=1024, help="bytes of a record, for throughput (default: 1024)")
    parser.add_argument("--producers", nargs="+", type=int, default=[1, 16], help="of small transactions (default: 1 16)")
    parser.add_argument("--ids", type=int, default=100_000, help="for memory (default: 100000)")
    parser.add_argument("--warmup", type=int, default=3, help="seconds before each run (default: 3)")
    parser.add_argument("--seconds", type=int, default=5, help="of each run (default: 5)")
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    for case in args.cases:
        cases[case](args)


if __name__ == "__main__":
    main()
