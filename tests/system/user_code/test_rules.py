"""Under every rule, plain SGD as the user's own code gives the result of raysim's SGD, or is refused."""

import functools
import signal
import subprocess
import sys

import pytest
import torch

import raysim as rs
from tests.rules.every_rule import EXAMPLES as RULES
from tests.support import invariants
from tests.support.experiments import arrays, same
from tests.support.invariants import assert_same_everywhere, ragged
from tests.system.user_code.usual import experiment, groups, remembering, sgd, with_optimizer

HALF = lambda optimizer: torch.optim.lr_scheduler.ConstantLR(optimizer, 0.5, 10**6)
WAYS = {
    "class": {"optimizer": functools.partial(torch.optim.SGD, lr=0.1)},
    "function": {"optimizer": lambda model: torch.optim.SGD(model.parameters(), 0.1)},
    "scheduler": {"optimizer": functools.partial(torch.optim.SGD, lr=0.2), "scheduler": HALF},
    "train": {"train": sgd},
    "argument": {"train": with_optimizer, "optimizer": functools.partial(torch.optim.SGD, lr=0.1)},
}
ALWAYS = """Averaging Robust Gossip Leader FedBuff FedAsync FedProx FedDyn Ditto EASGD DiLoCo LocalOnly FedExP
StochasticGradientPush ChocoSGD"""


@pytest.mark.sample(8)
@pytest.mark.parametrize(("name", "rule"), [(name, rule) for name, many in RULES.items() for rule in many])
def test_a_rule_gives_the_same_result_or_refuses(name, rule):
    if (
        name == "FedGen"
    ):  # in own code, its noise comes from torch's seeded generator instead of the step's key
        rule = rs.rules.FedGen(alpha=0, beta=0, steps=1, hidden=4)
    fields = {"epochs": 1, "batch_size": 64} if not rule.local_needs else {"steps": 1}
    # Blank pixels have equal gradients, and rounding decides which of them are among the largest.
    ragged = (
        functools.partial(invariants.ragged, data=arrays(300)) if name == "SparseLoCo" else invariants.ragged
    )
    try:
        expected = ragged(rule, rs.Local(rs.optimizers.SGD(0.1), **fields), rounds=3).run(None)
    except rs.ConfigError:
        expected = None
    for way, code in WAYS.items():
        try:
            result = ragged(rule, rs.Local(**code, **fields), rounds=3).run(None)
        except rs.ConfigError:
            assert name not in ALWAYS.split() or expected is None, way
            continue
        torch.testing.assert_close(result.x_P, expected.x_P, rtol=0, atol=1e-5, msg=way)
        assert result.totals["bits_up"] == expected.totals["bits_up"]


def test_scaffold_works_with_the_sgd_of_torch():
    for way, option in (("class", "II"), ("train", "I")):
        sim = ragged(rs.rules.Scaffold(option=option), rs.Local(**WAYS[way], epochs=1, batch_size=64))
        assert sim.run(None).status == "finished"


KEPT = {
    "function": rs.Local(train=remembering, epochs=2, batch_size=64),
    "optimiser": rs.Local(
        lambda model: torch.optim.RAdam(groups(model)),
        epochs=1,
        batch_size=64,
        keep_state=True,
        scheduler=HALF,
    ),
}


@pytest.mark.parametrize("rule", [rs.rules.Averaging(), rs.rules.FedBuff(buffer=1)], ids=repr)
@pytest.mark.parametrize("way", KEPT)
def test_bits_are_the_same_on_any_hosts(way, rule, tmp_path):
    assert_same_everywhere(experiment(KEPT[way], rule=rule, cohort=3, rounds=6), tmp_path)


KILLED = """
import os, signal, sys
import raysim as rs
from tests.system.user_code.test_rules import KILLED_RUN

def kill(event):
    if isinstance(event, rs.events.RoundDone) and event.round == 5:
        os.kill(os.getpid(), signal.SIGKILL)

KILLED_RUN.run(sys.argv[1], on_event=kill)
"""
KILLED_RUN = experiment(rs.Local(train=remembering, batch_size=64), cohort=4, rounds=7, checkpoint_every=3)


@pytest.mark.sample(2, of="same bits on actors")
@pytest.mark.slow
def test_bits_are_the_same_on_actors_and_after_a_kill(ray_session, tmp_path, pytestconfig):
    expected = KILLED_RUN.run(None)
    for actors in (1, 2):
        assert same(KILLED_RUN.replaced({"placement.actors": actors}).run(None), expected)
    killed = subprocess.run(
        [sys.executable, "-c", KILLED, tmp_path / "run"], cwd=pytestconfig.rootpath, check=False
    )
    assert killed.returncode == -signal.SIGKILL
    assert same(rs.resume(tmp_path / "run", overrides=["placement.actors=2"]), expected)
