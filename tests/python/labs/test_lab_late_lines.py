"""A teacher can give a suite's lab a counted search with threads that are late at one line."""

import json

from suite_lab_support import CLOCK, CLOCK_TESTS, LATER, WithSuiteLab, needs
from systems import CHECKOUT

DESKS = CHECKOUT / "tests/systems/late"
STALE = (DESKS / "desk.go").read_text()
FIXED = STALE.replace('os.Getenv("FIXED") != ""', 'os.Getenv("FIXED") == ""')


@needs("go")
class LateTries(WithSuiteLab):
    def make_lab(self, **keys):
        settings = {"sources": ["desk.go"], "tests": ["TestOnlyTheDeskOnDutyIssuesTickets"], **keys}
        self.make(
            {
                "build": "#!/bin/sh\ngo test -c -vet=off -o desk.test\n",
                "system.toml": '[test]\nsuite = "./desk.test -test.v"\n',
                "lab.json": json.dumps(settings),
                **{name: (DESKS / name).read_text() for name in ("go.mod", "desk_test.go")},
            }
        )

    def test_a_stale_check_costs_points_only_if_the_lab_asks_and_lateness_never_does(self):
        self.make_lab()
        self.expect_virtual({"desk.go": STALE}, ["correct"])
        self.make_lab(**{"late tries": 12})
        self.expect_virtual({"desk.go": STALE}, ["wrong"])
        self.assertIn("wrong: a ticket from a desk that is off duty", self.said)
        self.expect_virtual({"desk.go": FIXED}, ["correct"])

    def test_a_shared_run_cannot_have_tries(self):
        settings = {"sources": ["clock.py"], "tests": [LATER], "late tries": 12, "together": True}
        suite = 'test.suite = "python3 -m unittest"'
        self.make({"system.toml": suite, "lab.json": json.dumps(settings), "test_clock.py": CLOCK_TESTS})
        self.expect({"clock.py": CLOCK}, ["not run"])
        self.assertIn('"late tries" in lab.json needs tests that run alone', self.said)
