"""Record batches of format 2, in which a test can set any field to a wrong value."""

import base64
import struct

from codec import text
from kafka.record.util import calc_crc32c, encode_varint

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
LOG_APPEND_TIME, TRANSACTIONAL, CONTROL, DELETE_HORIZON = 8, 16, 32, 64
TIME = 1_700_000_000_000


def varint(number):
    encoded = bytearray()
    encode_varint(number, encoded.append)
    return bytes(encoded)


def sized(data):
    return varint(-1) if data is None else varint(len(data)) + data


def record(delta, value=b"v", key=None, headers=(), time_delta=0, padding=b""):
    return sized(b"\0" + varint(time_delta) + varint(delta) + sized(key) + sized(value) + varint(len(headers))
                 + b"".join(sized(name) + sized(data) for name, data in headers) + padding)


def plain_records(count, value=b"v"):
    return [record(delta, value) for delta in range(count)]


def build(java, records, codec="none", *, damage=bytes, flags=0, count=None, last_delta=None, time=TIME,
          time_max=None, producer=(-1, -1, -1), base_offset=0, leader_epoch=-1, magic=2, crc_error=0, length_error=0):
    """`producer` is an id, an epoch and a sequence. `damage` changes the compressed records under a valid checksum."""
    body = b"".join(records)
    if codec != "none":
        body = base64.b64decode(java.convert(compress=text(body), codec=codec))
    count = len(records) if count is None else count
    checked = struct.pack(">hiqqqhii", CODECS.index(codec) | flags, count - 1 if last_delta is None else last_delta,
                          time, time if time_max is None else time_max, *producer, count) + damage(body)
    rest = struct.pack(">ibI", leader_epoch, magic, calc_crc32c(checked) ^ crc_error) + checked
    return struct.pack(">qi", base_offset, len(rest) + length_error) + rest
