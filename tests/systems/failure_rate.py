#!/usr/bin/env python3
"""Measures how many seeds of `ovid test` find the known bug of each file, and what they cost."""

import argparse
import resource
import subprocess
import tempfile


def cpu_seconds():
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])


def fails(ovid, file, seed):
    with tempfile.TemporaryDirectory() as store:
        command = [ovid, "test", file, f"--seed={seed}", f"--store={store}"]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    # A single seed gives the status 2 if no fault has hit.
    assert done.returncode in (0, 1, 2), done.stderr
    return done.returncode == 1


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("files", nargs="+")
    parser.add_argument("--ovid", nargs="+", default=["ovid"], help="the programs to compare")
    parser.add_argument("--seeds", type=int, default=30)
    options = parser.parse_args()
    for file in options.files:
        for ovid in options.ovid:
            began = cpu_seconds()
            found = [seed for seed in range(1, options.seeds + 1) if fails(ovid, file, seed)]
            seconds = cpu_seconds() - began
            print(
                f"{file}, {ovid}: {len(found)} of {options.seeds} in {seconds:.0f} CPU s {found}", flush=True
            )


if __name__ == "__main__":
    main()
