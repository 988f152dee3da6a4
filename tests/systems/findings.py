#!/usr/bin/env python3
"""The bugs of docs/results/systems.md, which tests/bugs.py finds again. As a program, runs their reproducers.

Each test must pass without faults, and fail with its bug's message under faults. The pinned versions are installed
in target/findings, which needs micromamba, npm, a C compiler, curl, and the packages of Debian 12.
"""

import argparse
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
EXAMPLES = ROOT / "examples" / "systems"
FOLDER = ROOT / "target" / "findings"
REQUIREMENTS = Path(__file__).resolve().with_name("findings-requirements.txt")
PROGRAMS = ["python/bin", "conda/bin", "conda/sbin", "debian/usr/bin", "node/node_modules/.bin"]
TIMEOUT_S = 900
# The most seeds of one search.
SEEDS = 200

# Each test, and a pattern for the message of its bug.
FINDINGS = {
    "beanstalkd/lost.toml": r"job 1 is gone",
    "beanstalkd/zeros.toml": r"job 1 is now b'(\\x00){10}'",
    "beanstalkd/sync-error.toml": r"\d+ of \d+ acknowledged jobs are left",
    "diskcache/system.toml": r"the key has its committed value.*is_missing\W+true",
    "dramatiq/system.toml": r"message \d+ has not run, and is assigned to the worker",
    "durus/system.toml": r"the file can be repaired.*(OSError\(22|ValueError|OverflowError)",
    "etcd/revision.toml": r"the revision was \d+, and is \d+",
    "mosquitto/system.toml": r"message \d+ was acknowledged, but never arrived",
    "mosquitto/unlimited.toml": r"message \d+ arrived \d+ times",
    "nedb/system.toml": r"a removed document stays removed",
    "paho-mqtt/system.toml": r"message \d+ arrived \d+ times",
    "persist-queue/system.toml": r"an accepted item is delivered.*was_refused\W+true",
    "persist-queue/power-loss.toml": r"persistqueue/serializers.*(EOFError|UnpicklingError)",
    "pysyncobj/system.toml": r"the set has all acknowledged elements",
    "pysyncobj/registers.toml": r"The first operation below cannot be placed",
    "python-redis-lock/system.toml": r"two clients hold the lock, and 0 threads renew it",
    "saq/system.toml": r"job \d+ is aborting \(swept\), and the queue has 0 jobs",
    "semidbm/system.toml": r"a synced write can be read",
    "semidbm/compaction.toml": r"a deleted key stays deleted",
    "unqlite/system.toml": r"a successful commit is kept",
    "zodb/system.toml": r"the counter exists.*keys\W+0",
    "zodb/kill.toml": r"the counter exists.*keys\W+0",
    "zodb/blobs.toml": r"a committed blob keeps its contents.*bytes\W+0",
}
# The function that has each bug, and whether the failure's cause must name it. Debian's and conda-forge's programs
# are stripped, and a cause shows where a fault does harm, which is not where a recovery goes wrong.
FAULTY_FUNCTIONS = {
    "beanstalkd/lost.toml": ("moveone", False),
    "beanstalkd/zeros.toml": ("filewrjobfull", False),
    "beanstalkd/sync-error.toml": ("walsync", False),
    "diskcache/system.toml": ("_transact", True),
    "dramatiq/system.toml": ("__next__", False),
    "durus/system.toml": ("store", True),
    "etcd/revision.toml": ("scheduleCompaction", False),
    "mosquitto/system.toml": ("handle__publish", False),
    "mosquitto/unlimited.toml": ("persist__client_msg_restore", False),
    "nedb/system.toml": ("_removeAsync", False),
    "paho-mqtt/system.toml": ("_messages_reconnect_reset_out", False),
    "persist-queue/system.toml": ("_put", False),
    "persist-queue/power-loss.toml": ("_saveinfo", False),
    "pysyncobj/system.toml": ("__loadDumpFile", False),
    "pysyncobj/registers.toml": ("__loadDumpFile", False),
    "python-redis-lock/system.toml": ("_lock_renewer", False),
    "saq/system.toml": ("sweep", False),
    "semidbm/system.toml": ("_load_index_from_fileobj", False),
    "semidbm/compaction.toml": ("compact", True),
    "unqlite/system.toml": ("pager_commit_phase1", False),
    "zodb/system.toml": ("pack", True),
    "zodb/kill.toml": ("pack", True),
    "zodb/blobs.toml": ("_blob_storeblob", False),
}


class Failure(Exception):
    """An installation has failed, or a test has not shown its bug."""


def run(*command: object, folder: Path = FOLDER) -> tuple[int, str]:
    """Returns the exit status and the output."""
    words = [str(word) for word in command]
    try:
        process = subprocess.Popen(
            words, cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, start_new_session=True
        )
    except OSError as error:
        raise Failure(f"cannot run {words[0]}: {error.strerror}") from error
    try:
        output, _ = process.communicate(timeout=TIMEOUT_S)
    except subprocess.TimeoutExpired as error:
        raise Failure(f"`{shlex.join(words)}` took more than {TIMEOUT_S} s") from error
    finally:
        if process.returncode is None:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
    return process.returncode, output.decode(errors="replace")


def install() -> None:
    python, packages = shlex.quote(sys.executable), re.findall(r"(?m)^\S+==\S+", REQUIREMENTS.read_text())
    scripts = {
        "python": f"{python} -m venv python && python/bin/pip install {shlex.join(packages)}",
        "conda": "micromamba create -y -p ./conda -c conda-forge mosquitto=2.0.20 redis-server=8.8.0",
        # Installing the package would start a service.
        "debian": "mkdir debian && cd debian && apt-get download 'beanstalkd=1.12-*' 'etcd-server=3.4.23-*' "
        "&& for file in *.deb; do dpkg -x $file . || exit; done",
        "node": "npm install --prefix node --ignore-scripts --no-audit --no-fund @seald-io/nedb@4.1.2",
    }
    FOLDER.mkdir(parents=True, exist_ok=True)
    for name, script in scripts.items():
        stamp = FOLDER / name / "installed-by"
        if stamp.exists() and stamp.read_text() == script:
            continue
        print(f"installing {stamp.parent}", flush=True)
        shutil.rmtree(stamp.parent, ignore_errors=True)
        status, output = run("sh", "-c", script)
        if status != 0:
            raise Failure(f"`{script}` failed:\n{output}")
        stamp.write_text(script)


def pinned(*command: object) -> list[object]:
    """A run depends on the PATH, so only the folder of Node.js is taken from the caller's."""
    node = os.path.dirname(shutil.which("node") or "/usr/bin/node")
    path = ":".join(str(FOLDER / path) for path in [*PROGRAMS, node, "/usr/bin", "/bin"])
    return ["env", f"PATH={path}", "OVID_SAVED_FAILURES=off", *command]


def check_without_faults(ovid: str, test: str) -> None:
    with tempfile.TemporaryDirectory(dir=FOLDER) as store:
        flags = ["--seed=1", "--only-faults=none", "--jobs=1", f"--store={store}"]
        status, output = run(*pinned(ovid, "test", EXAMPLES / test, *flags))
    if status != 0:
        raise Failure(f"the test does not pass without faults\n{output}")


def search(
    ovid: str, test: str, first_seed: int, count: int = SEEDS, checks_cause: bool = False
) -> int | None:
    """Returns the first failing seed, if there is one."""
    function, is_named = FAULTY_FUNCTIONS[test]
    checks_cause &= is_named
    store = FOLDER / "store" / test.removesuffix(".toml")
    shutil.rmtree(store, ignore_errors=True)
    report = store / "report.json"
    flags = [
        f"--seed={first_seed}",
        f"--seeds={count}",
        "--jobs=1",
        *["--shrink-limit=0"] * (not checks_cause),
    ]
    status, output = run(
        *pinned(ovid, "test", EXAMPLES / test, *flags, f"--store={store}", f"--json={report}")
    )
    if status == 0:
        return None
    if status != 1:
        raise Failure(f"the search gave status {status}\n{output}")
    shown: dict[str, Any] = json.loads(report.read_text())["shown"]
    if not re.search(FINDINGS[test], shown["findings"][0], re.DOTALL):
        raise Failure(f"the message does not match `{FINDINGS[test]}`\n{output}")
    if checks_cause and function not in functions_in(shown.get("cause", {})):
        raise Failure(f"the cause does not name `{function}`\n{output}")
    return int(shown["seed"])


def functions_in(cause: dict[str, Any]) -> set[str]:
    """Without their classes and packages."""
    lines = (line for place in cause.get("places", []) for line in [place["line"], *place["stack"]] if line)
    return {line["function"].rpartition(".")[2] for line in lines}


def reproduce_all(tests: list[str]) -> bool:
    """A reproducer runs in an empty folder, and exits with status 0 if it has seen its project's bugs."""
    scripts = sorted({script for test in tests for script in (EXAMPLES / test).parent.glob("reproduce.py")})
    if not scripts:
        raise Failure("none of these tests has a reproducer")
    statuses = []
    for script in scripts:
        print(f"{script.parent.name}: ", end="", flush=True)
        with tempfile.TemporaryDirectory() as folder:
            status, output = run(*pinned(script), folder=Path(folder))
        print("reproduced" if status == 0 else f"FAILED\n{output}")
        statuses.append(status)
    return not any(statuses)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", default="", metavar="TEXT", help="run the tests with TEXT in their name")
    options = parser.parse_args()
    tests = [test for test in FINDINGS if options.only in test]
    if not tests:
        parser.error(f"no test matches {options.only!r}; the tests are {', '.join(FINDINGS)}")
    try:
        install()
        passed = reproduce_all(tests)
    except Failure as failure:
        sys.exit(str(failure))
    sys.exit(0 if passed else 1)


if __name__ == "__main__":
    main()
