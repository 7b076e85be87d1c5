"""Prepares an experiment: loads its data, checks its network, and chooses how to compute it."""

from __future__ import annotations

import functools
import warnings
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from raysim.channel.channel import Channel
from raysim.clock.client_times import ClientTimes
from raysim.clock.devices import Devices
from raysim.core import streams, vectors
from raysim.core.interfaces import Dataset
from raysim.engine import memory
from raysim.engine.allocator import give_back
from raysim.engine.blocks import shares_of
from raysim.engine.execution import choose_execution, first_form, forms_to_time, stacking
from raysim.engine.gpu_choice import training_flops
from raysim.engine.host import Setup, share_initial
from raysim.engine.kernels import require_portable
from raysim.engine.kinds import Kinds
from raysim.engine.layout import Layout
from raysim.engine.memory import visitors
from raysim.engine.network_size import counted_first, size_of
from raysim.engine.personal_layers import kept_by_rule, layout_of
from raysim.engine.round_plan import (
    ALIKE,
    RoundPlan,
    Shards,
    Tasks,
    cohort_ids,
    number_of_blocks,
    plan_round,
)
from raysim.evaluation.client_names import roster_of
from raysim.evaluation.held_out import who_trains
from raysim.models.custom import is_users
from raysim.network.copying import copy_network, require_plain_layers
from raysim.network.function import NetworkFunction
from raysim.network.hub_kernels import use_torch_kernels
from raysim.network.shared_state import StateChanged
from raysim.privacy import planned
from raysim.rule import Rule
from raysim.rules.asynchronous import pace_of
from raysim.runtime import least_memory, restarts, reuse
from raysim.runtime.audit.original import require_faithful_copy
from raysim.runtime.client_groups import client_groups
from raysim.runtime.client_kinds import built_kinds, kinds_of, require_fixed_rows
from raysim.runtime.device import choose_device, device_of
from raysim.runtime.example_privacy import with_example_noise
from raysim.runtime.idle_rounds import idle_rounds
from raysim.runtime.network_choice import or_plain_copies, state_of_rows, tell_of_plain_copies
from raysim.runtime.sizes import Sizes, sizes_of, state_width
from raysim.runtime.statistics_fit import fit_statistics
from raysim.runtime.uncalled import network_of
from raysim.selection import fitting
from raysim.simulation import Simulation, fit_shards, fit_stop_rules
from raysim.stopping import stops_of


@dataclass(frozen=True)
class Prepared:
    """A prepared experiment.

    Args:
        simulation: the experiment.
        setup: the data that hosts are built from, with the form "stacked" until forms are timed.
        network: the network and its loss.
        channel: compresses, protects and counts messages.
        device: "cpu" or "cuda".
        form: execution form; "fastest" until forms are timed.
        block: clients per block at most.
        cohort: clients per round.
        times: simulated time that clients take; None if the experiment simulates none.
        unused: the reason why a worthwhile GPU is not used, with advice; "" otherwise.
        forms: the forms that "fastest" chooses from.
    """

    simulation: Simulation
    setup: Setup
    network: NetworkFunction
    channel: Channel
    device: str
    form: str
    block: int
    cohort: int
    times: ClientTimes | None = None
    unused: str = ""
    forms: tuple[str, ...] = ()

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
            facts["kinds"] = [each.facts.to_json() | {"form": each.form} for each in self.kinds.checked]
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
        """Which columns of a row are what."""
        return layout_of(self.network, self.setup.keep)

    def initial(self) -> Tensor:
        """Return the initial shared parameters, [P]."""
        return vectors.copy(self.layout.shared(self.network.initial()))

    @property
    def row(self) -> int:
        """Number of floats in a client's parameters and optimiser state."""
        return self.network.P + state_width(self.simulation.local.optimizer, self.network.initial())

    @property
    def sizes(self) -> Sizes:
        """Bytes of a client, the server and the data."""
        sizes = sizes_of(self.simulation, self.network, self.setup.dataset)
        return sizes.with_kinds(self.kinds) if self.kinds else sizes

    @property
    def large(self) -> bool:
        """True if vectors of the model's size take most of the run's memory."""
        return 4 * self.network.P >= vectors.LARGE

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
        """Return a uniform sample of all clients, in its order and blocks, for measurements and stacks of trials."""
        ids = cohort_ids(self.simulation.seed, round, self.shards.number, self.cohort)
        return self.planned(ids, round, self.tasks(len(ids), round))

    def tasks(self, clients: int, round: int) -> Tasks:
        """Return the steps of a round's clients, if the rule draws them."""
        sim = self.simulation
        # Computing the key would take a tenth of the time of an empty round.
        if type(sim.rule).drawn_steps is Rule.drawn_steps:
            return ALIKE
        steps = sim.rule.drawn_steps(sim.local, streams.key(sim.seed, round, "local steps"))
        return ALIKE if steps is None else Tasks(steps_C=np.full(clients, steps))

    def planned(self, ids: np.ndarray, round: int, tasks: Tasks = ALIKE) -> RoundPlan:
        """Return the plan of a round with given clients."""
        sim = self.simulation
        own = sim.rule.own_models
        pace = pace_of(sim.rule, self.cohort)
        return plan_round(sim.local, self.shards, ids, round, self.block, own, tasks, self.shares, pace)

    @property
    def batch(self) -> int:
        """The most examples that a client passes through the network at once."""
        return least_memory.largest_batch(self.simulation.local, self.shards.sizes_N)

    @property
    def least_step(self) -> float:
        """Bytes that a client's step is sure to take; 0 for small steps, and for compiled loops."""
        sim = self.simulation
        if self.form == "fused":
            return 0.0
        return least_memory.least_step(
            sim.model, self.setup.module, self.setup.dataset, sim.local, self.batch
        )

    def require_step(self) -> None:
        """For clients on this machine, refuse a step that cannot fit, and warn of one that may not."""
        if self.device == "cpu" and self.form != "fused":
            least_memory.require_step(self.least_step, self.setup.dataset, self.batch)
            if not self.large:  # footprint.py warns of those
                least_memory.warn_of_step(self.network, self.setup.dataset, self.simulation.local, self.batch)

    def running_as(self, form: str) -> Prepared:
        """Return the same experiment in another execution form."""
        return replace(self, form=form, setup=replace(self.setup, form=form))


def prepare(
    simulation: Simulation, known: Mapping[str, Any] | None = None, read: Dataset | None = None
) -> Prepared:
    """Load the data, check the network, and choose form and block.

    Args:
        simulation: the experiment.
        known: a checkpoint's manifest with the earlier choices, if the run is resumed.
        read: the data, if they are read already.

    Raises:
        ConfigError: the experiment does not fit its data or this machine.
    """
    require_portable()
    dataset, shards = _loaded(simulation, read)
    found = restarts.FOUND.get()
    while True:  # the checks may find what a run would begin again for
        try:
            with restarts.sharing(found):
                return _prepare_on(simulation, dataset, shards, known or {})
        except StateChanged as changed:
            if known or found is None:
                raise
            found = found.joined(changed.state)


def _prepare_on(sim: Simulation, dataset: Dataset, shards: Shards, known: Mapping[str, Any]) -> Prepared:
    check = lambda: _checked(sim, dataset, shards, known)
    is_first_attempt = restarts.FOUND.get() == restarts.NOTHING
    given, module, network = reuse.shared("network", sim, check) if is_first_attempt else check()
    tell_of_plain_copies(sim, network, known)
    keep = sim.keep or kept_by_rule(sim.rule, network)
    layout = layout_of(network, keep)
    layout.local(sim.local)  # refuses settings for layers that the network does not have
    fit_statistics(sim, network, dataset, shards, layout.statistics)
    roster = roster_of(dataset, shards, who_trains(sim.evaluation, shards, sim.seed))
    channel = Channel(
        sim.seed,
        roster.with_numbers(planned.with_noise(sim, shards.number)),
        sim.downlink,
        tuple(layout.shapes),
        layout.statistics,
        tuple(layout.names),
        client_groups(sim, dataset, shards, layout.P),
    )
    for caution in (
        *channel.cautions(),
        *idle_rounds(sim, shards, resumed=bool(known)),
        *planned.cautions(sim, shards.number),
        *fitting.cautions(sim.selection, shards.number, sim.cohort_size(shards.number)),
    ):
        warnings.warn(caution, stacklevel=2)
    device = device_of(sim.placement)
    unused = ""
    cohort = sim.cohort_size(shards.number)
    if device == "auto":
        device, unused = choose_device(sim, module, network, dataset, shards, known, given)
    # Earlier releases recorded no device; only CPUs run the form "fused".
    before = known.get("device") or ("cpu" if known.get("form") == "fused" else device)
    kept = known if before == device else {}
    execution = functools.partial(_execution, sim, dataset, shards, device)
    recorded = (kept.get("network") or {}).get("kinds")
    built = built_kinds(sim, dataset, module, network, functools.partial(execution, known), recorded)
    if built:
        largest = max(built, key=lambda each: each.network.P)
        form = largest.form
        block = largest.block
        forms = [form]
    else:
        form, block, forms = execution(known, kept.get("form"), given, network)
    block = kept.get("block") or block
    precision = "bfloat16" if sim.execution.precision == "bfloat16" else "float32"
    seen = visitors(shards.number, cohort, 1 if stops_of(sim) else sim.rounds) // max(1, sim.placement.actors)
    setup = Setup(
        dataset,
        shards,
        module,
        with_example_noise(sim, shards.sizes_N),
        sim.seed,
        first_form(form),
        network.facts,
        precision,
        keep,
        seen,
        sim.execution.arithmetic,
    )
    devices = sim.devices or (None if sim.rule.waits else Devices(step_seconds=1.0))
    if devices and devices.flops:
        flops = max(each.flops for each in built) if built else training_flops(network, dataset)
        devices = devices.computing(flops)
    if devices and devices.dropout_steps and sim.local.steps:
        devices = devices.failing(sim.local.steps)
    times = devices and ClientTimes(devices, sim.local, sim.seed, shards.sizes_N, roster)
    if built:
        speed_N = times.speed_N if times else np.ones(shards.number)
        setup.kinds = kinds_of(sim, built, layout.P, speed_N, roster)
        channel = replace(channel, kinds=setup.kinds)
        if times:
            times.kinds = setup.kinds
    ready = Prepared(sim, setup, network, channel, device, form, block, cohort, times, unused, tuple(forms))
    if form == "fastest" and not sim.placement.actors:  # forms are timed before the coordinator checks this
        ready.require_step()
    if ready.large:
        give_back()
    return ready


def _loaded(sim: Simulation, read: Dataset | None) -> tuple[Dataset, Shards]:
    loader, (dataset, shards) = reuse.shared("data", sim, lambda: (sim, sim.load(read)))
    if loader is not sim:
        fit_stop_rules(sim, dataset)
        fit_shards(sim, shards)
    return dataset, shards


def _checked(
    sim: Simulation, dataset: Dataset, shards: Shards, known: Mapping[str, Any]
) -> tuple[nn.Module, nn.Module, NetworkFunction]:
    """Return the network as the model builds it, raysim's copy, and that as a function which has passed its checks."""
    given = _fitting_model(sim, dataset, shards)
    module = copy_network(given)
    state = state_of_rows(sim, module, restarts.FOUND.get())
    if state is None and not known and not sim.local.is_own:
        with or_plain_copies(sim, state, known):
            require_plain_layers(given)
    require_fixed_rows(sim, state)
    use_torch_kernels(module)
    network = network_of(sim, module, dataset, known.get("network"), state)
    share_initial(network, module)
    return given, module, network


def _execution(
    sim: Simulation,
    dataset: Dataset,
    shards: Shards,
    device: str,
    known: Mapping[str, Any],
    begun: str | None,
    given: nn.Module,
    network: NetworkFunction,
) -> tuple[str, int, list[str]]:
    """Return a network's form, its clients per block, and the forms to time; ``begun`` is a resumed run's form."""
    cohort = sim.cohort_size(shards.number)
    form, block = choose_execution(
        sim.execution,
        network,
        dataset,
        shards,
        sim.local,
        cohort,
        device,
        begun,
        sim.rule.waits,
        sim.placement.actors,
    )
    forms = [form]
    if form == "fastest":
        forms = stacking(
            forms_to_time(network, device, sim.execution.precision), network, dataset, shards, device
        )
    if is_users(sim.model) and not sim.local.is_own and not known:
        network.checked_once(("copy",), lambda: require_faithful_copy(given, network, dataset))
        _warn_of_decay(sim, network.facts.unused)
    if network.hooked and form not in ("own", "private"):  # an earlier release may have chosen another
        forms = ["loop"]
    if forms == ["loop"] and form != "loop":
        form, block = choose_execution(
            sim.execution, network, dataset, shards, sim.local, cohort, device, "loop"
        )
    return form, block, forms


def _fitting_model(sim: Simulation, dataset: Dataset, shards: Shards) -> nn.Module:
    """Build the network, unless it or its checks would pass the memory."""
    least_memory.require_window(dataset)
    require = functools.partial(least_memory.require_for_checks, dataset.outputs)
    with counted_first(lambda: sim.model.build(dataset), require):
        given = sim.given_model(dataset)
    require(size_of(given.parameters()))
    least_memory.require_trials(sim.model, given, dataset)
    # The checks may take hours on long windows, so a step that is sure to run here is refused before them.
    batch = least_memory.largest_batch(sim.local, shards.sizes_N)
    needed = least_memory.least_step(sim.model, given, dataset, sim.local, batch)
    too_large = (
        needed * min(1, least_memory.SHORTENED / batch) > memory.physical() and not sim.placement.actors
    )
    if too_large and (device_of(sim.placement) == "cpu" or not torch.cuda.is_available()):
        least_memory.require_step(needed, dataset, batch)
    return given


def _warn_of_decay(sim: Simulation, unused: Sequence[str]) -> None:
    """Warn of weight decay outside local training, which cannot know which parameters had a gradient."""
    parts = (sim.rule, *vars(sim.rule).values())
    if unused and any(getattr(part, "weight_decay", 0) for part in parts):
        warnings.warn(
            f"The model's parameter '{unused[0]}' gets no gradient, but the weight decay of {type(sim.rule).__name__} "
            "shrinks it. Freeze it with requires_grad_(False).",
            stacklevel=3,
        )
