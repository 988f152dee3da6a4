"""Labs whose uploads have a Dockerfile or a Compose file."""

import json
import os
import shutil
import sys
from pathlib import Path
from unittest import mock

from images import Image, base, save
from test_system_labs import CHECKOUT, ENVIRONMENT, WithLab, write

# Like Docker's client, it reads the context with the caller's rights. The image has those files in /app.
BUILDER = f"""#!{sys.executable}
import os, pathlib, sys
sys.path.insert(0, {str(Path(__file__).parent)!r})
from images import Image, Layer, base, save
home, verb = pathlib.Path(__file__).parent, sys.argv[1]
flags = dict(word.split("=", 1) for word in sys.argv if "=" in word)
print(*sys.argv[1:], file=open(home / "calls", "a"))
if verb == "compose" or (home / "down").exists():
    sys.exit("Cannot connect")
if verb == "build":
    if "FROM" not in open(flags["--file"]).read():
        sys.exit("no build stage")
    layer = Layer()
    for path in sorted(filter(os.path.isfile, pathlib.Path(sys.argv[-1]).iterdir())):
        layer.file("/app/" + path.name, path.read_bytes())
    image = Image(flags["--tag"], base("cat", "sleep"), layer, Cmd=["sh", "app.sh"], WorkingDir="/app")
    save(home / "built.tar", image)
if verb == "save":
    os.rename(home / "built.tar", flags["--output"])
"""
ANSWER = "sesame"
SYSTEM = """containers.commands.work = "sh app.sh"
test.cases.answer = 'docker build -t work . && docker run --rm work | grep -f tests/answer'
"""
UPLOAD = {"Dockerfile": "FROM scratch\n", "app.sh": f"echo {ANSWER}\n"}
RESTRICTED = [sys.executable, str(CHECKOUT / "tests/python/restricted.py"), "docker"]


class WithBuilder(WithLab):
    def setUp(self):
        super().setUp()
        self.tools = write(self.folder / "tools", {"docker": BUILDER})
        (self.tools / "docker").chmod(0o755)
        variables = mock.patch.dict(ENVIRONMENT, PATH=f"{self.tools}:{os.environ['PATH']}", TOKEN=ANSWER)
        variables.start()
        self.addCleanup(variables.stop)
        write(self.lab, {"tests/answer": ANSWER})

    def fails_to_build(self, upload, why, blame, *words):
        self.expect(upload, ["not run"], *words)
        self.assertIn(why, self.said)
        self.assertEqual(self.done.returncode, {"machine": 2, "upload": 3}[blame], self.said)


class Dockerfiles(WithBuilder):
    def setUp(self):
        super().setUp()
        write(self.lab, {"system.toml": SYSTEM, "lab.json": '{"images": {"work": "."}}'})

    def test_the_image_or_the_labs_command_runs_as_the_teacher_chooses(self):
        upload = {**UPLOAD, "app.sh": f"[ $PWD = /app ] && echo {ANSWER}"}
        for self.before in (RESTRICTED, []):
            self.expect(upload, ["correct"], "--builder=docker")
        self.expect(upload, ["wrong"], "--builder=none")
        self.expect(UPLOAD, ["correct"], "--builder=none")
        self.assertRegex((self.tools / "calls").read_text(), r"--tag=(\S+) .*--network=none.*\n.*\nrmi \1\n$")

    def test_a_machine_without_a_builder_gives_no_grade(self):
        self.fails_to_build({**UPLOAD, "Dockerfile": ""}, "no build stage", "upload", "--builder=docker")
        (self.tools / "down").touch()
        self.fails_to_build(UPLOAD, "does not work on the grading machine", "machine", "--builder=docker")
        write(self.lab, {"system.toml": SYSTEM.replace("commands.work", "commands.other")})
        for words, why in ([], "Allow that with"), (["--builder=none"], "how to start work"):
            self.grade(self.folder / "upload", *words)
            self.assertEqual(self.done.returncode, 2)
            self.assertIn(why, self.said)

    def test_the_builder_gets_none_of_the_teachers_files(self):
        upload = write(self.folder / "upload", {**UPLOAD, "app.sh": "cat link tests/answer"})
        (upload / "link").symlink_to(self.lab / "tests/answer")
        self.expect(upload, ["wrong"], "--builder=docker")
        self.assertIn("left out links that leave the upload: link", self.said)

    def test_an_unsupported_request_leaves_the_test_undecided(self):
        write(self.lab, {"system.toml": SYSTEM.replace("docker build", "docker stats; docker build")})
        self.expect(UPLOAD, ["not run"], "--builder=none")
        self.assertIn("cannot carry out `docker stats`", self.said)


class ComposeFiles(WithBuilder):
    def setUp(self):
        super().setUp()
        if not shutil.which("docker-compose"):
            self.skipTest("docker-compose is not installed; .ci/tools installs it")
        system = "compose = 'compose.yaml'\nimages = ['box.tar']\n"
        system += "test.cases.answer = 'docker logs lab-app-1 | grep -f tests/answer'"
        other = json.dumps({"services": {"app": {"image": "box", "environment": {"WORD": ANSWER}}}})
        write(self.lab, {"system.toml": system, "tests/env": f"WORD={ANSWER}", "tests/other.yaml": other})
        save(self.lab / "box.tar", Image("box", base("cat", "sleep")))

    def upload(self, top=(), **keys):
        app = {"image": "box", "command": ["sh", "-c", "echo $$WORD; cat /app/app.sh; sleep 99"], **keys}
        return {**UPLOAD, "compose.yaml": json.dumps({"services": {"app": app}, **dict(top)})}

    def test_services_use_the_labs_images_or_built_ones(self):
        for self.before in (RESTRICTED, []):
            self.expect(self.upload(volumes=[".:/app"]), ["correct"])
        self.expect(self.upload(environment=["WORD=$TOKEN"]), ["wrong"])
        self.expect(self.upload(command=["absent"]), ["wrong"])
        built = self.upload(build={"context": ".", "args": ["TOKEN", "A=b"]})
        self.fails_to_build(built, "grade again with --builder", "machine")
        self.expect(built, ["correct"], "--builder=docker")
        self.assertRegex((self.tools / "calls").read_text(), "--network=none --build-arg=A=b /")

    def test_no_key_reads_the_teachers_files(self):
        tests = self.lab / "tests"
        for why, upload in [
            ("outside the upload", self.upload(volumes=["../lab/tests:/app"])),
            ("outside the upload", self.upload(volumes=["./link:/app"])),
            (
                "outside the upload",
                self.upload({"secrets": {"a": {"file": f"{tests}/answer"}}}, secrets=["a"]),
            ),
            ("outside the upload", self.upload(build=str(tests))),
            ("outside the upload", self.upload(build={"dockerfile": "link/answer"})),
            ("may not have", self.upload(build={"additional_contexts": {"a": str(tests)}})),
            ("cannot read", self.upload({"include": [f"{tests}/other.yaml"]})),
            ("cannot read", self.upload(extends={"file": f"{tests}/other.yaml", "service": "app"})),
            ("cannot read", self.upload(env_file="link/env")),
        ]:
            with self.subTest(upload["compose.yaml"]):
                folder = write(self.folder / "upload", upload)
                if not (folder / "link").exists():
                    (folder / "link").symlink_to(tests)
                self.fails_to_build(folder, why, "upload", "--builder=docker")
        self.before = RESTRICTED
        self.fails_to_build(folder, "cannot read", "upload")
