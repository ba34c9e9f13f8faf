"""Runs transactions of one record by the million, which would take a client or codec.py too long."""

import socket
import struct
import time

from batches import TRANSACTIONAL, build, record
from claims import claim, receive, send, string

PRODUCE, END_TXN = 0, 26
NO_TAGS = b"\0"


def compact(data):
    """A string or bytes in a flexible version. Their length must fit a varint of one byte."""
    assert len(data) < 127, data
    return bytes([len(data) + 1]) + data


def header(key, version):
    return struct.pack(">hhi", key, version, 1) + string("bare") + NO_TAGS


class BareProducer:
    """It writes to one partition, at the address of its leader. It never retries, so every refusal fails the check.

    It uses the newer protocol (KIP-890), in which a transaction takes only two requests.
    """

    def __init__(self, address, name, topic, partition, commits):
        host, port = address.split(":")
        with socket.create_connection((host, port), 120) as connection:
            # The stream keeps the connection open.
            self.stream = connection.makefile("rwb")
        self.name, self.partition, self.commits, self.count = name, partition, commits, 0
        self.user = claim(self.stream, name)
        one_item = b"\2"
        self.produce_start = (header(PRODUCE, 12) + compact(name.encode()) + struct.pack(">hi", -1, 60_000)
                              + one_item + compact(topic.encode()) + one_item + partition.to_bytes(4))
        self.end_start = header(END_TXN, 5) + compact(name.encode())
        # The response has a header of 5 bytes, and then repeats the topic and the partition.
        self.produce_error_at = 5 + len(one_item + compact(topic.encode()) + one_item) + 4

    def close(self):
        self.stream.close()

    def value(self, number):
        return f"{self.name} {number}".encode()

    def committed_values(self):
        return [self.value(number) for number in range(self.count)] if self.commits else []

    def send_record(self):
        batch = build(None, [record(0, self.value(self.count))], flags=TRANSACTIONAL,
                      time=time.time_ns() // 10**6, producer=(*self.user, 0))
        send(self.stream, self.produce_start + compact(batch) + 3 * NO_TAGS)

    def send_end(self):
        [error] = struct.unpack_from(">h", receive(self.stream), self.produce_error_at)
        assert error == 0, f"record {self.count} of {self.name} was refused with error {error}"
        send(self.stream, self.end_start + struct.pack(">qh?", *self.user, self.commits) + NO_TAGS)

    def finish(self):
        error, *self.user = struct.unpack_from(">9xhqh", receive(self.stream))
        assert error == 0, f"the end of transaction {self.count} of {self.name} was refused with error {error}"
        self.count += 1


def transact(producers):
    """Runs one transaction of each producer, all at the same time."""
    for step in (BareProducer.send_record, BareProducer.send_end, BareProducer.finish):
        for producer in producers:
            step(producer)
