"""Shows each warning of a job's many runs once."""

from __future__ import annotations

import contextlib
import warnings
from collections.abc import Callable, Iterator
from typing import Any

from raysim._core.warning_categories import WarningRecord


@contextlib.contextmanager
def deduplicate_warnings(
    show: Callable[[WarningRecord], object] | None = None, seen: set[str] | None = None
) -> Iterator[None]:
    """Within the context, drop warnings for users whose text has been shown. The user's filters still apply.

    Args:
        show: called with each new warning, in place of Python's own display.
        seen: the texts that have been shown, if others add to them too.
    """
    usual = warnings.showwarning
    if seen is None:
        seen = set()

    def show_if_new(message: Any, category: type[Warning], *where: Any, **more: Any) -> None:
        text, is_for_users = str(message), issubclass(category, UserWarning)
        if is_for_users and text in seen:
            return
        seen.add(text)
        if is_for_users and show:
            show(WarningRecord.of(text, category))
        else:
            usual(message, category, *where, **more)

    warnings.showwarning = show_if_new
    try:
        yield
    finally:
        warnings.showwarning = usual
