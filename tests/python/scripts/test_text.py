"""Text of others as it is shown."""

from __future__ import annotations

import sys
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]

import packages  # noqa: F401

from ovid_grader.judge.verdict import visible
from ovid_master.system.text import decode, encode, printable


class Printable(unittest.TestCase):
    def test_ordinary_text_stays(self) -> None:
        for text in (
            "",
            "a  b",
            "Zürich 東京\u3000大阪",
            "10\u00a0000 €",
            "👩\u200d💻",
            "क्\u200cष",
            "\\x1b[31m",
        ):
            self.assertEqual(printable(text), text)

    def test_what_steers_a_terminal_or_reorders_text_is_escaped(self) -> None:
        self.assertEqual(printable("\x1b[2J\x07\x9b1m\x7f"), "\\u{1b}[2J\\u{7}\\u{9b}1m\\u{7f}")
        self.assertEqual(printable("a\u202ecod.exe\u2066\u200f"), "a\\u{202e}cod.exe\\u{2066}\\u{200f}")
        self.assertEqual(printable("hid\u200bden\ufeff"), "hid⍽den⍽")

    def test_one_line_stays_one_unless_its_ends_are_kept(self) -> None:
        self.assertEqual(printable("a\r\n\tb\u2028c\x85d"), "a␍␤→b\\u{2028}c\\u{85}d")
        self.assertEqual(printable("a\n\tb\x1b", keep="\n\t"), "a\n\tb\\u{1b}")

    def test_result_can_always_be_written(self) -> None:
        everything = "".join(map(chr, range(sys.maxunicode + 1)))
        written = printable(everything).encode("utf-8").decode()
        self.assertFalse(any(ord(each) < 32 or 0x7F <= ord(each) < 0xA0 for each in written))
        self.assertEqual(printable(decode(b"Pr\xfcfung")), "Pr\\xfcfung")
        self.assertEqual(encode(decode(bytes(range(256)))), bytes(range(256)))

    def test_escapes_are_those_of_the_graders_explanations(self) -> None:
        for character in "\t\r\n\u200b\ufeff\x1b\x7f\x85\u2028\u202e\udcfc\ud800\uffff":
            self.assertEqual(printable(character), visible(character))
