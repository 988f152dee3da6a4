"""A value that is replicated over HTTP. With LAZY=1, a replica that misses an update never gets it."""

import contextlib
import http.client
import http.server
import os
import threading
import time

versions = {(0, b"")}


def push() -> None:
    with (
        contextlib.suppress(OSError),
        contextlib.closing(http.client.HTTPConnection(os.environ["PEER"], timeout=0.2)) as peer,
    ):
        peer.request("PUT", f"/{max(versions)[0]}", max(versions)[1])
        peer.getresponse()


class Replica(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(max(versions)[1])

    def do_PUT(self) -> None:
        value = self.rfile.read(int(self.headers["Content-Length"]))
        versions.add((int(self.path[1:] or max(versions)[0] + 1), value))
        if self.path == "/":
            push()
        self.do_GET()


threading.Thread(target=http.server.ThreadingHTTPServer(("", 80), Replica).serve_forever).start()
while os.environ["LAZY"] != "1":
    time.sleep(1)
    push()
