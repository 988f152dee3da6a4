"""The check for import cycles finds each way in which one module can reach another."""

import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

CYCLES = Path(__file__).resolve().parents[3] / ".ci/cycles"
LIB = "mod a;\nmod b;\n"


def check(**files):
    """`a__x` stands for the file a/x.rs. Module `b` uses `a`, unless it is given."""
    with tempfile.TemporaryDirectory() as crate:
        for name, text in {"lib": LIB, "b": "use crate::a::A;", **files}.items():
            path = Path(crate, "src", name.replace("__", "/") + ".rs")
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        return subprocess.run([sys.executable, CYCLES, crate], capture_output=True, text=True, check=False)


class Cycles(unittest.TestCase):
    def test_a_cycle_fails_however_it_is_written(self):
        for files in [
            {"a": "use crate::b::B;"},
            {"a": "use super::{b::{self, B as C}};"},
            {"a": "fn f() { crate::b::g(); }"},
            {"a": "fn f() { for _ in 0..crate::b::N {} }"},
            {"a": "fn f() { use crate::b; }"},
            {"a": "mod x;", "a__x": "use crate::b::B;"},
            {"a": "mod x { use super::super::b::B; }"},
            {"a": '#[path = "other.rs"]\nmod x;', "other": "use crate::b::B;"},
            {"a": "use crate::B;", "lib": LIB + "pub use self::b::B;"},
            {"a": "use super::*;\nstruct A(B);", "lib": LIB + "use b::B;"},
            {"a": "use crate::c::C;", "c": "use crate::b::B;", "lib": LIB + "mod c;"},
        ]:
            with self.subTest(files):
                done = check(**files)
                self.assertEqual((done.returncode, done.stderr), (1, ""))
                self.assertRegex(done.stdout, r"b\.rs uses \S+ of `a`")

    def test_parents_children_tests_and_texts_are_no_cycle(self):
        for files in [
            {"a": "mod x;\nuse self::x::X;", "a__x": "use super::A;"},
            {"a": "use crate::Root;", "lib": LIB + "struct Root(b::B);"},
            {"a": "#[cfg(test)]\nmod tests { use crate::b::B; }"},
            {"a": '/// See [`crate::b`].\nconst A: &str = "use crate::b::B;";'},
            {"a": "use super::*;\nfn f(b: char) -> bool { b == '\"' }"},
        ]:
            with self.subTest(files):
                done = check(**files)
                self.assertEqual((done.returncode, done.stdout, done.stderr), (0, "", ""))
