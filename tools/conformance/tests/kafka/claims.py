"""Sends InitProducerId tens of thousands of times, which would take a client or codec.py too long."""

import socket
import ssl
import struct
from concurrent.futures import ThreadPoolExecutor

SASL_HANDSHAKE, INIT_PRODUCER_ID = 17, 22
CONNECTIONS = 64


def string(text):
    return len(text).to_bytes(2) + text.encode()


def send(stream, frame):
    stream.write(len(frame).to_bytes(4) + frame)
    stream.flush()


def receive(stream):
    size = stream.read(4)
    assert size, "the broker has closed the connection"
    return stream.read(int.from_bytes(size))


def exchange(stream, frame):
    send(stream, frame)
    return receive(stream)


def call(stream, key, body):
    """Sends version 0 of a request, and returns the body of its response."""
    return exchange(stream, struct.pack(">hhi", key, 0, 1) + string("claims") + body)[4:]


def claim(stream, name):
    """Returns the producer id and the epoch."""
    _, error, *user = struct.unpack(">ihqh", call(stream, INIT_PRODUCER_ID, string(name) + (60_000).to_bytes(4)))
    assert error == 0, f"claiming {name} failed with error {error}"
    return user


def claim_in_turn(cluster, address, ids):
    host, port = address.split(":")
    connection = socket.create_connection((host, port), 120)
    if cluster.secure:
        connection = ssl.create_default_context(cafile=cluster.ca).wrap_socket(connection, server_hostname=host)
    with connection, connection.makefile("rwb") as stream:
        if cluster.secure:
            call(stream, SASL_HANDSHAKE, string("PLAIN"))
            exchange(stream, b"\0test\0" + cluster.token.read_bytes())
        for name in ids:
            claim(stream, name)


def claim_ids(cluster, ids):
    """Claims each of the transactional ids once for each time that it is listed."""
    address = cluster.kafka[cluster.leader()]
    # A real client waits while the cluster raises its feature level.
    cluster.producer({"transactional.id": "claims"}).init_transactions(60)
    with ThreadPoolExecutor(CONNECTIONS) as pool:
        list(pool.map(lambda first: claim_in_turn(cluster, address, ids[first::CONNECTIONS]), range(CONNECTIONS)))
