"""The submission under test: found, copied to a private place, built once, and laid out afresh for each test.

The folder that was handed in is only read. With namespaces or tracing it appears under its own path; without
either it is copied to a folder beside links to those neighbours that it may see, so that relative paths still work.

For `ovid test`, it is built where a host has it, in /tmp/node. Without namespaces, the hosts also have it at the path
of the build.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import stat
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace

from ovid_grader import MASTER
from ovid_grader.intake import outputs, scripts, toolchains, working_folder
from ovid_grader.judge import build_cache, cargo, go_needs, outside, overlay
from ovid_grader.judge.build_cache import BuildCache
from ovid_grader.judge.findings import BUILD_FAILED, Blame, Finding
from ovid_grader.judge.go_cache import GoCache
from ovid_grader.judge.verdict import limit_text
from ovid_grader.lab.lab_files import Files
from ovid_grader.sandbox import cgroups, concealment, container, environment, ovid_program, redaction
from ovid_grader.sandbox.installations import is_in
from ovid_grader.sandbox.isolation import Isolation, readable_by_others
from ovid_grader.sandbox.order import HOSTS_FOLDER, MIB, NODE_FOLDER, Finished, Limits, Order
from ovid_grader.sandbox.sandbox import Sandboxes
from ovid_grader.sandbox.spares import Spares
from ovid_grader.sandbox.view import OUTPUT_FOLDER, RUN_FOLDER, TooLarge, copy_tree
from ovid_grader.sandbox.work_folder import WorkFolder, remove_tree
from ovid_master.run.trials import NAMESPACES
from ovid_master.system import trace_files
from ovid_master.system.console import SOURCES_VARIABLE
from ovid_master.system.costs import Costs
from ovid_master.system.mounts import Surroundings
from ovid_master.system.text import printable

# The two trees whose large folders are kept as spares.
SOURCE, BUILT = "source", "built"
# The name of every tree that a sandbox starts in, and that of the servers' files beside a suite.
NODE, SERVERS = os.path.basename(NODE_FOLDER), "upload"
# The usual places of secrets in a home folder, which nothing in a sandbox needs.
SECRETS = [
    ".ssh",
    ".gnupg",
    ".aws",
    ".azure",
    ".kube",
    ".docker",
    ".netrc",
    ".git-credentials",
    ".config",
    ".password-store",
]
# For a foreign submission of which the caller does not say how long its build may take.
BUILD_SECONDS = 600.0
# In the output of a build that failed for want of a network.
NETWORK_WORDS = ("network", "resolve", "connect", "download", "fetch", "lookup", "unreachable", "offline")
OVID_REMARK = (
    "this submission calls ovid, which only a lab's own submissions may do (--allow-ovid permits it)"
)


class BuildFailed(Exception):
    """There is nothing to test; the text is for the student."""

    def __init__(self, text: str, blame: Blame = Blame.SUBMISSION) -> None:
        super().__init__(text)
        self.finding = Finding(BUILD_FAILED, text, blame)


@dataclass
class Submission:
    """One submission on this machine."""

    folder: str  # as it was handed in
    isolation: Isolation
    sandboxes: Sandboxes
    limits: Limits
    hidden: list[str]  # never seen by it: expected outputs, reports
    slots: int = 1
    kept_environment: list[str] = field(default_factory=list)
    programs: list[str] = field(default_factory=lambda: [scripts.PROCESS])  # that the lab's master starts
    has_stopall: bool = True
    may_use_ovid: bool = False
    has_stepper: bool = False  # whether the sandbox gets ovid, for virtual time or in place of the master
    shown: list[str] = field(default_factory=list)  # seen even inside hidden folders
    cache: BuildCache | None = None
    spares: str = ""  # with --watch: a folder that outlasts it; see spares.py
    # See the methods of `GradedLab` with these names.
    sources: list[str] = field(default_factory=list)
    supplied: Files = field(default_factory=dict)
    dropped: tuple[str, ...] = ()
    commands: str = ""
    unlisted: list[str] = field(default_factory=list)
    edited: Files = field(default_factory=dict)  # in place of its own files, for an experiment
    is_for_hosts: bool = False  # whether `ovid test` runs it
    costs: Costs | None = None  # with --costs: the sum of its runs
    test_place: str = ""  # without namespaces or tracing: the folder that each sandbox gets in turn
    # See upload_images.py.
    image_folder: str | None = None
    image_flags: list[str] = field(default_factory=list)
    work: str = ""
    path: str | None = None  # the PATH of the tests, if it is not that of the build; see runtimes.py
    notes: list[str] = field(default_factory=list)
    remarks: list[str] = field(default_factory=list)  # what may be the cause when something goes wrong

    def __post_init__(self) -> None:
        self.folder = os.path.realpath(self.folder)
        self.work_folder = WorkFolder()
        self.work = self.work_folder.path
        self.resources = contextlib.ExitStack()
        self.resources.callback(self.work_folder.close)
        # Others may pass through, to what is theirs, but not look around.
        os.chmod(self.work, 0o711)
        self.built = self.new_tree()
        self.resources.callback(self._retire, self.built, BUILT)
        self.test_place = self.test_place or os.path.join(self.work, "test")
        self.missing_compiler: str | None = None  # that the build has called, although it has not failed
        self._go_cache = ""  # the shared one, once a tree has links into it
        self.ovid = ovid_program.OvidProgram()
        redaction.learn(self.kept_environment)
        variables = self.variables()
        self.view = concealment.plan(self.folder, self.hidden, variables, self.isolation.uid is not None)
        self.view.open_up(self.shown)
        if self.may_use_ovid:
            self.ovid = ovid_program.show(self.isolation, self.work)
            # Hiding a link to the program, such as one on the PATH, would hide the program itself.
            needed = self.ovid.needed
            self.view.hidden = [path for path in self.view.hidden if os.path.realpath(path) not in needed]
        self.stepper = ovid_program.runnable(self.isolation, self.work) if self.has_stepper else ""
        self.master = self._master_folder()
        self._copies: dict[str, str] = {}  # of the shown folders that the submission's identity cannot reach
        for number, path in enumerate(self.shown if self.isolation.is_traced and self.isolation.uid else []):
            if os.path.isdir(path) and not readable_by_others(path):
                self._copies[path] = os.path.join(self.work, f"shown-{number}")
                copy_tree(path, self._copies[path], self.isolation.uid, [])
        self.memory_max = container.memory_max()
        fitting = container.fit(self.limits, self.memory_max)
        if fitting is not self.limits and self.isolation.mode != "none":
            self.notes.append(
                f"this container has {self.memory_max // MIB} MiB of memory, so a test may have "
                f"{fitting.memory_bytes // MIB} MiB (--memory-limit-mib {self.limits.memory_bytes // MIB})"
            )

    def close(self) -> None:
        """Remove everything that was laid out."""
        self.resources.close()

    @property
    def shown_folder(self) -> str:
        """Where a sandbox has the submission."""
        if self.isolation.mode == "namespaces" or self.isolation.is_traced:
            return NODE_FOLDER if self.is_for_hosts else self.folder
        return os.path.join(
            self.test_place, "place", NODE if self.is_for_hosts else os.path.basename(self.folder)
        )

    def new_tree(self) -> str:
        """The path for a folder that a sandbox can start in. No sandbox can guess it."""
        parent = os.path.join(tempfile.mkdtemp(dir=self.work), "tree")
        os.mkdir(parent)
        os.chmod(parent, 0o755)
        return os.path.join(parent, NODE)

    def build(
        self,
        limits: Limits,
        trusted: bool,
        network: bool,
        on_line: Callable[[str], None] = lambda line: None,
        is_cut_short: bool = False,
    ) -> None:
        """Copy and build, or raise BuildFailed; each line that the build prints goes to `on_line` as it comes.

        `limits.seconds` is None where the caller sets no limit: then a trusted build may take as long as it takes.
        If `is_cut_short`, the limit is the rest of --run-limit, and reaching it is not the student's fault.
        """
        self._timeout = (
            ("--run-limit", Blame.ENVIRONMENT) if is_cut_short else ("--build-limit", Blame.SUBMISSION)
        )
        limits = replace(limits, counts_cpu=not is_cut_short)
        self.build_settings = limits, network, is_cut_short
        if trusted:
            self._check_script(self.folder, "build")
            self._build_here(limits.seconds, on_line)
            self._copy(self.built, BUILT)
        elif self._needs_no_build():
            self.notes.append("build is missing, so nothing was built")
            self._copy(self.built, BUILT)
        else:
            self._build_in_sandbox(self.build_limits(), network, on_line)
        # Not before: `build` may have made them.
        for name in self._programs():
            self._check_script(self.built, name)

    def build_limits(self) -> Limits:
        """Those of a sandbox that compiles."""
        limits = self.build_settings[0]
        return container.fit(replace(limits, seconds=limits.seconds or BUILD_SECONDS), self.memory_max)

    def lend_go_cache(self, tree: str, on_line: Callable[[str], None] = lambda line: None) -> None:
        """Gives a tree with Go code a cache that has the standard library."""
        program = shutil.which("go", path=self.variables()["PATH"])
        packages, commands = go_needs.of(tree, self.commands) if program else (set(), set())
        if program is None or not packages:
            return

        def run(script: str, work: str) -> str | None:
            on_line("compiling Go's standard library for all uploads")
            order = self._order(work, self.build_limits())
            order.command, order.keep = ["/bin/sh", "-c", script], os.path.join(os.path.dirname(work), "done")
            return order.keep if self._run(order).outcome.status == 0 else None

        work, uid = self.new_tree(), self.isolation.uid
        with contextlib.suppress(OSError):
            (path := GoCache.folder(program)).mkdir(parents=True, exist_ok=True)
            can_link = self.isolation.mode == "namespaces" or uid is None or readable_by_others(str(path))
            self._go_cache = str(path) if can_link else ""
            cache = GoCache(path, uid, can_link)
            cache.extend(packages, commands, work, run)
            cache.lend(tree)
        remove_tree(os.path.dirname(work))

    @contextlib.contextmanager
    def rebuilt(self, supplied: Files, edited: Files | None = None) -> Iterator[Submission]:
        """This submission, built again with other files of the lab or of its own; or BuildFailed."""
        limits, network, is_cut_short = self.build_settings
        other = replace(self, supplied=supplied, cache=None, spares="", path=None, notes=[], remarks=[])
        other.edited = edited or self.edited
        with contextlib.closing(other):
            other.build(limits, False, network, is_cut_short=is_cut_short)
            yield other

    def _programs(self) -> list[str]:
        """What the submission must have after its build."""
        return [*self.programs, scripts.STOPALL] if self.has_stopall else self.programs

    def _needs_no_build(self) -> bool:
        """Programs that need no compiler are often handed in without a `build`, but never without `process`."""
        build, *programs = (
            scripts.locate(self.folder, self.folder, name) for name in (scripts.BUILD, *self.programs)
        )
        has_build = build is not None or scripts.BUILD in self.supplied
        return not has_build and all(program is not None for program in programs)

    def _build_in_sandbox(self, limits: Limits, network: bool, on_line: Callable[[str], None]) -> None:
        source = self.new_tree()
        self.resources.callback(self._retire, source, SOURCE)
        self._copy(source, SOURCE)
        self._check_script(source, "build")
        if self.cache:
            self.cache.restore(source, self.isolation.uid)
        self.lend_go_cache(source, on_line)
        order = self._order(source, limits)
        if order.joins_temporary:
            # The build may name its files by their real path, and those of --show by a relative one.
            order.needed.append(self.folder)
            for path in self.shown:
                if os.path.dirname(path) == os.path.dirname(self.folder) and not path.endswith(
                    ("/home", f"/{NODE}")
                ):
                    os.symlink(path, os.path.join(os.path.dirname(source), os.path.basename(path)))
        order.network = network
        if order.private and not order.surroundings and not order.shares_temporary:
            self._trace_build(order)
        order.command = [os.path.join(order.folder, "build")]
        order.keep, order.spares = self.built, self._spares(BUILT).path
        if self.cache:
            order.environment["GOCACHE"] = os.path.join(self.shown_folder, build_cache.GO)
        finished = self._run(order, on_line)
        problem = self._build_problem(finished, limits, network)
        if problem is not None:
            text, blame = problem
            raise BuildFailed("\n".join([text, *self.remarks]), blame)
        output = (finished.stdout + finished.stderr).decode(errors="replace")
        self.missing_compiler = toolchains.missing_in_output(output, self.is_installed)
        self._retire(source, SOURCE)
        if self.cache:
            self.cache.keep(self.built)
        if not os.path.islink(compiled := os.path.join(self.built, build_cache.GO)):
            remove_tree(compiled)
        # The build may have changed the lab's files.
        self._supply(self.built)

    def _trace_build(self, order: Order) -> None:
        """Landlock cannot give a build a /tmp of its own, and the machine's may have other uploads."""
        places = {path: path for path in (*order.needed, "/run/current-system")}
        order.surroundings = Surroundings(order.private, [*order.hidden, "/run"], places).to_text()
        order.stepper, order.network = self.stepper, True

    def run(
        self,
        limits: Limits,
        arguments: list[str],
        script: str,
        traces_to: str | None = None,
        relay: str = "",
        console: Sequence[int] = (),
    ) -> Finished:
        """One script against a fresh copy of what was built; with `traces_to`, the servers' traces go there.

        `relay` is the mechanism of the relay, if the run has one. `console` is for a person who debugs it.
        """
        order = self.master_order(limits)
        order.script, order.relay, order.traces = script, relay == NAMESPACES, traces_to
        order.console_descriptors = list(console)
        order.arguments = self.master_arguments(order, arguments, traces_to is not None, relay)
        return self._run(order)

    def master_order(self, limits: Limits) -> Order:
        """A sandbox for the master, which still needs its arguments and a script."""
        order = self._order(self.built, limits)
        order.master, order.stepper = os.path.join(self.master, "master.py"), self.stepper
        return order

    def master_arguments(self, order: Order, arguments: list[str], is_traced: bool, relay: str) -> list[str]:
        """Adds the options that depend on the sandbox."""
        words, temporary = ["-", "--directory", order.folder, *arguments], order.environment["TMPDIR"]
        words += ["--server-output", order.output]
        # They stay until the sandbox ends, so that they count against the disk limit.
        words += ["--server-folders", os.path.join(temporary, HOSTS_FOLDER)]
        words += ["--relay", relay] if relay else []
        words += ["--surroundings", order.surroundings] if relay and order.surroundings else []
        return words + ["--keep-capture", "--trace", os.path.join(temporary, trace_files.FOLDER)] * is_traced

    def costs_flag(self) -> list[str]:
        """For the master and for ovid's tests in virtual time."""
        return ["--costs"] if self.costs else []

    def without_costs(self, finished: Finished) -> Finished:
        """Moves the table of `--costs` from a run's output to the sum."""
        return replace(finished, stderr=self.costs.take_from(finished.stderr)) if self.costs else finished

    def run_program(self, limits: Limits, command: list[str], standard_input: str) -> Finished:
        """A program in place of the master, in a fresh copy of what was built."""
        order = self._order(self.built, limits)
        order.command, order.script = command, standard_input
        return self._run(order)

    def run_tool(self, limits: Limits, script: str, program: str) -> Finished:
        """A script in which one of the caller's programs, `$0`, reads what was built. It must respect TMPDIR."""
        order = self._order(self.built, limits)
        order.command = ["/bin/sh", "-c", script, program]
        order.needed.append(program)
        order.shares_temporary = False
        return self._run(order)

    def run_ovid(
        self,
        limits: Limits,
        arguments: Callable[[str, str, str | None], list[str]],
        traces_to: str | None,
        tree: str | None = None,
        console: Sequence[int] = (),
        variables: dict[str, str] | None = None,
        keep: str | None = None,
    ) -> Finished:
        """ovid in place of the master. `arguments` gets the folders for temporary files, servers' errors and traces.

        It starts in a copy of `tree`, or else of what was built. After a success, that copy goes to `keep`.
        """
        order = self._order(tree or self.built, limits)
        order.stepper, order.traces, temporary = self.stepper, traces_to, order.environment["TMPDIR"]
        traces = traces_to and os.path.join(temporary, trace_files.FOLDER)
        order.console_descriptors, order.keep = list(console), keep
        order.prints_result = True
        order.explains_limit = self.is_for_hosts and keep is None
        order.environment.update(variables or {})
        if console:
            order.environment[SOURCES_VARIABLE] = self.folder
        if self.image_folder:
            order.environment["XDG_CACHE_HOME"] = self.image_folder
        order.command = [self.stepper, *arguments(temporary, order.output, traces)]
        # Only the engine gives servers a /tmp of their own.
        is_real_time = "maelstrom" in order.command[1:2] and "--virtual-time" not in order.command
        order.shares_temporary |= is_real_time or "--on-linux" in order.command
        return self._run(order)

    def _master_folder(self) -> str:
        """The master's code, where the submission's identity can read it."""
        if self.isolation.mode == "namespaces" or self.isolation.uid is None or readable_by_others(MASTER):
            return MASTER
        copy = os.path.join(self.work, "master")
        copy_tree(MASTER, copy, None, [])
        os.chmod(copy, 0o755)
        return copy

    def _run(self, order: Order, on_line: Callable[[str], None] | None = None) -> Finished:
        with self.occupy(order):
            finished = self.sandboxes.run(order, on_line)
            if order.private and order.keep and finished.outcome.status == 0:
                copy_tree(order.folder, order.keep, self.isolation.uid, [])
        return self.without_costs(finished)

    @contextlib.contextmanager
    def occupy(self, order: Order) -> Iterator[None]:
        """Gives a sandbox its control groups, and afterwards removes them and its files."""
        parents = self.isolation.cgroup_parents
        order.cgroups = cgroups.create(parents, f"{cgroups.PREFIX}{os.getpid()}-{id(order)}", order.limits)
        try:
            yield
        finally:
            cgroups.remove(order.cgroups)
            if order.private:
                remove_tree(order.private)

    def _spares(self, kind: str) -> Spares:
        return Spares(self.spares and os.path.join(self.spares, kind))

    def _retire(self, tree: str, kind: str) -> None:
        """Removes a tree, but keeps its large folders if another round may follow."""
        if self.spares and os.path.isdir(tree):
            with contextlib.suppress(OSError):
                self._spares(kind).keep(tree, working_folder.generated_folders(tree))
        remove_tree(tree)

    def _copy(self, target: str, kind: str) -> None:
        source, spares = self.folder, self._spares(kind)
        try:
            unchanged = spares.unchanged(source)
            left_out = [os.path.join(source, name) for name in unchanged]
            left_out += outputs.find(source, left_out)
            left_out += [path for path in self.hidden if os.path.realpath(path) != source]
            copy_tree(source, target, self.isolation.uid, left_out, self.limits.disk_bytes)
            overlay.write(self.edited, target, self.isolation.uid)
            self.notes += scripts.repair(target, self.programs)
            spares.add_to(target, unchanged)
            self._supply(target)
        except TooLarge as error:
            raise BuildFailed(
                f"{self.folder}: {error}; the size limit for a submission is {self.limits.disk_bytes // MIB} MiB "
                "(--disk-limit-mib). Delete build outputs before submitting."
            ) from error
        except OSError as error:
            raise BuildFailed(f"the submission cannot be read: {error}", Blame.ENVIRONMENT) from error

    def _supply(self, tree: str) -> None:
        for name in self.sources:
            if scripts.locate(tree, self.folder, name) is None:
                raise BuildFailed(f"{name}: missing; a submission needs {', '.join(self.sources)}")
        kept = {*self.supplied, *self.sources, *self.programs}
        if dropped := overlay.drop(self.dropped, kept, tree):
            self.notes.append(printable(f"left out tests that are not the lab's: {scripts.listed(dropped)}"))
        if replaced := overlay.write(self.supplied, tree, self.isolation.uid):
            self.notes.append(printable(f"replaced by the lab's version: {scripts.listed(replaced)}"))

    def _check_script(self, tree: str, name: str) -> None:
        """The script is there and can start; otherwise its author is told why, and not what the kernel says."""
        path = scripts.locate(tree, self.folder, name)
        if path is None and self.missing_compiler:
            raise BuildFailed(f"build: {toolchains.explain(self.missing_compiler)}", Blame.ENVIRONMENT)
        if path is None:
            lacking = [each for each in self.unlisted if scripts.locate(tree, self.folder, each) is None]
            hint = (
                f'\n(For the teacher: to supply {", ".join(lacking)} from the lab, use "files" in lab.json.)'
            )
            raise BuildFailed(
                f"{name}: missing; a submission needs executables named "
                f"{', '.join([scripts.BUILD, *self._programs()])}{hint * bool(lacking)}"
            )
        if not is_in(path, [tree, self.folder, *self.shown, *self.ovid.needed]) and self.view.hides(path):
            raise BuildFailed(
                f"{name}: it is a link to a file outside the submission; hand in the file itself"
            )
        if not os.stat(path).st_mode & stat.S_IXUSR:
            if not scripts.is_within(path, self.work):
                raise BuildFailed(f"{path}: not executable (chmod +x {name})")
            # Archives and uploads lose the bit, and it teaches nothing about servers.
            os.chmod(path, 0o755)
            scripts.restore_helper_modes(tree, self.programs)
            self.notes.append(
                f"{name} was not executable; the grader set the bit for this run (fix it with chmod +x {name})"
            )
        if program := toolchains.missing_for_script(path, self.is_installed):
            raise BuildFailed(f"{name}: {toolchains.explain(program)}", Blame.ENVIRONMENT)
        problem = scripts.problem(path, tree, self.folder, self._environment("", "", "")["PATH"])
        if problem is not None:
            raise BuildFailed(f"{name}: {printable(problem)}")
        remark = scripts.remark(path)
        if remark is not None:
            self.remarks.append(f"{name}: {remark}")
        if not self.may_use_ovid and scripts.calls_ovid(path) and OVID_REMARK not in self.remarks:
            self.remarks.append(OVID_REMARK)
        is_alone = not self.shown and not concealment.is_example(self.folder)
        if is_alone and name not in self.supplied and scripts.leaves_its_folder(path):
            self.remarks.append(
                f"{name}: refers to ../, but files outside the submission are hidden (--show exposes them)"
            )

    def is_installed(self, program: str) -> bool:
        """Whether the submission's identity finds a program."""
        folders = self._environment("", "", "")["PATH"].split(os.pathsep)
        found = [path for folder in folders if (path := shutil.which(program, path=folder))]
        return any(self.isolation.uid is None or readable_by_others(os.path.realpath(path)) for path in found)

    def _build_here(self, limit_seconds: float | None, on_line: Callable[[str], None]) -> None:
        """The checkout's own servers: built as the caller would, with the caller's tools and caches."""

        def take(line: str) -> None:
            text = cargo.shown(line)
            if line.startswith("build: "):
                self.notes.append(line)  # what the script itself has to say is no matter of a moment
            elif text is not None:
                on_line(text)

        command = [os.path.join(self.folder, "build")]
        variables = {**ovid_program.environment(), **cargo.ENVIRONMENT}
        try:
            status, output = outside.run(command, limit_seconds, variables, folder=self.folder, on_line=take)
        except TimeoutError:
            raise self.build_timeout(limit_seconds) from None
        if status != 0:
            raise BuildFailed(f"build: {_ending(status)}\n{output}")

    def build_timeout(self, limit_seconds: float | None) -> BuildFailed:
        """The failure of a build outside the sandbox that has reached its limit."""
        option, blame = self._timeout
        return BuildFailed(f"build: timed out after {limit_seconds:g} s ({option})", blame)

    def _build_problem(self, finished: Finished, limits: Limits, network: bool) -> tuple[str, Blame] | None:
        outcome = finished.outcome
        output = outside.tail(finished.stdout + finished.stderr)
        if outcome.error is not None:
            return f"build: the sandbox failed: {outcome.error}\n{output}", Blame.ENVIRONMENT
        if outcome.limit is not None:
            option, blame = self._timeout
            text = limit_text(outcome.limit, limits, option)
            return f"build: {text}\n{output}", blame if outcome.limit == "time" else Blame.SUBMISSION
        if outcome.interrupted:
            return "build: interrupted", Blame.ENVIRONMENT
        if outcome.status != 0 and (program := toolchains.missing_in_output(output, self.is_installed)):
            return f"build: {toolchains.explain(program)}\n{output}", Blame.ENVIRONMENT
        if outcome.status != 0:
            is_cut_off = self.isolation.side_by_side() and not network
            asked_for_it = is_cut_off and any(word in output.lower() for word in NETWORK_WORDS)
            hint = "\n(The build had no network access; --build-network allows it.)" if asked_for_it else ""
            unseen = scripts.unseen_program(output)
            if unseen is not None:
                hint += f"\n({printable(unseen)} is not readable by submissions; install it for all users.)"
            return f"build: {_ending(outcome.status)}\n{output.rstrip()}{hint}", Blame.SUBMISSION
        return None

    def _order(self, tree: str, limits: Limits) -> Order:
        """What all sandboxes of this submission have in common."""
        order = Order(self.isolation.mode, self.folder, tree, limits, {}, uid=self.isolation.uid)
        order.python = self.isolation.python
        order.shares_temporary = not self.stepper or bool(self.isolation.why_no_virtual_time)
        needed = [*self.ovid.needed, *self.view.shown, *self.shown]
        needed += environment.library_folders()
        needed += [] if self.isolation.side_by_side() else [self.folder]
        needed += [self.image_folder] if self.image_folder else []
        has_go_cache = os.path.isdir(os.path.join(tree, build_cache.GO))
        needed += [self._go_cache] if self._go_cache and has_go_cache else []
        order.hidden, order.needed = self._hidden(), [*needed, self.master, *self._copies.values()]
        if self.isolation.mode == "namespaces":
            order.environment = self._environment("/tmp/home", RUN_FOLDER, "/tmp")
            order.folder, order.joins_temporary = self.shown_folder, self.is_for_hosts
        else:
            self._lay_out(order, tree)
        if has_go_cache:
            order.environment["GOCACHE"] = os.path.join(self.shown_folder, build_cache.GO)
        order.output = os.path.join(order.private, "output") if order.private else OUTPUT_FOLDER
        if self.isolation.is_traced:
            places = {path: self._copies.get(path, path) for path in [*needed, "/run/current-system"]}
            order.stepper = self.stepper
            order.surroundings = Surroundings(
                self.folder, [*order.hidden, "/run", "/dev/mqueue"], places
            ).to_text()
        # A control group counts exactly; the limit of an identity is second best.
        if self.isolation.mode != "none" and not self.isolation.cgroup_parents:
            others = limits.threads * (self.slots - 1)
            order.uid_processes = limits.threads + others + _threads_of_identity(self.isolation.uid)
        return order

    def _hidden(self) -> list[str]:
        home = os.path.expanduser("~")
        secrets = [os.path.join(home, name) for name in SECRETS]
        hidden = [*self.hidden, *self.view.hidden, self.work, *secrets]
        # Other graders keep their students' files beside this one's, and TMPDIR may be anywhere.
        temporary = os.path.dirname(self.work)
        hidden += [] if self.view.hides(temporary) else [temporary]
        return [path for path in hidden if path not in self.shown]

    def _lay_out(self, order: Order, tree: str) -> None:
        """Without namespaces: a folder of the test's own, with the submission and the neighbours that it may see."""
        # Without tracing, a test must have the path of the build, which may have stored it.
        is_unique = self.isolation.is_traced
        private = tempfile.mkdtemp(prefix="test-", dir=self.work) if is_unique else self.test_place
        place = os.path.join(private, "place")
        os.makedirs(place)
        for folder in (private, place):
            os.chmod(folder, 0o755)
        name = os.path.basename(self.shown_folder)
        parent = os.path.dirname(self.folder)
        shown = [path for path in (*self.view.shown, *self.shown) if path.startswith(f"{parent}/")]
        neighbours = {os.path.relpath(path, parent).partition(os.sep)[0] for path in shown}
        own_names = {name, os.path.basename(self.folder)}
        if os.path.isdir(servers := os.path.join(os.path.dirname(tree), SERVERS)):
            copy_tree(servers, os.path.join(place, SERVERS), self.isolation.uid, [])
            own_names.add(SERVERS)
        for neighbour in sorted(neighbours - own_names):
            os.symlink(os.path.join(parent, neighbour), os.path.join(place, neighbour))
        for path in self.shown:
            # A lab's wrong submissions run its reference solution, two folders up.
            home, folder = os.path.split(path)
            if home == os.path.dirname(parent) and folder in ("reference", "solution"):
                copy_tree(path, os.path.join(private, folder), self.isolation.uid, [])
        order.folder = os.path.join(place, name)
        copy_tree(tree, order.folder, self.isolation.uid, [])
        own = [os.path.join(private, folder) for folder in ("output", "home", "run", "tmp")]
        for folder in own:
            os.mkdir(folder)
            if self.isolation.uid is not None:
                os.chown(folder, self.isolation.uid, self.isolation.uid)
        order.private = private
        order.environment = self._environment(*own[1:])

    def variables(self) -> dict[str, str]:
        """The environment, without the folders of one test."""
        kept = environment.for_submission(
            [*self.kept_environment, *["OVID_SERVER_FLAGS"] * self.may_use_ovid]
        )
        kept.update(self.ovid.environment)
        # Wherever this Python is, a submission written in Python finds one.
        kept["PATH"] = self.path or os.pathsep.join([kept["PATH"], os.path.dirname(self.isolation.python)])
        toolchains = os.environ.get("RUSTUP_HOME", os.path.expanduser("~/.rustup"))
        if os.path.isdir(toolchains):
            kept["RUSTUP_HOME"] = toolchains
        # Go programs of before 2021 often have no go.mod; with one, this changes nothing.
        kept.setdefault("GO111MODULE", "auto")
        return kept

    def _environment(self, home: str, run: str, temporary: str) -> dict[str, str]:
        return {
            **self.variables(),
            "HOME": home,
            "TMPDIR": temporary,
            "OVID_RUN_DIR": run,
            "PYTHONDONTWRITEBYTECODE": "1",
        }


def _ending(status: int | None) -> str:
    """How a build ended that did not end well."""
    return f"exit status {status}" if status is None or status >= 0 else f"killed by signal {-status}"


def _threads_of_identity(uid: int | None) -> int:
    """What the identity that the submission will have runs already, outside of any sandbox."""
    if uid is not None or sys.platform != "linux":
        return 0 if uid is not None else 400
    from ovid_grader.sandbox import census

    own = os.getuid()
    return sum(process.threads for process in census.processes() if process.uid == own) + 50
