"""Labs as folders: mistakes in their files are named with their place, and those of this project have none."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[3]

import packages  # noqa: F401
from grading_support import WithFolder, grade

from ovid_grader.commands import lab_check, lab_choice
from ovid_grader.lab import lab_folder
from ovid_grader.lab.cases import UsageError, find_cases
from ovid_grader.lab.comparison import RuleMistake, difference, expected_lines
from ovid_master.script import lab_file, labs
from ovid_master.script.script import Command, read_through

GOOD = """{
    "verbs": {
        "start": {"does": "start", "arguments": ["port"], "run": "./process {id} {port}"},
        "get": {"arguments": ["song"],
                "answer": "resp"}
    },
    "answers": {"resp": "print word"}
}"""
# What is changed in the good one, and what is said of it.
MISTAKES = [
    ('"resp"}', '"rsp"}', 'lab.json:5: verbs.get.answer: unknown value "rsp"; expected "resp"'),
    ('"print word"', '"print"', 'lab.json:7: answers.resp: unknown value "print"'),
    ('["song"],', '["song"], "wiat": "no",', "lab.json:4: verbs.get.wiat: unknown key"),
    ("{port}", "{prot}", "lab.json:3: verbs.start.run: {prot} is not an argument of this verb"),
    ('"does": "start", ', "", 'lab.json:3: verbs.start.run: only a verb with "does": "start" runs a program'),
    ('["song"]', '["[song]", "url"]', "lab.json:4: verbs.get.arguments: [song] is optional or repeated"),
    ('["song"]', '"song"', "lab.json:4: verbs.get.arguments: must be a list of strings"),
    (
        '"print word"}',
        '"print word"}, "seconds": {"lien": 1}',
        "lab.json:7: seconds.lien: unknown waiting time",
    ),
    ('"print word"}', '"print word"}, "points": {"a": "1"}', "lab.json:7: points.a: must be a number"),
    (
        '"print word"}',
        '"print word"}, "ids": false',
        'lab.json:4: verbs.get: script lines have no ids, so this verb needs "to"',
    ),
    ('"print word"}', '"print word"', "lab.json:8: invalid JSON"),
    ('"get"', '"start"', "lab.json: 'start' appears twice in one object"),
]


class Descriptions(unittest.TestCase):
    def test_each_mistake_has_its_place(self) -> None:
        lab_file.parse(GOOD, "lab", "lab.json")
        for old, new, wanted in MISTAKES:
            with self.subTest(new), self.assertRaises(lab_file.LabMistake) as raised:
                lab_file.parse(GOOD.replace(old, new), "lab", "lab.json")
            self.assertIn(wanted, str(raised.exception))

    def test_unknown_labs(self) -> None:
        with self.assertRaisesRegex(
            lab_file.LabMistake, "unknown lab 'comit'.*chatroom, bayou, chain, commit, paxos, raft"
        ):
            labs.find("comit")

    def test_a_file_that_only_windows_saved_so(self) -> None:
        with tempfile.TemporaryDirectory() as folder:
            (Path(folder) / "lab.json").write_bytes(GOOD.replace("\n", "\r\n").encode("utf-16"))
            self.assertEqual(list(labs.find(folder).verbs), ["start", "get"])


class OwnLabs(unittest.TestCase):
    def test_a_path_does_not_select_the_included_lab_of_that_name(self) -> None:
        with tempfile.TemporaryDirectory() as folder:
            own = Path(folder, "raft").resolve()
            own.mkdir()
            (own / "lab.json").write_text("{}")
            self.addCleanup(os.chdir, os.getcwd())
            os.chdir(folder)
            found = [labs.folder_of(name) for name in ("./raft", "raft/", "raft")]
        self.assertEqual(found, [own, own, (labs.FOLDER / "raft").resolve()])

    """The folders in labs/."""

    def test_their_scripts_and_outputs_have_no_mistakes(self) -> None:
        for name in labs.names()[1:]:
            with self.subTest(name):
                lab = lab_folder.find(name)
                cases = find_cases(lab.tests, lab.points())
                self.assertGreaterEqual(len(cases), 25)
                lab.check(cases)
                for case in cases:
                    for number, found in read_through(case.script.encode(), lab.file):
                        self.assertIsInstance(found, Command, f"{case.name}:{number}: {found}")

    def test_their_submissions_are_whole(self) -> None:
        for name in labs.names()[1:]:
            with self.subTest(name):
                lab = lab_folder.find(name)
                wrong = lab_check.wrong_ones(lab.folder, lab_choice.find_lab(name).cases(seeds=5))
                self.assertGreaterEqual(len(wrong), 10)
                build = ["build"] if Path(lab.solution, "build").exists() else []
                for program in (*build, "stopall", *lab.programs):
                    self.assertTrue(os.access(Path(lab.solution, program), os.X_OK), program)


class Outputs(unittest.TestCase):
    def reason(self, expected: str, came: str) -> str | None:
        found = difference(expected, came)
        return None if found is None else found.reason or f"{found.wanted} / {found.came}"

    def test_lists_in_any_order_but_the_same_everywhere(self) -> None:
        rule = "{'count': 2, 'log': 'a,b'}"
        self.assertIsNone(self.reason(rule, "b,a,\nb,a\n"))
        self.assertEqual(self.reason(rule, "a,b\nb,a"), "it differs from the answer of another server, a,b")
        self.assertEqual(self.reason(rule, "a,b,b\na,b,b"), "unexpected: b")
        self.assertEqual(self.reason(rule, "a\na"), "missing: b")
        self.assertEqual(self.reason(rule, "a,b"), f"{rule} / None")
        self.assertEqual(self.reason(rule, "a,b\na,b\na,b"), "None / a,b")

    def test_entries_that_may_be_missing_or_repeated(self) -> None:
        rule = "{'count': 1, 'mandatory': 'a', 'optional': 'c'}"
        self.assertIsNone(self.reason(rule, "c,a,a"))
        self.assertEqual(self.reason(rule, "a,d"), "unexpected: d")

    def test_entries_with_brackets(self) -> None:
        rule = "log {'count':1, 'log':'CREATE:(*):TRUE,PUT:(a,b):FALSE'}"
        self.assertIsNone(self.reason(rule, "log PUT:(a,b):FALSE,CREATE:(0,1):TRUE"))
        self.assertEqual(
            self.reason(rule, "log PUT:(a,c):FALSE,CREATE:(0,1):TRUE"), "missing: PUT:(a,b):FALSE"
        )
        self.assertEqual(self.reason(rule, "PUT:(a,b):FALSE"), "it does not begin with `log`")

    def test_one_of_several_lines(self) -> None:
        self.assertIsNone(self.reason("a\n{'any': ['b', 'c']}\nd", "a\nc\nd"))
        self.assertEqual(self.reason("{'any': ['b', 'c']}", "d"), "it matches none of the accepted lines")

    def test_mistakes_in_rules(self) -> None:
        for line in ("{'count': 2, 'lgo': 'a'}", "{'count': 0, 'log': 'a'}", "{'count': 2 'log': 'a'}"):
            with self.subTest(line), self.assertRaisesRegex(RuleMistake, "^2: "):
                expected_lines(f"a\n{line}")


class Page(WithFolder):
    def test_the_commands_of_the_page_work(self) -> None:
        page = (CHECKOUT / "docs" / "lab" / "own.md").read_text()
        commands = re.findall(r"```sh\n(.*?)```", page, re.DOTALL)
        ovid = f"""ovid() {{ case $1 in
master) shift; {sys.executable} {CHECKOUT}/master/master.py "$@" ;;
grade) shift; {sys.executable} {CHECKOUT}/grading/grading.py "$@" ;;
lab) case $2 in
    check) {sys.executable} {CHECKOUT}/grading/grading.py --check --lab "$3" ;;
    init) shift 2; {sys.executable} {CHECKOUT}/grading/handout.py "$@" ;;
    *) false ;;
    esac ;;
esac; }}"""
        script = "\n".join(["set -e", ovid, *commands])
        done = subprocess.run(
            ["sh", "-c", script],
            cwd=self.folder,
            capture_output=True,
            text=True,
            check=False,
            stdin=subprocess.DEVNULL,
        )
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertIn("total 7\ntotal 7\n", done.stdout)
        self.assertIn("2 of 2 submissions behave as expected", done.stdout)
        self.assertIn("2 of 2 correct; 2 of 2 points", done.stdout)
        self.assertEqual(
            [path.name for path in self.folder.glob("handout/tests/*.input")], ["all-count.input"]
        )
        patch = self.folder / "counter" / "wrong" / "keeps-quiet.patch"
        patch.write_text(patch.read_text().replace("all-count", "one-dies"))
        done = grade("--lab", self.folder / "counter", "--check", "--one-pace")
        self.assertEqual(done.returncode, 1)
        self.assertIn("wrong/keeps-quiet  fails 0 of 1 tests, but passes one-dies", done.stdout)

    def test_a_wrong_submission_that_names_no_test(self) -> None:
        (self.folder / "wrong" / "x").mkdir(parents=True)
        (self.folder / "wrong" / "x" / "WHY.md").write_text("Why?\n\nCaught by: nothing\n")
        with self.assertRaisesRegex(UsageError, r"wrong/x/WHY.md:3: unknown test nothing"):
            lab_check.wrong_ones(str(self.folder), [])
