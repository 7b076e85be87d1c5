"""Local SGD trains deep ReLU networks in polynomial time, since the drift of local gradients stays bounded.

Deng, Kamani and Mahdavi, Local SGD Optimizes Overparameterized Neural Networks in Polynomial Time, 2022,
https://arxiv.org/abs/2107.10868

Ten clients with about two digits each learn 10,000 images of MNIST, in batches of 16. The network is that of the
theory, with three hidden layers of 32, 128 or 512 neurons. Each width and number of local steps gets 8 trials. The
*distance* is that between a client's full gradients at its own model and at the averaged model.

Result: The training loss falls like one over the square root of the rounds, and the distance stays bounded. That fits
polynomial time, but it is not the exponential decay of the theory's far wider networks. Sixteen local steps lower the
loss by 21 %, which better tuning might undo: a single step allows a larger learning rate.
"""

from pathlib import Path

from raysim.tuning.papers import Claim, Paper, StudyFile, View, final, panels, slope

WIDTHS, STEPS = ("narrow", "medium", "wide"), ("1 step", "4 steps", "16 steps")
LARGEST = "wide, 16 steps"

study = StudyFile(
    Path(__file__).parent / "studies" / "local_sgd_mnist.yaml",
    short=(
        "data.train=500",
        "rounds=8",
        "evaluate_every=2",
        "study.tune.trials=2",
        "study.variants.medium={model.width: 48, local.optimizer.lr: 0.05}",
        "study.variants.wide={model.width: 64, local.optimizer.lr: 0.05}",
    ),
    full=(
        "data.train=60000",
        "partition.clients=50",
        "rounds=2000",
        "evaluate_every=100",
        "study.tune.trials=16",
        "study.variants.wide={model.width: 2048, local.optimizer.lr: 0.005}",
    ),
)


def late_exponent(runs):
    """p of loss ∝ rounds^p in the second half of the run."""
    run = runs[LARGEST]
    late = run[run["round"] >= run["round"].max() / 2]
    return slope(late["round"], late["loss"])


def growth_of_distance(runs):
    """The largest distance of the run over the first, at the width where that is largest."""
    distances = [runs[f"{width}, 16 steps"]["deviation"].dropna() for width in WIDTHS]
    return max(each.iloc[1:].max() / each.iloc[0] for each in distances)


def ratio(metric, one, other):
    return lambda runs: final(runs[one], metric) / final(runs[other], metric)


def draw(seeds):
    by_width, by_steps = [f"{width}, 16 steps" for width in WIDTHS], [f"wide, {steps}" for steps in STEPS]
    loss = lambda title: View(yscale="log", ylabel="training loss", title=title)
    distance = lambda title: View(yscale="log", ylabel="distance of gradients", title=title)
    return panels(
        seeds,
        [
            ("loss", "round", by_width, loss("By width")),
            ("loss", "round", by_steps, loss("By local steps")),
            ("deviation", "round", by_width, distance("By width")),
            ("deviation", "round", by_steps, distance("By local steps")),
        ],
    )


paper = Paper.of_studies(
    __doc__,
    (study,),
    claims=(
        Claim(
            "The loss keeps falling like a power of the rounds, or faster",
            "late slope of log loss against log rounds; wide, 16 steps",
            late_exponent,
            below=-0.25,
        ),
        Claim(
            "The distance of local gradients does not grow much",
            "largest later distance / first; 16 steps",
            growth_of_distance,
            below=2,
            is_ratio=True,
        ),
        Claim(
            "raysim's own: width lowers the loss",
            "loss, wide / narrow; 16 steps",
            ratio("loss", LARGEST, "narrow, 16 steps"),
            below=1,
            is_ratio=True,
        ),
        Claim(
            "raysim's own: local steps lower the loss",
            "loss, 16 steps / 1 step; wide",
            ratio("loss", LARGEST, "wide, 1 step"),
            below=1,
            is_ratio=True,
        ),
        Claim(
            "raysim's own: width brings gradients closer",
            "relative distance, wide / narrow; 16 steps",
            ratio("deviation_relative", LARGEST, "narrow, 16 steps"),
            below=1,
            is_ratio=True,
        ),
    ),
    draws=draw,
    seeds=18,
)
