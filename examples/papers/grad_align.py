"""Aligning the gradients of clients (FedGA), or of the parts of a large batch (GradAlign), improves test accuracy.

Dandi, Barba, Jaggi, Implicit Gradient Alignment in Distributed and Federated Learning, 2022,
https://arxiv.org/abs/2106.13897

**Their setting.** Each of 47 clients has one class of EMNIST, and ten take part in a round. They take ten steps on all
of their data, for 2,000 rounds. A round of FedGA has two exchanges, as has their form of SCAFFOLD.

**Ours** is the same with an MLP and 600 rounds. The classes are the numbers 00 to 46, made from pairs of MNIST's
digits, with 64 images each. Each method is searched twice and probed; FedAvg and FedProx also for twice the rounds. V
is the variance of the clients' gradients in the second half of a run, at the authors' learning rate of 0.05. Outside
their setting, GradAlign trains an MLP on 2,000 images of MNIST in one batch, with ten trials.

Result: FedGA leads FedAvg by 5.8 points at equal exchanges; V falls as β grows. Tuning sets FedProx's μ to 0, which
makes it FedAvg. FedGA trails SCAFFOLD by 0.7 points with the settings found, so we do not see the paper's lead there.
On MNIST, small batches beat large ones by 1.5 points, and GradAlign recovers half of that.
"""

from itertools import pairwise
from pathlib import Path

from raysim.tuning.papers import Claim, Paper, StudyFile, View, final, panels

STUDIES = Path(__file__).parent / "studies"
LONGER = {rival: f"{rival}, twice the rounds" for rival in ("FedAvg", "FedProx")}
BETAS = ("β = 0", "β = 0.025", "β = 0.05", "β = 0.1")
BATCHES = ("GradAlign", "large batches", "small batches")


def rounds(number, every):
    """Overrides for so many rounds of FedGA, and twice as many at equal exchanges."""
    changes = lambda where, times: (
        f"{where}rounds={times * number}",
        f"{where}evaluate_every={times * every}",
    )
    longer = [change for label in LONGER.values() for change in changes(f"study.variants.{label}.", 2)]
    return *changes("", 1), *longer


SHORT = ("data.shrink=1", "data.each=10", "local.steps=2")
FULL = ("data={name: paper_tasks:EMNIST, data: MNIST}", "model={name: CNN, channels: [32, 64]}")

federated = StudyFile(
    STUDIES / "alignment_federated.yaml",
    short=(*SHORT, *rounds(5, 1), "study.tune.trials=2", "study.tune.recheck=0"),
    full=(
        *FULL,
        *rounds(2000, 20),
        "evaluation.validation=0.1",
        "study.tune.trials=32",
        "study.tune.recheck=0",
    ),
)
variance = StudyFile(
    STUDIES / "alignment_variance.yaml", (*SHORT, "rounds=6", "evaluate_every=1"), (*FULL, "rounds=2000")
)
batches = StudyFile(
    STUDIES / "alignment_batches.yaml",
    short=(
        "data.shrink=1",
        "partition.clients=10",
        "rounds=30",
        "study.variants.small batches.rounds=200",
        "study.tune.trials=2",
    ),
    full=(
        "data.shrink=1",
        "data.train=60000",
        "evaluation.validation=0.1",
        "partition.clients=1000",
        "model=CNN",
        "rounds=3000",
        "study.variants.small batches.rounds=40000",
        "study.tune.trials=32",
    ),
)


def leads(text, one, other, last):
    """A claim about the test accuracy, as a mean of the last evaluations."""
    lead = lambda runs: 100 * (final(runs[one], "accuracy", last) - final(runs[other], "accuracy", last))
    return Claim(text, "lead in points of accuracy", lead, above=0)


def less_variance(larger, smaller):
    def late(run):
        return run["gradient_variance"][run["round"] > run["round"].max() / 2].mean()

    ratio = lambda runs: late(runs[larger]) / late(runs[smaller])
    return Claim(f"V is lower with {larger} than with {smaller}", "ratio of V", ratio, below=1, is_ratio=True)


def draw(seeds):
    exchanges = lambda label, run: run["round"] * (2 if label in ("FedGA", "SCAFFOLD") else 1)
    seeds = [
        {
            label: run.assign(exchanges=exchanges(label, run), done=run["round"] / run["round"].max())
            for label, run in runs.items()
        }
        for runs in seeds
    ]
    methods = {"FedGA": "FedGA", "SCAFFOLD": "SCAFFOLD"} | LONGER
    of_variance = View(yscale="log", ylabel="variance of the gradients", title="FedGA by β")
    of_batches = View(ylim=(0.88, 0.94), xlabel="share of the run", title="MNIST, outside their setting")
    return panels(
        seeds,
        [
            ("accuracy", "exchanges", methods, View(title="One class for each client")),
            ("gradient_variance", "round", BETAS, of_variance),
            ("accuracy", "done", BATCHES, of_batches),
        ],
    )


paper = Paper.of_studies(
    __doc__,
    (batches, variance, federated),
    claims=(
        leads("At equal rounds, FedGA beats FedAvg", "FedGA", "FedAvg", 5),
        *(leads(f"At equal exchanges, FedGA beats {rival}", "FedGA", LONGER[rival], 5) for rival in LONGER),
        leads("At both, FedGA beats SCAFFOLD", "FedGA", "SCAFFOLD", 5),
        *(less_variance(larger, smaller) for smaller, larger in pairwise(BETAS)),
        leads("Outside their setting: small batches beat large ones", "small batches", "large batches", 1),
        leads("Outside their setting: GradAlign beats large batches", "GradAlign", "large batches", 1),
    ),
    draws=draw,
)
