"""Runs the model of a handout in the submission's sandbox.

A lab's model.py normally runs inside the grader. The copy in a handout may have been edited by a student, so it gets
no more rights than that student's servers.
"""

from __future__ import annotations

import base64
import json
import os
import pickle
import re
from functools import partial
from pathlib import Path

import history
import lab_model
from history import Event, History, Violation
from shared import printable
from submission import Submission

IMPORT = re.compile(rb"^\s*(?:from|import) +(\w+)", re.MULTILINE)
# Reads the modules and the history from standard input. What the model prints goes to standard error.
CHECK = """
import base64, dataclasses, json, os, pickle, sys, tempfile
modules, observed = pickle.loads(base64.b64decode(sys.stdin.read()))
sys.path.insert(0, tempfile.mkdtemp())
for name, source in modules.items():
    with open(os.path.join(sys.path[0], name), "wb") as file:
        file.write(source)
result, sys.stdout = sys.stdout, sys.stderr
import model
violation = model.check(pickle.loads(observed))
print(json.dumps(violation and dataclasses.asdict(violation)), file=result)
"""


def load(folder: str, submission: Submission) -> lab_model.Model | None:
    """The model in a handout's lab folder, or None if there is none. It generates no tests."""
    if not os.path.isfile(os.path.join(folder, lab_model.FILE)):
        return None
    modules = {}
    paths = [*Path(folder).glob(lab_model.FILES), Path(history.__file__)]
    for path in paths:
        modules[path.name] = path.read_bytes()
        # The sandbox hides the grader, so the modules that the model imports from it are sent along.
        for name in IMPORT.findall(modules[path.name]):
            module = Path(__file__).with_name(f"{name.decode()}.py")
            if module.is_file() and module not in paths:
                paths.append(module)
    return lab_model.Model(partial(_check, modules, submission), None)


def _check(modules: dict[str, bytes], submission: Submission, observed: History) -> Violation | None:
    # Only the way in uses pickle: unpickling the sandbox's output would run its code in the grader.
    request = base64.b64encode(pickle.dumps((modules, pickle.dumps(observed, 4)), 4)).decode()
    command = [submission.isolation.python, "-I", "-c", CHECK]
    finished = submission.run_program(submission.limits, command, standard_input=request)
    if finished.outcome.status != 0:
        said = finished.stderr.decode("utf-8", "replace").strip().splitlines() or ["it was stopped"]
        raise RuntimeError(printable(f"the handout's {lab_model.FILE} did not finish: {said[-1]}"))
    found = json.loads(finished.stdout)
    if found is None:
        return None
    return Violation(**{**found, "evidence": [Event(**event) for event in found["evidence"]]})
