"""Spaces, searchers and schedulers of Ray Tune that a user gives to a sweep. Reading them imports no Ray."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import Annotated, Any

from raysim._core.plugin import ConfigError, Opaque, Plugin, shown

from ..search.spaces import KINDS, Range


@dataclass(frozen=True)
class OfRayTune(Plugin):
    """A searcher or scheduler of Ray Tune. A sweep's folder records only its class.

    Args:
        kind: name of its class.
        thing: the object; None in a sweep that was read from its folder.
    """

    kind: str
    thing: Annotated[Any, Opaque] = field(default=None, compare=False, repr=False)

    def as_mapping(self) -> dict[str, str]:
        """Return it as in YAML."""
        return {"kind": self.kind}


def is_tune_instance(value: Any, name: str) -> bool:
    """Return whether a value is an instance of Ray Tune's class of this name."""
    return any(cls.__name__ == name and cls.__module__.startswith("ray.tune") for cls in type(value).__mro__)


def convert_tune_objects(block: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of a sweep with Ray Tune's objects as raysim writes them.

    A metric or mode that a searcher or scheduler was built with becomes the sweep's.

    Raises:
        ConfigError: an object has another metric or mode than the sweep, or is a space that has no range.
    """
    block = dict(block)
    if isinstance(block.get("over"), dict):
        block["over"] = _read_spaces(block["over"], "")
    if is_tune_instance(block.get("search"), "BasicVariantGenerator"):
        block["search"] = "random"
    for name, kind in (("search", "Searcher"), ("scheduler", "TrialScheduler")):
        if is_tune_instance(thing := block.get(name), kind):
            block |= _read_metric_and_mode(thing, block)
            block[name] = _read_scheduler(thing) or OfRayTune(type(thing).__name__, thing)
    return block


def _read_metric_and_mode(thing: Any, block: dict[str, Any]) -> dict[str, Any]:
    own = {"metric": thing.metric, "mode": getattr(thing, "mode", None) or getattr(thing, "_mode", None)}
    own = {name: value for name, value in own.items() if value not in (None, "_metric")}  # Tune's default
    for name, value in own.items():
        if block.get(name, value) != value:
            raise ConfigError(
                f"sweep.{name} is {shown(block[name])}, but {type(thing).__name__} has {shown(value)}. Give it once."
            )
    return own


def _read_scheduler(thing: Any) -> Any:
    """Return raysim's way to write a scheduler that it must run itself; None for any other."""
    if type(thing).__name__ == "FIFOScheduler":
        return "none"
    if not (
        is_tune_instance(thing, "PopulationBasedTraining")
        or is_tune_instance(thing, "PopulationBasedTrainingReplay")
    ):
        return None
    if type(thing).__name__ != "PopulationBasedTraining":
        raise ConfigError(
            f"{type(thing).__name__} changes values during a run, which a sweep can only follow for scheduler='pbt'. "
            "Use that, or a Tuner of your own (see docs/sweeps.md)."
        )
    from raysim._actors.cluster import ray_internals  # imports Ray

    every, share, resample, factors = ray_internals.settings_of_pbt(thing)
    return {
        "name": "pbt",
        "every": math.ceil(every),
        "share": share,
        "resample": resample,
        "factors": sorted(factors),
    }


def _read_spaces(over: dict[str, Any], above: str) -> dict[str, Any]:
    """Return spaces by dotted path. Tune's configurations may be nested."""
    read: dict[str, Any] = {}
    for name, written in over.items():
        path = f"{above}{name}"
        if is_tune_instance(written, "Domain"):
            read[path] = read_domain(path, written)
        elif isinstance(written, dict) and "grid_search" in written:
            read[path] = {"grid": list(written["grid_search"])}
        elif isinstance(written, dict) and not written.keys() & KINDS.keys() and _has_tune_domain(written):
            read |= _read_spaces(written, f"{path}.")
        else:
            read[path] = written
    return read


def _has_tune_domain(value: Any) -> bool:
    if isinstance(value, dict):
        return "grid_search" in value or any(map(_has_tune_domain, value.values()))
    return is_tune_instance(value, "Domain")


def is_uniform_or_log_uniform(domain: Any) -> bool:
    """Return whether a domain of numbers is uniform between two ends, or uniform in the logarithm."""
    sampler = domain.get_sampler()
    if is_tune_instance(sampler, "Quantized"):
        sampler = sampler.get_sampler()
    return is_tune_instance(sampler, "Uniform") or is_tune_instance(sampler, "LogUniform")


def read_domain(path: str, domain: Any) -> Any:
    """Return a domain as a ``Range``, or as a choice is written in YAML."""
    if is_tune_instance(domain, "Categorical"):
        return {"choice": list(domain.categories)}
    sampler, step = domain.get_sampler(), None
    if is_tune_instance(sampler, "Quantized"):
        sampler, step = sampler.get_sampler(), sampler.q
    if not is_uniform_or_log_uniform(domain):
        raise ConfigError(
            f"sweep.over.{path} is a space of Ray Tune without a range, which tables and figures need. Use "
            "tune.uniform, loguniform, randint, lograndint, one of their q forms, choice or grid_search."
        )
    is_whole = is_tune_instance(domain, "Integer")
    high = domain.upper - 1 if is_whole and not step else domain.upper  # as Tune draws them
    if high <= domain.lower:
        return {"choice": [domain.lower]}
    return Range(
        float(domain.lower), float(high), is_tune_instance(sampler, "LogUniform"), is_whole, step=step
    )
