"""What a program in virtual time gets for `import pdb`: the real module, with its prompt on ovid's terminal.

It also starts debugpy on request. `python.rs` is the other side. It runs in the program's own Python, from 3.6 on.
"""

# It wraps private functions whose signatures differ between versions.
# ruff: noqa: ANN401
# Its own imports must leave no trace either.
# ruff: noqa: E402

import sys

_programs_modules, _spares_bytecode = set(sys.modules), sys.dont_write_bytecode
sys.dont_write_bytecode = True

import importlib.machinery
import io
import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_MAGIC = -0x6F766964
_HAS_TERMINAL, _ANNOUNCE, _PRINT, _QUIT, _SKIPPED = range(5)
_STOP, _RESUME, _STARTING, _SERVING, _FAILED, _IMPORTED, _IMPORTING = range(5, 12)
_CHUNK_BYTES = 1 << 15
# A program may catch bdb's exception, and readline must not install its signal handler twice.
_SHARED_MODULES = {"bdb", "readline"}
# The modules that pdb needs, beyond those that the program had.
_dependencies = {"rlcompleter"}


def _request(kind: int, data: "bytes | None" = None) -> bool:
    """Returns whether the stepper has granted the request."""
    try:
        if data is None:
            os.setpriority(_MAGIC, kind, 0)
        else:
            os.write(_MAGIC, bytes([kind]) + data)
    except OSError:
        return False
    return True


def _outside_time(function: "Any") -> "Any":
    """Makes a function count as the debugger's work, which is no part of the run."""

    def call(*arguments: "Any", **keywords: "Any") -> "Any":
        is_outermost = _request(_STOP)
        try:
            return function(*arguments, **keywords)
        finally:
            if is_outermost:
                _request(_RESUME)

    return call


def _forget_imports(before: "set[str]") -> None:
    """An import takes virtual time, so the program must still have to import the modules that pdb has loaded.

    They stay if something else may use them: another thread, or a module that a person has imported.
    """
    added = set(sys.modules) - before - _SHARED_MODULES
    if added <= _dependencies and not sys.modules["_thread"]._count():
        for name in added:
            del sys.modules[name]


def _without_trace(function: "Any") -> "Any":
    """Keeps a function's imports and locks from changing the run. This needs no terminal."""

    def call(*arguments: "Any", **keywords: "Any") -> "Any":
        is_outermost = _request(_IMPORTING)
        before, spares_bytecode = set(sys.modules), sys.dont_write_bytecode
        sys.dont_write_bytecode = True
        try:
            return function(*arguments, **keywords)
        finally:
            sys.dont_write_bytecode = spares_bytecode
            _forget_imports(before)
            if is_outermost:
                _request(_IMPORTED)

    return call


class _Terminal(io.TextIOBase):
    """ovid's terminal, for the thread that creates it. The other threads keep the program's stream."""

    encoding = "utf-8"

    def __init__(self, stream: "Any") -> None:
        self.stream = stream
        self.current_thread = sys.modules["_thread"].get_ident
        self.thread = self.current_thread()

    def __getattr__(self, name: str) -> "Any":
        return getattr(self.stream, name)

    def write(self, text: str) -> "Any":
        if self.current_thread() != self.thread:
            return self.stream.write(text)
        data = text.encode(errors="backslashreplace")
        for start in range(0, len(data), _CHUNK_BYTES):
            _request(_PRINT, data[start : start + _CHUNK_BYTES])
        return len(text)

    def flush(self) -> None:
        if self.current_thread() != self.thread:
            self.stream.flush()

    def readline(self, size: "Any" = -1) -> "Any":
        if self.current_thread() != self.thread:
            return self.stream.readline(size)
        return os.read(_MAGIC, _CHUNK_BYTES).decode(errors="replace") if _request(_HAS_TERMINAL) else ""


def _has_own_input(debugger: "Any") -> bool:
    """Whether the program has given pdb a socket, a script or a terminal to read."""
    stream = sys.stdin if debugger.use_rawinput else debugger.stdin
    if stream is None or isinstance(stream, _Terminal) or getattr(stream, "closed", False):
        return False
    try:
        return bool(stream.fileno() != 0) or os.isatty(0)
    except (AttributeError, OSError):
        return True


def _adapt_pdb(pdb: "Any") -> None:
    set_trace, interaction = pdb.set_trace, pdb.interaction
    skipped = set()

    def is_skipped(frame: "Any") -> bool:
        if _request(_HAS_TERMINAL):
            return False
        place = f"{os.path.basename(frame.f_code.co_filename)}:{frame.f_lineno}" if frame else "an exception"
        if place not in skipped:
            skipped.add(place)
            _request(_SKIPPED, os.fsencode(place))
        return True

    def begin(self: "Any", frame: "Any" = None, **keywords: "Any") -> None:
        frame = frame or sys._getframe(1)
        if _has_own_input(self) or not is_skipped(frame):
            set_trace(self, frame, **keywords)

    @_outside_time
    @_without_trace
    def prompt(self: "Any", frame: "Any", traceback: "Any") -> None:
        def leave(_: str) -> "Any":
            _request(_QUIT)
            self.clear_all_breaks()
            return self.do_continue("")

        # Quitting would raise an exception in the server, and Ctrl-C goes to ovid.
        self.do_q = self.do_quit = self.do_exit = self.do_EOF = leave
        self.nosigint = True
        streams = sys.stdin, sys.stdout, sys.stderr, self.stdin, self.stdout
        sys.stdin, sys.stdout, sys.stderr, self.stdin, self.stdout = map(_Terminal, streams)
        try:
            _request(_ANNOUNCE)
            interaction(self, frame, traceback)
        finally:
            sys.stdin, sys.stdout, sys.stderr, self.stdin, self.stdout = streams

    def interact(self: "Any", frame: "Any", traceback: "Any") -> None:
        if _has_own_input(self):
            interaction(self, frame, traceback)
        elif is_skipped(frame):
            self.set_continue()
        else:
            prompt(self, frame, traceback)

    def message(self: "Any", *text: "Any", **keywords: "Any") -> None:
        """pdb announces calls and returns before it prompts, and standard output may be the protocol."""
        stream = self.stdout if _has_own_input(self) else _Terminal(self.stdout)
        print(*text, file=stream, **keywords)

    pdb.set_trace, pdb.interaction, pdb.message = begin, interact, message
    pdb.__init__, pdb.reset = _without_trace(pdb.__init__), _without_trace(pdb.reset)


def _start_pdb() -> None:
    def finish_import(frame: "Any", event: str, argument: "Any") -> "Any":
        """Python has imported `warnings` only for pdb. That is over when it turns to another module."""
        if frame.f_code.co_name != "_find_and_load" and frame.f_globals.get("__name__") != "__main__":
            return None
        if not sys.warnoptions:
            sys.modules.pop("warnings", None)
        _request(_IMPORTED)
        sys.settrace(watch)
        return watch(frame, event, argument)

    def watch(frame: "Any", _event: str, _argument: "Any") -> "Any":
        if frame.f_globals.get("__name__") != "__main__":
            return None
        sys.settrace(None)
        debugger = globals()["Pdb"]()
        if _request(_HAS_TERMINAL):
            debugger.set_trace(frame)
        return frame.f_trace

    _request(_IMPORTING)
    sys.settrace(finish_import)


def _import_debugpy() -> "Any":
    """Also finds it under `python -S`. The program's files must not replace the modules that it imports."""
    site = importlib.import_module("site")
    path = sys.path[:]
    has_own_folder = not (sys.flags.isolated or getattr(sys.flags, "safe_path", False))
    sys.path[:] = [*path[has_own_folder:], site.getusersitepackages(), *site.getsitepackages()]
    try:
        importlib.import_module("debugpy.server")
        return sys.modules["debugpy"]
    finally:
        sys.path[:] = path


@_outside_time
def _listen(port: int) -> None:
    # The agent's threads have a clock that is ahead, by which every evaluation seems slow.
    os.environ.update(PYDEVD_DISABLE_FILE_VALIDATION="1", PYDEVD_WARN_EVALUATION_TIMEOUT="1e9")
    debugpy = _import_debugpy()
    debugpy.configure(subProcess=False)
    pydevd: Any = sys.modules["pydevd"]
    pydevd.PyDB.do_wait_suspend = _outside_time(pydevd.PyDB.do_wait_suspend)
    pydevd.PyDBDaemonThread.start = _outside_time(pydevd.PyDBDaemonThread.start)
    _request(_STARTING)
    debugpy.listen(("127.0.0.1", port), in_process_debug_adapter=True)
    # The program may try to start the agent too.
    debugpy.listen = debugpy.connect = debugpy.wait_for_client = lambda *_, **__: ("127.0.0.1", port)
    # A child has none of the agent's threads, so nothing could resume it.
    os.register_at_fork(after_in_child=lambda: setattr(pydevd.get_global_debugger(), "pydb_disposed", True))


def _start_debugpy(port: int) -> None:
    """Waits until the program is about to run, since the agent's threads cannot work during this import."""
    events = {"cpython.run_file", "cpython.run_module", "cpython.run_command", "cpython.run_stdin"}

    def watch(event: str, _arguments: "Any") -> None:
        if event not in events:
            return
        events.clear()
        try:
            _listen(port)
        except Exception as error:
            advice = f"Install it with `{sys.executable} -m pip install -U debugpy`, or call breakpoint()"
            _request(_FAILED, os.fsencode(f"debugpy cannot be loaded ({error}). {advice}"))
        else:
            _request(_SERVING, b"")

    if hasattr(sys, "addaudithook"):
        sys.addaudithook(watch)
    else:
        _request(_FAILED, b"debugpy needs Python 3.8 or later. Call breakpoint() instead")


def _start_agent() -> None:
    """The stepper asks for one with an option that names a category of warnings in this module."""
    for index, option in enumerate(sys.warnoptions):
        if option.startswith("ignore::pdb.ovid_"):
            name = option.partition(".")[2]
            globals()[name] = type(name, (Warning,), {})
            # Child processes get these options, and Python is still iterating over the list.
            sys.warnoptions = sys.warnoptions[:index] + sys.warnoptions[index + 1 :]
            if name == "ovid_pdb":
                _start_pdb()
            else:
                _start_debugpy(int(name.rpartition("_")[2]))


try:
    _code: "Any" = importlib.machinery.SourceFileLoader("pdb", __file__).get_code("pdb")
    if __name__ != "__main__":
        exec(_code)
        _dependencies.update(set(sys.modules) - _programs_modules)
        if not any(it.startswith("ignore::pdb.ovid_debugpy") for it in sys.warnoptions):
            _forget_imports(_programs_modules)
finally:
    sys.dont_write_bytecode = _spares_bytecode
    _request(_IMPORTED)
if __name__ == "__main__":
    exec(_code)
else:
    _adapt_pdb(globals()["Pdb"])
    _start_agent()
