"""MaSS trains deep networks to a higher accuracy than SGD, Nesterov's momentum and Adam.

Liu and Belkin, Accelerating SGD with momentum for over-parameterized learning, 2018 (ICLR 2020),
https://arxiv.org/abs/1810.13395

A ResNet-32 and a convolutional network learn CIFAR-10 for 300 epochs. The ResNet, its batches, the augmentation,
and the step sizes and coefficients of MaSS are those of the authors' code, https://github.com/ts66395/MaSS. Chosen here
are the convolutional network and the settings of the other methods: the same step sizes, momentum 0.9, and a first step
size of 0.001 for Adam.
"""

from dataclasses import dataclass

from raysim.tuning.papers import Claim, Paper, final

import raysim as rs
from raysim.parts import Schedule

OTHERS = "SGD", "Nesterov", "Adam"
NETWORKS = {"ResNet-32": rs.models.ResNet(depth=32, norm="batch"), "CNN": rs.models.CNN()}


@dataclass(frozen=True)
class TwoDrops(Schedule):
    """A step size that falls to a tenth after 150 rounds, and again after 225."""

    lr: float

    def value(self, round):
        return self.lr * 0.1 ** ((round >= 150) + (round >= 225))


def experiments(size):
    changes = rs.data.augmentations.RandomCrop(padding=3), rs.data.augmentations.RandomFlip()
    optimizers = {
        "SGD": rs.optimizers.SGD(TwoDrops(0.1)),
        "Nesterov": rs.optimizers.SGD(TwoDrops(0.1), momentum=0.9, nesterov=True),
        "Adam": rs.optimizers.Adam(TwoDrops(0.001)),
        "MaSS": rs.optimizers.MaSS(TwoDrops(0.1), alpha=0.05, kappa=2),
    }
    return {
        f"{network}, {method}": rs.Simulation(
            data=size.images(rs.data.CIFAR10, augment=changes),
            partition=rs.partitions.IID(clients=1),
            model=model,
            local=rs.Local(optimizer, epochs=1, batch_size=64, keep_state=True),
            rounds=300,
        )
        for network, model in NETWORKS.items()
        for method, optimizer in optimizers.items()
    }


def ahead(network, other):
    accuracy = lambda runs, method: final(runs[f"{network}, {method}"], "accuracy")
    return lambda runs: accuracy(runs, "MaSS") - accuracy(runs, other)


paper = Paper(
    __doc__,
    experiments,
    claims=tuple(
        Claim(
            f"MaSS trains a {network} to a higher accuracy than {other}",
            f"test accuracy, MaSS − {other}",
            ahead(network, other),
            above=0,
        )
        for network in NETWORKS
        for other in OTHERS
    ),
    draws=(("accuracy", "round"), ("train_loss", "round")),
    seeds=3,
)
