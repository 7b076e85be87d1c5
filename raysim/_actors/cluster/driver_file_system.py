"""The disk of the driver's node as a file system, so that a worker writes a run's folder there as into a bucket."""

from __future__ import annotations

import functools
from collections.abc import Callable
from pathlib import Path
from typing import Any

import fsspec

from raysim._actors.cluster.driver_file_transfer import DriverNodeHandle

PROTOCOL = "raysim-driver"


def resolve_driver_path(place: Path | str, driver: DriverNodeHandle) -> Path | str:
    """Return how this process reaches a folder that the driver knows by an absolute path or a URL."""
    path = str(place).removeprefix("file://")
    if driver.is_current_node or "://" in path:
        return place
    DriverDisk.driver = driver
    fsspec.register_implementation(PROTOCOL, DriverDisk, clobber=True)
    return f"{PROTOCOL}://{path}"


def _call_local_filesystem(method: str, *arguments: Any, **named: Any) -> Any:
    return getattr(fsspec.filesystem("file"), method)(*arguments, **named)


def _make_driver_proxy_method(method: str) -> Callable[..., Any]:
    return lambda self, *given, **named: self.driver.call(
        functools.partial(_call_local_filesystem, method, *given, **named)
    )


class DriverDisk(fsspec.AbstractFileSystem):
    """Has the methods that ``Storage`` uses. With "file" as a protocol, that writes under a temporary name first."""

    protocol = (PROTOCOL, "file")
    root_marker = "/"
    driver: DriverNodeHandle

    cat_file = _make_driver_proxy_method("cat_file")
    find = _make_driver_proxy_method("find")
    ls = _make_driver_proxy_method("ls")
    makedirs = _make_driver_proxy_method("makedirs")
    mv = _make_driver_proxy_method("mv")
    pipe_file = _make_driver_proxy_method("pipe_file")
    rm_file = _make_driver_proxy_method("rm_file")
    rmdir = _make_driver_proxy_method("rmdir")

    def put_file(self, lpath: str, rpath: str, *_: Any, **__: Any) -> None:
        """Copy a file to the driver's node."""
        self.driver.send_file(Path(lpath), Path(rpath))

    def get_file(self, rpath: str, lpath: Any = None, *_: Any, **__: Any) -> None:
        """Copy a file from the driver's node."""
        self.driver.receive_file(Path(rpath), Path(lpath))
