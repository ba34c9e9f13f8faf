"""Measures what transactions cost, and checks that heavy use does not lock out a bystander.

throughput: Java's client with a commit every 100 ms, against idempotent producing.
small: Java's client with one record for each partition in a transaction. If KAFKA_HOME is set, against three
brokers of that Apache Kafka, which by default do not flush. Both clusters keep running between the rounds.
memory: the nodes' resident memory with many transactional ids.
aborts: the nodes' resident memory while transactions abort as fast as possible.

The sides of a comparison take turns at going first. Each figure is the median of the rounds, followed by their
range. Ratios are taken within each round.
"""

import argparse
import json
import os
import time
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from contextlib import ExitStack, closing
from threading import Event

from bare_producer import BareProducer, transact
from brokers import HERE, JAVA, NODES, DefaultCluster, deliver
from claims import claim_ids
from compare import setting
from processes import run, wait_for
from sides import KafkaSide, LoggosSide, settle
from speed import memory_mb, show

NO_TRANSACTIONS = -1
SMALL_BYTES = 100
TRANSACTION_LOG = {"transaction.state.log.replication.factor": 3, "transaction.state.log.min.isr": 2}
# A few producers would make too few requests for Kafka's methods to be optimised.
JIT_PRODUCERS_MIN = 16
JIT_RUN_SECONDS = 30
# While one thread waits for its responses, the others keep the nodes busy.
ABORT_THREADS = 4
MEMORY_SAMPLES = 10


def in_turn(names, round_number):
    return reversed(names) if round_number % 2 else names


def records_per_s(args, brokers, topic, producers, size, commit_ms, seconds):
    load = [topic, args.partitions, producers, size, args.warmup, seconds, commit_ms, *map("=".join, args.client)]
    return float(run(JAVA, HERE / "JavaTransactionLoad.java", brokers.config["bootstrap.servers"], *load).stdout)


def throughput(args):
    """Each run has a new cluster."""
    rates = {100: [], NO_TRANSACTIONS: []}
    for number in range(args.rounds):
        for commit_ms in in_turn(rates, number):
            with DefaultCluster(groups=args.groups) as cluster:
                topic = cluster.topic(args.partitions)
                rates[commit_ms].append(records_per_s(args, cluster, topic, 1, args.size, commit_ms, args.seconds))
    print(f"one producer at {args.size} B, records/s")
    show("a commit every 100 ms", rates[100])
    show("idempotent", rates[NO_TRANSACTIONS])
    show("ratio", [ours / plain for ours, plain in zip(*rates.values(), strict=True)], 2)
    return {"commits every 100 ms": rates[100], "idempotent": rates[NO_TRANSACTIONS]}


def run_small(args, side, producers, seconds):
    """Returns the transactions per second, and the percentage of the servers' CPU time that went to the JIT."""
    with side.temporary_topic(args.partitions) as topic:
        cpu, jit = side.cpu_seconds(), side.jit_seconds()
        rate = records_per_s(args, side, topic, producers, SMALL_BYTES, 0, seconds) / args.partitions
        return rate, 100 * (side.jit_seconds() - jit) / (side.cpu_seconds() - cpu)


def warm_jit(args, kafka):
    for start in range(0, args.jit_seconds, JIT_RUN_SECONDS):
        seconds = min(JIT_RUN_SECONDS, args.jit_seconds - start)
        rate, jit = run_small(args, kafka, max(JIT_PRODUCERS_MIN, *args.producers), seconds)
        print(f"warming Kafka for {start + seconds} s: {rate:,.0f} transactions/s, {jit:.0f}% of its CPU in the JIT")


def small_rounds(args, sides, producers):
    print(f"transactions with {SMALL_BYTES} B for each of {args.partitions} partitions, per second; producers: {producers}")
    rates, jits, ratios = {name: [] for name in sides}, {name: [] for name in sides}, []
    for number in range(args.rounds):
        notes = []
        for name in in_turn(sides, number):
            is_quiet = settle(sides.values())
            rate, jit = run_small(args, sides[name], producers, args.seconds)
            rates[name].append(rate)
            jits[name].append(jit)
            notes.append(f"{name} {rate:,.0f}" + " (background work had not ended)" * (not is_quiet))
        if "kafka" in sides:
            ratios.append(rates["loggos"][-1] / rates["kafka"][-1])
            print(f"  {f'round {number + 1}':24}{', '.join(notes)}, ratio {ratios[-1]:.2f}")
    for name, values in rates.items():
        show(name, values)
    if "kafka" in sides:
        show("loggos / kafka", ratios, 2)
        show("kafka's CPU in JIT, %", jits["kafka"])
    return {f"{name}: {producers} {figure}": series[name]
            for figure, series in [("producers", rates), ("producers, JIT %", jits)] for name in sides}


def small(args):
    with ExitStack() as stack:
        sides = {"loggos": stack.enter_context(LoggosSide(groups=args.groups))}
        if os.environ.get("KAFKA_HOME"):
            sides["kafka"] = stack.enter_context(KafkaSide(TRANSACTION_LOG | dict(args.broker)))
            warm_jit(args, sides["kafka"])
        return {name: values for producers in args.producers
                for name, values in small_rounds(args, sides, producers).items()}


def check_committed(cluster, topic, partition, expected):
    """Checks that a read_committed consumer gets exactly these values. Returns the partition's earlier end offset."""
    def read_to_last():
        values = [message.value() for message in cluster.read(topic, partition, {"isolation.level": "read_committed"})]
        return values[-1:] == [last] and values

    # The stable offset may move a moment after a commit, so a last record marks the real end.
    last = b"last"
    [end] = deliver(cluster.producer(), topic, [{"value": last, "partition": partition}])
    assert isinstance(end, int), end
    seen = wait_for(read_to_last)[:-1]
    extra, missing = set(seen) - set(expected), set(expected) - set(seen)
    assert not extra, f"partition {partition} shows {len(extra)} aborted records, such as {min(extra)}"
    assert not missing, f"partition {partition} lacks {len(missing)} committed records, such as {min(missing)}"
    assert len(seen) == len(expected), f"partition {partition} has duplicates"
    return end


def memory(args):
    with DefaultCluster(groups=args.groups) as cluster:
        topic = cluster.topic()
        claim_ids(cluster, [f"warm-up-{number}" for number in range(200)])
        time.sleep(1)
        before = memory_mb(cluster, "VmRSS")
        claim_ids(cluster, [f"application-{number:024}" for number in range(args.ids)])
        time.sleep(1)
        print(f"memory before and after {args.ids:,} transactional ids of 36 B, MB")
        for node, after in memory_mb(cluster, "VmRSS").items():
            print(f"  node {node:<19}{before[node]:.0f} and {after:.0f}: {(after - before[node]) * 1e6 / args.ids:.0f} B for each")

        began, bystander = time.monotonic(), cluster.producer({"transactional.id": "bystander"})
        bystander.init_transactions(args.stall_seconds)
        bystander.begin_transaction()
        bystander.produce(topic, b"bystander")
        bystander.commit_transaction(args.stall_seconds)
        seconds = time.monotonic() - began
        check_committed(cluster, topic, 0, [b"bystander"])
        print(f"  a bystander connected, got a new id and committed in {seconds:.2f} s")


def flood(producers, aborts_wanted, stop):
    """Takes as many producers as the remaining aborts need, so that the count is exact."""
    aborters, committers = ([producer for producer in producers if producer.commits == commits] for commits in (False, True))
    while aborts_wanted > 0 and not stop.is_set():
        batch = {*aborters[:aborts_wanted], *committers[:aborts_wanted]}
        transact([producer for producer in producers if producer in batch])
        aborts_wanted -= len(aborters)


def stand_by(bystander, stall_seconds, stop):
    """Commits once a second, and once more after the stop. Returns the milliseconds of each transaction."""
    times_ms, is_last = [], False
    while not is_last:
        is_last = stop.wait(1)
        began = time.monotonic()
        transact([bystander])
        seconds = time.monotonic() - began
        assert seconds < stall_seconds, f"the bystander has stalled for {seconds:.1f} s"
        times_ms.append(1000 * seconds)
    return times_ms


def flood_beside_bystander(args, cluster, teams, bystander):
    """Each team of producers has a thread. Prints the memory on the way, and returns the bystander's times."""
    def aborted():
        return sum(producer.count for team in teams for producer in team if not producer.commits)

    def report(label, field="VmRSS"):
        print(f"  {label:32}" + "".join(f"{size:8.1f}" for size in memory_mb(cluster, field).values()))

    print(f"memory of each node while {args.aborts:,} transactions abort, MB; the leader is node {cluster.leader()}")
    report("before")
    began, stop, samples = time.monotonic(), Event(), 0
    with ThreadPoolExecutor(len(teams) + 1) as pool:
        try:
            standing = pool.submit(stand_by, bystander, args.stall_seconds, stop)
            floods = [pool.submit(flood, team, len(range(index, args.aborts, len(teams))), stop)
                      for index, team in enumerate(teams)]
            while samples < MEMORY_SAMPLES:
                for ended in wait([standing, *floods], 0.1, FIRST_EXCEPTION).done:
                    ended.result()
                count, seconds = aborted(), time.monotonic() - began
                if (due := count * MEMORY_SAMPLES // args.aborts) > samples:
                    samples = due
                    report(f"{count:,} after {seconds:.0f} s")
            for ended in floods:
                ended.result()
        finally:
            stop.set()
    report("peak", "VmHWM")
    assert max(memory_mb(cluster, "VmHWM").values()) <= args.memory_mb, "a node has taken too much memory"
    print(f"  {'aborts per second':32}{args.aborts / seconds:8,.0f}")
    return standing.result()


def wait_for_preferred_leaders(cluster):
    """A new cluster spreads the leaders of several groups, and a bare producer would not follow them."""
    def leaders():
        return [group["leader"] for group in json.loads(cluster.run("status", "--json"))["groups"]]

    if cluster.groups > 1:
        wait_for(lambda: leaders() == [NODES[group % len(NODES)] for group in range(cluster.groups)])


def aborts(args):
    """All producers write to the same topic, so that the bystander's records lie between aborted ones."""
    with LoggosSide(groups=args.groups) as cluster, ExitStack() as stack:
        def connect(name, partition, commits):
            producer = BareProducer(cluster.kafka[leaders[partition]], name, topic, partition, commits)
            producers.append(stack.enter_context(closing(producer)))
            return producer

        wait_for_preferred_leaders(cluster)
        topic, producers = cluster.topic(args.partitions), []
        # A real client waits while the cluster raises its feature level.
        cluster.producer({"transactional.id": "first"}).init_transactions(60)
        leaders = cluster.leaders(topic)
        teams = [[] for _ in range(min(ABORT_THREADS, args.aborters))]
        for number in range(args.aborters):
            team, partition = teams[number % len(teams)], number % args.partitions
            team.append(connect(f"aborter-{number}", partition, commits=False))
            if args.interleave:
                team.append(connect(f"committer-{number}", partition, commits=True))
        times_ms = flood_beside_bystander(args, cluster, teams, connect("bystander", 0, commits=True))
        print(f"the bystander's {len(times_ms)} commits, of which none was refused")
        show("transaction, ms", times_ms, 1)

        for partition in range(args.partitions):
            writers = [producer for producer in producers if producer.partition == partition]
            committed = [value for writer in writers for value in writer.committed_values()]
            end, sent = check_committed(cluster, topic, partition, committed), sum(writer.count for writer in writers)
            assert end == sent, f"partition {partition} ends at offset {end} after {sent} records"
            print(f"partition {partition}: read_committed gets the {len(committed):,} committed records of {sent:,}")
        cluster.assert_running()


def positive(text):
    if (number := int(text)) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return number


def main():
    cases = {"throughput": throughput, "small": small, "memory": memory, "aborts": aborts}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--cases", nargs="+", choices=cases, default=list(cases))
    add("--groups", type=int, default=1, help="Paxos groups of the cluster (default: 1)")
    add("--partitions", type=int, default=2, help="that each transaction of Java's client writes to (default: 2)")
    add("--size", type=int, default=1024, help="bytes of a record, for throughput (default: 1024)")
    add("--producers", nargs="+", type=int, default=[1, 16], help="of small transactions (default: 1 16)")
    add("--ids", type=positive, default=100_000, help="for memory (default: 100000)")
    add("--aborts", type=positive, default=1_000_000, help="transactions to abort (default: 1000000)")
    add("--aborters", type=positive, default=512, help="producers that abort them (default: 512)")
    add("--interleave", action="store_true",
        help="commit a transaction beside each aborted one, so that fewer ranges of aborted records can merge")
    add("--memory-mb", type=positive, default=400, help="fail if the aborts take a node beyond this (default: 400)")
    add("--stall-seconds", type=float, default=5, help="fail if the bystander waits this long (default: 5)")
    add("--warmup", type=int, default=3, help="seconds before each run (default: 3)")
    add("--seconds", type=int, default=5, help="of each run (default: 5)")
    add("--rounds", type=int, default=3)
    add("--jit-seconds", type=int, default=300, help="first warm Kafka with small transactions for this long (default: 300)")
    add("--broker", nargs="+", type=setting, default=[], metavar="NAME=VALUE", help="settings of Kafka's brokers")
    add("--client", nargs="+", type=setting, default=[], metavar="NAME=VALUE",
        help="settings of Java's client on all sides. After CONCURRENT_TRANSACTIONS from Kafka 3, it waits for 20 ms, "
             "or for retry.backoff.ms if that is less")
    add("--json", action="store_true", help="end with a line of JSON for each figure of throughput and small")
    args = parser.parse_args()
    figures = {}
    for case in args.cases:
        figures |= cases[case](args) or {}
    if args.json:
        for name, values in figures.items():
            print(json.dumps({"name": name, "values": values}))


if __name__ == "__main__":
    main()
