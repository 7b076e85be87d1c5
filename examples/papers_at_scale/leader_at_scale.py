"""Leader SGD reaches a higher accuracy on CIFAR-10 than EASGD and DOWNPOUR in the same time.

Teng, Gao, Chalus, Choromanska, Goldfarb, Weller, Leader Stochastic Gradient Descent for Distributed Training of Deep
Learning Models, 2019, https://arxiv.org/abs/1905.10395

4 and 16 workers train CNN7 for twelve minutes; 16 follow one leader, or one in each group of four. Layers, batches,
momentum, weight decay, step sizes, pulls and the period of 16 steps are from the authors' code,
https://github.com/yunfei-teng/LSGD. Chosen here are the simulated devices, crops of 32 pixels, constant step sizes, and
pulls at communication only. Workers of LSGD train for equal times; those of DOWNPOUR and of asynchronous EASGD do not
wait. Each method uses its best step size, by the test accuracy.
"""

from raysim.tuning.papers import Claim, Paper, curves
from torch import nn

import raysim as rs

WORKERS, PERIOD, SECONDS, STEP_SECONDS = (4, 16), 16, 720, 0.04
OTHERS = {
    "EASGD": rs.rules.EASGD(beta=0.43),
    "asynchronous EASGD": rs.rules.AsyncEASGD(beta=0.43),
    "DOWNPOUR": rs.rules.AsyncDownpour(),
}
GROUPS = rs.rules.LSGD(pull=0.1, global_pull=0.1, groups=4, global_every=4)


def cnn7():
    return nn.Sequential(
        nn.Conv2d(3, 64, 5), nn.ReLU(), nn.MaxPool2d(2),
        nn.Conv2d(64, 128, 5), nn.ReLU(), nn.MaxPool2d(2),
        nn.Conv2d(128, 64, 3), nn.ReLU(),
        nn.Flatten(), nn.Linear(576, 256), nn.Dropout(0.5), nn.Linear(256, 10),
    )  # fmt: skip


def experiments(size):
    found = {}
    for lr in (0.1, 0.01, 0.001):
        for workers in WORKERS:
            for name, rule in {"LSGD": rs.rules.LSGD(pull=0.1), **OTHERS}.items():
                found[f"{name} on {workers}, {lr:g}"] = run(size, workers, rule, lr, PERIOD)
        found[f"four leaders on 16, {lr:g}"] = run(size, 16, GROUPS, lr, PERIOD // 4)
    return found


def run(size, workers, rule, lr, steps):
    changes = rs.data.augmentations.RandomCrop(padding=2), rs.data.augmentations.RandomFlip()
    sgd = rs.optimizers.SGD(lr, momentum=0.9, nesterov=True, weight_decay=1e-4)
    work = "equal time" if rule.waits else "equal steps"
    rounds = round(1.2 * SECONDS / (steps * STEP_SECONDS)) * (1 if rule.waits else workers)
    return rs.Simulation(
        data=size.images(rs.data.CIFAR10, augment=changes),
        partition=rs.partitions.IID(clients=workers),
        model=cnn7,
        local=rs.Local(sgd, steps=steps, batch_size=128, keep_state=True, work=work),
        rule=rule,
        devices=rs.Devices(
            step_seconds=STEP_SECONDS, speed=rs.devices.LogNormal(sigma=0.1), up=1e9, down=1e9
        ),
        rounds=rounds,
        evaluate_every=rounds // 30,
        stop=(rs.Stop(sim_seconds=SECONDS),),
    )


def ahead(one, other, workers):
    def accuracy(runs, method):
        return max(
            run["accuracy"].max()
            for label, run in runs.items()
            if label.startswith(f"{method} on {workers},")
        )

    difference = lambda runs: accuracy(runs, one) - accuracy(runs, other)
    return Claim(f"On {workers} workers, {one} beats {other}", "difference in accuracy", difference, above=0)


paper = Paper(
    __doc__,
    experiments,
    claims=(
        *(ahead("LSGD", other, workers) for workers in WORKERS for other in OTHERS),
        ahead("four leaders", "EASGD", 16),
    ),
    draws=lambda seeds: curves(
        seeds, [("accuracy", "sim_seconds")], [x for x in seeds[0] if x.endswith("16, 0.01")]
    ),
    seeds=3,
)
