"""--watch: the rounds, their order, and the page that follows them."""

import json
import os
import queue
import re
import signal
import subprocess
import sys
import threading
import unittest
import urllib.error
import urllib.request

from classes.test_class_overview import BROWSER
from echo_lab import write
from grading_support import GRADER, PATIENCE_SECONDS, SERVE, running, wait_for, write_submission
from systems import OVID

from grader.test_student_runs import FORGETFUL, WithHandout
from ovid_grader.report import watch_page

TOTALS = r"^\d+ of \d+ correct"
# Only a new frame has no history of its own.
THERE_AND_BACK = """
document.body.dataset.seen ??= [
  () => document.querySelector("[value=b]").click(),
  () => dispatchEvent(new PopStateEvent("popstate")),
].map((step) => {
  const before = document.querySelector("iframe");
  step();
  const frame = document.querySelector("iframe");
  return `${document.getElementById("text").textContent} ${frame.getAttribute("src")} ${frame !== before}`;
}).join(", ");
"""


class Watch(WithHandout):
    def start(self, *words):
        self.watch = subprocess.Popen(
            [sys.executable, GRADER, ".", "--watch", "--seeds=0", "--jobs=1", "--shrink-seconds=0", *words],
            cwd=self.mine,
            env={**os.environ, "OVID_BIN": OVID},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self.lines = queue.Queue()
        reader = threading.Thread(
            target=lambda: [*map(self.lines.put, self.watch.stdout), self.lines.put(None)]
        )
        reader.start()
        for cleanup in (self.watch.stdout.close, reader.join, self.watch.wait, self.watch.terminate):
            self.addCleanup(cleanup)
        self.address = self.read("http://").split()[-1]

    def read(self, last=TOTALS):
        said = ""
        while (line := self.lines.get(timeout=PATIENCE_SECONDS)) is not None:
            said += line
            if re.search(last, line):
                self.ran = re.findall(r"^(\S+) (?:correct|wrong|not run)", said, re.MULTILINE)
                return said
        return self.fail(f"it has ended after:\n{said}")

    def save(self, name, text):
        """In one step, so that no round sees half of it."""
        write(self.folder, {"saved": text})
        (self.folder / "saved").chmod(0o755)
        (self.folder / "saved").replace(self.mine / name)

    def state(self):
        return json.loads((self.mine / "ovid-runs/watch.js").read_text().removeprefix("show(")[:-3])

    def test_a_save_runs_the_last_failure_first_and_the_search_last(self):
        self.start("--seeds=1", "--search=0")
        said = self.read()
        self.assertEqual(self.ran, ["1-basics/alive", "2-log/short"])
        self.assertRegex(
            said, r"(?s)expected:.*\nother failures: 2-log/a-long, generated/seed-1\n.*1 of 4 correct"
        )
        self.assertEqual(said.count("expected:"), 1)
        self.save("process", f"#!/bin/sh\n{SERVE}\n")
        said = self.read()
        self.assertEqual(self.ran, ["2-log/short", "2-log/a-long", "1-basics/alive", "generated/seed-1"])
        self.assertRegex(said, r"(?s)after a change of process\n.*\n4 of 4 correct")
        self.assertNotIn("isolation:", said)
        self.watch.send_signal(signal.SIGINT)
        self.assertEqual(self.watch.wait(), 130)
        self.assertTrue(self.state()["is_over"])

    def test_a_save_cancels_a_build_and_a_test(self):
        mark = f"{os.getpid()}000"
        write_submission(self.mine, f"exec sleep {mark}1", build=f"sleep {mark}2")
        self.start("--real-time", "--pace=lab", "-kshort", "--limit=9999")
        self.assertTrue(wait_for(lambda: running(f"sleep {mark}2"), PATIENCE_SECONDS))
        self.save("build", "#!/bin/sh\n")
        self.assertTrue(wait_for(lambda: running(f"sleep {mark}1"), PATIENCE_SECONDS))
        self.save("process", f"#!/bin/sh\n{SERVE}\n")
        said = self.read(r"^1 of 1 correct")
        self.assertNotRegex(said, "interrupted|not run|build failed")
        self.assertEqual(running(f"sleep {mark}"), [])

    def test_a_round_has_the_installed_files_as_they_are_now(self):
        library = self.mine / "node_modules/serve"
        for build in "true", None:
            with self.subTest(build):
                write_submission(self.mine, ". node_modules/serve")
                write(self.mine, {"node_modules/serve": SERVE, "build": f"#!/bin/sh\n{build}\n"})
                if build is None:
                    (self.mine / "build").unlink()
                self.start("-kalive")
                self.assertIn("1 of 1 correct", self.read())
                self.save("note", "the same library")
                self.assertIn("1 of 1 correct", self.read())
                library.write_text("exit 1")
                self.save("note", "another library")
                self.assertIn("0 of 1 correct", self.read())
                self.watch.terminate()
                self.watch.wait()

    def test_only_the_students_own_files_count_as_a_save(self):
        write(self.mine, {".gitignore": "*.journal\n"})
        self.start("-kalive", "--runs=my-runs", "--trace=pages")
        self.read()
        others = ["0.journal", ".process.swp", "process~", "__pycache__/a.pyc", ".git/index", "upload.zip"]
        write(self.mine, dict.fromkeys([*others, "pages/a.html"], "x"))
        self.save("output.txt", f"The page is at {self.address}\n")
        (self.mine / "server.py").unlink()
        self.assertRegex(self.read(), r"^\n-- [\d:]+, after a change of server.py\n")

    def test_it_goes_on_after_a_failed_build_and_a_broken_test(self):
        self.start("-kalive")
        self.read()
        self.save("build", "#!/bin/sh\necho no such luck; exit 1\n")
        self.assertIn("the build failed", self.read("no such luck"))
        self.assertTrue(wait_for(lambda: "no such luck" in self.state()["ending"]))
        self.save("build", "#!/bin/sh\n")
        self.read()
        self.save("tests/points.json", "{")
        self.read("grading.py: .*points.json")
        self.save("tests/points.json", "{}")
        self.assertIn("1 of 1 correct", self.read())

    def test_the_server_gives_only_pages_and_only_for_its_token(self):
        self.start("-kshort")
        self.read()
        self.assertTrue(wait_for(lambda: self.state()["ending"]))
        (test,) = self.state()["tests"]
        origin, token, _ = self.address.rsplit("/", 2)
        fetch = urllib.request.build_opener(urllib.request.ProxyHandler({})).open
        with fetch(f"{origin}/{token}/{test['page']}") as page:
            self.assertIn(b"2-log/short", page.read())
        write(self.mine, {"page.html": "private"})
        for path in (
            "watch.js",
            f"{token[1:]}/watch.js",
            f"{token}/../page.html",
            f"{token}/.gitignore",
            "%00",
        ):
            with self.subTest(path), self.assertRaisesRegex(urllib.error.HTTPError, "404"):
                fetch(f"{origin}/{path}")
        self.assertIn("another --watch is using", self.grade("--watch", status=2))

    @unittest.skipUnless(BROWSER, "Chromium is not installed")
    def test_the_page_opens_at_the_failure_as_a_file_and_from_the_server(self):
        self.save("process", FORGETFUL.replace("messages ", "messages <img>"))
        self.start()
        self.read()
        self.assertTrue(wait_for(lambda: self.state()["ending"]))
        for address in (self.address, (self.mine / "ovid-runs/watch.html").as_uri()):
            page = self.dump(address)
            self.assertRegex(page, r'aria-current="true">✗ 2-log/short<')
            self.assertRegex(page, r'(?s)<pre id="text">2-log/short wrong.*messages·&lt;img&gt;')
            self.assertRegex(page, r'<iframe[^>]* src="[^"]*/2-log/short/page.html"')

    @unittest.skipUnless(BROWSER, "Chromium is not installed")
    def test_back_returns_to_the_text_and_the_diagram_of_one_test(self):
        watch_page.WatchPage(str(self.folder)).close()
        tests = [{"name": name, "verdict": "wrong", "text": name, "page": f"{name}.html"} for name in "ab"]
        (self.folder / "watch.js").write_text(f"show({json.dumps({'tests': tests})});{THERE_AND_BACK}")
        page = self.dump((self.folder / "watch.html").as_uri())
        self.assertIn('data-seen="b b.html true, a a.html true"', page)
        self.assertRegex(page, r'<iframe[^>]* sandbox="allow-scripts allow-forms" allow="clipboard-write \*"')

    def dump(self, address):
        flags = ["--headless", "--no-sandbox", "--disable-gpu", f"--user-data-dir={self.folder / 'profile'}"]
        flags += ["--disable-background-networking", "--no-proxy-server", "--dump-dom"]
        return subprocess.check_output(
            [BROWSER, *flags, address], stderr=subprocess.DEVNULL, text=True, timeout=PATIENCE_SECONDS
        )

    def test_options_that_do_not_fit_are_refused(self):
        for word in ("--pack", "--list", "--failed", "--report=tap=-", "--stop-at=end", "--runs=none"):
            self.assertIn(word.partition("=")[0], self.grade("--watch", word, status=2))
