#!/usr/bin/env python3
"""Measures what untouched files add to a seed, and the memory that unsynced writes take.

The machine must be idle.
"""

import argparse
import os
import shutil
import statistics
import subprocess
import tempfile
from pathlib import Path

from bench import ROOT, cpu_seconds

WRITER = """faults = ["power-loss"]
time-limit = 1
[servers]
run = "python3 -S writer.py"
ready = "true"
[test]
once = "sleep 5; bash -c 'read done </dev/tcp/n1/7000'"
"""
SERVER = """import os, socket, time
time.sleep(1)
{code}
socket.create_server(("", 7000)).accept()[0].send(b"done\\n")
time.sleep(999)
"""
OVERWRITE = """file = os.open("a", os.O_WRONLY | os.O_CREAT)
for number in range({count}):
    os.pwrite(file, bytes([1 + number % 255]) * 2**20, number % {size} << 20)
    if number == {size} - 1: os.fsync(file)"""
CREATE = """for number in range({count}):
    with open(str(number), "wb", 0) as file: file.write(b"x")"""
WRITES = {
    "no write": "",
    "1 MiB, written 600 times": OVERWRITE.format(size=1, count=600),
    "16 MiB, written twice": OVERWRITE.format(size=16, count=32),
    "512 MiB, written twice": OVERWRITE.format(size=512, count=1024),
    "2,000 files of one byte": CREATE.format(count=2000),
}


def run(ovid, folder, *words):
    """Returns the CPU seconds, and the peak memory of the largest process in MiB."""
    before = cpu_seconds()
    command = ["time", "--format=%M", ovid, "test", "--jobs=1", *words]
    done = subprocess.run(command, cwd=folder, check=False, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return cpu_seconds() - before, int(done.stderr.split()[-1]) / 1024


def untouched_files(ovid, top, rounds):
    costs = {0: [], 200_000: []}
    for count in costs:
        folder = shutil.copytree(ROOT / "examples/systems/register", top / str(count))
        for number in range(count):
            path = folder / "node_modules" / str(number // 100) / str(number)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.touch()
    os.sync()
    for _ in range(rounds):
        for count, found in costs.items():
            first, many = (run(ovid, top / str(count), f"--seeds={seeds}")[0] for seeds in (2, 12))
            found.append((many - first) / 10)
    for count, found in costs.items():
        print(
            f"a further seed beside {count:,} files: {statistics.median(found):.3f} CPU seconds"
            f" ({min(found):.3f} to {max(found):.3f})",
            flush=True,
        )


def writes(programs, folder):
    (folder / "system.toml").write_text(WRITER)
    for name, code in WRITES.items():
        (folder / "writer.py").write_text(SERVER.format(code=code))
        results = [run(ovid, folder, "--seed=1", "--only-faults=none") for ovid in programs]
        print(f"| {name} |", *(f"{size:.0f} MiB, {cpu:.1f} s |" for cpu, size in results), flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ovid", type=os.path.abspath, help="a release build")
    parser.add_argument("--old", type=os.path.abspath, help="another one, to measure its writes too")
    parser.add_argument("--rounds", type=int, default=3, help="how often the projects take turns")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        writes([ovid for ovid in (options.ovid, options.old) if ovid], Path(folder))
    with tempfile.TemporaryDirectory() as folder:
        untouched_files(options.ovid, Path(folder), options.rounds)


if __name__ == "__main__":
    main()
