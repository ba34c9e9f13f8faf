"""Single requests in any version, encoded and decoded by the message classes of Kafka's Java client."""

import base64
import json
import re
import socket
import subprocess
import zipfile

from brokers import HERE, JAVA, TOOLS
from kafka.record.memory_records import MemoryRecordsBuilder

with zipfile.ZipFile(next(TOOLS.glob("jars/kafka-clients-*.jar"))) as jar:
    SCHEMAS = {match[1]: json.loads(re.sub(r"(?m)^\s*//.*", "", jar.read(name).decode()))
               for name in jar.namelist() if (match := re.fullmatch(r"common/message/(\w+)Request.json", name))}


def text(data):
    return base64.b64encode(data).decode()


def batch(value, **producer):
    builder = MemoryRecordsBuilder(magic=2, compression_type=0, batch_size=1 << 20, **producer)
    builder.append(timestamp=77, key=None, value=value)
    builder.close()
    return text(builder.buffer())


def covers(versions, version):
    if versions.endswith("+"):
        return version >= int(versions[:-1])
    return versions != "none" and int(versions.split("-")[0]) <= version <= int(versions.split("-")[-1])


def default(field):
    kind, given = field["type"], str(field.get("default", "")).lower()
    if given == "null":
        return None
    if kind.startswith("int"):
        return int(given or "0", 0)
    return {"bool": given == "true", "string": "", "bytes": "", "uuid": "A" * 22}.get(kind, [])


def shape(fields, version, values):
    """Drops the values that this version lacks, and adds defaults for the fields that have none."""
    shaped = {}
    for field in fields:
        name = field["name"][0].lower() + field["name"][1:]
        if covers(field["versions"], version) and (name in values or "tag" not in field):
            value = values.get(name, default(field))
            is_nested = isinstance(value, list) and "fields" in field
            shaped[name] = [shape(field["fields"], version, item) for item in value] if is_nested else value
    return shaped


def find(tree, name):
    """The values of all fields with this name."""
    if isinstance(tree, dict):
        return ([tree[name]] if name in tree else []) + find(list(tree.values()), name)
    return [value for item in tree for value in find(item, name)] if isinstance(tree, list) else []


class Codec(subprocess.Popen):
    def __init__(self):
        super().__init__([JAVA, HERE / "Codec.java"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def convert(self, **task):
        print(json.dumps(task), file=self.stdin, flush=True)
        answer = json.loads(self.stdout.readline())
        assert "result" in answer, answer["error"]
        return answer["result"]


class Connection:
    """It has one request in flight at most."""

    def __init__(self, codec, address, tls=None):
        host, port = address.split(":")
        self.codec, self.header = codec, {"id": 0}
        plain = socket.create_connection((host, port), 60)
        self.stream = (tls.wrap_socket(plain, server_hostname=host) if tls else plain).makefile("rwb")

    def write_frame(self, frame):
        self.stream.write(len(frame).to_bytes(4) + frame)
        self.stream.flush()

    def read_frame(self):
        size = self.stream.read(4)
        assert size, f"the broker has closed the connection after {self.header}"
        return self.stream.read(int.from_bytes(size))

    def send(self, api, version, **values):
        self.header = {"key": SCHEMAS[api]["apiKey"], "version": version, "id": self.header["id"] + 1}
        request = shape(SCHEMAS[api]["fields"], version, values)
        self.write_frame(base64.b64decode(self.codec.convert(**self.header, request=request)))

    def receive(self, batches=False):
        """Fetched records are a list of values, or with `batches` a full description."""
        return self.codec.convert(**self.header, response=text(self.read_frame()), batches=batches)
