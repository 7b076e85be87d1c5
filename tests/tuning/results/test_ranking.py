"""A run ranks by the number that was asked for, and the best experiment gives it. ``test_judge.py`` has histories."""

import math

import numpy as np
import pandas as pd
import pytest
from torch.nn import functional as F

import raysim as rs
from raysim import tuning
from tests.support.experiments import as_swept
from tests.tuning.fakes import ended, stored_sweep
from tests.tuning.parts import LR, ranked_by, refused, shown, tiny

pytestmark = pytest.mark.usefixtures("blank_figures")
ROWS = [
    {"round": 0, "loss": 9.0, "bits_up": 0, "epsilon": 0.0, "client_loss": 9.0},
    {"round": 1, "loss": 4.0, "bits_up": 10, "epsilon": 1.0, "noise_scale": 7.0},
    {"round": 2, "loss": 1.0, "bits_up": 20, "epsilon": 1.5, "client_loss": 2.0},
    {"round": 3, "loss": 3.0, "bits_up": 30, "epsilon": 1.8, "noise_scale": 5.0},
    {"round": 4, "loss": 2.0, "bits_up": 40, "epsilon": 2.1, "client_loss": 4.0},
]


def value_of(folder, rows, status, metric, at):
    run = ended(0, {LR: 0.1}, rows, status)
    return (
        stored_sweep(folder, {LR: [0.1]}, [run], metric=metric, mode="min", at=at).trials()["value"].iloc[0]
    )


@pytest.mark.parametrize(
    ("metric", "at", "value"),
    [
        ("loss", {"bits_up": 30}, 3.0),
        ("loss", {"bits_up": 29}, 1.0),
        ("loss", {"bits_up": 9}, math.nan),  # the untrained model does not count
        ("loss", {"rounds": 1}, 4.0),
        ("loss", {"round": 99}, 2.0),
        ("loss", {"epsilon": 2}, 3.0),
        ("loss", {"last": 2}, 2.5),
        ("loss", {"last": 9}, 2.5),
        ("client_loss", {"last": 2}, 3.0),
        ("client_loss", {"bits_up": 30}, 2.0),
        ("noise_scale", "last", math.nan),
        ("noise_scale", {"last": 2}, math.nan),
        ("noise_scale", {"rounds": 2}, math.nan),
        ("noise_scale", "best", 5.0),
        ("loss", "last", 2.0),
        ("loss", "best", 1.0),
    ],
)
def test_the_value_of_a_run(metric, at, value, tmp_path):
    assert value_of(tmp_path, ROWS, "finished", metric, at) == pytest.approx(value, nan_ok=True)


def test_divergence_counts_only_within_the_budget(tmp_path):
    rows = [*ROWS, {"round": 5, "loss": math.nan, "bits_up": 50}]
    assert value_of(tmp_path, rows, "diverged", "loss", {"bits_up": 45}) == 2.0
    assert math.isnan(value_of(tmp_path, rows, "diverged", "loss", {"bits_up": 50}))


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"at": {"mean": 3}}, "Write last, best"),
        ({"at": {"last": 0}}, "number of evaluations"),
        ({"at": {"last": 2.5}}, "number of evaluations"),
        ({"at": {"bits_up": -1}}, "budget"),
        ({"at": {"bits_up": 1, "rounds": 2}}, "one metric"),
        ({"at": {"rounds": 2}, "scheduler": "asha"}, "budget.*scheduler: none"),
        ({"at": {"sim_seconds": 5}}, "no run counts. Known: rounds, .*bits_up"),
    ],
)
def test_refusals(options, said):
    with refused(said):
        tuning.sweep(tiny(), {LR: [0.1]}, folder=None, **options)


def test_a_study_refuses_a_cost_as_its_target():
    with refused("bits_up, a cost.*budget"):
        rs.Study("s", {"one": tiny()}, target={"bits_up": 1000})


@pytest.mark.slow
def test_a_budget_that_some_miss_and_some_do_not_spend():
    over = {"model.hidden": [[2], [4], [64]], LR: [0.3]}
    found = tuning.sweep(tiny(model=rs.models.MLP()), over, at={"bits_up": 60_000}, folder=None)
    table = found.table().set_index("model.hidden")
    assert table["value_round"].to_dict() == pytest.approx(
        {"[2]": 3, "[4]": 2, "[64]": math.nan}, nan_ok=True
    )
    assert "not measured" in shown(found.printed())
    assert "no value" in [text.get_text() for text in found.figure().axes[0].texts]
    notes = " ".join(found.notes())
    assert "within the budget for hidden=[64]" in notes
    assert "end before" not in notes  # a fourth round of [2] would exceed the budget too
    more = tuning.sweep(tiny(model=rs.models.MLP()), over, at={"bits_up": 62_000}, folder=None)
    assert "hidden=[2], lr=0.3 end before" in " ".join(more.notes())
    with refused("Raise the budget"):
        tuning.sweep(tiny(), {LR: [0.1]}, at={"bits_up": 1}, folder=None).best()


@pytest.mark.slow
@pytest.mark.parametrize("bits", [130_000, 330_000])
def test_clients_are_measured_where_a_budget_ends_the_run(bits):
    personal = tiny(keep=["*bias"], evaluation=rs.Evaluation(test=0.2, every=3), rounds=9)
    best = (
        tuning.sweep(personal.replaced(stop=[rs.Stop(bits_up=bits)]), {LR: [0.1]}, folder=None)
        .table()
        .iloc[0]
    )
    single = as_swept(personal).replaced(rounds=int(best["rounds_done"])).run(None).metrics
    assert best["rounds_done"] % 3
    assert best["client_loss"] == single["client_loss"].iloc[-1]


@pytest.mark.slow
def test_a_private_run_ends_at_its_budget_with_the_noise_that_it_had():
    private = tiny(
        uplink=[rs.privacy.GaussianMechanism(epsilon=8.0, clip=rs.privacy.Clip(1.0), delta=1e-5)], rounds=8
    )
    private = private.replaced({"rule.weighting": "uniform"})
    found = tuning.sweep(private, {LR: [0.1, 0.3]}, at={"epsilon": 5.0}, folder=None)
    best, last = found.table().iloc[0], found.best().run(None).metrics.iloc[-1]
    assert 0 < last["round"] == best["value_round"] < 8
    assert last["loss"] == pytest.approx(best["loss"], rel=1e-5)
    assert last["epsilon"] <= 5.0


# ---- losses that differ ----------------------------------------------------------------------------------------------


def scaled(factor):
    return lambda out, y: factor * F.cross_entropy(out, y, reduction="none")


REGRESSION = rs.data.GaussianRegression(eigenvalues=(1.0, 0.5), examples=90, test=30)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("experiment", "over", "column"),
    [
        (tiny(loss=rs.losses.Focal()), {"loss.gamma": [0.0, 16.0]}, "accuracy"),
        (tiny(evaluation=rs.Evaluation(validation=0.2)), {"loss": [None, "Focal"]}, "val_accuracy"),
        (tiny(), {"loss": [scaled(1e-3), scaled(1.0)]}, "top1_accuracy"),
        (tiny(data=REGRESSION, loss=rs.losses.Huber()), {"loss.delta": [1e-3, 1.0]}, "r2"),
        (
            tiny(
                data=REGRESSION,
                loss=rs.losses.Huber(),
                evaluation=rs.Evaluation(metrics=[rs.metrics.MeanAbsoluteError()]),
            ),
            {"loss.delta": [1e-3, 1.0]},
            "mean_absolute_error",
        ),
    ],
)
def test_different_losses_rank_by_what_they_share(experiment, over, column, tmp_path):
    with pytest.warns(UserWarning, match="loss depends on"):
        found = tuning.sweep(experiment, over, folder=tmp_path)
    values = found.table()[column]
    assert values.iloc[0] == (values.min() if "error" in column else values.max()) != values.iloc[-1]
    assert found.best().run(None).metrics[column].iloc[-1] == pytest.approx(values.iloc[0])
    assert "loss depends on" in tuning.Sweep.read(tmp_path).notes()[0]


def test_where_nothing_is_shared_the_sweep_warns():
    def test(model, loader, weight=1.0):
        return weight * sum(F.cross_entropy(model(x), y).item() for x, y in loader)

    weighted = tiny(rounds=1, evaluation=rs.Evaluation(function=test, validation=0))
    with pytest.warns(UserWarning, match="weight may change what the test loss means"):
        tuning.sweep(weighted, {"evaluation.function.weight": [1.0, 2.0]}, folder=None)
    with pytest.warns(UserWarning, match="may not be comparable"):
        tuning.sweep(tiny(), {"loss": ["Focal", None]}, metric="bits_up", at={"loss": 1.0}, folder=None)
    assert ranked_by(tuning.sweep(tiny(), {"loss": ["Focal"], LR: [0.1, 0.2]}, folder=None)) == "val_loss"


# ---- null, and numbers that look alike -------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(
    "over",
    [
        {"local.batch_size": [8, None, 32]},
        {"local.batch_size": [8, None, 32], LR: [0.1, 0.5]},
        {"cohort": [1, 1.0, None], "downlink": [None, "Sign"]},
        {"local.clip_norm": [None, 1.0], LR: {"uniform": [0.1, 0.2]}},
        {"local.batch_size": [8, None], "cohort": [None, 2], LR: [0.1]},
    ],
)
def test_null_is_a_value(over, tmp_path):
    found = tuning.sweep(
        tiny(rounds=1), over, folder=tmp_path, **({"samples": 2} if "local.clip_norm" in over else {})
    )
    table, field = found.table(), next(iter(over))
    assert not table[list(over)].astype(str).duplicated().any()
    assert None in table[field].tolist()
    assert pd.read_parquet(tmp_path / "trials.parquet")[field].isna().any()
    assert "null" in shown(found.printed())
    assert "nan" not in shown(found.printed())
    for figure in (found.figure(), found.figure(parallel=True)):
        labels = [text.get_text() for text in figure.findobj(lambda thing: hasattr(thing, "get_text"))]
        assert any(label.endswith("null") for label in labels)
        assert "nan" not in labels
    for image in found.figure().axes[0].images:
        assert sorted(np.ma.compressed(image.get_array())) == pytest.approx(sorted(table["val_loss"]))


def test_the_heat_map_tells_stopped_runs_from_final_values(tmp_path):
    runs = [
        ended(0, {LR: 0.1, "local.steps": 1}, ROWS),
        ended(1, {LR: 0.2, "local.steps": 1}, ROWS[:3], "stopped"),
    ]
    found = stored_sweep(tmp_path, {LR: [0.1, 0.2], "local.steps": [1]}, runs, scheduler="asha")
    cells = {text.get_text(): text.get_fontweight() for text in found.figure().axes[0].texts}
    assert cells == {"2.00": "bold", "1.00\nstopped": "normal"}
