"""What is shown of a server's standard error."""

from __future__ import annotations

import tempfile
import unittest
from unittest import mock

import packages  # noqa: F401

from ovid_grader.sandbox import logs

GO = [
    "panic: runtime error: index out of range",
    "",
    "goroutine 7 [running]:",
    "main.deliver(...)",
    "\tchat.go:41",
]


class Excerpts(unittest.TestCase):
    def excerpt(self, text: str) -> list[str]:
        with tempfile.TemporaryFile() as file:
            data = text.encode()
            file.write(data)
            file.flush()
            return logs.excerpt(file.fileno(), len(data)).split("\n")

    def test_a_short_one_is_whole(self) -> None:
        lines = [f"line {number}" for number in range(14)]
        self.assertEqual(self.excerpt("\n".join(lines) + "\n\n"), lines)

    def test_beginning_and_end_with_what_is_left_out_between(self) -> None:
        shown = self.excerpt("".join(f"line {number}\n" for number in range(100)))
        first = [f"line {number}" for number in range(5)]
        last = [f"line {number}" for number in range(92, 100)]
        self.assertEqual(shown, [*first, "(87 more lines)", *last])

    def test_the_top_of_the_last_trace(self) -> None:
        before = [f"got message {number}" for number in range(50)]
        frames = [f"frame {number}" for number in range(60)]
        for size in (logs.PART_BYTES, 600):
            with self.subTest(size=size), mock.patch("ovid_grader.sandbox.logs.PART_BYTES", size):
                long = (
                    [*before, "panic: an older one", *before, *GO, *frames] if size > 600 else [*before, *GO]
                )
                shown = self.excerpt("\n".join(long))
                self.assertIn("\n".join(GO), "\n".join(shown))
                self.assertNotIn("panic: an older one", shown)
                self.assertEqual(shown[0], "got message 0")
                self.assertEqual(shown[-1], long[-1])
                left_out = sum(
                    int(line[1:].split()[0]) - 1 for line in shown if line.endswith(" more lines)")
                )
                self.assertEqual(len(shown) + left_out, len(long))

    def test_the_reason_of_a_java_trace(self) -> None:
        frames = [f"\tat Server.run(Server.java:{number})" for number in range(40)]
        reason = 'Exception in thread "main" java.lang.NullPointerException'
        self.assertIn(reason, self.excerpt("\n".join([*["got a message"] * 20, reason, *frames])))

    def test_lines_are_counted_in_files_of_any_size(self) -> None:
        text = "".join(f"{'x' * (number % 90)}{number}\n" for number in range(5000))
        for size in (1000, 4096, 1 << 16, 1 << 20):
            with self.subTest(size=size), mock.patch("ovid_grader.sandbox.logs.PART_BYTES", size):
                shown = self.excerpt(text)
                self.assertEqual(shown[5], "(4987 more lines)")
                self.assertEqual(shown[-1], text.splitlines()[-1])

    def test_long_lines_are_cut(self) -> None:
        self.assertEqual(self.excerpt("y" * 5000), ["y" * 300 + "..."])
