"""SCAFFOLD against a naive version."""

from dataclasses import dataclass

import pytest
import torch

import raysim as rs
from raysim._core.plugin import Schedule
from tests.rules.flat import ByHand, average, sampled

SGD, Scaffold = rs.optimizers.SGD, rs.rules.Scaffold
OPTIONS = pytest.mark.parametrize("option", ["I", "II"])
SMOOTH = rs.models.MLP(hidden=(16,), activation="tanh")
"""No ReLU: with it, one example that rounding puts on the other side of a kink shows in the fifth digit."""


def naive(sim, option, server_lr=1.0, eta=lambda round: 0.1):
    """Karimireddy et al. 2020, algorithm 1. Returns x and c."""
    hand = ByHand(sim)
    x, c = hand.start, torch.zeros_like(hand.start)
    own = [torch.zeros_like(x) for _ in hand.shares]
    for round in range(sim.rounds):
        lr, moved, renewed = eta(round), [], []
        for i in hand.cohort(round):
            y, batches = x.clone(), hand.batches(i)
            for part in batches:
                y = y - lr * (hand.gradient(i, y, part) - own[i] + c)
            if option == "I":
                new = hand.gradient(i, x)
            else:
                new = own[i] if lr == 0 else own[i] - c + (x - y) / (len(batches) * lr)
            moved.append(y - x)
            renewed.append(new - own[i])
            own[i] = new
        x = x + server_lr * average(moved)
        c = c + sum(renewed) / len(own)
    return x, c


@pytest.mark.slow
@pytest.mark.parametrize(("option", "form"), [("I", "loop"), ("II", "inplace")])
def test_equals_naive_with_partial_participation(option, form):
    """Clients drop out and come back with the control variate they left with."""
    sim = sampled(Scaffold(option=option), model=SMOOTH, execution=rs.Execution(form=form, block=3))
    expected, c = naive(sim, option)
    torch.testing.assert_close(sim.run(None).x_P, expected, rtol=1e-5, atol=1e-5)
    assert c.norm() > 0.01


def test_fresh_control_variates_equal_naive():
    """As in the code of FedGA's authors: the cohort's own full gradients, and no state."""
    sim = sampled(Scaffold(option="fresh"), model=SMOOTH)
    hand = ByHand(sim)
    x = hand.start
    for round in range(sim.rounds):
        own = {i: hand.gradient(i, x) for i in hand.cohort(round)}
        c, trained = average(list(own.values())), []
        for i, c_i in own.items():
            y = x
            for part in hand.batches(i):
                y = y - 0.1 * (hand.gradient(i, y, part) - c_i + c)
            trained.append(y)
        x = average(trained)
    torch.testing.assert_close(sim.run(None).x_P, x, rtol=1e-5, atol=1e-5)


@pytest.mark.slow
@OPTIONS
def test_equals_naive_with_ragged_mini_batches_a_schedule_and_a_server_step(option):
    """K is each client's own number of batches, η that of the round."""
    lr = rs.schedules.Step(lr=0.1, every=2, factor=0.5)
    sim = sampled(
        Scaffold(option=option, server_lr=0.7),
        local=rs.Local(optimizer=SGD(lr=lr), epochs=1, batch_size=16, shuffle=False),
        rounds=6,
    )
    expected, _ = naive(sim, option, 0.7, lambda round: 0.1 * 0.5 ** (round // 2))
    torch.testing.assert_close(sim.run(None).x_P, expected, rtol=1e-4, atol=1e-5)  # 60 steps in float32


@dataclass(frozen=True)
class Pausing(Schedule):
    """No step at all in every third round, by zero or by something that float32 takes for zero."""

    nothing: float = 0.0

    def value(self, round):
        return self.nothing if round % 3 == 2 else 0.1


@pytest.mark.slow
@pytest.mark.parametrize(("option", "nothing"), [("I", 0.0), ("II", 0.0), ("II", 1e-60)])
def test_a_step_size_of_zero_does_not_change_control_variates(option, nothing):
    """And training goes on from there in the next round."""
    local = rs.Local(optimizer=SGD(lr=Pausing(nothing)), steps=3)
    sim = sampled(Scaffold(option=option), local=local, rounds=10, model=SMOOTH)
    expected, _ = naive(sim, option, eta=Pausing(0.0).value)
    result = sim.run(None)
    assert result.status == "finished"
    torch.testing.assert_close(result.x_P, expected, rtol=1e-4, atol=1e-5)


def test_schedules_of_the_servers_step_size():
    """A first round of half a step, a second of nearly none."""
    falling = Scaffold(server_lr=rs.schedules.Step(lr=0.5, every=1, factor=1e-9))
    sims = [sampled(falling, rounds=2), sampled(Scaffold(server_lr=0.5), rounds=1)]
    torch.testing.assert_close(*[sim.run(None).x_P for sim in sims], rtol=0, atol=1e-6)


def test_option_one_accepts_any_optimiser():
    momentum = rs.Local(optimizer=SGD(lr=0.05, momentum=0.9), steps=2)
    assert sampled(Scaffold(option="I"), local=momentum, rounds=3).run(None).x_P.isfinite().all()
