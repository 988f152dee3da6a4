"""Which jobs of `.ci/jobs.mk` an edit repeats."""

import contextlib
import runpy
import sys
import tempfile
import unittest
from pathlib import Path

from grading_support import CHECKOUT

sys.path.insert(0, str(CHECKOUT / ".ci"))
TIER = runpy.run_path(str(CHECKOUT / ".ci/tier"))

# For each edited file, jobs that must repeat and jobs that must not.
EDITS = {
    "crates/services/chat/src/lib.rs": (
        "quick/chat quick/root system/chat system/others chaos/chat netns/machines python/client lint/rust",
        "quick/server quick/grid quick/testbed quick/gossip system/gossip grade/chatroom python/test_systems",
    ),
    "grading/grading.py": (
        "grade/chatroom quick/commands quick/test_reports system/trace python/test_races ledger lint/python",
        "quick/chat quick/stepper system/others python/test_systems python/test_consul_keys lint/rust",
    ),
    "crates/tester/stepper/src/lib.rs": (
        "quick/stepper quick/engine system/maelstrom python/test_systems grade/chatroom ledger",
        "quick/server quick/root quick/shell system/others python/test_consul_keys chaos/kvs",
    ),
    "crates/base/sorted/src/lib.rs": (
        "quick/sorted quick/stepper quick/chat chaos/kvs grade/chatroom",
        "tools",
    ),
    "crates/services/labs/src/lib.rs": ("quick/labs quick/server real-time/paxos", "quick/chat chaos/chat"),
    "crates/services/gossip/src/lib.rs": ("python/test_consul_keys python/test_damage", "python/test_class"),
    "crates/tester/engine/tests/programs/races/counter.c": (
        "quick/engine python/test_races",
        "grade/chatroom",
    ),
    "tests/server/chat/export.jsonl": ("quick/chat system/chat", "quick/herd"),
    "tests/python/tester/test_suites.py": (
        "python/test_suites python/test_suite_order",
        "python/test_systems",
    ),
    "tests/python/run.py": ("python/test_systems quick/test_text python/ports", "quick/chat"),
    "docs/lab/own.md": ("python/test_lab_folders python/test_docs site", "python/test_systems"),
    "docs/reference.md": ("quick/commands", "grade/chatroom"),
}


class Selection(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.files = TIER["Files"].of_checkout()
        lanes, _ = TIER["chosen"](TIER["Table"]("commit"), [], cls.files)
        cls.inputs = {job.name: cls.files.select(job.inputs) for lane in lanes.values() for job in lane}

    def test_an_edit_repeats_the_jobs_that_use_the_file(self):
        for file, (repeated, skipped) in EDITS.items():
            with self.subTest(file):
                found = [job for job in f"{repeated} {skipped}".split() if file in self.inputs[job]]
                self.assertEqual(found, repeated.split())

    def test_every_crate_and_test_file_is_an_input_of_a_job_that_runs_it(self):
        for manifest in Path("crates").glob("*/*/Cargo.toml"):
            own = self.files.select((str(manifest.parent),))
            self.assertLessEqual(own, self.inputs[f"quick/{manifest.parent.name}"])
        for file in Path("tests/python").glob("*/test_*.py"):
            names = (f"python/{file.stem}", f"quick/{file.stem}", "python/ports")
            is_input = any(str(file) in self.inputs.get(name, ()) for name in names)
            # Only a release runs these.
            self.assertTrue(is_input or file.stem in ("test_episode_ends", "test_system_anomalies"), file)

    def test_each_test_belongs_to_a_part(self):
        listed = {job.name for job in TIER["Table"]("commit").jobs(*TIER["PARTS"])}
        others = {name for name in self.inputs.keys() - listed if not name.startswith("lint/")}
        own = {f"python/test_{it}" for it in ("checks", "cycles", "docs", "inputs", "layers")}
        self.assertEqual(others, {"quick", "site", *own})

    def test_the_inputs_of_a_release_and_a_soak_exist(self):
        for tier in "release", "soak":
            TIER["chosen"](TIER["Table"](tier), [], self.files)


class Derivation(unittest.TestCase):
    def test_a_python_file_uses_what_it_imports_names_and_starts(self):
        texts = {
            "tests/python/tester/test_a.py": "from tester import (\n    test_b,\n)\nimport helper",
            "tests/python/tester/test_b.py": 'page = CHECKOUT / "docs" / f"{name}.md"',
            "tests/python/tester/test_c.py": 'run(OVID, "grade")',
            "tests/python/helper.py": 'run([OVID, "herd", "serve"])',
            "docs/a.md": "",
            "crates/services/README.md": "",
        }
        uses = TIER["records"].uses
        with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder):
            for name, text in texts.items():
                Path(name).parent.mkdir(parents=True, exist_ok=True)
                Path(name).write_text(text)
            graph = uses.graph(texts)
        found = uses.reachable(graph, "python:test_a")
        self.assertLessEqual({"tests/python/tester/test_b.py", "docs", "crate:herd", "part:tester"}, found)
        self.assertFalse({"tests/python/tester/test_c.py", "part:grader"} & found)
        self.assertIn("grading", uses.reachable(graph, "python:test_c"))
