"""The user's evaluation function, held to raysim's own measurements and to calls by hand."""

import collections
import functools
import math

import numpy as np
import pandas as pd
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import raysim as rs
from raysim._clients.worker import ClientError
from raysim._core.common.common_metric_names import BUILT_IN
from raysim._exchange.evaluation.return_values import parse_returned_metrics
from raysim._report import run_tables
from raysim._report.column_definitions import OF_MODELS
from raysim._report.headline_metric import leading_columns
from tests.support.experiments import same
from tests.system.user_code.judged_experiments import BUILT, drawing, judged, measure, random_experiment
from tests.system.user_code.usual import experiment, net, remembering, sgd

OWN = rs.Local(train=sgd, batch_size=128)


def named(model, loader, column="dice"):
    return {column: 100 * measure(model, loader, "cpu")[1]}


def loaders(*sizes):
    generator = torch.Generator().manual_seed(sum(sizes))
    inputs = [torch.randn(size, 64, generator=generator) for size in sizes]
    return [DataLoader(TensorDataset(x, x[:, :10].argmax(1)), 8, shuffle=True) for x in inputs]


def of_loaders(function=measure, **data):
    return rs.Simulation(
        data=rs.data.Loaders(loaders(20, 30, 10), **data),
        model=net,
        local=rs.Local(train=sgd),
        evaluation=rs.Evaluation(function=function),
        rounds=2,
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    "changes",
    [
        {"evaluation.unseen": 0.6},  # more unseen clients than others
        {"evaluation.clients": 3, "evaluation.every": 2},
        {"rule": rs.rules.Ditto(0.1), "evaluation.models": ("server", "own", "tuned")},
        {"local": OWN, "keep": ("4.*",)},
        {"rule": rs.rules.Gossip(rs.topologies.Ring())},
        {"rule": rs.rules.FedBuff(buffer=2)},
        {"evaluation.test_sets": (rs.TestSet("low", labels=(0, 1)),), "uplink": (rs.attacks.Backdoor(0.2),)},
    ],
    ids=["unseen", "some", "tuned", "keep", "gossip", "asynchronous", "sets"],
)
def test_the_usual_function_gives_all_of_raysims_columns(changes):
    plain = judged(None, test=0.2, validation=0.1).replaced(changes)
    expected = plain.run(None)
    found = plain.replaced({"evaluation.function": measure}).run(None)
    assert torch.equal(found.x_P, expected.x_P)
    metrics = [result.metrics.drop(columns="seconds") for result in (found, expected)]
    pd.testing.assert_frame_equal(*metrics, rtol=0, atol=1e-5)
    pd.testing.assert_frame_equal(found.clients, expected.clients, rtol=0, atol=1e-5)


@pytest.mark.slow
def test_the_clients_loaders_stand_in_for_a_test_set():
    tests = loaders(5, 17, 9)
    sim = of_loaders(client_tests=tests, validation=loaders(4, 4, 4))
    result = sim.replaced({"stop": (rs.Stop(patience=5, metric="val_loss"),), "evaluation.every": 2}).run(
        None
    )
    losses = [measure(result.model(), loader, "cpu")[0] for loader in tests]
    assert list(result.clients.server_loss[-3:]) == pytest.approx(losses)
    assert result.metrics.loss.iloc[-1] == pytest.approx(np.average(losses, weights=[5, 17, 9]))
    assert sim.replaced(keep=("4.*",)).run(None).headline == "client_loss"


def test_a_stop_on_the_clients_loaders_is_not_private():
    sim = of_loaders(client_tests=loaders(5, 17, 9))
    private = sim.replaced(
        uplink=(rs.privacy.GaussianMechanism(1.0),), stop=(rs.Stop(patience=5, validate=False),)
    )
    with pytest.warns(UserWarning, match="watches loss, which reads the clients' data without noise"):
        private.run(None)


class WithoutForward(nn.Module):
    def __init__(self):
        super().__init__()
        self.inner = net()

    def forward(self, x):
        pytest.fail("raysim has called forward")


def test_raysim_never_calls_forward(tmp_path):
    local = rs.Local(train=lambda model, loader: sgd(model.inner, loader), batch_size=128)
    sim = judged(lambda model, loader: measure(model.inner, loader, "cpu"), local, test=0.2)
    x, y = loaders(300)[0].dataset.tensors
    sim = sim.replaced(data=rs.data.Arrays(x_train=x, y_train=y, x_test=x, y_test=y))
    losses = sim.replaced(model=WithoutForward).run(tmp_path / "run").metrics.loss
    assert losses.iloc[-1] < losses.iloc[0]


@pytest.mark.slow
@pytest.mark.parametrize("local", [BUILT, rs.Local(train=remembering, batch_size=128)], ids=["built", "own"])
def test_it_changes_nothing_in_training(local):
    def partly_frozen():
        model = net()
        model[1].requires_grad_(False)
        return model

    def destroying(model, loader, client):
        assert not model.training
        assert torch.is_grad_enabled()
        for tensor in model.state_dict().values():
            tensor.normal_()
        return drawing(model, loader, client)

    results = [judged(f, local, test=0.2).replaced(model=partly_frozen).run(None) for f in (destroying, None)]
    assert torch.equal(results[0].x_P, results[1].x_P)


@pytest.mark.slow
def test_draws_depend_on_round_and_client_alone():
    sim = random_experiment()
    clients = sim.run(None).clients
    assert clients.server_noise.is_unique
    assert list(clients.server_visits) == list(clients["round"] * ~clients.unseen)
    other = sim.replaced({"execution.block": 2, "evaluate_every": 2}).run(None).clients
    assert list(other.server_noise[-5:]) == list(clients.server_noise[-5:])


@pytest.mark.slow
def test_yaml_and_a_resumed_run(tmp_path):
    sim = judged(functools.partial(named, column="elbo"), better={"elbo": "max"}, test=0.2)
    again = rs.Simulation.from_yaml(sim.to_yaml())
    assert again.evaluation == sim.evaluation
    again.replaced(rounds=1).run(tmp_path / "run")
    assert same(rs.resume(tmp_path / "run", overrides=["rounds=2"]), sim.run(None))


@pytest.mark.slow
@pytest.mark.parametrize(("column", "better"), [("dice", None), ("elbo", {"elbo": "max"})])
def test_its_numbers_stop_runs_and_rank_sweeps(column, better):
    sim = judged(functools.partial(named, column=column), better=better, validation=0.1)
    values = sim.replaced(rounds=50, stop=(rs.Stop(target={column: 40}),)).run(None).metrics[column]
    assert values.iloc[-1] >= 40 > values.iloc[-2]
    table = rs.tuning.sweep(sim, {"local.optimizer.lr": [1e-6, 0.3]}, metric=column, folder=None).table()
    assert list(table["local.optimizer.lr"]) == [0.3, 1e-6]
    assert f"val_{column}" in table


@pytest.mark.slow
def test_a_run_without_a_loss_is_shown_by_its_number(tmp_path):
    sim = judged(named)
    result = sim.run(None)
    assert list(result.plot().axes[0].lines[0].get_ydata()) == list(result.metrics.dice)
    study = rs.Study("two", {"all": sim, "few": sim.replaced(cohort=2)}, seeds=1)
    study.run(tmp_path / "study")
    assert study.table().dice["all"] == result.metrics.dice.iloc[-1]


def test_a_number_without_a_direction_is_shown_too():
    result = judged(functools.partial(named, column="elbo"), test=0.2).run(None)
    assert "elbo" in dict(run_tables._run_summary_rows(result))
    assert "elbo" in run_tables.summarise_runs({"run": [result.metrics]})
    assert leading_columns([result.metrics]) == ["elbo", "train_loss"]


def test_worst_clients_need_a_direction_and_clients_may_lack_numbers():
    def by_id(model, loader, client):
        return (
            {} if client.id == 0 else dict.fromkeys(("loss", "dice", "up", "other", "round"), client.id or 0)
        )

    with pytest.warns(UserWarning, match="undefined for 1 of 5"):
        last = judged(by_id, test=0.2, better={"up": "max"}).run(None).metrics.iloc[-1]
    assert list(last[["client_loss_worst", "client_dice_worst", "client_up_worst"]]) == [4, 1, 1]
    assert last.client_other_mean == 2.5
    assert "client_other_worst" not in last
    assert list(last[["round", "test_round"]]) == [2, 0]


def test_a_client_that_diverged_is_not_left_out():
    sim = judged(lambda model, loader, client: math.nan if client.id == 1 else 1.0, test=0.2)
    with pytest.warns(UserWarning, match="no longer finite"):
        assert sim.run(None).metrics.client_loss.iloc[-1] == math.inf


@pytest.mark.parametrize(
    ("returned", "expected"),
    [
        (torch.ones(1, requires_grad=True), {"loss": 1}),
        ((np.float32(2), 1), {"loss": 2, "accuracy": 1}),
        ((2.0, 50, {"f1": 0.5}), {"loss": 2, "f1": 0.5}),
        ((2.0, {"f1": 0.5}), {"loss": 2, "f1": 0.5}),
        ([{"val/loss": 2, "recall@10": 1}], {"loss": 2, "recall_10": 1}),
        ({"test_f1": 1, "f1": 0}, {"test_f1": 1, "f1": 0}),
        (collections.namedtuple("Scores", "dice loss")(1, 2), {"dice": 1, "loss": 2}),
    ],
)
def test_results_as_people_write_them(returned, expected):
    assert parse_returned_metrics(returned) == expected


@pytest.mark.parametrize(
    ("returned", "words"),
    [((1.0, 93.0), "accuracy above 1"), ({"loss": 1, "matrix": np.eye(2)}, "no number")],
)
def test_doubtful_results_warn(returned, words):
    with pytest.warns(UserWarning, match=words):
        judged(lambda model, loader: returned).run(None)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("make", "words"),
    [
        (lambda: judged(lambda model, loader: None), "must return a loss"),
        (lambda: judged(lambda model, loader: (1, 2, 3)), "must return a loss"),
        (lambda: judged(lambda model, loader, criterion: 0), "Evaluation.function.*without criterion"),
        (lambda: judged(measure, metrics=(rs.metrics.MacroF1(),)), "Compute them there"),
        (lambda: judged(measure, every=2), "needs held-out examples"),
        (lambda: judged(measure, better={"loss": "max"}), "the other way"),
        (lambda: judged(None, better={"elbo": "max"}), "there is none"),
        (lambda: judged(named).replaced(stop=(rs.Stop(patience=1),)), "does not measure. Known: dice"),
        (lambda: judged(named).replaced(stop=(rs.Stop(target={"elbo": 1}),)), "is not known"),
        (lambda: judged(named).replaced(probes=(ByModule(),)), "another component"),
    ],
)
def test_refusals(make, words):
    with pytest.raises(rs.ConfigError, match=words):
        make().run(None)


def test_a_failure_names_the_function_and_the_data():
    with pytest.raises(ClientError, match=r"Evaluation\.function on the test data.*no test data"):
        of_loaders().run(None)


class ByModule(rs.parts.Probe):
    after = True

    def measure(self, clients, rule, server):
        return {"dice": clients.module(server.x_P)(torch.ones(1, 64))[0, 0].item()}


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:The clients of this run have layers")
@pytest.mark.parametrize("keep", [(), ("4.*",)])
def test_a_probe_gets_the_servers_module(keep):
    plain = experiment(BUILT, keep=keep)
    result = plain.replaced(probes=(ByModule(),)).run(None)
    assert result.metrics.dice.iloc[-1] == pytest.approx(result.model()(torch.ones(1, 64))[0, 0].item())
    assert result.metrics.bits_up.equals(plain.run(None).metrics.bits_up)


def test_built_in_names_have_the_directions_of_their_columns():
    assert {column.name: column.better for column in OF_MODELS.columns if column.name.islower()} == BUILT_IN
