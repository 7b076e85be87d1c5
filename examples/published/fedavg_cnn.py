"""Rounds that FedAvg needs to reach 99 % on MNIST with a convolutional network.

McMahan, Moore, Ramage, Hampson, Agüera y Arcas, Communication-Efficient Learning of Deep Networks from Decentralized
Data, 2017, https://arxiv.org/abs/1602.05629, table 2, as quoted by others.

Ten of 100 clients with random images train in each round, for one epoch in batches of 10. This is the table's
cheapest entry; the others take 2 to 400 times as many passes over the data. The learning rate, 0.215, is not tuned, and
the model is tested every second round. Tuning and more tests could only lower the number. Both runs together take 8
minutes of one core.
"""

from raysim.tuning.papers import Claim, Paper, reached

import raysim as rs
from raysim._tools.bench.typical_networks import fedavg_cnn

TARGET, LABEL = {"accuracy": 0.99}, "IID, one epoch in batches of 10"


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
