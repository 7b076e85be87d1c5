"""SCAFFOLD: averaging with control variates that correct the drift of clients."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, ClassVar, Literal

import torch
from torch import Tensor

from raysim.parts import (
    Clients,
    Cohort,
    ConfigError,
    Local,
    Rate,
    Rule,
    Server,
    at_round,
    combine_elementwise,
    correction,
    gradient_weights,
    has_gradient_weights,
)
from raysim.rules.alignment import full_gradient


@dataclass(frozen=True)
class Scaffold(Rule):
    """SCAFFOLD: averaging with control variates, which correct the drift of clients with heterogeneous data.

    Clients keep c_i and the server keeps their mean c, all zero at first. S is the cohort, and N the number of
    all clients.
    y_i = local training from x with gradients g_i(y) - c_i + c;
    option I:  c_i⁺ = ∇f_i(x) over all of the client's data;
    option II:  c_i⁺ = c_i - c + (x - y_i) / (K_i η), the mean gradient during training with K_i steps of size η;
    x ← x + η_g · mean over S of (y_i - x);  c ← c + (|S|/N) · mean over S of (c_i⁺ - c_i);  c_i ← c_i⁺.

    With a schedule by step or a torch scheduler, K_i η is the sum of the client's learning rates η_k.

    With momentum ρ, the corrected gradient enters the velocity, which is zero at the start of each round:
    v ← ρ v + g_i(y) - c_i + c;  y ← y - η_k v. Option II then divides by Σ_k η_k (1 - ρ^k) / (1 - ρ), k = 1 ... K_i,
    in place of K_i η (k + 1 in the exponent with Nesterov's momentum), so c_i⁺ is still a weighted mean of the
    client's gradients. FL-bench takes the same local steps but divides by K_i η, which multiplies the error of c_i by
    up to ρ / (1 - ρ) in each round. Code based on NIID-Bench corrects outside the velocity and divides by K_i η,
    which gives the same y_i as here if gradients are constant and clients take equal steps. Weight decay counts as part
    of g_i.

    All clients have the same weight, as in the paper. In a round with η = 0, which a schedule may reach, option II
    leaves all control variates unchanged.

    Option "fresh" keeps nothing between rounds. In a first exchange clients send c_i = ∇f_i(x) and receive their mean
    c over S; then they train as above. It sends as much as ``FedGA``, whose authors run SCAFFOLD in this way.

    Paper: Karimireddy, Kale, Mohri, Reddi, Stich, Suresh, SCAFFOLD: Stochastic Controlled Averaging for Federated
    Learning, 2020, https://arxiv.org/abs/1910.06378; "fresh" as in github.com/epfml/GradientAlignment.

    Args:
        option: update of the control variates: "I", a full gradient at x (exact, one more pass over the data), or "II",
            from the local update (no additional computation; for SGD only), or "fresh", full gradients of the
            same round (two exchanges).
        server_lr: η_g, above 0, or a schedule over rounds.
    """

    stacks: ClassVar[bool] = True
    rows_sent: ClassVar[int] = 2
    tuned_fields: ClassVar[dict[str, Any]] = {"server_lr": "log"}
    example_fields = ({}, {"option": "I"}, {"option": "fresh"})

    option: Literal["I", "II", "fresh"] = "II"
    server_lr: Rate = 1.0

    @property
    def exchanges(self) -> int:  # pyright: ignore[reportIncompatibleVariableOverride]
        """See ``Rule``."""
        return 2 if self.option == "fresh" else 1

    @property
    def kept_rows(self) -> int:  # pyright: ignore[reportIncompatibleVariableOverride]
        """See ``Rule``."""
        return 0 if self.option == "fresh" else 1

    @property
    def restarts_optimizer(self) -> bool:  # pyright: ignore[reportIncompatibleVariableOverride]
        """See ``Rule``."""
        return self.option == "II"

    def fit(self, clients: int, cohort: int, local: Local) -> None:
        """For option II, require SGD steps, whose change is a known weighted sum of this round's gradients."""
        if self.option != "II":
            return
        if not has_gradient_weights(local):
            raise ConfigError(
                "Scaffold.option 'II' finds the mean gradient from x - y, which needs SGD whose momentum starts at "
                f"zero in each round, got {local.optimizer}. Use SGD with one rate and keep_state=False, or option 'I'."
            )
        if local.head_steps:
            raise ConfigError(
                "Scaffold.option 'II' divides by the number of local steps, but Local.head_steps skips some of "
                "them for the shared layers. Use option 'I', or leave head_steps out."
            )
        if local.steps == 0:
            raise ConfigError(
                "Scaffold.option 'II' divides by the number of local steps, got Local.steps=0. Write steps=1 or more, "
                "or use option 'I'."
            )

    def round(self, clients: Clients, server: Server) -> Server:
        """One exchange: clients receive x and c, and send the changes of y_i and c_i."""
        if self.option == "fresh":
            return self._round_with_fresh_variates(clients, server)
        c_P = control(server)
        delta_P, renewed_P = clients.mean(corrected_update, server.x_P, c_P, self.option, uniform=True)
        x_P = server.x_P + at_round(self.server_lr, server.round) * delta_P
        return server.at(x_P, control=c_P + clients.participation * renewed_P)

    def _round_with_fresh_variates(self, clients: Clients, server: Server) -> Server:
        """Two exchanges: clients send gradients, receive their mean, and send their update."""
        c_P = clients.mean(full_gradient, server.x_P, uniform=True)
        delta_P = clients.mean(freshly_corrected_update, server.x_P, c_P, uniform=True)
        return server.at(server.x_P + at_round(self.server_lr, server.round) * delta_P)

    def informed(self, clients: Clients, server: Server) -> Server:
        """Add the fresh c, which clients need to train."""
        if self.option != "fresh":
            return server
        c_P = clients.mean(full_gradient, server.x_P, uniform=True, measure=True)
        return server.at(server.x_P, control=c_P)

    def models(self, cohort: Cohort, server: Server) -> Tensor:
        """The clients' trained models y_i."""
        c_P = control(server)
        own_CP = cohort.gradient(server.x_P) if self.option == "fresh" else client_controls(cohort, c_P)
        return cohort.train(server.x_P, term=correction(c_P - own_CP))


def control(server: Server) -> Tensor:
    """The server's control variate c."""
    return server.state.get("control", torch.zeros_like(server.x_P))


def client_controls(cohort: Cohort, c_P: Tensor) -> Tensor:
    """The clients' control variates c_i, [C, P]."""
    return cohort.state.rows("control", torch.zeros_like(c_P))


def freshly_corrected_update(cohort: Cohort, x_P: Tensor, c_P: Tensor) -> Tensor:
    """Return each client's local update, [C, P]. Asking again for its gradient saves a row for each client."""
    return cohort.update(x_P, term=correction(c_P - cohort.gradient(x_P, again=True)))


def corrected_update(cohort: Cohort, x_P: Tensor, c_P: Tensor, option: str) -> tuple[Tensor, Tensor]:
    """Return each client's local update and the change of its c_i, both [C, P]."""
    state = cohort.state
    own_CP = state.operand("control", torch.zeros_like(c_P))
    delta_CP = cohort.update(x_P, term=correction(combine_elementwise(c_P, ("-", own_CP))))
    if option == "I":
        renewed_CP = combine_elementwise(cohort.gradient(x_P), ("-", own_CP))
    else:  # c_i⁺ - c_i = -c - (y - x) / (K η)
        steps_C1 = torch.from_numpy(gradient_weights(cohort)).to(delta_CP).unsqueeze(1)
        divisor_C1 = -cohort.lr * steps_C1
        renewed_CP = combine_elementwise(delta_CP, ("/", divisor_C1), ("-", c_P))
        if not (delta_CP.is_cpu and divisor_C1.all()):  # a learning rate of 0 shows no gradient
            renewed_CP.masked_fill_(divisor_C1 == 0, 0)
    # add the change as the server receives it, so that c stays the mean of the c_i
    cohort.on_delivery(lambda parts: state.add("control", parts[1]))
    return delta_CP, renewed_CP
