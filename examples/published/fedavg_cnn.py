"""Rounds that FedAvg needs to reach 99 % on MNIST with a convolutional network.

McMahan, Moore, Ramage, Hampson, Agüera y Arcas, Communication-Efficient Learning of Deep Networks from Decentralized
Data, 2017, https://arxiv.org/abs/1602.05629, table 2, as quoted by others.

Ten of 100 clients with random images train in each round, for one epoch in batches of 10. This is the table's
cheapest entry; the others take 2 to 400 times as many passes over the data. The learning rate, 0.215, is not tuned, and
the model is tested every second round. Tuning and more tests could only lower the number. Both runs together take 8
minutes of one core.
"""

from raysim.tuning.papers import Claim, Paper, reached
from torch import nn

import raysim as rs

TARGET, LABEL = {"accuracy": 0.99}, "IID, one epoch in batches of 10"


def fedavg_cnn():
    """The paper's CNN for MNIST, with 1.7 million parameters."""
    return nn.Sequential(
        nn.Conv2d(1, 32, 5, padding=2), nn.ReLU(), nn.MaxPool2d(2),
        nn.Conv2d(32, 64, 5, padding=2), nn.ReLU(), nn.MaxPool2d(2),
        nn.Flatten(), nn.Linear(3136, 512), nn.ReLU(), nn.Linear(512, 10),
    )  # fmt: skip


def experiments(size):
    return {
        LABEL: rs.Simulation(
            data=size.images(rs.data.MNIST, normalize=False),
            partition=rs.partitions.IID(clients=100),
            model=fedavg_cnn,
            local=rs.Local(rs.optimizers.SGD(0.215), epochs=1, batch_size=10),
            cohort=10,
            rounds=size.pick(2, 100, 100),
            evaluate_every=2,
            stop=(rs.Stop(target=TARGET),),
        )
    }


row = Claim(LABEL, "rounds", lambda runs: reached(runs[LABEL], TARGET), published=34)
paper = Paper(
    __doc__,
    experiments,
    (row,),
    (("accuracy", "round"),),
    seeds=2,
    summary="FedAvg on MNIST needs 41 rounds with an untuned CNN, against the published 34.",
)
