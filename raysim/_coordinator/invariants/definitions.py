"""The invariants. Each returns None if it holds, a ``Violation`` if it does not, or the reason why it was not tried."""

from __future__ import annotations

import tempfile
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import numpy as np
import torch

from raysim._clients.hardware import global_random_generators
from raysim._clients.neural_network.copy_network import copy_network
from raysim._coordinator.invariants.compare_runs import (
    MODEL,
    describe_bitwise_difference,
    describe_gap_beyond_rounding,
)
from raysim._coordinator.invariants.run_without_evaluation import run_with_interruptions
from raysim._coordinator.invariants.small_experiment import (
    ROUNDS,
    STATE,
    FewExamples,
    SmallExperiment,
    observe_run_state,
)
from raysim._coordinator.invariants.unsaved_state_detection import StateWriteTracer
from raysim._coordinator.worker_group import LocalWorkerGroup
from raysim._core.interfaces import Topology
from raysim._core.local_training_settings import Local
from raysim._core.plugin import ConfigError
from raysim.optimizers import SGD
from raysim.selection import Uniform


class Violation(NamedTuple):
    """What was seen, as a clause, and the cure, in sentences."""

    evidence: str
    cure: str


Invariant = Callable[[SmallExperiment], Violation | str | None]
BY_KEYS = (
    "It draws from a global random generator, so its numbers depend on the blocks. Draw from keys, as in "
    "parts.streams.normal(cohort.key('noise'), P)."
)
BY_CLIENT = (
    "A client's result depends on the other rows of its block. Reduce along the last axis, as in "
    ".norm(dim=-1, keepdim=True), and use torch.where or where= instead of an if. Or set execution.block=1."
)


def _violation_if_different(setting: str, difference: str, cure: str) -> Violation | None:
    return Violation(f"{setting}, {difference}", cure) if difference else None


def _is_state_entry_name(name: str) -> bool:
    return name.startswith(STATE.partition("{")[0])


def check_second_run_repeats(specimen: SmallExperiment) -> Violation | None:
    """A second run gives the same bits."""
    cure = (
        "Draw random numbers from keys, and not from a generator without a seed or from the clock. Do not write to "
        "examples."
    )
    return _violation_if_different(
        "in a second run",
        describe_bitwise_difference(specimen.expected, specimen.run(specimen.prepared)),
        cure,
    )


def check_resume_is_exact(specimen: SmallExperiment) -> Violation | None:
    """A run that goes on from checkpoints, with parts that have forgotten everything else, gives the same bits."""
    prepared = specimen.prepared
    specimen.variables.restore()
    worker_groups = [LocalWorkerGroup(prepared.setup) for _ in range(3)]
    cure = (
        "Keep what changes in server.state, cohort.state, the optimiser's state, sender.memory or pool.state, as "
        "tensors or plain values. Checkpoints hold no attributes, global variables or random generators."
    )
    with tempfile.TemporaryDirectory(prefix="raysim-") as folder:
        try:
            played = run_with_interruptions(
                prepared, worker_groups, Path(folder), 1, specimen.variables.restore
            )
        except Exception as error:
            return Violation(f"after a checkpoint, {describe_error(error)}", cure)
    found = observe_run_state(prepared, worker_groups[-1], played, prepared.initial())
    return _violation_if_different(
        "after a checkpoint", describe_bitwise_difference(specimen.expected, found), cure
    )


def check_block_size_invariance(specimen: SmallExperiment) -> Violation | str | None:
    """Clients give the same results one by one as in a block."""
    prepared = specimen.prepared
    if specimen.simulation.execution.block == 1:
        return "execution.block is 1"
    together = prepared if prepared.block > 1 else replace(prepared, block=3)
    try:
        difference = describe_gap_beyond_rounding(
            specimen.runner(together), specimen.runner(replace(prepared, block=1))
        )
    except Exception as error:
        difference = describe_error(error)
    if not difference:
        return None
    with global_random_generators.use_alternative_seeds():
        draws = not prepared.local.is_own and describe_bitwise_difference(
            specimen.expected, specimen.run(prepared)
        )
    return Violation(f"with one client in a block, {difference}", BY_KEYS if draws else BY_CLIENT)


def check_client_id_invariance(specimen: SmallExperiment) -> Violation | str | None:
    """Renumbered clients give the same model, if all take part and nothing is random."""
    sim = specimen.simulation
    prepared = specimen.prepared
    is_placed = any(clients.gossips for clients in specimen.cohorts) or getattr(sim.rule, "groups", 1) != 1
    if is_placed or prepared.kinds or prepared.times or any(hasattr(part, "hostile") for part in sim.uplink):
        return "a client's number decides its neighbours, group, device or role"
    if not isinstance(sim.partition, FewExamples):
        return "the experiment needs its own partition"
    try:
        local = sim.local if sim.local.batch_size is None else replace(sim.local, shuffle=False)
        sim = sim.replaced(cohort=None, local=local, selection=Uniform())
        plain = specimen.prepare(sim)
        other = specimen.prepare(sim.replaced({"partition.shift": 2}))
    except ConfigError:
        return "the experiment needs random batches or cohorts"
    counts = lambda name: name == MODEL or _is_state_entry_name(name)
    difference = describe_gap_beyond_rounding(specimen.runner(plain, counts), specimen.runner(other, counts))
    # A method may give ids a meaning, or depend on an order. Only a mix-up of the two changes with both.
    by_id = replace(plain, channel=replace(plain.channel, by_id=True))
    if difference and not describe_gap_beyond_rounding(
        specimen.runner(plain, counts), specimen.runner(by_id, counts)
    ):
        return "the method gives the clients' ids a meaning"
    seed = sim.seed + 1
    reseeded = replace(
        plain, setup=replace(plain.setup, seed=seed), channel=replace(plain.channel, seed=seed)
    )
    if difference and describe_bitwise_difference(specimen.run(plain), specimen.run(reseeded)):
        return "random numbers go by the clients' ids"
    cure = (
        "The rows of clients.rows and clients.weights follow clients.ids, which is not sorted. Index tables of all "
        "clients by clients.ids or cohort.ids_C. If the method gives ids a meaning, pass skip=['renumbering']."
    )
    return _violation_if_different("with the clients renumbered", difference, cure)


def check_running_stats_invariance(specimen: SmallExperiment) -> Violation | str | None:
    """The trained weights do not depend on running statistics, unless a network runs in evaluation mode."""
    prepared = specimen.prepared
    sim = prepared.simulation
    if not prepared.network.running.names or prepared.kinds:
        return "the clients share no network with batch normalisation"
    evaluates = any(each.evaluates for clients in specimen.cohorts for each in (clients, *clients.works))
    if evaluates or sim.local.train or sim.local.objective or prepared.channel.protects:
        return "the method may read running statistics on purpose"
    module = copy_network(prepared.setup.module)
    for name in prepared.network.running.names:
        layer = vars(module.get_submodule(name))
        layer["momentum"] = layer["momentum"] and layer["momentum"] / 10
    other = replace(prepared, setup=replace(prepared.setup, module=module))
    cure = (
        "A model's last columns are running statistics. Take norms, angles and distances of cohort.trained(rows); at "
        "the server, leave out the last server.statistics columns."
    )
    difference = describe_gap_beyond_rounding(
        *(specimen.runner(each, MODEL.__eq__) for each in (prepared, other))
    )
    return _violation_if_different("with another momentum of batch normalisation", difference, cure)


def check_loss_is_batch_mean(specimen: SmallExperiment) -> Violation | str | None:
    """A rule's loss on a batch does not double if each example is in it twice."""
    sim = specimen.simulation
    name = "the metric train_loss"
    if (
        not any(work.evaluates for clients in specimen.cohorts for work in clients.works)
        or name not in specimen.expected
    ):
        return "the rule has no loss of its own"
    try:
        sim = sim.replaced(local=Local(SGD(1e-9), steps=1), rounds=1)
        once, twice = (
            specimen.run(specimen.prepare(sim.replaced({"partition.copies": n})))[name] for n in (1, 2)
        )
    except Exception:  # the rule's own code may need more
        return "the rule needs its own steps and batches"
    cure = "Return the loss of each example, or their mean. raysim takes a single number for a mean."
    return (
        Violation("with each example twice, the training loss grows as a sum does", cure)
        if twice / once > 1.5
        else None
    )


def check_probes_have_no_effect(specimen: SmallExperiment) -> Violation | str | None:
    """Probes change no result and no count."""
    prepared = specimen.prepared
    if not prepared.simulation.probes:
        return "there are no probes"
    found = specimen.run(replace(prepared, simulation=prepared.simulation.replaced(probes=())))
    cure = "Pass measure=True in each of the probe's exchanges, and leave the server as it is."
    return _violation_if_different(
        "without probes", describe_bitwise_difference(specimen.expected, found), cure
    )


def check_updates_are_stored(specimen: SmallExperiment) -> Violation | str | None:
    """Weights and state change where the code means to change them."""
    trace = StateWriteTracer(specimen.variables.functions)
    if specimen.variables.functions:
        with trace.following():
            specimen.run(specimen.prepared, watch=lambda _, before, after: trace.record_server_state(after))
    first, last = specimen.first_rows, specimen.last_rows
    moved = [name for name, rows in first.items() if not torch.equal(rows, last[name])]
    doubt = None
    if dropped := trace.find_unsaved_state(moved):
        if not (line := trace.unreached_line()):
            return Violation(*dropped)
        doubt = f"{dropped[0]}, but {ROUNDS} rounds do not reach {line}, which may change that"
    moved += [name for name, value in specimen.expected.items() if _is_state_entry_name(name) and value.any()]
    has_moved = specimen.expected[MODEL].any() or any("'optimizer" not in name for name in moved)
    if (
        has_moved
        or not specimen.variables.functions
        or not any(clients.stepped for clients in specimen.cohorts)
    ):
        return doubt
    return Violation(
        f"no weight changes in {ROUNDS} rounds",
        "In an optimiser, write x_CP -= step, and not x_CP = x_CP - step. In a rule, return server.at(new_P).",
    )


def check_mixing_is_stochastic(specimen: SmallExperiment) -> Violation | str | None:
    """The rows of a topology's matrices sum to 1; or the columns, if it is ``one_way``."""
    graphs = [part for part in vars(specimen.prepared.simulation.rule).values() if isinstance(part, Topology)]
    for graph in graphs:
        for round in range(ROUNDS):
            matrix = graph.mixing(specimen.prepared.shards.number, round)
            axis, line = (0, "column") if graph.one_way else (1, "row")
            if not np.allclose(matrix.sum(axis), 1):
                cure = "Use weights whose rows and columns sum to 1, such as Metropolis weights."
                return Violation(f"a {line} of the mixing matrix of round {round} does not sum to 1", cure)
    return None if graphs else "the rule has no topology"


def describe_error(error: Exception) -> str:
    """Return a clause about a run that has failed."""
    return f"the run fails ({type(error).__name__}: {str(error).partition(chr(10))[0].rstrip('.')})"


CHEAP: dict[str, Invariant] = {
    "repeating": check_second_run_repeats,
    "resuming": check_resume_is_exact,
    "blocks": check_block_size_invariance,
    "writing": check_updates_are_stored,
    "statistics": check_running_stats_invariance,
    "measuring": check_probes_have_no_effect,
    "mixing": check_mixing_is_stochastic,
    "averaging": check_loss_is_batch_mean,
}
"""The invariants that jobs try."""
INVARIANTS = CHEAP | {"renumbering": check_client_id_invariance}
