"""Keep names of earlier releases working, with one warning that has the public name.

``_core/legacy/`` imports moved modules. For single names a module defines ``__getattr__ = names(__name__)``, a class
``old = Attribute("new")``, and a function is decorated with ``@arguments(old="new")``.
"""

from __future__ import annotations

import functools
import inspect
import operator
import warnings
from collections.abc import Callable
from importlib import import_module
from pkgutil import resolve_name
from typing import Any, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")

NAMES = {
    "raysim.tuning.vectorised.run_together.run_all": "raysim.tuning.vectorised.run_all",
    "raysim._core.interfaces.as_tensor": "raysim._clients.neural_network.array_to_tensor.as_tensor",
    "raysim._tools.describe.described": "raysim._tools.describe.description_of",
    "raysim._tools.describe.kind_of": "raysim._tools.describe.category_of",
    "raysim._tools.doctor.Finding": "raysim._tools.doctor.Diagnosis",
    "raysim._tools.doctor.diagnosis.Finding": "raysim._tools.doctor.Diagnosis",
    "raysim._tools.doctor.asked": "raysim._tools.doctor.run_check",
    "raysim._tools.doctor.diagnosis.asked": "raysim._tools.doctor.diagnosis.run_check",
    "raysim._clients.backend_choice.BLOCKS": "raysim._clients.backends.block_size.BLOCKS",
    "raysim._clients.backend_choice.CPU_BLOCK": "raysim._clients.backends.block_size.CPU_BLOCK",
    "raysim._clients.backend_choice.CPU_BLOCK_BYTES": "raysim._clients.backends.block_size.CPU_BLOCK_BYTES",
    "raysim._clients.backend_choice.GPU_BLOCK": "raysim._clients.backends.block_size.GPU_BLOCK",
    "raysim._clients.backend_choice.cpu_block": "raysim._clients.backends.block_size.cpu_block",
    "raysim.models.norms.check_norm": "raysim.old_names.check_norm",
    "raysim.models.norms.group_normalised": "raysim.old_names.group_normalised",
    "raysim.rules.fednova.sgd_momentum": "raysim.old_names.sgd_momentum",
    "raysim.rules.asynchronous.stale_update": "raysim.rules.averaging.local_update",
    "raysim._coordinator.run_folder.resume_checks.experiment": (
        "raysim._experiment.storage.refuse_changed_experiment.experiment"
    ),
    "raysim._coordinator.run_folder.resume_checks.recorded_simulation": (
        "raysim._experiment.storage.refuse_changed_experiment.recorded_simulation"
    ),
    "raysim._coordinator.run_folder.resume_checks.require_unchanged": (
        "raysim._experiment.storage.refuse_changed_experiment.require_unchanged"
    ),
    "raysim._coordinator.run_folder.resume_checks.require_same_experiment": (
        "raysim._experiment.storage.refuse_changed_experiment.require_same_experiment"
    ),
    "raysim._coordinator.run_folder.writer.read_experiment": (
        "raysim._experiment.storage.read_run_folder.read_experiment"
    ),
    "raysim._coordinator.run_folder.writer.read_metrics": "raysim._experiment.storage.read_run_folder.read_metrics",
    "raysim._coordinator.run_folder.writer.read_status": "raysim._experiment.storage.read_run_folder.read_status",
    "raysim._coordinator.run_folder.writer.save_figure": "raysim._experiment.storage.file_io.save_figure",
    "raysim._experiment.config.changed": "raysim._experiment.config.apply_changes",
    "raysim._experiment.config.kinds": "raysim._experiment.config.part_types",
    "raysim._experiment.config.known": "raysim._experiment.config.all_paths",
    "raysim._experiment.config.load": "raysim._experiment.simulation.Simulation.from_yaml",
    "raysim._experiment.config.reading.load": "raysim._experiment.simulation.Simulation.from_yaml",
    "raysim._experiment.config.reading.read_file": "raysim._experiment.experiment_file.read_file",
    "raysim._jobs.study.Panel": "raysim._jobs.study.variants.Panel",
    "raysim._jobs.study.is_study": "raysim.old_names.is_study",
    "raysim.topologies.edge_lists.edges_in_file": "raysim.topologies.edge_files.edges_in_file",
    "raysim.tuning.vectorised.grouped": "raysim.tuning.vectorised.stackable_groups",
}
"""New places of single names whose old module still exists."""


class OldName(DeprecationWarning):
    """A program uses a name of an earlier release."""


def warn(old: str, new: str, stacklevel: int = 3) -> None:
    """Warn the caller's caller that a name has changed."""
    warnings.warn(f"{old} is now {new}. The old name still works.", OldName, stacklevel=stacklevel)


def warn_of_move(old: str, new: str, thing: object, stacklevel: int = 3) -> None:
    """Warn the caller's caller that a name has moved to ``new``, by a public name if the thing has one."""
    new = NAMES.get(new, new)  # it may have moved again
    if "._" not in new:
        warn(old, new, stacklevel + 1)
    elif public := find_public_name(thing, {old.rpartition(".")[2], new.rpartition(".")[2]}):
        warn(old, public, stacklevel + 1)
    else:
        text = f"{old} is internal, and has no public name. It still works."
        warnings.warn(text, OldName, stacklevel=stacklevel)


def find_public_name(thing: object, words: set[str]) -> str | None:
    """Return the name by which a public module exports a thing, if that is one of some words or its own name."""
    if inspect.ismethod(thing):
        owner = find_public_name(thing.__self__, set())
        return owner and f"{owner}.{thing.__name__}"
    packages = import_module("raysim._experiment.config.registry").KINDS.values()
    for module in (*map(import_module, ("raysim", "raysim.parts", "raysim.tuning")), *packages):
        exported = dir(module) if module.__name__ == "raysim" else module.__all__
        for word in sorted({*words, getattr(thing, "__name__", "")}.intersection(exported)):
            if getattr(module, word) is thing:
                return f"{module.__name__}.{word}"
    return None


def names(module: str, **silent: str) -> Callable[[str], Any]:
    """Return a module's ``__getattr__`` that finds names which have moved.

    Args:
        module: its name.
        silent: new modules of names that released pages imported from it, which work without a warning.
    """

    def find(name: str) -> Any:
        if name in silent:
            return getattr(import_module(silent[name]), name)
        old = f"{module}.{name}"
        if old not in NAMES:
            raise AttributeError(f"module {module!r} has no attribute {name!r}")
        thing = resolve_name(NAMES[old])
        warn_of_move(old, NAMES[old], thing)
        return thing

    return find


class Attribute:
    """Defines an old name of an attribute in its class: ``plan = Attribute("definition")``."""

    def __init__(self, new: str) -> None:
        self.new = new

    def __set_name__(self, owner: type, name: str) -> None:
        self.old = name
        self.owner = owner.__name__

    def __get__(self, thing: object, cls: type) -> Any:
        if thing is None and not inspect.ismethod(getattr(cls, self.new, None)):  # no class method
            return self
        warn(f"{self.owner}.{self.old}", f"{self.owner}.{self.new}")
        return operator.attrgetter(self.new)(cls if thing is None else thing)


def arguments(**renamed: str) -> Callable[[Callable[P, T]], Callable[P, T]]:
    """Let a function accept old names of its arguments.

    Args:
        renamed: new names by old ones.
    """

    def decorate(function: Callable[P, T]) -> Callable[P, T]:
        @functools.wraps(function)
        def call(*args: Any, **given: Any) -> T:
            for old in renamed.keys() & given.keys():
                warn(f"{function.__qualname__}({old}=...)", f"{renamed[old]}=...")
                given[renamed[old]] = given.pop(old)
            return function(*args, **given)

        return call  # type: ignore[return-value]  # old names are not in the signature

    return decorate


def is_study(text: str) -> bool:
    """Return whether a YAML text has a block ``study``."""
    return "study" in import_module("raysim._experiment.config").read(text, [])


def is_sweep(text: str) -> bool:
    """Return whether a YAML text has a block ``sweep``."""
    return "sweep" in import_module("raysim._experiment.config").read(text, [])


def summed_by(_: Callable[..., Any]) -> Callable[[T], T]:
    """Return a decorator without effect: a client function now takes ``weight_C`` to sum its own rows."""
    return lambda function: function


def total(*_: Any) -> None:
    """Stand for functions that ``summed_by`` took."""


def sgd_momentum(optimizer: Any) -> float | None:
    """Return the momentum of an optimiser that steps like SGD; None for any other."""
    formula = import_module("raysim._clients.optimizer_formulas").as_sgd_formula(optimizer)
    return formula.momentum if formula else None


def check_norm(model: str, norm: str, groups: int, channels: int) -> None:
    """Refuse groups that do not divide ``channels``."""
    import_module("raysim.models.norms").check_groups(model, norm, groups, channels)


def group_normalised(net: T, groups: int) -> T:
    """Replace the batch normalisation of a network by group normalisation."""
    return import_module("raysim.models.norms").normalised(net, "group", groups)


def show_warnings() -> None:
    """Show the warnings where Python hides deprecations by default."""
    hidden = ("ignore", None, DeprecationWarning, None, 0)  # Python's own filter
    found = (f for f in warnings.filters if f[1] is None and f[3] is None and issubclass(OldName, f[2]))
    if next(found, None) == hidden:
        warnings.simplefilter("default", OldName)
