"""Laws and predictions, judged by the exact recursion of least squares and by made-up tables."""

import functools
import math
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import torch
from scipy import optimize

import raysim as rs
from raysim.tuning import Regimes
from tests.support.commands import call
from tests.tuning.fakes import EXPERIMENT, laws, parabola, train_by
from tests.tuning.parts import LR, refused, tiny
from tuning.regimes import advice, critical_size_fits
from tuning.regimes.scaling_laws import fit_scaling_law

pytestmark = pytest.mark.usefixtures("blank_figures")

# ---- least squares ---------------------------------------------------------------------------------------------------

VARIANCES = np.geomspace(1, 0.1, 60)
DATA = rs.data.GaussianRegression(tuple(VARIANCES.tolist()), examples=30_000, test=2000)
TARGET, BATCH, COHORTS, FAR = 0.1, 2, [4, 8, 16, 32, 64], 256


@functools.cache
def errors():
    """The expected squared errors of the initial model, whose weights are uniform in ±1/√d."""
    return DATA.load().optimum.astype(float) ** 2 + 1 / (3 * len(VARIANCES))


def exact_steps(lr, m):
    """Steps until the expected loss is at the target, interpolated in its logarithm."""
    s, h = errors(), VARIANCES
    before = h @ s / 2
    for step in range(1, 2000):
        s = (1 - 2 * lr * h + lr**2 * h**2 * (1 + 1 / m)) * s + lr**2 * h * (h @ s) / m
        loss = h @ s / 2
        if loss <= TARGET:
            return step - math.log(TARGET / loss) / math.log(before / loss)
        if loss > 1e6:
            break
        before = loss
    return 2000 + lr


@functools.cache
def exact(m):
    """The best learning rate for batches of m, and its steps."""
    stable = 2 / (VARIANCES.sum() / m + 1 + 1 / m)
    found = optimize.minimize_scalar(
        lambda lr: exact_steps(lr, m), bounds=(0.2 * stable, stable), method="bounded"
    )
    return found.x, found.fun


def least_squares(seed):
    experiment = rs.Simulation(
        data=DATA,
        partition=rs.partitions.IID(300),
        model=rs.models.Linear(bias=False),
        local=rs.Local(rs.optimizers.SGD(lr=0.1), steps=1, batch_size=BATCH),
        seed=seed,
    )
    block = {"values": COHORTS, "predict": [FAR], "target": TARGET, "noise": False, "seeds": 3}
    return rs.tuning.regimes(experiment, along="cohort", over=[LR], trials=11, **block)


def plain_sgd(simulation):
    """The metrics of that experiment from a loop over new Gaussian inputs, which is a hundred times faster."""
    rng, m = np.random.default_rng([simulation.seed, simulation.cohort]), simulation.cohort * BATCH
    start = np.random.default_rng(simulation.seed).uniform(-1, 1, len(VARIANCES)) / math.sqrt(len(VARIANCES))
    error = start + np.sqrt(errors() - 1 / (3 * len(VARIANCES)))
    losses = [VARIANCES @ error**2 / 2]
    while len(losses) <= simulation.rounds and TARGET < losses[-1] < 1e30:
        x = rng.standard_normal((m, len(VARIANCES))) * np.sqrt(VARIANCES)
        error = error - simulation.local.optimizer.lr * x.T @ (x @ error) / m
        losses.append(VARIANCES @ error**2 / 2)
    rounds = np.arange(len(losses))
    return pd.DataFrame(
        {"round": rounds, "loss": losses, "client_updates": rounds * simulation.cohort, "bits_up": rounds}
    )


@pytest.fixture(scope="module")
def probes():
    """Eight searches with different seeds, whose runs are those of ``plain_sgd``."""
    with pytest.MonkeyPatch.context() as patch:
        train_by(patch, plain_sgd)
        patch.setattr(rs.data.GaussianRegression, "load", functools.cache(rs.data.GaussianRegression.load))
        return [least_squares(seed) for seed in range(0, 80, 10)]


@pytest.mark.slow
def test_measurements_laws_and_predictions_are_those_of_the_recursion(probes):
    probe = probes[0]
    law = probe.findings["experiment"].laws
    for cohort, row in zip(COHORTS, probe.table().to_dict("records"), strict=True):
        lr, steps = exact(BATCH * cohort)
        assert row["iterations"] == pytest.approx(steps, rel=0.1)
        assert (
            exact_steps(row["lr"], BATCH * cohort) <= 1.1 * steps
        )  # the optimum is flat, so a winner may lie aside
        # A law follows the middle of the good learning rates, which reach further below the best than above it.
        assert 0.85 * lr <= law.point(cohort)[LR] <= 1.1 * lr
        assert exact_steps(law.point(cohort)[LR], BATCH * cohort) <= 1.1 * steps
    lr, steps = exact(BATCH * FAR)
    predicted = probe.predict(FAR)
    assert predicted.local.optimizer.lr == pytest.approx(lr, rel=0.1)
    # It is the cost of the laws' settings, which lose a few per cent against the best at every size.
    expected, low, high = probe.expected(FAR)
    assert expected == pytest.approx(steps, rel=0.15)
    assert low <= steps <= high
    result = predicted.run(None)
    assert result.metrics["loss"].iloc[-1] <= TARGET
    assert result.metrics["round"].iloc[-1] <= math.ceil(1.1 * steps)


@pytest.mark.slow
def test_intervals_cover_the_truth(probes):
    """At a true 95 %, fewer than 7 of 8 happen once in 17 times."""
    lr, steps = exact(BATCH * FAR)
    found = [probe.findings["experiment"].laws for probe in probes]
    assert sum(each.hold for each in found) >= 7
    rates = [each.settings[LR].interval(FAR) for each in found]
    costs = [each.expected_score(FAR)[1:] for each in found]
    for truth, intervals in ((lr, rates), (steps, costs)):
        assert sum(low <= truth <= high for low, high in intervals) >= 7
        assert np.median([high / low for low, high in intervals]) < 2  # and they say something


# ---- made-up tables --------------------------------------------------------------------------------------------------

COHORT = [
    "partition.clients=200",
    "rule={name: Averaging, server: {name: SGD, lr: 1.0, momentum: 0.9}}",
    "regimes.along=cohort",
    "regimes.values=[2,4,8,16,32]",
    "regimes.predict=[128]",
    "regimes.seeds=1",
]


def with_overrides(*overrides):
    return list({each.partition("=")[0]: each for each in (*COHORT, *overrides)}.values())


def made_up(monkeypatch, needed, *overrides, folder=None):
    laws(monkeypatch, needed)
    return Regimes.from_yaml(EXPERIMENT, with_overrides(*overrides)).run(folder=folder)


@pytest.mark.slow
@pytest.mark.parametrize("form", ["saturating", "power"])
def test_a_fit_finds_its_law_and_covers_it(form):
    m, rng = np.array([2, 4, 8, 16, 32, 64]), np.random.default_rng(0)
    true = (lambda m: 3 * m / (m + 10)) if form == "saturating" else (lambda m: 3 * m**-0.4)
    clean = fit_scaling_law(m, true(m), form, 0.95)
    assert (clean.factor, clean.shape()[0]) == pytest.approx(
        (3, 10 if form == "saturating" else -0.4), rel=0.005
    )
    noisy = [
        fit_scaling_law(m, true(m) * np.exp(0.2 * rng.standard_normal(6) / m**0.5), form, 0.95)
        for _ in range(400)
    ]
    covered = np.mean([low <= true(500) <= high for low, high in (law.interval(500) for law in noisy)])
    assert covered == pytest.approx(0.95, abs=0.03)


@pytest.mark.slow
@pytest.mark.parametrize("form", ["saturating", "power"])
def test_a_printed_interval_covers_the_truth_if_all_sizes_scatter_alike(form):
    m, rng = np.array([1, 4, 16, 64, 256]), np.random.default_rng(0)
    shape, y = (10, m / (m + 10)) if form == "saturating" else (0.5, m**0.5)
    found = [fit_scaling_law(m, y * rng.lognormal(0, 0.1, 5), form, 0.95).shape() for _ in range(400)]
    assert 0.93 < np.mean([low <= shape <= high for _, low, high in found]) < 0.995


@pytest.mark.slow
def test_a_slow_starter_is_taken_up_again_if_the_leaders_stall(monkeypatch):
    def metrics(s):
        rounds = np.arange(s.rounds + 1)
        loss = 2 - rounds / 40 if s.local.optimizer.lr == 0.01 else 1 + 0.5**rounds
        return pd.DataFrame(
            {"round": rounds, "loss": loss, "val_loss": loss, "client_updates": rounds, "bits_up": 1}
        )

    train_by(monkeypatch, metrics)
    block = {"over": {LR: [0.01, 0.1, 0.3]}, "target": 0.5, "max_rounds": 70, "seeds": 1, "noise": False}
    assert list(rs.tuning.regimes(tiny(), values=[2, 4], **block).table()["rounds"]) == [60, 60]


@pytest.mark.parametrize(("costs", "use"), [([100, 60, 50, 32, 30], 16), ([100, 60, 52, 42, 40], 4)])
def test_advice_agrees_with_the_measured_steps(costs, use):
    values = [2, 4, 8, 16, 32]
    fit = critical_size_fits.fit(values, [1 + 5 / m for m in values], 1)  # by which 8 is the last that pays
    assert advice._recommended_value(fit, dict(zip(values, costs, strict=True))) == use


@pytest.mark.slow
def test_the_laws_of_several_fields_are_found(monkeypatch, tmp_path):
    monkeypatch.setenv("RAYSIM_REPLAY", "0")  # real rounds would not give these curves

    def needed(s):
        m, server = s.cohort, s.rule.server
        rounds = parabola(s.local.optimizer.lr, 0.3 * m / (m + 8), 20 * (1 + 12 / m))
        return rounds * (1 + math.log((1 - server.momentum) / (0.02 * m**0.5)) ** 2)

    over = f"regimes.over=[{LR}, rule.server.momentum]"
    probe = made_up(monkeypatch, needed, over, "regimes.trials=24", folder=tmp_path)
    predicted = probe.predict(128)
    assert (predicted.cohort, predicted.rule.server.lr) == (128, 1.0)
    assert predicted.local.optimizer.lr == pytest.approx(0.3 * 128 / 136, rel=0.1)
    assert 1 - predicted.rule.server.momentum == pytest.approx(0.02 * 128**0.5, rel=0.15)
    expected, low, high = probe.expected(128)
    assert low <= expected == pytest.approx(20 * (1 + 12 / 128), rel=0.05)
    assert predicted.rounds > high
    text = probe.text()
    assert all(
        words in text
        for words in ("learning rate = 0.", "m / (m + ", "1 - server momentum = ", "fitted without cohort 32")
    )
    assert text.splitlines()[-1].startswith("For cohort 128, use learning rate")
    written = (tmp_path / "predicted" / "128.yaml").read_text()
    assert "Expect" in written.splitlines()[0]
    assert rs.Simulation.from_yaml(written) == predicted
    assert len(probe.figure().axes) == 3
    assert list(probe.table())[-2:] == [LR, "rule.server.momentum"]
    made_up(monkeypatch, needed, over, "regimes.trials=24", "regimes.tolerance=1e-9", folder=tmp_path)
    assert not (tmp_path / "predicted" / "128.yaml").exists()


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 1, 2, 3])
def test_without_a_law_nothing_is_predicted(monkeypatch, seed):
    best = dict(zip([2, 4, 8, 16, 32], 10 ** np.random.default_rng(seed).uniform(-2, 0, 5), strict=True))
    probe = made_up(
        monkeypatch, lambda s: parabola(s.local.optimizer.lr, best[s.cohort], 30), f"regimes.over=[{LR}]"
    )
    assert "No prediction: the laws do not hold" in probe.text()
    assert not probe.predicted_files()
    with refused("the laws do not hold"):
        probe.predict(128)
    assert probe.figure().axes


@pytest.mark.slow
def test_settings_that_do_not_move_are_kept(monkeypatch, tmp_path):
    probe = made_up(
        monkeypatch,
        lambda s: parabola(s.local.optimizer.lr, 0.1, 30),
        f"regimes.over=[{LR}]",
        folder=tmp_path,
    )
    assert "so keep them. For cohort 128, use learning rate 0.1." in probe.text()
    assert (
        rs.Simulation.from_yaml((tmp_path / "predicted" / "128.yaml").read_text()).local.optimizer.lr == 0.1
    )


@pytest.mark.slow
def test_a_law_is_found_in_losses_that_differ_by_a_hundredth(monkeypatch):
    def metrics(s):
        loss = 3 + 0.01 * math.log(s.local.optimizer.lr / (0.3 / s.cohort)) ** 2
        return pd.DataFrame({"round": [0, 1], "loss": [9, loss], "client_updates": [0, 1], "bits_up": [0, 1]})

    train_by(monkeypatch, metrics)
    block = f"regimes.over=[{LR}]", "regimes.target=null", "regimes.budget={rounds: 1}", "regimes.law=power"
    probe = Regimes.from_yaml(EXPERIMENT, with_overrides(*block)).run()
    assert probe.predict(128).local.optimizer.lr == pytest.approx(0.3 / 128, rel=0.25)


@pytest.mark.slow
def test_the_nearest_trial_is_tested_if_only_the_validation_examples_miss_the_target(monkeypatch):
    def metrics(s):
        rounds = np.arange(s.rounds + 1)
        loss = 2 - rounds * s.local.optimizer.lr
        held = loss + (s.local.batch_size == 2)
        return pd.DataFrame(
            {"round": rounds, "loss": loss, "val_loss": held, "client_updates": rounds, "bits_up": 1}
        )

    train_by(monkeypatch, metrics)
    block = {"over": {LR: [0.01, 0.1]}, "target": 0.5, "max_rounds": 18, "seeds": 1, "noise": False}
    probe = rs.tuning.regimes(tiny(), values=[2, 4], **block)
    assert list(probe.table()["rounds"]) == pytest.approx([15, 15])
    assert "At 2, it is the validation examples that miss" in probe.text()
    assert probe.figure().axes


@pytest.mark.slow
def test_a_law_that_breaks_at_the_largest_value_predicts_nothing(monkeypatch):
    best = lambda m: 0.01 * m if m < 32 else 0.1
    probe = made_up(
        monkeypatch, lambda s: parabola(s.local.optimizer.lr, best(s.cohort), 30), f"regimes.over=[{LR}]"
    )
    assert "lose more than 10% at cohort 32" in probe.text()
    few = made_up(monkeypatch, lambda s: 30.0, f"regimes.over=[{LR}]", "regimes.values=[2,4,8]")
    assert "it takes 4 values" in few.text()


@pytest.mark.slow
def test_a_search_on_a_grid_predicts_when_it_is_asked(monkeypatch):
    laws(monkeypatch, lambda s: parabola(s.local.optimizer.lr, 0.1 * s.local.batch_size**0.5, 30))
    probe = Regimes.from_yaml(EXPERIMENT, ["regimes.steps.log_grid=[0.5,2,13]"]).run()
    assert probe.predict(100).local.optimizer.lr == pytest.approx(1.0, rel=0.1)


@pytest.mark.slow
def test_the_three_regimes_and_their_borders(monkeypatch):
    laws(monkeypatch, lambda s: 30 * (1 + 8 / s.local.batch_size))
    probe = Regimes.from_yaml(EXPERIMENT).run()
    assert critical_size_fits.regime_boundaries(probe.findings["law"].fit, 1, 64) == pytest.approx(
        (2, 32), rel=0.02
    )
    lines = probe.text().splitlines()
    assert [line.split(": ")[1] for line in lines[1:4]] == [
        "up to batch 2",
        "up to batch 32",
        "from batch 32",
    ]
    assert lines[-1].startswith("Use batch 16 with learning rate")
    names = {text.get_text() for text in probe.figure().axes[0].texts}
    assert {"linear\nscaling", "diminishing\nreturns", "saturation"} <= names


# ---- real runs along other axes --------------------------------------------------------------------------------------


def train(model, loader, lr=0.1, epochs=1):
    optimizer = torch.optim.SGD(model.parameters(), lr)
    for x, y in [batch for _ in range(epochs) for batch in loader]:
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(model(x), y).backward()
        optimizer.step()


def measure(model, loader):
    return np.mean([torch.nn.functional.cross_entropy(model(x), y).item() for x, y in loader])


def loaders(batch: int = 16):
    data = rs.data.Digits(test=100).load()
    loader = lambda x, y: torch.utils.data.DataLoader(list(zip(x, y, strict=True)), batch)
    parts = [loader(data.x_train[i:200:2], data.y_train[i:200:2]) for i in range(2)]
    return rs.data.Loaders(parts, loader(data.x_test, data.y_test))


SMALL = {"trials": 3, "seeds": 1, "max_rounds": 40}
COSINE = rs.optimizers.SGD(rs.optimizers.Cosine(0.3, rounds=3))
TOP = rs.compressors.TopK(fraction=0.5)
AXES = {
    "width": (
        tiny(model=rs.models.MLP((8,))),
        {"along": "model.hidden.0", "values": [8, 16], "budget": {"rounds": 3}},
    ),
    "share": (
        tiny(uplink=[TOP]),
        {"along": "uplink.0.fraction", "values": [0.1, 0.2, 0.5], "target": 2.0, "cost": "bits_up"},
    ),
    "rounds": (
        tiny(local=rs.Local(COSINE, steps=2, batch_size=8)),
        {"along": "rounds", "values": [3, 6], "metric": "accuracy"},
    ),
    "epochs": (
        tiny(local=rs.Local(rs.optimizers.Adam(0.01), epochs=1, batch_size=8)),
        {"values": [32, 64], "target": 1.5},
    ),
    "β₂": (
        tiny(local=rs.Local(rs.optimizers.Adam(0.01), steps=2, batch_size=8)),
        {
            "along": "local.batch_size",
            "values": [4, 8],
            "over": [LR, "local.optimizer.beta2"],
            "budget": {"examples_seen": 96},
        },
    ),
    "function": (
        tiny(local=rs.Local(train=train, batch_size=200)),
        {"along": "local.train.epochs", "values": [1, 2], "target": 2.0},
    ),
    "loaders": (
        rs.Simulation(
            data=loaders(),
            model=torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, 10)),
            local=rs.Local(train=train),
            evaluation=rs.Evaluation(function=measure),
        ),
        {"along": "cohort", "values": [1, 2], "target": 1.9},
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", AXES)
def test_any_axis_and_measure_gives_the_numbers_of_single_runs(name):
    experiment, block = AXES[name]
    probe = rs.tuning.regimes(experiment, **block, **SMALL)
    along, found = block.get("along", "batch_size"), probe.findings["experiment"]
    for value, row in zip(block["values"], probe.table().to_dict("records"), strict=True):
        changes = {"local.batch_size" if along == "batch_size" else along: value} | {
            p: row[p] for p in found.spaces
        }
        changes = (
            {"rounds": math.ceil(row["rounds"])}
            | changes
            | ({f"{LR}.rounds": value} if name == "rounds" else {})
        )
        metrics = experiment.replaced(changes).run(None).metrics
        if "target" in block:
            assert metrics["loss"].iloc[-2] > block["target"] >= metrics["loss"].iloc[-1]
            assert metrics["bits_up"].iloc[-2] < row["bits_up"] <= metrics["bits_up"].iloc[-1]
        else:
            metric = block.get("metric", "loss")
            assert row[metric] == pytest.approx(metrics[metric].iloc[-1], rel=1e-4)
    assert name != "β₂" or probe.table()["examples"].tolist() == [96, 96]
    assert probe.figure().axes
    assert probe.text()
    assert probe.printed().text()


@pytest.mark.slow
def test_the_command_writes_experiments_for_each_variant(monkeypatch, tmp_path, capsys):
    monkeypatch.setenv("RAYSIM_REPLAY", "0")  # real rounds would not give these curves
    monkeypatch.chdir(tmp_path)
    Path("p.yaml").write_text(EXPERIMENT)
    with monkeypatch.context() as patch:
        asked = laws(patch, lambda s: parabola(s.local.optimizer.lr, 0.1, 30))
        arguments = [
            "regimes",
            "p.yaml",
            *COHORT,
            f"regimes.over.{LR}=auto",
            "regimes.trials=8",
            "regimes.variants={a: {}, b c: {seed: 5}}",
        ]
        assert call(*arguments) == 0
        before = len(asked)
        assert call(*arguments) == 0
    assert len(asked) == before
    assert "runs/law/predicted/b-c-128.yaml" in capsys.readouterr().out
    assert call("run", "runs/law/predicted/b-c-128.yaml", "rounds=1") == 0


@pytest.mark.parametrize(
    ("override", "said"),
    [
        ("regimes.along=cohrt", "no field 'cohrt'. Did you mean cohort"),
        ("regimes.along=model", "Name a size"),
        ("regimes.predict=[500]", "only 200 clients"),
        ("regimes.over=[cohort]", "other than the axis"),
        ("regimes.over=[rule.mu]", "no field 'rule.mu'"),
        ("regimes.budget={rounds: 5}", "one of them"),
        ("regimes.steps={log_grid: [0.5, 2, 3]}", "Leave it out"),
    ],
)
def test_mistakes(override, said):
    with refused(said):
        Regimes.from_yaml(EXPERIMENT, with_overrides(override))
