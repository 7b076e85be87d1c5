"""Transforms that watch all honest rows or the global model, written as a user would, against plain loops."""

from dataclasses import dataclass

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F
from torch.nn.utils import parameters_to_vector, vector_to_parameters

import raysim as rs
from raysim import parts
from tests.attacks.heard import honest_and_received, pattern, some
from tests.support import invariants, plain
from tests.support.experiments import as_swept, same, stop_after

C = rs.compressors


def min_max(honest):
    """Move from the mean until an honest row is as far away as any two are from each other."""
    mean = honest.mean(0)
    direction, most = -F.normalize(mean, dim=0), (honest[:, None] - honest).norm(dim=2).max()
    along, apart = (mean - honest) @ direction, (mean - honest).square().sum(1)
    return mean + direction * ((along**2 + most**2 - apart).sqrt() - along).min()


@dataclass(frozen=True)
class MinMax(parts.Attack):
    hostile: parts.Hostile = (1,)
    watches = ("rows",)

    def lie(self, rows_HP, key_H, known):
        return min_max(known["rows"]).expand_as(rows_HP)


@dataclass(frozen=True)
class Last(MinMax):
    def lie(self, rows_HP, key_H, known):
        return known["rows"][-1].expand_as(rows_HP)


def large(x_P):
    return x_P.abs() > x_P.abs().median()


@dataclass(frozen=True)
class OnLargeWeights(parts.Compressor):
    watches = ("model",)

    def encode(self, rows_CP, sender):
        return {"values": parts.Field(rows_CP[:, large(sender.x_P)])}

    def decode(self, code, sender):
        rows_CP = torch.zeros(len(sender), len(sender.x_P))
        rows_CP[:, large(sender.x_P)] = code["values"].values
        sender.x_P.zero_()  # must not reach the server's model
        return rows_CP


@dataclass(frozen=True)
class Masked(parts.Compressor):
    watches = ("model",)

    def apply(self, rows_CP, sender):
        return rows_CP * large(sender.x_P), None


@dataclass(frozen=True)
class WithOwnCompressor(parts.Rule):
    def round(self, clients, server):
        return server.at(server.x_P + clients.mean(parts.local_update, server.x_P, compressor=Masked()))


def linear():
    return nn.Linear(6, 3)


def by_hand(change, receive=lambda x_P: x_P):
    """FedAvg, whose server gets ``change(rows, model)``."""
    net = plain.made(linear)()
    x_P = parameters_to_vector(net.parameters()).detach()
    for _ in range(3):
        rows, start_P = [], receive(x_P)
        for client in map(list, plain.CLIENTS):
            vector_to_parameters(start_P.clone(), net.parameters())
            optimizer = torch.optim.SGD(net.parameters(), lr=plain.STEP)
            for _ in range(2):
                optimizer.zero_grad()
                F.cross_entropy(net(plain.X[client]), plain.Y[client]).backward()
                optimizer.step()
            rows.append(parameters_to_vector(net.parameters()).detach() - start_P)
        x_P = x_P + change(torch.stack(rows), start_P).mean(0)
    return x_P


def test_min_max():
    change = lambda rows, _: rows.index_copy(0, torch.tensor([1]), min_max(rows[[0, 2, 3]])[None])
    result = plain.sim(linear, uplink=MinMax()).run(None)
    torch.testing.assert_close(result.x_P, by_hand(change))
    assert result.totals["bits_down"] == 3 * 4 * 21 * 32


def stacked(cohort, x_P):
    return pattern(cohort, x_P), torch.stack([pattern(cohort, x_P) * k for k in (2, 3)], 1)


@pytest.mark.parametrize("hostile", [(0, 5, 11, 12), tuple(range(13))])
def test_rows_come_by_id_for_each_message(hostile):
    for truth, told in honest_and_received(some(Last(hostile)), stacked):
        lies = np.isin(truth.ids, hostile)
        for rows, got in zip(truth.parts, told.parts, strict=True):
            rows[lies] = 0 if lies.all() else rows[~lies][-1]
            assert torch.equal(got, rows)


def test_a_compressor_reads_the_model_for_free():
    result = plain.sim(linear, uplink=OnLargeWeights()).run(None)
    torch.testing.assert_close(result.x_P, by_hand(lambda rows, x_P: rows * large(x_P)))
    assert (result.totals["bits_up"], result.totals["bits_down"]) == (3 * 4 * 10 * 32, 3 * 4 * 21 * 32)


def test_it_reads_the_clients_copy_under_a_compressed_downlink():
    copies = []

    def receive(x_P):
        change = x_P - (copies[-1] if copies else 0)
        copies.append(copies[-1] + change * (change.abs() == change.abs().max()) if copies else x_P)
        return copies[-1]

    @dataclass(frozen=True)
    class Scaled(Masked):
        def apply(self, rows_CP, sender):
            return rows_CP * sender.x_P.abs(), None

    result = plain.sim(linear, uplink=Scaled(), downlink=C.TopK(0.04)).run(None)
    torch.testing.assert_close(result.x_P, by_hand(lambda rows, x_P: rows * x_P.abs(), receive))


@pytest.mark.filterwarnings("ignore:.*no known bound")
def test_inside_error_feedback_on_one_layer():
    memory = torch.zeros(4, 3)

    def change(rows, x_P):
        rows[:, 18:] = memory.add_(rows[:, 18:]) * large(x_P[18:])
        memory.sub_(rows[:, 18:])
        return rows

    result = plain.sim(linear, uplink=C.ByLayer("bias", C.Feedback(Masked()))).run(None)
    torch.testing.assert_close(result.x_P, by_hand(change))


def test_running_statistics_are_left_out():
    network = lambda: nn.Sequential(nn.BatchNorm1d(6), linear())
    assert plain.sim(network, uplink=(MinMax(), Masked())).run(None).status == "finished"


@pytest.mark.slow
@pytest.mark.parametrize("changes", [{"uplink": Masked()}, {"rule": WithOwnCompressor()}], ids=str)
def test_each_run_of_a_sweep_reads_its_own_model(changes):
    sim = as_swept(plain.sim(linear, **changes))
    for run in rs.tuning.sweep(sim, {"local.optimizer.lr": [0.1, 0.9]}, folder=None, progress=False).runs:
        alone = sim.replaced(run.values).run(None).metrics["loss"]
        np.testing.assert_allclose([row["loss"] for row in run.rows], alone, rtol=1e-5)


def test_the_model_is_public_under_privacy():
    noise = rs.privacy.GaussianMechanism(
        clip=rs.privacy.Clip(1.0), noise_multiplier=1.0, delta=1e-5, at="client", neighbours="replace"
    )
    assert plain.sim(linear, uplink=(noise, Masked()), rounds=1).run(None).metrics["epsilon"].iloc[-1] > 0


@pytest.mark.slow
def test_both_resume_and_run_on_actors(tmp_path, monkeypatch, ray_session):
    sim = some(MinMax(0.3), Masked(), rounds=3)
    whole = sim.run(None)
    with monkeypatch.context() as patch:
        stop_after(patch, 2)
        assert sim.run(tmp_path).status == "stopped"
    assert same(whole, rs.resume(tmp_path, sim))
    fleets = invariants.Fleets()
    try:
        invariants.assert_same_on_actors(sim, fleets)
    finally:
        fleets.close()


@pytest.mark.parametrize(
    ("base", "words"), [(MinMax, ("all",)), (MinMax, "mean"), (Masked, ("rows",)), (Masked, ("Model",))]
)
def test_unknown_words(base, words):
    with pytest.raises(rs.ConfigError, match=r"Mine.watches is .* of these words: model"):
        plain.sim(linear, uplink=type("Mine", (base,), {"watches": words})()).run(None)


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"uplink": Masked(), "rule": rs.rules.FedBuff(buffer=2)}, "has not sent server.x_P"),
        ({"uplink": Masked(), "rule": rs.rules.Hierarchical(groups=2, period=1)}, "has not sent server.x_P"),
        ({"downlink": Masked()}, "put it into Simulation.uplink"),
        ({"uplink": type("Silent", (Masked,), {"watches": ()})()}, "Declare that"),
    ],
)
@pytest.mark.filterwarnings("ignore:.*no known bound")
def test_where_there_is_no_model_to_read(changes, words):
    with pytest.raises(rs.ConfigError, match=words):
        plain.sim(linear, **changes).run(None)
