"""Open storage at URLs with fsspec, retry failed requests, and explain errors."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from typing import Any, TypeVar

from raysim._core.plugin import ConfigError

PAUSES = (0.5, 2.0, 5.0)
"""Seconds to wait before each retry."""

_PACKAGES = {"s3": "s3fs", "gcs": "gcsfs", "azure": "adlfs"}
EXTRAS = {
    "s3": "s3",
    "s3a": "s3",
    "gs": "gcs",
    "gcs": "gcs",
    "abfs": "azure",
    "abfss": "azure",
    "az": "azure",
}
"""The extra of raysim that installs a protocol's package. All of these are object stores, without directories."""

T = TypeVar("T")


class StorageError(OSError):
    """Raised if a storage request keeps failing."""


def open_file_system(url: str) -> tuple[Any, str]:
    """Return the file system of a URL, and the path in it.

    Raises:
        ConfigError: the protocol is unknown, its package is not installed, or the storage cannot be opened.
    """
    import fsspec

    protocol = url.partition("://")[0]
    try:
        fs, root = fsspec.core.url_to_fs(url, **storage_options_for_url(url))
    except ImportError as error:
        how = f"pip install {_PACKAGES[EXTRAS[protocol]]}" if protocol in EXTRAS else "see the message"
        raise ConfigError(
            f"{url}: the package for {protocol}:// is not installed ({error}). On every machine of the run: {how}."
        ) from None
    except ValueError as error:
        raise ConfigError(
            f"{url}: unknown protocol {protocol!r} ({error}). Use s3://, gs://, abfs://, file://, another protocol of "
            "fsspec, or a path."
        ) from None
    except Exception as error:  # depends on the package: no credentials, no network
        raise ConfigError(f"{url} cannot be opened: {reason(error)}. {storage_error_advice(error)}") from None
    return fs, root.rstrip("/")


def storage_options_for_url(url: str) -> dict[str, Any]:
    """Return the options of a URL's file system.

    Older versions of adlfs are anonymous by default, and ignore ``az login`` and a machine's identity. They are told to
    sign in as newer ones do, unless the user has decided this.
    """
    from fsspec.config import conf

    azure = [protocol for protocol, extra in EXTRAS.items() if extra == "azure"]
    if url.partition("://")[0] not in azure:
        return {}
    decided = "AZURE_STORAGE_ANON" in os.environ or any("anon" in conf.get(name, {}) for name in azure)
    return {} if decided else {"anon": False}


def with_retries(act: Callable[[], T], pauses: tuple[float, ...] | None = None) -> T:
    """Return what ``act`` returns, and retry it after errors that may be temporary.

    Args:
        act: calls a file system. Its errors depend on the package behind it.
        pauses: seconds to wait before each retry.

    Raises:
        StorageError: every attempt failed.
    """
    for pause in (*(PAUSES if pauses is None else pauses), None):
        try:
            return act()
        except Exception as error:
            if pause is None or isinstance(error, FileNotFoundError) or _is_permission_error(error):
                raise StorageError(reason(error)) from error
        time.sleep(pause)
    raise AssertionError


def reason(error: BaseException) -> str:
    """Return an error on one line."""
    text = " ".join(str(error).split()).rstrip(".")
    return f"{text} ({type(error).__name__})" if text else type(error).__name__


def storage_error_advice(error: BaseException) -> str:
    """Return what to do about an error."""
    cause = error.__cause__ if isinstance(error, StorageError) else error
    if isinstance(cause, FileNotFoundError):
        return "Create the bucket first, or check its name."
    if _is_permission_error(cause) or any(
        word in type(cause).__name__ for word in ("redential", "Authentication")
    ):
        return (
            "The account that runs the experiment must be able to read, write and delete there. Credentials come from "
            "the environment of that process; on a cluster, of its nodes."
        )
    return "Check the address and the network."


def _is_permission_error(error: BaseException | None) -> bool:
    """Return whether the storage refused the account. gcsfs raises a plain OSError for the status 403."""
    by_google = isinstance(error, OSError) and str(error).startswith("Forbidden: ")
    return by_google or isinstance(error, PermissionError)
