"""Runs the user's code on local workers only while it has no side effects that the calling program would miss.

A worker compares the code's variables before it stores anything. If one has changed, the worker ends as if it had
crashed. The job's process then repeats the call, and so makes the change itself.
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import io
import os
import pickle
import re
import sys
import time
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from types import FunctionType
from typing import Any, NoReturn

import torch

from raysim._actors.snapshot import code_snapshot, print_forwarding, variable_paths
from raysim._actors.snapshot.change_detection import VariableChecksums
from raysim._clients.hardware import global_random_generators
from raysim._coordinator import job_task_context
from raysim._coordinator.listeners import heartbeat
from raysim._core.files import job_input_cache
from raysim._core.user_code import import_paths
from raysim._core.user_code.source_snapshot import is_fully_imported
from raysim._experiment import config
from raysim._experiment.simulation import Simulation

SHARE = 0.01  # of a run's time that comparisons between its checkpoints take
_GLOBAL_HOOKS = re.compile(r"torch\.nn\..*\._global_\w+_hooks")


class MustStay(Exception):
    """The job cannot use workers, for the reason in the message."""


class FailedOnWorker(Exception):
    """A call has raised an error, which it may not raise in the job's own process."""


def user_objects_in_experiments(experiments: Sequence[Simulation]) -> dict[str, Any]:
    """Return the code and objects that the calling program has put into experiments, by unique names."""
    if import_paths.is_command():
        return {}
    found: dict[int, tuple[str, Any]] = {}
    for sim in experiments:
        for part in config.own_parts(sim):
            field = part.where.partition(".")[0].partition("[")[0]
            if field != "loggers":
                found[id(getattr(sim, field))] = field, getattr(sim, field)
    return {f"{field} (part {number})": value for number, (field, value) in enumerate(found.values(), 1)}


class SideEffectGuard:
    """Watches the program's parts of some experiments from now on, and wraps calls for workers."""

    def __init__(self, experiments: Sequence[Simulation]) -> None:
        self._parts = user_objects_in_experiments(experiments)
        self._checksums = VariableChecksums(self._parts, code_snapshot.current_sources())
        # A worker loads these once, so it recognises them in later calls, and reuses what it has prepared.
        things = [part.thing for sim in experiments for part in config.own_parts(sim.replaced(loggers=()))]
        self._shared = {id(each): each for each in (*self._parts.values(), *things)}
        self._pickled = b""

    def require_picklable(self) -> None:
        """Pickle the parts for workers, or raise ``MustStay``."""
        if self._checksums.obstacle:
            raise MustStay(self._checksums.obstacle)
        if name := self._checksums.find_changed_variable():
            raise MustStay(f"your code changes {name}")
        modules = [name for name in code_snapshot.current_sources().files if name in sys.modules]
        for name in modules:
            if not is_fully_imported(name):
                raise MustStay(f"an import of {name} starts the job")
        self._pickled = _pickle_with_shared_refs((self._shared, self._parts, modules), {})

    def wrap(self, function: Callable[[], Any]) -> Callable[[], Any]:
        """Return a call for a worker, or raise ``MustStay``."""
        pickled = _pickle_with_shared_refs(function, self._shared)
        return functools.partial(
            _call_guarded, self._pickled, pickled, _torch_settings(), print_forwarding.log_levels()
        )


def find_monkey_patch() -> str:
    """Return the name of a place in raysim or torch where the program has put a function; workers would lack it."""
    for name, value in _members_of_libraries():
        if type(value) is FunctionType and import_paths.is_user_file(value.__code__.co_filename):
            return name
        if type(value) in (dict, OrderedDict) and value and _GLOBAL_HOOKS.fullmatch(name):
            return name
    return ""


def _members_of_libraries() -> Iterator[tuple[str, Any]]:
    for name, module in list(sys.modules.items()):
        # What schedules the job runs only in this process.
        is_scheduler = name.rpartition(".")[0] == "raysim._jobs"
        if name.partition(".")[0] in ("raysim", "tuning", "torch") and not is_scheduler:
            for key, value in list(getattr(module, "__dict__", {}).items()):
                yield f"{name}.{key}", value
                if issubclass(type(value), type) and value.__module__ == name:
                    yield from ((f"{name}.{key}.{member}", each) for member, each in vars(value).items())


def _torch_settings() -> dict[str, Any]:
    """Return what the snapshot does not send. A report of anomaly detection is of use only in the program's process."""
    return {"torch's anomaly detection": torch.is_anomaly_enabled()}


def _pickle_with_shared_refs(value: Any, shared: dict[int, Any]) -> bytes:
    from raysim._actors.pickler import Pickler  # imports Ray

    inputs = job_input_cache.CURRENT.get()

    class Sender(Pickler):
        def persistent_id(self, obj: Any) -> Any:
            return id(obj) if id(obj) in shared else super().persistent_id(obj)

        def reducer_override(self, obj: Any) -> Any:
            return (inputs and inputs.arrays.reduce(obj)) or super().reducer_override(obj)

    file = io.BytesIO()
    try:
        Sender(file, {}, code_snapshot.variable_path_finder()).dump(value)
    except Exception as error:  # from the objects' own code
        raise MustStay(f"the experiment cannot be pickled ({error})") from None
    return file.getvalue()


# ---- on a worker -----------------------------------------------------------------------------------------------------


class _Receiver(pickle.Unpickler):
    shared: dict[int, Any]

    def persistent_load(self, pid: Any) -> Any:
        """Return an object of a module, or one that all calls share."""
        return (
            variable_paths.variable_value_at_path(tuple(pid)) if isinstance(pid, list) else self.shared[pid]
        )


@functools.lru_cache(maxsize=1)
def _unpickle_cached(common: bytes) -> Any:
    return _Receiver(io.BytesIO(common)).load()


def _call_guarded(common: bytes, pickled: bytes, settings: dict[str, Any], levels: dict[str, int]) -> Any:
    receiver = _Receiver(io.BytesIO(pickled))
    try:
        receiver.shared, parts, modules = _unpickle_cached(common)
        for name in modules:
            importlib.import_module(name)
        function = receiver.load()
    except (Exception, SystemExit) as error:  # from the objects' own code
        _abort_worker_call(f"other processes cannot load the experiment ({error})")
    for name in [
        *code_snapshot.unsynced_variable_names(),
        *dict(settings.items() - _torch_settings().items()),
    ]:
        _abort_worker_call(f"{name} differs in other processes")
    with (
        print_forwarding.relay_output(job_task_context.send_to_job_process, levels),
        _abort_if_variables_change(parts | {"the experiment": function}),
    ):
        try:
            return function()
        except job_input_cache.Changed:
            raise
        except Exception as error:
            raise FailedOnWorker(repr(error)) from None


@contextlib.contextmanager
def _abort_if_variables_change(values: dict[str, Any]) -> Iterator[None]:
    checksums = VariableChecksums(values, code_snapshot.current_sources())
    if checksums.obstacle:
        _abort_worker_call(checksums.obstacle)
    generators = global_random_generators.state()
    due = 0.0

    def compare(is_storing: bool) -> None:
        nonlocal due
        begin = time.monotonic()
        if not is_storing and begin < due:
            return
        if name := checksums.find_changed_variable():
            _abort_worker_call(f"your code changes {name}")
        if is_storing and global_random_generators.state() != generators:  # within a round, they are seeded
            _abort_worker_call("your code changes a global random generator")
        due = begin + (time.monotonic() - begin) / SHARE

    heartbeat.CHECKS.append(compare)
    try:
        yield
    finally:
        heartbeat.CHECKS.remove(compare)
        compare(is_storing=True)


def _abort_worker_call(why: str) -> NoReturn:
    """An exception would let the run write to its folder."""
    job_task_context.send_to_job_process(job_task_context.CallResult(error=MustStay(why)))
    os._exit(0)
