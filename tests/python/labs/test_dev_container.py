"""A handout's development container, and the note about another runtime. tests/systems/laptop.py runs it in Docker."""

from __future__ import annotations

import contextlib
import io
import json
import os
import platform
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path
from unittest import mock

import packages  # noqa: F401

# isort: split
import handout
from echo_lab import write, write_echo_lab
from grading_support import GRADER, InSandbox, WithFolder
from systems import OVID

from ovid_grader.commands import course_runtime, dev_container, starters
from ovid_master import VERSION
from ovid_master.script import handout_file

ANSWERS = {
    "python3": "Python 3.12.4",
    "go": "go version go1.22.3 linux/amd64",
    "java": 'Picked up JAVA_TOOL_OPTIONS: -Xss1m\nopenjdk version "21.0.3" 2024-04-16',
    "rustc": "rustc 1.80.1 (3f5fd8dd4 2024-08-06)",
}
OWN, OTHER = sorted(dev_container.COMPUTERS, key=lambda name: name != platform.machine())


def write_wheel(
    folder: Path, architecture: str, package: str = "ovid_toolkit_student", program: str = "true"
) -> Path:
    data = bytearray(Path(str(shutil.which(program))).read_bytes())
    data[18] = {"x86_64": 0x3E, "aarch64": 0xB7}[architecture]
    path = folder / f"{package}-{VERSION}-py3-none-manylinux2014_{architecture}.whl"
    with zipfile.ZipFile(path, "w") as archive:
        archive.writestr(f"{package}-{VERSION}.data/scripts/ovid", data)
    return path


class Teacher(WithFolder):
    """The machine has the runtimes of ANSWERS."""

    def setUp(self) -> None:
        super().setUp()
        self.mine, self.container = self.folder / "mine", self.folder / "mine" / ".devcontainer"
        self.install(ANSWERS)
        stack = contextlib.ExitStack()
        self.addCleanup(stack.close)
        stack.enter_context(mock.patch.dict(os.environ, PATH=f"{self.folder / 'bin'}:/usr/bin:/bin"))
        stack.callback(os.chdir, os.getcwd())
        os.chdir(self.folder)

    def install(self, answers: dict[str, str]) -> None:
        for name, text in answers.items():
            write(self.folder / "bin", {name: f"#!/bin/sh\necho '{text}'\n"})
            (self.folder / "bin" / name).chmod(0o755)

    def init(self, language: str = "python", lab: str = "chatroom") -> str:
        return "\n".join(handout.init(self.mine, lab, language, is_whole=False))

    def runtimes(self) -> dict[str, str]:
        found = handout_file.find(self.mine)
        assert found is not None
        return found.runtimes


class Files(Teacher):
    def test_each_language_gets_the_teachers_version_and_no_privileges(self) -> None:
        wanted = {
            "python": ("3.12", "BASE=python:3.12-slim"),
            "go": ("1.22", "TOOLCHAIN=golang:1.22"),
            "java": ("21", "TOOLCHAIN=eclipse-temurin:21-jdk"),
            "rust": ("1.80", "TOOLCHAIN=rust:1.80-slim"),
        }
        for language in starters.LANGUAGES:
            self.init(language)
            self.assertEqual(self.runtimes(), {language: wanted[language][0]})
            lines = (self.container / "Dockerfile").read_text().splitlines()
            self.assertIn(f"ARG {wanted[language][1]}", lines)
            self.assertEqual([line for line in lines if line.startswith("USER")], ["USER student"])
            settings = json.loads((self.container / "devcontainer.json").read_text())
            harmless = {"name", "build", "remoteUser", "init", "portsAttributes", "customizations"}
            self.assertEqual(set(settings), harmless)
            tasks = json.loads((self.mine / ".vscode" / "tasks.json").read_text())["tasks"]
            default = [task for task in tasks if task.get("group") == {"kind": "test", "isDefault": True}]
            self.assertEqual([task["command"] for task in default], ["ovid grade --watch"])
            self.assertIn("ovid grade --pack", [task["command"] for task in tasks])
            shutil.rmtree(self.mine)

    def test_a_version_without_an_image_gets_the_default_one(self) -> None:
        for answer, version, tag in (("1.8.0_402", "8", "8"), ("14.0.2", "14", "21")):
            self.install({"java": f'openjdk version "{answer}"'})
            self.assertEqual(course_runtime.version("java"), version)
            self.assertEqual(dev_container.IMAGES["java"].tagged(version), f"eclipse-temurin:{tag}-jdk")
        self.install({"rustc": "error: no default toolchain"})
        self.assertIn("fixes no version of Rust", self.init("rust"))
        self.assertEqual(self.runtimes(), {})
        self.assertIn("ARG TOOLCHAIN=rust:1-slim\n", (self.container / "Dockerfile").read_text())

    def test_git_on_windows_keeps_the_line_ends(self) -> None:
        self.init()
        git = ["git", "-c", "core.autocrlf=true", "-C", str(self.mine)]
        for words in (["init"], ["add", "build"], ["checkout-index", "--all", "--prefix=../clone/"]):
            subprocess.run([*git, *words], check=True, capture_output=True)
        self.assertNotIn(b"\r", (self.folder / "clone" / "build").read_bytes())

    def test_a_teachers_or_students_own_container_wins(self) -> None:
        lab = write_echo_lab(self.folder / "echo")
        own = {".devcontainer/devcontainer.json": "{}", ".gitattributes": "*.png binary\n"}
        for place in (lab / "starters" / "python", self.mine):
            write(place, own)
            with contextlib.redirect_stderr(io.StringIO()):
                said = self.init(lab="chatroom" if place == self.mine else str(lab))
            self.assertNotIn("wheel", said)
            self.assertEqual(os.listdir(self.container), ["devcontainer.json"])
            self.assertEqual({name: (self.mine / name).read_text() for name in own}, own)
            shutil.rmtree(self.mine)

    def test_a_students_refresh_keeps_the_container_and_the_courses_version(self) -> None:
        self.init()
        write(self.container, {"Dockerfile": "mine"})
        self.install({"python3": "Python 3.9.2"})
        handout.refresh(self.mine, None)
        self.assertEqual((self.container / "Dockerfile").read_text(), "mine")
        self.assertEqual(self.runtimes(), {"python": "3.12"})

    def test_runtimes_that_are_not_understood_are_ignored(self) -> None:
        for entry in (None, [], {"go": 1}, {"go": "1.2\x1b[2J"}, {"rm": "1.0"}):
            entries = {"format": 1, "lab": "raft", "own": False, "runtimes": entry}
            write(self.mine, {"handout.json": json.dumps(entries)})
            self.assertEqual(course_runtime.compare(self.runtimes()), [])


class Wheels(Teacher):
    def build(self) -> str:
        """What the step of the Dockerfile objects to."""
        command = [sys.executable, "-I", str(self.container / "install_ovid.py"), str(self.folder / "ovid")]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        self.assertEqual(bool(done.returncode), bool(done.stderr))
        return done.stderr

    def test_only_the_students_wheels_are_taken_from_the_current_folder(self) -> None:
        names = {write_wheel(self.folder, each).name for each in (OWN, OTHER)}
        teachers = write_wheel(self.folder, OWN, "ovid_toolkit")
        shutil.copy(teachers, self.folder / f"ovid_toolkit_student-{VERSION}-renamed.whl")
        self.assertIn("container is complete", self.init())
        self.assertEqual({path.name for path in self.container.glob("*.whl")}, names)
        self.assertEqual(self.build(), "")
        self.assertEqual((self.folder / "ovid").read_bytes(), Path(str(shutil.which("true"))).read_bytes())

    def test_the_teacher_learns_which_wheel_is_missing(self) -> None:
        write_wheel(self.folder, "x86_64")
        self.assertRegex(
            self.init(), r"copy the wheel for students .*\.devcontainer: aarch64 \(Apple silicon\)\."
        )

    def test_the_build_says_what_to_do_without_the_right_wheel(self) -> None:
        self.init()
        self.assertRegex(
            self.build(), rf"has no wheel.* Get ovid_toolkit_student-\*_{OWN}.whl from your teacher"
        )
        write_wheel(self.container, OTHER)
        self.assertRegex(self.build(), f"only a wheel for {OTHER}, and this computer needs the one for {OWN}")
        wheel = write_wheel(self.container, OWN, program="false")
        self.assertIn("does not start in this image", self.build())
        wheel.write_text("version of a file in Git LFS")
        self.assertIn("is damaged", self.build())
        write_wheel(self.container, OWN)
        write_wheel(self.container, OWN, "ovid_toolkit")
        self.assertIn("is the teacher's wheel, which contains the solutions", self.build())
        self.assertIn("is the teacher's wheel", dev_container.status(self.mine))


class Note(InSandbox):
    def grade(self, *words: str) -> str:
        options = ["-k", "alive-single", "--one-pace", "--search=0", "--report", "tap=../tap", *words]
        done = subprocess.run(
            [sys.executable, GRADER, ".", *options],
            cwd=self.mine,
            env={**os.environ, "OVID_BIN": OVID},
            capture_output=True,
            text=True,
            check=False,
        )
        return done.stdout + done.stderr

    def test_a_grade_names_another_version_once_and_keeps_its_points(self) -> None:
        self.mine = self.folder / "mine"
        handout.init(self.mine, "chatroom", "python", is_whole=False)
        self.assertNotIn("the course uses", self.grade())
        entries = json.loads((self.mine / "handout.json").read_text())
        write(self.mine, {"handout.json": json.dumps({**entries, "runtimes": {"python": "3.99"}})})
        note = f"this machine has Python {entries['runtimes']['python']}, but the course uses 3.99"
        said = self.grade()
        self.assertEqual(said.count(note), 1, said)
        self.assertIn("1 of 1 correct", said)
        self.assertIn(note, (self.folder / "tap").read_text())
        write(self.mine, {"main.py": "newer syntax"})
        self.assertRegex(self.grade(), f"(?s)the build failed.*{note}")
        self.assertNotIn(note, self.grade("--lab", "chatroom"))
