"""The settings with which VS Code grades a handout, and attaches its debugger to a server."""

from __future__ import annotations

import json
import shlex

from ovid_master.system.debug_flags import PORT

FOLDER = ".vscode"
HOST, WORKSPACE = "127.0.0.1", "${workspaceFolder}"
WAITING_TASK = "ovid: wait for the debugger"

# This extension lets gdb fetch the program, which exists only in the grader's sandbox.
_GDB_EXTENSION = "eclipse-cdt.cdt-gdb-vscode"
_GDB = {"type": "gdbtarget", "target": {"host": HOST, "port": str(PORT)}, "cwd": WORKSPACE}
# These commands load the toolchain's printers for strings and collections.
_PRETTY = "-enable-pretty-printing"
_GO_PRINTERS = (
    "python import os; "
    "gdb.execute('source ' + os.popen('go env GOROOT').read().strip() + '/src/runtime/runtime-gdb.py')"
)
_RUST_PRINTERS = "python import gdb_lookup; gdb_lookup.register_printers(gdb.current_progspace())"
# Each language's extension, and its keys in launch.json.
_DEBUGGERS: dict[str, tuple[str, dict[str, object]]] = {
    # The engine maps the paths of a sandbox to those of the handout.
    "python": ("ms-python.debugpy", {"type": "debugpy", "connect": {"host": HOST, "port": PORT}}),
    "java": (
        "vscjava.vscode-java-pack",
        {"type": "java", "hostName": HOST, "port": PORT, "sourcePaths": [WORKSPACE]},
    ),
    "go": (_GDB_EXTENSION, {**_GDB, "initCommands": [_PRETTY, _GO_PRINTERS]}),
    "rust": (_GDB_EXTENSION, {**_GDB, "gdb": "rust-gdb", "initCommands": [_PRETTY, _RUST_PRINTERS]}),
}


def files(language: str, test: str, server: str) -> dict[str, bytes]:
    """The files by their paths; none for an unknown language. The prompts suggest `test` and `server`."""
    if language not in _DEBUGGERS:
        return {}
    extension, keys = _DEBUGGERS[language]
    configurations = [
        {"name": "ovid: debug a test", "request": "attach", **keys, "preLaunchTask": WAITING_TASK},
        {"name": "ovid: connect to a waiting run", "request": "attach", **keys},
    ]
    settings: dict[str, object] = {
        "launch": {"version": "0.2.0", "configurations": configurations},
        "tasks": _tasks(test, server, " --debugger debugpy" * (language == "python")),
        "extensions": {"recommendations": [extension]},
    }
    if extension == _GDB_EXTENSION:  # It offers breakpoints only in the languages that it lists.
        settings["settings"] = {"debug.allowBreakpointsEverywhere": True}
    return {
        f"{FOLDER}/{name}.json": f"{json.dumps(each, indent=4)}\n".encode() for name, each in settings.items()
    }


def extensions(language: str) -> list[str]:
    """The extensions that debug a language."""
    return [_DEBUGGERS[language][0]] if language in _DEBUGGERS else []


def _tasks(test: str, server: str, flags: str) -> dict[str, object]:
    watch = {
        **_task("ovid: watch", "ovid grade --watch"),
        "group": {"kind": "test", "isDefault": True},
        "isBackground": True,
    }
    grade = {**_task("ovid: grade up to the first failure", "ovid grade --fail-fast"), "group": "test"}
    pack = _task("ovid: pack the upload", "ovid grade --pack")
    wait = {
        "label": WAITING_TASK,
        "type": "shell",
        "command": "${input:command} --attach ${input:server}" + flags,
        "isBackground": True,
        # The debugger starts at `endsPattern`. A matcher must also have a pattern for problems, so this one has
        # a pattern that matches nothing.
        "problemMatcher": {
            "owner": "ovid",
            "pattern": {"regexp": "^(?!)(.)(.)(.)", "file": 1, "line": 2, "message": 3},
            "background": {"beginsPattern": "isolation: ", "endsPattern": f"{HOST}:{PORT}"},
        },
    }
    prompts = [
        (
            "command",
            "The command of one test, or of an event on its page",
            f"ovid grade -k {shlex.quote(test)}",
        ),
        ("server", "The server to debug", server),
    ]
    inputs = [
        {"id": name, "type": "promptString", "description": text, "default": default}
        for name, text, default in prompts
    ]
    return {"version": "2.0.0", "tasks": [watch, grade, pack, wait], "inputs": inputs}


def _task(label: str, command: str) -> dict[str, object]:
    return {"label": label, "type": "shell", "command": command, "problemMatcher": []}
