"""A small copy of an experiment, with its network and components, on which an invariant is checked in a moment."""

from __future__ import annotations

import contextlib
import io
import logging
import warnings
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
import torch

from raysim._clients.hardware import global_random_generators
from raysim._clients.hardware.gpu_or_cpu_choice import training_flops
from raysim._clients.hardware.threads import threads
from raysim._clients.hardware.torch_defaults import use_torch_defaults
from raysim._clients.neural_network.buffers_and_frozen_weights import ExtraStateTensors
from raysim._clients.rows.client_state_store import ClientRowStore
from raysim._coordinator import restart_on_changed_buffers
from raysim._coordinator.invariants.compare_runs import (
    MODEL,
    Observed,
    metric_histories,
    perturb_initial_model,
)
from raysim._coordinator.invariants.run_without_evaluation import RoundsResult, Watch, run_all_rounds
from raysim._coordinator.preparation.preparation_cache import PreparationCache
from raysim._coordinator.prepare import PreparedExperiment, prepare
from raysim._coordinator.rounds.unused_setting_warnings import check_for_unused_settings
from raysim._coordinator.worker_group import LocalWorkerGroup
from raysim._core import streams
from raysim._core.interfaces import Dataset, Partition
from raysim._core.placement import Placement
from raysim._core.plugin import ConfigError, DataError
from raysim._core.server_state import Server
from raysim._core.user_code.variable_snapshot import Snapshot
from raysim._exchange.channel.async_arrivals import Arrivals
from raysim._exchange.channel.clients_api import Clients
from raysim._exchange.channel.requests_and_replies import Exchange, Partial
from raysim._exchange.evaluation.evaluation_settings import Evaluation
from raysim._experiment.simulation import Simulation
from raysim.data.partitions import IID
from raysim.data.partitions.shared import find_shared_partition

ROUNDS = 4
STEPS = 3
MOST_STEPS = 32
AFFORDABLE = 5e10  # operations in a run, a few seconds
BATCH = 8
SIZES = (20, 30, 13, 23, 15, 28)
"""The most examples of each client: unequal numbers of batches, and not in the order of their ids."""
METHOD = ("rule", "local", "loss", "uplink", "downlink", "selection", "probes", "devices", "waiting")
"""The fields of an experiment whose parts run in its rounds."""
ROWS = "the clients' state {!r}"
STATE = "the server's state {!r}"


class TooLarge(ConfigError):
    """Even a small copy of the experiment would take too long."""


@dataclass(frozen=True)
class FewExamples(Partition):
    """A few examples of the first clients of another partition, or of all.

    ``shift`` renumbers the clients in a circle, and ``copies`` repeats each example.
    """

    partition: Partition
    has_all_clients: bool
    shift: int = 0
    copies: int = 1

    def split(self, data: Dataset, seed: int) -> Sequence[np.ndarray]:
        """See ``Partition``."""
        shares = self.partition.split(data, seed)
        few = []
        for client in range(len(shares) if self.has_all_clients else min(len(shares), len(SIZES))):
            share = shares[client]
            size = min(len(share), SIZES[client % len(SIZES)])
            few.append(np.asarray(share)[np.arange(size) * len(share) // max(size, 1)].repeat(self.copies))
        return few[self.shift :] + few[: self.shift]


def shrink_experiment(sim: Simulation, level: int, device: str = "cpu") -> Simulation:
    """Return a small copy. From level 1 it keeps its steps, from 2 its clients, from 3 its examples."""
    local = sim.local
    changes: dict[str, Any] = {}
    if level < 1:
        steps = local.steps and min(local.steps, STEPS + local.head_steps)
        batch = local.batch_size and min(local.batch_size, BATCH)
        changes["local"] = replace(local, steps=steps, epochs=local.epochs and 1, batch_size=batch)
    if level < 2:
        has_all = (
            sim.cohort is None or sim.rule.everyone or sim.cohort == getattr(sim.partition, "clients", None)
        )
        changes["cohort"] = None if has_all else 0.7
    if level < 3:
        # Some invariants renumber or repeat the examples of each client, who must own them for that.
        shared = find_shared_partition(sim.partition)
        partition = IID(shared.clients) if shared and shared is sim.partition else sim.partition
        changes["partition"] = FewExamples(partition, has_all_clients=level == 2)
    backend = "auto" if sim.execution.form in ("compiled", "fastest", "fused") else sim.execution.form
    precision = (
        "bfloat16" if sim.execution.precision == "bfloat16" else "float32"
    )  # TF32 is too coarse to compare
    return sim.replaced(
        seed=int(sim.seed),  # as if given, since the runs that are compared need the same noise
        rounds=ROUNDS,
        stop=(),
        loggers=(),
        record=None,
        evaluate_every=1,
        evaluation=Evaluation(statistics=sim.evaluation.statistics),
        execution=replace(sim.execution, form=backend, precision=precision, cudnn_benchmark=False),
        placement=replace(Placement(), device=device),
        **changes,
    )


def snapshot_user_variables(simulations: Sequence[Simulation]) -> Snapshot:
    """Save what the parts of some experiments can change."""
    return Snapshot([getattr(sim, field) for sim in simulations for field in METHOD])


@contextlib.contextmanager
def hide_side_effects(variables: Snapshot) -> Iterator[None]:
    """Run the user's code without prints, logs or warnings, and undo its draws and its changes of variables."""
    with contextlib.ExitStack() as stack:
        stack.callback(variables.restore)
        stack.callback(logging.disable, logging.root.manager.disable)
        logging.disable()
        stack.enter_context(contextlib.redirect_stdout(io.StringIO()))
        stack.enter_context(warnings.catch_warnings())
        warnings.simplefilter("ignore")
        stack.enter_context(global_random_generators.restore_generators_on_exit(locked=False))
        stack.enter_context(use_torch_defaults())
        yield


@contextlib.contextmanager
def suppress_side_effects(variables: Snapshot) -> Iterator[None]:
    """Do as ``hide_side_effects`` for small copies, which share what they prepare and take one thread."""
    with hide_side_effects(variables), PreparationCache().active(), threads(1):
        yield


class _PerturbingWorkerGroup(LocalWorkerGroup):
    """Changes the last bits of sums, as another order of addition does. Quantised rows hide a nudge of the model."""

    def __init__(self, prepared: PreparedExperiment, start: int) -> None:
        super().__init__(prepared.setup, prepared.device)
        self._start = start

    def exchange(self, exchange: Exchange) -> list[Partial]:
        partials = super().exchange(exchange)
        sums = [total for partial in partials for node in partial.nodes.values() for total in node]
        for total in filter(torch.is_floating_point, sums if self._start else ()):
            noise = streams.normal(streams.key(self._start, "sums"), *total.shape)
            total.mul_(1 + 2e-7 * noise.to(total.device))
        return partials


class SmallExperiment:
    """A small experiment that has run once. Use it inside ``suppress_side_effects``.

    Args:
        simulation: the small experiment.
        variables: of its parts; they are restored before each run.
        most_flops: raises ``TooLarge`` if a run takes more.

    Attributes:
        expected: the results of that run.
        first_rows: the clients' state after its first round.
        cohorts: of its rounds.
        warnings: of its rounds.
    """

    def __init__(self, simulation: Simulation, variables: Snapshot, most_flops: float = np.inf) -> None:
        self.simulation = simulation
        self.variables = variables
        self.level = 0
        self._most_flops = most_flops
        restart_on_changed_buffers.retry_on_new_shared_state(self._prepare_and_run_baseline)

    def _prepare_and_run_baseline(self, found: ExtraStateTensors) -> None:
        self._found = found
        self.prepared = prepared = self.prepare(self.simulation)
        if np.isfinite(self._most_flops):
            examples = (
                ROUNDS * prepared.cohort * prepared.simulation.local.work_of(prepared.shards.sizes_N).mean()
            )
            if (
                prepared.large
                or examples * training_flops(prepared.network, prepared.setup.dataset) > self._most_flops
            ):
                raise TooLarge("The network is too large for a quick check.")
        self.cohorts: list[Clients | Arrivals] = []
        self.first_rows: Observed = {}
        worker_group = LocalWorkerGroup(prepared.setup, prepared.device)

        def watch(clients: Clients | Arrivals, before: Server, after: Server) -> None:
            check_for_unused_settings(prepared, clients, before, after)
            self.cohorts.append(clients)
            if not before.round:
                self.first_rows = snapshot_client_state(worker_group.worker.rows, clients.ids)

        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always", UserWarning)
            self.expected = self.run(prepared, 0, worker_group, watch)
        self.warnings = list(dict.fromkeys(str(each.message) for each in caught))
        self.last_rows = snapshot_client_state(worker_group.worker.rows, self.cohorts[0].ids)

    @classmethod
    def of(
        cls, sim: Simulation, variables: Snapshot, most_flops: float = np.inf, device: str = "cpu"
    ) -> SmallExperiment:
        """Return the smallest copy that runs: parts may need their steps or clients, and fail in any way without."""
        for level in range(4):
            try:
                specimen = cls(shrink_experiment(sim, level, device), variables, most_flops)
            except Exception as error:
                if level == 3 or isinstance(error, (TooLarge, DataError)):
                    raise
            else:
                specimen.level = level
                return specimen
        raise AssertionError("the last level returns or raises")

    @classmethod
    def with_original_local_steps(cls, sim: Simulation, variables: Snapshot) -> SmallExperiment:
        """Return the smallest copy that takes as many local steps as the experiment, if that is affordable."""
        specimen = cls.of(sim, variables)
        steps = sim.local.steps or specimen.estimate_local_steps(sim)
        if specimen.level or steps <= STEPS + sim.local.head_steps or sim.local.train:
            return specimen
        small = specimen.simulation
        with contextlib.suppress(Exception):  # it is too large, or its parts need epochs
            local = replace(small.local, steps=min(steps, MOST_STEPS), epochs=None)
            return cls(small.replaced(local=local), variables, AFFORDABLE)
        return specimen

    def estimate_local_steps(self, sim: Simulation) -> int:
        """Return about how many steps a client of the whole experiment takes in its epochs."""
        size = len(self.prepared.setup.dataset.y_train) // getattr(sim.partition, "clients", 1)
        return (sim.local.epochs or 1) * -(-size // (sim.local.batch_size or max(size, 1)))

    def prepare(self, simulation: Simulation) -> PreparedExperiment:
        """Prepare a variant of the small experiment."""
        self.variables.restore()
        return prepare(simulation, found=self._found)

    def run(
        self,
        prepared: PreparedExperiment,
        start: int = 0,
        worker_group: LocalWorkerGroup | None = None,
        watch: Watch | None = None,
    ) -> Observed:
        """Run a variant from a start; see ``perturb_initial_model``."""
        self.variables.restore()
        worker_group = worker_group or _PerturbingWorkerGroup(prepared, start)
        x_P = perturb_initial_model(prepared.initial(), start)
        return observe_run_state(
            prepared, worker_group, run_all_rounds(prepared, worker_group, Server(x_P.clone()), watch), x_P
        )

    def runner(
        self, prepared: PreparedExperiment, keeps: Callable[[str], bool] = bool
    ) -> Callable[[int], Observed]:
        """Return an argument of ``describe_gap_beyond_rounding``, for the results whose names it keeps."""

        def run(start: int) -> Observed:
            observed = self.expected if prepared is self.prepared and not start else self.run(prepared, start)
            return {name: value for name, value in observed.items() if keeps(name)}

        return run


def observe_run_state(
    prepared: PreparedExperiment,
    worker_group: LocalWorkerGroup,
    played: RoundsResult,
    initial_P: torch.Tensor,
) -> Observed:
    """Return the change of the trained weights, the state of clients and server, and the metrics."""
    rows = snapshot_client_state(worker_group.worker.rows, np.arange(prepared.shards.number))
    rows |= snapshot_server(played.server, initial_P, prepared.statistics)
    return (
        {MODEL: prepared.layout.trained(played.server.x_P - initial_P)}
        | rows
        | metric_histories(played.rounds)
    )


def snapshot_server(server: Server, initial_P: torch.Tensor, statistics: int) -> Observed:
    """Return the floats in a rule's state, sorted, so that the order of clients in them does not matter.

    Of models only the change counts, or their size would hide a difference.
    """
    found = {}
    for name, value in server.state.rule.items():
        if isinstance(value, torch.Tensor) and value.is_floating_point() and value.layout == torch.strided:
            value = value.detach().cpu()
            if value.shape[-1:] == initial_P.shape:
                value = min(value, value - initial_P, key=torch.norm)[..., : len(initial_P) - statistics]
            found[STATE.format(name)] = value.flatten().sort().values
    return found


def snapshot_client_state(store: ClientRowStore, ids: np.ndarray) -> Observed:
    """Return what these clients keep."""
    return {
        ROWS.format(name): torch.from_numpy(rows) for name, (_, rows) in store.peek(ids).items() if len(rows)
    }
