"""An application for the tests of the story: `shop.py db`, `shop.py api`, and a client for each case."""

import concurrent.futures
import http.server
import socket
import socketserver
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request


class Database(socketserver.StreamRequestHandler):
    """Answers the inline commands of Redis. The key `slow` takes five seconds."""

    def handle(self) -> None:
        while line := self.rfile.readline():
            if line.startswith(b"*"):
                line = [self.rfile.readline() for _ in range(4)][-1]
            time.sleep(5 if b"slow" in line else 0.01)
            self.wfile.write(b":1\r\n")


class Api(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        key, status = self.path.rpartition("/")[2].encode(), 200
        try:
            with socket.create_connection(("db", 6379), timeout=3) as db:
                db.sendall(b"*2\r\n$4\r\nINCR\r\n$%d\r\n%s\r\n" % (len(key), key))
                if not db.recv(99):
                    raise OSError("db has hung up")
        except OSError as error:
            print(f"<img src=x> cannot charge: {error}", flush=True)
            status = 500
        self.send_response(status)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


def get(path: str) -> None:
    try:
        urllib.request.urlopen(f"http://api:8000/{path}").read()
    except urllib.error.URLError as error:
        sys.exit(f"{path}: {error}")


def control(*words: str) -> None:
    subprocess.run(["ovid-control", *words], check=True)


case = sys.argv[1]
if case == "db":
    socketserver.ThreadingTCPServer.allow_reuse_address = True
    socketserver.ThreadingTCPServer(("", 6379), Database).serve_forever()
elif case == "api":
    http.server.ThreadingHTTPServer(("", 8000), Api).serve_forever()
get("pay")
if case == "valid":
    get("pay")
    get("pay")
    with concurrent.futures.ThreadPoolExecutor(3) as pool:
        list(pool.map(get, (f"orders/{number}" for number in range(30))))
elif case in ("kill", "partition"):
    threading.Timer(1, control, [case, "db"]).start()
    get("pay/slow")
else:
    control("kill", case.removeprefix("without-"))
    get("pay")
