"""A lab's model can call the linearizability checker, also from the sandbox of a handout."""

import os
import subprocess
import sys
from unittest import mock

import packages  # noqa: F401
from grading_support import CHECKOUT, WithFolder

from ovid_grader.judge import confined_model
from ovid_grader.lab import lab_model
from ovid_grader.lab.history import HEARD, SENT, Event, History

OVID = os.environ.get("OVID_BIN") or str(CHECKOUT / "target" / "debug" / "ovid")


def history(*lines):
    """Each line is a server and a request, or a server and an answer. All events have the same time."""
    kinds = {"put": SENT, "get": SENT}
    return History(
        [
            Event(kinds.get(line.split()[1], HEARD), 0.0, number, int(line[0]), line[2:])
            for number, line in enumerate(lines)
        ]
    )


STALE = history("0 put x 1", "0 done", "0 put y 1", "0 done", "0 put x 2", "0 done", "1 get x", "1 value 1")
CONCURRENT = history("0 put x 1", "0 done", "0 put x 2", "1 get x", "0 done", "1 value 1")


class Linearizability(WithFolder):
    def setUp(self):
        super().setUp()
        page = (CHECKOUT / "docs" / "lab" / "promises.md").read_text()
        example = page.partition("### Linearizability")[2].partition("```python\n")[2].partition("```")[0]
        (self.folder / "model.py").write_text(example)
        self.check = lab_model.load(str(self.folder)).check
        environment = mock.patch.dict(os.environ, OVID_BIN=OVID)
        environment.start()
        self.addCleanup(environment.stop)

    def test_a_stale_read_is_a_violation_with_its_events(self):
        violation = self.check(STALE)
        self.assertIn("operations on `x`", violation.text)
        self.assertLessEqual(set(STALE.events[4:]), set(violation.evidence))
        self.assertNotIn(STALE.events[2], violation.evidence)

    def test_legal_orders_are_accepted(self):
        for events in (
            CONCURRENT,
            history(),
            history("0 put x 1"),
            history("0 put x 1", "1 get x", "1 value", "1 get x", "1 value 1"),
        ):
            self.assertIsNone(self.check(events))

    def test_a_checker_that_fails_gives_no_verdict(self):
        for program in (str(self.folder / "missing"), "/bin/false"):
            with mock.patch.dict(os.environ, OVID_BIN=program), self.assertRaises(RuntimeError):
                self.check(STALE)

    def test_a_handouts_model_needs_no_ovid_program_in_its_sandbox(self):
        def run_program(_limits, command, text):
            environment = {"OVID_BIN": "/missing", "TMPDIR": str(self.folder)}
            done = subprocess.run(
                command, input=text.encode(), capture_output=True, env=environment, check=False
            )
            return mock.Mock(
                outcome=mock.Mock(status=done.returncode), stdout=done.stdout, stderr=done.stderr
            )

        submission = mock.Mock(run_program=run_program, isolation=mock.Mock(python=sys.executable))
        check = confined_model.load(str(self.folder), submission).check
        self.assertEqual((check(STALE), check(CONCURRENT)), (self.check(STALE), None))
