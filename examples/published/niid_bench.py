"""Accuracy of FedAvg on MNIST when ten clients have unequal shares of each digit.

Li, Diao, Chen, He, Federated Learning on Non-IID Data Silos: An Experimental Study, 2021,
https://arxiv.org/abs/2102.02079. Settings are from the authors' code, https://github.com/Xtra-Computing/NIID-Bench,
which lists results for CIFAR-10 only. The number, 98.89 ± 0.07 %, is from Flower's reproduction of their table 3,
https://github.com/adap/flower/tree/main/baselines/niid_bench.

All clients train LeNet in each of 50 rounds, for ten epochs in batches of 64, with learning rate 0.01 and momentum 0.9.
The best accuracy of any round counts. The authors stop giving images to a client that has a tenth of them, so their
clients differ less in size than those here. A run takes 14 minutes of one core.

Result: One seed cannot tell whether the 0.2 points come from the partition or from chance. `--seeds` adds more.
"""

from raysim.tuning.papers import Claim, Paper
from torch import nn

import raysim as rs

LABEL = "FedAvg, Dirichlet 0.5"


def lenet():
    return nn.Sequential(
        nn.Conv2d(1, 6, 5), nn.ReLU(), nn.MaxPool2d(2),
        nn.Conv2d(6, 16, 5), nn.ReLU(), nn.MaxPool2d(2),
        nn.Flatten(), nn.Linear(256, 120), nn.ReLU(), nn.Linear(120, 84), nn.ReLU(), nn.Linear(84, 10),
    )  # fmt: skip


def experiments(size):
    sgd = rs.optimizers.SGD(0.01, momentum=0.9, weight_decay=1e-5)
    return {
        LABEL: rs.Simulation(
            data=size.images(rs.data.MNIST, normalize=False),
            partition=rs.partitions.Dirichlet(clients=10, alpha=0.5, min_examples=10),
            model=lenet,
            local=rs.Local(sgd, epochs=size.pick(1, 10, 10), batch_size=64),
            rounds=size.pick(2, 50, 50),
        )
    }


row = Claim(LABEL, "%", lambda runs: 100 * runs[LABEL]["accuracy"].max(), published=98.89)
paper = Paper(
    __doc__,
    experiments,
    (row,),
    (("accuracy", "round"),),
    seeds=1,
    summary="FedAvg on MNIST with label skew reaches 99.07 % with one seed, against the published 98.89 %.",
)
