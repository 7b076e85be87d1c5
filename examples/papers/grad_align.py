"""Aligning the gradients of clients (FedGA), or of the parts of a large batch (GradAlign), improves test accuracy.

Dandi, Barba, Jaggi, Implicit Gradient Alignment in Distributed and Federated Learning, 2022,
https://arxiv.org/abs/2106.13897

Ten of 500 clients with about two classes each train a small CNN on all of CIFAR-10, for 250 rounds. A round of FedGA
has two exchanges, so its rivals are also tuned for 500 rounds. *Fresh* SCAFFOLD is the authors' form, which also has
two. GradAlign trains an MLP on 2,000 images of MNIST in one batch, a task chosen because small batches do better on it.

Result: On this small network, tuning sets FedGA's β to 0, which makes it FedAvg with an idle exchange. So it trails
FedAvg by 4 points at equal exchanges, and its lead over fresh SCAFFOLD owes nothing to alignment. Accuracy is still
rising when these runs end; the authors train for 2,000 rounds. GradAlign closes two thirds of the gap to small batches.
"""

from pathlib import Path

from raysim.tuning.papers import Claim, Paper, StudyFile, final, panels

from raysim.report.view import View

STUDIES = Path(__file__).parent / "studies"
RIVALS = ("FedAvg", "FedProx", "SCAFFOLD")
LONGER = {rival: f"{rival}, twice the rounds" for rival in RIVALS}
BATCHES = ("GradAlign", "large batches", "small batches")


def rounds(number, every):
    """Overrides for so many rounds of FedGA, and twice as many at equal exchanges."""
    changes = lambda where, times: (
        f"{where}rounds={times * number}",
        f"{where}evaluate_every={times * every}",
    )
    longer = [change for label in LONGER.values() for change in changes(f"study.variants.{label}.", 2)]
    return *changes("", 1), *longer


federated = StudyFile(
    STUDIES / "alignment_federated.yaml",
    short=("data.shrink=1", "model=MLP", "partition.clients=20", *rounds(5, 1), "study.tune.trials=2"),
    full=(
        "data.shrink=1",
        "partition.clients=50",
        "local.batch_size=100",
        *rounds(2000, 20),
        "study.tune.trials=32",
    ),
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


def draw(seeds):
    exchanges = lambda label, run: run["round"] * (2 if label in ("FedGA", "fresh SCAFFOLD") else 1)
    seeds = [
        {
            label: run.assign(exchanges=exchanges(label, run), done=run["round"] / run["round"].max())
            for label, run in runs.items()
        }
        for runs in seeds
    ]
    twice = {"FedGA": "FedGA", "fresh SCAFFOLD": "fresh SCAFFOLD"}
    return panels(
        seeds,
        [
            ("accuracy", "round", (*twice, *RIVALS), View(title="CIFAR-10, equal rounds")),
            ("accuracy", "exchanges", twice | LONGER, View(title="CIFAR-10, equal exchanges")),
            ("accuracy", "done", BATCHES, View(ylim=(0.88, 0.94), xlabel="share of the run", title="MNIST")),
        ],
    )


paper = Paper.of_studies(
    __doc__,
    (batches, federated),
    claims=(
        *(leads(f"At equal rounds, FedGA beats {rival}", "FedGA", rival, 5) for rival in RIVALS),
        *(leads(f"At equal exchanges, FedGA beats {rival}", "FedGA", LONGER[rival], 5) for rival in RIVALS),
        leads("At both, FedGA beats fresh SCAFFOLD", "FedGA", "fresh SCAFFOLD", 5),
        leads("Small batches beat large ones", "small batches", "large batches", 1),
        leads("GradAlign beats large batches", "GradAlign", "large batches", 1),
    ),
    draws=draw,
)
