"""Checks of local training that several rules share."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from raysim.parts import ConfigError, Local, at_round
from raysim.rules.engine_internals import is_plain, is_stateful_optimizer, needs_loss


def require_one_gradient(rule: str, local: Local) -> None:
    """Require exactly one local step per round, with an optimiser that keeps no state between steps."""
    if local.steps != 1:
        got = f"steps={local.steps}" if local.epochs is None else f"epochs={local.epochs}"
        raise ConfigError(
            f"{rule} takes one gradient a round, but Local has {got}. Write steps=1, with batch_size=None for the "
            "gradient of all of a client's data."
        )
    if is_stateful_optimizer(local.optimizer):
        raise ConfigError(
            f"{rule} takes plain gradient steps, but {local.optimizer!r} keeps state (momentum, say). Use SGD(lr=...) "
            "without momentum."
        )


def reject_loss_based_optimizer(rule: str, local: Local) -> None:
    """Refuse optimisers that need the loss as well as the gradient."""
    if needs_loss(local.optimizer):
        raise ConfigError(
            f"{rule} gives the local optimiser gradients one at a time, but {type(local.optimizer).__name__} "
            "needs the loss on a batch. Use an optimiser such as SGD or Adam."
        )


def require_one_memory(rule: str, local: Local) -> None:
    """Refuse ``keep_state`` for a stateful optimiser: clients train two models but can keep only one state."""
    if local.keep_state and is_stateful_optimizer(local.optimizer):
        raise ConfigError(
            f"In {rule} clients train two models, but with Local.keep_state they would keep the state of one "
            f"{type(local.optimizer).__name__} for both. Set keep_state=False."
        )


def require_short_steps(rule: str, lam: float, local: Local) -> None:
    """Refuse SGD steps that overshoot the centre of (λ/2) ||v - w||² so far that they move away from it."""
    rate = at_round(local.optimizer.lr, 0) * lam
    if is_plain(local.optimizer) and rate >= 2:
        raise ConfigError(
            f"{rule}.lam times the clients' learning rate must be below 2, got {rate:g}: steps would leave the "
            f"global model. Use lam below {2 * lam / rate:g}, or a smaller learning rate."
        )


def require_training_losses(reports: Mapping[str, Any], reader: str) -> Any:
    """Return the clients' training losses, [C], which a training function need not return."""
    if "train_loss" not in reports:
        raise ConfigError(
            f"{reader} needs the clients' training loss. Let the function in Local.train return its loss."
        )
    return reports["train_loss"]
