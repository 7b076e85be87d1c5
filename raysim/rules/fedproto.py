"""FedProto: clients keep their models, and share only the mean features of each class."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, ClassVar, Literal

import torch
from torch import Tensor
from torch.nn import functional as F

from raysim.parts import (
    Clients,
    Cohort,
    ConfigError,
    Experiment,
    Kept,
    Message,
    Net,
    NonNegative,
    Rule,
    Scores,
    Server,
    loss,
)
from raysim.rules.engine_internals import class_labels
from raysim.rules.local_only import begun

MARGIN = 10.0  # by which classes that a client lacks score below all others; a finite one keeps losses finite


@dataclass(frozen=True)
class FedProto(Rule):
    """FedProto: clients keep their models, and share only the mean features of each class, its prototype.

    x_i ← local training of x_i on loss + λ mean((z - p_y)²), with z the head's inputs before dropout;
    p_k ← the plain mean, over the clients that have class k, of their mean z in that class.

    A client predicts the nearest prototype among its own classes, with the logits -||z - p_k||² / 2. The mean and the
    choice of classes are those of the authors' code, yuetan031/FedProto. That code collects features during the last
    epoch; here they come from a pass after training. A class that the cohort lacks keeps its prototype. A message has
    a row and a mark for every class, also for those that its sender lacks.

    With λ = 0 the models are those of ``LocalOnly``. The global model is the mean of the last cohort's. No messages
    are sent for it, and it may be much worse than the x_i.

    Paper: Tan, Long, Liu, Zhou, Lu, Jiang, Zhang, FedProto: Federated Prototype Learning across Heterogeneous Clients,
    2022, https://arxiv.org/abs/2105.00243

    Args:
        lam: λ, strength of the pull towards the prototypes, at least 0 (the authors': 1 on MNIST, 0.1 on CIFAR-10).
        predicts: by the nearest "prototype", or by the client's own "head".
    """

    tuned_fields: ClassVar[dict[str, Any]] = {"lam": "log"}
    personal: ClassVar[bool] = True
    own_models: ClassVar[bool] = True
    kept_rows: ClassVar[int] = 2  # x_i and its classes
    example_fields = ({},)

    lam: NonNegative = 1.0
    predicts: Literal["prototype", "head"] = "prototype"

    def conflicts_in(self, experiment: Experiment) -> Iterator[str]:
        """Refuse transforms of messages."""
        if experiment.downlink or not all(transform.on_data for transform in experiment.uplink):
            yield "FedProto sends prototypes, but Simulation.uplink and downlink are for updates. Leave them out."

    def round(self, clients: Clients, server: Server) -> Server:
        """One exchange: clients receive the prototypes and send their own."""
        start_P = begun(server)
        sent = prototypes_to_broadcast(server)
        sum_KD, holders_K = clients.sum(local_prototypes, Message(start_P, bits=0), self.lam, *sent)
        new_KD = sum_KD / holders_K.clamp(min=1)[:, None]
        if sent:
            old_KD, known_K = sent
            new_KD = torch.where(holders_K[:, None] > 0, new_KD, old_KD)
            holders_K = holders_K + known_K
        x_P = server.x_P + clients.mean(away_from, server.x_P, uniform=True, measure=True)
        return server.at(x_P, start=start_P, prototypes=new_KD, known=holders_K.clamp(max=1))

    def models(self, cohort: Cohort, server: Server) -> Tensor:
        """The x_i after local training."""
        return train_models(cohort, begun(server), self.lam, *prototypes_to_broadcast(server))

    def personal_models(self, cohort: Cohort, server: Server) -> Tensor:
        """The personal models x_i."""
        return cohort.state.rows("model", begun(server))

    def predict(self, z_BD: Tensor, out_BK: Tensor, server: Server, kept: Kept) -> Tensor:
        """Score the client's classes by the distance to their prototypes. A new client uses its head."""
        if self.predicts == "head" or "prototypes" not in server.state:
            return out_BK
        require_matching_features(z_BD, server.state["prototypes"])
        own_K = kept("classes", torch.zeros_like(server.state["known"])) > 0
        score_BK = (z_BD[:, None] - server.state["prototypes"]).square().sum(2) / -2
        score_BK = torch.where(own_K, score_BK, score_BK.amin(1, keepdim=True) - MARGIN)
        # The loss expects what the network returns. Indexing keeps this a program that can be exported.
        ways = torch.stack([scores.outputs(score_BK, out_BK) for scores in Scores])
        way = kept("scores", torch.zeros_like(own_K[:1], dtype=torch.float32)).long()
        return torch.where(own_K.any(), ways.index_select(0, way)[0], out_BK)


def prototypes_to_broadcast(server: Server) -> list[Tensor]:
    """The prototypes, [K, D], and ones for those that exist, [K]; nothing before the first round."""
    return [server.state[name] for name in ("prototypes", "known") if name in server.state]


def require_matching_features(z_BD: Tensor, prototypes_KD: Tensor) -> None:
    """Refuse a network whose features cannot be compared with the prototypes."""
    if z_BD.shape[1:] != prototypes_KD.shape[1:]:
        raise ConfigError(
            f"FedProto's prototypes have {prototypes_KD.shape[1]} features, but a client's network has "
            f"{z_BD.shape[-1]}. Give the last linear layer of all networks the same number of inputs."
        )


def prototype_regularised_loss(
    net: Net, x_B: Tensor, y_B: Tensor, prototypes_KD: Tensor, lam_K: Tensor
) -> Tensor:
    """The loss of each example; ``lam_K`` is zero for classes without a prototype."""
    z_BD, out_BK = net.features_and_outputs(x_B, before_dropout=True)
    require_matching_features(z_BD, prototypes_KD)
    label_B = class_labels(y_B)
    return net.loss(out_BK, y_B) + lam_K[label_B] * (z_BD - prototypes_KD[label_B]).square().mean(1)


def by_class(net: Net, x_B: Tensor, y_B: Tensor, classes: int) -> Tensor:
    """Each example's features in the place of its class, [B, K, D]."""
    return F.one_hot(class_labels(y_B), classes)[:, :, None] * net.features(x_B)[:, None]


def train_models(cohort: Cohort, start_P: Tensor, lam: float, *received: Tensor) -> Tensor:
    """Train the clients' personal models. They receive the prototypes and which exist, or nothing at first."""
    pulled = (
        loss(prototype_regularised_loss, received[0], lam * received[1], per_example=True)
        if received
        else None
    )
    return cohort.train(cohort.state.rows("model", start_P), loss=pulled, inplace=True)


def local_prototypes(cohort: Cohort, start_P: Tensor, lam: float, *received: Tensor) -> tuple[Tensor, Tensor]:
    """Train, and return each client's prototypes, [C, K, D], and ones for the classes that it has, [C, K]."""
    count_CK = cohort.label_counts()
    sum_CKD = cohort.sum(by_class, train_models(cohort, start_P, lam, *received), count_CK.shape[1])
    has_CK = count_CK.clamp(max=1)
    cohort.state.rows("classes", torch.zeros_like(has_CK[0])).copy_(has_CK)
    if cohort.scores is not Scores.LOGITS:
        cohort.state.rows("scores", has_CK.new_zeros(1)).fill_(cohort.scores)
    return sum_CKD / count_CK.clamp(min=1)[:, :, None], has_CK


def away_from(cohort: Cohort, x_P: Tensor) -> Tensor:
    """The clients' models minus the server's, [C, P]."""
    return cohort.state.look("model") - x_P
