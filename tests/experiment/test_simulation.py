"""What the Python API promises."""

import subprocess
import sys

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from tests.support.experiments import arrays, digits, same


def test_initial_model_is_the_seeds():
    flat = lambda sim: torch.cat([p.detach().reshape(-1) for p in sim.initial_model().parameters()])
    assert torch.equal(flat(digits()), flat(digits()))
    assert not torch.equal(flat(digits()), flat(digits(seed=1)))


def test_data_that_were_read_already_are_not_read_again(monkeypatch):
    sim = digits()
    expected, read = sim.load()[0], sim.data.load()
    monkeypatch.setattr(rs.data.Digits, "load", lambda self: pytest.fail("the data were read again"))
    np.testing.assert_array_equal(sim.load(read)[0].x_train, expected.x_train)


def test_the_global_generator_is_left_alone():
    torch.random.default_generator.manual_seed(3)
    before = torch.get_rng_state()
    digits(rounds=1).run(None)
    assert torch.equal(before, torch.get_rng_state())


def test_threads_are_put_back():
    torch.set_num_threads(2)
    try:
        digits(rounds=1).run(None)
        assert torch.get_num_threads() == 2
    finally:
        torch.set_num_threads(1)


def test_metrics_rows_are_the_evaluated_rounds():
    result = digits(rounds=5, evaluate_every=2).run(None)
    assert result.metrics["round"].tolist() == [0, 2, 4, 5]
    assert {"loss", "accuracy", "train_loss", "bits_up", "bits_down", "client_updates", "seconds"} <= set(
        result.metrics
    )


@pytest.mark.slow
def test_it_learns():
    result = digits(
        rounds=30, cohort=15, local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.2), epochs=2, batch_size=8)
    ).run(None)
    assert result.metrics["accuracy"].iloc[-1] > 0.85


def test_numpy_and_torch_arrays_are_the_same():
    fields = {"partition": rs.partitions.IID(clients=4), "cohort": None}
    plain = arrays()
    tensors = rs.data.Arrays(
        **{
            n: torch.from_numpy(np.array(getattr(plain, n)))
            for n in ("x_train", "y_train", "x_test", "y_test")
        }
    )
    assert same(digits(data=plain, **fields).run(None), digits(data=tensors, **fields).run(None))


def test_explicit_partition_and_cohort_of_one():
    share = rs.partitions.Explicit(indices=[np.arange(5), np.arange(5, 60)])
    result = digits(data=arrays(), partition=share, cohort=1, rounds=3).run(None)
    assert result.status == "finished"


def test_replaced_checks_again():
    with pytest.raises(rs.ConfigError, match="only 30 clients"):
        digits().replaced(cohort=31)


@pytest.mark.slow
def test_a_run_comes_to_its_first_round_without_slow_imports_that_it_does_not_need():
    code = """
import sys, raysim as rs

def seen(event):
    if isinstance(event, rs.events.RoundDone):
        slow = "ray", "torchvision", "matplotlib", "pandas", "sklearn", "scipy.stats", "scipy.optimize"
        print([name for name in slow if name in sys.modules])

parts = {"data": rs.data.Digits(), "partition": rs.partitions.IID(clients=4), "model": rs.models.Linear()}
local = rs.Local(rs.optimizers.SGD(lr=0.1), steps=1, batch_size=4)
rs.Simulation(**parts, local=local, rounds=1).run(None, on_event=seen)
"""
    out = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert out.stdout.strip() == "[]"


def test_the_readme_example_in_the_package_docstring():
    import doctest

    assert doctest.testmod(rs).failed == 0


def test_replaced_takes_dotted_paths():
    """As Ray Tune gives them: flat or nested, and as NumPy's numbers."""
    sim = digits(model=nn.Sequential(nn.Flatten(), nn.Linear(64, 10)))
    expected = sim.replaced(local=rs.Local(rs.optimizers.SGD(lr=0.5), epochs=1, batch_size=4), rounds=2)
    flat = {"local.optimizer.lr": np.float64(0.5), "local.batch_size": np.int64(4), "rounds": 2}
    nested = {"local": {"optimizer": {"lr": 0.5}, "batch_size": 4}, "rounds": 2}
    for changes in (flat, nested):
        assert sim.replaced(changes) == sim.replaced(**changes) == expected
    assert sim.replaced({"rule": "FedProx", "rule.mu": 0.1}).rule == rs.rules.FedProx(mu=0.1)
    x, y = np.zeros((60, 3), np.float32), np.arange(60) % 2
    both = sim.replaced({"local.epochs": 2}, data=(x, y, x, y), model=nn.Linear(3, 2))
    assert (both.local.epochs, type(both.data), type(both.model)) == (2, rs.data.Arrays, rs.models.Custom)
    with pytest.raises(rs.ConfigError, match="Did you mean 'lr'"):
        sim.replaced({"local.optimizer.lrr": 0.5})
