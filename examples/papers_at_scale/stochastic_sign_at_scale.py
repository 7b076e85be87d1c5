"""Stochastic signs train networks on MNIST and CIFAR-10 better than plain signs, if clients hold few classes.

Jin, Huang, He, Dai, Wu, Stochastic-Sign SGD for Federated Learning with Theoretical Guarantees, 2020,
https://arxiv.org/abs/2002.10940

The data sets are the authors'; all other settings were chosen here. 31 clients with about two classes each vote with
the signs of their gradients: full ones of a perceptron on MNIST, and those of a ResNet-20 on batches of 32 on CIFAR-10.
Each method uses its best learning rate and bound, by the test accuracy.
"""

from raysim.tuning.papers import Claim, Paper, best, curves

import raysim as rs

TASKS = {
    "MNIST": (rs.data.MNIST, rs.models.MLP(hidden=(128,)), None, 500),
    "CIFAR-10": (rs.data.CIFAR10, rs.models.ResNet(depth=20, groups=8), 32, 8000),
}
VOTES = {"plain signs": rs.compressors.Sign(scale="none")} | {
    f"stochastic signs, bound {bound:g}": rs.compressors.StochasticSign(bound) for bound in (0.01, 0.1)
}


def experiments(size):
    return {
        f"{task}, {name}, step {lr:g}": rs.Simulation(
            data=size.images(data),
            partition=rs.partitions.LabelShards(clients=31, labels_per_client=2),
            model=model,
            local=rs.Local(rs.optimizers.SGD(0.1), steps=1, batch_size=batch),
            rule=rs.rules.MajorityVote(vote, lr, ties="random"),
            rounds=rounds,
            evaluate_every=rounds // 50,
        )
        for task, (data, model, batch, rounds) in TASKS.items()
        for name, vote in VOTES.items()
        for lr in (0.0003, 0.001, 0.003)
    }


def gain(task):
    def accuracy(runs, kind):
        return max(
            run["accuracy"].max() for label, run in runs.items() if label.startswith(f"{task}, {kind}")
        )

    difference = lambda runs: accuracy(runs, "stochastic") - accuracy(runs, "plain")
    return Claim(
        f"Stochastic signs learn more on {task}", "accuracy, stochastic − plain", difference, above=0
    )


def drawn(seeds):
    labels = [best(seeds[0], f"{task}, {kind}") for task in TASKS for kind in ("plain", "stochastic")]
    return curves(seeds, [("accuracy", "round")], labels)


paper = Paper(__doc__, experiments, tuple(map(gain, TASKS)), drawn, seeds=3)
