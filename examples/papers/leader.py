"""Pulling workers to the best worker, the leader, beats pulling them to their centre, and sends less.

Teng, Gao, Chalus, Choromanska, Goldfarb, Weller, Leader Stochastic Gradient Descent for Distributed Training of Deep
Learning Models, 2019, https://arxiv.org/abs/1905.10395

**Their setting.** 4 or 16 workers of unequal speed all draw from the whole of CIFAR-10, with crops and flips, and train
for a fixed time. They use Nesterov's momentum and pulls of 0.1; EASGD meets at the same moments, with β = 0.43. On the
authors' poster the two end level with four workers, and LSGD leads early with 16.

**Ours** is the same with an MLP, 16,000 images of 8 × 8 pixels, batches of 32 and 25 to 50 epochs. Each method is
searched twice and probed. Bits count both directions. Two more experiments put 16 workers in four machines with slow
links, and let eight workers recover a matrix whose optima are symmetric (18 trials, without probes).

Result: With four workers LSGD ends within a point of EASGD, as on the poster, and at equal bits it beats both rivals.
With the settings found, it also leads early with 16 workers, four leaders beat one, and the leader recovers the matrix
in 55 % of the rounds. But further tuning might undo each of these three leads, so they are not decided.
"""

from pathlib import Path

import numpy as np
from raysim.tuning.papers import Claim, Paper, StudyFile, View, final, panels, reached

STUDIES = Path(__file__).parent / "studies"
RIVALS, TARGET = ("EASGD", "DOWNPOUR"), {"loss": 0.001}
SIXTEEN = {name: f"{name}, 16" for name in ("LSGD", "EASGD", "EASGD with β = 0.9")}
SHORT = (
    "data.shrink=1",
    "study.budget.sim_seconds=2",
    "evaluate_every=2",
    "study.tune.trials=2",
    "study.tune.recheck=0",
)
FULL = (
    "data.shrink=1",
    "data.train=50000",
    "data.data.augment=[{name: RandomCrop, padding: 2}, RandomFlip]",
    "model=paper_tasks:CNN7",
    "local.batch_size=128",
    "study.budget.sim_seconds=720",
    "rounds=20000",
    "study.tune.trials=16",
    "study.tune.recheck=0",
)

four = StudyFile(
    STUDIES / "leader_cifar.yaml",
    (*SHORT, "study.variants.DOWNPOUR.evaluate_every=16"),
    (*FULL, "study.variants.DOWNPOUR.rounds=20000"),
)
sixteen = StudyFile(
    STUDIES / "leader_sixteen.yaml",
    (*SHORT, "study.variants.LSGD, 16.evaluate_every=4"),
    (*FULL, "study.variants.LSGD, 16.rounds=20000"),
)
groups = StudyFile(STUDIES / "leader_groups.yaml", SHORT, FULL)
symmetry = StudyFile(STUDIES / "leader_symmetry.yaml", ("study.tune.trials=3", "study.tune.seeds=1"))


def with_bits(run):
    """The metrics, with the bits of both directions together."""
    return run.assign(bits=run["bits_up"] + run["bits_down"])


def lead_in_time(one, other, last):
    return lambda runs: 100 * (final(runs[one], "accuracy", last) - final(runs[other], "accuracy", last))


def early_lead(one, other):
    """The lead as a mean over the second to the fifth tenth of the time."""

    def lead(runs):
        pair = runs[one], runs[other]
        seconds = min(run["sim_seconds"].iloc[-1] for run in pair) * np.linspace(0.1, 0.5, 9)
        ours, theirs = (np.interp(seconds, run["sim_seconds"], run["accuracy"]).mean() for run in pair)
        return 100 * (ours - theirs)

    return lead


def lead_in_bits(other):
    """The lead at the bits that the more frugal of the two has used in all, as a mean over their last fifth."""

    def lead(runs):
        pair = with_bits(runs["LSGD"]), with_bits(runs[other])
        bits = min(run["bits"].iloc[-1] for run in pair) * np.linspace(0.8, 1, 5)
        ours, theirs = (np.interp(bits, run["bits"], run["accuracy"]).mean() for run in pair)
        return 100 * (ours - theirs)

    return lead


def rounds_ratio(runs):
    return reached(runs["LGD"], TARGET) / reached(runs["EAGD"], TARGET)


def draw(seeds):
    titled = lambda title: View(ylim=(0.35, None), title=title)
    return panels(
        seeds,
        [
            ("accuracy", "sim_seconds", ("LSGD", *RIVALS, "LSGD on fixed shards"), titled("Four workers")),
            ("accuracy", "sim_seconds", SIXTEEN, titled("16 workers")),
            ("accuracy", "sim_seconds", ("four leaders", "one leader"), View(title="16 workers, slow links")),
            (
                "loss",
                "round",
                ("LGD", "EAGD"),
                View(yscale="log", ylim=(1e-6, 10), ylabel="loss", title="Recovering a matrix"),
            ),
        ],
    )


def leads(text, value, above=0):
    return Claim(text, "lead in points of accuracy", value, above=above)


paper = Paper.of_studies(
    __doc__,
    (symmetry, four, sixteen, groups),
    claims=(
        leads(
            "4 workers: LSGD ends at most a point behind EASGD", lead_in_time("LSGD", "EASGD", 3), above=-1
        ),
        *(
            leads(f"4 workers: LSGD ends ahead of {rival}", lead_in_time("LSGD", rival, 3))
            for rival in RIVALS
        ),
        *(leads(f"4 workers: at equal bits, LSGD beats {rival}", lead_in_bits(rival)) for rival in RIVALS),
        leads("16 workers: LSGD leads EASGD early", early_lead("LSGD, 16", "EASGD, 16")),
        leads("16 workers: LSGD ends ahead of EASGD", lead_in_time("LSGD, 16", "EASGD, 16", 3)),
        leads("With slow links, four leaders beat one", lead_in_time("four leaders", "one leader", 1)),
        Claim(
            "Matrix: the leader breaks the symmetry sooner",
            "rounds to 0.001, LGD / EAGD",
            rounds_ratio,
            below=1,
            is_ratio=True,
        ),
        leads(
            "Outside their setting: 16 workers lead EASGD with β = 0.9 early",
            early_lead("LSGD, 16", SIXTEEN["EASGD with β = 0.9"]),
        ),
        leads(
            "Outside their setting: shared data beat fixed shards",
            lead_in_time("LSGD", "LSGD on fixed shards", 3),
        ),
    ),
    draws=draw,
)
