"""Adversarial training on inputs changed by projected gradient ascent (PGD)."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal

import torch
from torch import Tensor

from raysim._core import streams
from raysim._core.common.safe_norms import directions, rescale_for_safe_norm
from raysim._core.interfaces import Objective
from raysim._core.plugin import ConfigError, Count, Positive


@dataclass(frozen=True)
class Adversarial(Objective):
    """Adversarial training, min_w Σ_b max_{||x'_b - x_b|| <= ρ} ℓ(w; x'_b, y_b), with PGD on the inputs of every batch.

    x'_0 = x, or a random point of the ball; x'_{k+1} = Π(x'_k + α d_k), where Π projects onto the ball of radius ρ
    around x, and d_k is the steepest direction of each example's loss at the current parameters:

    - "linf": d = sign(∇ℓ).
    - "l2": d = ∇ℓ/||∇ℓ||.
    - "sphere": the data and x' have norm 1, and x' stays in the cap {||x'|| = 1, ||x' - x|| <= ρ}. d = g/||g|| with
      g = (I - x'x'ᵀ)∇ℓ. Π first scales to norm 1. Outside the cap it then moves to the rim, cos θ x + sin θ t, with
      θ = 2 arcsin(ρ/2) and t the direction of x' orthogonal to x.

    The random start is uniform in the ball; on the cap its direction and its distance from x are uniform. Every local
    step computes new attacks at the client's current parameters. Evaluation, probes and full local gradients use the
    original data. FGSM is ``steps=1, step_size=radius, random_start=False``.

    Paper: Madry, Makelov, Schmidt, Tsipras, Vladu, Towards Deep Learning Models Resistant to Adversarial Attacks,
    2018, https://arxiv.org/abs/1706.06083; on the sphere, Zhang, Plevrakis, Du, Li, Song, Arora, Over-parameterized
    Adversarial Training: An Analysis Overcoming the Curse of Dimensionality, 2020, https://arxiv.org/abs/2002.06668
    (which allows any adversary; the ascent on the cap is Riemannian gradient ascent, derived for raysim).

    Args:
        radius: ρ, in units of the (normalised) inputs, above 0; on the sphere at most 2.
        steps: ascent steps on each batch.
        step_size: α; None means 2ρ/steps.
        norm: "linf", "l2" or "sphere".
        random_start: start at a random point of the ball instead of x.
        clip: the smallest and largest value of an input, within which x' stays. The data must be within them too.
            None sets no limits.
    """

    radius: Positive
    steps: Count = 10
    step_size: Positive | None = None
    norm: Literal["linf", "l2", "sphere"] = "linf"
    random_start: bool = True
    clip: tuple[float, float] | None = None

    def check(self) -> None:
        """Require limits in order, and none on the sphere, whose points are at most 2 apart."""
        if self.clip is not None and not self.clip[0] < self.clip[1]:
            raise ConfigError(
                f"Adversarial.clip must be two increasing values, got {self.clip}. Use (0.0, 1.0) for pixels, or "
                "remove it."
            )
        if self.norm == "sphere" and self.clip is not None:
            raise ConfigError(
                f"Adversarial.clip={self.clip} would move inputs off the sphere (norm='sphere'). Remove clip, or use "
                "norm='l2'."
            )
        if self.norm == "sphere" and self.radius > 2:
            raise ConfigError(
                f"Adversarial.radius must be at most 2 with norm='sphere', the largest distance of two points, got "
                f"{self.radius}."
            )

    @property
    def gradients(self) -> int:
        """One gradient for each step of the ascent."""
        return self.steps

    def inputs(self, gradient: Callable[[Tensor], Tensor], x_CB: Tensor, key_C: Tensor) -> Tensor:
        """Return the attacked inputs, [C, B, ...]."""
        x_CBd = x_CB.flatten(2)
        self._check_input_domain(x_CBd)
        ball = _BALLS[self.norm]
        alpha = self.step_size or 2 * self.radius / self.steps
        at = self._clip_inputs(ball.start(x_CBd, self.radius, key_C)) if self.random_start else x_CBd
        for _ in range(self.steps):
            ascent = ball.direction(at, gradient(at.view_as(x_CB)).flatten(2))
            at = self._clip_inputs(ball.project(at + alpha * ascent, x_CBd, self.radius))
        return at.view_as(x_CB)

    def _clip_inputs(self, x: Tensor) -> Tensor:
        """Clip to the limits. This moves inputs closer to x, which is within them, so they stay in the ball."""
        return x if self.clip is None else x.clamp(*self.clip)

    def _check_input_domain(self, x_CBd: Tensor) -> None:
        if self.norm == "sphere" and bool(((x_CBd.norm(dim=-1) - 1).abs() > 1e-3).any()):
            raise ConfigError(
                "Adversarial.norm='sphere' needs inputs of norm 1, but this data set has others. Use "
                "UnitSphere(data=...), or norm='l2'."
            )
        if self.clip is None:
            return
        least, most = (v.item() for v in x_CBd.aminmax())
        if least < self.clip[0] or most > self.clip[1]:
            raise ConfigError(
                f"Adversarial.clip is {self.clip}, but this data set's inputs range from {least:g} to {most:g} "
                "(they may be normalised). Use limits that include the data, or remove clip."
            )


class _Linf:
    """The ball {||x' - x||_∞ <= ρ}."""

    @staticmethod
    def start(x: Tensor, radius: float, key_C: Tensor) -> Tensor:
        """Return a uniform point of the ball."""
        return x + radius * (2 * streams.uniform(key_C, *x.shape[1:]) - 1)

    @staticmethod
    def direction(at: Tensor, grad: Tensor) -> Tensor:
        """Return the steepest direction of norm 1."""
        return grad.sign()

    @staticmethod
    def project(to: Tensor, x: Tensor, radius: float) -> Tensor:
        """Return the nearest point of the ball."""
        return x + (to - x).clamp(-radius, radius)


class _L2:
    """The ball {||x' - x||_2 <= ρ}."""

    @staticmethod
    def start(x: Tensor, radius: float, key_C: Tensor) -> Tensor:
        """Return a uniform point of the ball: a uniform direction, and a radius whose d-th power is uniform."""
        u = streams.uniform(streams.key(key_C, "length"), *x.shape[1:-1], 1)
        return x + radius * u ** (1 / x.shape[-1]) * directions(streams.normal(key_C, *x.shape[1:]))

    @staticmethod
    def direction(at: Tensor, grad: Tensor) -> Tensor:
        """Return the steepest direction of norm 1, or 0 for a zero gradient."""
        return directions(grad)

    @staticmethod
    def project(to: Tensor, x: Tensor, radius: float) -> Tensor:
        """Return the nearest point of the ball."""
        away = rescale_for_safe_norm(to - x)
        return x + away.rows * away.clipping_factor(radius)


class _Cap:
    """The cap {||x'||_2 = 1, ||x' - x||_2 <= ρ} around x of length 1."""

    @staticmethod
    def start(x: Tensor, radius: float, key_C: Tensor) -> Tensor:
        """Return a point in a uniform direction, at a uniform distance."""
        chord = radius * streams.uniform(streams.key(key_C, "length"), *x.shape[1:-1], 1)
        return _sphere_point_at_distance(x, streams.normal(key_C, *x.shape[1:]), chord)

    @staticmethod
    def direction(at: Tensor, grad: Tensor) -> Tensor:
        """Return the steepest direction along the sphere, or 0 if the gradient is orthogonal to it."""
        return directions(_tangent_component(at, grad))

    @staticmethod
    def project(to: Tensor, x: Tensor, radius: float) -> Tensor:
        """Scale to the sphere, and move points outside the cap to its rim."""
        to = directions(to)
        outside = (to - x).norm(dim=-1, keepdim=True) > radius
        return torch.where(outside, _sphere_point_at_distance(x, to, torch.full_like(x[..., :1], radius)), to)


def _sphere_point_at_distance(x: Tensor, towards: Tensor, chord: Tensor) -> Tensor:
    """Return the point of the sphere at distance ``chord`` from x: cos θ x + sin θ t with chord = 2 sin(θ/2)."""
    angle = 2 * torch.asin(chord / 2)
    return directions(angle.cos() * x + angle.sin() * directions(_tangent_component(x, towards)))


def _tangent_component(x: Tensor, v: Tensor) -> Tensor:
    """Return the part of v orthogonal to x, which has length 1."""
    return v - (v * x).sum(-1, keepdim=True) * x


_BALLS = {"linf": _Linf, "l2": _L2, "sphere": _Cap}
