"""The ways of the clouds' packages: how gcsfs refuses an account, and whether adlfs signs in."""

import importlib

import pytest
from fsspec import AbstractFileSystem
from fsspec.config import conf

from raysim._core.files.fsspec_storage import (
    StorageError,
    open_file_system,
    storage_error_advice,
    with_retries,
)


@pytest.mark.parametrize(
    ("text", "attempts", "advised"),
    [
        ("Forbidden: b/runs/o\nno storage.objects.create access", 1, "account"),
        ("Connection reset", 3, "network"),
    ],
)
def test_a_403_of_google_is_blamed_on_the_account_at_once(text, attempts, advised):
    made = []

    def request():
        made.append(text)
        raise OSError(text)

    with pytest.raises(StorageError) as raised:
        with_retries(request, (0, 0))
    assert len(made) == attempts
    assert advised in storage_error_advice(raised.value)


class Azure(AbstractFileSystem):
    protocol = "abfs"
    cachable = False


def test_azure_signs_in_unless_the_user_has_decided(monkeypatch):
    monkeypatch.setitem(importlib.import_module("fsspec.registry")._registry, "abfs", Azure)
    monkeypatch.delenv("AZURE_STORAGE_ANON", raising=False)
    assert open_file_system("abfs://runs/a")[0].storage_options == {"anon": False}
    assert open_file_system("memory://runs/a")[0].storage_options == {}
    with monkeypatch.context() as patch:
        patch.setitem(conf, "abfs", {"anon": True})
        assert open_file_system("abfs://runs/a")[0].storage_options == {"anon": True}
    monkeypatch.setenv("AZURE_STORAGE_ANON", "true")
    assert open_file_system("abfs://runs/a")[0].storage_options == {}
