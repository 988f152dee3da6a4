"""The programs and the users of a host that has an image. crates/tester/engine/tests/linux has the details."""

import os
import platform
import re
import shutil
import unittest
from pathlib import Path

import restricted
from compose_support import WithImages, image
from images import Layer, save

PROGRAMS = Path(__file__).parents[3] / "crates/tester/engine/tests/programs"
LOOK_AROUND = """
id; setpriv -d; stat / /etc /dev /dev/null /proc/1 /proc/cpuinfo; ls -liU / /etc /dev /proc/self/exe
stat -Lc '%u %g %a %Y' /dev/stdout; cat /proc/1/maps /proc/1/status /proc/1/stat /proc/1/auxv /proc/mounts
setpriv --reuid app --regid app --init-groups sh -c 'id; cat /proc/self/maps; ls /root; cat /proc/1/environ'
"""


class ContainerTest(WithImages):
    def system(self, layer, script, top=""):
        save(self.folder / "images.tar", image(layer.file("/check", f"#!/bin/sh\n{script}\n")))
        test = "[test]\nservice = 'n1'\nonce = '/check'\n"
        self.put(
            "system.toml", f"images = ['images.tar']\n{top}\n[servers]\ncount = 1\nimage = 'app'\n{test}"
        )

    def test_programs_of_musl_start_with_its_loader(self):
        self.require("musl-gcc")
        layer, script = Layer(), "set -e"
        for flag in ["-pie", "-no-pie", "-static"]:
            layer.compiled(f"/a{flag}", (PROGRAMS / "loaded.c").read_text(), flag, musl=True)
            script += f'\nsame "$(/a{flag} again)" "other /proc/self/exe /a{flag} 0"'
        self.system(layer, script)
        self.passes()

    def test_a_change_separates_a_hard_link_as_in_overlayfs(self):
        script = 'same "$(flock /a cat /a /b; stat -c %h /a; echo new >/a; cat /b; stat -c %h /a)" "old old 2 old 1"'
        self.system(Layer().programs("flock").file("/a", "old\n").hardlink("/b", "/a"), script)
        self.passes()

    def test_the_real_user_and_the_cache_do_not_change_a_run(self):
        self.system(
            Layer().programs("setpriv", "cksum"), f"echo seen $( ({LOOK_AROUND}) 2>&1 | cksum); exit 1"
        )
        self.program, runs = shutil.copy(self.program, self.outside), set()
        for folder in self.folder, self.outside:
            folder.chmod(0o777)
        for way in ["", "docker", "user"] if os.geteuid() == 0 else ["", "docker"]:
            options = {
                "prefix": restricted.command(way) if way else [],
                "XDG_CACHE_HOME": f"{self.outside}/c{way}",
            }
            text = self.ovid("--seed", 1, "--store", f"{self.outside}/store{way}", status=1, **options)
            runs.add((re.search(r"seen \d+ \d{4,}", text)[0], re.search(r"--hash \w+", text)[0]))
        self.assertEqual(len(runs), 1, runs)

    @unittest.skipUnless(platform.machine() == "x86_64", "threads are held only there")
    def test_threads_are_held_in_a_program_of_the_image(self):
        layer = Layer().compiled("/counter", (PROGRAMS / "races/counter.c").read_text(), "-g")
        self.system(layer, 'same "$(/counter racy)" 200')
        text = self.ovid("--seeds", 200, "--shrink-limit", 0, status=1)
        self.assertIn("expected <200>, got <1", text)
