"""A submission sees itself, the system and its toolchains, wherever the course's files lie."""

import json
import os
import shutil
import tempfile
from pathlib import Path

import packages  # noqa: F401
import restricted
from echo_lab import write
from grading_support import DEFAULT_CLOCK, InSandbox, WithFolder, grade
from systems import OVID

from ovid_grader.intake import given_submission
from ovid_grader.sandbox.installations import Installations, is_in

PROGRAM = "#!/bin/sh\n"
# Each ends with an error unless the toolchain works, and no file of the course can be read.
LOOK = """#!/bin/sh
for path in {paths}; do
    ! grep -qs . "$path" || {{ echo "sees $path" >&2; exit 1; }}
done
echo mine >/tmp/{name} && grep -q mine /tmp/{name} && rm /tmp/{name} && {tool} || exit 1
"""
SAY = """import socket, sys
master = socket.create_server(("127.0.0.1", int(sys.argv[1]))).accept()[0]
for line in master.makefile():
    master.sendall(b"said hello\\n")
"""
ECHO = """import json, sys
for message in map(json.loads, sys.stdin):
    body = message["body"]
    body = dict(body, type=body["type"] + "_ok", in_reply_to=body["msg_id"])
    print(json.dumps(dict(src=message["dest"], dest=message["src"], body=body)), flush=True)
"""
SCRIPT_LAB = {
    "verbs": {
        "start": {"does": "start", "arguments": ["port"], "run": "./process {port}"},
        "say": {"arguments": [], "answer": "said"},
    },
    "answers": {"said": "print word"},
    "seconds": {"start": 20, "end": 0, "ready": 0},
}
# The files of each kind of lab, and those of a correct upload.
LABS = {
    "script": (
        {
            "lab.json": json.dumps(SCRIPT_LAB),
            "tests/a.input": "0 start 10000\n0 say\n",
            "tests/a.output": "hello\n",
        },
        {
            "process": f'{PROGRAM}./look && exec /usr/bin/python3 -S a.py "$@"',
            "stopall": PROGRAM,
            "a.py": SAY,
        },
    ),
    "glomers": (
        {"challenges.json": '{"1": {"run": "-w echo --node-count 1 --rate 2 --time-limit 1"}}'},
        {"node": f'{PROGRAM}cd "${{0%/*}}" && ./look && exec /usr/bin/python3 -S a.py', "a.py": ECHO},
    ),
    "suite": (
        {
            "system.toml": '[test]\npass = ""\n[test.cases]\na = "./look"\n',
            "lab.json": '{"sources": ["look"]}',
        },
        {},
    ),
}


class Course(InSandbox):
    def make(self, parent, kind):
        course = Path(tempfile.mkdtemp(prefix="course-", dir=parent))
        self.addCleanup(shutil.rmtree, course)
        course.chmod(0o755)
        others = {"grades.csv": "bob,17", "lib/answers.py": "42", "uploads/bob/a.py": "42", "2025/a.py": "42"}
        lab, upload = LABS[kind]
        write(course / "lab", lab)
        write(course, {**others, "bin/tool": f"{PROGRAM}exec {course}/sdk/bin/run", "sdk-2/bin/run": PROGRAM})
        (course / "sdk").symlink_to("sdk-2")
        paths = [*(str(course / name) for name in others), "../bob/a.py", "neighbour"]
        # No sandbox has the toolchains in /tmp.
        look = LOOK.format(
            paths=" ".join(paths), name=f"{course.name}.txt", tool="true" if parent == "/tmp" else "tool"
        )
        write(course / "uploads/alice", {**upload, "look": look, "build": f"{PROGRAM}./look"})
        (course / "uploads/alice/neighbour").symlink_to(course / "uploads/bob/a.py")
        return course

    def grade(self, course, *words, before=(), lab=None):
        variables = {**os.environ, "OVID_BIN": OVID, "PATH": f"{course}/bin:{os.environ['PATH']}"}
        words = ["--lab", lab or course / "lab", DEFAULT_CLOCK, "--search=0", "--shrink-seconds=0", *words]
        return grade(*words, before=before, env=variables)

    def passes(self, parent, kind, before=()):
        with self.subTest(parent=parent, kind=kind, before=before[3:]):
            course = self.make(parent, kind)
            done = self.grade(course, course / "uploads/alice", before=before)
            self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    @staticmethod
    def writable(*parents):
        return [parent for parent in parents if os.access(parent, os.W_OK)] or [str(Path.home())]

    def test_a_course_is_hidden_wherever_it_lies(self):
        for parent, kind in zip(self.writable("/opt", "/usr/local/share", "/var/lib"), LABS):
            self.passes(parent, kind)

    def test_so_it_is_in_a_default_container(self):
        docker = restricted.command("docker")
        self.passes(self.writable("/usr/local")[0], "script", docker)
        self.passes(self.writable("/opt")[0], "glomers", docker)
        for kind in ("glomers", "suite"):
            self.passes("/tmp", kind, docker)

    def test_a_class_hides_the_folder_of_its_export(self):
        course = self.make(self.writable("/usr/local/share")[0], "script")
        shutil.rmtree(course / "uploads/bob")
        lab = shutil.move(course / "lab", self.folder)
        done = self.grade(course, "--class", course / "uploads", "--out", self.folder / "out", lab=lab)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        record = json.loads((self.folder / "out/records/alice.json").read_text())
        self.assertEqual([it["verdict"] for it in record["outcomes"].values()], ["correct"], [record, done])

    def test_a_link_does_not_hand_in_the_neighbours_program(self):
        course = self.make("/tmp", "script")
        bob, carol = write(course / "uploads/bob", LABS["script"][1]), course / "uploads/carol"
        carol.mkdir()
        (carol / "work").symlink_to(bob)
        self.assertEqual(given_submission.find_submission(str(carol)), str(carol))
        write(carol, {"stopall": PROGRAM})
        (carol / "process").symlink_to("../bob/process")
        done = self.grade(course, carol)
        self.assertIn("process: it is a link to a file outside the submission", done.stdout + done.stderr)


class Toolchains(WithFolder):
    def visible(self, files, folders, secrets=()):
        """Those of the files that a submission in course/alice sees with these folders on the PATH."""
        write(self.folder, {name: PROGRAM for name in files if not (self.folder / name).exists()})
        places = [str(self.folder / name) for name in ("home", "home/.local/share", "course/alice")]
        found = Installations(places, [str(self.folder / name) for name in secrets])
        shown = found.of_environment({"PATH": ":".join(str(self.folder / name) for name in folders)})
        return [name for name in files if is_in(str(self.folder / name), shown)]

    def check(self, folders, seen, unseen, secrets=()):
        self.assertEqual(self.visible([*seen, *unseen], folders, secrets), seen)

    def link(self, name, target):
        (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / name).symlink_to(target)

    def test_known_installations_are_whole(self):
        layouts = {
            "home/.pyenv/shims": ["home/.pyenv/shims/python", "home/.pyenv/versions/3/bin/python"],
            "home/conda/bin": ["home/conda/bin/conda", "home/conda/conda-meta/a", "home/conda/pkgs/a"],
            "go/bin": ["go/bin/go", "go/pkg/tool/a", "go/src/fmt/a.go", "go/go.env"],
            "jdk/bin": ["jdk/bin/java", "jdk/lib/jvm.cfg", "jdk/jmods/a", "jdk/conf/a"],
            "home/.nvm/v26/bin": ["home/.nvm/v26/bin/node", "home/.nvm/v26/include/node/a.h"],
        }
        self.check(layouts, [name for files in layouts.values() for name in files], ["home/notes"])

    def test_of_another_folder_only_an_installations_parts_are_visible(self):
        seen = ["maven/bin/mvn", "maven/lib/a", "maven/boot/a", "maven/conf/a", "home/.cargo/bin/cargo"]
        seen += ["home/bin/a", "home/.local/bin/a", "home/.local/lib/a", "old/bin/a", "course/bin/a"]
        unseen = ["maven/grades.csv", "maven/src/a", "home/.cargo/credentials.toml", "home/lib/a"]
        unseen += ["home/.local/share/Trash/a", "old/share/a", "course/lib/a", "course/etc/a"]
        self.check({os.path.dirname(it) for it in seen if "/bin/" in it}, seen, unseen)

    def test_a_course_on_the_path_is_no_toolchain(self):
        self.check(["course", "home", "other"], [], ["course/a", "home/a", "other/a"], ["other/export"])

    def test_a_virtual_environment_in_a_course_or_a_lab_is_visible(self):
        roots = ("course", "course/venv", "lab", "lab/venv")
        seen = [f"{root}/{name}" for root in roots for name in ("bin/python", "lib/a.py", "pyvenv.cfg")]
        unseen = ["course/grades.csv", "course/etc/a", "lab/tests/a.output", "lab/solution/bin/server"]
        self.check(
            [f"{root}/bin" for root in (*roots, "lab/solution")], seen, unseen, ["lab", "lab/solution"]
        )

    def test_links_and_wrappers_lead_to_programs_but_not_to_their_neighbours(self):
        write(
            self.folder,
            {"go1/bin/go": PROGRAM, "home/bin/kotlinc": f"{PROGRAM}exec {self.folder}/kotlin/bin/k"},
        )
        write(self.folder, {"home/bin/lint": f"#!{self.folder}/venv/bin/python\n"})
        self.link("go", "go1")
        for target in ("go/bin/go", "zig/zig", "old/grade.sh", "lab/solution/process"):
            self.link(f"home/bin/{os.path.basename(target)}", f"../../{target}")
        seen = ["go1/pkg/tool/a", "go/pkg/tool/a", "zig/zig", "zig/lib/a", "old/grade.sh"]
        seen += ["kotlin/bin/k", "kotlin/lib/a", "venv/bin/python", "venv/lib/a"]
        self.check(["home/bin"], seen, ["old/grades.csv", "lab/solution/process"], ["lab"])
