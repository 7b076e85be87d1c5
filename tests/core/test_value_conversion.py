"""Fields accept numbers of numpy and torch; experiments have a short representation."""

import fractions
import functools

import numpy as np
import pandas as pd
import pytest
import torch

import raysim as rs
from raysim._core.plugin import shown
from raysim._core.value_conversion import plain
from tests.support.experiments import digits

MLP, SGD = rs.models.MLP, rs.optimizers.SGD


@pytest.mark.parametrize(
    "hidden",
    [
        list(np.array([64, 32])),
        np.array([64, 32]),
        np.array([64, 32], np.uint8),
        torch.tensor([64, 32]),
        [torch.tensor(64), np.int16(32)],
        (np.array(64), 32),
        pd.Series([64, 32]),
        range(64, 31, -32),
        (n for n in (64, 32)),
    ],
    ids=lambda v: type(v).__name__,
)
def test_lists_of_numbers(hidden):
    found = MLP(hidden=hidden)
    assert found == MLP(hidden=(64, 32))
    assert hash(found) == hash(MLP(hidden=(64, 32)))
    assert [type(n) for n in found.hidden] == [int, int]


@pytest.mark.parametrize(
    "half", [np.float32(0.5), np.float16(0.5), torch.tensor(0.5), np.array(0.5), torch.tensor(0.5, requires_grad=True),
             torch.tensor(0.5, dtype=torch.bfloat16), 0.5]
)  # fmt: skip
def test_numbers(half):
    found = SGD(lr=half)
    assert found == SGD(lr=0.5)
    assert type(found.lr) is float
    assert digits(cohort=half).cohort == 0.5


def test_numbers_in_several_fields_and_files():
    sim = digits().replaced(rounds=np.int64(3), cohort=torch.tensor(4), seed=np.array(7), name=np.str_("a"))
    assert (sim.rounds, sim.cohort, sim.seed, sim.name) == (3, 4, 7, "a")
    assert rs.Simulation.from_yaml(sim.to_yaml()) == sim
    fields = {"radius": np.float64(0.5), "clip": np.array([0.0, 1.0]), "random_start": np.bool_(False)}
    expected = rs.objectives.Adversarial(radius=0.5, clip=(0.0, 1.0), random_start=False)
    assert rs.objectives.Adversarial(**fields) == expected
    assert rs.data.GaussianRegression(eigenvalues=torch.tensor([1.0, 0.5])).eigenvalues == (1.0, 0.5)


@pytest.mark.slow
def test_spaces_of_a_sweep_accept_them():
    sim = digits(local=rs.Local(optimizer=SGD(lr=0.1), steps=1, batch_size=8), rounds=1)
    for path, space, values in [
        ("local.optimizer.lr", np.array([0.25, 0.5]), [0.25, 0.5]),
        ("local.batch_size", {"grid": [np.int64(4), torch.tensor(8)]}, [4, 8]),
        ("local.steps", {"log_grid": np.array([1, 4, 3])}, [1, 2, 4]),
    ]:
        found = rs.tuning.sweep(sim, {path: space}, seeds=np.int64(2), folder=None)
        assert sorted(run.values[path] for run in found.runs) == sorted(values * 2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("make", "said"),
    [
        (lambda: MLP(hidden=np.array([64.5, 32.0])), "MLP.hidden must be integer, got (64.5, 32.0)"),
        (lambda: MLP(hidden={64, 32}), "MLP.hidden must be a list, got {"),
        (lambda: MLP(hidden=np.zeros((2, 2), int)), "MLP.hidden must be integer"),
        (lambda: MLP(hidden=np.array([True])), "MLP.hidden must be integer, got (True,)"),
        (lambda: MLP(hidden=range(10**12)), "MLP.hidden must have 1,000,000 entries at most"),
        (lambda: MLP(hidden=np.ones(2_000_000, int)), "MLP.hidden must have 1,000,000 entries at most"),
        (lambda: MLP(hidden=[1] * 2000), "MLP.hidden has 2,000 layers"),
        (lambda: SGD(lr=np.array([0.5])), "SGD.lr must be number or Schedule, got (0.5,)"),
        (lambda: SGD(lr=np.bool_(True)), "SGD.lr must be number or Schedule, got True"),
        (lambda: SGD(lr=np.complex64(1)), "SGD.lr must be number or Schedule"),
        (lambda: SGD(lr=torch.zeros((), device="meta")), "SGD.lr must be number or Schedule"),
        (lambda: SGD(lr=1e308), "SGD.lr must be less than 3.4e38 in size"),
        (lambda: SGD(lr=-1e39), "SGD.lr must be less than 3.4e38 in size"),
        (lambda: SGD(lr=10**400), "SGD.lr must be less than 2^63 in size"),
        (lambda: digits(seed=2**64), "Simulation.seed must be less than 2^63 in size"),
        (lambda: digits(rounds=10**30), "Simulation.rounds must be less than 2^63 in size"),
        (lambda: rs.Local(optimizer=SGD(lr=0.1), steps=1, batch_size=2**70), "Local.batch_size must be less than 2^63"),
        (lambda: rs.data.Quadratic(seed=-(2**70)), "Quadratic.seed must be less than 2^63 in size"),
        (lambda: rs.Placement(threads=10**9), "Placement.threads must be less than or equal to 1024"),
        (lambda: rs.Placement(actors=10**6), "Placement.actors must be less than or equal to 100000"),
        (lambda: rs.Placement(actors=1, cpus_per_actor=1e30), "Placement.cpus_per_actor must be less than or equal to"),
        (lambda: rs.Placement(actors=1, gpus_per_actor=1e-300), "must be 0 or at least 0.0001, got 1e-300"),
        (lambda: rs.Placement(timeout=1e30), "Placement.timeout must be less than or equal to"),
        (lambda: digits(name=fractions.Fraction(1, 2)), "Simulation.name must be string"),
    ],
)  # fmt: skip
def test_other_values_are_refused(make, said):
    with pytest.raises(rs.ConfigError) as error:
        make()
    assert said in str(error.value)


def test_infinite_values_are_refused():
    endless = []
    endless.append(endless)
    with pytest.raises(rs.ConfigError, match=r"50 levels, got \[\[...\]\]"):
        MLP(hidden=endless)
    assert plain({"a": [np.int64(1), (torch.tensor(2.0),)]}) == {"a": [1, (2.0,)]}


def test_nesting_of_parts_is_limited():
    nest = lambda levels: functools.reduce(
        lambda data, _: rs.data.UnitSphere(data), range(levels), rs.data.Digits()
    )
    assert nest(40) == nest(40)
    with pytest.raises(rs.ConfigError, match=r"UnitSphere .*50 levels"):
        nest(1000)


def test_the_representation_is_short():
    x, y = np.zeros((6000, 6), np.float32), np.arange(6000) % 3
    sim = rs.Simulation(
        data=rs.data.Arrays(x, torch.from_numpy(y), x, y),
        partition=rs.partitions.Explicit(np.arange(6000).reshape(1000, 6)),
        model=MLP(hidden=[4] * 100),
        local=rs.Local(optimizer=SGD(lr=0.1), steps=1),
    )
    text = repr(sim)
    assert len(text) < 1600
    assert "x_train=<float32 [6000, 6]>" in text
    assert "indices=<1,000 entries: <int64 [6]>, " in text
    assert "hidden=<100 entries: 4, 4, 4, 4, 4, 4, ...>" in text
    assert repr(SGD(lr=0.1)) == "SGD(lr=0.1, momentum=0.0, nesterov=False, weight_decay=0.0)"
    assert repr(MLP(hidden=(3,))) == "MLP(hidden=(3,), activation='relu')"


def test_values_without_a_representation_are_shown_by_type():
    class Silent:
        def __repr__(self):
            raise ValueError("no")

    assert shown(Silent()) == "a value of type Silent"
    assert shown(10**5000) == "a value of type int"
    assert len(shown("x" * 1000)) == 80
