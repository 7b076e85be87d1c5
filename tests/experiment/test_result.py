"""What a run came to: shown, written as a table, saved, and read back with a network of one's own."""

import pytest
import torch
from safetensors.torch import load_file
from torch import nn

import raysim as rs
from raysim._experiment.result import Result
from tests.support.experiments import digits


def network():
    """Which no file can describe, as the test wraps it in a lambda."""
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 8), nn.ReLU(), nn.Linear(8, 10))


@pytest.fixture(scope="module")
def ran(tmp_path_factory):
    """A short run of that network, and its folder."""
    folder = tmp_path_factory.mktemp("result") / "mine"
    return digits(model=rs.models.Custom(lambda: network()), rounds=2).run(folder), folder


@pytest.mark.slow
def test_it_says_how_it_ended(ran):
    result, _ = ran
    assert repr(result).startswith("<Result 'mine': finished after round 2, test loss ")
    assert result._repr_html_().count("data:image/png;base64,") == 1
    cut = Result(digits(), "stopped", [], torch.zeros(1))
    assert repr(cut) == "<Result 'Averaging': stopped after round 0>"
    assert cut._repr_html_() is None
    with pytest.raises(rs.ConfigError, match="first evaluation"):
        cut.table("markdown")


def test_its_table_has_the_final_values_with_units(ran):
    result, _ = ran
    last = result.metrics.iloc[-1]
    assert result.table().loc["mine", "loss"] == last["loss"]
    heads, _, row = result.table("markdown").splitlines()[2:]
    cells = dict(zip(heads.split(" | "), row.split(" | "), strict=True))
    assert cells["test accuracy"] == f"{100 * last['accuracy']:.1f} %"
    assert cells["uplink"] == f"{last['bits_up'] / 8e3:.3g} kB"


def test_its_metrics_know_their_units(ran):
    units = ran[0].metrics.attrs["units"]
    assert units == {"accuracy": "fraction", "bits_up": "bits", "bits_down": "bits", "seconds": "s"}


def test_a_network_of_ones_own_comes_back_from_the_folder(ran, tmp_path):
    result, folder = ran
    x = torch.ones(2, 8, 8)
    back = Result.read(folder, network=network())
    assert torch.equal(back.model()(x), result.model()(x))
    back.save(tmp_path / "net.safetensors")
    again = network()
    again.load_state_dict(load_file(tmp_path / "net.safetensors"))
    assert torch.equal(again(x), result.model()(x))
    back.save(tmp_path / "net.pt2")
    assert torch.equal(torch.export.load(tmp_path / "net.pt2").module()(x[:, None]), result.model()(x))
    with pytest.raises(rs.ConfigError, match=r"read\(folder, network=Net\(\)\)"):
        Result.read(folder).model()


def test_another_network_is_refused(ran):
    with pytest.raises(rs.ConfigError, match=r"another network .*Linear"):
        Result.read(ran[1], network=nn.Linear(64, 10))


@pytest.mark.slow
def test_the_model_gives_what_the_run_reported(tmp_path):
    """Batch normalisation and dropout compute something else in training mode."""
    net = nn.Sequential(
        nn.Flatten(), nn.Linear(64, 16), nn.BatchNorm1d(16), nn.ReLU(), nn.Dropout(0.5), nn.Linear(16, 10)
    )
    local = rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=3)
    sim = digits(model=net, rounds=3, local=local)
    data = sim.data.load()
    x, y = torch.as_tensor(data.x_test), torch.as_tensor(data.y_test)
    for result in (sim.run(tmp_path / "run"), Result.read(tmp_path / "run", sim)):
        correct = (result.model()(x).argmax(1) == y).float().mean().item()
        assert correct == pytest.approx(result.metrics["accuracy"].iloc[-1], abs=1e-6)


@pytest.mark.slow
@pytest.mark.parametrize("place", ["{}/run", "file://{}/run"])
def test_the_model_of_each_round(tmp_path, place):
    sim = digits(checkpoint_every=1, keep_checkpoints="all")
    result = sim.run(place.format(tmp_path))
    for round in (1, 2, 3, 4):
        weights = torch.cat([p.flatten() for p in result.model(round).parameters()])
        assert torch.equal(weights, sim.replaced(rounds=round).run(None).x_P)
    with pytest.raises(rs.ConfigError, match="round 9"):
        result.model(9)
    with pytest.raises(rs.ConfigError, match="keep_checkpoints"):  # the last two stay by default
        digits(checkpoint_every=1).run(tmp_path / "two").model(2)


@pytest.mark.slow
def test_a_longer_run_keeps_all_its_checkpoints(tmp_path):
    sim = digits(rounds=2, checkpoint_every=1, keep_checkpoints="all")
    for place in (tmp_path / "run", f"file://{tmp_path}/there"):
        sim.run(place)
        rs.resume(place, sim.replaced(rounds=4))
        assert Result.read(place).model(1) is not None
