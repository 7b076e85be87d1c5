"""An optimiser's formulas and state as the arrays that the compiled loops take."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import numpy as np
import torch
from numpy.lib.stride_tricks import as_strided
from torch import Tensor

from raysim._clients.optimizer_formulas import can_vary_lr_per_step, has_valid_shortcut
from raysim._clients.regularisers import Term
from raysim._clients.training.per_layer_optimizer import ByLayer
from raysim._clients.training.per_trial_hyperparameters import VARIED, slice_hyperparameters
from raysim._clients.training.training_inputs_and_result import LocalStep
from raysim._core.optimizer_interface import Coefficient, Formula, Optimizer, Rows, Velocity

if TYPE_CHECKING:
    from raysim._clients.numba_kernels.factored_first_layer import SharedSgdStep

HELD, PLAIN, VELOCITY = -1, 0, 1
SQUARES = ("", "", "mean", "bounded", "sum")
"""Codes of the update rules in ``_clients/numba_kernels/optimizer_steps.py``."""
MOMENTS = {"velocity": "mean", "mean": "mean", "square": "square"}
"""The row of the loops that holds each state."""


def has_kernel_formula(optimizer: Optimizer, lr_changes: bool) -> bool:
    """Return whether the loops can take an optimiser's steps, also if these differ in size."""
    if isinstance(optimizer, ByLayer):
        return all(has_kernel_formula(group.optimizer, lr_changes=True) for group in optimizer.groups)
    known = type(optimizer).formula is not Optimizer.formula and has_valid_shortcut(optimizer, "formula")
    return known and (not lr_changes or can_vary_lr_per_step(slice_hyperparameters(optimizer, 0, 1)))


def as_padded_numpy_rows(x_CP: Tensor) -> np.ndarray:
    """Rows to write to, [C, >= P], with the padding between them."""
    assert x_CP.stride(1) == 1
    return as_strided(x_CP.numpy(), (len(x_CP), x_CP.stride(0)), (4 * x_CP.stride(0), 4))


def per_client_column(value: Coefficient, clients: int) -> np.ndarray:
    """A number for every client, [C]."""
    column_C = np.empty(clients, np.float32)
    column_C[:] = value.reshape(-1).numpy() if isinstance(value, Tensor) else value
    return column_C


def optimizer_moments(rule: int, state: Rows, C: int, P: int) -> tuple[Any, ...]:
    """The optimiser's velocity or mean, and its squares, as ``train`` takes them: for each client, or one for all."""
    kept, fresh = [], []
    for names, needed in ((("velocity", "mean"), rule != PLAIN), (("square",), rule > VELOCITY)):
        rows = next((state[name] for name in names if name in state), None)
        if rows is not None and len(rows) == C:
            kept.append(as_padded_numpy_rows(rows))
            fresh.append(np.empty(0, np.float32))
        else:
            kept.append(np.empty((0, P), np.float32))
            fresh.append(np.zeros(P * needed, np.float32) if rows is None else rows[0].contiguous().numpy())
    return *kept, tuple(fresh), P


def formula_coefficients(
    formula: Formula, lr: Coefficient, state: Rows, C: int
) -> tuple[int, np.ndarray, np.ndarray]:
    """The rule; lr and the rule's numbers for each client, [C, 5]; and its steps so far, [C], for bias correction."""
    if isinstance(formula, Velocity):
        rule = VELOCITY if "velocity" in state else PLAIN
        own = (formula.momentum, formula.gradient, formula.velocity, 0.0)
    else:
        rule = SQUARES.index(formula.square)
        own = (formula.beta1, formula.beta2, formula.eps, formula.shrink)
    numbers_C5 = np.empty((C, 5), np.float32)
    for i, number in enumerate((lr, *own)):
        numbers_C5[:, i] = per_client_column(number, C)
    taken_C = (
        per_client_column(state["step"], C).astype(np.int64) if "step" in state else np.empty(0, np.int64)
    )
    return rule, numbers_C5, taken_C


def learning_rate_factors(step: LocalStep | None) -> np.ndarray:
    """Factors of the learning rate, [C, K, G]; a single 1 if there are none."""
    factor_CKG = None if step is None else step.factor_CKG
    return (
        np.ones((1, 1, 1), np.float32) if factor_CKG is None else np.ascontiguousarray(factor_CKG, np.float32)
    )


def as_linear_sgd_step(step: LocalStep) -> SharedSgdStep | None:
    """Return a step of SGD that begins at rest and is the same for all clients; None for other steps.

    The optimiser must have a formula. A term with a linear part is taken to be proximal to the start.
    """
    from raysim._clients.numba_kernels.factored_first_layer import SharedSgdStep

    optimizer = step.optimizer
    term = step.term or Term()
    differs = getattr(optimizer, VARIED, ()) or isinstance(step.lr, Tensor) or isinstance(term.scale, Tensor)
    if differs or isinstance(optimizer, ByLayer):
        return None
    state = optimizer.init(torch.zeros(1, 2))
    formula = optimizer.formula(state, step.lr)
    if not isinstance(formula, Velocity) or any(rows.any() for rows in state.values()):
        return None
    rule, numbers_15, _ = formula_coefficients(formula, step.lr, state, 1)
    proximal = 0.0 if term.linear is None else float(term.scale)
    decay = float(formula.decay) + (float(term.scale) - proximal)
    return SharedSgdStep((rule, numbers_15[0], learning_rate_factors(step)), decay, proximal)


class OptimizerFormulaArrays:
    """The formula of each run of a row's columns, and the state in rows of the same columns.

    Args:
        step: the local step.
        state: its optimiser's state, for each client or one row for all.
        C: number of clients.
        T: trained numbers in a row.
        P: all numbers in a row.
    """

    def __init__(self, step: LocalStep, state: Rows, C: int, T: int, P: int) -> None:
        optimizer, self._views = step.optimizer, []
        if isinstance(optimizer, ByLayer):
            parts = [
                (part.optimizer, own)
                for part, own in zip(optimizer.parts, optimizer.split_state_by_group(state), strict=True)
            ]
            several = step.factor_CKG is not None and step.factor_CKG.shape[2] > 1
            runs = sorted(
                (optimizer.columns[i].stop, p, part.group * several)
                for p, part in enumerate(optimizer.parts)
                for i in part.layers
            )
            state = self._join_moments(optimizer, state, P)
        else:
            parts, runs = [(optimizer, state)], [(T, 0, 0)]
        self._frozen = {columns.stop for columns in step.frozen or ()}
        if step.frozen:  # each frozen parameter becomes a run
            ends = {*self._frozen, *(columns.start for columns in step.frozen), *(run[0] for run in runs)}
            runs = [next((end, p, g) for last, p, g in runs if last >= end) for end in sorted(ends)]
        self._counters = [own["step"] for _, own in parts if "step" in own and len(own["step"]) == C]
        each, decays = [], []
        for of, own in parts:
            formula = of.formula(own, step.lr)
            assert formula is not None  # see ``has_kernel_formula``
            each.append(formula_coefficients(formula, step.lr, own, C))
            decays.append(formula.decay)
        self.decay = decays[0]
        """The weight decay of the first run."""
        rule, taken_C = max(rule for rule, _, _ in each), max((taken_C for _, _, taken_C in each), key=len)
        self.numbers, self.moments = (
            (rule, each[0][1], taken_C, learning_rate_factors(step)),
            optimizer_moments(rule, state, C, P),
        )
        self._each, self._decays, self._runs = each, decays, runs

    def runs(self) -> tuple[np.ndarray, np.ndarray]:
        """Return what ``step_parameter_groups`` takes: the runs, [R, 4], and each client's numbers, [C, R, 5]."""
        each, C = self._each, len(self.numbers[1])
        runs_R4 = np.array([(end, each[p][0], g, len(each[p][2]) > 0) for end, p, g in self._runs], np.int64)
        runs_R4[[end in self._frozen for end, _, _ in self._runs], 1] = HELD
        of_parts = [
            np.c_[own[1][:, 1:], per_client_column(decay, C)]
            for own, decay in zip(each, self._decays, strict=True)
        ]
        return runs_R4, np.ascontiguousarray(np.stack([of_parts[p] for _, p, _ in self._runs], 1))

    def _join_moments(self, optimizer: ByLayer, state: Rows, P: int) -> Rows:
        """Copy the moments of all parts into whole rows."""
        joined: Rows = {}
        for columns, own in zip(optimizer.columns, optimizer.state_of(state), strict=True):
            for name in own.keys() & MOMENTS.keys():
                if MOMENTS[name] not in joined:
                    joined[MOMENTS[name]] = torch.zeros(len(own[name]), P)
                self._views.append((own[name], joined[MOMENTS[name]][:, columns].copy_(own[name])))
        return joined

    def finish(self, steps_C: np.ndarray) -> None:
        """Bring the optimiser's state up to date, after the loops have taken these steps."""
        for own, joined in self._views:
            if len(own) == len(steps_C):
                own.copy_(joined)
        for step_C1 in self._counters:
            step_C1.add_(torch.from_numpy(steps_C).to(torch.float32).unsqueeze(1))
