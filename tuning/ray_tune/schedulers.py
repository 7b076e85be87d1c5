"""Schedulers, which end trials of a sweep early or change their values."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Annotated, Any

from pydantic import Field

from raysim._core.plugin import ConfigError, Count, Plugin, Positive, Probability, shown
from raysim._experiment import config

from .inspect_user_tune_objects import OfRayTune


@dataclass(frozen=True)
class Asha(Plugin):
    """Asynchronous successive halving: at rounds grace, grace r, grace r^2, ... only the best 1/r continue.

    Paper: Li, Jamieson, Rostamizadeh, Gonina, Hardt, Recht, Talwalkar, A System for Massively Parallel Hyperparameter
    Tuning, 2020, https://arxiv.org/abs/1810.05934

    Args:
        grace: rounds before a trial may end; a tenth of all rounds if not given.
        reduction: r, above 1.
    """

    grace: Count | None = None
    reduction: Annotated[float, Field(gt=1)] = 3.0


@dataclass(frozen=True)
class Median(Plugin):
    """Ends a trial whose best value so far is worse than the median of the others' running means.

    Paper: Golovin, Solnik, Moitra, Kochanski, Karro, Sculley, Google Vizier, 2017,
    https://doi.org/10.1145/3097983.3098043

    Args:
        grace: rounds before a trial may end; a tenth of all rounds if not given.
    """

    grace: Count | None = None


@dataclass(frozen=True)
class PBT(Plugin):
    """Population-based training: the worst trials regularly continue from the best models, with changed values.

    The changes also reach a torch optimiser that clients keep. If your training function loads an optimiser's state
    itself, set the optimiser's values again afterwards.

    Paper: Jaderberg et al., Population Based Training of Neural Networks, 2017, https://arxiv.org/abs/1711.09846

    Args:
        every: rounds between replacements; a tenth of all rounds if not given.
        share: share of trials that are replaced, in (0, 0.5].
        resample: probability that a value is drawn again, in [0, 1]; otherwise it is multiplied by a factor.
        factors: candidate factors, one of which is drawn.
    """

    every: Count | None = None
    share: Annotated[float, Field(gt=0, le=0.5)] = 0.25
    resample: Probability = 0.25
    factors: tuple[Positive, Positive] = (0.8, 1.25)


Scheduler = Asha | Median | PBT | OfRayTune
_KINDS = {"asha": Asha, "median": Median, "pbt": PBT}


def read(written: Any) -> Scheduler | None:
    """Read a scheduler: "none", a name, or a mapping with a ``name`` and fields.

    Raises:
        ConfigError: there is no such scheduler.
    """
    if isinstance(written, (Asha, Median, PBT, OfRayTune)):
        return written
    if isinstance(written, dict) and list(written) == ["kind"]:
        return OfRayTune(written["kind"])
    tree = {"name": written} if isinstance(written, str) or written is None else written
    if not isinstance(tree, dict):
        raise ConfigError(f"sweep.scheduler must be none, {', '.join(_KINDS)}, got {shown(written)}.")
    name = tree.get("name")
    if name is None or name == "none":
        return None
    if name not in _KINDS:
        raise ConfigError(f"sweep.scheduler: there is no {name!r}. Known: none, {', '.join(_KINDS)}.")
    return config.build(_KINDS[name], tree, "sweep.scheduler")  # type: ignore[return-value]


def scheduler_to_yaml(scheduler: Scheduler | None) -> Any:
    """Return a scheduler as in YAML."""
    if scheduler is None:
        return "none"
    if isinstance(scheduler, OfRayTune):
        return scheduler.as_mapping()
    fields = {name: list(v) if isinstance(v, tuple) else v for name, v in vars(scheduler).items()}
    return {"name": type(scheduler).__name__.lower(), **fields}


def given_or_tenth_of_rounds(given: int | None, rounds: int) -> int:
    """Return a number of rounds, or a tenth of all if none is given."""
    return given or max(1, math.ceil(rounds / 10))
