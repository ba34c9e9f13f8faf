"""Limits, watches, health and failures. The tests also run on etcd, which proves what they expect."""

import threading
import time

import grpc
import pytest
from etcd.server.etcdserver.api.v3lock.v3lockpb import v3lock_pb2, v3lock_pb2_grpc
from grpc_health.v1 import health_pb2, health_pb2_grpc
from servers import ALL, Etcd, Loggos, get, outcome, pb, run, wait_for

NO_LEADER = ("UNAVAILABLE", "etcdserver: no leader")
REQUIRE_LEADER = [("hasleader", "true")]


@pytest.fixture(params=[Loggos, Etcd])
def one(request):
    with request.param() as cluster:
        yield cluster


@pytest.fixture(params=[Loggos, Etcd])
def three(request):
    with request.param(3) as cluster:
        yield cluster


def renews_a_lease(client):
    lease = client.LeaseGrant(pb.LeaseGrantRequest(TTL=60)).ID
    return next(client.LeaseKeepAlive(iter([pb.LeaseKeepAliveRequest(ID=lease)]), timeout=30)).TTL == 60


def test_progress_beside_a_busy_watch(one):
    client, done = one.client(), threading.Event()
    stream = client.watches()
    stream.create(key=b"idle")
    seen = stream.create(key=b"busy").header.revision
    writer = threading.Thread(target=lambda: [client.put(b"busy") for _ in iter(done.is_set, True)])
    writer.start()
    try:
        for _ in range(200):
            written = client.put(b"busy")
            stream.send(progress_request={})
            while events := (response := stream.next()).events:
                assert [event.kv.mod_revision - seen for event in events] == [*range(1, len(events) + 1)]
                seen += len(events)
            assert response.header.revision == seen >= written
    finally:
        done.set()
        writer.join()


def test_large_values(one):
    client = one.client()
    stream = client.watches()
    stream.create(key=b"a", prev_kv=True)
    values = [bytes([number]) * 1_572_000 for number in range(3)]
    for key, value in zip([b"a", b"a", b"b"], values):
        client.put(key, value)
    event = stream.events(2)[1]
    assert [event.prev_kv.value, event.kv.value] == values[:2]
    ops = [{"request_range": ALL}, {"request_delete_range": {**ALL, "prev_kv": True}}]
    read, deleted = client.Txn(pb.TxnRequest(success=ops)).responses
    assert [kv.value for kv in read.response_range.kvs] == values[1:]
    assert deleted.response_delete_range.prev_kvs == read.response_range.kvs
    too_large = outcome(client.Put, pb.PutRequest(key=b"a", value=bytes(1_573_000)))
    assert too_large == ("INVALID_ARGUMENT", "etcdserver: request is too large")


def test_a_transaction_cannot_multiply_its_reads_without_limit():
    with Loggos() as loggos:
        client = loggos.client()
        client.put(b"a", bytes(1_500_000))
        assert "512 MiB" in outcome(client.Txn, pb.TxnRequest(success=[{"request_range": ALL}] * 1000))[1]


def test_many_keys(one):
    client, keys = one.client(), [b"%040d" % number for number in range(70_000)]
    client.LeaseGrant(pb.LeaseGrantRequest(ID=1, TTL=600))
    client.put_many(keys, lease=1)
    assert sorted(client.LeaseTimeToLive(pb.LeaseTimeToLiveRequest(ID=1, keys=True)).keys) == keys
    assert client.Txn(pb.TxnRequest(compare=[{**ALL, "version": 1}])).succeeded
    stream = client.watches()
    stream.create(**ALL)
    deleted = client.DeleteRange(pb.DeleteRangeRequest(**ALL, prev_kv=True))
    assert [kv.key for kv in deleted.prev_kvs] == keys == [event.kv.key for event in stream.next().events]


def test_many_watches(one):
    client, keys = one.client(), [b"%05d" % number for number in range(10_000)]
    stream, start = client.watches(), client.put(b"first")
    for number, key in enumerate(keys):
        stream.send(create_request={"key": key, "start_revision": number % 2 * start})
    assert [stream.next().watch_id for _ in keys] == [*range(len(keys))]
    assert renews_a_lease(one.client())
    client.put_many(keys)
    responses = [stream.next() for _ in keys]
    assert sorted((of.watch_id, of.events[0].kv.key) for of in responses) == [*enumerate(keys)]


def test_an_unread_watch():
    with Loggos() as loggos, Etcd() as etcd:
        # Without the probe, the client does not widen its window.
        clients = [cluster.client(options=[("grpc.http2.bdp_probe", 0)]) for cluster in (loggos, etcd)]
        streams = [client.watches() for client in clients]
        for client, stream in zip(clients, streams):
            stream.create(key=b"a")
            for _ in range(200):
                client.put(b"a", bytes(100_000))
        time.sleep(65)
        for client, stream in zip(clients, streams):
            assert renews_a_lease(client)
            assert [event.kv.version for event in stream.events(200)] == [*range(1, 201)]
        assert "\nloggos_etcd_slow_watches_total 1\n" in get(loggos.endpoints[0], "/metrics")[1]


def test_watches_that_start_in_the_past(one):
    client = one.client()
    revisions = [client.put(b"a") for _ in range(5)]
    client.Compact(pb.CompactionRequest(revision=revisions[2]))
    stream = client.watches()
    assert not stream.create(key=b"a", start_revision=revisions[1]).canceled
    assert (cancelled := stream.next()).canceled and cancelled.compact_revision == revisions[2]
    stream.create(key=b"a", start_revision=revisions[2], watch_id=9)
    assert [event.kv.mod_revision for event in stream.events(3)] == revisions[2:]
    stream.send(cancel_request={"watch_id": 9})
    assert stream.next().canceled and stream.create(key=b"b", watch_id=9).watch_id == 9
    client.put_many([b"a", b"b"])
    assert stream.events(1)[0].kv.key == b"b"


def test_watches_outlast_compactions_and_a_failover(three):
    leader = three.leader()
    client = three.client((leader + 1) % 3)
    idle, busy = client.watches(metadata=REQUIRE_LEADER), client.watches()
    idle.create(key=b"idle")
    busy.create(key=b"busy")
    for _ in range(20):
        client.put(b"busy")
        client.Compact(pb.CompactionRequest(revision=client.put(b"busy")))
    three.kill(leader)
    wait_for(lambda: client.put(b"idle"))
    assert (len(idle.events(1)), len(busy.events(40))) == (1, 40)


def test_members_and_health_as_nodes_die(three):
    def listed():
        return sorted(url for of in client.MemberList(pb.MemberListRequest(), timeout=5).members for url in of.clientURLs)

    survivor = three.leader()
    client, at = three.client(survivor), three.endpoints[survivor]
    assert listed() == three.urls
    statuses = run("etcdctl", "--endpoints", at, "endpoint", "status", "--cluster").stdout.splitlines()
    assert [line.split(",")[0] for line in statuses if "true" in line] == [three.urls[survivor]]
    assert [get(at, path) for path in ("/livez", "/readyz", "/readyz/linearizable_read")] == [(200, "ok\n")] * 3
    assert "[+]data_corruption ok\n" in get(at, "/readyz?verbose")[1]
    strict, patient = client.watches(metadata=REQUIRE_LEADER), client.watches()
    strict.create(key=b"a")
    patient.create(key=b"a")

    three.kill(dead := (survivor + 1) % 3)
    checked = run("etcdctl", "--endpoints", at, "endpoint", "health", "--cluster", check=False)
    said = checked.stdout + checked.stderr
    assert checked.returncode and f"{three.urls[dead]} is unhealthy" in said and said.count(" is healthy") == 2

    three.kill((survivor + 2) % 3)
    assert outcome(lambda _, **how: strict.next(), None) == NO_LEADER
    assert outcome(client.Put, pb.PutRequest(key=b"a"), metadata=REQUIRE_LEADER, timeout=5) == NO_LEADER
    status = client.Status(pb.StatusRequest(), timeout=5)
    assert (status.leader, status.errors, listed()) == (0, [NO_LEADER[1]], three.urls)
    assert client.range(key=b"a", serializable=True).count == 0
    assert patient.create(key=b"b").created
    paths = ["/health?serializable=true", "/livez", "/readyz?exclude=linearizable_read", "/health", "/readyz"]
    assert [get(at, path)[0] for path in paths] == [200, 200, 200, 503, 503]

    three.start(dead)
    wait_for(lambda: client.Put(pb.PutRequest(key=b"a"), metadata=REQUIRE_LEADER))
    assert patient.events(1)[0].kv.key == b"a"


def test_grpc_health(one):
    health, request = health_pb2_grpc.HealthStub(one.client().channel), health_pb2.HealthCheckRequest
    assert health.Check(request()).status == next(health.Watch(request())).status == 1
    assert outcome(health.Check, request(service="other")) == ("NOT_FOUND", "unknown service")


def test_gzip(one):
    client, gzip, key = one.client(), {"compression": grpc.Compression.Gzip}, b"a" * 1000
    stream = client.watches(**gzip)
    stream.create(key=key)
    client.Put(pb.PutRequest(key=key, value=bytes(100_000)), **gzip)
    assert stream.events(1)[0].kv.value == bytes(100_000)
    assert outcome(client.Put, pb.PutRequest(key=key, value=bytes(50 << 20)), **gzip)[0] == "RESOURCE_EXHAUSTED"


def test_a_lock_that_times_out_leaves_the_queue(one):
    client, request = one.client(), v3lock_pb2.LockRequest(name=b"job")
    lock = v3lock_pb2_grpc.LockStub(client.channel).Lock
    held = lock(request).key
    assert isinstance(outcome(lock, request, timeout=1), tuple)
    wait_for(lambda: [kv.key for kv in client.range(**ALL).kvs] == [held], 20)


@pytest.mark.parametrize("kind, code", [("NOSPACE", "RESOURCE_EXHAUSTED"), ("CORRUPT", "DATA_LOSS")])
def test_a_raised_alarm_lasts_until_it_is_disarmed(one, kind, code):
    client, at = one.client(), one.endpoints[0]
    client.Alarm(pb.AlarmRequest(action="ACTIVATE", memberID=5, alarm=kind))
    assert outcome(client.Put, pb.PutRequest(key=b"a"))[0] == code
    assert isinstance(outcome(client.DeleteRange, pb.DeleteRangeRequest(**ALL)), tuple) == (kind == "CORRUPT")
    assert [get(at, path)[0] for path in ("/health", f"/health?exclude={kind}")] == [503, 200]
    assert f"memberID:5 alarm:{kind}" in run("etcdctl", "--endpoints", at, "alarm", "disarm").stdout
    assert client.put(b"a") == 2
