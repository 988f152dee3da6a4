"""The check of the stepper's layers finds each way in which a handler could reach the scheduler."""

import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

LAYERS = Path(__file__).resolve().parents[3] / ".ci/layers"
STEPPER = {
    "lib": "mod linux;\npub use self::linux::Stepper;",
    "linux": "mod kernel;\nmod scheduler;\nmod syscalls;\npub struct Stepper;",
    "linux__kernel": "pub struct Kernel;\nimpl<O> Deref for Kernel<O> {}",
    "linux__scheduler": "use super::{Stepper, syscalls};\nimpl Stepper { fn pick(_: impl Fn(&Kernel)) {} }",
    "linux__syscalls": "mod files;\nuse super::kernel::Kernel;\nstruct Syscall;",
    "linux__syscalls__files": "use super::Syscall;\n/// Not the [`Stepper`].\nimpl Syscall<'_> {}",
}


def check(**files):
    """`a__x` is the file a/x.rs."""
    with tempfile.TemporaryDirectory() as crate:
        for name, text in {**STEPPER, **files}.items():
            path = Path(crate, "src", name.replace("__", "/") + ".rs")
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        return subprocess.run([sys.executable, LAYERS, crate], capture_output=True, text=True, check=False)


class Layers(unittest.TestCase):
    def test_a_path_from_a_handler_to_the_scheduler_fails(self):
        for name, text in [
            ("linux__syscalls__files", "fn f() { crate::linux::scheduler::pick(); }"),
            ("linux__syscalls__files", "use crate::Stepper as Parent;"),
            ("linux__syscalls__files", "impl Stepper { fn close(&mut self) { self.pick(); } }"),
            ("linux__kernel", "pub struct Kernel(*mut super::Stepper);"),
            ("linux__kernel", "use super::syscalls::dispatch;"),
            ("linux__scheduler", "impl Kernel { fn pick(&mut self) {} }"),
            ("linux__scheduler", "struct A;\nimpl<'a> Deref for super::syscalls::Syscall<'a> {}"),
            ("linux__races__gil", "fn hand_over(thread: &Thread) { thread.due_ns.set(0); }"),
        ]:
            with self.subTest(text):
                done = check(**{name: text})
                self.assertEqual((done.returncode, done.stderr), (1, ""))
                self.assertIn(name.replace("__", "/") + ".rs", done.stdout)

    def test_calls_from_above_pass(self):
        done = check()
        self.assertEqual((done.returncode, done.stdout, done.stderr), (0, "", ""))
