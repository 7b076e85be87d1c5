"""Networks that the fast forms cannot train go to plain copies by themselves, and equal a loop by hand."""

import copy
import functools
import warnings

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F
from torch.nn.utils import parametrizations

import raysim as rs
from raysim._coordinator.incremental_run import IncrementalRun
from raysim._coordinator.prepare import prepare
from tests.coordinator.audit.audited_experiments import SGD, experiment
from tests.coordinator.audit.trained_by_hand import PLAIN, Merging, Net, assert_as_by_hand, by_hand
from tests.rules.every_rule import EXAMPLES as RULES
from tests.support.invariants import assert_same_everywhere, local_for, ragged
from tests.support.plain import X, made

quietly = pytest.mark.filterwarnings(f"ignore:.*{PLAIN}", "ignore:.*clients train in a loop")


class Ghost(nn.BatchNorm1d):
    """Normalises in groups of four, as in Hoffer et al. 2017."""

    def forward(self, x):
        parts = x.split(4) if self.training and len(x) % 4 == 0 else [x]
        return torch.cat([super(Ghost, self).forward(part) for part in parts])


class Freezing(Net):
    def train(self, mode=True):
        self.body.requires_grad_(False)
        return super().train(mode)


class Unfreezing(Net):
    def __init__(self):
        super().__init__()
        self.body.requires_grad_(False)

    def train(self, mode=True):
        self.body.requires_grad_(True)
        return super().train(mode)


class Bounded(Net):
    def forward(self, x):
        if self.training:
            rows = self.head.weight.data
            self.head.weight.data = rows / (4 * rows.norm(dim=1, keepdim=True)).clamp(min=1)
        return super().forward(x)


class Centring(nn.Module):
    def __init__(self):
        super().__init__()
        self.register_buffer("centre", torch.zeros(8))

    def forward(self, h):
        if self.training:
            self.centre = 0.7 * self.centre + 0.3 * h.detach().mean(0)
        return h - self.centre


class WarmingUp(Net):
    steps = 0

    def forward(self, x):
        self.steps += self.training
        return super().forward(x) * (0.5 if self.training and self.steps < 3 else 1)


class Caching(Net):
    """It stores a product of its weights outside training, as LeViT and TinyViT do."""

    cache = None

    def train(self, mode=True):
        self.cache = None if mode else self.cache
        return super().train(mode)

    def forward(self, x):
        if not self.training and self.cache is None:
            self.cache = self.head.bias.detach().exp()
        return super().forward(x) * (self.head.bias.exp() if self.training else self.cache)


def wrapped(wrap):
    def build():
        net = Net()
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", FutureWarning)
            wrap(net.body)
        return net

    return build


NETWORKS = {
    "ghost batches": lambda: Net(Ghost(8)),
    "a mean over all batches": lambda: Net(nn.BatchNorm1d(8, momentum=None)),
    "no running statistics": lambda: Net(nn.BatchNorm1d(8, track_running_stats=False)),
    "spectral norm": wrapped(parametrizations.spectral_norm),
    "old spectral norm": wrapped(nn.utils.spectral_norm),
    "old weight norm": wrapped(nn.utils.weight_norm),
    "freezing in train()": Freezing,
    "unfreezing in train()": Unfreezing,
    "bounded weights": Bounded,
    "merging adapters": Merging,
    "adapters that come merged": lambda: Merging().eval(),
    "a replaced buffer": lambda: Net(Centring()),
    "a counter": WarmingUp,
    "a cache": Caching,
}


@pytest.mark.slow
@pytest.mark.parametrize("name", NETWORKS)
@pytest.mark.filterwarnings("ignore:.*clients train in a loop")
def test_they_equal_a_loop_by_hand(name):
    with pytest.warns(UserWarning, match=PLAIN):
        result = experiment(NETWORKS[name], "loop").run(None)
    assert_as_by_hand(result, by_hand(NETWORKS[name], functools.partial(torch.optim.SGD, **SGD)))


@pytest.mark.slow
@quietly
@pytest.mark.parametrize("name", ["merging adapters", "adapters that come merged", "a cache"])
def test_with_a_torch_optimiser_the_measured_network_is_the_trained_one(name):
    make = functools.partial(torch.optim.SGD, **SGD)
    assert_as_by_hand(experiment(NETWORKS[name], optimizer=make).run(None), by_hand(NETWORKS[name], make))


@quietly
def test_a_training_function_may_end_in_evaluation_mode():
    def train(model, loader):
        optimizer = torch.optim.SGD(model.parameters(), **SGD)
        for x, y in loader:
            optimizer.zero_grad()
            F.cross_entropy(model(x), y).backward()
            optimizer.step()
        model.eval()

    result = experiment(Merging, local=rs.Local(train=train, batch_size=8, shuffle=False)).run(None)
    assert_as_by_hand(result, by_hand(Merging, functools.partial(torch.optim.SGD, **SGD)))


@quietly
def test_with_adam_and_a_term():
    build = NETWORKS["spectral norm"]
    result = experiment(build, optimizer=rs.optimizers.Adam(0.02), rule=rs.rules.FedProx(mu=0.5)).run(None)
    assert_as_by_hand(result, by_hand(build, functools.partial(torch.optim.Adam, lr=0.02), mu=0.5))


@pytest.mark.slow
@quietly
def test_the_users_network_is_as_before():
    for build in (Merging, NETWORKS["adapters that come merged"], Bounded, NETWORKS["spectral norm"]):
        net = made(build)()
        before = copy.deepcopy(net.state_dict())
        result = experiment(None, model=net).run(None)
        assert torch.equal(result.model()(X), result.model()(X))
        torch.testing.assert_close(net.state_dict(), before, rtol=0, atol=0)


# ---- random numbers ----------------------------------------------------------------------------------------------


class Skipping(Net):
    """It skips its body by a generator of its own, and notes how often."""

    skipped = []  # noqa: RUF012

    def __init__(self):
        super().__init__()
        self.generator = np.random.default_rng(0)

    def forward(self, x):
        skips = self.training and self.generator.random() < 0.25
        Skipping.skipped.append(skips) if self.training else None
        return self.head(F.pad(x, (0, 2))) if skips else super().forward(x)


@pytest.mark.slow
@quietly
@pytest.mark.parametrize(
    "optimizer", [None, functools.partial(torch.optim.SGD, lr=0.1)], ids=["raysim", "torch"]
)
def test_a_generator_in_the_network_draws_anew_for_each_client_and_step(optimizer):
    sim = experiment(Skipping, optimizer=optimizer, rounds=30)
    sim.run(None)
    draws = np.array(Skipping.skipped[-270:]).reshape(90, 3)
    assert 0.17 < draws.mean() < 0.33  # three standard deviations
    assert len(np.unique(draws, axis=0)) > 5


class Dropping(Net):
    def __init__(self):
        super().__init__(nn.Dropout(1.0, inplace=True))

    def forward(self, x):
        h = self.body(x)
        self.between(h)
        return self.head(h)


def test_dropout_in_place_as_a_statement_drops():
    with pytest.warns(UserWarning, match=PLAIN):
        result = experiment(Dropping).run(None)
    assert_as_by_hand(result, by_hand(Dropping, functools.partial(torch.optim.SGD, **SGD)))


# ---- the common laws ---------------------------------------------------------------------------------------------


def normalised():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 12), nn.LayerNorm(12), nn.Tanh(), nn.Linear(12, 10))


FAMILIES = (
    "Scaffold", "SharedStep", "Gossip", "FedBuff", "MimeLite", "FedGA", "PerFedAvg", "Ditto", "IFCA", "MOON", "FedRep",
    "FedProto", "FedLC", "FedMD", "HeteroFL", "MajorityVote",
)  # fmt: skip
"""One rule for each way in which clients use their network."""


@pytest.mark.slow
@pytest.mark.parametrize("name", FAMILIES)
def test_each_family_of_rules_gives_what_the_loop_does(name):
    rule = RULES[name][0]
    sim = ragged(rule, local_for(rule))
    if not isinstance(sim.model, rs.models.MLP):  # the rule needs a model of its own kind
        sim = sim.replaced(rounds=2)
    else:
        sim = sim.replaced(model=rs.models.Custom(normalised), rounds=2)
    own, loop = (sim.replaced({"execution.form": form}).run(None) for form in ("own", "loop"))
    torch.testing.assert_close(own.x_P, loop.x_P, rtol=1e-3, atol=1e-5)
    np.testing.assert_allclose(own.metrics["loss"], loop.metrics["loss"], rtol=1e-4)


OF_LOCAL = {
    "two batches": {"accumulate": 2},
    "clipped": {"clip_norm": 0.1},
    "adversarial": {"objective": rs.objectives.Adversarial(radius=0.1)},
    "line search": {"optimizer": rs.optimizers.Armijo(lr=1.0)},
    "sharpness": {"optimizer": rs.optimizers.SAM(0.1)},
    "by layer": {"layers": [{"names": ["head.*"], "lr_factor": 0.5}]},
    "all examples": {"batch_size": None},
    "one example": {"batch_size": 7},
}


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*a batch of one example")
@pytest.mark.parametrize("name", OF_LOCAL)
def test_every_kind_of_step_gives_what_the_loop_does(name):
    changes = {f"local.{field}": value for field, value in OF_LOCAL[name].items()}
    sim = experiment(lambda: Net(nn.BatchNorm1d(8))).replaced(changes)
    own, loop = (sim.replaced({"execution.form": form}).run(None) for form in ("own", "loop"))
    torch.testing.assert_close(own.x_P, loop.x_P, rtol=1e-4, atol=1e-5)


def test_statistics_are_estimated_again_as_in_the_loop():
    sim = experiment(lambda: Net(nn.BatchNorm1d(8)), evaluation=rs.Evaluation(statistics="reestimated"))
    own, loop = (sim.replaced({"execution.form": form}).run(None) for form in ("own", "loop"))
    np.testing.assert_allclose(own.metrics["loss"], loop.metrics["loss"], rtol=1e-5)


@pytest.mark.slow
@quietly
@pytest.mark.parametrize("build", [Skipping, NETWORKS["spectral norm"]])
def test_same_bits_on_any_hosts(build, tmp_path):
    assert_same_everywhere(experiment(build, rounds=3, execution=rs.Execution(block=1)), tmp_path)


@pytest.mark.slow
@quietly
@pytest.mark.parametrize("name", ["merging adapters", "a replaced buffer"])
def test_a_resumed_run_and_a_trial_end_in_the_same_bits(name, tmp_path):
    sim = experiment(NETWORKS[name], rounds=4)
    expected = sim.run(None).x_P
    sim.replaced(rounds=2).run(tmp_path / "run")
    assert torch.equal(rs.resume(tmp_path / "run", sim).x_P, expected)
    first, second = IncrementalRun(sim), IncrementalRun(sim)
    first.advance(2)
    first.save(tmp_path / "trial")
    second.load(tmp_path / "trial")
    assert torch.equal(second.advance(2).server.x_P, expected)
    second.close()


# ---- what is refused ---------------------------------------------------------------------------------------------


def test_private_steps_need_the_fast_forms():
    local = rs.Local(
        rs.optimizers.SGD(0.1),
        steps=2,
        batch_size=4,
        privacy=rs.privacy.DPSGD(noise_multiplier=1.0, clip=1.0, delta=1e-3),
    )
    with pytest.raises(rs.ConfigError, match=r"'between.centre'.*Local.privacy.*uplink"):
        prepare(experiment(NETWORKS["a replaced buffer"], local=local))


@quietly
def test_a_rule_without_local_training_cannot_keep_changes_of_parameters():
    local = rs.Local(rs.optimizers.SGD(0.1), steps=1, batch_size=8)
    with pytest.raises(rs.ConfigError, match=r"'head.weight'.*such as Averaging"):
        experiment(Bounded, local=local, rule=RULES["MajorityVote"][0]).run(None)
