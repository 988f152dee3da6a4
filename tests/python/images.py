"""Builds small container images from this machine's programs, without root, a network or a container engine.

top = Layer().file("/data/key", "secret", mode=0o600, owner=(999, 999)).whiteout("/etc/motd")
save(folder / "images.tar", Image("app:1", base("cat", "id"), top, Cmd=["cat", "/data/key"], User="app"))
"""

from __future__ import annotations

import functools
import gzip
import hashlib
import io
import json
import os
import platform
import re
import shutil
import subprocess
import tarfile
import tempfile
from pathlib import Path, PurePosixPath
from typing import Any

ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}.get(platform.machine(), platform.machine())
FORMS = ("docker", "legacy", "oci", "oci-archive")
MEDIA_TYPE = "application/vnd.oci.image."
MODIFIED = 1_700_000_000
# No machine has this path, so a program that starts has found the loader of its image.
MUSL_LOADER = "/lib/ld-musl-image.so.1"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
ROOT = (0, 0)


class Layer:
    """Entries in the order of the calls, which can be chained. Missing parents are added, and belong to root."""

    def __init__(self) -> None:
        self._entries: list[tuple[tarfile.TarInfo, bytes]] = []
        self._names: set[str] = set()

    def file(
        self, path: str, data: str | bytes = "", mode: int | None = None, owner: tuple[int, int] = ROOT
    ) -> Layer:
        """Scripts and ELF files are executable by default."""
        content = data.encode() if isinstance(data, str) else data
        if mode is None:
            mode = 0o755 if content.startswith((b"#!", b"\x7fELF")) else 0o644
        return self._add(path, content, mode=mode, uid=owner[0], gid=owner[1])

    def folder(self, path: str, mode: int = 0o755, owner: tuple[int, int] = ROOT) -> Layer:
        return self._add(path, type=tarfile.DIRTYPE, mode=mode, uid=owner[0], gid=owner[1])

    def symlink(self, path: str, target: str) -> Layer:
        return self._add(path, type=tarfile.SYMTYPE, mode=0o777, linkname=target)

    def hardlink(self, path: str, target: str) -> Layer:
        """The target must be in this layer."""
        first = {entry.name: entry for entry, _ in self._entries}[target.lstrip("/")]
        return self._add(
            path, type=tarfile.LNKTYPE, linkname=first.name, mode=first.mode, uid=first.uid, gid=first.gid
        )

    def whiteout(self, path: str) -> Layer:
        """Deletes a file or folder of the lower layers."""
        folder, name = os.path.split(path)
        return self.file(f"{folder}/.wh.{name}")

    def opaque(self, folder: str) -> Layer:
        """Hides what the lower layers have in the folder."""
        return self.file(f"{folder}/.wh..wh..opq")

    def entry(self, name: str, data: bytes = b"", **fields: Any) -> Layer:
        """An entry with exactly this name and these fields of `TarInfo`, and without its parents."""
        entry = tarfile.TarInfo(name)
        entry.size, entry.mtime = len(data), MODIFIED
        for field, value in fields.items():
            setattr(entry, field, value)
        self._entries.append((entry, data))
        self._names.add(name)
        return self

    def programs(self, *names: str) -> Layer:
        """Copies programs of this machine to /usr/bin, with their libraries and their loader."""
        paths = [_find(name) for name in names]
        for path in paths:
            self.file(f"/usr/bin/{path.name}", path.read_bytes())
        return self._copy(*_libraries(*paths))

    def in_place(self, *paths: Path) -> Layer:
        """Copies files and folders of this machine to their own paths, with the libraries that they need."""
        files = [file for path in paths for file in sorted([path, *path.rglob("*")]) if file.is_file()]
        return self._copy(
            *files, *_libraries(*(it for it in files if it.suffix == ".so" or "bin" in it.parts))
        )

    def compiled(self, path: str, source: str, *flags: str, musl: bool = False) -> Layer:
        """Compiles a C program, and adds its libraries and its loader unless it is static."""
        program, libraries = _compile(source, flags, musl)
        if musl and MUSL_LOADER.encode() in program:
            self.file(MUSL_LOADER, Path(f"/lib/ld-musl-{platform.machine()}.so.1").read_bytes())
        return self.file(path, program)._copy(*libraries)

    def python(self, *modules: str) -> Layer:
        """The distribution's `python3`, with only the files that importing these modules reads."""
        files = _python_files(modules)
        extensions = [file for file in files if file.suffix == ".so"]
        return self.programs("/usr/bin/python3")._copy(*files, *_libraries(*extensions))

    def tar(self) -> bytes:
        buffer = io.BytesIO()
        with tarfile.open(fileobj=buffer, mode="w") as archive:
            for entry, data in self._entries:
                archive.addfile(entry, io.BytesIO(data))
        return buffer.getvalue()

    def _add(self, path: str, data: bytes = b"", **fields: Any) -> Layer:
        name = PurePosixPath(path.lstrip("/"))
        if name.parent.name and str(name.parent) not in self._names:
            self.folder(str(name.parent), 0o1777 if str(name.parent) == "tmp" else 0o755)
        return self.entry(str(name), data, **fields)

    def _copy(self, *paths: Path) -> Layer:
        for path in paths:
            if str(path).lstrip("/") not in self._names:
                # Python uses a compiled module only if its source keeps its time.
                status = path.stat()
                self._add(
                    str(path), path.read_bytes(), mode=status.st_mode & 0o777, mtime=int(status.st_mtime)
                )
        return self


class Image:
    """A layer may also be the bytes of a tar file. The keywords are those of the OCI configuration, such as `Cmd`."""

    def __init__(
        self, name: str, *layers: Layer | bytes, architecture: str = ARCHITECTURE, **config: Any
    ) -> None:
        self.name = name if ":" in name.rpartition("/")[2] else f"{name}:latest"
        self.layers = [layer.tar() if isinstance(layer, Layer) else layer for layer in layers]
        variables = config.get("Env", [])
        if not any(variable.startswith("PATH=") for variable in variables):
            config["Env"] = [f"PATH={PATH}", *variables]
        root = {"type": "layers", "diff_ids": [digest(layer) for layer in self.layers]}
        self.config = _json({"architecture": architecture, "os": "linux", "config": config, "rootfs": root})
        self.id = digest(self.config)


def base(*programs: str) -> Layer:
    """`sh`, these programs, /tmp, and the users root, app (999, also in the group staff, 50) and nobody."""
    layer = Layer().folder("/tmp", 0o1777).folder("/root", 0o700).folder("/home/app", owner=(999, 999))
    users = (
        "root:x:0:0::/root:/bin/sh\napp:x:999:999::/home/app:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n"
    )
    layer.file("/etc/passwd", users).file(
        "/etc/group", "root:x:0:\nstaff:x:50:app\napp:x:999:\nnogroup:x:65534:\n"
    )
    layer.file("/etc/nsswitch.conf", "passwd: files\ngroup: files\nhosts: files dns\n")
    return layer.symlink("/bin", "usr/bin").programs("sh", *programs)


def save(path: Path, *images: Image, form: str = "docker", compress: bool = False) -> Path:
    """Writes the images in one of `FORMS`. With `compress`, their layers are gzipped.

    `docker` is the archive of `docker save` since Docker 25, and `legacy` that of earlier versions. `oci` is a folder.
    """
    return write(path, contents(*images, form=form, compress=compress), as_folder=form == "oci")


def contents(*images: Image, form: str = "docker", compress: bool = False) -> dict[str, bytes]:
    """The files of an archive by their names, for a test that damages them before `write`."""
    assert form in FORMS, form
    files: dict[str, bytes] = {}

    def store(data: bytes, legacy_suffix: str = "") -> str:
        number = digest(data).partition(":")[2]
        name = number + legacy_suffix if form == "legacy" else f"blobs/sha256/{number}"
        files[name] = data
        return name

    listed, index = [], []
    for image in images:
        layers = [gzip.compress(layer, 1, mtime=0) if compress else layer for layer in image.layers]
        names = [store(layer, "/layer.tar") for layer in layers]
        listed.append({"Config": store(image.config, ".json"), "RepoTags": [image.name], "Layers": names})
        if form == "legacy":
            continue
        manifest = _json(
            {
                "schemaVersion": 2,
                "mediaType": MEDIA_TYPE + "manifest.v1+json",
                "config": _descriptor("config.v1+json", image.config),
                "layers": [_descriptor("layer.v1.tar" + "+gzip" * compress, layer) for layer in layers],
            }
        )
        store(manifest)
        annotations = {"org.opencontainers.image.ref.name": image.name}
        if form == "docker":
            tag = image.name.rpartition(":")[2]
            annotations = {"io.containerd.image.name": image.name, "org.opencontainers.image.ref.name": tag}
        index.append({**_descriptor("manifest.v1+json", manifest), "annotations": annotations})
    if form != "legacy":
        files["index.json"] = _json(
            {"schemaVersion": 2, "mediaType": MEDIA_TYPE + "index.v1+json", "manifests": index}
        )
        files["oci-layout"] = _json({"imageLayoutVersion": "1.0.0"})
    if form in ("docker", "legacy"):
        files["manifest.json"] = _json(listed)
    return files


def write(path: Path, files: dict[str, bytes], as_folder: bool = False) -> Path:
    if as_folder:
        for name, data in files.items():
            (path / name).parent.mkdir(parents=True, exist_ok=True)
            (path / name).write_bytes(data)
    else:
        archive = Layer()
        for name, data in sorted(files.items()):
            archive.file(name, data)
        path.write_bytes(archive.tar())
    return path


@functools.lru_cache(maxsize=16)
def digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def _descriptor(kind: str, data: bytes) -> dict[str, object]:
    return {"mediaType": MEDIA_TYPE + kind, "digest": digest(data), "size": len(data)}


def _json(value: object) -> bytes:
    return json.dumps(value).encode()


def _find(name: str) -> Path:
    # A version manager's wrapper would not work in an image.
    path = shutil.which(name, path=f"/usr/bin:/usr/sbin:{os.environ['PATH']}")
    if path is None:
        raise FileNotFoundError(f"{name} is not installed; .ci/tools installs it")
    return Path(path)


@functools.cache
def _libraries(*programs: Path) -> list[Path]:
    # `ldd` fails for scripts and static programs, and still lists the libraries of the others.
    listing = subprocess.run(
        ["/usr/bin/ldd", *programs], env={}, capture_output=True, text=True, check=False
    ).stdout
    assert "not found" not in listing, listing
    return sorted({Path(os.path.normpath(path)) for path in re.findall(r"(/\S+) \(0x", listing)})


@functools.cache
def _compile(source: str, flags: tuple[str, ...], musl: bool) -> tuple[bytes, list[Path]]:
    if musl and not any(flag.startswith("-static") for flag in flags):
        flags += (f"-Wl,--dynamic-linker={MUSL_LOADER}",)
    with tempfile.TemporaryDirectory() as folder:
        program = Path(folder, "program")
        compiler = _find("musl-gcc" if musl else "cc")
        subprocess.run(
            [compiler, "-xc", "-", "-pthread", "-o", program, *flags], input=source.encode(), check=True
        )
        return program.read_bytes(), [] if musl else _libraries(program)


@functools.cache
def _python_files(modules: tuple[str, ...]) -> list[Path]:
    script = f"""import {", ".join(("sys, os, site, socket, encodings.ascii, encodings.idna", *modules))}
for module in list(sys.modules.values()):
    print(getattr(module, "__file__", ""), getattr(module, "__cached__", ""))
import termios; print(getattr(termios, "__file__", ""))  # Python warns if it has no folder of extensions.
"""
    names = subprocess.check_output(["/usr/bin/python3", "-I", "-c", script], text=True).split()
    return sorted({Path(name) for name in names if name.startswith("/") and os.path.isfile(name)})
