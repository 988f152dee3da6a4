"""What the grader keeps from one upload, or one round of --watch, for the next."""

import os
import tempfile
import unittest
from pathlib import Path

import packages  # noqa: F401
from echo_lab import write

from ovid_grader.intake import working_folder
from ovid_grader.judge import go_needs
from ovid_grader.sandbox.spares import Spares
from ovid_grader.sandbox.view import copy_tree


class InFolder(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)


class GoNeeds(InFolder):
    def commands(self, script, name="build"):
        write(self.folder, {"main.go": 'package main\nimport "fmt"\n', name: script})
        return go_needs.of(str(self.folder), "")[1]

    def test_the_library_is_compiled_as_the_script_compiles(self):
        for script, command in {
            "CGO_ENABLED=1 go test -race -c -vet=off -o a.test": "CGO_ENABLED=1 go test -c -race -vet=off",
            "export CGO_ENABLED=1\nexport CC=gcc\ngo build -race .": "CC=gcc CGO_ENABLED=1 go build -race",
            "RACE=-race\n(cd a && go build $RACE -buildmode=plugin wc.go)": "go build -buildmode=plugin -race",
            "#RACE=-race\nRACE=\ngo build ${RACE} # -trimpath": "go build",
            "export GOFLAGS='-trimpath -mod=mod'\ngo run .": "go build -trimpath",
            'go build -tags netgo,osusergo \\\n -gcflags="all=-N -l"': (
                "go build '-gcflags=all=-N -l' -tags=netgo,osusergo"
            ),
            "go test -run Test-race -coverprofile=c -vet=all": "go test -c",
        }.items():
            with self.subTest(script):
                self.assertEqual(self.commands(script), {f"env {command}"})

    def test_a_makefile_has_variables_too(self):
        self.assertEqual(
            self.commands("F := -race\nall:\n\t$(GO) build $(F)\n", "Makefile"), {"env go build -race"}
        )

    def test_an_upload_cannot_choose_what_runs_where_the_shared_cache_is_made(self):
        script = (
            "CC=./mine GOCACHE=/x GOEXPERIMENT=$(id) go build -toolexec=./mine -gcflags=all=-o=x -tags=a;id"
        )
        self.assertEqual(self.commands(script), {"env go build -tags=a"})
        doubling = "A=aa\n" + "A=$A$A\n" * 99
        self.assertEqual(
            len(self.commands(doubling + "".join(f"go build -tags=t{n}\n" for n in range(99)))), 8
        )


class SpareFolders(InFolder):
    def setUp(self):
        super().setUp()
        self.mine, self.spares = self.folder / "mine", Spares(str(self.folder / "spares"))
        write(self.mine, {"src/a.js": "own", "web/node_modules/x/a.js": "old", "web/node_modules/b.js": "b"})
        self.modules = self.mine / "web/node_modules"
        (self.modules / "link").symlink_to("b.js")

    def unchanged_after(self, change):
        tree = tempfile.mkdtemp(dir=self.folder)
        copy_tree(str(self.mine), tree, None, [])
        self.spares.keep(tree, working_folder.generated_folders(tree))
        change()
        return self.spares.unchanged(str(self.mine))

    def test_only_a_generated_folder_is_kept(self):
        self.assertEqual(self.unchanged_after(lambda: None), ["web/node_modules"])
        tree = self.folder / "next"
        copy_tree(str(self.mine), str(tree), None, [str(self.modules)])
        self.spares.add_to(str(tree), ["web/node_modules"])
        self.assertEqual((tree / "web/node_modules/x/a.js").read_text(), "old")

    def test_any_change_makes_it_be_copied_again(self):
        file, link = self.modules / "x/a.js", self.modules / "link"

        def rewrite():
            file.write_text("new")
            os.utime(file, ns=(0, file.stat().st_mtime_ns + 1))

        changes = [
            rewrite,
            lambda: file.chmod(0o700),
            lambda: (link.unlink(), link.symlink_to("x")),
            (self.modules / "x/empty").mkdir,
            file.unlink,
            lambda: (self.modules.rename(self.mine / "other"), self.modules.symlink_to("../other")),
        ]
        for number, change in enumerate(changes):
            with self.subTest(number):
                self.assertEqual(self.unchanged_after(change), [])
