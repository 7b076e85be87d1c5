"""Compressed SGD can find its learning rate by a line search, if it scales the steps down. It then needs no tuning.

Subramaniam, Magesh and Veeravalli, Adaptive Step-Size Methods for Compressed SGD, 2022,
https://arxiv.org/abs/2207.10046

A ResNet-8 and a DenseNet with six dense layers learn 10,000 images of CIFAR-10, for 1,000 steps in batches of 64. One
worker sends the largest 1 % or 10 % of each layer's update, and keeps the rest for later. The line search is scaled by
0.3 and is not tuned; its constants are raysim's defaults, since no code of the authors was found. The tuned constant
learning rate gets 6 trials on each task. Ratios are geometric means over the tasks.

Result: On these small networks, its training loss is 23 to 32 % above the tuned learning rate's, for a quarter of the
computation. The accepted step shrinks to about 0.01, before scaling; tuning chooses 0.5 to 0.8. The runs end after six
epochs, far from the exact fit that the paper's theory assumes.
"""

from pathlib import Path
from statistics import geometric_mean

from raysim.tuning.papers import Claim, Paper, StudyFile, final, panels

from raysim.report.view import View

STUDIES = Path(__file__).parent / "studies"
TASKS = [f"{network}, {share} %" for network in ("ResNet", "DenseNet") for share in (1, 10)]
USUAL = ("lr 0.1", "lr 0.05", "lr 0.01")
SHORT = ("data.shrink=1", "data.measured=64", "local.batch_size=8", "rounds=3", "evaluate_every=1")
FULL = (
    "data.train=50000",
    "data.shrink=1",
    "data.measured=10000",
    "model={name: ResNet, depth: 18, groups: 32}",
    "study.conditions.DenseNet, 1 %.model=DenseNet121",
    "study.conditions.DenseNet, 10 %.model=DenseNet121",
    "rounds=20000",
    "evaluate_every=500",
)

untuned = StudyFile(STUDIES / "compressed_cifar.yaml", SHORT, FULL)
tuned = StudyFile(STUDIES / "compressed_tuned.yaml", (*SHORT, "study.tune.trials=2"), FULL)
least_squares = StudyFile(STUDIES / "compressed_least_squares.yaml")


def loss_ratio(rival, tasks):
    """The line search's training loss over a rival's, each the mean of the last three evaluations."""
    loss = lambda runs, method, task: final(runs[f"{method}, {task}"], last=3)
    return lambda runs: geometric_mean(loss(runs, "line search", t) / loss(runs, rival, t) for t in tasks)


def cost_ratio(runs):
    """The line search's steps over those of the tuned run with its trials."""
    searching = sum(final(runs[f"line search, {task}"], "sim_seconds") for task in TASKS)
    winners = [runs[f"tuned, {task}"] for task in TASKS]
    return searching / sum(final(run, "sim_seconds") + run.attrs["tuning"]["sim_seconds"] for run in winners)


def growth(label):
    return lambda runs: final(runs[label]) / runs[label]["loss"].iloc[0]


def draw(seeds):
    methods = lambda task: {method: f"{method}, {task}" for method in ("line search", "tuned", *USUAL)}
    view = lambda task: View(xlabel="steps", ylabel="training loss", title=f"{task} sent")
    return panels(seeds, [("loss", "round", methods(task), view(task)) for task in TASKS])


paper = Paper.of_studies(
    __doc__,
    (least_squares, untuned, tuned),
    claims=(
        Claim(
            "Least squares: without scaling the search diverges",
            "final loss / initial loss",
            growth("not scaled"),
            above=1,
            is_ratio=True,
        ),
        Claim(
            "Least squares: with scaling it converges",
            "final loss / initial loss",
            growth("scaled"),
            below=0.01,
            is_ratio=True,
        ),
        *(
            Claim(
                f"Networks: the search beats {rival}",
                f"training loss, search / {rival}",
                loss_ratio(rival, TASKS),
                below=1,
                is_ratio=True,
            )
            for rival in USUAL
        ),
        *(
            Claim(
                f"raysim's own: on the {network} it is nearly as good as tuning",
                "training loss, search / tuned",
                loss_ratio("tuned", [task for task in TASKS if task.startswith(network)]),
                below=1.05,
                is_ratio=True,
            )
            for network in ("ResNet", "DenseNet")
        ),
        Claim(
            "raysim's own: it costs less than tuning",
            "computation, search / tuned run with its trials",
            cost_ratio,
            below=1,
            is_ratio=True,
        ),
    ),
    draws=draw,
    seeds=3,
)
