"""Builds: what they say while they run, how long they may take, and how they fail."""

from __future__ import annotations

import contextlib

import packages  # noqa: F401
from grading_support import SERVE, WithFolder, write_submission

from ovid_grader.judge.submission import BuildFailed, Submission
from ovid_grader.sandbox.isolation import Isolation
from ovid_grader.sandbox.order import Limits
from ovid_grader.sandbox.sandbox import Sandboxes

# Prints what cargo does when it is asked for its progress and nobody watches, and nothing without that.
CARGO = """
[ "$CARGO_TERM_PROGRESS_WHEN" = always ] && [ "$CARGO_TERM_PROGRESS_WIDTH" -ge 80 ] || exit 9
bar() { printf '%12s [%-26s] %s\\r' "$1" "$2" "$3" >&2; }
bar Fetch '======>' ' 25.00%, 1.50MiB/s'
printf ' Downloading crates ...\\n  Downloaded syn v2.0.1\\n   Compiling syn v2.0.1\\n' >&2
bar Building '>' '0/93: syn'
bar Building '=========>' '37/93: syn, quote(build)'
printf '   Compiling quote v1.0.1\\n' >&2
bar '' '========================>' 92/93
"""


class Building(WithFolder):
    """Builds without a whole grader around them."""

    def build(self, script: str, trusted: bool, seconds: float | None = None) -> list[str]:
        """What was said while the script ran; whatever it waits for is there once it has said `ready`."""
        folder = write_submission(self.folder / "submission", SERVE, build=script)
        said: list[str] = []

        def on_line(line: str) -> None:
            said.append(line)
            if line == "ready":
                (self.folder / "heard").touch()

        submission = Submission(str(folder), Isolation("none"), Sandboxes(), Limits(), [])
        self.notes = submission.notes
        with contextlib.closing(submission):
            submission.build(Limits(seconds=seconds), trusted, False, on_line)
        return said

    def test_each_line_is_told_while_the_build_still_runs(self) -> None:
        wait = f"for i in $(seq 600); do [ -e {self.folder}/heard ] && exit 0; sleep 0.05; done; exit 3"
        for trusted in (True, False):
            with self.subTest(trusted=trusted):
                said = self.build(f"printf 'one\\rtwo\\n\\033[2J\\nready\\n'; {wait}", trusted)
                self.assertEqual(said, ["one", "two", "\\u{1b}[2J", "ready"])
                (self.folder / "heard").unlink()

    def test_a_trusted_build_has_only_the_callers_limit(self) -> None:
        self.assertEqual(self.build("echo fine", trusted=True, seconds=None), ["fine"])
        with self.assertRaisesRegex(BuildFailed, r"timed out after 0\.5 s \(--build-limit\)"):
            self.build("sleep 60", trusted=True, seconds=0.5)

    def test_who_stays_in_the_background_does_not_hold_up_a_trusted_build(self) -> None:
        self.assertEqual(self.build("sleep 60 & echo fine", trusted=True), ["fine"])

    def test_cargo_is_asked_how_far_it_is(self) -> None:
        self.assertEqual(
            self.build(CARGO, trusted=True),
            [
                "Fetch 25.00%, 1.50MiB/s",
                "Downloading crates ...",
                "Downloaded syn v2.0.1",
                "building 0 of 93: syn",
                "building 37 of 93: syn, quote(build)",
                "building 92 of 93",
            ],
        )

    def test_bars_do_not_take_the_place_of_errors(self) -> None:
        bars = "for i in $(seq 2000); do bar Building '==>' \"$i/9999: syn\"; done"
        with self.assertRaises(BuildFailed) as caught:
            self.build(f"{CARGO}\necho 'error: no such thing'\n{bars}\necho '  --> main.rs'; exit 101", True)
        self.assertRegex(
            str(caught.exception), "exit status 101\n(.*\n)*error: no such thing\n  --> main.rs$"
        )
        self.assertNotIn("[=", str(caught.exception))

    def test_what_the_build_of_this_checkout_says_itself_stays(self) -> None:
        said = (
            "build: the servers are those of /usr/bin/ovid; cargo build --release makes this checkout's own"
        )
        self.assertEqual(self.build(f'echo "{said}" >&2', trusted=True), [])
        self.assertEqual(self.notes, [said])

    def test_a_build_that_is_killed(self) -> None:
        for trusted in (True, False):
            with (
                self.subTest(trusted=trusted),
                self.assertRaisesRegex(BuildFailed, "^build: killed by signal 15\n"),
            ):
                self.build("kill -TERM $$", trusted)

    def test_a_failed_build_cannot_command_the_terminal(self) -> None:
        for trusted in (True, False):
            with self.subTest(trusted=trusted), self.assertRaises(BuildFailed) as caught:
                self.build("printf 'so: \\033]0;title\\007\\n'; exit 4", trusted)
            self.assertIn("exit status 4\nso: \\u{1b}]0;title\\u{7}", str(caught.exception))
