"""MaSS, Nesterov's momentum with a compensation term, trains faster than SGD, Nesterov's momentum and Adam.

Liu and Belkin, Accelerating SGD with momentum for over-parameterized learning, 2018 (ICLR 2020),
https://arxiv.org/abs/1810.13395

An MLP with three hidden layers of 100 learns all of MNIST for 40 epochs, in batches of 64. Each method gets 16 trials
for its constant learning rate and its momentum, and MaSS for α and κ. Least squares is the paper's hard case for
momentum, with 32 trials.

Result: On MNIST, MaSS and tuned SGD end at the same loss, 2.3e-5, while Adam never settles. The lead over Nesterov's
momentum comes from the tuning: with a momentum near 0 that method is SGD, and its trials missed that corner. On least
squares, tuning picks learning rates at which single runs swing widely, so five seeds decide little.
"""

from pathlib import Path

from raysim.tuning.papers import Claim, Paper, StudyFile, final, panels, reached

from raysim.report.view import View

STUDIES = Path(__file__).parent / "studies"
RIVALS, TARGET = ("SGD", "Nesterov", "Adam"), {"loss": 1e-8}
ON_SQUARES = {name: f"least squares, {name}" for name in ("MaSS", "SGD", "Nesterov", "Nesterov by theory")}

network = StudyFile(
    STUDIES / "mass_mnist.yaml",
    short=("data.train=1000", "rounds=4", "evaluate_every=1", "study.tune.trials=3"),
    full=("model.hidden=[500, 500, 500]", "rounds=100", "study.tune.trials=64"),
)
least_squares = StudyFile(
    STUDIES / "mass_least_squares.yaml", short=("study.tune.trials=3", "study.tune.seeds=1")
)


def lower_loss(rival):
    ratio = lambda runs: final(runs["MaSS"]) / final(runs[rival])
    return Claim(
        f"MNIST: MaSS beats {rival}", f"training loss, MaSS / {rival}", ratio, below=1, is_ratio=True
    )


def fewer_steps(rival):
    rounds = lambda runs, name: reached(runs[ON_SQUARES[name]], TARGET)
    ratio = lambda runs: rounds(runs, "MaSS") / rounds(runs, rival)
    text = f"Least squares: MaSS beats {rival}"
    return Claim(text, f"steps to 1e-8, MaSS / {rival}", ratio, below=1, is_ratio=True)


def growth(runs):
    run = runs[ON_SQUARES["Nesterov by theory"]]
    return final(run) / run["loss"].iloc[0]


def draw(seeds):
    on_mnist = View(yscale="log", ylim=(None, None), xlabel="epochs", ylabel="training loss", title="MNIST")
    on_squares = View(
        yscale="log", ylim=(1e-12, 1e3), xlabel="rounds of 20 steps", ylabel="loss", title="Least squares"
    )
    return panels(
        seeds, [("loss", "round", ("MaSS", *RIVALS), on_mnist), ("loss", "round", ON_SQUARES, on_squares)]
    )


paper = Paper.of_studies(
    __doc__,
    (network, least_squares),
    claims=(
        *map(lower_loss, RIVALS),
        *map(fewer_steps, RIVALS[:2]),
        Claim(
            "Least squares: with SGD's learning rate, Nesterov diverges",
            "final loss / initial loss",
            growth,
            above=1,
            is_ratio=True,
        ),
    ),
    draws=draw,
)
