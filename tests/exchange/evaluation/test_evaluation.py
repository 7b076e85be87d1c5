"""Metrics on validation examples, of each client, and of clients that never train."""

import dataclasses
import itertools

import numpy as np
import pandas as pd
import pytest
import torch
from torch.nn import functional as F
from torch.nn.utils import vector_to_parameters

import raysim as rs
from raysim._clients.datasets.evaluation_sets import CLIENTS_TEST, UNSEEN, VALIDATION
from raysim._clients.hardware import memory_estimate
from raysim._coordinator.coordinator import Coordinator
from raysim._coordinator.prepare import prepare
from raysim._coordinator.worker_group import HostLost, LocalWorkerGroup
from raysim._exchange.evaluation.metric_interface import check_metrics_suit_dataset
from tests.coordinator.config_errors import refused
from tests.support.experiments import digits, ran, same
from tests.support.workers import Hosts

EVERY = rs.Evaluation(validation=0.2, test=0.2, unseen=0.1, models=["server", "own", "tuned"])
RING = {"rule": rs.rules.Gossip(topology=rs.topologies.Ring()), "cohort": None}
CNN = {"model": rs.models.CNN(channels=(2, 2), hidden=4), "execution": rs.Execution(form="stacked", block=3)}
LOOP = {"execution": rs.Execution(form="loop", block=4)}
pytestmark = pytest.mark.filterwarnings("ignore:[12] of (27|30) clients have too few")


def judged(module, x_P, x, y):
    """Return a model's mean loss and accuracy by torch; NaN without examples."""
    if not len(x):
        return np.nan, np.nan
    vector_to_parameters(x_P, module.parameters())
    with torch.no_grad():
        out = module.eval()(torch.from_numpy(x))
    y = torch.from_numpy(y)
    return F.cross_entropy(out, y).item(), (out.argmax(1) == y).double().mean().item()


def on_clients(sim, models_NP, part):
    """Return the same for each client's model on its own held-out examples, [N, 2]."""
    data, shards = sim.load()
    module, start_N = sim.initial_model(), shards.held[part].start_N
    pieces = [slice(a, b) for a, b in itertools.pairwise(start_N)]
    return np.array(
        [judged(module, x, data.x_train[s], data.y_train[s]) for x, s in zip(models_NP, pieces, strict=True)]
    )


@pytest.mark.slow
@pytest.mark.parametrize("changes", [{}, RING, CNN, LOOP], ids=["sampled", "ring", "stacked cnn", "loop"])
def test_each_clients_metrics_equal_torchs(changes):
    sim = digits(evaluation=EVERY, rounds=2, **changes)
    run, outcome = ran(sim)
    table = pd.concat(outcome.clients)
    last = table[(table["round"] == 2) & ~table["unseen"]]
    x_P, N = outcome.server.x_P, len(last)
    for part, prefix in ((CLIENTS_TEST, ""), (VALIDATION, "val_")):
        expected = on_clients(sim, x_P.expand(N, -1), part)
        if not prefix:
            np.testing.assert_allclose(last[["server_loss", "server_accuracy"]], expected, rtol=1e-4)
        if "rule" in changes:
            own_NP = run.worker_group.fetch("model", np.arange(N))
            expected = on_clients(sim, own_NP, part)
            np.testing.assert_allclose(
                last[[f"{prefix}own_loss", f"{prefix}own_accuracy"]], expected, rtol=1e-4
            )
    new = table[(table["round"] == 2) & table["unseen"]]
    expected = on_clients(sim, x_P.expand(3, -1), UNSEEN)
    np.testing.assert_allclose(new[["server_loss", "server_accuracy"]], expected, rtol=1e-4)
    assert new["client"].tolist() == [27, 28, 29]


def test_tuned_is_the_model_after_a_clients_next_local_training():
    """A run with one more round trains every client to the same model."""
    sim = digits(evaluation=rs.Evaluation(test=0.2, models=["tuned"]), rounds=2, cohort=None)
    run, outcome = ran(sim)
    clients = run.clients(outcome.server)
    trained_NP = clients.rows(lambda cohort, x_P: cohort.train(x_P).clone(), outcome.server.x_P, measure=True)
    expected = on_clients(sim, trained_NP[np.argsort(clients.ids)], CLIENTS_TEST)
    np.testing.assert_allclose(outcome.clients[-1][["tuned_loss", "tuned_accuracy"]], expected, rtol=1e-4)


def test_a_rounds_metrics_summarise_its_clients():
    result = digits(evaluation=EVERY, rounds=1).run(None)
    table, last = result.clients[result.clients["round"] == 1], result.metrics.iloc[-1]
    _, shards = digits(evaluation=EVERY, rounds=1).load()
    old, new = table[~table["unseen"]], table[table["unseen"]]
    value, size = old["server_accuracy"].to_numpy(), shards.held[CLIENTS_TEST].sizes_N
    known = ~np.isnan(value)
    value, size = value[known], size[known]
    expected = {
        "": np.average(value, weights=size),
        "_mean": value.mean(),
        "_std": value.std(),
        "_median": np.median(value),
        "_worst": np.sort(value)[:3].mean(),
        "_best": np.sort(value)[-3:].mean(),
        "_min": value.min(),
    }
    for suffix, number in expected.items():
        assert last[f"server_accuracy{suffix}"] == pytest.approx(number)
    assert last["unseen_accuracy_min"] == new["server_accuracy"].min()
    # all clients' examples together are the set that the server's model is measured on
    size = shards.held[VALIDATION].sizes_N
    loss = on_clients(digits(evaluation=EVERY), result.x_P.expand(27, -1), VALIDATION)[size > 0, 0]
    assert last["val_loss"] == pytest.approx(np.average(loss, weights=size[size > 0]), rel=1e-4)


def test_measuring_more_does_not_change_training():
    """Only held-out examples are missing from training."""
    held = rs.Evaluation(validation=0.1, test=0.1)
    few = digits(evaluation=held).run(None)
    more = digits(
        evaluation=rs.Evaluation(validation=0.1, test=0.1, models=["tuned", "server"], every=3)
    ).run(None)
    assert torch.equal(few.x_P, more.x_P)


@pytest.mark.slow
@pytest.mark.parametrize("changes", [{}, RING], ids=["sampled", "ring"])
def test_bits_do_not_depend_on_hosts(changes):
    ready = prepare(digits(evaluation=EVERY, **changes))
    tables, rows = [], []
    for fleet in (LocalWorkerGroup(ready.setup), Hosts(ready.setup, 3)):
        run = Coordinator(ready, fleet)
        fleet.load_rows([])
        run.begin()
        outcome = run.run()
        tables.append(pd.concat(outcome.clients))
        rows.append(pd.DataFrame(outcome.rows).drop(columns="seconds"))
    pd.testing.assert_frame_equal(*tables, check_exact=True)
    pd.testing.assert_frame_equal(*rows, check_exact=True)


@pytest.mark.slow
def test_a_resumed_run_has_the_clients_metrics_of_all_rounds(tmp_path):
    sim = digits(evaluation=EVERY)
    whole = sim.run(None)
    sim.replaced(rounds=2).run(tmp_path / "run")
    again = rs.resume(tmp_path / "run", sim)
    assert same(whole, again)
    pd.testing.assert_frame_equal(whole.clients, again.clients, check_exact=True)
    pd.testing.assert_frame_equal(whole.clients, rs.Result.read(tmp_path / "run").clients, check_exact=True)


def test_a_damaged_table_of_clients_affects_nothing_else(tmp_path):
    sim = digits(evaluation=rs.Evaluation(test=0.2))
    sim.replaced(rounds=2).run(tmp_path / "run")
    (tmp_path / "run" / "clients.parquet").write_text("no table")
    with pytest.warns(UserWarning, match=r"clients\.parquet"):
        again = rs.resume(tmp_path / "run", sim)
    assert sorted(set(again.clients["round"])) == [3, 4]


def test_a_fixed_sample_of_clients_is_measured_regularly():
    found = digits(evaluation=rs.Evaluation(test=0.2, clients=5, every=3)).run(None).clients
    assert found["round"].tolist() == [0] * 5 + [3] * 5 + [4] * 5
    assert found["client"].nunique() == 5


def test_models_that_the_rule_does_not_keep_are_refused():
    with pytest.raises(rs.ConfigError, match=r"\['own'\].*Averaging"):
        digits(evaluation=rs.Evaluation(test=0.1, models=["own"])).run(None)
    with pytest.raises(rs.ConfigError, match=r"Evaluation\.models is empty"):
        rs.Evaluation(test=0.1, models=[])


def test_label_skew_by_hand():
    from raysim._exchange.evaluation.label_skew import label_skew

    data, shards = digits(evaluation=EVERY).load()
    all_K = np.bincount(data.y_train[: shards.start_N[-1]], minlength=10) / shards.start_N[-1]
    for whose in (shards, shards.held[UNSEEN]):
        expected = [
            np.abs(np.bincount(data.y_train[a:b], minlength=10) / (b - a) - all_K).sum() / 2
            for a, b in zip(whose.start_N[:-1], whose.start_N[1:], strict=True)
        ]
        np.testing.assert_allclose(label_skew(data, shards, whose), expected, atol=1e-12)
    two = dataclasses.replace(data, y_train=data.y_train % 2)
    single = dataclasses.replace(two, outputs=1)  # as binary cross-entropy has it
    np.testing.assert_array_equal(label_skew(single, shards, shards), label_skew(two, shards, shards))


def test_a_diverged_client_counts_with_accuracy_zero():
    """The other clients' metrics do not change."""
    from raysim._exchange.evaluation.client_metrics import count_diverged_clients, wrap_model_metrics

    found = {"loss": np.array([0.5, np.nan, np.inf, np.nan]), "accuracy": np.array([0.9, 0.1, 0.1, np.nan])}
    loss, accuracy = wrap_model_metrics("own", CLIENTS_TEST, found, np.array([10, 10, 20, 0]))
    assert accuracy.summary("max", spread=True)["own_accuracy"] == pytest.approx(0.9 * 10 / 40)
    assert accuracy.summary("max", spread=True)["own_accuracy_min"] == 0
    assert loss.summary("min", spread=True)["own_loss"] == np.inf
    assert loss.summary("min", spread=True)["own_loss_median"] == np.inf
    assert count_diverged_clients([loss, accuracy]) == {"own": 2}


@pytest.mark.slow
def test_diverged_models_are_reported():
    sim = digits(
        rule=rs.rules.Ditto(lam=15.0),
        local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.13), steps=20, batch_size=8),
        evaluation=rs.Evaluation(test=0.2),
        rounds=12,
        cohort=None,
    )
    with pytest.warns(UserWarning, match=r"own models .*finite"):
        last = sim.run(None).metrics.iloc[-1]
    assert last["own_loss"] == np.inf
    assert last["own_accuracy"] < last["server_accuracy"]


def test_clients_are_measured_after_an_early_stop():
    held = rs.Evaluation(test=0.2, every=5)
    result = digits(evaluation=held, stop=[rs.Stop(target={"accuracy": 0.5})], rounds=40).run(None)
    last = int(result.metrics["round"].iloc[-1])
    assert last % 5
    assert sorted(set(result.clients["round"])) == [*range(0, last, 5), last]


def test_clients_come_with_the_next_evaluation():
    found = digits(evaluation=rs.Evaluation(test=0.2, every=3), evaluate_every=2, rounds=10).run(None).clients
    assert sorted(set(found["round"])) == [0, 4, 6, 10]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:Client actor 0 died")
def test_a_restarted_run_without_a_folder_has_each_round_once(monkeypatch):
    real, lost = LocalWorkerGroup.exchange, iter([False] * 6 + [True])

    def exchange(self, *asked):
        if next(lost, False):
            self.keeps_rows = True
            raise HostLost("Client actor 0 died (Why) and started anew.")
        return real(self, *asked)

    held = digits(evaluation=rs.Evaluation(test=0.2), rule=rs.rules.Ditto(lam=0.1))
    expected = held.run(None)
    monkeypatch.setattr(LocalWorkerGroup, "exchange", exchange)
    again = held.run(None)
    assert same(expected, again)
    pd.testing.assert_frame_equal(expected.clients, again.clients, check_exact=True)


def test_fields_that_need_clients_test_examples_are_refused_without():
    for asked in ({"every": 5}, {"clients": 3}, {"models": ["tuned"]}):
        [name] = asked
        with pytest.raises(rs.ConfigError, match=rf"Evaluation\.{name}.*test=0\.2"):
            rs.Evaluation(test=0.0, **asked)


def test_metrics_need_memory_for_all_outputs(monkeypatch):
    sim = digits(evaluation=rs.Evaluation(metrics=[rs.metrics.Perplexity()]))
    monkeypatch.setattr(memory_estimate, "physical", lambda: 1000.0)
    with refused(r"Metrics.* 0 MB"):
        check_metrics_suit_dataset(sim.evaluation.metrics, sim.data.load())


def test_models_with_many_outputs_are_measured_on_few_examples_at_once(monkeypatch):
    """A language model has some 50,000 outputs per token."""
    sim = digits(rounds=1, evaluation=rs.Evaluation(validation=0.2))
    whole = sim.run(None).metrics
    monkeypatch.setattr(memory_estimate, "OUTPUTS", 7 * 10 * 4)
    assert memory_estimate.max_examples_at_once(sim.load()[0]) == 7
    pd.testing.assert_frame_equal(
        sim.run(None).metrics.drop(columns="seconds"), whole.drop(columns="seconds")
    )
