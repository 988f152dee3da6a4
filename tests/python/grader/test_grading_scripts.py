"""Scripts as their authors' computers save them: they run, or the message names the cause."""

from __future__ import annotations

import os
import shutil
import subprocess

from grading_support import SERVE, InSandbox, grade, write_submission, write_tests


class Scripts(InSandbox):
    def setUp(self) -> None:
        super().setUp()
        self.submission = write_submission(self.folder / "submission", SERVE)

    def grade(self, status: int) -> subprocess.CompletedProcess:
        done = self.grade_one(self.submission, "alive")
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        return done

    def refuse(self, name: str, data: bytes, reason: str) -> None:
        path = self.submission / name
        before = path.read_bytes()
        path.write_bytes(data)
        with self.subTest(name=name, data=data):
            self.assertIn(f"{name}: {reason}", self.grade(3).stdout)
        path.write_bytes(before)

    def test_build_without_a_first_line_runs_through_a_shell(self) -> None:
        for build in ("", "touch built\n", "#!\ntouch built\n"):
            with self.subTest(build=build):
                (self.submission / "build").write_text(build)
                if build:
                    (self.submission / "process").write_text(f"#!/bin/sh\n[ -e built ] && {SERVE}\n")
                self.grade(0)

    def test_process_without_a_first_line_runs_through_a_shell(self) -> None:
        (self.submission / "process").write_text(SERVE)
        self.grade(0)

    def test_process_may_be_made_by_build(self) -> None:
        for made in ("cp source process", "mkdir bin; cp source bin/server; ln -s bin/server process"):
            with self.subTest(made=made):
                write_submission(self.submission, SERVE, build=made)
                (self.submission / "process").rename(self.submission / "source")
                (self.submission / "source").chmod(0o644)
                self.assertIn(
                    "process was not executable; the grader set the bit for this run", self.grade(0).stderr
                )

    def test_without_a_build_nothing_is_built(self) -> None:
        (self.submission / "build").unlink()
        self.assertIn("build is missing, so nothing was built", self.grade(0).stderr)

    def test_a_compiler_that_only_the_caller_sees_is_named(self) -> None:
        compiler = self.folder / "bin" / "compile-me"
        compiler.parent.mkdir()
        compiler.write_text("#!/bin/sh\n")
        compiler.chmod(0o755)
        write_submission(self.submission, SERVE, build="exec compile-me")
        write_tests(self.tests, ["alive"])
        search_path = f"{compiler.parent}:{os.environ['PATH']}"
        words = ("--submission", self.submission, "--tests", self.tests)
        done = grade(*words, env={**os.environ, "PATH": search_path})
        self.assertEqual(done.returncode, 3, done.stdout + done.stderr)
        self.assertIn(f"({compiler} is not readable by submissions; install it for all users", done.stdout)

    def test_a_missing_compiler_or_runtime_is_the_machines_fault(self) -> None:
        absent = next(name for name in ("swiftc", "kotlinc", "ocaml", "zig") if not shutil.which(name))
        write_tests(self.tests, ["alive"])
        report = self.folder / "reports" / "results.json"
        for process, build, status in (
            (SERVE, f"exec {absent} main", 2),
            (SERVE, f"env {absent}", 2),
            (f"exec {absent} main", "exit 0", 2),
            (SERVE, "mkae all", 3),
            (SERVE, "echo 'sh: 1: python3: not found'; exit 127", 3),
        ):
            with self.subTest(build):
                write_submission(self.submission, process, build=build)
                done = grade(self.submission, "--tests", self.tests, "--report", f"gradescope={report}")
                self.assertEqual((done.returncode, report.exists()), (status, status == 3), done.stdout)
                self.assertEqual(f"{absent} is not installed" in done.stdout, status == 2)
        write_submission(self.folder / "class" / "ada", SERVE, build=absent)
        words = ["--class", self.folder / "class", "--out", self.folder / "out"]
        done = grade("--lab", "chatroom", "--tests", self.tests, *words)
        self.assertRegex(done.stdout, f"ada: not graded.*{absent} is not installed")

    def test_go_builds_programs_without_modules(self) -> None:
        # Go itself need not be here: this is what it asks.
        (self.submission / "build").write_text('#!/bin/sh\n[ "$GO111MODULE" = auto ]\n')
        self.grade(0)

    def test_process_that_nobody_makes_is_missing(self) -> None:
        (self.submission / "process").unlink()
        self.assertIn("process: missing", self.grade(3).stdout)

    def test_a_link_cannot_have_other_files_changed(self) -> None:
        victim = self.folder / "victim"
        victim.write_text("#!/bin/sh\n")
        victim.chmod(0o644)
        for made in (f"ln -sf {victim} process", f"ln -s {self.folder} out; ln -sf out/victim process"):
            with self.subTest(made=made):
                write_submission(self.submission, SERVE, build=made)
                self.grade(3)
                self.assertEqual(victim.stat().st_mode & 0o777, 0o644)

    def test_line_ends_and_marks_are_repaired_in_the_copy(self) -> None:
        texts = {path: path.read_text() for path in self.submission.iterdir() if path.name != "server.py"}
        for encoding, line_end in (("utf-8", "\r\n"), ("utf-8-sig", "\n"), ("utf-16", "\r\n")):
            saved = {path: text.replace("\n", line_end).encode(encoding) for path, text in texts.items()}
            for path, data in saved.items():
                path.write_bytes(data)
            with self.subTest(encoding):
                self.assertIn("for this run: build, process, stopall (save as", self.grade(0).stderr)
                self.assertEqual({path: path.read_bytes() for path in saved}, saved)

    def test_line_ends_and_marks_are_named_in_a_script_that_build_makes(self) -> None:
        for data, reason in (
            (r"#!/bin/sh\r\n", "its first line ends in a carriage return (Windows"),
            (r"\357\273\277#!/bin/sh\n", "it begins with a byte order mark"),
            (r"\377\376#\0!\0", "it was saved as UTF-16"),
        ):
            write_submission(self.submission, SERVE, build=f"printf '{data}' > process")
            self.assertIn(f"process: {reason}", self.grade(3).stdout)

    def test_helper_scripts_get_their_lost_bits_back_too(self) -> None:
        (self.submission / "process").rename(self.submission / "helper")
        (self.submission / "process").write_text('#!/bin/sh\nexec ./helper "$@"\n')
        (self.submission / "helper").chmod(0o644)
        self.grade(0)

    def test_interpreters_that_are_not_here_are_named(self) -> None:
        self.refuse("process", b"#!/opt/no/python2 -u\n", "its #! line names /opt/no/python2, which does")
        self.refuse(
            "process",
            b"#!/usr/bin/env -S python9 -u\n",
            "its #! line names python9, which is not installed",
        )
        self.refuse("process", b"MZ\x90\0", "it is a program for Windows")

    def test_interpreter_may_be_made_by_build(self) -> None:
        (self.submission / "build").write_text("#!/bin/sh\nln -s /bin/sh own-shell\n")
        (self.submission / "process").write_text(f"#!{self.submission}/own-shell\n{SERVE}\n")
        self.grade(0)

    def test_a_carriage_return_in_a_later_line_is_named_when_something_is_wrong(self) -> None:
        (self.submission / "process").write_bytes(b"#!/bin/sh\n# fine\r\n" + SERVE.encode() + b"\n")
        self.assertNotIn("carriage return", self.grade(0).stdout)
        (self.submission / "process").write_bytes(b"#!/bin/sh\n" + SERVE.encode() + b" 9\r\n")
        self.assertIn(
            "process: line 2 ends in a carriage return (Windows line endings)", self.grade(1).stdout
        )
        (self.submission / "build").write_bytes(b"#!/bin/sh\nfalse\r\n")
        self.assertIn("build: line 2 ends in a carriage return (Windows line endings)", self.grade(3).stdout)
