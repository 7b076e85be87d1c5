"""What a run with several kinds of client measures is what the networks of its result compute."""

import numpy as np
import pandas as pd
import pytest
import torch
from safetensors.torch import load_file
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim._clients.datasets.evaluation_sets import CLIENTS_TEST
from raysim._report.column_definitions import column_descriptions
from raysim._tools.doctor import explain_backend
from raysim._tools.doctor.experiment_fits_cluster import need
from raysim._tools.planning.measure_rounds import calibrate
from raysim.models import MLP, ByClient, Widths

pytestmark = pytest.mark.slow

DIGITS = rs.data.Digits().load()
X = torch.tensor(DIGITS.x_test[:40])
Y = torch.tensor(DIGITS.y_test[:40])
KINDS = [1, 0, 1, 0]


def normalised():
    first = [nn.Flatten(), nn.Linear(64, 12), nn.ReLU()]
    return nn.Sequential(*first, nn.Linear(12, 8), nn.BatchNorm1d(8), nn.ReLU(), nn.Linear(8, 10))


def own_test(model, loader):
    return float(
        torch.cat([F.cross_entropy(model(x), y, reduction="none") for x, y in loader]).mean().detach()
    )


WIDTHS = Widths(normalised, rates=(1, 0.5), assign=KINDS)
DIFFERENT = ByClient([normalised, MLP(hidden=(8,))], assign=KINDS)
STATIC = {"statistics": "reestimated"}


def experiment(model, rule, **evaluation):
    return rs.Simulation(
        data=rs.data.Arrays(DIGITS.x_train[:120], DIGITS.y_train[:120], X, Y),
        partition=rs.partitions.IID(4),
        model=model,
        rule=rule,
        local=rs.Local(rs.optimizers.SGD(lr=0.1), steps=2, batch_size=8),
        evaluation=rs.Evaluation(test=0.2, **evaluation),
        rounds=2,
    )


@torch.no_grad()
def loss_of(net, x=X, y=Y):
    return pytest.approx(float(F.cross_entropy(net(x), y)), rel=1e-5)


def held_out(sim, client):
    data, shards = sim.load()
    own = slice(*shards.held[CLIENTS_TEST].start_N[client : client + 2])
    return torch.tensor(data.x_train[own]), torch.tensor(data.y_train[own])


@pytest.mark.parametrize(
    ("model", "rule", "settings"),
    [
        (WIDTHS, rs.rules.HeteroFL(), STATIC),
        (WIDTHS, rs.rules.FjORD(), STATIC | {"function": own_test}),
        (WIDTHS, rs.rules.Ditto(lam=0.1), STATIC),
        (DIFFERENT, rs.rules.Averaging(), STATIC | {"models": ("server", "own", "tuned")}),
        (DIFFERENT, rs.rules.LocalOnly(), {}),
        (DIFFERENT, rs.rules.FedProto(), {}),
    ],
)
def test_the_result_has_the_measured_networks(model, rule, settings, tmp_path):
    sim = experiment(model, rule, **settings)
    sim.run(tmp_path)
    result = rs.Result.read(tmp_path, sim)
    last = result.metrics.iloc[-1]
    table = result.clients.query("round == 2").set_index("client")
    tuned = "tuned_loss" in table
    assert result.kinds == table["kind"].tolist() == KINDS
    assert all(map(column_descriptions, result.metrics.columns))
    server = result.model(client="server")
    assert last["loss"] == loss_of(server)
    for client in (0, 1):
        kind = KINDS[client]
        net = result.model(client=client)
        assert table["own_loss"][client] == loss_of(net, *held_out(sim, client))
        assert table["server_loss"][client] == loss_of(server, *held_out(sim, client))
        of_kind = table.loc[table["kind"] == kind, "tuned_loss" if tuned else "own_loss"]
        assert last[f"kind{kind}_client_loss"] == pytest.approx(of_kind.mean())
        if not rule.personal:
            assert last[f"kind{kind}_loss"] == loss_of(net)
        if tuned:
            assert of_kind[client] == loss_of(result.model(client=client, tuned=True), *held_out(sim, client))


def test_each_width_has_the_statistics_of_all_training_examples(tmp_path):
    sim = experiment(WIDTHS, rs.rules.HeteroFL())
    result = sim.run(None)
    data, shards = sim.load()
    x = torch.tensor(data.x_train[: shards.start_N[-1]])
    for client, width in ((0, 4), (1, 8)):
        net = result.model(client=client)
        assert net[4].num_features == width
        torch.testing.assert_close(net[4].running_mean, net[:4](x).mean(0))
        torch.testing.assert_close(net[4].running_var, net[:4](x).var(0, correction=0))
    result.save(tmp_path / "narrow.safetensors", client=0)
    saved = load_file(tmp_path / "narrow.safetensors")
    assert all(torch.equal(saved[name], value) for name, value in result.weights(client=0).items())
    with pytest.raises(rs.ConfigError, match="from 0 to 3"):
        result.model(client=-1)


def test_a_resumed_run_measures_the_same(tmp_path):
    sim = experiment(WIDTHS, rs.rules.FjORD(), **STATIC)
    sim.replaced(rounds=1).run(tmp_path)
    resumed = rs.resume(tmp_path, sim)
    assert resumed.metrics["kind1_loss"].tolist() == sim.run(None).metrics["kind1_loss"].tolist()


def test_plan_and_doctor_count_each_network():
    sim = experiment(Widths(MLP(hidden=(8,)), (1, 0.5), shares=(0.25, 0.75)), rs.rules.LocalOnly())
    # Stored rows are padded to a multiple of 16 numbers. One more holds a client's place in its data.
    assert calibrate(sim, ray=False, rounds=1, seconds=0).memory.row == 4 * (624 + 3 * 320) / 4 + 4 * 16
    assert "3 clients with width 0.5 (310 numbers" in str(explain_backend.examine(sim, here=True)[0])
    kept = need(sim).work - need(sim.replaced(rule=rs.rules.Averaging())).work
    assert kept == pytest.approx(4 * (610 + 3 * 310))


@pytest.mark.parametrize("model", [Widths(MLP(), (1, 0.5)), ByClient([MLP(), rs.models.Linear()])])
def test_clients_predict_in_the_unit_of_a_table_that_is_gone(model, tmp_path):
    size = np.linspace(0, 1, 100)
    rows = pd.DataFrame({"size": size, "price": 1000 + 50 * size})
    file = tmp_path / "sales.csv"
    rows.to_csv(file, index=False)
    sim = experiment(
        model, rs.rules.FjORD(distil=False) if isinstance(model, Widths) else rs.rules.Averaging()
    )
    sim.replaced(
        data=rs.data.Table(str(file), y="price", standardize_y=True), rounds=20, evaluate_every=20
    ).run(tmp_path / "run")
    file.unlink()
    result = rs.Result.read(tmp_path / "run")
    for kind in (0, 1):
        predicted = result.predict(rows, client=result.kinds.index(kind))["predicted price"]
        assert (predicted - rows["price"]).abs().mean() < 3
