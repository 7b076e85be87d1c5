"""Aligning the gradients of clients, or of parts of a large batch, improves test accuracy.

Dandi, Barba, Jaggi, Implicit Gradient Alignment in Distributed and Federated Learning, 2022,
https://arxiv.org/abs/2106.13897

A small network learns 797 digits and is tested on 1,000. GradAlign is compared with SGD on large batches (all
digits) and small ones (32). FedGA, its federated form, runs on ten clients that hold one class each and take 10
local steps. Unless a claim names one, each method uses its best step size by the training loss, and FedGA its best
strength of alignment, β. The third claim and the figure use 20 clients with two classes each.

Result: FedGA leads FedAvg at a small step size, as in the authors' example, but not once both are tuned. Large
batches do no harm on this easy task, so GradAlign has nothing to repair. [On CIFAR-10](#small_cifar) both methods
lead.
"""

from dataclasses import replace

from raysim.tuning.papers import Claim, Paper, best, curves, final

import raysim as rs

METHODS = {
    "FedAvg": rs.rules.FedAvg(),
    "FedProx": rs.rules.FedProx(mu=0.01),
    "SCAFFOLD": rs.rules.Scaffold(),
    "FedGA, β 0.03": rs.rules.FedGA(beta=0.03),
    "FedGA, β 0.1": rs.rules.FedGA(beta=0.1),
}


def experiments(size):
    digits, one = rs.partitions.LabelShards, rs.Local(rs.optimizers.SGD(0.1), steps=1)
    rounds, mlp = size.pick(100, 200, 4000), rs.models.MLP(hidden=(32,))
    large = rs.Simulation(
        data=rs.data.CIFAR10(size.data) if size.data else rs.data.Digits(test=1000),
        partition=rs.partitions.IID(clients=25),
        model=size.pick(mlp, mlp, rs.models.CNN()),
        local=one,
        rounds=rounds,
        evaluate_every=10,
    )
    small = large.replaced(
        partition=rs.partitions.IID(clients=1),
        local=replace(one, steps=10, batch_size=32),
        rounds=rounds // 10,
        evaluate_every=1,
    )
    clients = large.replaced(
        partition=digits(clients=10, labels_per_client=1),
        local=replace(one, steps=10),
        rounds=size.pick(20, 60, 1000),
    )
    found = {}
    for lr in (0.1, 0.3, 1.0):
        found[f"small batches, {lr:g}"] = stepping(small, lr)
        found[f"large batches, {lr:g}"] = stepping(large, lr)
        found[f"GradAlign, {lr:g}"] = stepping(large, lr, rs.rules.GradAlign(beta=lr / 2))
        found |= {f"{name}, {lr:g}": stepping(clients, lr, rule) for name, rule in METHODS.items()}
    pairs = clients.replaced(
        partition=digits(clients=20, labels_per_client=2), probes=(rs.probes.GradientVariance(),)
    )
    neutral = 0.03 * (10 - 1) / 2  # the β that makes up for the drift of 10 steps of size 0.03
    for times in (0, 1, 2):
        rule = rs.rules.FedGA(beta=times * neutral)
        found[f"two digits each, β {times * neutral:g}"] = stepping(pairs, 0.03, rule)
    return found


def stepping(simulation, lr, rule=METHODS["FedAvg"]):
    return simulation.replaced(rule=rule, local=replace(simulation.local, optimizer=rs.optimizers.SGD(lr)))


def ahead(one, other):
    """How far the test accuracy of a method is above that of another."""
    return lambda runs: accuracy(runs, one) - accuracy(runs, other)


def accuracy(runs, method):
    like = "large batches" if method == "GradAlign" else method  # whose training loss is not known
    return final(runs[best(runs, f"{like},").replace(like, method)], "accuracy")


def aligned(runs):
    cosine = lambda beta: final(runs[f"two digits each, β {beta}"], "gradient_cosine")
    return cosine(0.135) - cosine(0)  # with 0.27 it is larger still, but so is the loss


paper = Paper(
    __doc__,
    experiments,
    claims=(
        Claim(
            "Large batches learn worse than small ones",
            "accuracy, small − large",
            ahead("small batches", "large batches"),
            above=0,
        ),
        Claim(
            "GradAlign improves large batches",
            "accuracy, GradAlign − large",
            ahead("GradAlign", "large batches"),
            above=0,
        ),
        Claim(
            "FedGA aligns the gradients of clients",
            "mean cosine of gradients, FedGA − FedAvg",
            aligned,
            above=0,
        ),
        Claim(
            "FedGA beats FedAvg at the step size 0.1",
            "accuracy, FedGA − FedAvg",
            lambda runs: (
                final(runs["FedGA, β 0.1, 0.1"], "accuracy") - final(runs["FedAvg, 0.1"], "accuracy")
            ),
            above=0,
        ),
        *(
            Claim(
                f"FedGA beats {other}",
                f"accuracy, FedGA − {other}",
                ahead("FedGA", other),
                above=0,
            )
            for other in ("FedAvg", "FedProx", "SCAFFOLD")
        ),
    ),
    draws=lambda seeds: curves(
        seeds,
        [("accuracy", "round"), ("gradient_cosine", "round")],
        [x for x in seeds[0] if x.startswith("two")],
    ),
    summary="FedGA aligns gradients, but on digits neither it nor GradAlign beats tuned rivals.",
)
