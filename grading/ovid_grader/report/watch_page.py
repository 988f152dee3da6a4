"""The page that follows `--watch`.

It consists of two files in the folder of the runs: a page that never changes, and a script with the state, which the
page loads again and again. A browser can therefore open it as a file, as it must where a container shares a folder but
no port. For an editor that forwards ports but no files, this module also serves them on the loopback interface.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import secrets
import shutil
import socketserver
import subprocess
import sys
import threading
import urllib.parse
from dataclasses import asdict, dataclass, field
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from pathlib import Path

from ovid_grader.judge import run_folder
from ovid_grader.judge.run import Result
from ovid_grader.lab.cases import Case
from ovid_grader.report import html_page, reports
from ovid_grader.report.html_page import tag
from ovid_grader.report.report_files import write_whole

PAGE, STATE, LOCK = "watch.html", "watch.js", ".watch.lock"
ASSETS = Path(__file__).with_name("watch")
POLICY = (
    "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline' 'self' file:; "
    "frame-src 'self' file:"
)


@dataclass
class _Test:
    name: str
    verdict: str = ""  # empty while it is due
    text: str = ""
    page: str = ""  # the relative address of its diagram


@dataclass
class _State:
    round: str = ""
    lab: str = ""
    tests: list[_Test] = field(default_factory=list)  # in the order in which they run
    ending: str = ""  # the totals, or why no test has run
    is_failure: bool = False
    is_over: bool = False  # whether `--watch` has ended


class WatchPage:
    """Creating it raises BlockingIOError if another process has the page of this folder. Any thread may call it."""

    def __init__(self, runs: str) -> None:
        self._runs = Path(runs).resolve()
        self._resources = contextlib.ExitStack()
        fcntl.flock(
            self._resources.enter_context((self._runs / LOCK).open("w")), fcntl.LOCK_EX | fcntl.LOCK_NB
        )
        self._lock = threading.Lock()
        self._state, self._run = _State(), self._runs
        self._tests: dict[str, _Test] = {}
        self._added: dict[str, tuple[Result, int]] = {}
        self._is_written = False
        write_whole(str(self._runs / PAGE), _document().encode(), is_last=False)
        self.write()

    def open(self) -> str:
        """Starts to serve the page, and shows it to a person at a terminal. Returns its address."""
        server = _Server(self._runs)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        address = f"http://127.0.0.1:{server.server_address[1]}/{server.token}/{PAGE}"
        if sys.stdout.isatty():
            _launch_browser(address, self._runs / PAGE)
        return address

    def begin(self) -> None:
        """A new round."""
        with self._lock:
            self._state, self._added = _State(secrets.token_hex(4), self._state.lab), {}
            self._is_written = False

    def plan(self, lab: str, cases: list[Case], run: str) -> None:
        """The tests of this round, and the folder of their files."""
        with self._lock:
            self._tests = {case.name: _Test(reports.clean(case.name)) for case in cases}
            self._state.lab, self._state.tests = reports.clean(lab), list(self._tests.values())
            self._run, self._is_written = Path(run).resolve(), False

    def add(self, result: Result) -> None:
        """Shows a result, which may have got more findings since the last time."""
        name = result.case.name
        with self._lock:
            known, findings = self._added.get(name, (None, 0))
            if name not in self._tests or (known is result and findings == len(result.findings)):
                return
            self._added[name] = result, len(result.findings)
            test, page = self._tests[name], self._run / name / run_folder.PAGE
            test.verdict, test.text = result.verdict, reports.clean(result.text())
            if page.is_file():
                test.page = urllib.parse.quote(os.fsencode(page.relative_to(self._runs)))
            self._is_written = False

    def end(self, text: str, is_failure: bool) -> None:
        """The round is complete."""
        with self._lock:
            self._state.ending, self._state.is_failure = reports.clean(text), is_failure
            self._is_written = False

    def write(self) -> None:
        """Brings the file up to date. If the folder is gone, the next round creates it again."""
        with self._lock, contextlib.suppress(FileNotFoundError):
            if not (self._runs / PAGE).exists():
                write_whole(str(self._runs / PAGE), _document().encode(), is_last=False)
            if not self._is_written:
                script = f"show({json.dumps(asdict(self._state))});\n"
                write_whole(str(self._runs / STATE), script.encode(), is_last=False)
                self._is_written = True

    def close(self) -> None:
        """Tells the page that nothing follows."""
        self._state.is_over, self._is_written = True, False
        self.write()
        self._resources.close()


class _Server(socketserver.ThreadingTCPServer):
    """Unlike `HTTPServer`, it does not look up its own name."""

    daemon_threads = True

    def __init__(self, runs: Path) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.runs = runs
        # Other users of the machine, and other sites in the browser, do not know this part of the address.
        self.token = secrets.token_urlsafe(12)

    def handle_error(self, request: object, client_address: object) -> None:
        """A browser may go away at any time."""


class _Handler(BaseHTTPRequestHandler):
    server: _Server
    timeout = 30

    def do_GET(self) -> None:
        token, _, name = self.path.partition("?")[0].removeprefix("/").partition("/")
        path = self.server.runs / os.fsdecode(urllib.parse.unquote_to_bytes(name))
        try:
            is_known = secrets.compare_digest(token.encode(), self.server.token.encode())
            is_page = path.name in (PAGE, STATE, run_folder.PAGE) and path.resolve().is_relative_to(
                self.server.runs
            )
            data = path.read_bytes() if is_known and is_page else None
        except (OSError, ValueError):
            data = None
        if data is None:
            self.send_error(HTTPStatus.NOT_FOUND)
            return
        self.send_response(HTTPStatus.OK)
        self.send_header(
            "Content-Type", f"text/{'javascript' if path.name == STATE else 'html'}; charset=utf-8"
        )
        self.send_header("Content-Length", str(len(data)))
        self.send_header("Cache-Control", "no-store")
        self.end_headers()
        self.wfile.write(data)

    def log_message(self, format: str, *args: object) -> None:
        """The terminal is for the verdicts."""


def _document() -> str:
    style, script = ((ASSETS / name).read_text("utf-8") for name in ("page.css", "page.js"))
    frame = tag("iframe", id="diagram", title="The run", hidden="", **html_page.FRAME)
    body = [
        tag("style", html_page.Html(style)),
        tag("header", tag("h1", "ovid grade --watch", id="lab"), tag("pre", id="status", role="status")),
        tag("nav", id="tests", aria_label="Tests"),
        tag("main", tag("pre", id="text", hidden=""), frame),
    ]
    return html_page.page("ovid grade --watch", body, script, POLICY)


def _launch_browser(address: str, file: Path) -> None:
    """`webbrowser` would give the terminal to a text browser, and show the token in a browser's command line."""
    if "VSCODE_IPC_HOOK_CLI" in os.environ and "BROWSER" in os.environ:
        command = [os.environ["BROWSER"], address]  # It hands the address to the editor, and exits.
    elif os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY") or sys.platform == "darwin":
        command = [shutil.which("xdg-open") or "/usr/bin/open", str(file)]
    else:
        return
    with contextlib.suppress(OSError):
        quiet = subprocess.DEVNULL
        subprocess.Popen(command, stdin=quiet, stdout=quiet, stderr=quiet, start_new_session=True)
