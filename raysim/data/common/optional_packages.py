"""Helpers for data sets with optional packages or alternative fields."""

from __future__ import annotations

import importlib
from typing import Any

from raysim._core.plugin import ConfigError, Plugin


def import_optional(package: str, extra: str) -> Any:
    """Import an optional package.

    Args:
        package: the package's import name.
        extra: raysim's extra that installs it.

    Raises:
        ConfigError: the package is not installed.
    """
    try:
        return importlib.import_module(package)
    except ImportError as error:
        raise ConfigError(
            f"This needs {package}, of raysim's extra {extra}, which cannot be imported ({error}). Install it: "
            f"pip install {package}"
        ) from None


def require_exactly_one_field(plugin: Plugin, *fields: str) -> None:
    """Refuse a plug-in unless exactly one of these fields is set."""
    given = [field for field in fields if getattr(plugin, field) is not None]
    if len(given) != 1:
        raise ConfigError(
            f"{type(plugin).__name__} needs exactly one of {', '.join(fields)}, got {' and '.join(given) or 'none'}."
        )
