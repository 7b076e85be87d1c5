"""Personalised methods under label skew and under rotation. docs/personal.md has the figures for MNIST.

    python examples/non_iid/personal_study.py DIR [--all] [--settings mnist-labels cifar10-rotated] [--seeds 5]

DIR holds the data sets, as published or as mnist.npz and cifar10.npz. The command compares five methods on MNIST.
With --all the tables have 17 methods, and the figures still show the five.

A tuned study chooses each method's learning rate on validation examples with seed 0, and compares the methods on
the seeds from 1 on. The command prints three tables. Its figures and finished runs are in runs/personal_study, so you
can interrupt the command and repeat it.

These are the results of --all on MNIST, by raysim 0.5.0:

- Twenty clients share 7,500 images, and 500 more are public. Each tests on 30 % of its images, and validates on 15 %.
- In mnist-labels, the labels are skewed (Dirichlet, alpha = 0.1). In mnist-rotated, the images have four rotations.
- All methods train an MLP with 64 hidden units, for 30 rounds of 8 steps. FedMD does not pretrain.
- Each method uses the best of six learning rates. Its other hyper-parameters are not tuned.

The first row is FedAvg's accuracy on the clients' test examples. The other rows are differences from it in percentage
points, paired over five seeds, with 95 % confidence intervals.

    clients' mean         mnist-labels   mnist-rotated
    FedAvg                      89.3 %          77.8 %
    FedAvg, fine-tuned      +5.2 ± 1.0      +1.5 ± 1.2
    alone                   +2.6 ± 1.7      +3.6 ± 0.8
    MOON                    -0.2 ± 0.4      -1.3 ± 1.0
    FedLC                   -3.0 ± 2.8      +0.0 ± 0.5
    FedDF                   -2.4 ± 3.2      -2.9 ± 1.5
    FedGen                  +0.3 ± 0.4      -0.8 ± 1.0
    FedRep                  +4.9 ± 1.5      +5.5 ± 0.8
    FedRoD                  +5.5 ± 1.0      +4.0 ± 0.9
    PerFedAvg               +0.5 ± 0.7      +0.3 ± 0.6
    FedAMP                  +2.9 ± 1.5      +3.9 ± 0.9
    IFCA                    +1.0 ± 1.4     +11.4 ± 1.5
    CFL                     +0.1 ± 0.5     +11.2 ± 0.8
    FedProto                +2.1 ± 1.6      +4.1 ± 1.1
    FedMD                   +2.6 ± 0.7      +2.4 ± 0.9
    HeteroFL                -2.6 ± 0.8     -13.9 ± 2.6
    FjORD                   -1.3 ± 0.9      -8.7 ± 1.4

The methods for one global model (MOON, FedLC, FedDF, FedGen) gain nothing here. FedProto and FedMD send less than a
fiftieth of the bits, but hardly beat training alone, or lose to it. HeteroFL and FjORD give the slow clients a quarter
of the width. They save time and bits, and lose accuracy.
"""

import argparse
from pathlib import Path

import numpy as np

import raysim as rs

CLIENTS = 20
EXAMPLES = 8000
ROUNDS = 30
LEARNING_RATES = [0.003, 0.01, 0.03, 0.1, 0.3, 1.0]
SOURCES = {"mnist": rs.data.MNIST, "cifar10": rs.data.CIFAR10}
PARTITIONS = {
    "labels": rs.partitions.Dirichlet(CLIENTS, alpha=0.1, min_examples=60),
    "rotated": rs.partitions.Rotated(rs.partitions.IID(CLIENTS), groups=4),
}
SETTINGS = [f"{source}-{partition}" for source in SOURCES for partition in PARTITIONS]
METRICS = {"clients' mean": "client_accuracy_mean", "worst tenth": "client_accuracy_worst"}
DRAWN = ["FedAvg", "FedAvg, fine-tuned", "alone", "FedRoD", "IFCA"]
FOLDER = Path("runs/personal_study")


def images(source: str, folder: Path) -> rs.data.Arrays:
    """Return the first images of a data set; those of CIFAR-10 at half their width and height."""
    archive = folder / f"{source}.npz"
    data = (rs.data.Npz(str(archive)) if archive.exists() else SOURCES[source](str(folder))).load()
    x_N = np.asarray(data.x_train[: EXAMPLES + 100])
    y_N = data.y_train[: EXAMPLES + 100]
    if source == "cifar10":
        x_N = x_N.reshape(-1, 3, 16, 2, 16, 2).mean((3, 5))
    # Only the clients' own tests count, so the shared test set is small.
    return rs.data.Arrays(x_N[:EXAMPLES], y_N[:EXAMPLES], x_N[EXAMPLES:], y_N[EXAMPLES:])


def methods(data: rs.data.Arrays, partition: str) -> dict[str, rs.Simulation]:
    """Return each method's experiment. All set the same public examples aside, so that clients have the same data."""
    base = rs.Simulation(
        data=data,
        partition=PARTITIONS[partition],
        model=rs.models.MLP(hidden=(64,)),
        local=rs.Local(rs.optimizers.SGD(lr=0.1), steps=8, batch_size=24),
        public=1 / 16,
        devices=rs.Devices(
            step_seconds=0.05, speed=rs.devices.Tiers([1, 0.25], [0.5, 0.5]), up=2e6, down=1e7
        ),
        evaluation=rs.Evaluation(validation=0.15, test=0.3, models=("server",)),
        rounds=ROUNDS,
        evaluate_every=3,
        seed=1,
    )
    own = base.replaced(
        {"evaluation.models": ["own"]}, rule=rs.rules.FedRep(weighting="examples")
    )  # as FedAvg
    distilling = base.replaced({"devices.server_speed": 20}, rule=rs.rules.FedDF(steps=10))
    narrow = own.replaced(
        model=rs.models.Widths(base.model, (1, 0.25), assign="speed"), rule=rs.rules.HeteroFL()
    )
    return {
        "FedAvg": base,
        "FedAvg, fine-tuned": base.replaced({"evaluation.models": ["tuned"]}),
        "alone": own.replaced({"devices.up": None, "devices.down": None}, rule=rs.rules.LocalOnly()),
        "MOON": base.replaced(rule=rs.rules.MOON()),
        "FedLC": base.replaced(rule=rs.rules.FedLC()),
        "FedDF": distilling,
        "FedGen": distilling.replaced(rule=rs.rules.FedGen(steps=10, lr=0.003, hidden=64)),
        "FedRep": own,
        "FedRoD": own.replaced(rule=rs.rules.FedRoD()),
        "PerFedAvg": own.replaced(rule=rs.rules.PerFedAvg()),
        "FedAMP": own.replaced(rule=rs.rules.FedAMP()),
        "IFCA": own.replaced(rule=rs.rules.IFCA(clusters=4)),
        "CFL": own.replaced(rule=rs.rules.CFL()),
        "FedProto": own.replaced(rule=rs.rules.FedProto()),
        "FedMD": own.replaced(rule=rs.rules.FedMD(examples=96, pretrain=0)),  # no method reads public labels
        "HeteroFL": narrow,
        "FjORD": narrow.replaced(rule=rs.rules.FjORD()),
    }


def compared(setting: str, data_folder: Path, seeds: int, every_method: bool) -> rs.Study:
    """Tune the methods in one setting, and run them on new seeds."""
    source, partition = setting.split("-")
    tune = {
        "search": "random",
        "over": {"local.optimizer.lr": LEARNING_RATES},
        "metric": "client_accuracy_mean",
    }
    columns = (*METRICS.values(), "bits_down", "sim_seconds")
    known = methods(images(source, data_folder), partition)
    chosen = {label: sim for label, sim in known.items() if every_method or label in DRAWN}
    return rs.Study(setting, chosen, seeds, columns=columns, tune=tune).run(FOLDER / setting, tell=print)


def draw(study: rs.Study, metric: str) -> None:
    """Save the curves of the methods in ``DRAWN``; more lines would be unreadable."""
    few = rs.Study(study.name, {label: study.variants[label] for label in DRAWN}, study.seeds)
    few.runs = {label: study.runs[label] for label in DRAWN}
    lowest = min(run[metric].iloc[1] for runs in few.runs.values() for run in runs)
    figure = few.plot(metric, against=["round", "sim_seconds"], ylim=(lowest, None))
    figure.savefig(FOLDER / f"{study.name}-{metric}.png", dpi=100)


def accuracies(study: rs.Study, metric: str) -> dict[str, str]:
    """Return FedAvg's accuracy in percent, and the others' paired differences with their 95 % intervals."""
    cells = {study.baseline: f"{100 * study.table().loc[study.baseline, metric]:.1f} %"}
    for row in study.differences().query("metric == @metric").itertuples():
        text = f"{100 * row.difference:+.1f} ± {50 * (row.high - row.low):.1f}"
        cells[row.variant] = "diverged" if np.isnan(row.difference) else text
    return cells


def costs(studies: list[rs.Study]) -> dict[str, dict[str, str]]:
    """Return each method's learning rate in each setting, and its mean costs in the first."""
    table = studies[0].table()
    rates = {label: [f"{s.variants[label].local.optimizer.lr:g}" for s in studies] for label in table.index}
    return {
        "learning rates": {label: ", ".join(texts) for label, texts in rates.items()},
        "uplink, MB": {label: f"{bits / 8e6:.1f}" for label, bits in table["bits_up"].items()},
        "downlink, MB": {label: f"{bits / 8e6:.1f}" for label, bits in table["bits_down"].items()},
        "simulated s": {label: f"{seconds:.0f}" for label, seconds in table["sim_seconds"].items()},
    }


def print_table(title: str, columns: dict[str, dict[str, str]]) -> None:
    """Print columns of cells by method, as Markdown."""
    print(f"\n| {title} | {' | '.join(columns)} |\n| --- |{' ---: |' * len(columns)}")
    for label in next(iter(columns.values())):
        print(f"| {label} | {' | '.join(column[label] for column in columns.values())} |")


def main() -> None:
    """Draw the figures and print the tables."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("data", type=Path, metavar="DIR")
    parser.add_argument("--settings", nargs="+", choices=SETTINGS, default=["mnist-labels", "mnist-rotated"])
    parser.add_argument(
        "--all", action="store_true", help="compare all methods, not only the five in the figures"
    )
    parser.add_argument("--seeds", type=int, default=5)
    arguments = parser.parse_args()
    studies = [
        compared(setting, arguments.data, arguments.seeds, arguments.all) for setting in arguments.settings
    ]
    for title, metric in METRICS.items():
        for study in studies:
            draw(study, metric)
        print_table(title, {study.name: accuracies(study, metric) for study in studies})
    print_table("method", costs(studies))


if __name__ == "__main__":
    main()
