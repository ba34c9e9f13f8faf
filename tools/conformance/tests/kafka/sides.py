"""The clusters that compare.py measures, with their CPU time, memory, disk use and caches."""

import os
import re
import time
from contextlib import contextmanager
from pathlib import Path
from urllib.request import urlopen

from apache import Apache
from brokers import NODES, DefaultCluster
from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient
from processes import wait_for


def cpu_seconds(process):
    """Reads the clock that clock_getcpuclockid(3) names, because /proc counts in steps of 10 ms."""
    return time.clock_gettime(~process.pid << 3 | 2)


def is_compiler(thread_name):
    try:
        return "CompilerThre" in thread_name.read_text()
    except (FileNotFoundError, ProcessLookupError):
        return False


def evict(files):
    for path in filter(Path.is_file, files):
        with open(path, "rb") as file:
            # The kernel does not drop dirty pages.
            os.fdatasync(file)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


class Side:
    """Every figure is the sum over the three servers."""

    def cpu_seconds(self):
        return sum(map(cpu_seconds, self.processes.values()))

    def jit_seconds(self):
        return 0

    def proc(self, file, field):
        texts = (Path(f"/proc/{process.pid}/{file}").read_text() for process in self.processes.values())
        return sum(int(re.search(rf"(?m)^{field}:\s*(\d+)", text)[1]) for text in texts)

    def leaders(self, topic):
        """Waits until every broker is up and every replica is in sync."""
        def look():
            metadata = admin.list_topics(timeout=10)
            partitions = metadata.topics[topic].partitions.values()
            is_ready = all(at.leader > 0 and len(at.isrs) == len(metadata.brokers) == len(NODES) for at in partitions)
            return is_ready and [at.leader for at in partitions]

        admin = AdminClient(self.config)
        return wait_for(look, 180, (KafkaException, KeyError))

    @contextmanager
    def temporary_topic(self, partitions):
        topic = self.topic(partitions)
        self.leaders(topic)
        yield topic
        admin = AdminClient(self.config)
        admin.delete_topics([topic])[topic].result()
        wait_for(lambda: not any(self.folder.glob(f"node-*/{topic}-*")))


class KafkaSide(Side, Apache):
    def __init__(self, settings):
        # With the default delays, the kernel would write a deleted topic to disk during a later measurement.
        super().__init__(settings={"min.insync.replicas": 2, "log.segment.delete.delay.ms": 100,
                                   "log.initial.task.delay.ms": 100} | settings)

    def launch(self):
        super().launch()
        self.compilers = [name.with_name("stat") for process in self.processes.values()
                          for name in Path(f"/proc/{process.pid}/task").glob("*/comm") if is_compiler(name)]

    def jit_seconds(self):
        ticks = (stat.read_text().rpartition(")")[2].split()[11:13] for stat in self.compilers)
        return sum(int(user) + int(system) for user, system in ticks) / os.sysconf("SC_CLK_TCK")

    def stored_bytes(self, topic):
        # Indexes are sparse files.
        files = [file for kind in ("log", "index") for file in self.folder.glob(f"node-*/{topic}-*/*{kind}")]
        return sum(512 * file.stat().st_blocks for file in files)

    def empty_caches(self, topic):
        """Kafka has no cache of its own, so it keeps running, and keeps its compiled code."""
        evict(self.folder.glob(f"node-*/{topic}-*/*.log"))


class LoggosSide(Side, DefaultCluster):
    PREALLOCATION = ()

    def stored_bytes(self, _topic):
        """Topics share preallocated files, so this counts all writes to the log, with their padding."""
        total = 0
        for address in self.http.values():
            with urlopen(f"http://{address}/metrics", timeout=30) as page:
                counters = re.findall(rb"(?m)^loggos_log_written_bytes_total\S* (\S+)", page.read())
            total += sum(map(float, counters))
        return total

    def empty_caches(self, topic):
        for process in self.processes.values():
            process.terminate()
        for process in self.processes.values():
            process.wait(60)
        evict(self.folder.glob("node-*/**/*"))
        for node in NODES:
            self.start(node)
        self.leader()
        self.leaders(topic)


def settle(sides, seconds=10):
    """Waits for background work, such as replication, preallocation and compilation. Returns whether it ended."""
    def usage():
        return sum(side.cpu_seconds() for side in sides), sum(side.proc("io", "write_bytes") for side in sides)

    step = 0.1
    for _ in range(round(seconds / step)):
        before = usage()
        time.sleep(step)
        cpu, written = (now - then for now, then in zip(usage(), before, strict=True))
        if cpu < step / 4 and written < 1e6:
            return True
    return False
