"""How much of its gradients a client's update by SGD holds, with momentum and with changing learning rates."""

from __future__ import annotations

import numpy as np
from torch import Tensor

from raysim._clients.cohort import Cohort
from raysim._clients.optimizer_formulas import as_sgd_formula, is_stateful_optimizer, needs_loss
from raysim._core.local_training_settings import Local
from raysim._core.plugin import ConfigError


def has_gradient_weights(local: Local) -> bool:
    """Return whether ``gradient_weights`` holds: for steps without state, or SGD whose momentum starts at zero."""
    if needs_loss(local.optimizer):
        return False
    is_sgd = as_sgd_formula(local.optimizer) is not None
    return not is_stateful_optimizer(local.optimizer) or (is_sgd and not local.keep_state)


def gradient_weights(cohort: Cohort, mu: float = 0.0) -> np.ndarray:
    """The sum of the weights that each client's gradients have in (x - y) / ``cohort.lr``, [C]: FedNova's a_i.

    Without momentum and ``mu``, the strength of a proximal term, it is the number of steps.
    """
    steps_C, lr = cohort.steps_C, cohort.lr
    if not (mu or cohort.worker.local.layers or is_stateful_optimizer(cohort.step.optimizer)):
        return steps_C
    formulas = filter(None, map(as_sgd_formula, cohort.optimizers))
    momenta = {(float(sgd.momentum), bool(sgd.gradient)) for sgd in formulas} or {(0.0, False)}
    if len(momenta) > 1:
        raise ConfigError(
            "This rule has one a_i for all layers, but some have another momentum. Use the same for all."
        )
    (rho, nesterov), factor_CK1 = momenta.pop(), cohort.scheduled_step.factor_CKG
    if factor_CK1 is None:
        return work(int(steps_C.max()), rho, nesterov, mu and lr * mu)[steps_C]
    lr_C = lr.flatten().tolist() if isinstance(lr, Tensor) else [lr] * len(cohort)
    each = zip(steps_C, lr_C, factor_CK1, strict=True)
    return np.array([work(K, rho, nesterov, eta * mu, f_K1[:, 0])[K] for K, eta, f_K1 in each])


def work(
    steps: int,
    rho: float = 0.0,
    nesterov: bool = False,
    eta_mu: float = 0.0,
    factor_K: np.ndarray | None = None,
) -> np.ndarray:
    """a_i after 0, 1, ..., ``steps`` local steps, [steps + 1]; ``factor_K`` has their sizes relative to η."""
    a, counter, totals = 0.0, 0.0, [0.0]
    for factor in [1.0] * steps if factor_K is None else factor_K[:steps].tolist():
        gradient = 1 - eta_mu * a
        counter = rho * counter + gradient
        a += factor * (gradient + rho * counter if nesterov else counter)
        totals.append(a)
    return np.array(totals)
