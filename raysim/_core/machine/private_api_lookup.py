"""Looks up the private names of a library when they are first used, and says what to do if one is gone."""

from __future__ import annotations

import contextlib
import pkgutil
from collections.abc import Iterator, Mapping
from importlib.metadata import version
from typing import Any


class _MissingName(type):
    """Stands for a function or class that is gone. It may be imported and subclassed, and raises when it is used."""

    message: str

    def __call__(cls, *args: Any, **named: Any) -> Any:
        raise ImportError(cls.message)

    __instancecheck__ = __call__


class LazyPrivateImports:
    """The private names of a library that raysim uses.

    Args:
        package: the library's name on PyPI.
        tested: its newest version that raysim is tested with, such as "2.14".
        paths: the place of each name, as ``module:attribute``.
    """

    def __init__(self, package: str, tested: str, paths: Mapping[str, str]) -> None:
        self.package = package
        self.tested = tested
        self.paths = paths

    def find(self, name: str) -> Any:
        """Return the present value of a name; as a module's ``__getattr__``. Raise ImportError if it is gone."""
        if name not in self.paths:
            raise AttributeError(name)
        try:
            return pkgutil.resolve_name(self.paths[name])
        except (ImportError, AttributeError) as error:
            raise self.missing_name_error(self.paths[name]) from error

    def find_or_stand_in(self, name: str) -> Any:
        """As ``find``, for a function or class. If it is gone, only the code that uses it raises the error."""
        try:
            return self.find(name)
        except ImportError as error:
            return _MissingName(name, (), {"message": str(error)})

    @contextlib.contextmanager
    def replace(self, name: str, value: Any) -> Iterator[None]:
        """Give the library another value for a name inside the context."""
        before = self.find(name)
        module, _, inside = self.paths[name].partition(":")
        owners, _, attribute = inside.rpartition(".")
        owner = pkgutil.resolve_name(f"{module}:{owners}")
        setattr(owner, attribute, value)
        try:
            yield
        finally:
            setattr(owner, attribute, before)

    def missing_name_error(self, path: str) -> ImportError:
        """Return the error for a name that the installed version lacks."""
        return ImportError(
            f"raysim needs {path.replace(':', '.')}, which {self.package} {version(self.package)} does not have. "
            f"It is tested up to {self.tested}: update raysim, or install '{self.package}=={self.tested}.*'."
        )
