"""Adversarial training reaches a low robust loss, if the network is wide enough.

Zhang, Plevrakis, Du, Li, Song and Arora, Over-parameterized Adversarial Training: An Analysis Overcoming the Curse of
Dimensionality, 2020, https://arxiv.org/abs/2002.06668

A two-layer ReLU network with 16 to 1,024 neurons learns 100 digits, scaled to length 1. In every step an attacker
moves each digit by up to 0.1, by projected gradient ascent; digits of different classes are at least about 0.4
apart. The robust loss is the training loss under this attack. Always predicting 0 has the loss ½.
"""

from dataclasses import dataclass

from raysim.tuning.papers import Claim, Paper, final

import raysim as rs
from raysim.parts import Partition, streams


@dataclass(frozen=True)
class Some(Partition):
    """One client with so many random examples, others for each seed."""

    examples: int

    def split(self, data, seed):
        return [streams.choice(streams.key(seed, "examples"), len(data.y_train), self.examples).numpy()]


def experiments(size):
    return {
        f"{width} neurons": rs.Simulation(
            data=rs.data.UnitSphere(rs.data.MNIST(size.data) if size.data else rs.data.Digits()),
            partition=Some(size.pick(30, 100, 1000)),
            model=rs.models.TwoLayer(width),
            local=rs.Local(
                rs.optimizers.SGD(1.5, momentum=0.9),  # better than smaller steps for all widths
                steps=20,
                batch_size=None,
                keep_state=True,
                objective=rs.objectives.Adversarial(size.pick(0.05, 0.1, 0.1), steps=5, norm="sphere"),
            ),
            rounds=size.pick(15, 40, 400),
        )
        for width in size.pick((16, 256), (16, 64, 256, 1024), (16, 64, 256, 1024, 4096, 16384))
    }


def robust_losses(runs):
    """By width, from the narrowest to the widest."""
    return [final(run, "train_loss") for run in runs.values()]


paper = Paper(
    __doc__,
    experiments,
    claims=(
        Claim(
            "Wide networks reach a low robust loss",
            "robust loss of the widest / loss of predicting 0",
            lambda runs: robust_losses(runs)[-1] / 0.5,
            below=0.1,
        ),
        Claim(
            "Narrow networks do not",
            "robust loss of the narrowest / loss of predicting 0",
            lambda runs: robust_losses(runs)[0] / 0.5,
            above=0.5,
        ),
    ),
    draws=(("train_loss", "round"),),
    summary="Adversarial training reaches a low robust loss in wide networks, and not in narrow ones.",
)
