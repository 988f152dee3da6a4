"""Lays out the folders in which `ovid test` runs the tests of one submission.

The suite and the servers get separate folders, unless the suite itself runs the student's code. The files of hidden
tests are only in the sandboxes of hidden tests, whose output no student sees.
"""

from __future__ import annotations

import os
import re
import threading

from ovid_grader.judge import overlay
from ovid_grader.judge.submission import SERVERS, BuildFailed, Submission
from ovid_grader.lab import suite_autograder
from ovid_grader.lab.lab_files import File, Files
from ovid_grader.lab.system_lab import SystemLab
from ovid_grader.sandbox.system_results import STORE
from ovid_grader.sandbox.view import copy_tree
from ovid_grader.sandbox.work_folder import remove_tree

# `ovid test` compiles for these commands.
COMPILER = re.compile(r"\b(go|cargo)( +\+\S+)? +test\b")


class Trees:
    """The suite's folder for the visible tests, and the one for the hidden tests."""

    def __init__(self, lab: SystemLab, submission: Submission) -> None:
        self._lab, self._submission = lab, submission
        self._lock = threading.Lock()
        self._trees: dict[bool, str | BuildFailed] = {}

    def get(self, has_hidden_files: bool) -> str | BuildFailed:
        """The servers' files are beside the folder."""
        with self._lock:
            if has_hidden_files not in self._trees:
                try:
                    self._trees[has_hidden_files] = self._lay_out(has_hidden_files)
                except BuildFailed as failure:
                    self._trees[has_hidden_files] = failure
            return self._trees[has_hidden_files]

    def _lay_out(self, has_hidden_files: bool) -> str:
        lab, submission, uid = self._lab, self._submission, self._submission.isolation.uid
        files = lab.files | lab.hidden_files if has_hidden_files else lab.files
        files = {name: file for name, file in files.items() if not lab.images.is_archived(name)}
        suite = submission.new_tree()
        if lab.has_gradescope_folders():
            self._fill_as_gradescope(suite, files)
        else:
            self._fill(suite, files, has_hidden_files)
        overlay.write(lab.tools(), suite, uid)
        systems = sorted(lab.systems() & files.keys())
        if re.search(r"\bgo\b", lab.commands()) or any(map(_calls_go, files.values())):
            submission.lend_go_cache(suite)
        for system in systems:
            if COMPILER.search(files[system].text):
                suite = self._compiled(suite, system)
        if any(lab.outline(system, files).has_servers() for system in systems):
            servers = os.path.join(os.path.dirname(suite), SERVERS)
            copy_tree(submission.built, servers, uid, [])
            overlay.write(lab.for_servers(files), servers, uid)
        return suite

    def _fill(self, suite: str, files: Files, has_hidden_files: bool) -> None:
        lab, submission, uid = self._lab, self._submission, self._submission.isolation.uid
        if lab.is_shared and has_hidden_files:
            # The build may compile the suite.
            with submission.rebuilt(files) as other:
                copy_tree(other.built, suite, uid, [])
        elif lab.is_shared:
            copy_tree(submission.built, suite, uid, [])
        if lab.is_shared and any(b"pytest" in file.data for file in files.values()):
            overlay.disable_pytest_settings({*files, *lab.required()}, suite)
        overlay.write(suite_autograder.in_one_folder(files, submission.shown_folder), suite, uid)
        if lab.is_autograder():
            overlay.make_folder(suite_autograder.RESULTS, suite, uid)

    def _fill_as_gradescope(self, suite: str, files: Files) -> None:
        lab, submission, uid = self._lab, self._submission, self._submission.isolation.uid
        if lab.is_shared:
            copy_tree(submission.built, os.path.join(suite, suite_autograder.SUBMISSION), uid, [])
        for name in (suite_autograder.SUBMISSION, suite_autograder.RESULTS):
            overlay.make_folder(name, suite, uid)
        overlay.write(suite_autograder.in_folders(files, lab.systems(), submission.shown_folder), suite, uid)

    def _compiled(self, suite: str, system: str) -> str:
        """The folder with the compiler's results, so that no test compiles again. Each test reports a failure."""
        submission = self._submission
        compiled = submission.new_tree()
        words = ["test", system, "--for-grader", "--only-compile", "--no-build", *submission.image_flags]
        finished = submission.run_ovid(
            submission.build_limits(),
            lambda temporary, *_: [*words, f"--store={temporary}/{STORE}"],
            None,
            suite,
            keep=compiled,
        )
        is_compiled = finished.outcome.status == 0 and not finished.outcome.error and os.path.isdir(compiled)
        remove_tree(suite if is_compiled else compiled)
        return compiled if is_compiled else suite


def _calls_go(file: File) -> bool:
    return file.data.startswith(b"#!") and re.search(r"\bgo +(build|run|test)\b", file.text) is not None
