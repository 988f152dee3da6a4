"""How `ovid test` reads, checks and caches images."""

import fcntl
import gzip
import json
import lzma
import os
import shlex
import shutil
import subprocess
import tarfile

from compose_support import WithImages, image
from images import FORMS, Image, Layer, contents, digest, save, write


def zstandard(data):
    """Frames of one raw block, each followed by a skippable frame."""
    blocks = [data[start : start + 100_000] for start in range(0, len(data), 100_000)]
    start, skipped = bytes.fromhex("28b52ffd0038"), bytes.fromhex("502a4d180100000000")
    return b"".join(start + (len(it) << 3 | 1).to_bytes(3, "little") + it + skipped for it in blocks)


class Images(WithImages):
    def system(self, script="same $(cat /mark) one", top="images = ['images.tar']", name="app"):
        test = f"service = 'n1'\nonce = '''{script}'''"
        self.put("system.toml", f"{top}\n[servers]\nimage = '{name}'\n[test]\n{test}\n")

    def marked(self, mark="one"):
        marked = image(Layer().file("/mark", mark))
        save(self.folder / "images.tar", marked)
        return marked

    def test_every_form_gives_the_same_run_and_the_same_digests(self):
        marked, hashes = self.marked(), set()
        for form in FORMS:
            save(self.outside / form, marked, form=form, compress=form.startswith("oci"))
        plain = (self.outside / "legacy").read_bytes()
        (self.outside / "gzip").write_bytes(gzip.compress(plain, 1))
        (self.outside / "zstd").write_bytes(zstandard(plain))
        name = "docker.io/library/app:latest"
        digests = {name: {"id": marked.id, "layers": [digest(layer) for layer in marked.layers]}}
        for form in [*FORMS, "gzip", "zstd"]:
            self.system(top=f"images = ['{self.outside / form}']", name=name)
            report = self.report("--seed", 1, status=0, XDG_CACHE_HOME=f"{self.outside}/cache-{form}")
            self.assertEqual(report["images"], digests)
            hashes.add(report["shown"]["hash"])
        self.assertEqual(len(hashes), 1)
        self.assertEqual(json.loads((self.folder / "store/latest/images.json").read_text()), digests)

    def test_layers_delete_replace_and_link(self):
        lower = (
            Layer().file("/a/gone").file("/a/kept").file("/b/old").file("/b/in/old").file("/b.c").file("/c/x")
        )
        lower.file("/first", "1", mode=0o640, owner=(999, 50)).hardlink("/second", "/first")
        upper = (
            Layer().whiteout("/a/gone").file("/b/in/new").opaque("/b").file("/c", "flat").file("/first", "2")
        )
        upper.entry("bin/added", b"!").entry("third", type=tarfile.LNKTYPE, linkname="second")
        save(self.folder / "images.tar", image(lower, upper))
        self.system(
            'same "$(ls -A /a; ls -A /b; ls /b/in; cat /b.c /c /first /third /usr/bin/added)" "kept in new flat21!"'
            ' && same "$(stat -c %u:%g:%a /second /first)" "999:50:640 0:0:644"'
        )
        self.passes()

    def test_a_link_to_the_outside_leads_into_the_image(self):
        layer = Layer().symlink("/out", str(self.outside)).symlink("/up", f"{20 * '../'}{self.outside}")
        layer.entry("out/a", b"1").entry("up/b", b"2").entry("out/.wh.bin")
        save(self.folder / "images.tar", image(layer))
        self.system("same $(cat /out/a /out/b) 12")
        self.passes()
        self.assertEqual(sorted(os.listdir(self.outside)), ["bin", "cache"])

    def test_a_bad_image_is_refused_and_leaves_nothing(self):
        self.system(top="images = ['images.tar']\nimage-limit = 1")
        for layer, message in [
            (Layer().entry("a/../../b"), "a/../../b leaves its root"),
            (Layer().entry("a", type=tarfile.LNKTYPE, linkname="../b"), "../b leaves its root"),
            (
                Layer().entry("a", type=tarfile.LNKTYPE, linkname=f"{self.outside}/bin/docker"),
                "no file of the",
            ),
            (Layer().entry(".wh..."), "names no file"),
            (Layer().symlink("/a", "a").entry("a/b"), "form a loop"),
            (Layer().entry(2_000_000 * "a"), "larger than 1 MiB"),
            (Layer().file("/large", bytes(2 << 20)), "raise `image-limit`"),
        ]:
            save(self.folder / "images.tar", Image("app", layer), compress=True)
            self.refuses("system.toml:4: cannot unpack the image app from images.tar: layer 1 of 1", message)
        self.assertEqual([path.name for path in self.cache.iterdir() if path.is_dir()], ["layers"])
        self.ovid("--prune-images", 30, status=0)
        self.assertEqual([path for path in self.cache.glob("layers/*") if path.is_dir()], [])

    def test_a_bad_archive_is_refused(self):
        self.system(top="images = ['images.tar']\nimage-limit = 1")
        path, layer = self.folder / "images.tar", Layer().file("/a", "original")
        small = Image("app", layer, Cmd=["start"])
        whole = save(path, small, form="legacy").read_bytes()
        partial = {name: data for name, data in contents(small).items() if data != small.layers[0]}
        for data, message in [
            (whole.replace(b"original", b"modified"), f"instead of {digest(small.layers[0])}"),
            (whole.replace(b'"start"', b'"other"'), ".json has the digest"),
            (whole[:5000], "is cut off"),
            (gzip.compress(whole)[:-30], "cannot decompress"),
            (gzip.compress(bytes(2 << 20)), "raise `image-limit`"),
            (lzma.compress(whole), "use gzip or zstd"),
            (999 * b"text", "not a tar file"),
            (layer.tar(), "not with `docker export`"),
            (write(path, partial).read_bytes(), "is missing"),
            (save(path, Image("app", layer, architecture="s390x")).read_bytes(), "is for linux/s390x"),
            (save(path, Image("app:2", layer)).read_bytes(), "not in `images`, which has app:2."),
        ]:
            path.write_bytes(data)
            self.refuses(message)

    def test_repeated_manifests_are_limited(self):
        self.system()
        for count, length, message in [(1001, 1, "too many manifests"), (33, 1 << 20, "exceed 32 MiB")]:
            files = contents(Image("app", Layer().file("/a"), Cmd=[length * "a"]), form="legacy")
            files["manifest.json"] = json.dumps(count * json.loads(files["manifest.json"])).encode()
            write(self.folder / "images.tar", files)
            self.refuses(message)

    def test_a_repeated_whiteout_hides_the_lower_layers_in_each_layer(self):
        layers = [Layer().opaque("/d").file(f"/d/{name}", "").opaque("/d") for name in "abc"]
        save(self.folder / "images.tar", image(*layers))
        self.system('same "$(echo /d/*)" /d/c')
        self.passes()

    def test_an_image_without_a_shell_refuses_the_syntax_of_one(self):
        save(self.folder / "images.tar", image(Layer().programs("true").whiteout("/usr/bin/sh")))
        self.system(r"""true 'a && $b' "c;d" \| e=f""" + "\n  --continued")
        self.passes()
        for line in ["true && a", "true ; a", "true | a", "true >a", 'true "$A"', "A=b true", "true\n/a"]:
            with self.subTest(line):
                self.system(line)
                self.refuses("a second command" if "\n" in line else "needs a shell")
        for table, key in [("[test]", r'setup = "true\na"'), ("[servers]", "run = 'agent serve & a'")]:
            self.system("true")
            self.edit("system.toml", table, f"{table}\n{key}")
            self.refuses("needs a shell")

    def test_an_image_is_unpacked_once_and_again_if_the_cache_is_incomplete(self):
        self.marked()
        self.system()
        self.assertIn("unpacking app: layer 2 of 2", self.passes())
        self.assertNotIn("unpacking", self.passes())
        (mark,) = self.cache.glob("*/root/mark")
        mark.write_text("")
        self.assertIn("unpacking", self.passes())
        # Two runs wait for a third, which then dies before it has written its table.
        (mark.parents[1] / "files.json").write_text("[")
        with mark.parents[1].with_suffix(".lock").open() as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            command = [self.program, "test", "--seed", "1", "--store"]
            options = {"cwd": self.folder, "env": self.variables, "stdout": subprocess.PIPE, "text": True}
            runs = [
                subprocess.Popen([*command, self.outside / it], stderr=subprocess.STDOUT, **options)
                for it in "ab"
            ]
            first_lines = [run.stdout.readline() for run in runs]
        text = "".join(run.communicate()[0] for run in runs)
        self.assertEqual(first_lines, 2 * ["waiting for another run that unpacks app\n"])
        self.assertEqual(([run.returncode for run in runs], text.count("layer 1 of")), ([0, 0], 1), text)

    def test_images_share_their_layers_until_they_are_pruned(self):
        self.system("same $(stat -c %h /usr/bin/agent) 1")
        for mark in ["one", "two"]:
            self.marked(mark)
            self.assertEqual("layer 1 of 2, from the cache" in self.passes(), mark == "two")
        old, new = sorted(self.cache.glob("*/root"), key=lambda root: (root / "mark").read_text())
        self.assertTrue((old / "usr/bin/agent").samefile(new / "usr/bin/agent"))
        os.utime(old.with_name("files.json"), (0, 0))
        self.assertIn("Removed 1 of 2 images", self.ovid("--prune-images", 1, status=0))
        self.assertEqual((old.exists(), len(list(self.cache.glob("layers/*/entries.json")))), (False, 2))
        self.assertNotIn("unpacking", self.passes())
        with new.with_name("files.json").open() as claim:
            fcntl.flock(claim, fcntl.LOCK_SH)
            self.assertIn("Removed 0 of 1", self.ovid("--prune-images", 0, status=0))
        self.assertIn("Removed 1 of 1", self.ovid("--prune-images", 0, status=0))

    def test_an_image_that_an_earlier_version_has_unpacked_is_used(self):
        self.marked()
        self.system()
        self.passes()
        shutil.rmtree(self.cache / "layers")
        next(self.cache.glob("*/layers.txt")).unlink()
        self.assertNotIn("unpacking", self.passes())

    def test_an_index_without_manifests_and_a_name_with_a_digest(self):
        files = contents(self.marked(), form="legacy")
        write(self.folder / "images.tar", {**files, "index.json": b'{"schemaVersion":2,"manifests":null}'})
        self.system()
        self.passes()
        self.system(name=f"other:1@sha256:{64 * 'a'}")
        self.refuses("docker tag other:1@sha256:", "add other:1 with `docker save`")

    def test_the_calendar_starts_after_the_newest_build(self):
        for created, top, day in [
            ("2031", "", "2031-05-07"),
            ("1970", "", "2024-01-01"),
            ("2031", "date = 2025-02-03", "2025-02-03"),
        ]:
            dated = image()
            dated.config = json.dumps(
                {**json.loads(dated.config), "created": f"{created}-05-06T07:08:09.1Z"}
            ).encode()
            save(self.folder / "images.tar", dated)
            self.system(f"same $(date +%F) {day}", f"images = ['images.tar']\n{top}")
            self.passes()

    def test_a_replay_with_another_image_says_so(self):
        self.marked()
        self.system("true")
        replay = shlex.split(self.report("--seed", 1, status=0)["shown"]["replay"])[2:]
        texts = []
        # A hash keeps only 12 bits of the images.
        for mark in ["two", "three", "four"]:
            self.marked(mark)
            texts.append(self.ovid(*replay, status=2))
        self.assertRegex("".join(texts), "NOT THE SAME RUN.*differ in .*the images")

    def test_without_archives_the_local_engine_is_asked_after_the_build(self):
        marked = self.marked()
        self.system(top="")
        self.refuses("neither Docker nor Podman has the image app", "podman: this is a mock")
        answers = f"'image inspect'*app:latest) cat built;; 'save {marked.id}') cat images.tar;; *) exit 1"
        self.put(self.outside / "bin/podman", f'#!/bin/sh\ncase "$*" in {answers}; esac\n')
        self.edit("system.toml", "[test]", f"[test]\nbuild = 'echo {marked.id} >built'")
        self.assertIn("podman save", self.passes())
        self.assertNotIn("podman save", self.passes())

    def test_a_server_with_an_image_has_its_files_setup_and_command(self):
        save(self.folder / "images.tar", image(WorkingDir="/srv", Entrypoint=["absent"]))
        self.system("same $(agent n2 'cat copy; echo $A') n22")
        keys = "count = 2\nfiles.given = '{name}'\nsetup = 'cat given >copy'\nenv.A = '{id}'\nrun = 'agent serve'"
        self.edit("system.toml", "[test]", f"{keys}\n[test]")
        self.passes()
