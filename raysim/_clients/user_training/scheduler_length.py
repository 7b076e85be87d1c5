"""Whether a torch scheduler was made for one round, or is longer."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from torch.optim.lr_scheduler import ChainedScheduler, ConstantLR, OneCycleLR, SequentialLR

_ZERO = 1e-12  # a cosine ends within rounding of it


def declared_length(scheduler: Any) -> float | None:
    """Return the steps that a scheduler needs to show its whole course; None if it is endless or does not say."""
    parts = vars(scheduler) if hasattr(scheduler, "__dict__") else {}
    if isinstance(scheduler, (SequentialLR, ChainedScheduler)):
        lengths = [declared_length(each) for each in parts["_schedulers"]]
        if isinstance(scheduler, SequentialLR):
            return None if lengths[-1] is None else max(parts["_milestones"], default=0) + lengths[-1]
        return None if None in lengths else max(length or 0 for length in lengths)
    if isinstance(scheduler, ConstantLR):  # a jump shows only in the step after it
        return scheduler.total_iters + 1
    if parts.get("milestones"):
        return max(parts["milestones"]) + 1
    if isinstance(scheduler, OneCycleLR):  # programs often give it a step to spare
        return scheduler.total_steps - 1
    lengths = (parts.get(name) for name in ("T_max", "total_steps", "total_iters"))
    return next((length for length in lengths if isinstance(length, (int, float))), None)


def is_short(scheduler: Any, steps: int, takes_client: bool, rates: Iterable[float]) -> bool:
    """Return whether a scheduler was made for one round of so many steps, after which it has these rates."""
    length = declared_length(scheduler)
    if length is not None:
        return length <= steps
    return takes_client or all(rate <= _ZERO for rate in rates)
