"""Asynchronous elastic averaging, as its authors run it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Any, ClassVar

import torch
from pydantic import Field
from torch import Tensor

from raysim.parts import Arrivals, BelowOne, Cohort, Server, Table
from raysim.rules.asynchronous import Asynchronous
from raysim.rules.engine_internals import Shift, weighted_sum


@dataclass(frozen=True)
class AsyncEASGD(Asynchronous):
    """Asynchronous EASGD: when client i finishes its local steps, it and the centre z move towards each other.

    At a meeting, e = α (x_i - z), with the current z, and z ← z + e. The client takes its next local step from where it
    is, then moves x_i ← x_i - e, and takes its other steps. So the first gradient is that before the elastic move.

    α = β / p for p clients, and the communication period is ``Local.steps``. All clients train all the time. With
    ``SGD(momentum, nesterov=True)`` and ``Local.keep_state`` this is ``EAMSGD``, where x_i is the point that torch's
    form of Nesterov's method stores.

    Paper: Zhang, Choromanska, LeCun, Deep learning with Elastic Averaging SGD, 2015, https://arxiv.org/abs/1412.6651;
    the order of moves as in the authors' code, https://github.com/sixin-zh/mpiT.

    Args:
        beta: β, sum of the clients' α, in (0, 1].
        alpha: α, fraction of their distance that both move, in [0, 1); None for β / p.
    """

    has_lasting_workers: ClassVar[bool] = True
    tuned_fields: ClassVar[dict[str, Any]] = {"beta": "log", "alpha": "log"}
    averages: ClassVar[bool] = True
    everyone: ClassVar[bool] = True
    whole_models: ClassVar[bool] = True

    beta: Annotated[float, Field(gt=0, le=1)] = 0.9
    alpha: BelowOne | None = None

    def work(self, cohort: Cohort, starts: Table, *, weight_C: Tensor | None = None) -> Tensor:
        """Return where each client ends, less the x_i - e that it received, [C, P]; with weights, their sum, [P].

        Clients keep their x_i.
        """
        moved = cohort.of(starts)
        own_CP = cohort.state.rows("model", moved)
        change_CP = cohort.train(own_CP, pull=Shift.by(moved - own_CP)) - moved
        torch.add(moved, change_CP, out=own_CP)  # as the server rounds it
        return change_CP if weight_C is None else weighted_sum(change_CP, weight_C)

    def arrive(self, arrivals: Arrivals, server: Server) -> Server:
        """Move one client and the centre."""
        alpha = self.beta / arrivals.working if self.alpha is None else self.alpha
        y_P = arrivals.starts_CP[0] + arrivals.sum()
        e_P = alpha * (y_P - server.x_P)
        arrivals.answer(y_P - e_P)
        return server.at(server.x_P + e_P)
