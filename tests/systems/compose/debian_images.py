#!/usr/bin/env python3
"""Builds base images from Debian's packages: one shared root, and one layer for each set of packages. Needs root."""

from __future__ import annotations

import fcntl
import hashlib
import platform
import shutil
import stat
import subprocess
import tempfile
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[3]
CACHE = CHECKOUT / "target" / "compose"
# With another glibc than the machine's, a program that gets the machine's loader does not start.
RELEASE = "bookworm" if platform.libc_ver()[1] == "2.41" else "trixie"
PACKAGES = {
    "nginx": "nginx gettext-base",
    "postgres": "postgresql libnss-wrapper locales",
    "python": "gunicorn python3-flask python3-psycopg2 python3-pytest python3-redis python3-requests",
    "redis": "redis-server",
}
BOOTSTRAP = """
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | head -1)
mmdebstrap --quiet --variant=apt --include=curl,gosu,netbase,passwd,tzdata --skip=cleanup/apt/lists \\
    --aptopt='APT::Install-Recommends false' --dpkgopt=force-unsafe-io \\
    --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \\
    "$1" new "deb ${mirror:?apt has no mirror of Debian; run apt-get update} $1 main"
printf '#!/bin/sh\\nexit 101\\n' | install /dev/stdin new/usr/sbin/policy-rc.d
echo 'create_main_cluster = false' | install -Dm644 /dev/stdin new/etc/postgresql-common/createcluster.d/none.conf
touch new/etc/hosts
"""
INSTALL = """
mkdir new work root
mount -t overlay -o "lowerdir=$1,upperdir=new,workdir=work,metacopy=off,redirect_dir=off" overlay root
mount -t proc proc root/proc
mount -t tmpfs tmpfs root/var/cache/apt
for file in /etc/hosts /etc/resolv.conf; do mount --bind -o ro $file root$file; done
DEBIAN_FRONTEND=noninteractive LC_ALL=C chroot root apt-get install -qqy $2 >/dev/null
"""


def layers(packages: str, afterwards: str = "") -> list[bytes]:
    """The layers of an image with these packages, as tar files. The script `afterwards` may change `root`."""
    if not shutil.which("mmdebstrap"):
        subprocess.run([CHECKOUT / ".ci/apt", "mmdebstrap"], check=True)
    base = _build(BOOTSTRAP, RELEASE)
    command = ["tar", "--create", "--numeric-owner", "--sort=name", "--exclude=./var/lib/apt/lists/*", "."]
    return [
        subprocess.check_output(command, cwd=folder)
        for folder in (base, _build(INSTALL + afterwards, str(base), packages))
    ]


def _build(script: str, *arguments: str) -> Path:
    """The folder `new` that the script makes, which is kept for the next call."""
    kept = CACHE / "layers" / hashlib.sha256(repr((script, arguments)).encode()).hexdigest()[:16]
    kept.parent.mkdir(parents=True, exist_ok=True)
    # The jobs `compose` and `laptop` share layers, and may run side by side.
    with kept.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not kept.exists():
            print(f"installing {arguments[-1]}", flush=True)
            with tempfile.TemporaryDirectory(dir=kept.parent) as folder:
                Path(folder).chmod(0o755)
                subprocess.run(
                    ["unshare", "--mount", "sh", "-ec", script, "sh", *arguments], cwd=folder, check=True
                )
                _convert_whiteouts(Path(folder, "new"))
                Path(folder, "new").rename(kept)
    return kept


def _convert_whiteouts(folder: Path) -> None:
    for path in list(folder.rglob("*")):
        status = path.lstat()
        if stat.S_ISCHR(status.st_mode) and status.st_rdev == 0:
            path.unlink()
            path.with_name(f".wh.{path.name}").touch()


if __name__ == "__main__":
    # This fills the cache for `compare.py`, which has no network.
    for packages in PACKAGES.values():
        layers(packages)
