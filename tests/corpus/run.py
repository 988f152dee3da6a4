#!/usr/bin/env python3
"""Runs the suites of real packages on Linux and in ovid, and compares the verdicts and the costs.

It needs root and Debian 12, and installs the libraries that Debian's sources need with apt-get. The packages run as an
ordinary user, with only a loopback interface. An interrupted run continues where it has stopped.

The exit status is 0 if at least 98 % get the right answer, none gets a false alarm, and no seed takes more than five
times its CPU time on Linux plus two seconds. It is 1 otherwise, and 2 if the corpus could not run.
"""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path
from typing import TypeVar

import manifest
import measuring
import table
from cache import Cache, InstallationError
from judging import OnLinux, Row, meets_goals
from manifest import Entry

T = TypeVar("T")


def main() -> int:
    args = parse_arguments()
    cache = Cache(args.cache.resolve())
    entries = select(args)
    if not entries or os.geteuid() != 0:
        print("run this as root" if entries else "no package matches", file=sys.stderr)
        return 2
    # The ordinary user must be able to read what root creates.
    os.umask(0o022)
    program = args.ovid and measuring.install_program(cache, args.ovid)
    linux = run_on_linux(cache, cache.install(entries), args.jobs)
    if not program:
        print(f"{len(linux)} of {len(entries)} packages pass on Linux")
        return 0 if len(linux) == len(entries) else 1

    def compare(entry: Entry) -> Row:
        result = measuring.in_ovid(cache, entry, linux[entry.name], program, args.seeds)
        return Row(entry.name, entry.evidence, linux[entry.name], result)

    rows = {entry.name: Row(entry.name, entry.evidence) for entry in entries}
    ready = sorted((entry for entry in entries if entry.name in linux), key=lambda it: linux[it.name].cpu_s)
    for progress, entry, row in each(compare, ready, args.jobs):
        rows[entry.name] = row
        print(f"ovid {progress}: {' | '.join(table.cells(row))}", file=sys.stderr)
    found = list(rows.values())
    print(
        table.packages(found), table.totals(found), f"The logs are in {cache.root / 'results'}.", sep="\n\n"
    )
    print("The goals are met." if meets_goals(found) else "The goals are NOT met.")
    return 0 if meets_goals(found) else 1


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("ovid", type=Path, nargs="?", help="without it, the packages run only on Linux")
    parser.add_argument("--quick", action="store_true", help="only every fifth package of each source")
    parser.add_argument("-k", action="append", metavar="NAME", help="only packages with this in SOURCE/NAME")
    parser.add_argument("--jobs", type=positive, default=1, help="packages at a time (default: 1)")
    parser.add_argument("--seeds", type=positive, default=3, help="default: 3")
    parser.add_argument("--manifest", type=Path, default=manifest.PACKAGES, help="another list of packages")
    default = os.environ.get("OVID_CORPUS", "/var/cache/ovid-corpus")
    text = "a folder outside /tmp that any user can reach (default: $OVID_CORPUS or /var/cache/ovid-corpus)"
    parser.add_argument("--cache", type=Path, default=default, help=text)
    return parser.parse_args()


def positive(text: str) -> int:
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def select(args: argparse.Namespace) -> list[Entry]:
    entries = manifest.read(args.manifest)
    if args.quick:
        entries = manifest.quick_fifth(entries)
    return [entry for entry in entries if any(part in entry.name for part in args.k or [""])]


def run_on_linux(cache: Cache, entries: list[Entry], jobs: int) -> dict[str, OnLinux]:
    """By the names of the entries that pass."""
    results = {}
    for progress, entry, result in each(lambda entry: measuring.on_linux(cache, entry), entries, jobs):
        if result is None:
            outcome = f"FAILS; see {cache.results(entry) / 'linux.log'}"
        else:
            results[entry.name] = result
            outcome = f"{result.tests} tests in {result.cpu_s:.2f} CPU seconds"
        print(f"Linux {progress}: {entry.name}: {outcome}", file=sys.stderr)
    return results


def each(work: Callable[[Entry], T], entries: list[Entry], jobs: int) -> Iterator[tuple[str, Entry, T]]:
    """Yields the results as they come, each after a text such as `3/120`."""
    pool = ThreadPoolExecutor(jobs)
    try:
        futures = {pool.submit(work, entry): entry for entry in entries}
        for done, future in enumerate(as_completed(futures), start=1):
            yield f"{done}/{len(entries)}", futures[future], future.result()
    finally:
        pool.shutdown(wait=False, cancel_futures=True)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (OSError, InstallationError, manifest.ManifestError) as error:
        print(error, file=sys.stderr)
        sys.exit(2)
    except KeyboardInterrupt:
        # An ordinary exit would wait for the runs.
        os._exit(130)
