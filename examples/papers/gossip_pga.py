"""Gossip with periodic global averages (Gossip-PGA) catches up with parallel SGD sooner than gossip or Local SGD.

Chen, Yuan, Zhang, Pan, Xu, Yin, Accelerating Gossip SGD with Periodic Global Averaging, 2021,
https://arxiv.org/abs/2105.09080

n = 16 clients on a ring have least squares problems that change slowly from one client to the next, the worst case
for gossip. Gossip-PGA and Local SGD average all models every H = 8 steps; parallel SGD does so in every step. A
method's transient stage lasts until its error stays within 1.5 times that of parallel SGD. For Local SGD, the theory
bounds it by n³H⁴. All runs start near the optimum, and learning rates fall as √(n / steps), as in the proofs. The
adaptive variant, Gossip-AGA, is not tested.

Result: Plain gossip does not catch up within the run, so the first ratio is an upper bound. The gain over Local SGD
is small, because eight steps of gossip on this ring remove only a third of the slowest difference between clients.
Five seeds leave two claims open; `--seeds` adds more.
"""

from dataclasses import dataclass

import numpy as np
import torch
from raysim.tuning.papers import Claim, Paper, curves, slope

import raysim as rs
from raysim.losses import SquaredError
from raysim.parts import Data, Dataset, streams

COORDINATES, EXAMPLES = 200, 256  # many equal coordinates make the curve of one run smooth
PERIODS = (4, 6, 8)  # steps between two averages of all models, H


@dataclass(frozen=True)
class AroundTheRing(Data):
    """Client i's gradient at w is h_i w + 30 cos(2πi/n), and noise of deviation 30; the test loss is ½||w||²."""

    clients: int

    def load(self):
        angle = np.repeat(2 * np.pi * np.arange(self.clients) / self.clients, EXAMPLES)[:, None]
        noise = streams.normal(streams.key("ring", torch.arange(self.clients)), EXAMPLES, COORDINATES).numpy()
        noise -= noise.mean(1, keepdims=True)
        x = np.sqrt(1 + np.cos(angle) / 2)
        y = -30 * (np.cos(angle) + noise.reshape(-1, COORDINATES)) / x
        return Dataset(
            x_train=x.astype(np.float32),
            y_train=y.astype(np.float32),
            x_test=np.ones((1, 1), np.float32),
            y_test=np.zeros((1, COORDINATES), np.float32),
            loss=SquaredError(),
            outputs=COORDINATES,
            groups=np.arange(self.clients).repeat(EXAMPLES),
        )


def experiments(size):
    steps = size.pick(384, 1200, 24000)
    found = {
        "parallel SGD": run(16, rs.rules.Averaging(), steps),
        "gossip": run(16, rs.rules.Gossip(rs.topologies.Ring()), steps),
        "gossip and averages, H = 8": run(16, rs.rules.Gossip(rs.topologies.Ring(), period=8), steps),
        "parallel SGD, 8 clients": run(8, rs.rules.Averaging(), steps),
        "Local SGD, H = 8, 8 clients": run(8, rs.rules.Averaging(), steps, local=8),
    }
    return found | {f"Local SGD, H = {H}": run(16, rs.rules.Averaging(), steps, local=H) for H in PERIODS}


def run(clients, rule, steps, local=1):
    lr = rs.schedules.InverseSqrt(0.1 * (clients / local) ** 0.5)
    return rs.Simulation(
        data=AroundTheRing(clients),
        partition=rs.partitions.ByGroup(),
        model=rs.models.Linear(bias=False),
        local=rs.Local(rs.optimizers.SGD(lr), steps=local, batch_size=1),
        rule=rule,
        rounds=steps // local,
        evaluate_every=max(1, 4 // local),
    )


def in_steps(runs, label):
    """Metrics with the number of steps, of which all runs take equally many."""
    table = runs[label]
    return table.assign(steps=table["round"] * (runs["gossip"]["round"].iloc[-1] / table["round"].iloc[-1]))


def stage(runs, label, parallel="parallel SGD"):
    """Steps of the transient stage; all of the run's if it does not end there.

    The bound for gossip, n³β⁴/(1-β)⁴, grows 2,000 times from 8 to 16 clients on a ring: too fast to be tested here.
    """
    ends = np.geomspace(16, runs["gossip"]["round"].iloc[-1] + 1, 12)  # errors are means between these
    tables = [in_steps(runs, name) for name in (label, parallel)]
    error, least = (t["loss"].groupby(np.digitize(t["steps"], ends)).mean().loc[1:] for t in tables)
    return ends[max(error.index[error > 1.5 * least], default=0)]


def drawn(seeds):
    labels = [label for label in seeds[0] if "8 clients" not in label]
    figure = curves([{x: in_steps(runs, x) for x in labels} for runs in seeds], [("loss", "steps")])
    figure.axes[0].set(xscale="log", xlim=16, ylabel="squared error / 2")
    return figure


paper = Paper(
    __doc__,
    experiments,
    claims=(
        Claim(
            "Gossip-PGA has a shorter transient stage than gossip",
            "steps, Gossip-PGA / gossip",
            lambda runs: stage(runs, "gossip and averages, H = 8") / stage(runs, "gossip"),
            below=1,
        ),
        Claim(
            "Gossip-PGA has a shorter one than Local SGD",
            "steps, Gossip-PGA / Local SGD",
            lambda runs: stage(runs, "gossip and averages, H = 8") / stage(runs, "Local SGD, H = 8"),
            below=1,
        ),
        Claim(
            "The stage of Local SGD grows like H⁴ rather than H²",
            "exponent of H, from 4 to 8",
            lambda runs: slope(PERIODS, [stage(runs, f"Local SGD, H = {H}") for H in PERIODS]),
            above=3,
        ),
        Claim(
            "It grows faster than the number of clients",
            "exponent of n, from 8 to 16",
            lambda runs: slope(
                (8, 16),
                (
                    stage(runs, "Local SGD, H = 8, 8 clients", "parallel SGD, 8 clients"),
                    stage(runs, "Local SGD, H = 8"),
                ),
            ),
            above=1,
        ),
    ),
    draws=drawn,
    summary="Periodic global averages help gossip to catch up with parallel SGD.",
)
