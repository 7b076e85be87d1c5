"""DiLoCo: an outer Nesterov step on the mean update of clients that train with AdamW."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, ClassVar

import torch
from torch import Tensor

from raysim.parts import BelowOne, Clients, Rate, Rule, Schedule, Server, at_round
from raysim.rules.averaging import local_update
from raysim.rules.engine_internals import mmap_tensor_pool


@dataclass(frozen=True)
class DiLoCo(Rule):
    """DiLoCo: Nesterov SGD on the clients' mean update.

    y_i = local training from x;  Δ = mean over the clients of x - y_i;  v ← momentum v + Δ, zero at first;
    x ← x - lr (Δ + momentum v).
    This is ``Averaging`` with uniform weights and the server optimiser ``SGD(lr=0.7, momentum=0.9, nesterov=True)``.

    In the paper, clients train with AdamW, keep its state from round to round, and take about 500 steps in a round. In
    YAML, with the numbers of OpenDiLoCo's code::

        rule: {name: DiLoCo, lr: 0.7, momentum: 0.9}
        local:
          optimizer: {name: AdamW, lr: 4e-4, beta1: 0.9, beta2: 0.95, weight_decay: 0.1}
          steps: 500

    Paper: Douillard, Feng, Rusu, Chhaparia, Donchev, Kuncoro, Ranzato, Szlam, Shen, DiLoCo: Distributed
    Low-Communication Training of Language Models, 2023, https://arxiv.org/abs/2311.08105.

    Args:
        lr: outer learning rate, above 0, or a schedule over rounds.
        momentum: decay of the outer velocity v, in [0, 1).
    """

    has_lasting_workers: ClassVar[bool] = True
    tuned_fields: ClassVar[dict[str, Any]] = {"lr": "log", "momentum": "complement"}
    neutral_values: ClassVar[dict[str, Any]] = {"lr": 1.0}
    stacks: ClassVar[bool] = True
    kept_rows: ClassVar[int] = 0
    fetched_rows: ClassVar[tuple[str, ...]] = ("optimizer",)

    lr: Rate = 0.7
    momentum: BelowOne = 0.9

    def round(self, clients: Clients, server: Server) -> Server:
        """One exchange: clients receive x and send their update."""
        gradient_P = mmap_tensor_pool.negative(clients.mean(local_update, server.x_P, uniform=True))
        return nesterov_outer_step(server, gradient_P, self.lr, self.momentum)


def nesterov_outer_step(server: Server, gradient_P: Tensor, lr: float | Schedule, momentum: float) -> Server:
    """The server after a step of Nesterov SGD: v <- momentum v + g, x <- x - lr (g + momentum v)."""
    velocity_P = mmap_tensor_pool.add(
        gradient_P, server.state.get("velocity", mmap_tensor_pool.zeros(gradient_P)), momentum
    )
    step_P = mmap_tensor_pool.add(gradient_P, velocity_P, momentum)
    x_P = torch.add(server.x_P, step_P, alpha=-at_round(lr, server.round), out=step_P)
    return server.at(x_P, velocity=velocity_P)
