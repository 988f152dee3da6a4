"""HTTP for a server and for its calls to other servers. Each request is handled in a thread of its own."""

from __future__ import annotations

import http.client
import sys
import traceback
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

Reply = tuple[int, str]  # the status and the body


def serve(address: str, handle: Callable[[str, list[str], dict[str, str], str], Reply]) -> None:
    """Calls `handle` with the method, the parts of the path, the query and the body of each whole request."""

    class Handler(BaseHTTPRequestHandler):
        wbufsize = -1  # One write for each response.

        def respond(self) -> None:
            url, size = urlsplit(self.path), int(self.headers.get("Content-Length", 0))
            body = self.rfile.read(size)
            if len(body) < size:
                return  # The sender has crashed.
            status, text = handle(
                self.command, url.path.split("/")[1:], dict(parse_qsl(url.query)), body.decode()
            )
            self.send_response_only(status)
            self.send_header("Content-Length", str(len(text.encode())))
            self.end_headers()
            self.wfile.write(text.encode())

        do_GET = do_POST = respond

    class Server(ThreadingHTTPServer):
        request_queue_size = 128

        def handle_error(self, request: object, client_address: object) -> None:
            if not isinstance(sys.exc_info()[1], ConnectionError):  # Otherwise the sender has given up.
                traceback.print_exc()

    host, port = address.split(":")
    Server((host, int(port)), Handler).serve_forever()


def post(address: str, path: str, body: str, seconds: float = 2) -> Reply | None:
    """The answer of another server. After None, the request may have arrived, or may still arrive."""
    connection = http.client.HTTPConnection(address, timeout=seconds)
    try:
        connection.request("POST", path, body.encode())
        response = connection.getresponse()
        return response.status, response.read().decode()
    except (OSError, http.client.HTTPException):
        return None
    finally:
        connection.close()
