"""Lets a lab's code import the modules of the master and the grader by their short names, such as `history`.

Release 0.2.0 had these modules in two flat folders, and teachers' labs import them from there.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable
from importlib.machinery import ModuleSpec
from types import ModuleType

_PACKAGES = {
    "ovid_master.system": "calling clock groups hosts linux listeners loopback own_program process text "
    "trace_files",
    "ovid_master.script": "faults handout_file lab_file labs promises script survey",
    "ovid_master.trace": "capture framing message_text report trace_servers trace_traffic tracing",
    "ovid_master.relay": "links relay relay_loop relay_tcp relay_udp",
    "ovid_master.virtual_time": "stepped_process virtual_time",
    "ovid_master.run": "connection grid interactive lab_run network readiness relay_control runner",
    "ovid_grader.lab": "cases chatlog_episodes chatlog_promises chatlog_scripts chatlog_timeline comparison "
    "episodes history lab_folder lab_model linearizability maelstrom_lab ranges tables",
    "ovid_grader.sandbox": "census cgroups concealment container forkserver inside isolation jail lines "
    "logs order ovid_program ports sandbox view work_folder",
    "ovid_grader.intake": "archives class_export class_roster export_formats given_submission "
    "gradescope_metadata roster_file scripts students unpacking uploads",
    "ovid_grader.judge": "cargo confined_model duration failures maelstrom_run replay run shrink silence "
    "submission traces verdict",
    "ovid_grader.report": "hidden_tests html_page progress report_files reports",
    "ovid_grader.course": "class_entries class_graders class_grades class_overview class_queue "
    "class_records class_results deadlines feedback_page gradebook",
    "ovid_grader.commands": "autograder class_options class_run handout_contents lab_check lab_choice "
    "options starters",
}
# The module behind each short name. A module that was split has all its parts here.
MODULES = {name: [f"{package}.{name}"] for package, names in _PACKAGES.items() for name in names.split()}
MODULES |= {
    "lab_lines": [*MODULES["script"], "ovid_master.script.deprecated"],
    "run": [
        "ovid_grader.judge.verdict",
        "ovid_grader.judge.tester",
        "ovid_grader.judge.script_run",
        *MODULES["run"],
    ],
    "shared": [*MODULES["calling"], *MODULES["text"]],
    "submission": ["ovid_master", *MODULES["given_submission"], *MODULES["submission"]],
}
# `shared` also had these modules as attributes.
_SHARED = (
    "faults handout_file lab_file lab_lines labs linux network own_program report script survey trace_files"
)
# The modules that have the names of each entry point.
_ENTRY_POINTS = {
    "master": (
        "ovid_master.commands",
        "main options lab_choice script_input dry_run isolation settings execution",
    ),
    "grading": (
        "ovid_grader.commands",
        "main single_run statuses call selection hidden_paths machine_features tester_settings",
    ),
}


def released_names(entry_point: str) -> Callable[[str], object]:
    """The `__getattr__` of master.py or grading.py, through which labs import the names that these files had."""
    package, parts = _ENTRY_POINTS[entry_point]

    def find(name: str) -> object:
        for part in [] if name.startswith("__") else parts.split():
            names = vars(importlib.import_module(f"{package}.{part}"))
            if name in names:
                return names[name]
        raise AttributeError(f"module {entry_point!r} has no attribute {name!r}")

    return find


def install() -> None:
    """Adds the short names to the front of `sys.path`. A lab's own folder goes before them while it is loaded."""
    sys.path_importer_cache[__file__] = _Aliases()
    if __file__ not in sys.path:
        sys.path.insert(0, __file__)


class _Aliases:
    """The finder and loader of the short names."""

    def find_spec(self, name: str, target: ModuleType | None = None) -> ModuleSpec | None:
        return ModuleSpec(name, self) if name in MODULES else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        parts = [importlib.import_module(name) for name in MODULES[module.__name__]]
        if len(parts) == 1:
            sys.modules[module.__name__] = parts[0]  # The import statement returns this entry.
            return
        for part in parts:
            vars(module).update({name: value for name, value in vars(part).items() if name[:2] != "__"})
        if module.__name__ == "shared":
            vars(module).update({name: importlib.import_module(name) for name in _SHARED.split()})
