"""What a result hands out: files that their readers load, clients' own models, and networks for a second run."""

import sys

import numpy as np
import pandas as pd
import pytest
import torch
from safetensors.torch import load_file
from torch import nn

import raysim as rs
from raysim._clients.neural_network.export import convert_user_inputs, save_network
from raysim._clients.neural_network.export_check import load_onnx_model
from raysim._core.files.atomic_writes import staged_file, staged_folder
from raysim.data.tables.check_exported_model import require_same_predictions
from tests.data.tables.sales_data import sales, simulation
from tests.support.experiments import digits

FEW = lambda: convert_user_inputs(np.arange(10.0).reshape(5, 2))


class Remembering(nn.Module):
    """An exported program keeps the number of calls at which it was traced."""

    def __init__(self):
        super().__init__()
        self.calls = iter(range(1, 100))

    def forward(self, x):
        return x * next(self.calls) * 1e-4


class Alone(nn.Module):
    """It treats a single example differently, which a program that is traced with two does not see."""

    def forward(self, x):
        return x if not torch.compiler.is_compiling() and len(x) == 1 else x - x.mean(0)


@pytest.mark.slow
@pytest.mark.parametrize(("net", "name"), [(Remembering(), "a.pt2"), (Alone(), "a.pt2"), (Alone(), "a.onnx")])
def test_a_wrong_program_leaves_the_earlier_file(net, name, tmp_path):
    (tmp_path / name).write_text("earlier")
    with pytest.raises(rs.ConfigError, match="different outputs"):
        save_network(net, tmp_path / name, FEW)
    assert [file.read_text() for file in tmp_path.iterdir()] == ["earlier"]


class Masked(nn.Linear):
    def forward(self, x):
        return super().forward(x).masked_fill(torch.tensor([True, False]), -torch.inf).squeeze()


@pytest.mark.slow
def test_infinite_outputs_without_onnxruntime(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "onnxruntime", None)
    save_network(Masked(2, 2), tmp_path / "a.ONNX", FEW)
    assert [file.name for file in tmp_path.iterdir()] == ["a.ONNX"]


@pytest.mark.slow
def test_large_weights_move_with_their_program(tmp_path, monkeypatch):
    monkeypatch.setattr("raysim._clients.neural_network.export._WHOLE", 0)
    save_network(net := nn.Linear(2, 500), tmp_path / "a.onnx", FEW)
    assert sorted(file.name for file in tmp_path.iterdir()) == ["a.onnx", "a.onnx.data"]
    (name,), run = load_onnx_model(tmp_path / "a.onnx")
    np.testing.assert_allclose(run({name: FEW()[""].numpy()})[0], net(FEW()[""]).detach(), atol=1e-5)


def test_a_link_and_permissions_stay(tmp_path):
    (tmp_path / "real").write_text("earlier")
    (tmp_path / "real").chmod(0o640)
    (tmp_path / "a.safetensors").symlink_to("real")
    save_network(net := nn.Linear(2, 2), tmp_path / "a.safetensors", FEW)
    assert torch.equal(load_file(tmp_path / "real")["weight"], net.weight)
    assert (tmp_path / "real").stat().st_mode & 0o777 == 0o640


@pytest.mark.parametrize("staged", [staged_file, staged_folder])
@pytest.mark.parametrize(
    ("error", "raised"), [(KeyboardInterrupt, KeyboardInterrupt), (OSError, rs.ConfigError)]
)
def test_an_interrupted_write_leaves_nothing(staged, error, raised, tmp_path):
    def write():
        with staged(tmp_path / "a") as new:
            (new / "part" if new.is_dir() else new).write_text("half")
            raise error

    with pytest.raises(raised):
        write()
    assert not list(tmp_path.iterdir())


def churn(**changes):
    return simulation(rs.data.Table(sales(), y="churned", clients="store"), **({"rounds": 2} | changes))


@pytest.mark.slow
def test_the_folder_for_a_table_is_held_to_predict(tmp_path):
    result = churn().run(None)
    result.save(tmp_path / "churn-v1.2")
    check = lambda network: require_same_predictions(
        tmp_path / "churn-v1.2/model.onnx", network, result.simulation.data, result.data_notes
    )
    with pytest.raises(rs.ConfigError, match="other values"):
        check(churn(seed=1, rounds=1).run(None).model())
    (tmp_path / "churn-v1.2/predict.py").write_text("import its_reader")
    with pytest.raises(rs.ConfigError, match="its_reader"):
        check(result.model())


# ---- clients' own models ---------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(
    "fields",
    [
        {"keep": ["3.*"]},
        {"keep": ["norm*"], "model": rs.models.CNN(channels=(2, 2), hidden=8, norm="batch")},
        *({"rule": rule} for rule in (rs.rules.Ditto(0.1), rs.rules.APFL(), rs.rules.LocalOnly())),
    ],
)
def test_a_clients_model_has_the_loss_that_the_run_measured(fields, tmp_path):
    held = rs.Evaluation(test=0.3, models=["own"])
    sim = digits(partition=rs.partitions.IID(3), cohort=None, rounds=2, evaluation=held, **fields)
    result = sim.run(tmp_path / "run")
    data, shards = sim.load()
    start = shards.held["clients' test"].start_N
    for client, wanted in enumerate(result.clients["own_loss"].iloc[-3:]):
        x, y = (torch.from_numpy(t[start[client] : start[client + 1]]) for t in (data.x_train, data.y_train))
        loss = nn.functional.cross_entropy(result.model(client=client)(x), y)
        assert loss.item() == pytest.approx(wanted, rel=1e-4)


@pytest.mark.slow
def test_the_servers_model_is_not_used_silently(tmp_path):
    result, rows = churn(keep=["3.*"]).run(tmp_path / "run"), sales(5)
    stored = rs.Result.read(tmp_path / "run", result.simulation)
    for use in (
        result.model,
        stored.weights,
        lambda: result.save(tmp_path / "a.pt2"),
    ):
        with pytest.warns(UserWarning, match="global model.*client="):
            use()
    assert not stored.predict(rows).equals(stored.predict(rows, "server"))  # each row has its client's model
    own, by_name, server = (stored.predict(rows, client) for client in (2, "s02", "server"))
    assert own.equals(by_name)
    assert not own.equals(server)
    result.save(tmp_path / "a.safetensors", client="s02")
    assert torch.equal(load_file(tmp_path / "a.safetensors")["3.bias"], result.weights(2)["3.bias"])
    for client, said in (("s99", "'s00', 's01'"), (8, "does not exist"), (-1, "does not exist")):
        with pytest.raises(rs.ConfigError, match=said):
            result.model(client=client)
    with pytest.raises(rs.ConfigError, match="folder"):
        churn(keep=["3.*"], rounds=1).run(None).model(client=0)


@pytest.mark.parametrize("fields", [{"keep": ["1.bias"]}, {"rule": rs.rules.Ditto(0.1)}])
def test_the_warning_needs_no_experiment(fields, tmp_path):
    net = nn.Sequential(nn.Flatten(), nn.Linear(64, 10))
    digits(model=net, rounds=1, **fields).run(tmp_path / "run")
    with pytest.warns(UserWarning, match="global model"):
        rs.Result.read(tmp_path / "run", network=net).model()


def test_a_number_that_is_another_clients_name(tmp_path):
    frame = sales().assign(store=np.arange(400) % 3 + 1)
    result = simulation(rs.data.Table(frame, y="churned", clients="store"), keep=["3.*"], rounds=1).run(
        tmp_path / "run"
    )
    assert torch.equal(result.weights("1")["3.bias"], result.weights(0)["3.bias"])
    with pytest.raises(rs.ConfigError, match="client='1'"):
        result.weights(1)


# ---- a second run ----------------------------------------------------------------------------------------------------


def houses(model, shift=0.0):
    size = np.random.default_rng(0).normal(size=100)
    table = rs.data.Table(
        pd.DataFrame({"size": size + shift, "price": 3e5 + 5e4 * size}), y="price", standardize_y=True
    )
    local = rs.Local(rs.optimizers.SGD(lr=0.01), steps=3)
    return rs.Simulation(data=table, partition=rs.partitions.IID(2), model=model, local=local, rounds=1).run(
        None
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    "wrap", [lambda net: net, nn.Sequential, lambda net: rs.models.LoRA(net, rank=1, alpha=1)]
)
def test_a_second_run_begins_where_the_first_ended(wrap):
    first = houses(nn.Linear(1, 1))
    second = houses(wrap(first.model()))
    assert second.metrics["loss"].iloc[0] == pytest.approx(first.metrics["loss"].iloc[-1], rel=1e-4)
    x, net = torch.ones(1, 1), second.model()
    assert rs.models.LoRA.merged(net)(x).item() == pytest.approx(net(x).item(), rel=1e-6)


def test_weights_alone_lack_the_unit(tmp_path):
    result, net, x = houses(nn.Linear(1, 1)), nn.Linear(1, 1), torch.ones(1, 1)
    y = result.data_notes["y"]
    with pytest.warns(UserWarning, match=rf"{y['mean']!r} \+ {y['std']!r} \* output"):
        result.save(tmp_path / "a.safetensors")
    net.load_state_dict(load_file(tmp_path / "a.safetensors"))
    torch.testing.assert_close(y["mean"] + y["std"] * net(x), result.model()(x))
