"""Accuracy of FedProto on MNIST when each of 20 clients has a few of the digits.

Tan, Long, Liu, Zhou, Lu, Jiang, Zhang, FedProto: Federated Prototype Learning across Heterogeneous Clients, 2022,
https://arxiv.org/abs/2105.00243. The number, 97.13 ± 0.30 %, is from table 1, for n = 3. Settings are from the authors'
code, https://github.com/yuetan031/FedProto.

A client has two to five digits, with 100 images of each to train on and 40 to test. In each round it trains a small CNN
for one epoch in batches of 4, with learning rate 0.01 and momentum 0.5. The clients' mean accuracy after the last round
counts. Here all clients start from the same weights, their test images come from MNIST's training set, and prototypes
from a pass after training. A run has 20 rounds and takes 3 minutes of one core; `--scale paper` has the paper's 100.

Result: That is 1.1 points more, in a fifth of the rounds. One seed cannot tell how much of it comes from the clients'
digits. The authors' code also measures otherwise: it keeps one running count over all clients, of predictions by the
head and by the prototypes.
"""

from dataclasses import dataclass

import numpy as np
from raysim.tuning.papers import Claim, Paper
from torch import nn

import raysim as rs
from raysim.parts import Partition, streams

LABEL = "FedProto, 2 to 5 digits a client"


class Head(nn.Linear):
    """Has its dropout inside, since the authors take the features before dropout."""

    def __init__(self):
        super().__init__(50, 10)
        self.dropout = nn.Dropout()

    def forward(self, input):
        return super().forward(self.dropout(input))


def cnn():
    return nn.Sequential(
        nn.Conv2d(1, 10, 5), nn.MaxPool2d(2), nn.ReLU(),
        nn.Conv2d(10, 20, 5), nn.Dropout2d(), nn.MaxPool2d(2), nn.ReLU(),
        nn.Flatten(), nn.Linear(320, 50), nn.ReLU(), Head(),
    )  # fmt: skip


@dataclass(frozen=True)
class FewDigits(Partition):
    """Gives each client two to five digits, and 140 images of each."""

    clients: int

    def split(self, data, seed):
        piles = [np.array_split(np.flatnonzero(data.y_train == digit), self.clients) for digit in range(10)]
        shares = []
        for client in range(self.clients):
            digits = streams.choice(streams.key(seed, "digits", client), 10, 2 + client % 4).tolist()
            shares.append(np.concatenate([piles[digit][client][:140] for digit in digits]))
        return shares


def experiments(size):
    return {
        LABEL: rs.Simulation(
            data=size.images(rs.data.MNIST),
            partition=FewDigits(size.pick(3, 20, 20)),
            model=cnn,
            local=rs.Local(rs.optimizers.SGD(0.01, momentum=0.5), epochs=1, batch_size=4),
            rule=rs.rules.FedProto(lam=1.0),
            evaluation=rs.Evaluation(test=40 / 140, models=("own",)),
            rounds=size.pick(2, 20, 100),
            evaluate_every=size.pick(1, 4, 4),
        )
    }


row = Claim(LABEL, "%", lambda runs: 100 * runs[LABEL]["client_accuracy_mean"].iloc[-1], published=97.13)
paper = Paper(
    __doc__,
    experiments,
    (row,),
    (("client_accuracy_mean", "round"),),
    seeds=1,
    summary="FedProto on MNIST reaches 98.19 % in 20 rounds with one seed, against the published 97.13 % in 100.",
)
