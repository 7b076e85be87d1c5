"""Checks the invariant that vectorised runs match single runs. User components are vectorised only if it holds."""

from __future__ import annotations

import contextlib
import functools
import re
from collections.abc import Sequence
from dataclasses import replace

from raysim._clients.backends import BACKENDS
from raysim._coordinator.invariants.check_invariants import check_invariants, own_parts
from raysim._coordinator.invariants.compare_runs import (
    MODEL,
    Observed,
    describe_gap_beyond_rounding,
    perturb_initial_model,
)
from raysim._coordinator.invariants.definitions import Violation, check_block_size_invariance, describe_error
from raysim._coordinator.invariants.small_experiment import (
    METHOD,
    ROUNDS,
    SmallExperiment,
    shrink_experiment,
    snapshot_user_variables,
    suppress_side_effects,
)
from raysim._coordinator.prepare import PreparedExperiment
from raysim._core.files import job_input_cache
from raysim._core.server_state import Server
from raysim._core.user_code.variable_snapshot import Snapshot
from raysim._experiment.simulation import Simulation

from .eligibility import differences, stackable
from .lockstep import LockstepTrials
from .merge_hyperparameters import NotStackable
from .vectorise_user_rules import needs_runtime_guard

CURE = (
    "In vectorised runs a number is a column [C, 1], and a vector of the server is rows [C, P]. Work along the last "
    "axis, as in .norm(dim=-1, keepdim=True), and do not write to these values. Or write stacks = False in the rule."
)
_FLOAT = re.compile(r"\d+\.\d+(e[-+]\d+)?|\d+e[-+]\d+|0x\w+")
_VERDICTS: dict[tuple[object, ...], str] = {}
"""Why runs may not be vectorised, or "", by ``_check_cache_key``."""


def unverified_user_components(simulation: Simulation) -> list[str]:
    """Return the names of the user's parts, unless a guarded rule is the only one."""
    parts = own_parts(simulation)
    parts.pop("loss", None)  # it sees one client's batch either way
    if list(parts) == ["rule"] and needs_runtime_guard(simulation.rule):
        return []
    return list(parts.values())


def require_match_with_single_runs(simulations: Sequence[Simulation], device: str) -> None:
    """Raise NotStackable unless small copies of some of these runs give the same results together as alone."""
    first = simulations[0]
    names = " and ".join(unverified_user_components(first)) or (
        needs_runtime_guard(first.rule) and type(first.rule).__name__
    )
    if not names:
        return
    variables = snapshot_user_variables(simulations)
    if variables.lasting:
        raise NotStackable(
            f"{names} cannot be tried without leaving traces, because of its '{variables.lasting}'"
        )
    if (
        device != "cpu"
        and needs_runtime_guard(first.rule)
        and any(name == "on_gpu" for _, name in variables.names)
    ):
        raise NotStackable(f"{names} trains at the server, which has no GPU in vectorised runs")
    key = _check_cache_key(simulations, variables)
    if key not in _VERDICTS:
        some = [simulations[i] for i in sorted({0, len(simulations) // 2, len(simulations) - 1})]
        with suppress_side_effects(variables):
            specimen = SmallExperiment.of(first, variables, device=device)
            _VERDICTS[key] = _why_not_vectorisable(
                specimen, [shrink_experiment(sim, specimen.level, device) for sim in some], names
            )
    if _VERDICTS[key]:
        raise NotStackable(_VERDICTS[key])


def _why_not_vectorisable(specimen: SmallExperiment, simulations: Sequence[Simulation], names: str) -> str:
    """Return why these small runs may not be vectorised, or ""."""
    try:
        difference = _describe_model_mismatch(specimen, simulations)
    except NotStackable as refusal:
        if unverified_user_components(specimen.simulation):  # runs with other numbers may pass
            raise
        return str(refusal)
    if difference:
        cure = f". {CURE.rstrip('.')}" if unverified_user_components(specimen.simulation) else ""
        return f"when runs of {names} are vectorised, {difference}{cure}"
    # A stack puts other clients into a block than a single run does.
    laws = {"blocks": check_block_size_invariance} if needs_runtime_guard(specimen.simulation.rule) else {}
    return "".join(
        str(each).rstrip(".") for each in check_invariants(specimen, laws) if each.status == "broken"
    )


def _check_cache_key(simulations: Sequence[Simulation], variables: Snapshot) -> tuple[object, ...]:
    """Return what stacks must have in common to share a verdict: job, code, and all values that they do not vary."""
    inputs = job_input_cache.CURRENT.get()  # between two jobs, a notebook may change what the code reads
    code = frozenset(function.__code__ for function in variables.functions)
    words = [repr([getattr(sim, field) for field in (*METHOD, "model")]).split() for sim in simulations]
    # A guarded rule's verdict holds for all numbers, and any part of a stack.
    if not unverified_user_components(simulations[0]):
        return (
            inputs and inputs.folder,
            code,
            _FLOAT.sub("", " ".join(words[0])),
            repr(simulations[0].execution),
        )
    fixed = tuple(each[0] for each in zip(*words, strict=False) if len(set(each)) == 1)
    return inputs and inputs.folder, code, fixed, *sorted(differences(simulations))


def check_vectorised_invariant(specimen: SmallExperiment) -> Violation | str | None:
    """The law for one experiment, beside a copy with other values of its learning rate and its parts' numbers."""
    sim = other = specimen.simulation.replaced(probes=())
    for path, part in (("local.optimizer", sim.local.optimizer), ("rule", sim.rule)):
        for name, value in vars(part).items():
            if isinstance(value, float):
                with contextlib.suppress(ValueError):  # the field does not allow that value
                    other = other.replaced({f"{path}.{name}": 0.7 * value})
    if reason := stackable([sim, other]):
        return reason
    try:
        difference = _describe_model_mismatch(specimen, [sim, other])
    except NotStackable as refusal:
        if refusal.__cause__ is None:
            return str(refusal)
        difference = describe_error(refusal)
    if not difference:
        return None
    if needs_runtime_guard(sim.rule) and not unverified_user_components(
        sim
    ):  # it has not claimed to keep this law
        return f"its runs train one by one, since beside another run {difference}"
    return Violation(f"beside a run with other numbers, {difference}", CURE)


def _describe_model_mismatch(specimen: SmallExperiment, simulations: Sequence[Simulation]) -> str:
    """Return a clause about a run whose model differs in the stack; "" if there is none.

    Raises:
        NotStackable: they cannot train together, or too few of them stay finite to tell.
    """
    prepared = specimen.prepared
    if not BACKENDS[prepared.backend].stacks:
        try:
            prepared = specimen.prepare(specimen.simulation.replaced({"execution.form": "stacked"}))
        except ValueError:
            raise NotStackable("its network trains one client after the other") from None
    together = functools.cache(functools.partial(_run_vectorised, specimen, prepared, simulations))
    compared = 0
    for place, sim in enumerate(simulations):
        single = prepared.with_simulation(sim)
        single = replace(single, setup=replace(single.setup, local=single.local))
        alone = functools.cache(specimen.runner(single, MODEL.__eq__))
        if not alone(0)[MODEL].isfinite().all():
            continue
        compared += 1
        if difference := describe_gap_beyond_rounding(
            alone, lambda start, place=place: together(start)[place]
        ):
            return difference
    if not compared and unverified_user_components(specimen.simulation):
        raise NotStackable("the runs that were to show whether they can be vectorised have diverged")
    return ""


def _run_vectorised(
    specimen: SmallExperiment, prepared: PreparedExperiment, simulations: Sequence[Simulation], start: int
) -> list[Observed]:
    specimen.variables.restore()
    plan = functools.cache(replace(prepared, block=prepared.cohort).plan)
    seldom = [sim.replaced(evaluate_every=ROUNDS + 1, rounds=ROUNDS + 1) for sim in simulations]
    stack = LockstepTrials(replace(prepared, simulation=seldom[0]), seldom, 2 * len(seldom), plan)
    x_P = perturb_initial_model(prepared.initial(), start)
    for trial in stack.trials:
        trial.coordinator.server = Server(x_P.clone())
    stack.advance(ROUNDS)
    stack.release()
    return [{MODEL: prepared.layout.trained(trial.server.x_P - x_P)} for trial in stack.trials]
