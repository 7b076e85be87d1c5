"""The disk of the driver's node as a file system, so that a worker writes a run's folder there as into a bucket."""

from __future__ import annotations

import functools
from collections.abc import Callable
from pathlib import Path
from typing import Any

import fsspec

from raysim._actors.cluster.driver_node import DriverNode

PROTOCOL = "raysim-driver"


def place_from_here(place: Path | str, driver: DriverNode) -> Path | str:
    """Return how this process reaches a folder that the driver knows by an absolute path or a URL."""
    path = str(place).removeprefix("file://")
    if driver.is_here or "://" in path:
        return place
    DriverDisk.driver = driver
    fsspec.register_implementation(PROTOCOL, DriverDisk, clobber=True)
    return f"{PROTOCOL}://{path}"


def _on_disk(method: str, *arguments: Any, **named: Any) -> Any:
    return getattr(fsspec.filesystem("file"), method)(*arguments, **named)


def _forward_method(method: str) -> Callable[..., Any]:
    return lambda self, *given, **named: self.driver.call(
        functools.partial(_on_disk, method, *given, **named)
    )


class DriverDisk(fsspec.AbstractFileSystem):
    """Has the methods that ``Storage`` uses. With "file" as a protocol, that writes under a temporary name first."""

    protocol = (PROTOCOL, "file")
    root_marker = "/"
    driver: DriverNode

    cat_file = _forward_method("cat_file")
    find = _forward_method("find")
    ls = _forward_method("ls")
    makedirs = _forward_method("makedirs")
    mv = _forward_method("mv")
    pipe_file = _forward_method("pipe_file")
    rm_file = _forward_method("rm_file")
    rmdir = _forward_method("rmdir")

    def put_file(self, lpath: str, rpath: str, *_: Any, **__: Any) -> None:
        """Copy a file to the driver's node."""
        self.driver.send_file(Path(lpath), Path(rpath))

    def get_file(self, rpath: str, lpath: Any = None, *_: Any, **__: Any) -> None:
        """Copy a file from the driver's node."""
        self.driver.receive_file(Path(rpath), Path(lpath))
