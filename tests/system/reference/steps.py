"""Optimisers from their papers' formulas, on one vector."""

import torch

import raysim as rs


class Steps:
    """An optimiser with what it keeps from step to step.

    Args:
        optimizer: an experiment's.
        matrix: the vector's shape, if Muon is to take it for a matrix.
    """

    def __init__(self, optimizer, matrix=None):
        self.of, self.kept, self.count, self.matrix = optimizer, None, 0, matrix

    def step(self, x, grad, lr):
        """x after one step along a gradient."""
        of, kind = self.of, type(self.of)
        self.count += 1
        if kind is rs.optimizers.Muon:
            return self._muon(x, grad, lr)
        grad = grad + (0 if kind is rs.optimizers.AdamW else getattr(of, "weight_decay", 0)) * x
        if kind in (rs.optimizers.SGD, rs.optimizers.SAM):
            velocity = grad if self.kept is None else of.momentum * self.kept + grad
            self.kept = velocity
            return x - lr * (grad + of.momentum * velocity if of.nesterov else velocity)
        if kind is rs.optimizers.Adagrad:
            self.kept = (of.initial if self.kept is None else self.kept) + grad**2
            return x - lr * grad / (self.kept.sqrt() + of.eps)
        m, v = self.kept or (torch.zeros_like(x), torch.full_like(x, getattr(of, "initial", 0.0)))
        m = of.beta1 * m + (1 - of.beta1) * grad
        if kind is rs.optimizers.Yogi:
            v = v - (1 - of.beta2) * grad**2 * torch.sign(v - grad**2)
        else:
            v = of.beta2 * v + (1 - of.beta2) * grad**2
        self.kept = m, v
        if getattr(of, "bias_correction", kind is rs.optimizers.AdamW):
            m, v = m / (1 - of.beta1**self.count), v / (1 - of.beta2**self.count)
        x = x * (1 - lr * of.weight_decay) if kind is rs.optimizers.AdamW else x
        return x - lr * m / (v.sqrt() + of.eps)

    def _muon(self, x, grad, lr):
        of = self.of
        if self.matrix is None:
            self.kept = self.kept or Steps(
                rs.optimizers.AdamW(1, of.beta1, of.beta2, of.eps, of.weight_decay)
            )
            return self.kept.step(x, grad, lr * of.adamw_factor)
        self.kept = (1 - of.momentum) * grad + (0 if self.kept is None else of.momentum * self.kept)
        u = (1 - of.momentum) * grad + of.momentum * self.kept if of.nesterov else self.kept
        left, s, right = torch.linalg.svd(u.view(self.matrix[0], -1), full_matrices=False)
        s = s / max(s.norm(), 1e-7)
        for _ in range(5):  # the iteration changes only the singular values
            s = 3.4445 * s - 4.7750 * s**3 + 2.0315 * s**5
        scale = max(1, len(left) / right.shape[1]) ** 0.5
        return (1 - lr * of.weight_decay) * x - lr * scale * (left * s @ right).flatten()


class ScheduleFree:
    """Schedule-free AdamW with its x and z.

    Args:
        optimizer: an experiment's.
    """

    def __init__(self, optimizer):
        self.of, self.x, self.z, self.v = optimizer, None, None, 0
        self.count, self.largest, self.weights, self.before = 0, 0, 0, 0

    def begin(self, x):
        """Start a round from x: z moves as far as all z of the last round would have had to."""
        share = 1 - self.before / self.weights if self.weights else None
        self.z = x if share is None else self.z + (x - self.x) / share
        self.x, self.before = x, self.weights

    def y(self):
        """Where the next gradient is taken."""
        return self.of.beta1 * self.x + (1 - self.of.beta1) * self.z

    def moved(self, x):
        """Follow a move of x within a round."""
        self.x, self.z = x, self.z + x - self.x

    def step(self, grad, lr):
        """x after a step along the gradient at y."""
        of, self.count, self.largest = self.of, self.count + 1, max(self.largest, lr)
        self.v = of.beta2 * self.v + (1 - of.beta2) * grad**2
        root = (self.v / (1 - of.beta2**self.count)).sqrt()
        self.z = self.z - lr * (grad / (root + of.eps) + of.weight_decay * self.y())
        self.weights += self.largest**2
        self.x = self.x.lerp(self.z, self.largest**2 / self.weights if self.weights else 0)
        return self.x
