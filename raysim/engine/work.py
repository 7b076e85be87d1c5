"""The amount of computation in an exchange, for simulated time."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

# As a fraction of a full pass: the backward pass takes about twice as long as the forward pass.
FORWARD = 1 / 3

STEPS, EXAMPLES = "local_steps", "local_examples"
"""Reports of the form "own": each client's steps and their examples."""
PASSES = "passes in a step"
"""A report for the clock alone: the passes through the network that were counted, for each one in ``Work``."""


@dataclass
class Work:
    """The computation that each client does for a client function, in units that are the same for all clients.

    Args:
        rounds: times that a client takes all of its local steps.
        steps: gradients on the batch of each local step, for clients that take that step.
        passes: forward and backward passes over all of the client's examples.
        trained: how many of ``steps`` are local training, if a rule takes only part of a round's.
        uncounted: a warning about computation that has no simulated time; "" if there is none.
        factor_C: the cohort's report ``PASSES``, which the server adds; None for 1.
    """

    rounds: int = 0
    steps: tuple[int, ...] = ()
    passes: float = 0.0
    trained: int = 0
    uncounted: str = ""
    factor_C: np.ndarray | None = None

    def take(self, step: int, gradients: int) -> None:
        """Count gradients on the batch of a local step."""
        steps = [*self.steps, *[0] * (step + 1 - len(self.steps))]
        steps[step] += gradients
        self.steps = tuple(steps)

    def train(self, steps: range, gradients: int) -> None:
        """Count local training in some of the round's steps."""
        before = [*self.steps, *[0] * (steps.stop - len(self.steps))]
        self.steps = tuple(n + gradients * (k in steps) for k, n in enumerate(before))
        self.trained += len(steps)
