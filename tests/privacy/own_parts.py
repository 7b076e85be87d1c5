"""Users' parts that let data pass the noise, each in another way, and some that do not."""

from dataclasses import dataclass
from typing import ClassVar

import numpy as np
import torch

from raysim import parts
from raysim.privacy.clip import Clipping


def update(cohort, x_P):
    return cohort.update(x_P)


def loss(cohort, x_P):
    return cohort.loss(x_P).unsqueeze(1)


def keep_update(cohort, x_P):
    cohort.state.rows("update", x_P).copy_(cohort.update(x_P))


def scaled_by_loss(cohort, x_P):
    return cohort.update(x_P) * cohort.reports["train_loss"].unsqueeze(1)


def scaled_by_inputs(cohort, x_P):
    return cohort.update(x_P) * cohort.worker.batches(cohort.plan, 0, 1).at(0).x_CB.mean()


def fetched(clients, x_P):
    clients.run(keep_update, x_P)
    return clients.fetch("update", np.arange(1))[0]


ADDED = {
    "nothing": lambda clients, x_P: 0,
    "reports": lambda clients, x_P: float(clients.reports["train_loss"].mean()),
    "metrics": lambda clients, x_P: clients.measured()["train_loss"],
    "measurement": lambda clients, x_P: clients.mean(loss, x_P, measure=True),
    "look": lambda clients, x_P: clients.run(update, x_P, look=True),
    "observed model": lambda clients, x_P: clients.observed_model(update, x_P),
    "kept rows": fetched,
    "loss at the client": lambda clients, x_P: clients.mean(scaled_by_loss, x_P),
    "host": lambda clients, x_P: clients.mean(scaled_by_inputs, x_P),
    "memory": lambda clients, x_P: clients.run(keep_update, x_P) or 0,
    "ids": lambda clients, x_P: float(0 in clients.ids),
    "number": lambda clients, x_P: clients.number,
}


@dataclass(frozen=True)
class Adding(parts.Rule):
    """FedAvg that adds an entry of ``ADDED`` to the model, in one round or in all."""

    kept_rows: ClassVar[int] = 0

    what: str
    only_in: int | None = None

    def round(self, clients, server):
        x_P = server.x_P + clients.mean(update, server.x_P, uniform=True)
        if self.only_in in (None, server.round):
            x_P += 0.1 * ADDED[self.what](clients, server.x_P)
        return server.at(x_P)


@dataclass(frozen=True)
class Announcing(parts.Privacy):
    """Reports the length of each row, and sends the mean of a report to the next cohort."""

    report: str = "length"

    def told(self, context):
        return dict(context.state)

    def apply(self, rows_CP, sender):
        sender.report("length", rows_CP.norm(dim=1))
        return rows_CP, None

    def settle(self, context):
        context.state["mean"] = torch.tensor([context.reports[self.report].mean()])


@dataclass(frozen=True)
class Normalising(parts.Privacy):
    """Scales the mean to length 1 at the server."""

    def apply(self, rows_CP, sender):
        return rows_CP, None

    def received(self, row_P, share, context):
        return row_P / row_P.norm()


@dataclass(frozen=True)
class MeanClip(Clipping):
    """Clips to a share of the last round's mean length."""

    share: float

    def limit(self, known):
        return self.share * float(known.get("length", 1))

    def told(self, context):
        return {"length": context.state.get("length", torch.ones(1))}

    def shorten(self, rows_CP, sender):
        length_C = super().shorten(rows_CP, sender)
        sender.report("length", length_C)
        return length_C

    def settle(self, context):
        context.state["length"] = torch.tensor([context.reports["length"].mean()])


def highest_losses(pool):
    return np.argsort(-pool.ask_loss(np.arange(pool.total)))[: pool.size]
