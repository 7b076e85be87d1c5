"""Prepares an experiment in stages: data, network, message channel, simulated times, device and backend."""

from __future__ import annotations

import contextlib
import copy
import functools
import math
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
from torch import Tensor, nn

from raysim._clients.backend_choice import initial_backend
from raysim._clients.backends import CHANNELS_LAST, backend_of
from raysim._clients.backends.block_size import count_work_shares
from raysim._clients.client_blocks import (
    ALIKE,
    PerClientOverrides,
    RoundPlan,
    Shards,
    lr_of_round,
    number_of_blocks,
    plan_round,
    sample_cohort_ids,
)
from raysim._clients.client_kinds import Kinds
from raysim._clients.hardware.gpu_or_cpu_choice import training_flops
from raysim._clients.hardware.hardware_fingerprint import require_portable
from raysim._clients.hardware.malloc_tuning import release_freed_memory
from raysim._clients.hardware.memory_estimate import expected_distinct_clients, largest_batch
from raysim._clients.neural_network.buffers_and_frozen_weights import ExtraStateTensors
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.row_layout import Layout
from raysim._clients.rows.personal_layers import default_personal_parameters, make_row_layout
from raysim._clients.user_training.listed_rates import DIFFERS, NOT_A_LIST, Equivalent
from raysim._clients.worker import WorkerSetup
from raysim._coordinator import restart_on_changed_buffers
from raysim._coordinator.preparation import memory_checks, memory_sizes, preparation_cache
from raysim._coordinator.preparation.batch_norm_checks import check_running_stats_support
from raysim._coordinator.preparation.build_and_check_network import (
    BuiltNetwork,
    build_network,
    require_network_takes_crops,
)
from raysim._coordinator.preparation.build_channel_and_clock import (
    build_channel,
    build_simulated_client_times,
    match_graph_to_client_names,
)
from raysim._coordinator.preparation.build_client_networks import assign_client_kinds
from raysim._coordinator.preparation.choose_device import RuleTrial
from raysim._coordinator.preparation.choose_device_and_backend import choose_device_and_backend
from raysim._coordinator.preparation.count_client_tokens import with_token_weights
from raysim._coordinator.preparation.detect_unbatched_optimizers import safe_block_size_for_optimizer
from raysim._coordinator.preparation.network_call_mode import report_plain_copy_fallback
from raysim._coordinator.preparation.refuse_warmup_counters import require_warm_up_ends
from raysim._coordinator.preparation.settings_from_checkpoint import ResumeChoices
from raysim._coordinator.preparation.translate_torch_optimizer import translate
from raysim._coordinator.privacy.dpsgd_budgets import calibrate_dpsgd_noise
from raysim._coordinator.replay.input_changes import watch_inputs
from raysim._core import streams
from raysim._core.client_kinds import ModelWithKinds
from raysim._core.interfaces import Dataset
from raysim._core.local_training_settings import Local
from raysim._core.machine import mmap_tensor_pool
from raysim._core.optimizer_calls import state_size_per_client
from raysim._core.plugin import ConfigError
from raysim._core.user_training_components import OwnOptimizer
from raysim._exchange.channel.transform_pipeline import Channel
from raysim._exchange.clock.client_times import ClientTimes
from raysim._exchange.evaluation.choose_held_out_examples import training_client_mask
from raysim._exchange.evaluation.client_names import build_client_roster
from raysim._exchange.rule import Rule
from raysim._experiment.simulation import Simulation, check_client_shards, check_stop_rule_metrics
from raysim._experiment.stop_rules import stops_of
from raysim.models.target_unit import with_noted_conversion
from raysim.rules.asynchronous import fraction_finishing_per_round

NO_LONGER_EQUIVALENT = (
    "This run began with settings of Local.optimizer and Local.scheduler that raysim's optimisers reproduce, and "
    "cannot go on with others. Start a new run."
)


@dataclass(frozen=True)
class PreparedExperiment:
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
        backends: what a timing may choose from, if there are several (see ``backend_timing.py``).
        keeps_budget: whether a void privacy budget is an error; see ``ResumeChoices``.
    """

    simulation: Simulation
    setup: WorkerSetup
    network: NetworkFunction
    channel: Channel
    device: str
    backend: str
    block: int
    cohort: int
    times: ClientTimes | None = None
    unused: str = ""
    backends: tuple[str, ...] = ()
    keeps_budget: bool = True

    @property
    def shards(self) -> Shards:
        """The examples of each client."""
        return self.setup.shards

    @property
    def kinds(self) -> Kinds | None:
        """The kinds of client; None if all have the same network."""
        return self.setup.kinds

    @property
    def is_translated(self) -> bool:
        """True if raysim's optimisers train in the place of a torch optimiser."""
        return self.simulation.local.is_own and not self.setup.local.is_own

    @property
    def local(self) -> Local:
        """Local training, with the optimiser that takes the steps."""
        return self.setup.local if self.is_translated else self.simulation.local

    def with_simulation(self, simulation: Simulation) -> PreparedExperiment:
        """Return another trial of a stack. Its ``setup.equivalent`` is None if its torch optimiser has none."""
        if not self.is_translated:
            return replace(self, simulation=simulation)
        found = _find_equivalent(simulation, lambda: self.setup.module, self.shards)
        setup = replace(self.setup, local=found.local if found else simulation.local, equivalent=found)
        return replace(self, simulation=simulation, setup=setup)

    def with_rate(self, plan: RoundPlan) -> RoundPlan:
        """Return a plan with this experiment's learning rate; under a torch scheduler, the mean of its clients'."""
        local, equivalent = self.simulation.local, self.setup.equivalent
        if equivalent and equivalent.has_one_rate:
            local = equivalent.local
        lr = lr_of_round(local, self.shards, plan.round, plan.pace)
        if equivalent and equivalent.has_one_rate and equivalent.rates and len(plan.ids_C):
            steps_C = plan.steps_C(local, self.shards.sizes_N[plan.ids_C])
            round_C = np.full(len(steps_C), plan.round)
            try:
                lr_CK1 = equivalent.rates.of_clients([lr], round_C, steps_C, round_C * steps_C)
                lr = float(lr_CK1.sum() / max(1, steps_C.sum()))
            except ConfigError:  # the list ends, but clients that have missed rounds may not get so far
                lr = math.nan
        return replace(plan, lr=lr)

    @property
    def channels_last(self) -> bool:
        """True if a GPU convolves in the memory format channels last."""
        return self.setup.backend.endswith(CHANNELS_LAST)

    def network_checkpoint_metadata(self) -> dict[str, Any]:
        """Return what a checkpoint records about the networks, so that a resumed run computes them alike."""
        facts = self.network.facts.to_json()
        facts["gpu_channels_last"] = self.channels_last
        facts["tf32_convolutions"] = self.setup.arithmetic.tf32_convolutions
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
        return make_row_layout(self.network, self.setup.keep)

    def initial(self) -> Tensor:
        """Return the initial shared parameters, [P]."""
        return mmap_tensor_pool.copy(self.layout.shared(self.network.initial()))

    @property
    def row(self) -> int:
        """Number of floats in a client's parameters and optimiser state."""
        return self.network.P + state_size_per_client(self.local.optimizer, self.network.initial())

    @property
    def sizes(self) -> memory_sizes.ByteSizes:
        """Bytes of a client, the server and the data."""
        sizes = memory_sizes.estimate_byte_sizes(
            _with_local(self.simulation, self.local), self.network, self.setup.dataset
        )
        return sizes.adjusted_for_client_kinds(self.kinds) if self.kinds else sizes

    @property
    def large(self) -> bool:
        """True if vectors of the model's size take most of the run's memory."""
        return 4 * self.network.P >= mmap_tensor_pool.LARGE

    @property
    def shares(self) -> int:
        """Number of equal shares into which a round is divided."""
        return count_work_shares(
            self.device, self.simulation.placement.actors, self.simulation.execution.block
        )

    @property
    def largest_block(self) -> int:
        """Maximum number of clients in a block."""
        if self.shares == 1:
            return self.block
        return -(-self.cohort // number_of_blocks(self.cohort, self.block, self.shares))

    def plan(self, round: int) -> RoundPlan:
        """Return a round's plan for a uniform sample of all clients, as measurements and vectorised trials use it."""
        ids = sample_cohort_ids(self.simulation.seed, round, self.shards.number, self.cohort)
        return self.plan_round_for_clients(ids, round, self.tasks(len(ids), round))

    def tasks(self, clients: int, round: int) -> PerClientOverrides:
        """Return the numbers of local steps of a round's clients if the rule draws them at random; else ``ALIKE``."""
        sim = self.simulation
        # Computing the key would take a tenth of the time of an empty round.
        if type(sim.rule).drawn_steps is Rule.drawn_steps:
            return ALIKE
        steps = sim.rule.drawn_steps(sim.local, streams.key(sim.seed, round, "local steps"))
        return ALIKE if steps is None else PerClientOverrides(steps_C=np.full(clients, steps))

    def plan_round_for_clients(
        self, ids: np.ndarray, round: int, tasks: PerClientOverrides = ALIKE
    ) -> RoundPlan:
        """Return the plan of a round with given clients."""
        sim = self.simulation
        has_client_models = sim.rule.own_models
        pace = fraction_finishing_per_round(sim.rule, self.cohort)
        homes = self.shares > 1 and self._has_stateful_sampled_clients
        plan = plan_round(
            sim.local, self.shards, ids, round, self.block, has_client_models, tasks, self.shares, pace, homes
        )
        return self.with_rate(plan) if self.setup.equivalent and round < sim.rounds else plan

    @functools.cached_property
    def _has_stateful_sampled_clients(self) -> bool:
        """True if clients may keep state between rounds, and only a sample of them takes part in each."""
        sizes = self.sizes
        return self.cohort < self.shards.number and sizes.kept_client + sizes.maybe_kept > 0

    @property
    def batch(self) -> int:
        """The most examples that a client passes through the network at once."""
        return largest_batch(self.simulation.local, self.shards.sizes_N)

    @property
    def least_step(self) -> float:
        """A lower bound on the bytes of a client's step; 0 for small steps, and for the backend "fused"."""
        sim = self.simulation
        if self.backend == "fused":
            return 0.0
        return memory_sizes.minimum_step_bytes(
            sim.model, self.setup.module, self.setup.dataset, sim.local, self.batch
        )

    def require_step(self) -> None:
        """For clients on this machine's CPUs, reject a step that cannot fit in memory, and warn if it may not."""
        if self.device == "cpu" and self.backend != "fused":
            dataset = self.setup.dataset
            memory_checks.require_memory_for_step(dataset, self.batch, self.least_step)
            if not self.large:  # check_peak_memory warns about large models
                memory_checks.warn_if_step_exceeds_memory(
                    self.network, dataset, self.simulation.local, self.batch
                )

    def peak_memory(self, near: int = 0) -> memory_sizes.PeakMemory:
        """Estimate the memory of the run on this machine's CPUs, if so many of its client actors are here."""
        return memory_sizes.estimate_peak_memory(
            self.simulation, self.setup, self.network, self.sizes, self.block, near
        )

    def with_backend(self, choice: str) -> PreparedExperiment:
        """Return the same experiment in another backend and memory format."""
        return replace(self, backend=backend_of(choice), setup=replace(self.setup, backend=choice))


def prepare(
    simulation: Simulation,
    resumed: ResumeChoices | None = None,
    read: Dataset | None = None,
    found: ExtraStateTensors = restart_on_changed_buffers.NOTHING,
    try_rule: RuleTrial | None = None,
) -> PreparedExperiment:
    """Load the data, check the network, and choose backend and block.

    Args:
        simulation: the experiment.
        resumed: the choices that the checkpoint records, if the run is resumed.
        read: the data, if they are read already.
        found: the buffers and frozen weights that earlier attempts saw training change (see
            ``restart_on_changed_buffers.py``).
        try_rule: see ``choose_device``.

    Raises:
        ConfigError: the experiment does not fit its data or this machine.
    """
    require_portable()
    inputs = watch_inputs(simulation)  # data functions and networks read files too
    dataset, shards = _load_data(simulation, read)
    attempt = functools.partial(_prepare_with_loaded_data, simulation, dataset, shards, resumed, try_rule)
    # The checks may find buffers that training changes; the run is then prepared again.
    prepared = (
        attempt(found) if resumed else restart_on_changed_buffers.retry_on_new_shared_state(attempt, found)
    )
    prepared.setup.inputs = inputs
    # Timing the backends takes steps before the coordinator checks their memory, so check it here.
    if prepared.backend == "fastest" and not simulation.placement.actors:
        prepared.require_step()
    if prepared.large:
        release_freed_memory()
    return prepared


def _prepare_with_loaded_data(
    sim: Simulation,
    dataset: Dataset,
    shards: Shards,
    resumed: ResumeChoices | None,
    try_rule: RuleTrial | None,
    found: ExtraStateTensors,
) -> PreparedExperiment:
    """Prepare with raysim's optimisers if they take the steps of the user's; arguments as for ``prepare``."""
    given = functools.cache(functools.partial(memory_checks.build_model_within_memory, sim, dataset, shards))
    reason = resumed.network.facts.plain if resumed and resumed.network else found.plain
    equivalent = None if reason in (DIFFERS, NOT_A_LIST) else _find_equivalent(sim, given, shards)
    _fit_rule_to_function(sim, equivalent, shards.number)
    stages = functools.partial(_run_stages, given, equivalent, dataset, shards, resumed, try_rule, found)
    if resumed and resumed.backend and resumed.backend != "own" and sim.local.is_own:
        if equivalent is None:
            raise ConfigError(NO_LONGER_EQUIVALENT)
        return _restore(stages(_with_local(sim, equivalent.local)), sim)
    if (
        equivalent
        and not resumed
        and found == restart_on_changed_buffers.NOTHING
        and sim.execution.form != "own"
    ):
        with contextlib.suppress(ConfigError):  # torch may train what the fast backends refuse
            return _restore(stages(_with_local(sim, equivalent.local)), sim)
    return stages(sim)


def _find_equivalent(sim: Simulation, network: Callable[[], nn.Module], shards: Shards) -> Equivalent | None:
    if not sim.local.is_own or isinstance(sim.model, ModelWithKinds):
        return None
    return translate(sim.local, network, int(sim.local.steps_of(shards.sizes_N).max()))


def _fit_rule_to_function(sim: Simulation, equivalent: Equivalent | None, clients: int) -> None:
    """Let the rule judge what a function in ``Local.optimizer`` returns, which ``fit_rule`` has left open."""
    if not (isinstance(sim.local.optimizer, OwnOptimizer) and sim.local.optimizer.is_function):
        return
    local = equivalent.local if equivalent and equivalent.has_one_rate else sim.local
    for each in filter(None, (local.optimizer, *(entry.optimizer for entry in local.layers))):
        sim.rule.fit(clients, sim.cohort_size(clients), replace(local, optimizer=each, layers=()))


def _with_local(sim: Simulation, local: Local) -> Simulation:
    """Return an experiment with other local training, and with the choices that were made for the first."""
    if local is not sim.local:
        sim = copy.copy(sim)
        object.__setattr__(sim, "local", local)
    return sim


def _restore(prepared: PreparedExperiment, sim: Simulation) -> PreparedExperiment:
    """Give back the user's optimiser, by which the run is stored and recognised."""
    return replace(prepared, simulation=_with_local(prepared.simulation, sim.local))


def _run_stages(
    given: Callable[[], nn.Module],
    equivalent: Equivalent | None,
    dataset: Dataset,
    shards: Shards,
    resumed: ResumeChoices | None,
    try_rule: RuleTrial | None,
    found: ExtraStateTensors,
    sim: Simulation,
) -> PreparedExperiment:
    """Run the stages that follow the loading of the data."""
    build = functools.partial(build_network, sim, given, dataset, shards, resumed, found)
    is_usual = found == restart_on_changed_buffers.NOTHING and not resumed
    networks = preparation_cache.get_or_make("network", sim, build) if is_usual else build()
    network = networks.function
    skips = equivalent and equivalent.needs_all_gradients and network.facts.unused
    if equivalent and not sim.local.is_own and not resumed and (skips or network.facts.switched):
        raise ConfigError("torch would train this network otherwise.")
    shards = with_token_weights(sim, network, dataset, shards)
    if resumed is None:
        require_warm_up_ends(sim, networks.module, network, dataset, shards)
    report_plain_copy_fallback(sim, network, resumed is not None)
    require_network_takes_crops(sim, network, dataset)
    keep = sim.keep or default_personal_parameters(sim.rule, network)
    layout = make_row_layout(network, keep)
    layout.local(sim.local)  # rejects settings for layers that the network does not have
    check_running_stats_support(sim, network, dataset, shards, layout.statistics)
    roster = build_client_roster(dataset, shards, training_client_mask(sim.evaluation, shards, sim.seed))
    channel = build_channel(sim, dataset, shards, layout, roster, resumed is not None)
    device, unused, backend, block, backends, built = choose_device_and_backend(
        sim, dataset, shards, networks, resumed, try_rule
    )
    block = safe_block_size_for_optimizer(sim.local, layout, block, backend_of(backend), resumed is not None)
    count_flops = lambda: max(each.flops for each in built) if built else training_flops(network, dataset)
    times = build_simulated_client_times(sim, shards, roster, count_flops)
    kinds = None
    if built:
        kinds = assign_client_kinds(
            sim, built, layout.P, times.speed_N if times else np.ones(shards.number), roster
        )
        channel = replace(channel, kinds=kinds)
        if times:  # set afterwards, because the device speeds in `times` decide the kinds
            times.kinds = kinds
    dataset = with_noted_conversion(dataset, networks.given)
    setup = _build_worker_setup(sim, dataset, shards, networks, backend, keep, kinds)
    setup.equivalent = equivalent
    if resumed and not resumed.tf32_convolutions:
        setup.arithmetic = replace(setup.arithmetic, tf32_convolutions=False)
    cohort = sim.cohort_size(shards.number)
    sim = match_graph_to_client_names(sim, roster)
    return PreparedExperiment(
        sim,
        setup,
        network,
        channel,
        device,
        backend_of(backend),
        block,
        cohort,
        times,
        unused,
        backends,
        keeps_budget=resumed is None or resumed.keeps_budget,
    )


def _build_worker_setup(
    sim: Simulation,
    dataset: Dataset,
    shards: Shards,
    networks: BuiltNetwork,
    backend: str,
    keep: tuple[str, ...],
    kinds: Kinds | None,
) -> WorkerSetup:
    seen = expected_distinct_clients(
        shards.number, sim.cohort_size(shards.number), 1 if stops_of(sim) else sim.rounds
    )
    return WorkerSetup(
        dataset=dataset,
        shards=shards,
        module=networks.module,
        local=calibrate_dpsgd_noise(sim, shards.sizes_N),
        seed=sim.seed,
        backend=initial_backend(backend),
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
        check_stop_rule_metrics(sim, dataset)
        check_client_shards(sim, shards)
    if shards.sharing:  # the cached shards also serve other batch sizes
        shards = replace(shards, sharing=shards.sharing.for_training(sim.local))
    return dataset, shards
