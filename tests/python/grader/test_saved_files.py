"""Scripts, answers and points as people save them: the same result as from a clean file, or the cause by name."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import unittest
from collections.abc import Callable
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]

import packages  # noqa: F401
from grading_support import EXAMPLES, SCRIPTS, grade
from playground import MasterTest

from ovid_grader.lab import cases
from ovid_grader.report.reports import KINDS
from ovid_master.system.text import Lines

SCRIPT = "0 start 1 P0\n0 broadcast Zürich, 東京\n0 get\n"
ANSWER = "messages Zürich, 東京\n"
FORMS: dict[str, Callable[[str], bytes]] = {
    "utf-8": str.encode,
    "utf-8 with a mark": lambda text: text.encode("utf-8-sig"),
    "windows line ends": lambda text: text.replace("\n", "\r\n").encode(),
    "line ends converted twice": lambda text: text.replace("\n", "\r\r\n").encode(),
    "old mac line ends": lambda text: text.replace("\n", "\r").encode(),
    "no last newline": lambda text: text.rstrip("\n").encode(),
    "utf-16 little": lambda text: b"\xff\xfe" + text.replace("\n", "\r\n").encode("utf-16-le"),
    "utf-16 big": lambda text: b"\xfe\xff" + text.encode("utf-16-be"),
    "utf-32": lambda text: text.encode("utf-32"),
}


class Scripts(MasterTest):
    def test_every_form_is_carried_out(self) -> None:
        for name, form in FORMS.items():
            with self.subTest(name):
                result = self.run_master(form(self.script(SCRIPT)))
                self.assertEqual((result.out.decode(), result.status, result.err), (ANSWER, 0, ""))

    def test_every_form_in_pieces_of_a_stream(self) -> None:
        for name, form in FORMS.items():
            for size in (1, 3, 1000):
                with self.subTest(name, size=size):
                    data, lines, read = form(SCRIPT), Lines(), []
                    for start in range(0, len(data), size):
                        read += lines.feed(data[start : start + size])
                    read += lines.feed(b"", is_last=True)
                    self.assertEqual(
                        b"\n".join(line.rstrip(b"\r") for line in read).decode().strip(), SCRIPT.strip()
                    )

    def test_bytes_that_are_no_utf8_are_sent_and_named(self) -> None:
        result = self.run_master(self.script("0 start 1 P0\n").encode() + b"0 broadcast caf\xe9\n0 get\n")
        self.assertEqual((result.out, result.status), (b"messages caf\xe9\n", 0))
        self.assertEqual(result.problems(), [("bad_text", 2, 0)])
        self.assertIn(
            "master: line 2: server 0: the message has the byte \\xe9 (é in Windows-1252)", result.err
        )

    def test_look_alikes_are_named_and_the_labs_message_stays(self) -> None:
        for line, character in (
            ("0 alive\u00a0", "U+00A0 (no-break space)"),
            ("\u200b0 alive", "U+200B (zero width space)"),
            ("\uff10 alive", "U+FF10 (fullwidth digit zero)"),
            ("0 “alive”", "U+201C (left double quotation mark)"),
            ("\ufeff0 alive", "U+FEFF (byte order mark)"),
            ("0 al\0ive", "U+0000 (null), which suggests UTF-16 without a byte order mark"),
        ):
            with self.subTest(character):
                result = self.run_master("\n" + line)
                self.assertRegex(result.out.decode(), "^Invalid (command|pid): ")
                self.assertIn(character, result.err)
                self.assertIn(character, self.run_master("\n" + line, "--dry-run").err)
        # An honest word of another language is no look-alike.
        self.assertNotIn("U+", self.run_master("0 écoute").err)

    def test_escapes_in_a_script_are_only_shown_on_standard_error(self) -> None:
        result = self.run_master("0 \x1b[2Jget\n")
        self.assertEqual(result.out, b"Invalid command: 0 \x1b[2Jget\n")
        self.assertNotIn("\x1b", result.err)
        self.assertNotIn("\x1b", self.run_master("0 \x1b[2Jget\n", "--dry-run").err)


class FolderTest(unittest.TestCase):
    """A test with a folder of tests."""

    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)

    def write(
        self, name: str | bytes, script: bytes = b"0 start 1 10000\n", expected: bytes = b"x\n"
    ) -> None:
        for ending, data in ((b".input", script), (b".output", expected)):
            with open(os.path.join(os.fsencode(self.folder), os.fsencode(name) + ending), "wb") as file:
                file.write(data)

    def find(self) -> list[cases.Case]:
        return cases.find_cases(str(self.folder))


class Tests(FolderTest):
    def test_every_form_of_both_halves_reads_the_same(self) -> None:
        for name, form in FORMS.items():
            self.write(name, form(SCRIPT), form(ANSWER * 2))
        for case in self.find():
            with self.subTest(case.name):
                self.assertEqual(case.script.replace("\r", "").strip(), SCRIPT.strip())
                self.assertEqual(case.expected.strip(), (ANSWER * 2).strip())

    def test_white_space_inside_messages_stays(self) -> None:
        expected = "messages a  b\tc\u00a0d\re,\u2028f\nmessages \nalive 0\n"
        self.write("blanks", script=expected.encode(), expected=expected.encode())
        self.assertEqual(self.find()[0].expected, expected)

    def test_blanks_that_editors_add_or_take_away_at_line_ends(self) -> None:
        for text in ("messages\nalive 0\nmessages", "messages \t\nalive 0  \nmessages   \n\n"):
            self.write("ends", expected=text.encode())
            self.assertEqual(self.find()[0].expected.rstrip("\n"), "messages \nalive 0\nmessages ")

    def test_answers_in_a_code_page_are_refused_with_the_place(self) -> None:
        self.write("page", expected="alive 0\nmessages café\n".encode("latin-1"))
        with self.assertRaisesRegex(
            cases.UsageError, r"page\.output:2: contains the byte \\xe9 \(é in Windows-1252\)"
        ):
            self.find()
        self.write(
            "page", "0 start 1 10000\n0 broadcast café\n".encode("latin-1"), "messages café\n".encode()
        )
        with self.assertRaisesRegex(cases.UsageError, r"page\.input:2: .* save the file as UTF-8"):
            self.find()
        # How a server takes bytes that are no text is a fair question, when no answer holds them.
        self.write("page", b"0 start 1 10000\n0 broadcast \xff\n0 alive\n", b"alive 0\n")
        self.assertIn("\udcff", self.find()[0].script)

    def test_answers_that_only_look_right_are_refused_with_the_place(self) -> None:
        script = "0 start 1 10000\n0 broadcast Zürich - hi\n0 get\n"
        for answer, character in (
            ("messages Zu\u0308rich - hi", "U+0308 (combining diaeresis)"),
            ("messages\u00a0Zürich - hi", "U+00A0 (no-break space)"),
            ("messages Zürich – hi", "U+2013 (en dash)"),  # noqa: RUF001
            ("\x1b[1mmessages Zürich - hi", "U+001B (escape)"),
        ):
            with self.subTest(character):
                self.write("city", script.encode(), f"\n{answer}\n".encode())
                with self.assertRaises(cases.UsageError) as caught:
                    self.find()
                self.assertIn(
                    f"city.output:2: contains {character}, which city.input does not", str(caught.exception)
                )
        # What a server may well make of something else is its author's business.
        self.write("city", b"0 broadcast \\u00fc\n", "messages ü \ufffd\n".encode())
        self.assertEqual(len(self.find()), 1)

    @unittest.skipIf(sys.platform == "darwin", "there all names are UTF-8")
    def test_names_that_are_no_utf8_can_be_shown_typed_and_told_apart(self) -> None:
        names = (b"Pr\xfcfung", b"Pr\\xfcfung", b"a\x1b[2Jb\nc", "Übung".encode(), "U\u0308bung".encode())
        for name in names:
            self.write(name)
        found = {case.name: case for case in self.find()}
        self.assertEqual(len(found), len(names))
        self.assertLessEqual({"Pr\\xfcfung", "a\\u{1b}[2Jb␤c", "Übung"}, set(found))
        self.assertTrue(all(name.isprintable() for name in found))
        self.assertEqual(
            {os.fsencode(case.path)[len(str(self.folder)) + 1 :] for case in found.values()}, set(names)
        )
        for typed in ("Pr\\xfcfung", os.fsdecode(b"Pr\xfcfung"), "U\u0308bung"):
            self.assertEqual(len(cases.select(list(found.values()), [typed])), 1)

    @unittest.skipIf(sys.platform == "darwin", "there all names are UTF-8")
    def test_a_name_that_is_no_utf8_ends_no_run(self) -> None:
        self.write(b"Pr\xfcfung", *map(str.encode, SCRIPTS["alive"]))
        reports = self.folder / "reports"
        words = [word for kind in KINDS for word in ("--report", f"{kind}={reports / kind}")]
        done = grade("--submission", EXAMPLES / "correct", "--tests", self.folder, *words)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertIn("Pr\\xfcfung correct", done.stdout)
        for kind in set(KINDS) - {"autolab"}:
            self.assertIn("xfcfung", (reports / kind).read_text(), kind)

    def test_ending_that_windows_hides(self) -> None:
        self.write("alive")
        (self.folder / "points.toml.txt").write_text("")
        with self.assertRaisesRegex(cases.UsageError, r"points\.toml\.txt: rename it to points\.toml"):
            self.find()


class Points(FolderTest):
    JSON = '{"points": {"Übung": 3}}\n'
    TOML = '[points]\n"Übung" = 3\n'

    def setUp(self) -> None:
        super().setUp()
        self.write("U\u0308bung")

    def points(self, name: str, data: bytes) -> float:
        (self.folder / name).write_bytes(data)
        return self.find()[0].points

    def test_every_form(self) -> None:
        for name, form in FORMS.items():
            with self.subTest(name):
                self.assertEqual(self.points("points.json", form(self.JSON)), 3)
                (self.folder / "points.json").unlink()
                if sys.version_info >= (3, 11):
                    self.assertEqual(self.points("points.toml", form(self.TOML)), 3)
                    (self.folder / "points.toml").unlink()

    def test_json_as_people_write_it(self) -> None:
        text = """{ // exam, 2nd try
            "points": {"*": 1, /* "Übung": 9, */
                "Übung": 3,   # the hard one
            },
            "visibility": {"*": "hidden",}, }"""
        self.assertEqual(self.points("points.json", text.encode()), 3)
        # What looks the same in a name is part of it.
        self.write("a#b,]")
        self.points("points.json", b'{"points": {"a#b,]": 5}}')
        self.assertEqual([case.points for case in self.find()], [5, 1])

    def test_mistake_is_named_with_its_line(self) -> None:
        for text, wanted in (
            ('{"points": {\n“Übung”: 3}}', r"line 2, column 1; the line has U\+201C"),
            ('{"points": {\n"Übung" 3}}', "line 2, column 9$"),
            ('{"points": {/* \n */ "Übung" 3}}', "line 2, column 13$"),
        ):
            with self.subTest(text), self.assertRaisesRegex(cases.UsageError, rf"points\.json: .*{wanted}"):
                self.points("points.json", text.encode())
        with self.assertRaisesRegex(cases.UsageError, r"points\.json:1: contains the byte \\xdc"):
            self.points("points.json", self.JSON.encode("latin-1"))


class Checkout(unittest.TestCase):
    def test_line_ends_of_what_runs_do_not_depend_on_the_machine(self) -> None:
        if not (ROOT / ".git").exists():
            self.skipTest("no checkout")
        names = [
            "master/process",
            "killall.sh",
            "master/master.py",
            "tests/chatroom/story.input",
            "configs/chat.toml",
        ]
        done = subprocess.run(
            ["git", "check-attr", "eol", "--", *names], cwd=ROOT, capture_output=True, text=True, check=True
        )
        self.assertEqual([line.rpartition(": ")[2] for line in done.stdout.splitlines()], ["lf"] * len(names))
