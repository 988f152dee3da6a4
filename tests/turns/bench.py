#!/usr/bin/env python3
"""Measures how long the store, the chat and Herd hold up their event loops at their documented limits.

It exits with 1 if a row reaches 0.1 CPU seconds.
"""

from __future__ import annotations

import argparse
import contextlib
import resource
import sys
import tempfile
from pathlib import Path

import chat
import herd
import store
from probe import Bench

PARTS = {
    "store": store.measure,
    "chat": chat.measure,
    "presence": chat.measure_presence,
    "herd": herd.measure,
}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ovid", type=Path, help="a release build")
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=list(PARTS))
    parser.add_argument("--scale", type=float, default=1, help="the fraction of the data to use")
    options = parser.parse_args()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    print("| request | longest wait, CPU ms | all turns, CPU ms |\n|---|---|---|", flush=True)
    is_bounded = True
    for part in options.parts:
        with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as cleanup:
            bench = Bench(options.ovid.resolve(), Path(folder), options.scale, cleanup)
            PARTS[part](bench)
            is_bounded &= bench.is_bounded
    return 0 if is_bounded else 1


if __name__ == "__main__":
    sys.exit(main())
