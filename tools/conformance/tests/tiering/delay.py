"""A proxy that delays each HTTP request, as the distance to a cloud's store would."""

import select
import socket
import socketserver
import threading
import time
from contextlib import contextmanager, suppress

from processes import address


def host_and_port(at):
    host, port = at.split(":")
    return host, int(port)


@contextmanager
def delayed(target, seconds):
    """Yields the address of a proxy for `target`."""
    class Relay(socketserver.BaseRequestHandler):
        def handle(self):
            with suppress(ConnectionError), socket.create_connection(host_and_port(target)) as server:
                other, last = {self.request: server, server: self.request}, server
                for end in other:
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                while data := (sender := select.select(list(other), [], [])[0][0]).recv(1 << 20):
                    if last is server and sender is self.request:
                        time.sleep(seconds)
                    other[sender].sendall(data)
                    last = sender

    class Server(socketserver.ThreadingTCPServer):
        daemon_threads, request_queue_size = True, 256

    with Server(host_and_port(at := address()), Relay) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        try:
            yield at
        finally:
            proxy.shutdown()
