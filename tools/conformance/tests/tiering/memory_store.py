"""An S3 server that costs little CPU, to tell a node's share of tiering from the store's.

It checks no signatures, and forgets an object with records once that has been read back.
Arguments: its address, and the seconds by which it delays each request.
"""

import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from socket import MSG_WAITALL
from urllib.parse import parse_qs, unquote, urlparse

objects = {}
# Fresh memory would cost more than the copies do.
buffers = []


class Store(BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm, rbufsize = "HTTP/1.1", True, 4096

    def log_message(self, *_):
        pass

    @property
    def key(self):
        return unquote(self.path).removeprefix("/bucket/")

    def reply(self, status, body=b"", *headers):
        time.sleep(float(sys.argv[2]))
        self.send_response(status)
        for name, value in [("Content-Length", len(body)), ("ETag", "1"), *headers]:
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def do_PUT(self):
        size = int(self.headers["Content-Length"])
        if self.key.endswith(".records"):
            body = memoryview(buffers.pop() if buffers else bytearray(16 << 20))[:size]
            buffered = self.rfile.readinto1(body[: self.rbufsize])
            if buffered < size:
                self.connection.recv_into(body[buffered:], 0, MSG_WAITALL)
        else:
            body = self.rfile.read(size)
        if "If-None-Match" in self.headers and self.key in objects:
            return self.reply(412)
        objects[self.key] = body
        self.reply(200)

    def do_GET(self):
        if prefix := parse_qs(urlparse(self.path).query).get("prefix"):
            row = "<Contents><Key>{}</Key><Size>1</Size><LastModified>{}</LastModified></Contents>"
            keys = [key for key in sorted(objects) if key.rpartition("/")[0] + "/" == prefix[0]]
            rows = "".join(row.format(key, "2026-01-01T00:00:00Z") for key in keys)
            return self.reply(200, f"<ListBucketResult>{rows}</ListBucketResult>".encode())
        body = objects.get(self.key)
        if body is None:
            self.reply(404)
        elif wanted := self.headers["Range"]:
            first, last = map(int, wanted.removeprefix("bytes=").split("-"))
            part = body[first : last + 1]
            self.reply(206, part, ("Content-Range", f"bytes {first}-{last}/{len(body)}"))
        else:
            self.reply(200, body)
            if isinstance(body, memoryview):
                objects[self.key] = b""
                buffers.append(body.obj)

    def do_DELETE(self):
        objects.pop(self.key, None)
        self.reply(204)


host, port = sys.argv[1].split(":")
ThreadingHTTPServer.request_queue_size = 128
ThreadingHTTPServer((host, int(port)), Store).serve_forever()
