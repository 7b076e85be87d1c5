"""Stored results of real training on grids of hyper-parameters, which stand in for training at any setting.

``landscapes.npz`` has 24 methods on seven tasks, trained as in ``trainer.cpp``. Results are logarithms of a loss, or of
the error rate on CIFAR-10. Its keys are "TASK/METHOD/NAME":

    axes       [fields, 2]: the first value and the step, in log10 of a rate or -log10(1 - momentum)
    mean       [*grid, 2]: the validation and the test result
    lost       [*grid]: whether the setting diverges
    nodes      [nodes, fields]: the good settings, which ran on 32 seeds
    residuals  [nodes, 32, 2]: their results less the mean; infinite after divergence
    failing    [nodes]: on how many seeds they diverge
"""

import functools
import math
from pathlib import Path

import numpy as np
from scipy import ndimage

FILE = Path(__file__).with_name("landscapes.npz")
SEEDS = 32
FINE = 4  # interpolated steps in one of the grid
FAILURE = math.log(3)
CHOSE_THE_DESIGN = ("cifar", "digits", "teacher")
HELD_OUT = ("cifar2", "mnist", "mixture", "teacher2")
_LUCK = np.random.default_rng(0).random((65_521, 4))


@functools.cache
def read(task):
    """Return a task's landscapes by method."""
    with np.load(FILE) as stored:
        arrays = {}
        for key in stored:
            name, method, part = key.split("/")
            if name == task:
                arrays.setdefault(method, {})[part] = stored[key]
    return {method: Landscape(parts) for method, parts in arrays.items()}


def _with_midpoints(values, axis):
    """Interpolate cubically along an axis, but no more than the gentler side bends, so that a cliff makes no dip."""
    values = np.moveaxis(values, axis, 0)
    bends = np.diff(values, 2, axis=0)
    left = np.concatenate([bends[:1], bends])
    right = np.concatenate([bends, bends[-1:]])
    bend = np.minimum(abs(left + right) / 2, 1.5 * np.minimum(abs(left), abs(right)))
    finer = np.empty((2 * len(values) - 1, *values.shape[1:]))
    finer[::2] = values
    finer[1::2] = (values[:-1] + values[1:]) / 2 - np.sign(left) * bend * (left * right > 0) / 8
    return np.moveaxis(finer, 0, axis)


class Landscape:
    """One method on one task, scaled so that its best expected test result is 1.

    A run is the interpolated mean, and the residual of a stored seed at a grid point nearby.
    """

    def __init__(self, parts):
        self._low, self._step = parts["axes"].T
        self._lost = parts["lost"]
        self._residuals = parts["residuals"].astype(float)
        self._top = np.array(self._lost.shape) - 1
        numbers = np.full(self._lost.shape, -1)
        numbers[tuple(parts["nodes"].T)] = range(len(parts["nodes"]))
        self._is_poor = numbers < 0
        nearest = ndimage.distance_transform_edt(self._is_poor, return_distances=False, return_indices=True)
        self._node = numbers[tuple(nearest)]
        self._mean = parts["mean"].astype(float)
        for axis in 2 * list(range(len(self._low))):
            self._mean = _with_midpoints(self._mean, axis)
        risk = np.where(self._lost, 1, parts["failing"][self._node] / SEEDS * ~self._is_poor)
        risk = ndimage.zoom(risk, np.divide(self._mean.shape[:-1], risk.shape), order=1)
        cap = self._mean[..., 1][risk < 0.5].min() + FAILURE
        self._mean -= ((1 - risk) * np.minimum(self._mean[..., 1], cap) + risk * cap).min()

    def run(self, point, seed):
        """Return the validation and the test result of a configuration. They worsen beyond the grid."""
        decades = [-math.log10(1 - v) if "momentum" in path else math.log10(v) for path, v in point.items()]
        at = (decades - self._low) / self._step
        inside = at.clip(0, self._top)
        mean = self._mean[tuple(np.rint(inside * FINE).astype(int))] + 0.3 * abs(at - inside) @ self._step
        luck = _LUCK[seed % len(_LUCK)]
        corner = tuple(np.minimum(inside + luck[1 : 1 + len(at)], self._top).astype(int))
        if self._lost[corner]:
            return math.inf, math.inf
        residuals = self._residuals[self._node[corner], int(luck[0] * SEEDS)]
        return tuple(
            np.exp(mean + (residuals.clip(-0.3, 0.3) if self._is_poor[corner] else residuals)).tolist()
        )
