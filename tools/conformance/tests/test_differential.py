"""Sends the same random requests to Loggos and to etcd, and compares responses, errors and events."""

import os
import random
from collections import Counter, defaultdict

import pytest
from google.protobuf.json_format import MessageToDict
from servers import ALL, Etcd, Loggos, outcome, pb

SEEDS = [int(seed) for seed in os.environ["SEEDS"].split(",") if seed] or [1, 2, 3, 18, random.getrandbits(32)]
STEPS = 2500
KEYS = [b"\0", b"a", b"a\0", b"a/1", b"a/2", b"a0", b"b", b"\xff", b"\xff\xff"]
LEASES = [1, 2, -3, 2**63 - 1]
EXTREMES = [-(2**63), -1, 2**63 - 1]


class Requests(random.Random):
    """With `large`, values are so large that many responses exceed a native reply."""

    revision, large, has_alarm = 1, False, False

    def odd(self, usual, *unusual):
        return self.choice(unusual) if self.random() < 0.04 else usual

    def flags(self, *names, chance=0.25):
        return {name: self.random() < chance for name in names}

    def keys(self, may_be_open=True):
        ends = [b"", b"", self.choice(KEYS[1:]), b"\0" if may_be_open else b"\xff\xff\xff"]
        return {"key": self.odd(self.choice(KEYS), b""), "range_end": self.choice(ends)}

    def recent(self):
        return self.odd(self.revision + self.randint(-8, 1), 0, 1, *EXTREMES)

    def range(self):
        names = ["revision", *(f"{a}_{b}_revision" for a in ("min", "max") for b in ("mod", "create"))]
        request = {name: self.recent() for name in names if self.random() < 0.12}
        request |= self.keys() | self.flags("keys_only", "count_only", "serializable", chance=0.15)
        request |= {"sort_order": self.randint(0, 2), "sort_target": self.randint(0, 4)}
        # Given a target but no order, etcd applies the limit before it sorts.
        if request["sort_order"] or not request["sort_target"]:
            request["limit"] = self.odd(self.choice([0, 0, 1, 3]), *EXTREMES)
        return request

    def inner_range(self):
        # etcd reads a negative revision as the newest one, but inside a transaction it fails.
        request = self.range()
        return request | {"revision": max(0, request.get("revision", 0))}

    def put(self, size=1):
        ignored = self.flags("ignore_value", "ignore_lease", chance=0.08)
        value, lease = self.choice([b"", b"x", b"y", b"\xff"]) * size, self.choice([0, 0, 0, self.choice(LEASES)])
        return {"key": self.keys()["key"], **ignored, **self.flags("prev_kv"),
                "value": self.odd(b"", value) if ignored["ignore_value"] else value,
                "lease": self.odd(0, lease) if ignored["ignore_lease"] else lease}

    def compare(self):
        fields = [("version", self.odd(self.randint(0, 3), *EXTREMES)), ("create_revision", self.recent()),
                  ("mod_revision", self.recent()), ("value", self.choice([b"", b"x", b"y"])),
                  ("lease", self.choice([0, *LEASES]))]
        target = self.randrange(5)
        name, value = self.odd(fields[target], *fields)
        # Loggos orders negative lease ids after the positive ones.
        result = self.choice([0, 3] if fields[target][0] == "lease" else range(4))
        return {**self.keys(), "target": target, "result": result, name: value}

    def ops(self, depth):
        # etcd fails to notice that a key is changed twice if one change is an unbounded deletion, or
        # if both are in nested transactions. Loggos rejects those too.
        kinds = [("request_range", self.inner_range), ("request_put", self.put)] * 2
        kinds += [("request_delete_range", lambda: self.keys(may_be_open=False) | self.flags("prev_kv"))]
        ops = [{name: make()} for name, make in self.choices(kinds, k=self.randint(0, 3))]
        # etcd also lets nested puts pass an alarm.
        if depth < 2 and not self.has_alarm and self.random() < 0.25:
            ops.insert(self.randint(0, len(ops)), {"request_txn": self.txn(depth + 1)})
        return self.odd(ops, ops, ops, [*ops, {}])

    def txn(self, depth=0):
        compares = [self.compare() for _ in range(self.randint(0, 2))]
        return {"compare": compares, "success": self.ops(depth), "failure": self.ops(depth)}

    def call(self):
        lease = self.choice(LEASES)
        alarm = {"memberID": 7, "alarm": pb.NOSPACE}
        calls = [
            (20, "Range", pb.RangeRequest(**self.range())),
            (25, "Put", pb.PutRequest(**self.put(1_100_000 if self.large else 1))),
            (3, "DeleteRange", pb.DeleteRangeRequest(**self.keys(), **self.flags("prev_kv"))),
            (35, "Txn", pb.TxnRequest(**self.txn())),
            (2, "Compact", pb.CompactionRequest(revision=self.recent(), physical=True)),
            (4, "LeaseGrant", pb.LeaseGrantRequest(ID=lease, TTL=self.odd(5000, 9_000_000_001))),
            (1, "LeaseRevoke", pb.LeaseRevokeRequest(ID=self.odd(lease, 0))),
            (2, "LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=self.odd(lease, 0), keys=True)),
            (1, "LeaseLeases", pb.LeaseLeasesRequest()),
            (3, "Alarm", pb.AlarmRequest(action=self.odd(self.choice([0, 2, 2]), 1), **alarm)),
        ]
        return self.choices(calls, [weight for weight, _, _ in calls])[0][1:]

    def watch(self):
        return {**self.keys(), **self.flags("prev_kv", chance=0.5), "filters": self.choice([[], [], [0], [1], [7]]),
                "watch_id": self.choice([0, 0, 0, 3, 50]), "start_revision": self.choice([0, self.revision + 2])}


def comparable(value):
    """Drops what identifies a server, or depends on the time or on the order of a hash table."""
    if hasattr(value, "DESCRIPTOR"):
        value = MessageToDict(value)
    if isinstance(value, list):
        return [comparable(item) for item in value]
    if not isinstance(value, dict):
        return f"{value[:8]}… ({hash(value)})" if isinstance(value, str) and len(value) > 1000 else value
    ignored = {"clusterId", "memberId", "raftTerm", "TTL" if "grantedTTL" in value else ""}
    if "responseTxn" in value:
        # etcd leaves this header empty.
        del value["responseTxn"]["header"]
    return {name: sorted(item, key=str) if name in ("keys", "leases") else comparable(item)
            for name, item in value.items() if name not in ignored}


def events_so_far(client, stream):
    """Makes a marker event, and returns the events of each watch up to that revision."""
    client.Alarm(pb.AlarmRequest(action=2, memberID=7, alarm=pb.NOSPACE))
    # etcd reports no progress before the first revision of a watch.
    last = [client.put(b"marker") for _ in range(2)][-1]
    stream.send(progress_request={})
    events = defaultdict(list)
    while (response := stream.next()).watch_id != -1:
        assert not response.canceled, response
        events[response.watch_id] += comparable(list(response.events))
    assert response.header.revision == last
    return events


def has_two_faults(what, ours, theirs):
    """Of a bad read followed by a bad put, Loggos reports the first and etcd the second."""
    both_fail = isinstance(ours, tuple) and isinstance(theirs, tuple)
    return both_fail and "Txn" in what and "required revision" in ours[1] and "not found" in theirs[1]


def compare_runs(requests, steps):
    seen = Counter()
    with Loggos() as loggos, Etcd() as etcd:
        sides = [(client, client.watches()) for client in (loggos.client(), etcd.client())]

        def same(what, act, *args):
            ours, theirs = (comparable(act(*side, *args)) for side in sides)
            assert ours == theirs or has_two_faults(what, ours, theirs), f"{comparable(what)}\nLoggos: {ours}\netcd:   {theirs}"
            return theirs

        same("a watch of all keys", lambda _, stream: stream.create(**ALL, prev_kv=True))
        for revision in (-1, 0, 1):
            same("compaction", lambda to, _, r: outcome(to.Compact, pb.CompactionRequest(revision=r)), revision)
        for step in range(steps):
            method, request = requests.call()
            # etcd looks up previous values when it sends events, so a compaction can take them away.
            if method == "Compact" or step % 100 == 99:
                seen["events"] += sum(map(len, same("events", events_so_far).values()))
                requests.revision += 2
            if step % 100 == 99:
                watch = requests.watch()
                same(watch, lambda _, stream, watch: stream.create(**watch), watch)
            result = same([step, method, request], lambda to, _, m, r: outcome(getattr(to, m), r), method, request)
            if method == "Alarm" and request.action:
                requests.has_alarm = request.action == request.ACTIVATE
            if isinstance(result, dict):
                requests.revision = int(result["header"].get("revision", requests.revision))
            seen["answers" if isinstance(result, dict) else "errors"] += 1
        same("all keys", lambda client, _: client.range(**ALL))
    assert min(seen[kind] for kind in ("answers", "errors", "events")) > steps / 20, seen


@pytest.mark.parametrize("seed", SEEDS)
def test_small_values(seed):
    compare_runs(Requests(seed), STEPS)


def test_large_values():
    requests = Requests(SEEDS[0])
    requests.large = True
    compare_runs(requests, STEPS // 5)
