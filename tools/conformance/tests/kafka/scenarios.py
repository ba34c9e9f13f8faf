"""The requests of differential.py. A scenario runs once on each side, with the same names and random numbers."""

from batches import (
    CODECS,
    CONTROL,
    DELETE_HORIZON,
    LOG_APPEND_TIME,
    TIME,
    TRANSACTIONAL,
    plain_records,
    record,
    sized,
    varint,
)
from codec import find, text
from transcript import FETCH_BY_NAME, at

TOPIC_RESOURCE = 2
SET, DELETE, APPEND, SUBTRACT = range(4)
POSITIONS = {"latest": -1, "earliest": -2, "highest timestamp": -3, "earliest local": -4, "latest tiered": -5}


def topics(side, rng):
    def new(suffix, **fields):
        return {"name": side.name + suffix, "numPartitions": 1, "replicationFactor": 1} | fields

    def assigned(*indexes, broker=1):
        return {"numPartitions": -1, "replicationFactor": -1,
                "assignments": [{"partitionIndex": index, "brokerIds": [broker]} for index in indexes]}

    count, room = rng.randint(2, 5), 249 - len(side.name)
    side.call("new", "CreateTopics", topics=[new("", numPartitions=count)])
    for label, request in {
        "existing": [new("")], "twice": [new("a"), new("a")], "none": [], "empty name": [new("", name="")],
        "two dots": [new("", name="..")], "space": [new(" ")], "not ASCII": [new("é")],
        "longest name": [new("x" * room)], "too long": [new("x" * (room + 1))], "dot": [new(".b")],
        "colliding underscore": [new("_b")], "no partitions": [new("c", numPartitions=0)],
        "negative partitions": [new("d", numPartitions=-2)], "no replicas": [new("e", replicationFactor=0)],
        "many replicas": [new("f", replicationFactor=999)], "unknown broker": [new("g", **assigned(0, broker=9999))],
        "gap in assignment": [new("h", **assigned(0, 2))],
        "assignment and count": [new("i", **assigned(0) | {"numPartitions": 1})],
        "null setting": [new("j", configs=[{"name": "retention.ms", "value": None}])],
    }.items():
        # This version does not repeat all of the topic's settings.
        side.call(label, "CreateTopics", 4, topics=request)
    side.call("validate", "CreateTopics", 4, topics=[new("missing")], validateOnly=True)
    for label, size in {"same": count, "fewer": count - 1, "negative": -1, "more": count + 2}.items():
        side.call(label, "CreatePartitions", topics=[{"name": side.name, "count": size, "assignments": None}])
    for label, suffix in {"existing": "", "missing": "missing", "invalid": " ", "deleted": ""}.items():
        topic = {"name": side.name + suffix, "count": 9, "assignments": None}
        side.metadata(label, topic["name"])
        side.call(label, "CreatePartitions", topics=[topic])
        side.call(label, "DeleteTopics", topics=[topic], topicNames=[topic["name"]])
    side.call("twice", "DeleteTopics", topics=[new(".b")] * 2, topicNames=[side.name + ".b"] * 2)
    for api, version in {"Metadata": 12, "DeleteTopics": 6, "Fetch": 13}.items():
        if side.versions_max[api] >= version:
            side.call("unknown id", api, topics=[{"name": None, "topicId": "B" * 21 + "A", "partitions": [{}]}])


def configs(side, rng):
    topic = {"resourceType": TOPIC_RESOURCE, "resourceName": side.topic()}

    def change(label, name, value, operation=SET, api="IncrementalAlterConfigs", repeats=1, **values):
        configs = [{"name": name, "value": value, "configOperation": operation}] * repeats
        resources = [topic | {"configs": configs, "configurationKeys": [name]}]
        side.call(label, api, resources=resources, **values)
        side.call(label, "DescribeConfigs", resources=resources)

    side.call("all", "DescribeConfigs", resources=[topic | {"configurationKeys": None}])
    for name, values in {
        "retention.ms": [str(rng.randrange(10**9)), "0", "-2", "soon", "", None, str(2**63), " 5 "],
        "retention.bytes": ["1000000", "1.5", "-2"], "max.message.bytes": ["0", "-1", str(2**31), str(2**31 - 1)],
        "compression.type": ["zstd", "none"], "message.timestamp.type": ["LogAppendTime", "createtime"],
        "message.timestamp.after.max.ms": ["0", "-1"], "segment.bytes": ["1048576", "1"],
        "min.insync.replicas": ["2", "0"], "min.cleanable.dirty.ratio": ["0.25", "2"], "preallocate": ["TRUE", "1"],
        "local.retention.ms": ["1", "-3"], "remote.storage.enable": ["false", "true"], "unknown": ["1"],
        "cleanup.policy": ["compact, delete", "shred", "", "delete"],
    }.items():
        for value in values:
            change(f"{name}={value}", name, value)
    for label, operation in {"append": APPEND, "subtract": SUBTRACT, "delete": DELETE}.items():
        change(label, "cleanup.policy", "compact", operation)
    change("append to a number", "segment.bytes", "1", APPEND)
    change("unknown operation", "segment.bytes", "2000000", 9)
    change("twice", "segment.bytes", "3000000", repeats=2)
    change("validate", "segment.bytes", "4000000", validateOnly=True)
    change("replace", "retention.ms", "7000", api="AlterConfigs")
    side.call("replaced", "DescribeConfigs", resources=[topic | {"configurationKeys": ["retention.bytes"]}])
    topic["resourceName"] += "missing"
    change("missing", "retention.ms", "1")


def fill(side, rng, topic, partition=0):
    """Produces two batches with each codec, with timestamps out of order. Returns their sizes and the timestamps."""
    def data():
        return rng.choice([None, b"", rng.randbytes(rng.randint(1, 40)), b"text " * rng.randint(1, 99)])

    sizes, times = [], []
    for number, codec in enumerate(rng.sample(CODECS * 2, 2 * len(CODECS))):
        base = TIME + 100 * number
        deltas = [0, *(rng.randint(-300, 300) for _ in range(rng.randint(2, 8)))]
        names = rng.choices([b"", b"h", b"key", b"loggos-null", "é".encode()], k=rng.randrange(4))
        records = [record(index, data(), data(), [(name, data()) for name in names], delta)
                   for index, delta in enumerate(deltas)]
        batch = side.batch(records, codec, time=base, time_max=base + max(deltas))
        side.produce(f"fill {partition}.{number}", topic, batch, partition, version=rng.randint(7, 11))
        sizes.append(len(batch))
        times += [base + delta for delta in deltas]
    return sizes, times


def produce(side, _rng):
    topic, batch = side.topic(), side.batch(plain_records(2))
    for acks in (1, -1, 2, -2):
        side.produce(f"acks {acks}", topic, batch, acks=acks)
    for partition in (-1, 1):
        side.produce(f"partition {partition}", topic, batch, partition)
    side.produce("missing", topic + "missing", batch)
    for version in range(3, 8):
        side.produce(f"zstd in version {version}", topic, side.batch(plain_records(1), "zstd"), version=version)
    for label, data in {"no bytes": b"", "half a header": batch[:30], "cut": batch[:-1], "two batches": batch * 2,
                        "bytes after the batch": batch + b"xyz"}.items():
        side.produce(label, topic, data)


def settings(side, _rng):
    records = plain_records(3, b"x" * 500)
    size = len(side.batch(records))
    for number, (name, value) in enumerate([
        ("max.message.bytes", size), ("max.message.bytes", size - 1), ("message.timestamp.type", "LogAppendTime"),
        ("message.timestamp.before.max.ms", 1000), ("message.timestamp.after.max.ms", 1000),
        ("cleanup.policy", "compact"), ("compression.type", "gzip"), ("compression.type", "uncompressed"),
    ]):
        # The future timestamp would otherwise begin a new segment, and Kafka fetches from one at a time.
        topic = side.topic(str(number), settings={name: str(value), "segment.ms": str(TIME * 9)})
        label = f"{name}={value}"
        side.produce(f"{label}, past", topic, side.batch(records))
        side.produce(f"{label}, future", topic, side.batch(records, "lz4", time=TIME * 3))
        side.fetch(label, topic)
        side.call(label, "DeleteRecords", **at(topic, {0: {"offset": 0}}))


def unusual(side, rng):
    """Each batch has a partition to itself, so that one difference causes no others."""
    noise = rng.randbytes(50)
    cases = {
        "bad checksum": {"crc_error": 1}, "magic 3": {"magic": 3}, "magic 1": {"magic": 1},
        "length too high": {"length_error": 1}, "length too low": {"length_error": -1}, "unknown codec": {"flags": 7},
        "control": {"flags": CONTROL}, "transactional": {"flags": TRANSACTIONAL}, "unused flag": {"flags": 1 << 10},
        "append time flag": {"flags": LOG_APPEND_TIME}, "delete horizon flag": {"flags": DELETE_HORIZON},
        "base offset": {"base_offset": 5}, "leader epoch": {"leader_epoch": 7}, "no records": {"records": []},
        "count too high": {"count": 4}, "count too low": {"count": 2}, "negative count": {"count": -1},
        "last delta too high": {"last_delta": 5}, "last delta too low": {"last_delta": 0},
        "deltas out of order": {"records": [record(1), record(0), record(2)]},
        "gap in deltas": {"records": [record(0), record(5)]},
        "max time too low": {"time_max": -1}, "max time too high": {"time_max": TIME + 9},
        "no time": {"time": -1}, "negative time": {"time": -5}, "negative sequence": {"producer": (7, 0, -1)},
        "cut body": {"damage": lambda body: body[:len(body) // 2]}, "noise": {"damage": lambda _: b"\2" + noise},
        "bytes after the body": {"damage": lambda body: body + b"xyz"},
        "padded record": {"records": [record(0, padding=b"x")]},
        "value beyond the record": {"records": [sized(b"\0\0\0" + varint(-1) + varint(99))]},
        "null header name": {"records": [record(0, headers=[(None, b"")])]},
        "header name not UTF-8": {"records": [record(0, headers=[(b"\xff", b"")])]},
        "many records": {"records": plain_records(20_000)}, "large record": {"records": [record(0, bytes(3 << 20))]},
    }
    for codec in CODECS:
        topic = side.topic(codec, len(cases))
        for partition, (label, fields) in enumerate(cases.items()):
            batch = side.batch(**{"records": plain_records(3), "codec": codec} | fields)
            side.produce(f"{label}, {codec}", topic, batch, partition)
            side.fetch(f"{label}, {codec}", topic, partitions=[partition])


def idempotence(side, rng):
    side.call("new", "InitProducerId", transactionalId=None)
    side.call("empty transactional id", "InitProducerId", transactionalId="")
    # Each step is an epoch, a sequence and a number of records.
    six = [(0, sequence, 1) for sequence in range(6)]
    cases = {
        "retry": [(0, 0, 2), (0, 0, 2), (0, 2, 1)], "gap": [(0, 0, 2), (0, 3, 1), (0, 2, 1)],
        "overlap": [(0, 0, 3), (0, 1, 2), (0, 0, 2), (0, 0, 4)], "old retry": [*six, six[1], six[0]],
        "new epoch": [(0, 0, 1), (1, 1, 1), (1, 0, 1), (0, 1, 1), (0, 0, 1)], "negative epoch": [(-1, 0, 1)],
        "unknown producer wraps": [(0, 2**31 - 2, 3), (0, 1, 1)],
        "random": [(0, 0, 2), *((0, 2 * rng.randint(0, 1 + step // 6), 2) for step in range(24))],
    }
    topic = side.topic(partitions=len(cases))
    for partition, (label, steps) in enumerate(cases.items()):
        # The same id on both sides gives the same checksums.
        producer, codec = rng.getrandbits(62), rng.choice(CODECS)
        for step, (epoch, sequence, count) in enumerate(steps):
            batch = side.batch(plain_records(count), codec, producer=(producer, epoch, sequence))
            side.produce(f"{label}, step {step}", topic, batch, partition)
        side.fetch(label, topic, partitions=[partition])


def fetch(side, rng):
    topic = side.topic(partitions=2)
    side.fetch("empty", topic)
    sizes, times = fill(side, rng, topic)
    fill(side, rng, topic, 1)
    for label, offset in {"start": 0, "within a batch": 1, "end": len(times), "beyond": len(times) + 1,
                          "negative": -1}.items():
        side.fetch(label, topic, offset)
    two = sum(sizes[:2])
    for label, limit in {"0": 0, "1": 1, "below two batches": two - 1, "two batches": two, "all": sum(sizes)}.items():
        for kind, limits in {"partition": {"limit": limit}, "response": {"maxBytes": limit}}.items():
            # A connection's earlier fetches may decide which partition comes first.
            side.connect(side.address)
            side.fetch(f"{kind} limit {label}", topic, partitions=[0, 1], **limits)
    for number in range(10):
        side.fetch(f"random {number}", topic, rng.randrange(len(times)), limit=rng.randrange(sum(sizes)))
    for version in (4, 9, 10):
        side.fetch(f"version {version}", topic, version=version)
    [topic_id] = find(side.metadata(None, topic), "topicId")
    side.call("by id", "Fetch", topics=[{"topic": topic, "topicId": topic_id, "partitions": [{"partitionMaxBytes": 1 << 20}]}])
    side.fetch("committed", topic, isolationLevel=1)
    side.fetch("too few bytes", topic, minBytes=1 << 20, maxWaitMs=50)
    side.fetch("missing partition", topic, partitions=[2])
    side.fetch("missing topic", topic + "missing")
    side.fetch("unknown session", topic, sessionId=5, sessionEpoch=1)
    side.call("future epoch", "Fetch", FETCH_BY_NAME,
              **at(topic, {0: {"fetchOffset": len(times), "currentLeaderEpoch": 2**31 - 1}}))


def offsets(side, rng):
    def search(stage, times):
        for label, timestamp in (POSITIONS | {f"time {time - TIME}": time for time in times}).items():
            side.search(f"{stage}, {label}", topic, timestamp)

    topic = side.topic()
    search("empty", [TIME])
    _, times = fill(side, rng, topic)
    search("full", [0, *times, *(time + 1 for time in times)])
    side.search("unknown position", topic, -9)
    side.search("missing partition", topic, -1, 1)
    side.call("twice", "ListOffsets", topics=[{"name": topic, "partitions": [{"timestamp": -1}] * 2}])
    for label, offset in {"beyond": len(times) + 1, "negative": -2}.items():
        side.call(label, "DeleteRecords", **at(topic, {0: {"offset": offset}}))
    side.call("missing partition", "DeleteRecords", **at(topic, {1: {}}))
    for label, offset in {"trim one": 1, "trim some": rng.randrange(2, len(times)), "trim less": 1, "trim all": -1}.items():
        side.call(label, "DeleteRecords", **at(topic, {0: {"offset": offset}}))
        side.fetch(f"{label}, below", topic)
        side.fetch(f"{label}, first", topic, offset % (len(times) + 1))
        search(label, [0, *rng.sample(times, 5)])
    side.produce("after the trims", topic, side.batch(plain_records(1)))


def commits(side, rng):
    topic, group = side.topic(partitions=3), {"groupId": side.name}
    side.connect_to_coordinator()

    def read(label):
        asked = group | at(topic, {0: {}, 1: {}, 7: {}})
        side.call(label, "OffsetFetch", rng.randint(1, 9), **asked, groups=[asked])
        side.call(f"{label}, all", "OffsetFetch", **group, topics=None, groups=[group | {"topics": None}])

    read("unknown group")
    side.call("unknown generation", "OffsetCommit", **group, **at(topic, {0: {}}), generationIdOrMemberEpoch=3, memberId="m")
    for label, partitions in {
        "random": {index: {"committedOffset": rng.getrandbits(62)} for index in range(3)},
        "negative": {0: {"committedOffset": -5}}, "epoch": {0: {"committedLeaderEpoch": 4}},
        "null metadata": {0: {"committedMetadata": None}}, "longest metadata": {0: {"committedMetadata": "m" * 4096}},
        "too much metadata": {0: {"committedMetadata": "m" * 4097}, 1: {}}, "missing partition": {0: {}, 7: {}},
    }.items():
        side.call(label, "OffsetCommit", **group, **at(topic, partitions))
        read(label)
    side.call("missing topic", "OffsetCommit", **group, **at(topic + "missing", {0: {}}))
    for label in ("existing", "deleted"):
        side.call(label, "DescribeGroups", groups=[side.name])
        side.call(label, "OffsetDelete", **group, **at(topic, {0: {}, 7: {}}))
        read(label)
        side.call(label, "DeleteGroups", groupsNames=[side.name])


def groups(side, rng):
    topic = side.topic()
    side.connect_to_coordinator()
    member = {"groupId": side.name, "groups": [side.name], "groupsNames": [side.name], "protocolType": "test",
              "protocolName": "p", "sessionTimeoutMs": 60_000, "rebalanceTimeoutMs": 5000, **at(topic, {0: {}}),
              "protocols": [{"name": "p", "metadata": text(rng.randbytes(9))}]}

    def call(label, api, **changes):
        fields = member | changes
        return side.call(label, api, **fields, generationIdOrMemberEpoch=fields.get("generationId", -1),
                         members=[fields], assignments=[fields | {"assignment": text(b"share")}])

    def join(label, **changes):
        joined = call(label, "JoinGroup", **changes)
        member.update(memberId=joined["memberId"], generationId=joined["generationId"])

    def probe(label, **changes):
        for api in ("Heartbeat", "OffsetCommit", "DescribeGroups", "SyncGroup"):
            call(label, api, **changes)

    for label, changes in {"no group": {"groupId": ""}, "short session": {"sessionTimeoutMs": 1},
                           "long session": {"sessionTimeoutMs": 10**8}, "unknown member": {"memberId": "m"},
                           "no protocols": {"protocols": []}, "no type": {"protocolType": ""}}.items():
        call(label, "JoinGroup", **changes)
    join("without an id")
    join("with an id")
    probe("joined")
    probe("stable")
    probe("wrong generation", generationId=9)
    probe("wrong member", memberId="m")
    probe("outsider", memberId="", generationId=-1)
    call("other protocol", "SyncGroup", protocolName="q")
    call("other type", "JoinGroup", memberId="", protocolType="other")
    call("stable", "DeleteGroups")
    call("stable", "OffsetDelete")
    join("again")
    probe("rejoined")
    call("member", "LeaveGroup")
    call("gone", "LeaveGroup")
    probe("gone")
    member["groupInstanceId"] = "pod"
    join("static", memberId="")
    probe("static")
    fenced = member["memberId"]
    join("restarted", memberId="")
    probe("fenced", memberId=fenced)
    call("by instance", "LeaveGroup", memberId="")
    call("empty", "DeleteGroups")


SCENARIOS = {scenario.__name__: scenario for scenario in
             (topics, configs, produce, settings, unusual, idempotence, fetch, offsets, commits, groups)}
