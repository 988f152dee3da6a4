"""Installs the course's version of a language in an autograder's image. The zip's `setup.sh` runs it as root.

An image's own packages are often years older than the compiler with which the teacher has tried the lab. Each language
therefore has several sources, which are tried until `course_runtime` gets the course's version as its answer. The
programs go into `bin` under a prefix that comes first on the PATH, so the system's own stay as they are.
"""

from __future__ import annotations

import argparse
import glob
import json
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from ovid_grader.commands import course_runtime
from ovid_grader.intake import toolchains

GO_RELEASES = "https://go.dev/dl/"
JAVA_RELEASE = "https://api.adoptium.net/v3/binary/latest/{}/ga/linux/x64/jdk/hotspot/normal/eclipse"
RUST_RELEASE = "https://static.rust-lang.org/dist/rust-{}.0-x86_64-unknown-linux-gnu.tar.gz"
PYTHON_ARCHIVE = "ppa:deadsnakes/ppa"
# Where Debian and Ubuntu put the versions that are not the default.
LIBRARIES = "/usr/lib"


@dataclass(frozen=True)
class Wanted:
    """One version of one language."""

    language: str
    version: str
    prefix: Path
    wheels: list[str]  # that a new Python needs

    @property
    def home(self) -> Path:
        """The folder for a download."""
        return self.prefix / "lib" / f"{self.language}-{self.version}"

    def is_installed(self) -> bool:
        """Whether submissions get this version. A Java runtime alone cannot compile."""
        programs = toolchains.LANGUAGES[self.language].programs[:1]
        return course_runtime.version(self.language) == self.version and all(map(shutil.which, programs))


def main(words: list[str]) -> int:
    """Returns the exit status."""
    parser = argparse.ArgumentParser(prog="setup.sh")
    parser.add_argument("prefix", type=Path)
    parser.add_argument("language", choices=SOURCES)
    parser.add_argument("version")
    parser.add_argument("wheels", nargs="*")
    wanted = Wanted(**vars(parser.parse_args(words)))
    for source in SOURCES[wanted.language]:
        if not wanted.is_installed():
            try:
                source(wanted)
            except (OSError, ValueError, LookupError, subprocess.CalledProcessError) as error:
                print(f"setup.sh: {error}", file=sys.stderr)
    if wanted.is_installed():
        return 0
    title, own = course_runtime.RUNTIMES[wanted.language].title, course_runtime.version(wanted.language)
    print(
        f"setup.sh: the course uses {title} {wanted.version}, but this image has {own or 'none'}, and the course's "
        "cannot be installed. Choose another image in the assignment's autograder settings, or change the line "
        f"`use {wanted.language} {wanted.version}` in setup.sh. If no submission needs {title}, create the zip again "
        "with --languages.",
        file=sys.stderr,
    )
    return 1


def _go_release(wanted: Wanted) -> None:
    """The newest patch release, since `go mod init` demands at least that of the student's machine."""
    releases = json.loads(_download(f"{GO_RELEASES}?mode=json&include=all"))
    names = [each["version"] for each in releases if f"{each['version']}.".startswith(f"go{wanted.version}.")]
    if not names:
        raise LookupError(f"Go {wanted.version} has no release")
    _unpack(f"{GO_RELEASES}{names[0]}.linux-amd64.tar.gz", wanted.home)
    _link(wanted, str(wanted.home))


def _go_package(wanted: Wanted) -> None:
    _apt(f"golang-{wanted.version}-go")
    _link(wanted, f"{LIBRARIES}/go-{wanted.version}")


def _java_package(wanted: Wanted) -> None:
    _apt(f"openjdk-{wanted.version}-jdk-headless")
    _link(wanted, f"{LIBRARIES}/jvm/java-{wanted.version}-openjdk-*")


def _java_release(wanted: Wanted) -> None:
    _unpack(JAVA_RELEASE.format(wanted.version), wanted.home)
    _link(wanted, str(wanted.home))


def _rust_release(wanted: Wanted) -> None:
    with tempfile.TemporaryDirectory() as folder:
        _unpack(RUST_RELEASE.format(wanted.version), Path(folder))
        _run(f"{folder}/install.sh", f"--prefix={wanted.home}", "--without=rust-docs", "--disable-ldconfig")
    _link(wanted, str(wanted.home))


def _rust_package(wanted: Wanted) -> None:
    _apt(f"rustc-{wanted.version}", f"cargo-{wanted.version}")
    _link(wanted, f"{LIBRARIES}/rust-{wanted.version}")


def _python_package(wanted: Wanted) -> None:
    """A virtual environment at the prefix also gets a pip, which the system has only for its own Python."""
    program = f"python{wanted.version}"
    _apt(program, f"{program}-venv")
    _run(program, "-m", "venv", str(wanted.prefix))
    # `venv` keeps the links that it finds.
    for name in ("python", "python3"):
        _replace_link(wanted.prefix / "bin" / name, Path(shutil.which(program) or program).resolve())
    if wanted.wheels:
        _run(str(wanted.prefix / "bin" / "python3"), "-m", "pip", "install", *wanted.wheels)


def _python_archive(wanted: Wanted) -> None:
    _apt("software-properties-common", "gnupg")
    _run("add-apt-repository", "--yes", PYTHON_ARCHIVE)
    _python_package(wanted)


def _apt(*packages: str) -> None:
    _run("apt-get", "update")
    _run("apt-get", "install", "-y", "--no-install-recommends", *packages)


def _download(address: str) -> bytes:
    if not shutil.which("curl"):
        _apt("curl", "ca-certificates")
    command = ["curl", "--fail", "--silent", "--show-error", "--location", "--retry", "3", address]
    return subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout


def _unpack(address: str, folder: Path) -> None:
    """Each of these archives has one folder at its top."""
    archive = _download(address)
    folder.mkdir(parents=True, exist_ok=True)
    command = ["tar", "-xzf", "-", "--no-same-owner", "--strip-components=1", "-C", str(folder)]
    subprocess.run(command, input=archive, check=True)


def _link(wanted: Wanted, homes: str) -> None:
    for program in map(Path, glob.glob(f"{homes}/bin/*")):
        _replace_link(wanted.prefix / "bin" / program.name, program)


def _replace_link(link: Path, target: Path) -> None:
    if link != target:
        link.parent.mkdir(parents=True, exist_ok=True)
        link.unlink(missing_ok=True)
        link.symlink_to(target)


def _run(*command: str) -> None:
    subprocess.run(command, stdin=subprocess.DEVNULL, check=True)


SOURCES: dict[str, tuple[Callable[[Wanted], None], ...]] = {
    "python": (_python_package, _python_archive),
    "go": (_go_release, _go_package),
    "java": (_java_package, _java_release),
    "rust": (_rust_release, _rust_package),
}

if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
