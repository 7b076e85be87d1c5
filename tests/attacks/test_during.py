"""Attacks with a first and a last round."""

from dataclasses import dataclass

import numpy as np
import pytest
import torch
from torch.nn import functional as F
from torch.utils.data import TensorDataset

import raysim as rs
from raysim.attacks import Backdoor, During, LabelFlip, Mimic, Scale, SignFlip
from raysim.parts import Attack, Hostile
from tests.attacks.heard import ATTACKS, received, some
from tests.support import invariants
from tests.support.experiments import digits, same, stop_after

SHOT = (During(Backdoor((7,)), 2, 2, joins=True), During(Scale((7,), 8.0), 2, 2))
DEVICES = rs.Devices(speed=rs.devices.LogNormal(sigma=1.0))


@dataclass(frozen=True)
class InPlace(Attack):
    """A user's attack that writes into the data, and also lies."""

    hostile: Hostile

    def poison(self, dataset, shards, seed):
        dataset.x_train[: shards.start_N[6]] *= -1
        return dataset

    def lie(self, rows_HP, key_H, known):
        return rows_HP * 2


def update(cohort, x_P):
    return cohort.update(x_P)


def train(model, loader):
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    for x, y in loader:
        optimizer.zero_grad()
        F.cross_entropy(model(x), y).backward()
        optimizer.step()


def assert_only_in_round_2(attack, **changes):
    honest = received(some(**changes), update)
    always = received(some(attack, **changes), update)
    once = received(some(During(attack, 2, 2), **changes), update)
    assert not np.array_equal(honest[1].rows, always[1].rows)
    for got, expected in zip(once, [honest[0], always[1], honest[2]], strict=True):
        assert np.array_equal(got.rows, expected.rows)


@pytest.mark.slow
@pytest.mark.parametrize("attack", [*ATTACKS.values(), InPlace(0.3)], ids=[*ATTACKS, "own"])
def test_clients_are_honest_before_and_after(attack):
    assert_only_in_round_2(attack)


@pytest.mark.slow
@pytest.mark.parametrize(
    "form", ["loop", "stacked", "inplace", pytest.param("fused", marks=pytest.mark.slow)]
)
def test_forms(form):
    assert_only_in_round_2(Backdoor(0.3), execution=rs.Execution(form=form))


@pytest.mark.slow
def test_training_function_on_own_items():
    read = rs.data.Digits().load()
    items = TensorDataset(torch.tensor(read.x_train[:260]), torch.tensor(read.y_train[:260]))
    data = rs.data.TorchDataset(items, items)
    assert_only_in_round_2(Backdoor(0.3), data=data, local=rs.Local(train=train, batch_size=32))


@pytest.mark.slow
def test_data_on_disk(tmp_path):
    read = rs.data.Digits().load()
    paths = {name: str(tmp_path / f"{name}.npy") for name in ("x_train", "y_train", "x_test", "y_test")}
    for name, path in paths.items():
        np.save(path, getattr(read, name))
    assert_only_in_round_2(Backdoor(0.3), data=rs.data.OnDisk(**paths))


@pytest.mark.slow
def test_periods_that_overlap():
    flip = LabelFlip(0.3)
    door = Backdoor(0.3)
    got = received(some(During(flip, last_round=2), During(door, 2, 3)), update, rounds=4)
    for round, active in enumerate([(flip,), (flip, door), (door,), ()]):
        assert np.array_equal(got[round].rows, received(some(*active), update, rounds=4)[round].rows)


@pytest.mark.slow
def test_measurements_use_the_data_of_their_round():
    sim = digits(evaluation=rs.Evaluation(test=0.2, models=("tuned",)), record="clients", rounds=2)
    honest = sim.run(None)
    later = sim.replaced(uplink=[During(LabelFlip(0.5), 3)]).run(None)
    assert torch.equal(honest.x_P, later.x_P)
    assert honest.metrics.drop(columns="seconds").equals(
        later.metrics.drop(columns=["seconds", "message_bits"])
    )
    assert honest.cohort(2)["loss_after"].equals(later.cohort(2)["loss_after"])
    always = sim.replaced(uplink=[LabelFlip(0.5)]).run(None)
    assert same(always, sim.replaced(uplink=[During(LabelFlip(0.5), 1, 2)]).run(None))


def test_the_attacker_takes_one_place_in_one_round():
    honest = received(digits(), update)
    joined = received(digits(uplink=SHOT), update)
    new = [set(a.ids) - set(b.ids) for a, b in zip(joined, honest, strict=True)]
    assert new == [set(), {7}, set()]
    assert [len(heard.ids) for heard in joined] == [8, 8, 8]
    assert [heard.clients.plan.uniform for heard in joined] == [True, False, True]  # for privacy accounting


def test_more_attackers_than_places():
    (heard,) = received(digits(uplink=[During(SignFlip(tuple(range(12))), joins=True)]), update, rounds=1)
    assert len(heard.ids) == 8
    assert heard.ids.max() < 12


@pytest.mark.parametrize("changes", [{}, {"rule": rs.rules.FedBuff(buffer=2)}])
def test_an_absent_attacker_is_warned_of(changes):
    with pytest.warns(UserWarning, match="may all miss"):
        digits(uplink=SHOT[1:], **changes).run(None)


@pytest.mark.slow
@pytest.mark.parametrize("buffer", [1, 4])
def test_asynchronous_clients_attack_if_they_began_in_these_rounds(buffer, tmp_path):
    silent = During(rs.attacks.Noise(1.0, std=0.0), 2, 3)
    sim = digits(rule=rs.rules.FedBuff(buffer=buffer), devices=DEVICES, rounds=12)
    result = sim.replaced(uplink=[silent], record="clients").run(None)
    table = result.cohort()
    attacks = (table["round"] - table["staleness"]).between(2, 3)
    assert attacks.any()
    assert attacks.equals(table["update_norm"] == 0)
    invariants.assert_same_everywhere(sim.replaced(uplink=[During(Backdoor(1.0), 2, 5)]), tmp_path)


@pytest.mark.slow
def test_resume_and_hosts(tmp_path, monkeypatch):
    sim = digits(uplink=SHOT)
    invariants.assert_same_everywhere(sim, tmp_path)
    with monkeypatch.context() as patch:
        stop_after(patch, 1)
        sim.run(tmp_path / "run")
    resumed = rs.resume(tmp_path / "run")
    assert same(resumed, sim.run(None))
    assert resumed.metrics["attack_success"].notna().all()


def test_refusals():
    with pytest.raises(rs.ConfigError, match="at least first_round"):
        During(Mimic(0.3), 3, 2)
    with pytest.raises(rs.ConfigError, match="first_round"):
        During(Mimic(0.3), 0)
    with pytest.raises(rs.ConfigError, match="another During"):
        During(SHOT[0])
    with pytest.raises(rs.ConfigError, match="asynchronous"):
        digits(uplink=SHOT, rule=rs.rules.FedBuff(buffer=2))
    with pytest.raises(rs.ConfigError, match="overrule"):
        digits(uplink=SHOT, selection=rs.selection.BySize())
    with pytest.raises(rs.ConfigError, match="random cohorts"):
        digits(uplink=(*SHOT, rs.privacy.GaussianMechanism(clip=rs.privacy.Clip(1.0), epsilon=3.0)))


def test_sums_of_single_steps_round_as_in_an_honest_run():
    sim = some(execution=rs.Execution(form="inplace"), rounds=2)
    later = sim.replaced(uplink=[During(Mimic(0.3), 3)]).run(None)
    assert torch.equal(sim.run(None).x_P, later.x_P)
    assert later.metrics["message_bits"].iloc[-1] == 32 * len(later.x_P)
