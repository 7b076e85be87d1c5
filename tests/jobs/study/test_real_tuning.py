"""Tuned studies of real training, against a dense grid; and copies of a method that start at other learning rates."""

import itertools

import numpy as np
import pytest

import raysim as rs
from tests.tuning.parts import LR
from tuning.search.bayesian_optimisation import trial_limit

WHOLE = [pytest.mark.exhaustive, pytest.mark.timeout(3600)]
SEEDS = 5
RATES, MOMENTA = np.geomspace(0.003, 10, 22), [1e-6, 0.2, 0.4, 0.55, 0.7, 0.8, 0.9, 0.95]


def digits(model, optimizer=None, **changes):
    fields = {"partition": rs.partitions.Dirichlet(5, 0.3, min_examples=20), "rounds": 8, "evaluate_every": 8}
    local = rs.Local(optimizer or rs.optimizers.SGD(lr=0.1), steps=5, batch_size=16)
    return rs.Simulation(data=rs.data.Digits(), model=model, local=local, **fields | changes)


def teacher(optimizer=None, **changes):
    local = rs.Local(
        optimizer or rs.optimizers.SGD(lr=0.1), steps=10, batch_size=16, keep_state=bool(optimizer)
    )
    data, model = rs.data.Teacher(examples=800, test=300), rs.models.MLP(hidden=(32,))
    fields = {"partition": rs.partitions.IID(4), "rounds": 10, "evaluate_every": 10}
    return rs.Simulation(data=data, model=model, local=local, **fields | changes)


LINEAR, MLP = rs.models.Linear(), rs.models.MLP(hidden=(32,))
OUTER = {"rule.lr": np.geomspace(0.1, 10, 11), "rule.momentum": MOMENTA}
PAIRS = {
    "FedAdam": (teacher(rule=rs.rules.FedAdam(lr=0.01)), {"rule.server.lr": np.geomspace(0.003, 1, 16)}),
    "FedAvgM": (
        digits(LINEAR, rule=rs.rules.FedAvgM()),
        {"rule.server.lr": np.geomspace(0.1, 10, 11), "rule.server.momentum": MOMENTA},
    ),
    "MaSS": (
        teacher(rs.optimizers.MaSS(0.1, 0.9, 0.5)),
        {"local.optimizer.momentum": [*MOMENTA, 0.98], "local.optimizer.secondary": np.linspace(0, 0.9, 7)},
    ),
    "Leader": (teacher(rule=rs.rules.Leader(pull=0.1)), {"rule.pull": [0, *np.geomspace(0.01, 0.95, 13)]}),
    "Ditto": (
        digits(MLP, rule=rs.rules.Ditto(lam=0.1), evaluation=rs.Evaluation(test=0.2)),
        {LR: RATES[RATES < 1.9], "rule.lam": [0, *np.geomspace(0.003, 1, 13)]},  # their product is below 2
    ),
    "DiLoCo": (digits(MLP, rule=rs.rules.DiLoCo()), OUTER),
    # The search was improved on this one. It has a plateau, at the best linear fit.
    "DiLoCo, teacher": (teacher(rule=rs.rules.DiLoCo()), OUTER),
}


def mean_loss(experiment, metric):
    losses = [experiment.replaced(seed=seed).run(None).metrics[metric].iloc[-1] for seed in range(SEEDS)]
    return np.nan_to_num(np.mean(losses), nan=np.inf)


def best_of_grid(experiment, others, metric, step):
    """The least mean test loss of single runs, among the 20 points of a grid that are best on two seeds."""
    over = {
        path: [float(f"{v:.3g}") for v in values[::step]] for path, values in ({LR: RATES} | others).items()
    }
    table = rs.tuning.sweep(experiment, over, folder=None, seeds=2, metric=metric).table()
    return min(
        mean_loss(experiment.replaced(p), metric)
        for p in table[list(over)].head(20 // step**2).to_dict("records")
    )


@pytest.mark.filterwarnings("ignore:.*too few examples")
@pytest.mark.parametrize(
    ("name", "studies", "step"),
    [("FedAvgM", 1, 2), *(pytest.param(name, 10, 1, marks=WHOLE) for name in PAIRS)],
)
def test_winners_are_near_the_best_of_a_grid_and_copies_tie(name, studies, step):
    experiment, others = PAIRS[name]
    starts = iter(float(f"{0.2 * 30 ** (2 * (i * 0.618034 % 1) - 1):.1g}") for i in itertools.count(1))
    losses, told, trials = [], 0, []
    for i in range(studies):
        copies = {label: experiment.replaced({LR: next(starts), "seed": 100 * i + 2000}) for label in "ab"}
        study = rs.Study("copies", copies, seeds=SEEDS, tune=True).run(None)
        metric = study.headline
        told += study.differences().set_index("metric")["clear"][metric]
        losses += [mean_loss(each, metric) for each in study.variants.values()]
        trials += study.table()["trials"].tolist()
    ratios = np.array(losses) / best_of_grid(experiment, others, metric, step)
    print(
        f"\n{name}: loss over the grid's best {np.median(ratios):.3f} (median), {ratios.max():.3f} (worst); "
        f"{np.mean(trials):.0f} trials; copies called different: {told} of {studies}"
    )
    # Tuning sees one seed, and a tenth of a small training set. FedAdam is chaotic on its task: the losses of
    # neighbouring settings differ twofold, and the grid picks the luckiest by the test set.
    assert np.median(ratios) < (1.8 if name == "FedAdam" else 1.3)
    assert told <= studies // 5


@pytest.mark.slow
def test_a_study_of_five_usual_methods_with_written_seeds_has_at_most_120_runs_for_each():
    rules = {name: getattr(rs.rules, name)() for name in ("FedAvg", "SCAFFOLD", "FedAvgM")}
    rules |= {"FedProx": rs.rules.FedProx(mu=0.1), "FedAdam": rs.rules.FedAdam(lr=0.01)}
    study = rs.Study(
        "usual", {name: digits(LINEAR, rule=rule) for name, rule in rules.items()}, SEEDS, tune=True
    )
    limits = [trial_limit(len(each.definition.spaces)) for each in study.tuning.variants.values()]
    assert limits == [24, 42, 60, 42, 42]
    study.run(None)
    runs = len(study.tuning.runs) + len(rules) * SEEDS
    print(f"\n{runs} runs\n{study.table('text')}")
    assert runs <= 120 * len(rules)
