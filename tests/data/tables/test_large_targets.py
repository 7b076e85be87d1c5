"""Targets such as prices are standardised for training, and predicted and measured in their own unit."""

import numpy as np
import pandas as pd
import pytest
import torch

import raysim as rs
from raysim._experiment.method_settings import with_stored_settings
from tests.data.tables.sales_data import simulation

METRICS = rs.Evaluation(metrics=[rs.metrics.R2(), rs.metrics.MeanAbsoluteError()])


def flats(rows=400):
    rng = np.random.default_rng(0)
    frame = pd.DataFrame({"city": rng.choice(list("abcd"), rows), "area": rng.gamma(4, 25, rows)})
    frame["price"] = 200_000 + frame["area"] * 1500 + rng.normal(size=rows) * 5000
    frame["part"] = np.where(np.arange(rows) % 4 == 3, "test", "train")
    return frame


def run(frame, lr=0.1, loss=None, **fields):
    table = {"y": "price", "clients": "city", "test": "part", "target": "numbers"} | fields
    local = rs.Local(optimizer=rs.optimizers.SGD(lr=lr), epochs=1, batch_size=16)
    return simulation(
        rs.data.Table(frame, **table), local=local, loss=loss, evaluation=METRICS, rounds=10
    ).run(None)


@pytest.mark.slow
@pytest.mark.parametrize("loss", [None, rs.losses.Huber()])
def test_standardize_y_equals_standardising_by_hand(loss):
    frame = flats()
    train = frame.loc[frame["part"] == "train", "price"]
    mean, std = train.mean(), train.std(ddof=0)
    result = run(frame, loss=loss, standardize_y=True)
    by_hand = run(frame.assign(price=(frame["price"] - mean) / std), loss=loss)
    np.testing.assert_allclose(result.metrics["loss"], by_hand.metrics["loss"], rtol=1e-3)
    np.testing.assert_allclose(result.metrics["r2"], by_hand.metrics["r2"], atol=1e-3)
    np.testing.assert_allclose(
        result.metrics["mean_absolute_error"], by_hand.metrics["mean_absolute_error"] * std, rtol=1e-3
    )
    assert result.metrics["r2"].iloc[-1] > 0.95
    assert result.data_notes["y"] == {
        "column": "price",
        "mean": pytest.approx(mean),
        "std": pytest.approx(std),
    }


@pytest.mark.slow
def test_the_trained_network_predicts_prices(tmp_path):
    frame = flats()
    result = run(frame, standardize_y=True)
    data = rs.data.Table(frame, y="price", clients="city", test="part", standardize_y=True).load()
    with torch.no_grad():
        out = result.model()(torch.from_numpy(data.x_test)).numpy()
    test = frame.loc[frame["part"] == "test", "price"].to_numpy()
    expected = result.metrics["mean_absolute_error"].iloc[-1]
    assert np.abs(out[:, 0] - test).mean() == pytest.approx(expected, rel=1e-3)
    result.save(tmp_path / "model.pt2")
    exported = torch.export.load(tmp_path / "model.pt2").module()
    np.testing.assert_allclose(exported(torch.from_numpy(data.x_test)).detach(), out, rtol=1e-5)


def test_a_given_network_is_not_changed():
    frame, net = flats(), torch.nn.Linear(1, 1)
    data = rs.data.Table(frame, y="price", clients="city", test="part", standardize_y=True)
    simulation(data, model=net, evaluation=METRICS, rounds=1, keep=["bias"]).run(None)
    with torch.no_grad():
        assert abs(net(torch.ones(1, 1)).item()) < 3


def test_a_stored_run_predicts_prices_with_a_given_network(tmp_path):
    data = rs.data.Table(flats(), y="price", clients="city", test="part", standardize_y=True)
    net = torch.nn.Linear(1, 1)
    result = simulation(data, model=net, evaluation=METRICS, rounds=2).run(tmp_path / "run")
    x = torch.ones(2, 1)
    again = rs.Result.read(tmp_path / "run", network=torch.nn.Linear(1, 1)).model()
    torch.testing.assert_close(again(x), result.model()(x))
    assert again(x).min() > 100_000


@pytest.mark.slow
@pytest.mark.parametrize("loss", [None, torch.nn.MSELoss()])
def test_the_unit_of_the_target_does_not_matter(loss):
    frame = flats()
    for changed in (frame["price"], frame["price"] * 1e-9, 280 + frame["price"] * 1e-5):
        assert run(frame.assign(price=changed), loss=loss).metrics["r2"].iloc[-1] > 0.95


@pytest.mark.slow
def test_a_loss_of_the_users_gets_the_targets_as_they_are():
    frame, relative = flats(), lambda out, y: ((out - y) / y).abs()
    with pytest.warns(UserWarning, match="divide the column"):
        result = run(frame, loss=relative)
    assert result.metrics["loss"].iloc[0] == pytest.approx(1, abs=1e-3)  # a new network predicts about 0
    assert run(frame.assign(price=frame["price"] / 3e5), loss=relative).metrics["loss"].iloc[-1] < 0.3


@pytest.mark.slow
def test_a_last_activation_is_refused_only_if_the_targets_are_standardised_unasked():
    frame, layer = flats().assign(price=lambda rows: rows["area"] / 10), torch.nn.Linear(1, 1)

    def train(*layers, **fields):
        data = rs.data.Table(frame, y="price", clients="city", test="part", **fields)
        return simulation(data, model=torch.nn.Sequential(*layers), evaluation=METRICS, rounds=10).run(None)

    with pytest.raises(rs.ConfigError, match="ends in Softplus"):
        train(layer, torch.nn.Softplus())
    assert train(layer).metrics["r2"].iloc[-1] > 0.9
    assert train(layer, torch.nn.Softplus(), standardize_y=False).metrics["r2"].iloc[-1] > 0.9


def test_a_private_run_takes_the_scale_from_public_rows():
    frame = flats()[["area", "price"]]

    def notes(rows, **fields):
        data = rs.data.Table(rows, y="price", standardize="none", **fields)
        private = {"partition": rs.partitions.IID(2), "uplink": [rs.privacy.GaussianMechanism(1.0)]}
        return simulation(data, evaluation=METRICS, **private).load()[0].notes["y"]

    with pytest.raises(rs.ConfigError, match="the mean of column 'price'"):
        notes(frame)
    assert notes(frame[20:], test=frame[:20])["mean"] == pytest.approx(frame["price"][:20].mean())
    assert notes(frame.assign(price=frame["price"] / 1e6), standardize_y=False) == {"column": "price"}


@pytest.mark.slow
@pytest.mark.parametrize("unit", [4e4, 2e5])
def test_stored_work_with_the_former_default_keeps_it(unit, tmp_path):
    flats().assign(price=lambda rows: rows["price"] / unit).to_csv(tmp_path / "a.csv", index=False)
    data = rs.data.Table(str(tmp_path / "a.csv"), y="price", clients="city", test="part")
    today = simulation(data, evaluation=METRICS, rounds=2)
    former = today.replaced({"data.standardize_y": False})
    former.replaced(rounds=1).run(tmp_path / "run")
    assert torch.equal(rs.resume(tmp_path / "run", today).x_P, former.run(None).x_P)
    study = lambda experiment: rs.Study("s", {"a": experiment}, seeds=1).run(tmp_path / "study")
    study(former)
    if unit == 2e5:  # these targets stay as they are
        study(today)
    else:
        with pytest.raises(rs.ConfigError, match=r"data.standardize_y was [Ff]alse.*set it to"):
            study(today)


def test_a_stored_table_without_the_setting_has_the_former_default():
    today = simulation(rs.data.Table(flats(), y="price", clients="city", test="part"), evaluation=METRICS)
    for stored, is_scaled in (
        ({}, False),
        ({"standardize_y": "auto"}, True),
        ({"standardize_y": "if needed"}, True),
    ):
        assert ("std" in with_stored_settings(today, {"data": stored}).load()[0].notes["y"]) == is_scaled


def test_warning_of_large_arrays():
    frame = flats()
    x, y = frame[["area"]].to_numpy(), frame["price"].to_numpy()
    with pytest.warns(UserWarning, match="y_train"):
        rs.data.Arrays(x, y, x, y).load()


def test_classes_and_losses_of_networks_cannot_be_standardised():
    frame = flats()
    with pytest.raises(rs.ConfigError, match=r"standardize_y.*'city'"):
        rs.data.Table(frame, y="city", standardize_y=True).load()
    with pytest.raises(rs.ConfigError, match="ModelLoss"):
        run(frame, loss=rs.losses.ModelLoss(), standardize_y=True)
