"""DP-SGD: its updates against plain PyTorch, its draws, its accounts, and what it refuses."""

import copy
import math
from dataclasses import dataclass, replace

import dp_accounting as dp
import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim._clients.dpsgd import batches_and_noise, clipped_gradients
from raysim._coordinator.run_driver import start_standalone_coordinator
from raysim._core import streams
from raysim._tools.planning.paper_dry_run import start_and_resume
from raysim.privacy import example_accounting
from tests.privacy.networks import NETWORKS, one_step
from tests.support import invariants
from tests.support.experiments import digits, same, stop_after
from tests.system.reference import private as plain

DPSGD, SGD, R = rs.privacy.DPSGD, rs.optimizers.SGD, rs.rules
SIZES, BUDGET = (40, 80, 160), DPSGD(1.0, epsilon=2.0)


def hospitals(privacy=None, optimizer=None, **changes):
    """Three clients, whose sampling rates are 0.2, 0.1 and 0.05."""
    ends = np.cumsum(SIZES)
    fields = {
        "partition": rs.partitions.Explicit(
            [list(range(e - n, e)) for e, n in zip(ends, SIZES, strict=True)]
        ),
        "model": rs.models.Linear(),
        "local": rs.Local(
            optimizer or SGD(lr=0.1), steps=2, batch_size=8, privacy=privacy or DPSGD(1.0, 2.0)
        ),
        "cohort": None,
        "rounds": 3,
        "evaluation": rs.Evaluation(test=0.0),  # held-out examples would raise these rates
    }
    return digits(**(fields | changes))


def gradients(sim):
    """Each client's gradients in a run, and its metrics."""
    coordinator = start_standalone_coordinator(sim)
    coordinator.begin()
    coordinator.run()
    counts = (v for name, v in coordinator.server.state.privacy.items() if "epsilon" not in name)
    return sum(counts).tolist(), coordinator.rows


def worst(counts, sigma=2.0):
    return max(plain.epsilon(8 / n, sigma, k, 1e-5) for n, k in zip(SIZES, counts, strict=True))


# ---- updates -------------------------------------------------------------------------------------------------------


def by_hand(sim, clip):
    """The step on all examples, whose gradients are clipped one by one; and how many were too long."""
    data, model = sim.load()[0], copy.deepcopy(sim.initial_model()).double()
    trained, total, long = [p for p in model.parameters() if p.requires_grad], 0, 0
    for x, y in zip(torch.tensor(data.x_train), torch.tensor(data.y_train), strict=True):
        out = model(x[None].double() if x.is_floating_point() else x[None])
        loss = F.cross_entropy(out.flatten(0, -2), y.flatten())
        grad = torch.cat([g.flatten() for g in torch.autograd.grad(loss, trained, materialize_grads=True)])
        total, long = total + grad / max(1, grad.norm() / clip), long + (grad.norm() > clip)
    return torch.cat([p.detach().flatten() for p in trained]) - total / len(data.y_train), long


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("name", NETWORKS)
def test_a_step_without_noise_is_that_of_examples_clipped_one_by_one(name, monkeypatch):
    monkeypatch.setitem(clipped_gradients.NUMBERS, "cpu", 3000)  # so that batches are cut into pieces
    sim = one_step(name, DPSGD(clip=0.3, noise_multiplier=0))
    coordinator = start_standalone_coordinator(sim)
    after, (wanted, long) = coordinator.step().x_P, by_hand(sim, 0.3)
    assert long
    torch.testing.assert_close(after.double(), wanted, rtol=0, atol=1e-6)
    sums = coordinator.worker_group.worker.backend._sums
    assert (sums.way.__name__ if sums else "chain") == NETWORKS[name][2]


@pytest.mark.parametrize("name", ["perceptron", "convolutions"])
def test_short_gradients_are_left_as_they_are(name):
    sim = one_step(name, DPSGD(clip=1e3, noise_multiplier=0))
    torch.testing.assert_close(sim.run(None).x_P, sim.replaced({"local.privacy": None}).run(None).x_P)


def test_dropout_is_applied():
    sim = one_step("perceptron", DPSGD(1.0, 0))
    network = lambda p: nn.Sequential(nn.Linear(5, 8), nn.Dropout(p), nn.Linear(8, 3))
    a, b = (sim.replaced(model=lambda p=p: network(p)).run(None).x_P for p in (0, 0.5))
    assert (a - b).abs().max() > 1e-3


@dataclass(frozen=True)
class Mixup(rs.parts.Objective):
    def inputs(self, gradient, x_CB, key_C):
        return x_CB.mean(1, keepdim=True).expand_as(x_CB)


def test_an_objective_sees_each_example_alone():
    sim = one_step("perceptron", DPSGD(0.3, 0))
    torch.testing.assert_close(sim.replaced({"local.objective": Mixup()}).run(None).x_P, sim.run(None).x_P)
    attacked = sim.replaced(
        {"local.objective": rs.objectives.Adversarial(radius=0.2, steps=1, random_start=False)}
    )
    loose, none = (attacked.replaced({"local.privacy": p}).run(None).x_P for p in (DPSGD(1e3, 0), None))
    torch.testing.assert_close(loose, none)


def test_an_augmentation_sees_each_example_alone():
    sim = one_step("perceptron", DPSGD(0.3, 0))
    coordinator = start_standalone_coordinator(sim)
    coordinator.worker_group.worker.examples.augment = lambda x_CB, key_C: (
        2 * Mixup().inputs(None, x_CB, key_C)
    )
    doubled = sim.replaced(data=replace(sim.data, x_train=2 * sim.data.x_train))
    torch.testing.assert_close(coordinator.step().x_P, doubled.run(None).x_P)


@pytest.mark.slow
def test_a_sweep_trains_each_experiment_privately(tmp_path):
    sim = hospitals(partition=rs.partitions.IID(3))
    table = rs.tuning.sweep(sim, {"local.optimizer.lr": [0.1, 0.2]}, folder=tmp_path).table()
    assert min(abs(table["loss"] - sim.run(None).metrics["loss"].iloc[-1])) < 1e-9


# ---- draws ---------------------------------------------------------------------------------------------------------


def test_the_noise_is_normal_and_independent():
    noise = torch.empty(3, 100_001)
    batches_and_noise.fill_gaussian_noise(noise, np.array([5, 6, -7]), torch.tensor([[1.0], [1.0], [3.0]]))
    noise[2] /= 3
    halves = torch.cat([noise[:, :50_000], noise[:, 50_001:], noise[:, 1:50_001]]).double()
    torch.testing.assert_close(halves.cov(), torch.eye(9).double(), rtol=0, atol=0.02)
    assert abs(halves[:6].square().corrcoef() - torch.eye(6)).max() < 0.02
    ordered = noise.flatten().double().sort().values
    assert (torch.special.ndtr(ordered) - torch.linspace(0, 1, len(ordered))).abs().max() < 0.003


@pytest.mark.parametrize("model", [rs.models.MLP(hidden=(300,)), rs.models.CNN()], ids=["chain", "by layer"])
def test_the_noise_of_a_run_has_the_stated_variance(model):
    """Three clients take two steps, each with noise σ S / B."""
    sim = hospitals(DPSGD(0.5, 400.0), model=model, rounds=1, rule=R.Averaging(weighting="uniform"))
    sim = sim.replaced({"local.optimizer.lr": 1e-3})
    change = sim.run(None).x_P - nn.utils.parameters_to_vector(sim.initial_model().parameters()).detach()
    assert change.var().item() == pytest.approx(2 / 3 * (1e-3 * 400 * 0.5 / 8) ** 2, rel=0.03)


@pytest.mark.slow
@pytest.mark.parametrize(("size", "rate"), [(7, 0.3), (50, 0.02), (40, 0.9)])
def test_batches_are_poisson_samples(size, rate):
    taken = np.zeros((4000, size))
    for row, key in zip(taken, streams.bits(streams.key(0), len(taken)).tolist(), strict=True):
        np.add.at(row, batches_and_noise.sample_poisson_batch(key, size, rate), 1)
    assert taken.max() == 1
    assert abs(taken.mean(0) - rate).max() < 4 * math.sqrt(rate * (1 - rate) / len(taken))
    assert taken.sum(1).var() == pytest.approx(size * rate * (1 - rate), rel=0.1)


def test_a_batch_may_need_several_draws():
    batch = batches_and_noise.sample_poisson_batch(1, 10**12, 1e-7)
    assert abs(len(batch) - 1e5) < 1300
    assert (np.diff(batch) > 0).all()
    assert 0.999e12 < batch[-1] < 1e12


def two_gradients(cohort, x_P):
    return torch.cat([cohort.gradient(x_P, step=0), cohort.gradient(x_P, step=0)], 1)


@dataclass(frozen=True)
class Curious(rs.parts.Rule):
    """Asks for the same gradient twice in each of two exchanges, and keeps the answers."""

    def round(self, clients, server):
        rows = [clients.rows(two_gradients, server.x_P) for _ in range(2)]
        return server.at(server.x_P, **{f"round {server.round}": torch.cat(rows).view(12, -1)})


def test_no_noise_is_used_twice_and_every_gradient_is_counted():
    coordinator = start_standalone_coordinator(hospitals(DPSGD(1.0, 50.0), rule=Curious(), rounds=2))
    state = coordinator.step(coordinator.step()).state
    assert (torch.cat(list(state.rule.values())).corrcoef() - torch.eye(24)).abs().max() < 0.2
    assert state.privacy["50.0"].tolist() == [8, 8, 8]


# ---- accounts ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("rate", "sigma"), [(1e-4, 0.5), (0.01, 1.1), (0.3, 4.0), (0.9, 0.2), (1.0, 2.0)])
def test_divergences_are_those_of_dp_accounting(rate, sigma):
    whole = example_accounting.ORDERS % 1 == 0
    event = dp.PoissonSampledDpEvent(rate, dp.GaussianDpEvent(sigma))
    wanted = dp.rdp.RdpAccountant(example_accounting.ORDERS[whole]).compose(event).rdp
    np.testing.assert_allclose(
        example_accounting.rdp_per_gradient(rate, sigma)[whole], wanted, rtol=1e-6, atol=1e-13
    )


def test_the_epsilon_of_opacus():
    """What Opacus 1.6 gives for 60 steps."""
    assert example_accounting.epsilon(1 / 16, 1.0, 60, 1e-5) == pytest.approx(4.105884, abs=1e-6)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "each"),
    [
        ({}, 6),
        ({"rule": R.Ditto(lam=0.1)}, 12),
        ({"rule": R.APFL()}, 12),
        ({"rule": R.PFedMe(lam=2.0, inner_steps=3)}, 18),
        ({"optimizer": rs.optimizers.SAM(lr=0.1)}, 12),
        ({"rule": R.StreamingDiLoCo(1, delay=1)}, 6),
        ({"rule": R.Gossip(rs.topologies.Ring())}, 6),
        ({"keep": ["*.bias"], "local": rs.Local(SGD(lr=0.1), 2, None, 8, head_steps=1, privacy=BUDGET)}, 6),
        ({"probes": [rs.probes.Drift()], "record": "clients"}, 6),
        (
            {
                "devices": rs.Devices(speed=rs.devices.Chosen((0,), 0.01, 1.0)),
                "waiting": rs.devices.FirstOf(2),
            },
            6,
        ),
    ],
    ids=["plain", "Ditto", "APFL", "pFedMe", "SAM", "streaming", "gossip", "head first", "measured", "late"],
)
def test_the_noise_for_a_budget_spends_it(changes, each):
    counts, rows = gradients(hospitals(BUDGET, **changes))
    assert counts == [each] * 3
    assert rows[-1]["example_epsilon"] == pytest.approx(worst(counts, rows[-1]["example_noise_multiplier"]))
    assert 1.995 < rows[-1]["example_epsilon"] <= 2
    assert not any("private" in name for name in rows[-1])


def test_clients_pay_for_their_own_rounds():
    sim = hospitals(cohort=1, rounds=7, record="clients")
    result = sim.run()
    taken = np.bincount([result.cohort(r)["client"].item() for r in range(1, 8)], minlength=3)
    assert result.metrics["example_epsilon"].iloc[-1] == pytest.approx(worst(2 * taken))


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:Every client has spent")
def test_a_budget_stops_clients_one_by_one():
    sim = hospitals(DPSGD(1.0, 2.0, epsilon=1.1), rounds=100)
    counts, rows = gradients(sim)
    assert counts[0] < counts[1] < counts[2] == 2 * rows[-1]["round"]
    for n, k in zip(SIZES, counts, strict=True):
        assert plain.epsilon(8 / n, 2.0, k, 1e-5) <= 1.1 < plain.epsilon(8 / n, 2.0, k + 2, 1e-5)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize(
    "changes",
    [
        {"rule": R.FedAsync()},
        {"rule": R.FedBuff(buffer=4), "devices": rs.Devices(speed=rs.devices.Chosen((0,), 5.0, 1.0))},
        {"rule": R.Gossip(rs.topologies.Ring())},
        {"devices": rs.Devices(speed=rs.devices.Chosen((0,), 5.0, 1.0)), "local.work": "equal time"},
    ],
    ids=["asynchronous", "buffered", "gossip", "equal time"],
)
def test_a_budget_is_never_exceeded(changes):
    counts, rows = gradients(hospitals(DPSGD(1.0, 2.0, epsilon=2.0), rounds=300).replaced(changes))
    assert 1.5 < rows[-1]["example_epsilon"] == pytest.approx(worst(counts))
    assert worst(counts) <= 2
    assert rows[-1]["round"] < 300


def test_a_resumed_run_has_the_same_bits(tmp_path, monkeypatch):
    sim = hospitals(DPSGD(1.0, epsilon=3.0), cohort=2, rounds=4)
    whole = sim.run(None)
    with monkeypatch.context() as patch:
        stop_after(patch, 2)
        sim.run(tmp_path)
    assert same(rs.resume(tmp_path, sim), whole)


def test_a_budget_does_not_end_the_trials_of_a_plan():
    start_and_resume(hospitals(BUDGET))


def test_gradients_with_earlier_noise_keep_their_price():
    """More rounds need more noise, which must not make the earlier ones look cheaper."""
    first = start_standalone_coordinator(hospitals(DPSGD(1.0, epsilon=2.0), rounds=2))
    longer = start_standalone_coordinator(hospitals(DPSGD(1.0, epsilon=2.0), rounds=9))
    server = first.step()
    state = longer.step(server).state.privacy
    sigmas = [float(name) for name in state if "epsilon" not in name]
    rdp = lambda a: sum(2 * plain.divergence(0.2, sigma, a) for sigma in sigmas)
    wanted = min(rdp(a) + math.log(1 - 1 / a) - math.log(a * 1e-5) / (a - 1) for a in plain.ORDERS)
    assert len(sigmas) == 2
    assert float(state["epsilon"]) == pytest.approx(wanted)


@pytest.mark.slow
@pytest.mark.parametrize(
    "model", [rs.models.MLP(hidden=(8,)), rs.models.CNN((2, 2), 4)], ids=["chain", "CNN"]
)
def test_the_same_bits_on_any_hosts(model, tmp_path):
    local = rs.Local(
        SGD(lr=0.1, momentum=0.5), steps=2, batch_size=8, keep_state=True, privacy=DPSGD(1.0, 1.0)
    )
    invariants.assert_same_everywhere(
        invariants.ragged(R.Averaging(), local, model=model, rounds=3), tmp_path
    )


def test_the_name_means_gossip_as_a_rule_and_privacy_in_local():
    text = """
data: Digits
partition: {name: IID, clients: 4}
model: Linear
rule: {name: DPSGD, topology: Ring}
local: {optimizer: {name: SGD, lr: 0.1}, steps: 1, privacy: {name: DPSGD, clip: 1, epsilon: 3}}
"""
    sim = rs.Simulation.from_yaml(text)
    assert isinstance(sim.rule, R.Gossip)
    assert sim.local.privacy == DPSGD(1.0, epsilon=3.0)
    assert rs.Simulation.from_yaml(sim.to_yaml()) == sim


# ---- refusals ------------------------------------------------------------------------------------------------------


def peek(cohort):
    return cohort.data().x_CB.flatten(1)[:, :1]


@dataclass(frozen=True)
class Peeking(rs.parts.Rule):
    def round(self, clients, server):
        clients.mean(peek)
        return server


@dataclass(frozen=True)
class Sly(rs.optimizers.SAM):
    """Inherits the claim that it reads no loss."""

    def step(self, objective, x_CP, state, lr):
        assert objective.value_and_grad(x_CP)[0].isnan().all()
        return objective.value(x_CP)


def normalised(**options):
    return lambda: nn.Sequential(nn.Flatten(), nn.Linear(64, 10), nn.BatchNorm1d(10, **options))


class Centred(nn.Linear):
    def forward(self, x):
        return super().forward((x - x.mean(0)).flatten(1))


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"local.optimizer": rs.optimizers.Armijo(lr=1.0)}, "Armijo uses the loss"),
        ({"local.optimizer": rs.optimizers.PolyakStep(lr=1.0)}, "PolyakStep uses the loss"),
        ({"local.optimizer": Sly(lr=1.0)}, "asks for the loss"),
        ({"local.shuffle": False}, "needs random batches"),
        ({"model": normalised()}, "'2' .BatchNorm1d. computes statistics"),
        ({"model": normalised(track_running_stats=False)}, "rest of its batch"),
        ({"model": lambda: Centred(64, 10)}, "mixes the examples"),
        ({"loss": rs.losses.ClassWeights()}, "counts the labels"),
        (
            {"loss": rs.losses.BatchLoss(lambda out, y: F.cross_entropy(out, y), rs.losses.CrossEntropy())},
            "whole batch",
        ),
        ({"execution.form": "fused"}, "cannot clip"),
        ({"rule": R.Scaffold("I")}, "gradient on all"),
        ({"rule": R.QFedAvg(q=1.0)}, "a client's loss"),
        ({"rule": R.Leader()}, "by their losses"),
        ({"rule": Peeking()}, "examples themselves"),
        ({"rule": Curious(), "local.privacy.epsilon": 9.0}, "gradients_per_step is 1"),
        ({"selection": rs.selection.PowerOfChoice(3), "cohort": 2}, "losses"),
        ({"selection": rs.selection.Oort(), "cohort": 2}, "losses"),
        ({"local.privacy.epsilon": 0.01}, "the first round would exceed"),
        ({"local.privacy": DPSGD(1.0, epsilon=1e-4)}, "cannot be met"),
        ({"local.privacy": None, "stop": [rs.Stop(example_epsilon=1)]}, "has none"),
    ],
)
def test_refused_in_words(changes, words):
    with pytest.raises(rs.ConfigError, match=words):
        hospitals().replaced(changes).run(None)


def test_own_training_code_is_refused():
    for code in ({"optimizer": torch.optim.Adam}, {"train": lambda model, loader: None}):
        with pytest.raises(rs.ConfigError, match="computes its own gradients"):
            rs.Local(**code, steps=1, privacy=DPSGD(1.0, 1.0))


def test_noise_or_a_budget_is_needed():
    with pytest.raises(rs.ConfigError, match="needs noise_multiplier"):
        DPSGD(1.0)
    with pytest.raises(rs.ConfigError, match="a single step exceeds"):
        replace(DPSGD(1.0, 0), epsilon=1.0)
    assert "example_epsilon" not in hospitals(DPSGD(1.0, 0)).run(None).metrics


def test_batches_may_all_be_empty():
    local = rs.Local(SGD(lr=0.1), steps=12, batch_size=1, privacy=DPSGD(1.0, 1.0))
    for model in (rs.models.Linear(), rs.models.CNN((2, 2), 4)):
        assert hospitals(local=local, model=model, cohort=1, rounds=1).run(None).status == "finished"
