"""Clipping, accumulation, schedules by step and settings by layer: in every form as in plain PyTorch."""

import dataclasses
import weakref

import numpy as np
import pytest
import torch
from raysim.tuning.vectorised import Population, stackable
from torch import nn, optim

import raysim as rs
from raysim import parts
from raysim._clients.backends import Fused
from raysim._clients.learning_rates import Stretch
from tests.clients.recipe_by_hand import assert_same, by_hand, experiment, network
from tests.clients.training.recipes import (
    CASES,
    EPOCHS,
    NO_DECAY,
    RECIPE,
    STEPS,
    Layers,
    O,
    R,
    S,
    adamw_groups,
    chosen,
    torch_warm_cosine,
    warm_cosine,
)
from tests.support.cases_in_turn import in_turn
from tests.support.experiments import digits, same

BACKENDS = ("loop", "stacked", "inplace", "fused")


@pytest.mark.slow
@pytest.mark.parametrize("case", CASES)
@pytest.mark.parametrize(
    ("name", "forms"), [("perceptron", ["inplace", "fused"]), ("normalised", ["loop", "stacked", "fused"])]
)
def test_as_in_pytorch(case, name, forms, monkeypatch):
    """The compiled loops take all steps themselves, except those of a user's optimiser."""
    answers, supports = [], Fused._supports
    monkeypatch.setattr(Fused, "_supports", lambda *given: answers.append(supports(*given)) or answers[-1])
    wanted = by_hand(network(name), *CASES[case])
    for form in forms:
        assert_same(experiment(network(name), CASES[case][0], form).run(None), wanted)
    assert case == "Muon" or set(answers) == {True}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("case", "form"),
    [
        *(("everything", form) for form in BACKENDS),
        ("clipped", "fused"),
        ("two optimisers", "loop"),
        ("Muon", "loop"),
    ],
)
def test_with_a_term_and_large_layers(case, form):
    result = experiment(network("wide"), CASES[case][0], form, rule=R.FedProx(mu=0.7)).run(None)
    assert_same(result, by_hand(network("wide"), *CASES[case], mu=0.7))


@pytest.mark.slow
@pytest.mark.usefixtures("traced")
def test_compiled():
    local = dataclasses.replace(RECIPE, accumulate=1, steps=2)
    result = experiment(network("perceptron"), local, "compiled").replaced({"execution.block": 4}).run(None)
    assert_same(result, by_hand(network("perceptron"), local, adamw_groups, torch_warm_cosine))


def test_compiled_with_several_batches():
    assert_same(
        experiment(network("perceptron"), RECIPE, "compiled").run(None),
        by_hand(network("perceptron"), *CASES["everything"]),
    )


@pytest.mark.slow
@pytest.mark.parametrize("form", ["stacked", "fused"])
def test_each_batch_has_its_own_dropout_in_every_form(form):
    torch.manual_seed(0)
    module = nn.Sequential(nn.Flatten(), nn.Linear(36, 8), nn.Dropout(0.5), nn.Linear(8, 3))
    local = rs.Local(O.SGD(0.1), epochs=1, batch_size=3, accumulate=3)
    found, wanted = (experiment(module, local, f).run(None).x_P for f in (form, "loop"))
    torch.testing.assert_close(found, wanted, rtol=0, atol=1e-5)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("form", "more"),
    in_turn(
        BACKENDS,
        [
            {"optimizer": O.Armijo(1.0)},
            {"optimizer": O.SAM(0.1)},
            {"objective": rs.objectives.Adversarial(0.1, 2, random_start=False)},
        ],
    ),
)
def test_several_batches_are_one_large_batch(form, more):
    devices = rs.Devices(example_seconds=0.1)
    make = lambda **batches: rs.Local(**{"optimizer": O.SGD(0.1)} | more, epochs=2, **batches)
    locals_ = make(batch_size=3, accumulate=3), make(batch_size=9)
    small, large = (experiment(network("perceptron"), l, form, devices=devices).run(None) for l in locals_)
    torch.testing.assert_close(small.x_P, large.x_P, rtol=0, atol=1e-5)
    for column in ("sim_seconds", "train_loss"):
        np.testing.assert_allclose(small.metrics[column], large.metrics[column], rtol=1e-5)


@pytest.mark.slow
def test_only_one_batch_has_activations_at_a_time():
    def most_saved(**batches):
        alive, most = {}, [0]

        class Saved:
            def __init__(self, tensor):
                self.tensor = tensor.detach()
                alive[id(self)] = tensor.numel() * (tensor.shape[-1:] == (2000,) and len(tensor) != 36)
                weakref.finalize(self, alive.pop, id(self))
                most[0] = max(most[0], sum(alive.values()))

        class Watched(R.Averaging):
            def round(self, clients, server):
                with torch.autograd.graph.saved_tensors_hooks(Saved, lambda saved: saved.tensor):
                    return super().round(clients, server)

        experiment(network("wide"), rs.Local(O.SGD(0.1), steps=1, **batches), "loop", rule=Watched()).run(
            None
        )
        return most[0]

    assert (
        0 < most_saved(batch_size=4, accumulate=4) == most_saved(batch_size=4) < most_saved(batch_size=16) / 3
    )


class Sometimes(nn.Module):
    """Has a layer that only some batches use, and one that none does."""

    def __init__(self):
        super().__init__()
        self.always, self.some, self.never = (nn.Linear(36, 3) for _ in range(3))

    def forward(self, x):
        x = x.flatten(1)
        rare = x[:, :1] > 1.2
        return self.always(x) + rare * self.some(x) if rare.any() else self.always(x)


@pytest.mark.filterwarnings("ignore")
def test_parameters_without_a_gradient_are_left_alone():
    torch.manual_seed(0)
    module = Sometimes()
    local = rs.Local(O.SGD(0.05, 0.9, weight_decay=0.1), **EPOCHS, accumulate=2, layers=NO_DECAY)
    groups = lambda m: [
        {"params": chosen(m, lambda _, matrix, d=d: matrix == d), "weight_decay": 0.1 * d} for d in (0, 1)
    ]
    wanted = by_hand(module, local, lambda m: [optim.SGD(groups(m), 0.05, 0.9)])
    assert_same(experiment(module, local, "loop").run(None), wanted)
    stepwise = dataclasses.replace(local, objective=Unchanged())
    assert_same(experiment(module, stepwise, "loop").run(None), wanted)


class Unchanged(parts.Objective):
    def inputs(self, gradient, x_CB, key_C):
        return x_CB


# ---- schedules -------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("form", BACKENDS)
def test_twenty_steps_a_round_and_one_share_a_schedule(form):
    schedule = S.WarmUp(steps=5, then=S.StableDecay(0.3, steps=35, decay=0.5))
    alone = {"partition": rs.partitions.IID(1)}
    many, one = (
        experiment(network("perceptron"), rs.Local(O.SGD(schedule), steps=K), form, rounds=40 // K, **alone)
        for K in (20, 1)
    )
    torch.testing.assert_close(many.run(None).x_P, one.run(None).x_P, rtol=0, atol=1e-5)


def test_with_one_step_a_round_the_server_can_have_the_schedule():
    run = lambda local, server: digits(local=rs.Local(local, steps=1), rule=R.Averaging(server)).run(None).x_P
    torch.testing.assert_close(run(O.SGD(1.0), O.SGD(warm_cosine(0.3))), run(O.SGD(warm_cosine(0.3)), None))


def test_stable_decay():
    schedule = S.StableDecay(1.0, steps=10, final=0.2, decay=0.4)
    assert [schedule.value(t) for t in (0, 6, 7, 9, 10, 50)] == pytest.approx([1, 1, 0.8, 0.4, 0.2, 0.2])


@pytest.mark.parametrize("length", [4, 2.6])
def test_all_clients_have_the_same_mean_step_size(length):
    stretch, schedule = Stretch(length), warm_cosine(0.1)
    for steps in (1, 3, 4, 11):
        assert stretch.sizes(schedule, 1, steps).mean() == pytest.approx(stretch.mean(schedule, 1))


def test_a_schedule_that_ends_early_warns():
    with pytest.warns(UserWarning, match="local.optimizer.lr is 0 from round 3 on.* which has 20 steps"):
        experiment(network("perceptron"), CASES["scheduled"][0], rounds=5).run(None)


@pytest.mark.slow
def test_mass_restarts_at_each_decrease_in_the_compiled_loops_too():
    local = rs.Local(O.MaSS(warm_cosine(0.05), 0.9, 0.5), **STEPS)
    found, wanted = (
        experiment(network("perceptron"), local, form).run(None).x_P for form in ("fused", "loop")
    )
    torch.testing.assert_close(found, wanted, rtol=0, atol=1e-5)


@pytest.mark.slow
@pytest.mark.parametrize(("form", "clip_norm"), in_turn(["stacked", "inplace"], [None, 0.5]))
def test_trials_in_a_stack_have_their_own_schedules(form, clip_norm):
    rates = [0.1, S.WarmUp(steps=9, then=0.1), S.Cosine(0.3, steps=20), S.Cosine(0.2, rounds=3)]
    trials = [
        experiment(
            network("perceptron"),
            rs.Local(O.SGD(lr), **EPOCHS, clip_norm=clip_norm, accumulate=1 + bool(clip_norm)),
            form,
        )
        for lr in rates
    ]
    trials = [trials[0].replaced(local=trial.local) for trial in trials]
    assert stackable(trials) is None
    for trial, result in zip(trials, Population(trials).run(), strict=True):
        torch.testing.assert_close(result.x_P, trial.run(None).x_P, rtol=0, atol=1e-5)


# ---- layers ----------------------------------------------------------------------------------------------------


def test_optimisers_of_clients_and_server_know_the_layers():
    seen = []

    @dataclasses.dataclass(frozen=True)
    class Looking(parts.Optimizer):
        lr: parts.Rate

        def update(self, x_CP, grad_CP, state, lr):
            seen.append({name: tuple(view.shape[1:]) for name, view in self.layers_of(x_CP).items()})

    local, rule = rs.Local(Looking(0.1), steps=1), R.Averaging(Looking(1.0))
    experiment(network("normalised"), local, rule=rule, keep=["1.*"], rounds=1).run(None)
    shared = {"0.weight": (2, 1, 3, 3), "3.weight": (3, 32), "3.bias": (3,)}
    assert (seen[0], seen[-1]) == (shared | {"1.weight": (2,), "1.bias": (2,)}, shared)


def test_a_layer_keeps_its_own_step_size_when_the_schedule_of_the_others_has_ended():
    local = rs.Local(O.SGD(S.Cosine(0.1, rounds=1)), steps=2, layers=Layers("3.*", lr=0.1))
    one, two = (experiment(network("perceptron"), local, rounds=n).run(None).model() for n in (1, 2))
    assert torch.equal(one[1].weight, two[1].weight)
    assert not torch.equal(one[3].weight, two[3].weight)


def test_layers_with_head_steps():
    local = rs.Local(O.SGD(0.1, 0.5), **STEPS, head_steps=2)
    by_layer = dataclasses.replace(local, optimizer=O.SGD(0.05, 0.5), layers=Layers(lr_factor=2))
    found, wanted = (
        experiment(network("perceptron"), l, keep=["3.*"]).run(None).x_P for l in (by_layer, local)
    )
    torch.testing.assert_close(found, wanted)


def test_yaml_and_paths():
    sim = digits(
        local=dataclasses.replace(
            RECIPE, layers=[{"max_axes": 1, "weight_decay": 0}, {"names": "3.*", "lr": 0.1}]
        )
    )
    assert rs.Simulation.from_yaml(sim.to_yaml()) == sim
    changed = sim.replaced({"local.layers.1.lr": 0.2, "local.optimizer.lr.then.steps": 50})
    assert (changed.local.layers[1].lr, changed.local.optimizer.lr.then.steps) == (0.2, 50)
    assert "local.layers" in stackable([sim, changed])


@pytest.mark.slow
@pytest.mark.parametrize("form", ["loop", "fused"])
def test_a_resumed_run_has_the_same_bits(form, tmp_path):
    sim = digits(local=RECIPE, rounds=3, execution=rs.Execution(form))
    sim.replaced(rounds=1).run(tmp_path / "run")
    assert same(rs.resume(tmp_path / "run", overrides=["rounds=3"]), sim.run(None))


# ---- refusals --------------------------------------------------------------------------------------------------


def attempt(rule=None, optimizer=None, **fields):
    local = lambda: rs.Local(optimizer or O.SGD(0.1), **{"steps": 2, "batch_size": 4} | fields)
    return lambda: experiment(network("perceptron"), local(), rule=rule or R.Averaging()).run(None)


class OwnSteps(parts.Rule):
    def round(self, clients, server):
        return server.at(server.x_P + clients.mean(_own_steps, server.x_P))


def _own_steps(cohort, x_P):
    return cohort.update(x_P, optimizer=O.SGD(0.1))


HEAD = {"names": "3.*", "lr": 0.3}
REFUSALS = {
    "without batch_size": attempt(accumulate=2, batch_size=None),
    "Armijo finds its step size": attempt(optimizer=O.Armijo(1.0), clip_norm=1.0),
    "PolyakStep finds its step size": attempt(optimizer=O.PolyakStep(1.0), clip_norm=1.0),
    "'head.\\*', which matches no trained parameter.* 1.weight": attempt(
        layers={"names": ["3.*", "head.*"], "lr": 0.1}
    ),
    "have 1 axes": attempt(layers={"names": "*.bias", "min_axes": 2, "lr": 0.1}),
    "sets nothing": attempt(layers={"names": "3.*"}),
    "has no field 'params'": attempt(layers=[{"params": "3.*"}]),
    "layers\\[0\\].lr has no effect": attempt(layers=[HEAD, {"lr": 0.2}]),
    "Adagrad trains, which has no such field": attempt(
        optimizer=O.Adagrad(0.1), layers={"weight_decay": 0.1}
    ),
    "SAM takes steps of the whole network": attempt(optimizer=O.SAM(0.1), layers=HEAD),
    "This rule needs one learning rate": attempt(R.Scaffold(), layers=HEAD),
    "SlowMo needs one learning rate": attempt(R.SlowMo(), layers=HEAD),
    "would ignore Local.layers": attempt(OwnSteps(), layers=HEAD),
    "With Local.layers\\[0\\]: In Ditto": attempt(
        R.Ditto(0.1), keep_state=True, layers={"optimizer": O.Adam(0.1)}
    ),
    "another momentum": attempt(R.FedNova(), layers={"names": "3.*", "optimizer": O.SGD(0.1, 0.5)}),
    "rule.lr is .* read once a round": attempt(R.DiLoCo(lr=S.Cosine(0.7, steps=9))),
    "waits for more clients": attempt(R.AsyncDiLoCo(grace=1.0), O.SGD(warm_cosine(0.1))),
    "either rounds or steps, got neither": lambda: S.Cosine(0.1),
    "either rounds or steps, got rounds=2": lambda: S.WarmUp(2, 0.1, steps=5),
    "WarmUp counts steps, but": lambda: S.WarmUp(steps=5, then=S.Cosine(0.1, 9)),
    "WarmUp needs then": lambda: S.WarmUp(steps=5),
}


@pytest.mark.parametrize("words", REFUSALS)
def test_refusals(words):
    with pytest.raises(rs.ConfigError, match=words):
        REFUSALS[words]()
