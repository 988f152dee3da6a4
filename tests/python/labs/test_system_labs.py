"""Labs with a system file, and labs that bring their own programs."""

import base64
import json
import os
import re
import shutil
import subprocess
import sys
import unittest
import zipfile
from unittest import mock

import packages  # noqa: F401
from grading_support import CHECKOUT, DEFAULT_CLOCK, GRADER, PATIENCE_SECONDS, InSandbox, WithFolder, grade

from ovid_grader.intake import class_export
from ovid_grader.judge import overlay
from ovid_grader.lab import lab_folder, suite_names, system_lab, system_outline
from ovid_grader.lab.cases import UsageError
from ovid_grader.lab.lab_files import File
from ovid_grader.sandbox import system_results

OVID = os.environ.get("OVID_BIN") or str(CHECKOUT / "target" / "debug" / "ovid")
ENVIRONMENT = {**os.environ, "OVID_BIN": OVID}
# Both servers listen on the same port.
SYSTEM = '[servers]\ncount = 2\nrun = "python3 -S app.py"\n[test]\nsuite = "python3 -m unittest"\n'
SUITE = """import socket, unittest
class Echo(unittest.TestCase):
    def test_{name}(self):
        for host in ("n1", "n2"):
            with socket.create_connection((host, 8080)) as connection:
                connection.sendall(b"{word}")
                self.assertEqual(connection.recv(99), b"{word}".upper())
"""
APP = """import socket
listener = socket.create_server(("", 8080))
while True:
    with listener.accept()[0] as connection:
        connection.sendall(connection.recv(99).upper())
"""
WRONG_APP = APP.replace(".upper()", "")
BARE = {"system.toml": SYSTEM, "test_echo.py": SUITE.format(name="short", word="abc")}
LAB = {
    **BARE,
    "lab.json": '{"sources": ["app.py"], "points": {"*short": 3}}',
    "hidden/test_more.py": SUITE.format(name="secret", word="secret"),
    "README.md": "# Echo\n",
    "solution/app.py": APP,
}
SHORT, SECRET = "test_echo.Echo.test_short", "test_more.Echo.test_secret"
# Lists the files of the lab and of the grader that a server can find.
LOOKS_AROUND = """import os
found = [
    os.path.join(parent, name)
    for top in ("/tmp", "/run", {folder!r})
    for parent, _, names in os.walk(top)
    for name in names
    if name in ("test_echo.py", "test_more.py", "report.json", "system.toml") and not parent.startswith({checkout!r})
]
print("found", found)
"""
SHARED = {
    "system.toml": '[test]\nsuite = "python3 -m unittest"\n',
    "lab.json": '{"sources": ["work.py"]}',
    "test_work.py": "import unittest\nclass T(unittest.TestCase):\n"
    "    def test_it(self):\n        import work\n        self.assertEqual(work.answer, 42)\n",
}


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return folder


def run(*command, folder="/", **variables):
    return subprocess.run(
        list(map(str, command)),
        cwd=folder,
        env=ENVIRONMENT | variables,
        capture_output=True,
        text=True,
        timeout=PATIENCE_SECONDS,
        check=False,
    )


class Description(WithFolder):
    def setUp(self):
        super().setUp()
        self.use(OVID_BIN=OVID)

    def use(self, **variables):
        patch = mock.patch.dict(os.environ, variables)
        patch.start()
        self.addCleanup(patch.stop)

    def names(self, command, files):
        files = {name: File(text.encode()) for name, text in files.items()}
        return list(suite_names.find(system_outline.read("", f'[test]\nsuite = "{command}"'), files))

    def read(self, files):
        shutil.rmtree(self.folder / "lab", ignore_errors=True)
        return system_lab.find(str(write(self.folder / "lab", files)))

    def test_names_come_from_the_source(self):
        python = {
            "test_a.py": "def test_f(): ...\n@pytest.fixture\ndef test_data(): ...\n"
            "class Mixin:\n def test_m(self): ...\nclass A(Mixin, TestCase): ...\n"
        }
        self.assertEqual(self.names("pytest", python), ["test_a.py::test_f", "test_a.py::A::test_m"])
        self.assertEqual(self.names("python3 -m unittest", python), ["test_a.A.test_m"])
        go = "func TestMain(m *testing.M) {}\n/*\nfunc TestOld(t *testing.T) {}\n*/\nfunc TestA(t *testing.T) {}\n"
        self.assertEqual(self.names("./a.test", {"a_test.go": go}), ["TestA"])
        cases = '[test.cases]\na = """\nB=1 c"""\n"d/e" = "f"\n# g = "h"\n[servers]\nrun = "i"'
        self.assertEqual(list(suite_names.find(system_outline.read("", cases), {})), ["a", "d/e"])

    def test_cases_count_beside_a_suite_in_any_notation(self):
        for system in [
            '[test]\nsuite = "python3 -m unittest"\n[test.cases] # c = 1\na = "pytest"\n"b.c" = "#"',
            '[test]\ncases.a = "x"\nphases = [\n"before",\n]\nsuite = "python3 -m unittest"\ncases."b.c" = "y"',
            """test = { cases = { a = "\\", z = }", 'b.c' = 'y' }, timeout = 1.5, suite = 'python3 -m unittest' }""",
        ]:
            with self.subTest(system):
                lab = self.read({**BARE, "system.toml": system})
                self.assertEqual([case.name for case in lab.listed], [SHORT, "a", "b.c"])
                self.assertRaisesRegex(UsageError, "tests of `suite`", self.read, {"system.toml": system})

    def test_discovery_names_modules_from_its_top_folder(self):
        files = {"tests/__init__.py": "", "tests/test_echo.py": BARE["test_echo.py"]}
        for flags, prefix in [
            ("-s tests", ""),
            ("-v ./tests/", ""),
            ("-s tests -t .", "tests."),
            ("", "tests."),
        ]:
            self.assertEqual(self.names(f"python3 -m unittest discover {flags}", files), [prefix + SHORT])

    def test_a_possible_solution_beside_the_tests_needs_files(self):
        for settings in ("{}", '{"programs": ["process"]}'):
            with self.assertRaisesRegex(UsageError, 'app.py could belong.*"files"'):
                self.read({**BARE, "app.py": APP, "lab.json": settings})
        for more in ({"app.py": APP, "lab.json": '{"files": ["test_*"]}'}, {"ada/app.py": APP}):
            self.assertEqual(self.read(BARE | more).files.keys(), BARE.keys())

    def test_a_hidden_version_of_a_visible_test_is_refused(self):
        go = {"system.toml": 'test.suite = "go test"', "a_test.go": 'func TestA(t *testing.T) { f("abc") }\n'}
        for files, name, more in [
            (BARE, "test_echo.py", "    def test_more(self): ...\n"),
            (go, "a_test.go", "func TestMore(t *testing.T) {}\n"),
            ({"system.toml": 'test.cases.a = "abc"\n'}, "system.toml", 'test.cases.more = "b"'),
        ]:
            lab = self.read({**files, f"hidden/{name}": files[name] + more})
            self.assertEqual([case.is_hidden for case in lab.listed], [False, True])
            stricter = {**files, f"hidden/{name}": files[name].replace("abc", "xyz") + more}
            self.assertRaisesRegex(UsageError, "would never run", self.read, stricter)
            self.read({**stricter, "lab.json": '{"visibility": {"*": "hidden"}}'})

    def test_a_second_system_file_has_hidden_tests(self):
        for command, test in [
            ("unittest test_more", SECRET),
            ("unittest test_more", None),
            ("other", SECRET),
        ]:
            files = {
                "system.toml": SYSTEM.replace("unittest", "unittest test_echo"),
                "more.toml": SYSTEM.replace("unittest", command),
                "lab.json": json.dumps({"tests": {"a": SHORT, "b": {"system": "more.toml", "test": test}}}),
            }
            self.assertEqual([case.has_hidden_files for case in self.read(LAB | files).listed], [False, True])

    def test_private_files_are_never_the_labs(self):
        home = write(self.folder / "lab", {**LAB, "grades.csv": "", "upload/x.py": "", "app.py": APP})
        self.assertEqual(system_lab.find(str(home)).files.keys(), BARE.keys())
        (home / "test_link.py").symlink_to("solution/app.py")
        self.assertRaisesRegex(UsageError, "test_link.py", system_lab.find, str(home))

    def test_mistakes_are_named(self):
        for settings, words in [
            ({"point": {}}, "unknown key 'point'"),
            ({"points": {"none": 1}}, "no test has that name"),
            ({"files": ["../x"]}, "relative paths"),
            ({"files": ["solution"]}, "matches no file"),
            ({"files": ["*.py"], "sources": ["test_echo.py"]}, "the lab would replace it"),
            ({"tests": {"../a": "b"}}, "cannot be the name"),
            ({"tests": {"a": {"system": "b.toml"}}}, "not among the lab's files"),
            ({"tests": [SHORT]}, "no test uses the files in hidden/"),
            ({"seeds": 0}, "at least 1"),
        ]:
            with self.subTest(settings), self.assertRaisesRegex(UsageError, words):
                system_lab.find(str(write(self.folder / "lab", {**LAB, "lab.json": json.dumps(settings)})))

    def test_a_broken_system_file_is_named_with_its_line(self):
        for name in ("system.toml", "hidden/system.toml"):
            with self.assertRaisesRegex(UsageError, f"lab/{name}:2: invalid TOML"):
                self.read({**LAB, name: "[test]\nsuite = pytest -q\n"})

    def test_cases_keep_their_order_in_a_file_from_windows(self):
        lab = self.read({"system.toml": '\ufeff[test.cases]\r\nz = "a"\r\ny = ["b", "c"]\r\n'})
        self.assertEqual([case.name for case in lab.listed], ["z", "y"])

    def test_the_program_is_asked_once_for_each_text(self):
        with mock.patch("subprocess.run", wraps=subprocess.run) as started:
            self.read({**LAB, "system.toml": f"{SYSTEM}# {self.id()}\n"})
        self.assertEqual(started.call_count, 1)

    def test_a_program_for_another_machine_needs_an_installed_one(self):
        files = {**BARE, "system.toml": f"{SYSTEM}# {self.id()}\n"}
        foreign = self.folder / "foreign"
        self.use(OVID_BIN=str(foreign), PATH=str(self.folder))
        self.assertRaisesRegex(UsageError, "system.toml: the program ovid was not found", self.read, files)
        foreign.write_bytes(b"\x7fELF")
        foreign.chmod(0o755)
        self.assertRaisesRegex(UsageError, "is another program.*foreign", self.read, files)
        (self.folder / "ovid").symlink_to(os.path.abspath(OVID))
        self.assertEqual([case.name for case in self.read(files).listed], [SHORT])

    def test_a_lab_with_verbs_keeps_its_meaning(self):
        home = self.folder / "chain"
        shutil.copytree(CHECKOUT / "labs" / "chain", home)
        write(home, {"system.toml": SYSTEM, "process": "#!/bin/sh\n"})
        self.assertIsNone(system_lab.find(str(home)))
        self.assertEqual(lab_folder.find(str(home), loads_model=False).supplied(), {})

    def test_the_labs_files_are_not_written_through_links(self):
        outside, tree = (
            write(self.folder / "outside", {"b": "mine"}),
            write(self.folder / "tree", {"d/e": ""}),
        )
        (tree / "a").symlink_to(outside)
        (tree / "c").symlink_to(outside / "b")
        overlay.write(dict.fromkeys(["a/b", "c", "d"], File(b"lab")), str(tree), None)
        self.assertEqual((outside / "b").read_text(), "mine")
        self.assertEqual({(tree / name).read_text() for name in ("a/b", "c", "d")}, {"lab"})

    def test_a_class_may_have_one_student(self):
        export = write(self.folder / "class", {"ada/src/work.go": ""})
        for path in (str(export), shutil.make_archive(str(export), "zip", export)):
            students = class_export.read(path, str(self.tests), required=["src/work.go"]).students
            self.assertEqual([student.key for student in students], ["ada"])

    def test_results_are_not_read_through_links(self):
        outside = write(self.folder / "outside", {"run/log.txt": ""})
        store = write(self.folder / system_results.STORE, {"test/run/log.txt": ""})
        (store / "link").symlink_to(outside)
        for target in (outside / "run", "../outside/run", "link/run", "test/run"):
            (store / "latest").unlink(missing_ok=True)
            (store / "latest").symlink_to(target)
            system_results.collect(str(self.folder), str(self.tests))
            self.assertEqual((self.tests / "log.txt").exists(), target == "test/run", target)


class WithLab(InSandbox):
    def setUp(self):
        super().setUp()
        self.lab = self.folder / "lab"

    def grade(self, *words):
        self.done = grade(
            "--lab", self.lab, "--jobs=1", DEFAULT_CLOCK, *words, env=ENVIRONMENT, before=self.before
        )
        self.said = self.done.stdout + self.done.stderr

    def expect(self, upload, verdicts, *words):
        if isinstance(upload, dict):
            shutil.rmtree(self.folder / "upload", ignore_errors=True)
            upload = write(self.folder / "upload", upload)
        self.grade(upload, "--shrink-seconds=0", "--report", f"json={self.folder}/out.json", *words)
        tests = json.loads((self.folder / "out.json").read_text())["tests"]
        self.assertEqual([test["verdict"] for test in tests], verdicts, self.said)

    def handout(self, *words):
        done = run(
            sys.executable, GRADER.with_name("handout.py"), self.folder / "handout", "--lab", self.lab, *words
        )
        self.assertEqual((done.returncode, done.stderr), (0, ""))
        return self.folder / "handout"

    def on_gradescope(self, upload):
        root = self.folder / "autograder"
        self.grade("--autograder-zip", self.folder / "a.zip")
        shutil.unpack_archive(self.folder / "a.zip", root / "source")
        shutil.rmtree(self.lab)
        write(root / "submission", upload)
        done = run("bash", root / "source" / "run_autograder", AUTOGRADER_ROOT=str(root))
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        return [
            test["score"] for test in json.loads((root / "results" / "results.json").read_text())["tests"]
        ]


class Servers(WithLab):
    def test_a_bare_system_file_grades_an_archive(self):
        write(self.lab, {**BARE, "system.toml": SYSTEM.replace("suite", "once")})
        with zipfile.ZipFile(self.folder / "work.zip", "w") as archive:
            archive.writestr("work/app.py", APP)
        self.expect(self.folder / "work.zip", ["correct"])

    def test_only_the_servers_of_hidden_tests_get_hidden_data(self):
        write(self.lab, {**LAB, "hidden/data.txt": ""})
        self.expect({"app.py": "open('data.txt')\n" + APP}, ["wrong", "correct"])

    def test_a_server_that_does_not_start_is_wrong(self):
        write(self.lab, BARE)
        self.expect({"app.py": "1 / 0"}, ["wrong"])
        self.assertIn("ZeroDivisionError", self.said)

    def test_a_broken_lab_blames_no_student(self):
        write(self.lab, {**BARE, "system.toml": "fault = 1\n" + SYSTEM})
        self.expect({"app.py": APP}, ["not run"])
        self.assertIn("system.toml:1", self.said)

    def test_servers_and_suite_do_not_see_each_others_files(self):
        write(self.lab, LAB)
        looks = LOOKS_AROUND.format(folder=str(self.folder), checkout=str(CHECKOUT))
        for self.before in ([], [sys.executable, str(CHECKOUT / "tests/python/restricted.py"), "docker"]):
            with self.subTest(self.before):
                self.expect({"app.py": looks + WRONG_APP, "unittest.py": ""}, ["wrong"], "-k", SECRET)
                self.assertIn("found []", self.said)
                self.assertIn("b'secret' != b'SECRET'", self.said)

    def test_show_hidden_keeps_the_hidden_files(self):
        write(self.lab, LAB)
        self.expect({"app.py": APP}, ["correct"], "-k", SECRET, "--show-hidden")

    def test_a_failure_of_a_class_replays_in_the_handout(self):
        write(self.lab, LAB)
        export = write(self.folder / "class", {"ada/hw/app.py": APP, "bob/app.py": WRONG_APP})
        self.grade("--class", export, "--out", self.folder / "results")
        self.assertEqual(self.done.returncode, 0, self.said)
        for name, verdict in (("ada", "correct"), ("bob", "wrong")):
            outcomes = json.loads((self.folder / f"results/records/{name}.json").read_text())["outcomes"]
            self.assertEqual(
                {test: it["verdict"] for test, it in outcomes.items()}, {SHORT: verdict, SECRET: verdict}
            )
        page = next(self.folder.glob("results/**/bob*.html")).read_text()
        handout = write(self.handout(), {"app.py": WRONG_APP})
        for text in (page, *(path.read_text() for path in handout.rglob("*") if path.is_file())):
            self.assertNotIn("secret", text)
        (handout / "r.json").write_bytes(base64.b64decode(re.search(r'json;base64,([^"]+)', page)[1]))
        done = run(sys.executable, GRADER, ".", "--replay", "r.json", folder=handout)
        self.assertIn("this is the recorded run", done.stdout, done.stderr)
        self.assertIn("0 of 3 points", done.stdout)
        self.assertTrue((handout / "ovid-runs" / "latest" / SHORT / "page.html").exists())

    @unittest.skipUnless(os.uname().machine == "x86_64", "Gradescope runs x86-64")
    def test_the_autograder_has_the_whole_lab(self):
        write(self.lab, LAB)
        self.assertEqual(self.on_gradescope({"app.py": APP}), [3, 1])


class SharedProcess(WithLab):
    def test_a_suite_and_its_cases_have_separate_verdicts(self):
        write(self.lab, {**SHARED, "system.toml": SHARED["system.toml"] + 'cases.has = "test -e notes"'})
        self.expect({"work.py": "answer = 42"}, ["correct", "wrong"])
        self.expect({"work.py": "answer = 1", "notes": ""}, ["wrong", "correct"])

    def test_the_uploads_own_tests_are_left_out_unless_required(self):
        write(self.lab, {**SHARED, "lab.json": '{"sources": ["work.py", "test_kept.py"]}'})
        upload = {"work.py": "from test_kept import answer", "test_kept.py": "answer = 42"}
        self.expect({**upload, "test_mine.py": "import absent"}, ["correct"])

    def test_only_a_machine_without_pytest_is_blamed_for_that(self):
        # With -S, the suite finds no pytest on any machine. The module decides what the grader's check finds.
        write(self.lab, {**SHARED, "system.toml": 'test.suite = "python3 -I -S -m pytest"'})
        for module, verdict in (("", "wrong"), ("raise ImportError", "not run")):
            modules = write(self.folder / "modules", {"pytest.py": module})
            with mock.patch.dict(ENVIRONMENT, PYTHONPATH=str(modules)):
                self.expect({"work.py": ""}, [verdict], "--env=PYTHONPATH", "--show", modules)
        self.assertIn("pytest is not installed", self.said)

    @unittest.skipUnless(os.uname().machine == "x86_64", "Gradescope runs x86-64")
    def test_the_autograder_installs_pytest(self):
        write(self.lab, {**SHARED, "system.toml": 'test.suite = "pytest"'})
        self.grade("--autograder-zip", self.folder / "a.zip")
        with zipfile.ZipFile(self.folder / "a.zip") as archive:
            self.assertIn(b"need pytest python3-pytest\n", archive.read("setup.sh"))

    def test_a_pass_needs_the_labs_own_test_to_report_it(self):
        write(self.lab, SHARED)
        lenient = SHARED["test_work.py"].replace("42", "1")
        self.expect({"work.py": "answer = 42"}, ["correct"])
        for upload in [
            {"work.py": "answer = 1", "test_work.py": lenient},
            {"work.py": "answer = 1", "other": lenient, "build": "#!/bin/sh\ncp other test_work.py"},
            {"work.py": "import os; os._exit(0)"},
            {"work.py": "import unittest; raise unittest.SkipTest('later')"},
        ]:
            with self.subTest(upload):
                self.expect(upload, ["wrong"])

    @unittest.skipUnless(shutil.which("go") or os.environ.get("CI"), "needs Go")
    def test_go_test_compiles_the_upload_without_its_own_tests(self):
        files = {
            "system.toml": '[test]\nsuite = "go test -vet=off"\n',
            "lab.json": '{"sources": ["work.go"]}',
            "go.mod": "module work\n",
            "work_test.go": 'package work\nimport "testing"\nfunc TestIt(t *testing.T) { if !ok { t.Fail() } }\n',
        }
        write(self.lab, files)
        self.expect({"work.go": "package work\nconst ok = true\n", "own_test.go": "broken"}, ["correct"])
        self.expect({"work.go": "package work\n"}, ["wrong"])
        self.assertIn("undefined: ok", self.said)

    def test_only_the_build_for_hidden_tests_has_their_files(self):
        cases = '[test.cases]\npublic = "grep -q work.py built && ! grep -q extra built && ! test -e extra"\n'
        hidden = {"hidden/system.toml": '[test.cases]\nprivate = "grep -q extra built"\n', "hidden/extra": ""}
        write(self.lab, {**SHARED, **hidden, "system.toml": cases, "build": "#!/bin/sh\nls >built"})
        self.expect({"work.py": "", "build": "#!/bin/sh\nexit 1"}, ["correct", "correct"])

    def test_the_teacher_decides_a_run_that_takes_too_much_real_time(self):
        write(self.lab, SHARED)
        self.expect({"work.py": "sum(range(10**12))"}, ["not run"], "--limit=0.3")
        self.assertIn("undecided", self.said)
        self.assertNotRegex(self.said, "(its|whose|the) search")
        self.expect({"work.py": "sum(range(10**12))"}, ["wrong"], "--limit=0.3", "--unsearched=fail")


class OwnPrograms(WithLab):
    def test_a_lab_with_scripts_brings_its_adapter(self):
        verbs = {
            "start": {"does": "start", "arguments": ["port"], "run": "./adapter {port}"},
            "get": {"answer": "is"},
        }
        files = {
            "lab.json": json.dumps({"verbs": verbs, "answers": {"is": "print rest"}, "files": ["lines.py"]}),
            "adapter": '#!/bin/sh\nexec python3 -S lines.py "$@"\n',
            "lines.py": "import socket, sys, work\nlink = socket.create_server(('', int(sys.argv[1]))).accept()[0]\n"
            "for _ in link.makefile(): link.sendall(b'is %d\\n' % work.answer)\n",
            "tests/get.input": "0 start 10000\n0 get\n",
            "tests/get.output": "42\n",
            "README.md": "# Answers\n",
        }
        write(self.lab, files)
        self.assertNotIn("adapter", lab_folder.find(str(self.lab)).files)
        self.grade(write(self.folder / "upload", {"work.py": ""}))
        self.assertIn('to supply adapter from the lab, use "files"', self.said)
        write(self.lab, {"lab.json": files["lab.json"].replace('"lines.py"', '"lines.py", "adapter"')})
        self.expect(
            {"work.py": "answer = 1", "lines.py": files["lines.py"].replace("work.answer", "42")}, ["wrong"]
        )
        done = run(sys.executable, GRADER, ".", folder=write(self.handout(), {"work.py": "answer = 42"}))
        self.assertIn("1 of 1 correct", done.stdout, done.stderr)
        self.assertEqual(self.on_gradescope({"work.py": "answer = 42"}), [1])


class Shards(WithLab):
    """A release checks all tests and all wrong solutions."""

    def setUp(self):
        super().setUp()
        self.lab = "shards"

    def test_a_repeated_transfer_tells_the_solution_from_a_wrong_one(self):
        for name, verdict in (("solution", "correct"), ("wrong/ignores-epochs", "wrong")):
            self.expect(CHECKOUT / "labs" / "shards" / name, [verdict], "-k", "repeated-transfer")

    def check_starter(self, language):
        self.expect(
            self.handout("--language", language), ["correct", "wrong"], "-k", "/owners", "-k", "/append"
        )
        self.assertIn("expected status 200, but got 501", self.said)

    def test_the_python_starter_answers(self):
        self.check_starter("python")

    @unittest.skipUnless(shutil.which("go") or os.environ.get("CI"), "needs Go")
    def test_the_go_starter_answers(self):
        self.check_starter("go")
