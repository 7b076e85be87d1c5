"""The backend ``own`` with raysim's optimisers: each client takes all its steps on one plain copy of the network."""

from __future__ import annotations

from dataclasses import replace

import torch

from raysim._clients.backends.backend import Backend
from raysim._clients.backends.client_loop import Loop
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.training.training_inputs_and_result import LocalTraining, LocalTrainingResult
from raysim._clients.user_training.stateful_networks import PlainNetwork
from raysim._core.optimizer_interface import Objective


class Plain(Loop):
    """Trains one client after the other on the common path, so that all rules and optimisers work."""

    fast_features = frozenset()

    def __init__(self, network: NetworkFunction, objective: Objective | None = None) -> None:
        super().__init__(network, objective)
        assert isinstance(network, PlainNetwork)
        network.in_run = True
        self._one_copy = network.reuse_one_module_copy

    def train(self, training: LocalTraining) -> LocalTrainingResult:
        """Give each client in turn a new copy of the network, which keeps its state from step to step."""
        reports = []
        for c in range(len(training.x_CP)):
            with self._one_copy():
                reports.append(Backend.train(self, _single_client_training(training, c)).reports)
        return training.build_result(
            {name: torch.cat([each[name] for each in reports]) for name in reports[0]}
        )


def _single_client_training(training: LocalTraining, c: int) -> LocalTraining:
    one = slice(c, c + 1)
    begin = training.begin
    return replace(
        training,
        x_CP=training.x_CP[one],
        start=begin if begin.dim() == 1 else begin.expand_as(training.x_CP)[one],
        batches=training.batches.part(c, c + 1),
        step=training.step.rows(c, c + 1),
        kept=training.kept and {name: rows[one] for name, rows in training.kept.items()},
        weight_C=None,
    )
