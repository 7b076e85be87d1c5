"""Ways to write a rule meet many settings, and give there what a more careful or built-in way gives."""

from dataclasses import replace

import pytest
import torch
from raysim.tuning.vectorised import Population

import raysim as rs
from raysim._core.layer_settings import Layers
from tests.coordinator.invariants.mistakes import normalised
from tests.system.user_code.natural_optimizers import HEAVY, MLP, experiment
from tests.system.user_code.natural_rules import TIMED, Gossiping, Momentum, adding, rule_of, skipping

pytestmark = pytest.mark.slow


def train(model, loader):
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    for x, y in loader:
        optimizer.zero_grad()
        loss = torch.nn.functional.cross_entropy(model(x), y)
        loss.backward()
        optimizer.step()
    return loss.item()


def masking(cohort, x_P):
    return cohort.update(x_P) * torch.tensor(cohort.ids_C != 1, device=cohort.device)[:, None]


WAYS = {
    "skipping": (adding(skipping), adding(masking)),
    "in place": (Momentum(True, 2), Momentum(False, 2)),
    "neighbours": (Gossiping(True), Gossiping(False)),
}
BASE = experiment(HEAVY, model=MLP, rounds=2)
SETTINGS = {
    "kept state": {"local.keep_state": True},
    "accumulation": {"local.accumulate": 2},
    "clipping": {"local.clip_norm": 0.1},
    "layers": {"local": replace(BASE.local, layers=[Layers("*bias", lr_factor=2.0)])},
    "place in examples": {"local": rs.Local(HEAVY, steps=3, batch_size=8, shuffle=False)},
    "personal layers": {"model": normalised(), "keep": ["1.*"]},
    "torch optimiser": {
        "local": rs.Local(lambda params: torch.optim.Adam(params, 0.01), epochs=1, batch_size=8)
    },
    "training function": {"local": rs.Local(train=train, batch_size=8), "devices": TIMED},
    "DP-SGD": {
        "local": rs.Local(
            HEAVY, steps=2, batch_size=8, privacy=rs.privacy.DPSGD(clip=1.0, noise_multiplier=1.0)
        )
    },
    "loop": {"execution.form": "loop"},
    "fused": {"execution.form": "fused"},
    "record": {"record": "clients"},
    "ring": {"devices": rs.Devices(collectives=True)},
    "probes": {"probes": [rs.probes.Drift()]},
    "widths": {"model": rs.models.Widths(MLP, rates=(1.0, 0.5))},
    "selection": {"selection": rs.selection.PowerOfChoice(3), "cohort": 2},
    "compressors": {
        "uplink": [rs.compressors.Feedback(rs.compressors.TopK(0.5))],
        "downlink": rs.compressors.TopK(0.5),
    },
}
REFUSED = {("neighbours", setting) for setting in ("widths", "selection", "compressors")}
MEETS = {
    "skipping": list(SETTINGS),
    "in place": [
        "kept state",
        "place in examples",
        "personal layers",
        "training function",
        "fused",
        "compressors",
    ],
    "neighbours": ["personal layers", "record", "ring", "widths", "selection", "compressors"],
}
"""Skipping touches every setting. The other ways meet those that keep state or change the messages."""


@pytest.mark.filterwarnings("ignore:.*(epsilon|ε)")
@pytest.mark.parametrize(("way", "setting"), [(way, setting) for way in WAYS for setting in MEETS[way]])
def test_pairs(way, setting):
    run = lambda rule: BASE.replaced(SETTINGS[setting], rule=rule).run(None)
    if (way, setting) in REFUSED:
        with pytest.raises(rs.ConfigError):
            run(WAYS[way][0])
        return
    found, expected = map(run, WAYS[way])
    assert found.status == "finished"
    assert list(found.metrics) == list(expected.metrics)
    shared = (
        slice(40) if setting == "personal layers" else slice(None)
    )  # a masked client still trains its own
    torch.testing.assert_close(found.x_P[shared], expected.x_P[shared])
    assert found.metrics["bits_down"].equals(expected.metrics["bits_down"])
    fewer = found.metrics["examples_seen"].iloc[-1] < expected.metrics["examples_seen"].iloc[-1]
    assert fewer == (way == "skipping")


def test_vectorised_runs_skip_and_exchange_as_single_ones():
    def round(clients, server):
        x_P = server.x_P + clients.mean(skipping, server.x_P)
        return server.at(clients.mean(in_a_phase, x_P))

    def in_a_phase(cohort, x_P):
        return cohort.train(x_P, steps=2)

    first = experiment(HEAVY, {"shuffle": True}, rule=rule_of(round, stacks=True), devices=TIMED)
    sims = [first, first.replaced({"local.optimizer.lr": 0.05})]
    for sim, found in zip(sims, Population(sims).run(), strict=True):
        expected = sim.run(None)
        torch.testing.assert_close(found.x_P, expected.x_P)
        assert found.metrics[["examples_seen", "sim_seconds"]].equals(
            expected.metrics[["examples_seen", "sim_seconds"]]
        )
