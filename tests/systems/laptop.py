#!/usr/bin/env python3
"""Follows a handout in each starter's language from the teacher, through its development container, to the gradebook.

The handout's Dockerfile is built unchanged. No registry is needed, because the images that it names are made here:
Python's from Debian's packages, with a local mirror of what the Dockerfile installs, and the compilers' from this
machine's. Needs root. It fills its caches, and then continues under `compose/with-docker`.
"""

from __future__ import annotations

import argparse
import csv
import functools
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
import zipfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path += [str(HERE / "compose"), str(HERE.parent / "python")]
import packages  # noqa: E402, F401

# isort: split
import debian_images  # noqa: E402
import images  # noqa: E402
from debian_images import CACHE, CHECKOUT  # noqa: E402

from ovid_grader.commands import course_runtime, dev_container, starters  # noqa: E402


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ovid", type=Path, help="the program; ovid-student must be beside it")
    parser.add_argument("--languages", nargs="+", choices=starters.LANGUAGES, default=starters.LANGUAGES)
    parser.add_argument("--wheel", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    ovid = options.ovid.resolve()
    if options.wheel is None:
        wheel = prepare(ovid)
        docker = HERE / "compose" / "with-docker"
        os.execv(docker, [docker, sys.executable, *sys.argv, f"--wheel={wheel}"])
    if os.environ.get("DOCKER_HOST") != "unix:///run/private.sock":
        parser.error("--wheel is for the part that runs under with-docker")
    for language in options.languages:
        print(f"-- {language}", flush=True)
        with tempfile.TemporaryDirectory() as folder:
            Path(folder).chmod(0o755)
            shutil.copy(options.wheel, folder)
            Course(ovid, language, Path(folder)).check()
    run("docker", "image", "prune", "--force")


class Course:
    """A teacher on this machine, and a student in the container."""

    def __init__(self, ovid: Path, language: str, folder: Path) -> None:
        self.ovid, self.language, self.folder = ovid, language, folder
        self.handout, self.image = folder / "my lab", f"laptop-{language}"

    def check(self) -> None:
        said = self.teacher("lab", "init", self.handout, "--lab=chatroom", f"--language={self.language}")
        assert "aarch64 (Apple silicon)" in said or "x86_64 (most PCs)" in said, said
        self.load_images()
        if self.language == "python":
            self.check_missing_wheel()
            self.check_reference_client()
        self.damage_like_windows()
        run("docker", "build", "--network=none", f"--tag={self.image}", self.handout / dev_container.FOLDER)
        status = self.student(USER, "cat", "/proc/self/status")
        assert all(re.search(line, status) for line in UNPRIVILEGED), status
        self.student(USER, *DEBUGGERS[self.language])
        assert set(self.compare(USER).values()) == {"correct", "wrong"}, "the starter passes some tests"
        if self.language == "python":
            self.check_watch()
        self.check_upload(USER)
        self.solve()
        assert set(self.compare(OTHER_USER).values()) == {"correct"}
        self.check_upload(OTHER_USER)

    def load_images(self) -> None:
        """Makes the images that the Dockerfile names."""
        text = (self.handout / dev_container.FOLDER / "Dockerfile").read_text()
        for argument, name in re.findall(r"^ARG (\w+)=(.*)", text, re.MULTILINE):
            load_image(name, "python" if argument == "BASE" else self.language)

    def check_missing_wheel(self) -> None:
        without = shutil.ignore_patterns("*.whl")
        context = shutil.copytree(self.handout / dev_container.FOLDER, self.folder / "bare", ignore=without)
        said = run("docker", "build", "--network=none", context, statuses=(1,))
        assert "has no wheel" in said and "from your teacher" in said, said

    def check_reference_client(self) -> None:
        """The specification's own client, which VS Code uses too, adapts the user's id to the laptop's."""
        self.give_to(OTHER_USER)
        run("chmod", "666", "/run/private.sock")
        # The client needs the user's name. This mount exists only under with-docker.
        users = self.folder / "passwd"
        users.write_text(f"{Path('/etc/passwd').read_text()}ada:x:{OTHER_USER}:{OTHER_USER}::/:/bin/sh\n")
        run("mount", "--bind", users, "/etc/passwd")
        home = self.folder / "home"
        home.mkdir()
        os.chown(home, OTHER_USER, OTHER_USER)
        user = ["setpriv", f"--reuid={OTHER_USER}", f"--regid={OTHER_USER}", "--clear-groups"]
        client = [*user, "env", f"HOME={home}", f"TMPDIR={home}", f"DOCKER_CONFIG={home}", "node", CLIENT]
        place = f"--workspace-folder={self.handout}"
        started = re.search(r'"containerId":"(\w+)"', run(*client, "up", place, folder=home))
        assert started
        settings = json.loads(run("docker", "inspect", started[1]))[0]["HostConfig"]
        assert not any(settings[name] for name in ("Privileged", "CapAdd", "SecurityOpt")), settings
        script = "id -u && ovid grade -k alive-single"
        said = run(*client, "exec", place, "bash", "-c", script, folder=home)
        assert f"{OTHER_USER}\n" in said and "1 of 1 correct" in said, said
        run("docker", "rm", "--force", started[1])
        run("umount", "/etc/passwd")
        print("the Dev Container CLI starts it, and grades a test as the laptop's user", flush=True)

    def damage_like_windows(self) -> None:
        """A copy without .gitattributes has other line ends, and no executable files."""
        for path in self.handout.rglob("*"):
            if path.is_file() and path.suffix != ".whl" and "ovid-runs" not in path.parts:
                path.write_bytes(path.read_bytes().replace(b"\n", b"\r\n"))
                path.chmod(0o644)

    def solve(self) -> None:
        if self.language == "python":
            shutil.copy(CHECKOUT / "examples/submissions/correct/server.py", self.handout / "main.py")
        else:
            solution = CHECKOUT / "tests/python/solutions" / self.language / "chatroom-starter"
            shutil.copytree(solution, self.handout, dirs_exist_ok=True)

    def compare(self, user: int) -> dict[str, str]:
        """The verdicts, which must be the same on both sides."""
        said = self.student(user, "ovid", "grade", *TESTS, "--report=json=inside.json", statuses=(0, 1))
        inside = json.loads((self.handout / "inside.json").read_text())
        (self.handout / "inside.json").unlink()
        report = self.folder / "outside.json"
        self.teacher("grade", *TESTS, f"--report=json={report}", folder=self.handout, statuses=(0, 1))
        outside = json.loads(report.read_text())
        ours, theirs = ({test["name"]: test["verdict"] for test in it["tests"]} for it in (inside, outside))
        assert ours == theirs and inside["score"] == outside["score"], (ours, theirs, said)
        # Debian's Python differs from this machine's, and the compilers are the same.
        notes = [[finding["kind"] for finding in each["findings"]] for each in (inside, outside)]
        runtime = ["other_runtime"] * (self.language == "python")
        assert notes == [["self_check", *runtime], ["self_check"]], (notes, said)
        print(f"as user {user}: {inside['correct']} correct and {inside['wrong']} wrong on both", flush=True)
        return ours

    def check_watch(self) -> None:
        """A save outside the container reaches it."""
        words = [
            f"--volume={self.handout}:/lab",
            self.image,
            "ovid",
            "grade",
            "--watch",
            "-k",
            "alive-single",
        ]
        container = run("docker", "run", "--detach", "--init", *words).splitlines()[0]
        for rounds in (1, 2):
            deadline = time.monotonic() + 120
            while (said := run("docker", "logs", container)).count("1 of 1 correct") < rounds:
                assert time.monotonic() < deadline, said
                time.sleep(0.2)
            (self.handout / "notes.txt").write_text("saved")
        run("docker", "rm", "--force", container)

    def check_upload(self, user: int) -> None:
        """The teacher's class gives the upload the points that the student has seen."""
        said = self.student(user, "ovid", "grade", "--pack", *TESTS, statuses=(0, 1))
        points = re.search(r"(\d+) of (\d+) points", said)
        assert points, said
        with zipfile.ZipFile(self.handout / "upload.zip") as archive:
            assert not any(dev_container.FOLDER in name for name in archive.namelist())
        export, results = self.folder / f"export-{user}", self.folder / f"results-{user}"
        export.mkdir()
        shutil.copy(self.handout / "upload.zip", export / "exampleada_101_9001_upload.zip")
        self.teacher("grade", "--lab=chatroom", f"--class={export}", f"--out={results}", *TESTS)
        _, maximum, row = csv.reader((results / "gradebook.csv").read_text("utf-8-sig").splitlines())
        assert (row[-1], maximum[-1]) == points.groups(), (row, maximum, said)
        print(f"as user {user}: --pack and --class give {points[0]}", flush=True)

    def teacher(self, *words: object, folder: Path | None = None, statuses: tuple[int, ...] = (0,)) -> str:
        variables = []
        if self.language == "rust":  # Root's own is out of a sandbox's reach.
            rust = toolchain("rust") / "usr/local"
            variables = [f"PATH={rust}/cargo/bin:{os.environ['PATH']}", f"RUSTUP_HOME={rust}/rustup"]
        return run("env", *variables, self.ovid, *words, folder=folder or self.folder, statuses=statuses)

    def student(self, user: int, *words: object, statuses: tuple[int, ...] = (0,)) -> str:
        """Runs a command as the Dockerfile's header says, in a folder that belongs to `user`."""
        self.give_to(user)
        flags = [f"--volume={self.handout}:/lab", *[f"--user={user}:{user}"] * (user != USER)]
        return run("docker", "run", "--rm", "--init", *flags, self.image, *words, statuses=statuses)

    def give_to(self, user: int) -> None:
        run("chown", "-R", f"{user}:{user}", self.handout)


def prepare(ovid: Path) -> Path:
    """Does all that needs the network, and returns the wheel for students."""
    subprocess.run([CHECKOUT / ".ci/apt", "dpkg-dev"], check=True)
    base_layers()
    if not CLIENT.exists():
        run(
            "npm",
            "install",
            "--silent",
            f"--prefix={CLIENT.parents[3]}",
            f"@devcontainers/cli@{CLIENT_VERSION}",
        )
    with tempfile.NamedTemporaryFile() as program:
        run("strip", "-o", program.name, ovid.with_name("ovid-student"))
        built = run(CHECKOUT / "clients/pip/build-wheel", "--students", "--program", program.name)
    return Path(built.splitlines()[0])


@functools.cache
def load_image(name: str, language: str) -> None:
    if language == "python":
        layers = base_layers()
    else:
        layers = [subprocess.check_output(["tar", "--create", "."], cwd=toolchain(language))]
    with tempfile.NamedTemporaryFile() as file:
        run("docker", "load", "--input", images.save(Path(file.name), images.Image(name, *layers)))


def toolchain(language: str) -> Path:
    """A folder with the files of a compiler's image."""
    kept = CACHE / "toolchains" / f"{language}-{course_runtime.version(language)}"
    if not kept.exists():
        kept.parent.mkdir(parents=True, exist_ok=True)
        new = Path(tempfile.mkdtemp(dir=kept.parent))
        run("sh", "-ec", f"{COPY_TOOLCHAIN[language]}\nchmod -R a+rX .", folder=new)
        new.rename(kept)
    return kept


def base_layers() -> list[bytes]:
    wanted = {name for each in starters.LANGUAGES for name in dev_container.PACKAGES[each]}
    mirror = MIRROR.replace("PACKAGES", " ".join(sorted({*wanted, *dev_container.COMMON_PACKAGES})))
    return debian_images.layers("python3 python3-pip", mirror)


def run(*words: object, folder: Path = CHECKOUT, statuses: tuple[int, ...] = (0,)) -> str:
    command = list(map(str, words))
    done = subprocess.run(
        command,
        cwd=folder,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=600,
        check=False,
    )
    said = done.stdout + done.stderr
    assert done.returncode in statuses, f"{shlex.join(command)}: status {done.returncode}\n{said}"
    return said


# The image's user, and one that the image does not know.
USER, OTHER_USER = 1000, 4321
UNPRIVILEGED = (rf"Uid:\t{USER}\t", r"CapEff:\t0+\n", r"Seccomp:\t2\n")
NAMES = (
    "alive-single",
    "broadcast-reaches-all",
    "delay-keeps-order",
    "crash-during-burst",
    "generated/seed-1",
)
TESTS = [*(f"-k{name}" for name in NAMES), "--search=1", "--shrink-seconds=0", "--jobs=1"]
DEBUGGERS = {
    "python": ("python3", "-I", "-c", "import debugpy"),
    "go": ("gdb", "-batch", "-ex", "python import os"),
    "java": ("jdb", "-version"),
    "rust": ("rust-gdb", "-batch", "-ex", "python import gdb_lookup"),
}
CLIENT_VERSION = "0.93.0"
CLIENT = CACHE / f"client-{CLIENT_VERSION}/node_modules/@devcontainers/cli/devcontainer.js"
# Each puts this machine's compiler where the official image has it. Debian's have links to their other parts.
COPY_TOOLCHAIN = {
    "go": 'mkdir -p usr/local && cp -RL "$(go env GOROOT)" usr/local/go',
    "java": """
        home=$(dirname "$(dirname "$(realpath "$(command -v javac)")")")
        mkdir -p opt/java/openjdk
        tar -chf - --ignore-failed-read -C "$home" bin conf lib release | tar -xf - -C opt/java/openjdk
    """,
    "rust": """
        root=$(rustc --print sysroot) host=$(rustc --print host-tuple)
        copy=usr/local/rustup/toolchains/stable-$host
        mkdir -p usr/local/cargo/bin "$copy/bin" "$copy/lib/rustlib"
        cp "$root/bin/rustc" "$root/bin/rust-gdb" "$copy/bin"
        cp -P "$root"/lib/*.so* "$copy/lib"
        cp -R "$root/lib/rustlib/$host" "$root/lib/rustlib/etc" "$copy/lib/rustlib"
        cp "$(command -v rustup)" usr/local/cargo/bin
        for name in rustc rust-gdb; do ln -s rustup usr/local/cargo/bin/$name; done
        printf 'version = "12"\\ndefault_toolchain = "stable-%s"\\n' "$host" >usr/local/rustup/settings.toml
    """,
}
# Lets apt and pip work without a network. As in the official image, pip may install, and there is no bytecode.
MIRROR = """
mkdir -p root/mirror/partial
chroot root apt-get install -qqy --download-only -o Dir::Cache::archives=/mirror PACKAGES >/dev/null
(cd root/mirror && dpkg-scanpackages . >Packages)
echo 'deb [trusted=yes] file:/mirror ./' >root/etc/apt/sources.list
version=$(chroot root python3 -c 'import sysconfig; print(sysconfig.get_python_version())')
python3 -m pip download --quiet --dest root/mirror --only-binary :all: --python-version "$version" 'debugpy==1.8.*'
printf '[global]\\nno-index = true\\nfind-links = /mirror\\nbreak-system-packages = true\\n' >root/etc/pip.conf
find root/usr/lib/python3.* -name '*.pyc' -delete
"""

if __name__ == "__main__":
    main()
