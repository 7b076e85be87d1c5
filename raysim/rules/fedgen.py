"""FedGen: the server trains a generator of features on the clients' heads. K classes, D features, B examples."""

from __future__ import annotations

import copy
from collections.abc import Callable
from dataclasses import dataclass
from typing import Annotated, Any, ClassVar

import torch
from pydantic import Field
from torch import Tensor, nn
from torch.nn import functional as F

from raysim.parts import (
    Clients,
    Cohort,
    ConfigError,
    Count,
    Net,
    NonNegative,
    Positive,
    Probability,
    Rule,
    Scores,
    Server,
    ServerTrainingContext,
    auto,
    loss,
    streams,
)
from raysim.rules.averaging import Weighting
from raysim.rules.engine_internals import FORWARD, class_labels, torch_generator
from raysim.rules.feddf import mean_of_gathered_rows, run_server_training, server_device

WEIGHT_DECAY = 0.01  # of the generator, as in the authors' code


@dataclass(frozen=True)
class FedGen(Rule):
    """FedGen: FedAvg with a generator of features, which teaches each client the classes that it lacks.

    The server trains G(y, ε) by Adam to minimise Σ_i p_iy CE(h_i(G(y, ε)), y) + exp(-mean of (ε - ε')² |G - G'| over
    pairs). Here h_i is the head of client i, p_iy its share of the cohort's examples of class y, and ε is uniform.
    From the second round on, clients add α CE(h(G(y', ε')), y') for random classes y', and β KL(softmax(h(G(y, ε))) ‖
    softmax(output)) with a fixed target. With α = β = 0 the model is that of FedAvg. It needs no public data.

    G has a hidden layer with batch normalisation and ReLU. Clients receive it with the model, and send their numbers of
    examples by class with their update. Its passes take simulated time by their floating-point operations. It
    trains on the run's GPU if it has one.

    These losses are those of the authors' code, zhuangdizhu/FedGen. The paper's algorithm has α = 1 and β = 0 without
    decay, and a plain mean of the models. Its G learns from the mean of the heads' logits, and its labels follow the
    clients' counts, where here all are equally likely.

    Paper: Zhu, Hong, Zhou, Data-Free Knowledge Distillation for Heterogeneous Federated Learning, 2021,
    https://arxiv.org/abs/2105.10056.

    Args:
        alpha: α, by default the paper's. The authors' code has 10 for MNIST, which needs a small local learning rate.
        beta: β, which is 10 there too.
        decay: factor of α, β and ``lr`` in each round.
        steps: of the generator in a round.
        lr: its learning rate.
        batch_size: generated examples in each of these steps.
        hidden: width of its hidden layer.
        noise: length of ε.
        weighting: of the mean update: by the number of "examples", or "uniform".
    """

    tuned_fields: ClassVar[dict[str, Any]] = {"alpha": "log", "beta": "log"}
    trains_at_server: ClassVar[bool] = True
    several_models: ClassVar[bool] = True
    gathers: ClassVar[bool] = True
    sends_other_numbers: ClassVar[bool] = True
    kept_rows: ClassVar[int] = 0
    example_fields = ({"steps": 2, "batch_size": 8, "hidden": 4, "noise": 2, "lr": 0.01},)

    alpha: NonNegative = 1.0
    beta: NonNegative = 0.1
    decay: Probability = 0.98
    steps: Count = 50
    lr: Positive = 0.0003
    batch_size: Annotated[int, Field(ge=2)] = 32
    hidden: Count = 256
    noise: Count = 32
    weighting: Weighting = auto("examples")

    def round(self, clients: Clients, server: Server) -> Server:
        """One exchange: clients receive x and G, and send their update and their counts of labels."""
        weights = server.state.get("generator")
        cost = self.client_cost(clients, weights) if weights else 0.0
        delta_CP, count_CK = clients.rows(self.update, server.x_P, weights, cost)
        heads = [
            clients.server_model(server.x_P + delta_P).head.requires_grad_(False) for delta_P in delta_CP
        ]
        state = self.trained_generator(clients, server, heads, count_CK.clamp(min=0))
        return server.at(server.x_P + mean_of_gathered_rows(clients, delta_CP, self.weighting), **state)

    def client_cost(self, clients: Clients, weights: dict[str, Tensor]) -> float:
        """Return the extra work of a step, in steps: two forward passes of G and head, and one gradient of the head."""
        head = len(weights["last"]) * (weights["first"].shape[1] - self.noise)
        return 2 * FORWARD * _relative_training_cost(clients, weights, 1.5 * head)

    def update(self, cohort: Cohort, x_P: Tensor, weights: Any, cost: float) -> tuple[Tensor, Tensor]:
        """Return the clients' updates, [C, P], and counts, [C, K]; ``cost`` is from ``client_cost``."""
        count_CK = cohort.label_counts()
        if weights is None:
            return cohort.update(x_P), count_CK
        factor = self.decay**cohort.round
        weights = {name: value.to(cohort.device) for name, value in weights.items()}
        cohort.count(trainings=cost)
        guided = loss(guided_loss, weights, self.alpha * factor, self.beta * factor, per_example=True)
        return cohort.update(x_P, loss=guided), count_CK

    def models(self, cohort: Cohort, server: Server) -> Tensor:
        """The clients' models after training with the generator."""
        return server.x_P + self.update(cohort, server.x_P, server.state.get("generator"), 0.0)[0]

    def trained_generator(
        self, clients: Clients, server: Server, heads: list[nn.Linear], count_CK: Tensor
    ) -> dict[str, Any]:
        """Return the server's state with the generator and Adam's moments after this round's steps."""
        K = count_CK.shape[1]
        if max(heads[0].out_features, 2) != K:
            raise ConfigError(
                "FedGen needs a model whose last nn.Linear has a logit for each class. Use another."
            )
        first = server.state.get("generator") or self.initial(
            clients.key("generator"), K, heads[0].in_features
        )
        lr = self.lr * self.decay**server.round
        values = first, server.state.get("moments", []), lr, heads, count_CK
        if all(
            type(head) is nn.Linear and not (head._forward_hooks or head._forward_pre_hooks) for head in heads
        ):
            state = run_server_training(self, clients, self.after_steps, *values)
        else:  # such a head may compute more than its weights say
            state = self.after_steps(clients, *values)
        cost = _relative_training_cost(clients, first, len(heads) * heads[0].weight.numel())
        clients.server_computes(self.steps * self.batch_size * cost)
        return state

    def after_steps(
        self,
        side: Clients | ServerTrainingContext,
        first: dict[str, Tensor],
        moments: list[dict[str, Tensor]],
        lr: float,
        heads: list[nn.Linear],
        count_CK: Tensor,
    ) -> dict[str, Any]:
        """Return the generator and Adam's moments after the steps of a round, from those before them."""
        device = server_device(side)
        weights = {name: value.to(device, copy=True) for name, value in first.items()}
        trained = [weights[name].requires_grad_() for name in ("first", "scale", "shift", "last", "bias")]
        adam = torch.optim.Adam(trained, lr, weight_decay=WEIGHT_DECAY)
        for weight, of_weight in zip(trained, copy.deepcopy(moments), strict=False):
            adam.state[weight] = {name: value.to(device) for name, value in of_weight.items()}
            adam.state[weight]["step"] = of_weight["step"]  # torch counts on the CPU
        present_L = count_CK.sum(0).nonzero()[:, 0]
        y_SB = present_L[streams.integers(side.key("labels"), len(present_L), self.steps, self.batch_size)]
        noise_SB = streams.uniform(side.key("noise"), self.steps, self.batch_size, self.noise)
        y_SB, noise_SB, count_CK = y_SB.to(device), noise_SB.to(device), count_CK.to(device)
        errors = _head_cross_entropy_fn(heads, device)
        for y_B, noise_B in zip(y_SB, noise_SB, strict=True):
            z_BD = generate_features(weights, y_B, noise_B, training=True)
            error_CB = errors(z_BD, y_B)
            share_CB = count_CK[:, y_B] / count_CK[:, y_B].sum(0)
            apart_BB = (noise_B[:, None] - noise_B).square().mean(2) * (z_BD[:, None] - z_BD).abs().mean(2)
            adam.zero_grad()
            ((share_CB * error_CB).sum(0).mean() + torch.exp(-apart_BB.mean())).backward()
            adam.step()
        generator = {name: value.detach() for name, value in weights.items()}
        return {"generator": generator, "moments": [adam.state[value] for value in trained]}

    def initial(self, key: Tensor, classes: int, features: int) -> dict[str, Tensor]:
        """Return the generator's first weights and running statistics, as torch's layers begin."""
        with torch_generator.seeded(key):
            first = nn.Linear(
                self.noise + classes, self.hidden, bias=False
            )  # normalisation would undo a bias
            last = nn.Linear(self.hidden, features)
        ones = {name: torch.ones(self.hidden) for name in ("scale", "variance")}
        zeros = {name: torch.zeros(self.hidden) for name in ("shift", "mean")}
        return {"first": first.weight.data, "last": last.weight.data, "bias": last.bias.data} | ones | zeros


def generate_features(
    weights: dict[str, Tensor], y_B: Tensor, noise_B: Tensor, training: bool = False
) -> Tensor:
    """Return G(y, ε), [B, D]. Its first layer reads the noise and then the label, one-hot."""
    class_K = torch.arange(weights["first"].shape[1] - noise_B.shape[1], device=y_B.device)
    h_BH = F.linear(torch.cat([noise_B, (y_B[:, None] == class_K).float()], 1), weights["first"])
    h_BH = F.batch_norm(
        h_BH, weights["mean"], weights["variance"], weights["scale"], weights["shift"], training
    )
    return F.linear(h_BH.relu(), weights["last"], weights["bias"])


def guided_loss(
    net: Net, x_B: Tensor, y_B: Tensor, weights: dict[str, Tensor], alpha: float, beta: float
) -> Tensor:
    """Return each example's loss with both terms of the generator, [B]."""
    out_B = net(x_B)
    logit_BK = net.scores.logits(out_B)
    B, K = logit_BK.shape
    length = weights["first"].shape[1] - K
    noise_B, other_noise_B, draw_B1 = torch.rand(B, 2 * length + 1, device=x_B.device).split(length, 1)
    other_B = (draw_B1[:, 0] * K).long()
    other_loss_B = F.cross_entropy(
        _as_class_logits(net.head(generate_features(weights, other_B, other_noise_B))),
        other_B,
        reduction="none",
    )
    target_BK = (
        _as_class_logits(net.head(generate_features(weights, class_labels(y_B), noise_B)))
        .detach()
        .log_softmax(1)
    )
    divergence_B = (target_BK.exp() * (target_BK - logit_BK.log_softmax(1))).sum(1)
    return net.loss(out_B, y_B) + alpha * other_loss_B + beta * divergence_B


def _head_cross_entropy_fn(
    heads: list[nn.Linear], device: torch.device
) -> Callable[[Tensor, Tensor], Tensor]:
    """Return a function of features [B, D] and labels [B] for each head's cross-entropy, [C, B]."""
    if device.type == "cpu":
        error = lambda head, z_BD, y_B: F.cross_entropy(
            _as_class_logits(head.float()(z_BD)), y_B, reduction="none"
        )
        return lambda z_BD, y_B: torch.stack([error(head, z_BD, y_B) for head in heads])
    # A GPU takes all heads in one product.
    weight_CKD = torch.stack([head.weight for head in heads]).to(device, torch.float32)
    biases = [torch.zeros(head.out_features) if head.bias is None else head.bias for head in heads]
    bias_C1K = torch.stack(biases)[:, None].to(device, torch.float32)

    def errors(z_BD: Tensor, y_B: Tensor) -> Tensor:
        out_CBK = z_BD @ weight_CKD.mT + bias_C1K
        error_N = F.cross_entropy(
            _as_class_logits(out_CBK.flatten(0, 1)), y_B.repeat(len(heads)), reduction="none"
        )
        return error_N.view(len(heads), -1)

    return errors


def _as_class_logits(head_B: Tensor) -> Tensor:
    """Return the head's outputs as a logit for each class, [B, K], also if it has one output for two."""
    return Scores.LOGITS.logits(head_B)


def _relative_training_cost(clients: Clients, weights: dict[str, Tensor], more: float) -> float:
    """Return the operations of training G and so many more weights on an example, relative to the network's."""
    return 6 * (weights["first"].numel() + weights["last"].numel() + more) / clients.flops
