#!/usr/bin/env python3
"""pull.py OVID: runs a session of Docker's SDK on an image from a registry, under Docker and under `ovid test`.

The registry is on loopback, and its image has three layers and two architectures. Run this in `with-docker`.
"""

from __future__ import annotations

import http.server
import json
import os
import re
import shlex
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

TESTS = Path(__file__).resolve().parents[2] / "python"
sys.path.insert(0, str(TESTS))

from compose_support import image  # noqa: E402
from images import ARCHITECTURE, MEDIA_TYPE, Layer, contents, digest  # noqa: E402


def documents() -> dict[str, bytes]:
    """By their digests, and the index by its tag."""
    layers = [Layer().file("/hidden"), Layer().whiteout("/hidden")]
    other = "arm64" if ARCHITECTURE == "amd64" else "amd64"
    # An image for the wrong architecture would also lack its shell.
    variants = {
        other: image(*layers, Layer().whiteout("/usr/bin/sh"), architecture=other),
        ARCHITECTURE: image(*layers),
    }
    files = contents(*variants.values(), form="oci", compress=True)
    index = {**json.loads(files["index.json"]), "mediaType": MEDIA_TYPE + "index.v1+json"}
    for manifest, architecture in zip(index["manifests"], variants):
        manifest["platform"] = {"os": "linux", "architecture": architecture}
    blobs = [*files.values(), json.dumps(index).encode()]
    return {**{digest(blob): blob for blob in blobs}, "1": blobs[-1]}


class Registry(http.server.BaseHTTPRequestHandler):
    """The part of the OCI's distribution API that a pull needs."""

    blobs = documents()

    def do_HEAD(self) -> bytes:
        body = self.blobs.get(self.path.rpartition("/")[2], b"{}")
        self.send_response(200)
        if "/manifests/" in self.path:
            self.send_header("Content-Type", json.loads(body)["mediaType"])
        self.send_header("Docker-Content-Digest", digest(body))
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        return body

    def do_GET(self) -> None:
        self.wfile.write(self.do_HEAD())

    def log_message(self, *_: object) -> None:
        pass


def main(ovid: str) -> None:
    registry = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Registry)
    threading.Thread(target=registry.serve_forever, daemon=True).start()
    name = f"127.0.0.1:{registry.server_port}/app:1"
    with tempfile.TemporaryDirectory() as folder, tempfile.TemporaryDirectory() as cache:
        session = (TESTS / "programs/containers/sdk_session.py").read_text()
        Path(folder, "test_session.py").write_text(session.replace('IMAGE = "app"', f'IMAGE = "{name}"'))

        def run(*words: str, status: int = 0) -> str:
            variables = {**os.environ, "XDG_CACHE_HOME": cache}
            done = subprocess.run(
                words, cwd=folder, env=variables, capture_output=True, text=True, check=False
            )
            assert done.returncode == status, f"{shlex.join(words)}\n{done.stdout}{done.stderr}"
            return done.stdout + done.stderr

        command = (sys.executable, "test_session.py")
        test = (ovid, "test", "--seed", "1", "--", *command)
        advice = re.search(r"`(docker pull \S+)`", run(*test, status=2))
        assert advice, "ovid names no command that fetches the image"
        run(*shlex.split(advice[1]))
        run(*command)
        assert "layer 3 of 3" in run(*test)
        run("docker", "rmi", name)
        assert "only ovid's cache has" in run(*test)
    print("the session passes under Docker, and under ovid with the image from Docker and from the cache")


if __name__ == "__main__":
    main(os.path.abspath(sys.argv[1]))
