"""Runs the commands of the README and the getting-started pages as written, and checks the links of all pages.

Each page runs in an empty folder and its own network namespace, with `ovid` on the PATH.

- An `sh` block runs as one script and must succeed.
- In a `console` block, each line that starts with `$ ` is a command. The lines below it must occur in its output, in
  order; `...` stands for any text. The command must succeed, unless its comment says "exit status N".
- What follows `(Pdb) ` on a line below a command is typed on its standard input.
- A command whose comment says "until Ctrl-C" runs in the background until the next heading. A reader would wait for it
  to start, so the commands after it are retried.
- `<!-- not run: reason -->` on the line above a block excludes it.
"""

import os
import re
import runpy
import signal
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

import packages  # noqa: F401
import tiers
from grading_support import PATIENCE_SECONDS, wait_for

from ovid_master.system import linux

CHECKOUT = Path(__file__).resolve().parents[3]
OVID = Path(os.environ.get("OVID_BIN") or CHECKOUT / "target" / "debug" / "ovid")
PAGES = [
    "README.md",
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
PART = re.compile(r"^(<!-- not run: [^\n]+ -->\n)?```(\w*)\n(.*?)^```$|^#+ [^\n]*", re.MULTILINE | re.DOTALL)


class Reader:
    """Types the commands of one page."""

    def __init__(self, home, retry_seconds):
        self.home, self.folder, self.retry_seconds = home, home, retry_seconds
        self.background, self.commands = [], 0
        (home / ".bin").mkdir()
        (home / ".bin" / "ovid").symlink_to(OVID.resolve())
        kept = {name: value for name, value in os.environ.items() if not name.startswith(("OVID_", "XDG_"))}
        path = [str(home / ".bin"), os.path.dirname(sys.executable), os.environ["PATH"]]
        self.environment = {**kept, "HOME": str(home), "PATH": os.pathsep.join(path)}

    def read(self, text):
        try:
            for excluded, kind, block in PART.findall(text):
                if not block:
                    self.stop()
                elif kind == "sh" and not excluded:
                    self.check(block, [])
                elif kind == "console" and not excluded:
                    for entry in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
                        command, *shown = entry.splitlines()
                        self.check(command, shown)
        finally:
            self.stop()
        assert self.commands, "the page has no command"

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
            self.background.append((command, self.start(command, None)))
            return
        status = re.search(r"#.*exit status (\d+)", command)
        if typed := [line.removeprefix(PDB) for line in shown if line.startswith(PDB)]:
            command = "\n".join(["exec <<'TYPED'", *typed, "TYPED", command])
            shown = [PDB if line.startswith(PDB) else line for line in shown]
        lines = [r"\s+".join(map(re.escape, line.split())).replace(r"\.\.\.", ".*") for line in shown]
        expected = re.compile(r"(?s:.*?)".join(lines))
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

        assert wait_for(succeeds, self.retry_seconds) if self.background else succeeds(), (
            f"$ {command}\n{outputs[-1]}"
        )
        if not status:
            self.folder = Path((self.home / ".folder").read_text().strip())

    def stop(self):
        ended = [command for command, process in self.background if process.poll() is not None]
        running = [process for _, process in self.background if process.poll() is None]
        self.background = []
        for process in running:
            os.killpg(process.pid, signal.SIGTERM)
        for process in running:
            process.wait(PATIENCE_SECONDS)
        assert not ended, f"ended before Ctrl-C: {ended}"


def follow(text, retry_seconds=90):
    """Follows a page in a child process that has its own network namespace."""
    as_user = [] if os.geteuid() == 0 else ["--user", "--map-current-user", "--keep-caps"]
    isolate = ["unshare", "--net", *as_user]
    if (
        sys.platform != "linux"
        or subprocess.run([*isolate, "true"], capture_output=True, check=False).returncode
    ):
        raise unittest.SkipTest("no network namespaces")
    command = [*isolate, sys.executable, "-m", "project.test_docs", "--follow", str(retry_seconds)]
    folder = CHECKOUT / "tests/python"
    return subprocess.run(command, cwd=folder, input=text, capture_output=True, text=True, check=False)


def follow_here(retry_seconds):
    linux.raise_loopback()
    with tempfile.TemporaryDirectory() as home:
        os.chmod(home, 0o755)  # The grader runs submissions as another user.
        Reader(Path(home), retry_seconds).read(sys.stdin.read())


class Commands(unittest.TestCase):
    @tiers.sampled
    def test_the_commands_of_each_page_work(self):
        for page in tiers.size(PAGES, PAGES + SEARCHING_PAGES):
            with self.subTest(page):
                done = follow((CHECKOUT / page).read_text())
                self.assertEqual(done.returncode, 0, done.stdout[-2000:] + done.stderr)

    def test_herd_and_the_gossip_daemon_share_a_machine_whichever_starts_first(self):
        gossip = ["ovid gossip serve --name alone  # until Ctrl-C", "ovid gossip members | grep alone"]
        herd = ["ovid herd serve  # until Ctrl-C", "ovid herd status"]
        rotate = "ovid gossip keys rotate --json >keys && python3 -m json.tool keys | grep '\"key\"'"
        at_once = [gossip[0], herd[0], gossip[1], herd[1], rotate]
        for commands in ([*gossip, *herd, gossip[1]], [*herd, *gossip, herd[1]], at_once):
            with self.subTest(commands):
                done = follow("```console\n" + "".join(f"$ {command}\n" for command in commands) + "```")
                self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_a_wrong_page_fails(self):
        for page in [
            "```sh\nfalse\ntrue\n```",
            "```console\n$ echo one\ntwo\n```",
            "```console\n$ true  # exit status 1\n```",
            "```console\n$ false  # until Ctrl-C\n$ sleep 2\n```",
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
        follow_here(float(sys.argv[2]))
    elif sys.argv[1:2] == ["--pages"]:
        for name in sys.argv[2:]:
            followed = follow(Path(name).read_text())
            assert followed.returncode == 0, f"{name}: {followed.stdout[-2000:]}{followed.stderr}"
            print(f"{name}: every command works")
