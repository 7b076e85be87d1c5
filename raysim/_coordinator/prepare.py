"""Prepares an experiment in stages: data, network, message channel, simulated times, device and backend."""

from __future__ import annotations

import functools
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
from torch import Tensor

from raysim._clients.backends.block_size import shares_of
from raysim._clients.client_kinds import Kinds
from raysim._clients.execution import first_backend
from raysim._clients.hardware.allocator import give_back
from raysim._clients.hardware.gpu_choice import training_flops
from raysim._clients.hardware.hardware_fingerprint import require_portable
from raysim._clients.hardware.memory_estimate import visitors
from raysim._clients.neural_network.buffers_and_frozen_weights import SharedState
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.round_plan import (
    ALIKE,
    RoundPlan,
    Shards,
    Tasks,
    cohort_ids,
    number_of_blocks,
    plan_round,
)
from raysim._clients.row_layout import Layout
from raysim._clients.rows.personal_layers import kept_by_rule, layout_of
from raysim._clients.worker import Setup
from raysim._coordinator import restarts
from raysim._coordinator.preparation import minimum_memory, preparation_cache
from raysim._coordinator.preparation.batch_norm_checks import fit_statistics
from raysim._coordinator.preparation.client_kinds import kinds_of
from raysim._coordinator.preparation.device import RuleTrial
from raysim._coordinator.preparation.execution_stage import choose_computing
from raysim._coordinator.preparation.memory_sizes import ByteSizes, sizes_of
from raysim._coordinator.preparation.message_stage import build_channel, build_times, with_named_nodes
from raysim._coordinator.preparation.network_choice import tell_of_plain_copies
from raysim._coordinator.preparation.network_stage import Networks, build_network, warn_of_second_softmax
from raysim._coordinator.preparation.resume_choices import ResumeChoices
from raysim._coordinator.preparation.step_counters import require_warm_up_ends
from raysim._coordinator.preparation.unbatched_optimizers import block_for_optimizer
from raysim._coordinator.privacy.example_privacy import with_example_noise
from raysim._core import streams
from raysim._core.interfaces import Dataset
from raysim._core.machine import large_vectors
from raysim._core.optimizer_calls import state_width
from raysim._exchange.channel.channel import Channel
from raysim._exchange.clock.client_times import ClientTimes
from raysim._exchange.evaluation.client_names import roster_of
from raysim._exchange.evaluation.held_out import who_trains
from raysim._exchange.rule import Rule
from raysim._experiment.simulation import Simulation, fit_shards, fit_stop_rules
from raysim._experiment.stopping import stops_of
from raysim.rules.asynchronous import pace_of


@dataclass(frozen=True)
class Prepared:
    """An experiment with everything loaded, checked and chosen that its rounds need.

    Args:
        simulation: the experiment.
        setup: the data that workers are built from, with the backend "stacked" until backends are timed.
        network: the network and its loss.
        channel: compresses, protects and counts messages.
        device: "cpu" or "cuda".
        backend: the name of the backend that trains clients; "fastest" until backends are timed.
        block: the most clients that are trained together, as one block.
        cohort: clients per round.
        times: simulated time that clients take; None if the experiment simulates none.
        unused: the reason why a worthwhile GPU is not used, with advice; "" otherwise.
        backends: the backends that "fastest" chooses from.
    """

    simulation: Simulation
    setup: Setup
    network: NetworkFunction
    channel: Channel
    device: str
    backend: str
    block: int
    cohort: int
    times: ClientTimes | None = None
    unused: str = ""
    backends: tuple[str, ...] = ()

    @property
    def shards(self) -> Shards:
        """The examples of each client."""
        return self.setup.shards

    @property
    def kinds(self) -> Kinds | None:
        """The kinds of client; None if all have the same network."""
        return self.setup.kinds

    def network_facts(self) -> dict[str, Any]:
        """Return what a checkpoint records about the networks, so that a resumed run computes them alike."""
        facts = self.network.facts.to_json()
        if self.kinds:
            facts["kinds"] = [each.facts.to_json() | {"form": each.backend} for each in self.kinds.checked]
        return facts

    @property
    def P(self) -> int:
        """Number of parameters that server and clients share."""
        return self.layout.P

    @property
    def statistics(self) -> int:
        """Number of running statistics at the end of the shared parameters."""
        return self.layout.statistics

    @functools.cached_property
    def layout(self) -> Layout:
        """The layout of a client's flat parameter vector: shared parameters, personal layers and statistics."""
        return layout_of(self.network, self.setup.keep)

    def initial(self) -> Tensor:
        """Return the initial shared parameters, [P]."""
        return large_vectors.copy(self.layout.shared(self.network.initial()))

    @property
    def row(self) -> int:
        """Number of floats in a client's parameters and optimiser state."""
        return self.network.P + state_width(self.simulation.local.optimizer, self.network.initial())

    @property
    def sizes(self) -> ByteSizes:
        """Bytes of a client, the server and the data."""
        sizes = sizes_of(self.simulation, self.network, self.setup.dataset)
        return sizes.with_kinds(self.kinds) if self.kinds else sizes

    @property
    def large(self) -> bool:
        """True if vectors of the model's size take most of the run's memory."""
        return 4 * self.network.P >= large_vectors.LARGE

    @property
    def shares(self) -> int:
        """Number of equal shares into which a round is divided."""
        return shares_of(self.device, self.simulation.placement.actors, self.simulation.execution.block)

    @property
    def largest_block(self) -> int:
        """Maximum number of clients in a block."""
        if self.shares == 1:
            return self.block
        return -(-self.cohort // number_of_blocks(self.cohort, self.block, self.shares))

    def plan(self, round: int) -> RoundPlan:
        """Return a round's plan for a uniform sample of all clients, as measurements and vectorised trials use it."""
        ids = cohort_ids(self.simulation.seed, round, self.shards.number, self.cohort)
        return self.plan_for(ids, round, self.tasks(len(ids), round))

    def tasks(self, clients: int, round: int) -> Tasks:
        """Return the numbers of local steps of a round's clients if the rule draws them at random; else ``ALIKE``."""
        sim = self.simulation
        # Computing the key would take a tenth of the time of an empty round.
        if type(sim.rule).drawn_steps is Rule.drawn_steps:
            return ALIKE
        steps = sim.rule.drawn_steps(sim.local, streams.key(sim.seed, round, "local steps"))
        return ALIKE if steps is None else Tasks(steps_C=np.full(clients, steps))

    def plan_for(self, ids: np.ndarray, round: int, tasks: Tasks = ALIKE) -> RoundPlan:
        """Return the plan of a round with given clients."""
        sim = self.simulation
        has_client_models = sim.rule.own_models
        pace = pace_of(sim.rule, self.cohort)
        homes = self.shares > 1 and self._has_moving_rows
        return plan_round(
            sim.local, self.shards, ids, round, self.block, has_client_models, tasks, self.shares, pace, homes
        )

    @functools.cached_property
    def _has_moving_rows(self) -> bool:
        """True if clients may keep state between rounds, and only a sample of them takes part in each."""
        sizes = self.sizes
        return self.cohort < self.shards.number and sizes.kept_client + sizes.maybe_kept > 0

    @property
    def batch(self) -> int:
        """The most examples that a client passes through the network at once."""
        return minimum_memory.largest_batch(self.simulation.local, self.shards.sizes_N)

    @property
    def least_step(self) -> float:
        """A lower bound on the bytes of a client's step; 0 for small steps, and for the backend "fused"."""
        sim = self.simulation
        if self.backend == "fused":
            return 0.0
        return minimum_memory.least_step(
            sim.model, self.setup.module, self.setup.dataset, sim.local, self.batch
        )

    def require_step(self) -> None:
        """For clients on this machine's CPUs, reject a step that cannot fit in memory, and warn if it may not."""
        if self.device == "cpu" and self.backend != "fused":
            minimum_memory.require_step(self.least_step, self.setup.dataset, self.batch)
            if not self.large:  # peak_memory.py warns about large models
                minimum_memory.warn_of_step(
                    self.network, self.setup.dataset, self.simulation.local, self.batch
                )

    def running_as(self, backend: str) -> Prepared:
        """Return the same experiment in another backend."""
        return replace(self, backend=backend, setup=replace(self.setup, backend=backend))


def prepare(
    simulation: Simulation,
    resumed: ResumeChoices | None = None,
    read: Dataset | None = None,
    found: SharedState = restarts.NOTHING,
    try_rule: RuleTrial | None = None,
) -> Prepared:
    """Load the data, check the network, and choose backend and block.

    Args:
        simulation: the experiment.
        resumed: the choices that the checkpoint records, if the run is resumed.
        read: the data, if they are read already.
        found: the buffers and frozen weights that earlier attempts saw training change (see ``restarts.py``).
        try_rule: see ``choose_device``.

    Raises:
        ConfigError: the experiment does not fit its data or this machine.
    """
    require_portable()
    dataset, shards = _load_data(simulation, read)
    attempt = functools.partial(_prepare_on, simulation, dataset, shards, resumed, try_rule)
    # The checks may find buffers that training changes; the run is then prepared again.
    prepared = attempt(found) if resumed else restarts.repeat_attempt(attempt, found)
    # Timing the backends takes steps before the coordinator checks their memory, so check it here.
    if prepared.backend == "fastest" and not simulation.placement.actors:
        prepared.require_step()
    if prepared.large:
        give_back()
    return prepared


def _prepare_on(
    sim: Simulation,
    dataset: Dataset,
    shards: Shards,
    resumed: ResumeChoices | None,
    try_rule: RuleTrial | None,
    found: SharedState,
) -> Prepared:
    """Run the stages that follow the loading of the data; arguments as for ``prepare``."""
    build = functools.partial(build_network, sim, dataset, shards, resumed, found)
    is_usual = found == restarts.NOTHING and not resumed
    networks = preparation_cache.get_or_make("network", sim, build) if is_usual else build()
    network = networks.function
    if resumed is None:
        require_warm_up_ends(sim, networks.module, network, dataset, shards)
    tell_of_plain_copies(sim, network, resumed is not None)
    warn_of_second_softmax(sim, network)
    keep = sim.keep or kept_by_rule(sim.rule, network)
    layout = layout_of(network, keep)
    layout.local(sim.local)  # rejects settings for layers that the network does not have
    fit_statistics(sim, network, dataset, shards, layout.statistics)
    roster = roster_of(dataset, shards, who_trains(sim.evaluation, shards, sim.seed))
    channel = build_channel(sim, dataset, shards, layout, roster, resumed is not None)
    device, unused, backend, block, backends, built = choose_computing(
        sim, dataset, shards, networks, resumed, try_rule
    )
    block = block_for_optimizer(sim.local, layout, block, backend, resumed is not None)
    count_flops = lambda: max(each.flops for each in built) if built else training_flops(network, dataset)
    times = build_times(sim, shards, roster, count_flops)
    kinds = None
    if built:
        kinds = kinds_of(sim, built, layout.P, times.speed_N if times else np.ones(shards.number), roster)
        channel = replace(channel, kinds=kinds)
        if times:  # set afterwards, because the device speeds in `times` decide the kinds
            times.kinds = kinds
    setup = _build_setup(sim, dataset, shards, networks, backend, keep, kinds)
    cohort = sim.cohort_size(shards.number)
    sim = with_named_nodes(sim, roster)
    return Prepared(sim, setup, network, channel, device, backend, block, cohort, times, unused, backends)


def _build_setup(
    sim: Simulation,
    dataset: Dataset,
    shards: Shards,
    networks: Networks,
    backend: str,
    keep: tuple[str, ...],
    kinds: Kinds | None,
) -> Setup:
    seen = visitors(shards.number, sim.cohort_size(shards.number), 1 if stops_of(sim) else sim.rounds)
    return Setup(
        dataset=dataset,
        shards=shards,
        module=networks.module,
        local=with_example_noise(sim, shards.sizes_N),
        seed=sim.seed,
        backend=first_backend(backend),
        facts=networks.function.facts,
        precision="bfloat16" if sim.execution.precision == "bfloat16" else "float32",
        keep=keep,
        visitors=seen // max(1, sim.placement.actors),
        arithmetic=sim.execution.arithmetic,
        kinds=kinds,
    )


def _load_data(sim: Simulation, read: Dataset | None) -> tuple[Dataset, Shards]:
    loader, (dataset, shards) = preparation_cache.get_or_make("data", sim, lambda: (sim, sim.load(read)))
    if loader is not sim:
        fit_stop_rules(sim, dataset)
        fit_shards(sim, shards)
    return dataset, shards
