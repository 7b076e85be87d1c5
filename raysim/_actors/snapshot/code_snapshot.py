"""Captures the user's code and environment at the start of a job, and applies them in the job's other processes.

The job runs within ``taken``. It sends each process one value ``attach_job_snapshot``, and that process makes its calls
within ``job_call_context``.
"""

from __future__ import annotations

import contextlib
import functools
import gc
import importlib
import logging
import operator
import os
import secrets
import sys
import warnings
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar, cast

from raysim._actors.snapshot import print_forwarding, variable_paths
from raysim._clients.hardware import torch_settings
from raysim._clients.hardware.malloc_tuning import release_memory_if_grown
from raysim._core.files import job_input_cache, path_fields
from raysim._core.files.job_input_cache import Changed, JobInputCache
from raysim._core.machine import flush_open_files
from raysim._core.plugin import Plugin
from raysim._core.user_code import environment_variable_reads
from raysim._core.user_code.code_digests import keep_first_records
from raysim._core.user_code.fingerprint import cache_array_fingerprints
from raysim._core.user_code.record_comparison import ACCEPT, REPLAY
from raysim._core.user_code.source_snapshot import FrozenModuleSources
from raysim._core.user_code.user_error_tracebacks import keep_tracebacks_picklable
from raysim._core.warning_categories import ReproducibilityWarning, WarningRecord

if TYPE_CHECKING:
    from raysim._actors.snapshot.send_module_variables import ModuleVariables

Method = TypeVar("Method", bound=Callable[..., Any])
CHANGED = (
    "{} changed during the job, and only the process that changed it sees the new value. If results depend on it, "
    "keep it in client.state or pass it as an argument."
)


class JobSnapshot:
    """The user's code that an object leads to, and the surroundings of that code."""

    def __init__(self) -> None:
        self.name = secrets.token_hex(8)
        self.sources = FrozenModuleSources()
        self.variables: ModuleVariables | None = None
        self.inputs: JobInputCache | None = None
        self.environment: dict[str, str] = {}
        self.hostname = os.uname().nodename
        self.folder = ""
        with contextlib.suppress(FileNotFoundError):  # a notebook can outlive its working folder
            self.folder = os.getcwd()
        self.arguments = list(sys.argv)
        self.path = [os.path.normpath(os.path.join(self.folder, folder)) for folder in sys.path]
        self.log_level = logging.root.level
        self.torch_settings = torch_settings.read_settings()
        self.shows_prints = False

    def settings(self) -> dict[variable_paths.Place, Any]:
        """Return the numbers and strings that this process has now in the variables that the user's functions name."""
        found: dict[variable_paths.Place, Any] = {}
        for module, name in self.sources.variables():
            found.update(
                variable_paths.iter_scalar_settings(
                    (module, name), variable_paths.variable_value_at_path((module, name))
                )
            )
        return found


@dataclass
class _ProcessJobState:
    """This process's part in a job."""

    snapshot: JobSnapshot
    held: contextlib.ExitStack = field(default_factory=contextlib.ExitStack)
    settings: dict[variable_paths.Place, Any] = field(default_factory=dict)
    unlike: list[str] = field(default_factory=list)
    refusal: str = ""

    def install_source_import_hook(self) -> None:
        sys.meta_path.insert(0, self.snapshot.sources)
        self.held.callback(sys.meta_path.remove, self.snapshot.sources)


_STARTED: ContextVar[_ProcessJobState | None] = ContextVar("started", default=None)
_joined: _ProcessJobState | None = None  # for all threads of an actor


def job_has_user_code() -> bool:
    """Return whether this thread works for a job with code of the user's."""
    job = _STARTED.get() or _joined
    return bool(job and job.snapshot.sources.words)


def current_sources() -> FrozenModuleSources:
    """Return the user's modules in the job that this thread works for."""
    job = _STARTED.get() or _joined
    return job.snapshot.sources if job else FrozenModuleSources()


def unsynced_variable_names() -> list[str]:
    """Return the variables of the job that this process could not get when it joined."""
    return _joined.unlike if _joined else []


def variable_mismatch_warnings() -> list[WarningRecord]:
    """Return warnings on variables that differ in this process from those that the job began with."""
    job = _STARTED.get() or _joined
    if job is None:
        return []
    now = job.snapshot.settings() if job.settings else {}
    changed = {place[:2] for place, then in job.settings.items() if repr(now.get(place, then)) != repr(then)}
    texts = [
        f"{name} cannot be sent to other processes, which use the value that an import gives it. If results depend "
        "on it, set it in its module."
        for name in job.unlike
    ] + [CHANGED.format(name) for name in sorted(map(variable_paths.name_of, changed))]
    return [WarningRecord.of(text, ReproducibilityWarning) for text in texts]


# ---- the job's own process -------------------------------------------------------------------------------------------


@contextlib.contextmanager
def taken(root: object, is_single: bool = False) -> Iterator[JobSnapshot]:
    """Be a job within the context.

    Args:
        root: holds the job's experiments.
        is_single: it is one run, which reads its data once, and may be part of the job around it.
    """
    snapshot = JobSnapshot()
    objects = snapshot.sources.collect(root)
    outer = _STARTED.get()
    if is_single and outer and snapshot.sources.used <= outer.snapshot.sources.words:
        yield outer.snapshot
        return
    snapshot.environment = environment_variable_reads.referenced_env_variables(snapshot.sources.words)
    snapshot.environment |= {name: os.environ[name] for name in (ACCEPT, REPLAY) if name in os.environ}
    job = _ProcessJobState(snapshot)
    with job.held as held:
        job.install_source_import_hook()
        held.callback(_STARTED.reset, _STARTED.set(job))
        if not is_single:
            snapshot.inputs = held.enter_context(
                job_input_cache.cache_job_inputs(_input_files_of_plugins(objects))
            )
            held.enter_context(cache_array_fingerprints())
            held.enter_context(keep_first_records())
            job.settings = snapshot.settings()
        del objects
        yield snapshot
        for record in variable_mismatch_warnings():
            record.warn(stacklevel=4)


def with_job_snapshot(method: Method) -> Method:
    """Decorate a method that runs a job, whose experiments its arguments hold; functions among them do not count."""

    @functools.wraps(method)
    def run(*arguments: Any, **named: Any) -> Any:
        with release_memory_if_grown(), taken([each for each in arguments if not callable(each)]):
            return method(*arguments, **named)

    return cast("Method", run)


def _input_files_of_plugins(objects: list[Any]) -> list[Path]:
    paths = {
        path
        for each in objects
        if Plugin in type(each).__mro__
        for path in path_fields.paths_in_experiment(each)
    }
    files = []
    for path in paths:
        with contextlib.suppress(OSError, ValueError):  # the runs report it
            files += path_fields.matching_paths(os.path.expanduser(path))
    return files


def attach_job_snapshot(value: Any, on_ray: bool = True) -> Any:
    """Wrap a value, so that a process joins this thread's job before it unpickles the value."""
    job = _STARTED.get() or _joined
    if job is None:
        return value
    snapshot = job.snapshot
    _variables_to_send(snapshot)
    if job is not _joined and not job.settings:  # a single run, whose actors will miss the program's changes
        job.settings = snapshot.settings()
    if on_ray and job is not _joined and job_has_user_code() and not snapshot.shows_prints:
        snapshot.shows_prints = job.held.enter_context(print_forwarding.shown(snapshot.name))
    return _CallOnUnpickle(
        operator.getitem, ((_CallOnUnpickle(_apply_job_snapshot, (snapshot, on_ray)), value), 1)
    )


def variable_path_finder() -> Callable[[Any], variable_paths.Place | None] | None:
    """Return ``ModuleVariables.variable_path_finder`` of this thread's job; None if that sends no variables."""
    job = _STARTED.get() or _joined
    variables = job and _variables_to_send(job.snapshot)
    return variables.place_finder() if variables else None


def _variables_to_send(snapshot: JobSnapshot) -> ModuleVariables | None:
    """Return the variables to send. A job in one process does not pay for them."""
    from raysim._actors.snapshot.send_module_variables import ModuleVariables  # imports Ray

    if snapshot.variables is None and snapshot.sources.loaded:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # of objects that dislike being pickled
            snapshot.variables = ModuleVariables(snapshot.sources)
    return snapshot.variables


@dataclass(frozen=True)
class _CallOnUnpickle:
    """Unpickles as the result of a call."""

    function: Callable[..., Any]
    arguments: tuple[Any, ...]

    def __reduce__(self) -> tuple[Any, ...]:
        return self.function, self.arguments


# ---- its other processes ---------------------------------------------------------------------------------------------


def _apply_job_snapshot(snapshot: JobSnapshot, on_ray: bool) -> None:
    """Make this process like the job's own. A refusal waits for ``job_call_context``, or Ray would see a crash."""
    global _joined
    last = _STARTED.get() or _joined
    if last and last.snapshot.name == snapshot.name:
        return
    if _joined:
        _joined.held.close()
    elif snapshot.sources.words:
        gc.freeze()  # the search for open files, after each run, skips the objects of libraries
    job = _joined = _ProcessJobState(snapshot)
    torch_settings.apply_settings(snapshot.torch_settings)
    if not job_has_user_code():
        return
    flush_open_files.register_flush_at_exit()
    _apply_job_environment(job)
    job.install_source_import_hook()
    if on_ray:
        print_forwarding.forward_prints_to_job("")  # the job's own process has shown what imports print
    for name in snapshot.sources.loaded:
        with contextlib.suppress(Exception, SystemExit):  # the code that needs the module reports it
            importlib.import_module(name)
    if on_ray and snapshot.shows_prints:
        print_forwarding.forward_prints_to_job(snapshot.name)
    if snapshot.log_level == logging.INFO:  # at DEBUG, libraries would flood the logs of Ray
        logging.basicConfig(level=logging.INFO)
    torch_settings.apply_settings(snapshot.torch_settings)  # the program may have undone what an import sets
    try:
        job.unlike = snapshot.variables.restore() if snapshot.variables else []
    except Changed as error:
        job.refusal = str(error)
    job.settings = snapshot.settings()


def _apply_job_environment(job: _ProcessJobState) -> None:
    snapshot = job.snapshot
    is_near = snapshot.hostname == os.uname().nodename
    sys.argv[:] = snapshot.arguments
    if is_near and os.path.isdir(snapshot.folder) and "_ray_pkg_" not in os.path.realpath("/proc/self/cwd"):
        os.chdir(snapshot.folder)  # but not out of a folder that Ray has uploaded
        sys.path += [folder for folder in snapshot.path if folder not in sys.path]
    for name, value in snapshot.environment.items():
        if name not in os.environ:
            job.held.callback(os.environ.pop, name, None)
        if is_near or name not in os.environ:  # another node may have its data elsewhere
            os.environ[name] = value


@contextlib.contextmanager
def job_call_context() -> Iterator[None]:
    """Make a call of the job that this process has joined. Its errors can be sent back to the caller.

    Raises:
        Changed: this process cannot have the job's code or variables.
    """
    if _joined and _joined.refusal:
        raise Changed(_joined.refusal)
    inputs = _joined.snapshot.inputs if _joined else None
    token = job_input_cache.CURRENT.set(inputs if inputs and inputs.folder.exists() else None)
    try:
        with keep_tracebacks_picklable():
            yield
    finally:
        job_input_cache.CURRENT.reset(token)
