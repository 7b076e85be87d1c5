"""On MNIST, wider deep ReLU networks suffer less from the local steps of Local SGD.

Deng, Kamani and Mahdavi, Local SGD Optimizes Overparameterized Neural Networks in Polynomial Time, 2022,
https://arxiv.org/abs/2107.10868

The network, inputs of length 1 and the squared loss are those of the theory; all numbers were chosen here. 50 clients
with about two digits each take 10 local steps in batches of 32. Four hidden layers have 64 to 2,048 neurons, and the
step size is 1 / width.
"""

from raysim.tuning.papers import Claim, Paper, final, slope

import raysim as rs

WIDTHS = 64, 256, 1024, 2048


def experiments(size):
    return {
        f"{width} neurons": rs.Simulation(
            data=rs.data.UnitSphere(size.images(rs.data.MNIST)),
            partition=rs.partitions.LabelShards(clients=50, labels_per_client=2),
            model=rs.models.DeepReLU(width, depth=4),
            local=rs.Local(rs.optimizers.SGD(1 / width), steps=10, batch_size=32),
            probes=(rs.probes.GradientDeviation(),),
            rounds=500,
            evaluate_every=25,
        )
        for width in WIDTHS
    }


def falls(text, metric):
    exponent = lambda runs: slope(WIDTHS, [final(runs[f"{width} neurons"], metric) for width in WIDTHS])
    return Claim(text, "exponent of the width", exponent, below=0)


paper = Paper(
    __doc__,
    experiments,
    claims=(
        falls("The test loss falls with the width", "loss"),
        falls("Local and global gradients are closer in wider networks", "deviation_relative"),
    ),
    draws=(("loss", "round"), ("deviation_relative", "round")),
    seeds=3,
)
