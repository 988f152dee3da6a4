#!/usr/bin/env python3
"""Measures a further seed of the shop with images, against the same programs without images.

Both sides run as an ordinary user in a chroot that has the files of all the shop's images, so the programs and their
libraries are identical. The CPU time is that of a control group, which leaves out other jobs on the machine.
It needs root, and the images of debian_images.py.
"""

from __future__ import annotations

import argparse
import json
import os
import shlex
import shutil
import statistics
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from compare import ARCHIVE, HERE
from debian_images import CACHE

sys.path.append(str(HERE.parent))
from bench_busy import USER, further_seed, new_bench

# With the user's own variables, ovid would look for its cache and its programs outside the chroot.
ENTER = """for it in proc sys dev; do mount --rbind /$it "$0/$it"; done
exec chroot "$0" env -C /shop HOME=/tmp XDG_CACHE_HOME=/var/tmp PATH=/usr/local/bin:/usr/bin:/usr/sbin "$@"
"""
# Starting programs and reading their files is the work that images change most.
STARTS = "for it in $(seq 200); do cat /etc/os-release; done; python3 -c 'import flask, redis'"
STARTS_FILE = """{images}
[servers]
{image}
run = "python3 -S /agent.py"
[test]
once = "python3 -S ask.py"
"""
ASK = f"""import socket
server = socket.create_connection(("n1", 80))
server.sendall(b"set -e; {STARTS}; echo finished")
server.shutdown(socket.SHUT_WR)
assert server.makefile().read().split()[-1] == "finished"
"""
ROWS = {
    "the shop's suite": ("no-images.toml", "system.toml"),
    "200 starts of `cat`, and one of Flask": ("starts.toml", "starts-image.toml"),
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ovid", help="a release build")
    parser.add_argument("--rounds", type=int, default=3, help="how often the two sides take turns")
    options = parser.parse_args()
    compose = shutil.which("docker-compose")
    if os.geteuid() != 0 or compose is None or not ARCHIVE.exists():
        parser.error("run this as root, after debian_images.py, with target/ci-bin in PATH")
    with tempfile.TemporaryDirectory(dir=CACHE) as folder:
        root = Path(folder)
        install(root)
        shutil.copy(options.ovid, root / "usr/local/bin/ovid")
        shutil.copy(compose, root / "usr/local/bin")
        print("| a further seed, CPU s | without images | with images | ratio |\n|---|---|---|---|")
        for name, files in ROWS.items():
            rounds = [[measure(root, file) for file in files] for _ in range(options.rounds)]
            columns = [*zip(*rounds), [image / plain for plain, image in rounds]]
            cells = (f"{statistics.median(it):.2f} ({min(it):.2f}..{max(it):.2f}) |" for it in columns)
            print(f"| {name} |", *cells, flush=True)


def install(root: Path) -> None:
    with tarfile.open(ARCHIVE) as archive:
        manifest = archive.extractfile("manifest.json")
        assert manifest is not None
        layers = dict.fromkeys(layer for image in json.load(manifest) for layer in image["Layers"])
    for layer in layers:
        subprocess.run(
            f"tar xOf {shlex.quote(str(ARCHIVE))} {layer} | tar x", shell=True, cwd=root, check=True
        )
    root.chmod(0o755)
    # The suite expects a layer to have deleted this file, and nginx cannot create the folders without root.
    (root / "var/www/html/index.nginx-debian.html").unlink()
    for name in "fastcgi", "scgi", "uwsgi":
        (root / "var/lib/nginx" / name).mkdir(exist_ok=True)
    ARCHIVE.chmod(0o644)
    os.link(ARCHIVE, root / ARCHIVE.name)
    shop = Path(shutil.copytree(HERE / "shop", root / "shop"))
    os.chown(shop, USER, USER)
    (shop / "ask.py").write_text(ASK)
    (shop / "starts.toml").write_text(STARTS_FILE.format(images="", image=""))
    text = STARTS_FILE.format(images='images = ["../images.tar"]', image='image = "probes-agent"')
    (shop / "starts-image.toml").write_text(text)


def measure(root: Path, file: str) -> float:
    with new_bench(["unshare", "--mount", "sh", "-ec", ENTER, str(root)]) as bench:
        return further_seed(bench, "ovid", file)


if __name__ == "__main__":
    main()
