"""In deep networks, too, larger batches save steps in proportion at first, and little later.

Liu and Belkin, Accelerating SGD with momentum for over-parameterized learning, 2018 (ICLR 2020),
https://arxiv.org/abs/1810.13395

The theory is for least squares; these experiments were chosen here. SGD and MaSS train the networks of mass_at_scale.py
on CIFAR-10 until the training loss is 0.7, with the best of four step sizes for each batch size. A round is 20 steps or
4,000 photographs, whichever is more.
"""

from raysim.tuning.papers import Claim, Paper, curves, reached, slope

import raysim as rs

NETWORKS = {"ResNet-32": rs.models.ResNet(depth=32, norm="batch"), "CNN": rs.models.CNN()}
METHODS = {"SGD": rs.optimizers.SGD, "MaSS": lambda lr: rs.optimizers.MaSS(lr, alpha=0.05, kappa=2)}
SMALL, LARGE, TARGET = (8, 32), (512, 2048), {"train_loss": 0.7}


def steps(batch):
    return max(20, 4000 // batch)


def experiments(size):
    return {
        f"{network} by {method}, batch {batch}, step {lr:g}": rs.Simulation(
            data=size.images(rs.data.CIFAR10),
            partition=rs.partitions.IID(clients=1),
            model=model,
            local=rs.Local(optimizer(lr), steps=steps(batch), batch_size=batch, keep_state=True),
            rounds=300,
            stop=(rs.Stop(target=TARGET),),
        )
        for network, model in NETWORKS.items()
        for method, optimizer in METHODS.items()
        for batch in SMALL + LARGE
        for lr in (0.003, 0.015, 0.07, 0.3)
    }


def needed(runs, setting, batch):
    tried = [run for label, run in runs.items() if label.startswith(f"{setting}, batch {batch},")]
    return steps(batch) * min(reached(run, TARGET) for run in tried)


def claims(setting):
    over = lambda batches: lambda runs: slope(batches, [needed(runs, setting, batch) for batch in batches])
    yield Claim(f"{setting} gains almost linearly from small batches", "slope", over(SMALL), below=-0.7)
    yield Claim(f"{setting} gains little from large ones", "slope", over(LARGE), above=-0.5)


paper = Paper(
    __doc__,
    experiments,
    claims=tuple(
        claim for network in NETWORKS for method in METHODS for claim in claims(f"{network} by {method}")
    ),
    draws=lambda seeds: curves(
        seeds, [("train_loss", "round")], [x for x in seeds[0] if "CNN" in x and "0.015" in x]
    ),
    seeds=3,
)
