"""Pages of wrong tests: who gets one, and that a submission cannot misuse the way that they take."""

from __future__ import annotations

import json
import os
import re
import subprocess

from grading_support import SCRIPTS, InSandbox, grade, write_submission, write_tests
from systems import OVID

# A drawer that tells in its page what it was given, and fails where it is told to.
DRAWER = f"""#!/bin/sh
[ "$1 $2" = "trace convert" ] && exec {OVID} "$@"
[ "$1 $2" = "trace html" ] && [ "$4 $6" = "-o --title" ] || exit 9
if grep -q spoiled "$3"/*.jsonl; then printf 'ovid: line 1: \\033[2Jspoiled\\n' >&2; exit 2; fi
{{ echo "page of $7"; cd "$3" && for file in *.jsonl; do
    if [ "$file" = run.jsonl ]; then cp "$file" "$0.trace"; else echo "$file: $(cat "$file")"; fi
done; grep -l secret ./* || true; }} >"$5"
"""
WRITE = 'mkdir -p "$OVID_TRACE_DIR"; echo "server $1" >"$OVID_TRACE_DIR/server-$1.jsonl"\n'
SERVE = 'exec python3 "$(dirname "$0")/server.py" "$@"'


class Pages(InSandbox):
    def setUp(self) -> None:
        super().setUp()
        self.ovid = self.folder / "ovid"
        self.ovid.write_text(DRAWER)
        self.ovid.chmod(0o755)
        self.pages = self.folder / "pages"
        write_tests(self.tests, ["alive", "get"])
        # One of the two is always wrong.
        (self.tests / "get.output").write_text("messages b\n")

    def grade(self, writing: str, *words: object) -> subprocess.CompletedProcess:
        submission = write_submission(self.folder / "submission", writing + SERVE)
        environment = {**os.environ, "OVID_BIN": str(self.ovid)}
        return grade(
            "--submission", submission, "--tests", self.tests, "--trace", self.pages, *words, env=environment
        )

    def left(self) -> list[str]:
        return sorted(str(path.relative_to(self.pages)) for path in self.pages.rglob("*") if path.is_file())

    def test_each_wrong_test_leaves_a_page(self) -> None:
        for words in (
            ["--one-pace"],
            ["--one-pace", "--isolation", "processes"],
            ["--repeat", 2, "--jobs", 2],
        ):
            with self.subTest(words=words):
                done = self.grade(WRITE, *words)
                page = self.pages / "get.html"
                self.assertIn(f"trace: {page}\n", done.stdout, done.stderr)
                self.assertEqual(page.read_text(), "page of get\nserver-0.jsonl: server 0\n")
                self.assertEqual(self.left(), ["get.html"])
                page.unlink()

    def test_a_page_vanishes_when_its_test_is_right(self) -> None:
        self.grade(WRITE, "--one-pace")
        self.assertEqual(self.left(), ["get.html"])
        (self.tests / "get.output").write_text(SCRIPTS["get"][1])
        done = self.grade(WRITE, "--one-pace")
        self.assertEqual(done.returncode, 0, done.stdout)
        self.assertNotIn("trace", done.stdout)
        self.assertEqual(self.left(), [])

    def test_servers_that_write_no_trace_get_a_page_that_opens_at_the_wrong_answer(self) -> None:
        done = self.grade('echo "hello from $1" >&2\n', "--one-pace")
        self.assertIn(f"trace: {self.pages / 'get.html'}\n", done.stdout, done.stderr)
        events = map(json.loads, (self.folder / "ovid.trace").read_text().splitlines())
        notes = [(event["server"], event["text"]) for event in events if event["event"] == "note"]
        self.assertEqual(notes[0], ("0", "stderr: hello from 0"))
        ((server, failure),) = [note for note in notes if note[1].startswith("failed: ")]
        self.assertEqual(server, "0")
        self.assertRegex(failure, r"^failed: line \d+: 0 get → messages")

    def test_links_and_pipes_are_left_alone(self) -> None:
        secret = self.folder / "secret"
        secret.write_text("secret")
        traps = f'ln -s {secret} "$OVID_TRACE_DIR/link.jsonl"; mkfifo "$OVID_TRACE_DIR/pipe.jsonl"\n'
        traps += f'ln -s {secret} "$OVID_TRACE_DIR/link-log.txt"\n'
        for mode in ("namespaces", "processes"):
            with self.subTest(mode=mode):
                self.grade(WRITE + traps, "--one-pace", "--isolation", mode)
                page = (self.pages / "get.html").read_text()
                self.assertEqual(page, "page of get\nserver-0.jsonl: server 0\n")
        # The folder itself may be a link as well.
        link = f'rm -rf "$OVID_TRACE_DIR"; ln -s {self.folder} "$OVID_TRACE_DIR"\n'
        (self.folder / "other.jsonl").write_text("secret")
        self.grade(link, "--one-pace")
        self.assertEqual((self.pages / "get.html").read_text(), "page of get\n")

    def test_without_ovid_the_capture_is_kept_and_the_printed_command_draws_it(self) -> None:
        self.ovid.unlink()
        done = self.grade("", "--one-pace")
        self.assertIn("1 of 2 correct", done.stdout)
        (command,) = re.findall("the ovid program was not found .*; to render it: (.*)", done.stdout)
        subprocess.run(["sh", "-c", f'ovid() {{ {OVID} "$@"; }}; {command}'], check=True)
        self.assertIn("0 get", (self.pages / "get.html").read_text())
        self.assertIn("0 get", (self.pages / "get" / "log.txt").read_text())

    def test_what_cannot_be_drawn_is_kept(self) -> None:
        done = self.grade(WRITE.replace("server $1", "spoiled"), "--one-pace")
        kept = self.pages / "get"
        self.assertIn(
            "trace: rendering failed: ovid: line 1: \\u{1b}[2Jspoiled; to render it: ovid trace html",
            done.stdout,
        )
        self.assertEqual((kept / "server-0.jsonl").read_text(), "spoiled\n")
