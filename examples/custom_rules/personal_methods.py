"""Three published methods as rules of at most 30 lines. They need no Ray.

    python examples/custom_rules/personal_methods.py

They use only what docs/rules.md and docs/reference/parts.md describe.
Shapes: C clients, B examples, K classes, D features, P parameters.
"""

from collections.abc import Callable
from dataclasses import dataclass

import torch
from torch import Tensor
from torch.nn import functional as F

import raysim as rs
from raysim import parts


@dataclass(frozen=True)
class FD(parts.Rule):
    """Federated distillation (Jeong et al., 2018, arXiv:1811.11479): clients share mean logits, not models.

    Unlike in the paper, the logits come from a pass after training, and a client's teacher includes its own.
    """

    personal = own_models = True
    strength: float = 1.0

    def round(self, clients: parts.Clients, server: parts.Server) -> parts.Server:
        """Average each label's logits over its holders. A label without any keeps its teacher, or zeros."""
        start = parts.Message(server.x_P, bits=0)  # the initial model, which never changes
        sum_KK, holders_K = clients.sum(_fd_logits, start, server.state.get("teacher"), self.strength)
        new_KK = (sum_KK / holders_K.clamp(min=1)[:, None]).softmax(1)
        teacher_KK = torch.where(holders_K[:, None] > 0, new_KK, server.state.get("teacher", 0.0))
        return server.at(server.x_P, teacher=teacher_KK)


def _fd_logits(cohort: parts.Cohort, x_P: Tensor, teacher_KK: Tensor | None, strength: float) -> tuple:
    loss = None if teacher_KK is None else parts.loss(_fd_loss, teacher_KK, strength)
    own_CP = cohort.train(cohort.state.rows("model", x_P), loss=loss, inplace=True)
    return _class_means(cohort, own_CP, lambda net, x_B: net(x_B))


def _fd_loss(net: parts.Net, x_B: Tensor, y_B: Tensor, teacher_KK: Tensor, strength: float) -> Tensor:
    out_BK = net(x_B)
    return net.loss(out_BK, y_B) + strength * F.cross_entropy(out_BK, teacher_KK[y_B], reduction="none")


def _class_means(cohort: parts.Cohort, x_CP: Tensor, of: Callable[[parts.Net, Tensor], Tensor]) -> tuple:
    """Return each client's mean of ``of`` in each class, [C, K, D], and ones for its classes, [C, K]."""
    count_CK = cohort.label_counts()
    by_class = lambda net, x_B, y_B: F.one_hot(y_B, cohort.classes)[:, :, None] * of(net, x_B)[:, None]
    return cohort.sum(by_class, x_CP) / count_CK.clamp(min=1)[:, :, None], count_CK.clamp(max=1)


@dataclass(frozen=True)
class FedNTD(parts.Rule):
    """Not-true distillation (Lee et al., 2022): clients keep the global model's view of the wrong classes.

    Paper: Preservation of the Global Knowledge by Not-True Distillation in Federated Learning. As in the
    authors' code, the divergence is not multiplied by the square of the temperature ``tau``.
    """

    beta: float = 1.0
    tau: float = 1.0

    def round(self, clients: parts.Clients, server: parts.Server) -> parts.Server:
        """Average the updates, as FedAvg does."""
        return server.at(server.x_P + clients.mean(_ntd_update, server.x_P, self.beta, self.tau))


def _ntd_update(cohort: parts.Cohort, x_P: Tensor, beta: float, tau: float) -> Tensor:
    return cohort.update(x_P, loss=parts.loss(_ntd_loss, parts.Frozen(x_P), beta, tau))


def _ntd_loss(net: parts.Net, x_B: Tensor, y_B: Tensor, shared: parts.Net, beta: float, tau: float) -> Tensor:
    out_BK = net(x_B)
    place_J = torch.arange(out_BK.shape[1] - 1, device=y_B.device)
    wrong_BJ = place_J + (place_J >= y_B[:, None])  # the J = K - 1 other classes
    own_BJ = (out_BK.gather(1, wrong_BJ) / tau).log_softmax(1)
    shared_BJ = (shared(x_B).gather(1, wrong_BJ) / tau).log_softmax(1)
    return net.loss(out_BK, y_B) + beta * (shared_BJ.exp() * (shared_BJ - own_BJ)).sum(1)


@dataclass(frozen=True)
class FedGH(parts.Rule):
    """A global head (Yi et al., 2023, arXiv:2303.13137), which the server trains on clients' mean features."""

    personal = own_models = gathers = True
    lr: float = 0.01

    def round(self, clients: parts.Clients, server: parts.Server) -> parts.Server:
        """Send the head, and take a step of SGD on each client's class means, in the order of their ids."""
        net = clients.server_model(server.x_P)
        start = parts.Message(server.x_P, bits=0)  # only its body is used, which never changes
        means_CKD, has_CK = clients.rows(_gh_features, start, [p.detach() for p in net.head.parameters()])
        optimizer = torch.optim.SGD(net.head.parameters(), lr=self.lr)
        for c in clients.ids.argsort():
            optimizer.zero_grad()
            F.cross_entropy(net.head(means_CKD[c, has_CK[c] > 0]), has_CK[c].nonzero()[:, 0]).backward()
            optimizer.step()
        clients.server_computes(float(has_CK.sum()) * 6 * net.head.weight.numel() / clients.flops)
        return server.at(net.row())


def _gh_features(cohort: parts.Cohort, x_P: Tensor, head: list[Tensor]) -> tuple:
    own_CP = cohort.state.rows("model", x_P)
    for name, value in zip(cohort.head_names, head, strict=True):
        cohort.split(own_CP)[name].copy_(value)
    return _class_means(cohort, cohort.train(own_CP, inplace=True), parts.Net.features)


if __name__ == "__main__":
    experiment = rs.Simulation(
        data=rs.data.Digits(),
        partition=rs.partitions.Dirichlet(clients=8, alpha=0.3),
        model=rs.models.MLP(hidden=(32,)),
        local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=10, batch_size=16),
        evaluation=rs.Evaluation(test=0.2),
        rounds=20,
        evaluate_every=20,
    )
    for rule in (FD(), FedNTD(), FedGH()):
        result = experiment.replaced(rule=rule).run(folder=None)
        print(f"{type(rule).__name__}: client accuracy {result.metrics['client_accuracy'].iloc[-1]:.1%}")
