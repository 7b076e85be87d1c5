"""Checks invariants on an experiment, and names the component that violates each."""

from __future__ import annotations

import contextlib
import re
import warnings
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, Literal

from raysim._coordinator.invariants.compare_runs import MODEL
from raysim._coordinator.invariants.definitions import BY_KEYS, CHEAP, Invariant, Violation
from raysim._coordinator.invariants.small_experiment import (
    METHOD,
    SmallExperiment,
    snapshot_user_variables,
    suppress_side_effects,
)
from raysim._core.warning_categories import TrainingWarning
from raysim._experiment import config
from raysim._experiment.simulation import Simulation
from raysim.optimizers import SGD
from raysim.rules import Averaging

QUICK = 2e10
"""Operations in a run of the small copy up to which a job checks it: about a second on a core."""


@dataclass(frozen=True)
class Finding:
    """What has become of one invariant.

    Args:
        law: the name of the invariant.
        status: whether it holds.
        part: the field and class of the component that breaks it, or of all that may.
        evidence: what was seen, or why it was not tried.
        cure: what to change.
    """

    law: str
    status: Literal["holds", "broken", "not tried"]
    part: str = ""
    evidence: str = ""
    cure: str = ""

    def __str__(self) -> str:
        if self.status == "broken":
            return f"{self.part} breaks the invariant of {self.law}: {self.evidence}. {self.cure}"
        if self.status == "holds":
            return f"The invariant of {self.law} holds."
        return f"The invariant of {self.law} was not tried: {self.evidence}."


def own_parts(simulation: Simulation) -> dict[str, str]:
    """Return the names of the user's parts that run in the rounds, by their paths."""
    found = {
        part.where: part.thing
        for part in config.own_parts(simulation)
        if re.split(r"\W", part.where)[0] in METHOD
    }
    is_of_torch = lambda code: str(getattr(code, "__module__", "")).startswith("torch.")
    return {
        path: getattr(code, "__name__", type(code).__name__)
        for path, code in found.items()
        if callable(code) and not is_of_torch(code)
    }


def check_invariants(specimen: SmallExperiment, invariants: Mapping[str, Invariant]) -> Iterator[Finding]:
    """Yield a finding for each invariant. If runs do not repeat or diverge, nothing can be compared."""
    obstacle = "" if specimen.expected[MODEL].isfinite().all() else "the run diverges"
    for name, invariant in invariants.items():
        outcome = obstacle or invariant(specimen)
        if not isinstance(outcome, Violation):
            yield Finding(name, "not tried" if outcome else "holds", evidence=outcome or "")
            continue
        yield Finding(name, "broken", _find_violating_component(specimen, invariant), *outcome)
        if name == "repeating":
            obstacle = "runs do not repeat"


def _find_violating_component(specimen: SmallExperiment, invariant: Invariant) -> str:
    """Return the first part without which the invariant holds, or else all of the user's."""
    parts = own_parts(specimen.simulation)
    suspects = list(parts)
    # Without its rule, an experiment may not use the other parts in the same way, so the rule comes last.
    for path in sorted(parts, key=lambda path: path.startswith("rule")) if len(parts) > 1 else ():
        with contextlib.suppress(Exception):  # the others may not run without it
            rest = _with_default_component(specimen.simulation, path)
            if not isinstance(invariant(SmallExperiment(rest, specimen.variables)), Violation):
                suspects = [each for each in parts if each.startswith("rule")] if path == "rule" else [path]
                break
    return " or ".join(f"{parts[path]} in {path}" for path in suspects) or "The experiment"


def _with_default_component(sim: Simulation, path: str) -> Simulation:
    """Return the experiment with a plain part of raysim's in place of the one at this path."""
    field, *inner = re.findall(r"\w+", path)
    plain: Any = Averaging() if field == "rule" else config.defaults(sim).get(field)
    if field in ("uplink", "probes"):
        plain = tuple(part for place, part in enumerate(getattr(sim, field)) if place != int(inner[0]))
    elif field == "local" and inner[0] in ("optimizer", "train"):
        plain = replace(sim.local, optimizer=SGD(0.05), train=None)
    elif field == "local":
        plain = replace(sim.local, **{inner[0]: config.defaults(sim.local)[inner[0]]})
    return sim.replaced(**{field: plain})


def warn_of_broken_invariants(simulations: Iterable[Simulation]) -> None:
    """Try the cheap invariants before a job, once for each combination of the user's parts.

    Code is not tried if it acts outside its variables, as training functions often do, or if the network is large.
    """
    methods = {}
    for sim in simulations:
        methods.setdefault(tuple(own_parts(sim).items()), sim)
    for parts, sim in methods.items():
        if not parts or sim.local.train or (variables := snapshot_user_variables([sim])).lasting:
            continue
        findings = []
        with (
            contextlib.suppress(Exception, SystemExit),
            suppress_side_effects(variables),
        ):  # the runs report their errors
            findings = list(check_invariants(SmallExperiment.of(sim, variables, QUICK), CHEAP))
        for finding in findings:
            if finding.status == "broken" and finding.cure != BY_KEYS:  # other draws are as good
                warnings.warn(
                    f"{finding} raysim.check(simulation) repeats this check.", TrainingWarning, stacklevel=2
                )
