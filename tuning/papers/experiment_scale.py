"""The size at which a paper's experiments run, and the data that they read."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from raysim._core.interfaces import Data
from raysim._core.plugin import ConfigError
from raysim.data import Npz

T = TypeVar("T")


class Size(NamedTuple):
    """The size of experiments.

    Args:
        name: "short" for tests, "usual", or "full" for the scale of the paper.
        data: folder with real data sets; None for those of raysim.
    """

    name: str = "usual"
    data: Path | None = None

    def pick(self, short: T, usual: T, full: T) -> T:
        """Return the value for this size."""
        return {"short": short, "usual": usual, "full": full}[self.name]

    def folder(self, name: str) -> Path:
        """Return the folder with real data sets, for experiments that make no sense without.

        Args:
            name: of the data set, for the message.

        Raises:
            ConfigError: no folder is given.
        """
        if self.data is None:
            raise ConfigError(f"This needs {name}. Name the folder that holds it: --data DIR.")
        return self.data

    def images(self, data: Callable[..., Data], **fields: Any) -> Data:
        """Return a data set of images from the folder.

        Args:
            data: class of the data set. Its files may be an archive for ``Npz`` instead, such as ``cifar10.npz``.
            fields: of either class, such as ``augment``.
        """
        archive = self.archive(data.__name__)
        return Npz(str(archive), **fields) if archive else data(str(self.data), **fields)

    def archive(self, name: str) -> Path | None:
        """Return the folder's archive of a data set, such as ``cifar10.npz``; None if there is none."""
        file = self.folder(name) / f"{name.lower()}.npz"
        return file if file.exists() else None


USUAL = Size()
