"""Values of schedules."""

import pytest

from raysim._core.plugin import at_round
from raysim.optimizers import SGD, Constant, Cosine, InverseSqrt, Step, WarmUp


@pytest.mark.parametrize(
    ("schedule", "values"),
    [
        (Constant(lr=0.3), {0: 0.3, 7: 0.3, 10**6: 0.3}),
        (Step(lr=0.8, every=3, factor=0.5), {0: 0.8, 2: 0.8, 3: 0.4, 5: 0.4, 6: 0.2, 8: 0.2}),
        (Step(lr=1.0, every=2), {1: 1.0, 2: 0.1, 4: 0.01}),
        (Cosine(lr=1.0, rounds=10), {0: 1.0, 5: 0.5, 10: 0.0, 11: 0.0}),
        (Cosine(lr=1.0, rounds=3, final=0.2), {0: 1.0, 1: 0.8, 2: 0.4, 3: 0.2, 99: 0.2}),
        (InverseSqrt(lr=0.5), {0: 0.5, 3: 0.25, 99: 0.05}),
        (WarmUp(rounds=4, then=1.0), {0: 0.2, 1: 0.4, 3: 0.8, 4: 1.0, 50: 1.0}),
        (WarmUp(rounds=1, then=InverseSqrt(lr=2.0)), {0: 1.0, 1: 2.0, 4: 1.0}),
        (WarmUp(rounds=2, then=WarmUp(rounds=1, then=6.0)), {0: 1.0, 1: 2.0, 2: 3.0, 3: 6.0}),
    ],
)
def test_values(schedule, values):
    for round, value in values.items():
        assert schedule.value(round) == pytest.approx(value, abs=1e-12)
        assert at_round(schedule, round) == schedule.value(round)


def test_cosine_decreases_and_stays_positive():
    values = [Cosine(lr=0.1, rounds=37).value(r) for r in range(80)]
    assert values == sorted(values, reverse=True)
    assert min(values) >= 0


def test_schedules_as_step_sizes():
    optimizer = SGD(lr=Cosine(lr=0.2, rounds=4))
    assert at_round(optimizer.lr, 2) == pytest.approx(0.1)
    assert at_round(SGD(lr=0.2).lr, 2) == 0.2
