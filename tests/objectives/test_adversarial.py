"""Attacks on inputs stay in their ball, and find the worst point if it is known."""

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from raysim._clients.backends import Loop, Stacked
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._core import streams
from raysim._core.losses import CrossEntropy, SquaredError
from raysim.objectives import Adversarial


def attacked(attack, task, x_CP, batch, key_C):
    """Return the batch with the inputs that an attack on each row's model makes of it."""
    gradient = lambda x_CB: Stacked(task).input_gradient(x_CP, Batch(x_CB, batch.y_CB))
    return Batch(attack.inputs(gradient, batch.x_CB, key_C), batch.y_CB)


GEN = torch.Generator()
KEYS = streams.key(0, torch.arange(3))


@pytest.fixture(autouse=True)
def seeded():
    """A test has the same inputs whichever tests ran before it."""
    GEN.manual_seed(1)
    with torch.random.fork_rng():
        torch.manual_seed(1)
        yield


def randn(*shape):
    return torch.randn(*shape, generator=GEN)


def on_sphere(*shape):
    x = randn(*shape)
    return x / x.norm(dim=-1, keepdim=True)


def away(norm, moved, x):
    difference = (moved - x).flatten(2)
    return difference.abs().amax(-1) if norm == "linf" else difference.norm(dim=-1)


@pytest.mark.slow
@pytest.mark.parametrize("norm", ["linf", "l2", "sphere"])
@pytest.mark.parametrize("random_start", [True, False])
@pytest.mark.parametrize("radius", [0.05, 0.8])
def test_attacks_stay_in_their_ball_and_raise_the_loss(norm, random_start, radius):
    task = NetworkFunction(nn.Sequential(nn.Linear(6, 8), nn.Tanh(), nn.Linear(8, 3)), CrossEntropy())
    x_CP = task.initial() + 0.5 * randn(3, task.P)
    batch = Batch(on_sphere(3, 20, 6), torch.randint(0, 3, (3, 20), generator=GEN))
    before = batch.x_CB.clone()
    got = attacked(Adversarial(radius=radius, norm=norm, random_start=random_start), task, x_CP, batch, KEYS)
    assert torch.equal(batch.x_CB, before)
    distance = away(norm, got.x_CB, before)
    assert (distance <= radius + 1e-6).all()
    assert (distance > 0.5 * radius).float().mean() > 0.9
    if norm == "sphere":
        torch.testing.assert_close(got.x_CB.norm(dim=-1), torch.ones(3, 20))
    examples = [slice(b, b + 1) for b in range(20)]
    losses = lambda of: [Loop(task).value(x_CP, Batch(of.x_CB[:, b], of.y_CB[:, b])) for b in examples]
    rise = torch.stack(losses(got)) - torch.stack(losses(batch))
    assert (rise > -1e-6).float().mean() > 0.95  # near a kink of the ball the last step may overshoot
    assert (Loop(task).value(x_CP, got) > Loop(task).value(x_CP, batch)).all()


def linear_task(loss, outputs):
    task = NetworkFunction(nn.Sequential(nn.Linear(6, outputs)), loss)
    return task, task.initial() + 0.5 * randn(3, task.P)


@pytest.mark.slow
@pytest.mark.parametrize("norm", ["linf", "l2", "sphere"])
@pytest.mark.parametrize("random_start", [True, False])
def test_logistic_regression_is_attacked_in_closed_form(norm, random_start):
    """The loss decreases with the margin (w_y - w_other) x, so the worst x is furthest against that direction."""
    task, x_CP = linear_task(CrossEntropy(), 2)
    x, y = on_sphere(3, 7, 6), torch.randint(0, 2, (3, 7), generator=GEN)
    w = x_CP[:, :12].view(3, 2, 6)
    d = torch.stack([w[c, 1 - y[c]] - w[c, y[c]] for c in range(3)])
    rho, step = 0.3, 0.05
    tolerance = 1e-5 if norm == "linf" else 2e-3
    if norm == "linf":
        expected = x + rho * d.sign()
    elif norm == "l2":
        expected = x + rho * d / d.norm(dim=-1, keepdim=True)
    else:
        peak = d / d.norm(dim=-1, keepdim=True)  # the best point of all, where the cap holds it
        x[0, 0] = nn.functional.normalize(peak[0, 0] + 0.2 * x[0, 0], dim=0)
        t = d - (d * x).sum(-1, keepdim=True) * x
        theta = 2 * np.arcsin(rho / 2)
        expected = np.cos(theta) * x + np.sin(theta) * t / t.norm(dim=-1, keepdim=True)
        distance = (peak - x).norm(dim=-1, keepdim=True)
        expected = torch.where(distance <= rho, peak, expected)
        # Steps have a fixed length, so they circle a peak that they can reach, and end within one step of it.
        tolerance = torch.where(distance <= rho + step, step, tolerance)
    attack = Adversarial(radius=rho, norm=norm, random_start=random_start, steps=60, step_size=step)
    got = attacked(attack, task, x_CP, Batch(x, y), KEYS).x_CB
    assert ((got - expected).abs() <= tolerance).all()


def test_least_squares_is_attacked_by_the_sign_of_the_residual():
    """½(w x + b - y)² grows fastest at x + ρ sign(w (w x + b - y)), which FGSM finds in one step."""
    task, x_CP = linear_task(SquaredError(), 1)
    x, y = randn(3, 7, 6), randn(3, 7, 1)
    w, b = x_CP[:, None, :6], x_CP[:, None, 6:]
    expected = x + 0.2 * (w * ((w * x).sum(-1, keepdim=True) + b - y)).sign()
    pgd = Adversarial(radius=0.2, random_start=False)
    fgsm = Adversarial(radius=0.2, steps=1, step_size=0.2, random_start=False)
    for attack in (pgd, fgsm):
        got = attacked(attack, task, x_CP, Batch(x, y), KEYS).x_CB
        torch.testing.assert_close(got, expected, rtol=0, atol=1e-6)


def naive_cap_pgd(gradient, x, rho, steps):
    """Compute Zhang et al.'s adversary on the cap for one example, in float64."""
    at, alpha = x.copy(), 2 * rho / steps
    for _ in range(steps):
        g = gradient(at)
        g = g - at * (at @ g)
        at = at + alpha * g / np.linalg.norm(g)
        at /= np.linalg.norm(at)
        if np.linalg.norm(at - x) > rho:
            theta = 2 * np.arcsin(rho / 2)
            t = at - (at @ x) * x
            at = np.cos(theta) * x + np.sin(theta) * t / np.linalg.norm(t)
    return at


def test_equals_naive_ascent_on_the_cap():
    matrix = randn(6, 6).double()
    x = on_sphere(3, 4, 6)
    got = Adversarial(radius=0.4, norm="sphere", random_start=False).inputs(
        lambda a: (a.double() @ (matrix + matrix.T)).float(), x, KEYS
    )
    quadratic = (matrix + matrix.T).numpy()
    for c in range(3):
        for b in range(4):
            row = x[c, b].double().numpy()
            expected = naive_cap_pgd(lambda a: quadratic @ a, row / np.linalg.norm(row), 0.4, 10)
            np.testing.assert_allclose(got[c, b], expected, atol=1e-5)


def test_random_starts_have_the_documented_distribution():
    nothing = lambda a: torch.zeros_like(a)  # so that the start is all there is
    x = on_sphere(3, 2000, 3)
    start = {
        n: Adversarial(radius=0.5, norm=n).inputs(nothing, x, KEYS) - x for n in ("linf", "l2", "sphere")
    }
    quantiles = torch.linspace(0, 1, 6000)
    uniform = lambda v: (v.flatten().sort().values - quantiles).abs().max() < 0.03  # Kolmogorov-Smirnov
    assert uniform(start["linf"][..., 0] + 0.5)
    assert uniform((start["l2"].norm(dim=-1) / 0.5) ** 3)
    assert uniform(start["sphere"].norm(dim=-1) / 0.5)
    for move in start.values():
        assert move.mean((0, 1)).abs().max() < 0.02
        assert not torch.equal(move[0], move[1])


@pytest.mark.parametrize("norm", ["linf", "l2", "sphere"])
def test_a_clients_attack_does_not_depend_on_its_stack(norm):
    task, x_CP = linear_task(CrossEntropy(), 2)
    x, y = on_sphere(3, 7, 6), torch.randint(0, 2, (3, 7), generator=GEN)
    attack = Adversarial(radius=0.3, norm=norm)
    made = lambda c, n: attacked(attack, task, x_CP[c], Batch(x[c, :n], y[c, :n]), KEYS[c]).x_CB
    together, alone = made(slice(0, 3), 7), made(slice(1, 2), 5)  # nor of padding
    torch.testing.assert_close(alone, together[1:2, :5], rtol=1e-5, atol=1e-6)


@pytest.mark.parametrize("norm", ["linf", "l2"])
def test_inputs_stay_within_their_limits(norm):
    x = torch.rand(3, 5, 1, 2, 3, generator=GEN)
    attack = Adversarial(radius=0.5, norm=norm, clip=(0, 1))
    got = attack.inputs(lambda a: torch.ones_like(a), x, KEYS)
    assert got.shape == x.shape
    assert got.min() >= 0
    assert got.max() <= 1
    assert (away(norm, got, x) <= 0.5 + 1e-6).all()
    with pytest.raises(rs.ConfigError, match=r"clip.* to 1\.5"):
        attack.inputs(lambda a: a, x.clamp(max=0.9) * 0 + 1.5, KEYS)


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"radius": 0.0}, "radius"),
        ({"radius": 0.1, "steps": 0}, "steps"),
        ({"radius": 0.1, "step_size": -1.0}, "step_size"),
        ({"radius": 0.1, "norm": "l1"}, "norm"),
        ({"radius": 0.1, "clip": (1.0, 0.0)}, "clip"),
        ({"radius": 0.1, "clip": (0.0, 1.0), "norm": "sphere"}, "clip.*sphere"),
        ({"radius": 2.1, "norm": "sphere"}, "radius.*2"),
    ],
)
def test_wrong_fields_are_refused(fields, words):
    with pytest.raises(rs.ConfigError, match=words):
        Adversarial(**fields)
