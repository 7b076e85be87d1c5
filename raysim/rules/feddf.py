"""FedDF: the server distils the ensemble of the clients' models into their mean, on public inputs."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, ClassVar

import torch
from torch import Tensor
from torch.nn import functional as F

from raysim.parts import (
    Clients,
    ConfigError,
    Count,
    CountOrZero,
    Positive,
    Rule,
    Server,
    ServerModel,
    ServerTrainingContext,
    auto,
    streams,
)
from raysim.rules.averaging import Weighting, local_update
from raysim.rules.engine_internals import contains_user_code

CLIP = 5.0  # of the student's gradient, as in the authors' code


@dataclass(frozen=True)
class FedDF(Rule):
    """FedDF: the server distils the ensemble of the clients' models into their mean, on public inputs.

    y_i = local training from x;  x ← Σ_i w_i y_i;  then Adam minimises KL(softmax(mean_i y_i(d)) ‖ softmax(x(d))) on
    batches d of ``Simulation.public``, which needs no labels. With ``steps=0`` this is FedAvg.

    As in the authors' code, the learning rate follows a cosine to 0 and gradients are clipped to the norm 5. If the
    targets are not one class for each example or token, the loss is the squared error of the outputs. The server's
    passes take simulated time, at ``Devices.server_speed``, and are computed on the run's GPU if it has one. All
    clients need the same network.

    The authors' code takes up to 10,000 steps in a round. It validates every 100, and stops after 1,000 without a gain.
    The default here is 100 steps without validation, so that a round stays short; set ``steps=10_000`` and
    ``validation`` to come near theirs. Early stopping is then still less patient; see ``validation``.

    Paper: Lin, Kong, Stich, Jaggi, Ensemble Distillation for Robust Model Fusion in Federated Learning, 2020,
    https://arxiv.org/abs/2006.07242.

    Args:
        steps: of the server in a round, at most.
        lr: Adam's first learning rate.
        batch_size: public examples in a step.
        validation: number of public examples with labels that are held out for early stopping; 0 takes all steps. The
            student's accuracy is measured on them after each tenth of the steps. Distillation ends when it falls,
            and the student before that is kept.
        weighting: w_i proportional to the number of "examples", or "uniform".
        eps: Adam's ε. If the student equals the ensemble already, a small one amplifies rounding errors.
    """

    tuned_fields: ClassVar[dict[str, Any]] = {"lr": "log"}
    needs_public: ClassVar[bool] = True
    trains_at_server: ClassVar[bool] = True
    several_models: ClassVar[bool] = True
    gathers: ClassVar[bool] = True
    kept_rows: ClassVar[int] = 0
    example_fields = ({"steps": 3, "batch_size": 8, "weighting": "uniform", "eps": 0.001},)

    steps: CountOrZero = 100
    lr: Positive = 0.001
    batch_size: Count = 128
    validation: CountOrZero = 0
    weighting: Weighting = auto("examples")
    eps: Positive = 1e-8

    def round(self, clients: Clients, server: Server) -> Server:
        """One exchange: clients receive x and send their update, and the server sees all of them."""
        delta_CP = clients.rows(local_update, server.x_P)
        mean_P = server.x_P + mean_of_gathered_rows(clients, delta_CP, self.weighting)
        if not self.steps:
            return server.at(mean_P)
        return server.at(run_server_training(self, clients, self.distilled, mean_P, server.x_P + delta_CP))

    def distilled(
        self, clients: Clients | ServerTrainingContext, start_P: Tensor, teachers_CP: Tensor
    ) -> Tensor:
        """Return the student after its training."""
        x_N, held_x, held_y = self.divided(clients)
        size = min(self.batch_size, len(x_N))
        batch_SB = torch.stack(
            [streams.choice(clients.key(f"step {s}"), len(x_N), size) for s in range(self.steps)]
        )
        used_M, batch_SB = batch_SB.unique(return_inverse=True)  # teachers see each example once
        device = server_device(clients)
        x_M, batch_SB, held_x, held_y = (t.to(device) for t in (x_N[used_M], batch_SB, held_x, held_y))
        teachers = map(clients.server_model, teachers_CP)
        target_M = torch.as_tensor(
            sum(comparable_outputs(teacher, teacher.outputs(x_M)) for teacher in teachers)
        )
        target_M /= len(teachers_CP)
        student = clients.server_model(start_P)
        optimizer = torch.optim.Adam(student.parameters(), eps=self.eps)
        best_P = start_P
        best = 0
        for step, batch_B in enumerate(batch_SB):
            optimizer.param_groups[0]["lr"] = self.lr * (1 + math.cos(math.pi * step / self.steps)) / 2
            optimizer.zero_grad()
            out_B = comparable_outputs(student, student.train()(x_M[batch_B]))
            divergence(out_B, target_M[batch_B], student.classifies).backward()
            torch.nn.utils.clip_grad_norm_(student.parameters(), CLIP)
            optimizer.step()
            if self.validation and 10 * (step + 1) // self.steps > 10 * step // self.steps:
                predicted_N = student.scores.logits(student.eval().outputs(held_x)).argmax(1)
                hits = int((predicted_N == held_y).sum())
                if hits < best:
                    return best_P
                best = hits
                best_P = student.row()
        return student.row()

    def divided(self, clients: Clients | ServerTrainingContext) -> tuple[Tensor, Tensor, Tensor]:
        """Return the public inputs to distil on, and the inputs and labels for early stopping."""
        x_N, y_N = clients.public
        if not self.validation:
            return x_N, x_N[:0], x_N[:0]
        if y_N is None or y_N.dim() != 1 or self.validation >= len(x_N):
            raise ConfigError(
                f"FedDF.validation needs more than {self.validation} public examples, each with the label of a class. "
                "Give Simulation.public such examples, or leave validation out."
            )
        held_N = streams.permutation(streams.key("FedDF.validation"), len(x_N)) < self.validation
        return x_N[~held_N], x_N[held_N], y_N[held_N]


def run_server_training(rule: Rule, clients: Clients, method: Callable[..., Any], *values: Any) -> Any:
    """Return ``method(side, *values)`` on the run's GPU. A user's subclass may need the clients and the CPU."""
    return method(clients, *values) if contains_user_code(rule) else clients.on_gpu(method, *values)


def server_device(side: Clients | ServerTrainingContext) -> torch.device:
    """Return the device of the server's networks."""
    return side.device if isinstance(side, ServerTrainingContext) else torch.device("cpu")


def mean_of_gathered_rows(clients: Clients, rows_CP: Tensor, weighting: Weighting) -> Tensor:
    """Return the mean of rows that the server has gathered, [P]."""
    if weighting == "uniform":
        return rows_CP.mean(0)
    weight_C = torch.tensor(clients.weights / clients.weights.sum(), dtype=torch.float32)
    return (weight_C[:, None] * rows_CP).sum(0)


def comparable_outputs(net: ServerModel, out_B: Tensor) -> Tensor:
    """Return a network's outputs as they are averaged and compared: as logits, if it has a logit for each class."""
    return net.scores.logits(out_B) if net.classifies and out_B.shape[1:] not in ((), (1,)) else out_B


def divergence(out_BK: Tensor, target_BK: Tensor, classes: bool) -> Tensor:
    """Return the mean KL divergence between the probabilities of classes, or else the squared error."""
    if not classes or out_BK.dim() == 1 or out_BK.shape[-1] == 1:
        return F.mse_loss(out_BK, target_BK)
    each_BK = F.kl_div(out_BK.log_softmax(-1), target_BK.log_softmax(-1), reduction="none", log_target=True)
    return each_BK.sum(-1).mean()
