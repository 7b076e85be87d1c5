"""Batch normalisation equals torch's own layers in a plain loop over clients that averages their whole state."""

import copy

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim._clients.client_blocks import sample_cohort_ids
from raysim._coordinator.invariants.run_without_evaluation import run_all_rounds, run_with_interruptions
from raysim._coordinator.prepare import prepare
from raysim._coordinator.worker_group import LocalWorkerGroup
from raysim._core import torchvision_import
from raysim._core.interfaces import Optimizer
from raysim._experiment import config
from tests.rules.every_rule import FEW
from tests.support import invariants
from tests.support.experiments import same
from tests.support.plain import Calling, X, Y, data, made
from tests.support.workers import Hosts

SIZES = (18, 11, 7, 24)  # in batches of four: ends with two, three, three and four examples
ENDS = np.cumsum(SIZES)
CLIENTS = [range(end - size, end) for size, end in zip(SIZES, ENDS, strict=True)]
SGD = rs.optimizers.SGD(lr=0.1)


def between(shape, *layers):
    """Return a network that reshapes the six features, applies some layers and returns scores."""
    return lambda: nn.Sequential(
        nn.Unflatten(1, shape), *copy.deepcopy(layers), nn.Flatten(), nn.LazyLinear(3)
    )


def features():
    """Return a network without a bias before normalisation: its gradient would be rounding, scaled up by Adam."""
    return nn.Sequential(
        nn.Linear(6, 8, bias=False), nn.BatchNorm1d(8), nn.ReLU(inplace=True), nn.Linear(8, 3)
    )


def initialised(build):
    """Initialise lazy layers."""

    def factory():
        net = build()
        net.eval()(X[:2])
        return net.train()

    return factory


def twice():
    return Calling(
        lambda l, x: l[2](l[1](l[0](l[1](x)))), nn.Linear(6, 6), nn.BatchNorm1d(6), nn.Linear(6, 3)
    )


NETWORKS = {
    "features": features,
    "series": between((2, 3), nn.Conv1d(2, 4, 2), nn.BatchNorm1d(4, momentum=0.3), nn.ReLU()),
    "images": between((1, 2, 3), nn.Conv2d(1, 4, 2), nn.BatchNorm2d(4), nn.ReLU()),
    "volumes": between((1, 1, 2, 3), nn.Conv3d(1, 4, (1, 2, 2)), nn.BatchNorm3d(4, affine=False)),
    "instances": between((2, 3), nn.InstanceNorm1d(2, affine=True, track_running_stats=True)),
    "one layer used twice": twice,
}


def sim(build=features, form="auto", **changes):
    """Return an experiment with clients of different sizes, and one epoch per round in stored order."""
    fields = {
        "data": data(),
        "partition": rs.partitions.Explicit([list(c) for c in CLIENTS]),
        "model": rs.models.Custom(made(initialised(build))),
        "local": rs.Local(SGD, epochs=1, batch_size=4, shuffle=False),
        "rounds": 3,
        "execution": rs.Execution(form=form),
    }
    return rs.Simulation(**(fields | changes))


def averaged(states, sizes):
    """Return the mean of networks' states, weighted by size."""
    mean = lambda name: sum(n * state[name] for n, state in zip(sizes, states, strict=True)) / sum(sizes)
    return {name: mean(name) for name in states[0]}


def by_hand(build, optimizer, cohort=4, rounds=3):
    """Average torch's networks, including buffers, over rounds."""
    net, losses = made(initialised(build))(), []
    for round in range(rounds):
        losses.append(F.cross_entropy(net.eval()(X), Y).item())
        ids, states = sample_cohort_ids(0, round, 4, cohort), []
        for i in ids:
            own, mine = made(initialised(build))(), list(CLIENTS[i])
            own.load_state_dict(net.state_dict())
            steps = optimizer(own.train().parameters())
            for a in range(0, len(mine), 4):
                steps.zero_grad()
                F.cross_entropy(own(X[mine[a : a + 4]]), Y[mine[a : a + 4]]).backward()
                steps.step()
            states.append(own.state_dict())
        net.load_state_dict(averaged(states, [SIZES[i] for i in ids]))
    return [*losses, F.cross_entropy(net.eval()(X), Y).item()], net


def assert_as_by_hand(result, build, optimizer, **options):
    losses, net = by_hand(build, optimizer, **options)
    np.testing.assert_allclose(result.metrics["loss"], losses, rtol=2e-5)
    expected = net.state_dict()
    for name, value in result.weights().items():
        torch.testing.assert_close(value, expected[name], rtol=2e-4, atol=2e-5)
    counted = [name for name in expected if name.endswith("num_batches_tracked")]
    assert {*result.weights(), *counted} == {*expected}


@pytest.mark.slow
@pytest.mark.parametrize("form", ["loop", "stacked"])
@pytest.mark.parametrize("name", NETWORKS)
def test_equals_a_loop_over_clients_with_torchs_layers(name, form):
    """Batches are padded in a stack, but not in torch."""
    result = sim(NETWORKS[name], form).run(None)
    assert result.simulation.execution.form == form
    assert_as_by_hand(result, NETWORKS[name], lambda p: torch.optim.SGD(p, 0.1))


@pytest.mark.slow
def test_the_compiled_form_equals_the_stacked_one(traced):
    one = {"local": rs.Local(SGD, steps=1, batch_size=8), "rounds": 2}
    compiled, stacked = (sim(form=form, **one).run(None) for form in ("compiled", "stacked"))
    assert compiled.simulation.execution.form == "compiled"
    torch.testing.assert_close(compiled.x_P, stacked.x_P, rtol=1e-4, atol=1e-6)


# ---- what moves statistics, and what does not --------------------------------------------------------------------


def statistics(result):
    return {name: t for name, t in result.weights().items() if "running" in name}


def expected_once():
    """Return the statistics after each client has seen all of its examples once, at the initial parameters."""
    nets = [made(features)().train() for _ in CLIENTS]
    for net, mine in zip(nets, CLIENTS, strict=True):
        net(X[list(mine)])
    state = averaged([net.state_dict() for net in nets], SIZES)
    return {name: state[name] for name in ("1.running_mean", "1.running_var")}


def assert_once(result):
    torch.testing.assert_close(statistics(result), expected_once(), rtol=1e-5, atol=1e-6)


EVERY = [o for cls in config.classes(Optimizer).values() for o in config.examples(cls)]


@pytest.mark.slow
@pytest.mark.parametrize("optimizer", EVERY, ids=repr)
def test_a_step_updates_statistics_once_with_every_optimiser(optimizer):
    """Weight decay, momentum and the trials of a line search do not change them."""
    assert_once(sim(local=rs.Local(optimizer, steps=1), rounds=1).run(None))


@pytest.mark.slow
def test_gradients_of_statistics_are_zero():
    class Looking(rs.rules.Averaging):
        """Checks gradients. Paper: none."""

        def round(self, clients, server):
            for step in (None, 0):
                grad_P = clients.mean(
                    lambda cohort, x_P, step=step: cohort.gradient(x_P, step=step), server.x_P
                )
                assert grad_P[:-16].any()
                assert not grad_P[-16:].any()
            return super().round(clients, server)

    for form in ("loop", "stacked"):
        assert sim(form=form, rule=Looking(), rounds=1).run(None).status == "finished"


# ---- corners -----------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("form", ["loop", "stacked"])
def test_a_batch_of_one_example_warns_and_trains_only_the_bias(form):
    """Features minus their mean are zero, so only the layer's bias is left, and its statistics do not change."""
    alone = {
        "partition": rs.partitions.Explicit([range(5), [5]]),
        "local": rs.Local(SGD, epochs=1, batch_size=4),
    }
    with pytest.warns(UserWarning, match=r"2 of 2 .*one example.*layer '1'"):
        result = sim(form=form, **alone).run(None)
    assert np.isfinite(result.metrics["loss"]).all()
    only = sim(form=form, partition=rs.partitions.Explicit([[5]]), rounds=1)
    with pytest.warns(UserWarning, match="batch of one example"):
        weights = only.run(None).weights()
    net = made(features)()
    assert torch.equal(weights["1.running_var"], torch.ones(8))
    assert torch.equal(weights["0.weight"], net[0].weight)
    loss = F.cross_entropy(net[3](F.relu(net[1].bias.expand(1, 8))), Y[5:6])
    expected = net[1].bias - 0.1 * torch.autograd.grad(loss, net[1].bias)[0]
    torch.testing.assert_close(weights["1.bias"], expected.detach())


def test_a_batch_of_one_image_does_not_warn(recwarn):
    alone = rs.partitions.Explicit([range(5), range(5, 10)])
    assert sim(NETWORKS["images"], partition=alone).run(None).status == "finished"
    assert not [w for w in recwarn if "batch of one" in str(w.message)]


@pytest.mark.slow
def test_negative_variances_are_clipped():
    result = sim(rounds=1).run(None)
    result.x_P[-8:] = -1.0
    net = result.model()
    assert not net[1].running_var.any()
    assert not result.weights()["1.running_var"].any()
    assert net.eval()(X).isfinite().all()
    ready = prepare(result.simulation)
    total, hits, *_ = ready.network.evaluate(result.x_P, X, Y)
    assert total == pytest.approx(F.cross_entropy(net(X), Y, reduction="sum").item(), rel=1e-5)
    assert hits is not None


@pytest.mark.slow
def test_adversarial_inputs_do_not_depend_on_padding():
    """The gradient by an example's input includes the batch's statistics."""
    local = rs.Local(SGD, epochs=1, batch_size=4, objective=rs.objectives.Adversarial(radius=0.3))
    runs = [sim(form=form, local=local, rounds=1).run(None).x_P for form in ("loop", "stacked")]
    torch.testing.assert_close(*runs, rtol=1e-3, atol=1e-4)
    assert not torch.allclose(runs[0], sim(rounds=1).run(None).x_P, atol=1e-3)


@pytest.mark.slow
def test_synchronised_layers_need_a_single_client():
    def synchronised():
        return nn.SyncBatchNorm.convert_sync_batchnorm(features())

    with pytest.raises(rs.ConfigError, match=r"SyncBatchNorm.*IID\(1\)"):
        sim(synchronised).run(None)
    one = rs.partitions.IID(1)
    result = sim(synchronised).replaced(partition=one).run(None)
    assert same(result, sim().replaced(partition=one).run(None))


@pytest.mark.slow
def test_privacy_clips_and_noises_statistics_too():
    """Everything that a client sends is clipped together; otherwise epsilon would not cover it."""
    norm, private = 0.01, rs.privacy.GaussianMechanism(1e-6, rs.privacy.Clip(norm=0.01), delta=1e-3)
    private_run = sim(uplink=(private,), rounds=1)
    with pytest.warns(UserWarning, match="GaussianMechanism .* running statistics"):
        ready = prepare(private_run)
    with pytest.warns(UserWarning, match="GaussianMechanism"):
        result = private_run.run(None)
    moved = result.x_P - ready.initial()
    assert moved[-ready.network.statistics :].any()
    assert moved.norm() <= norm * 1.01
    kept = sim(uplink=(private,), keep=("*.running_*",), evaluation=rs.Evaluation(test=0.0))
    with pytest.warns(UserWarning, match="has their initial values"):
        assert kept.run(None).status == "finished"


class Doubled(nn.BatchNorm1d):
    def forward(self, x):
        return 2 * super().forward(x)


@pytest.mark.parametrize(
    ("layer", "says"),
    [
        (nn.BatchNorm1d(8, momentum=None), r"layer '1'.*momentum=None"),
        (nn.BatchNorm1d(8, track_running_stats=False), "layer '1'.*without running statistics"),
        (Doubled(8), "layer '1' is a Doubled"),
    ],
)
def test_other_normalisation_takes_plain_copies(layer, says):
    def build():
        net = features()
        net[1] = layer
        return net

    with pytest.warns(UserWarning, match=says):
        assert prepare(sim(build)).backend == "own"


def test_other_layers_that_mix_examples_take_plain_copies():
    mixing = lambda: Calling(lambda l, x: l[0](x) - l[0](x).mean(0), features())
    with pytest.warns(UserWarning, match="mixes the examples"):
        assert prepare(sim(mixing)).backend == "own"


# ---- wherever it runs --------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*clients have a batch of one example")
def test_results_do_not_depend_on_hosts_or_interruptions(tmp_path):
    """Nine clients, three per round, one per block."""
    model = rs.models.Custom(
        made(
            lambda: nn.Sequential(
                nn.Flatten(), nn.Linear(64, 8), nn.BatchNorm1d(8), nn.ReLU(), nn.Linear(8, 10)
            )
        )
    )
    local = rs.Local(rs.optimizers.SGD(lr=0.05, momentum=0.9), epochs=1, batch_size=8, keep_state=True)
    ready = prepare(
        invariants.late(
            rs.rules.Averaging(server=rs.optimizers.Adam(lr=0.01)), local, model=model, data=FEW, rounds=6
        )
    )
    expected = run_all_rounds(ready, LocalWorkerGroup(ready.setup))
    invariants.assert_same(expected, run_all_rounds(ready, Hosts(ready.setup, 3)))
    invariants.assert_same(
        expected,
        run_with_interruptions(ready, [Hosts(ready.setup, 2), LocalWorkerGroup(ready.setup)], tmp_path, 3),
    )


@pytest.mark.slow
def test_a_resumed_run_has_the_same_bits(tmp_path):
    whole = sim(rule=rs.rules.SlowMo())
    whole.replaced(rounds=1).run(tmp_path / "run")
    resumed, expected = rs.resume(tmp_path / "run", whole), whole.run(None)
    assert same(resumed, expected)
    read = rs.Result.read(tmp_path / "run")
    assert list(read.weights()) == list(expected.weights())
    assert torch.equal(read.weights()["1.running_var"], expected.model()[1].running_var)


@pytest.mark.slow
def test_rounding_does_not_keep_deep_networks_from_stacking():
    """Their last layers normalise three or four numbers, so rounding changes their gradients by a tenth and more."""
    images = torch.randn(8, 3, 8, 8, generator=torch.Generator().manual_seed(2))
    fields = {"data": data(images, torch.arange(8) % 3), "partition": rs.partitions.IID(2), "seed": 1}
    build = lambda: torchvision_import.models().resnet18(num_classes=3)
    assert (
        prepare(sim(model=build, **fields).replaced(execution=rs.Execution(form="stacked"))).backend
        == "stacked"
    )
