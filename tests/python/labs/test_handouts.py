"""Handouts: what `ovid lab init` puts in them, and how far the grader and the master rely on them."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys

import packages  # noqa: F401

# isort: split
import handout
from echo_lab import CANARY, write, write_echo_lab, write_echo_submission
from grading_support import CHECKOUT, PATIENCE_SECONDS, SERVE, InSandbox, WithFolder, write_submission

from ovid_grader.commands import handout_contents, lab_choice, starters

SCRIPTS = {"init": "grading/handout.py", "grade": "grading/grading.py", "master": "master/master.py"}
EASY_TEST = {"tests/mine.input": "0 start 1 10000\n0 alive\n", "tests/mine.output": "alive 0\n"}


def ovid(folder, command, *words):
    """Runs a command as the installed program does."""
    return subprocess.run(
        [sys.executable, CHECKOUT / SCRIPTS[command], *map(str, words)],
        cwd=folder,
        env={**os.environ, "OVID_CALLED_AS": f"ovid {command}"},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=PATIENCE_SECONDS,
        check=False,
    )


def files_in(folder):
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


class Course(WithFolder):
    def setUp(self):
        super().setUp()
        self.tests.rmdir()
        self.alice = self.folder / "alice"

    def init(self, lab, *words):
        done = ovid(self.folder, "init", "alice", "--lab", lab, *words)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done

    def listed(self, folder, *words):
        done = ovid(folder, "grade", "--list", *words)
        self.assertEqual(done.returncode, 0, done.stderr)
        return dict(line.split("  ") for line in done.stdout.splitlines())

    def assert_refused(self, done, text):
        self.assertEqual(done.returncode, 2, done.stdout + done.stderr)
        self.assertIn(text, done.stderr)


class Contents(Course):
    def setUp(self):
        super().setUp()
        self.lab = write_echo_lab(self.folder / "echo")

    def test_a_handout_has_no_trace_of_solutions_or_hidden_tests(self):
        write(self.lab, {"answers.txt": CANARY, "tests/README.md": CANARY})
        self.assertEqual(self.init("echo").stderr, "")
        files = files_in(self.alice)
        self.assertNotIn(CANARY, repr(files))
        self.assertEqual(files["ASSIGNMENT.md"], b"# Echo\n\nRun `ovid grade`.\n")
        generated = {f"generated/seed-{seed}": "1" for seed in range(1, 6)}
        self.assertEqual(self.listed(self.alice), {"open": "2", **generated})

    def test_a_link_in_the_assignment_does_not_copy_a_patch(self):
        write(self.lab, {"README.md": "[A bug](wrong/loud.patch), [a design](variants/quiet.patch)\n"})
        warnings = self.init("echo").stderr
        self.assertIn("wrong/loud.patch", warnings)
        self.assertIn("variants/quiet.patch", warnings)
        self.assertNotIn(CANARY, repr(files_in(self.alice)))

    def test_a_model_that_generates_hidden_tests_stays_out(self):
        write_echo_lab(self.lab, hides_generated=True)
        write(self.lab, {"tests/judged.input": "0 start 10000\n", "tests/judged.output": "(promises only)\n"})
        self.assertIn("model.py stays out", self.init("echo").stderr)
        self.assertNotIn(CANARY, repr(files_in(self.alice)))
        self.assertEqual(self.listed(self.alice), {"open": "2"})

    def test_links_are_followed_or_reported(self):
        links = (
            "![a](img/a%20b.png) [t](tests/open.input) [w](https://example.org) [s](solution/NOTES) `[c](d)`"
        )
        write(self.lab, {"README.md": f"{links}\n\n[m]: ../manual.md#top\n", "img/a b.png": "picture"})
        warnings = self.init("echo").stderr.splitlines()
        self.assertEqual([line.split()[4] for line in warnings], ["solution/NOTES,", "../manual.md,"])
        self.assertEqual(files_in(self.alice)["img/a b.png"], b"picture")
        self.assertNotIn(CANARY, repr(files_in(self.alice)))

    def test_a_mention_of_a_hidden_test_is_reported(self):
        write(self.lab, {"README.md": f"Mind the test a-{CANARY}.\n"})
        self.assertIn(f"hidden test a-{CANARY} occurs in ASSIGNMENT.md", self.init("echo").stderr)

    def test_a_lab_may_have_its_own_starters(self):
        starter = {"process": "#!/bin/sh\n", ".gitignore": "/out/\n*.o\n"}
        write(self.lab / "starters" / "c", {**starter, "out/server": "", "src/main.o": ""})
        self.assert_refused(
            ovid(self.folder, "init", "x", "--lab=echo", "--language=go"), "starter code in c;"
        )
        self.init("echo")
        others = [
            name for name in files_in(self.alice) if not name.startswith(("tests/", "ovid-lab/", ".dev"))
        ]
        self.assertEqual(set(others), {*starter, ".gitattributes", "ASSIGNMENT.md", "handout.json"})
        self.assertTrue(os.access(self.alice / "process", os.X_OK))

    def test_a_copy_of_an_included_lab_hands_out_the_same_starters(self):
        for name in ("bayou", "glomers"):
            copy = self.folder / f"my-{name}"
            handout.init(copy, name, None, is_whole=True)
            for language in starters.LANGUAGES:
                files = handout_contents.handout(lab_choice.find_lab(str(copy)), language).files
                wanted = starters.files(name, language)
                self.assertTrue(wanted)
                self.assertEqual({path: files.get(path) for path in wanted}, wanted)

    def test_a_starter_cannot_link_to_the_solution(self):
        (self.lab / "starters" / "c").mkdir(parents=True)
        (self.lab / "starters" / "c" / "lib").symlink_to("../../solution")
        self.assert_refused(ovid(self.folder, "init", "alice", "--lab", "echo"), "students must not get")
        self.assertFalse(self.alice.exists())

    def test_a_failed_write_leaves_nothing(self):
        write(self.alice, {"tests": "a file"})
        self.assert_refused(ovid(self.folder, "init", "alice", "--lab", "echo"), "nothing was written")
        self.assertEqual([path.name for path in self.alice.iterdir()], ["tests"])


class IncludedLabs(Course):
    def test_no_handout_gives_a_warning(self):
        for lab in sorted(path.name for path in (CHECKOUT / "labs").iterdir() if path.is_dir()):
            with self.subTest(lab):
                self.assertEqual(self.init(lab).stderr, "")
            shutil.rmtree(self.alice)

    def test_a_handout_selects_its_lab_and_adds_the_students_tests(self):
        self.init("paxos")
        labs_own = self.listed(self.folder, "--lab", "paxos")
        write(self.alice, {"tests/mine.input": "0 start 1 10000\n0 msg 0 a\n", "tests/mine.output": ""})
        self.assertEqual(self.listed(self.alice), {**labs_own, "mine": "1"})
        self.assertEqual(self.listed(self.folder, "alice"), {**labs_own, "added/mine": "0"})
        for folder, words in ((self.alice, []), (self.folder, ["--directory", "alice"])):
            done = ovid(folder, "master", "--dry-run", self.alice / "tests" / "mine.input", *words)
            self.assertEqual((done.returncode, done.stderr), (0, ""))
        (self.alice / "handout.json").unlink()  # As earlier versions wrote it.
        self.assertEqual(self.listed(self.alice), {**labs_own, "mine": "1"})

    def test_a_student_cannot_change_the_points_of_a_grade(self):
        self.init("chatroom")
        labs_own = self.listed(self.folder, "--lab", "chatroom")
        shutil.rmtree(self.alice / "tests")
        write(self.alice, {**EASY_TEST, "tests/points.json": '{"points": {"mine": 100}}'})
        write(self.alice, {"chatroom/challenges.json": '{"1": {"run": "-w echo"}}'})
        with_added = {**labs_own, "added/mine": "0"}
        self.assertEqual(self.listed(self.folder, "alice"), with_added)
        self.assertEqual(self.listed(self.alice, "--report", "autolab=-"), with_added)
        self.assertEqual(self.listed(self.folder, "alice", "--lab", "chatroom"), labs_own)
        self.assertEqual(self.listed(self.alice, ".", "--lab", "chatroom"), labs_own)
        write(self.alice, {"tests/half.input": ""})
        self.assertEqual(self.listed(self.folder, "alice"), labs_own)

    def test_a_student_cannot_choose_the_lab_for_the_teachers_tests(self):
        self.init("paxos")
        write(self.folder, EASY_TEST)
        for words in ([], ["--tests", "tests"]):
            self.assert_refused(ovid(self.folder, "grade", "alice", *words), "name the lab with --lab")

    def test_an_archive_of_a_handout_is_not_graded_as_the_chat_room(self):
        self.init("paxos")
        write_submission(self.alice, SERVE)
        archive = shutil.make_archive(str(self.folder / "upload"), "zip", self.folder, "alice")
        self.assert_refused(ovid(self.folder, "grade", archive), "handout of the lab paxos")

    def test_the_first_chat_room_handouts_still_work(self):
        write(self.alice, EASY_TEST)
        self.assertEqual(list(self.listed(self.alice))[:2], ["mine", "generated/seed-1"])

    def test_a_handout_of_an_earlier_version_says_how_to_refresh_it(self):
        self.init("raft")
        fresh, words = files_in(self.alice), ["grade", "--stop-at", "1"]
        self.assertNotIn("version", ovid(self.alice, *words).stderr)
        changed, missing = sorted(name for name in fresh if name.endswith(".input"))[:2]
        mine = {"main.py": "# mine\n", "tests/mine.input": "sleep 1\n", "tests/mine.output": ""}
        runtimes = json.loads(fresh["handout.json"])["runtimes"]
        old = {
            "handout.json": json.dumps({"format": 1, "lab": "raft", "own": False, "runtimes": runtimes}),
            "ASSIGNMENT.md": "",
            changed: "sleep 2\n",
        }
        write(self.alice, {**mine, **old})
        for ending in (".input", ".output"):
            (self.alice / missing).with_suffix(ending).unlink()
        self.assertRegex(ovid(self.alice, *words).stderr, "earlier version.*`ovid lab init --refresh .`")
        self.assertEqual(ovid(self.alice, "init", "--refresh", ".").returncode, 0)
        kept = {**mine, **{f"before-refresh-1/{name}": text for name, text in old.items()}}
        self.assertEqual(
            files_in(self.alice), {**fresh, **{name: text.encode() for name, text in kept.items()}}
        )
        write(self.alice, {"handout.json": '{"format": 1, "lab": "raft", "own": false, "version": "10.0.0"}'})
        self.assert_refused(ovid(self.alice, "init", "--refresh", "."), "update ovid")
        self.assert_refused(ovid(self.folder, "init", "--refresh", "."), "is not a handout")

    def test_the_version_is_that_of_the_program(self):
        self.init("glomers")
        version = json.loads((self.alice / "handout.json").read_text())["version"]
        self.assertIn(f'\nversion = "{version}"\n', (CHECKOUT / "Cargo.toml").read_text())

    def test_a_damaged_handout_is_refused(self):
        write_echo_lab(self.alice / "mine")
        for text, wanted in (
            ("[]", "is damaged"),
            ('{"format": 2}', "later version"),
            ('{"format": 1, "lab": "./mine", "own": false}', "names no lab"),
            ('{"format": 1, "lab": "mine", "own": false}', "has no lab mine"),
        ):
            write(self.alice, {"handout.json": text})
            self.assert_refused(ovid(self.alice, "grade"), wanted)


class OwnLabs(Course):
    def setUp(self):
        super().setUp()
        self.lab = write_echo_lab(self.folder / "course" / "echo")
        self.init(self.lab)
        write_echo_submission(self.alice)

    def test_a_students_copy_gives_no_points_and_no_grade(self):
        self.assertEqual(set(self.listed(self.folder, "alice").values()), {"0"})
        for folder, words in (
            (self.folder, ["alice", "--report", "prairielearn=r.json"]),
            (self.alice, ["--report", "classroom50=r.json"]),
            (self.alice, ["--autograder-zip", "a.zip"]),
        ):
            self.assert_refused(ovid(folder, "grade", *words), "name the teacher's folder with --lab")

    def test_a_lab_name_does_not_select_a_folder_of_the_student(self):
        write_echo_lab(self.alice / "echo")
        self.assert_refused(ovid(self.alice, "grade", "--lab", "echo"), "inside the submission")

    def test_links_to_the_teachers_files_are_not_followed(self):
        for ending in (".input", ".output"):
            (self.alice / "tests" / f"x{ending}").symlink_to(self.lab / "tests" / f"a-{CANARY}{ending}")
        self.assert_refused(ovid(self.folder, "grade", "alice"), "is a link")


class WithServers(InSandbox, Course):
    def own_handout(self):
        lab = write_echo_lab(self.folder / "echo")
        self.init(lab)
        shutil.rmtree(lab)

    def test_a_student_grades_an_own_lab_without_the_teachers_folder(self):
        self.own_handout()
        write_echo_submission(self.alice)
        write(self.alice, {"build": "#!/bin/sh\ntest -s tests/open.input\n"})
        done = ovid(self.alice, "grade", "-k", "open", "-k", "generated/seed-1")
        self.assertIn("2 of 2 correct; 3 of 3 points", done.stdout, done.stderr)
        self.assertRegex(done.stderr, "^lab: echo; tests: tests; a self-check, not a grade")
        write_echo_submission(self.alice, is_leaky=True)
        done = ovid(self.alice, "grade", "-k", "generated/seed-1")
        self.assertIn('broken promise "No shouting": said generated!', done.stdout)

    def test_the_model_of_a_copied_lab_works_in_its_handout(self):
        ovid(self.folder, "init", "copy", "--lab", "paxos", "--whole")
        self.init("copy")
        write_submission(self.alice, "exit 0")
        write(self.alice, {"tests/idle.input": "sleep 1\n", "tests/idle.output": "(promises only)\n"})
        done = ovid(self.alice, "grade", "-k", "idle")
        self.assertIn("1 of 1 correct", done.stdout)

    def test_a_students_model_runs_only_in_the_sandbox(self):
        self.own_handout()
        write_echo_submission(self.alice)
        marker = self.folder / "written-by-the-model"
        self.folder.chmod(0o777)
        model = (
            f"import os\nos.system('touch {marker}')\ndef check(history):\n    raise ValueError('it ran')\n"
        )
        write(self.alice, {"ovid-lab/model.py": model})
        for folder, words in ((self.folder, ["alice"]), (self.alice, [])):
            done = ovid(folder, "grade", "-k", "open", *words)
            self.assertRegex(done.stdout, "open not run\n.*ValueError: it ran")
        self.assertFalse(marker.exists())

    def test_edited_tests_are_marked_inside_a_handout_and_ignored_outside(self):
        self.init("chatroom")
        write_submission(self.alice, SERVE)
        write(self.alice, {"tests/alive-single.output": "edited\n"})
        words = ["-k", "*alive-single", "--one-pace", "--report", f"json={self.folder / 'out' / 'r.json'}"]
        done = ovid(self.alice, "grade", *words)
        self.assertIn("0 of 1 correct", done.stdout)
        message = json.loads((self.folder / "out" / "r.json").read_text())["message"]
        self.assertRegex(message, r"not a grade.*\(1 changed\)")
        done = ovid(self.folder, "grade", "alice", *words)
        self.assertIn("1 of 1 correct", done.stdout)
        self.assertRegex(done.stderr, "^lab: chatroom; tests: the lab's\nchanges .* are ignored")

    def test_the_master_does_not_run_the_solution_in_place_of_missing_servers(self):
        self.init("commit")
        (self.alice / "process").unlink(missing_ok=True)
        write(self.alice, {"script": "0 start 1 10000\n"})
        done = ovid(self.alice, "master", "script", "--isolate", "network")
        self.assertEqual(done.returncode, 1, done.stderr)
        self.assertIn("process", done.stderr)
