"""Compressed SGD can find its learning rate by a line search, if it scales the steps down. It then needs no tuning.

Subramaniam, Magesh and Veeravalli, Adaptive Step-Size Methods for Compressed SGD, 2022,
https://arxiv.org/abs/2207.10046

**Their setting.** ResNets and a DenseNet learn CIFAR. The largest entries of each update are sent, and the rest is kept
for later. The theory assumes that the network can fit its data exactly. No code of the authors was found, so the
search's constants, its scale of 0.3 and the rivals' learning rates are our choices.

**Ours** has a ResNet-8 and a DenseNet with six dense layers, both with batch normalisation. They learn 256 images for
200 epochs, in batches of 64, and send 1 % of each layer. In the distributed form, four workers each search on a
quarter of the batch, and the server averages. Ratios for one worker are geometric means over its two tasks.

Result: The search beats a learning rate of 0.01, but with one worker it loses to 0.1. That is due to the DenseNet,
where it does not reach the fit that the theory assumes. On the ResNet the accepted step grows as the data are fitted,
and the search ends below 0.1's loss on six of seven seeds; the seventh dominates the mean curve. A tuned learning rate
ends far lower on all tasks.
"""

from pathlib import Path
from statistics import geometric_mean

from raysim.tuning.papers import Claim, Paper, StudyFile, View, final, panels

STUDIES = Path(__file__).parent / "studies"
ALONE, DISTRIBUTED = ("ResNet, 1 %", "DenseNet, 1 %"), ("four workers",)
TASKS = (*ALONE, *DISTRIBUTED)
USUAL = ("lr 0.1", "lr 0.05", "lr 0.01")
SHORT = ("data.shrink=1", "data.train=64", "rounds=3", "evaluate_every=1")
FULL = (
    "data.train=50000",
    "data.shrink=1",
    "data.measured=10000",
    "model={name: ResNet, depth: 18, norm: batch, stride: 1}",
    "study.conditions.DenseNet, 1 %.model={name: DenseNet121, norm: batch}",
    "rounds=156250",  # 200 epochs
    "evaluate_every=4000",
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
    view = lambda label, title: View(yscale="log", xlabel="steps", ylabel=label, title=title)
    losses = [("loss", "round", methods(task), view("training loss", task)) for task in TASKS]
    searches = {task: f"line search, {task}" for task in TASKS}
    return panels(seeds, [*losses, ("step", "round", searches, view("step before scaling", "Accepted step"))])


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
                f"{workers}: the search beats {rival}",
                f"training loss, search / {rival}",
                loss_ratio(rival, tasks),
                below=1,
                is_ratio=True,
            )
            for workers, tasks in (("One worker", ALONE), ("Four workers", DISTRIBUTED))
            for rival in USUAL
        ),
        Claim(
            "raysim's own: it is nearly as good as a tuned learning rate",
            "training loss, search / tuned; all tasks",
            loss_ratio("tuned", TASKS),
            below=1.05,
            is_ratio=True,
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
    seeds=7,
)
