"""A client that a selection lists twice trains twice."""

import copy
from dataclasses import dataclass

import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim import parts
from tests.support import invariants, plain
from tests.support.experiments import digits, ran, same, stop_after

X, DRAWN = torch.eye(60), [2, 0, 2, 2]
SGD = rs.optimizers.SGD(0.3)


def listed(pool):
    return DRAWN


def with_replacement(pool):
    return pool.draw_by_size(pool.size, repeats=True)


def one_hot(form="auto", block=None, **changes):
    """Each example has an input of its own, so an update shows its batch."""
    fields = {
        "data": plain.data(X, normalize=False),
        "partition": rs.partitions.Explicit([list(each) for each in plain.CLIENTS]),
        "local": rs.Local(SGD, steps=1, batch_size=4),
        "selection": listed,
        "rounds": 1,
    }
    return plain.with_batches(plain.made(lambda: nn.Linear(60, 3)), form, block, **(fields | changes))


@dataclass(frozen=True)
class Keeping(parts.Rule):
    def round(self, clients, server):
        return server.at(server.x_P, rows=clients.rows(parts.local_update, server.x_P))


@pytest.mark.parametrize(("form", "block"), [("loop", 1), ("stacked", 3), ("auto", None), ("own", 2)])
def test_each_draw_trains_on_its_own_batch(form, block):
    sim = one_hot(form, block, record="clients")
    rows = ran(sim.replaced(rule=Keeping()))[1].server.state["rows"]
    batches = [row[:180].view(3, 60).any(0).nonzero()[:, 0].tolist() for row in rows]
    assert [(len(batch), batch[0] // 15) for batch in batches] == [(4, 0), (4, 2), (4, 2), (4, 2)]
    assert len(set(map(tuple, batches))) == 4
    server, weights = sim.initial_model(), []
    for batch in batches:
        network = copy.deepcopy(server)
        F.cross_entropy(network(X[batch]), plain.Y[batch]).backward()
        torch.optim.SGD(network.parameters(), 0.3).step()
        weights.append(network.weight)
    result = sim.run(None)
    torch.testing.assert_close(result.model().weight, torch.stack(weights).mean(0))
    torch.testing.assert_close(torch.tensor(result.cohort(1)["update_norm"].tolist()), rows.norm(dim=1))
    assert (result.totals["client_updates"], result.totals["bits_up"]) == (4, 4 * 183 * 32)


def test_a_training_function_gets_other_batches_and_random_numbers():
    seen = []

    def train(model, loader):
        seen.append((str(next(iter(loader))[0].argmax(1)), torch.rand(()).item()))
        model.bias.data += 1

    one_hot(local=rs.Local(train=train, batch_size=4)).run(None)
    assert [len(set(each)) for each in zip(*seen[-4:], strict=True)] == [4, 4]


def test_a_client_function_gets_other_random_numbers():
    class Drawing(parts.Rule):
        def round(self, clients, server):
            return server.at(server.x_P, rows=clients.rows(lambda cohort: torch.rand(len(cohort), 1)))

    assert len(ran(one_hot(block=1, rule=Drawing()))[1].server.state["rows"].unique()) == 4


@pytest.mark.slow
def test_it_resumes_and_runs_on_actors(tmp_path, monkeypatch, ray_session):
    fields = {"partition": rs.partitions.Dirichlet(6, alpha=0.5), "cohort": 6, "record": "clients"}
    sim = digits(selection=with_replacement, execution=rs.Execution(block=1), **fields)
    whole = sim.run(None)
    assert whole.cohort().duplicated(["round", "client"]).any()
    with monkeypatch.context() as patch:
        stop_after(patch, 2)
        assert sim.run(tmp_path).status == "stopped"
    assert same(whole, rs.resume(tmp_path, sim))
    fleets = invariants.Fleets()
    try:
        invariants.assert_same_on_actors(sim, fleets)
        later = lambda pool: DRAWN if pool.round else [1, 2]  # their state would have to be on both actors
        kept = invariants.prepare(one_hot(block=1, selection=later, rule=rs.rules.Scaffold(), rounds=2))
        with pytest.raises(rs.ConfigError, match="both would write"):
            invariants.run_all_rounds(kept, fleets(kept.setup))
    finally:
        fleets.close()


NOISE = rs.privacy.GaussianMechanism(clip=rs.privacy.Clip(1.0), noise_multiplier=1.0)


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"rule": rs.rules.Scaffold()}, "both would write"),
        ({"uplink": rs.compressors.Feedback(rs.compressors.TopK(0.5))}, "both would write"),
        ({"local": rs.Local(SGD, steps=1, batch_size=4, shuffle=False)}, "both would write"),
        ({"local": rs.Local(rs.optimizers.Adam(0.1), steps=1, keep_state=True)}, "both would write"),
        ({"keep": "bias"}, "both would write"),
        ({"rule": rs.rules.FedAMP()}, "one model of its own"),
        ({"uplink": NOISE}, "privacy accounting"),
        ({"devices": rs.Devices()}, "one time a round"),
        ({"partition": rs.partitions.Shared(4)}, "the same examples"),
    ],
)
def test_where_it_has_no_meaning(changes, words):
    with pytest.raises(rs.ConfigError, match=f"lists a client more than once.*{words}"):
        one_hot(**changes).run(None)
