"""Labs whose uploads have a Dockerfile or a Compose file."""

import json
import os
import shutil
import sys
import unittest
from pathlib import Path
from unittest import mock

from images import Image, base, save

from labs.test_system_labs import CHECKOUT, ENVIRONMENT, WithLab, write
from ovid_grader.judge import dockerfile, image_builder, upload_images
from ovid_grader.judge.findings import Blame
from ovid_grader.judge.submission import BuildFailed
from ovid_grader.sandbox.order import Limits

# Like Docker's client, it reads the context with the caller's rights. The image has those files in /app.
BUILDER = f"""#!{sys.executable}
import os, pathlib, sys
sys.path.insert(0, {str(Path(__file__).parents[1])!r})
from images import Image, Layer, base, save
home, verb = pathlib.Path(__file__).parent, sys.argv[1]
flags = dict(word.split("=", 1) for word in sys.argv if "=" in word)
print(*sys.argv[1:], file=open(home / "calls", "a"))
if verb == "compose" or (home / "down").exists():
    sys.exit("Cannot connect")
if verb == "build":
    if "FROM" not in open(flags["--file"]).read():
        sys.exit("no build stage")
    if "RUN pip" in open(flags["--file"]).read():
        sys.exit("Temporary failure in name resolution")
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


class Texts(unittest.TestCase):
    def restricted(self, text):
        return dockerfile.restricted(text, ["python", "course:base"], {"GIVEN": "solution"})

    def test_only_bases_and_earlier_stages_can_be_named(self):
        for text in [
            "from solution",
            "FROM course:solution",
            "FROM python:5000/solution",
            "FROM docker-archive:solution.tar",
            "FR\\\n# comment\nOM solution AS solution",
            "ARG GIVEN=python\nFROM $GIVEN",
            "FROM python\nFROM 0",
            "FROM python AS solution\nCOPY --from=solution / /",
            "FROM python\nCOPY --link --fr'om'=solution / /",
            "FROM python\nCOPY --fr\\om=solution / /",
            "FROM python\nRUN --mount=target=/a,FROM=solution true",
            "FROM python\nRUN --mount=target=/a,$KEY=solution true",
            "FROM python\nONBUILD COPY --from=solution / /",
            "FROM python\nCOPY <<END /a\nFROM python AS solution\nEND\nFROM solution",
        ]:
            with self.subTest(text), self.assertRaises(ValueError):
                self.restricted(text)

    def test_the_builder_gets_the_checked_text(self):
        end = "FROM course:base\nCOPY --from=0 --chown=$U /a /a\nRUN --mount=from=one,dst=/a,ro echo 'a  b'"
        text = f'# syntax=other\nARG V="3"\nfrom docker.io/python:$V \\\n as One\n{end}'
        self.assertEqual(self.restricted(text), f'\nARG V="3"\n\nFROM docker.io/python:3 AS one\n{end}\n\n')
        cached = "FROM python\nRUN --mount=type=cache,target=/a true"
        self.assertNotEqual(self.restricted(cached), self.restricted(cached))

    def test_only_the_builders_own_connections_count_against_the_machine(self):
        pull = 'Get "https://example.org/v2/": dial tcp: i/o timeout'
        self.assertEqual(image_builder.blame_for(pull), Blame.ENVIRONMENT)
        for output in [
            f"{pull}\nThe command '/bin/sh -c go get' returned a non-zero code: 1",
            f'{pull}\nprocess "/bin/sh -c go get" did not complete successfully: exit code: 1',
            f'{pull}\nbuilding at STEP "RUN go get": while running runtime: exit status 1',
            'ADD failed: Get "https://example.org/a": dial tcp: no such host',
        ]:
            self.assertEqual(image_builder.blame_for(output), Blame.SUBMISSION, output)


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
        online = {**UPLOAD, "Dockerfile": "FROM python\nRUN pip install flask\n"}
        self.fails_to_build(online, "grade again with --build-network", "machine", "--builder=docker")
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

    def test_the_lab_chooses_the_bases(self):
        upload = {**UPLOAD, "Dockerfile": "FROM course"}
        self.fails_to_build(upload, "course is neither", "upload", "--builder=docker")
        write(self.lab, {"lab.json": '{"images": {"work": "."}, "bases": ["course"]}'})
        self.expect(upload, ["correct"], "--builder=docker")

    def test_unpacking_is_stopped_at_the_limits_and_by_an_interruption(self):
        endless = write(self.tools, {"ovid": '#!/bin/sh\nseq 99 >>"$XDG_CACHE_HOME/a"; sleep 999'}) / "ovid"
        endless.chmod(0o755)
        cases = {"timed out": Limits(0.1), "need more than": Limits(disk_bytes=1), "interrupted": Limits()}
        for why, limits in cases.items():
            submission = mock.Mock(stepper=endless, limits=limits, build_settings=[limits])
            submission.sandboxes.stopping.is_set.return_value = why == "interrupted"
            submission.build_timeout.return_value = BuildFailed("timed out")
            with mock.patch.object(upload_images, "Builder"), self.assertRaisesRegex(BuildFailed, why):
                upload_images._build({"work": mock.Mock()}, [], submission, "unused", self.folder)

    def test_an_unsupported_request_leaves_the_test_undecided(self):
        write(self.lab, {"system.toml": SYSTEM.replace("docker build", "docker stats; docker build")})
        self.expect(UPLOAD, ["not run"], "--builder=none")
        self.assertIn("cannot carry out `docker stats`", self.said)


class ComposeFiles(WithBuilder):
    def setUp(self):
        super().setUp()
        if not shutil.which("docker-compose"):
            self.skipTest("docker-compose is not installed; .ci/tools installs it")
        # The sandbox's user may be unable to read the checkout.
        shutil.copy(shutil.which("docker-compose"), self.tools)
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

    def test_excessive_and_malformed_values_fail_the_build(self):
        for why, upload in [
            ("no NUL", self.upload(build={"args": {"A": "\0"}})),
            ("65536 bytes", self.upload(build={"args": {"A": "a" * 140_000}})),
            ("not a valid path", self.upload(volumes=[{"type": "bind", "source": "./\0", "target": "/a"}])),
            ("builds 33 images", self.upload({"services": {f"s{n}": {"build": "."} for n in range(33)}})),
        ]:
            with self.subTest(why):
                self.fails_to_build(upload, why, "upload", "--builder=docker")

    def test_a_path_with_a_dollar_is_checked_under_its_own_name(self):
        files = {f"a$$b/{name}": text for name, text in UPLOAD.items()}
        self.expect(
            files | self.upload(build="a$$$$b", volumes=["./a$$$$b:/app"]), ["correct"], "--builder=docker"
        )
        folder = write(self.folder / "upload", self.upload(volumes=["./c$$d:/app"]))
        (folder / "c$d").symlink_to(self.lab / "tests")
        self.fails_to_build(folder, "outside the upload", "upload")

    def test_the_archives_are_not_copied_for_a_test(self):
        system = self.lab / "system.toml"
        system.write_text(system.read_text().replace("docker logs", "test ! -e box.tar && docker logs"))
        self.expect(self.upload(volumes=[".:/app"]), ["correct"])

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
