"""FedExP: averaging with a server step that grows with the disagreement of the clients' updates."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, ClassVar

from torch import Tensor

from raysim.parts import Clients, Cohort, Positive, Server, auto
from raysim.rules.averaging import Weighted, Weighting
from raysim.rules.engine_internals import rescale_for_safe_norm, square_root

LENGTH = "update_norm"  # metric: mean length of the clients' updates


@dataclass(frozen=True)
class FedExP(Weighted):
    """FedExP: averaging with an extrapolated server step, which is longer the more the clients' updates differ.

    Δ_i = local training from x, minus x;  Δ = Σ_i w_i Δ_i;  η = max(1, Σ_i w_i ||Δ_i||² / (2 (||Δ||² + ε)));
    x ← x + η Δ.

    Clients start from x. The model that is evaluated is the mean of the last two x, as in the authors' code
    (Divyansh03/FedExP), since x may jump back and forth across the optimum; ``average=False`` evaluates x. With η = 1
    in every round this is ``Averaging``.

    The server computes ||Δ_i|| from the messages as it receives them, after compression. Noise from a privacy mechanism
    counts as a difference between clients and makes steps too long. Metrics: "server_lr", η, and "update_norm", the
    mean of ||Δ_i||.

    Paper: Jhunjhunwala, Wang, Joshi, FedExP: Speeding Up Federated Averaging via Extrapolation, 2023,
    https://arxiv.org/abs/2301.09604

    Args:
        eps: ε, above 0, which limits η when Δ is short. The authors' code has 0.001 (EMNIST: 0.1) times the size of the
            cohort, and lowers it with the square of the clients' learning rate.
        average: evaluate the mean of the last two x, instead of the last.
        weighting: w_i proportional to the number of "examples", or "uniform".
    """

    tuned_fields: ClassVar[dict[str, Any]] = {"eps": "log"}
    gathers: ClassVar[bool] = True
    kept_rows: ClassVar[int] = 0
    example_fields = ({}, {"eps": 1e-5, "average": False, "weighting": "uniform"})

    eps: Positive = 1e-3
    average: bool = True
    weighting: Weighting = auto("examples")

    def round(self, clients: Clients, server: Server) -> Server:
        """One exchange: clients receive x and send their update."""
        x_P = latest(server)
        change_P = self.cohort_mean(clients, measured_update, x_P)
        weight_C = clients.weights if self.weighting == "examples" else clients.weights**0
        square = (weight_C * clients.reports[LENGTH].astype(float) ** 2).sum() / weight_C.sum()
        trained_P = change_P[: len(change_P) - server.statistics].double()
        lr = max(1.0, square / (2 * (trained_P.square().sum().item() + self.eps)))
        clients.note("server_lr", lr)
        after_P = server.averaging(x_P + lr * change_P, change_P)
        if not self.average:
            return server.at(after_P)
        return server.at(server.averaging((x_P + after_P) / 2, change_P), latest=after_P)

    def models(self, cohort: Cohort, server: Server) -> Tensor:
        """The clients' models after training."""
        return cohort.train(latest(server))


def latest(server: Server) -> Tensor:
    """The latest x, which clients start from."""
    return server.state.get("latest", server.x_P)


def measured_update(cohort: Cohort, x_P: Tensor) -> Tensor:
    """Return each client's local update, [C, P]. Its norm is measured as the server receives it."""
    change_CP = cohort.update(x_P)
    cohort.on_delivery(lambda parts: cohort.report(LENGTH, _lengths(cohort.trained(parts[0]))))
    return change_CP


def _lengths(rows_CP: Tensor) -> Tensor:
    _, square_C1, unit_C1 = rescale_for_safe_norm(rows_CP, squared=True)
    return (square_root(square_C1) * unit_C1).squeeze(1)
