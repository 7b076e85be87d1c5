"""Under each family of rules, plain SGD as the user's own code gives the result of raysim's SGD, or is refused."""

import functools
import signal
import subprocess
import sys

import pytest
import torch

import raysim as rs
from tests.rules.every_rule import EXAMPLES as RULES
from tests.support.experiments import same
from tests.support.invariants import assert_same_everywhere, ragged
from tests.system.user_code.judged_experiments import long_random_run
from tests.system.user_code.usual import experiment, groups, remembering, sgd, with_optimizer

pytestmark = pytest.mark.slow

HALF = lambda optimizer: torch.optim.lr_scheduler.ConstantLR(optimizer, 0.5, 10**6)
WAYS = {
    "class": {"optimizer": functools.partial(torch.optim.SGD, lr=0.1)},
    "function": {"optimizer": lambda model: torch.optim.SGD(model.parameters(), 0.1)},
    "scheduler": {"optimizer": functools.partial(torch.optim.SGD, lr=0.2), "scheduler": HALF},
    "own": {"optimizer": functools.partial(torch.optim.SGD, lr=0.2), "scheduler": HALF},
    "train": {"train": sgd},
    "argument": {"train": with_optimizer, "optimizer": functools.partial(torch.optim.SGD, lr=0.1)},
}


REFUSING = {
    "train argument": "FedGen FedLC FedMD FedNova FedProto FedRep MOON QFedAvg Scaffnew Scaffold",
    "train": "SlowMo",
    "own train argument": "APFL FedRoD MimeLite PFedMe PerFedAvg SequentialGradAlign",
    "class function scheduler own train argument": "AsyncSGD DeMo ExactDiffusion GradAlign GradientTracking "
    "MajorityVote",
    "raysim class function scheduler own train argument": "DESLOC EAMSGD SharedStep StreamingDiLoCo",
}
"""The rules by the ways that they refuse. The last ones do not train with plain SGD in this experiment at all."""
REFUSED = {name: ways for ways, names in REFUSING.items() for name in names.split()}
EACH = {name: examples[0] for name, examples in RULES.items()} | {
    "Scaffold I": rs.rules.Scaffold(option="I"),
    # In own code, its noise comes from torch's seeded generator instead of the step's key.
    "FedGen": rs.rules.FedGen(alpha=0, beta=0, steps=1, hidden=4),
}
ACCEPTING = [
    *("Averaging", "FedProx", "FedDyn", "FedGA", "Scaffold I", "Ditto", "EASGD", "FjORD"),
    *("Gossip", "Leader", "Hierarchical", "FedBuff", "AsyncDiLoCo"),
]
"""One of each family of the rules that refuse no way."""


@pytest.mark.parametrize("name", [*ACCEPTING, *REFUSED])
def test_a_rule_gives_the_same_result_or_refuses(name):
    rule = EACH[name]
    fields = {"steps": 1} if rule.local_needs else {"epochs": 1, "batch_size": 64}
    results, refused = {}, []
    for way, code in ({"raysim": {"optimizer": rs.optimizers.SGD(0.1)}} | WAYS).items():
        try:
            sim = ragged(rule, rs.Local(**code, **fields), rounds=3)
            results[way] = sim.replaced({"execution.form": "own"} if way == "own" else {}).run(None)
        except rs.ConfigError:
            refused.append(way)
    for way, result in results.items():
        torch.testing.assert_close(result.x_P, results["raysim"].x_P, rtol=0, atol=1e-5, msg=way)
        assert result.totals["bits_up"] == results["raysim"].totals["bits_up"]
    assert " ".join(refused) == REFUSED.get(name, "")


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
from tests.system.user_code.judged_experiments import long_random_run

def kill(event):
    if isinstance(event, rs.events.RoundDone) and event.round == 5:
        os.kill(os.getpid(), signal.SIGKILL)

long_random_run().run(sys.argv[1], on_event=kill)
"""


def test_bits_are_the_same_after_a_kill_and_on_actors(ray_session, tmp_path, pytestconfig):
    killed = subprocess.run(
        [sys.executable, "-c", KILLED, tmp_path / "run"], cwd=pytestconfig.rootpath, check=False
    )
    assert killed.returncode == -signal.SIGKILL
    assert same(rs.resume(tmp_path / "run", overrides=["placement.actors=2"]), long_random_run().run(None))
