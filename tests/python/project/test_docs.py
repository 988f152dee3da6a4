"""Runs the commands of the README and the getting-started pages as written, and checks the links of all pages.

Each page runs in an empty folder and its own network namespace, with `ovid` on the PATH. The pages of
CHECKOUT_PAGES run in a copy of the checkout instead, which is already built and has its own records of processes.

- An `sh` block runs as one script and must succeed.
- In a `console` block, each line that starts with `$ ` is a command. The lines below it must occur in its output, in
  order; `...` stands for any text. The command must succeed, unless its comment says "exit status N".
- A command that ends in `<<'END'` continues to the line `END`.
- What follows `(Pdb) ` on a line below a command is typed on its standard input.
- A command whose comment says "until Ctrl-C" runs in the background until the next heading. One that ends in `&` runs
  until the page stops it. A reader would wait for them to start, so the commands after them are retried.
- `<!-- not run: reason -->` on the line above a block excludes it.
"""

import os
import re
import runpy
import shutil
import signal
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import packages  # noqa: F401
import tiers
from grading_support import PATIENCE_SECONDS, copy_checkout, wait_for

from ovid_master.system import groups, linux

CHECKOUT = Path(__file__).resolve().parents[3]
OVID = Path(os.environ.get("OVID_BIN") or CHECKOUT / "target" / "debug" / "ovid")
CHECKOUT_PAGES = ["README.md", "docs/grid.md"]
PAGES = [
    *CHECKOUT_PAGES,
    "docs/start/student.md",
    "docs/start/teacher.md",
    "docs/install.md",
    "docs/lab/course.md",
    "docs/lab/master.md",
    "docs/lab/debugging.md",
    "docs/lab/glomers.md",
    "docs/run/grids.md",
    "docs/run/gossip.md",
    "docs/run/consul.md",
    "docs/run/keys.md",
    "docs/run/chat.md",
    "docs/run/herd.md",
]
# These search for failures, as test_systems.py and test_system_regressions.py do with shorter runs.
SEARCHING_PAGES = ["docs/start/tester.md", "docs/build/systems.md", "docs/build/regressions.md"]
PDB = "(Pdb) "
COMMAND = re.compile(r".*<<'END'\n(?s:.*?)\nEND$|.*", re.MULTILINE)
PART = re.compile(r"^(<!-- not run: [^\n]+ -->\n)?```(\w*)\n(.*?)^```$|^#+ [^\n]*", re.MULTILINE | re.DOTALL)


class Reader:
    """Types the commands of one page."""

    def __init__(self, home, retry_seconds):
        self.home, self.folder, self.retry_seconds = home, home, retry_seconds
        self.background, self.jobs, self.commands = [], [], 0
        (home / ".bin").mkdir()
        (home / ".bin" / "ovid").symlink_to(OVID.resolve())
        kept = {name: value for name, value in os.environ.items() if not name.startswith(("OVID_", "XDG_"))}
        path = [str(home / ".bin"), os.path.dirname(sys.executable), os.environ["PATH"]]
        self.environment = {**kept, "HOME": str(home), "PATH": os.pathsep.join(path)}

    def enter_checkout(self):
        self.folder = copy_checkout(self.home / "ovid", "labs", "examples/submissions", "tests/chatroom")
        shutil.copy(CHECKOUT / "killall.sh", self.folder)
        program = self.folder / "target/lab/ovid"
        program.parent.mkdir(parents=True)
        program.symlink_to(OVID.resolve())
        self.environment["OVID_BIN"] = str(OVID.resolve())  # Otherwise master/build would call Cargo.

    def read(self, text):
        try:
            for excluded, kind, block in PART.findall(text):
                if not block:
                    self.stop()
                elif kind == "sh" and not excluded:
                    self.check(block, [])
                elif kind == "console" and not excluded:
                    for entry in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
                        command = COMMAND.match(entry)[0]
                        self.check(command, entry.removeprefix(command).splitlines()[1:])
        finally:
            left = [job for job in self.jobs if job.poll() is None]
            for job in left:
                os.killpg(job.pid, signal.SIGKILL)
            self.stop()
        assert self.commands, "the page has no command"
        assert not left, f"still running at the end of the page: {[job.args for job in left]}"

    def start(self, script, output):
        return subprocess.Popen(
            ["bash", "-ec", script],
            cwd=self.folder,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )

    def check(self, command, shown):
        self.commands += 1
        if "until Ctrl-C" in command:
            self.run_until_ctrl_c(command, shown)
            return
        if command.endswith("&"):
            self.jobs.append(self.start(command.removesuffix("&"), None))
            return
        status = re.search(r"#.*exit status (\d+)", command)
        if typed := [line.removeprefix(PDB) for line in shown if line.startswith(PDB)]:
            command = "\n".join(["exec <<'TYPED'", *typed, "TYPED", command])
            shown = [PDB if line.startswith(PDB) else line for line in shown]
        expected = pattern_of(shown)
        outputs = []

        def succeeds():
            with tempfile.TemporaryFile("w+") as output:
                process = self.start(f"{command}\npwd >~/.folder", output)
                try:
                    process.wait(PATIENCE_SECONDS)
                except subprocess.TimeoutExpired:
                    os.killpg(process.pid, signal.SIGKILL)
                    raise
                output.seek(0)
                outputs.append(f"{output.read()}\n(exit status {process.returncode})")
            return process.returncode == (int(status[1]) if status else 0) and expected.search(outputs[-1])

        is_retried = self.background or any(job.poll() is None for job in self.jobs)
        assert wait_for(succeeds, self.retry_seconds) if is_retried else succeeds(), (
            f"$ {command}\n{outputs[-1]}"
        )
        if not status:
            self.folder = Path((self.home / ".folder").read_text().strip())

    def run_until_ctrl_c(self, command, shown):
        log = self.home / f".output-{self.commands}"
        with log.open("w") as output:
            self.background.append((command, self.start(command, output if shown else None)))
        expected = pattern_of(shown)
        assert wait_for(lambda: expected.search(log.read_text()), self.retry_seconds), (
            f"$ {command}\n{log.read_text()}"
        )

    def stop(self):
        ended = [command for command, process in self.background if process.poll() is not None]
        running = [process for _, process in self.background if process.poll() is None]
        self.background = []
        for process in running:
            os.killpg(process.pid, signal.SIGTERM)
        for process in running:
            process.wait(PATIENCE_SECONDS)
        # The shell of a pipeline ends before its commands have given up their ports.
        wait_for(lambda: not any(groups.members_of_group(process.pid) for process in running))
        assert not ended, f"ended before Ctrl-C: {ended}"


def pattern_of(shown):
    lines = [r"\s+".join(map(re.escape, line.split())).replace(r"\.\.\.", ".*") for line in shown]
    return re.compile(r"(?s:.*?)".join(lines))


def follow(text, retry_seconds=90, in_checkout=False):
    """Follows a page in a child process that has its own network namespace."""
    as_user = [] if os.geteuid() == 0 else ["--user", "--map-current-user", "--keep-caps"]
    isolate = ["unshare", "--net", *as_user]
    if (
        sys.platform != "linux"
        or subprocess.run([*isolate, "true"], capture_output=True, check=False).returncode
    ):
        raise unittest.SkipTest("no network namespaces")
    command = [*isolate, sys.executable, "-m", "project.test_docs", "--follow", str(retry_seconds)]
    if in_checkout:
        command.append("--in-checkout")
    folder = CHECKOUT / "tests/python"
    return subprocess.run(command, cwd=folder, input=text, capture_output=True, text=True, check=False)


def follow_here(retry_seconds, in_checkout):
    linux.raise_loopback()
    with tempfile.TemporaryDirectory() as home:
        os.chmod(home, 0o755)  # The grader runs submissions as another user.
        reader = Reader(Path(home), retry_seconds)
        if in_checkout:
            reader.enter_checkout()
        reader.read(sys.stdin.read())


class Commands(unittest.TestCase):
    @tiers.sampled
    def test_the_commands_of_each_page_work(self):
        for page in tiers.size(PAGES, PAGES + SEARCHING_PAGES):
            with self.subTest(page):
                done = follow((CHECKOUT / page).read_text(), in_checkout=page in CHECKOUT_PAGES)
                self.assertEqual(done.returncode, 0, done.stdout[-2000:] + done.stderr)

    def test_the_readme_quotes_a_failure_that_the_tutorial_checks(self):
        def shown_on(page):
            return re.search(r"(?s)\$ ovid test  .*?```", (CHECKOUT / page).read_text())[0]

        self.assertRegex(shown_on("docs/start/tester.md"), pattern_of(shown_on("README.md").splitlines()))

    def test_herd_and_the_gossip_daemon_share_a_machine_whichever_starts_first(self):
        gossip = ["ovid gossip serve --name alone  # until Ctrl-C", "ovid gossip members | grep alone"]
        herd = ["ovid herd serve  # until Ctrl-C", "ovid herd status"]
        rotate = "ovid gossip keys rotate --json >keys && python3 -m json.tool keys | grep '\"key\"'"
        at_once = [gossip[0], herd[0], gossip[1], herd[1], rotate]
        for commands in ([*gossip, *herd, gossip[1]], [*herd, *gossip, herd[1]], at_once):
            with self.subTest(commands):
                done = follow("```console\n" + "".join(f"$ {command}\n" for command in commands) + "```")
                self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_killall_on_a_page_spares_the_servers_of_other_tests(self):
        with (
            tempfile.TemporaryDirectory() as records,
            mock.patch.dict(os.environ, OVID_RUN_DIR=records),
            subprocess.Popen(["cat"], stdin=subprocess.PIPE, start_new_session=True) as server,
        ):
            groups.record(groups.SERVER, server.pid, "cat")
            self.assertEqual(len(groups.live_records()), 1)
            done = follow("```sh\n./killall.sh\n```", in_checkout=True)
            self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
            self.assertIsNone(server.poll())

    def test_a_wrong_page_fails(self):
        for page in [
            "```sh\nfalse\ntrue\n```",
            "```console\n$ echo one\ntwo\n```",
            "```console\n$ head -1 <<'END'\none\ntwo\nEND\ntwo\n```",
            "```console\n$ true  # exit status 1\n```",
            "```console\n$ false  # until Ctrl-C\n$ sleep 2\n```",
            "```console\n$ echo one; sleep 60  # until Ctrl-C\ntwo\n```",
            "```console\n$ sleep 60 &\n```",
            "<!-- not run: slow -->\n```sh\ntrue\n```",
        ]:
            with self.subTest(page):
                self.assertIn("AssertionError", follow(page, retry_seconds=1).stderr)


class Links(unittest.TestCase):
    def test_every_link_leads_to_a_file_and_heading(self):
        pages = [*CHECKOUT.glob("*.md"), *CHECKOUT.glob(".github/*.md"), *CHECKOUT.glob("docs/**/*.md")]
        pages += [
            page
            for folder in ("labs", "clients", "examples")
            for page in CHECKOUT.glob(f"{folder}/*/README.md")
        ]
        broken = []
        for page in pages:
            prose = re.sub(r"(?s)```.*?```", "", page.read_text())
            for file, anchor in re.findall(r"\]\((?!\w+:)([^)#]*)#?([^)]*)\)", prose):
                target = page.parent / file if file else page
                if not target.exists() or (anchor and anchor not in anchors(target)):
                    broken.append(f"{page.relative_to(CHECKOUT)}: {file}#{anchor}")
        self.assertEqual(broken, [])

    def test_the_architecture_stays_a_map(self):
        size = (CHECKOUT / "ARCHITECTURE.md").stat().st_size
        self.assertLessEqual(size, 12_000, "move details to a page in docs/internals")

    def test_the_check_of_the_site_finds_missing_files_and_headings(self):
        broken_links = runpy.run_path(str(CHECKOUT / ".ci" / "site"))["broken_links"]
        with tempfile.TemporaryDirectory() as site:
            Path(site, "a.html").write_text('<a href="b.html#here"><a href="b.html#gone"><img src="c.png">')
            Path(site, "b.html").write_text('<h1 id="here"><a href="#here"><a href="https://example.org">')
            self.assertEqual(
                broken_links(Path(site)),
                ["a.html: b.html#gone leads to no heading", "a.html: c.png leads to no file"],
            )


def anchors(page):
    headings = re.findall(r"^#+ (.*)", page.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading).lower().replace(" ", "-") for heading in headings}


if __name__ == "__main__":
    if sys.argv[1:2] == ["--follow"]:
        follow_here(float(sys.argv[2]), "--in-checkout" in sys.argv)
    elif sys.argv[1:2] == ["--pages"]:
        for name in sys.argv[2:]:
            in_checkout = os.path.relpath(name, CHECKOUT) in CHECKOUT_PAGES
            followed = follow(Path(name).read_text(), in_checkout=in_checkout)
            assert followed.returncode == 0, f"{name}: {followed.stdout[-2000:]}{followed.stderr}"
            print(f"{name}: every command works")
