"""Schedules audits, which compare a run's training and evaluation with plain PyTorch, and acts on a mismatch.

Audits are due before round 1, and after rounds 1, 2, 4, 8, ... and the last. Some are left out if all would take more
than a hundredth of the run's work. Work is counted in operations and not in seconds, so that the same experiment always
has the same audits.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Callable

import numpy as np
from torch import Tensor, nn

from raysim._clients.backend_choice import median_batch_size
from raysim._clients.backends.fused_choice import STAGES, STEP
from raysim._clients.neural_network.buffers_and_frozen_weights import NeedsPlainCopies
from raysim._clients.optimizer_formulas import as_sgd_formula, has_valid_shortcut
from raysim._clients.user_training.listed_rates import DIFFERS
from raysim._coordinator.audit.audit_on_worker import AuditRequest
from raysim._coordinator.audit.compare_optimizer import takes_torchs_steps
from raysim._coordinator.prepare import PreparedExperiment
from raysim._core import streams
from raysim._core.plugin import ConfigError
from raysim._core.server_state import Server
from raysim.models.custom import has_user_network

SHARE = 0.01
FREE = 7e9
"""Operations, about 0.15 s, that audits of a user's network may take in any run."""
BATCHES, PASSES = 14, 300
"""The cost of an audit: its training steps through torch's layers, and its further operations per parameter."""
KEEPS_FORM = (
    "{} An earlier release of raysim began this run, and its results are not those of PyTorch, so it cannot go on. "
    "Run its experiment.yaml again."
)

FindFault = Callable[[AuditRequest, Tensor], str]


class Auditor:
    """Schedules and requests the audits of one run, or of a vectorised batch of trials.

    Args:
        prepared: the experiment.
        trials: the number of runs that share these audits, and so their work budget.
    """

    def __init__(self, prepared: PreparedExperiment, trials: int = 1) -> None:
        self._prepared = prepared
        self._trials = trials
        self._done = -1  # the round of the last audit
        facts = prepared.network.facts
        self._active = not facts.plain and not facts.uncalled

    def check(self, server: Server, find_fault: FindFault, anyway: bool = False) -> None:
        """Audit the global model if that is due.

        Args:
            server: the server after a round, or before the first.
            find_fault: runs an audit on a worker.
            anyway: audit even if none is scheduled, because the run ends early or an earlier release began it.

        Raises:
            NeedsPlainCopies: the audit has found a mismatch, so the run must restart on plain copies of the network.
            ConfigError: it has found one in a run of an earlier release, whose stored rounds are wrong too.
        """
        if not self._active or server.round == self._done:
            return
        if self._prepared.is_translated and not self._follows_torch(server.round):
            raise NeedsPlainCopies.because(DIFFERS, None)
        if (0 if anyway else server.round) not in self._audited_rounds:
            return
        server.fetch_model()
        fault = next(
            filter(
                None, (find_fault(audit, server.x_P) for audit in self._build_audit_requests(server.round))
            ),
            "",
        )
        self._done = server.round
        if not fault:
            return
        facts = self._prepared.network.facts
        if not facts.keeps_form:
            raise NeedsPlainCopies.because(fault, facts.state)
        raise ConfigError(KEEPS_FORM.format(fault))

    def _follows_torch(self, round: int) -> bool:
        """Audit the stand-in for a torch optimiser. That costs little, so it is due after rounds 0, 1, 2, 4, ..."""
        prepared, sim = self._prepared, self._prepared.simulation
        equivalent = prepared.setup.equivalent
        assert equivalent is not None
        if round.bit_count() > 1 and round != sim.rounds:
            return True
        round = min(round, max(0, sim.rounds - 1))
        if round and not prepared.large:  # the user's function may read a variable that has changed
            again = prepared.with_simulation(sim).setup.equivalent
            if again is None or again.local != equivalent.local:
                return False
        steps = int(sim.local.steps_of(prepared.shards.sizes_N).max())
        return takes_torchs_steps(sim.local, equivalent, round, steps)

    @functools.cached_property
    def _audited_rounds(self) -> list[int]:
        """The rounds after which the run is audited, most important first, as many as the work budget allows."""
        prepared = self._prepared
        rounds = prepared.simulation.rounds
        by_importance = [0, rounds, *(1 << n for n in reversed(range((max(rounds, 1) - 1).bit_length())))]
        audit, run = self._audit_and_run_flops()
        if has_user_network(prepared.simulation.model):
            number = max(1, max(FREE, SHARE * run) // audit)
        else:  # tests compare built-in models with PyTorch, so a copy of a large one is not worth its memory
            number = 0 if prepared.large else max(audit <= FREE, SHARE * run // audit)
        return by_importance[: int(number)]

    def _audit_and_run_flops(self) -> tuple[float, float]:
        """Return the estimated floating-point operations of one audit, and those of the whole run."""
        prepared = self._prepared
        network = prepared.network
        local = prepared.simulation.local
        example = 6 * (network.P if network.chain else max(network.P, network.activations(_layer_fan_in)))
        call = STEP * max(1, sum(1 for _ in network.module.modules()) / STAGES)
        audit = BATCHES * (call + median_batch_size(prepared.shards, local) * example) + PASSES * network.P
        client = float(local.work_of(prepared.shards.sizes_N).mean()) * example
        if prepared.backend in ("loop", "own"):
            client += float(local.steps_of(prepared.shards.sizes_N).mean()) * call / 2
        return audit, self._trials * prepared.simulation.rounds * prepared.cohort * client

    def _build_audit_requests(self, round: int) -> list[AuditRequest]:
        """Return the audits to run after a round, for each kind of client.

        The first audits take the clients with the largest and smallest batches. Later ones take a random client from
        the round's uniform sample.
        """
        prepared = self._prepared
        local = prepared.local
        is_first = not round or (prepared.network.facts.keeps_form and self._done < 0)
        ids_C = np.arange(prepared.shards.number) if is_first else prepared.plan(round - 1).ids_C
        kind_C = prepared.kinds.kind_N[ids_C] if prepared.kinds else np.zeros(len(ids_C))
        like = as_sgd_formula(local.optimizer) if has_valid_shortcut(local.optimizer, "formula") else None
        audits = []
        for kind in np.unique(kind_C):
            ids_K = ids_C[kind_C == kind]
            size_K = prepared.shards.sizes_N[ids_K]
            if not is_first:
                indices = streams.integers(
                    streams.key(prepared.simulation.seed, round, "audit"), len(ids_K), 1
                ).tolist()
            else:
                indices = _extreme_batch_clients(size_K, local.examples_per_step)[: len(self._audited_rounds)]
            for k in indices:
                trains = prepared.backend != "own" and local.steps != 0 and bool(size_K[k])
                pair = [k] if prepared.large else [int(size_K.argmax()), k]
                audits.append(AuditRequest(round, ids_K[pair], trains, like))
        return audits


def _extreme_batch_clients(size_K: np.ndarray, batch: int | None) -> list[int]:
    """Return the index of a client with the largest batch, and that of another client if it has a smaller one."""
    batch = batch or int(size_K.max())
    largest_K = np.minimum(size_K, batch)
    smallest_K = (size_K - 1) % batch + 1
    first = int(np.argmax(largest_K * (batch + 1) - smallest_K))
    second = int(smallest_K.argmin())
    return [first, second] if smallest_K[second] < smallest_K[first] else [first]


def _layer_fan_in(layer: nn.Module) -> int:
    """Return the multiplications for each output of a linear layer or a convolution; 1 for other layers."""
    weight = layer._parameters.get("weight")
    return 1 if weight is None or isinstance(layer, nn.Embedding) else math.prod(weight.shape[1:])
