"""Rules that write to their arguments, exchange several times, skip work or read their neighbours' rows."""

import copy

import numpy as np
import pytest
import torch
from torch.nn import functional as F

import raysim as rs
from raysim import parts
from tests.coordinator.invariants.mistakes import normalised
from tests.support import invariants
from tests.support.experiments import same
from tests.system.user_code.natural_optimizers import (
    HEAVY,
    PLAIN,
    SIZES,
    TRAINED,
    assert_same_model,
    experiment,
)
from tests.system.user_code.natural_rules import (
    SKIPPING,
    TIMED,
    Gossiping,
    Momentum,
    adding,
    rule_of,
)

BLOCKS = pytest.mark.parametrize("block", [1, 3])


def plain_averaging(periods):
    """FedAvg in plain PyTorch; a period gives the numbers of the batches that a client takes in it."""
    net = normalised()
    examples = invariants.examples_of(experiment(PLAIN))
    for steps_of in periods:
        mean = dict.fromkeys(net.state_dict(), 0)
        for client, (x, y) in enumerate(examples):
            own = copy.deepcopy(net)
            optimizer = torch.optim.SGD(own.parameters(), 0.1)
            for k in steps_of(client):
                batch = slice(None) if k is None else slice(8 * k, 8 * k + 8)
                if len(y[batch]):
                    optimizer.zero_grad()
                    F.cross_entropy(own(x[batch]), y[batch]).backward()
                    optimizer.step()
            for name, value in own.state_dict().items():
                mean[name] += len(y) / sum(SIZES) * value
        net.load_state_dict(mean)
    return net


def assert_same_network(result, net):
    found = result.model().state_dict()
    for name, value in net.state_dict().items():
        if value.is_floating_point():
            torch.testing.assert_close(found[name], value, rtol=1e-4, atol=1e-5)


EXCHANGES = {
    "steps": (lambda cohort, x_P, k: x_P - 0.1 * cohort.gradient(x_P, k), lambda k: [k]),
    "all examples": (lambda cohort, x_P, k: x_P - 0.1 * cohort.gradient(x_P), lambda k: [None]),
    "updates": (lambda cohort, x_P, k: x_P + cohort.update(x_P), lambda k: range(4)),
    "models": (lambda cohort, x_P, k: cohort.train(x_P), lambda k: range(4)),
    "chained": (lambda cohort, x_P, k: cohort.train(cohort.train(x_P)), lambda k: [*range(4)] * 2),
}


@pytest.mark.slow
@BLOCKS
@pytest.mark.filterwarnings("ignore:Local.(batch_size|shuffle)")
@pytest.mark.parametrize("kind", EXCHANGES)
def test_several_exchanges_are_a_plain_loop_with_its_statistics(kind, block):
    function, steps = EXCHANGES[kind]

    def round(clients, server):
        x_P = server.x_P
        for k in range(4):
            x_P = clients.mean(function, x_P, k)
        clients.note("trained_loss", clients.mean(lambda cohort, x_P: cohort.loss(x_P)[:, None], x_P))
        return server.at(x_P)

    sim = experiment(PLAIN, rule=rule_of(round), rounds=2, execution=rs.Execution(block=block))
    result = sim.run(None)
    net = plain_averaging([lambda _, k=k: steps(k) for k in range(4)] * 2).eval()
    assert_same_network(result, net)
    x, y = map(torch.cat, zip(*invariants.examples_of(sim), strict=True))
    assert result.metrics["trained_loss"].iloc[-1] == pytest.approx(
        F.cross_entropy(net(x), y).item(), rel=1e-4
    )


@pytest.mark.slow
def test_the_training_loss_covers_the_steps_of_all_exchanges():
    def round(clients, server):
        for k in range(4):
            clients.mean(parts.Cohort.gradient, server.x_P, k)
        return server

    still = experiment(rs.optimizers.SGD(1e-12))
    found, expected = (sim.run(None).metrics.iloc[-1] for sim in (still.replaced(rule=rule_of(round)), still))
    assert found["train_loss"] == pytest.approx(expected["train_loss"])
    assert found["examples_seen"] == expected["examples_seen"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("turns", "changes"),
    [
        (3, {"execution": rs.Execution(block=1)}),
        (3, {"downlink": rs.compressors.TopK(0.5)}),
        (1, {"devices": TIMED, "waiting": rs.devices.Deadline(50.0)}),
        (1, {"stop": [rs.Stop(client_updates=7)]}),
        (1, {"record": "clients"}),
    ],
    ids=["blocks", "downlink", "deadline", "budget", "record"],
)
def test_writing_in_place_is_as_writing_to_copies(turns, changes):
    found, expected = (
        experiment(PLAIN, rule=Momentum(way, turns), **changes).run(None) for way in (True, False)
    )
    assert same(found, expected)
    assert "record" not in changes or found.cohort(2).equals(expected.cohort(2))


@pytest.mark.slow
def test_settings_that_a_rule_leaves_unused_are_named():
    descent = adding(lambda cohort, x_P: -cohort.lr * cohort.gradient(x_P, 0))
    with pytest.warns(UserWarning, match=r"only asks its clients for gradients.*momentum=0.5"):
        experiment(HEAVY, rule=descent).run(None)

    def round(clients, server):
        delta_T = clients.mean(lambda cohort, x_P: cohort.trained(cohort.update(x_P)), server.x_P)
        return server.at(server.x_P + F.pad(delta_T, (0, server.statistics)))

    sim = experiment(PLAIN, rule=rule_of(round))
    with pytest.raises(rs.ConfigError, match="running statistics of batch normalisation do not"):
        sim.run(None)
    cured = sim.replaced({"evaluation.statistics": "reestimated"})
    assert cured.run(None).metrics["loss"].tolist() == pytest.approx(
        cured.replaced(rule=rs.rules.Averaging()).run(None).metrics["loss"].tolist(), rel=1e-4
    )


def test_reading_arrivals_twice_is_refused():
    class Twice(parts.Asynchronous):
        arrivals = 2

        def arrive(self, arrivals, server):
            return server.at(server.x_P + arrivals.sum(0.1) + arrivals.sum(0.1))

    class Each(Twice):
        def arrive(self, arrivals, server):
            rows = arrivals.each(np.full(2, 0.1))
            return server.at(server.x_P + sum(rows) + sum(rows))

    class Once(Twice):
        def arrive(self, arrivals, server):
            return server.at(server.x_P + arrivals.sum(0.2))

    linear = lambda rule: experiment(PLAIN, rule=rule, model=rs.models.Linear())
    with pytest.raises(rs.ConfigError, match="train and send twice"):
        linear(Twice()).run(None)
    torch.testing.assert_close(linear(Each()).run(None).x_P, linear(Once()).run(None).x_P)


@pytest.mark.slow
@BLOCKS
@pytest.mark.filterwarnings("ignore:Local.shuffle")
@pytest.mark.parametrize("way", SKIPPING)
def test_skipped_work_is_neither_done_nor_counted(way, block):
    function, steps, examples, seconds = SKIPPING[way]
    sim = experiment(PLAIN, rule=adding(function), devices=TIMED, execution=rs.Execution(block=block))
    result = sim.run(None)
    assert_same_network(result, plain_averaging([lambda client: () if client == 1 else steps] * 3))
    last = result.metrics.iloc[-1]
    assert (last["examples_seen"], last["sim_seconds"]) == pytest.approx((3 * examples, 3 * seconds))
    assert last.get("train_loss", 1) > 0.7  # the skipping client has half of the weight, and adds no zero


@pytest.mark.slow
@pytest.mark.parametrize(
    "optimizer", [HEAVY, lambda params: torch.optim.SGD(params, 0.1, 0.5)], ids=["own", "torch"]
)
def test_a_skipping_client_keeps_its_optimisers_state(optimizer):
    rule = adding(lambda cohort, x_P: cohort.update(x_P, where=np.full(len(cohort), cohort.round != 1)))
    kept = experiment(optimizer, {"keep_state": True}, rounds=2)
    assert_same_model(kept.replaced(rule=rule, rounds=3), kept)
    with pytest.raises(rs.ConfigError, match="a boolean for each"):
        kept.replaced(rule=adding(lambda cohort, x_P: cohort.update(x_P, where=cohort.ids_C))).run(None)


@pytest.mark.slow
def test_neighbours_rows_add_up_to_their_mixture_and_cost_as_much(tmp_path):
    changes = {"devices": rs.Devices(up=1e3), "execution": rs.Execution(block=1)}
    sims = [experiment(PLAIN, rule=Gossiping(way), **changes) for way in (True, False)]
    assert_same_model(*sims)
    found, expected = (sim.run(None).metrics[["bits_up", "bits_down", "sim_seconds"]] for sim in sims)
    assert found.equals(expected)
    assert found["bits_up"].iloc[1] == 5 * (16 * TRAINED + 32 * 16)
    invariants.assert_same_everywhere(sims[0], tmp_path)
