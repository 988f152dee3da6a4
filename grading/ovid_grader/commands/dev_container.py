"""The development container of a handout, as https://containers.dev specifies it.

Every image is Python's, which ovid needs anyway. A compiler is copied from its own official image, because the
distributions under those vary: old tags have no package mirror any more, and Java's has a user 1000 already.
"""

from __future__ import annotations

import contextlib
import json
from pathlib import Path
from typing import NamedTuple

from ovid_grader.commands import container_install, editor_settings
from ovid_master import VERSION
from ovid_master.system.debug_flags import PORT


class Image(NamedTuple):
    """An official image with a language's runtime."""

    name: str  # with a place for the version
    oldest: tuple[int, ...]  # the first version that ovid and the starters can use
    default: str  # for a teacher who has no such version
    folders: tuple[str, ...] = ()
    variables: str = ""
    untagged: tuple[str, ...] = ()  # later versions without an image

    def tagged(self, version: str | None) -> str:
        """The image of a version, or else the default one."""
        has_tag = version is not None and tuple(map(int, version.split("."))) >= self.oldest
        return self.name.format(version if has_tag and version not in self.untagged else self.default)


def files(lab: str, language: str, versions: dict[str, str]) -> dict[str, bytes]:
    """The files by their paths; none for an unknown language. `versions` are the course's, by language."""
    if language not in PACKAGES:
        return {}
    settings = {
        "name": f"{lab} in {language}",
        "build": {"dockerfile": "Dockerfile"},
        "remoteUser": USER,
        # The servers of a killed master become children of process 1, which must collect them.
        "init": True,
        # The debugger connects inside the container. Other users of the laptop must not reach its port.
        "portsAttributes": {str(PORT): {"onAutoForward": "ignore"}},
        "customizations": {
            "vscode": {"extensions": editor_settings.extensions(language), "settings": {"files.eol": "\n"}}
        },
    }
    return {
        f"{FOLDER}/devcontainer.json": f"{json.dumps(settings, indent=4)}\n".encode(),
        f"{FOLDER}/Dockerfile": _dockerfile(language, versions).encode(),
        f"{FOLDER}/install_ovid.py": Path(container_install.__file__).read_bytes(),
    }


def is_part(name: str) -> bool:
    """Whether a path in a handout belongs to a development container."""
    return name.partition("/")[0] in (FOLDER, LOOSE_FILE)


def wheels_in(folder: Path) -> dict[str, bytes]:
    """This version's wheels for students in a folder, by their paths in a handout."""
    found = {}
    for path in folder.glob(f"ovid_toolkit_student-{VERSION}-*.whl"):
        with contextlib.suppress(container_install.Unusable):
            container_install.read(path)
            found[f"{FOLDER}/{path.name}"] = path.read_bytes()
    return found


def status(handout: Path) -> str:
    """One line about the wheels that a handout's container has and lacks."""
    folder = handout / FOLDER
    try:
        present = {container_install.read(path).architecture for path in sorted(folder.glob("*.whl"))}
    except container_install.Unusable as problem:
        return f"{folder} cannot be built: {problem}"
    if missing := [f"{name} ({computers})" for name, computers in COMPUTERS.items() if name not in present]:
        return (
            f"For the development container, copy the wheel for students (never the teacher's) into {folder}: "
            f"{' and '.join(missing)}."
        )
    return f"{folder} has the wheels for students, so the development container is complete."


def _dockerfile(language: str, versions: dict[str, str]) -> str:
    arguments, stages, tools = [f"ARG BASE={IMAGES['python'].tagged(versions.get('python'))}"], [], []
    if language == "python":
        tools.append("RUN pip install --no-cache-dir 'debugpy==1.8.*'")
    elif image := IMAGES.get(language):
        arguments.append(f"ARG TOOLCHAIN={image.tagged(versions.get(language))}")
        stages.append("FROM $TOOLCHAIN AS toolchain")
        tools += [f"COPY --from=toolchain {folder} {folder}" for folder in image.folders]
        tools.append(f"ENV {image.variables}")
    return DOCKERFILE.format(
        head="\n".join([*arguments, *stages]),
        packages=" ".join([*COMMON_PACKAGES, *PACKAGES[language]]),
        tools="".join(f"{line}\n" for line in tools),
        user=USER,
    )


FOLDER, LOOSE_FILE, USER = ".devcontainer", ".devcontainer.json", "student"
COMPUTERS = {"x86_64": "most PCs", "aarch64": "Apple silicon"}
IMAGES = {
    "python": Image("python:{}-slim", (3, 9), "3"),
    "go": Image("golang:{}", (1, 18), "1", ("/usr/local/go",), "PATH=/usr/local/go/bin:$PATH"),
    "java": Image(
        "eclipse-temurin:{}-jdk",
        (8,),
        "21",
        ("/opt/java/openjdk",),
        "JAVA_HOME=/opt/java/openjdk PATH=/opt/java/openjdk/bin:$PATH",
        ("9", "10", "12", "13", "14", "15"),
    ),
    "rust": Image(
        "rust:{}-slim",
        (1, 58),
        "1",
        ("/usr/local/rustup", "/usr/local/cargo"),
        "RUSTUP_HOME=/usr/local/rustup PATH=/usr/local/cargo/bin:$PATH",
    ),
}
# Debian's. Rust links with gcc, and Go needs it for its race detector.
COMMON_PACKAGES = ("git", "procps")
PACKAGES: dict[str, tuple[str, ...]] = {
    "python": (),
    "go": ("gcc", "libc6-dev", "gdb"),
    "java": (),
    "rust": ("gcc", "libc6-dev", "gdb"),
    "c": ("build-essential", "gdb"),
    "c++": ("build-essential", "gdb"),
    "javascript": ("nodejs", "npm"),
}
ATTRIBUTES = {
    ".gitattributes": b"# Git on Windows must not change line ends, which breaks scripts.\n* -text\n"
}
DOCKERFILE = """\
# In VS Code, choose "Reopen in Container". Or run these commands in the handout's folder:
#   docker build --tag lab .devcontainer
#   docker run --rm -it --init --volume "${{PWD}}:/lab" lab
# On Linux, add --user "$(id -u):$(id -g)" before the last word. On Apple silicon, do not add --platform.
{head}
FROM $BASE

# This comes first, so that a missing wheel stops the build early.
COPY . /tmp/wheels
RUN python3 /tmp/wheels/install_ovid.py /usr/local/bin/ovid && rm -r /tmp/wheels

RUN apt-get update \\
    && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends {packages} \\
    && rm -rf /var/lib/apt/lists/*
{tools}
# Python's image has no bytecode, and an ordinary user cannot add it, so every start would compile the library again.
RUN python3 -c 'import compileall, sysconfig; compileall.compile_dir(sysconfig.get_path("stdlib"), quiet=2)'

# The mounted folder may belong to another user id, and the container may run under that one.
RUN useradd --create-home --uid 1000 --shell /bin/bash {user} \\
    && chmod 1777 /home/{user} \\
    && git config --system safe.directory '*'
ENV HOME=/home/{user} LANG=C.UTF-8
USER {user}
WORKDIR /lab
CMD ["bash"]
"""
