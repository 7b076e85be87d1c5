"""MaSS, Nesterov's momentum with a compensation term, trains faster than SGD, Nesterov's momentum and Adam.

Liu and Belkin, Accelerating SGD with momentum for over-parameterized learning, 2018 (ICLR 2020),
https://arxiv.org/abs/1810.13395

An MLP with three hidden layers of 100 learns all of MNIST for 40 epochs, in batches of 64. Each method gets up to 60
trials for its constant learning rate and its momentum, and MaSS for α and κ. Least squares is the paper's hard case for
momentum, and is tuned on ten seeds.

Result: On least squares, MaSS needs 58 % of SGD's steps. It needs half of Nesterov's, but further tuning might undo
that lead. On MNIST, tuning chooses α = κ = 1, which makes MaSS plain SGD, so we see no lead. The final loss depends on
when a seed reaches an exact fit; Adam's stays far higher. The authors' own figure for MNIST also shows no lead over SGD
and Nesterov in the first 25 epochs.
"""

from pathlib import Path

from raysim.tuning.papers import Claim, Paper, StudyFile, View, final, panels, reached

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
        yscale="log",
        xlim=(0, 40),
        ylim=(1e-12, 1),
        xlabel="rounds of 20 steps",
        ylabel="lowest loss so far",
        title="Least squares",
    )
    # The loss itself swings by powers of ten, and the claims count the steps until it is first low.
    seeds = [
        {label: run.assign(lowest=run["loss"].cummin()) for label, run in runs.items()} for runs in seeds
    ]
    tuned = {name: ON_SQUARES[name] for name in ("MaSS", *RIVALS[:2])}
    return panels(
        seeds, [("loss", "round", ("MaSS", *RIVALS), on_mnist), ("lowest", "round", tuned, on_squares)]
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
