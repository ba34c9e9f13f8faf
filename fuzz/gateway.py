#!/usr/bin/env python3
"""Sends bad input to the gateway of a real node: gateway.py LOGGOS TARGET [SECONDS [SEED]]

bodies, frames, resumes   good requests with random changes: bodies, s2s frames, Last-Event-ID
floods                    each limit once: idle connections, slow clients, huge bodies, bombs

The node must live, answer no request with 500, and stay within its memory.
"""
import collections, gzip, http.client, json, random, re, resource, socket, sys, time
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parents[1] / "tools/conformance"))
from cluster import cluster

LOGGOS, TARGET, *NUMBERS = sys.argv[1:]
SECONDS, SEED = [*map(int, NUMBERS), *[60, 1][len(NUMBERS):]]
MEMORY_MB_MAX = 512
JSON, PROTO, S2S = "application/json", "application/protobuf", "s2s/proto"
STREAM, LOG = "/v1/streams/s/records", "/api/v1/logs/default/records"
EDGES = [b"%d" % n for bits in (0, 1, 31, 32, 63, 64) for n in (2**bits - 1, 2**bits, -2**bits)]
CONFIG = {"retention_policy": {"age": 5}, "delete_on_empty": {"min_age_secs": 1},
          "timestamping": {"mode": "client-prefer", "uncapped": True}}
rng = random.Random(SEED)


def change(data):
    data = bytearray(data)
    for _ in range(rng.choice([0, 1, 1, 2, 5])):
        at, other = rng.randint(0, len(data)), rng.randint(0, len(data))
        if rng.random() < 0.4 and (numbers := [m.span() for m in re.finditer(rb"\d+", data)]):
            data[slice(*rng.choice(numbers))] = rng.choice(EDGES)
        else:
            data[at:at + rng.choice([0, 1, 1, 9])] = rng.choice(
                [b"", rng.randbytes(1), b"\xff" * 9 + b"\1", data[other:other + 20], b"[" * 200])
    return bytes(data)


def change_text(text):
    return re.sub(rb"[^!-~]", b"%ff", change(text.encode())).decode()


def batch():
    field = lambda number, data: bytes([number << 3 | 2, len(data)]) + data
    name, value, body = rng.choice([(b"k", b"v", b"body"), (b"", b"fence", b"t"),
                                    (b"", b"trim", b"\0\0\0\0\0\0\1\1"), (b"s2:effects", b"", b"")])
    record = b"\x08\x07" + field(2, field(1, name) + field(2, value)) + field(3, body)
    return field(1, record) * rng.randint(1, 3) + rng.choice([b"", b"", b"\x10\1", field(3, b"t")])


def pack(data):
    """Not at all, as one raw block of zstd, or by gzip: with the number that frames give that."""
    zstd = b"\x28\xb5\x2f\xfd\0\x40" + (len(data) << 3 | 1).to_bytes(3, "little") + data
    return rng.choice([(0, data), (0, data), (1, change(zstd)), (2, change(gzip.compress(data)))])


def frame(how, data):
    return (len(data) + 1).to_bytes(3, "big") + bytes([how << 5]) + data


def bodies():
    record = {"timestamp": 7, "headers": [["a2V5", "dg=="]], "body": "YQ=="}
    method, path, body = rng.choice([
        ("POST", STREAM, None), ("POST", STREAM, {"records": [record], "match_seq_num": 1}),
        ("POST", STREAM, {"records": [record]}), ("PUT", "/v1/streams/t", CONFIG),
        ("POST", "/v1/streams/t/records", None), ("PATCH", "/v1/streams/t", CONFIG),
        ("POST", "/v1/streams", {"stream": "u1", "config": CONFIG}),
        ("POST", "/v1/basins", {"basin": "another-1", "config": {"default_stream_config": CONFIG}}),
        ("POST", LOG, {"records": [{"client_timestamp_ms": 1, "value_base64": "YQ==",
                                    "headers": [{"name": "key", "value": "k"}]}]}),
        ("POST", "/api/v1/logs", {"name": "a/1", "record_bytes_max": 9}),
        ("PATCH", "/api/v1/logs/default", {"retention": {"age_s": 1, "bytes": 1, "records": 1}}),
        ("POST", "/api/v1/logs/default/trim", {"before": 1}),
        ("POST", "/api/v1/logs/a%2F1/fence", {"token": 1})])
    data = change(json.dumps(body).encode() if body else batch())
    how, data = pack(data) if path.startswith("/v1") else (0, data)
    return method, path, data, {"content-type": JSON if body else PROTO,
                                "content-encoding": ["identity", "zstd", "gzip"][how],
                                "s2-format": rng.choice(["raw", "base64"])}


def frames():
    data = b"".join(frame(*pack(change(batch()))) for _ in range(rng.randint(1, 4)))
    return "POST", STREAM, rng.choice([data, change(data)]), {"content-type": S2S}


def resumes():
    start = rng.choice(["seq_num=1", "timestamp=1", "tail_offset=1"])
    limits = rng.sample(["count=9", "bytes=999", "until=99", "wait=1", "clamp=true"], 2)
    path, query, last = rng.choice([(STREAM, "&".join([start, *limits]), "3,2,40"),
                                    ("/api/v1/logs/default/follow", "from=1", "3")])
    headers = {"accept": "text/event-stream", "last-event-id": change_text(last)}
    return "GET", f"{path}?{rng.choice([query, change_text(query)])}", None, headers


def ask(method, path, body=None, headers={}):
    """The status, and the code of an error, also of one that ends a session."""
    connection = http.client.HTTPConnection(*ADDRESS, timeout=60)
    try:
        connection.request(method, path, body,
                           {"s2-basin": "of-fuzzing", "content-type": JSON,
                            "authorization": f"Bearer {nodes.token}",
                            **headers})
    except ConnectionError:
        pass  # It has refused before the end, and the answer is there.
    response = connection.getresponse()
    answer = response.read1() if response.status == 200 and method == "GET" else response.read()
    connection.close()
    code = re.search(rb'"code":"(\w+)"|$', answer).group(1) or b""
    assert response.status != 500 and code not in (b"other", b"storage"), (path, body, answer)
    return f"{response.status} {code.decode()}".strip()


def floods():
    gigabyte = (b"x" * 2**20 for _ in range(1024))
    packed = {"content-encoding": "gzip"}
    many = b'{"records":[' + b"{}," * 2_700_000 + b"{}]}"
    zeros = gzip.compress(bytes(2**20)) * 1024
    for what, expected, *request in [
        ("1 GiB", "413 too_large", LOG, gigabyte, {"content-length": 2**30}),
        ("1 MiB of header", "431", LOG, None, {"x": "x" * 2**20}),
        ("1,000 headers", "431", LOG, None, {f"x{n}": "" for n in range(1000)}),
        ("1 GiB in gzip", "422 invalid", STREAM, zeros, packed),
        ("2.7 million records", "413 too_large", LOG, many),
        ("the same for S2", "422 invalid", STREAM, gzip.compress(many), packed),
        ("a frame of 100 MiB in gzip", "200 bad_frame", STREAM,
         frame(2, gzip.compress(bytes(100 << 20))), {"content-type": S2S}),
        ("a frame of a million records", "200 invalid", STREAM,
         frame(0, b"\n\0" * 10**6), {"content-type": S2S})]:
        assert (answer := ask("POST", *request)) == expected, (what, answer)
        print(f"{what}: {answer}; {memory_mb()} MB")
    resource.setrlimit(resource.RLIMIT_NOFILE, (11000, 11000))
    head = f"POST {LOG} HTTP/1.1\r\nhost: a\r\ncontent-type: {JSON}\r\n".encode()
    head += f"authorization: Bearer {nodes.token}\r\n".encode()
    for what, count, sent in [("idle", 10000, b""), ("slow headers", 2000, head),
                              ("slow bodies", 400, head + b"content-length: 8000000\r\n\r\n{")]:
        sockets = []
        for _ in range(count):
            sockets.append(socket.create_connection(ADDRESS, timeout=45))
            sockets[-1].send(sent)
        began = time.monotonic()
        assert ask("POST", STREAM, '{"records":[{}]}') == "200"
        served, answer = time.monotonic() - began, sockets[-1].recv(12)
        print(f"{count} {what}: an append takes {served:.3f} s; the last one gets {answer} after "
              f"{time.monotonic() - began:.0f} s; {memory_mb()} MB")


def memory_mb():
    status = Path(f"/proc/{nodes.processes[1].pid}/status").read_text()
    return int(re.search(r"VmHWM:\s*(\d+)", status).group(1)) // 1024


with cluster(LOGGOS) as nodes:
    ADDRESS = "127.0.0.1", int(nodes.http[1].split(":")[1])
    assert ask("PUT", "/v1/basins/of-fuzzing") == ask("PUT", "/v1/streams/s") == "201"
    for path, record in [(STREAM, {"timestamp": 5}), (LOG, {"value": "a"})]:
        assert ask("POST", path, json.dumps({"records": [record] * 20})) == "200"
    answers, end = collections.Counter(), time.monotonic() + SECONDS
    if TARGET == "floods":
        floods()
    while TARGET != "floods" and time.monotonic() < end:
        answers[ask(*{"bodies": bodies, "frames": frames, "resumes": resumes}[TARGET]())] += 1
    print(f"{TARGET}: {answers.total()} requests, {memory_mb()} MB: {dict(answers.most_common())}")
    assert memory_mb() <= MEMORY_MB_MAX
