"""The folder that holds the installed packages and the results of their runs."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from manifest import Entry, digest
from sandbox import NOBODY, Limits, Sandbox
from sources import SOURCES

APT = Path(__file__).resolve().parents[2] / ".ci" / "apt"
INSTALLATION = Limits(cpu_s=900, real_s=3600)
# An installation gets only these of the caller's variables, which say how to reach the registries.
REGISTRY_SETTINGS = re.compile(
    r"(?i)pip_.*|npm_config_.*|cargo_http_.*|.*_proxy|ssl_cert_.*|.*_ca_(certs|bundle)"
)


class InstallationError(Exception):
    pass


@dataclass(frozen=True)
class Cache:
    root: Path

    def install(self, entries: list[Entry]) -> list[Entry]:
        """Installs what is missing, and returns the entries that are ready."""
        own(self.root)
        own(self.root / "home")
        missing = [entry for entry in entries if not self._is_installed(entry)]
        for source in sorted({entry.source for entry in missing}):
            self._install_tools(source)
        fetched = [entry for entry in missing if self._fetch(entry)]
        # One call for all, since each takes seconds.
        _install_from_debian(name for entry in fetched for name in self._debian_needs(entry))
        for entry in fetched:
            self._build(entry)
        return [entry for entry in entries if self._is_installed(entry)]

    def sandbox(self, entry: Entry) -> Sandbox:
        folder = (self._home(entry) / "source" / entry.folder).resolve()
        return Sandbox(folder, self._environment(self._home(entry)), self.root)

    def results(self, entry: Entry) -> Path:
        return self.root / "results" / entry.name / entry.run_key()

    def _home(self, entry: Entry) -> Path:
        return self.root / "packages" / entry.name

    def _is_installed(self, entry: Entry) -> bool:
        return (self._home(entry) / f"installed-{entry.installation_key()}").exists()

    def _install_tools(self, name: str) -> None:
        source = SOURCES[name]
        _install_from_debian(source.debian.split())
        own(self.root / "packages")
        if name == "crates" and not (self.root / "rust").exists():
            # rustup's toolchain is in a home folder, which the ordinary user may be unable to read.
            toolchain = subprocess.check_output(["rustc", "--print", "sysroot"], text=True).strip()
            shutil.copytree(toolchain, self.root / "rust.new", dirs_exist_ok=True)
            (self.root / "rust.new").rename(self.root / "rust")
        stamp = self.root / f"tools-{digest(source.tools)}"
        if not stamp.exists():
            log = self.root / "tools.log"
            if not self._script(source.tools, self.root, {}, log):
                raise InstallationError(f"cannot install the tools for {name}; see {log}")
            stamp.touch()

    def _fetch(self, entry: Entry) -> bool:
        home = self._home(entry)
        if home.exists():
            shutil.rmtree(home)
        own(home)
        return self._step(entry, "fetch", SOURCES[entry.source].fetch)

    def _build(self, entry: Entry) -> None:
        prepare = SOURCES[entry.source].prepare
        script = f"(cd source\n{prepare}\n)\ncd -P source/{entry.folder}\n{entry.build}"
        if self._step(entry, "build", script):
            (self._home(entry) / f"installed-{entry.installation_key()}").touch()

    def _step(self, entry: Entry, step: str, script: str) -> bool:
        print(f"{entry.name}: {step}", file=sys.stderr)
        home = self._home(entry)
        variables = {"NAME": entry.package, "VERSION": entry.version, "NEEDS": " ".join(entry.needs)}
        log = home / f"{step}.log"
        has_passed = self._script(script, home, variables, log)
        if not has_passed:
            print(f"{entry.name}: the {step} has failed; see {log}", file=sys.stderr)
        return has_passed

    def _script(self, script: str, folder: Path, variables: dict[str, str], log: Path) -> bool:
        env = {name: value for name, value in os.environ.items() if REGISTRY_SETTINGS.fullmatch(name)}
        env |= self._environment(folder) | variables
        env |= {"CORPUS": str(self.root), "npm_config_ignore_scripts": "true", "npm_config_audit": "false"}
        sandbox = Sandbox(folder, env, self.root, has_network=True)
        return sandbox.run(["sh", "-ec", script], log, INSTALLATION).status == 0

    def _debian_needs(self, entry: Entry) -> list[str]:
        pattern = SOURCES[entry.source].dependencies
        if pattern is None:
            return []
        description = next(self._home(entry).glob("*.dsc")).read_text()
        fields = re.findall(r"(?m)^Build-Depends\S*: (.*)", description)
        # Of several alternatives, the first is taken.
        names = re.findall(r"(?:^|, )([a-z0-9.+-]+)", ", ".join(fields))
        return entry.needs + [name for name in names if re.fullmatch(pattern, name)]

    def _environment(self, home: Path) -> dict[str, str]:
        programs = [self.root / it for it in ("python/bin", "rust/bin", "packages/node_modules/.bin")]
        return {
            "PATH": ":".join(map(str, [*programs, home / "site/bin", "/usr/local/bin:/usr/bin:/usr/sbin"])),
            "HOME": str(self.root / "home"),
            "USER": "nobody",
            "LANG": "C.UTF-8",
            "PYTHONPATH": str(home / "site"),
            "CARGO_HOME": str(self.root / "cargo"),
            "CARGO_TARGET_DIR": str(self.root / "target"),
            "CARGO_INCREMENTAL": "0",
            "GO111MODULE": "off",
            "GOPATH": f"{home}/go:/usr/share/gocode",
        }


def own(folder: Path) -> None:
    """Creates a folder in which the ordinary user can write."""
    folder.mkdir(parents=True, exist_ok=True)
    os.chown(folder, NOBODY, NOBODY)


def _install_from_debian(names: Iterable[str]) -> None:
    unique = sorted(set(names))
    if unique and subprocess.call([APT, *unique]) != 0:
        raise InstallationError("cannot install the packages from Debian")
